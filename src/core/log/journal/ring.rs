//! Decides where the next journal entry is written. The journal file is a ring buffer: writing wraps around at its end.

use super::{EntryPlace, JournalMark};
use ringlog_base::limits::BLOCK_BYTES;
use std::collections::VecDeque;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// An entry whose space can't be reused yet.
#[derive(Clone, Copy, Debug)]
struct Kept {
    sequence: u64,
    position: u64,
}

/// The used part of a journal's file.
#[derive(Debug)]
pub struct Ring {
    size: u64,
    journal: u64,
    /// The entries that recovery may need, oldest first. The newest durable entry specifies which entry is the oldest.
    kept: VecDeque<Kept>,
    /// Where the last entry ends.
    end: u64,
}

impl Ring {
    /// Creates the state of a closed journal, whose newest entry is the closing entry of one block.
    #[must_use]
    pub fn after(closing: EntryPlace, size: u64) -> Self {
        Ring::of(closing, closing, closing.position + BLOCK, size)
    }

    /// Creates the state of a journal whose entries from `oldest` to `newest` are still needed. The newest entry ends
    /// at `end`.
    #[must_use]
    pub fn of(oldest: EntryPlace, newest: EntryPlace, end: u64, size: u64) -> Self {
        let kept = |place: EntryPlace| Kept { sequence: place.mark.sequence, position: place.position };
        let older = (oldest.mark < newest.mark).then_some(oldest);
        let kept = older.into_iter().chain([newest]).map(kept).collect();
        Ring { size, journal: newest.mark.journal, kept, end }
    }

    /// The size of the file.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The journal ID and sequence number that the next entry will have.
    #[must_use]
    pub fn next(&self) -> JournalMark {
        let newest = self.kept.back().map_or(0, |kept| kept.sequence);
        JournalMark { journal: self.journal, sequence: newest + 1 }
    }

    /// The sequence number of the oldest entry whose space isn't free.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        self.kept.front().map_or(0, |kept| kept.sequence)
    }

    /// Returns the free bytes directly after the newest entry, and the free bytes at the start of the file. An entry
    /// needs contiguous space. One block always stays free between the newest entry and the oldest.
    fn free(&self) -> (u64, u64) {
        match self.kept.front() {
            Some(oldest) if oldest.position >= self.end => {
                ((oldest.position - self.end).saturating_sub(BLOCK), 0)
            }
            Some(oldest) => (self.size - self.end, oldest.position.saturating_sub(BLOCK)),
            None => (self.size - self.end, 0),
        }
    }

    /// The size of the largest entry that currently fits.
    #[must_use]
    pub fn largest(&self) -> u64 {
        let (after, at_start) = self.free();
        after.max(at_start)
    }

    /// The used share of the file, in percent.
    #[must_use]
    pub fn used_percent(&self) -> u64 {
        let (after, at_start) = self.free();
        100 - (after + at_start) * 100 / self.size
    }

    /// Returns the position of the next entry, or `None` if there is no room.
    pub fn place(&mut self, size: u64) -> Option<u64> {
        let (after, at_start) = self.free();
        let position = if size <= after { self.end } else { (size <= at_start).then_some(0)? };
        let sequence = self.next().sequence;
        self.kept.push_back(Kept { sequence, position });
        self.end = position + size;
        Some(position)
    }

    /// Frees the space of the newest entry, because the entry couldn't be written.
    pub fn retract(&mut self) {
        if let Some(Kept { position, .. }) = self.kept.pop_back() {
            self.end = position;
        }
    }

    /// Frees the space of the entries before `oldest`. Call this once the newest entry, which marks them as obsolete,
    /// is durable.
    pub fn release(&mut self, oldest: u64) {
        while self.kept.len() > 1 && self.kept.front().is_some_and(|kept| kept.sequence < oldest) {
            self.kept.pop_front();
        }
    }
}
