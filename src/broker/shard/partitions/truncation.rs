//! Truncates a follower's log that has diverged from its leader's. The truncation is durable before the follower
//! fetches or appends anything else.

use super::Partitions;
use super::collected::Collected;
use super::partition::{Partition, PartitionState};
use crate::message::{ToMetadata, ToReplication};
use crate::outbox::Outbox;
use crate::{BrokerRuntime, FilesOf};
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{IoError, World};
use ringlog_replica::{ReplicaEffects, ReplicaEvent};
use ringlog_storage::StorageError;
use std::rc::Rc;

/// The part of a log to remove.
#[derive(Clone, Copy, Debug)]
pub(super) enum Truncation {
    /// Everything from this offset on.
    To(Offset),
    /// The whole log. A new, empty one starts at this offset.
    Restart(Offset),
    /// The whole log, because the follower may have missed tombstones. The new one starts at this offset.
    Recopy(Offset),
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Tells a follower that its log doesn't fit its leader's, and removes what the follower decides to remove.
    pub(super) fn reconcile(self: &Rc<Self>, key: TopicPartition, event: ReplicaEvent, out: &mut Outbox) {
        let mut effects = ReplicaEffects::default();
        self.with_log(key, |partition| partition.replica.step(event, &mut effects));
        if effects.overruled {
            let name = self.node.name_of(key);
            // An eligible replica keeps its log, and the leader can commit nothing without it.
            if self.is_relied_on(key) {
                let what = "the leader lacks committed records that this replica has";
                tracing::error!(partition = %name, "{what}");
            } else {
                self.node.metrics().count_unclean_elections(1);
                let what = "committed records are lost: the leader lacks them, and has accepted others in their place";
                tracing::error!(partition = %name, "{what}");
            }
            out.send_local(ToMetadata::Reopen(key));
        }
        self.begin_truncation(
            key,
            effects.truncate_to.map(Truncation::To).or(effects.restart_at.map(Truncation::Restart)),
        );
    }

    /// Truncates a log in a task. The replica isn't fetched meanwhile.
    pub(super) fn begin_truncation(self: &Rc<Self>, key: TopicPartition, truncation: Option<Truncation>) {
        let Some(truncation) = truncation else { return };
        self.truncating.borrow_mut().insert(key);
        let partitions = self.clone();
        self.node.world().spawn(async move {
            partitions.truncate(key, truncation).await;
            partitions.truncating.borrow_mut().remove(&key);
            partitions.signals.truncated.notify();
            let leader = partitions.with_replica(key, |partition| partition.replica.fetch_position());
            let leader = leader.flatten().map(|position| position.leader);
            let mut out = partitions.node.outbox();
            out.send_local(ToReplication::SetLeader { partition: key, leader });
            partitions.node.route(out);
        });
    }

    async fn truncate(self: &Rc<Self>, key: TopicPartition, truncation: Truncation) {
        if matches!(truncation, Truncation::Recopy(_)) {
            if let Some(suppressed) = self.node.may_log("recopy") {
                let name = self.node.name_of(key);
                let what =
                    "this replica is further behind than delete.retention.ms, and copies the log again";
                tracing::warn!(partition = %name, suppressed, "{what}");
            }
        } else if let Some(suppressed) = self.node.may_log("truncation") {
            let name = self.node.name_of(key);
            let what = "this replica removes records that its leader lacks";
            tracing::info!(partition = %name, ?truncation, suppressed, "{what}");
        }
        loop {
            match self.try_truncate(key, truncation).await {
                Ok(()) => return,
                Err(error @ StorageError::Io(IoError::Failed { .. })) => return self.fail_log_dir(&error),
                Err(error) if error.is_shortage() => self.node.wait_for_room("a truncation", &error).await,
                Err(error) => {
                    let name = self.node.name_of(key);
                    tracing::error!(partition = %name, %error, "the log can't be truncated: the partition is offline");
                    let mut collected = Collected::default();
                    self.table.borrow_mut().take_offline(key, &mut collected);
                    self.deliver(collected);
                    if error.is_damage() {
                        self.node.metrics().count_damage();
                        self.replace_log(key);
                    }
                    return;
                }
            }
        }
    }

    /// Waits until the files of a log have all appended batches.
    pub(super) async fn wait_until_in_files(&self, key: TopicPartition) {
        self.request_commit();
        self.request_file_write(key);
        let flushed = || {
            let table = self.table.borrow();
            table.partitions.get(&key).is_none_or(|partition| {
                partition.state == PartitionState::Offline || partition.log.is_flushed()
            })
        };
        self.signals.flushed.until(flushed).await;
    }

    async fn try_truncate(&self, key: TopicPartition, truncation: Truncation) -> Result<(), StorageError> {
        self.wait_until_in_files(key).await;
        let Some(()) = self.with_log(key, |partition| partition.log.prepare_truncation()) else {
            return Ok(());
        };
        self.wait_for_writes(key).await;
        let next_entry = self.journal.next_entry();
        let now_ms = self.node.world().wall_ms();
        match truncation {
            Truncation::To(to) => {
                let Some(plan) = self.with_log(key, |partition| partition.log.plan_truncation(to)) else {
                    return Ok(());
                };
                let place = plan.run().await?;
                let job = self.with_log(key, |partition| {
                    let (producers, epochs) = partition.replica.state_as_of(place.offset());
                    let high_watermark = partition.replica.high_watermark();
                    partition.log.begin_truncation(place, producers, epochs, high_watermark, next_entry)
                });
                let Some(job) = job else { return Ok(()) };
                let made = job.run().await?;
                self.with_log(key, |partition| {
                    partition.log.end_truncation(place, made, now_ms);
                    let to = place.offset();
                    partition.replica.step(ReplicaEvent::Truncated { to }, &mut ReplicaEffects::default());
                });
            }
            Truncation::Restart(at) | Truncation::Recopy(at) => {
                let Some(job) = self.with_log(key, |partition| partition.log.begin_restart(at, next_entry))
                else {
                    return Ok(());
                };
                job.run().await?;
                self.with_log(key, |partition| {
                    partition.log.restart_at(at, now_ms);
                    partition.replica.step(ReplicaEvent::Restarted { at }, &mut ReplicaEffects::default());
                });
            }
        }
        Ok(())
    }

    fn with_log<T>(
        &self,
        key: TopicPartition,
        act: impl FnOnce(&mut Partition<FilesOf<B>>) -> T,
    ) -> Option<T> {
        let mut table = self.table.borrow_mut();
        let partition = table.partitions.get_mut(&key)?;
        (partition.state != PartitionState::Offline).then(|| act(partition))
    }

    pub(super) async fn wait_for_truncations(&self) {
        self.signals.truncated.until(|| self.truncating.borrow().is_empty()).await;
    }

    pub(super) async fn wait_for_truncation(&self, key: TopicPartition) {
        self.signals.truncated.until(|| !self.truncating.borrow().contains(&key)).await;
    }
}
