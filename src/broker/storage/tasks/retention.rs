//! Deletes the segments that exceed the retention limits, or lie below the log start offset.

use crate::state::{Dir, DueLogs, Engine, OpenLogs, StorageEvent};
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_io::TimeSlice;
use ringlog_log::plan::Queue;
use std::rc::Rc;

pub(super) struct Retention {
    dir: Rc<Dir>,
    logs: Rc<OpenLogs>,
    checkpoints_due: Rc<DueLogs>,
    retention_due: Rc<DueLogs>,
}

impl Retention {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, logs, checkpoints_due, retention_due, .. } = engine.clone();
        Retention { dir, logs, checkpoints_due, retention_due }
    }

    /// Visits all logs at the interval, and single logs on request, until the shard ends.
    pub(super) async fn retention_task(self) {
        let interval = self.dir.conf.retention_check_interval;
        let mut next_check = self.dir.world.mono() + interval;
        loop {
            let pause = next_check.saturating_sub(self.dir.world.mono());
            or(self.dir.world.sleep(pause), self.retention_due.added.notified()).await;
            if self.dir.world.mono() >= next_check {
                self.apply_all_retention().await;
                next_check = self.dir.world.mono() + interval;
            }
            self.apply_retention_to(&mut std::iter::from_fn(|| self.retention_due.pop())).await;
        }
    }

    pub(super) async fn apply_all_retention(&self) {
        let mut keys = self.logs.active_keys();
        keys.extend(self.logs.quiet().due(Queue::Retention, self.dir.now().wall_ms));
        self.apply_retention_to(&mut keys.into_iter()).await;
    }

    async fn apply_retention_to(&self, keys: &mut dyn Iterator<Item = TopicPartition>) {
        let slice = TimeSlice::begin(&self.dir.world);
        for key in keys {
            self.apply_retention(key);
            slice.yield_if_over(&self.dir.world).await;
        }
    }

    fn apply_retention(&self, key: TopicPartition) {
        let now = self.dir.now();
        let Some(expiry_ms) =
            self.logs.get(key).map(|log| log.expiry().retention_time_ms(&self.dir.conf.clock, now))
        else {
            return;
        };
        let Some(end) = self.dir.with_contents(key, |it| it.deletable_end()) else { return };
        if self.logs.get(key).is_none_or(|log| log.expiry().count_deletable(expiry_ms, end) == 0) {
            return;
        }
        let start =
            self.logs.get_mut(key).and_then(|mut log| log.apply_retention(now.wall_ms, expiry_ms, end));
        if let Some(start) = start {
            self.dir.report(StorageEvent::StartMoved { log: key, start });
            self.checkpoints_due.add(key);
        }
    }
}
