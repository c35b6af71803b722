//! Assigns replicas their roles, leader or follower, as the metadata demands. Coordinators start and stop with
//! leadership.

mod incomplete;

use super::Partitions;
use super::effects::PendingEffects;
use crate::BrokerRuntime;
use crate::message::{IsrDecision, ToCoordinators, ToReplication, ToShares};
use crate::node::NodeContext;
use crate::outbox::Outbox;
use ringlog_base::{BrokerEpoch, LeaderEpoch, NodeId, Offset, TopicPartition};
use ringlog_cluster::{NO_LEADER, PartitionEntry, Topic};
use ringlog_io::{TimeSlice, World};
use ringlog_metrics::ReplicaCounts;
use ringlog_replica::{AssignedReplica, Assignment, ReplicaEvent};
use ringlog_storage::LogState;
use std::rc::Rc;

/// Converts a partition's metadata to the input of the replica's state machine. The metadata always includes
/// the registration of this process.
fn assignment<B: BrokerRuntime>(node: &NodeContext<B>, topic: &Topic, entry: &PartitionEntry) -> Assignment {
    let state = node.view().read();
    let member = |id: &NodeId| {
        let broker = state.broker(*id);
        let broker_epoch = broker.map_or(BrokerEpoch(-1), |broker| broker.epoch);
        AssignedReplica { id: *id, broker_epoch, is_active: state.is_active(*id) }
    };
    Assignment {
        leader: Some(entry.leader).filter(|leader| *leader != NO_LEADER),
        leader_epoch: entry.leader_epoch,
        partition_epoch: entry.partition_epoch,
        replicas: entry.replicas.iter().map(member).collect(),
        isr: entry.isr.clone(),
        elr: entry.elr.clone(),
        unclean_epoch: entry.unclean_epoch,
        registered: true,
        barred: entry.replicas.iter().copied().filter(|id| state.is_barred(topic, entry, *id)).collect(),
        is_withdrawn: node.view().withdrawal().successor(entry).is_some(),
        was_stopped_cleanly: node.clean_epoch().is_some(),
    }
}

/// Lets the leaders on this shard stop or resume serving, as the broker's `Withdrawal` demands.
pub(super) async fn review_leaders<B: BrokerRuntime>(partitions: Rc<Partitions<B>>) {
    let (node, slice) = (&partitions.node, TimeSlice::begin(partitions.node.world()));
    let is_serving = |key| partitions.with_replica(key, |it| it.replica.is_serving()) == Some(true);
    let keys: Vec<TopicPartition> = partitions.table.borrow().partitions.keys().copied().collect();
    for key in keys {
        slice.yield_if_over(node.world()).await;
        let was_serving = is_serving(key);
        if partitions.leads(key).is_some() {
            partitions.assign(key);
        }
        if was_serving && !is_serving(key) {
            // The coordinators keep their state: within one leader epoch, loading it again would miss uncommitted records.
            let mut out = node.outbox();
            out.send_local(ToCoordinators::Stalled(vec![key]));
            out.send_local(ToShares::Resigned(vec![key]));
            node.route(out);
        }
    }
}

/// The state of one replica, for the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaFacts {
    pub partition: TopicPartition,
    /// The epoch under which the replica leads and serves clients, if it does.
    pub leads: Option<LeaderEpoch>,
    /// The log end offset.
    pub end: Offset,
    /// Everything below this offset is durable.
    pub durable: Offset,
    pub high_watermark: Offset,
    /// The metadata of the partition, as far as this node knows.
    pub entry: Option<PartitionEntry>,
}

impl<B: BrokerRuntime> Partitions<B> {
    pub(crate) fn replicas(&self) -> Vec<ReplicaFacts> {
        let (table, view) = (self.table.borrow(), self.node.view().read());
        let online = table.partitions.iter().filter(|(_, partition)| partition.state() == LogState::Online);
        let facts = online.map(|(key, partition)| {
            let replica = &partition.replica;
            ReplicaFacts {
                partition: *key,
                leads: replica.is_serving().then(|| replica.epoch()),
                end: replica.log_end(),
                durable: replica.durable(),
                high_watermark: replica.high_watermark(),
                entry: view.partition(*key).cloned(),
            }
        });
        facts.collect()
    }

    /// Assigns a replica the role that it has in the metadata.
    pub(super) fn assign(&self, key: TopicPartition) {
        let found = {
            let view = self.node.view().read();
            let found = view.topic_by_id(key.topic).zip(view.partition(key));
            found.map(|(topic, entry)| (topic.name.clone(), assignment(&self.node, topic, entry)))
        };
        let Some((topic, assignment)) = found else { return };
        tracing::debug!(node = self.node.id().0, partition = %key, ?assignment, "assigning a replica");
        let leader = assignment.leader.filter(|leader| *leader != self.node.id());
        let (led_before, in_sync_before) = (self.leads(key), self.in_sync(key));
        let (mut pending, mut out) = (PendingEffects::default(), self.node.outbox());
        {
            let mut table = self.table.borrow_mut();
            let now_ms = self.node.world().wall_ms();
            table.step(
                key,
                ReplicaEvent::Assigned { assignment: Box::new(assignment), now_ms },
                &mut pending,
            );
        }
        self.forward(pending, &mut out);
        let leads_now = self.leads(key);
        if led_before.is_some() && led_before != leads_now {
            out.send_local(ToShares::Resigned(vec![key]));
            out.send_local(ToCoordinators::Resigned(vec![key]));
        }
        if led_before.is_some() && led_before == leads_now {
            let (before, now) = (in_sync_before, self.in_sync(key));
            let (shrunk, expanded) = (before.saturating_sub(now) as u64, now.saturating_sub(before) as u64);
            self.node.metrics().count_isr_changes(shrunk, expanded);
        }
        if let Some(epoch) = leads_now.filter(|_| led_before != leads_now) {
            out.send_local(ToCoordinators::Led { partition: key, topic, epoch });
        }
        out.send_local(ToReplication::SetLeader { partition: key, leader });
        self.node.route(out);
        self.replica_changed.notify();
    }

    /// The epoch under which the replica here leads. `None` if it doesn't.
    pub(super) fn leads(&self, key: TopicPartition) -> Option<LeaderEpoch> {
        let table = self.table.borrow();
        let replica = &table.partitions.get(&key)?.replica;
        replica.is_leading().then(|| replica.epoch())
    }

    fn in_sync(&self, key: TopicPartition) -> usize {
        self.with_replica(key, |partition| partition.replica.isr_size()).unwrap_or(0)
    }

    pub(super) fn update_replica_metrics(&self) {
        let mut seen = ReplicaCounts::default();
        for partition in self.table.borrow().partitions.values() {
            let replica = &partition.replica;
            seen.leaderless += usize::from(!replica.has_leader());
            seen.refusing_appends += usize::from(partition.state() == LogState::Stalled);
            if !replica.is_leading() {
                continue;
            }
            seen.led += 1;
            seen.under_min_isr += usize::from(!replica.has_min_isr());
            seen.under_replicated += usize::from(replica.followers().any(|follower| !follower.in_sync));
            let lag = replica.followers().filter_map(|follower| follower.lag).max().unwrap_or(0);
            seen.lag_max = seen.lag_max.max(usize::try_from(lag).unwrap_or(0));
        }
        self.node.metrics().set_replica_counts(seen);
    }

    pub(super) fn take_isr_decisions(&self, decisions: Vec<IsrDecision>, out: &mut Outbox) {
        let mut pending = PendingEffects::default();
        {
            let mut table = self.table.borrow_mut();
            for IsrDecision { partition, base: partition_epoch, result } in decisions {
                table.step(
                    partition,
                    ReplicaEvent::IsrProposalAnswered { partition_epoch, result },
                    &mut pending,
                );
            }
        }
        self.forward(pending, out);
    }
}
