//! Groups of the consumer protocol (KIP-848). Members send their subscriptions, and the coordinator computes a target
//! assignment. Each member moves to its target on its own: it first revokes partitions, then receives partitions that
//! other members have revoked. Members of the classic protocol can take part and take the same steps by rejoining.
//!
//! Source: `ConsumerGroup`, `CurrentAssignmentBuilder` and the consumer half of `GroupMetadataManager` of Apache Kafka
//! 4; see `docs/kafka-behaviour.md`, rows 115 and 116.

mod assign;
mod classic;
mod describe;
mod group;
mod heartbeat;
mod jobs;
mod members;
mod migrate;
mod offsets;
mod records;
mod regexes;
mod target_assignment;

use crate::reconcile::{MemberAssignment, OwnedPartitions};
pub(super) use group::ConsumerGroup;
pub(super) use heartbeat::ConsumerHeartbeat;
pub(super) use jobs::{Assigning, Matching};
pub(super) use offsets::CONSUMERS_COMMIT_FROM;
pub(super) use records::{ConsumerGroupRecord, decode_consumer_record};
use ringlog_base::{ErrorCode, SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;
use std::sync::Arc;

/// The names of a subscription, copied out of the request or record that has them.
fn name_set(names: &[Str]) -> Arc<SortedSet<Str>> {
    Arc::new(names.iter().map(Str::detached).collect())
}

/// The cluster's topics as groups need them: ID and number of partitions by name, and names by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTable {
    by_name: SortedMap<Str, (TopicId, i32)>,
    names: SortedMap<TopicId, Str>,
}

/// One table is shared by all groups of a shard.
pub type Topics = Arc<TopicTable>;

impl std::ops::Deref for TopicTable {
    type Target = SortedMap<Str, (TopicId, i32)>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl FromIterator<(Str, (TopicId, i32))> for TopicTable {
    fn from_iter<T: IntoIterator<Item = (Str, (TopicId, i32))>>(topics: T) -> Self {
        let by_name: SortedMap<Str, (TopicId, i32)> = topics.into_iter().collect();
        let names = by_name.iter().map(|(name, (id, _))| (*id, name.clone())).collect();
        TopicTable { by_name, names }
    }
}

impl TopicTable {
    pub(super) fn name(&self, id: TopicId) -> Option<&Str> {
        self.names.get(&id)
    }
}

/// The cluster's topics as the group last saw them. They aren't stored, so they are ignored when groups are compared
/// for equality.
#[derive(Clone, Debug, Default)]
struct SeenTopics(Option<Topics>);

impl SeenTopics {
    /// Whether the group has already taken these topics into account.
    fn is(&self, topics: &Topics) -> bool {
        self.0.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, topics))
    }
}

impl PartialEq for SeenTopics {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for SeenTopics {}

/// Why a request is rejected: the error code and the error message.
pub(super) type HeartbeatError = (ErrorCode, &'static str);

/// Approximate memory of a topic's name in a set.
fn name_bytes(name: &Str) -> usize {
    96 + name.len()
}

/// Approximate memory of one topic's partitions in an assignment.
pub(super) fn partitions_bytes(count: usize) -> usize {
    192 + 20 * count
}

/// The member epochs with which a heartbeat leaves the group: permanently, or temporarily as a static member.
pub(super) const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;
pub(super) const LEAVE_GROUP_STATIC_MEMBER_EPOCH: i32 = -2;

const UNKNOWN_MEMBER: HeartbeatError =
    (ErrorCode::UnknownMemberId, "The member is not a member of the group.");
const FENCED_INSTANCE: HeartbeatError =
    (ErrorCode::FencedInstanceId, "The static member was fenced by another member.");
pub(super) const NO_MEMORY: HeartbeatError = (
    ErrorCode::CoordinatorNotAvailable,
    "The broker has no memory for more groups or members of this user for now. See memory.bytes.",
);
const GROUP_FULL: HeartbeatError = (
    ErrorCode::GroupMaxSizeReached,
    "The consumer group has reached its maximum capacity. Raise group.consumer.max.size if it is set, or else \
     max.message.bytes of __consumer_offsets.",
);
