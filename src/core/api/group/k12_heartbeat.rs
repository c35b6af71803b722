//! Heartbeat (key 12), versions 0 to 4: keeps a group member's session alive. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, row 104.
//!
//! While the coordinator loads its log every heartbeat succeeds, as in Apache Kafka. The session timeouts of members
//! start again when the log is loaded.

use super::{Api, Context, Plan, call_coordinator, reply_error};
use ringlog_base::ErrorCode;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::{HeartbeatRequest, HeartbeatResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 12, name: "Heartbeat", min: 0, served_min: 0, max: 4, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = HeartbeatRequest::decode(body, context.header.version)?;
    let group = request.group_id.clone();
    Ok(call_coordinator(context, &group, GroupOp::Heartbeat(request), |context, reply| {
        let response = match reply {
            GroupReply::Heartbeat(response) => response,
            other => {
                let error = match reply_error(&other) {
                    ErrorCode::CoordinatorLoadInProgress => ErrorCode::None,
                    error => error,
                };
                HeartbeatResponse { error_code: error.code(), ..Default::default() }
            }
        };
        context.respond(&response)
    }))
}
