//! Preallocation: the blocks of a file are allocated ahead of the appends. Writes to them can then go on at the same
//! time, and the file has few extents.

use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::status::{Claim, Work};
use ringlog_base::Offset;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_io::{File, Files};
use ringlog_log::segment::block_ceil;

/// How far blocks are allocated ahead: three times the size of the segment, within these limits. The lower limit is
/// small because a broker may have many partitions.
const AHEAD_FIRST: u64 = 64 << 10;
const AHEAD_MAX: u64 = 64 << 20;
/// Maximum bytes to allocate at a time, so that one partition doesn't take a disk's last space from all other
/// partitions.
const JOB_MAX: u64 = 16 << 20;

impl<F: Files> PartitionLog<F> {
    /// Returns a job if blocks should be allocated ahead of the appends now.
    pub fn begin_preallocation(&mut self) -> Option<PreallocationJob<F>> {
        let segment_bytes = self.conf.segment_bytes + SEGMENT_HEADER_BYTES as u64;
        let segment = self
            .segments
            .back()
            .filter(|_| !self.status.has(Work::Preallocation) && !self.is_truncating())?;
        let file = segment.file.borrow().clone()?;
        let from = segment.allocated.max(block_ceil(segment.end));
        let ahead = (segment.end * 3).next_power_of_two().clamp(AHEAD_FIRST, AHEAD_MAX);
        let to = block_ceil((from + ahead.min(JOB_MAX)).min(segment_bytes));
        if segment.is_empty() || from.saturating_sub(segment.end) >= ahead / 2 || to <= from {
            return None;
        }
        self.preallocated_base = segment.base;
        Some(PreallocationJob {
            base: segment.base,
            file,
            from,
            to,
            _claim: self.status.claim(Work::Preallocation),
        })
    }

    /// Records the blocks that a job has allocated.
    pub fn end_preallocation(&mut self, done: Preallocated) {
        let takes_appends =
            |segment: &&mut Segment<F>| segment.base == done.base && segment.compacted.is_none();
        if let Some(segment) = self.segments.iter_mut().rfind(takes_appends) {
            segment.allocated = done.to;
        }
    }

    /// Whether a flush would truncate a file whose blocks are being allocated.
    pub(super) fn waits_for_preallocation(&self) -> bool {
        let has_rolled = self.segments.back().is_some_and(|active| active.base != self.preallocated_base);
        self.status.has(Work::Preallocation) && has_rolled
    }
}

/// Allocates blocks ahead of the appends.
pub struct PreallocationJob<F: Files> {
    base: Offset,
    file: F::File,
    from: u64,
    to: u64,
    _claim: Claim,
}

/// Allocated blocks: their segment, and where they end in its file.
#[derive(Clone, Copy, Debug)]
pub struct Preallocated {
    base: Offset,
    to: u64,
}

impl<F: Files> PreallocationJob<F> {
    /// Allocates the blocks.
    ///
    /// # Errors
    /// The file can't grow. No acknowledged record is affected.
    pub async fn run(self) -> Result<Preallocated, StorageError> {
        self.file.allocate(self.from..self.to).await?;
        Ok(Preallocated { base: self.base, to: self.to })
    }
}
