//! Examines the entries of a journal after a restart: which bytes each log has there, where the journal ends, and what
//! is lost.
//!
//! Several entries are written at the same time, so a crash may leave valid entries after an incomplete entry. No entry
//! from the incomplete entry on was acknowledged, and the journal ends before it. An entry that is missing although a
//! later entry or the head calls it durable is lost.

use super::{ENTRY_HEADER_BYTES, Extent, FoundEntry, JournalHead, JournaledLog};
use ringlog_base::TopicPartition;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The entries that a restart needs and doesn't find.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostEntries {
    /// Their total size.
    pub bytes: u64,
    /// The partitions known to have had batches in the lost entries.
    pub partitions: BTreeSet<TopicPartition>,
    /// Whether further partitions may have had batches in the lost entries.
    pub others: bool,
}

/// The entries of the journal in one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSpan {
    pub number: u64,
    /// The address of the file's first byte, and the address after its last entry.
    pub start: u64,
    pub end: u64,
    pub extents: usize,
}

/// What the entries so far have shown.
#[derive(Debug, Default)]
pub struct Survey {
    head: JournalHead,
    /// Entries that nothing calls durable yet.
    unconfirmed: VecDeque<FoundEntry>,
    /// The address after the last entry that belongs to the journal.
    pub end: u64,
    pub logs: BTreeMap<TopicPartition, JournaledLog>,
    /// The files that have needed entries, oldest first.
    pub files: Vec<FileSpan>,
    pub lost: LostEntries,
    /// The number of durable entries whose data is damaged. The CRCs of their batches show which batches are.
    pub damaged: u64,
}

impl Survey {
    #[must_use]
    pub fn new(head: JournalHead) -> Self {
        Survey { head, end: head.oldest, ..Survey::default() }
    }

    /// Processes the next entry. Entries must come in the order of their files and positions.
    pub fn note_entry(&mut self, entry: FoundEntry) {
        // After a crash, a new file continues the journal at the address of the incomplete entry.
        while self.unconfirmed.pop_back_if(|last| last.header.address >= entry.header.address).is_some() {}
        let durable = entry.header.durable;
        self.unconfirmed.push_back(entry);
        self.accept_below(durable);
    }

    /// Ends the survey after the last entry.
    pub fn finish(&mut self) {
        self.accept_below(self.head.durable);
        while let Some(entry) =
            self.unconfirmed.pop_front_if(|it| it.header.address <= self.end && it.is_intact)
        {
            self.accept(&entry);
        }
    }

    fn accept_below(&mut self, durable: u64) {
        while let Some(entry) = self.unconfirmed.pop_front_if(|first| first.header.address < durable) {
            self.accept(&entry);
        }
        // The entry after a gap names the partitions of the entry before it.
        if let Some(next) = self.unconfirmed.pop_front_if(|next| next.header.address == durable) {
            self.note_gap(durable, Some(&next));
            self.unconfirmed.push_front(next);
        }
        self.note_gap(durable, None);
    }

    /// Records that the entries from the end of the journal up to an address are missing. `next` is the entry there.
    fn note_gap(&mut self, upto: u64, next: Option<&FoundEntry>) {
        if upto > self.end.max(self.head.reported) {
            self.lost.bytes += upto - self.end;
            let named = next.map(|next| &next.directory).filter(|it| it.previous_size == upto - self.end);
            self.lost.partitions.extend(named.iter().flat_map(|directory| &directory.previous));
            self.lost.others |= named.is_none();
        }
        self.end = self.end.max(upto);
    }

    fn accept(&mut self, entry: &FoundEntry) {
        let FoundEntry { header, directory, .. } = entry;
        if entry.end() <= self.end {
            return;
        }
        self.note_gap(header.address, Some(entry));
        self.end = entry.end();
        self.damaged += u64::from(!entry.is_intact && header.address >= self.head.reported);
        if self.files.last().is_none_or(|last| last.number != header.file) {
            self.files.push(FileSpan {
                number: header.file,
                start: header.address - entry.position,
                end: 0,
                extents: 0,
            });
        }
        let file = self.files.last_mut().expect("it was just added");
        (file.end, file.extents) = (self.end, file.extents + directory.pieces.len());

        let mut positions: Vec<u64> = directory.parts.iter().map(|part| part.position).collect();
        let mut address = header.address + ENTRY_HEADER_BYTES as u64;
        for piece in &directory.pieces {
            let (part, position) =
                (&directory.parts[usize::from(piece.part)], &mut positions[usize::from(piece.part)]);
            let log = self.logs.entry(part.segment.partition).or_default();
            log.push(&part.segment, Extent { position: *position, address, len: piece.len as usize });
            log.end = part.next.map(|next| (header.address, next)).or(log.end);
            *position += u64::from(piece.len);
            address += u64::from(piece.len);
        }
    }
}
