//! The state of one segment in memory: its file, its index, its cached ranges, and the appends that aren't written yet.

use super::cache::{CacheQueue, CachedRanges, OpenCapacity, TailCache};
use super::flush::FlushKind;
use super::rope::Rope;
use crate::source::{ByteSource, SegmentFile, SharedFile};
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{File, Files, IoError, SealedBuf, WriteBuf};
use ringlog_log::checkpoint::SegmentInfo;
use ringlog_log::index::{Index, OffsetPosition};
use ringlog_log::segment::{CompactionSummary, SegmentHeader, SegmentName, block_ceil, block_floor};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;

/// Size of the smallest chunk: one block, which is enough for a single small batch.
const CHUNK_BYTES_MIN: usize = BLOCK_BYTES;

/// Chunks grow beyond this size only for a log that bypasses the journal, because a journal write may have to wait for
/// the write of a whole chunk.
const JOURNALED_CHUNK_BYTES_MAX: usize = 256 << 10;

/// A buffer that is being filled with appended batches.
pub(super) struct OpenChunk<F: Files> {
    /// File position, a multiple of the block size.
    pub(super) position: u64,
    pub(super) buf: F::Buf,
    pub(super) capacity: OpenCapacity,
    /// Used bytes, including those copied from the previous chunk's last block.
    pub(super) filled: usize,
}

/// A chunk that takes no more batches and is to be written to the file.
pub(super) struct SealedChunk<F: Files> {
    pub(super) position: u64,
    pub(super) sealed: <F::Buf as WriteBuf>::Sealed,
}

/// The part of a segment that a flush has made durable.
#[derive(Clone, Copy, Debug)]
pub(super) struct WrittenPart {
    /// File position after the last batch.
    pub(super) end: u64,
    /// Offset after the last record.
    pub(super) next: Offset,
    /// The largest timestamp; `i64::MIN` if there is no record.
    pub(super) largest_timestamp: i64,
}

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
    /// `None` until the first flush creates the file or, after a restart, until it is first read.
    pub(super) file: SharedFile<F>,
    /// Whether the file's directory entry is durable.
    pub(super) is_name_durable: bool,
    /// The time of the first batch (`log::retention::rolling_time_ms`), or the creation time while the segment is
    /// empty.
    pub(super) created_ms: i64,
    /// When the segment got its first batch, by the clock. After a restart it is an estimate.
    pub(super) opened_ms: i64,
    /// Offset after the last record.
    pub(super) next: Offset,
    /// File position after the last batch.
    pub(super) end: u64,
    /// The part that is in the file. Later batches may be only in memory.
    pub(super) written: WrittenPart,
    /// Batches up to this file position are in a journal entry or in a flush job.
    pub(super) taken: u64,
    /// File position up to which blocks are allocated. 0 if that isn't known.
    pub(super) allocated: u64,
    /// The segment's index. It is shared with reads in progress, which add the batches that they find.
    pub(super) index: Rc<RefCell<Index>>,
    /// The segment's cached bytes. They are shared with reads in progress, which add what they read.
    pub(super) cached_ranges: Rc<RefCell<CachedRanges>>,
    pub(super) open: Option<OpenChunk<F>>,
    /// Size of the next chunk: the size of the last flush, or twice the last chunk if that filled up before the flush.
    /// Too large is better than too small, because each chunk costs a write, and unused memory is returned when it is
    /// sealed.
    pub(super) chunk_bytes: usize,
    /// Appended bytes since the last flush began.
    pub(super) bytes_since_flush: usize,
    /// Sealed chunks that no flush has taken.
    pub(super) pending: Vec<SealedChunk<F>>,
    /// Position and batches of the sealed chunks that may not be in the file yet. Reads need them even if the cache has
    /// evicted them.
    pub(super) unwritten: VecDeque<(u64, Bytes)>,
    /// The bytes after the last full block. The next chunk begins with them.
    pub(super) partial_block: Bytes,
}

impl<F: Files> Segment<F> {
    /// An empty segment. Its file is created by the first flush.
    pub(super) fn new(dir: &std::path::Path, base: Offset, created_ms: i64) -> Self {
        Segment {
            base,
            compacted: None,
            has_offset_gaps: false,
            path: dir.join(SegmentName::plain(base).file_name()),
            damaged_at: None,
            file: Rc::default(),
            is_name_durable: false,
            created_ms,
            opened_ms: created_ms,
            next: base,
            end: SEGMENT_HEADER_BYTES as u64,
            written: WrittenPart {
                end: SEGMENT_HEADER_BYTES as u64,
                next: base,
                largest_timestamp: i64::MIN,
            },
            taken: SEGMENT_HEADER_BYTES as u64,
            allocated: 0,
            index: Rc::new(RefCell::new(Index::new((base, SEGMENT_HEADER_BYTES as u64)))),
            cached_ranges: Rc::default(),
            open: None,
            chunk_bytes: CHUNK_BYTES_MIN,
            bytes_since_flush: 0,
            pending: Vec::new(),
            unwritten: VecDeque::new(),
            partial_block: Bytes::new(),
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
            written: WrittenPart { end, next: next_offset, largest_timestamp },
            taken: end,
            is_name_durable: true,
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

    /// Returns the source from which readers get the bytes that are in the file.
    pub(super) fn source(&self, files: &F) -> Rc<dyn ByteSource> {
        Rc::new(SegmentFile { files: files.clone(), file: self.file.clone(), path: self.path.clone() })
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
        let WrittenPart { end, next: next_offset, largest_timestamp } = self.written;
        (next_offset > self.base).then_some(SegmentInfo {
            base_offset: self.base,
            next_offset,
            end,
            largest_timestamp,
            created_ms: self.created_ms,
            has_offset_gaps: self.has_offset_gaps,
        })
    }

    /// The last indexed batch that begins before the last block of the written part.
    pub(super) fn tail(&self) -> Option<OffsetPosition> {
        self.index.borrow().locate_position(block_floor(self.written.end))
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

    /// Seals everything that was appended, for a flush.
    pub(super) fn seal_for_flush(&mut self, cache: &TailCache, kind: FlushKind) {
        self.seal_open(cache);
        self.taken = self.end;
        let bytes_since_flush = std::mem::take(&mut self.bytes_since_flush);
        if bytes_since_flush > 0 {
            self.chunk_bytes = match kind {
                FlushKind::Commit => chunk_size(bytes_since_flush),
                FlushKind::WriteBehind => chunk_size(bytes_since_flush).min(JOURNALED_CHUNK_BYTES_MAX),
            };
        }
    }

    /// Seals the open chunk: fills its last block with zeros and adds it to the cache and to the pending writes.
    pub(super) fn seal_open(&mut self, cache: &TailCache) {
        let Some(OpenChunk { position, mut buf, filled, .. }) = self.open.take() else { return };
        let len = usize::try_from(block_ceil(filled as u64)).expect("a chunk is small");
        buf.bytes_mut()[filled..len].fill(0);
        let sealed = buf.seal(len);
        let bytes = SealedBuf::share(&sealed, 0..filled);
        let whole = usize::try_from(block_floor(filled as u64)).expect("a chunk is small");
        // Copy the bytes, because a slice would keep the whole chunk in memory.
        self.partial_block = Bytes::copy_from_slice(&bytes[whole..]);
        cache.count_recopied(self.partial_block.len());
        self.unwritten.push_back((position, bytes.clone()));
        self.cached_ranges.borrow_mut().push(cache.insert(position, bytes, len, CacheQueue::Main), cache);
        self.pending.push(SealedChunk { position, sealed });
    }

    /// Appends bytes, in as many chunks as needed. `more` is the number of bytes that follow directly, to choose the
    /// size of a new chunk. Returns the number of bytes that were copied.
    pub(super) fn copy_in(&mut self, files: &F, cache: &TailCache, mut bytes: &[u8], more: usize) -> usize {
        let mut copied = 0;
        self.bytes_since_flush += bytes.len();
        while !bytes.is_empty() {
            let open = self.open.take();
            let mut chunk = open.unwrap_or_else(|| self.begin_chunk(files, cache, bytes.len() + more));
            let (now, later) = bytes.split_at(bytes.len().min(chunk.capacity.bytes - chunk.filled));
            chunk.buf.bytes_mut()[chunk.filled..chunk.filled + now.len()].copy_from_slice(now);
            chunk.filled += now.len();
            copied += now.len();
            self.end += now.len() as u64;
            bytes = later;
            let full = chunk.filled == chunk.capacity.bytes;
            self.open = Some(chunk);
            if full {
                self.seal_open(cache);
                let doubled = chunk_size(self.chunk_bytes * 2).min(JOURNALED_CHUNK_BYTES_MAX);
                self.chunk_bytes = self.chunk_bytes.max(doubled);
            }
        }
        copied
    }

    fn begin_chunk(&self, files: &F, cache: &TailCache, expected: usize) -> OpenChunk<F> {
        let position = block_floor(self.end);
        let filled = self.partial_block.len();
        assert_eq!(position + filled as u64, self.end, "the partial block ends where the segment does");
        // Even if memory is short, the chunks of a busy partition grow with the bytes that it has received.
        let needed =
            chunk_size(filled + expected).max(chunk_size(self.bytes_since_flush).min(self.chunk_bytes));
        let capacity = cache.open_chunk(needed, self.chunk_bytes);
        let mut buf = files.alloc(capacity.bytes);
        buf.bytes_mut()[..filled].copy_from_slice(&self.partial_block);
        cache.count_recopied(filled);
        OpenChunk { position, buf, capacity, filled }
    }

    /// Records that a flush has written the batches up to a position to the file.
    pub(super) fn end_write(&mut self, written: WrittenPart) {
        self.written = written;
        while self.unwritten.pop_front_if(|(at, chunk)| *at + chunk.len() as u64 <= written.end).is_some() {}
    }

    /// The sealed chunk that has the byte at a position, if it may not be in the file yet.
    fn unwritten_at(&self, position: u64) -> Option<&(u64, Bytes)> {
        let next = self.unwritten.partition_point(|(at, _)| *at <= position);
        let (at, chunk) = self.unwritten.get(next.checked_sub(1)?)?;
        (at + chunk.len() as u64 > position).then(|| &self.unwritten[next - 1])
    }

    /// Copies all batches from a position on, which must not be in the file yet.
    pub(super) fn copy_from(&self, mut position: u64, into: &mut Vec<u8>) {
        let index = |position: u64, start: u64| usize::try_from(position - start).expect("a chunk is small");
        while let Some((at, chunk)) = self.unwritten_at(position) {
            into.extend_from_slice(&chunk[index(position, *at)..]);
            position = at + chunk.len() as u64;
        }
        if let Some(open) = &self.open {
            into.extend_from_slice(&open.buf.bytes()[index(position, open.position)..open.filled]);
        }
    }

    /// Adds to `rope` the appended batches that may not be in the file yet.
    pub(super) fn extend_from_memory(&self, rope: &mut Rope, to: u64) {
        while rope.end() < to
            && let Some((position, chunk)) = self.unwritten_at(rope.end())
        {
            rope.push(*position, chunk);
        }
        if let Some(open) = &self.open {
            let (at, end) = (rope.end(), open.position + open.filled as u64);
            if (open.position..end.min(to)).contains(&at) {
                let index =
                    |position: u64| usize::try_from(position - open.position).expect("a chunk is small");
                // The bytes are copied, because more batches will be written to the same memory.
                let bytes = &open.buf.bytes()[index(at)..index(end.min(to))];
                rope.push(at, &Bytes::copy_from_slice(bytes));
            }
        }
    }

    /// Removes the segment from the cache.
    pub(super) fn evict(&self, cache: &TailCache) {
        self.cached_ranges.borrow().evict(cache);
    }
}

/// The size of a chunk for `bytes`, with room for the partial block that it begins with.
fn chunk_size(bytes: usize) -> usize {
    (bytes.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES).min(CHUNK_BYTES_MAX)
}
