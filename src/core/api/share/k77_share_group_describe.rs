//! ShareGroupDescribe (key 77), version 1: returns the members of share groups with their assignments.
//!
//! Deviation from Apache Kafka: groups that don't fit into the response are error 14, so that clients ask for them again.

use super::{Api, Context, Failure, Plan, call};
use crate::access::OPERATIONS_UNASKED;
use crate::steps::{self, Entries, WhenFull};
use ringlog_base::ErrorCode;
use ringlog_group::call::GroupReply;
use ringlog_security::acl::AclOperation;
use ringlog_share::call::{GroupAction, ShareGroupReply};
use ringlog_wire::generated::share_group_describe_response::DescribedGroup;
use ringlog_wire::generated::{ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 77, name: "ShareGroupDescribe", min: 1, served_min: 1, max: 1, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    let request = ShareGroupDescribeRequest::decode(body, context.header.version)?;
    let with_operations = request.include_authorized_operations;
    Ok(steps::gather(
        context,
        request.group_ids,
        WhenFull::LeaveOut,
        |context, group| {
            context
                .authorize_group(AclOperation::Describe, group)
                .and_then(|()| call(context, group, GroupAction::Describe))
        },
        move |context, group, reply, entries| {
            let mut described =
                visible(context, reply, entries).unwrap_or_else(|Failure(error_code, error_message)| {
                    DescribedGroup {
                        error_code,
                        error_message,
                        group_id: group.clone(),
                        ..Default::default()
                    }
                });
            let is_requested = with_operations && described.error_code == 0;
            described.authorized_operations =
                if is_requested { context.group_operations(group) } else { OPERATIONS_UNASKED };
            entries.push(&described);
        },
        |_, _| ShareGroupDescribeResponse::default(),
    ))
}

/// The description of a group, unless a member has partitions of a topic that the client may not see.
fn visible(
    context: &Context<'_>,
    reply: GroupReply,
    entries: &mut Entries,
) -> Result<DescribedGroup, Failure> {
    let GroupReply::Share(ShareGroupReply::Described(group)) = reply else { return Err(reply.into()) };
    let mut topics = group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
    if topics.any(|topic| !context.may_see_topic(&topic.topic_name)) {
        entries.withhold(&group);
        let why = "The group has described topic(s) that the client is not authorized to describe.";
        return Err((ErrorCode::TopicAuthorizationFailed, why).into());
    }
    Ok(group)
}
