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

use super::LogStorage;
use super::owner::{Demand, StorageEvent};
use super::shared::Engine;
use crate::journal::Unwritten;
use crate::status::LogState;
use crate::{RETRY_PAUSE, StorageError};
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
pub(super) enum Hang {
    #[default]
    None,
    /// Appends are rejected, but the replicas stay in sync.
    Brief,
    Lasting,
}

/// What a shard knows about a lack of space or file descriptors.
#[derive(Default)]
pub(super) struct Shortage {
    /// Why the journal can't take its next entry.
    journal_error: RefCell<Option<StorageError>>,
    unwritten: Rc<Unwritten>,
    /// A write has run out of space, and the disk hasn't had room since.
    is_disk_full: Cell<bool>,
    hang: Cell<Hang>,
    /// Logs that are stalled or couldn't be opened, and since when.
    blocked: RefCell<SortedMap<TopicPartition, Duration>>,
    became_acute: Notify,
}

impl Shortage {
    pub(super) fn new(unwritten: Rc<Unwritten>) -> Self {
        Shortage { unwritten, ..Shortage::default() }
    }

    /// Notes why the journal can't get a file or write an entry, or with `None` that it can again.
    pub(super) fn note_journal_error(&self, error: Option<&StorageError>) {
        if let Some(error) = error {
            self.note_error(error);
            self.unwritten.set_lacks_room(true);
        }
        if self.journal_error.replace(error.cloned()).is_some() && error.is_none() && !self.has_hang() {
            self.unwritten.resume();
        }
    }

    pub(super) fn has_hang(&self) -> bool {
        self.hang.get() != Hang::None
    }

    /// Returns the state before.
    pub(super) fn set_hang(&self, hang: Hang) -> Hang {
        let before = self.hang.replace(hang);
        if before != Hang::None && hang == Hang::None && self.journal_error.borrow().is_none() {
            self.unwritten.resume();
        }
        before
    }

    pub(super) fn journal_error(&self) -> Option<StorageError> {
        self.journal_error.borrow().clone()
    }

    pub(super) fn note_error(&self, error: &StorageError) {
        if matches!(error, StorageError::Io(IoError::NoSpace(_))) {
            self.is_disk_full.set(true);
            self.became_acute.notify();
        }
    }

    pub(super) fn is_acute(&self) -> bool {
        self.is_disk_full.get() || !self.blocked.borrow().is_empty()
    }

    /// Notes that a log can't append, or can't be opened.
    pub(super) fn block(&self, key: TopicPartition, now: Duration) {
        self.blocked.borrow_mut().insert(key, now);
        self.became_acute.notify();
    }

    /// Forgets the blocked logs of a deleted topic, and returns them. Those that couldn't be opened have files too.
    pub(super) fn take_of_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        self.blocked.borrow_mut().extract_if(.., |key, _| key.topic == id).map(|(key, _)| key).collect()
    }
}

impl Engine {
    /// If the journal lacks room or its disk hangs, marks the logs whose appends wait in a lane as stalled.
    pub(super) fn stall_appends(&self, lane: usize) {
        let hung = || self.shortage.has_hang().then(|| self.hung());
        let Some(cause) = self.shortage.journal_error().or_else(hung) else { return };
        self.journal.unwritten.stall();
        let waiting: SortedSet<_> = self.journal.lanes.all()[lane].tail().partitions().collect();
        self.stall_logs(waiting.into_iter().collect(), &cause);
    }

    pub(super) fn stall_logs(&self, waiting: Vec<TopicPartition>, cause: &StorageError) {
        let (mut logs, mut newly) = (Vec::new(), Vec::new());
        for key in waiting {
            let Some(status) = self.logs.with(key, |log| log.status().clone()) else { continue };
            logs.push(key);
            if status.state() == LogState::Online {
                status.set_state(LogState::Stalled);
                self.shortage.block(key, self.world.mono());
                newly.push(key);
            }
        }
        self.signals.flushed.notify();
        self.report(StorageEvent::Stalled {
            logs: &logs,
            newly: &newly,
            cause: Some(cause).filter(|_| !newly.is_empty()),
        });
    }

    /// Tells the logs whether the journal's next file may find no space.
    pub(super) fn update_journal_room(&self) {
        let needed = self.journal.limits().reserved_bytes(1).cast_signed();
        let is_tight = (0..needed).contains(&self.disk.usable_bytes());
        self.journal.unwritten.set_lacks_room(is_tight || self.shortage.journal_error.borrow().is_some());
    }

    /// The free space that counts as ample.
    fn ample_bytes(&self) -> i64 {
        ringlog_log::plan::ample_bytes(self.disk.total_bytes().max(0).cast_unsigned()).cast_signed()
    }

    /// Whether the disk lacks ample room.
    pub(super) fn is_disk_nearly_full(&self) -> bool {
        (0..self.ample_bytes()).contains(&self.disk.usable_bytes())
    }

    /// Sets the bytes that may be appended before the next plan. Producers get an error instead of waiting if the disk is
    /// full already, or sorting gets nowhere.
    pub(super) fn limit_appends(&self, bytes: Option<u64>) {
        let unwritten = &self.journal.unwritten;
        if unwritten.waits_for_space()
            && let Some(suppressed) = self.may_log("held appends")
        {
            let free_bytes = self.disk.usable_bytes();
            tracing::warn!(
                free_bytes,
                suppressed,
                "the disk is almost full: producers wait while dead bytes are freed"
            );
        }
        unwritten.limit_bytes(bytes.filter(|_| !self.saves_space() && !self.sorting.is_stuck()));
    }

    /// Whether the disk is full, so that writes are suspended. A broker that is stopping writes anyway.
    pub(super) fn saves_space(&self) -> bool {
        self.shortage.is_disk_full.get() && !self.life.is_stopping()
    }

    /// Resumes stalled logs and retries unopened logs when space is available again, until the shard ends.
    pub(super) async fn shortage_task(self: Rc<Self>) {
        loop {
            self.shortage.became_acute.until(|| self.shortage.is_acute()).await;
            self.world.sleep(RETRY_PAUSE).await;
            if !self.shortage.is_acute() {
                continue;
            }
            self.update_disk_space().await;
            // One step of shrinking the reserve file frees less, so that step alone doesn't end the state.
            if self.disk.usable_bytes() >= ROOM_BYTES_MIN.cast_signed() {
                self.shortage.is_disk_full.set(false);
            }
            self.signals.plan_due.notify();
            self.forget_unblocked();
            if !self.saves_space() && !self.shortage.has_hang() {
                self.retry_blocked();
            }
        }
    }

    pub(super) async fn update_disk_space(&self) {
        match self.files().space().await {
            Ok((total, usable)) => {
                let [total_bytes, usable_bytes] =
                    [total, usable].map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
                self.disk.note_space(total_bytes, usable_bytes);
                self.log_dir().set_space(total_bytes, usable_bytes);
            }
            // This call is all that an idle directory gets, and shows that it is gone.
            Err(error @ IoError::Failed { .. }) if self.dirs.are_several() => {
                self.fail_log_dir(&error.into())
            }
            Err(error) => tracing::debug!(%error, "the log directory's space is unknown"),
        }
    }

    fn demand(&self, key: TopicPartition) -> Demand {
        self.reporter.owner().map_or(Demand::None, |owner| owner.demand(key))
    }

    fn forget_unblocked(&self) {
        self.shortage.blocked.borrow_mut().retain(|key, _| match self.logs.get(*key) {
            Some(log) => log.state() == LogState::Stalled,
            None => self.demand(*key) != Demand::None,
        });
    }

    fn retry_blocked(&self) {
        let has_ample_room = self.disk.usable_bytes() >= self.ample_bytes();
        let (now, mut reopened, mut resumed) = (self.world.mono(), Vec::new(), Vec::new());
        for (&key, since) in self.shortage.blocked.borrow_mut().iter_mut() {
            let is_needed = self.demand(key) == Demand::Urgent;
            let has_paused = now >= *since + RETURN_PAUSE;
            match self.logs.get(key) {
                None if has_paused && (is_needed || has_ample_room) && !self.life.is_stopping() => {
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
            self.report(StorageEvent::Resumed(&resumed));
        }
        reopened.into_iter().for_each(|key| self.report(StorageEvent::MayOpen(key)));
    }
}

impl LogStorage {
    /// Forgets that a log has waited for room, because it has moved to another disk.
    pub(crate) fn unblock(&self, key: TopicPartition) {
        self.engine.shortage.blocked.borrow_mut().remove(&key);
    }

    /// Whether the disk is full, or some logs wait for space or file descriptors.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        let shortage = &self.engine.shortage;
        shortage.is_disk_full.get() || shortage.is_acute() && !shortage.has_hang()
    }

    /// The logs that are stalled or couldn't be opened for lack of room, and since when, by the monotonic clock.
    #[must_use]
    pub fn blocked_logs(&self) -> SortedMap<TopicPartition, Duration> {
        let shortage = &self.engine.shortage;
        if shortage.hang.get() == Hang::Brief { SortedMap::new() } else { shortage.blocked.borrow().clone() }
    }
}
