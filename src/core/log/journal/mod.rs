//! The journal (`docs/internals/design/journal.md`). Every batch becomes durable in the journal, and may stay there for
//! its whole life.
//!
//! A shard writes to a few streams, which keep records of different lifetimes apart. In each run of the broker, each stream
//! gets a new chain of files. A file is a sequence of entries, and an entry has the batches of one group commit.
//!
//! | module | duty |
//! |---|---|
//! | `address` | chains, files, and the addresses of their bytes |
//! | `entry` | the format of an entry, and of a file's index |
//! | `files` | the names of the files, and the formats of the manifest and the heads |
//! | `survey` | what a restart finds in the entries of a chain |
//! | `journaled` | what a restart has found of one log |
//! | `notes` | what a search has found of one log, in a temporary file |

mod address;
mod entry;
mod files;
mod journaled;
mod notes;
mod survey;
#[cfg(test)]
mod tests;

pub use address::{Address, ChainId, FileId, STREAMS};
pub use entry::{
    BatchHead, Directory, ENTRY_BYTES_MAX, ENTRY_HEADER_BYTES, EntryHeader, FRAGMENT_BYTES_MAX, FileIndex,
    FoundEntry, Fragment, HEAD_BYTES_MAX, Part, index_chunk,
};
pub use files::{ChainHead, JournalHead, JournalName, MANIFEST_FILE_NAMES, Manifest};
pub use journaled::{Generation, JournaledFragment, JournaledLog, JournaledSegment};
pub use notes::FragmentNotes;
pub use survey::{LostEntries, Survey};
