//! Reads and verifies the batches of one segment. They come from a read-ahead, or from the disk in large windows, and stay in
//! the cache for other readers.

use super::PartitionLog;
use super::read::{ReadOutcome, ReadRange};
use super::read_aheads::SharedRead;
use super::scanner::Expected;
use super::segment::Segment;
use super::source::{ByteSource, IsBefore};
use crate::files::{CachedRanges, StorageError, TailCache, is_unreadable};
use crate::journal::ReadGate;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX, READS_AT_ONCE_MAX};
use ringlog_base::{Offset, join_all};
use ringlog_io::IoError;
use ringlog_log::epochs::EpochCache;
use ringlog_log::journal::FRAGMENT_BYTES_MAX;
use ringlog_log::layout::{Extent, IndexEntry, Layout, OffsetPosition};
use ringlog_log::read_ahead::LARGE_FRAGMENT_BYTES;
use ringlog_log::rope::Rope;
use ringlog_wire::batch::BatchMeta;
use std::cell::RefCell;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Bytes that are read beyond the limit, to find out where the last batch ends.
pub(super) const SLACK: u64 = 8192;

/// Bytes that are read at a time while a segment is searched.
const STRIDE: u64 = 64 * 1024;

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
    /// Positions at which fragments of the journal begin, in order. A fragment is read as a whole, so windows end there.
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

    /// Returns a cursor at the start of the batches that a read-ahead has gathered, and caches them for other readers.
    fn cursor_in(
        &self,
        ((offset, position), gathered): (OffsetPosition, Vec<Bytes>),
        range: ReadRange,
    ) -> BatchCursor {
        // A segment with extents has a stored index, so nothing needs the cursor's timestamp.
        let mut cursor = BatchCursor::at(IndexEntry { position, ..IndexEntry::start(offset) });
        for bytes in gathered {
            let at = cursor.rope.end();
            if at - position > range.max_bytes as u64 {
                break;
            }
            // A cached range with these very bytes accounts for their whole buffer, so it stays.
            if self.cached_ranges.at(at).is_none_or(|(_, it)| !it.as_ptr_range().contains(&bytes.as_ptr())) {
                self.cached_ranges.keep_window(at, bytes.clone(), &self.cache);
            }
            cursor.rope.append(bytes);
        }
        cursor
    }

    /// Returns the batches of a range that a read-ahead has gathered already, and the offset after them. The read-ahead has checked
    /// the CRCs of their fragments. `None` leaves the range to `read`, which also reports any damage.
    pub(super) fn read_gathered(
        &self,
        range: ReadRange,
        shared: &SharedRead,
    ) -> Option<(Vec<Bytes>, Offset)> {
        let BatchCursor { rope, place: (mut next, start), .. } = self.cursor_in(shared.gathered()?, range);
        let mut end = start;
        while let Some(meta) = rope.header(end)
            && self.fits(next, &meta)
            && meta.base_offset < range.upto
            && range.admits(start, end, &meta)
            && end + meta.bytes as u64 <= rope.end()
        {
            (next, end) = (meta.last_offset() + 1, end + meta.bytes as u64);
        }
        (next > range.from && end > start).then(|| {
            self.cached_ranges.note_verified(start, end);
            shared.note_served((next, end));
            (rope.slices(start, end), next)
        })
    }

    /// Returns a cursor at or before the first batch of a range, and ends the reader where reading on would be costly.
    async fn begin(
        &mut self,
        range: ReadRange,
        shared: Option<&SharedRead>,
    ) -> Result<BatchCursor, StorageError> {
        if let Some(shared) = shared
            && !shared.is_sorted
            && let Some(gathered) = shared.take(range.from, range.max_bytes).await
        {
            let cursor = self.cursor_in(gathered, range);
            self.end = self.end.min(cursor.rope.end());
            return Ok(cursor);
        }
        let cursor = BatchCursor::at(self.find(&|it| it.offset <= range.from).await?);
        self.limit_to(cursor.place.1, range, shared).await?;
        Ok(cursor)
    }

    /// Ends the reader after the batches that a read from a position returns, if the index knows where that is. Reading
    /// on to find out would take a read for each fragment. A read that has a cursor leaves later small batches to a read-ahead.
    async fn limit_to(
        &mut self,
        position: u64,
        range: ReadRange,
        shared: Option<&SharedRead>,
    ) -> Result<(), StorageError> {
        let limit = position + range.max_bytes as u64;
        let fragments =
            self.source.fragments(position..self.end.min(limit + FRAGMENT_BYTES_MAX as u64)).await;
        let fragments = fragments.map_err(|error| self.failed(error, position))?;
        // The read must include the batch at `position`, even if `range.from` is below the segment's base offset.
        let is_later = |it: &&IndexEntry| it.begins_batch && it.offset > range.from && it.position > position;
        let later = fragments.iter().filter(is_later);
        // If the offset is in a gap, the first later batch is the first to return.
        let later = later.skip(self.has_offset_gaps.into());
        let ends = || later.clone().map(|it| it.position);
        // Between fragments that don't touch, the segment's file may have more batches that fit.
        let last = ends()
            .take_while(|end| *end <= limit)
            .last()
            .filter(|_| fragments.iter().any(|it| (it.position..it.end()).contains(&limit)));
        if fragments.first().is_some_and(|first| first.position == position) && limit < self.end {
            self.end = last.or(ends().find(|end| *end > limit)).unwrap_or(self.end);
        }
        if let Some(is_cached) = shared.map(|it| it.journal().cached()) {
            let needs_read_ahead = |it: &&IndexEntry| {
                it.location.is_some_and(|it| it.len < LARGE_FRAGMENT_BYTES && !is_cached(it.address))
                    && self.cached_ranges.at(it.position).is_none()
            };
            self.end = later.clone().find(needs_read_ahead).map_or(self.end, |it| self.end.min(it.position));
        }
        self.cuts = fragments.iter().map(|fragment| fragment.position).collect();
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
    pub(super) async fn read(
        mut self,
        range: ReadRange,
        shared: Option<SharedRead>,
        first_bytes_max: usize,
    ) -> Result<ReadOutcome, StorageError> {
        let mut cursor = self.begin(range, shared.as_ref()).await?;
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
        shared.inspect(|it| it.note_served(cursor.place));
        self.cached_ranges.note_verified(cursor.rope.start(), end);
        Ok(ReadOutcome::Read(cursor.rope.slices(first.unwrap_or(end), end)))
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
    /// before its next fetch. In the journal, reading ahead would take a read for each fragment.
    fn missing_windows(&self, from: u64, to: u64) -> Vec<Range<u64>> {
        let cached_ranges = &self.cached_ranges;
        let step = READ_BYTES_MAX.min(1 << self.gate.bytes_max().ilog2());
        let size = step as u64;
        let is_ahead = |it: &Extent| it.positions.start < to.next_multiple_of(size) && to < it.positions.end;
        let reads_ahead = to - from < size / 2 && !self.layout.borrow().extents().iter().any(is_ahead);
        let end = to.next_multiple_of(if reads_ahead { size } else { BLOCK_BYTES as u64 });
        let at_cut = |at: u64| {
            let cut = self.cuts.get(self.cuts.partition_point(|cut| *cut < at));
            cut.copied().filter(|cut| cut - at < FRAGMENT_BYTES_MAX as u64).unwrap_or(at)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::source::Reading;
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

        fn fragments(&self, _: Range<u64>) -> Reading<'_, Vec<IndexEntry>> {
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
            match block_on(reader.read(range, None, usize::MAX)) {
                Ok(ReadOutcome::Read(slices)) => slices.concat(),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(read(0, 1), batch(0));
        assert_eq!(read(1, 3), batch(1), "the read ends before the damaged batch");
    }
}
