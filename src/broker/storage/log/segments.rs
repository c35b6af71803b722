//! The segments of one log, and the questions that need nothing else.

use super::segment::Segment;
use crate::files::StorageError;
use ringlog_base::Offset;
use ringlog_log::journal::Address;
use ringlog_log::segment::SegmentHeader;
use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;

/// Oldest first. The last segment is the active segment, so the list is never empty.
#[derive(Clone, Default)]
pub(crate) struct Segments(VecDeque<Segment>);

impl std::ops::Deref for Segments {
    type Target = VecDeque<Segment>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl std::ops::DerefMut for Segments {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Segments {
    pub(super) fn active(&mut self) -> &mut Segment {
        self.0.back_mut().expect("a log has an active segment")
    }

    /// Size of all batches, as DescribeLogDirs reports it.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.0.iter().map(Segment::batch_bytes).sum()
    }

    /// The memory that the indexes of the segments take.
    pub(crate) fn index_bytes(&self) -> usize {
        self.0.iter().map(|segment| segment.layout().memory_bytes()).sum()
    }

    /// The largest timestamp in the log; `i64::MIN` if the log is empty.
    pub(crate) fn largest_timestamp(&self) -> i64 {
        let largest = self.0.iter().map(|segment| segment.largest_timestamp());
        largest.max().unwrap_or(i64::MIN)
    }

    /// The segment from which to read an offset. If compaction has removed the offset at the end of a segment, this is
    /// the next segment in which compaction has left a batch.
    pub(super) fn for_offset(&self, offset: Offset) -> &Segment {
        let at = self.0.partition_point(|segment| segment.read_end() <= offset);
        let is_emptied = |segment: &Segment| segment.compacted == Some(segment.base);
        let at = (at..self.0.len()).find(|at| !is_emptied(&self.0[*at]));
        &self.0[at.unwrap_or(self.0.len() - 1)]
    }

    /// Segments that take no more appends and are durable.
    pub(super) fn closed(&self) -> impl Iterator<Item = &Segment> {
        self.0.iter().take(self.0.len() - 1).take_while(|segment| segment.is_durable())
    }

    /// The segments that have durable batches and aren't known to be damaged, oldest first.
    pub(super) fn checkable(&self) -> impl Iterator<Item = &Segment> {
        self.0.iter().filter(|segment| segment.has_durable() && segment.damaged_at.is_none())
    }

    /// Whether an extent with durable bytes reaches some addresses.
    pub(crate) fn has_durable_at(&self, addresses: &Range<Address>) -> bool {
        let has_it = |it: &Segment| {
            it.layout()
                .extents()
                .iter()
                .any(|extent| extent.overlaps(addresses) && extent.positions.start < it.durable.end)
        };
        self.0.iter().any(has_it)
    }

    pub(crate) fn has_file(&self, path: &Path) -> bool {
        self.0.iter().any(|it| it.path() == path)
    }

    /// Whether the segment with this file still needs a repair.
    pub(crate) fn is_damaged_at(&self, path: &Path) -> bool {
        self.0.iter().any(|it| it.damaged_at.is_some() && it.path() == path)
    }

    /// Records that a read has found damage. Returns whether the damage was unknown before.
    pub(crate) fn note_damage(&mut self, error: &StorageError) -> bool {
        let StorageError::Corrupt { path, position } = error else { return false };
        let segment = self.0.iter_mut().find(|segment| segment.path() == path && !segment.is_empty());
        segment.is_some_and(|segment| segment.damaged_at.replace(*position).is_none())
    }

    /// The damage of the oldest segment that needs a repair.
    pub(crate) fn damage(&self) -> Option<StorageError> {
        self.0.iter().find_map(|segment| {
            segment
                .damaged_at
                .map(|position| StorageError::Corrupt { path: segment.path().to_owned(), position })
        })
    }

    /// Whether a segment needs a repair, other than the segments that wait for files.
    pub(crate) fn needs_repair(&self, is_waiting: &dyn Fn(&Path) -> bool) -> bool {
        self.0.iter().any(|segment| segment.damaged_at.is_some() && !is_waiting(segment.path()))
    }

    /// Lets a damaged segment use the compacted file that was missing at the start. Returns false if the header is
    /// another segment's. The segment stays damaged until a repair has verified the file.
    pub(crate) fn adopt_compacted(&mut self, header: &SegmentHeader) -> bool {
        let Some(summary) = header.compacted else { return false };
        let fits = |it: &&mut Segment| {
            (it.files.id().partition, it.base, it.next, it.end)
                == (header.partition, header.base_offset, summary.next_offset, summary.end)
        };
        let Some(segment) = self.0.iter_mut().find(fits) else { return false };
        *segment =
            Segment { damaged_at: Some(0), ..Segment::from_compaction(segment.files.dir(), header, summary) };
        true
    }

    /// The end of the last segment that may have gaps between its offsets, or 0.
    pub(crate) fn gaps_end(&self) -> Offset {
        self.iter().rev().find(|it| it.may_have_offset_gaps()).map_or(0, |it| it.next)
    }
}
