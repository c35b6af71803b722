//! Examines a journal after a restart. Entries are processed one at a time, so a journal of any size needs little
//! memory. `Survey` gets them in file order, and `Tally` in the order in which they were written.

use super::{ENTRY_BYTES_MAX, Entry, EntryPlace, JournalMark, JournaledEnd, JournaledEnds, LostEntries};
use ringlog_base::Offset;
use ringlog_wire::batch::BatchMeta;
use std::ops::Range;

/// Valid entries that follow each other, both in the file and by their sequence numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub first: EntryPlace,
    pub last: EntryPlace,
    /// The position after the last entry.
    pub end: u64,
}

/// Finds the sequences of consecutive valid entries (`Run`) in a journal file.
#[derive(Debug, Default)]
pub struct Survey {
    runs: Vec<Run>,
    /// File ranges in which an unreadable entry may begin.
    hidden: Vec<Range<u64>>,
}

impl Survey {
    /// Processes the next valid entry of the file.
    pub fn note_entry(&mut self, Entry { place, size, .. }: &Entry) {
        let end = place.position + size;
        match self.runs.last_mut() {
            Some(run) if run.end == place.position && follows(run.last.mark, place.mark) => {
                (run.last, run.end) = (*place, end);
            }
            _ => self.runs.push(Run { first: *place, last: *place, end }),
        }
    }

    /// Records a file range in which an entry may begin that can't be read completely.
    pub fn note_hidden(&mut self, positions: Range<u64>) {
        match self.hidden.last_mut() {
            Some(last) if last.end == positions.start => last.end = positions.end,
            _ => self.hidden.push(positions),
        }
    }

    /// Whether a part of the file is unreadable or missing.
    #[must_use]
    pub fn has_hidden(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// The sequence of consecutive valid entries that contains the newest entry.
    #[must_use]
    pub fn newest(&self) -> Option<Run> {
        self.runs.iter().copied().max_by_key(|run| run.last.mark)
    }

    /// Whether damage may hide an entry that is newer than the newest valid entry, in a file of `size` bytes. The
    /// hidden entry would follow the valid entry, or be at the start of the file if it didn't fit there.
    #[must_use]
    pub fn may_hide_newer(&self, size: u64) -> bool {
        let Some(Run { end, .. }) = self.newest() else { return self.has_hidden() };
        let is_hidden = |position: u64| self.hidden.iter().any(|hidden| hidden.contains(&position));
        is_hidden(end) || (is_hidden(0) && end + ENTRY_BYTES_MAX as u64 > size)
    }

    /// All sequences of consecutive valid entries, oldest first.
    #[must_use]
    pub fn runs(&self) -> Vec<Run> {
        let journal = self.newest().map(|run| run.last.mark.journal);
        let mut runs = self.runs.clone();
        runs.retain(|run| Some(run.first.mark.journal) == journal);
        runs.sort_by_key(|run| run.first.mark);
        runs
    }
}

fn follows(earlier: JournalMark, later: JournalMark) -> bool {
    later.journal == earlier.journal && later.sequence.checked_sub(1) == Some(earlier.sequence)
}

/// Finds out which needed entries are lost, and how far each log was durable.
#[derive(Debug)]
pub struct Tally {
    /// The sequence number of the oldest entry that is needed.
    oldest: u64,
    previous: Option<JournalMark>,
    /// The oldest valid entry that is needed.
    pub first_needed: Option<EntryPlace>,
    pub lost: LostEntries,
    /// The durable end offset of each partition, including offsets from obsolete entries.
    pub ends: JournaledEnds,
}

impl Tally {
    /// Creates a tally from the newest valid entry, which specifies the entries that recovery needs.
    #[must_use]
    pub fn new(newest: EntryPlace) -> Self {
        let (lost, ends) = Default::default();
        Tally { oldest: newest.oldest, previous: None, first_needed: None, lost, ends }
    }

    /// Processes the next valid entry. Entries must come oldest first.
    pub fn note_entry(&mut self, entry: &Entry) {
        let mark = entry.place.mark;
        let previous = self.previous.replace(mark);
        let expected = previous.map_or(0, |previous| previous.sequence + 1).max(self.oldest);
        let missing = mark.sequence.saturating_sub(expected);
        if missing > 0 {
            self.lost.count += missing;
            self.lost.partitions.extend(&entry.previous);
            self.lost.others |= missing > 1;
        }
        if mark.sequence >= self.oldest {
            self.first_needed.get_or_insert(entry.place);
        }
        // End offsets from before the journal was last closed are void, because partitions may have been truncated
        // after that. A gap after an obsolete entry may hide a closing entry.
        let is_gap =
            previous.is_some_and(|previous| previous.sequence < self.oldest && !follows(previous, mark));
        if entry.place.is_closing() || is_gap {
            self.ends.clear();
        }
        let batches = entry
            .records
            .iter()
            .filter_map(|record| Some((record.segment.partition, end_offset(&record.bytes)?)));
        // An entry's batches are newer than its `ends`, so the batches are applied last.
        for (partition, next) in entry.ends.iter().copied().chain(batches) {
            self.ends.insert(partition, JournaledEnd { mark, next });
        }
    }
}

/// The offset after the last record in these batches.
fn end_offset(mut batches: &[u8]) -> Option<Offset> {
    let mut end = None;
    while let Some(meta) = BatchMeta::read(batches) {
        end = meta.last_offset().checked_add(1);
        batches = batches.get(meta.bytes..)?;
    }
    end
}
