//! Durable truncation of a log's end, or of the whole log (rule R9 in `docs/kafka-behaviour.md`).
//!
//! The truncated batches are valid. If they were still on the device after other batches were appended before them, a
//! restart could take them for a part of the log. So a truncation removes every trace of them, in this order:
//!
//! 1. The checkpoint stops covering them, and declares their copies in the journal void.
//! 2. Whole segments are removed, the newest first.
//! 3. The last remaining segment is truncated, and the rest of its last block is filled with zeros.
//!
//! After a crash in between, the log ends somewhere between the old end and the new one.

use super::read::{BatchCursor, SegmentReader};
use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::files::{remove_if_exists, sealed};
use crate::journal::BatchEnd;
use crate::log::checkpoint::CheckpointJob;
use crate::status::{Claim, Work};
use ringlog_base::Offset;
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_io::{File, Files, IoError};
use ringlog_log::checkpoint::{Checkpoint, SegmentInfo};
use ringlog_log::epochs::EpochCache;
use ringlog_log::index::Index;
use ringlog_log::journal::Cut;
use ringlog_log::producers::ProducerStates;
use ringlog_log::segment::{block_ceil, block_floor};
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

/// The boundary between two batches at which a log is truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TruncationPoint {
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
    pub(crate) fn offset(&self) -> Offset {
        self.offset
    }

    fn is_segment_start(&self) -> bool {
        self.position <= SEGMENT_HEADER_BYTES as u64
    }
}

/// Finds the point at which to truncate.
pub(crate) struct TruncationPlan {
    at: TruncationPoint,
    /// The segment to search. `None` if no search is needed, because `at` is already the truncation point.
    reader: Option<SegmentReader>,
}

/// The file operations of a truncation.
pub(crate) struct TruncationJob<F: Files> {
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

impl<F: Files> PartitionLog<F> {
    /// Blocks all writes except those of the truncation that follows, while the claim lasts. All batches must be durable.
    pub(crate) fn prepare_truncation(&self) -> Claim {
        assert!(self.is_durable(), "no entry with batches of the log is being written");
        self.status.claim(Work::Exclusive)
    }

    /// Plans the search for the last boundary between batches at or below an offset.
    #[must_use]
    pub(crate) fn plan_truncation(&self, to: Offset) -> TruncationPlan {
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

    /// Begins a truncation. `producers` and `epochs` are the state as of the truncation point.
    pub(crate) fn begin_truncation(
        &mut self,
        point: TruncationPoint,
        producers: ProducerStates,
        epochs: EpochCache,
        high_watermark: Offset,
    ) -> TruncationJob<F> {
        let kept = self.segments.iter().filter(|segment| segment.base < point.base);
        let mut segments: Vec<SegmentInfo> = kept.map_while(Segment::facts).collect();
        let own = self.segments.iter().find(|segment| segment.base == point.base);
        let own = own.filter(|_| !point.is_segment_start());
        segments.extend(own.map(|segment| facts_at(segment, point)));
        let is_kept = |segment: &&Segment<F>| {
            !segment.is_sorted()
                && (segment.base, segment.placement.borrow().sorted) < (point.base, point.position)
        };
        let first_entry =
            self.journal.mark(self.segments.iter().find(is_kept).and_then(|_| self.first_unsorted()));
        self.cuts.push(Cut { address: self.journal.durable(), base: point.base, position: point.position });
        self.cuts.retain(|cut| cut.address > first_entry.address);
        let checkpoint = Checkpoint {
            log_start: self.log_start.min(point.offset),
            durable: point.offset,
            producers,
            epochs,
            segments,
            first_dirty: self.first_dirty.min(point.offset),
            high_watermark: high_watermark.min(point.offset),
            first_entry: Some(first_entry),
            cuts: self.cuts.clone(),
        };
        // Beyond its sorted bytes, a file may have what an earlier process was sorting when it ended.
        let own = own.filter(|segment| segment.has_file());
        let tail =
            own.map(|segment| (segment.path.clone(), point.position.min(segment.placement.borrow().sorted)));
        let removed = self.segment_files_from(point.base + Offset::from(tail.is_some()));
        let checkpoint = CheckpointJob::of(&self.dir, &checkpoint, std::mem::take(&mut self.obsolete_files));
        self.checkpoint_crc = checkpoint.crc();
        TruncationJob {
            files: self.journal.files.clone(),
            dir: self.dir.clone(),
            tail,
            removed,
            checkpoint,
            restart: None,
        }
    }

    /// Begins to replace the log by an empty log that starts at an offset.
    pub(crate) fn begin_restart(&mut self, at: Offset) -> TruncationJob<F> {
        let first = self.segments.front().map_or(at, |segment| segment.base);
        // If the process ends before all segments are removed, a restart opens the rest of them as the log.
        let first_entry = Some(self.journal.mark(None));
        let empty =
            |at| Checkpoint { log_start: at, high_watermark: at, first_entry, ..Checkpoint::default() };
        let restart = CheckpointJob::of(&self.dir, &empty(at), Vec::new());
        (self.checkpoint_crc, self.cuts) = (restart.crc(), Vec::new());
        TruncationJob {
            files: self.journal.files.clone(),
            dir: self.dir.clone(),
            tail: None,
            removed: self.segment_files_from(first),
            checkpoint: CheckpointJob::of(&self.dir, &empty(first), std::mem::take(&mut self.obsolete_files)),
            restart: Some(restart),
        }
    }

    fn segment_files_from(&self, base: Offset) -> Vec<PathBuf> {
        let removed = self.segments.iter().rev().filter(|segment| segment.base >= base);
        removed.map(|segment| segment.path.clone()).collect()
    }

    /// Applies a completed truncation to the state in memory.
    pub(crate) fn end_truncation(&mut self, point: TruncationPoint, now_ms: i64) {
        let keep = self.segments.partition_point(|segment| segment.base < point.base);
        let keep = keep + usize::from(!point.is_segment_start());
        self.deleted = self.deleted.max(self.newest_entry());
        self.remove_segments(keep..self.segments.len());
        match self.segments.back_mut().filter(|segment| segment.base == point.base) {
            Some(segment) => {
                segment.evict(&self.journal.cache);
                segment.truncate_at(point.position, point.offset);
            }
            None => self.segments.push_back(Segment::new(&self.dir, point.offset, now_ms)),
        }
        self.log_start = self.log_start.min(point.offset);
        self.reset_end(point.offset);
    }

    /// Resets the log to be empty and to start at an offset. The files must have been replaced already, or never
    /// written.
    pub(crate) fn restart_at(&mut self, at: Offset, now_ms: i64) {
        self.remove_segments(0..self.segments.len());
        self.segments.push_back(Segment::new(&self.dir, at, now_ms));
        self.log_start = at;
        self.epochs.borrow_mut().truncate_end(0);
        self.reset_end(at);
    }

    fn reset_end(&mut self, end: Offset) {
        (self.durable, self.checkpointed_durable, self.checkpointed_start) = (end, end, self.log_start);
        self.epochs.borrow_mut().truncate_end(end);
        self.first_dirty = self.first_dirty.min(end);
        self.checkpointed_first_dirty = self.first_dirty;
        (self.bytes_since_checkpoint, self.removed_unsorted) = (0, None);
        self.unsorted_from = self.unsorted_from.min(self.active().base);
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
    fn truncate_at(&mut self, position: u64, next: Offset) {
        let largest = self.index.borrow().largest_timestamp();
        let start = (self.base, SEGMENT_HEADER_BYTES as u64);
        // Reads in progress keep the old index and cache.
        self.index = Rc::new(RefCell::new(Index::unindexed(start, (next, position), largest)));
        self.cached_ranges = Rc::default();
        self.durable = BatchEnd { end: position, next, largest_timestamp: largest };
        (self.next, self.end) = (next, position);
        self.placement.borrow_mut().truncate(position);
        if !self.has_file() {
            self.file.take();
        }
    }
}

impl TruncationPlan {
    /// Finds the truncation point.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub(crate) async fn run(self) -> Result<TruncationPoint, StorageError> {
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
    pub(crate) async fn run(mut self) -> Result<(), StorageError> {
        self.checkpoint.run(&self.files).await?;
        for path in &self.removed {
            // A segment that was never sorted has no file.
            remove_if_exists(&self.files, path).await?;
        }
        if !self.removed.is_empty() {
            self.files.sync_dir(&self.dir).await?;
        }
        if let Some((path, position)) = &self.tail {
            truncate_file(&self.files, &self.files.open(path).await?, *position).await?;
        }
        if let Some(checkpoint) = &mut self.restart {
            checkpoint.run(&self.files).await?;
        }
        Ok(())
    }
}

/// Whether a file has only zeros after a position, and ends in that block.
pub(super) async fn has_clean_end(file: &impl File, position: u64) -> Result<bool, IoError> {
    let is_zeros = async || Ok(file.read(position, BLOCK_BYTES).await?.iter().all(|byte| *byte == 0));
    if file.size().await? == block_ceil(position) { is_zeros().await } else { Ok(false) }
}

/// Truncates a file durably, and fills the rest of its last block with zeros.
pub(super) async fn truncate_file<F: Files>(files: &F, file: &F::File, position: u64) -> Result<(), IoError> {
    let block = block_floor(position);
    let kept = file.read(block, usize::try_from(position - block).expect("less than a block")).await?;
    file.truncate(block_ceil(position)).await?;
    if !kept.is_empty() {
        file.write(block, &sealed(files, &kept)).await?;
    }
    file.sync().await
}
