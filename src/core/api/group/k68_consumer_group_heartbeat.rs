//! ConsumerGroupHeartbeat (key 68), versions 0 and 1: a member of the consumer protocol (KIP-848) joins, stays in the
//! group, receives assignments and leaves. A classic group becomes a consumer group when the first of these members
//! joins. Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 115, 116.
//!
//! Deviations from Apache Kafka:
//! - The heartbeat that requires a new assignment computes it before it is answered, unless the group is large. Apache
//!   Kafka always does that in the background.
//! - A member that waits for a regular expression or an assignment is told to send its next heartbeat sooner.
//! - The members of a group may have at most `limits::GROUP_REGEXES_MAX` different regular expressions.
//! - A regular expression is resolved again as soon as ACLs change. Apache Kafka does that every ten minutes.

use super::{Api, Context, Plan, call_coordinator, client_identity, reply_error};
use crate::steps;
use ringlog_base::ErrorCode;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_group::pattern::{PatternMatch, TOPIC_PATTERN_BYTES_MAX};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 68, name: "ConsumerGroupHeartbeat", min: 0, served_min: 0, max: 1, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let mut request = ConsumerGroupHeartbeatRequest::decode(body, context.header.version)?;
    if let Err(error) = context.authorize_group(AclOperation::Read, &request.group_id) {
        return Ok(refuse(context, error));
    }
    let Some(names) = request.subscribed_topic_names.take() else { return Ok(check_regex(context, request)) };
    // The client must be allowed to see the topics that it subscribes to by name.
    let mut access = Ok(());
    let authorize = move |context: &Context<'_>, name: Str| {
        access = access.and_then(|()| context.authorize_topic(AclOperation::Describe, &name));
        access.map(|()| name)
    };
    Ok(steps::map_many(context, names, steps::MANY, authorize, move |context, names| match names.collect() {
        Ok(names) => check_regex(
            context,
            ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(names), ..request },
        ),
        Err(error) => refuse(context, error),
    }))
}

fn check_regex(context: &Context<'_>, request: ConsumerGroupHeartbeatRequest) -> Plan {
    let Some(regex) = request.subscribed_topic_regex.clone().filter(|regex| !regex.is_empty()) else {
        return call(context, request);
    };
    let check = PatternMatch::new(regex, TOPIC_PATTERN_BYTES_MAX, Vec::new());
    Plan::compute(check, |context, check| match check.into_results() {
        Ok(_) => call(context, request),
        Err(_) => context.respond(&ConsumerGroupHeartbeatResponse {
            error_code: ErrorCode::InvalidRegularExpression.code(),
            error_message: Some(
                "SubscribedTopicRegex is not a valid regular expression, or is too large.".into(),
            ),
            ..Default::default()
        }),
    })
}

fn call(context: &Context<'_>, request: ConsumerGroupHeartbeatRequest) -> Plan {
    let (version, client) = (context.header.version, client_identity(context));
    let group = request.group_id.clone();
    // A member that comes from a mirror's source finds at most its group's offsets here. Clients take GROUP_ID_NOT_FOUND
    // as fatal, and join again after UNKNOWN_MEMBER_ID.
    let may_be_moving = request.member_epoch > 0 && context.cluster.mirrors().next().is_some();
    let uuid = ringlog_base::TopicId(context.new_topic_id().0).to_string().into();
    let op = GroupOp::ConsumerHeartbeat { request, version, client, uuid };
    call_coordinator(context, &group, op, move |context, reply| match reply {
        GroupReply::ConsumerHeartbeat(it)
            if may_be_moving && it.error_code == ErrorCode::GroupIdNotFound.code() =>
        {
            refuse(context, ErrorCode::UnknownMemberId)
        }
        GroupReply::ConsumerHeartbeat(response) => context.respond(&response),
        other => refuse(context, reply_error(&other)),
    })
}

fn refuse(context: &Context<'_>, error: ErrorCode) -> Plan {
    context.respond(&ConsumerGroupHeartbeatResponse { error_code: error.code(), ..Default::default() })
}
