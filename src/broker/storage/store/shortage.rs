//! Handles a lack of disk space or file descriptors.
//!
//! No durable record is at risk, and the lack may be temporary. A log whose appends can't be written is stalled. Its
//! appends stay in memory, and are written when there is space again: at once if the owner needs the log urgently, and
//! otherwise when the disk has ample room (`docs/adr/0030-full-disks.md`).
//!
//! Reads go on, and so does everything that frees space. The metadata log and the checkpoints that DeleteRecords and
//! retention need get space from a reserve file (`reserve`). No batches are written meanwhile, because they would take
//! that space.

use super::LogStore;
use super::engine::Engine;
use super::owner::{Demand, StoreEvent};
use crate::log::FlushJob;
use crate::status::LogState;
use crate::{RETRY_PAUSE, StorageError};
use ringlog_base::{TopicId, TopicPartition};
use ringlog_io::{Files, IoError, World};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// A disk that was full counts as full until it has this much free space. The value exceeds one step of shrinking the
/// reserve file, so that step alone doesn't end the state.
const ROOM_BYTES_MIN: i64 = 4 << 20;

/// A stalled log that isn't urgent resumes when a twentieth of the disk is free, clamped to these limits, and not
/// before `RETURN_PAUSE` has passed. With less space it would soon stall again.
const RETURN_BYTES_MIN: i64 = 8 << 20;
const RETURN_BYTES_MAX: i64 = 4 << 30;
const RETURN_PAUSE: Duration = Duration::from_secs(2);

/// What a shard knows about a lack of space or file descriptors.
#[derive(Default)]
pub(super) struct Shortage {
    /// A write has run out of space, and the disk hasn't had room since.
    is_disk_full: Cell<bool>,
    /// Logs that are stalled or couldn't be opened, and since when.
    blocked: RefCell<BTreeMap<TopicPartition, Duration>>,
    /// Logs whose recovery failed for lack of space or file descriptors. The next attempt must not treat them as new
    /// logs.
    pub(super) unrecovered: RefCell<BTreeSet<TopicPartition>>,
}

impl Shortage {
    pub(super) fn note_error(&self, error: &StorageError) {
        if matches!(error, StorageError::Io(IoError::NoSpace(_))) {
            self.is_disk_full.set(true);
        }
    }

    fn is_acute(&self) -> bool {
        self.is_disk_full.get() || !self.blocked.borrow().is_empty()
    }

    /// Notes that a log can't append, or can't be opened.
    pub(super) fn block(&self, key: TopicPartition, now: Duration) {
        self.blocked.borrow_mut().insert(key, now);
    }

    /// Forgets the blocked logs of a deleted topic, and returns them. Those that couldn't be opened have files too.
    pub(super) fn take_of_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        self.unrecovered.borrow_mut().retain(|key| key.topic != id);
        self.blocked.borrow_mut().extract_if(.., |key, _| key.topic == id).map(|(key, _)| key).collect()
    }
}

impl<W: World> Engine<W> {
    /// Returns flush jobs that ran out of space to their logs, and marks these logs as stalled.
    pub(super) fn requeue_flush(&self, jobs: Vec<(TopicPartition, FlushJob<W::Files>)>) {
        let logs: Vec<_> = jobs.iter().map(|(key, _)| *key).collect();
        let (mut newly, mut cause) = (Vec::new(), None);
        {
            let table = &mut *self.table.borrow_mut();
            for (key, job) in jobs {
                table.dirty.small.remove(&key);
                let Some(stored) = table.logs.get_mut(&key) else {
                    self.cache.remove_unwritten(job.bytes());
                    continue;
                };
                let shortage = job.shortage().cloned();
                shortage.iter().for_each(|error| self.shortage.note_error(error));
                table.write_behind.track(key, &mut stored.log, |log| log.requeue(job));
                if stored.state() == LogState::Online {
                    stored.log.status.set_state(LogState::Stalled);
                    self.shortage.block(key, self.world.mono());
                    newly.push(key);
                    cause = cause.or(shortage);
                }
                table.stalled.insert(key);
            }
        }
        self.signals.flushed.notify();
        self.report(StoreEvent::Stalled { logs: &logs, newly: &newly, cause: cause.as_ref() });
    }

    /// Whether writes to segment files are suspended to save space. A broker that is stopping writes anyway.
    pub(super) fn saves_space(&self) -> bool {
        self.shortage.is_disk_full.get() && !self.is_stopping.get()
    }

    /// Resumes stalled logs and retries unopened logs when space is available again, until the shard ends.
    pub(super) async fn shortage_task(self: Rc<Self>) {
        loop {
            self.world.sleep(RETRY_PAUSE).await;
            if !self.shortage.is_acute() {
                continue;
            }
            self.update_disk_space().await;
            if self.space.get().1 >= ROOM_BYTES_MIN {
                self.shortage.is_disk_full.set(false);
            }
            self.forget_unblocked();
            if !self.saves_space() {
                self.retry_blocked();
            }
        }
    }

    pub(super) async fn update_disk_space(&self) {
        match self.world.files().space().await {
            Ok((total, usable)) => {
                let [total_bytes, usable_bytes] =
                    [total, usable].map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
                self.space.set((total_bytes, usable_bytes));
                self.report(StoreEvent::Space { total_bytes, usable_bytes });
            }
            Err(error) => tracing::debug!(%error, "the log directory's space is unknown"),
        }
    }

    fn demand(&self, key: TopicPartition) -> Demand {
        self.owner().map_or(Demand::None, |owner| owner.demand(key))
    }

    fn forget_unblocked(&self) {
        let table = self.table.borrow();
        self.shortage.blocked.borrow_mut().retain(|key, _| match table.logs.get(key) {
            Some(stored) => stored.state() == LogState::Stalled,
            None => self.demand(*key) != Demand::None,
        });
    }

    fn retry_blocked(&self) {
        let (total, usable) = self.space.get();
        let has_ample_room = usable >= (total / 20).clamp(RETURN_BYTES_MIN, RETURN_BYTES_MAX);
        let (now, mut reopened) = (self.world.mono(), Vec::new());
        {
            let table = &mut *self.table.borrow_mut();
            for (&key, since) in self.shortage.blocked.borrow_mut().iter_mut() {
                let is_needed = self.demand(key) == Demand::Urgent;
                let has_paused = now >= *since + RETURN_PAUSE;
                if !table.logs.contains_key(&key) {
                    if has_paused && (is_needed || has_ample_room) && !self.is_stopping.get() {
                        *since = now;
                        reopened.push(key);
                    }
                } else if (is_needed || (has_paused && has_ample_room) || self.is_stopping.get())
                    && table.stalled.remove(&key)
                {
                    // The batches that ran out of space aren't in the journal.
                    table.dirty.large.insert(key);
                    self.signals.flush_due.notify();
                }
            }
        }
        reopened.into_iter().for_each(|key| self.report(StoreEvent::MayOpen(key)));
    }
}

impl<W: World> LogStore<W> {
    /// Whether the disk is full, or some logs wait for space or file descriptors.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.engine.shortage.is_acute()
    }

    /// The logs that are stalled or couldn't be opened for lack of room, and since when, by the monotonic clock.
    #[must_use]
    pub fn blocked_logs(&self) -> BTreeMap<TopicPartition, Duration> {
        self.engine.shortage.blocked.borrow().clone()
    }
}
