//! The part of a log that is in the journal. Until a flush writes it to the files, reads get it from memory.

use super::PartitionLog;
use super::segment::Segment;
use crate::status::{Claim, Work};
use ringlog_base::Offset;
use ringlog_io::Files;
use ringlog_log::journal::{EntryBuilder, JournalMark};
use ringlog_log::write_sizes::WriteSizes;

/// If the journal has enough bytes of a partition for this many writes, they go to its segment file without delay. The
/// flush of the file then adds little to their cost.
const WRITES_PER_FLUSH: usize = 8;

/// The journal entries with batches of one log that aren't in its segment files yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Journaled {
    /// The oldest of these entries.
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

    /// The last journal entry with batches or the end of this log.
    pub(crate) fn newest_entry(&self) -> Option<u64> {
        self.newest
    }

    /// Notes that a flush job takes everything.
    pub(super) fn begin_flush(&mut self) {
        self.bytes = 0;
    }

    /// Notes that a flush job is durable.
    pub(super) fn end_flush(&mut self) {
        self.oldest = self.since_flush.take();
    }

    /// Notes that a flush job has failed.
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
    /// Appended bytes that neither the journal nor a flush job has taken.
    #[must_use]
    pub fn dirty_bytes(&self) -> usize {
        self.dirty_bytes
    }

    /// Whether the new batches should be written to the file at once. While other batches are being written there, they
    /// would have to wait, and the journal is faster. After a commit has run out of space, only the file can take them.
    #[must_use]
    pub fn commits_to_file(&self, sizes: WriteSizes) -> bool {
        self.must_retry || (self.dirty_bytes >= sizes.direct && !self.is_writing_behind())
    }

    /// Whether the journal can take what was appended. While earlier batches are being written to the files without it,
    /// it can't, because a restart would find a gap if only the journal's write were complete.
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

    /// The offset up to which the log is durable, for the journal entry `sequence` to name. `None` if the checkpoint
    /// says as much, or the end is about to change.
    pub fn end_for_journal(&mut self, sequence: u64) -> Option<(Offset, Claim)> {
        if self.is_truncating() || self.durable <= self.checkpointed_durable {
            return None;
        }
        self.journaled.newest = Some(sequence);
        Some((self.durable, self.status.claim(Work::Entry)))
    }

    /// Notes that a journal entry is durable. Returns whether more is durable than before.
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

    /// Whether the batches that the journal has should be written to the files without delay: there are many, or a
    /// segment is complete, so that it can be compacted or deleted.
    #[must_use]
    pub fn is_file_write_due(&self, sizes: WriteSizes) -> bool {
        let closed = self.segments.len().checked_sub(2).map(|index| &self.segments[index]);
        self.journaled.bytes >= WRITES_PER_FLUSH * sizes.behind
            || closed.is_some_and(|segment| segment.written.end < segment.end)
    }

    /// Whether batches that the journal has are being written to the files.
    #[must_use]
    pub fn is_writing_behind(&self) -> bool {
        self.status.has(Work::WriteBehind)
    }

    /// The first journal entry that counts for this log after a restart, given the journal's next entry.
    pub(super) fn first_entry(&self, next: Option<JournalMark>) -> Option<JournalMark> {
        next.map(|next| JournalMark { sequence: self.journaled.oldest.unwrap_or(next.sequence), ..next })
    }

    /// Appended bytes that aren't durable in the files.
    #[must_use]
    pub fn unflushed_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end - segment.written.end).sum()
    }

    /// The offset up to which the files have everything.
    pub(super) fn flushed_upto(&self) -> Offset {
        let is_unflushed = |segment: &&Segment<F>| segment.written.end < segment.end;
        let last = self.segments.iter().find(is_unflushed).or(self.segments.back());
        last.map_or(0, |segment| segment.written.next)
    }
}
