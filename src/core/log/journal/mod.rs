//! The journal of a shard (`docs/adr/0015-journal.md`). Small appends of all partitions become durable in one entry of
//! this file, and get into the segment files later.
//!
//! The file is a ring of entries, each a whole number of blocks. An entry names the oldest one that a restart needs.
//! Its predecessors may be overwritten, but only when the entry that says so is durable. Entries are written one after
//! the other, so only the newest one can be incomplete.

mod entry;
mod pace;
mod progress;
mod ring;
mod survey;
#[cfg(test)]
mod tests;

pub use entry::{END_BYTES, ENTRY_BYTES_MAX, Entry, EntryBuilder, EntryPlace, JournalRecord};
pub use pace::WritePace;
pub use progress::{Progress, progress_name, progress_shard};
pub use ring::Ring;
pub use survey::{Run, Survey, Tally};

use ringlog_base::{Offset, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies an entry of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalMark {
    /// A random number that each file gets when it is created.
    pub journal: u64,
    /// Rises by one with each entry of the file, also after restarts.
    pub sequence: u64,
}

/// The name of a shard's journal in the log directory.
#[must_use]
pub fn journal_name(shard: u16) -> String {
    format!("journal-{shard}")
}

/// The shard whose journal has this name. `None` if it isn't the name of a journal.
#[must_use]
pub fn journal_shard(name: &str) -> Option<u16> {
    name.strip_prefix("journal-")?.parse().ok()
}

/// The ends of all logs that have had batches in the journal since it was last closed.
pub type JournaledEnds = BTreeMap<TopicPartition, JournaledEnd>;

/// A log was durable at least up to here, because the journal had the last batches before it or names this end. So
/// damage before it can't be the rest of an interrupted write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournaledEnd {
    /// The entry that says so.
    pub mark: JournalMark,
    /// The offset after the last durable record.
    pub next: Offset,
}

/// Damage in entries that were needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostEntries {
    pub count: u64,
    /// The partitions that had bytes in them.
    pub partitions: BTreeSet<TopicPartition>,
    /// There may have been others.
    pub others: bool,
}
