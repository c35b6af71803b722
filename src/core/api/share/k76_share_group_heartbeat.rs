//! ShareGroupHeartbeat (key 76), version 1: a member of a share group joins, learns its assignment, and leaves.
//!
//! Deviations from Apache Kafka:
//! - All members get all partitions, unless the group is large. The first heartbeat already gets that assignment. In a large
//!   group, a member may be told to send its next heartbeat sooner.
//! - The first heartbeat of a cluster creates `__share_group_state`.
//! - A member with an older epoch is told its assignment again, and isn't fenced.

use super::{Api, Context, Failure, Plan, call, settings, with_state_topic};
use crate::group::send_calls;
use ringlog_base::ErrorCode;
use ringlog_group::call::{GroupCall, GroupReply};
use ringlog_security::acl::AclOperation;
use ringlog_share::call::{GroupAction, Heartbeat, ShareGroupReply};
use ringlog_wire::generated::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 76, name: "ShareGroupHeartbeat", min: 1, served_min: 1, max: 1, plan };

/// Maximum number of topics that a member subscribes to.
const TOPICS_MAX: usize = 4096;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let call = match heartbeat(context, ShareGroupHeartbeatRequest::decode(body, context.header.version)?) {
        Ok(call) => call,
        Err(failure) => return Ok(refuse(context, failure)),
    };
    Ok(with_state_topic(context, |context, created| match created {
        Ok(()) => send(call),
        Err(failure) => refuse(context, failure),
    }))
}

fn send(call: GroupCall) -> Plan {
    send_calls(vec![Ok(call)], |context, mut replies| match replies.remove(0) {
        GroupReply::Share(ShareGroupReply::Heartbeat(response)) => context.respond(&response),
        other => refuse(context, other.into()),
    })
}

fn heartbeat(context: &Context<'_>, request: ShareGroupHeartbeatRequest) -> Result<GroupCall, Failure> {
    let (group, header) = (request.group_id.clone(), context.header);
    context.authorize_group(AclOperation::Read, &group)?;
    let names = request.subscribed_topic_names.as_deref().unwrap_or_default();
    if names.len() > TOPICS_MAX {
        return Err((ErrorCode::InvalidRequest, "A member may subscribe to at most 4,096 topics.").into());
    }
    names.iter().try_for_each(|name| context.authorize_topic(AclOperation::Describe, name))?;
    let heartbeat = Heartbeat {
        request,
        client_id: header.client_id.clone().unwrap_or_default(),
        client_host: format!("/{}", header.client.host).into(),
        settings: settings(context, &group),
    };
    heartbeat.check().map_err(|why| (ErrorCode::InvalidRequest, why))?;
    Ok(call(context, &group, GroupAction::Heartbeat(Box::new(heartbeat)))?)
}

fn refuse(context: &Context<'_>, Failure(error_code, error_message): Failure) -> Plan {
    context.respond(&ShareGroupHeartbeatResponse { error_code, error_message, ..Default::default() })
}
