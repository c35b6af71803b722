//! DeleteGroups (key 42), versions 0 to 3: deletes empty groups and their offsets. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, row 111. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call, reply_error, send_calls};
use crate::steps;
use ringlog_base::Seen;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_share::call::ShareGroupReply;
use ringlog_wire::generated::delete_groups_response::DeletableGroupResult;
use ringlog_wire::generated::{DeleteGroupsRequest, DeleteGroupsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 42, name: "DeleteGroups", min: 0, served_min: 0, max: 3, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_GROUPS);
    let request = DeleteGroupsRequest::decode(body, context.header.version)?;
    // Like Kafka, answer for each group once.
    let mut seen = Seen::with_capacity(request.groups_names.len());
    let first = move |_: &Context<'_>, group: Str| seen.is_first(group.clone()).then_some(group);
    Ok(steps::map(
        context,
        request.groups_names,
        |group| group.len(),
        first,
        |context, groups| {
            let groups: Vec<Str> = groups.into_iter().flatten().collect();
            let delete = |context: &Context<'_>, group: Str| {
                call(context, &group, GroupOp::Delete { group: group.clone() })
            };
            steps::map(
                context,
                groups.clone(),
                |group| group.len(),
                delete,
                |_, calls| send_calls(calls, |_, replies| tell_leaders(groups, replies)),
            )
        },
    ))
}

/// Makes the leaders of a deleted share group's partitions drop their states.
fn tell_leaders(groups: Vec<Str>, replies: Vec<GroupReply>) -> Plan {
    let mut calls = Vec::new();
    for (group, reply) in groups.iter().zip(&replies) {
        if let GroupReply::Share(ShareGroupReply::States(states)) = reply {
            calls.extend(states.iter().map(|state| state.refresh(group, 0)));
        }
    }
    crate::share::call_leaders(calls.into_iter(), |context, _| {
        steps::between_passes(context, groups.len(), |context| answer(context, groups, replies))
    })
}

fn answer(context: &Context<'_>, groups: Vec<Str>, replies: Vec<GroupReply>) -> Plan {
    let result = |(group_id, reply): (_, GroupReply)| match reply {
        GroupReply::Deleted(result) => result,
        GroupReply::Share(_) => DeletableGroupResult { group_id, ..Default::default() },
        other => {
            DeletableGroupResult { group_id, error_code: reply_error(&other).code(), ..Default::default() }
        }
    };
    let results = groups.into_iter().zip(replies).map(result).collect();
    context.respond(&DeleteGroupsResponse { results, ..Default::default() })
}
