//! OffsetCommit (key 8), versions 2 to 10: stores the offsets up to which a group has read. Kafka's behaviour is
//! described in `docs/internals/kafka-behaviour.md`, row 108. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinators, reply_error, split_commit};
use ringlog_base::{ErrorCode, PartitionIndex};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ringlog_wire::generated::{OffsetCommitRequest, OffsetCommitResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 8, name: "OffsetCommit", min: 2, served_min: 2, max: 10, plan };

/// First version that names topics by ID.
const IDS_FROM: i16 = 10;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let mut request = OffsetCommitRequest::decode(body, version)?;
    let group_access = context.authorize_group(AclOperation::Read, &request.group_id);
    // Each partition keeps the error from this broker's own checks. Partitions that pass get the coordinator's result.
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &mut request.topics {
        let (id, by_id) = (topic.topic_id, version >= IDS_FROM);
        let access = group_access
            .and_then(|()| context.authorize_topic_or_id(AclOperation::Read, &topic.name, id, by_id));
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let mut name = topic.name.clone();
        topic.partitions.retain(|partition| {
            let index = PartitionIndex(partition.partition_index);
            let found = || crate::resolve(context, &topic.name, id, by_id, index);
            let error = match access.and_then(|()| found()) {
                Ok((found, _)) => {
                    name = found.name.clone();
                    ErrorCode::None
                }
                Err(error) => error,
            };
            partitions.push((partition.partition_index, error));
            error.is_ok()
        });
        topics.push((topic.name.clone(), topic.topic_id, partitions));
        topic.name = name;
    }
    request.topics.retain(|topic| !topic.partitions.is_empty());
    if request.topics.is_empty() {
        return Ok(answer(context, topics, Vec::new()));
    }
    let parts = split_commit(std::mem::take(&mut request.topics), |topic| &mut topic.partitions);
    let sizes: Vec<usize> =
        parts.iter().map(|part| part.iter().map(|topic| topic.partitions.len()).sum()).collect();
    let op = |topics| {
        let request = OffsetCommitRequest { topics, ..request.clone() };
        (request.group_id.clone(), GroupOp::Commit { request, version, user: context.memory_holder() })
    };
    Ok(call_coordinators(context, parts.into_iter().map(op).collect(), |context, replies| {
        answer(context, topics, replies.into_iter().zip(sizes).flat_map(error_codes).collect())
    }))
}

/// The coordinator's result for each partition of a call.
fn error_codes((reply, partitions): (GroupReply, usize)) -> Vec<i16> {
    let GroupReply::Commit(response) = reply else { return vec![reply_error(&reply).code(); partitions] };
    let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
    partitions.map(|partition| partition.error_code).collect()
}

type RequestedTopic = (ringlog_wire::Str, ringlog_base::TopicId, Vec<(i32, ErrorCode)>);

/// Builds the response in the order of the request. Partitions that exist get the coordinator's result.
fn answer(context: &Context<'_>, topics: Vec<RequestedTopic>, errors: Vec<i16>) -> Plan {
    let mut errors = errors.into_iter();
    let mut partition = |(partition_index, error): (i32, ErrorCode)| {
        let error_code = match error {
            ErrorCode::None => errors.next().unwrap_or(ErrorCode::UnknownServerError.code()),
            error => error.code(),
        };
        OffsetCommitResponsePartition { partition_index, error_code }
    };
    let topic = |(name, topic_id, partitions): RequestedTopic| OffsetCommitResponseTopic {
        name,
        topic_id,
        partitions: partitions.into_iter().map(&mut partition).collect(),
    };
    let topics = topics.into_iter().map(topic).collect();
    context.respond(&OffsetCommitResponse { topics, ..Default::default() })
}
