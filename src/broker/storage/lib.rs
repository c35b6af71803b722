//! The logs and the journal of one shard on the disk.

mod error;
mod files;
pub mod journal;
pub mod log;

pub use error::StorageError;
pub use files::{read_whole, remove_dir_if_exists};
