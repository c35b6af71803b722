//! ListGroups (key 16), versions 0 to 5: lists the groups that this broker coordinates, filtered by state and type.
//! While a coordinator loads its log the response is error 14, because clients would take an incomplete list for a
//! complete one. For the same reason it is error 15 while the broker leads a log that it can't open.

use super::{Api, Context, Plan};
use crate::steps::{self, WhenFull};
use ringlog_base::{ErrorCode, PartitionIndex, TopicPartition};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::call::{GroupCall, GroupOp, GroupReply};
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_wire::generated::{ListGroupsRequest, ListGroupsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 16, name: "ListGroups", min: 0, served_min: 0, max: 5, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = ListGroupsRequest::decode(body, context.header.version)?;
    let (states, types) = (request.states_filter, request.types_filter);
    let topic = context.cluster.topic(OFFSETS_TOPIC);
    let partitions = topic.into_iter().flat_map(|topic| {
        let id = topic.id;
        (0i32..)
            .take(topic.partitions.len())
            .map(move |index| TopicPartition { topic: id, partition: PartitionIndex(index) })
    });
    // Other brokers list the groups of the partitions that they lead.
    let partitions = partitions.filter(|partition| context.leads(*partition)).collect();
    Ok(steps::gather(
        context,
        partitions,
        WhenFull::Continue,
        move |_, partition: &TopicPartition| {
            let op = GroupOp::List { states: states.clone(), types: types.clone() };
            Ok(GroupCall { partition: *partition, op })
        },
        |context, partition, reply, entries| match reply {
            GroupReply::Listed(groups) => {
                // A client that may describe the cluster sees all groups.
                let sees_all = context.may_use_cluster(AclOperation::Describe);
                let may_see = |id: &str| context.would_allow(AclOperation::Describe, ResourceType::Group, id);
                let seen = groups.iter().filter(|group| sees_all || may_see(&group.group_id));
                seen.for_each(|group| entries.push(group));
            }
            // The log isn't open, and no other broker lists its groups.
            GroupReply::Failed(ErrorCode::NotCoordinator) if context.leads(*partition) => {
                entries.fail(ErrorCode::CoordinatorNotAvailable)
            }
            // The partition has moved to another broker, which lists its groups.
            GroupReply::Failed(ErrorCode::NotCoordinator) => {}
            other => entries.fail(super::reply_error(&other)),
        },
        |_, error| ListGroupsResponse { error_code: error.code(), ..Default::default() },
    ))
}
