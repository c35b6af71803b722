//! The log of a partition on disk: reads, appends, sorting, truncation, compaction and recovery. `ringlog-log` has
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
mod ranges;
mod read;
mod recover;
mod repair;
mod retention;
mod rope;
mod scanner;
mod scrub;
mod segment;
mod sort;
mod timestamp;
mod truncate;

pub(crate) use cache::{CacheQueue, CachedRange, TailCache};
pub(crate) use checkpoint::{CheckpointJob, write_checkpoints};
pub(crate) use compact::remove_unfinished;
pub(crate) use compact::{CompactedSegment, CompactionSource, CompactionWriter};
pub(crate) use create::create_durable_dir;
pub(crate) use create::create_log_dirs;
pub use read::ReadPlan;
pub(crate) use recover::{OpenLog, RecoveredLog};
pub(crate) use repair::DamagedSegment;
pub(crate) use repair::{BatchSource, RepairJob, RepairedSegment, salvage};
pub use repair::{RepairError, Salvaged, Supplied, Wanted};
pub(crate) use rope::Rope;
pub use rope::{Batches, batches_within};
pub(crate) use scanner::open_if_present;
pub(crate) use scrub::SegmentCheck;
pub(crate) use sort::{SortJob, sort_unopened};
pub use timestamp::{TimestampAndOffset, TimestampPlan};

use crate::StorageError;
use crate::journal::Journal;
use crate::status::{LogStatus, Work};
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::Files;
use ringlog_log::compact::CompactionPolicy;
use ringlog_log::epochs::EpochCache;
use ringlog_log::journal::Cut;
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
pub(crate) struct PartitionLog<F: Files> {
    journal: Rc<Journal<F>>,
    dir: PathBuf,
    key: TopicPartition,
    pub(crate) conf: LogConf,
    /// The segments, oldest first. The last segment is the active segment, so the list is never empty.
    segments: VecDeque<Segment<F>>,
    log_start: Offset,
    /// The leader epoch of each batch. A batch's CRC doesn't cover its epoch, so reads compare the two.
    epochs: Rc<RefCell<EpochCache>>,
    /// Offsets that no replica had when they were found damaged.
    lost: Vec<Range<Offset>>,
    /// Everything below this offset is durable, in the files or in the journal.
    pub(crate) durable: Offset,
    /// The segments with lower base offsets are completely in their files.
    unsorted_from: Offset,
    /// Retention has removed unsorted segments: the address of their first byte, and the log start offset after them.
    removed_unsorted: Option<(u64, Offset)>,
    /// Retention has spared a segment because the segment isn't sorted yet.
    pub(crate) is_expiry_waiting: bool,
    /// The truncations whose removed batches may follow the log's first unsorted byte in the journal.
    cuts: Vec<Cut>,
    /// The address of the newest journal entry that may have records which were deleted since the last `take_deleted`.
    deleted: Option<u64>,
    /// Whether the log accepts appends, and which operations on its files are in progress.
    pub(crate) status: LogStatus,
    /// Durable bytes that the last checkpoint doesn't cover.
    bytes_since_checkpoint: u64,
    /// Identifies the last checkpoint (`Checkpoint::crc_of`).
    checkpoint_crc: u32,
    /// The log start offset in the last checkpoint.
    pub(crate) checkpointed_start: Offset,
    /// The offset up to which the last checkpoint covers the log.
    pub(crate) checkpointed_durable: Offset,
    /// The first offset that compaction hasn't cleaned: now, and as of the last checkpoint.
    first_dirty: Offset,
    checkpointed_first_dirty: Offset,

    /// Files that are removed after the next checkpoint.
    obsolete_files: Vec<PathBuf>,
}

impl<F: Files> PartitionLog<F> {
    /// Size of all batches, as DescribeLogDirs reports it.
    #[must_use]
    pub(crate) fn size_bytes(&self) -> u64 {
        self.segments.iter().map(Segment::batch_bytes).sum()
    }

    pub(crate) fn set_conf(&mut self, conf: LogConf) {
        self.conf = conf;
    }

    /// Moves the log start offset up. Records below it are deleted.
    pub(crate) fn set_log_start(&mut self, log_start: Offset) {
        self.log_start = self.log_start.max(log_start);
    }

    /// Whether a truncation has exclusive access to the files.
    pub(crate) fn is_truncating(&self) -> bool {
        self.status.has(Work::Exclusive)
    }

    /// The address of the newest journal entry that has batches which this process has appended.
    pub(crate) fn newest_entry(&self) -> Option<u64> {
        self.segments.iter().rev().find_map(Segment::newest_entry)
    }

    /// Returns the address of the newest journal entry that may have records which were deleted since the last call.
    pub(crate) fn take_deleted(&mut self) -> Option<u64> {
        self.deleted.take()
    }

    /// Takes segments out of the log and out of the cache. Returns the paths of their files.
    fn remove_segments(&mut self, indexes: Range<usize>) -> Vec<PathBuf> {
        let remove = |segment: Segment<F>| {
            segment.evict(&self.journal.cache);
            self.deleted = self.deleted.max(segment.newest_entry());
            segment.path
        };
        self.segments.drain(indexes).map(remove).collect()
    }

    fn active(&mut self) -> &mut Segment<F> {
        self.segments.back_mut().expect("a log has an active segment")
    }
}
