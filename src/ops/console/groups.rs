//! Lists and describes consumer groups, share groups and their members. Their lag is computed by the broker, not in this module.

use super::calls::{Cluster, Problem, check, error_name};
use super::query::Query;
use ringlog_base::{ErrorCode, NodeId};
use ringlog_wire::generated::consumer_group_describe_response::Member;
use ringlog_wire::generated::describe_groups_response::DescribedGroupMember;
use ringlog_wire::generated::{
    ConsumerGroupDescribeRequest, ConsumerProtocolAssignment, DescribeClusterRequest, DescribeGroupsRequest,
    FindCoordinatorRequest, ListGroupsRequest, ShareGroupDescribeRequest, share_group_describe_response,
};
use ringlog_wire::{Decode, Reader};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The key types of FindCoordinator.
pub(crate) const GROUP: i8 = 0;
pub(crate) const TRANSACTION: i8 = 1;

/// Errors of a coordinator that is starting, or is ending a transaction. The first request for any group may have to
/// create `__consumer_offsets`.
const NOT_READY: [ErrorCode; 4] = [
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::NotCoordinator,
    ErrorCode::ConcurrentTransactions,
];

/// How long to keep retrying while a coordinator isn't ready. The retries need no backoff, because each response
/// already waits for the shard's next tick (5 ms on a busy shard).
const TRY_TIME: Duration = Duration::from_secs(5);

/// The IDs of all brokers that run.
pub(crate) fn brokers(cluster: &Cluster<'_>) -> Result<Vec<NodeId>, Problem> {
    let request = DescribeClusterRequest { endpoint_type: 1, ..Default::default() };
    Ok(cluster.ask(&request)?.brokers.iter().map(|broker| NodeId(broker.broker_id)).collect())
}

/// Lists all groups, by asking each broker for the groups that it coordinates.
pub(crate) fn list(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let requests: Vec<_> =
        brokers(cluster)?.into_iter().map(|broker| (broker, ListGroupsRequest::default())).collect();
    let responses = cluster.ask_brokers(&requests)?;
    let mut groups = Vec::new();
    for ((broker, _), response) in requests.iter().zip(&responses) {
        for group in response.iter().flat_map(|response| &response.groups) {
            groups.push(json!({
                "name": &*group.group_id, "state": &*group.group_state, "type": &*group.group_type,
                "protocol": &*group.protocol_type, "coordinator": broker.0,
            }));
        }
    }
    let silent = requests.iter().zip(&responses).filter(|(_, response)| response.is_none());
    let silent: Vec<i32> = silent.map(|((broker, _), _)| broker.0).collect();
    Ok(json!({ "groups": groups, "silent_brokers": silent }))
}

/// Asks again while a coordinator isn't ready, as clients do. `ask` returns an error code with the answer.
#[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
pub(crate) fn ask_until_ready<T>(mut ask: impl FnMut() -> Result<(i16, T), Problem>) -> Result<T, Problem> {
    let begun = Instant::now();
    let error = loop {
        let (code, answer) = ask()?;
        if !NOT_READY.iter().any(|not_ready| not_ready.code() == code) {
            check(code, None)?;
            return Ok(answer);
        }
        if begun.elapsed() > TRY_TIME {
            break code;
        }
    };
    Err(Problem::Unavailable(format!(
        "The coordinator isn't ready ({}). Try again.",
        error_name(error).unwrap_or_default()
    )))
}

/// The broker that coordinates a group or a transactional ID.
pub(crate) fn coordinator(cluster: &Cluster<'_>, key_type: i8, key: &str) -> Result<NodeId, Problem> {
    let request =
        FindCoordinatorRequest { key_type, coordinator_keys: vec![key.into()], ..Default::default() };
    ask_until_ready(|| {
        let found = cluster.ask(&request)?.coordinators.pop();
        let found = found.ok_or_else(|| Problem::Unavailable("There is no coordinator.".to_owned()))?;
        Ok((found.error_code, NodeId(found.node_id)))
    })
}

/// One group with its members.
pub(crate) fn describe(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let name = query.required("name")?;
    let coordinator = coordinator(cluster, GROUP, name)?;
    let request = ConsumerGroupDescribeRequest { group_ids: vec![name.into()], ..Default::default() };
    let group = cluster.ask_broker(Some(coordinator), &request)?.groups.pop();
    // ConsumerGroupDescribe returns GROUP_ID_NOT_FOUND for groups that don't use the consumer protocol.
    if let Some(group) = group.filter(|group| group.error_code != ErrorCode::GroupIdNotFound.code()) {
        check(group.error_code, group.error_message.as_deref())?;
        return Ok(json!({
            "name": name, "state": &*group.group_state, "type": "consumer", "assignor": &*group.assignor_name,
            "epoch": group.group_epoch, "coordinator": coordinator.0,
            "members": group.members.iter().map(member).collect::<Vec<_>>(),
        }));
    }
    let request = ShareGroupDescribeRequest { group_ids: vec![name.into()], ..Default::default() };
    // A coordinator with an older version doesn't answer.
    let group = cluster.ask_broker(Some(coordinator), &request).ok().and_then(|mut it| it.groups.pop());
    if let Some(group) = group.filter(|group| group.error_code == 0) {
        return Ok(json!({
            "name": name, "state": &*group.group_state, "type": "share", "assignor": &*group.assignor_name,
            "epoch": group.group_epoch, "coordinator": coordinator.0,
            "members": group.members.iter().map(share_member).collect::<Vec<_>>(),
        }));
    }
    let request = DescribeGroupsRequest { groups: vec![name.into()], ..Default::default() };
    let group = cluster.ask_broker(Some(coordinator), &request)?.groups.pop();
    let group = group.ok_or_else(|| Problem::Request(format!("There is no group {name}.")))?;
    check(group.error_code, group.error_message.as_deref())?;
    Ok(json!({
        "name": name, "state": &*group.group_state, "type": "classic", "assignor": &*group.protocol_data,
        "coordinator": coordinator.0, "members": group.members.iter().map(classic_member).collect::<Vec<_>>(),
    }))
}

fn member(member: &Member) -> Value {
    let assigned = member.assignment.topic_partitions.iter();
    json!({
        "id": &*member.member_id, "instance": member.instance_id.as_deref(), "client": &*member.client_id,
        "host": &*member.client_host,
        "assignment": assigned.map(|topic| {
            json!({ "topic": &*topic.topic_name, "partitions": topic.partitions })
        }).collect::<Vec<_>>(),
    })
}

fn share_member(member: &share_group_describe_response::Member) -> Value {
    let assigned = member.assignment.topic_partitions.iter();
    json!({
        "id": &*member.member_id, "client": &*member.client_id, "host": &*member.client_host,
        "assignment": assigned.map(|topic| {
            json!({ "topic": &*topic.topic_name, "partitions": topic.partitions })
        }).collect::<Vec<_>>(),
    })
}

fn classic_member(member: &DescribedGroupMember) -> Value {
    let assignment = decode_assignment(member).unwrap_or_default();
    json!({
        "id": &*member.member_id, "instance": member.group_instance_id.as_deref(), "client": &*member.client_id,
        "host": &*member.client_host,
        "assignment": assignment.assigned_partitions.iter().map(|topic| {
            json!({ "topic": &*topic.topic, "partitions": topic.partitions })
        }).collect::<Vec<_>>(),
    })
}

/// Decodes a member's assignment if it has the consumers' format. Other members, such as workers of Kafka Connect, use
/// other formats.
fn decode_assignment(member: &DescribedGroupMember) -> Option<ConsumerProtocolAssignment> {
    let mut reader = Reader::new(member.member_assignment.clone());
    let version = reader.i16().ok()?;
    // Later versions only add fields at the end.
    ConsumerProtocolAssignment::decode(&mut reader, version.clamp(0, 3)).ok()
}
