//! Replicas whose logs have run out of disk space or file descriptors.
//!
//! A stalled replica rejects appends. Requests that wait for earlier appends get an error, although their records may
//! still become durable. The replica leaves the in-sync replicas, so that the others go on without it. The last in-sync
//! replica stays (`docs/internals/design/disks.md`).

use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_base::notify::Notify;
use ringlog_base::{SortedMap, TopicPartition};
use ringlog_cluster::Command;
use ringlog_replica::ReplicaEvent;
use ringlog_shard_context::log_format::PartitionList;
use ringlog_shard_context::message::{ToCoordinators, ToReplication};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::Replicas;
use ringlog_storage::{Health, RETRY_PAUSE, ShardStorage, StorageError};
use std::rc::Rc;
use std::time::Duration;

/// A leader leaves the ISR this much later than a follower would, so that the leader stays if all disks fill at the
/// same time. A new leader that can't flush its log would never learn which records are committed.
const LEADER_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Shortage {
    health: Health,
    node: Rc<NodeContext>,
    replicas: Rc<Replicas>,
    /// A replica has run out of space or file descriptors.
    blocked: Notify,
}

impl Shortage {
    pub(super) fn new(replicas: &Rc<Replicas>, storage: &ShardStorage) -> Rc<Self> {
        Rc::new(Shortage {
            health: storage.health(),
            node: replicas.node().clone(),
            replicas: replicas.clone(),
            blocked: Notify::default(),
        })
    }

    /// Has the replicas whose logs are blocked leave the in-sync replicas.
    pub(super) fn note_blocked(&self) {
        self.blocked.notify();
    }

    /// Rejects the requests that wait for appends which couldn't be written.
    pub(super) fn stall(
        &self,
        keys: &[TopicPartition],
        newly: &[TopicPartition],
        cause: Option<&StorageError>,
    ) {
        let mut rejecting = PartitionList::default();
        for &key in newly {
            self.replicas.with(key, |partition| rejecting.add(partition.topic(), key.partition));
        }
        if let (Some(error), Some(suppressed)) = (cause, self.node.may_log("appends rejected")) {
            let what = rejecting.counted("rejects", "reject");
            let until =
                if matches!(error, StorageError::Hung(_)) { "the disk works again" } else { "there is room" };
            tracing::error!(%error, suppressed, "{what} appends until {until}: {rejecting}");
        }
        self.note_blocked();
        let mut out = self.node.outbox();
        self.replicas.change(&mut out, |table, pending| {
            keys.iter().for_each(|&key| table.step(key, ReplicaEvent::NoSpace, pending));
        });
        out.send_local(ToCoordinators::Stalled(keys.to_vec()));
        self.node.route(out);
    }

    /// Resumes stalled replicas whose appends have now been written.
    pub(super) fn resume(&self, keys: &[TopicPartition]) {
        let (mut accepting, mut out) = (PartitionList::default(), self.node.outbox());
        for &key in keys {
            self.replicas.with(key, |partition| {
                accepting.add(partition.topic(), key.partition);
                // A stalled follower doesn't fetch, so its fetch task may be idle and has to be woken.
                if let Some(position) = partition.replica().fetch_position() {
                    out.send_local(ToReplication::SetLeader {
                        partition: key,
                        leader: Some(position.leader),
                    });
                }
            });
        }
        if let Some(suppressed) = self.node.may_log("appends accepted") {
            let what = accepting.counted("accepts", "accept");
            tracing::info!(suppressed, "{what} appends again: {accepting}");
        }
        self.node.route(out);
    }

    /// Takes replicas that can't append out of the in-sync replicas, until the shard ends.
    pub(super) async fn leave_task(self: Rc<Self>) {
        loop {
            self.blocked.until(|| !self.health.blocked_logs().is_empty()).await;
            let partitions = leaving(&self.node, &self.health.blocked_logs());
            if let Some(broker_epoch) = self.node.broker_epoch().filter(|_| !partitions.is_empty()) {
                if let Some(suppressed) = self.node.may_log("leaving") {
                    let what = "replicas that can't append leave the in-sync replicas until they can";
                    tracing::warn!(partitions = partitions.len(), suppressed, "{what}");
                }
                let broker = self.node.id();
                self.node.command(vec![Command::LeaveIsr { broker, broker_epoch, partitions }]).await;
            }
            self.node.world().sleep(RETRY_PAUSE).await;
        }
    }
}

/// The blocked replicas that are in sync and can leave the ISR, because another replica is in sync too.
fn leaving(node: &NodeContext, blocked: &SortedMap<TopicPartition, Duration>) -> Vec<TopicPartition> {
    let (view, me, now) = (node.view().read(), node.id(), node.world().mono());
    let leaves = |(key, since): &(&TopicPartition, &Duration)| {
        let entry = view.partition(**key).filter(|entry| entry.can_leave_isr(me));
        entry.is_some_and(|entry| entry.leader != me || now >= **since + LEADER_DELAY)
    };
    blocked.iter().filter(leaves).map(|(key, _)| *key).take(RECORDS_PER_PROPOSAL_MAX).collect()
}
