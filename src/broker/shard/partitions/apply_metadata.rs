//! Applies metadata changes to the replicas: opens those that this node has to have, updates their settings and roles,
//! and removes those that were deleted or moved to other brokers.

use super::Partitions;
use super::collected::Collected;
use super::damage::Unopened;
use super::partition::Partition;
use super::set_aside::is_replica;
use crate::message::{ChangeScope, ToCoordinators, ToReplication};
use crate::notify::Notify;
use crate::{BrokerRuntime, FilesOf};
use ringlog_base::{LeaderEpoch, NodeId, Origin, PartitionIndex, TopicId, TopicPartition};
use ringlog_cluster::{ClusterState, Topic, owner_shard};
use ringlog_conf::{EffectiveConf, TopicConf};
use ringlog_io::{Files, IoError, World};
use ringlog_log::compact::CompactionPolicy;
use ringlog_replica::{Durability, Replica, Rules};
use ringlog_storage::StorageError;
use ringlog_storage::log::{LogConf, OpenLog, PartitionLog, RecoveredLog, create_log_dirs};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;

/// Logs that are opened concurrently.
const OPENED_AT_ONCE: usize = 64;

/// How to open a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogOpening {
    /// It was there before this start.
    Recover,
    /// It is new.
    Create,
    /// It is new, and its directory exists durably.
    CreateInDir,
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Applies a change of the metadata to all replicas that it concerns, and answers when that is done.
    pub(super) async fn apply_metadata(self: Rc<Self>, from: Origin, scope: ChangeScope) {
        match scope {
            ChangeScope::Start => {
                self.recover_all().await;
                self.set_strays_aside().await;
                self.signals.logs_recovered.notify();
            }
            ChangeScope::Changed { topics, mut partitions, brokers } => {
                for topic in topics {
                    self.apply_topic(topic).await;
                }
                if !brokers.is_empty() {
                    partitions.extend(self.replicas_beside(&brokers));
                }
                for key in partitions {
                    self.apply_partition(key).await;
                }
            }
        }
        let mut out = self.node.outbox();
        out.answer(from, ());
        self.node.route(out);
    }

    /// Partitions here of which one of these brokers has a replica too.
    fn replicas_beside(&self, brokers: &BTreeSet<NodeId>) -> Vec<TopicPartition> {
        let (view, table) = (self.node.view().read(), self.table.borrow());
        let beside = |key: &&TopicPartition| {
            let entry = view.partition(**key);
            entry.is_some_and(|entry| entry.replicas.iter().any(|replica| brokers.contains(replica)))
        };
        table.partitions.keys().filter(beside).copied().collect()
    }

    fn owns(&self, key: TopicPartition) -> bool {
        owner_shard(key, self.node.shards()) == self.node.shard_id()
    }

    async fn recover_all(self: &Rc<Self>) {
        let here: VecDeque<TopicPartition> = {
            let view = self.node.view().read();
            let all =
                view.partitions().map(|(topic, partition, _)| TopicPartition { topic: topic.id, partition });
            all.filter(|key| self.owns(*key) && is_replica(&view, *key, self.node.id())).collect()
        };
        self.report_missing_logs(&here).await;
        self.open_all(here, LogOpening::Recover).await;
    }

    /// Opens the logs of several partitions.
    async fn open_all(self: &Rc<Self>, keys: VecDeque<TopicPartition>, opening: LogOpening) {
        let tasks = keys.len().min(OPENED_AT_ONCE);
        let queue = Rc::new(RefCell::new(keys));
        let (left, done) = (Rc::new(Cell::new(tasks)), Rc::new(Notify::default()));
        for _ in 0..tasks {
            let (partitions, queue, left, done) = (self.clone(), queue.clone(), left.clone(), done.clone());
            self.node.world().spawn(async move {
                loop {
                    let next = queue.borrow_mut().pop_front();
                    let Some(key) = next else { break };
                    partitions.open(key, opening).await;
                }
                left.set(left.get() - 1);
                done.notify();
            });
        }
        done.until(|| left.get() == 0).await;
    }

    /// Applies the metadata of a topic to its partitions here: opens new ones, removes deleted ones, and updates the
    /// settings of the others.
    async fn apply_topic(self: &Rc<Self>, id: TopicId) {
        let wanted = {
            let view = self.node.view().read();
            view.topic_by_id(id).map(|topic| (topic.partitions.len(), self.settings(&view, topic)))
        };
        let Some((count, (rules, log_conf))) = wanted else { return self.drop_topic(id).await };
        let keys =
            (0i32..).take(count).map(|index| TopicPartition { topic: id, partition: PartitionIndex(index) });
        let mut new = VecDeque::new();
        for key in keys.filter(|key| self.owns(*key)) {
            let known = {
                let mut table = self.table.borrow_mut();
                table.partitions.get_mut(&key).map(|partition| {
                    partition.set_rules(rules);
                    partition.log.set_conf(log_conf.clone());
                })
            };
            let here = is_replica(&self.node.view().read(), key, self.node.id());
            match known {
                Some(()) => self.apply_partition(key).await,
                None if here => new.push_back(key),
                None => {}
            }
        }
        match self.create_dirs(&new).await {
            Ok(()) => self.open_all(new, LogOpening::CreateInDir).await,
            // Some may have room for a directory of their own.
            Err(error) if error.is_shortage() => self.open_all(new, LogOpening::Create).await,
            Err(error) => self.fail_log_dir(&error.into()),
        }
        self.signals.retention_due.notify();
        self.signals.compaction_due.notify();
    }

    /// Creates the directories of new partitions.
    async fn create_dirs(&self, new: &VecDeque<TopicPartition>) -> Result<(), IoError> {
        let dirs: Vec<PathBuf> = {
            let table = self.table.borrow();
            // If the journal may have batches of an earlier log, the directory must not appear without a checkpoint.
            let never_here = new.iter().filter(|key| !table.removed.contains_key(key));
            never_here.map(|key| self.partition_dir(*key)).collect()
        };
        create_log_dirs(self.node.world().files(), &self.log_dir(), &dirs).await
    }

    /// Applies the metadata of a partition. Opens the replica if this node has one now, and removes it if it has none
    /// any more.
    async fn apply_partition(self: &Rc<Self>, key: TopicPartition) {
        if !self.owns(key) {
            return;
        }
        let here = is_replica(&self.node.view().read(), key, self.node.id());
        let open = self.table.borrow().partitions.contains_key(&key);
        match (here, open) {
            (true, _) if self.must_be_refetched(key) => self.refetch(key).await,
            (true, true) => {
                self.wait_for_truncation(key).await;
                self.assign(key);
                self.set_aside_if_overruled(key).await;
            }
            (true, false) => self.open(key, LogOpening::Create).await,
            (false, true) => {
                self.assign(key);
                self.drop_replicas(vec![key]).await;
            }
            (false, false) if self.repairs.unopened.borrow().contains_key(&key) => {
                self.drop_replicas(vec![key]).await;
            }
            (false, false) => {}
        }
    }

    fn settings(&self, view: &ClusterState, topic: &Topic) -> (Rules, LogConf) {
        let in_force = self.node.settings(view);
        let conf = TopicConf::check(&topic.configs, &in_force).unwrap_or_else(|problems| {
            // The settings were checked before they were committed. Since then a default of this broker may have
            // changed.
            tracing::error!(topic = %topic.name, ?problems, "invalid topic settings; using this broker's defaults");
            TopicConf::defaults(&in_force)
        });
        (rules(&conf, &in_force), log_conf(&conf))
    }

    /// The directory that has the logs of all partitions.
    pub(super) fn log_dir(&self) -> PathBuf {
        self.node.data_dir().join("log")
    }

    pub(super) fn partition_dir(&self, key: TopicPartition) -> PathBuf {
        self.log_dir().join(key.to_string())
    }

    /// Creates or recovers the log of a replica, and assigns the replica's role.
    pub(super) async fn open(self: &Rc<Self>, key: TopicPartition, opening: LogOpening) {
        let found = {
            let view = self.node.view().read();
            view.topic_by_id(key.topic).and_then(|topic| {
                let index = usize::try_from(key.partition.0).ok()?;
                topic.partitions.get(index)?;
                Some((topic.name.clone(), self.settings(&view, topic)))
            })
        };
        let Some((name, (rules, conf))) = found else { return };
        let opening = match self.repairs.unopened.borrow().get(&key) {
            None if self.shortage.unrecovered.borrow_mut().remove(&key) => LogOpening::Recover,
            None => opening,
            Some(Unopened::NeedsRepair(_)) => return,
            Some(Unopened::MayBeRecovered | Unopened::MustBeRefetched) => LogOpening::Recover,
        };
        let mut opened = self.open_log(key, conf.clone(), opening).await;
        // A log that isn't open can be neither read nor shortened, so its recovery may use the reserve.
        while opening == LogOpening::Recover
            && matches!(opened, Err(StorageError::Io(IoError::NoSpace(_))))
            && self.node.shorten_reserve().await
        {
            opened = self.open_log(key, conf.clone(), opening).await;
        }
        if let Err(error) = &opened
            && error.is_damage()
        {
            if self.repairs.unopened.borrow_mut().insert(key, Unopened::MayBeRecovered).is_none() {
                self.node.metrics().count_damage();
            }
            if !self.replace_damaged_log(key, error).await {
                return;
            }
            opened = self.open_log(key, conf, LogOpening::Create).await;
        }
        self.repairs.unopened.borrow_mut().remove(&key);
        match opened {
            Err(ref error @ StorageError::NeedsRepair(ref segment)) => {
                self.repairs.unopened.borrow_mut().insert(key, Unopened::NeedsRepair(segment.clone()));
                self.begin_repair(key, error);
            }
            Ok(RecoveredLog { log, state, tolerated }) => {
                if let Some(error) = tolerated {
                    let what = "opened a damaged log: it may lack its newest records, or have deleted ones";
                    tracing::error!(partition = %self.node.name_of(key), %error, "{what}");
                    self.node.metrics().count_damage();
                    self.repairs.schedule(key);
                }
                if let Some(error) = log.damage() {
                    self.begin_repair(key, &error);
                }
                let replica = Replica::new(self.node.id(), rules, state);
                self.table.borrow_mut().partitions.insert(key, Partition::new(replica, log, name));
                self.assign(key);
            }
            Err(error) => {
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, %error, "can't open the partition: it is offline");
                if error.is_shortage() {
                    self.shortage
                        .unrecovered
                        .borrow_mut()
                        .extend((opening == LogOpening::Recover).then_some(key));
                    self.shortage.note_error(&error);
                    self.shortage.block(key, self.node.world().mono());
                }
            }
        }
    }

    async fn open_log(
        &self,
        key: TopicPartition,
        conf: LogConf,
        opening: LogOpening,
    ) -> Result<RecoveredLog<FilesOf<B>>, StorageError> {
        let (dir, recover) = (self.partition_dir(key), opening == LogOpening::Recover);
        let epoch_max = self.node.view().read().partition(key).map(|entry| entry.leader_epoch);
        let was_here = self.table.borrow().removed.contains_key(&key);
        let first_entry = self.journal.next_entry().filter(|_| was_here);
        let replayed = self.journal.replayed();
        let open = OpenLog {
            dir: &dir,
            partition: key,
            conf,
            now_ms: self.node.world().wall_ms(),
            epoch_max: epoch_max.unwrap_or(LeaderEpoch(i32::MAX)),
            is_last_replica: self.is_last_replica(key),
            is_relied_on: self.is_relied_on(key),
            was_clean: !recover || (self.node.clean_epoch().is_some() && !replayed.was_unclean),
            is_synced: recover && replayed.is_synced,
            journaled: replayed.ends.get(&key).copied().filter(|_| recover),
            has_dir: opening == LogOpening::CreateInDir,
            first_entry,
        };
        let (files, cache) = (self.node.world().files(), &self.cache);
        if recover {
            PartitionLog::recover(files, cache, open).await
        } else {
            PartitionLog::create(files, cache, open).await
        }
    }

    /// Waits until no task writes to the files of a partition that was taken out of service. If a task created a file
    /// after the directory was removed, that would count as a failure of the disk.
    pub(super) async fn wait_for_writes(&self, key: TopicPartition) {
        let begun = self.commits.begun();
        self.signals.flushed.until(|| self.commits.ended() >= begun).await;
        self.wait_for_entry().await;
        self.signals.flushed.until(|| !self.table.borrow().write_behind.is_writing(key)).await;
        self.signals.preallocated.until(|| self.preallocating.get() != Some(key)).await;
        self.signals.compacted.until(|| self.compacting.get() != Some(key)).await;
        self.repairs.wait_for(key).await;
        self.signals.checkpointed.until(|| !self.checkpointing.borrow().contains(&key)).await;
    }

    async fn drop_topic(&self, id: TopicId) {
        let of_topic = |key: &&TopicPartition| key.topic == id;
        let mut keys: BTreeSet<_> = self.table.borrow().partitions.keys().filter(of_topic).copied().collect();
        keys.extend(self.repairs.unopened.borrow().keys().filter(of_topic));
        keys.extend(self.shortage.take_of_topic(id));
        self.drop_replicas(keys.into_iter().collect()).await;
    }

    /// Takes replicas out of service, and waits until no task writes to their files.
    pub(super) async fn close_replicas(&self, keys: &[TopicPartition]) {
        let mut out = self.node.outbox();
        out.send_local(ToCoordinators::Resigned(keys.to_vec()));
        self.node.route(out);
        let (mut collected, mut out) = (Collected::default(), self.node.outbox());
        for &partition in keys {
            self.table.borrow_mut().remove(partition, &mut collected);
            self.repairs.unopened.borrow_mut().remove(&partition);
            out.send_local(ToReplication::SetLeader { partition, leader: None });
        }
        self.forward(collected, &mut out);
        self.node.route(out);
        // Tasks may wait for batches of these partitions that nobody writes any more.
        self.signals.flushed.notify();
        for key in keys {
            self.wait_for_truncation(*key).await;
            self.wait_for_writes(*key).await;
        }
    }

    /// Takes replicas out of service, and deletes their files.
    async fn drop_replicas(&self, keys: Vec<TopicPartition>) {
        self.close_replicas(&keys).await;
        for key in keys {
            let dir = self.partition_dir(key);
            if let Err(error) = self.node.world().files().remove_dir(&dir).await {
                let name = self.node.name_of(key);
                tracing::warn!(partition = %name, %error, "could not remove a deleted partition's files");
            }
        }
    }
}

fn rules(topic: &TopicConf, broker: &EffectiveConf<'_>) -> Rules {
    Rules {
        max_message_bytes: topic.max_message_bytes,
        segment_bytes: topic.segment_bytes,
        append_time: topic.log_append_time,
        before_max_ms: topic.timestamp_before_max_ms,
        after_max_ms: topic.timestamp_after_max_ms,
        compacted: topic.cleanup_compact,
        compact_only: topic.cleanup_compact && !topic.cleanup_delete,
        delete_retention_ms: topic.delete_retention_ms,
        min_insync_replicas: topic.min_insync_replicas,
        durability: match broker.startup.durability {
            ringlog_conf::DurabilityLevel::Durable => Durability::Durable,
            ringlog_conf::DurabilityLevel::Fast => Durability::Accepted,
        },
        producer_expiry_ms: broker.value("producer.id.expiration.ms").parse().expect("checked"),
        replica_lag_max_ms: i64::try_from(broker.startup.cluster.replica_lag_max.as_millis())
            .unwrap_or(i64::MAX),
    }
}

fn log_conf(topic: &TopicConf) -> LogConf {
    LogConf {
        segment_bytes: topic.segment_bytes as u64,
        segment_ms: topic.segment_ms,
        retention_ms: topic.cleanup_delete.then_some(topic.retention_ms).flatten(),
        retention_bytes: topic.cleanup_delete.then_some(topic.retention_bytes).flatten(),
        compaction: topic.cleanup_compact.then_some(CompactionPolicy {
            min_dirty_millionths: topic.min_dirty_millionths,
            min_lag_ms: topic.min_compaction_lag_ms,
            max_lag_ms: topic.max_compaction_lag_ms,
            delete_retention_ms: topic.delete_retention_ms,
        }),
    }
}
