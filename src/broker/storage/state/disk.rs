//! Connects a shard's `DiskScheduler` to the clock, to the other shards, and to the work that it paces.

use super::dir::Dir;
use super::tickets::{Ticket, TicketQueue};
use crate::files::CacheTotals;
use crate::journal::Journal;
use ringlog_base::SharedRate;
use ringlog_io::IoError;
use ringlog_log::scheduler::{Background, CommitTotals, DiskLoad, DiskScheduler, Traffic};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Time between two checks whether the disk makes progress.
pub(crate) const WATCH_TICK: Duration = Duration::from_millis(250);
/// A shard may wait this long behind the commits of other shards. A longer wait means that its own write is stuck.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(7500);
/// The most compaction runs, and the most moves, that may use one disk at the same time.
pub(crate) const COMPACTIONS_MAX: usize = 2;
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
    compactions: TicketQueue,
    /// A long run of compaction needs this ticket too, so that short runs always have a place.
    long_compactions: TicketQueue,
    /// The queue for moves that have this disk as their source or target.
    copies: TicketQueue,
    /// The limit on the scrubbers of all shards.
    scrub_rate: Arc<SharedRate>,
    /// The same for all disks of the node.
    pub(crate) cache: Arc<CacheTotals>,
}

impl SharedDisk {
    /// Creates one for each disk of a node.
    #[must_use]
    pub fn for_node(disks: usize, shards: u16) -> Vec<Self> {
        let cache = CacheTotals::new(disks * usize::from(shards));
        let disk = |_| SharedDisk {
            cache: cache.clone(),
            shards: (0..shards).map(|_| Published::default()).collect(),
            compactions: TicketQueue::new(COMPACTIONS_MAX),
            long_compactions: TicketQueue::new(1),
            copies: TicketQueue::new(COPIES_MAX),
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
pub(crate) struct DiskState {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    scheduler: RefCell<DiskScheduler>,
    shared: SharedDisk,
    window: Cell<Window>,
    /// Total and usable bytes of the file system; -1 until they are known.
    space: Cell<(i64, i64)>,
}

impl DiskState {
    pub(crate) fn new(dir: &Rc<Dir>, journal: &Rc<Journal>, shared: SharedDisk) -> Rc<Self> {
        Rc::new(DiskState {
            dir: dir.clone(),
            journal: journal.clone(),
            shared,
            scheduler: RefCell::default(),
            window: Cell::default(),
            space: Cell::new((-1, -1)),
        })
    }

    pub(crate) fn queue_for_compaction(&self) -> Ticket {
        self.shared.compactions.join()
    }

    pub(crate) fn queue_for_long_compaction(&self) -> Ticket {
        self.shared.long_compactions.join()
    }

    pub(crate) fn queue_for_copy(&self) -> Ticket {
        self.shared.copies.join()
    }

    pub(crate) fn scrub_rate(&self) -> &SharedRate {
        &self.shared.scrub_rate
    }

    pub(crate) fn usable_bytes(&self) -> i64 {
        self.space.get().1
    }

    /// The size of one write of background work.
    pub(crate) fn step_bytes(&self) -> usize {
        self.scheduler.borrow().step_bytes()
    }

    /// The earliest time for the next commit.
    pub(crate) fn next_commit(&self) -> Duration {
        self.scheduler.borrow().next_commit()
    }

    /// Records operations of background work that makes no pauses.
    pub(crate) fn note_operations(&self, operations: u32) {
        self.scheduler.borrow_mut().note_operations(operations);
    }

    pub(crate) fn begin_commit(&self, now: Duration, backlog: usize) {
        let mut scheduler = self.scheduler.borrow_mut();
        scheduler.begin_commit(now);
        scheduler.note_backlog(backlog);
    }

    #[inline]
    pub(crate) fn gathering_time(&self, backlog: usize) -> Option<Duration> {
        self.scheduler.borrow().gathering_time(backlog)
    }

    pub(crate) fn note_commit(&self, bytes: usize, began: Duration, now: Duration) {
        self.shared
            .publish(self.dir.conf.shard.0, self.scheduler.borrow_mut().note_commit(bytes, began, now));
        self.update_schedule(now);
    }

    /// Publishes the directory's load in the scheduler's last window.
    pub(crate) fn publish_load(&self) {
        let (scheduler, share) = (self.scheduler.borrow(), self.dir.share());
        let Traffic { written_bytes_per_second, read_bytes_per_second, .. } = scheduler.traffic();
        share.busy_percent.set_signed(scheduler.busy_percent().cast_signed());
        share.written_bytes_per_second.set_signed(written_bytes_per_second.cast_signed());
        share.read_bytes_per_second.set_signed(read_bytes_per_second.cast_signed());
    }

    /// How much of the disk the commits need.
    pub(crate) fn load(&self) -> DiskLoad {
        self.update_schedule(self.dir.world.mono());
        self.scheduler.borrow().load()
    }

    /// What the commits and the readers of all shards have lately needed.
    pub(crate) fn traffic(&self) -> Traffic {
        self.update_schedule(self.dir.world.mono());
        self.scheduler.borrow().traffic()
    }

    /// Lets the scheduler draw its conclusions, if its window is over.
    fn update_schedule(&self, now: Duration) {
        let (mut disk, gate) = (self.scheduler.borrow_mut(), &self.journal.read_gate);
        if !disk.is_window_over(now) {
            return;
        }
        let (cpu, waited) = (self.dir.world.cpu_time(), self.dir.world.processor_wait());
        let before = self.window.replace(Window { start: now, cpu, waited });
        let cpu_percent = disk.processor_percent(
            cpu.saturating_sub(before.cpu),
            waited.saturating_sub(before.waited),
            now - before.start,
        );
        self.shared.publish(self.dir.conf.shard.0, disk.note_read(gate.take_read_bytes()));
        disk.end_window(now, self.shared.totals(), cpu_percent);
        gate.set_bytes_max(disk.read_bytes_max());
        if self.dir.index == 0 {
            self.dir.metrics.set_disk_speed(
                disk.flush_time(),
                disk.bytes_per_second(),
                disk.commits_per_second_max(),
            );
        }
        self.dir.signals.plan_due.notify();
    }

    /// The pause that background work has to make after a step which began at `began`.
    pub(crate) fn pause_after(
        &self,
        work: Background,
        bytes: usize,
        operations: u32,
        began: Duration,
    ) -> Duration {
        let now = self.dir.world.mono();
        self.update_schedule(now);
        self.scheduler.borrow_mut().pause_after(work, bytes, operations, began, now)
    }

    pub(crate) async fn measure_space(&self) {
        match self.dir.files().space().await {
            Ok((total, usable)) => {
                let [total_bytes, usable_bytes] =
                    [total, usable].map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
                self.space.set((total_bytes, usable_bytes));
                self.dir.log_dir().set_space(total_bytes, usable_bytes);
            }
            // This call is all that an idle directory gets, and shows that it is gone.
            Err(error @ IoError::Failed { .. }) if self.dir.dirs.are_several() => {
                self.dir.fail(&error.into())
            }
            Err(error) => tracing::debug!(%error, "the log directory's space is unknown"),
        }
    }

    /// The free space that counts as ample.
    pub(crate) fn ample_bytes(&self) -> i64 {
        ringlog_log::plan::ample_bytes(self.space.get().0.max(0).cast_unsigned()).cast_signed()
    }

    /// Whether the disk lacks ample room.
    pub(crate) fn is_nearly_full(&self) -> bool {
        (0..self.ample_bytes()).contains(&self.usable_bytes())
    }
}

/// Measures for how long records have waited for a disk that ends no commit of any shard. The time is counted in ticks,
/// because a pause of the process says nothing about the disk.
#[derive(Default)]
pub(crate) struct DiskSilence {
    /// For this shard and for all shards: the commits at the last tick, and the time without a commit.
    commits: [u64; 2],
    waits: [Duration; 2],
}

impl DiskSilence {
    /// Call this after each `WATCH_TICK`, and before the first one with `has_waited` false.
    pub(crate) fn tick(&mut self, disk: &DiskState, has_waited: bool) -> Duration {
        let totals = disk.shared.totals();
        let commits =
            [totals[usize::from(disk.dir.conf.shard.0)].commits, totals.iter().map(|it| it.commits).sum()];
        let before = std::mem::replace(&mut self.commits, commits);
        self.waits = [0, 1].map(|nth| {
            if has_waited && commits[nth] == before[nth] {
                self.waits[nth] + WATCH_TICK
            } else {
                Duration::ZERO
            }
        });
        let [own, all] = self.waits;
        all.max(own.saturating_sub(QUEUE_TIME_MAX))
    }
}
