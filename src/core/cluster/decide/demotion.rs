//! Takes half-broken brokers out of the partitions that work without them (`docs/internals/design/failover.md`).

use super::Decided;
use super::brokers::find_broker_with_epoch;
use crate::change::{Election, StateOverrides};
use crate::command::CommandOutcome;
use crate::demotion::Demotion;
use crate::entry::{PartitionEntry, Topic, without};
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::{BrokerEpoch, NodeId};

/// Begins, continues or ends a demotion. The broker loses its leaderships wherever another replica is in sync.
pub(super) fn demote(
    state: &ClusterState,
    id: NodeId,
    epoch: BrokerEpoch,
    demotion: Option<Demotion>,
) -> Decided {
    find_broker_with_epoch(state, id, epoch)?;
    let mut records = Vec::from_iter(state.demotion_record(id, demotion));
    if let Some(demotion) = demotion {
        records.extend(shrink(state, id, demotion.can_follow, |_| true));
    }
    Ok((records, CommandOutcome::Done))
}

/// Removes a follower from the ISR of the partitions of one leader, from which it can't fetch.
pub(super) fn remove_follower(state: &ClusterState, leader: NodeId, follower: NodeId) -> Vec<MetadataRecord> {
    shrink(state, follower, false, |entry| entry.leader == leader)
}

fn shrink(
    state: &ClusterState,
    id: NodeId,
    can_follow: bool,
    concerns: impl Fn(&PartitionEntry) -> bool,
) -> Vec<MetadataRecord> {
    let overrides = StateOverrides { demoted: Some(id), ..StateOverrides::none(Election::Keep) };
    let change = |(topic, partition, entry): (&Topic, _, &PartitionEntry)| {
        let rest = without(&entry.isr, &[id]);
        if !rest.iter().any(|other| state.demotion(*other).is_none()) {
            return None;
        }
        let is_spare = rest.len() >= state.isr_size_without(topic, entry, can_follow);
        let isr = if is_spare { rest } else { entry.isr.clone() };
        state.partition_change(topic, partition, PartitionEntry { isr, ..entry.clone() }, &overrides)
    };
    let concerned = state.partitions().filter(|(.., entry)| entry.isr.contains(&id) && concerns(entry));
    concerned.filter_map(change).collect()
}
