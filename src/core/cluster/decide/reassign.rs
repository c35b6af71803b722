//! Partition reassignment (KIP-455). The new replicas are added, catch up and join the ISR. Only then are the old
//! replicas removed.

use super::refuse;
use crate::change::{Election, StateOverrides};
use crate::command::{CommandError, CommandOutcome, Reassignment};
use crate::entry::{PartitionEntry, Topic, without};
use crate::growth::note_reduced;
use crate::placement::assignment_error;
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::{ErrorCode, NodeId, SortedSet};

pub(super) fn reassign(
    state: &ClusterState,
    moves: &[Reassignment],
    factor_may_change: bool,
) -> (Vec<MetadataRecord>, CommandOutcome) {
    let mut records = Vec::new();
    let mut reduced = Vec::new();
    let mut seen = SortedSet::new();
    let mut results = Vec::with_capacity(moves.len());
    for request in moves {
        let decided = if seen.insert((&request.topic, request.partition)) {
            reassign_one(state, request, factor_may_change)
        } else {
            refuse(ErrorCode::InvalidRequest, "the partition is named twice")
        };
        if decided.is_ok() && lowers_factor(state, request) {
            reduced.push(request.topic.as_str());
        }
        results.push(decided.map(|record| records.extend(record)));
    }
    records.extend(note_reduced(state, &reduced));
    (records, CommandOutcome::Reassigned(results))
}

fn lowers_factor(state: &ClusterState, request: &Reassignment) -> bool {
    let index = usize::try_from(request.partition.0).ok();
    let entry = state.topic(&request.topic).and_then(|topic| topic.partitions.get(index?));
    entry
        .zip(request.replicas.as_ref())
        .is_some_and(|(entry, target)| target.len() < entry.replicas.len() - entry.removing.len())
}

fn reassign_one(
    state: &ClusterState,
    request: &Reassignment,
    factor_may_change: bool,
) -> Result<Option<MetadataRecord>, CommandError> {
    let (name, partition) = (&request.topic, request.partition);
    let unknown = |what: String| CommandError::new(ErrorCode::UnknownTopicOrPartition, what);
    let topic = state.topic(name).ok_or_else(|| unknown(format!("Unable to find a topic named {name}.")))?;
    let entry = usize::try_from(partition.0).ok().and_then(|index| topic.partitions.get(index));
    let entry = entry.ok_or_else(|| unknown(format!("Unable to find partition {name}:{partition}.")))?;
    let wish = match &request.replicas {
        None => cancel(topic, entry, request)?,
        Some(target) => begin(state, entry, target, factor_may_change)?,
    };
    check_reverted_replicas(entry, &wish, state.min_insync_replicas(topic))?;
    Ok(state.partition_change(topic, partition, wish, &StateOverrides::none(Election::Keep)))
}

/// An added replica counts for `min.insync.replicas` once it is in sync. Deleting the replica could therefore leave
/// acknowledged records with fewer copies than their producers were promised. Apache Kafka only keeps the last copy.
fn check_reverted_replicas(
    entry: &PartitionEntry,
    wish: &PartitionEntry,
    min_isr: usize,
) -> Result<(), CommandError> {
    let (kept, deleted): (Vec<NodeId>, Vec<NodeId>) =
        entry.isr.iter().chain(&entry.elr).partition(|node| wish.replicas.contains(node));
    match deleted.first() {
        Some(node) if kept.len() < min_isr.min(entry.before_reassignment().len()) => {
            let why = format!(
                "Unable to revert the reassignment in progress: without broker {node}, fewer than min.insync.replicas \
                 replicas would have all records. Wait for the others, or reassign to replicas that include broker {node}."
            );
            refuse(ErrorCode::InvalidReplicaAssignment, why)
        }
        _ => Ok(()),
    }
}

/// Restores the replicas from before the reassignment.
fn cancel(
    topic: &Topic,
    entry: &PartitionEntry,
    request: &Reassignment,
) -> Result<PartitionEntry, CommandError> {
    if !entry.is_reassigning() {
        let why = "No partition reassignment is in progress.";
        return refuse(ErrorCode::NoReassignmentInProgress, why);
    }
    let isr = without(&entry.isr, &entry.adding);
    if isr.is_empty() {
        let (name, partition) = (&topic.name, request.partition);
        let why = format!(
            "Unable to revert partition assignment for {name}:{partition} because it would require an unclean leader \
             election."
        );
        return refuse(ErrorCode::InvalidReplicaAssignment, why);
    }
    let replicas = entry.before_reassignment();
    Ok(PartitionEntry { replicas, isr, adding: Vec::new(), removing: Vec::new(), ..entry.clone() })
}

/// Begins a reassignment. A reassignment that is in progress is reverted first: the replicas that it was adding are
/// removed, unless the new reassignment keeps them.
fn begin(
    state: &ClusterState,
    entry: &PartitionEntry,
    target: &[NodeId],
    factor_may_change: bool,
) -> Result<PartitionEntry, CommandError> {
    if let Some(why) = assignment_error(state, target, &entry.replicas, target.len()) {
        return refuse(ErrorCode::InvalidReplicaAssignment, why);
    }
    let factor = without(&entry.replicas, &entry.removing).len();
    if !factor_may_change && factor != target.len() {
        let why = format!("The replication factor is changed from {factor} to {}", target.len());
        return refuse(ErrorCode::InvalidReplicationFactor, why);
    }
    let before = entry.before_reassignment();
    let (adding, removing) = (without(target, &before), without(&before, target));
    let mut replicas = target.to_vec();
    replicas.extend(&removing);
    let isr: Vec<NodeId> = entry.isr.iter().copied().filter(|node| replicas.contains(node)).collect();
    if isr.is_empty() && !entry.isr.is_empty() {
        let why = "all in-sync replicas belong to an earlier reassignment that would be reverted";
        return refuse(ErrorCode::InvalidReplicaAssignment, why);
    }
    Ok(PartitionEntry { replicas, isr, adding, removing, ..entry.clone() })
}
