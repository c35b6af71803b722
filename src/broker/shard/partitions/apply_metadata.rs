//! Applies metadata changes to the replicas: opens the replicas that this node must have, updates their settings and
//! roles, and removes replicas that were deleted or moved to other brokers.

use super::copied_producers::CopiedProducers;
use super::created::CreatedLogs;
use super::damage::Damage;
use super::disk_work::DiskWork;
use super::incomplete::report_missing_logs;
use super::offline::OfflineReplicas;
use super::set_aside::{is_replica, set_damaged_aside, set_diverged_aside, set_strays_aside};
use super::shortage::Shortage;
use super::stamps::Stamps;
use super::twins;
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, Origin, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition, join_all};
use ringlog_cluster::{ClusterState, Loss, Topic, owner_shard};
use ringlog_conf::{EffectiveConf, TopicConf};
use ringlog_io::{LocalBoxFuture, TimeSlice};
use ringlog_log::compact::CompactionPolicy;
use ringlog_log::history::Aging;
use ringlog_replica::{Durability, Replica, ReplicaEvent, Rules};
use ringlog_shard_context::message::{ChangeScope, ToCoordinators, ToReplication, ToShares};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::roles::{assign, is_last_replica, is_only_replica, is_relied_on};
use ringlog_shard_replicas::tier::TierConf;
use ringlog_shard_replicas::{Partition, Replicas, losses};
use ringlog_storage::{
    Catalog, ClosingLogs, DataDir, FoundLogs, Health, LogConf, LogOpening, OpenError, OpenRequest, OpenedLog,
    ShardStorage,
};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use std::rc::Rc;

/// Maximum number of logs that are opened concurrently.
const OPENED_AT_ONCE: usize = 64;

/// Applies changes of the metadata, one at a time. Nothing else opens or closes replicas.
pub(super) struct MetadataApplier {
    catalog: Catalog,
    health: Health,
    node: Rc<NodeContext>,
    replicas: Rc<Replicas>,
    damage: Rc<Damage>,
    shortage: Rc<Shortage>,
    producers: Rc<CopiedProducers>,
    created: CreatedLogs,
    stamps: Rc<Stamps>,
    work: Rc<DiskWork>,
    offline: Rc<OfflineReplicas>,
}

impl MetadataApplier {
    pub(super) fn new(
        replicas: &Rc<Replicas>,
        storage: &ShardStorage,
        damage: Rc<Damage>,
        shortage: Rc<Shortage>,
        producers: Rc<CopiedProducers>,
        dirs: &Rc<[DataDir]>,
    ) -> Rc<Self> {
        let (node, replicas) = (replicas.node().clone(), replicas.clone());
        let (created, work) = (CreatedLogs::new(&node, dirs), DiskWork::new(node.clone()));
        let offline = OfflineReplicas::new(&node, storage, work.clone());
        let stamps = Stamps::new(&node, dirs);
        Rc::new(MetadataApplier {
            catalog: storage.catalog(),
            health: storage.health(),
            created,
            stamps,
            node,
            replicas,
            damage,
            shortage,
            producers,
            work,
            offline,
        })
    }

    pub(super) fn offline(&self) -> &Rc<OfflineReplicas> {
        &self.offline
    }

    /// Applies a change of the metadata to all replicas that it concerns, and answers when that is done.
    pub(super) async fn apply(self: Rc<Self>, from: Origin, scope: ChangeScope) {
        // One change may concern all replicas, and must not delay heartbeats.
        let slice = &TimeSlice::begin(self.node.world());
        match scope {
            ChangeScope::Start => self.recover_all().await,
            ChangeScope::Changed { topics, mut partitions, brokers } => {
                for topic in topics {
                    slice.yield_if_over(self.node.world()).await;
                    self.apply_topic(topic, slice).await;
                }
                if !brokers.is_empty() {
                    partitions.extend(self.replicas_beside(&brokers));
                    partitions.extend(self.offline.doubted());
                    self.stamps.renew_soon();
                }
                let mut new = Vec::new();
                for key in partitions {
                    self.apply_partition(key, slice, &mut new).await;
                }
                self.create_all(new).await;
            }
        }
        super::reversal::cut_logs(&self.replicas).await;
        super::storage_requests::apply(&self.node, &self.catalog, &self.health);
        self.node.with_outbox(|out| out.answer(from, ()));
    }

    /// The local partitions that also have a replica on one of these brokers.
    fn replicas_beside(&self, brokers: &SortedSet<NodeId>) -> Vec<TopicPartition> {
        let (view, table) = (self.node.view().read(), self.replicas.all());
        let beside = |key: &&TopicPartition| {
            let entry = view.partition(**key);
            entry.is_some_and(|entry| entry.replicas.iter().any(|replica| brokers.contains(replica)))
        };
        table.keys().filter(beside).copied().collect()
    }

    fn owns(&self, key: TopicPartition) -> bool {
        owner_shard(key, self.node.owners()) == self.node.shard_id()
    }

    async fn recover_all(self: &Rc<Self>) {
        let owned: Vec<TopicPartition> = {
            let view = self.node.view().read();
            let all =
                view.partitions().map(|(topic, partition, _)| TopicPartition { topic: topic.id, partition });
            all.filter(|key| self.owns(*key)).collect()
        };
        let is_here = |key: &TopicPartition| is_replica(&self.node.view().read(), *key, self.node.id());
        let here: Vec<TopicPartition> = owned.iter().copied().filter(is_here).collect();
        let (catalog, outdated_dirs) = (&self.catalog, self.stamps.read().await);
        let found = catalog.find_logs(outdated_dirs.clone()).await;
        for (&key, others) in found.iter().flat_map(|found| &found.twins) {
            let conf = self.settings_of(key).filter(|_| is_here(&key)).map(|(_, conf, _)| conf);
            twins::settle(&self.node, &self.catalog, key, conf, others, &outdated_dirs).await;
        }
        let marks = self.created.read().await;
        let (mut held, mut present) = self.offline.hold_back(owned, &marks, &outdated_dirs);
        self.place(&[&present[..], &self.offline.doubted()].concat(), &|key| catalog.former_home(key));
        present.retain(|key| !catalog.is_offline(*key));
        self.open_all(present.iter().copied().collect(), LogOpening::Recover).await;
        // A log that waits for its directory isn't lost. If nothing can be listed, opening has reported the error.
        let waiting = self.health.missing_files();
        present.retain(|key| !waiting.iter().any(|it| it.logs.contains_key(key)));
        let is_uncreated =
            |key: &TopicPartition| marks.is_new(*key) && self.replicas.with(*key, |_| ()).is_none();
        let uncreated: SortedSet<_> = present.iter().copied().filter(is_uncreated).collect();
        // Only a crash excuses a missing log. A backup of a stopped broker lacks newer logs together with their marks.
        let marks = if self.node.clean_epoch().is_none() { marks } else { Default::default() };
        found.iter().for_each(|found| report_missing_logs(&self.node, &present, &found.logs, &marks));
        self.created
            .begin(&here.iter().copied().filter(|key| !uncreated.contains(key)).collect::<Vec<_>>())
            .await;
        let moves = match found {
            Ok(FoundLogs { logs, moves, .. }) => {
                set_strays_aside(&self.node, &self.catalog, logs).await;
                moves
            }
            Err(error) => {
                tracing::warn!(%error, "could not look for logs of deleted partitions");
                Vec::new()
            }
        };
        catalog.end_recovery();
        for (key, dir) in moves.into_iter().filter(|(key, _)| self.replicas.all().contains_key(key)) {
            _ = catalog.move_log(key, dir);
        }
        held.retain(|key| self.offline.admit(*key));
        self.create_all(held).await;
        self.offline.review(here);
        if self.node.is_first() && self.node.conf().cluster.roles.broker {
            self.node.world().spawn(self.stamps.clone().renew_task());
        }
    }

    /// Chooses the directories of the logs that have none. `wish` may name one.
    fn place(&self, keys: &[TopicPartition], wish: &dyn Fn(TopicPartition) -> Option<usize>) {
        let view = self.node.view().read();
        self.catalog.place(keys, wish, &|dir| view.is_cordoned(self.node.id(), dir));
    }

    fn by_dir(&self, keys: &[TopicPartition]) -> SortedMap<usize, Vec<TopicPartition>> {
        let mut groups: SortedMap<_, Vec<_>> = SortedMap::new();
        keys.iter()
            .for_each(|key| groups.entry(self.catalog.home(*key).unwrap_or(0)).or_default().push(*key));
        groups
    }

    /// Runs work on logs that have the same directory. `None` if the work is overdue, and goes on in the background.
    async fn on_disk<T: 'static>(
        self: &Rc<Self>,
        keys: &[TopicPartition],
        work: impl AsyncFnOnce(&Rc<Self>) -> T + 'static,
    ) -> Option<T> {
        let (applier, dir) = (self.clone(), self.catalog.home(keys[0]).unwrap_or(0));
        let work: LocalBoxFuture<'static, T> = Box::pin(async move { work(&applier).await });
        let outcome = self.work.run(dir, keys, work).await;
        if outcome.is_none() {
            self.offline.review(keys.iter().copied());
        }
        outcome
    }

    /// Opens the logs of several partitions.
    async fn open_all(self: &Rc<Self>, keys: VecDeque<TopicPartition>, opening: LogOpening) {
        let tasks = keys.len().min(OPENED_AT_ONCE);
        let queue = Rc::new(RefCell::new(keys));
        let (left, done) = (Rc::new(Cell::new(tasks)), Rc::new(Notify::default()));
        for _ in 0..tasks {
            let applier = self.clone();
            let (queue, left, done) = (queue.clone(), left.clone(), done.clone());
            self.node.world().spawn(async move {
                loop {
                    let next = queue.borrow_mut().pop_front();
                    let Some(key) = next else { break };
                    applier.open(key, opening).await;
                }
                left.set(left.get() - 1);
                done.notify();
            });
        }
        done.until(|| left.get() == 0).await;
    }

    /// Applies a topic's metadata to its local partitions: opens new partitions, removes deleted partitions, and
    /// updates the settings of the rest.
    async fn apply_topic(self: &Rc<Self>, id: TopicId, slice: &TimeSlice) {
        let wanted = {
            let view = self.node.view().read();
            view.topic_by_id(id).map(|topic| (topic.partitions.len(), self.settings(&view, topic)))
        };
        let Some((count, (rules, log_conf, tier))) = wanted else { return self.drop_topic(id).await };
        let keys =
            (0i32..).take(count).map(|index| TopicPartition { topic: id, partition: PartitionIndex(index) });
        let mut new = Vec::new();
        for key in keys.filter(|key| self.owns(*key)) {
            let is_open = self.configure(key, (rules, log_conf.clone(), tier));
            if is_open || is_replica(&self.node.view().read(), key, self.node.id()) {
                self.apply_partition(key, slice, &mut new).await;
            }
        }
        self.create_all(new).await;
    }

    /// Gives a replica its topic's settings. Returns whether the replica is open.
    fn configure(
        &self,
        key: TopicPartition,
        (rules, conf, tier): (Rules, LogConf, Option<TierConf>),
    ) -> bool {
        let Some(mut partition) = self.replicas.get_mut(key) else { return false };
        partition.set_rules(rules, tier);
        self.catalog.configure(key, conf);
        true
    }

    /// Creates and opens the logs of new replicas, or opens them again after a failed attempt.
    async fn create_all(self: &Rc<Self>, mut keys: Vec<TopicPartition>) {
        keys.retain(|key| self.offline.admit(*key));
        let doubted: Vec<_> = keys.extract_if(.., |key| self.offline.end_doubt(*key)).collect();
        for group in self.by_dir(&doubted).into_values() {
            let own = group.iter().copied().collect();
            self.on_disk(&group, async move |it| it.open_all(own, LogOpening::Recover).await).await;
        }
        for &key in &keys {
            self.catalog.clear_remnants(key).await;
        }
        let (view, dirs) = (self.node.view(), &self.node.info().log_dirs);
        self.place(&keys, &|key| dirs.take_wish(&view.read().topic_by_id(key.topic)?.name, key.partition.0));
        let create_dirs = async |group: Vec<TopicPartition>| {
            let own = group.clone();
            let create = async move |it: &Rc<Self>| it.catalog.create_dirs(&own).await;
            self.on_disk(&group, create).await.flatten().map(|opening| (group, opening))
        };
        let groups = join_all(self.by_dir(&keys).into_values().map(create_dirs)).await;
        // A mark of a log that a full disk has prevented would make the next start wait for that log.
        let with_dirs = groups.iter().flatten().filter(|(_, opening)| *opening == LogOpening::CreateInDir);
        self.created.mark(&with_dirs.flat_map(|(group, _)| group).copied().collect::<Vec<_>>()).await;
        let open = async |(group, opening): (Vec<TopicPartition>, LogOpening)| {
            let own = group.iter().copied().collect();
            self.on_disk(&group, async move |it| it.open_all(own, opening).await).await;
        };
        join_all(groups.into_iter().flatten().map(open)).await;
        let opened: Vec<_> =
            keys.iter().copied().filter(|key| self.replicas.all().contains_key(key)).collect();
        self.created.mark(&opened).await;
        self.offline.review(keys.into_iter().chain(doubted));
    }

    /// Applies a partition's metadata, and removes the replica if this node no longer has it. A replica that has to be opened
    /// is added to `new`.
    async fn apply_partition(
        self: &Rc<Self>,
        key: TopicPartition,
        slice: &TimeSlice,
        new: &mut Vec<TopicPartition>,
    ) {
        if !self.owns(key) {
            return;
        }
        slice.yield_if_over(self.node.world()).await;
        let (here, catalog) = (is_replica(&self.node.view().read(), key, self.node.id()), &self.catalog);
        let open = self.replicas.all().contains_key(&key);
        match (here, open) {
            _ if self.work.is_overdue(key) => {}
            (true, _) if self.damage.must_be_refetched(key) && !catalog.is_offline(key) => {
                self.on_disk(&[key], async move |it| it.refetch(key).await).await;
            }
            (true, true) if catalog.awaits_truncation(key) => {
                let assign_later = async move |it: &Rc<Self>| {
                    it.replicas.writer().wait_for_truncation(key).await;
                    assign(&it.replicas, key);
                };
                if self.on_disk(&[key], assign_later).await.is_some() {
                    self.set_aside_if_overruled(key).await;
                }
            }
            (true, true) => {
                assign(&self.replicas, key);
                self.set_aside_if_overruled(key).await;
            }
            (true, false) if !self.offline.admit(key) => {}
            (true, false) => return new.push(key),
            (false, true) => {
                assign(&self.replicas, key);
                self.drop_replicas(vec![key]).await;
            }
            (false, false) if catalog.home(key).is_some() && !catalog.is_offline(key) => {
                self.drop_replicas(vec![key]).await
            }
            (false, false) => {}
        }
        self.offline.review([key]);
    }

    fn settings_of(&self, key: TopicPartition) -> Option<(Rules, LogConf, Option<TierConf>)> {
        let view = self.node.view().read();
        view.topic_by_id(key.topic).map(|topic| self.settings(&view, topic))
    }

    fn settings(&self, view: &ClusterState, topic: &Topic) -> (Rules, LogConf, Option<TierConf>) {
        let in_force = self.node.settings(view);
        let conf = TopicConf::check(&topic.configs, &in_force).unwrap_or_else(|problems| {
            tracing::error!(topic = %topic.name, ?problems, "invalid topic settings; keeping all records of the topic");
            TopicConf::keeping_all(&topic.configs, &in_force)
        });
        let copy = view.read_only(topic.id).map(|_| {
            let LogConf { retention_ms, retention_bytes, .. } = log_conf(&conf);
            Aging {
                retention_ms,
                retention_bytes,
                producer_expiry_ms: rules(&conf, &in_force).producer_expiry_ms,
            }
        });
        // A mirrored log starts where its source does. It keeps its records if the source is gone.
        let conf =
            TopicConf { cleanup_delete: conf.cleanup_delete && view.read_only(topic.id).is_none(), ..conf };
        // A changed default must not begin to compact a log whose older records are only in the object store.
        let may_compact = !view.is_tiered(topic.id)
            || topic.configs.contains_key("cleanup.policy")
            || conf.tiering.is_none();
        let conf = TopicConf { cleanup_compact: conf.cleanup_compact && may_compact, ..conf };
        let mut log = LogConf { copy, ..log_conf(&conf) };
        let (tiering, LogConf { retention_ms, retention_bytes, .. }) =
            (conf.tiering.filter(|_| view.is_tiered(topic.id)), log.clone());
        let tier = tiering.map(|it| TierConf {
            retention_ms,
            retention_bytes,
            is_copy_disabled: it.is_copy_disabled,
        });
        if let Some(tiering) = tiering.filter(|_| !conf.cleanup_compact) {
            (log.retention_ms, log.retention_bytes) =
                (tiering.local_retention_ms, tiering.local_retention_bytes);
            log.is_tiered = true;
        }
        (rules(&conf, &in_force), log, tier)
    }

    /// Creates or recovers the log of a replica, and assigns the replica's role.
    async fn open(&self, key: TopicPartition, opening: LogOpening) {
        let found = {
            let view = self.node.view().read();
            let epoch_max = view.partition(key).map(|entry| entry.leader_epoch);
            view.topic_by_id(key.topic)
                .map(|topic| (topic.name.clone(), self.settings(&view, topic)))
                .zip(epoch_max)
        };
        let Some(((name, (rules, conf, tier)), epoch_max)) = found else { return };
        self.damage.forget(key);
        let request = |opening| OpenRequest {
            key,
            opening,
            conf: conf.clone(),
            epoch_max,
            is_last_copy: is_last_replica(&self.node, key),
            is_only_copy: is_only_replica(&self.node, key),
            is_relied_on: is_relied_on(&self.node, key),
        };
        let catalog = &self.catalog;
        catalog.wait_for_move(key).await;
        let mut opened = catalog.open(request(opening)).await;
        if let Err(OpenError::Damaged(error)) = &opened
            && self.damage.replace_damaged_log(key, error).await
        {
            opened = catalog.open(request(LogOpening::Create)).await;
        }
        match opened {
            Ok(OpenedLog { state, status, has_lost_end }) => {
                if has_lost_end {
                    let loss = Loss { epoch: epoch_max, end: Some(state.log_end) };
                    self.node.world().spawn(losses::report_lost_end_task(self.replicas.clone(), key, loss));
                }
                let replica = Replica::new(self.node.id(), rules, state);
                let meter = self.replicas.busy_topics().meter(key.topic, &name);
                let mut partition = Partition::new(key, replica, status, name, meter);
                // The settings may have changed while a disk hung.
                let (rules, tier) = match self.work.is_overdue(key).then(|| self.settings_of(key)).flatten() {
                    Some((rules, conf, tier)) => {
                        catalog.configure(key, conf);
                        (rules, tier)
                    }
                    None => (rules, tier),
                };
                partition.set_rules(rules, tier);
                let head = self.node.view().read().tier().head(key);
                partition.step_alone(ReplicaEvent::Tiered { offsets: head.map(|it| it.start..it.end()) });
                self.producers.watch(key, || {
                    self.replicas.insert(partition);
                    assign(&self.replicas, key);
                });
            }
            Err(OpenError::Shortage) => self.shortage.note_blocked(),
            Err(OpenError::Repairing | OpenError::Damaged(_) | OpenError::Failed) => {}
        }
    }

    async fn drop_topic(self: &Rc<Self>, id: TopicId) {
        let of_topic = |key: &&TopicPartition| key.topic == id;
        let mut keys: SortedSet<_> = self.replicas.all().keys().filter(of_topic).copied().collect();
        keys.extend(self.catalog.forget_topic(id));
        keys.extend(self.offline.doubted().into_iter().filter(|key| key.topic == id));
        keys.retain(|key| !self.work.is_overdue(*key));
        self.drop_replicas(keys.into_iter().collect()).await;
        self.offline.review_offline();
        self.created.forget(id).await;
    }

    /// Takes a damaged replica out of service, and fetches the partition again from its leader.
    async fn refetch(&self, key: TopicPartition) {
        self.close_with_all_records(key).await;
        if set_damaged_aside(&self.node, &self.catalog, key).await {
            self.open(key, LogOpening::Create).await;
        }
    }

    /// Takes a replica out of service, after its directory has received the records that were only in the journal.
    async fn close_with_all_records(&self, key: TopicPartition) {
        if !self.replicas.writer().flush(key).await {
            let what = "a log is set aside without its newest records, which its files couldn't take in time";
            tracing::warn!(partition = %self.node.name_of(key), "{what}");
        }
        self.close_replicas(&[key]).wait().await;
    }

    /// If the leader's log contradicts committed records of this replica, renames the log's directory and starts an
    /// empty log.
    async fn set_aside_if_overruled(self: &Rc<Self>, key: TopicPartition) {
        let epoch = self
            .replicas
            .with(key, |it| it.replica().must_be_set_aside().then(|| it.replica().log().epoch()));
        let Some(epoch) = epoch.flatten().filter(|_| !self.catalog.is_offline(key)) else {
            return;
        };
        let replace = async move |it: &Rc<Self>| {
            it.close_with_all_records(key).await;
            if set_diverged_aside(&it.node, &it.catalog, key, epoch).await {
                it.open(key, LogOpening::Create).await;
            }
        };
        self.on_disk(&[key], replace).await;
    }

    /// Takes replicas out of service.
    fn close_replicas(&self, keys: &[TopicPartition]) -> ClosingLogs {
        let mut out = self.node.outbox();
        out.send_local(ToShares::Resigned(keys.to_vec()));
        out.send_local(ToCoordinators::Resigned(keys.to_vec()));
        self.node.route(out);
        let mut out = self.node.outbox();
        let closing = self.catalog.close_logs(keys);
        for &partition in keys {
            self.damage.forget(partition);
            out.send_local(ToReplication::SetLeader { partition, leader: None });
        }
        self.replicas.remove(keys, &mut out);
        self.node.route(out);
        closing
    }

    /// Takes replicas out of service, and deletes their files.
    async fn drop_replicas(self: &Rc<Self>, keys: Vec<TopicPartition>) {
        let drop_group = async |group: Vec<TopicPartition>| {
            let (closing, own) = (self.close_replicas(&group), group.clone());
            let delete = async move |it: &Rc<Self>| {
                closing.wait().await;
                for key in own {
                    it.catalog.delete(key).await;
                }
            };
            self.on_disk(&group, delete).await;
        };
        join_all(self.by_dir(&keys).into_values().map(drop_group)).await;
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
            ringlog_conf::DurabilityLevel::Replicated => Durability::Replicated,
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
        is_tiered: false,
        copy: None,
    }
}
