//! Handles a lack of disk space or file descriptors.
//!
//! No durable record is at risk, and the lack may be temporary. If the journal can't take an entry, the logs whose
//! appends wait for it are stalled. The appends stay in memory, and are written when there is space again. A log then
//! takes new appends at once if the owner needs it urgently, and otherwise when the disk has ample room
//! (`docs/internals/design/disks.md`).
//!
//! Reads go on, and so does everything that frees space. The metadata log and the checkpoints that DeleteRecords and
//! retention need get space from a reserve file (`reserve`). No batches are written meanwhile, because they would take
//! that space.

use super::dir::Dir;
use super::disk::DiskState;
use super::open_logs::OpenLogs;
use super::orders::Sorting;
use super::owner::{Demand, StorageEvent};
use crate::files::StorageError;
use crate::journal::Journal;
use crate::log::LogState;
use ringlog_base::notify::Notify;
use ringlog_base::{SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::plan::ROOM_BYTES_MIN;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// A stalled log that isn't urgent resumes when the disk has ample room, and not before this time has passed.
const RETURN_PAUSE: Duration = Duration::from_secs(2);

/// Whether one of several disks has stopped to end commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Hang {
    #[default]
    None,
    /// Appends are rejected, but the replicas stay in sync.
    Brief,
    Lasting,
}

/// What a shard knows about a lack of space or file descriptors.
pub(crate) struct Shortage {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    disk: Rc<DiskState>,
    sorting: Rc<Sorting>,
    /// Why the journal can't take its next entry.
    journal_error: RefCell<Option<StorageError>>,

    /// A write has run out of space, and the disk hasn't had room since.
    is_disk_full: Cell<bool>,
    hang: Cell<Hang>,
    /// Logs that are stalled or couldn't be opened, and since when.
    blocked: RefCell<SortedMap<TopicPartition, Duration>>,
    became_acute: Notify,
}

impl Shortage {
    pub(crate) fn new(
        dir: &Rc<Dir>,
        journal: &Rc<Journal>,
        logs: &Rc<OpenLogs>,
        disk: &Rc<DiskState>,
        sorting: &Rc<Sorting>,
    ) -> Rc<Self> {
        Rc::new(Shortage {
            dir: dir.clone(),
            journal: journal.clone(),
            logs: logs.clone(),
            disk: disk.clone(),
            sorting: sorting.clone(),
            journal_error: RefCell::default(),
            is_disk_full: Cell::default(),
            hang: Cell::default(),
            blocked: RefCell::default(),
            became_acute: Notify::default(),
        })
    }

    /// Notes why the journal can't get a file or write an entry, or with `None` that it can again.
    pub(crate) fn note_journal_error(&self, error: Option<&StorageError>) {
        if let Some(error) = error {
            self.note_error(error);
            self.journal.backlog.set_lacks_room(true);
        }
        if self.journal_error.replace(error.cloned()).is_some() && error.is_none() && !self.has_hang() {
            self.journal.backlog.resume();
        }
    }

    pub(crate) fn has_hang(&self) -> bool {
        self.hang.get() != Hang::None
    }

    /// Returns the state before.
    pub(crate) fn set_hang(&self, hang: Hang) -> Hang {
        let before = self.hang.replace(hang);
        if before != Hang::None && hang == Hang::None && self.journal_error.borrow().is_none() {
            self.journal.backlog.resume();
        }
        before
    }

    pub(crate) fn journal_error(&self) -> Option<StorageError> {
        self.journal_error.borrow().clone()
    }

    pub(crate) fn note_error(&self, error: &StorageError) {
        if matches!(error, StorageError::Io(IoError::NoSpace(_))) {
            self.is_disk_full.set(true);
            self.became_acute.notify();
        }
    }

    pub(crate) fn is_acute(&self) -> bool {
        self.is_disk_full.get() || !self.blocked.borrow().is_empty()
    }

    /// Notes that a log can't append, or can't be opened.
    pub(crate) fn block(&self, key: TopicPartition, now: Duration) {
        self.blocked.borrow_mut().insert(key, now);
        self.became_acute.notify();
    }

    /// Forgets the blocked logs of a deleted topic, and returns them. Those that couldn't be opened have files too.
    pub(crate) fn take_of_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        self.blocked.borrow_mut().extract_if(.., |key, _| key.topic == id).map(|(key, _)| key).collect()
    }

    /// If the journal lacks room or its disk hangs, marks the logs whose appends wait in a stream as stalled.
    pub(crate) fn stall_appends(&self, stream: usize) {
        let hung = || self.has_hang().then(|| self.dir.hung());
        let Some(cause) = self.journal_error().or_else(hung) else { return };
        self.journal.backlog.stall();
        let waiting: SortedSet<_> = self.journal.streams.all()[stream].tail().partitions().collect();
        self.stall_logs(waiting.into_iter().collect(), &cause);
    }

    pub(crate) fn stall_logs(&self, waiting: Vec<TopicPartition>, cause: &StorageError) {
        let (mut logs, mut newly) = (Vec::new(), Vec::new());
        for key in waiting {
            let Some(status) = self.logs.with(key, |log| log.status().clone()) else { continue };
            logs.push(key);
            if status.state() == LogState::Online {
                status.set_state(LogState::Stalled);
                self.block(key, self.dir.world.mono());
                newly.push(key);
            }
        }
        self.dir.signals.flushed.notify();
        self.dir.report(StorageEvent::Stalled {
            logs: &logs,
            newly: &newly,
            cause: (!newly.is_empty()).then_some(cause),
        });
    }

    /// Tells the logs whether the journal's next file may find no space.
    pub(crate) fn update_journal_room(&self) {
        let needed = self.journal.limits().reserved_bytes(1).cast_signed();
        let is_tight = (0..needed).contains(&self.disk.usable_bytes());
        self.journal.backlog.set_lacks_room(is_tight || self.journal_error.borrow().is_some());
    }

    /// Sets the bytes that may be appended before the next plan. Producers get an error instead of waiting if the disk is
    /// full already, or sorting gets nowhere.
    pub(crate) fn limit_appends(&self, bytes: Option<u64>) {
        let backlog = &self.journal.backlog;
        if backlog.waits_for_space()
            && let Some(suppressed) = self.dir.may_log("held appends")
        {
            let free_bytes = self.disk.usable_bytes();
            tracing::warn!(
                free_bytes,
                suppressed,
                "the disk is almost full: producers wait while dead bytes are freed"
            );
        }
        backlog.limit_bytes(if self.saves_space() || self.sorting.is_stuck() { None } else { bytes });
    }

    /// Whether the disk is full, so that writes are suspended. A broker that is stopping writes anyway.
    pub(crate) fn saves_space(&self) -> bool {
        self.is_disk_full.get() && !self.dir.life.is_stopping()
    }

    fn forget_unblocked(&self) {
        self.blocked.borrow_mut().retain(|key, _| match self.logs.get(*key) {
            Some(log) => log.state() == LogState::Stalled,
            None => self.dir.demand(*key) != Demand::None,
        });
    }

    fn retry_blocked(&self) {
        let has_ample_room = self.disk.usable_bytes() >= self.disk.ample_bytes();
        let (now, mut reopened, mut resumed) = (self.dir.world.mono(), Vec::new(), Vec::new());
        for (&key, since) in self.blocked.borrow_mut().iter_mut() {
            let is_needed = self.dir.demand(key) == Demand::Urgent;
            let has_paused = now >= *since + RETURN_PAUSE;
            match self.logs.get(key) {
                None if has_paused && (is_needed || has_ample_room) && !self.dir.life.is_stopping() => {
                    *since = now;
                    reopened.push(key);
                }
                Some(log)
                    if log.is_durable()
                        && !log.is_departing()
                        && (is_needed || (has_paused && has_ample_room)) =>
                {
                    log.status().set_state(LogState::Online);
                    resumed.push(key);
                }
                _ => {}
            }
        }
        self.forget_unblocked();
        if !resumed.is_empty() {
            self.dir.report(StorageEvent::Resumed(&resumed));
        }
        reopened.into_iter().for_each(|key| self.dir.report(StorageEvent::MayOpen(key)));
    }

    /// Records that sorting has run out of space or file descriptors, and makes room if sorting frees more.
    pub(crate) async fn note_sorting_shortage(&self, key: TopicPartition, error: &StorageError) {
        if let Some(suppressed) = self.dir.may_log("sorting") {
            let what = "out of space or file descriptors: acknowledged batches stay in the journal for now";
            tracing::error!(partition = %self.dir.name_of(key), %error, suppressed, "{what}");
        }
        self.note_error(error);
        if matches!(error, StorageError::Io(IoError::NoSpace(_))) && self.sorting.is_short() {
            self.dir.reserve.shorten().await;
        }
    }

    /// Forgets that a log has waited for room, because it has moved to another disk.
    pub(crate) fn unblock(&self, key: TopicPartition) {
        self.blocked.borrow_mut().remove(&key);
    }

    pub(crate) fn lacks_room(&self) -> bool {
        self.is_disk_full.get() || self.is_acute() && !self.has_hang()
    }

    pub(crate) fn blocked_logs(&self) -> SortedMap<TopicPartition, Duration> {
        if self.hang.get() == Hang::Brief { SortedMap::new() } else { self.blocked.borrow().clone() }
    }

    pub(crate) async fn until_acute(&self) {
        self.became_acute.until(|| self.is_acute()).await;
    }

    /// Resumes the stalled logs and retries the unopened logs for which the last measurement has shown enough space.
    pub(crate) fn review(&self) {
        // One step of shrinking the reserve file frees less, so that step alone doesn't end the state.
        if self.disk.usable_bytes() >= ROOM_BYTES_MIN.cast_signed() {
            self.is_disk_full.set(false);
        }
        self.dir.signals.plan_due.notify();
        self.forget_unblocked();
        if !self.saves_space() && !self.has_hang() {
            self.retry_blocked();
        }
    }
}
