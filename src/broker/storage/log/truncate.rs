//! Durable truncation of a log's end, or of the whole log (rule R9 in `docs/internals/kafka-behaviour.md`).
//!
//! The truncated batches are valid. If they were still on the device after other batches were appended before them, a
//! restart could take them for a part of the log. So a truncation removes every trace of them, in this order:
//!
//! 1. A checkpoint ends the log before them. Its new generation makes their fragments in the journal void, and it says that
//!    the files may still have them.
//! 2. Whole segments are removed.
//! 3. The last remaining segment is truncated, and the rest of its last block is filled with zeros.
//! 4. A second checkpoint says that the files are clean.
//!
//! After a crash in between, recovery completes the steps.

use super::PartitionLog;
use super::checkpoint::{CheckpointJob, Checkpointed};
use super::contents::LogContents;
use super::reader::{BatchCursor, SegmentReader};
use super::segment::Segment;
use super::source::SegmentSource;
use super::status::Work;
use crate::files::{StorageError, remove_if_exists, sealed};
use crate::journal::{BatchEnd, Holds, Journal};
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_io::{File, Files, IoError};
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::layout::{IndexEntry, Layout, Page};
use ringlog_log::segment::{block_ceil, block_floor};
use ringlog_log::state::PriorState;
use std::path::PathBuf;
use std::rc::Rc;

/// The note of a cut is an empty file, whose name is a leader epoch with this suffix.
const CUT_SUFFIX: &str = ".reversed";

pub(super) fn parse_cut_note(name: &str) -> Option<LeaderEpoch> {
    name.strip_suffix(CUT_SUFFIX)?.parse().ok().map(LeaderEpoch)
}

/// The boundary between two batches at which a log is truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TruncationPoint {
    /// The base offset of the segment that is truncated. If nothing is left of it, it is removed.
    base: Offset,
    /// File position in that segment.
    position: u64,
    /// The log end offset after the truncation.
    offset: Offset,
    /// The last page of the segment's index that begins before the position, with its number.
    page: Option<(u32, Page)>,
}

impl TruncationPoint {
    fn is_segment_start(&self) -> bool {
        self.position <= SEGMENT_HEADER_BYTES as u64
    }
}

/// Finds the point at which to truncate.
pub(crate) struct TruncationPlan {
    at: TruncationPoint,
    /// The segment to search. `None` if no search is needed, because `at` is already the truncation point.
    reader: Option<(SegmentReader, SegmentSource)>,
}

/// The file operations of a truncation.
pub(crate) struct TruncationJob {
    journal: Rc<Journal>,
    dir: PathBuf,
    key: TopicPartition,
    /// The checkpoint of the truncated log.
    checkpoint: Checkpoint,
    /// The files to remove.
    removed: Vec<PathBuf>,
    /// The last segment that is left, as it is afterwards, unless it is unchanged.
    tail: Option<Segment>,
    /// The number of whole segments that are left.
    kept: usize,
}

impl PartitionLog {
    pub(crate) fn cut_epoch(&self) -> Option<LeaderEpoch> {
        self.cut_epoch
    }

    pub(crate) fn cut_note(&self, epoch: LeaderEpoch) -> PathBuf {
        self.dir.join(format!("{}{CUT_SUFFIX}", epoch.0))
    }

    /// Takes the epoch of a note that is durable. The note before it is removed later.
    pub(crate) fn set_cut_epoch(&mut self, epoch: LeaderEpoch) {
        let earlier = self.cut_epoch.replace(epoch).map(|earlier| self.cut_note(earlier));
        self.obsolete_files.extend(earlier);
    }

    pub(super) fn reset_end(&mut self, end: Offset) {
        assert_eq!(self.segments.active().next, end, "the next batch continues the active segment");
        assert!(self.log_start <= end, "a truncated log starts at or before its end");
        (self.durable, self.first_dirty) = (end, self.first_dirty.min(end));
        self.epochs.borrow_mut().truncate_end(end);
        self.checkpointed = Checkpointed {
            log_start: self.log_start,
            durable: end,
            first_dirty: self.first_dirty,
            ..self.checkpointed
        };
    }
}

impl Segment {
    /// The segment up to a batch boundary, from which it takes appends again. Reads in progress keep the old layout and
    /// the old cached bytes.
    fn truncated(&self, TruncationPoint { position, offset, page, .. }: TruncationPoint) -> Self {
        let mut layout: Layout = self.layout().clone();
        layout.truncate(position, page);
        Segment {
            next: offset,
            end: position,
            // This may be the timestamp of a truncated record. An upper bound is sufficient.
            durable: BatchEnd { end: position, next: offset, largest_timestamp: layout.largest_timestamp() },
            slot: None,
            files: self.files.reopened(self.files.dir(), layout),
            cached_ranges: Rc::default(),
            gathered: self.gathered.clone(),
            ..*self
        }
    }
}

impl TruncationPlan {
    /// Plans the search for the last boundary between batches at or below an offset.
    #[must_use]
    pub(crate) fn of(log: &PartitionLog, to: Offset) -> Self {
        let after = log.segments.partition_point(|segment| segment.base <= to);
        let segment = &log.segments[after.saturating_sub(1)];
        let start = TruncationPoint {
            base: segment.base,
            position: SEGMENT_HEADER_BYTES as u64,
            offset: segment.base,
            page: None,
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
            reader: Some((SegmentReader::of(segment, log), segment.source(&log.journal))),
        }
    }

    /// Finds the truncation point.
    ///
    /// # Errors
    /// The segment can't be read, or is damaged.
    pub(crate) async fn run(self) -> Result<TruncationPoint, StorageError> {
        let Some((reader, source)) = self.reader else { return Ok(self.at) };
        let to = self.at.offset;
        let mut cursor = BatchCursor::at(if reader.has_offset_gaps() {
            IndexEntry::start(self.at.base)
        } else {
            reader.find(&|it| it.offset <= to).await?
        });
        let (mut offset, mut position) = cursor.place;
        // A stale copy of the index may point beyond the last batch.
        if position >= reader.end() {
            return Err(reader.corrupt(0));
        }
        // If there is an offset gap before the first removed batch, the log ends where the gap begins. A restart couldn't
        // know that the log had reached further.
        while reader.next_batch(&mut cursor).await?.is_some_and(|(_, meta)| meta.last_offset() < to) {
            (offset, position) = cursor.place;
        }
        let page =
            source.find_page(&|it| it.position < position).await.map_err(|error| reader.failed(error, 0))?;
        Ok(TruncationPoint { position, offset, page, ..self.at })
    }
}

impl TruncationJob {
    /// Begins to remove the end of a log.
    pub(crate) fn cut(log: &PartitionLog, point: TruncationPoint, contents: &dyn LogContents) -> Self {
        let index = log.segments.partition_point(|segment| segment.base < point.base);
        let own = Some(&log.segments[index]).filter(|_| !point.is_segment_start());
        let kept = index + usize::from(own.is_some_and(|own| own.end == point.position));
        let (offset, log_start) = (point.offset, log.log_start.min(point.offset));
        let (mut producers, mut epochs) = (contents.producers().clone(), contents.epochs().clone());
        producers.truncate_end(offset);
        epochs.truncate_end(offset);
        let tail = own.filter(|_| kept == index).map(|own| own.truncated(point));
        let checkpoint = Checkpoint {
            log_start,
            local_start: log_start,
            durable: offset,
            producers,
            epochs,
            segments: log.segments.range(..kept).chain(&tail).map_while(Segment::stored).collect(),
            first_dirty: log.first_dirty.min(offset),
            high_watermark: contents.high_watermark().min(offset),
            ..Checkpoint::default()
        };
        Self::new(log, checkpoint, kept, tail)
    }

    /// Begins to replace the log by an empty log that starts at an offset.
    pub(crate) fn restart(
        log: &PartitionLog,
        at: Offset,
        PriorState { producers, epochs }: PriorState,
    ) -> Self {
        let first_dirty = log.first_dirty.min(at);
        let checkpoint = Checkpoint {
            log_start: at,
            local_start: at,
            durable: at,
            high_watermark: at,
            producers,
            epochs,
            first_dirty,
            ..Checkpoint::default()
        };
        Self::new(log, checkpoint, 0, None)
    }

    fn new(log: &PartitionLog, checkpoint: Checkpoint, kept: usize, tail: Option<Segment>) -> Self {
        assert!(log.is_truncating(), "a truncation has exclusive access to the files");
        assert!(log.is_durable(), "no entry with batches of the log is being written");
        assert!(!log.status.has(Work::Sort), "no sort writes truncated batches back");
        assert!(!log.status.has(Work::Checkpoint), "no checkpoint brings truncated batches back");
        let (generation, covered) =
            (log.journal.streams.generation_after(log.generation), log.journal.streams.durable());
        let removed = log.segments.range(kept + usize::from(tail.is_some())..).flat_map(Segment::paths);
        // The deadline for the truncated fragments should be durable before they are void.
        for segment in log.segments.range(kept..) {
            let end = tail.as_ref().filter(|tail| tail.base == segment.base).map_or(0, |tail| tail.end);
            for extent in segment.layout().extents().iter().filter(|extent| extent.positions.end > end) {
                log.journal.released.add(extent);
            }
        }
        TruncationJob {
            journal: log.journal.clone(),
            dir: log.dir.clone(),
            key: log.key,
            checkpoint: Checkpoint { generation, covered, ..checkpoint },
            removed: removed.chain(log.obsolete_files.iter().cloned()).collect(),
            tail,
            kept,
        }
    }

    /// The log end offset afterwards. It can be lower than requested, because batches are kept whole.
    pub(crate) fn end_offset(&self) -> Offset {
        self.checkpoint.durable
    }

    /// Truncates the log. Afterwards no trace of the truncated batches is left in its directory.
    ///
    /// # Errors
    /// A file operation failed. The job can be run again.
    pub(crate) async fn run(&self) -> Result<(), StorageError> {
        let (files, dir) = (&self.journal.files, &self.dir);
        let names = files.list(dir).await?;
        let is_present = |path: &&PathBuf| names.iter().any(|name| dir.join(name) == **path);
        let tail = self.tail.as_ref().filter(|tail| is_present(&&tail.path().to_owned()));
        if tail.is_some() || self.removed.iter().any(|path| is_present(&path)) {
            CheckpointJob::of(dir, self.key, &Checkpoint { is_truncating: true, ..self.checkpoint.clone() })
                .run(files)
                .await?;
            for path in self.removed.iter().filter(is_present) {
                remove_if_exists(files, path).await?;
            }
            files.sync_dir(dir).await?;
            if let Some(tail) = tail {
                truncate_file(files, &files.open(tail.path()).await?, tail.end).await?;
            }
        }
        CheckpointJob::of(dir, self.key, &self.checkpoint).run(files).await?;
        self.journal.receipts.write(self.key, self.checkpoint.receipt()).await;
        Ok(())
    }

    /// Applies a completed truncation to the state in memory.
    pub(crate) fn end(self, log: &mut PartitionLog, now_ms: i64) {
        assert!(log.is_truncating(), "the exclusive access lasts until the memory matches the files");
        let TruncationJob { checkpoint, tail, kept, .. } = self;
        log.remove_segments(kept..log.segments.len());
        log.segments.extend(tail);
        if !log
            .segments
            .back()
            .is_some_and(|last| last.layout().is_stored() && last.next == checkpoint.durable)
        {
            log.push_segment(checkpoint.durable, now_ms);
        }
        (log.generation, log.holds, log.obsolete_files) =
            (checkpoint.generation, Holds::default(), Vec::new());
        if checkpoint.segments.is_empty() {
            log.epochs.borrow_mut().truncate_end(0);
        }
        log.log_start = checkpoint.log_start;
        log.reset_end(checkpoint.durable);
    }
}

/// Ends a file at a position durably, unless it is shorter, and fills the rest of its last block with zeros.
pub(super) async fn truncate_file(files: &Files, file: &File, position: u64) -> Result<(), IoError> {
    let block = block_floor(position);
    if file.size().await? > position {
        let kept = file.read(block, usize::try_from(position - block).expect("less than a block")).await?;
        file.truncate(block_ceil(position)).await?;
        if !kept.is_empty() {
            file.write(block, &sealed(files, &kept)).await?;
        }
    }
    file.sync().await
}
