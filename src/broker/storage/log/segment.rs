//! The state of one segment in memory.

use super::source::{SegmentFiles, SegmentSource};
use crate::files::CachedRanges;
use crate::journal::{BatchEnd, Journal, PartSlot};
use ringlog_base::Offset;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_io::{File, Files, IoError};
use ringlog_log::checkpoint::{SegmentInfo, StoredSegment};
use ringlog_log::layout::{Layout, StoredLayout};
use ringlog_log::segment::{CompactionSummary, SegmentHeader, SegmentName};
use std::cell::{Cell, Ref, RefMut};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Writes the header block of a segment's file. The caller flushes it.
pub(crate) async fn write_header(files: &Files, file: &File, header: &SegmentHeader) -> Result<(), IoError> {
    let mut block = files.alloc(SEGMENT_HEADER_BYTES);
    block.bytes_mut().copy_from_slice(&header.encode());
    file.write(0, &block.seal(SEGMENT_HEADER_BYTES)).await
}

/// What readers have needed of a segment from the disk.
#[derive(Clone, Default)]
pub(super) struct Gathered {
    /// The extents below this position count as read.
    end: Cell<u64>,
    /// The bytes that were read since `end` has moved.
    bytes: Cell<u64>,
}

impl Gathered {
    pub(super) fn covers(&self, position: u64) -> bool {
        position < self.end.get()
    }

    /// Records a read. A reader that is only a few batches behind says nothing about the rest of the segment.
    pub(super) fn add(&self, bytes: usize, segment_end: u64) {
        self.bytes.update(|sum| sum + bytes as u64);
        if self.bytes.get() > segment_end.saturating_sub(self.end.get()) / 4 {
            self.end.set(segment_end);
            self.bytes.set(0);
        }
    }
}

/// One segment of a log.
#[derive(Clone)]
pub(crate) struct Segment {
    /// The base offset.
    pub(super) base: Offset,
    /// `Some` if compaction wrote the segment: the offset after its last batch, which may be lower than `next`.
    pub(super) compacted: Option<Offset>,
    /// Whether there may be offset gaps between the batches, because they were copied from a leader's compacted log.
    pub(super) has_offset_gaps: bool,
    /// The position at which damage was found, until the segment is repaired.
    pub(super) damaged_at: Option<u64>,
    /// The time of the first batch (`log::retention::rolling_time_ms`), or the creation time while the segment is
    /// empty.
    pub(super) created_ms: i64,
    /// When the segment got its first batch, by the clock. After a restart it is an estimate.
    pub(super) opened_ms: i64,
    /// Offset after the last record.
    pub(super) next: Offset,
    /// Position after the last batch.
    pub(super) end: u64,
    /// The end of the last durable batch.
    pub(super) durable: BatchEnd,
    /// The segment's place in the last journal entry that has bytes of it.
    pub(super) slot: PartSlot,
    pub(super) gathered: Gathered,
    pub(super) files: Rc<SegmentFiles>,
    /// The segment's cached bytes. They are shared with reads in progress, which add what they read.
    pub(super) cached_ranges: Rc<CachedRanges>,
}

impl Segment {
    /// An empty segment. It has no files until some of its bytes are sorted, or its index outgrows the checkpoint.
    pub(super) fn new(dir: &Path, header: &SegmentHeader) -> Self {
        let SegmentHeader { base_offset, created_ms, has_offset_gaps, .. } = *header;
        let (next_offset, end, largest_timestamp) = (base_offset, SEGMENT_HEADER_BYTES as u64, i64::MIN);
        let info =
            SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps };
        Segment::of(dir, header, &info, Layout::new(base_offset))
    }

    /// A segment that is durable as `info` describes it. A header with a `CompactionSummary` gives it that form.
    pub(super) fn of(dir: &Path, header: &SegmentHeader, info: &SegmentInfo, layout: Layout) -> Self {
        let SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps } =
            *info;
        let name = SegmentName { base_offset, next_offset: header.compacted.map(|it| it.next_offset) };
        Segment {
            base: base_offset,
            compacted: header.compacted.map(|it| it.read_end),
            has_offset_gaps,
            damaged_at: None,
            created_ms,
            opened_ms: created_ms,
            next: next_offset,
            end,
            durable: BatchEnd { end, next: next_offset, largest_timestamp },
            slot: None,
            gathered: Gathered::default(),
            files: SegmentFiles::new(dir, header.partition, name, layout),
            cached_ranges: Rc::default(),
        }
    }

    /// A segment whose state comes from a checkpoint.
    pub(super) fn from_checkpoint(dir: &Path, header: &SegmentHeader, stored: &StoredSegment) -> Self {
        let StoredSegment { info, layout } = stored;
        Segment::of(
            dir,
            header,
            info,
            Layout::restore(info.base_offset, info.end, info.largest_timestamp, layout),
        )
    }

    /// A segment that compaction wrote. Its header has its whole state.
    pub(super) fn from_compaction(dir: &Path, header: &SegmentHeader, compacted: CompactionSummary) -> Self {
        let CompactionSummary { next_offset, end, largest_timestamp, .. } = compacted;
        let (base_offset, created_ms, has_offset_gaps) = (header.base_offset, header.created_ms, false);
        let info =
            SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps };
        let header = SegmentHeader { compacted: Some(compacted), ..*header };
        let segment =
            Segment::from_checkpoint(dir, &header, &StoredSegment { info, layout: StoredLayout::default() });
        segment.layout_mut().stop_storing();
        segment
    }

    /// Returns the source from which readers get the segment's bytes.
    pub(super) fn source(&self, journal: &Rc<Journal>) -> SegmentSource {
        SegmentSource::new(journal, self.files.clone())
    }

    /// The path of the segment's file, which also names the segment in errors.
    pub(super) fn path(&self) -> &Path {
        self.files.data().path()
    }

    /// The files that the segment may have.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let index = self.compacted.is_none().then(|| self.files.index().path().to_owned());
        [self.path().to_owned()].into_iter().chain(index).collect()
    }

    /// The files that the segment must have.
    pub(super) fn needed_paths(&self) -> impl Iterator<Item = &Path> {
        let layout = self.layout();
        let data = (self.compacted.is_some() || layout.needs_file()).then(|| self.path());
        data.into_iter().chain((layout.pages() > 0).then_some(self.files.index().path()))
    }

    pub(super) fn layout(&self) -> Ref<'_, Layout> {
        self.files.layout()
    }

    pub(super) fn layout_mut(&self) -> RefMut<'_, Layout> {
        self.files.layout_mut()
    }

    /// The largest timestamp in the segment; `i64::MIN` if it has no record.
    pub(super) fn largest_timestamp(&self) -> i64 {
        self.layout().largest_timestamp()
    }

    /// Offset after the last batch. Reads from there on continue in the next segment.
    pub(super) fn read_end(&self) -> Offset {
        self.compacted.unwrap_or(self.next)
    }

    /// The header of the segment's file, unless compaction wrote it.
    pub(super) fn header(&self) -> SegmentHeader {
        let plain = SegmentHeader::plain(self.files.id().partition, self.base, self.created_ms);
        SegmentHeader { has_offset_gaps: self.has_offset_gaps, ..plain }
    }

    /// Whether any batch is durable.
    pub(super) fn has_durable(&self) -> bool {
        self.durable.next > self.base
    }

    /// Whether all batches are durable.
    pub(super) fn is_durable(&self) -> bool {
        self.durable.end == self.end
    }

    /// The state of the durable part, for a checkpoint. `None` if nothing is durable yet.
    pub(super) fn stored(&self) -> Option<StoredSegment> {
        let BatchEnd { end, next: next_offset, largest_timestamp } = self.durable;
        let (base_offset, created_ms, has_offset_gaps) = (self.base, self.created_ms, self.has_offset_gaps);
        let info =
            SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps };
        self.has_durable().then(|| StoredSegment { info, layout: self.layout().stored(end) })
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
}
