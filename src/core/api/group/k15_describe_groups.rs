//! DescribeGroups (key 15), versions 0 to 6: returns the state and members of groups. Kafka's behaviour is described in
//! `docs/kafka-behaviour.md`, row 111. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinators, reply_error};
use crate::access::OPERATIONS_UNASKED;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::describe_groups_response::DescribedGroup;
use ringlog_wire::generated::{DescribeGroupsRequest, DescribeGroupsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 15, name: "DescribeGroups", min: 0, served_min: 0, max: 6, plan };

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let request = DescribeGroupsRequest::decode(&mut body, version)?;
    let with_operations = request.include_authorized_operations;
    let groups = request.groups;
    let ops = groups.iter().map(|group| (group.clone(), GroupOp::Describe { group: group.clone(), version }));
    let ops = ops.collect();
    Ok(call_coordinators(context, ops, move |context, replies| {
        let group = |(group_id, reply): (_, GroupReply)| {
            let mut described = match reply {
                GroupReply::Described(described) => described,
                other => {
                    DescribedGroup { error_code: reply_error(&other).code(), group_id, ..Default::default() }
                }
            };
            let is_requested = with_operations && described.error_code == 0;
            described.authorized_operations =
                if is_requested { context.group_operations(&described.group_id) } else { OPERATIONS_UNASKED };
            described
        };
        let groups = groups.into_iter().zip(replies).map(group).collect();
        context.respond(&DescribeGroupsResponse { groups, ..Default::default() })
    }))
}
