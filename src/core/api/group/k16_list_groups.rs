//! ListGroups (key 16), versions 0 to 5: lists the groups that this broker coordinates, filtered by state and type.
//! While a coordinator loads its log the response is error 14, because clients would take an incomplete list for a
//! complete one. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan};
use ringlog_base::{ErrorCode, PartitionIndex, TopicPartition};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::call::{GroupCall, GroupOp, GroupReply};
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_wire::generated::{ListGroupsRequest, ListGroupsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 16, name: "ListGroups", min: 0, served_min: 0, max: 5, plan };

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let request = ListGroupsRequest::decode(&mut body, context.header.version)?;
    let (states, types) = (request.states_filter, request.types_filter);
    let topic = context.cluster.topic(OFFSETS_TOPIC);
    let partitions = topic.into_iter().flat_map(|topic| {
        let id = topic.id;
        (0i32..)
            .take(topic.partitions.len())
            .map(move |index| TopicPartition { topic: id, partition: PartitionIndex(index) })
    });
    // Other brokers list the groups of the partitions that they lead.
    let calls = partitions.filter(|partition| context.leads(*partition)).map(|partition| {
        let op = GroupOp::List { states: states.clone(), types: types.clone() };
        GroupCall { partition, op }
    });
    let calls = calls.collect();
    Ok(Plan::Groups(
        calls,
        Box::new(|context, replies| {
            let mut response = ListGroupsResponse::default();
            for reply in replies {
                match reply {
                    GroupReply::Listed(groups) => response.groups.extend(groups),
                    // The partition has moved to another broker, which lists its groups.
                    GroupReply::Failed(ErrorCode::NotCoordinator) => {}
                    other => response.error_code = super::reply_error(&other).code(),
                }
            }
            if response.error_code != 0 {
                response.groups.clear();
            }
            // A client that may describe the cluster sees all groups.
            if !context.may_use_cluster(AclOperation::Describe) {
                response.groups.retain(|group| {
                    context.would_allow(AclOperation::Describe, ResourceType::Group, &group.group_id)
                });
            }
            context.respond(&response)
        }),
    ))
}
