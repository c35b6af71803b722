//! Kafka's APIs, one file per API, named by its key. Each file plans a request and builds its response; none does I/O.
//!
//! The registry is the only list of the APIs that this broker serves. ApiVersions reports that list, and a test checks
//! that `docs/guide/protocol.md` contains it.

mod access;
mod admin;
pub mod audit;
#[cfg(test)]
mod cluster_tests;
mod context;
mod fetch_session;
mod group;
mod k00_produce;
mod k01_fetch;
mod k02_list_offsets;
mod k03_metadata;
mod k17_sasl_handshake;
mod k18_api_versions;
mod k21_delete_records;
mod k23_offset_for_leader_epoch;
mod k36_sasl_authenticate;
mod plan;
mod registry;
mod share;
mod steps;
mod subject;
#[cfg(test)]
mod testing;
mod txn;

pub use admin::is_throttled_after_mutations;
pub use context::{Client, Context, ProducerIdBlock, RefusedOperations, RequestHeader, advertised_endpoints};
pub use fetch_session::FetchSessions;
pub use group::k10_find_coordinator::create_group_topic;
pub use k00_produce::SchemaAccess;
pub use k36_sasl_authenticate::plan_bare_message;
pub use plan::{FetchContinuation, FetchOutcome, FetchPlan, Plan, PlanContinuation, Response};
pub use registry::{API_TABLE, Api, Urgency, api_name, is_served, plan, urgency};
pub use ringlog_cluster::NodeInfo;
pub use ringlog_payload::PayloadChecker;
pub use ringlog_share::call::ShareFetched;
pub use share::ShareFetchPlan;
pub use steps::ResponseRoom;
pub use subject::RequestSubject;
pub use txn::create_transaction_topic;

use ringlog_base::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use ringlog_cluster::Topic;
use ringlog_security::acl::AclOperation;
use ringlog_wire::Str;

/// A topic of a request, and whether the client may use it.
type Authorized<T> = (T, Result<(), ErrorCode>);

/// Checks that the client may perform an operation on each topic of a request, in steps if there are many.
fn authorize_topics<T: 'static>(
    context: &Context<'_>,
    operation: AclOperation,
    topics: Vec<T>,
    name: fn(&T) -> &Str,
    then: impl FnOnce(&Context<'_>, &mut dyn ExactSizeIterator<Item = Authorized<T>>) -> Plan + 'static,
) -> Plan {
    let authorize = move |context: &Context<'_>, topic: T| {
        let access = context.authorize_topic(operation, name(&topic));
        (topic, access)
    };
    steps::map_many(context, topics, steps::MANY, authorize, then)
}

/// Finds a partition by topic ID if `by_id` is set, otherwise by topic name.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION (3) for an unknown name or partition, UNKNOWN_TOPIC_ID (100) for an unknown ID.
fn resolve<'a>(
    context: &Context<'a>,
    name: &str,
    id: TopicId,
    by_id: bool,
    index: PartitionIndex,
) -> Result<(&'a Topic, TopicPartition), ErrorCode> {
    partition_of(resolve_topic(context, name, id, by_id)?, index)
}

fn resolve_topic<'a>(
    context: &Context<'a>,
    name: &str,
    id: TopicId,
    by_id: bool,
) -> Result<&'a Topic, ErrorCode> {
    if by_id {
        context.cluster.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)
    } else {
        context.cluster.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)
    }
}

fn partition_of(topic: &Topic, index: PartitionIndex) -> Result<(&Topic, TopicPartition), ErrorCode> {
    let known = usize::try_from(index.0).is_ok_and(|index| index < topic.partitions.len());
    if !known {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    Ok((topic, TopicPartition { topic: topic.id, partition: index }))
}

/// Finds a partition that this broker leads.
///
/// # Errors
/// As `resolve`, and NOT_LEADER_OR_FOLLOWER (6) if another broker leads the partition or it has no leader.
fn resolve_led<'a>(
    context: &Context<'a>,
    name: &str,
    id: TopicId,
    by_id: bool,
    index: PartitionIndex,
) -> Result<(&'a Topic, TopicPartition), ErrorCode> {
    let (topic, key) = resolve(context, name, id, by_id, index)?;
    if leads(context, topic, index) { Ok((topic, key)) } else { Err(ErrorCode::NotLeaderOrFollower) }
}

fn leads(context: &Context<'_>, topic: &Topic, index: PartitionIndex) -> bool {
    let entry = usize::try_from(index.0).ok().and_then(|index| topic.partitions.get(index));
    entry.is_some_and(|entry| entry.leader == context.node_id())
}

/// Whether this broker has a replica of a partition.
fn has_replica(context: &Context<'_>, key: TopicPartition) -> bool {
    context.cluster.partition(key).is_some_and(|entry| entry.replicas.contains(&context.node_id()))
}

/// Like `resolve_led`, by topic name.
fn resolve_led_by_name(
    context: &Context<'_>,
    name: &Str,
    index: PartitionIndex,
) -> Result<TopicPartition, ErrorCode> {
    resolve_led(context, name, TopicId::ZERO, false, index).map(|(_, key)| key)
}

/// Finds a partition of which this broker has a replica. The replica checks the client's leader epoch, and then its
/// own role.
fn resolve_replica_by_name(
    context: &Context<'_>,
    name: &Str,
    index: PartitionIndex,
) -> Result<TopicPartition, ErrorCode> {
    let key = resolve_by_name(context, name, index)?;
    if has_replica(context, key) { Ok(key) } else { Err(ErrorCode::NotLeaderOrFollower) }
}

/// Like `resolve`, by topic name.
fn resolve_by_name(
    context: &Context<'_>,
    name: &Str,
    index: PartitionIndex,
) -> Result<TopicPartition, ErrorCode> {
    resolve(context, name, TopicId::ZERO, false, index).map(|(_, key)| key)
}
