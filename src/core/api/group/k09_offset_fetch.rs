//! OffsetFetch (key 9), versions 1 to 10: returns the committed offsets of groups. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, row 109; row 75 for `require_stable`.
//!
//! Deviations from Apache Kafka:
//! - A partition that is named twice for a group is answered once.
//! - Groups that don't fit into the response are error 14, so that clients ask for them again.

use super::{Api, Context, Plan, call, call_coordinator, reply_error};
use crate::steps::{self, WhenFull};
use ringlog_base::{ErrorCode, SortedMap, SortedSet, TopicId};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use ringlog_wire::generated::{OffsetFetchRequest, OffsetFetchResponse};
use ringlog_wire::{DecodeError, ElementBytes, Reader, Str};

pub(crate) const API: Api = Api { key: 9, name: "OffsetFetch", min: 1, served_min: 1, max: 10, plan };

/// First version with several groups in a request.
const LIST_FROM: i16 = 8;
/// First version that names topics by ID.
const IDS_FROM: i16 = 10;
/// First version with an error for the whole group.
const GROUP_ERROR_FROM: i16 = 2;

/// Lag monitors name all partitions of the cluster for each group. A partition needs no call of its own.
const ELEMENT_BYTES: &ElementBytes = &ElementBytes { value: 64, ..*steps::CHEAP_GROUPS };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(ELEMENT_BYTES);
    steps::decode(context, body, check_topics)
}

/// Checks the topics of all groups in steps, because one group may name all topics of the cluster.
fn check_topics(context: &Context<'_>, request: OffsetFetchRequest) -> Plan {
    let stable = request.require_stable;
    let mut groups =
        if context.header.version < LIST_FROM { vec![single_group(request)] } else { request.groups };
    let mut topics = Vec::new();
    for (nth, group) in groups.iter_mut().enumerate() {
        topics.extend(
            group.topics.as_mut().map(std::mem::take).into_iter().flatten().map(|topic| (nth, topic)),
        );
    }
    let mut seen = SeenPartitions::default();
    let check = move |context: &Context<'_>, (group, mut topic): (usize, OffsetFetchRequestTopics)| {
        if context.header.version >= IDS_FROM {
            let known = context.cluster.topic_by_id(topic.topic_id);
            topic.name = known.map(|topic| topic.name.clone()).unwrap_or_default();
        }
        seen.remove_duplicates(group, &mut topic);
        let may_see = match topic.name.as_str() {
            "" => context.header.version < IDS_FROM,
            name => context.authorize_topic(AclOperation::Describe, name).is_ok(),
        };
        (group, topic, may_see)
    };
    steps::map_many(context, topics, steps::MANY, check, move |context, topics| {
        let mut partitions = 0;
        let mut groups: Vec<_> =
            groups.into_iter().map(|asked| AskedGroup { asked, hidden: Vec::new() }).collect();
        for (group, topic, may_see) in topics {
            partitions += topic.partition_indexes.len();
            let AskedGroup { asked, hidden } = &mut groups[group];
            if may_see { asked.topics.get_or_insert_default() } else { hidden }.push(topic);
        }
        if partitions <= steps::MANY {
            return ask_coordinators(context, groups, stable);
        }
        // A coordinator on this shard would otherwise answer in the same step.
        Plan::Pause {
            needs_memory: false,
            then: Box::new(move |context, ()| ask_coordinators(context, groups, stable)),
        }
    })
}

fn ask_coordinators(context: &Context<'_>, mut groups: Vec<AskedGroup>, stable: bool) -> Plan {
    let version = context.header.version;
    if let Some(group) = groups.pop_if(|_| version < LIST_FROM) {
        let (id, op) = (group.asked.group_id.clone(), group.op(stable));
        return call_coordinator(context, &id, op, move |context, reply| {
            context.respond(&single_response(version, group.answer(context, reply, |_| ())))
        });
    }
    steps::gather(
        context,
        groups,
        WhenFull::LeaveOut,
        move |context, group| call(context, &group.asked.group_id, group.op(stable)),
        |context, group, reply, entries| {
            let mut answer = group.answer(context, reply, |topic| entries.withhold(&topic));
            if answer.error_code != 0 {
                answer.topics.clear();
            }
            entries.push(&answer);
        },
        |_, _| OffsetFetchResponse::default(),
    )
}

/// One group of a request.
struct AskedGroup {
    /// The request without the topics that the client may not see, or whose ID is unknown.
    asked: OffsetFetchRequestGroup,
    hidden: Vec<OffsetFetchRequestTopics>,
}

impl AskedGroup {
    fn op(&self, stable: bool) -> GroupOp {
        GroupOp::Fetch { request: self.asked.clone(), stable }
    }

    /// Builds the group's response entry. A coordinator error is also set on each partition, because version 1 has no
    /// group-level error field. `withhold` gets the topics of the reply that the client may not see.
    fn answer(
        &self,
        context: &Context<'_>,
        reply: GroupReply,
        withhold: impl FnMut(OffsetFetchResponseTopics),
    ) -> OffsetFetchResponseGroup {
        let AskedGroup { asked, hidden } = self;
        let GroupReply::Fetch(mut group) = reply else {
            let error = reply_error(&reply);
            let topics = asked.topics.iter().flatten().chain(hidden).map(|topic| empty_topic(topic, error));
            let (group_id, topics) = (asked.group_id.clone(), topics.collect());
            return OffsetFetchResponseGroup { group_id, topics, error_code: error.code() };
        };
        if asked.topics.is_none() {
            group.topics.extract_if(.., |topic| !context.may_see_topic(&topic.name)).for_each(withhold);
        }
        if context.header.version >= IDS_FROM {
            identify_topics(context, asked, &mut group);
        }
        group.topics.extend(hidden.iter().map(|topic| match topic.name.as_str() {
            "" => empty_topic(topic, ErrorCode::UnknownTopicId),
            _ => empty_topic(topic, ErrorCode::TopicAuthorizationFailed),
        }));
        group
    }
}

/// The partitions that a group has named so far. The request's groups come one after the other.
#[derive(Default)]
struct SeenPartitions {
    group: usize,
    topics: SortedMap<(TopicId, Str), SortedSet<i32>>,
}

impl SeenPartitions {
    /// Each duplicate takes four bytes in the request, but could add kilobytes of offset metadata to the response.
    fn remove_duplicates(&mut self, group: usize, topic: &mut OffsetFetchRequestTopics) {
        if std::mem::replace(&mut self.group, group) != group {
            self.topics.clear();
        }
        let seen = self.topics.entry((topic.topic_id, topic.name.clone())).or_default();
        // Building a set from sorted numbers takes a fraction of the time of inserting them one by one.
        let mut sorted: Vec<(i32, usize)> = topic.partition_indexes.iter().copied().zip(0..).collect();
        #[expect(clippy::disallowed_methods, reason = "a request may name very many partitions")]
        sorted.sort_unstable();
        sorted.dedup_by_key(|(index, _)| *index);
        sorted.retain(|(index, _)| !seen.contains(index));
        let mut is_new = vec![false; topic.partition_indexes.len()];
        sorted.iter().for_each(|(_, position)| is_new[*position] = true);
        seen.extend(sorted.into_iter().map(|(index, _)| index));
        let mut is_new = is_new.into_iter();
        topic.partition_indexes.retain(|_| is_new.next() == Some(true));
    }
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

fn empty_topic(topic: &OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics {
    let partitions = topic.partition_indexes.iter().map(|index| empty_partition(*index, error.code()));
    OffsetFetchResponseTopics {
        partitions: partitions.collect(),
        name: topic.name.clone(),
        topic_id: topic.topic_id,
    }
}

/// Converts a group's entry to the single-group response format of versions below 8.
fn single_response(version: i16, group: OffsetFetchResponseGroup) -> OffsetFetchResponse {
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
