//! Connects the replicas to the storage engine: its events become events of their state machines.

use super::Partitions;
use super::set_aside::is_replica;
use super::truncation::end_truncation;
use ringlog_base::memory::PoolKind;
use ringlog_base::{Offset, TopicPartition};
use ringlog_replica::ReplicaEvent;
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::{ToCoordinators, ToMetadata, ToPartitions, ToShares};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::Replicas;
use ringlog_storage::{
    DataDir, Demand, FlushTimes, LogContents, LogOwner, LogState, Replayed, ShardStorage, StorageConf,
    StorageError, StorageEvent,
};
use std::any::Any;
use std::cell::Ref;

use std::rc::Rc;

/// Creates the engines of a shard.
pub fn new_storage(node: &NodeContext, dirs: &[DataDir]) -> ShardStorage {
    let broker = node.conf();
    let conf = StorageConf {
        dir: "log".into(),
        shard: node.shard_id(),
        shards: node.owners(),
        was_clean: node.clean_epoch().is_some(),
        journal_bytes: broker.journal_bytes,
        tail_cache_bytes: broker.memory.tail_cache_bytes,
        append_bytes: broker.memory.append_bytes,
        erase_within: broker.journal_erase_within,
        sorts_for_reads: broker.journal_sorts_for_reads,
        commit_delay: broker.durability.commit_delay(),
        retention_check_interval: broker.log.retention_check_interval,
        cleaner_backoff: broker.log.cleaner_backoff,
        cleaner_map_bytes: broker.memory.compaction_bytes,
        cleaner_bytes_per_second: broker.log.cleaner_bytes_per_second,
        scrub_bytes_per_second: broker.log.scrub_bytes_per_second,
        clock: node.clock().clone(),
        work_memory: node.pool(PoolKind::Work).clone(),
    };
    ShardStorage::new(node.world(), &conf, node.metrics(), dirs)
}

impl LogOwner for Partitions {
    fn handle(self: Rc<Self>, event: StorageEvent<'_>) {
        match event {
            // Followers may fetch and flush these batches while this broker writes them.
            StorageEvent::Sealed(ends) => {
                step_all(&self.replicas, ends, |upto| ReplicaEvent::Sealed { upto })
            }
            StorageEvent::Durable { ends, times } => step_durable(&self.replicas, ends, times),
            StorageEvent::Stalled { logs, newly, cause } => self.shortage.stall(logs, newly, cause),
            StorageEvent::Resumed(logs) => self.shortage.resume(logs),
            // Followers that wait for records learn of the new log start offset.
            StorageEvent::StartMoved { log, start } => {
                step_all(&self.replicas, &[(log, start)], |offset| ReplicaEvent::LogStart { offset });
            }
            StorageEvent::Compacted { log, upto } => {
                self.replicas
                    .get_mut(log)
                    .into_iter()
                    .for_each(|mut partition| partition.forget_aborted(upto));
            }
            StorageEvent::Truncated { log, done } => end_truncation(&self.replicas, log, done),
            StorageEvent::Failed { log, error } => {
                self.replicas.change_in_task(|table, pending| table.get_mut(log).map(|it| it.fail(pending)));
                if error.is_damage() {
                    self.damage.replace_log(log);
                }
                self.applier.offline().review([log]);
            }
            StorageEvent::DirFailed => {
                fail_offline(&self.replicas, &self.storage);
                self.applier.offline().review_all();
            }
            StorageEvent::RepairFailed { log, error, earlier } => {
                self.damage.handle_failed_repair(log, error, earlier)
            }
            StorageEvent::MayOpen(log) => self.damage.request_reopen(log),
            StorageEvent::DiskWaits(wait) => {
                let shard = self.node.shard_id();
                self.node.with_outbox(|out| out.send(FIRST_SHARD, ToMetadata::DiskWaits { shard, wait }));
            }
            StorageEvent::Moved { log, status } => {
                let was = self.replicas.with(log, |it| it.state());
                self.replicas
                    .get_mut(log)
                    .into_iter()
                    .for_each(|mut partition| partition.set_log(status.clone()));
                if was == Some(LogState::Stalled) {
                    self.shortage.resume(&[log]);
                }
            }
        }
    }

    fn contents(&self, log: TopicPartition) -> Option<Ref<'_, dyn LogContents>> {
        Ref::filter_map(self.replicas.all(), |table| Some(table.get(&log)? as &dyn LogContents)).ok()
    }

    fn demand(&self, log: TopicPartition) -> Demand {
        let (view, me) = (self.node.view().read(), self.node.id());
        if view.partition(log).is_some_and(|entry| entry.isr.contains(&me)) {
            Demand::Urgent
        } else if view.topic_by_id(log.topic).is_none() || is_replica(&view, log, me) {
            // The engine must remember the logs of a deleted topic until `drop_topic` removes their files.
            Demand::Deferrable
        } else {
            Demand::None
        }
    }

    fn name_of(&self, log: TopicPartition) -> String {
        self.node.name_of(log)
    }
}

impl Partitions {
    /// Replays the journals of all shards. Call this only on the first shard, before any log is opened.
    ///
    /// # Errors
    /// A file can't be read or written.
    pub async fn replay_journals(&self) -> Result<(), StorageError> {
        let (replayed, mut out) = (self.storage().replay_journals().await?, self.node.outbox());
        for (shard, replayed) in self.node.every_owner().zip(replayed) {
            out.send(shard, ToPartitions::JournalsReplayed(Box::<Vec<Option<Replayed>>>::new(replayed)));
        }
        self.node.route(out);
        Ok(())
    }

    pub(super) fn note_replayed(&self, replayed: Box<dyn Any>) {
        self.storage().note_replayed(*replayed.downcast().expect("`replay_journals` has sent it"));
    }
}

/// Feeds an event with an offset to each of some replicas, and delivers the effects.
fn step_all(
    replicas: &Replicas,
    offsets: &[(TopicPartition, Offset)],
    event: impl Fn(Offset) -> ReplicaEvent,
) {
    replicas.change_in_task(|table, pending| {
        offsets.iter().for_each(|&(key, offset)| table.step(key, event(offset), pending));
    });
}

/// Tells replicas what a flush has made durable, and delivers the effects.
pub(super) fn step_durable(replicas: &Replicas, ends: &[(TopicPartition, Offset)], times: FlushTimes) {
    replicas.change_in_task(|table, pending| {
        for &(key, end) in ends {
            table.get_mut(key).into_iter().for_each(|partition| partition.flushed(end, times, pending));
        }
    });
}

/// Takes the replicas of a log directory that has failed out of service.
fn fail_offline(replicas: &Replicas, storage: &ShardStorage) {
    let (mut keys, mut out) = (replicas.keys(), replicas.node().outbox());
    keys.retain(|key| storage.catalog().is_offline(*key));
    replicas.change(&mut out, |table, pending| {
        keys.iter().for_each(|key| table.get_mut(*key).into_iter().for_each(|it| it.fail(pending)));
    });
    out.send_local(ToShares::Resigned(keys.clone()));
    out.send_local(ToCoordinators::Resigned(keys));
    if storage.health().has_failed() {
        out.send(FIRST_SHARD, ToMetadata::LogDirFailed);
    }
    replicas.node().route(out);
}
