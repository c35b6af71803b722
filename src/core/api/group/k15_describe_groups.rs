//! DescribeGroups (key 15), versions 0 to 6: returns the state and members of groups. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, row 111.
//!
//! Deviation from Apache Kafka: groups that don't fit into the response are error 14, so that clients ask for them again.

use super::{Api, Context, Plan, call, reply_error};
use crate::access::OPERATIONS_UNASKED;
use crate::steps::{self, WhenFull};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_wire::generated::describe_groups_response::DescribedGroup;
use ringlog_wire::generated::{DescribeGroupsRequest, DescribeGroupsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 15, name: "DescribeGroups", min: 0, served_min: 0, max: 6, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    let version = context.header.version;
    let request = DescribeGroupsRequest::decode(body, version)?;
    let with_operations = request.include_authorized_operations;
    let groups = request.groups;
    Ok(steps::gather(
        context,
        groups,
        WhenFull::LeaveOut,
        move |context, group| call(context, group, GroupOp::Describe { group: group.clone(), version }),
        move |context, group, reply, entries| {
            let group_id = group.clone();
            let mut described = match reply {
                GroupReply::Described(described) => described,
                other => {
                    DescribedGroup { error_code: reply_error(&other).code(), group_id, ..Default::default() }
                }
            };
            let is_requested = with_operations && described.error_code == 0;
            described.authorized_operations =
                if is_requested { context.group_operations(&described.group_id) } else { OPERATIONS_UNASKED };
            entries.push(&described);
        },
        |_, _| DescribeGroupsResponse::default(),
    ))
}
