//! Work in the background: timers, preallocation and retention.

use super::engine::Engine;
use super::owner::StoreEvent;
use crate::log::PreallocationJob;
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{Files, TimeSlice, World};
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

/// The periodic tasks.
pub(super) struct Maintenance<W: World> {
    pub(super) engine: Rc<Engine<W>>,
}

impl<W: World> Maintenance<W> {
    /// Watches the disk, and makes old checkpoints due, until the shard ends.
    pub(super) async fn tick_task(self) {
        loop {
            self.engine.cache.limit_to(self.engine.world.files().affordable_buffer_bytes());
            self.update_write_sizes();
            self.engine.update_disk_space().await;
            self.engine.world.sleep(TICK).await;

            self.engine.detect_disk_hang();
            self.tick_journal();
            self.engine.request_overdue_checkpoints(
                u64::try_from(self.engine.world.mono().as_millis()).unwrap_or(u64::MAX),
            );
        }
    }

    /// Updates the journal's metric. Forgets removed partitions once the journal has no batches of them.
    fn tick_journal(&self) {
        // Obsolete entries stay in the journal file until they are overwritten, so a removed partition is remembered
        // for one more full pass through the file.
        let entries_max = self.engine.conf.journal_bytes / BLOCK_BYTES as u64;
        let oldest = self.engine.journal.oldest_entry().saturating_sub(entries_max);
        let used_percent = usize::try_from(self.engine.journal.used_percent()).unwrap_or(0);
        self.engine.metrics.journal_used_ratio.set(used_percent);
        self.engine.table.borrow_mut().removed.retain(|_, newest| *newest >= oldest);
    }

    /// Adapts the write sizes to the disk, except for sizes that are configured.
    fn update_write_sizes(&self) {
        let (disk, conf) = (self.engine.disk.borrow(), &self.engine.conf);
        self.engine.metrics.set_disk_speed(disk.flush_time(), disk.bytes_per_second());
        let sizes = &mut self.engine.table.borrow_mut().write_sizes;
        *sizes = disk.sizes();
        // With the usual threshold for bypassing the journal, a few batches would fill a small journal.
        sizes.direct = sizes.direct.min(usize::try_from(conf.journal_bytes / 4).unwrap_or(usize::MAX));
        sizes.overlap = conf.flush_overlap_bytes.unwrap_or(sizes.overlap);
        sizes.behind = conf.write_behind_bytes.unwrap_or(sizes.behind);
    }

    /// Preallocates blocks ahead of the appends, one partition at a time, until the shard ends.
    pub(super) async fn preallocation_task(self) {
        loop {
            self.engine.signals.preallocation_due.notified().await;
            while let Some((key, job)) = self.next_preallocation() {
                match job.run().await {
                    Ok(done) => {
                        let mut table = self.engine.table.borrow_mut();
                        table.preallocations_due.insert(key);
                        if let Some(stored) = table.logs.get_mut(&key) {
                            stored.log.end_preallocation(done);
                        }
                    }
                    Err(error) => {
                        // This isn't an error yet: appends are still tried, and report it if they fail.
                        if let Some(suppressed) = self.engine.may_log("preparation") {
                            let name = self.engine.name_of(key);
                            tracing::warn!(partition = %name, %error, suppressed, "could not preallocate blocks");
                        }
                    }
                }
                self.engine.request_commit();
                self.engine.world.yield_now().await;
            }
        }
    }

    fn next_preallocation(&self) -> Option<(TopicPartition, PreallocationJob<W::Files>)> {
        let mut table = self.engine.table.borrow_mut();
        while let Some(key) = table.preallocations_due.pop_first() {
            let Some(stored) = table.logs.get_mut(&key) else { continue };
            if let Some(job) = stored.log.begin_preallocation() {
                return Some((key, job));
            }
        }
        None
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
        let start = self
            .engine
            .table
            .borrow_mut()
            .logs
            .get_mut(&key)
            .and_then(|it| it.log.apply_retention(now_ms, high_watermark));
        if let Some(start) = start {
            self.engine.report(StoreEvent::StartMoved { log: key, start });
            self.engine.request_checkpoint(key);
        }
    }
}
