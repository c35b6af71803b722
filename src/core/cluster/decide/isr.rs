//! Decides on ISR changes that partition leaders request (AlterPartition). A change is accepted only if it is based on
//! the current state: the current leader epoch, partition epoch and broker epochs. The order of the checks and the
//! error codes are Apache Kafka's (`ReplicationControlManager`).

use super::{Decided, refuse};
use crate::change::{Election, StateOverrides};
use crate::command::{CommandOutcome, IsrChange};
use crate::entry::{PartitionEntry, Topic};
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::{BrokerEpoch, ErrorCode, NodeId, PartitionEpoch, SortedSet};

pub(super) fn alter(
    state: &ClusterState,
    broker: NodeId,
    broker_epoch: BrokerEpoch,
    changes: &[IsrChange],
) -> Decided {
    if state.broker(broker).is_none_or(|entry| entry.epoch != broker_epoch) {
        return refuse(
            ErrorCode::StaleBrokerEpoch,
            format!("broker {broker} isn't registered with this epoch"),
        );
    }
    let mut records = Vec::new();
    let mut results = Vec::with_capacity(changes.len());
    let mut seen = SortedSet::new();
    for change in changes {
        // A second change of the same partition would be based on an entry that the first change has made obsolete.
        let decided = match seen.insert(change.partition) {
            true => alter_one(state, broker, change),
            false => Err(ErrorCode::InvalidUpdateVersion),
        };
        results.push(decided.and_then(|(record, result)| {
            records.extend(record);
            result
        }));
    }
    Ok((records, CommandOutcome::Isr(results)))
}

type Altered = (Option<MetadataRecord>, Result<PartitionEpoch, ErrorCode>);

fn alter_one(state: &ClusterState, broker: NodeId, change: &IsrChange) -> Result<Altered, ErrorCode> {
    let topic = state.topic_by_id(change.partition.topic).ok_or(ErrorCode::UnknownTopicId)?;
    let partition = change.partition.partition;
    let entry = state.partition(change.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    check_epochs(entry, broker, change)?;
    let isr = check_members(state, topic, entry, change)?;
    let wish = PartitionEntry { isr, ..entry.clone() };
    let Some(record) = state.partition_change(topic, partition, wish, &StateOverrides::none(Election::Keep))
    else {
        return Ok((None, Ok(entry.partition_epoch)));
    };
    let MetadataRecord::PartitionChange { entry: after, .. } = &record else {
        return Err(ErrorCode::UnknownServerError);
    };
    // The change completed a reassignment, which started a new leader epoch. The sender's leader epoch is therefore
    // over.
    let result = match after.leader_epoch == entry.leader_epoch {
        true => Ok(after.partition_epoch),
        false => Err(ErrorCode::NewLeaderElected),
    };
    Ok((Some(record), result))
}

fn check_epochs(entry: &PartitionEntry, broker: NodeId, change: &IsrChange) -> Result<(), ErrorCode> {
    // The sender knows a newer state than this node, so this node is no longer the active controller.
    if change.leader_epoch > entry.leader_epoch || change.partition_epoch > entry.partition_epoch {
        return Err(ErrorCode::NotController);
    }
    if change.leader_epoch < entry.leader_epoch {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if broker != entry.leader {
        return Err(ErrorCode::InvalidRequest);
    }
    if change.partition_epoch < entry.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    Ok(())
}

/// Returns the requested members if all of them may be in sync.
fn check_members(
    state: &ClusterState,
    topic: &Topic,
    entry: &PartitionEntry,
    change: &IsrChange,
) -> Result<Vec<NodeId>, ErrorCode> {
    let isr: Vec<NodeId> = change.isr.iter().map(|(node, _)| *node).collect();
    let once = isr.iter().collect::<SortedSet<_>>().len() == isr.len();
    let known = isr.iter().all(|node| entry.replicas.contains(node));
    if !once || !known || !isr.contains(&entry.leader) {
        return Err(ErrorCode::InvalidRequest);
    }
    let eligible = |(node, epoch): &(NodeId, BrokerEpoch)| {
        let Some(broker) = state.broker(*node) else { return false };
        // An unknown broker epoch (-1) is accepted for a current ISR member. If that broker had registered again, it
        // would no longer be in the ISR.
        let same = broker.epoch == *epoch || *epoch == BrokerEpoch(-1) && entry.isr.contains(node);
        broker.is_active() && same && !entry.offline.contains(node) && !state.is_barred(topic, entry, *node)
    };
    if !change.isr.iter().all(eligible) {
        return Err(ErrorCode::IneligibleReplica);
    }
    Ok(isr)
}
