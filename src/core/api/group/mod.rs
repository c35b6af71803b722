//! The APIs of consumer groups: membership, committed offsets, and queries by tools.
//!
//! Requests about a group go to the coordinator of the group's partition of `__consumer_offsets`. If this broker
//! doesn't lead that partition the response is error 16; while the coordinator loads its log it is error 14.

pub(super) mod k08_offset_commit;
pub(super) mod k09_offset_fetch;
pub(crate) mod k10_find_coordinator;
pub(super) mod k11_join_group;
pub(super) mod k12_heartbeat;
pub(super) mod k13_leave_group;
pub(super) mod k14_sync_group;
pub(super) mod k15_describe_groups;
pub(super) mod k16_list_groups;
pub(super) mod k42_delete_groups;
pub(super) mod k47_offset_delete;
pub(super) mod k68_consumer_group_heartbeat;
pub(super) mod k69_consumer_group_describe;
pub(super) mod k88_streams_group_heartbeat;
pub(super) mod k89_streams_group_describe;
#[cfg(test)]
mod tests;

pub(crate) use k10_find_coordinator::create_topic;

use super::{Api, Context, Plan};
use ringlog_base::{ErrorCode, PartitionIndex, TopicPartition};
use ringlog_cluster::Topic;
use ringlog_group::call::{ClientIdentity, GroupCall, GroupOp, GroupReply};
use ringlog_group::{OFFSETS_TOPIC, partition_of};
use ringlog_security::acl::AclOperation;

/// Maximum number of offsets that a coordinator commits in one step. A larger request becomes several calls.
const OFFSETS_PER_CALL_MAX: usize = 2048;

/// Divides the topics of a commit into parts of at most `OFFSETS_PER_CALL_MAX` partitions, in the same order.
pub(crate) fn split_commit<T: Clone, P>(
    topics: Vec<T>,
    partitions: fn(&mut T) -> &mut Vec<P>,
) -> Vec<Vec<T>> {
    let (mut parts, mut part, mut room) = (Vec::new(), Vec::new(), OFFSETS_PER_CALL_MAX);
    for mut topic in topics {
        let mut rest = std::mem::take(partitions(&mut topic)).into_iter();
        while rest.len() > 0 {
            if room == 0 {
                parts.push(std::mem::take(&mut part));
                room = OFFSETS_PER_CALL_MAX;
            }
            let mut share = topic.clone();
            *partitions(&mut share) = rest.by_ref().take(room).collect();
            room -= partitions(&mut share).len();
            part.push(share);
        }
    }
    parts.push(part);
    parts
}

fn client_identity(context: &Context<'_>) -> ClientIdentity {
    let header = context.header;
    ClientIdentity {
        id: header.client_id.clone().unwrap_or_default(),
        host: format!("/{}", header.client.host).into(),
        principal: header.client.principal.text(),
    }
}

/// The partition of `__consumer_offsets` that a group belongs to. `topic` is `__consumer_offsets`.
fn partition_in(topic: &Topic, group: &str) -> TopicPartition {
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    TopicPartition { topic: topic.id, partition: PartitionIndex(partition_of(group, count)) }
}

/// The partition of `__consumer_offsets` that a group belongs to.
///
/// # Errors
/// NOT_COORDINATOR (16) if the topic doesn't exist yet. There are no groups then.
pub(crate) fn group_partition(context: &Context<'_>, group: &str) -> Result<TopicPartition, ErrorCode> {
    let topic = context.cluster.topic(OFFSETS_TOPIC).ok_or(ErrorCode::NotCoordinator)?;
    Ok(partition_in(topic, group))
}

/// The partition of `__consumer_offsets` that a group belongs to, if this broker leads it.
///
/// # Errors
/// NOT_COORDINATOR (16) if another broker leads the partition, or the partition has no leader.
pub(crate) fn local_group_partition(context: &Context<'_>, group: &str) -> Result<TopicPartition, ErrorCode> {
    group_partition(context, group)
        .and_then(|home| if context.leads(home) { Ok(home) } else { Err(ErrorCode::NotCoordinator) })
}

/// The permission on the group that this request needs. `None` if the API checks permissions itself, because it also
/// involves topics or has a list of groups.
fn needed_operation(op: &GroupOp) -> Option<AclOperation> {
    match op {
        GroupOp::Join { .. } | GroupOp::Sync(_) | GroupOp::Heartbeat(_) | GroupOp::Leave(_) => {
            Some(AclOperation::Read)
        }
        GroupOp::Fetch { .. }
        | GroupOp::Describe { .. }
        | GroupOp::ConsumerDescribe { .. }
        | GroupOp::StreamsDescribe { .. } => Some(AclOperation::Describe),
        GroupOp::Delete { .. } | GroupOp::DeleteOffsets(_) => Some(AclOperation::Delete),
        GroupOp::Commit { .. }
        | GroupOp::CommitInTransaction { .. }
        | GroupOp::CommitMirrored { .. }
        | GroupOp::Rewind(_)
        | GroupOp::RaiseMirrored { .. }
        | GroupOp::KeepMirrored(_)
        | GroupOp::ListMirroredShares
        | GroupOp::FindMoved(_)
        | GroupOp::ConsumerHeartbeat { .. }
        | GroupOp::StreamsHeartbeat(_)
        | GroupOp::Share(_)
        | GroupOp::List { .. } => None,
    }
}

/// Builds the call that sends an operation to a group's coordinator.
///
/// # Errors
/// GROUP_AUTHORIZATION_FAILED (30), NOT_COORDINATOR (16).
fn call(context: &Context<'_>, group: &str, op: GroupOp) -> Result<GroupCall, ErrorCode> {
    if let Some(operation) = needed_operation(&op) {
        context.authorize_group(operation, group)?;
    }
    Ok(GroupCall { partition: local_group_partition(context, group)?, op })
}

/// Calls the coordinator of one group. `finish` makes the response from its reply.
fn call_coordinator(
    context: &Context<'_>,
    group: &str,
    op: GroupOp,
    finish: impl FnOnce(&Context<'_>, GroupReply) -> Plan + 'static,
) -> Plan {
    match call(context, group, op) {
        Err(error) => finish(context, GroupReply::Failed(error)),
        Ok(call) => Plan::Groups(
            vec![call],
            Box::new(move |context, replies| {
                let reply = replies.into_iter().next();
                finish(context, reply.unwrap_or(GroupReply::Failed(ErrorCode::UnknownServerError)))
            }),
        ),
    }
}

/// Calls the coordinators of several groups. There is one reply per group, in order. If a coordinator couldn't be
/// called, its reply is an error.
fn call_coordinators(
    context: &Context<'_>,
    ops: Vec<(ringlog_wire::Str, GroupOp)>,
    finish: impl FnOnce(&Context<'_>, Vec<GroupReply>) -> Plan + 'static,
) -> Plan {
    send_calls(ops.into_iter().map(|(group, op)| call(context, &group, op)).collect(), finish)
}

/// Like `call_coordinators`, for calls that are built already.
pub(crate) fn send_calls(
    calls: Vec<Result<GroupCall, ErrorCode>>,
    finish: impl FnOnce(&Context<'_>, Vec<GroupReply>) -> Plan + 'static,
) -> Plan {
    let places: Vec<_> = calls.iter().map(|call| call.as_ref().map(drop).map_err(|error| *error)).collect();
    let calls = calls.into_iter().filter_map(Result::ok).collect();
    Plan::Groups(
        calls,
        Box::new(move |context, replies| {
            let mut replies = replies.into_iter();
            let replies = places.into_iter().map(|place| match place {
                Err(error) => GroupReply::Failed(error),
                Ok(()) => replies.next().unwrap_or(GroupReply::Failed(ErrorCode::UnknownServerError)),
            });
            let replies = replies.collect();
            finish(context, replies)
        }),
    )
}

/// The error of a failed call; UNKNOWN_SERVER_ERROR if the reply has an unexpected type.
fn reply_error(reply: &GroupReply) -> ErrorCode {
    match reply {
        GroupReply::Failed(error) => *error,
        _ => ErrorCode::UnknownServerError,
    }
}
