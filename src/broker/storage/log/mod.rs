//! The log of a partition on disk: reads, appends, sorting, truncation, compaction and recovery. `ringlog-log` has
//! the file formats and decides what to do; this folder performs the file operations.
//!
//! `PartitionLog` is the state in memory, and does no I/O. `Appender`, `ReadPath` and `Expiry` borrow it for a moment. A job takes
//! what it needs from the log when it begins, runs without borrowing the log, and applies its result when it ends. A failed write
//! or fsync is final: the caller takes the directory out of service, because an fsync after an EIO succeeds although data is lost.
//!
//! | files | duty |
//! |---|---|
//! | `segments`, `segment`, `source`, `status`, `contents` | the segments, where their bytes are, who works on the log, and what its owner knows |
//! | `append` | rolls segments, and puts batches into the journal |
//! | `read`, `reader`, `read_aheads`, `timestamp`, `scanner` | reads by offset, by time, and from start to end |
//! | `checkpoint`, `sort`, `summary` | checkpoints, copies from the journal to the segment files, and what their planners need |
//! | `retention`, `compaction*`, `truncate` | remove the start, replaced records, and the end |
//! | `create`, `found`, `recover`, `detached` | logs that are new, are being opened, or aren't open |
//! | `scrub`, `repair`, `rewrite`, `reindex`, `markers`, `missing`, `loss`, `salvage` | find and repair damage |
//! | `transfer` | copies the log to another directory |

mod append;
mod checkpoint;
mod compaction;
mod compaction_reader;
mod compaction_writer;
mod contents;
mod create;
mod detached;
mod found;
mod loss;
mod markers;
mod missing;
mod read;
mod read_aheads;
mod reader;
mod recover;
mod reindex;
mod repair;
mod retention;
mod rewrite;
mod salvage;
mod scanner;
mod scrub;
mod segment;
mod segments;
mod sort;
mod source;
mod status;
mod summary;
mod timestamp;
mod transfer;
mod truncate;

pub(crate) use append::Appender;
pub(crate) use checkpoint::{CheckpointJob, write_checkpoints};
pub(crate) use compaction::{compaction_due_ms, plan_compaction, roll_due_ms};
pub(crate) use compaction_reader::{CompactionReader, CompactionSource};
pub(crate) use compaction_writer::{CompactedSegment, CompactionWriter, remove_unfinished};
pub use contents::LogContents;
pub(crate) use create::create_log_dirs;
pub(crate) use detached::DetachedLog;
pub(crate) use found::LogPlace;
pub(crate) use read::ReadPath;
pub use read::{ColdRead, ReadOutcome, ReadPlan, ReadRange, ReadSource};
pub(crate) use read_aheads::ReadAheads;
pub(crate) use recover::{NotRecovered, OpenLog, RecoveredLog};
pub(crate) use reindex::IndexJob;
pub(crate) use repair::{BatchSource, Loss, RepairJob, RepairedSegment};
pub use repair::{RepairError, Supplied, Wanted};
pub use salvage::Salvaged;
pub(crate) use salvage::salvage_open;
pub(crate) use scrub::{CheckpointCheck, NameCheck, SegmentCheck};
pub(crate) use sort::SortJob;
pub(crate) use status::Work;
pub use status::{Claim, LogState, LogStatus};
pub(crate) use summary::{add_scattered, is_at_rest, summarize};
pub(crate) use timestamp::TimestampPlan;
pub use timestamp::{TimestampAndOffset, search_batch};
pub(crate) use transfer::{CopyError, Departure, LogCopy, Snapshot};
pub(crate) use truncate::{TruncationJob, TruncationPlan};

use crate::journal::{Holds, Journal};
use append::AppendState;
use checkpoint::Checkpointed;
use loss::LostOffsets;
use ringlog_base::{Offset, TopicPartition};
use ringlog_log::compact::CompactionPolicy;
use ringlog_log::epochs::EpochCache;
use ringlog_log::history::Aging;
use ringlog_log::journal::{Address, Generation};
use ringlog_log::layout::{Extent, Layout};
use ringlog_log::plan::TopicLogs;
use ringlog_log::segment::SegmentHeader;
use segment::Segment;
use segments::Segments;
use std::cell::RefCell;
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
    /// What the planner of streams knows about a topic with these settings.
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
    read_aheads: Rc<ReadAheads>,
    dir: PathBuf,
    key: TopicPartition,
    conf: LogConf,
    segments: Segments,
    log_start: Offset,
    /// The leader epoch of each batch. A batch's CRC doesn't cover its epoch, so reads compare the two.
    epochs: Rc<RefCell<EpochCache>>,
    lost: LostOffsets,
    /// Everything below this offset is durable, in the files or in the journal.
    durable: Offset,
    /// The first offset that compaction hasn't cleaned.
    first_dirty: Offset,
    /// The leader epoch in the latest note of a cut (`LogWriter::note_cut`).
    cut_epoch: Option<ringlog_base::LeaderEpoch>,
    /// When the log last got a batch, or else when it was opened, by the wall clock.
    appended_ms: i64,
    /// The generation of the fragments that the log appends.
    generation: Generation,
    writer: AppendState,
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
    pub(crate) fn segments(&self) -> &Segments {
        &self.segments
    }

    pub(crate) fn segments_mut(&mut self) -> &mut Segments {
        &mut self.segments
    }

    pub(crate) fn lost(&self) -> &LostOffsets {
        &self.lost
    }

    pub(crate) fn lost_mut(&mut self) -> &mut LostOffsets {
        &mut self.lost
    }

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

    /// Calls a function with each extent, and with whether the extent can be sorted without waiting for a repair.
    pub(crate) fn for_each_extent(&self, mut visit: impl FnMut(&Extent, bool)) {
        for segment in self.segments.iter() {
            let is_sortable = segment.damaged_at.is_none() && !self.status.has(Work::Repair);
            segment.layout().extents().iter().for_each(|extent| visit(extent, is_sortable));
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

    /// Takes segments out of the log and out of the cache. Returns the paths of their files.
    fn remove_segments(&mut self, indexes: Range<usize>) -> Vec<PathBuf> {
        let remove = |segment: Segment| {
            segment.cached_ranges.evict(&self.journal.cache);
            self.holds.release(&self.journal, segment.layout().extents().iter().cloned());
            segment.paths()
        };
        self.segments.drain(indexes).flat_map(remove).collect()
    }

    /// Begins a new active segment.
    fn push_segment(&mut self, base: Offset, created_ms: i64) -> &mut Segment {
        self.segments.push_back(Segment::new(&self.dir, &SegmentHeader::plain(self.key, base, created_ms)));
        self.segments.active()
    }

    /// Begins a new segment if all records of the active segment are deleted, because only a closed segment is removed for that.
    pub(crate) fn close_deleted_segment(&mut self, now_ms: i64) {
        let active = self.segments.active();
        if !active.is_empty() && active.next <= self.log_start && !self.is_truncating() {
            self.close_active_segment(now_ms);
        }
    }

    /// Closes the active segment, and begins an empty one.
    pub(crate) fn close_active_segment(&mut self, now_ms: i64) {
        let next = self.segments.active().next;
        self.push_segment(next, now_ms);
    }

    /// Begins a new segment if the active segment is damaged, because only closed segments can be replaced.
    pub(crate) fn close_damaged_segment(&mut self, now_ms: i64) {
        if !self.is_truncating() && self.segments.active().damaged_at.is_some() {
            self.close_active_segment(now_ms);
        }
    }

    /// Whether the files of removed segments may still exist.
    pub(crate) fn may_have_obsolete_files(&self) -> bool {
        !self.obsolete_files.is_empty() || self.status.has(Work::Checkpoint)
    }

    /// Whether everything that was appended is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.segments.back().is_none_or(|active| active.next <= self.durable)
    }

    /// The segment that has this layout, unless segments are being truncated or replaced.
    pub(crate) fn segment_with(&self, layout: &Rc<RefCell<Layout>>) -> Option<&Segment> {
        let found = self.segments.iter().find(|segment| Rc::ptr_eq(segment.files.shared_layout(), layout));
        found.filter(|_| !self.is_truncating() && !self.status.has(Work::Replacement))
    }

    /// Whether the log has ever had a batch or a checkpoint.
    pub(crate) fn has_stored(&self) -> bool {
        self.durable > 0 || self.checkpointed.has_marker
    }

    pub(crate) fn is_departing(&self) -> bool {
        self.departure.is_some()
    }
}
