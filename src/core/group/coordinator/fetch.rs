//! Handles OffsetFetch.

use super::GroupCoordinator;
use super::groups::Group;
use crate::call::{GroupReply, ReplyTo};
use crate::offsets::OffsetAndMetadata;
use ringlog_base::{ErrorCode, SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::offset_fetch_request::OffsetFetchRequestGroup;
use ringlog_wire::generated::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};

impl GroupCoordinator {
    pub(super) fn fetch(&mut self, reply_to: ReplyTo, request: OffsetFetchRequestGroup, stable: bool) {
        let group = &request.group_id;
        let member = request.member_id.clone().unwrap_or_default();
        let says_who = request.member_id.is_some() || request.member_epoch >= 0;
        let checked = match self.groups.get(group).filter(|_| says_who) {
            Some(Group::Consumer(group)) => group.members().check_fetch(&member, request.member_epoch),
            Some(Group::Streams(group)) => group.check_fetch(&member, request.member_epoch),
            _ => Ok(()),
        };
        if let Err(error) = checked {
            let group_id = request.group_id.clone();
            let reply = OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code: error.code() };
            return self.answer(reply_to, GroupReply::Fetch(reply));
        }
        let of_topic = |topic: &Str, indexes: &mut dyn Iterator<Item = i32>| {
            let (committed, id) = (self.offsets.of_topic(group, topic), self.topic_id(topic, TopicId::ZERO));
            let one = |index| match stable && self.offsets.pending.has(group, topic, index) {
                true => unstable(index),
                false => {
                    let known = committed.get(index).filter(|it| is_of_topic(it, id));
                    fetched(index, known.map(|it| self.settings.losses.apply(group, index, it)).as_deref())
                }
            };
            indexes.map(one).collect()
        };
        let topics = match request.topics {
            None => {
                let indexes = self.partitions_with_offsets(group, stable);
                let topic = |(name, indexes): (Str, SortedSet<i32>)| OffsetFetchResponseTopics {
                    partitions: of_topic(&name, &mut indexes.into_iter()),
                    name,
                    ..Default::default()
                };
                indexes.into_iter().map(topic).collect()
            }
            Some(topics) => {
                let topic =
                    |asked: ringlog_wire::generated::offset_fetch_request::OffsetFetchRequestTopics| {
                        OffsetFetchResponseTopics {
                            partitions: of_topic(&asked.name, &mut asked.partition_indexes.into_iter()),
                            topic_id: asked.topic_id,
                            name: asked.name,
                        }
                    };
                topics.into_iter().map(topic).collect()
            }
        };
        let reply = OffsetFetchResponseGroup { group_id: request.group_id, topics, error_code: 0 };
        self.answer(reply_to, GroupReply::Fetch(reply));
    }

    /// The partitions in which this group has a committed offset. If `pending` is true, the result also
    /// includes partitions whose offsets belong to open transactions.
    fn partitions_with_offsets(&self, group: &Str, pending: bool) -> SortedMap<Str, SortedSet<i32>> {
        let mut all: SortedMap<Str, SortedSet<i32>> = SortedMap::new();
        for (topic, partitions) in self.offsets.topics(group) {
            let id = self.topic_id(&topic, TopicId::ZERO);
            let current = partitions.iter().filter(|(_, it)| is_of_topic(it, id));
            let indexes: SortedSet<i32> = current.map(|(index, _)| index).collect();
            all.extend((!indexes.is_empty()).then_some((topic, indexes)));
        }
        for key in self.offsets.pending.of_group(group).filter(|_| pending) {
            all.entry(key.topic.clone()).or_default().insert(key.partition);
        }
        all
    }
}

/// False for an offset of a deleted topic whose name a new topic has taken. The log keeps the offset if its coordinator
/// failed before it had written the tombstone.
pub(super) fn is_of_topic(committed: &OffsetAndMetadata, id: TopicId) -> bool {
    committed.topic_id == id || committed.topic_id == TopicId::ZERO || id == TopicId::ZERO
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
