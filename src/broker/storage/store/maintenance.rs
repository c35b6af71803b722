//! Work in the background: timers and retention.

use super::engine::Engine;
use super::journal::FILE_AGE_MAX;
use super::owner::StoreEvent;
use super::table::StoredLog;
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_io::{TimeSlice, World};
use ringlog_log::scheduler::DiskLoad;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

/// The periodic tasks.
pub(super) struct Maintenance<W: World> {
    pub(super) engine: Rc<Engine<W>>,
    /// The logs have forgotten the extents of sorted bytes below this address.
    pub(super) forgotten_below: Cell<u64>,
}

impl<W: World> Maintenance<W> {
    /// Watches the disk, and makes old checkpoints due, until the shard ends.
    pub(super) async fn tick_task(self) {
        loop {
            // The query for the space waits behind other file operations, so a disk that hangs holds it up too.
            or(self.engine.update_disk_space(), self.watch_for_hang()).await;
            self.engine.world.sleep(TICK).await;

            self.engine.detect_disk_hang();
            self.tick_journal().await;
            self.engine.request_overdue_checkpoints(
                u64::try_from(self.engine.world.mono().as_millis()).unwrap_or(u64::MAX),
            );
        }
    }

    /// Checks at each tick whether the disk hangs. Never completes.
    async fn watch_for_hang(&self) {
        loop {
            self.engine.world.sleep(TICK).await;
            self.engine.detect_disk_hang();
        }
    }

    /// Closes the journal's file if it is old, updates the metrics, and wakes the tasks whose work depends on the time.
    async fn tick_journal(&self) {
        let (engine, signals) = (&self.engine, &self.engine.signals);
        // A busy shard doesn't sort its files anyway, and closing a file early would leave the rest of it unused.
        let age_max = match engine.disk_load() {
            DiskLoad::Busy => FILE_AGE_MAX.max(engine.conf.erase_within),
            _ => FILE_AGE_MAX,
        };
        {
            let mut chain = engine.journal.chain.borrow_mut();
            if chain.open_file().is_some_and(|open| engine.world.mono() >= open.since + age_max) {
                chain.close_file();
            }
        }
        engine
            .metrics
            .journal_used_ratio
            .set(usize::try_from(engine.journal_used_percent().min(100)).unwrap_or(0));
        engine
            .metrics
            .journal_unsorted_bytes
            .set(usize::try_from(engine.unsorted_bytes()).unwrap_or(usize::MAX));
        for signal in [&signals.files_due, &signals.erase_due, &signals.sort_due, &*signals.flushed] {
            signal.notify();
        }

        let cached_from = engine.journal.cached_from();
        if self.forgotten_below.replace(cached_from) != cached_from {
            let keys: Vec<TopicPartition> = engine.table.borrow().logs.keys().copied().collect();
            let slice = TimeSlice::begin(&engine.world);
            for key in keys {
                engine.with_log(key, |log| log.forget_sorted(cached_from));
                slice.yield_if_over(&engine.world).await;
            }
        }
    }

    /// Deletes segments that exceed the retention limits or lie below the log start offset, until the shard ends.
    pub(super) async fn retention_task(self) {
        let interval = self.engine.conf.retention_check_interval;
        loop {
            or(self.engine.world.sleep(interval), self.engine.signals.retention_due.notified()).await;
            let keys: Vec<TopicPartition> = self.engine.table.borrow().logs.keys().copied().collect();
            let slice = TimeSlice::begin(&self.engine.world);
            for key in keys {
                self.apply_retention(key);
                slice.yield_if_over(&self.engine.world).await;
            }
        }
    }

    fn apply_retention(&self, key: TopicPartition) {
        let now_ms = self.engine.world.wall_ms();
        let Some(high_watermark) = self.engine.with_contents(key, |it| it.high_watermark()) else { return };
        let apply = |it: &mut StoredLog<_>| {
            (it.log.apply_retention(now_ms, high_watermark), it.log.is_expiry_waiting)
        };
        let Some((start, is_waiting)) = self.engine.table.borrow_mut().logs.get_mut(&key).map(apply) else {
            return;
        };
        if is_waiting {
            self.engine.request_sort(key);
        }
        if let Some(start) = start {
            self.engine.track(key);
            self.engine.report(StoreEvent::StartMoved { log: key, start });
            self.engine.request_checkpoint(key);
        }
    }
}
