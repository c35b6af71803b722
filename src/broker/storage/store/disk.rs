//! Connects a shard's `DiskScheduler` to the clock, to the other shards, and to the work that it paces.

use super::engine::Engine;
use ringlog_io::World;
use ringlog_log::scheduler::{Background, CommitTotals, DiskLoad};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A shard is saturated if its work takes this share of its time, in percent.
const SATURATED_PERCENT: u32 = 85;

/// The state of a shard at the start of the scheduler's window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Window {
    start: Duration,
    cpu: Duration,
}

/// The totals of one shard, in a cache line of their own. Only that shard writes them.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Published([AtomicU64; 5]);

/// What the shards of a broker know about each other's use of their disk. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedDisk(Arc<[Published]>);

impl SharedDisk {
    #[must_use]
    pub fn new(shards: u16) -> Self {
        SharedDisk((0..shards).map(|_| Published::default()).collect())
    }

    fn publish(&self, shard: u16, CommitTotals { commits, bytes, busy_us, stalled_us, limit }: CommitTotals) {
        for (field, value) in
            self.0[usize::from(shard)].0.iter().zip([commits, bytes, busy_us, stalled_us, limit])
        {
            field.store(value, Ordering::Relaxed);
        }
    }

    fn totals(&self) -> Vec<CommitTotals> {
        let read = |shard: &Published| {
            let [commits, bytes, busy_us, stalled_us, limit] =
                shard.0.each_ref().map(|field| field.load(Ordering::Relaxed));
            CommitTotals { commits, bytes, busy_us, stalled_us, limit }
        };
        self.0.iter().map(read).collect()
    }
}

impl<W: World> Engine<W> {
    pub(super) fn note_commit(&self, bytes: usize, began: Duration, now: Duration) {
        self.shared_disk.publish(self.conf.shard.0, self.disk.borrow_mut().note_commit(bytes, began, now));
        self.update_schedule(now);
    }

    /// How much of the disk the commits need.
    pub(super) fn disk_load(&self) -> DiskLoad {
        self.update_schedule(self.world.mono());
        self.disk.borrow().load()
    }

    /// Lets the scheduler draw its conclusions, if its window is over.
    fn update_schedule(&self, now: Duration) {
        let (mut disk, gate) = (self.disk.borrow_mut(), &self.journal.read_gate);
        if !disk.is_window_over(now) {
            return;
        }
        let cpu = self.world.cpu_time();
        let before = self.window.replace(Window { start: now, cpu });
        let cpu_percent = (cpu.saturating_sub(before.cpu) * 100).div_duration_f32(now - before.start) as u32;
        disk.note_read(gate.read_bytes.take());
        disk.end_window(now, self.shared_disk.totals(), cpu_percent >= SATURATED_PERCENT);
        gate.bytes_max.set(disk.read_bytes_max());
        self.metrics.set_disk_speed(
            disk.flush_time(),
            disk.bytes_per_second(),
            disk.commits_per_second_max(),
        );
        self.signals.sort_due.notify();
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
        self.disk.borrow_mut().pause_after(work, bytes, operations, now - began)
    }
}
