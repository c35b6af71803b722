//! Applies committed changes to the metadata that all shards of this node read. Only the first shard does so.
//!
//! Shards read their copy without a lock, so a copy can't change while it is in use. Two copies therefore take turns: a change
//! is applied to the spare copy, which the shards then adopt. The other copy becomes the spare, and catches up before the next
//! change. A shard that is stuck, for example on a disk, keeps its old copy and holds up nobody: the others get a new spare.

use bytes::Bytes;
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_cluster::{ClusterState, MetadataRecord};
use ringlog_shard_context::message::{ChangeScope, MetadataChange, ToMetadata};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The shard pauses before it applies a change with more records than this. It has just applied them to the quorum's copy of the
/// metadata, and the pause lets it serve clients in between.
const RECORDS_WITHOUT_PAUSE_MAX: usize = 4096;
const LARGE_CHANGE_PAUSE: Duration = Duration::from_millis(10);

/// How often a change waits for the shards to stop reading the spare copy, before it makes a new copy instead.
const SPARE_PAUSES_MAX: usize = 50;
const SPARE_PAUSE: Duration = Duration::from_millis(1);

/// What the quorum has committed. The number is the last entry of the metadata log that it includes.
pub(super) enum Committed {
    State(u64, Bytes),
    Records(u64, Vec<MetadataRecord>),
}

/// Queues committed changes, applies them, and sends the new state to every shard.
#[derive(Default)]
pub(super) struct Distributor {
    queue: RefCell<VecDeque<Committed>>,
    queued: Notify,
}

impl Distributor {
    pub(super) fn queue(&self, committed: Committed) {
        let mut queue = self.queue.borrow_mut();
        match (queue.back_mut(), committed) {
            (Some(Committed::Records(last, queued)), Committed::Records(index, records))
                if queued.len() + records.len() <= RECORDS_WITHOUT_PAUSE_MAX =>
            {
                *last = index;
                queued.extend(records);
            }
            (_, committed) => queue.push_back(committed),
        }
        self.queued.notify();
    }

    /// Applies the queued changes and sends the results to all shards, until the shard ends.
    pub(super) async fn run(&self, node: &NodeContext) {
        let mut copies = Copies::default();
        loop {
            self.queued.until(|| !self.queue.borrow().is_empty()).await;
            for _ in (0..SPARE_PAUSES_MAX).take_while(|_| copies.is_spare_in_use()) {
                node.world().sleep(SPARE_PAUSE).await;
            }
            let committed = self.queue.borrow_mut().pop_front().expect("only this task takes changes");
            let (index, change) = match committed {
                Committed::State(index, state) => {
                    let state = ClusterState::decode(state).expect("the quorum sends valid metadata");
                    (index, copies.install(state, node.id()))
                }
                Committed::Records(index, records) => {
                    if records.len() > RECORDS_WITHOUT_PAUSE_MAX {
                        node.world().sleep(LARGE_CHANGE_PAUSE).await;
                    }
                    (index, copies.apply(records, node.id()))
                }
            };
            let (state, change) = (&copies.current, Arc::new(change));
            let adopt = || ToMetadata::Adopt { index, state: state.clone(), change: change.clone() };
            node.with_outbox(|out| node.every_shard().for_each(|shard| out.send(shard, adopt())));
        }
    }
}

#[derive(Default)]
struct Copies {
    current: Arc<ClusterState>,
    /// The copy that the shards have read before, and the records that it lacks.
    spare: Option<(Arc<ClusterState>, Vec<MetadataRecord>)>,
    /// Whether the node has received the metadata since the process started.
    is_installed: bool,
}

impl Copies {
    fn is_spare_in_use(&self) -> bool {
        self.spare.as_ref().is_some_and(|(spare, _)| Arc::strong_count(spare) > 1)
    }

    /// Replaces the metadata. Except at the start, this means that the node has missed some changes, so every topic may
    /// have changed.
    fn install(&mut self, state: ClusterState, node: NodeId) -> MetadataChange {
        let (before, after) = (topic_names(&self.current), topic_names(&state));
        let mut change = MetadataChange {
            revocation: self.current.revoked_by(&state),
            standings: vec![state.is_active(node)],
            ..MetadataChange::default()
        };
        (self.current, self.spare) = (Arc::new(state), None);
        if std::mem::replace(&mut self.is_installed, true) {
            let deleted = before.iter().filter(|(id, _)| !after.contains_key(id));
            change.deleted_topics = deleted.map(|(_, name)| name.clone()).collect();
            (change.changes_acls, change.changes_group_settings) = (true, true);
            let topics: SortedSet<TopicId> = before.into_keys().chain(after.into_keys()).collect();
            let (partitions, brokers) = Default::default();
            change.scope = ChangeScope::Changed { topics: topics.into_iter().collect(), partitions, brokers };
        }
        change
    }

    /// Applies records to the spare copy, and swaps the copies. A spare that a shard still reads is copied first.
    fn apply(&mut self, records: Vec<MetadataRecord>, node: NodeId) -> MetadataChange {
        let (mut next, lacking) = self.spare.take().unwrap_or_else(|| (self.current.clone(), Vec::new()));
        let state = Arc::make_mut(&mut next);
        lacking.iter().for_each(|record| state.apply(record));
        let change = apply(state, &records, node);
        self.spare = Some((std::mem::replace(&mut self.current, next), records));
        change
    }
}

/// Applies records, and notes what they mean for the parts of a shard.
fn apply(state: &mut ClusterState, records: &[MetadataRecord], node: NodeId) -> MetadataChange {
    let mut change = MetadataChange { tier_heads: new_heads(records), ..MetadataChange::default() };
    let (mut topics, mut partitions, mut brokers) = (SortedSet::new(), SortedSet::new(), SortedSet::new());
    for record in records {
        match record {
            MetadataRecord::RemoveTopic { topic } => {
                change.deleted_topics.extend(state.topic_by_id(*topic).map(|topic| topic.name.clone()));
            }
            MetadataRecord::GroupConfigs { .. } => change.changes_group_settings = true,
            MetadataRecord::Acl { .. } | MetadataRecord::RemoveAcl { .. } => change.changes_acls = true,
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

    /// Applies changes while shards read each state. Returns how many copies were made.
    fn count_copies(is_one_stuck: bool) -> usize {
        let (mut copies, mut expected) = (Copies::default(), ClusterState::default());
        let (stuck, mut addresses) = (is_one_stuck.then(|| copies.current.clone()), SortedSet::new());
        for next in 1..10 {
            let (read, record) = (copies.current.clone(), MetadataRecord::ProducerIds { next });
            addresses.insert(Arc::as_ptr(&read));
            copies.apply(vec![record.clone()], NodeId(1));
            assert_eq!(*read, expected);
            expected.apply(&record);
            assert_eq!(*copies.current, expected);
        }
        assert!(stuck.is_none_or(|state| *state == ClusterState::default()));
        addresses.len()
    }

    #[test]
    fn two_copies_take_turns_and_a_stuck_shard_costs_one_more() {
        assert_eq!([false, true].map(count_copies), [2, 3]);
    }
}
