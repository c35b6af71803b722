//! Keeps a disk that hangs from holding up the broker's other disks (`docs/internals/design/disks.md`).
//!
//! Its logs are stalled as on a full disk: they reject appends, and resume when the disk does.

use super::disk::{DiskSilence, WATCH_TICK};
use super::shared::Engine;
use super::shortage::Hang;
use futures_lite::future::or;
use ringlog_log::journal::LANES;
use ringlog_metrics::dirs::DirState;
use std::rc::Rc;
use std::time::Duration;

/// Replicas leave a disk that has ended no operation for this long. The active controller allows a broker's only disk the
/// same time.
pub const HANG_TIME: Duration = Duration::from_millis(2500);
/// While an engine has no room for appends, its producers' connections aren't read, although they may have requests for other
/// disks too. So that may last only this long without a commit of any shard (`DiskSilence`).
const HOLD_UP_TIME: Duration = Duration::from_millis(500);

impl Engine {
    /// Whether the engine's backlog makes appends wait, or would if the engine weren't stalled.
    fn holds_up(&self) -> bool {
        self.journal.unwritten.is_backlogged(self.conf.shard_append_bytes())
    }

    fn awaits_disk(&self) -> bool {
        (!self.journal.lanes.is_durable() || self.holds_up()) && self.shortage.journal_error().is_none()
    }

    /// Whether any shard has found that the disk hangs.
    fn is_disk_hung(&self) -> bool {
        self.log_dir().state() == DirState::Hung
    }

    /// Watches the commits until the directory fails. A shard without a write in progress follows the other shards, or each
    /// of its producers would have to find the hang anew.
    pub(super) async fn isolate_hang_task(self: Rc<Self>) {
        let (signals, mut silence) = (&self.signals, DiskSilence::default());
        let is_due = || self.awaits_disk() || self.is_disk_hung();
        while !self.life.has_failed() {
            if !is_due() && !self.shortage.has_hang() {
                let written = or(signals.commit_due.until(is_due), signals.planned.until(is_due));
                or(written, signals.dir_checked.until(is_due)).await;
                silence.tick(&self, false);
            }
            self.world.sleep(WATCH_TICK).await;
            if !self.life.has_failed() {
                self.judge(silence.tick(&self, self.awaits_disk()));
            }
        }
    }

    fn judge(&self, silence: Duration) {
        let (was_hung, dir) = (self.is_disk_hung(), self.log_dir().path());
        // A backlog without a write in progress concerns only this shard.
        self.share().hangs.set(usize::from(silence >= HANG_TIME && !self.journal.lanes.is_durable()));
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
                self.journal.unwritten.stall();
                self.stall_logs(self.logs.keys(), &self.hung());
            }
            (_, Hang::Brief) => (0..LANES).for_each(|lane| self.stall_appends(lane)),
        }
    }

    pub(super) fn hung(&self) -> crate::StorageError {
        crate::StorageError::Hung(self.log_dir().path().to_owned())
    }
}
