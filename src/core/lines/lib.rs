//! The per-record loops of the commands and the console. They live here because the quick start's build optimizes this
//! package but not theirs. No public function is generic, because generic code is compiled in the caller's package.
//!
//! | file | duty |
//! |---|---|
//! | `input` | splits a stream into chunks of whole lines |
//! | `batcher` | turns lines into records, and batches them by partition |
//! | `json_input` | parses a JSON line into a record |
//! | `fetched` | reads fetched batches, skipping aborted transactions |
//! | `format` | formats records as text |
//! | `json_output` | formats records as JSON |
//! | `merge` | merges the records of several partitions by timestamp |
//! | `search` | finds records whose key or value contains a string, or that have an exact key and headers |
//! | `table` | aligns the columns of a text table |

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
pub use search::{ExactFilter, RecordSearch, sizes};
pub use table::TextTable;
