//! SyncGroup (key 14), versions 0 to 5: the group's leader sends the assignment, and every member gets its part of it.
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, row 105. There are no deviations from Apache
//! Kafka.

use super::{Api, Context, Plan, call_coordinator, reply_error};
use ringlog_base::ErrorCode;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::{SyncGroupRequest, SyncGroupResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 14, name: "SyncGroup", min: 0, served_min: 0, max: 5, plan };

/// First version in which a member must name the group's protocol type and protocol.
const PROTOCOL_FROM: i16 = 5;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let request = SyncGroupRequest::decode(body, version)?;
    let named = request.protocol_type.is_some() && request.protocol_name.is_some();
    if version >= PROTOCOL_FROM && !named {
        let error_code = ErrorCode::InconsistentGroupProtocol.code();
        return Ok(context.respond(&SyncGroupResponse { error_code, ..Default::default() }));
    }
    let group = request.group_id.clone();
    Ok(call_coordinator(context, &group, GroupOp::Sync(request), |context, reply| {
        let response = match reply {
            GroupReply::Sync(response) => response,
            other => SyncGroupResponse { error_code: reply_error(&other).code(), ..Default::default() },
        };
        context.respond(&response)
    }))
}
