//! The journal of a shard (`docs/adr/0015-journal.md`). Small appends of all partitions become durable in one entry of
//! this file, and get into the segment files later.
//!
//! The file is a ring of entries, each a whole number of blocks. An entry names the oldest one that a restart needs.
//! Its predecessors may be overwritten, but only when the entry that says so is durable. Entries are written one after
//! the other, so only the newest one can be incomplete.

mod entry;
mod pace;
mod ring;
#[cfg(test)]
mod tests;

pub use entry::{Entry, EntryBuilder, EntryPlace, JournalRecord};
pub use pace::WritePace;
pub use ring::Ring;

use crate::base::limits::BLOCK_BYTES;
use crate::base::{Offset, TopicPartition};
use crate::wire::batch::BatchMeta;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// An entry of a journal.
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

/// What a restart finds in a journal.
#[derive(Debug)]
pub struct JournalContent {
    /// The entries to replay, oldest first.
    pub entries: Vec<Entry>,
    pub newest: Entry,
    pub lost: LostEntries,
    pub ends: JournaledEnds,
}

/// The ends of all logs that have had batches in the journal since it was last closed.
pub type JournaledEnds = BTreeMap<TopicPartition, JournaledEnd>;

/// A log was durable at least up to here, because the journal had the last batches before it. So damage before it can't
/// be the rest of an interrupted write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournaledEnd {
    /// The entry with the last of these batches.
    pub mark: JournalMark,
    /// The offset after them.
    pub next: Offset,
}

/// Damage in entries that were needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostEntries {
    pub count: usize,
    /// The partitions that had bytes in them.
    pub partitions: BTreeSet<TopicPartition>,
    /// There may have been others.
    pub others: bool,
}

impl JournalContent {
    /// Finds the entries of a journal. `None` if there are none.
    #[must_use]
    pub fn find(file: &Bytes) -> Option<Self> {
        let mut found = BTreeMap::new();
        let mut at = 0;
        while at < file.len() {
            // Damage in which more than a bit is wrong can't be repaired, and neither can an incomplete entry.
            let entry = Entry::read(file, at).or_else(|| Entry::read_repaired(file, at));
            let size = entry.as_ref().map_or(BLOCK_BYTES as u64, |entry| entry.size);
            at = at.saturating_add(usize::try_from(size).unwrap_or(usize::MAX));
            found.extend(entry.map(|entry| (entry.place.mark, entry)));
        }
        let newest = found.last_key_value()?.1.clone();
        let ends = journaled_ends(found.values());
        let JournalMark { journal, sequence } = newest.place.mark;
        let mark = |sequence| JournalMark { journal, sequence };
        let mut lost = LostEntries::default();
        for missing in
            (newest.place.oldest..sequence).filter(|sequence| !found.contains_key(&mark(*sequence)))
        {
            lost.count += 1;
            match found.get(&mark(missing + 1)) {
                Some(next) => lost.partitions.extend(&next.previous),
                None => lost.others = true,
            }
        }
        let entries = found.split_off(&mark(newest.place.oldest)).into_values().collect();
        Some(JournalContent { entries, newest, lost, ends })
    }
}

/// Finds the end of each log, also in entries that aren't needed any more. `entries` come in order.
fn journaled_ends<'a>(entries: impl Iterator<Item = &'a Entry>) -> JournaledEnds {
    let (mut ends, mut next) = (BTreeMap::new(), None);
    for entry in entries {
        let JournalMark { journal, sequence } = entry.place.mark;
        // Entries from before the journal was last closed say nothing: logs may have been truncated since. A gap in the
        // sequence means that newer entries have overwritten a part, so what comes before it may be as old as that.
        if entry.is_closing() || next != Some(entry.place.mark) {
            ends.clear();
        }
        next = Some(JournalMark { journal, sequence: sequence + 1 });
        for record in &entry.records {
            if let Some(next) = end_offset(&record.bytes) {
                ends.insert(record.segment.partition, JournaledEnd { mark: entry.place.mark, next });
            }
        }
    }
    ends
}

/// The offset after the last of some batches.
fn end_offset(mut batches: &[u8]) -> Option<Offset> {
    let mut end = None;
    while let Some(meta) = BatchMeta::read(batches) {
        end = meta.last_offset().checked_add(1);
        batches = batches.get(meta.bytes..)?;
    }
    end
}
