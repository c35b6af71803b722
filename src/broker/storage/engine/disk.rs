//! Connects a shard's `DiskScheduler` to the clock, to the other shards, and to the work that it paces.

use super::owner::StorageEvent;
use super::shared::Engine;
use crate::cache_shares::CacheTotals;
use crate::turns::{Turn, Turns};
use ringlog_base::SharedRate;
use ringlog_log::scheduler::{Background, CommitTotals, DiskLoad, DiskScheduler, Traffic};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Time between two checks whether the disk makes progress.
pub(super) const WATCH_TICK: Duration = Duration::from_millis(250);
/// A shard may wait this long behind the commits of other shards. A longer wait means that its own write is stuck.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(7500);
/// The most compaction runs, and the most moves, that may use one disk at the same time.
pub(super) const COMPACTIONS_MAX: usize = 2;
const COPIES_MAX: usize = 2;

/// The state of a shard at the start of the scheduler's window.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    start: Duration,
    cpu: Duration,
    waited: Duration,
}

/// The totals of one shard, in a cache line of their own. Only that shard writes them.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Published([AtomicU64; 8]);

/// What the shards of a broker know about each other's use of their disk. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedDisk {
    shards: Arc<[Published]>,
    compactions: Turns,
    /// A long run of compaction needs this turn too, so that short runs always have a turn left.
    long_compactions: Turns,
    /// The queue for moves that have this disk as their source or target.
    copies: Turns,
    /// The limit on the scrubbers of all shards.
    scrub_rate: Arc<SharedRate>,
    /// The same for all disks of the node.
    pub(super) cache: Arc<CacheTotals>,
}

impl SharedDisk {
    /// Creates one for each disk of a node.
    #[must_use]
    pub fn for_node(disks: usize, shards: u16) -> Vec<Self> {
        let cache = CacheTotals::new(disks * usize::from(shards));
        let disk = |_| SharedDisk {
            cache: cache.clone(),
            shards: (0..shards).map(|_| Published::default()).collect(),
            compactions: Turns::new(COMPACTIONS_MAX),
            long_compactions: Turns::new(1),
            copies: Turns::new(COPIES_MAX),
            scrub_rate: Arc::default(),
        };
        (0..disks).map(disk).collect()
    }

    fn publish(
        &self,
        shard: u16,
        CommitTotals { commits, bytes, busy_us, stalled_us, limit, read_bytes, spare_bytes, yielded }: CommitTotals,
    ) {
        for (field, value) in self.shards[usize::from(shard)].0.iter().zip([
            commits,
            bytes,
            busy_us,
            stalled_us,
            limit,
            read_bytes,
            spare_bytes,
            yielded,
        ]) {
            field.store(value, Ordering::Relaxed);
        }
    }

    fn totals(&self) -> Vec<CommitTotals> {
        let read = |shard: &Published| {
            let [commits, bytes, busy_us, stalled_us, limit, read_bytes, spare_bytes, yielded] =
                shard.0.each_ref().map(|field| field.load(Ordering::Relaxed));
            CommitTotals { commits, bytes, busy_us, stalled_us, limit, read_bytes, spare_bytes, yielded }
        };
        self.shards.iter().map(read).collect()
    }
}

/// What one shard knows about its disk.
pub(super) struct DiskState {
    scheduler: RefCell<DiskScheduler>,
    shared: SharedDisk,
    window: Cell<Window>,
    /// Total and usable bytes of the file system; -1 until they are known.
    space: Cell<(i64, i64)>,
}

impl DiskState {
    pub(super) fn new(shared: SharedDisk) -> Self {
        let (scheduler, window) = Default::default();
        DiskState { scheduler, shared, window, space: Cell::new((-1, -1)) }
    }

    pub(super) fn queue_for_compaction(&self) -> Turn {
        self.shared.compactions.join()
    }

    pub(super) fn queue_for_long_compaction(&self) -> Turn {
        self.shared.long_compactions.join()
    }

    pub(super) fn queue_for_copy(&self) -> Turn {
        self.shared.copies.join()
    }

    pub(super) fn scrub_rate(&self) -> &SharedRate {
        &self.shared.scrub_rate
    }

    pub(super) fn total_bytes(&self) -> i64 {
        self.space.get().0
    }

    pub(super) fn usable_bytes(&self) -> i64 {
        self.space.get().1
    }

    pub(super) fn note_space(&self, total_bytes: i64, usable_bytes: i64) {
        self.space.set((total_bytes, usable_bytes));
    }

    /// The size of one write of background work.
    pub(super) fn step_bytes(&self) -> usize {
        self.scheduler.borrow().step_bytes()
    }

    /// The earliest time for the next commit.
    pub(super) fn next_commit(&self) -> Duration {
        self.scheduler.borrow().next_commit()
    }

    /// Records operations of background work that makes no pauses.
    pub(super) fn note_operations(&self, operations: u32) {
        self.scheduler.borrow_mut().note_operations(operations);
    }

    pub(super) fn begin_commit(&self, now: Duration, backlog: usize) {
        let mut scheduler = self.scheduler.borrow_mut();
        scheduler.begin_commit(now);
        scheduler.note_backlog(backlog);
    }

    #[inline]
    pub(super) fn gathering_time(&self, backlog: usize) -> Option<Duration> {
        self.scheduler.borrow().gathering_time(backlog)
    }
}

/// Measures for how long records have waited for a disk that ends no commit of any shard. The time is counted in ticks,
/// because a pause of the process says nothing about the disk.
#[derive(Default)]
pub(super) struct DiskSilence {
    /// For this shard and for all shards: the commits at the last tick, and the time without a commit.
    commits: [u64; 2],
    waits: [Duration; 2],
}

impl DiskSilence {
    /// Call this after each `WATCH_TICK`, and before the first one with `has_waited` false.
    pub(super) fn tick(&mut self, engine: &Engine, has_waited: bool) -> Duration {
        let totals = engine.disk.shared.totals();
        let commits =
            [totals[usize::from(engine.conf.shard.0)].commits, totals.iter().map(|it| it.commits).sum()];
        let before = std::mem::replace(&mut self.commits, commits);
        self.waits = [0, 1].map(|nth| match has_waited && commits[nth] == before[nth] {
            true => self.waits[nth] + WATCH_TICK,
            false => Duration::ZERO,
        });
        let [own, all] = self.waits;
        all.max(own.saturating_sub(QUEUE_TIME_MAX))
    }
}

impl Engine {
    pub(super) fn note_commit(&self, bytes: usize, began: Duration, now: Duration) {
        self.disk
            .shared
            .publish(self.conf.shard.0, self.disk.scheduler.borrow_mut().note_commit(bytes, began, now));
        self.update_schedule(now);
    }

    /// Publishes the directory's load in the scheduler's last window.
    pub(super) fn publish_load(&self) {
        let (scheduler, share) = (self.disk.scheduler.borrow(), self.share());
        let Traffic { written_bytes_per_second, read_bytes_per_second, .. } = scheduler.traffic();
        share.busy_percent.set_signed(scheduler.busy_percent().cast_signed());
        share.written_bytes_per_second.set_signed(written_bytes_per_second.cast_signed());
        share.read_bytes_per_second.set_signed(read_bytes_per_second.cast_signed());
    }

    /// How much of the disk the commits need.
    pub(super) fn disk_load(&self) -> DiskLoad {
        self.update_schedule(self.world.mono());
        self.disk.scheduler.borrow().load()
    }

    /// What the commits and the readers of all shards have lately needed.
    pub(super) fn traffic(&self) -> Traffic {
        self.update_schedule(self.world.mono());
        self.disk.scheduler.borrow().traffic()
    }

    /// Lets the scheduler draw its conclusions, if its window is over.
    fn update_schedule(&self, now: Duration) {
        let (mut disk, gate) = (self.disk.scheduler.borrow_mut(), &self.journal.read_gate);
        if !disk.is_window_over(now) {
            return;
        }
        let (cpu, waited) = (self.world.cpu_time(), self.world.processor_wait());
        let before = self.disk.window.replace(Window { start: now, cpu, waited });
        let cpu_percent = disk.processor_percent(
            cpu.saturating_sub(before.cpu),
            waited.saturating_sub(before.waited),
            now - before.start,
        );
        self.disk.shared.publish(self.conf.shard.0, disk.note_read(gate.take_read_bytes()));
        disk.end_window(now, self.disk.shared.totals(), cpu_percent);
        gate.set_bytes_max(disk.read_bytes_max());
        if self.index == 0 {
            self.metrics.set_disk_speed(
                disk.flush_time(),
                disk.bytes_per_second(),
                disk.commits_per_second_max(),
            );
        }
        self.signals.plan_due.notify();
    }

    /// The pause that background work has to make after a step which began at `began`.
    pub(super) fn pause_after(
        &self,
        work: Background,
        bytes: usize,
        operations: u32,
        began: Duration,
    ) -> Duration {
        let now = self.world.mono();
        self.update_schedule(now);
        self.disk.scheduler.borrow_mut().pause_after(work, bytes, operations, began, now)
    }

    /// Reports for how long records have waited without any commit ending, until the shard ends.
    pub(super) async fn watch_disk_task(self: Rc<Self>) {
        let (mut was_waiting, mut wait, mut silence) = (false, Duration::ZERO, DiskSilence::default());
        loop {
            if was_waiting || !self.journal.lanes.is_durable() {
                self.world.sleep(WATCH_TICK).await;
            } else {
                self.signals.commit_due.until(|| !self.journal.lanes.is_durable()).await;
            }
            let is_waiting = !self.journal.lanes.is_durable() && !self.journal.unwritten.is_stuck();
            let goes_on = std::mem::replace(&mut was_waiting, is_waiting) && is_waiting;
            let before = wait;
            wait = silence.tick(&self, goes_on);
            if wait != before {
                self.report(StorageEvent::DiskWaits(wait));
            }
        }
    }
}
