//! The APIs of share groups (KIP-932, `docs/guide/queues.md`).
//!
//! Requests about a group go to its coordinator, like those about other groups. ShareFetch and ShareAcknowledge go to the
//! leaders of the partitions. Kafka's APIs 83 to 87 aren't served, because only Kafka's brokers send them.

mod exchange;
pub(super) mod k76_share_group_heartbeat;
pub(super) mod k77_share_group_describe;
pub(super) mod k78_share_fetch;
pub(super) mod k79_share_acknowledge;
pub(super) mod k90_describe_share_group_offsets;
pub(super) mod k91_alter_share_group_offsets;
pub(super) mod k92_delete_share_group_offsets;
#[cfg(test)]
mod tests;

pub use exchange::ShareFetchPlan;

use super::{Api, Context, Plan};
use crate::access::denial;
use crate::group::k10_find_coordinator::create_topic;
use crate::group::local_group_partition;
use ringlog_base::{Call, ErrorCode};
use ringlog_cluster::CommandOutcome;
use ringlog_group::call::{GroupCall, GroupOp, GroupReply};
use ringlog_share::call::{
    GROUP_ID_BYTES_MAX, GroupAction, ShareGroupOp, ShareGroupReply, ShareOp, ShareOpReply, ShareReply,
    ShareRequest, StateSummary,
};
use ringlog_share::{STATE_TOPIC, ShareSettings};
use ringlog_wire::Str;

/// An error code, and its message if there is one.
#[derive(Clone, Debug, Default)]
struct Failure(i16, Option<Str>);

impl From<ErrorCode> for Failure {
    fn from(error: ErrorCode) -> Self {
        let message = match error {
            ErrorCode::None => return Failure::default(),
            ErrorCode::GroupAuthorizationFailed | ErrorCode::TopicAuthorizationFailed => denial(error),
            ErrorCode::UnknownTopicOrPartition => "This server does not host this topic-partition.",
            ErrorCode::InvalidGroupId => "The ID of a share group must have 1 to 255 bytes.",
            ErrorCode::UnknownTopicId => "This server does not host this topic ID.",
            ErrorCode::ShareSessionNotFound => "The share session was not found.",
            ErrorCode::InvalidShareSessionEpoch => "The share session epoch is invalid.",
            ErrorCode::ShareSessionLimitReached => "The broker has no memory for this share session.",
            _ => return Failure(error.code(), None),
        };
        (error, message).into()
    }
}

impl From<(ErrorCode, &'static str)> for Failure {
    fn from((error, message): (ErrorCode, &'static str)) -> Self {
        Failure(error.code(), Some(Str::from_static(message)))
    }
}

impl From<GroupReply> for Failure {
    fn from(reply: GroupReply) -> Self {
        match reply {
            GroupReply::Failed(error) => error.into(),
            GroupReply::Share(ShareGroupReply::Refused(error, why)) => {
                Failure(error.code(), Some(why.into()))
            }
            _ => ErrorCode::UnknownServerError.into(),
        }
    }
}

fn settings(context: &Context<'_>, group: &str) -> ShareSettings {
    ShareSettings::read(context.cluster.group_configs().get(group), &context.effective_conf())
}

/// Builds a call to the coordinator of a group that the client may use.
fn call(context: &Context<'_>, group: &Str, action: GroupAction) -> Result<GroupCall, ErrorCode> {
    if !(1..=GROUP_ID_BYTES_MAX).contains(&group.len()) {
        return Err(ErrorCode::InvalidGroupId);
    }
    let op =
        GroupOp::Share(ShareGroupOp { group: group.clone(), user: Some(context.memory_holder()), action });
    Ok(GroupCall { partition: local_group_partition(context, group)?, op })
}

/// Calls the leaders of partitions, on whichever brokers they live.
pub(crate) fn call_leaders(
    calls: impl Iterator<Item = Call<ShareRequest>>,
    then: impl FnOnce(&Context<'_>, Vec<ShareReply>) -> Plan + 'static,
) -> Plan {
    let forwarded = |reply| match reply {
        ShareOpReply::Forwarded(reply) => reply,
        _ => ShareReply::Failed(ErrorCode::UnknownServerError),
    };
    let calls = calls.map(|Call { partition, op }| Call { partition, op: ShareOp::Forward(op) }).collect();
    Plan::Shares(
        calls,
        Box::new(move |context, replies| then(context, replies.into_iter().map(forwarded).collect())),
    )
}

/// Changes the stored states of a group. The request continues when the leaders of the partitions have dropped theirs.
fn change_states(
    context: &Context<'_>,
    group: Str,
    action: GroupAction,
    finish: impl FnOnce(&Context<'_>, Result<Vec<StateSummary>, Failure>) -> Plan + 'static,
) -> Plan {
    let call = call(context, &group, action);
    crate::group::send_calls(vec![call], move |context, mut replies| match replies.remove(0) {
        GroupReply::Share(ShareGroupReply::States(states)) => {
            let calls = states.clone().into_iter().map(|state| state.refresh(&group, 0));
            call_leaders(calls, move |context, _| finish(context, Ok(states)))
        }
        other => finish(context, Err(other.into())),
    })
}

/// Creates `__share_group_state` before a request that may create the first state.
fn with_state_topic(
    context: &Context<'_>,
    then: impl FnOnce(&Context<'_>, Result<(), Failure>) -> Plan + 'static,
) -> Plan {
    if context.cluster.topic(STATE_TOPIC).is_some() {
        return then(context, Ok(()));
    }
    Plan::Cluster(
        vec![create_topic(context, STATE_TOPIC)],
        Box::new(|context, mut outcomes| match outcomes.pop() {
            Some(CommandOutcome::Refused(refusal)) if context.cluster.topic(STATE_TOPIC).is_none() => {
                let why = format!("{STATE_TOPIC} can't be created: {}", refusal.message);
                then(context, Err(Failure(ErrorCode::CoordinatorNotAvailable.code(), Some(why.into()))))
            }
            _ => then(context, Ok(())),
        }),
    )
}
