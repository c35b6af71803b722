//! Durable truncation of a log's end, or of the whole log (rule R9 in `docs/kafka-behaviour.md`).
//!
//! The truncated batches are valid. If they were still on the device after other batches were appended before them, a
//! restart could take them for a part of the log. So a truncation removes every trace of them, in this order:
//!
//! 1. The checkpoint stops covering them.
//! 2. Whole segments are removed, the newest first.
//! 3. The last remaining segment is truncated, and the rest of its last block is filled with zeros.
//!
//! After a crash in between, the log ends somewhere between the old end and the new one.

use super::read::{BatchCursor, SegmentReader};
use super::segment::{Segment, WrittenPart};
use super::{PartitionLog, StorageError};
use crate::log::checkpoint::CheckpointJob;
use crate::status::{Claim, Work};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_io::{File, Files, IoError, WriteBuf};
use ringlog_log::checkpoint::{Checkpoint, SegmentInfo};
use ringlog_log::epochs::EpochCache;
use ringlog_log::index::Index;
use ringlog_log::journal::JournalMark;
use ringlog_log::producers::ProducerStates;
use ringlog_log::segment::{block_ceil, block_floor};
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

/// The boundary between two batches at which a log is truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TruncationPoint {
    /// The base offset of the segment that is truncated. If nothing is left of it, it is removed.
    base: Offset,
    /// File position in that segment.
    position: u64,
    /// The log end offset after the truncation.
    offset: Offset,
}

impl TruncationPoint {
    /// The log end offset after the truncation. It can be lower than requested, because batches are kept whole.
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.offset
    }

    fn is_segment_start(&self) -> bool {
        self.position <= SEGMENT_HEADER_BYTES as u64
    }
}

/// Finds the point at which to truncate.
pub struct TruncationPlan {
    at: TruncationPoint,
    /// The segment to search. `None` if no search is needed, because `at` is already the truncation point.
    reader: Option<SegmentReader>,
}

/// The file operations of a truncation.
pub struct TruncationJob<F: Files> {
    files: F,
    dir: PathBuf,
    checkpoint: CheckpointJob,
    /// Segment files to remove, the newest first.
    removed: Vec<PathBuf>,
    /// The file to truncate, and its new end.
    tail: Option<(PathBuf, u64)>,
    /// The final checkpoint to write if the log is replaced by an empty log at another offset.
    restart: Option<CheckpointJob>,
}

/// The end of the log after a truncation.
pub struct TruncatedTail {
    /// The last bytes of the log that don't fill a block.
    partial_block: Bytes,
}

impl<F: Files> PartitionLog<F> {
    /// Blocks all writes except those of the truncation that follows, while the claim lasts. Everything must be flushed already.
    pub fn prepare_truncation(&self) -> Claim {
        assert!(self.is_flushed(), "the files have the whole log");
        self.status.claim(Work::Exclusive)
    }

    /// Whether everything that was appended is durable in the files.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.segments.iter().all(|segment| segment.written.end == segment.end)
    }

    /// Plans the search for the last boundary between batches at or below an offset.
    #[must_use]
    pub fn plan_truncation(&self, to: Offset) -> TruncationPlan {
        let after = self.segments.partition_point(|segment| segment.base <= to);
        let segment = &self.segments[after.saturating_sub(1)];
        let start = TruncationPoint {
            base: segment.base,
            position: SEGMENT_HEADER_BYTES as u64,
            offset: segment.base,
        };
        if to >= segment.next {
            let end = TruncationPoint { position: segment.end, offset: segment.next, ..start };
            return TruncationPlan { at: end, reader: None };
        }
        // A segment that compaction wrote takes no appends, so it is removed and fetched again as a whole.
        if segment.compacted.is_some() || to <= segment.base {
            return TruncationPlan { at: start, reader: None };
        }
        TruncationPlan {
            at: TruncationPoint { offset: to, ..start },
            reader: Some(SegmentReader::of(segment, self)),
        }
    }

    /// Begins a truncation. `producers` and `epochs` are the state as of the truncation point, and `next_entry` is the
    /// journal's next entry.
    pub fn begin_truncation(
        &mut self,
        point: TruncationPoint,
        producers: ProducerStates,
        epochs: EpochCache,
        high_watermark: Offset,
        next_entry: Option<JournalMark>,
    ) -> TruncationJob<F> {
        let kept = self.segments.iter().filter(|segment| segment.base < point.base);
        let mut segments: Vec<SegmentInfo> = kept.map_while(Segment::facts).collect();
        let own = self.segments.iter().find(|segment| segment.base == point.base);
        let own = own.filter(|_| !point.is_segment_start());
        segments.extend(own.map(|segment| facts_at(segment, point)));
        let checkpoint = Checkpoint {
            log_start: self.log_start.min(point.offset),
            durable: point.offset,
            producers,
            epochs,
            segments,
            first_dirty: self.first_dirty.min(point.offset),
            high_watermark: high_watermark.min(point.offset),
            first_entry: self.first_entry(next_entry),
        };
        let first_removed = if own.is_some() { point.base + 1 } else { point.base };
        TruncationJob {
            files: self.files.clone(),
            dir: self.dir.clone(),
            tail: own.map(|segment| (segment.path.clone(), point.position)),
            removed: self.segment_files_from(first_removed),
            checkpoint: CheckpointJob::of(&self.dir, &checkpoint, std::mem::take(&mut self.obsolete_files)),
            restart: None,
        }
    }

    /// Begins to replace the log by an empty log that starts at an offset. `next_entry` is the journal's next entry.
    pub fn begin_restart(&mut self, at: Offset, next_entry: Option<JournalMark>) -> TruncationJob<F> {
        let first = self.segments.front().map_or(at, |segment| segment.base);
        // If the process ends before all segments are removed, a restart opens the rest of them as the log.
        let first_entry = self.first_entry(next_entry);
        let empty =
            |at| Checkpoint { log_start: at, high_watermark: at, first_entry, ..Checkpoint::default() };
        TruncationJob {
            files: self.files.clone(),
            dir: self.dir.clone(),
            tail: None,
            removed: self.segment_files_from(first),
            checkpoint: CheckpointJob::of(&self.dir, &empty(first), std::mem::take(&mut self.obsolete_files)),
            restart: Some(CheckpointJob::of(&self.dir, &empty(at), Vec::new())),
        }
    }

    fn segment_files_from(&self, base: Offset) -> Vec<PathBuf> {
        let removed = self.segments.iter().rev().filter(|segment| segment.base >= base);
        removed.map(|segment| segment.path.clone()).collect()
    }

    /// Applies a completed truncation to the state in memory.
    pub fn end_truncation(&mut self, point: TruncationPoint, tail: TruncatedTail, now_ms: i64) {
        let keep = self.segments.partition_point(|segment| segment.base < point.base);
        let keep = keep + usize::from(!point.is_segment_start());
        self.drop_segments_from(keep);
        match self.segments.back_mut().filter(|segment| segment.base == point.base) {
            Some(segment) => {
                segment.evict(&self.cache);
                segment.truncate_at(point.position, point.offset, tail.partial_block);
            }
            None => self.segments.push_back(Segment::new(&self.dir, point.offset, now_ms)),
        }
        self.log_start = self.log_start.min(point.offset);
        self.reset_end(point.offset);
    }

    /// Resets the log to be empty and to start at an offset. The files must have been replaced already, or never
    /// written.
    pub fn restart_at(&mut self, at: Offset, now_ms: i64) {
        self.drop_segments_from(0);
        self.segments.push_back(Segment::new(&self.dir, at, now_ms));
        self.log_start = at;
        self.epochs.borrow_mut().truncate_end(0);
        self.reset_end(at);
    }

    fn drop_segments_from(&mut self, index: usize) {
        for segment in self.segments.drain(index..) {
            segment.evict(&self.cache);
        }
    }

    fn reset_end(&mut self, end: Offset) {
        (self.durable, self.checkpointed_durable, self.checkpointed_start) = (end, end, self.log_start);
        self.epochs.borrow_mut().truncate_end(end);
        self.first_dirty = self.first_dirty.min(end);
        self.checkpointed_first_dirty = self.first_dirty;
        self.bytes_since_checkpoint = 0;
    }
}

fn facts_at<F: Files>(segment: &Segment<F>, point: TruncationPoint) -> SegmentInfo {
    SegmentInfo {
        base_offset: segment.base,
        next_offset: point.offset,
        end: point.position,
        // This may be the timestamp of a truncated record. An upper bound is sufficient.
        largest_timestamp: segment.index.borrow().largest_timestamp(),
        created_ms: segment.created_ms,
        has_offset_gaps: segment.has_offset_gaps,
    }
}

impl<F: Files> Segment<F> {
    /// Ends the segment at a batch boundary, from which it takes appends again.
    fn truncate_at(&mut self, position: u64, next: Offset, partial_block: Bytes) {
        let largest = self.index.borrow().largest_timestamp();
        let start = (self.base, SEGMENT_HEADER_BYTES as u64);
        // Reads in progress keep the old index and cache.
        self.index = Rc::new(RefCell::new(Index::unindexed(start, (next, position), largest)));
        self.cached_ranges = Rc::default();
        self.written = WrittenPart { end: position, next, largest_timestamp: largest };
        (self.next, self.end, self.taken) = (next, position, position);
        self.allocated = 0;
        (self.open, self.bytes_since_flush) = (None, 0);
        self.pending.clear();
        self.unwritten.clear();
        self.partial_block = partial_block;
    }
}

impl TruncationPlan {
    /// Finds the truncation point.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub async fn run(self) -> Result<TruncationPoint, StorageError> {
        let Some(reader) = self.reader else { return Ok(self.at) };
        let to = self.at.offset;
        let mut place = (self.at.base, self.at.position);
        if !reader.has_offset_gaps {
            reader.index_until(|index| index.is_indexed(to)).await?;
            place = reader.index.borrow().locate(to);
        }
        let mut cursor = BatchCursor::at(place);
        while let Some((position, meta)) = reader.next_batch(&mut cursor).await? {
            if meta.last_offset() >= to {
                // If there is an offset gap before this batch, the log ends where the gap begins. A restart couldn't
                // know that the log had reached further.
                let offset = if reader.has_offset_gaps { place.0 } else { meta.base_offset };
                return Ok(TruncationPoint { position, offset, ..self.at });
            }
            place = cursor.place;
        }
        Ok(TruncationPoint { position: place.1, ..self.at })
    }
}

impl<F: Files> TruncationJob<F> {
    /// Truncates the log. Afterwards no trace of the truncated batches is left on the device.
    ///
    /// # Errors
    /// A file operation failed. The log may end anywhere between the old end and the new one.
    pub async fn run(mut self) -> Result<TruncatedTail, StorageError> {
        self.checkpoint.run(&self.files).await?;
        for path in &self.removed {
            match self.files.remove(path).await {
                // A segment that was never flushed has no file.
                Ok(()) | Err(IoError::NotFound(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if !self.removed.is_empty() {
            self.files.sync_dir(&self.dir).await?;
        }
        let partial_block = match &self.tail {
            Some((path, position)) => {
                let file = self.files.open(path).await?;
                truncate_file(&self.files, &file, *position).await?
            }
            None => Bytes::new(),
        };
        if let Some(checkpoint) = &mut self.restart {
            checkpoint.run(&self.files).await?;
        }
        Ok(TruncatedTail { partial_block })
    }
}

/// Reads the bytes between the last block boundary and a position. The next chunk begins with them.
pub(super) async fn read_partial_block(file: &impl File, position: u64) -> Result<Bytes, IoError> {
    let block = block_floor(position);
    let kept = usize::try_from(position - block).expect("less than a block");
    if kept == 0 {
        return Ok(Bytes::new());
    }
    // Copy the bytes, because a slice would keep the whole block in memory.
    Ok(Bytes::copy_from_slice(&file.read(block, kept).await?))
}

/// The same as `read_partial_block`, but `None` if `truncate_file` would change the file.
pub(super) async fn read_clean_end(file: &impl File, position: u64) -> Result<Option<Bytes>, IoError> {
    if file.size().await? != block_ceil(position) {
        return Ok(None);
    }
    let start = block_floor(position);
    let block = file.read(start, BLOCK_BYTES).await?;
    let parts = block.split_at_checked(usize::try_from(position - start).expect("less than a block"));
    let clean = parts.filter(|(_, rest)| rest.iter().all(|byte| *byte == 0));
    Ok(clean.map(|(kept, _)| Bytes::copy_from_slice(kept)))
}

/// Truncates a file durably and fills its last block with zeros. Returns the remaining bytes of that block.
pub(super) async fn truncate_file<F: Files>(
    files: &F,
    file: &F::File,
    position: u64,
) -> Result<Bytes, IoError> {
    let partial_block = read_partial_block(file, position).await?;
    file.truncate(block_ceil(position)).await?;
    if !partial_block.is_empty() {
        let mut buf = files.alloc(BLOCK_BYTES);
        buf.bytes_mut().fill(0);
        buf.bytes_mut()[..partial_block.len()].copy_from_slice(&partial_block);
        file.write(block_floor(position), &buf.seal(BLOCK_BYTES)).await?;
    }
    file.sync().await?;
    Ok(partial_block)
}
