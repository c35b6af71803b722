//! Keeps a disk that hangs from holding up the broker's other disks (`docs/internals/design/disks.md`).
//!
//! Its logs are stalled as on a full disk: they reject appends, and resume when the disk does.

use crate::journal::Journal;
use crate::state::{Dir, DiskSilence, DiskState, Engine, Hang, OpenLogs, Shortage, StorageEvent, WATCH_TICK};
use futures_lite::future::or;
use ringlog_log::journal::STREAMS;
use ringlog_metrics::dirs::DirState;
use std::rc::Rc;
use std::time::Duration;

/// Replicas leave a disk that has ended no operation for this long. The active controller allows a broker's only disk the
/// same time.
pub const HANG_TIME: Duration = Duration::from_millis(2500);
/// While an engine has no room for appends, its producers' connections aren't read, although they may have requests for other
/// disks too. So that may last only this long without a commit of any shard (`DiskSilence`).
const HOLD_UP_TIME: Duration = Duration::from_millis(500);

/// The task that watches whether commits end.
pub(super) struct DiskWatcher {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    disk: Rc<DiskState>,
    shortage: Rc<Shortage>,
}

impl DiskWatcher {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, logs, disk, shortage, .. } = engine.clone();
        DiskWatcher { dir, journal, logs, disk, shortage }
    }

    /// Reports for how long records have waited without any commit ending, until the shard ends.
    pub(super) async fn watch_disk_task(self) {
        let (mut was_waiting, mut wait, mut silence) = (false, Duration::ZERO, DiskSilence::default());
        loop {
            if was_waiting || !self.journal.streams.is_durable() {
                self.dir.world.sleep(WATCH_TICK).await;
            } else {
                self.dir.signals.commit_due.until(|| !self.journal.streams.is_durable()).await;
            }
            let is_waiting = !self.journal.streams.is_durable() && !self.journal.backlog.is_stuck();
            let goes_on = std::mem::replace(&mut was_waiting, is_waiting) && is_waiting;
            let before = wait;
            wait = silence.tick(&self.disk, goes_on);
            if wait != before {
                self.dir.report(StorageEvent::DiskWaits(wait));
            }
        }
    }

    /// Whether the engine's backlog makes appends wait, or would if the engine weren't stalled.
    fn holds_up(&self) -> bool {
        self.journal.backlog.is_backlogged(self.dir.conf.shard_append_bytes())
    }

    fn awaits_disk(&self) -> bool {
        (!self.journal.streams.is_durable() || self.holds_up()) && self.shortage.journal_error().is_none()
    }

    /// Whether any shard has found that the disk hangs.
    fn is_disk_hung(&self) -> bool {
        self.dir.log_dir().state() == DirState::Hung
    }

    /// Watches the commits until the directory fails. A shard without a write in progress follows the other shards, or each
    /// of its producers would have to find the hang anew.
    pub(super) async fn isolate_hang_task(self) {
        let (signals, mut silence) = (&self.dir.signals, DiskSilence::default());
        let is_due = || self.awaits_disk() || self.is_disk_hung();
        while !self.dir.life.has_failed() {
            if !is_due() && !self.shortage.has_hang() {
                let written = or(signals.commit_due.until(is_due), signals.planned.until(is_due));
                or(written, signals.dir_checked.until(is_due)).await;
                silence.tick(&self.disk, false);
            }
            self.dir.world.sleep(WATCH_TICK).await;
            if !self.dir.life.has_failed() {
                self.judge(silence.tick(&self.disk, self.awaits_disk()));
            }
        }
    }

    fn judge(&self, silence: Duration) {
        let (was_hung, dir) = (self.is_disk_hung(), self.dir.log_dir().path());
        // A backlog without a write in progress concerns only this shard.
        self.dir.share().hangs.set(usize::from(silence >= HANG_TIME && !self.journal.streams.is_durable()));
        let is_hung = self.is_disk_hung();
        match (was_hung, is_hung) {
            (false, true) => tracing::error!(dir, "the disk hangs: other brokers take over its partitions"),
            (true, false) => tracing::info!(dir, "the disk works again"),
            _ => {}
        }
        let hang = match silence {
            _ if is_hung || silence >= HANG_TIME => Hang::Lasting,
            _ if silence >= HOLD_UP_TIME && self.holds_up() => Hang::Brief,
            _ => Hang::None,
        };
        match (self.shortage.set_hang(hang), hang) {
            (Hang::Lasting, _) | (_, Hang::None) => {}
            (_, Hang::Lasting) => {
                self.journal.backlog.stall();
                self.shortage.stall_logs(self.logs.keys(), &self.dir.hung());
            }
            (_, Hang::Brief) => (0..STREAMS).for_each(|stream| self.shortage.stall_appends(stream)),
        }
    }
}
