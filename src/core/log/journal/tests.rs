//! Tests of the formats of the journal, and of what a restart concludes from its entries.
