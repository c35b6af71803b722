//! Log compaction: keeps only the latest record of each key (KIP-58 and KIP-534; `LogCleaner` and `Cleaner` of Apache
//! Kafka).
//!
//! A log has a clean part, in which each key occurs once, and a dirty part after it. The offset between them is the
//! dirty point. A compaction run first reads the dirty part and maps each key to its last offset (`offset_map`). It
//! then rewrites the log from its start and leaves out older records of these keys (`filter`), one group of segments at
//! a time (`plan`). Offsets never change: removed records leave gaps.
//!
//! These rules keep the log correct for readers, even if a run is interrupted:
//! - Segments are replaced in order. A tombstone is therefore removed only after the values that it deletes.
//! - The dirty point moves only when the whole run is complete, because a tombstone below it may be removed although
//!   its key isn't in the map.
//! - The retention time of a tombstone starts with the first run that meets it. Every reader that is less than
//!   `delete.retention.ms` behind therefore sees it.

mod arrears;
mod filter;
mod keys;
mod offset_map;
mod plan;

#[cfg(test)]
mod tests;

pub use arrears::Arrears;
pub use filter::{BatchDecision, BatchFilter, FilteredBatch, LastProducerBatch};
pub use keys::KeyMap;
pub use offset_map::{BatchAction, OffsetMap, OffsetMapBuilder};
pub use plan::{CompactionPlan, CompactionPolicy, SealedSegment, needs_new_segment, plan_run};
