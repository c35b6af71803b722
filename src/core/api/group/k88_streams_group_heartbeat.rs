//! StreamsGroupHeartbeat (key 88), versions 0 and 1: a thread of Kafka Streams joins its group, receives tasks, and leaves
//! (KIP-1071). Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 138 and 139, and the
//! deviations in `docs/guide/streams.md`.

use super::{Api, Context, Plan, call_coordinator, client_identity, reply_error};
use crate::admin::k19_create_topics::create_each;
use crate::steps;
use ringlog_base::ErrorCode;
use ringlog_cluster::{check_topic_name, is_internal_topic};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_group::{StreamsHeartbeat, StreamsHeartbeatReply};
use ringlog_security::acl::AclOperation;
use ringlog_streams::{StatusCode, TOPOLOGY_TOPICS_MAX, topics_of};
use ringlog_wire::generated::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 88, name: "StreamsGroupHeartbeat", min: 0, served_min: 0, max: 1, plan };

/// The most topics that a message names.
const NAMED_MAX: usize = 10;

/// The time until the next heartbeat of a member whose heartbeat has created topics.
const CREATED_HEARTBEAT_MS: i32 = 200;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: StreamsGroupHeartbeatRequest) -> Plan {
    if let Err(error) = context.authorize_group(AclOperation::Read, &request.group_id) {
        return refuse(context, error, None);
    }
    let names = Vec::from_iter(request.topology.iter().flat_map(|it| topics_of(&it.subtopologies)).cloned());
    if let Err(why) = check_names(&names) {
        return refuse(context, ErrorCode::StreamsInvalidTopology, Some(why));
    }
    let (mut access, count) = (Ok(()), names.len());
    let authorize = move |context: &Context<'_>, name: Str| {
        access = access.and_then(|()| context.authorize_topic(AclOperation::Describe, &name));
        access
    };
    steps::map_many(context, names, steps::MANY, authorize, move |context, access| match access.last() {
        Some(Err(error)) => refuse(context, error, None),
        _ => steps::between_passes(context, count, |context| call(context, request)),
    })
}

fn named<'a>(names: impl Iterator<Item = &'a Str>) -> Option<String> {
    let names = Vec::from_iter(names.take(NAMED_MAX).map(|name| format!("{:.255}", name.as_str())));
    (!names.is_empty()).then(|| names.join(","))
}

fn check_names(names: &[Str]) -> Result<(), String> {
    if names.len() > TOPOLOGY_TOPICS_MAX {
        return Err(format!("A topology may name at most {TOPOLOGY_TOPICS_MAX} topics."));
    }
    if let Some(names) = named(names.iter().filter(|name| is_internal_topic(name))) {
        return Err(format!(
            "Use of Kafka internal topics {names} in a Kafka Streams topology is prohibited."
        ));
    }
    let illegal = named(names.iter().filter(|name| check_topic_name(name).is_err()));
    illegal.map_or(Ok(()), |names| Err(format!("Topic names {names} are not valid topic names.")))
}

fn call(context: &Context<'_>, request: StreamsGroupHeartbeatRequest) -> Plan {
    let group = request.group_id.clone();
    // As in ConsumerGroupHeartbeat, a member that comes from a mirror's source must be told to join again.
    let may_be_moving = request.member_epoch > 0 && context.cluster.mirrors().next().is_some();
    let op = match StreamsHeartbeat::new(request, context.header.version, client_identity(context)) {
        Ok(heartbeat) => GroupOp::StreamsHeartbeat(Box::new(heartbeat)),
        Err((error, why)) => return refuse(context, error, Some(why)),
    };
    call_coordinator(context, &group, op, move |context, reply| match reply {
        GroupReply::StreamsHeartbeat(it)
            if may_be_moving && it.response.error_code == ErrorCode::GroupIdNotFound.code() =>
        {
            refuse(context, ErrorCode::UnknownMemberId, None)
        }
        GroupReply::StreamsHeartbeat(reply) if reply.missing.is_empty() => context.respond(&reply.response),
        GroupReply::StreamsHeartbeat(reply) => create_topics(context, *reply),
        other => refuse(context, reply_error(&other), None),
    })
}

/// Creates the missing internal topics with the member's permissions, and adds any failure to their status.
fn create_topics(
    context: &Context<'_>,
    StreamsHeartbeatReply { mut response, missing }: StreamsHeartbeatReply,
) -> Plan {
    let denied = missing.iter().map(|topic| &topic.name);
    let denied =
        named(denied.filter(|name| context.authorize_topic_or_cluster(AclOperation::Create, name).is_err()));
    if let Some(names) = denied {
        return context
            .respond(&with_failure(response, &format!("Unauthorized to CREATE on topics {names}.")));
    }
    create_each(context, missing, move |context, results| {
        // Another member may have been faster.
        let failed = results.iter().filter_map(|(name, result)| Some((name, result.as_ref().err()?)));
        let failed = failed.filter(|(_, it)| it.error != ErrorCode::TopicAlreadyExists).take(NAMED_MAX);
        let failed = Vec::from_iter(failed.map(|(name, it)| format!("{name} ({:.1000})", it.message)));
        if !failed.is_empty() {
            return context
                .respond(&with_failure(response, &format!("Creation failed: {}.", failed.join(", "))));
        }
        response.heartbeat_interval_ms = response.heartbeat_interval_ms.min(CREATED_HEARTBEAT_MS);
        context.respond(&response)
    })
}

fn with_failure(mut response: StreamsGroupHeartbeatResponse, failure: &str) -> StreamsGroupHeartbeatResponse {
    for status in response
        .status
        .iter_mut()
        .flatten()
        .filter(|it| it.status_code == StatusCode::MissingInternalTopics as i8)
    {
        status.status_detail = format!("{}; {failure}", status.status_detail).into();
    }
    response
}

fn refuse(context: &Context<'_>, error: ErrorCode, why: Option<String>) -> Plan {
    let (error_code, error_message, status) = (error.code(), why.map(Str::from), Some(Vec::new()));
    context.respond(&StreamsGroupHeartbeatResponse {
        error_code,
        error_message,
        status,
        ..Default::default()
    })
}
