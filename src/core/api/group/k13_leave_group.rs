//! LeaveGroup (key 13), versions 0 to 5: members leave a group, or a tool removes them. Kafka's behaviour is described
//! in `docs/internals/kafka-behaviour.md`, row 107. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinator, reply_error};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::{LeaveGroupRequest, LeaveGroupResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 13, name: "LeaveGroup", min: 0, served_min: 0, max: 5, plan };

/// First version with several members in a request.
const LIST_FROM: i16 = 3;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let mut request = LeaveGroupRequest::decode(body, version)?;
    if version < LIST_FROM {
        let member_id = std::mem::take(&mut request.member_id);
        request.members = vec![MemberIdentity { member_id, ..Default::default() }];
    }
    let group = request.group_id.clone();
    Ok(call_coordinator(context, &group, GroupOp::Leave(request), move |context, reply| {
        let mut response = match reply {
            GroupReply::Leave(response) => response,
            other => LeaveGroupResponse { error_code: reply_error(&other).code(), ..Default::default() },
        };
        if version < LIST_FROM {
            let member = response.members.pop().map_or(0, |member| member.error_code);
            response.members.clear();
            if response.error_code == 0 {
                response.error_code = member;
            }
        }
        context.respond(&response)
    }))
}
