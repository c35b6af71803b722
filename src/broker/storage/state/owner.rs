//! The interface between the storage engine and the owner of its logs: events and callbacks.

use crate::files::StorageError;
use crate::log::{LogContents, LogStatus, RepairError, Supplied, Wanted};
use ringlog_base::{Offset, SortedMap, TopicPartition};
use ringlog_io::LocalBoxFuture;
use ringlog_metrics::{FlushTimes, LogLimiter};
use std::cell::{OnceCell, Ref, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// Something has happened to logs, or to their disk.
#[derive(Clone, Copy, Debug)]
pub enum StorageEvent<'a> {
    /// The batches below these offsets are being written.
    Sealed(&'a [(TopicPartition, Offset)]),
    /// The batches below these offsets survive a power failure.
    Durable { ends: &'a [(TopicPartition, Offset)], times: FlushTimes },
    /// Appends to `logs` couldn't be written for lack of space or file descriptors. They become durable later. The logs
    /// in `newly` weren't stalled before.
    Stalled { logs: &'a [TopicPartition], newly: &'a [TopicPartition], cause: Option<&'a StorageError> },
    /// Stalled logs take appends again.
    Resumed(&'a [TopicPartition]),
    /// Retention has moved the log start offset.
    StartMoved { log: TopicPartition, start: Offset },
    /// Compaction has removed the records of transactions that were aborted below this offset.
    Compacted { log: TopicPartition, upto: Offset },
    /// A truncation has ended. `done` is what it has made durable: `None` if the log is offline or closed.
    Truncated { log: TopicPartition, done: Option<Truncation> },
    /// A log is offline, because it couldn't be truncated, or a disk failed at the end of its move.
    Failed { log: TopicPartition, error: &'a StorageError },
    /// A write or a flush has failed. All logs of the directory are offline.
    DirFailed,
    /// A repair is tried again later. It has failed `earlier` times before.
    RepairFailed { log: TopicPartition, error: &'a RepairError, earlier: u32 },
    /// A log that couldn't be opened can be tried again, because it was repaired or there is space now.
    MayOpen(TopicPartition),
    /// Records have waited for this long, and no commit has ended meanwhile. Zero when the disk works again.
    DiskWaits(Duration),
    /// A log has moved to another directory, where it has this status. It takes appends, even if it was stalled.
    Moved { log: TopicPartition, status: &'a LogStatus },
}

/// The part of a log to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truncation {
    /// Everything from this offset on. Batches are removed whole, so the log may end at a lower offset.
    To(Offset),
    /// The whole log. A new, empty log starts at this offset.
    Restart(Offset),
}

/// How urgently a log that ran out of space is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// As soon as there is any space.
    Urgent,
    /// When there is ample space.
    Deferrable,
    /// The log needn't be opened any more.
    None,
}

/// The user of an engine.
pub trait LogOwner {
    /// Handles an event before any other task runs. The engine's synchronous methods never call this, so their callers
    /// may hold `RefCell` borrows. The owner may use the engine while it handles an event.
    fn handle(self: Rc<Self>, event: StorageEvent<'_>);

    /// The state of an open log. The owner must not use the engine in this and the following methods.
    fn contents(&self, log: TopicPartition) -> Option<Ref<'_, dyn LogContents>>;

    fn demand(&self, log: TopicPartition) -> Demand;

    /// The name by which operators know a log.
    fn name_of(&self, log: TopicPartition) -> String;
}

/// The engine's ways to report: to the owner of the logs, and to the operator at a limited rate.
#[derive(Default)]
pub(crate) struct Reporter {
    owner: OnceCell<Weak<dyn LogOwner>>,
    logged: RefCell<SortedMap<&'static str, LogLimiter>>,
}

impl Reporter {
    pub(crate) fn connect(&self, owner: Weak<dyn LogOwner>) {
        assert!(self.owner.set(owner).is_ok(), "an engine starts once");
    }

    /// The owner of the logs. `None` once the shard is being dropped.
    pub(crate) fn owner(&self) -> Option<Rc<dyn LogOwner>> {
        self.owner.get()?.upgrade()
    }

    pub(crate) fn may_log(&self, kind: &'static str, now: Duration) -> Option<u64> {
        self.logged.borrow_mut().entry(kind).or_default().admit(now)
    }
}

/// A request for the batches that a repair needs.
pub type Fetching<'a> = LocalBoxFuture<'a, Result<Supplied, RepairError>>;

/// Other copies of the logs, from which damaged batches are restored.
pub trait RepairSource {
    fn fetch<'a>(&'a self, log: TopicPartition, wanted: &'a Wanted<'a>) -> Fetching<'a>;

    /// Whether another copy is known to have all acknowledged records.
    fn has_whole_log(&self, log: TopicPartition) -> bool;
}
