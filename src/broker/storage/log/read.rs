//! Reads whole batches, beginning with the batch that contains a given offset. Cached batches are returned without a
//! copy. Other batches are read from the disk in large windows, which stay in the cache for other readers.

use super::cache::{CachedRanges, TailCache};
use super::rope::Rope;
use super::scanner::{Expected, is_unreadable};
use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::journal::ReadGate;
use crate::source::{ByteSource, IsBefore};
use bytes::Bytes;
use ringlog_base::limits::{BATCH_HEADER_BYTES, BLOCK_BYTES, READ_BYTES_MAX, READS_AT_ONCE_MAX};
use ringlog_base::{Offset, join_all};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::epochs::EpochCache;
use ringlog_log::journal::PIECE_BYTES_MAX;
use ringlog_log::layout::{IndexEntry, Layout, OffsetPosition};
use ringlog_wire::batch::BatchMeta;
use std::cell::RefCell;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Bytes that are read beyond the limit, to find out where the last batch ends.
const SLACK: u64 = 8192;

/// Bytes that are read at a time while a segment is searched.
const STRIDE: u64 = 64 * 1024;

/// The batches to read from one segment.
#[derive(Clone, Copy, Debug)]
struct ReadRange {
    from: Offset,
    /// The first offset that the reader must not see.
    upto: Offset,
    max_bytes: usize,
    /// The first batch is returned even if it exceeds `max_bytes`.
    first_whole: bool,
}

impl ReadRange {
    /// Whether the batch at a position fits into the reply, if the reply's first batch begins at `start`.
    fn admits(&self, start: u64, position: u64, meta: &BatchMeta) -> bool {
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

/// Reads from one segment, from the cache or from its source.
#[derive(Clone)]
pub(super) struct SegmentReader {
    source: Rc<dyn ByteSource>,
    /// The segment's path, for error messages.
    path: PathBuf,
    layout: Rc<RefCell<Layout>>,
    cached_ranges: Rc<CachedRanges>,
    cache: TailCache,
    /// The end of what is read: its file position, and the offset there.
    end: u64,
    next: Offset,
    /// Positions at which pieces of the journal begin, in order. A piece is read as a whole, so windows end there.
    cuts: Vec<u64>,
    gate: Rc<ReadGate>,
    /// Whether there may be offset gaps between batches.
    has_offset_gaps: bool,
    epochs: Rc<RefCell<EpochCache>>,
}

/// A position at a batch boundary in a segment, and the bytes that were read around it.
pub(super) struct BatchCursor {
    pub(super) rope: Rope,
    /// The next batch: its offset and its position. If there are offset gaps, its offset may be higher.
    pub(super) place: OffsetPosition,
    /// The largest timestamp before the next batch.
    timestamp_before: i64,
}

impl BatchCursor {
    pub(super) fn at(IndexEntry { position, offset, timestamp_before, .. }: IndexEntry) -> Self {
        BatchCursor { rope: Rope::at(position), place: (offset, position), timestamp_before }
    }
}

impl SegmentReader {
    /// Reads the durable part of a segment.
    pub(super) fn of(segment: &Segment, log: &PartitionLog) -> Self {
        SegmentReader {
            source: Rc::new(segment.source(&log.journal)),
            path: segment.path().to_owned(),
            layout: segment.files.shared_layout().clone(),
            cached_ranges: segment.cached_ranges.clone(),
            cache: log.journal.cache.clone(),
            end: segment.durable.end,
            next: segment.durable.next,
            cuts: Vec::new(),
            gate: log.journal.read_gate.clone(),
            has_offset_gaps: segment.may_have_offset_gaps(),
            epochs: log.epochs.clone(),
        }
    }

    /// Reads a whole segment, including batches that aren't durable.
    pub(super) fn of_whole(segment: &Segment, log: &PartitionLog) -> Self {
        SegmentReader { end: segment.end, next: segment.next, ..SegmentReader::of(segment, log) }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn next_offset(&self) -> Offset {
        self.next
    }

    pub(super) fn has_offset_gaps(&self) -> bool {
        self.has_offset_gaps
    }

    pub(super) fn layout(&self) -> &Rc<RefCell<Layout>> {
        &self.layout
    }

    /// Appends bytes from memory to `rope`, up to the position `to` or the first position that isn't in memory.
    fn extend_from_cache(&self, rope: &mut Rope, to: u64) {
        self.source.extend_from_memory(rope, to);
        while rope.end() < to && self.cached_ranges.extend(rope) {
            self.source.extend_from_memory(rope, to);
        }
    }

    pub(super) fn corrupt(&self, position: u64) -> StorageError {
        StorageError::Corrupt { path: self.path.clone(), position }
    }

    /// A missing file and a bad sector count as damage, just like wrong bytes.
    pub(super) fn failed(&self, error: IoError, position: u64) -> StorageError {
        let is_damage = matches!(error, IoError::NotFound(_)) || is_unreadable(&error);
        if is_damage { self.corrupt(position) } else { error.into() }
    }

    /// The error for an invalid batch. Its bytes leave the cache, so that they are read again next time.
    fn invalid(&self, position: u64) -> StorageError {
        self.cached_ranges.evict_windows_from(position, &self.cache);
        self.corrupt(position)
    }

    /// Opens the segment's file, or whichever other source provides its bytes.
    pub(super) async fn open(&self) -> Result<&Rc<dyn ByteSource>, StorageError> {
        self.source.open().await.map_err(|error| self.failed(error, 0))?;
        Ok(&self.source)
    }

    /// The offsets and leader epochs against which the batches are verified.
    pub(super) fn expected(&self) -> Expected {
        let epochs = self.epochs.borrow().clone();
        Expected { epochs, epochs_upto: self.next, ..Expected::anything(self.has_offset_gaps, self.next) }
    }

    /// The last batch in the index that meets a condition, or else the first batch.
    pub(super) async fn find(&self, is_before: IsBefore<'_>) -> Result<IndexEntry, StorageError> {
        self.source.find(is_before).await.map_err(|error| self.failed(error, 0))
    }

    /// Ends the reader after the batches that a read from a position returns, if the index knows where that is. Reading
    /// on to find out would take a read for each piece.
    async fn limit_to(&mut self, position: u64, range: ReadRange) -> Result<(), StorageError> {
        let limit = position + range.max_bytes as u64;
        let pieces = self.source.pieces(position..self.end.min(limit + PIECE_BYTES_MAX as u64)).await;
        let pieces = pieces.map_err(|error| self.failed(error, position))?;
        let later = pieces.iter().filter(|it| it.begins_batch && it.offset > range.from);
        // If the offset is in a gap, the first later batch is the first to return.
        let ends: Vec<u64> = later.skip(self.has_offset_gaps.into()).map(|it| it.position).collect();
        let ends = || ends.iter().copied();
        // Between pieces that don't touch, the segment's file may have more batches that fit.
        let last = ends()
            .rfind(|end| *end <= limit)
            .filter(|_| pieces.iter().any(|it| (it.position..it.end()).contains(&limit)));
        if pieces.first().is_some_and(|first| first.position == position) && limit < self.end {
            self.end = last.or(ends().find(|end| *end > limit)).unwrap_or(self.end);
        }
        self.cuts = pieces.iter().map(|piece| piece.position).collect();
        Ok(())
    }

    /// Whether a batch can follow an offset, and has the leader epoch that the log expects at its offset.
    fn fits(&self, next: Offset, meta: &BatchMeta) -> bool {
        let follows = meta.base_offset == next || self.has_offset_gaps && meta.base_offset > next;
        let epoch = self.epochs.borrow().epoch_at(meta.base_offset);
        follows && meta.last_offset() < self.next && epoch.is_none_or(|epoch| epoch == meta.leader_epoch)
    }

    /// Reads the header of the next batch. `ahead` is the number of bytes to read if the cursor has none yet.
    async fn read_header(&self, cursor: &mut BatchCursor, ahead: u64) -> Result<BatchMeta, StorageError> {
        let (next, position) = cursor.place;
        if cursor.rope.header(position).is_none() {
            let is_fresh = cursor.rope.end() == cursor.rope.start();
            self.extend(&mut cursor.rope, position + if is_fresh { ahead } else { SLACK }).await?;
        }
        let meta = cursor.rope.header(position).filter(|meta| {
            self.fits(next, meta)
                && meta.magic == 2
                && meta.last_offset_delta >= 0
                && position + meta.bytes as u64 <= self.end
        });
        meta.ok_or_else(|| self.invalid(position))
    }

    /// Verifies the CRC of the batch whose header was read, and moves on to the next batch.
    async fn verify_batch(&self, cursor: &mut BatchCursor, meta: &BatchMeta) -> Result<(), StorageError> {
        let position = cursor.place.1;
        let end = position + meta.bytes as u64;
        if cursor.rope.end() < end {
            self.extend(&mut cursor.rope, end + SLACK).await?;
        }
        if cursor.rope.end() < end || !meta.crc_fits_slices(&cursor.rope.slices(position, end)) {
            return Err(self.invalid(position));
        }
        let (offset, timestamp) =
            (meta.last_offset() + 1, if meta.count > 0 { meta.max_timestamp } else { i64::MIN });
        (cursor.place, cursor.timestamp_before) = ((offset, end), cursor.timestamp_before.max(timestamp));
        if end < self.end {
            let timestamp_before = cursor.timestamp_before;
            self.layout.borrow_mut().note_read(IndexEntry {
                position: end,
                timestamp_before,
                ..IndexEntry::start(offset)
            });
        }
        Ok(())
    }

    /// The size of the next batch, so that the caller can reserve memory before `next_batch`. Releases the batches before
    /// it.
    pub(super) async fn next_bytes(&self, cursor: &mut BatchCursor) -> Result<usize, StorageError> {
        if cursor.place.1 >= self.end {
            return Ok(0);
        }
        cursor.rope.release(cursor.place.1);
        Ok(self.read_header(cursor, STRIDE).await?.bytes)
    }

    /// Returns the next valid batch and its position, or `None` at the end. Releases the batches before it.
    pub(super) async fn next_batch(
        &self,
        cursor: &mut BatchCursor,
    ) -> Result<Option<(u64, BatchMeta)>, StorageError> {
        let position = cursor.place.1;
        if position >= self.end {
            return Ok(None);
        }
        cursor.rope.release(position);
        let meta = self.read_header(cursor, STRIDE).await?;
        self.verify_batch(cursor, &meta).await?;
        Ok(Some((position, meta)))
    }

    /// Reads and verifies the batches of a range, unless the first exceeds both the range and `first_bytes_max`.
    async fn read(mut self, range: ReadRange, first_bytes_max: usize) -> Result<ReadOutcome, StorageError> {
        let mut cursor = BatchCursor::at(self.find(&|it| it.offset <= range.from).await?);
        self.limit_to(cursor.place.1, range).await?;
        let mut first = None;
        while cursor.place.1 < self.end {
            let position = cursor.place.1;
            let found = first.is_some_and(|first| first < position);
            // A search in a segment without an index may pass most of the segment.
            if first.is_none() && position - cursor.rope.start() > READ_BYTES_MAX as u64 {
                cursor.rope.release(position);
            }
            let meta = match self.read_header(&mut cursor, range.max_bytes as u64 + SLACK).await {
                Err(StorageError::Corrupt { .. }) if found => break,
                header => header?,
            };
            self.cached_ranges.note_batch(meta.bytes);
            if meta.base_offset >= range.upto {
                break;
            }
            if meta.last_offset() >= range.from {
                let start = *first.get_or_insert(position);
                if !range.admits(start, position, &meta) {
                    break;
                }
                if meta.bytes > first_bytes_max.max(range.max_bytes) {
                    return Ok(ReadOutcome::FirstTooLarge(meta.bytes));
                }
            }
            match self.verify_batch(&mut cursor, &meta).await {
                Err(StorageError::Corrupt { .. }) if found => break,
                verified => verified?,
            }
        }
        let end = cursor.place.1;
        self.cached_ranges.note_verified(cursor.rope.start(), end);
        Ok(ReadOutcome::Read(cursor.rope.slices(first.unwrap_or(end), end)))
    }

    fn read_boxed(
        self,
        range: ReadRange,
        first_bytes_max: usize,
    ) -> LocalBoxFuture<'static, Result<ReadOutcome, StorageError>> {
        Box::pin(self.read(range, first_bytes_max))
    }

    /// Appends the segment's bytes up to the position `to` to `rope`. Bytes that aren't cached are read from the file.
    async fn extend(&self, rope: &mut Rope, to: u64) -> Result<(), StorageError> {
        let to = to.min(self.end);
        self.extend_from_cache(rope, to);
        while rope.end() < to {
            let from = rope.end();
            self.open().await?;
            let windows = self.missing_windows(from, to).into_iter();
            for window in join_all(windows.map(|window| self.read_window(window))).await {
                let (window, bytes) = window?;
                if window <= rope.end() {
                    rope.push(window, &bytes);
                }
                // The bytes after this window may have been cached before.
                self.extend_from_cache(rope, to);
            }
            // Another read may have cached the window while this read was opening the file.
            self.extend_from_cache(rope, to);
            if rope.end() == from {
                return Err(self.corrupt(from));
            }
        }
        Ok(())
    }

    /// The next uncached parts of windows, from `from` on. The byte at `from` must not be cached. A window is
    /// the size and alignment of a read, and is smaller while commits have to be protected.
    ///
    /// Only a short read goes on to the end of its window. What a reader of many partitions reads ahead is evicted
    /// before its next fetch.
    fn missing_windows(&self, from: u64, to: u64) -> Vec<Range<u64>> {
        let cached_ranges = &self.cached_ranges;
        let step = READ_BYTES_MAX.min(1 << self.gate.bytes_max().ilog2());
        let size = step as u64;
        let end = to.next_multiple_of(if to - from < size / 2 { size } else { BLOCK_BYTES as u64 });
        let at_cut = |at: u64| {
            let cut = self.cuts.get(self.cuts.partition_point(|cut| *cut < at));
            cut.copied().filter(|cut| cut - at < PIECE_BYTES_MAX as u64).unwrap_or(at)
        };
        let after = |start: u64| start..at_cut((start + 1).next_multiple_of(size).min(end)).min(self.end);
        let parts = std::iter::successors(Some(after(from)), |last| (last.end < to).then(|| after(last.end)));
        parts.filter(|part| cached_ranges.at(part.start).is_none()).take(READS_AT_ONCE_MAX).collect()
    }

    /// Reads a part of a window, and caches it.
    async fn read_window(&self, Range { start, end }: Range<u64>) -> Result<(u64, Bytes), StorageError> {
        let len = usize::try_from(end - start).expect("a window is small");
        let _admitted = self.gate.admit(len).await;
        let bytes = self.source.read(start, len).await.map_err(|error| self.failed(error, start))?;
        self.cached_ranges.keep_window(start, bytes.clone(), &self.cache);
        Ok((start, bytes))
    }
}

/// The result of `ReadPlan::run_within`.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    Read(Vec<Bytes>),
    /// Nothing was read, because the first batch has this many bytes.
    FirstTooLarge(usize),
}

/// A planned read of one segment.
pub struct ReadPlan(PlannedRead);

enum PlannedRead {
    Cached {
        slices: Vec<Bytes>,
        next: Offset,
    },
    /// Some of the batches have to be read from the file.
    Cold {
        reader: SegmentReader,
        range: ReadRange,
        is_shortened: bool,
    },
}

impl ReadPlan {
    /// Whether the file has to be read.
    #[must_use]
    pub fn is_cold(&self) -> bool {
        matches!(self.0, PlannedRead::Cold { .. })
    }

    /// Whether the result is shorter than was asked, because many logs are being read from the journal. The reader should
    /// get it at once, and ask again.
    #[must_use]
    pub fn is_shortened(&self) -> bool {
        matches!(self.0, PlannedRead::Cold { is_shortened: true, .. })
    }

    /// The size of the result. For a cold read, an upper bound.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match &self.0 {
            PlannedRead::Cached { slices, .. } => slices.iter().map(Bytes::len).sum(),
            PlannedRead::Cold { reader, range, .. } => {
                let known = reader.layout.borrow().find(|it| it.offset <= range.from);
                let left = reader.end.saturating_sub(known.map_or(0, |it| it.position));
                usize::try_from(left).unwrap_or(usize::MAX).max(1).min(range.max_bytes)
            }
        }
    }

    /// The offset after the last batch of the result. For a cold read, an upper bound.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        match &self.0 {
            PlannedRead::Cached { next, .. } => *next,
            PlannedRead::Cold { range, .. } => range.upto,
        }
    }

    /// The batches, if all are cached. Otherwise nothing.
    #[must_use]
    pub fn into_cached(self) -> Vec<Bytes> {
        match self.0 {
            PlannedRead::Cached { slices, .. } => slices,
            PlannedRead::Cold { .. } => Vec::new(),
        }
    }

    /// Returns the batches. Batches from the file are verified, and the result ends before the first damaged batch.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub async fn run(self) -> Result<Vec<Bytes>, StorageError> {
        match self.run_within(usize::MAX).await? {
            ReadOutcome::Read(slices) => Ok(slices),
            ReadOutcome::FirstTooLarge(_) => unreachable!("there is no limit"),
        }
    }

    /// Like `run`, but a first batch that exceeds both the plan's limit and `first_bytes_max` isn't read from the file.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub async fn run_within(self, first_bytes_max: usize) -> Result<ReadOutcome, StorageError> {
        match self.0 {
            PlannedRead::Cached { slices, .. } => Ok(ReadOutcome::Read(slices)),
            PlannedRead::Cold { reader, range, .. } => reader.read_boxed(range, first_bytes_max).await,
        }
    }
}

impl PartitionLog {
    /// Plans a read of whole batches, beginning with the batch that contains `from`.
    #[must_use]
    pub(crate) fn plan_read(
        &self,
        from: Offset,
        upto: Offset,
        max_bytes: usize,
        first_whole: bool,
    ) -> ReadPlan {
        let range = ReadRange { from, upto, max_bytes, first_whole };
        let segment = self.segment_for(from);
        ReadPlan(match self.read_from_memory(segment, range) {
            Some((slices, next)) => PlannedRead::Cached { slices, next },
            None => {
                segment.note_gathered(max_bytes);
                let share = self.expect_read(from).unwrap_or(usize::MAX);
                let range = ReadRange { max_bytes: max_bytes.min(share), ..range };
                PlannedRead::Cold {
                    reader: SegmentReader::of(segment, self),
                    range,
                    is_shortened: share < max_bytes,
                }
            }
        })
    }

    /// The end of the absent offsets, after a read from `from` has found no batch.
    pub(crate) fn gap_end(&self, from: Offset) -> Offset {
        let segment = self.segment_for(from);
        let may_have_gaps = segment.may_have_offset_gaps() && segment.damaged_at.is_none();
        from.max(if may_have_gaps { segment.next } else { segment.base })
    }

    /// Counts the log among those that share the reads of the journal's files, if a read from an offset would need them.
    /// Returns the log's share in bytes.
    pub(crate) fn expect_read(&self, from: Offset) -> Option<usize> {
        self.is_scattered(from).then(|| self.journal.share_of_reader(self.key))
    }

    pub(crate) fn is_scattered(&self, from: Offset) -> bool {
        let segment = self.segment_for(from);
        let (layout, is_cached) = (segment.layout(), self.journal.cached());
        let piece = layout.find(|it| it.offset <= from).and_then(|it| it.extent);
        let is_on_disk = from < segment.durable.next && !piece.is_some_and(|it| is_cached(it.address));
        // Large batches gain nothing from their neighbours' reads, and might not fit into a share.
        let shares = !layout.spans().is_empty() && !segment.cached_ranges.has_large_batches();
        is_on_disk && shares
    }

    /// The segment from which to read an offset. If compaction has removed the offset at the end of a segment, this is
    /// the next segment in which compaction has left a batch.
    fn segment_for(&self, offset: Offset) -> &Segment {
        let at = self.segments.partition_point(|segment| segment.read_end() <= offset);
        let is_emptied = |segment: &Segment| segment.compacted == Some(segment.base);
        let at = (at..self.segments.len()).find(|at| !is_emptied(&self.segments[*at]));
        &self.segments[at.unwrap_or(self.segments.len() - 1)]
    }

    /// Reads batches of one segment, if all of them are in memory. Also returns the offset after them.
    fn read_from_memory(&self, segment: &Segment, range: ReadRange) -> Option<(Vec<Bytes>, Offset)> {
        let ReadRange { from, max_bytes, .. } = range;
        let (layout, windows) = (segment.layout(), &segment.cached_ranges);
        // The cache may have evicted earlier batches, but never batches that aren't durable.
        let least = (from >= segment.durable.next).then_some(segment.durable.end);
        let start = layout.find(|it| it.offset <= from).map(|it| it.position).max(least)?;
        let (stop, mut rope, mut verified) = (segment.end, Rope::at(start), u64::MAX);
        let mut to = (start + max_bytes as u64 + SLACK).min(stop);
        loop {
            self.journal.extend_from_memory(&layout, &mut rope, to);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::Reading;
    use futures_lite::future::block_on;
    use ringlog_base::LeaderEpoch;
    use ringlog_wire::batch::{BatchBuilder, Codec};

    /// An in-memory source that can be read only once.
    struct Memory(RefCell<Bytes>);

    impl ByteSource for Memory {
        fn open(&self) -> Reading<'_, ()> {
            Box::pin(async { Ok(()) })
        }

        fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes> {
            Box::pin(
                async move { Ok(self.0.take().slice(usize::try_from(position).unwrap()..).slice(..len)) },
            )
        }

        fn find<'a>(&'a self, _: IsBefore<'a>) -> Reading<'a, IndexEntry> {
            Box::pin(async { Ok(IndexEntry { position: 0, ..IndexEntry::start(0) }) })
        }

        fn pieces(&self, _: Range<u64>) -> Reading<'_, Vec<IndexEntry>> {
            Box::pin(async { Ok(Vec::new()) })
        }

        fn extend_from_memory(&self, _: &mut Rope, _: u64) {}
    }

    #[test]
    fn batches_of_any_source_are_verified_and_cached() {
        let batch = |offset| {
            BatchBuilder::new(Codec::None, 1).record(1, None, Some(b"x")).build_at(offset, LeaderEpoch(0))
        };
        let mut bytes = [batch(0), batch(1), batch(2)].concat();
        *bytes.last_mut().unwrap() ^= 1;
        let end = bytes.len() as u64;
        let reader = SegmentReader {
            source: Rc::new(Memory(RefCell::new(bytes.into()))),
            path: PathBuf::new(),
            layout: Rc::new(RefCell::new(Layout::new(0))),
            cached_ranges: Rc::default(),
            cache: TailCache::new(1 << 20),
            end,
            next: 3,
            cuts: Vec::new(),
            gate: Rc::default(),
            has_offset_gaps: false,
            epochs: Rc::default(),
        };
        let read = |from, upto| {
            let (reader, range) =
                (reader.clone(), ReadRange { from, upto, max_bytes: 1 << 10, first_whole: true });
            block_on(ReadPlan(PlannedRead::Cold { reader, range, is_shortened: false }).run())
        };
        assert_eq!(read(0, 1).unwrap().concat(), batch(0));
        assert_eq!(read(1, 3).unwrap().concat(), batch(1), "the read ends before the damaged batch");
    }
}
