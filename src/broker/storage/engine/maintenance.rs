//! Work in the background: timers and retention.

use super::TaskMemory;
use super::owner::StorageEvent;
use super::shared::Engine;
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_io::TimeSlice;
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

/// The periodic tasks.
pub(super) struct Maintenance {
    pub(super) engine: Rc<Engine>,
    pub(super) tasks: Rc<TaskMemory>,
}

impl Maintenance {
    /// Watches the disk space, and makes old checkpoints due, until the shard ends.
    pub(super) async fn tick_task(self) {
        loop {
            self.engine.update_disk_space().await;
            self.engine.world.sleep(TICK).await;
            self.tick_journal().await;
            self.engine.request_overdue_checkpoints(
                u64::try_from(self.engine.world.mono().as_millis()).unwrap_or(u64::MAX),
            );
        }
    }

    /// Wakes the tasks whose work depends on the time, and frees what only served readers that have gone.
    async fn tick_journal(&self) {
        let (engine, signals) = (&self.engine, &self.engine.signals);
        for signal in [&signals.plan_due, &signals.files_due, &signals.zeroing_due] {
            signal.notify();
        }
        engine.journal.tick();
        let keys = engine.logs.keys();
        let (slice, is_cached, mut index_bytes) =
            (TimeSlice::begin(&engine.world), engine.journal.cached(), 0);
        for key in keys {
            if let Some(log) = engine.logs.get(key) {
                log.tick(&is_cached);
                index_bytes += log.index_bytes();
            }
            slice.yield_if_over(&engine.world).await;
        }
        self.tasks.set_index_bytes(index_bytes);
    }

    /// Deletes segments that exceed the retention limits or lie below the log start offset, until the shard ends.
    pub(super) async fn retention_task(self) {
        let interval = self.engine.conf.retention_check_interval;
        loop {
            or(self.engine.world.sleep(interval), self.engine.signals.retention_due.notified()).await;
            self.engine.apply_all_retention().await;
        }
    }
}

impl Engine {
    pub(super) async fn apply_all_retention(&self) {
        let keys = self.logs.keys();
        let slice = TimeSlice::begin(&self.world);
        for key in keys {
            self.apply_retention(key);
            slice.yield_if_over(&self.world).await;
        }
    }

    fn apply_retention(&self, key: TopicPartition) {
        let now_ms = self.world.wall_ms();
        let Some(end) = self.with_contents(key, |it| it.deletable_end()) else { return };
        let start = self.logs.get_mut(key).and_then(|mut log| log.apply_retention(now_ms, end));
        if let Some(start) = start {
            self.report(StorageEvent::StartMoved { log: key, start });
            self.request_checkpoint(key);
        }
    }
}
