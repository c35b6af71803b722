//! What the commands and the console do for each line or record. The quick start optimizes this package, but not theirs.
//! So the loops are here, and no public function is generic: it would be compiled in the caller's package.
//!
//! | file | duty |
//! |---|---|
//! | `input` | cuts a stream into chunks of whole lines |
//! | `batcher` | lines as records, in a batch for each partition |
//! | `json_input` | reads a record from a line of JSON |
//! | `fetched` | records in fetched batches, without those of aborted transactions |
//! | `format` | records as text |
//! | `json_output` | records as JSON |
//! | `merge` | the records of several partitions in one order |
//! | `search` | records with a text in their key or value |
//! | `table` | aligned columns |

mod batcher;
pub mod fetched;
mod format;
mod input;
mod json_input;
mod json_output;
mod merge;
mod search;
mod table;

pub use batcher::{BadLine, Batcher, BatcherConf, LineFormat, Placement};
pub use format::{Decoding, Decodings, Printing, RecordFormat, Template, time_text};
pub use input::{CHUNK_BYTES, Lines};
pub use json_output::record_json;
pub use merge::{RecordPlace, merged_order};
pub use search::{RecordSearch, sizes};
pub use table::TextTable;
