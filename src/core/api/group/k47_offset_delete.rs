//! OffsetDelete (key 47), version 0: deletes committed offsets of a group, for topics that no member reads. Kafka's
//! behaviour is described in `docs/internals/kafka-behaviour.md`, row 111. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinator, reply_error};
use crate::{Authorized, authorize_topics, resolve_by_name};
use ringlog_base::{ErrorCode, PartitionIndex};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::offset_delete_request::OffsetDeleteRequestTopic;
use ringlog_wire::generated::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use ringlog_wire::generated::{OffsetDeleteRequest, OffsetDeleteResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 47, name: "OffsetDelete", min: 0, served_min: 0, max: 0, plan };

/// A topic's partitions, each with the error from this broker's own checks. Partitions that pass get the coordinator's
/// result.
type RequestedTopic = (Str, Vec<(i32, ErrorCode)>);

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let OffsetDeleteRequest { group_id, topics } = OffsetDeleteRequest::decode(body, context.header.version)?;
    Ok(authorize_topics(
        context,
        AclOperation::Read,
        topics,
        |topic| &topic.name,
        move |context, topics| delete(context, &group_id, topics),
    ))
}

fn delete(
    context: &Context<'_>,
    group: &Str,
    authorized: &mut dyn ExactSizeIterator<Item = Authorized<OffsetDeleteRequestTopic>>,
) -> Plan {
    let mut request = OffsetDeleteRequest { group_id: group.clone(), topics: Vec::new() };
    let mut topics: Vec<RequestedTopic> = Vec::with_capacity(authorized.len());
    for (mut topic, access) in authorized {
        let name = &topic.name;
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        topic.partitions.retain(|partition| {
            let index = partition.partition_index;
            let found = access.and_then(|()| resolve_by_name(context, name, PartitionIndex(index)));
            let error = found.err().unwrap_or_default();
            partitions.push((index, error));
            error.is_ok()
        });
        topics.push((topic.name.clone(), partitions));
        if !topic.partitions.is_empty() {
            request.topics.push(topic);
        }
    }
    call_coordinator(context, group, GroupOp::DeleteOffsets(request), move |context, reply| match reply {
        GroupReply::OffsetsDeleted(response) if response.error_code == 0 => {
            let flat = response.topics.into_iter().flat_map(|topic| topic.partitions);
            let mut errors = flat.map(|partition| partition.error_code);
            let mut partition = |(partition_index, error): (i32, ErrorCode)| {
                let error_code = if error.is_ok() { errors.next() } else { None };
                OffsetDeleteResponsePartition {
                    partition_index,
                    error_code: error_code.unwrap_or(error.code()),
                }
            };
            let topic = |(name, partitions): RequestedTopic| OffsetDeleteResponseTopic {
                name,
                partitions: partitions.into_iter().map(&mut partition).collect(),
            };
            let topics = topics.into_iter().map(topic).collect();
            context.respond(&OffsetDeleteResponse { topics, ..Default::default() })
        }
        GroupReply::OffsetsDeleted(response) => context.respond(&response),
        other => {
            let error_code = reply_error(&other).code();
            context.respond(&OffsetDeleteResponse { error_code, ..Default::default() })
        }
    })
}
