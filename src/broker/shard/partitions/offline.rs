//! Replicas whose log directory has failed, is gone, or is an older copy (KIP-858, `docs/internals/design/disks.md`).
//!
//! The active controller takes them out of the ISR, and elects other leaders. A log that may be on a missing disk is never
//! created anew while the cluster relies on it, whatever `log.dirs` says now. That includes a broker's only disk.

use super::created::FoundMarks;
use super::disk_work::DiskWork;
use super::set_aside::is_replica;
use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_base::notify::Notify;
use ringlog_base::{Origin, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::{Command, PartitionEntry, ReplicaHealth, owner_shard};
use ringlog_metrics::condition::{Condition, PartitionNames};
use ringlog_shard_context::log_format::PartitionList;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::roles::{is_only_replica, is_relied_on};
use ringlog_storage::{Catalog, Health, RETRY_PAUSE, ShardStorage};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

pub(super) struct OfflineReplicas {
    catalog: Catalog,
    health: Health,
    node: Rc<NodeContext>,

    work: Rc<DiskWork>,
    /// The replicas whose logs no directory had at the start, although they may have existed.
    homeless: RefCell<SortedMap<TopicPartition, ReplicaHealth>>,
    /// The replicas whose logs are known to be older than the cluster believes. Each stays closed until another replica leads,
    /// all others are there for a comparison, or the operator elects it.
    doubted: RefCell<SortedSet<TopicPartition>>,
    /// The partitions that may have a log in a directory that was offline at the start. They need not have a replica here now.
    barred: RefCell<SortedSet<TopicPartition>>,
    /// The replicas that were offline when they were last reviewed.
    offline: RefCell<SortedSet<TopicPartition>>,
    /// The replicas about which the metadata may be wrong.
    unreported: RefCell<SortedSet<TopicPartition>>,
    is_reporting: Cell<bool>,
    reported: Notify,
}

impl OfflineReplicas {
    pub(super) fn new(node: &Rc<NodeContext>, storage: &ShardStorage, work: Rc<DiskWork>) -> Rc<Self> {
        let (homeless, doubted, barred, offline, unreported, is_reporting, reported) = Default::default();

        Rc::new(OfflineReplicas {
            catalog: storage.catalog(),
            health: storage.health(),
            node: node.clone(),
            work,
            homeless,
            doubted,
            barred,
            offline,
            unreported,
            is_reporting,
            reported,
        })
    }

    /// Decides at the start which replicas among the shard's partitions have to wait. Returns these, and the other replicas.
    pub(super) fn hold_back(
        &self,
        owned: Vec<TopicPartition>,
        marks: &FoundMarks,
        outdated_dirs: &[usize],
    ) -> (Vec<TopicPartition>, Vec<TopicPartition>) {
        let (node, catalog) = (&self.node, &self.catalog);
        let (mut homeless, mut doubted, mut present) = (Vec::new(), Vec::new(), Vec::new());
        for key in owned {
            let is_elsewhere = catalog.home(key).is_none() && self.may_be_elsewhere(key, marks);
            // Otherwise the offline directory could return with an older log while the new one is missing in turn, and the
            // older log would lead.
            if is_elsewhere && node.info().log_dirs.is_any_offline() {
                self.barred.borrow_mut().insert(key);
            }
            let is_old = || match catalog.home(key) {
                Some(home) => outdated_dirs.contains(&home) && !catalog.is_offline(key),
                // The storage engine lets an only replica wait for its folder.
                None => catalog.former_home(key).is_some() && !is_only_replica(node, key),
            };
            match () {
                () if !is_replica(&node.view().read(), key, node.id()) => {}
                () if is_elsewhere => homeless.push(key),
                () if is_relied_on(node, key) && is_old() => doubted.push(key),
                () => present.push(key),
            }
        }
        self.add_homeless(&homeless);
        self.add_doubted(&doubted, outdated_dirs);
        ([homeless, doubted].concat(), present)
    }

    /// Whether a log that no directory has may be on a disk that isn't there.
    fn may_be_elsewhere(&self, key: TopicPartition, marks: &FoundMarks) -> bool {
        let (view, me, dirs) = (self.node.view().read(), self.node.id(), &self.node.info().log_dirs);
        let Some(entry) = view.partition(key) else { return false };
        // The marks on a disk that the last process didn't use say nothing of that process's logs.
        let is_latest = view.broker(me).is_some_and(|it| it.is_standalone() || it.resumed_epoch.is_some());
        let is_needed = is_relied_on(&self.node, key) || entry.replicas == [me];
        let is_new = !entry.offline.contains(&me) && !dirs.may_be_outdated() && marks.is_new(key);
        let has_vanished = is_needed && self.catalog.former_home(key).is_none();
        dirs.may_lack_logs() && !is_new || has_vanished && !(is_new && is_latest)
    }

    fn add_doubted(&self, keys: &[TopicPartition], outdated_dirs: &[usize]) {
        let (node, mut list) = (&self.node, PartitionList::default());
        for dir in outdated_dirs.iter().filter(|_| node.is_first()) {
            let dir = node.info().log_dirs.all()[*dir].path();
            tracing::warn!(dir, "a log directory is an older copy of itself");
        }
        for &key in keys {
            self.doubted.borrow_mut().insert(key);
            self.homeless.borrow_mut().insert(key, ReplicaHealth::Lost);
            let view = node.view().read();
            view.topic_by_id(key.topic).into_iter().for_each(|topic| list.add(&topic.name, key.partition));
        }
        node.metrics().incomplete_logs_total.add(keys.len() as u64);
        if !keys.is_empty() {
            let what =
                "the log is missing or outdated, and waits for the other replicas or an unclean election";
            tracing::error!(partitions = %list, "{what}");
        }
    }

    /// The replicas that wait for other brokers, although their directory is there.
    pub(super) fn doubted(&self) -> Vec<TopicPartition> {
        self.doubted.borrow().iter().copied().collect()
    }

    /// Call this for an admitted replica. Returns whether it has been doubted, so that its log has to be recovered.
    pub(super) fn end_doubt(&self, key: TopicPartition) -> bool {
        self.doubted.borrow_mut().remove(&key)
    }

    /// While a configured directory is offline, the logs wait for it. Otherwise their directory has left the configuration,
    /// or was replaced.
    fn add_homeless(&self, keys: &[TopicPartition]) {
        let (view, mut list) = (self.node.view().read(), PartitionList::default());
        let health = if self.node.info().log_dirs.is_any_offline() {
            ReplicaHealth::Offline
        } else {
            ReplicaHealth::Lost
        };
        for &key in keys {
            self.homeless.borrow_mut().insert(key, health);
            view.topic_by_id(key.topic).into_iter().for_each(|topic| list.add(&topic.name, key.partition));
        }
        let what = match health {
            ReplicaHealth::Offline => {
                "replicas are offline until their log directory is back, replaced or removed from log.dirs"
            }
            _ => {
                "the log directory of these replicas is gone: each waits until it returns or another replica leads"
            }
        };
        if !keys.is_empty() {
            tracing::error!(partitions = %list, "{what}");
        }
    }

    /// Whether the log of a replica that isn't open may be opened or created now.
    pub(super) fn admit(&self, key: TopicPartition) -> bool {
        if self.barred.borrow().contains(&key) && !self.homeless.borrow().contains_key(&key) {
            self.add_homeless(&[key]);
        }
        let (view, me) = (self.node.view().read(), self.node.id());
        let may_begin_anew = |entry: &PartitionEntry| match entry.leader == me {
            true => entry.unclean_epoch == Some(entry.leader_epoch),
            false => entry.has_leader() && !entry.isr.contains(&me) && !entry.elr.contains(&me),
        };
        // The leader that is elected then compares its log with the others, and the longest one leads.
        let may_compare = |entry: &PartitionEntry| {
            let others = || entry.replicas.iter().filter(|id| **id != me && !entry.adding.contains(id));
            let are_there = others().next().is_some() && others().all(|id| view.is_active(*id));
            self.doubted.borrow().contains(&key) && !entry.has_leader() && are_there
        };
        let may_open = |entry| may_begin_anew(entry) || may_compare(entry);
        if self.health(key) == ReplicaHealth::Lost && view.partition(key).is_some_and(may_open) {
            self.homeless.borrow_mut().remove(&key);
        }
        self.health(key) == ReplicaHealth::Online
    }

    fn health(&self, key: TopicPartition) -> ReplicaHealth {
        let catalog = &self.catalog;
        let is_offline = catalog.is_offline(key) || self.work.is_overdue(key);
        let otherwise = if is_offline { ReplicaHealth::Offline } else { ReplicaHealth::Online };
        self.homeless.borrow().get(&key).copied().unwrap_or(otherwise)
    }

    fn lacks_disk(&self, key: TopicPartition) -> bool {
        self.homeless.borrow().contains_key(&key) || self.catalog.is_offline(key)
    }

    /// What the active controller has to learn about a replica, if anything.
    fn news(&self, key: TopicPartition) -> Option<ReplicaHealth> {
        // A broker without any directory is fenced, and ends.
        if self.health.has_failed() {
            return None;
        }
        let (view, me) = (self.node.view().read(), self.node.id());
        let Some(entry) = view.partition(key).filter(|entry| entry.replicas.contains(&me)) else {
            self.homeless.borrow_mut().remove(&key);
            self.doubted.borrow_mut().remove(&key);
            self.offline.borrow_mut().remove(&key);
            return None;
        };
        let health = self.health(key);
        let is_offline = health != ReplicaHealth::Online;
        match is_offline {
            true => self.offline.borrow_mut().insert(key),
            false => self.offline.borrow_mut().remove(&key),
        };
        let is_replaceable = health == ReplicaHealth::Lost && entry.has_leader() && entry.elr.contains(&me);
        // An unclean election ends the mark, and `admit` has yet to see that.
        let is_elected = health == ReplicaHealth::Lost
            && entry.leader == me
            && entry.unclean_epoch == Some(entry.leader_epoch);
        ((is_offline != entry.offline.contains(&me) || is_replaceable) && !is_elected).then_some(health)
    }

    /// Call this when the health or the metadata of replicas may have changed.
    pub(super) fn review(self: &Rc<Self>, keys: impl IntoIterator<Item = TopicPartition>) {
        self.unreported.borrow_mut().extend(keys.into_iter().filter(|key| self.news(*key).is_some()));
        if !self.unreported.borrow().is_empty() && !self.is_reporting.replace(true) {
            self.node.world().spawn(self.clone().report_task());
        }
    }

    pub(super) fn review_all(self: &Rc<Self>) {
        let view = self.node.view().read();
        let all =
            view.partitions().map(|(topic, partition, _)| TopicPartition { topic: topic.id, partition });
        self.review(all.filter(|key| owner_shard(*key, self.node.owners()) == self.node.shard_id()));
    }

    /// Reviews the replicas that are known to be offline, because their topic may be gone.
    pub(super) fn review_offline(self: &Rc<Self>) {
        let keys = self.offline.borrow().clone();
        self.review(keys);
    }

    async fn report_task(self: Rc<Self>) {
        loop {
            let mut replicas = Vec::new();
            self.unreported
                .borrow_mut()
                .retain(|key| self.news(*key).map(|health| replicas.push((*key, health))).is_some());
            if replicas.is_empty() {
                self.is_reporting.set(false);
                return self.reported.notify();
            }
            replicas.truncate(RECORDS_PER_PROPOSAL_MAX);
            let first = replicas[0];
            if let Some(broker_epoch) = self.node.broker_epoch() {
                self.node
                    .command(vec![Command::ReportReplicas { broker: self.node.id(), broker_epoch, replicas }])
                    .await;
            }
            if self.news(first.0) == Some(first.1) {
                self.node.world().sleep(RETRY_PAUSE).await;
            }
        }
    }

    pub(super) async fn answer_when_reported(self: Rc<Self>, from: Origin) {
        self.reported.until(|| !self.is_reporting.get()).await;
        self.node.with_outbox(|out| out.answer(from, ()));
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        let (view, mut names) = (self.node.view().read(), PartitionNames::default());
        // A replica whose disk work is only overdue hasn't lost its disk.
        for key in self.offline.borrow().iter().filter(|key| self.lacks_disk(**key)) {
            view.topic_by_id(key.topic).into_iter().for_each(|topic| names.add(&topic.name, key.partition.0));
        }
        (names.count > 0).then_some(Condition::ReplicasOffline(names))
    }
}
