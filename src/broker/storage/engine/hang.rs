//! Keeps a disk that hangs from holding up the broker's other disks (`docs/adr/0067-log-directories.md`).
//!
//! Its logs are stalled as on a full disk: they reject appends, and resume when the disk does.

use super::disk::WATCH_TICK;
use super::shared::Engine;
use super::shortage::Hang;
use futures_lite::future::or;
use ringlog_log::journal::LANES;
use std::rc::Rc;
use std::time::Duration;

/// Replicas leave a disk that has ended no operation for this long. The active controller allows a broker's only disk the
/// same time.
pub const HANG_TIME: Duration = Duration::from_millis(2500);
/// While one engine has no room for appends, the shard reads no requests at all. So that may last only this long without a
/// commit.
const HOLD_UP_TIME: Duration = Duration::from_millis(500);

impl Engine {
    /// Whether the engine's backlog makes appends wait, or would if the engine weren't stalled.
    fn holds_up(&self) -> bool {
        self.journal.unwritten.is_backlogged(self.conf.append_bytes / usize::from(self.conf.shards))
    }

    fn awaits_disk(&self) -> bool {
        (!self.journal.lanes.is_durable() || self.holds_up()) && self.shortage.journal_error().is_none()
    }

    /// Watches the commits until the directory fails. The time is counted in ticks, because a pause of the process says
    /// nothing about the disk.
    pub(super) async fn isolate_hang_task(self: Rc<Self>) {
        let mut wait = Duration::ZERO;
        while !self.life.has_failed() {
            if !self.awaits_disk() {
                self.set_hang(Hang::None);
                let signals = &self.signals;
                or(
                    signals.commit_due.until(|| self.awaits_disk()),
                    signals.planned.until(|| self.awaits_disk()),
                )
                .await;
                wait = Duration::ZERO;
                self.disk.take_commit();
            }
            self.world.sleep(WATCH_TICK).await;
            wait = if self.disk.take_commit() || !self.awaits_disk() {
                Duration::ZERO
            } else {
                wait + WATCH_TICK
            };
            self.set_hang(match wait {
                _ if wait >= HANG_TIME => Hang::Lasting,
                _ if wait >= HOLD_UP_TIME && self.holds_up() => Hang::Brief,
                _ => Hang::None,
            });
        }
    }

    fn set_hang(&self, hang: Hang) {
        if self.life.has_failed() {
            return;
        }
        let (before, dir) = (self.shortage.set_hang(hang), self.log_dir().path());
        self.share().hangs.set(usize::from(hang == Hang::Lasting));
        match (before, hang) {
            (Hang::None, Hang::None) | (Hang::Lasting, Hang::Lasting) => {}
            (_, Hang::Lasting) => {
                tracing::error!(dir, "the disk hangs: other brokers take over its partitions");
                self.journal.unwritten.stall();
                self.stall_logs(self.logs.keys(), &self.hung());
            }
            (Hang::Lasting, _) => tracing::info!(dir, "the disk works again"),
            (_, Hang::Brief) => (0..LANES).for_each(|lane| self.stall_appends(lane)),
            (Hang::Brief, Hang::None) => {}
        }
    }

    pub(super) fn hung(&self) -> crate::StorageError {
        crate::StorageError::Hung(self.log_dir().path().to_owned())
    }
}
