//! Tracks the batches of a log that are in the journal but not yet in the segment files. Until a flush writes them
//! there, reads get them from memory.

use super::PartitionLog;
use super::segment::Segment;
use crate::status::{Claim, Work};
use ringlog_base::Offset;
use ringlog_io::Files;
use ringlog_log::journal::{EntryBuilder, JournalMark};
use ringlog_log::write_sizes::WriteSizes;

/// A partition's journaled batches are written to its segment file without delay once they fill this many writes. The
/// flush of the file then adds little to the cost of the writes.
const WRITES_PER_FLUSH: usize = 8;

/// The journal entries with batches of one log that aren't in its segment files yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Journaled {
    /// The sequence number of the oldest journal entry with unflushed batches.
    oldest: Option<u64>,
    /// The first journal entry with this log's batches that the flush in progress doesn't cover.
    since_flush: Option<u64>,
    /// The last entry with batches of this log, whether they are in the files or not.
    newest: Option<u64>,
    /// Bytes in the journal that no flush job covers.
    bytes: usize,
}

impl Journaled {
    fn add(&mut self, sequence: u64, bytes: usize, flushing: bool) {
        let first = if flushing { &mut self.since_flush } else { &mut self.oldest };
        first.get_or_insert(sequence);
        self.newest = Some(sequence);
        self.bytes += bytes;
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last journal entry that contains batches or the end offset of this log.
    pub(crate) fn newest_entry(&self) -> Option<u64> {
        self.newest
    }

    /// Records that a flush job now covers all journaled batches.
    pub(super) fn begin_flush(&mut self) {
        self.bytes = 0;
    }

    /// Records that the flush job is durable.
    pub(super) fn end_flush(&mut self) {
        self.oldest = self.since_flush.take();
    }

    /// Records that the flush job has failed.
    pub(super) fn flush_failed(&mut self) {
        let newer = self.since_flush.take();
        self.oldest = self.oldest.or(newer);
    }
}

/// The bytes of one log in a journal entry.
#[derive(Debug)]
pub struct JournaledPart {
    /// When the entry is durable, everything below this offset is durable.
    pub upto: Offset,
    pub bytes: usize,
    _claim: Claim,
}

impl<F: Files> PartitionLog<F> {
    /// Appended bytes that are neither in the journal nor in a flush job.
    #[must_use]
    pub fn dirty_bytes(&self) -> usize {
        self.dirty_bytes
    }

    /// Whether the new batches should bypass the journal and go directly to the segment file. While older batches are
    /// being written to the file, the journal is faster. After a commit has run out of space, the batches must go to
    /// the file.
    #[must_use]
    pub fn commits_to_file(&self, sizes: WriteSizes) -> bool {
        self.must_retry || (self.dirty_bytes >= sizes.direct && !self.is_writing_behind())
    }

    /// Whether the new batches may be written to the journal. They may not while earlier batches bypass the journal,
    /// because a restart would find a gap if only the journal's write had completed.
    #[must_use]
    pub fn can_be_journaled(&self) -> bool {
        !self.is_truncating() && !self.is_committing()
    }

    /// Adds everything that was appended to a journal entry.
    pub fn add_to_journal(&mut self, entry: &mut EntryBuilder, sequence: u64) -> JournaledPart {
        let dirty = self.segments.iter().rev().take_while(|segment| segment.taken < segment.end).count();
        let first = self.segments.len() - dirty;
        for segment in self.segments.range_mut(first..) {
            entry.push(&segment.header(self.key), segment.taken, |into| {
                segment.copy_from(segment.taken, into)
            });
            segment.taken = segment.end;
        }
        let bytes = std::mem::take(&mut self.dirty_bytes);
        self.journaled.add(sequence, bytes, self.is_writing_behind());
        JournaledPart {
            upto: self.segments.back().map_or(0, |active| active.next),
            bytes,
            _claim: self.status.claim(Work::Entry),
        }
    }

    /// The log's durable end offset, to be recorded in the journal entry `sequence`. `None` if the checkpoint already
    /// covers that offset, or the end is about to change.
    pub fn end_for_journal(&mut self, sequence: u64) -> Option<(Offset, Claim)> {
        if self.is_truncating() || self.durable <= self.checkpointed_durable {
            return None;
        }
        self.journaled.newest = Some(sequence);
        Some((self.durable, self.status.claim(Work::Entry)))
    }

    /// Updates the log after a journal entry has become durable. Returns whether the durable offset has advanced.
    pub fn end_journaling(&mut self, part: &JournaledPart) -> bool {
        let advances = part.upto > self.durable;
        self.durable = self.durable.max(part.upto);
        advances
    }

    /// Notes that a journal entry couldn't be written. A flush has to write its bytes to the files.
    pub fn journaling_failed(&mut self, part: &JournaledPart) {
        self.dirty_bytes += part.bytes;
        self.must_retry = true;
    }

    /// The oldest journal entry with batches that aren't in the segment files yet.
    #[must_use]
    pub fn oldest_entry(&self) -> Option<u64> {
        self.journaled.oldest
    }

    /// Whether the journaled batches should be written to the segment files without delay: they are large, or a segment
    /// is complete and could be compacted or deleted.
    #[must_use]
    pub fn is_file_write_due(&self, sizes: WriteSizes) -> bool {
        let closed = self.segments.len().checked_sub(2).map(|index| &self.segments[index]);
        self.journaled.bytes >= WRITES_PER_FLUSH * sizes.behind
            || closed.is_some_and(|segment| segment.written.end < segment.end)
    }

    /// Whether journaled batches are being written to the segment files.
    #[must_use]
    pub fn is_writing_behind(&self) -> bool {
        self.status.has(Work::WriteBehind)
    }

    /// The first journal entry that a restart may replay into this log, given the journal's next entry.
    pub(super) fn first_entry(&self, next: Option<JournalMark>) -> Option<JournalMark> {
        next.map(|next| JournalMark { sequence: self.journaled.oldest.unwrap_or(next.sequence), ..next })
    }

    /// Appended bytes that aren't durable in the files.
    #[must_use]
    pub fn unflushed_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end - segment.written.end).sum()
    }

    /// The offset below which all batches are flushed to the segment files.
    pub(super) fn flushed_upto(&self) -> Offset {
        let is_unflushed = |segment: &&Segment<F>| segment.written.end < segment.end;
        let last = self.segments.iter().find(is_unflushed).or(self.segments.back());
        last.map_or(0, |segment| segment.written.next)
    }
}
