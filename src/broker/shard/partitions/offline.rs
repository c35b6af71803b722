//! Replicas whose log directory has failed or is gone (KIP-858, `docs/adr/0067-log-directories.md`).
//!
//! The active controller takes them out of the ISR, and elects other leaders. A log that may be on a missing disk is never
//! created anew while the cluster relies on it, whatever `log.dirs` says now.

use super::disk_work::DiskWork;
use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_base::notify::Notify;
use ringlog_base::{Origin, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::{Command, PartitionEntry, ReplicaHealth, owner_shard};
use ringlog_metrics::condition::{Condition, PartitionNames};
use ringlog_shard_context::log_format::PartitionList;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::Replicas;
use ringlog_storage::RETRY_PAUSE;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

pub(super) struct OfflineReplicas {
    node: Rc<NodeContext>,
    replicas: Rc<Replicas>,
    work: Rc<DiskWork>,
    /// The replicas whose logs no directory had at the start, although they may have existed.
    homeless: RefCell<SortedMap<TopicPartition, ReplicaHealth>>,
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
    pub(super) fn new(replicas: &Rc<Replicas>, work: Rc<DiskWork>) -> Rc<Self> {
        let (homeless, barred, offline, unreported, is_reporting, reported) = Default::default();
        let (node, replicas) = (replicas.node().clone(), replicas.clone());
        Rc::new(OfflineReplicas {
            node,
            replicas,
            work,
            homeless,
            barred,
            offline,
            unreported,
            is_reporting,
            reported,
        })
    }

    /// Forbids new logs of these partitions until the next start. Otherwise the offline directory could return with an older log
    /// while the new one is missing in turn, and the older log would lead.
    pub(super) fn bar(&self, keys: SortedSet<TopicPartition>) {
        *self.barred.borrow_mut() = keys;
    }

    /// While a configured directory is offline, the logs wait for it. Otherwise their directory has left the configuration,
    /// or was replaced.
    pub(super) fn add_homeless(&self, keys: &[TopicPartition]) {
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
                "the log directory of these replicas is gone: each is copied again as soon as another replica leads"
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
        if self.health(key) == ReplicaHealth::Lost && view.partition(key).is_some_and(may_begin_anew) {
            self.homeless.borrow_mut().remove(&key);
        }
        self.health(key) == ReplicaHealth::Online
    }

    fn health(&self, key: TopicPartition) -> ReplicaHealth {
        let storage = self.replicas.storage();
        let is_offline = storage.is_offline(key) || self.work.is_overdue(key);
        let otherwise = if is_offline { ReplicaHealth::Offline } else { ReplicaHealth::Online };
        self.homeless.borrow().get(&key).copied().unwrap_or(otherwise)
    }

    fn lacks_disk(&self, key: TopicPartition) -> bool {
        self.homeless.borrow().contains_key(&key) || self.replicas.storage().is_offline(key)
    }

    /// What the active controller has to learn about a replica, if anything.
    fn news(&self, key: TopicPartition) -> Option<ReplicaHealth> {
        // A broker without any directory is fenced, and ends.
        if self.replicas.storage().has_failed() {
            return None;
        }
        let (view, me) = (self.node.view().read(), self.node.id());
        let Some(entry) = view.partition(key).filter(|entry| entry.replicas.contains(&me)) else {
            self.homeless.borrow_mut().remove(&key);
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
        self.review(all.filter(|key| owner_shard(*key, self.node.shards()) == self.node.shard_id()));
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
