//! DescribeTopicPartitions (key 75), version 0: describes topics in the order of their names, in pages (KIP-966; see
//! `docs/internals/kafka-behaviour.md`, row 29).

use super::k03_metadata::{offline, shown_leader};
use super::{Api, Context, OPERATIONS_UNASKED, Plan};
use crate::{authorize_topics, steps};
use ringlog_base::{ErrorCode, NodeId, Order};
use ringlog_cluster::{Topic, check_topic_name, is_internal_topic};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use ringlog_wire::generated::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 75, name: "DescribeTopicPartitions", min: 0, served_min: 0, max: 0, plan };

/// Maximum number of partitions in a response, whatever the request's limit (Kafka:
/// `max.request.partition.size.limit`).
const PAGE_MAX: usize = 2000;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: DescribeTopicPartitionsRequest) -> Plan {
    let mut names: Vec<Str> = request.topics.into_iter().map(|topic| topic.name).collect();
    let named = !names.is_empty();
    if !named {
        let topics = context.cluster.topics().filter(|topic| context.may_see_topic(&topic.name));
        names = topics.map(|topic| topic.name.clone()).collect();
    }
    names.order();
    names.dedup();
    if let Some(cursor) = &request.cursor
        && (cursor.partition_index < 0 || named && !names.contains(&cursor.topic_name))
    {
        let topics = names.into_iter().map(|name| refused(name, ErrorCode::InvalidRequest)).collect();
        return context.respond(&DescribeTopicPartitionsResponse { topics, ..Default::default() });
    }
    let (from, start) = request.cursor.map_or((Str::EMPTY, 0), |c| (c.topic_name, c.partition_index));
    let room = usize::try_from(request.response_partition_limit).unwrap_or(0).clamp(1, PAGE_MAX);
    names.retain(|name| *name >= from);
    authorize_topics(
        context,
        AclOperation::Describe,
        names,
        |name| name,
        move |context, names| {
            let mut hidden = Vec::new();
            let visible = names.filter_map(|(name, access)| match access {
                Ok(()) => Some(name),
                Err(error) => {
                    hidden.push(refused(name, error));
                    None
                }
            });
            let mut response = describe(context, visible.collect(), (&from, start), room);
            response.topics.extend(hidden.into_iter().filter(|_| named));
            context.respond(&response)
        },
    )
}

/// Describes at most `room` partitions of the topics, beginning at the cursor.
fn describe(
    context: &Context<'_>,
    names: Vec<Str>,
    (from, mut start): (&Str, i32),
    mut room: usize,
) -> DescribeTopicPartitionsResponse {
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names {
        if name != *from {
            start = 0;
        }
        // Unknown topics don't count towards the partition limit, so the number of topics is limited too.
        if room == 0 || response.topics.len() == PAGE_MAX {
            response.next_cursor = Some(Cursor { topic_name: name, partition_index: start });
            break;
        }
        let Some(topic) = context.cluster.topic(&name) else {
            response.topics.push(unknown(context, name));
            continue;
        };
        let (described, next) = page(context, topic, start, room);
        room -= described.partitions.len();
        response.topics.push(described);
        if let Some(partition_index) = next {
            response.next_cursor = Some(Cursor { topic_name: name, partition_index });
            break;
        }
    }
    response
}

/// The response entry for a topic that has only a name and an error.
fn refused(name: Str, error: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: error.code(),
        name: Some(name),
        topic_authorized_operations: OPERATIONS_UNASKED,
        ..Default::default()
    }
}

fn unknown(context: &Context<'_>, name: Str) -> DescribeTopicPartitionsResponseTopic {
    let valid = check_topic_name(&name).is_ok();
    let error = if valid { ErrorCode::UnknownTopicOrPartition } else { ErrorCode::InvalidTopicException };
    DescribeTopicPartitionsResponseTopic {
        is_internal: is_internal_topic(&name),
        topic_authorized_operations: context.topic_operations(&name),
        ..refused(name, error)
    }
}

/// Describes at most `room` partitions of a topic, from `start` on. Also returns the partition at which the next page
/// begins, if there is one.
fn page(
    context: &Context<'_>,
    topic: &Topic,
    start: i32,
    room: usize,
) -> (DescribeTopicPartitionsResponseTopic, Option<i32>) {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let skipped = usize::try_from(start).unwrap_or(0);
    let entries = (0i32..).zip(&topic.partitions).skip(skipped).take(room);
    let partitions = entries.map(|(index, entry)| {
        let (leader, error) = shown_leader(context, entry);
        DescribeTopicPartitionsResponsePartition {
            error_code: error.code(),
            partition_index: index,
            leader_id: leader.0,
            leader_epoch: entry.leader_epoch.0,
            replica_nodes: ids(&entry.replicas),
            isr_nodes: ids(&entry.isr),
            eligible_leader_replicas: Some(ids(&entry.elr)),
            last_known_elr: Some(ids(&entry.last_known_elr)),
            offline_replicas: offline(context, entry),
        }
    });
    let partitions: Vec<_> = partitions.collect();
    let end = skipped + partitions.len();
    let next = (end < topic.partitions.len()).then(|| i32::try_from(end).unwrap_or(i32::MAX));
    let described = DescribeTopicPartitionsResponseTopic {
        error_code: 0,
        name: Some(topic.name.clone()),
        topic_id: topic.id,
        is_internal: is_internal_topic(&topic.name),
        partitions,
        topic_authorized_operations: context.topic_operations(&topic.name),
    };
    (described, next)
}
