//! Decides on replicas whose log directory has failed, is gone, or has returned (KIP-858).

use super::Decided;
use super::brokers::find_broker_with_epoch;
use crate::change::{Election, StateOverrides};
use crate::command::{CommandOutcome, ReplicaHealth};
use crate::entry::{PartitionEntry, without};
use crate::state::ClusterState;
use ringlog_base::{BrokerEpoch, NodeId, SortedMap, TopicPartition};

/// An offline replica leaves the ISR like the replica of a fenced broker. If it was the last one, it stays eligible, and the
/// partition has no leader until the directory returns or an operator asks for an unclean election.
pub(super) fn report(
    state: &ClusterState,
    id: NodeId,
    epoch: BrokerEpoch,
    replicas: Vec<(TopicPartition, ReplicaHealth)>,
) -> Decided {
    find_broker_with_epoch(state, id, epoch)?;
    let change = |(key, health): (TopicPartition, ReplicaHealth)| {
        let entry = state.partition(key).filter(|entry| entry.replicas.contains(&id))?;
        let mut wish = PartitionEntry { offline: without(&entry.offline, &[id]), ..entry.clone() };
        if health != ReplicaHealth::Online {
            wish.isr = without(&entry.isr, &[id]);
            wish.offline = if entry.offline.contains(&id) {
                entry.offline.clone()
            } else {
                [&entry.offline[..], &[id]].concat()
            };
        }
        // While no other replica leads, this one may have the only copy, and its directory may still be put back.
        let is_replaceable = health == ReplicaHealth::Lost && entry.has_leader() && entry.leader != id;
        let overrides = StateOverrides {
            lossy: is_replaceable.then_some(id),
            ..StateOverrides::none(Election::OnlyIfNeeded)
        };
        state.partition_change(state.topic_by_id(key.topic)?, key.partition, wish, &overrides)
    };
    let once_each: SortedMap<_, _> = replicas.into_iter().collect();
    Ok((once_each.into_iter().filter_map(change).collect(), CommandOutcome::Done))
}
