//! OffsetFetch (key 9), versions 1 to 10: returns the committed offsets of groups. Kafka's behaviour is described in
//! `docs/kafka-behaviour.md`, row 109; row 75 for `require_stable`. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinators, reply_error};
use ringlog_base::ErrorCode;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use ringlog_wire::generated::{OffsetFetchRequest, OffsetFetchResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 9, name: "OffsetFetch", min: 1, served_min: 1, max: 10, plan };

/// First version with several groups in a request.
const LIST_FROM: i16 = 8;
/// First version that names topics by ID.
const IDS_FROM: i16 = 10;
/// First version with an error for the whole group.
const GROUP_ERROR_FROM: i16 = 2;

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let request = OffsetFetchRequest::decode(&mut body, version)?;
    let stable = request.require_stable;
    let mut groups = if version >= LIST_FROM { request.groups } else { vec![single_group(request)] };
    if version >= IDS_FROM {
        groups.iter_mut().for_each(|group| name_topics(context, group));
    }
    let asked = groups.clone();
    let refused: Vec<_> = groups.iter_mut().map(|group| refuse_topics(context, group)).collect();
    let ops = groups
        .into_iter()
        .map(|request| (request.group_id.clone(), GroupOp::Fetch { request, stable }))
        .collect();
    Ok(call_coordinators(context, ops, move |context, replies| {
        let groups = asked.into_iter().zip(replies).zip(refused);
        let groups = groups.map(|((asked, reply), refused)| match reply {
            GroupReply::Fetch(mut group) => {
                if asked.topics.is_none() {
                    group.topics.retain(|topic| context.may_see_topic(&topic.name));
                }
                if version >= IDS_FROM {
                    identify_topics(context, &asked, &mut group);
                }
                group.topics.extend(refused);
                group
            }
            other => failed(asked, reply_error(&other)),
        });
        let groups = groups.collect();
        context.respond(&response_for_version(version, groups))
    }))
}

/// Extracts the group from a request below version 8, which can name only one group.
fn single_group(request: OffsetFetchRequest) -> OffsetFetchRequestGroup {
    let topic = |topic: ringlog_wire::generated::offset_fetch_request::OffsetFetchRequestTopic| {
        OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..Default::default()
        }
    };
    OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics: request.topics.map(|topics| topics.into_iter().map(topic).collect()),
        ..Default::default()
    }
}

/// Sets the names of topics that the request names by ID. The name of an unknown topic stays empty.
fn name_topics(context: &Context<'_>, group: &mut OffsetFetchRequestGroup) {
    for topic in group.topics.iter_mut().flatten() {
        let known = context.cluster.topic_by_id(topic.topic_id);
        topic.name = known.map(|topic| topic.name.clone()).unwrap_or_default();
    }
}

/// Removes unauthorized topics from the request, and returns the response entries for those topics.
fn refuse_topics(
    context: &Context<'_>,
    group: &mut OffsetFetchRequestGroup,
) -> Vec<OffsetFetchResponseTopics> {
    let Some(topics) = &mut group.topics else { return Vec::new() };
    // A topic without a name was requested by an unknown ID.
    let may_see =
        |name: &str| name.is_empty() || context.authorize_topic(AclOperation::Describe, name).is_ok();
    let hidden = topics.extract_if(.., |topic| !may_see(&topic.name));
    hidden.map(|topic| empty_topic(topic, ErrorCode::TopicAuthorizationFailed)).collect()
}

/// Sets the IDs of topics in the response. A deleted topic returns UNKNOWN_TOPIC_ID if the request named it; otherwise
/// it is omitted.
fn identify_topics(
    context: &Context<'_>,
    asked: &OffsetFetchRequestGroup,
    group: &mut OffsetFetchResponseGroup,
) {
    if asked.topics.is_none() {
        group.topics.retain_mut(|topic| {
            let known = context.cluster.topic(&topic.name);
            topic.topic_id = known.map(|topic| topic.id).unwrap_or_default();
            known.is_some()
        });
    }
    for topic in &mut group.topics {
        if context.cluster.topic_by_id(topic.topic_id).is_none() {
            let error_code = ErrorCode::UnknownTopicId.code();
            topic.partitions.iter_mut().for_each(|partition| {
                *partition = empty_partition(partition.partition_index, error_code);
            });
        }
    }
}

fn empty_partition(partition_index: i32, error_code: i16) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(Str::EMPTY),
        error_code,
    }
}

fn empty_topic(topic: OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics {
    let partitions = topic.partition_indexes.iter().map(|index| empty_partition(*index, error.code()));
    OffsetFetchResponseTopics { partitions: partitions.collect(), name: topic.name, topic_id: topic.topic_id }
}

/// The response for a group whose coordinator returned an error. Clients of version 1 look for the error in each
/// partition.
fn failed(asked: OffsetFetchRequestGroup, error: ErrorCode) -> OffsetFetchResponseGroup {
    OffsetFetchResponseGroup {
        group_id: asked.group_id,
        topics: asked.topics.into_iter().flatten().map(|topic| empty_topic(topic, error)).collect(),
        error_code: error.code(),
    }
}

fn response_for_version(version: i16, mut groups: Vec<OffsetFetchResponseGroup>) -> OffsetFetchResponse {
    if version >= LIST_FROM {
        for group in groups.iter_mut().filter(|group| group.error_code != 0) {
            group.topics.clear();
        }
        return OffsetFetchResponse { groups, ..Default::default() };
    }
    let Some(group) = groups.pop() else { return OffsetFetchResponse::default() };
    let whole = version >= GROUP_ERROR_FROM && group.error_code != 0;
    let partition = |partition: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: partition.error_code,
    };
    let topic = |topic: OffsetFetchResponseTopics| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };
    OffsetFetchResponse {
        topics: if whole { Vec::new() } else { group.topics.into_iter().map(topic).collect() },
        error_code: if version >= GROUP_ERROR_FROM { group.error_code } else { 0 },
        ..Default::default()
    }
}
