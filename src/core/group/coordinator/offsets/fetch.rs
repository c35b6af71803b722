//! Handles OffsetFetch.

use super::{is_of_topic, topic_id};
use crate::coordinator::GroupView;
use crate::coordinator::groups::Group;
use crate::offsets::OffsetAndMetadata;
use ringlog_base::{ErrorCode, SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};

pub(crate) fn fetch(
    view: GroupView<'_>,
    request: OffsetFetchRequestGroup,
    stable: bool,
) -> OffsetFetchResponseGroup {
    let OffsetFetchRequestGroup { group_id, member_id, member_epoch, topics } = request;
    let says_who = member_id.is_some() || member_epoch >= 0;
    let member = member_id.unwrap_or_default();
    let checked = match view.groups.get(&group_id) {
        Some(Group::Consumer(group)) if says_who => group.members().check_fetch(&member, member_epoch),
        Some(Group::Streams(group)) if says_who => group.check_fetch(&member, member_epoch),
        _ => Ok(()),
    };
    if let Err(error) = checked {
        return OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code: error.code() };
    }
    let of_topic = |asked: OffsetFetchRequestTopics| {
        let committed = view.offsets.of_topic(&group_id, &asked.name);
        let id = topic_id(view.topics, &asked.name, TopicId::ZERO);
        let one = |index| {
            if stable && view.offsets.pending.has(&group_id, &asked.name, index) {
                return unstable(index);
            }
            let known = committed.get(index).filter(|it| is_of_topic(it, id));
            fetched(index, known.map(|it| view.settings.losses.apply(&group_id, index, it)).as_deref())
        };
        let partitions = asked.partition_indexes.into_iter().map(one).collect();
        OffsetFetchResponseTopics { partitions, topic_id: asked.topic_id, name: asked.name }
    };
    let topics = topics.unwrap_or_else(|| partitions_with_offsets(view, &group_id, stable));
    OffsetFetchResponseGroup { topics: topics.into_iter().map(of_topic).collect(), group_id, error_code: 0 }
}

/// The partitions in which this group has a committed offset. If `pending` is true, the result also includes partitions
/// whose offsets belong to open transactions.
fn partitions_with_offsets(view: GroupView<'_>, group: &Str, pending: bool) -> Vec<OffsetFetchRequestTopics> {
    let mut all: SortedMap<Str, SortedSet<i32>> = SortedMap::new();
    for (topic, partitions) in view.offsets.topics(group) {
        let id = topic_id(view.topics, &topic, TopicId::ZERO);
        let current = partitions.iter().filter(|(_, it)| is_of_topic(it, id));
        let indexes: SortedSet<i32> = current.map(|(index, _)| index).collect();
        all.extend((!indexes.is_empty()).then_some((topic, indexes)));
    }
    if pending {
        for key in view.offsets.pending.of_group(group) {
            all.entry(key.topic.clone()).or_default().insert(key.partition);
        }
    }
    let topic = |(name, indexes)| OffsetFetchRequestTopics {
        name,
        partition_indexes: Vec::from_iter(indexes),
        topic_id: TopicId::ZERO,
    };
    all.into_iter().map(topic).collect()
}

/// The response for a partition whose offset an open transaction may change at any moment.
fn unstable(partition_index: i32) -> OffsetFetchResponsePartitions {
    let error_code = ErrorCode::UnstableOffsetCommit.code();
    OffsetFetchResponsePartitions { error_code, ..fetched(partition_index, None) }
}

fn fetched(partition_index: i32, committed: Option<&OffsetAndMetadata>) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: committed.map_or(-1, |committed| committed.offset),
        committed_leader_epoch: committed.map_or(-1, |committed| committed.leader_epoch),
        metadata: Some(committed.map(|committed| committed.metadata.clone()).unwrap_or_default()),
        error_code: 0,
    }
}
