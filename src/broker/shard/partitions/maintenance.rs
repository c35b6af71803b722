//! Work in the background: timers, preallocation and retention.

use super::collected::Collected;
use super::partition::PartitionState;
use super::{Partitions, Table};
use crate::{BrokerRuntime, FilesOf};
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{Files, World};
use ringlog_replica::{ReplicaEffects, ReplicaEvent};
use ringlog_storage::log::PreallocationJob;
use std::rc::Rc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

impl<B: BrokerRuntime> Partitions<B> {
    /// Expires producers and requests, records how the logs grow, and updates metrics, until the shard ends.
    pub(super) async fn tick_task(self: Rc<Self>) {
        loop {
            self.cache.limit_to(self.node.world().files().mapped_buffer_bytes());
            self.update_write_sizes();
            self.update_disk_space().await;
            self.node.world().sleep(TICK).await;
            let now_ms = self.node.world().wall_ms();
            let mut collected = Collected::default();
            {
                let mut table = self.table.borrow_mut();
                let keys: Vec<TopicPartition> = table.partitions.keys().copied().collect();
                let mono_ms = u64::try_from(self.node.world().mono().as_millis()).unwrap_or(u64::MAX);
                for key in keys {
                    table.step(key, ReplicaEvent::Tick { now_ms }, &mut collected);
                    if let Some(partition) = table.partitions.get_mut(&key) {
                        partition.end_offset_history.observe(mono_ms, partition.replica.high_watermark());
                    }
                }
            }
            self.deliver(collected);
            self.update_replica_metrics();
            self.update_damage_metrics();
            self.node.update_node_metrics();
            self.detect_disk_hang();
            self.tick_journal();
            self.request_overdue_checkpoints(self.node.now().mono_ms);
        }
    }

    /// Updates the journal's metric. Forgets removed partitions once the journal has no batches of them.
    fn tick_journal(&self) {
        // Entries that aren't needed stay in the file until newer ones overwrite them.
        let entries_max = self.node.conf().journal_bytes / BLOCK_BYTES as u64;
        let oldest = self.journal.oldest_entry().saturating_sub(entries_max);
        let used_percent = usize::try_from(self.journal.used_percent()).unwrap_or(0);
        self.node.metrics().journal_used_ratio.set(used_percent);
        self.table.borrow_mut().removed.retain(|_, newest| *newest >= oldest);
    }

    /// Adapts the sizes of writes to the disk, except those that are configured.
    fn update_write_sizes(&self) {
        let (disk, conf) = (self.disk.borrow(), self.node.conf());
        self.node.metrics().set_disk_speed(disk.flush_time(), disk.bytes_per_second());
        let sizes = &mut self.table.borrow_mut().write_sizes;
        *sizes = disk.sizes();
        // A small journal would be full after a few such batches.
        sizes.direct = sizes.direct.min(usize::try_from(conf.journal_bytes / 4).unwrap_or(usize::MAX));
        sizes.overlap = conf.flush_overlap_bytes.unwrap_or(sizes.overlap);
        sizes.behind = conf.write_behind_bytes.unwrap_or(sizes.behind);
    }

    pub(super) async fn update_disk_space(&self) {
        match self.node.world().files().space().await {
            Ok((total, usable)) => {
                let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
                self.node.info().space.set((signed(total), signed(usable)));
            }
            Err(error) => tracing::debug!(%error, "the log directory's space is unknown"),
        }
    }

    /// Preallocates blocks ahead of the appends, one partition at a time, until the shard ends.
    pub(super) async fn preallocation_task(self: Rc<Self>) {
        loop {
            self.signals.preallocation_due.notified().await;
            while let Some((key, job)) = self.next_preallocation() {
                self.preallocating.set(Some(key));
                let outcome = job.run().await;
                self.preallocating.set(None);
                self.signals.preallocated.notify();
                match outcome {
                    Ok(done) => {
                        let mut table = self.table.borrow_mut();
                        table.preallocations_due.insert(key);
                        if let Some(partition) = table.partitions.get_mut(&key) {
                            partition.log.end_preallocation(done);
                        }
                    }
                    Err(error) => {
                        // This isn't an error yet: appends are still tried, and report it if they fail.
                        if let Some(suppressed) = self.node.may_log("preparation") {
                            let name = self.node.name_of(key);
                            tracing::warn!(partition = %name, %error, suppressed, "could not preallocate blocks");
                        }
                        if let Some(partition) = self.table.borrow_mut().partitions.get_mut(&key) {
                            partition.log.preallocation_failed();
                        }
                    }
                }
                self.request_commit();
                self.node.world().yield_now().await;
            }
        }
    }

    fn next_preallocation(&self) -> Option<(TopicPartition, PreallocationJob<FilesOf<B>>)> {
        let mut table = self.table.borrow_mut();
        while let Some(key) = table.preallocations_due.pop_first() {
            let Some(partition) = table.partitions.get_mut(&key) else { continue };
            if let Some(job) = partition.log.begin_preallocation() {
                return Some((key, job));
            }
        }
        None
    }

    /// Deletes old segments until the shard ends: those that exceed the retention limits or lie below the log start
    /// offset.
    pub(super) async fn retention_task(self: Rc<Self>) {
        let interval = self.node.conf().log.retention_check_interval;
        loop {
            or(self.node.world().sleep(interval), self.signals.retention_due.notified()).await;
            let keys: Vec<TopicPartition> = self.table.borrow().partitions.keys().copied().collect();
            for key in keys {
                self.apply_retention(key);
            }
        }
    }

    fn apply_retention(&self, key: TopicPartition) {
        let now_ms = self.node.world().wall_ms();
        let mut collected = Collected::default();
        {
            let mut table = self.table.borrow_mut();
            let Some(partition) = table.partitions.get_mut(&key) else { return };
            let high_watermark = partition.replica.high_watermark();
            let Some(offset) = partition.log.apply_retention(now_ms, high_watermark) else { return };
            table.step(key, ReplicaEvent::LogStart { offset }, &mut collected);
        }
        // Followers that wait for records learn of the new log start offset.
        self.deliver(collected);
        self.request_checkpoint(key);
    }
}

impl<B: BrokerRuntime> Table<B> {
    /// Removes a deleted partition. Requests that wait for it get an error.
    pub(super) fn remove(&mut self, key: TopicPartition, collected: &mut Collected) {
        let mut effects = ReplicaEffects::default();
        if let Some(mut partition) = self.partitions.remove(&key) {
            self.write_behind.remove(key, partition.log.oldest_entry());
            self.removed.extend(partition.log.newest_entry().map(|newest| (key, newest)));
            partition.replica.reject_all_as_deleted(&mut effects);
            collected.take(key, &partition, &mut effects);
        }
        self.dirty.remove(key);
        self.stalled.remove(&key);
    }

    /// Takes a partition out of service because its log failed. Requests that wait for it get an error.
    pub(super) fn take_offline(&mut self, key: TopicPartition, collected: &mut Collected) {
        let mut effects = ReplicaEffects::default();
        if let Some(partition) = self.partitions.get_mut(&key) {
            partition.state = PartitionState::Offline;
            partition.replica.reject_all_as_failed(&mut effects);
            collected.take(key, partition, &mut effects);
        }
    }
}
