//! Decides leader elections: preferred and unclean elections that a client or the leader balancer requests, and
//! elections that relieve brokers in maintenance.

use super::refuse;
use crate::change::{Election, StateOverrides};
use crate::command::{CommandError, CommandOutcome, ElectionResult};
use crate::entry::{PartitionEntry, Topic};
use crate::loss::Loss;
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::limits::LEADERS_MOVED_AT_ONCE_MAX;
use ringlog_base::{ErrorCode, PartitionIndex, SortedSet};
use ringlog_wire::Str;

pub(super) fn elect(
    state: &ClusterState,
    partitions: Option<Vec<(Str, PartitionIndex)>>,
    unclean: bool,
) -> (Vec<MetadataRecord>, CommandOutcome) {
    let requested = partitions.unwrap_or_else(|| {
        let needy = state.partitions().filter(|(_, _, entry)| is_needed(entry, unclean));
        needy.map(|(topic, partition, _)| (topic.name.clone(), partition)).collect()
    });
    let mut records: Vec<MetadataRecord> = Vec::new();
    let mut all = Vec::with_capacity(requested.len());
    let mut seen = SortedSet::new();
    for (topic, partition) in requested {
        let first = seen.insert((topic.clone(), partition));
        let result = if first { elect_one(state, &topic, partition, unclean) } else { election_not_needed() };
        let result = result.map(|(record, lossy)| {
            if let (true, MetadataRecord::PartitionChange { entry, .. }, Some(key)) =
                (lossy, &record, record.partition())
            {
                records.extend(state.loss_record(key, Loss { epoch: entry.leader_epoch, end: None }));
            }
            records.push(record);
            lossy
        });
        all.push(ElectionResult { topic, partition, result });
    }
    (records, CommandOutcome::Elected(all))
}

fn is_needed(entry: &PartitionEntry, unclean: bool) -> bool {
    if unclean { !entry.has_leader() } else { entry.leader != entry.preferred() }
}

fn election_not_needed<T>() -> Result<T, CommandError> {
    refuse(ErrorCode::ElectionNotNeeded, "Leader election not needed for topic partition.")
}

/// Returns the record of a partition's election, and whether acknowledged records may be lost by it.
fn elect_one(
    state: &ClusterState,
    name: &Str,
    partition: PartitionIndex,
    unclean: bool,
) -> Result<(MetadataRecord, bool), CommandError> {
    let unknown = |what: String| CommandError::new(ErrorCode::UnknownTopicOrPartition, what);
    let topic = state.topic(name).ok_or_else(|| unknown(format!("No such topic as {name}")))?;
    let entry = usize::try_from(partition.0).ok().and_then(|index| topic.partitions.get(index));
    let entry = entry.ok_or_else(|| unknown(format!("No such partition as {name}-{partition}")))?;
    if !is_needed(entry, unclean) {
        return election_not_needed();
    }
    let election = if unclean { Election::Unclean } else { Election::Preferred };
    let record = state.partition_change(topic, partition, entry.clone(), &StateOverrides::none(election));
    match record {
        Some(MetadataRecord::PartitionChange { topic, partition, entry: mut after }) => {
            let was_complete = entry.isr.contains(&after.leader) || entry.elr.contains(&after.leader);
            let lossy = !was_complete || entry.offline.contains(&after.leader);
            if lossy {
                after.unclean_epoch = Some(after.leader_epoch);
            }
            Ok((MetadataRecord::PartitionChange { topic, partition, entry: after }, lossy))
        }
        _ if unclean => {
            let why = "Eligible topic partition leaders are not available.";
            refuse(ErrorCode::EligibleLeadersNotAvailable, why)
        }
        _ => refuse(ErrorCode::PreferredLeaderNotAvailable, "The preferred leader was not available."),
    }
}

/// Partitions whose preferred replica could lead but does not. Preferred replicas on brokers that are demoted or in
/// maintenance are ignored.
pub(crate) fn imbalanced(
    state: &ClusterState,
) -> impl Iterator<Item = (&Topic, PartitionIndex, &PartitionEntry)> {
    state.partitions().filter(|(_, _, entry)| {
        let preferred = entry.preferred();
        let could = || {
            let is_in_sync = entry.isr.contains(&preferred) && state.is_active(preferred);
            is_in_sync && !state.leads_last(preferred)
        };
        entry.has_leader() && entry.leader != preferred && could()
    })
}

/// Moves some leaderships back to the preferred replicas. Not all at once, because every move makes clients look for
/// the new leader.
pub(super) fn balance(state: &ClusterState) -> Vec<MetadataRecord> {
    move_some(state, imbalanced(state))
}

/// Moves some leaderships away from brokers in maintenance.
pub(super) fn hand_over(state: &ClusterState) -> Vec<MetadataRecord> {
    move_some(state, state.led_in_maintenance())
}

fn move_some<'a>(
    state: &'a ClusterState,
    partitions: impl Iterator<Item = (&'a Topic, PartitionIndex, &'a PartitionEntry)>,
) -> Vec<MetadataRecord> {
    let overrides = StateOverrides::none(Election::Preferred);
    let some = partitions.take(LEADERS_MOVED_AT_ONCE_MAX);
    some.filter_map(|(topic, partition, entry)| {
        state.partition_change(topic, partition, entry.clone(), &overrides)
    })
    .collect()
}
