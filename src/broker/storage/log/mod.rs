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
mod detached;
mod found;
mod loss;
mod markers;
mod missing;
mod ranges;
mod read;
mod reader;
mod recover;
mod reindex;
mod repair;
mod retention;
mod rewrite;
mod salvage;
mod scanner;
mod scrub;
mod search;
mod segment;
mod sort;
mod summary;
mod sweeps;
mod timestamp;
mod transfer;
mod truncate;

pub(crate) use cache::{Borrower, CacheQueue, CachedRange, TailCache};
pub(crate) use checkpoint::{CheckpointJob, read_checkpoint, write_checkpoints};
pub(crate) use compact::remove_unfinished;
pub(crate) use compact::{CompactedSegment, CompactionReader, CompactionSource, CompactionWriter};
pub(crate) use create::{create_durable_dir, create_log_dirs};
pub(crate) use detached::DetachedLog;
pub(crate) use found::LogPlace;
pub use read::{ReadOutcome, ReadPlan};
pub(crate) use recover::{NotRecovered, OpenLog, RecoveredLog};
pub(crate) use reindex::IndexJob;
pub(crate) use repair::{BatchSource, Loss, RepairJob, RepairedSegment};
pub use repair::{RepairError, Supplied, Wanted};
use ringlog_log::rope;
pub(crate) use rope::Rope;
pub use rope::{Batches, batches_within};
pub use salvage::Salvaged;
pub(crate) use scanner::open_if_present;
pub(crate) use scrub::SegmentCheck;
pub(crate) use search::Searches;
pub(crate) use sort::SortJob;
pub(crate) use sweeps::Sweeps;
pub use timestamp::{TimestampAndOffset, TimestampPlan, search_batch};
pub(crate) use transfer::{CopyError, Departure, LogCopy, Snapshot};
pub(crate) use truncate::TruncationJob;

use crate::StorageError;
use crate::journal::{Holds, Journal};
use crate::status::{LogState, LogStatus, Work};
use append::LogWriter;
use checkpoint::Checkpointed;
use ringlog_base::{Offset, TopicPartition};
use ringlog_log::compact::CompactionPolicy;
use ringlog_log::epochs::EpochCache;
use ringlog_log::history::Aging;
use ringlog_log::journal::{Address, Generation};
use ringlog_log::layout::Span;
use ringlog_log::plan::TopicLogs;
use ringlog_log::segment::SegmentHeader;
use segment::Segment;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

/// A segment closes its files after it wasn't used for this many calls of `PartitionLog::tick`.
const IDLE_TICKS_MAX: u32 = 30;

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
    /// Whether the log hands its records over to an object store. The retention above is then the local one.
    pub is_tiered: bool,
    /// `Some` while the log is a mirror's copy.
    pub copy: Option<Aging>,
}

impl LogConf {
    /// What the planner of lanes knows about a topic with these settings.
    pub(crate) fn applied_to(&self, topic: TopicLogs) -> TopicLogs {
        let compacted_segment = self.compaction.map(|_| (self.segment_bytes, self.segment_ms));
        TopicLogs {
            retention_ms: self.retention_ms,
            retention_bytes: self.retention_bytes,
            compacted_segment,
            ..topic
        }
    }
}

/// The log of one partition, on the shard that owns it.
pub(crate) struct PartitionLog {
    journal: Rc<Journal>,
    dir: PathBuf,
    key: TopicPartition,
    conf: LogConf,
    /// The segments, oldest first. The last segment is the active segment, so the list is never empty.
    segments: VecDeque<Segment>,
    log_start: Offset,
    /// The leader epoch of each batch. A batch's CRC doesn't cover its epoch, so reads compare the two.
    epochs: Rc<RefCell<EpochCache>>,
    /// Offsets that no replica had when they were found damaged.
    lost: Vec<Range<Offset>>,
    /// Everything below this offset is durable, in the files or in the journal.
    durable: Offset,
    /// The first offset that compaction hasn't cleaned.
    first_dirty: Offset,
    /// The leader epoch in the latest note of a cut (`LogStorage::note_cut`).
    cut_epoch: Option<ringlog_base::LeaderEpoch>,
    /// When the log last got a batch, or else when it was opened, by the wall clock.
    appended_ms: i64,
    /// The generation of the pieces that the log appends.
    generation: Generation,
    writer: LogWriter,
    holds: Holds,
    /// Whether the log accepts appends, and which operations on its files are in progress.
    status: LogStatus,
    checkpointed: Checkpointed,
    /// Files that are removed after the next checkpoint.
    obsolete_files: Vec<PathBuf>,
    /// `Some` in the last step of a move to another directory.
    departure: Option<Box<Departure>>,
}

impl PartitionLog {
    pub(crate) fn conf(&self) -> &LogConf {
        &self.conf
    }

    pub(crate) fn durable(&self) -> Offset {
        self.durable
    }

    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    pub(crate) fn holds(&self) -> &Holds {
        &self.holds
    }

    pub(crate) fn checkpointed(&self) -> Checkpointed {
        self.checkpointed
    }

    pub(crate) fn status(&self) -> &LogStatus {
        &self.status
    }

    pub(crate) fn state(&self) -> LogState {
        self.status.state()
    }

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

    /// Calls a function with each span, and with whether the span can be sorted without waiting for a repair.
    pub(crate) fn for_each_span(&self, mut visit: impl FnMut(&Span, bool)) {
        for segment in &self.segments {
            let is_sortable = segment.damaged_at.is_none() && !self.status.has(Work::Repair);
            segment.layout().spans().iter().for_each(|span| visit(span, is_sortable));
        }
    }

    /// Frees the memory and the descriptors that only served readers of the cache, or readers that have gone. Call this
    /// once a second, unless the log is at rest. `is_cached` tells whether an address of the journal is in memory.
    pub(crate) fn tick(&self, is_cached: &impl Fn(Address) -> bool) {
        let is_in_use =
            [Work::Sort, Work::Compaction, Work::Repair].into_iter().any(|work| self.status.has(work));
        for (index, segment) in self.segments.iter().enumerate() {
            let may_grow = index + 1 == self.segments.len() || !segment.is_durable();
            segment.layout_mut().forget(may_grow, is_cached);
            segment.cached_ranges.forget_old(&self.journal.cache);
            if !is_in_use {
                segment.files.tick(IDLE_TICKS_MAX);
            }
        }
    }

    /// The memory that the indexes of the segments take.
    pub(crate) fn index_bytes(&self) -> usize {
        self.segments.iter().map(|segment| segment.layout().memory_bytes()).sum()
    }

    /// Takes segments out of the log and out of the cache. Returns the paths of their files.
    fn remove_segments(&mut self, indexes: Range<usize>) -> Vec<PathBuf> {
        let remove = |segment: Segment| {
            segment.cached_ranges.evict(&self.journal.cache);
            self.holds.release(&self.journal, segment.layout().spans().iter().cloned());
            segment.paths()
        };
        self.segments.drain(indexes).flat_map(remove).collect()
    }

    /// Begins a new active segment.
    fn push_segment(&mut self, base: Offset, created_ms: i64) -> &mut Segment {
        self.segments.push_back(Segment::new(&self.dir, &SegmentHeader::plain(self.key, base, created_ms)));
        self.active()
    }

    fn active(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("a log has an active segment")
    }
}
