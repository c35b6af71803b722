//! Applies committed changes to the metadata that all shards of this node read. Only the first shard does so.
//!
//! Shards read their copy without a lock, so a copy can't change while it is in use. Two copies therefore take turns: a change
//! is applied to the spare copy, which the shards then adopt. The other copy becomes the spare, and catches up before the next
//! change. A node with a single shard changes its only copy in place.

use ringlog_base::{NodeId, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_cluster::{ClusterState, MetadataRecord};
use ringlog_shard_context::message::{ChangeScope, MetadataChange};
use ringlog_wire::Str;
use std::sync::Arc;

/// The copy of the metadata that the shards don't read at present.
#[derive(Default)]
pub(super) struct SpareCopy {
    /// The copy, and the records that it lacks. `None` until a change finds the current copy in use.
    spare: Option<(Arc<ClusterState>, Vec<MetadataRecord>)>,
    /// Whether the node has received the metadata since the process started.
    is_installed: bool,
}

impl SpareCopy {
    /// Replaces the metadata. Except at the start, this means that the node has missed some changes, so every topic may
    /// have changed.
    pub(super) fn install(
        &mut self,
        current: &mut Arc<ClusterState>,
        state: ClusterState,
        node: NodeId,
    ) -> MetadataChange {
        let (before, after) = (topic_names(current), topic_names(&state));
        let mut change = MetadataChange {
            revocation: current.revoked_by(&state),
            standings: vec![state.is_active(node)],
            ..MetadataChange::default()
        };
        (*current, self.spare) = (Arc::new(state), None);
        if std::mem::replace(&mut self.is_installed, true) {
            let deleted = before.iter().filter(|(id, _)| !after.contains_key(id));
            change.deleted_topics = Some(deleted.map(|(_, name)| name.clone()).collect());
            change.changes_group_settings = true;
            let topics: SortedSet<TopicId> = before.into_keys().chain(after.into_keys()).collect();
            let (partitions, brokers) = Default::default();
            change.scope = ChangeScope::Changed { topics: topics.into_iter().collect(), partitions, brokers };
        }
        change
    }

    /// Makes `current` a copy that has the records too. This is cheap if no shard reads the spare copy any more.
    pub(super) fn apply(
        &mut self,
        current: &mut Arc<ClusterState>,
        records: Vec<MetadataRecord>,
        node: NodeId,
    ) -> MetadataChange {
        if let Some(state) = Arc::get_mut(current) {
            self.spare = None;
            return apply(state, &records, node);
        }
        let (mut next, lacking) = self.spare.take().unwrap_or_else(|| (current.clone(), Vec::new()));
        let state = Arc::make_mut(&mut next);
        lacking.iter().for_each(|record| state.apply(record));
        let change = apply(state, &records, node);
        self.spare = Some((std::mem::replace(current, next), records));
        change
    }
}

/// Applies records, and notes what they mean for the parts of a shard.
fn apply(state: &mut ClusterState, records: &[MetadataRecord], node: NodeId) -> MetadataChange {
    let mut change = MetadataChange { tier_heads: new_heads(records), ..MetadataChange::default() };
    let (mut topics, mut deleted, mut changes_acls) = (SortedSet::new(), Vec::new(), false);
    let (mut partitions, mut brokers) = (SortedSet::new(), SortedSet::new());
    for record in records {
        match record {
            MetadataRecord::RemoveTopic { topic } => {
                deleted.extend(state.topic_by_id(*topic).map(|topic| topic.name.clone()));
            }
            MetadataRecord::GroupConfigs { .. } => change.changes_group_settings = true,
            MetadataRecord::Acl { .. } | MetadataRecord::RemoveAcl { .. } => changes_acls = true,
            _ => {}
        }
        state.add_revoked(record, &mut change.revocation);
        state.apply(record);
        brokers.extend(record.broker());
        change.standings.extend(record.broker().filter(|id| *id == node).map(|id| state.is_active(id)));
        match record.partition() {
            Some(partition) => partitions.extend([partition]),
            None => topics.extend(record.topic()),
        }
    }
    if records.iter().any(MetadataRecord::changes_defaults) {
        topics.extend(state.topics().map(|topic| topic.id));
    }
    // ACLs decide which topics the regular expressions of consumers match.
    change.deleted_topics = (!topics.is_empty() || changes_acls).then_some(deleted);
    change.scope = ChangeScope::Changed { topics: topics.into_iter().collect(), partitions, brokers };
    change
}

/// The partitions that get new heads; `None` if a record concerns more than the tier.
fn new_heads(records: &[MetadataRecord]) -> Option<Vec<TopicPartition>> {
    let mut heads = Vec::new();
    for record in records {
        match record {
            MetadataRecord::TierHead { partition, .. } => heads.push(*partition),
            MetadataRecord::TierStatus(_) => {}
            _ => return None,
        }
    }
    Some(heads)
}

fn topic_names(state: &ClusterState) -> SortedMap<TopicId, Str> {
    state.topics().map(|topic| (topic.id, topic.name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(next: i64) -> MetadataRecord {
        MetadataRecord::ProducerIds { next }
    }

    #[test]
    fn two_copies_take_turns_and_neither_changes_while_it_is_read() {
        let (mut spare, mut current) = (SpareCopy::default(), Arc::<ClusterState>::default());
        let (mut expected, mut addresses) = (ClusterState::default(), SortedSet::new());
        for next in 1..10 {
            let read = current.clone();
            spare.apply(&mut current, vec![record(next)], NodeId(1));
            assert_eq!(*read, expected);
            expected.apply(&record(next));
            assert_eq!(*current, expected);
            addresses.insert(Arc::as_ptr(&current));
        }
        assert_eq!(addresses.len(), 2);
    }

    #[test]
    fn a_single_reader_needs_no_spare_copy() {
        let (mut spare, mut current) = (SpareCopy::default(), Arc::<ClusterState>::default());
        spare.apply(&mut current, vec![record(1)], NodeId(1));
        assert_eq!((current.applied(), spare.spare.is_none()), (1, true));
    }
}
