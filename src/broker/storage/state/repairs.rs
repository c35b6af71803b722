//! The damaged logs of a directory, and when each is repaired.

use super::dir::Dir;
use super::open_logs::OpenLogs;
use super::waits::Waits;
use crate::files::StorageError;
use crate::log::{LogStatus, RepairJob, Work};
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicId, TopicPartition};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The damaged logs of a shard.
pub(crate) struct Repairs {
    dir: Rc<Dir>,
    logs: Rc<OpenLogs>,
    /// For each log, the time of its next repair attempt and the number of failed attempts.
    due: RefCell<SortedMap<TopicPartition, (Duration, u32)>>,
    unopened: RefCell<SortedMap<TopicPartition, Unopened>>,
    /// The logs that may be damaged or have lost records, so that `damaged_logs` needn't scan all logs.
    watched: RefCell<SortedSet<TopicPartition>>,
    pub(crate) scheduled: Notify,
}

/// A damaged log that recovery couldn't open.
struct Unopened {
    /// The segment to repair first. `None` if the next attempt to open the log may succeed.
    segment: Option<Box<RepairJob>>,
    status: LogStatus,
}

impl Repairs {
    pub(crate) fn new(dir: &Rc<Dir>, logs: &Rc<OpenLogs>) -> Rc<Self> {
        Rc::new(Repairs {
            dir: dir.clone(),
            logs: logs.clone(),
            due: RefCell::default(),
            unopened: RefCell::default(),
            watched: RefCell::default(),
            scheduled: Notify::default(),
        })
    }

    pub(crate) fn schedule(&self, key: TopicPartition) {
        self.due.borrow_mut().entry(key).or_default();
        self.watch(key);
        self.scheduled.notify();
    }

    pub(crate) fn watch(&self, key: TopicPartition) {
        self.watched.borrow_mut().insert(key);
    }

    pub(crate) fn is_scheduled(&self, key: TopicPartition) -> bool {
        self.due.borrow().contains_key(&key)
    }

    pub(crate) fn scheduled_logs(&self) -> Vec<TopicPartition> {
        self.due.borrow().keys().copied().collect()
    }

    pub(crate) fn add_unopened(
        &self,
        key: TopicPartition,
        segment: Option<Box<RepairJob>>,
        status: LogStatus,
    ) {
        assert!(segment.is_none() || self.is_scheduled(key), "a log waits only for a repair that is due");
        self.unopened.borrow_mut().insert(key, Unopened { segment, status });
    }

    pub(crate) fn remove_unopened(&self, key: TopicPartition) -> Option<LogStatus> {
        self.unopened.borrow_mut().remove(&key).map(|it| it.status)
    }

    /// Drops the job of a log that isn't open.
    pub(crate) fn cancel(&self, key: TopicPartition) {
        self.unopened.borrow_mut().entry(key).and_modify(|log| log.segment = None);
    }

    /// Whether a segment has to be repaired before a log is opened again. `None` unless damage has kept the log closed.
    pub(crate) fn has_job(&self, key: TopicPartition) -> Option<bool> {
        self.unopened.borrow().get(&key).map(|it| it.segment.is_some())
    }

    pub(crate) fn unopened_of(&self, topic: TopicId) -> Vec<TopicPartition> {
        self.unopened.borrow().keys().copied().filter(|key| key.topic == topic).collect()
    }

    pub(crate) fn unopened_statuses(&self) -> Vec<LogStatus> {
        self.unopened.borrow().values().map(|it| it.status.clone()).collect()
    }

    /// Schedules the repair of the segment in which a read has found damage.
    pub(crate) fn note_damage(&self, key: TopicPartition, error: &StorageError) {
        if self.logs.get_mut(key).is_some_and(|mut log| log.segments_mut().note_damage(error)) {
            self.begin(key, error);
        }
    }

    /// Has the directory of an open log created again, after a file operation has found it missing.
    pub(crate) fn note_missing_dir(&self, key: TopicPartition, error: &StorageError) {
        if self.logs.get(key).is_some() && !self.is_pending(key) {
            self.begin(key, error);
        }
    }

    /// Reports new damage, and makes the repair of its log due.
    pub(crate) fn begin(&self, key: TopicPartition, error: &StorageError) {
        let name = self.dir.name_of(key);
        tracing::error!(partition = %name, %error, "a log is damaged; repairing it");
        self.dir.metrics.count_damage();
        self.schedule(key);
    }

    /// Whether a log waits for a repair, or is being repaired.
    pub(crate) fn is_pending(&self, key: TopicPartition) -> bool {
        self.is_scheduled(key) || self.logs.get(key).is_some_and(|log| log.status().has(Work::Repair))
    }

    pub(crate) fn damaged_logs(&self, waits: &Waits) -> SortedMap<TopicPartition, DamagedLog> {
        let unopened = self.unopened.borrow();
        let mut all: SortedMap<_, _> = unopened
            .keys()
            .filter(|key| !waits.has_log(**key))
            .map(|key| (*key, DamagedLog { is_damaged: true, lost: Vec::new() }))
            .collect();
        self.watched.borrow_mut().retain(|key| {
            let Some(log) = self.logs.get(*key) else { return self.is_scheduled(*key) };
            let log = DamagedLog { is_damaged: self.is_pending(*key), lost: log.lost().ranges().to_vec() };
            let is_affected = log != DamagedLog::default();
            if is_affected {
                all.insert(*key, log);
            }
            is_affected
        });
        all
    }

    /// The repair that is due first: its time, its log, and the number of failed attempts.
    pub(crate) fn next_due(&self) -> Option<(Duration, TopicPartition, u32)> {
        self.due.borrow().iter().map(|(key, (at, failed))| (*at, *key, *failed)).min()
    }

    pub(crate) fn begin_attempt(&self, key: TopicPartition) {
        self.due.borrow_mut().remove(&key);
    }

    pub(crate) fn retry(&self, key: TopicPartition, at: Duration, failed: u32) {
        self.due.borrow_mut().insert(key, (at, failed));
        self.watch(key);
    }

    pub(crate) fn is_unopened(&self, key: TopicPartition) -> bool {
        self.unopened.borrow().contains_key(&key)
    }

    /// The repair that keeps a log closed.
    pub(crate) fn job_of(&self, key: TopicPartition) -> Option<(Box<RepairJob>, LogStatus)> {
        self.unopened.borrow().get(&key).and_then(|it| Some((it.segment.clone()?, it.status.clone())))
    }
}

/// What is wrong with a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamagedLog {
    /// The log waits for a repair, or can't be opened. A wait for missing files doesn't count (`missing_files`).
    pub is_damaged: bool,
    /// The offsets that no copy had when they were found damaged.
    pub lost: Vec<Range<Offset>>,
}
