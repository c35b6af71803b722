//! Groups of the consumer protocol (KIP-848). Members send their subscriptions, and the coordinator computes a target
//! assignment. Each member moves to its target on its own: it first revokes partitions, then receives partitions that
//! other members have revoked. Members of the classic protocol can take part and take the same steps by rejoining.
//!
//! Source: `ConsumerGroup`, `CurrentAssignmentBuilder` and the consumer half of `GroupMetadataManager` of Apache Kafka
//! 4; see `docs/internals/kafka-behaviour.md`, rows 115 and 116.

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
mod topics;

use crate::reconcile::{MemberAssignment, OwnedPartitions};
pub(super) use group::ConsumerGroup;
pub(super) use heartbeat::ConsumerHeartbeat;
pub(super) use jobs::{Assigning, Matching};
pub(super) use offsets::CONSUMERS_COMMIT_FROM;
pub(super) use records::{ConsumerGroupRecord, decode_consumer_record};
use ringlog_base::{ErrorCode, SortedSet};
use ringlog_wire::Str;
use std::sync::Arc;
use topics::SeenTopics;
pub use topics::Topics;

/// The names of a subscription, copied out of the request or record that has them.
fn name_set(names: &[Str]) -> Arc<SortedSet<Str>> {
    Arc::new(names.iter().map(Str::detached).collect())
}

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
