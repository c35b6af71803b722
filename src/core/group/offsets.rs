//! The committed offsets of a coordinator's groups.

use super::group_offsets::{GROUP_BYTES, GroupOffsets, OFFSET_BYTES, TOPIC_BYTES, TopicOffsets};
use super::lag::CommitRate;
use super::pending::PendingOffsets;
use ringlog_base::{Offset, ProducerId, SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::OffsetCommitValue;
use std::borrow::Cow;

/// The group and the partition that an offset is committed for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OffsetKey {
    pub(super) group: Str,
    pub(super) topic: Str,
    pub(super) partition: i32,
}

impl OffsetKey {
    pub(super) fn new(group: &Str, topic: &Str, partition: i32) -> Self {
        OffsetKey { group: group.clone(), topic: topic.clone(), partition }
    }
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
    /// `Losses::last_epoch` of the partition at the time of the commit.
    pub(super) loss_epoch: i32,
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
            loss_epoch: value.loss_epoch,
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
            // The record of an offset with an expiry time has no such field.
            loss_epoch: if committed.expire_ms.is_some() { 0 } else { committed.loss_epoch },
        }
    }
}

/// A coordinator that loads its log packs after this many offsets. All coordinators of a broker may load at once.
const LOADED_UNPACKED_MAX: usize = 2048;

/// Packing rewrites a group's packed offsets too. A loading coordinator rewrites at most this many for each record.
const REPACKED_PER_RECORD_MAX: usize = 32;

/// The groups that have got more unpacked offsets.
#[derive(Debug, Default)]
struct Grown {
    groups: SortedSet<Str>,
    unpacked: usize,
    /// The number of packed offsets that these groups had.
    packed: usize,
}

/// The offsets of all groups of a coordinator.
#[derive(Debug, Default)]
pub(super) struct CommittedOffsets {
    groups: SortedMap<Str, GroupOffsets>,
    pub(super) pending: PendingOffsets,
    /// The number of commits so far.
    commits: u64,
    grown: Grown,
    /// For each group, the deleted topics whose offsets still need tombstones. Readers don't see these offsets.
    deleted: SortedMap<Str, Vec<Str>>,
}

impl CommittedOffsets {
    /// Approximate memory of a group's offsets, including those of open transactions.
    pub(super) fn bytes(&self, group: &str) -> usize {
        self.groups.get(group).map_or(0, GroupOffsets::bytes) + self.pending.bytes(group)
    }

    /// The memory that a commit would add. Unpacking doesn't count, because the group can be packed again.
    pub(super) fn growth(&self, key: &OffsetKey, metadata_bytes: usize) -> usize {
        let first_of_topic = TOPIC_BYTES + key.topic.len() + OFFSET_BYTES + metadata_bytes;
        let partitions = self.of_topic(&key.group, &key.topic);
        match partitions.get(key.partition) {
            Some(known) => metadata_bytes.saturating_sub(known.metadata.len()),
            None if partitions.has_unpacked() => OFFSET_BYTES + metadata_bytes,
            None if self.has_unpacked(&key.group) => first_of_topic,
            None => GROUP_BYTES + first_of_topic,
        }
    }

    /// The number of a group's committed offsets.
    pub(super) fn count(&self, group: &str) -> usize {
        self.groups.get(group).map_or(0, GroupOffsets::len)
    }

    pub(super) fn has_unpacked(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(GroupOffsets::has_unpacked)
    }

    pub(super) fn pack(&mut self, group: &str) {
        if let Some(offsets) = self.groups.get_mut(group) {
            offsets.pack(self.pending.has_group(group));
        }
    }

    /// The groups that have got more unpacked offsets since the previous call.
    pub(super) fn take_grown(&mut self) -> SortedSet<Str> {
        std::mem::take(&mut self.grown).groups
    }

    pub(super) fn pack_grown(&mut self) {
        self.take_grown().iter().for_each(|group| self.pack(group));
    }

    /// Bounds the unpacked offsets while the log is replayed.
    pub(super) fn pack_replayed(&mut self) {
        if self.grown.unpacked >= LOADED_UNPACKED_MAX.max(self.grown.packed / REPACKED_PER_RECORD_MAX) {
            self.pack_grown();
        }
    }

    /// Whether the group has no committed offsets, and no pending offsets in open transactions.
    pub(super) fn is_empty(&self, group: &str) -> bool {
        !self.groups.contains_key(group) && !self.pending.has_group(group)
    }

    pub(super) fn get(&self, group: &str, topic: &str, partition: i32) -> Option<Cow<'_, OffsetAndMetadata>> {
        self.of_topic(group, topic).get(partition)
    }

    /// A group's offsets in one topic.
    pub(super) fn of_topic(&self, group: &str, topic: &str) -> TopicOffsets<'_> {
        let offsets = self.groups.get(group).filter(|_| !self.is_deleted(group, topic));
        offsets.map(|it| it.topic(topic)).unwrap_or_default()
    }

    /// The groups whose committed offsets meet a condition.
    pub(super) fn groups_with(&self, is_wanted: fn(&GroupOffsets) -> bool) -> impl Iterator<Item = &Str> {
        self.groups.iter().filter(move |(_, offsets)| is_wanted(offsets)).map(|(group, _)| group)
    }

    /// A group's offsets, by topic.
    pub(super) fn topics(&self, group: &str) -> impl Iterator<Item = (Str, TopicOffsets<'_>)> {
        let all = self.groups.get(group).into_iter().flat_map(GroupOffsets::topics);
        all.filter(move |(topic, _)| !self.is_deleted(group, topic))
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
        let offsets = self.groups.get_mut(group).expect("it was inserted above");
        if offsets.insert(topic, partition, committed) {
            self.grown.unpacked += 1;
            if self.grown.groups.insert(group.clone()) {
                self.grown.packed += offsets.packed_len();
            }
        }
    }

    /// Removes a partition's committed and pending offsets. Returns false if the group had no offset there.
    pub(super) fn remove(&mut self, group: &str, topic: &str, partition: i32) -> bool {
        let pending = self.pending.forget(group, topic, partition);
        self.remove_committed(group, topic, partition) || pending
    }

    fn remove_committed(&mut self, group: &str, topic: &str, partition: i32) -> bool {
        let Some(offsets) = self.groups.get_mut(group) else { return false };
        let is_removed = offsets.remove(topic, partition);
        if offsets.is_empty() {
            self.groups.remove(group);
            self.deleted.remove(group);
        }
        is_removed
    }

    /// Removes all offsets of a group and returns their partitions.
    pub(super) fn remove_group(&mut self, group: &str) -> Vec<(Str, i32)> {
        let offsets = self.groups.remove(group).unwrap_or_default();
        self.deleted.remove(group);
        let mut gone: SortedSet<_> = offsets.topics().flat_map(|(topic, it)| partitions(topic, it)).collect();
        gone.extend(self.pending.forget_group(group));
        gone.into_iter().collect()
    }

    /// Hides the committed offsets in these topics until `remove_deleted` removes them.
    pub(super) fn mark_deleted(&mut self, topics: &[Str]) {
        let topics: SortedSet<&Str> = topics.iter().collect();
        for (group, offsets) in &self.groups {
            for (topic, _) in offsets.topics().filter(|(topic, _)| topics.contains(&topic)) {
                let deleted = self.deleted.entry(group.clone()).or_default();
                if let Err(place) = deleted.binary_search(&topic) {
                    deleted.insert(place, topic);
                }
            }
        }
    }

    pub(super) fn is_deleted(&self, group: &str, topic: &str) -> bool {
        self.deleted.get(group).is_some_and(|all| all.binary_search_by(|it| it.as_str().cmp(topic)).is_ok())
    }

    /// A group that still has offsets in deleted topics.
    pub(super) fn next_with_deleted(&self) -> Option<Str> {
        self.deleted.keys().next().cloned()
    }

    /// Removes a group's offsets in deleted topics and returns their partitions.
    pub(super) fn remove_deleted(&mut self, group: &str) -> Vec<(Str, i32)> {
        let topics = self.deleted.remove(group).unwrap_or_default();
        let gone: Vec<_> =
            topics.iter().flat_map(|it| partitions(it.clone(), self.of_topic(group, it))).collect();
        for (topic, partition) in &gone {
            self.remove_committed(group, topic, *partition);
        }
        gone
    }
}

fn partitions(topic: Str, offsets: TopicOffsets<'_>) -> impl Iterator<Item = (Str, i32)> {
    offsets.iter().map(move |(partition, _)| (topic.clone(), partition))
}

/// Compares what the offsets mean, whether they are packed or not.
#[cfg(test)]
impl PartialEq for CommittedOffsets {
    fn eq(&self, other: &Self) -> bool {
        let listed = |all: &Self| {
            let mut list = Vec::new();
            for group in all.groups.keys() {
                for (topic, offsets) in all.topics(group) {
                    for (partition, it) in offsets.iter() {
                        let key = OffsetKey { group: group.clone(), topic: topic.clone(), partition };
                        let replaced_by = all.pending.later_than(&key, it.number);
                        list.push((key, OffsetCommitValue::from(&*it), replaced_by));
                    }
                }
            }
            list
        };
        (listed(self), &self.pending, self.commits) == (listed(other), &other.pending, other.commits)
    }
}
