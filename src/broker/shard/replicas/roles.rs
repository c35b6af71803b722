//! Assigns replicas their roles, leader or follower, as the metadata demands. Coordinators start and stop with
//! leadership.

use super::bootstrap::must_bootstrap;
use super::losses;
use super::replicas::Replicas;
use super::tier::follow_head;
use ringlog_base::{BrokerEpoch, NodeId, TopicPartition};
use ringlog_cluster::{Cut, NO_LEADER, PartitionEntry, Topic};
use ringlog_io::TimeSlice;
use ringlog_replica::{AssignedReplica, Assignment, ReplicaEvent, Writer};
use ringlog_shard_context::message::{IsrDecision, ToCoordinators, ToReplication, ToShares};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use std::rc::Rc;

/// Converts a partition's metadata to the input of the replica's state machine. The metadata always includes
/// the registration of this process.
fn assignment(node: &NodeContext, topic: &Topic, entry: &PartitionEntry) -> Assignment {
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
        barred: entry
            .replicas
            .iter()
            .copied()
            .filter(|id| state.is_barred(topic, entry, *id) || entry.offline.contains(id))
            .collect(),
        is_withdrawn: node.view().withdrawal().successor(entry).is_some(),
        was_stopped_cleanly: node.clean_epoch().is_some(),
        writer: match state.read_only(topic.id) {
            None if state.frozen().contains_key(&topic.id) => Writer::Nobody,
            None => Writer::Clients,
            Some(mirrored) if mirrored.phase.follows_source() => Writer::Mirror,
            Some(_) => Writer::Markers,
        },
    }
}

/// Lets the leaders on this shard stop or resume serving, as the broker's `Withdrawal` demands.
pub async fn review_leaders(replicas: Rc<Replicas>) {
    let (node, slice) = (replicas.node(), TimeSlice::begin(replicas.node().world()));
    let is_serving = |key| replicas.with(key, |it| it.replica().is_serving()) == Some(true);
    for key in replicas.keys() {
        slice.yield_if_over(node.world()).await;
        let was_serving = is_serving(key);
        // The leader of a mirrored partition may be restarting its log, and must keep its role until that is done.
        if replicas.leads(key).is_some() && !replicas.reader().marks(key).is_truncating {
            assign(&replicas, key);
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

/// The cut that reversals demand of an open replica, unless its log has made the cut.
pub fn due_cut(replicas: &Replicas, key: TopicPartition) -> Option<Cut> {
    let view = replicas.node().view().read();
    let (reversed, last_epoch) =
        (view.reversed(key)?, replicas.with(key, |it| it.replica().log().last_epoch())?);
    reversed.due(replicas.reader().marks(key).cut_epoch, last_epoch)
}

/// Assigns a replica the role that it has in the metadata.
pub fn assign(replicas: &Replicas, key: TopicPartition) {
    let node = replicas.node();
    let found = {
        let view = node.view().read();
        let found = view.topic_by_id(key.topic).zip(view.partition(key));
        found.map(|(topic, entry)| (topic.name.clone(), assignment(node, topic, entry)))
    };
    let Some((topic, mut assignment)) = found else { return };
    if due_cut(replicas, key).is_some() {
        replicas.note_uncut(key);
        // A replica that has just been opened would take itself for a follower whose log a leader has checked.
        if replicas.with(key, |it| it.replica().has_leader()) != Some(true) {
            return;
        }
        assignment.leader = None;
    }
    assignment
        .leader
        .take_if(|_| replicas.get_mut(key).is_some_and(|mut it| must_bootstrap(replicas, &mut it)));
    tracing::debug!(node = node.id().0, partition = %key, ?assignment, "assigning a replica");
    let leader = assignment.leader.filter(|leader| *leader != node.id());
    let in_sync = || replicas.with(key, |partition| partition.replica().isr_size()).unwrap_or(0);
    let (led_before, in_sync_before) = (replicas.leads(key), in_sync());
    let (now_ms, mut out) = (node.world().wall_ms(), node.outbox());
    let event = ReplicaEvent::Assigned { assignment: Box::new(assignment), now_ms };
    replicas.change(&mut out, |table, pending| {
        table.get_mut(key).into_iter().for_each(|partition| follow_head(replicas, partition, pending));
        table.step(key, event, pending);
    });
    let leads_now = replicas.leads(key);
    if led_before.is_some() && led_before != leads_now {
        out.send_local(ToShares::Resigned(vec![key]));
        out.send_local(ToCoordinators::Resigned(vec![key]));
    }
    if led_before.is_some() && led_before == leads_now {
        let (before, now) = (in_sync_before, in_sync());
        let (shrunk, expanded) = (before.saturating_sub(now) as u64, now.saturating_sub(before) as u64);
        node.metrics().count_isr_changes(shrunk, expanded);
    }
    if let Some(epoch) = leads_now.filter(|_| led_before != leads_now) {
        losses::report_elections(replicas, key);
        out.send_local(ToCoordinators::Led { partition: key, topic, epoch });
    }
    out.send_local(ToReplication::SetLeader { partition: key, leader });
    node.route(out);
    replicas.note_change();
}

pub fn take_isr_decisions(replicas: &Replicas, decisions: Vec<IsrDecision>, out: &mut Outbox) {
    replicas.change(out, |table, pending| {
        for IsrDecision { partition, base: partition_epoch, result } in decisions {
            table.step(partition, ReplicaEvent::IsrProposalAnswered { partition_epoch, result }, pending);
        }
    });
}

/// Whether no other replica is known to have all acknowledged records.
pub fn is_last_replica(node: &NodeContext, key: TopicPartition) -> bool {
    let (view, me) = (node.view().read(), node.id());
    let others = |entry: &PartitionEntry| entry.isr.iter().chain(&entry.elr).any(|node| *node != me);
    !view.partition(key).is_some_and(others)
}

/// Whether no other replica can have the records. A replica that is being added would get them from this replica.
pub fn is_only_replica(node: &NodeContext, key: TopicPartition) -> bool {
    let (view, me) = (node.view().read(), node.id());
    let others = |entry: &PartitionEntry| {
        entry.replicas.iter().any(|id| *id != me && view.broker(*id).is_some() && !entry.adding.contains(id))
    };
    is_last_replica(node, key) && !view.partition(key).is_some_and(others)
}

/// Whether this replica leads, or is in the ISR or ELR, as far as this shard knows.
pub fn is_relied_on(node: &NodeContext, key: TopicPartition) -> bool {
    let (view, me) = (node.view().read(), node.id());
    let entry = view.partition(key);
    entry.is_some_and(|entry| entry.leader == me || entry.isr.contains(&me) || entry.elr.contains(&me))
}
