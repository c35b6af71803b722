//! ShareGroupHeartbeat (key 76), version 1: a member of a share group joins, learns its assignment, and leaves.
//!
//! Deviations from Apache Kafka:
//! - The first heartbeat already gets an assignment, unless the group has had one within `share.assignment.interval.ms`.
//!   The member is then told to send its next heartbeat sooner. Members that join an empty group get their responses
//!   after about 100 ms.
//! - A member with an older epoch is told its assignment again, and isn't fenced.

use super::{Api, Context, Failure, Plan, admit, call, settings};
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
    Ok(send(context, ShareGroupHeartbeatRequest::decode(body, context.header.version)?))
}

/// Calls the coordinator. A join that comes before the group's first assignment is answered when the assignment is due.
/// A client without an assignment may ask in a busy loop, or only after its next poll.
fn send(context: &Context<'_>, request: ShareGroupHeartbeatRequest) -> Plan {
    let join = (request.member_epoch == 0).then(|| request.clone());
    let finish = |context: &Context<'_>, mut replies: Vec<GroupReply>| match replies.remove(0) {
        GroupReply::Share(ShareGroupReply::Heartbeat(response)) => {
            let Some(join) = join.filter(|_| response.assignment.is_none()) else {
                return context.respond(&response);
            };
            // Epoch 0 would bring back a member that has left in the meantime.
            let next = ShareGroupHeartbeatRequest { member_epoch: response.member_epoch, ..join };
            let wait_ms = response.heartbeat_interval_ms.unsigned_abs();
            Plan::ShareJoin(wait_ms, Box::new(|context, ()| send(context, next)))
        }
        other => refuse(context, other.into()),
    };
    match heartbeat(context, request) {
        Ok(call) => send_calls(vec![Ok(call)], finish),
        Err(failure) => refuse(context, failure),
    }
}

fn heartbeat(context: &Context<'_>, request: ShareGroupHeartbeatRequest) -> Result<GroupCall, Failure> {
    let (group, header) = (request.group_id.clone(), context.header);
    admit(context, AclOperation::Read, &group)?;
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
