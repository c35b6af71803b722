//! The committed offsets of a coordinator's groups.

use super::lag::CommitRate;
use super::pending::PendingOffsets;
use ringlog_base::{Offset, Order, ProducerId, SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::OffsetCommitValue;

/// The group and the partition that an offset is committed for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OffsetKey {
    pub(super) group: Str,
    pub(super) topic: Str,
    pub(super) partition: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OffsetAndMetadata {
    pub(super) offset: Offset,
    pub(super) leader_epoch: i32,
    pub(super) metadata: Str,
    pub(super) commit_ms: i64,
    /// When the offset expires, if the client set a retention time.
    pub(super) expire_ms: Option<i64>,
    pub(super) topic_id: TopicId,
    /// Whether a mirror has copied the offset from another cluster.
    pub(super) is_mirrored: bool,
    pub(super) commit_rate: CommitRate,
    /// The commit's sequence number, which orders commits as they appear in the log.
    pub(super) number: u64,
}

impl From<&OffsetCommitValue> for OffsetAndMetadata {
    fn from(value: &OffsetCommitValue) -> Self {
        OffsetAndMetadata {
            offset: value.offset,
            leader_epoch: value.leader_epoch,
            metadata: value.metadata.detached(),
            commit_ms: value.commit_timestamp,
            expire_ms: (value.expire_timestamp != -1).then_some(value.expire_timestamp),
            topic_id: value.topic_id,
            is_mirrored: value.mirrored,
            commit_rate: CommitRate::default(),
            number: 0,
        }
    }
}

impl From<&OffsetAndMetadata> for OffsetCommitValue {
    fn from(committed: &OffsetAndMetadata) -> Self {
        OffsetCommitValue {
            offset: committed.offset,
            leader_epoch: committed.leader_epoch,
            metadata: committed.metadata.clone(),
            commit_timestamp: committed.commit_ms,
            expire_timestamp: committed.expire_ms.unwrap_or(-1),
            topic_id: committed.topic_id,
            mirrored: committed.is_mirrored,
        }
    }
}

/// The offsets are boxed, because a `SortedMap` has room for at least four values, and many topics have few
/// partitions.
pub(super) type OffsetsByPartition = SortedMap<i32, Box<OffsetAndMetadata>>;

/// The offsets of one group.
#[derive(Debug, Default, PartialEq, Eq)]
struct GroupOffsets {
    topics: SortedMap<Str, OffsetsByPartition>,
    /// Approximate memory of `topics`.
    bytes: usize,
}

/// Approximate memory overhead per group, per topic and per offset, not counting strings.
const GROUP_BYTES: usize = 768;
const TOPIC_BYTES: usize = 320;
const OFFSET_BYTES: usize = size_of::<OffsetAndMetadata>() + 48;

/// The offsets of all groups of a coordinator.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CommittedOffsets {
    groups: SortedMap<Str, GroupOffsets>,
    pub(super) pending: PendingOffsets,
    /// The number of commits so far.
    commits: u64,
}

impl CommittedOffsets {
    /// Approximate memory of a group's offsets, including those of open transactions.
    pub(super) fn bytes(&self, group: &str) -> usize {
        self.groups.get(group).map_or(0, |offsets| GROUP_BYTES + offsets.bytes) + self.pending.bytes(group)
    }

    /// The memory that a commit would add.
    pub(super) fn growth(&self, key: &OffsetKey, metadata_bytes: usize) -> usize {
        let first_of_topic = TOPIC_BYTES + key.topic.len() + OFFSET_BYTES + metadata_bytes;
        let Some(offsets) = self.groups.get(&key.group) else { return GROUP_BYTES + first_of_topic };
        let Some(partitions) = offsets.topics.get(&key.topic) else { return first_of_topic };
        match partitions.get(&key.partition) {
            Some(known) => metadata_bytes.saturating_sub(known.metadata.len()),
            None => OFFSET_BYTES + metadata_bytes,
        }
    }

    /// Whether the group has no committed offsets, and no pending offsets in open transactions.
    pub(super) fn is_empty(&self, group: &str) -> bool {
        !self.groups.contains_key(group) && !self.pending.has_group(group)
    }

    pub(super) fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&OffsetAndMetadata> {
        self.of_topic(group, topic)?.get(&partition).map(Box::as_ref)
    }

    /// A group's offsets in one topic.
    pub(super) fn of_topic(&self, group: &str, topic: &str) -> Option<&OffsetsByPartition> {
        self.groups.get(group)?.topics.get(topic)
    }

    /// The groups that have committed offsets.
    pub(super) fn groups(&self) -> impl Iterator<Item = &Str> {
        self.groups.keys()
    }

    /// A group's offsets, by topic.
    pub(super) fn topics(&self, group: &str) -> impl Iterator<Item = (&Str, &OffsetsByPartition)> {
        self.groups.get(group).into_iter().flat_map(|offsets| &offsets.topics)
    }

    pub(super) fn put(&mut self, group: &Str, topic: &Str, partition: i32, mut committed: OffsetAndMetadata) {
        self.commits += 1;
        committed.number = self.commits;
        self.insert_committed(group, topic, partition, committed);
    }

    /// Stores an offset as pending until the producer's transaction ends.
    pub(super) fn put_pending(
        &mut self,
        producer: ProducerId,
        key: &OffsetKey,
        mut committed: OffsetAndMetadata,
    ) {
        self.commits += 1;
        committed.number = self.commits;
        let (group, topic) = (key.group.detached(), key.topic.detached());
        self.pending.put(producer, OffsetKey { group, topic, partition: key.partition }, committed);
    }

    /// Ends a producer's transaction. On commit its offsets take effect, except where a later commit has already
    /// replaced them. On abort they are dropped. Returns the groups that the transaction had offsets for.
    pub(super) fn end_transaction(&mut self, producer: ProducerId, committed: bool) -> SortedSet<Str> {
        let mut groups = SortedSet::new();
        for (OffsetKey { group, topic, partition }, pending) in self.pending.take(producer) {
            let newer = self.get(&group, &topic, partition).is_none_or(|known| known.number < pending.number);
            if committed && newer {
                self.insert_committed(&group, &topic, partition, *pending);
            }
            groups.insert(group);
        }
        groups
    }

    fn insert_committed(&mut self, group: &Str, topic: &Str, partition: i32, committed: OffsetAndMetadata) {
        if !self.groups.contains_key(group) {
            self.groups.insert(group.detached(), GroupOffsets::default());
        }
        let GroupOffsets { topics, bytes } = self.groups.get_mut(group).expect("it was inserted above");
        if !topics.contains_key(topic) {
            topics.insert(topic.detached(), SortedMap::new());
            *bytes += TOPIC_BYTES + topic.len();
        }
        let partitions = topics.get_mut(topic).expect("it was inserted above");
        *bytes += committed.metadata.len();
        if let Some(known) = partitions.get_mut(&partition) {
            *bytes -= known.metadata.len();
            **known = committed;
        } else {
            *bytes += OFFSET_BYTES;
            partitions.insert(partition, Box::new(committed));
        }
    }

    /// Removes a partition's committed and pending offsets. Returns false if the group had no offset there.
    pub(super) fn remove(&mut self, group: &str, topic: &str, partition: i32) -> bool {
        let pending = self.pending.forget(group, topic, partition);
        self.remove_committed(group, topic, partition) || pending
    }

    fn remove_committed(&mut self, group: &str, topic: &str, partition: i32) -> bool {
        let Some(GroupOffsets { topics, bytes }) = self.groups.get_mut(group) else { return false };
        let Some(partitions) = topics.get_mut(topic) else { return false };
        let Some(removed) = partitions.remove(&partition) else { return false };
        *bytes -= OFFSET_BYTES + removed.metadata.len();
        if partitions.is_empty() {
            *bytes -= TOPIC_BYTES + topic.len();
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.groups.remove(group);
        }
        true
    }

    /// Removes all offsets of a group and returns their partitions.
    pub(super) fn remove_group(&mut self, group: &str) -> Vec<(Str, i32)> {
        let topics = self.groups.remove(group).unwrap_or_default().topics;
        let gone = topics
            .into_iter()
            .flat_map(|(topic, partitions)| partitions.into_keys().map(move |index| (topic.clone(), index)));
        let mut gone: SortedSet<_> = gone.collect();
        gone.extend(self.pending.forget_group(group));
        gone.into_iter().collect()
    }

    /// Removes all offsets in these topics and returns what was removed.
    pub(super) fn remove_topics(&mut self, topics: &[Str]) -> Vec<OffsetKey> {
        let mut gone = Vec::new();
        for (group, offsets) in &self.groups {
            for topic in topics {
                let indexes = offsets.topics.get(topic).into_iter().flat_map(SortedMap::keys);
                gone.extend(indexes.map(|index| OffsetKey {
                    group: group.clone(),
                    topic: topic.clone(),
                    partition: *index,
                }));
            }
        }
        gone.extend(self.pending.of_topics(topics));
        gone.order();
        gone.dedup();
        for key in &gone {
            self.remove(&key.group, &key.topic, key.partition);
        }
        gone
    }
}
