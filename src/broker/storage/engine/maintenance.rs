//! Work in the background: timers and retention.

use super::owner::StorageEvent;
use super::shared::Engine;
use futures_lite::future::or;
use ringlog_base::{Now, TopicPartition};
use ringlog_io::TimeSlice;
use ringlog_log::plan::Queue;
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

/// A quiet log keeps index entries for its batches in the cache, which the batches of other logs push out. So quiet logs
/// take turns to forget entries: this many in each tick, and one more for each `PIECES_PER_TURN` appended pieces.
const TURNS_MIN: usize = 16;
const PIECES_PER_TURN: u64 = 64;

/// After this many bytes for compacted logs, the compactor looks for work without waiting for its interval.
const DIRTIED_BYTES_MIN: u64 = 1 << 20;

/// The periodic tasks.
pub(super) struct Maintenance {
    pub(super) engine: Rc<Engine>,
}

impl Maintenance {
    /// Watches the disk space, and makes old checkpoints due, until the shard ends.
    pub(super) async fn tick_task(self) {
        let (mut pieces, mut dirtied) = (0, 0);
        loop {
            self.engine.update_disk_space().await;
            self.engine.world.next_period(TICK).await;
            let before = std::mem::replace(&mut pieces, self.engine.journal.unwritten.pieces());
            self.tick_journal(TURNS_MIN + ((pieces - before) / PIECES_PER_TURN) as usize).await;
            // A busy compacted log closes its segments faster than the compactor would look for them.
            if self.engine.journal.unwritten.dirtied_bytes() >= dirtied + DIRTIED_BYTES_MIN {
                dirtied = self.engine.journal.unwritten.dirtied_bytes();
                self.engine.signals.compaction_due.notify();
            }
            self.engine.request_overdue_checkpoints(self.engine.now().mono_ms);
        }
    }

    /// Wakes the tasks whose work depends on the time, and frees what only served readers that have gone.
    async fn tick_journal(&self, turns: usize) {
        let (engine, signals) = (&self.engine, &self.engine.signals);
        for signal in [&signals.plan_due, &signals.files_due, &signals.zeroing_due, &signals.ticked] {
            signal.notify();
        }
        engine.journal.tick();
        engine.journal.read_logs.take().into_iter().for_each(|key| engine.logs.wake(key));
        let (slice, is_cached) = (TimeSlice::begin(&engine.world), engine.journal.cached());
        for key in engine.logs.active_keys().into_iter().chain(engine.logs.take_turns(turns)) {
            engine.logs.tick(key, &is_cached);
            slice.yield_if_over(&engine.world).await;
        }
    }

    /// Deletes segments that exceed the retention limits or lie below the log start offset, until the shard ends.
    pub(super) async fn retention_task(self) {
        let (engine, interval) = (&self.engine, self.engine.conf.retention_check_interval);
        let mut next_check = engine.world.mono() + interval;
        loop {
            let pause = next_check.saturating_sub(engine.world.mono());
            or(engine.world.sleep(pause), engine.signals.retention_due.notified()).await;
            if engine.world.mono() >= next_check {
                engine.apply_all_retention().await;
                next_check = engine.world.mono() + interval;
            }
            engine.apply_retention_to(&mut std::iter::from_fn(|| engine.retention_requests.pop())).await;
        }
    }
}

impl Engine {
    /// The time, without an error that a majority of the nodes has shown.
    pub(super) fn now(&self) -> Now {
        let mono_ms = u64::try_from(self.world.mono().as_millis()).unwrap_or(u64::MAX);
        Now { mono_ms, wall_ms: self.conf.clock.agreed_ms(self.world.wall_ms(), || mono_ms) }
    }

    pub(super) async fn apply_all_retention(&self) {
        let mut keys = self.logs.active_keys();
        keys.extend(self.logs.quiet().due(Queue::Retention, self.now().wall_ms));
        self.apply_retention_to(&mut keys.into_iter()).await;
    }

    async fn apply_retention_to(&self, keys: &mut dyn Iterator<Item = TopicPartition>) {
        let slice = TimeSlice::begin(&self.world);
        for key in keys {
            self.apply_retention(key);
            slice.yield_if_over(&self.world).await;
        }
    }

    fn apply_retention(&self, key: TopicPartition) {
        let now = self.now();
        let Some(expiry_ms) = self.logs.get(key).map(|log| log.retention_time_ms(&self.conf.clock, now))
        else {
            return;
        };
        let Some(end) = self.with_contents(key, |it| it.deletable_end()) else { return };
        if self.logs.get(key).is_none_or(|log| log.count_deletable(expiry_ms, end) == 0) {
            return;
        }
        let start =
            self.logs.get_mut(key).and_then(|mut log| log.apply_retention(now.wall_ms, expiry_ms, end));
        if let Some(start) = start {
            self.report(StorageEvent::StartMoved { log: key, start });
            self.request_checkpoint(key);
        }
    }
}
