//! DeleteGroups (key 42), versions 0 to 3: deletes empty groups and their offsets. Kafka's behaviour is described in
//! `docs/kafka-behaviour.md`, row 111. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinators, reply_error};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::delete_groups_response::DeletableGroupResult;
use ringlog_wire::generated::{DeleteGroupsRequest, DeleteGroupsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};
use std::collections::BTreeSet;

pub(crate) const API: Api = Api { key: 42, name: "DeleteGroups", min: 0, served_min: 0, max: 3, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DeleteGroupsRequest::decode(body, context.header.version)?;
    // Like Kafka, answer for each group once.
    let mut seen = BTreeSet::new();
    let mut groups: Vec<Str> = request.groups_names;
    groups.retain(|group| seen.insert(group.clone()));
    let ops = groups.iter().map(|group| (group.clone(), GroupOp::Delete { group: group.clone() }));
    let ops = ops.collect();
    Ok(call_coordinators(context, ops, move |context, replies| {
        let result = |(group_id, reply): (_, GroupReply)| match reply {
            GroupReply::Deleted(result) => result,
            other => DeletableGroupResult {
                group_id,
                error_code: reply_error(&other).code(),
                ..Default::default()
            },
        };
        let results = groups.into_iter().zip(replies).map(result).collect();
        context.respond(&DeleteGroupsResponse { results, ..Default::default() })
    }))
}
