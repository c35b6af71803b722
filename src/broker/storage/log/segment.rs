//! The state of one segment in memory: its index, its cached ranges, and the places of its bytes.

use super::cache::{CachedRanges, TailCache};
use crate::journal::{BatchEnd, Journal, PartSlot};
use crate::source::{SegmentSource, SharedFile};
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{File, Files, IoError, WriteBuf};
use ringlog_log::checkpoint::SegmentInfo;
use ringlog_log::index::{Index, OffsetPosition};
use ringlog_log::journal::Placement;
use ringlog_log::segment::{CompactionSummary, SegmentHeader, SegmentName, block_floor};
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

/// Writes the header block of a segment's file. The caller flushes it.
pub(crate) async fn write_header<F: Files>(
    files: &F,
    file: &F::File,
    header: &SegmentHeader,
) -> Result<(), IoError> {
    let mut block = files.alloc(SEGMENT_HEADER_BYTES);
    block.bytes_mut().copy_from_slice(&header.encode());
    file.write(0, &block.seal(SEGMENT_HEADER_BYTES)).await
}

/// One segment of a log.
pub(super) struct Segment<F: Files> {
    /// The base offset.
    pub(super) base: Offset,
    /// `Some` if compaction wrote the segment: the offset after its last batch, which may be lower than `next`.
    pub(super) compacted: Option<Offset>,
    /// Whether there may be offset gaps between the batches, because they were copied from a leader's compacted log.
    pub(super) has_offset_gaps: bool,
    pub(super) path: PathBuf,
    /// The file position at which damage was found, until the segment is repaired.
    pub(super) damaged_at: Option<u64>,
    /// `None` until sorting creates the file or, after a restart, until it is first needed.
    pub(super) file: SharedFile<F>,
    /// The time of the first batch (`log::retention::rolling_time_ms`), or the creation time while the segment is
    /// empty.
    pub(super) created_ms: i64,
    /// When the segment got its first batch, by the clock. After a restart it is an estimate.
    pub(super) opened_ms: i64,
    /// Offset after the last record.
    pub(super) next: Offset,
    /// File position after the last batch.
    pub(super) end: u64,
    /// The end of the last durable batch.
    pub(super) durable: BatchEnd,
    /// Which bytes are in the file, and where the journal has the others. It is shared with reads in progress.
    pub(super) placement: Rc<RefCell<Placement>>,
    /// The segment's place in the last journal entry that has bytes of it.
    pub(super) slot: PartSlot,
    /// The segment's index. It is shared with reads in progress, which add the batches that they find.
    pub(super) index: Rc<RefCell<Index>>,
    /// The segment's cached bytes. They are shared with reads in progress, which add what they read.
    pub(super) cached_ranges: Rc<RefCell<CachedRanges>>,
}

impl<F: Files> Segment<F> {
    /// An empty segment. It has no file until its first batches are sorted.
    pub(super) fn new(dir: &std::path::Path, base: Offset, created_ms: i64) -> Self {
        Segment {
            base,
            compacted: None,
            has_offset_gaps: false,
            path: dir.join(SegmentName::plain(base).file_name()),
            damaged_at: None,
            file: Rc::default(),
            created_ms,
            opened_ms: created_ms,
            next: base,
            end: SEGMENT_HEADER_BYTES as u64,
            durable: BatchEnd { end: SEGMENT_HEADER_BYTES as u64, next: base, largest_timestamp: i64::MIN },
            placement: Rc::new(RefCell::new(Placement::in_file(SEGMENT_HEADER_BYTES as u64))),
            slot: None,
            index: Rc::new(RefCell::new(Index::new((base, SEGMENT_HEADER_BYTES as u64)))),
            cached_ranges: Rc::default(),
        }
    }

    /// A segment whose state comes from a checkpoint.
    pub(super) fn from_checkpoint(dir: &std::path::Path, facts: &SegmentInfo) -> Self {
        let SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps } =
            *facts;
        let start = (base_offset, SEGMENT_HEADER_BYTES as u64);
        let index = Index::unindexed(start, (next_offset, end), largest_timestamp);
        Segment {
            next: next_offset,
            has_offset_gaps,
            end,
            durable: BatchEnd { end, next: next_offset, largest_timestamp },
            placement: Rc::new(RefCell::new(Placement::in_file(end))),
            index: Rc::new(RefCell::new(index)),
            ..Segment::new(dir, base_offset, created_ms)
        }
    }

    /// A segment that compaction wrote. Its header has its whole state.
    pub(super) fn from_compaction(
        dir: &std::path::Path,
        header: &SegmentHeader,
        compacted: &CompactionSummary,
    ) -> Self {
        let CompactionSummary { next_offset, read_end, end, largest_timestamp } = *compacted;
        let base_offset = header.base_offset;
        let (created_ms, has_offset_gaps) = (header.created_ms, false);
        let facts =
            SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps };
        let name = SegmentName { base_offset, next_offset: Some(next_offset) };
        let start = (base_offset, SEGMENT_HEADER_BYTES as u64);
        Segment {
            compacted: Some(read_end),
            path: dir.join(name.file_name()),
            index: Rc::new(RefCell::new(Index::unindexed(start, (read_end, end), largest_timestamp))),
            ..Segment::from_checkpoint(dir, &facts)
        }
    }

    /// Returns the source from which readers get the segment's bytes.
    pub(super) fn source(&self, journal: &Rc<Journal<F>>) -> SegmentSource<F> {
        let (file, path, placement) = (self.file.clone(), self.path.clone(), self.placement.clone());
        SegmentSource { journal: journal.clone(), file, path, placement }
    }

    /// Whether all batches are in the file.
    pub(super) fn is_sorted(&self) -> bool {
        self.placement.borrow().is_sorted()
    }

    /// Whether the segment's file must exist.
    pub(super) fn has_file(&self) -> bool {
        self.compacted.is_some() || self.placement.borrow().sorted > SEGMENT_HEADER_BYTES as u64
    }

    /// The address of the last journal entry to which this process has appended batches of the segment.
    pub(super) fn newest_entry(&self) -> Option<u64> {
        self.slot.map(|(address, _)| address)
    }

    /// Offset after the last batch. Reads from there on continue in the next segment.
    pub(super) fn read_end(&self) -> Offset {
        self.compacted.unwrap_or(self.next)
    }

    /// The header of the segment's file.
    pub(super) fn header(&self, partition: TopicPartition) -> SegmentHeader {
        let plain = SegmentHeader::plain(partition, self.base, self.created_ms);
        SegmentHeader { has_offset_gaps: self.has_offset_gaps, ..plain }
    }

    /// The state of the durable part, for a checkpoint. `None` if nothing is durable yet.
    pub(super) fn facts(&self) -> Option<SegmentInfo> {
        let BatchEnd { end, next: next_offset, largest_timestamp } = self.durable;
        (next_offset > self.base).then_some(SegmentInfo {
            base_offset: self.base,
            next_offset,
            end,
            largest_timestamp,
            created_ms: self.created_ms,
            has_offset_gaps: self.has_offset_gaps,
        })
    }

    /// The last indexed batch that begins before the last block of the durable part.
    pub(super) fn tail(&self) -> Option<OffsetPosition> {
        self.index.borrow().locate_position(block_floor(self.durable.end))
    }

    /// Whether there may be offset gaps between the batches.
    pub(super) fn may_have_offset_gaps(&self) -> bool {
        self.has_offset_gaps || self.compacted.is_some()
    }

    /// Total size of the batches.
    pub(super) fn batch_bytes(&self) -> u64 {
        self.end - SEGMENT_HEADER_BYTES as u64
    }

    /// Whether the segment has no batch.
    pub(super) fn is_empty(&self) -> bool {
        self.next == self.base
    }

    /// Removes the segment from the cache.
    pub(super) fn evict(&self, cache: &TailCache) {
        self.cached_ranges.borrow().evict(cache);
    }
}
