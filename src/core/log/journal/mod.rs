//! The journal of a shard (`docs/adr/0015-journal.md`). Small appends of all partitions become durable together in one
//! journal entry, and are written to the segment files later.
//!
//! The file is a ring of entries, each a whole number of blocks. Each entry records the oldest entry that recovery
//! needs. Once an entry is durable, the entries before that oldest entry may be overwritten. Entries are written one at
//! a time, so only the newest entry can be incomplete.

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
    /// The journal's ID: a random number that is chosen when the journal file is created.
    pub journal: u64,
    /// Increases by one with each entry of the file, and continues across restarts.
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

/// The durable end offset of each partition that has had batches in the journal since the journal was last closed.
pub type JournaledEnds = BTreeMap<TopicPartition, JournaledEnd>;

/// An offset up to which the journal proves that a partition's log was durable. An invalid batch below this offset is
/// damage, not a torn write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournaledEnd {
    /// The journal entry that proves the offset.
    pub mark: JournalMark,
    /// The offset after the last durable record.
    pub next: Offset,
}

/// The damaged journal entries that recovery would have needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostEntries {
    pub count: u64,
    /// The partitions known to have had batches in the lost entries.
    pub partitions: BTreeSet<TopicPartition>,
    /// Whether further partitions may have had batches in the lost entries.
    pub others: bool,
}
