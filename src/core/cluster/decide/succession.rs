//! Moves the leadership from a replica that has found its log incomplete to a follower with a longer log
//! (`docs/internals/design/failover.md`).

use crate::command::Succession;
use crate::entry::{PartitionEntry, without};
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::{LeaderEpoch, NodeId, PartitionEpoch, SortedSet};

/// Transfers partitions to the successors that their leader requests. Every request with the current leader epoch ends
/// that epoch, even if the successor can no longer lead. Otherwise a delayed duplicate could elect the successor after
/// the leader has committed records that the successor lacks.
pub(super) fn yield_leadership(
    state: &ClusterState,
    leader: NodeId,
    successions: &[Succession],
) -> Vec<MetadataRecord> {
    let mut seen = SortedSet::new();
    let change = |succession: &Succession| {
        let &Succession { partition: key, leader_epoch, successor, successor_epoch } = succession;
        let (topic, was) = state.topic_by_id(key.topic).zip(state.partition(key))?;
        if was.leader != leader || was.leader_epoch != leader_epoch || !seen.insert(key) {
            return None;
        }
        let mut entry = PartitionEntry {
            leader_epoch: LeaderEpoch(was.leader_epoch.0 + 1),
            partition_epoch: PartitionEpoch(was.partition_epoch.0 + 1),
            ..was.clone()
        };
        // A broker that has registered again may have come back with fewer records.
        let is_same = state.broker(successor).is_some_and(|broker| broker.epoch == successor_epoch);
        if is_same && state.is_active(successor) && was.replicas.contains(&successor) {
            // The other in-sync replicas have no more records than the old leader, so they don't stay eligible.
            (entry.leader, entry.isr) = (successor, vec![successor]);
            let needs_others = state.min_insync_replicas(topic) > 1;
            entry.elr = if needs_others { without(&was.elr, &[successor]) } else { Vec::new() };
            entry.departed = without(&was.departed, &[successor]);
            entry.last_known_elr = without(&was.last_known_elr, &[successor]);
        }
        Some(MetadataRecord::PartitionChange { topic: key.topic, partition: key.partition, entry })
    };
    successions.iter().filter_map(change).collect()
}
