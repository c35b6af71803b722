//! Plans reads of whole batches, beginning with the batch that contains a given offset. Cached batches are returned without
//! a copy.

use super::PartitionLog;
use super::read_aheads::SharedRead;
use super::reader::{SLACK, SegmentReader};
use super::segment::Segment;
use crate::files::StorageError;
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_io::LocalBoxFuture;
use ringlog_log::layout::Extent;
use ringlog_log::read_ahead::LARGE_FRAGMENT_BYTES;
use ringlog_log::rope::Rope;
use ringlog_wire::batch::BatchMeta;

/// The batches to read from a log.
#[derive(Clone, Copy, Debug)]
pub struct ReadRange {
    pub from: Offset,
    /// The first offset that the reader must not see.
    pub upto: Offset,
    pub max_bytes: usize,
    /// The first batch is returned even if it exceeds `max_bytes`.
    pub first_whole: bool,
}

impl ReadRange {
    /// Whether the batch at a position fits into the reply, if the reply's first batch begins at `start`.
    pub(super) fn admits(&self, start: u64, position: u64, meta: &BatchMeta) -> bool {
        let bytes = position - start + meta.bytes as u64;
        bytes <= self.max_bytes as u64 || self.first_whole && start == position
    }
}

/// The result of looking for the requested batches in the bytes that were read so far.
#[derive(Debug)]
enum BatchSelection {
    /// The batches lie between two positions. `next` is the offset after them.
    Found { start: u64, end: u64, next: Offset },
    /// The segment has to be read up to this position before the batches can be determined.
    Incomplete(u64),
}

/// Finds the requested batches in `rope`, which holds bytes of the segment and starts at a batch boundary.
fn select_batches(rope: &Rope, range: ReadRange, segment_end: u64) -> BatchSelection {
    let mut position = rope.start();
    let mut first = None;
    let mut next = range.from;
    while position < segment_end {
        let Some(meta) = rope.header(position) else {
            return BatchSelection::Incomplete(position + BATCH_HEADER_BYTES as u64);
        };
        let end = position + meta.bytes as u64;
        if meta.base_offset >= range.upto {
            break;
        }
        if meta.last_offset() >= range.from {
            let start = *first.get_or_insert(position);
            if !range.admits(start, position, &meta) {
                break;
            }
            if end > rope.end() {
                return BatchSelection::Incomplete(end);
            }
            next = meta.last_offset() + 1;
        }
        position = end;
    }
    let start = first.unwrap_or(position);
    BatchSelection::Found { start, end: position.max(start), next }
}

/// The result of a read from the disk.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    Read(Vec<Bytes>),
    /// Nothing was read, because the first batch has this many bytes.
    FirstTooLarge(usize),
}

/// Reads batches from the disk and verifies them. The result ends before the first damaged batch. The argument is a size: a first
/// batch that exceeds both it and the plan's limit isn't read.
pub type ColdRead = Box<dyn FnOnce(usize) -> LocalBoxFuture<'static, Result<ReadOutcome, StorageError>>>;

/// Where the batches of a planned read are.
pub enum ReadSource {
    Cached(Vec<Bytes>),
    Cold(ColdRead),
}

/// A planned read of whole batches of one segment.
pub struct ReadPlan {
    pub source: ReadSource,
    /// The size of the batches, and the offset after them. For a cold read, both are upper bounds.
    pub bytes: usize,
    pub next: Offset,
    /// If the read finds no batch, the offset up to which that proves a gap. Most segments can't have gaps.
    pub gap_end: Offset,
    /// The result may be shorter than was asked, because many logs are being read from the journal. The reader should get it at
    /// once, and ask again.
    pub is_shortened: bool,
}

impl ReadPlan {
    /// Returns the batches, however large the first one is.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub async fn run(self) -> Result<Vec<Bytes>, StorageError> {
        match self.source {
            ReadSource::Cached(slices) => Ok(slices),
            ReadSource::Cold(read) => match read(usize::MAX).await? {
                ReadOutcome::Read(slices) => Ok(slices),
                ReadOutcome::FirstTooLarge(_) => unreachable!("there is no limit"),
            },
        }
    }
}

/// The read path of one log. A plan owns what it needs, so it can run after the log was closed.
pub(crate) struct ReadPath<'a> {
    pub(super) log: &'a PartitionLog,
}

impl<'a> ReadPath<'a> {
    pub(crate) fn of(log: &'a PartitionLog) -> Self {
        ReadPath { log }
    }

    /// Plans a read of whole batches, beginning with the batch that contains `range.from`.
    pub(crate) fn plan_read(&self, range: ReadRange) -> ReadPlan {
        let (log, ReadRange { from, max_bytes, .. }) = (self.log, range);
        let segment = log.segments.for_offset(from);
        let may_have_gaps = segment.may_have_offset_gaps() && segment.damaged_at.is_none();
        let gap_end = from.max(if may_have_gaps { segment.next } else { segment.base });
        let cached = |(slices, next): (Vec<Bytes>, Offset), is_shortened| {
            let bytes = slices.iter().map(Bytes::len).sum();
            ReadPlan { source: ReadSource::Cached(slices), bytes, next, gap_end, is_shortened }
        };
        if let Some(found) = self.read_tail(segment, range).or_else(|| self.read_from_memory(segment, range))
        {
            return cached(found, false);
        }
        log.journal.read_logs.add(log.key);
        let (reader, shared) = match from < segment.durable.next {
            true => (SegmentReader::of(segment, log), self.expect_read(from, max_bytes, None)),
            // The start of a batch that is divided between entries can leave the cache before its end is durable.
            false => (SegmentReader::of_whole(segment, log), None),
        };
        if let Some(found) = shared.as_ref().and_then(|shared| reader.read_gathered(range, shared)) {
            let plan = cached(found, true);
            segment.gathered.add(plan.bytes, segment.durable.end);
            return plan;
        }
        let expected = shared.as_ref().and_then(SharedRead::expected_bytes);
        let max_bytes = match expected {
            Some(share) if !segment.cached_ranges.has_large_batches() => max_bytes.min(share),
            _ => max_bytes,
        };
        segment.gathered.add(expected.map_or(0, |_| max_bytes), segment.durable.end);
        let known = segment.layout().find(|it| it.offset <= from).map_or(0, |it| it.position);
        let left = usize::try_from(reader.end().saturating_sub(known)).unwrap_or(usize::MAX);
        let read = move |first_bytes_max| {
            Box::pin(reader.read(ReadRange { max_bytes, ..range }, shared, first_bytes_max)) as _
        };
        ReadPlan {
            source: ReadSource::Cold(Box::new(read)),
            bytes: left.max(1).min(max_bytes),
            next: range.upto,
            gap_end,
            is_shortened: expected.is_some(),
        }
    }

    pub(crate) fn is_scattered(&self, from: Offset) -> bool {
        let segment = self.log.segments.for_offset(from);
        let (layout, is_cached) = (segment.layout(), self.log.journal.cached());
        let fragment = layout.find(|it| it.offset <= from).and_then(|it| it.location);
        let is_on_disk = from < segment.durable.next && !fragment.is_some_and(|it| is_cached(it.address));
        let has_small_fragments =
            |it: &Extent| it.bytes() < it.fragments.saturating_mul(LARGE_FRAGMENT_BYTES.into());
        is_on_disk && layout.extents().iter().any(has_small_fragments)
    }

    /// Like `read_from_memory`, for a reader that keeps up. The index has both of its offsets, so no batch has to be looked at.
    fn read_tail(&self, segment: &Segment, range: ReadRange) -> Option<(Vec<Bytes>, Offset)> {
        let (layout, next) = (segment.layout(), range.upto.min(segment.next));
        let position =
            |offset| Some(layout.find(|it| it.offset <= offset).filter(|it| it.offset == offset)?.position);
        let (start, end) =
            (position(range.from)?, if next == segment.next { segment.end } else { position(next)? });
        if end <= start || end - start > range.max_bytes as u64 || segment.may_have_offset_gaps() {
            return None;
        }
        let mut slices = Vec::new();
        (self.log.journal.read_from_memory(&layout, start..end, |slice| slices.push(slice)) == end)
            .then_some((slices, next))
    }

    /// Reads batches of one segment, if all of them are in memory. Also returns the offset after them.
    fn read_from_memory(&self, segment: &Segment, range: ReadRange) -> Option<(Vec<Bytes>, Offset)> {
        let ReadRange { from, max_bytes, .. } = range;
        let (layout, windows) = (segment.layout(), &segment.cached_ranges);
        // The cache may have evicted the batches that are durable.
        let least = (from >= segment.durable.next).then_some(segment.durable.end);
        let start = layout.find(|it| it.offset <= from).map(|it| it.position).max(least)?;
        let (stop, mut rope, mut verified) = (segment.end, Rope::at(start), u64::MAX);
        let mut to = (start + max_bytes as u64 + SLACK).min(stop);
        loop {
            self.log.journal.extend_from_memory(&layout, &mut rope, to);
            let at = rope.end();
            if at < to && windows.extend(&mut rope) {
                verified = verified.min(
                    Some(windows.verified_until(at)).filter(|end| *end < rope.end()).unwrap_or(u64::MAX),
                );
                continue;
            }
            match select_batches(&rope, range, stop) {
                BatchSelection::Found { start, end, next } => {
                    return (end <= verified).then(|| (rope.slices(start, end), next));
                }
                BatchSelection::Incomplete(more) if to < more && rope.end() >= to && to < stop => {
                    to = more.min(stop)
                }
                BatchSelection::Incomplete(_) => return None,
            }
        }
    }
}
