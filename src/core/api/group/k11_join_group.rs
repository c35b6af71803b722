//! JoinGroup (key 11), versions 0 to 9: a member joins its group or joins it again. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, rows 100 to 103, 106.
//!
//! Deviation from Apache Kafka: more than `PROTOCOLS_MAX` protocols are error 42.

use super::{Api, Context, Plan, call_coordinator, client_identity, reply_error};
use ringlog_base::ErrorCode;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::{JoinGroupRequest, JoinGroupResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 11, name: "JoinGroup", min: 0, served_min: 0, max: 9, plan };

/// First version in which the protocol name may be null.
const NULL_PROTOCOL_FROM: i16 = 7;

/// Maximum number of protocols that a member may offer. Clients offer a few, and the coordinator compares each with all
/// others.
const PROTOCOLS_MAX: usize = 100;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let request = JoinGroupRequest::decode(body, version)?;
    if request.protocols.len() > PROTOCOLS_MAX {
        let (error_code, protocol_name) = (ErrorCode::InvalidRequest.code(), Some(Str::EMPTY));
        return Ok(context.respond(&JoinGroupResponse { error_code, protocol_name, ..Default::default() }));
    }
    let client = client_identity(context);
    // Copy the fields: the request may wait for minutes, and slices would keep its whole frame in memory.
    let (group, member_id) = (request.group_id.clone(), request.member_id.detached());
    let op = GroupOp::Join { request, version, client, uuid: context.new_uuid().into() };
    Ok(call_coordinator(context, &group, op, move |context, reply| {
        let mut response = match reply {
            GroupReply::Join(response) => response,
            GroupReply::Failed(error @ ErrorCode::GroupAuthorizationFailed) => {
                JoinGroupResponse { error_code: error.code(), protocol_name: None, ..Default::default() }
            }
            other => JoinGroupResponse {
                error_code: reply_error(&other).code(),
                member_id,
                protocol_name: None,
                ..Default::default()
            },
        };
        if version < NULL_PROTOCOL_FROM && response.protocol_name.is_none() {
            response.protocol_name = Some(Str::EMPTY);
        }
        context.respond(&response)
    }))
}
