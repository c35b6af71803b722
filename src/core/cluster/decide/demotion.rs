//! Takes half-broken brokers out of the partitions that work without them (`docs/adr/0050-half-broken-brokers.md`).

use super::Decided;
use super::brokers::find_broker_with_epoch;
use crate::change::{Election, StateOverrides};
use crate::command::CommandOutcome;
use crate::entry::{PartitionEntry, Topic, without};
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::{BrokerEpoch, NodeId};
use ringlog_metrics::condition::DemotionReason;

/// Begins, continues or ends a demotion. The broker loses its leaderships wherever another replica is in sync.
pub(super) fn demote(
    state: &ClusterState,
    id: NodeId,
    epoch: BrokerEpoch,
    reason: Option<DemotionReason>,
) -> Decided {
    find_broker_with_epoch(state, id, epoch)?;
    let mut records = Vec::from_iter(state.demotion_record(id, reason));
    if reason.is_some() {
        records.extend(shrink(state, id, |_| true));
    }
    Ok((records, CommandOutcome::Done))
}

/// Removes a follower from the ISR of the partitions of one leader, from which it can't fetch.
pub(super) fn remove_follower(state: &ClusterState, leader: NodeId, follower: NodeId) -> Vec<MetadataRecord> {
    shrink(state, follower, |entry| entry.leader == leader)
}

fn shrink(
    state: &ClusterState,
    id: NodeId,
    concerns: impl Fn(&PartitionEntry) -> bool,
) -> Vec<MetadataRecord> {
    let overrides = StateOverrides { demoted: Some(id), ..StateOverrides::none(Election::Keep) };
    let change = |(topic, partition, entry): (&Topic, _, &PartitionEntry)| {
        let rest = without(&entry.isr, &[id]);
        if !rest.iter().any(|other| state.demotion(*other).is_none()) {
            return None;
        }
        let isr = if rest.len() >= state.required_isr_size(topic, entry) { rest } else { entry.isr.clone() };
        state.partition_change(topic, partition, PartitionEntry { isr, ..entry.clone() }, &overrides)
    };
    let concerned = state.partitions().filter(|(.., entry)| entry.isr.contains(&id) && concerns(entry));
    concerned.filter_map(change).collect()
}
