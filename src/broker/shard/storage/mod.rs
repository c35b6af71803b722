//! The log of a partition on disk: reads, appends, flushes, truncation, compaction and recovery. The folder `log` has
//! the file formats and decides what to do; this folder performs the file operations.
//!
//! The methods of `PartitionLog` do no I/O. File operations are performed by jobs and plans that own everything they
//! need, so the partition isn't borrowed while they run. A failed write or flush is final: the caller takes the log
//! directory out of service and never tries again, because an fdatasync after an EIO succeeds although data is lost.

mod append;
mod cache;
mod checkpoint;
mod compact;
mod create;
mod flush;
mod found_journal;
mod journal;
mod journal_reader;
mod journaled;
mod preallocate;
mod ranges;
mod read;
mod recover;
mod repair;
mod replay;
mod retention;
mod rope;
mod scanner;
mod scrub;
mod segment;
mod timestamp;
mod truncate;

pub use cache::TailCache;
pub use checkpoint::{CheckpointJob, write_checkpoints};
pub(super) use compact::remove_unfinished;
pub use compact::{CompactedSegment, CompactionSource, CompactionWriter};
pub(super) use create::create_durable_dir;
pub use create::create_log_dirs;
pub use flush::{FlushJob, FlushKind, FlushStart, flush_jobs, flush_last_jobs, write_jobs};
pub use journal::{EntryWrite, Journal, ProgressFile};
pub use journaled::JournaledPart;
pub use preallocate::{Preallocated, PreallocationJob};
pub use read::ReadPlan;
pub use recover::{OpenLog, RecoveredLog};
pub use repair::{
    BatchSource, DamagedSegment, RepairError, RepairJob, RepairedSegment, Salvaged, Supplied, Wanted, salvage,
};
pub use replay::{ReplayPlan, Replayed, replay_journals};
pub use rope::batches_within;
pub use scrub::SegmentCheck;
pub use timestamp::{TimestampAndOffset, TimestampPlan};
pub use truncate::{TruncatedTail, TruncationJob, TruncationPlan, TruncationPoint};

use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{Files, IoError};
use ringlog_log::compact::CompactionPolicy;
use ringlog_log::epochs::EpochCache;
use segment::Segment;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

/// Why an operation on a log failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageError {
    /// A file operation failed.
    Io(IoError),
    /// Data that was durable is missing or damaged.
    Corrupt {
        /// The segment's file.
        path: PathBuf,
        /// The position of the damage in the file.
        position: u64,
    },
    /// The batch before this position has a valid CRC, but its records can't be decoded.
    Undecodable { path: PathBuf, position: u64 },
    /// A log can't be opened before this segment is repaired.
    NeedsRepair(Box<DamagedSegment>),
    /// A segment file belongs to another partition than its directory.
    WrongPartition(PathBuf),
}

impl StorageError {
    /// Whether space or file descriptors ran out. The operation can be tried again.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        matches!(self, StorageError::Io(error) if error.is_shortage())
    }

    /// Whether data is lost that was durable.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, StorageError::Corrupt { .. })
    }
}

impl From<IoError> for StorageError {
    fn from(error: IoError) -> Self {
        StorageError::Io(error)
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StorageError::Io(error) => error.fmt(f),
            StorageError::Corrupt { path, position } => {
                write!(f, "{} is missing or damaged from byte {position} on", path.display())
            }
            StorageError::Undecodable { path, position } => {
                write!(f, "the records before byte {position} of {} can't be decoded", path.display())
            }
            StorageError::NeedsRepair(segment) => {
                StorageError::Corrupt { path: segment.path.clone(), position: segment.position }.fmt(f)
            }
            StorageError::WrongPartition(path) => {
                write!(f, "{} is no segment of this partition", path.display())
            }
        }
    }
}

/// The settings of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConf {
    /// Size at which a new segment begins.
    pub segment_bytes: u64,
    /// Age at which a new segment begins.
    pub segment_ms: i64,
    /// Delete records that are older. `None` for no limit.
    pub retention_ms: Option<i64>,
    /// Keep at least this many bytes. `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// `Some` if the log is compacted.
    pub compaction: Option<CompactionPolicy>,
}

/// The log of one partition, on the shard that owns it.
pub struct PartitionLog<F: Files> {
    files: F,
    dir: PathBuf,
    key: TopicPartition,
    conf: LogConf,
    cache: TailCache,
    /// Oldest first. The last one is the active segment. Never empty.
    segments: VecDeque<Segment<F>>,
    log_start: Offset,
    /// The leader epoch of each batch. A batch's CRC doesn't cover its epoch, so reads compare the two.
    epochs: Rc<RefCell<EpochCache>>,
    /// Offsets that no replica had when they were found damaged.
    lost: Vec<Range<Offset>>,
    /// Everything below this offset is durable, in the files or in the journal.
    durable: Offset,
    /// Appended bytes that neither the journal nor a flush job has taken.
    dirty_bytes: usize,
    /// What the journal has of this log, and no flush has written to the files yet.
    journaled: journaled::Journaled,
    /// Flush jobs in progress.
    flushes: flush::Flushes,
    /// Appended bytes that the last checkpoint doesn't cover.
    bytes_since_checkpoint: u64,
    /// The log start offset in the last checkpoint.
    checkpointed_start: Offset,
    /// The offset up to which the last checkpoint covers the log.
    checkpointed_durable: Offset,
    /// The first offset that compaction hasn't cleaned, and the one in the last checkpoint.
    first_dirty: Offset,
    checkpointed_first_dirty: Offset,
    /// Compaction or a repair is replacing segments. No segment may be removed meanwhile.
    replacing: bool,
    /// The log is being truncated. Nothing else may write to it or remove segments.
    truncating: bool,
    /// Files that are removed after the next checkpoint.
    obsolete_files: Vec<PathBuf>,
    /// The base offset of the segment whose blocks are being allocated. No flush may truncate its file meanwhile.
    preallocating: Option<Offset>,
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

    fn active(&mut self) -> &mut Segment<F> {
        self.segments.back_mut().expect("a log has an active segment")
    }
}

impl<F: Files> Drop for PartitionLog<F> {
    /// Removes the bytes that no flush will take from the count of unwritten bytes.
    fn drop(&mut self) {
        self.cache.remove_unwritten(self.dirty_bytes);
    }
}
