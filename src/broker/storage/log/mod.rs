//! The log of a partition on disk: reads, appends, flushes, truncation, compaction and recovery. `ringlog-log` has
//! the file formats and decides what to do; this folder performs the file operations.
//!
//! The methods of `PartitionLog` do no I/O. File operations are performed by jobs and plans that own everything they
//! need, so the partition isn't borrowed while they run. A failed write or flush is final: the caller takes the log
//! directory out of service and never tries again, because an fdatasync after an EIO succeeds although data is lost.

mod append;
mod cache;
pub(crate) mod checkpoint;
mod compact;
mod create;
pub(crate) mod flush;
mod journaled;
mod preallocate;
mod ranges;
mod read;
mod recover;
mod repair;
mod retention;
mod rope;
mod scanner;
mod scrub;
pub(crate) mod segment;
mod timestamp;
mod truncate;

pub use cache::TailCache;
pub use checkpoint::{CheckpointJob, write_checkpoints};
pub(crate) use compact::remove_unfinished;
pub use compact::{CompactedSegment, CompactionSource, CompactionWriter};
pub(crate) use create::create_durable_dir;
pub use create::create_log_dirs;
pub use flush::{FlushJob, FlushKind, FlushStart, flush_jobs, flush_last_jobs, write_jobs};
pub use journaled::JournaledPart;
pub use preallocate::{Preallocated, PreallocationJob};
pub use read::ReadPlan;
pub use recover::{OpenLog, RecoveredLog};
pub use repair::{
    BatchSource, DamagedSegment, RepairError, RepairJob, RepairedSegment, Salvaged, Supplied, Wanted, salvage,
};
pub use rope::batches_within;
pub use scrub::SegmentCheck;
pub use timestamp::{TimestampAndOffset, TimestampPlan};
pub use truncate::{TruncatedTail, TruncationJob, TruncationPlan, TruncationPoint};

use crate::StorageError;
use crate::status::{LogStatus, Work};
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::Files;
use ringlog_log::compact::CompactionPolicy;
use ringlog_log::epochs::EpochCache;
use segment::Segment;
use std::cell::RefCell;
use std::collections::VecDeque;

use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

/// The settings of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConf {
    /// Size at which a new segment begins.
    pub segment_bytes: u64,
    /// Age at which a new segment begins.
    pub segment_ms: i64,
    /// Records older than this many milliseconds are deleted (`retention.ms`). `None` for no limit.
    pub retention_ms: Option<i64>,
    /// The oldest segments are deleted as long as the log keeps at least this size (`retention.bytes`). `None` for no
    /// limit.
    pub retention_bytes: Option<u64>,
    /// `Some` if the log is compacted.
    pub compaction: Option<CompactionPolicy>,
}

/// The log of one partition, on the shard that owns it.
pub struct PartitionLog<F: Files> {
    files: F,
    dir: PathBuf,
    key: TopicPartition,
    pub(crate) conf: LogConf,
    cache: TailCache,
    /// The segments, oldest first. The last segment is the active segment, so the list is never empty.
    segments: VecDeque<Segment<F>>,
    log_start: Offset,
    /// The leader epoch of each batch. A batch's CRC doesn't cover its epoch, so reads compare the two.
    epochs: Rc<RefCell<EpochCache>>,
    /// Offsets that no replica had when they were found damaged.
    lost: Vec<Range<Offset>>,
    /// Everything below this offset is durable, in the files or in the journal.
    pub(crate) durable: Offset,
    /// Appended bytes that are neither in the journal nor in a flush job.
    dirty_bytes: usize,
    /// Tracks the batches that are in the journal, but not yet in the segment files.
    pub(crate) journaled: journaled::Journaled,
    /// A commit or the journal ran out of space, and the next commit has to write the batches.
    must_retry: bool,
    /// Whether the log accepts appends, and which operations on its files are in progress.
    pub(crate) status: LogStatus,
    /// Appended bytes that the last checkpoint doesn't cover.
    bytes_since_checkpoint: u64,
    /// The log start offset in the last checkpoint.
    pub(crate) checkpointed_start: Offset,
    /// The offset up to which the last checkpoint covers the log.
    pub(crate) checkpointed_durable: Offset,
    /// The first offset that compaction hasn't cleaned: now, and as of the last checkpoint.
    first_dirty: Offset,
    checkpointed_first_dirty: Offset,

    /// Files that are removed after the next checkpoint.
    obsolete_files: Vec<PathBuf>,
    /// The base offset of the segment that was last preallocated. No flush may truncate its file during the
    /// preallocation.
    preallocated_base: Offset,
}

impl<F: Files> PartitionLog<F> {
    /// Size of all batches, as DescribeLogDirs reports it.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.segments.iter().map(Segment::batch_bytes).sum()
    }

    pub fn set_conf(&mut self, conf: LogConf) {
        self.conf = conf;
    }

    /// Moves the log start offset up. Records below it are deleted.
    pub fn set_log_start(&mut self, log_start: Offset) {
        self.log_start = self.log_start.max(log_start);
    }

    /// Whether a truncation has exclusive access to the files.
    pub(crate) fn is_truncating(&self) -> bool {
        self.status.has(Work::Exclusive)
    }

    fn active(&mut self) -> &mut Segment<F> {
        self.segments.back_mut().expect("a log has an active segment")
    }
}

impl<F: Files> Drop for PartitionLog<F> {
    /// Subtracts this log's unwritten appends from the shard's back-pressure count, because they will never be flushed.
    fn drop(&mut self) {
        self.cache.remove_unwritten(self.dirty_bytes);
    }
}
