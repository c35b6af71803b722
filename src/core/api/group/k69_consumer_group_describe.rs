//! ConsumerGroupDescribe (key 69), versions 0 and 1: returns the members of a consumer group with their current and
//! target assignments. A classic group is error 69; tools then use DescribeGroups (`docs/internals/kafka-behaviour.md`,
//! row 110).
//!
//! Deviation from Apache Kafka: groups that don't fit into the response are error 14, so that clients ask for them again.

use super::{Api, Context, Plan, call, reply_error};
use crate::access::OPERATIONS_UNASKED;
use crate::steps::{self, WhenFull};
use ringlog_base::ErrorCode;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::consumer_group_describe_response::{Assignment, DescribedGroup};
use ringlog_wire::generated::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 69, name: "ConsumerGroupDescribe", min: 0, served_min: 0, max: 1, plan };

/// Kafka's message for a group with assigned topics that the client may not see.
const HIDDEN: &str = "The group has described topic(s) that the client is not authorized to describe.";

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    let request = ConsumerGroupDescribeRequest::decode(body, context.header.version)?;
    let with_operations = request.include_authorized_operations;
    let groups = request.group_ids;
    Ok(steps::gather(
        context,
        groups,
        WhenFull::LeaveOut,
        |context, group| call(context, group, GroupOp::ConsumerDescribe { group: group.clone() }),
        move |context, group, reply, entries| {
            let group_id = group.clone();
            let mut described = match reply {
                GroupReply::ConsumerDescribed(described) if shows_hidden_topics(context, &described) => {
                    entries.withhold(&described);
                    DescribedGroup {
                        error_code: ErrorCode::TopicAuthorizationFailed.code(),
                        error_message: Some(Str::from_static(HIDDEN)),
                        group_id,
                        ..Default::default()
                    }
                }
                GroupReply::ConsumerDescribed(described) => described,
                other => {
                    DescribedGroup { error_code: reply_error(&other).code(), group_id, ..Default::default() }
                }
            };
            let is_requested = with_operations && described.error_code == 0;
            described.authorized_operations =
                if is_requested { context.group_operations(&described.group_id) } else { OPERATIONS_UNASKED };
            entries.push(&described);
        },
        |_, _| ConsumerGroupDescribeResponse::default(),
    ))
}

/// Whether a member has partitions of a topic that the client may not see.
fn shows_hidden_topics(context: &Context<'_>, group: &DescribedGroup) -> bool {
    let hides = |assignment: &Assignment| {
        let mut topics = assignment.topic_partitions.iter().map(|topic| &topic.topic_name);
        topics.any(|name| !context.may_see_topic(name))
    };
    group.members.iter().any(|member| hides(&member.assignment) || hides(&member.target_assignment))
}
