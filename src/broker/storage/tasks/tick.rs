//! Once a second: measures the disk space, ages the caches, and wakes the tasks whose work depends on the time.

use crate::journal::Journal;
use crate::log::ReadAheads;
use crate::state::{Dir, DiskState, DueLogs, Engine, OpenLogs};
use ringlog_io::TimeSlice;
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

/// A quiet log keeps index entries for its batches in the cache, which the batches of other logs push out. So quiet logs
/// take turns to forget entries: this many in each tick, and one more for each `FRAGMENTS_PER_TURN` appended fragments.
const TURNS_MIN: usize = 16;
const FRAGMENTS_PER_TURN: u64 = 64;

/// After this many bytes for compacted logs, the compactor looks for work without waiting for its interval.
const DIRTIED_BYTES_MIN: u64 = 1 << 20;

/// A checkpoint is due at this age, however little was appended. With many partitions it takes longer, because only
/// `OLD_PER_SECOND` checkpoints become due per second.
const AGE_MAX_MS: u64 = 60_000;

const OLD_PER_SECOND: usize = 5;

/// The task that keeps the time for the others.
pub(super) struct Ticker {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    read_aheads: Rc<ReadAheads>,
    logs: Rc<OpenLogs>,
    checkpoints_due: Rc<DueLogs>,
    disk: Rc<DiskState>,
}

impl Ticker {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, read_aheads, logs, checkpoints_due, disk, .. } = engine.clone();
        Ticker { dir, journal, read_aheads, logs, checkpoints_due, disk }
    }

    /// Watches the disk space, and makes old checkpoints due, until the shard ends.
    pub(super) async fn tick_task(self) {
        let (mut fragments, mut dirtied) = (0, 0);
        loop {
            self.disk.measure_space().await;
            self.dir.world.next_period(TICK).await;
            let before = std::mem::replace(&mut fragments, self.journal.backlog.fragments());
            self.tick_journal(TURNS_MIN + ((fragments - before) / FRAGMENTS_PER_TURN) as usize).await;
            // A busy compacted log closes its segments faster than the compactor would look for them.
            if self.journal.backlog.dirtied_bytes() >= dirtied + DIRTIED_BYTES_MIN {
                dirtied = self.journal.backlog.dirtied_bytes();
                self.dir.signals.compaction_due.notify();
            }
            self.request_overdue_checkpoints(self.dir.now().mono_ms);
        }
    }

    /// Wakes the tasks whose work depends on the time, and frees what only served readers that have gone.
    async fn tick_journal(&self, turns: usize) {
        let signals = &self.dir.signals;
        for signal in [&signals.plan_due, &signals.files_due, &signals.zeroing_due, &signals.ticked] {
            signal.notify();
        }
        self.journal.tick();
        self.read_aheads.tick();
        self.journal.read_logs.take().into_iter().for_each(|key| self.logs.wake(key));
        let (slice, is_cached) = (TimeSlice::begin(&self.dir.world), self.journal.cached());
        for key in self.logs.active_keys().into_iter().chain(self.logs.take_turns(turns)) {
            self.logs.tick(key, &is_cached);
            slice.yield_if_over(&self.dir.world).await;
        }
    }

    /// Schedules the renewal of old checkpoints, a few at a time. A checkpoint proves that the data it covers was
    /// flushed, so a recent checkpoint helps a restart distinguish damage from a torn write.
    fn request_overdue_checkpoints(&self, now_ms: u64) {
        let age_max = AGE_MAX_MS.max(self.logs.count() as u64 * 1000 / OLD_PER_SECOND as u64);
        self.checkpoints_due.extend(self.logs.age_checkpoints(now_ms, age_max, OLD_PER_SECOND));
        if !self.checkpoints_due.is_empty() {
            self.checkpoints_due.added.notify();
        }
    }
}
