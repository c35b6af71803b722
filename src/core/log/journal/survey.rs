//! Examines the entries of a chain after a restart: which fragments each log has there, where the chain ends, and what is
//! lost.
//!
//! Several entries are written at the same time, so a crash may leave valid entries after an incomplete entry. No entry
//! from the incomplete entry on was acknowledged, and the chain ends before it. An entry that is missing although a
//! later entry or the head calls it durable is lost.

use super::{Address, ChainHead, FileId, FoundEntry, JournaledLog};
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use std::collections::VecDeque;
use std::ops::Range;

/// The entries that a restart needs and doesn't find.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostEntries {
    /// The address after the last of them. `None` if no entry is lost.
    pub end: Option<Address>,
    /// The partitions known to have had batches in the lost entries.
    pub partitions: SortedSet<TopicPartition>,
    /// Whether further partitions may have had batches in the lost entries.
    pub others: bool,
}

/// What the entries so far have shown.
#[derive(Debug)]
pub struct Survey<'a> {
    head: ChainHead,
    /// The chain belongs to a run before the last, so its end is known.
    has_ended: bool,
    /// Entries that nothing calls durable yet.
    unconfirmed: VecDeque<FoundEntry>,
    logs: &'a mut SortedMap<TopicPartition, JournaledLog>,
    /// The address after the last entry that belongs to the chain.
    pub end: Address,
    pub lost: LostEntries,
    /// The number of durable entries that have damaged fragments.
    pub damaged: u64,
    /// Identifies the lost entries, so that a later start doesn't report them again; 0 if none is lost.
    pub fingerprint: u32,
    /// The addresses of the lost entries.
    gaps: Vec<Range<Address>>,
}

impl<'a> Survey<'a> {
    /// Begins a survey that adds the fragments to `logs`.
    pub fn new(
        head: ChainHead,
        has_ended: bool,
        logs: &'a mut SortedMap<TopicPartition, JournaledLog>,
    ) -> Self {
        let (unconfirmed, lost, gaps) = Default::default();
        Survey {
            head,
            has_ended,
            unconfirmed,
            logs,
            end: head.oldest,
            lost,
            damaged: 0,
            fingerprint: 0,
            gaps,
        }
    }

    /// Processes the next entry. Entries must come in the order of their addresses.
    pub fn note_entry(&mut self, entry: FoundEntry) {
        if !self.has_ended || entry.end() <= self.head.durable {
            let durable = entry.header.durable;
            self.unconfirmed.push_back(entry);
            self.accept_below(durable);
        }
    }

    /// Processes the next entry, which an index lists. An index has only entries that were durable.
    pub fn note_indexed(&mut self, entry: FoundEntry) {
        let end = entry.end();
        self.note_entry(entry);
        self.accept_below(if self.has_ended { end.min(self.head.durable) } else { end });
    }

    /// Records that an index lists entries up to an address, although their file ends earlier.
    pub fn note_durable(&mut self, end: Address) {
        if !self.has_ended {
            self.head.durable = self.head.durable.max(end);
        }
    }

    /// The address below which the head or an entry so far promises entries.
    #[must_use]
    pub fn promised(&self) -> Address {
        self.head.durable.max(self.end)
    }

    /// Ends the survey after the last entry.
    pub fn finish(&mut self) {
        self.accept_below(self.head.durable);
        while let Some(entry) =
            self.unconfirmed.pop_front_if(|it| it.directory.follows <= self.end && it.damaged.is_empty())
        {
            self.accept(&entry);
        }
    }

    /// The files that are absent, or end before their lost entries, each with the least size that it must have.
    /// `sizes` has the files that exist. Entries that are lost within a file's size are damaged, and don't return.
    #[must_use]
    pub fn missing_files(&self, sizes: &SortedMap<FileId, u64>) -> SortedMap<FileId, u64> {
        let mut needed = SortedMap::new();
        for Range { start, end } in &self.gaps {
            // The gap's first file is required only if the gap covers it from its start. Otherwise the file may have been freed.
            let whole = start.file.number + u32::from(start.position > 0)..end.file.number;
            needed.extend(whole.map(|number| (start.chain().file(number), 1)));
            needed.insert(end.file, u64::from(end.position));
        }
        needed.retain(|id, size| sizes.get(id).copied().unwrap_or(0) < *size);
        needed
    }

    /// Like `missing_files`, for the files that may have entries after the known end of the chain. A file gets its index
    /// with its first entry and loses the index before it is freed, so each of the `indexed` files must exist.
    #[must_use]
    pub fn missing_last_files(
        &self,
        indexed: &[FileId],
        sizes: &SortedMap<FileId, u64>,
    ) -> Vec<(FileId, u64)> {
        let Address { file, position } = self.end;
        let last = indexed.iter().filter(|id| id.chain == file.chain && **id >= file);
        let needed = last.map(|id| (*id, if *id == file { position.max(1).into() } else { 1 }));
        needed.filter(|(id, size)| sizes.get(id).copied().unwrap_or(0) < *size).collect()
    }

    fn accept_below(&mut self, durable: Address) {
        while let Some(entry) = self.unconfirmed.pop_front_if(|first| first.end() <= durable) {
            self.accept(&entry);
        }
        // The entry after a gap names the partitions of the entry before it.
        if let Some(next) = self.unconfirmed.pop_front_if(|next| next.directory.follows == durable) {
            self.note_gap(durable, Some(&next));
            self.unconfirmed.push_front(next);
        }
        self.note_gap(durable, None);
    }

    /// Records that the entries from the end of the chain up to an address are missing. `next` is the entry after them.
    fn note_gap(&mut self, upto: Address, next: Option<&FoundEntry>) {
        if upto > self.end {
            let named = next.map(|next| &next.directory).filter(|it| it.previous_follows == self.end);
            self.lost.partitions.extend(named.iter().flat_map(|directory| &directory.previous));
            self.lost.others |= named.is_none();
            self.gaps.push(self.end..upto);
            let mut gap = Vec::new();
            [self.end, upto].into_iter().for_each(|it| it.encode_in_chain(&mut gap));
            self.fingerprint = crc32c::crc32c_append(self.fingerprint, &gap).max(1);
            (self.end, self.lost.end) = (upto, Some(upto));
        }
    }

    fn accept(&mut self, entry: &FoundEntry) {
        if entry.end() > self.end {
            self.note_gap(entry.directory.follows, Some(entry));
            self.end = entry.end();
            self.damaged += u64::from(!entry.damaged.is_empty());
            JournaledLog::add_entry(self.logs, entry, |_, _| true);
        }
    }
}
