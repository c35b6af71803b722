//! Commits and deletes offsets. This part reads the groups and never changes one. Offsets of a transaction take effect
//! with its commit marker (`docs/internals/kafka-behaviour.md`, rows 68, 74 and 75).

mod fetch;
mod mirrored;
mod packing;
mod reversed;

use super::groups::Groups;
use super::memory::Accounts;
use crate::call::GroupReply;
use crate::consumer::Topics;
use crate::lag::CommitRate;
use crate::offsets::{CommittedOffsets, OffsetAndMetadata, OffsetKey};
use crate::pending::pending_bytes;
use crate::record::{self, GroupRecord};
use crate::settings::{GroupSettings, Now};
use crate::timers::Timers;
pub(super) use fetch::fetch;
use ringlog_base::limits::TOPIC_NAME_MAX;
use ringlog_base::{ErrorCode, Offset, ProducerId, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ringlog_wire::generated::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use ringlog_wire::generated::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ringlog_wire::generated::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

type Checked = Result<(), ErrorCode>;

/// The topic's ID. Older requests have only the name.
pub(super) fn topic_id(topics: &Topics, name: &Str, requested: TopicId) -> TopicId {
    let known = || topics.get(name).map(|(id, _)| *id).unwrap_or_default();
    if requested == TopicId::ZERO { known() } else { requested }
}

/// False for an offset of a deleted topic whose name a new topic has taken. The log keeps the offset if its coordinator
/// failed before it had written the tombstone.
pub(super) fn is_of_topic(committed: &OffsetAndMetadata, id: TopicId) -> bool {
    committed.topic_id == id || committed.topic_id == TopicId::ZERO || id == TopicId::ZERO
}

/// An offset that a request wants to commit.
#[derive(Default)]
struct OffsetToCommit<'a> {
    offset: i64,
    leader_epoch: i32,
    metadata: Option<&'a Str>,
    topic_id: TopicId,
    /// When the offset expires, if the request sets a retention time.
    expire_ms: Option<i64>,
    is_mirrored: bool,
}

impl<'a> OffsetToCommit<'a> {
    fn new(offset: Offset, leader_epoch: i32, metadata: Option<&'a Str>, topic_id: TopicId) -> Self {
        OffsetToCommit { offset, leader_epoch, metadata, topic_id, ..Default::default() }
    }

    fn metadata_bytes(&self) -> usize {
        self.metadata.map_or(0, |text| text.len())
    }
}

pub(super) struct OffsetStore<'a> {
    now: Now,
    settings: &'a GroupSettings,
    topics: &'a Topics,
    groups: &'a Groups,
    offsets: &'a mut CommittedOffsets,
    accounts: &'a mut Accounts,
    timers: &'a mut Timers,
    records: &'a mut Vec<GroupRecord>,
}

impl super::GroupCoordinator {
    pub(super) fn offset_store(&mut self, now: Now) -> OffsetStore<'_> {
        let Self { settings, topics, groups, offsets, accounts, timers, out, .. } = self;
        OffsetStore { now, settings, topics, groups, offsets, accounts, timers, records: &mut out.records }
    }
}

impl OffsetStore<'_> {
    fn settle(&mut self, id: &str) {
        self.accounts.settle(id, self.groups, self.offsets);
    }

    /// Handles an OffsetCommit. `checked` says whether its sender may commit.
    pub(super) fn commit(&mut self, request: &OffsetCommitRequest, checked: Checked) -> GroupReply {
        let retention_ms = request.retention_time_ms;
        let expire_ms = (retention_ms != -1).then(|| self.now.wall_ms.saturating_add(retention_ms));
        self.commit_each(
            request,
            |_, _| checked,
            |store, key, requested| {
                let topic_id = topic_id(store.topics, &key.topic, requested.topic_id);
                store.store(key, &OffsetToCommit { topic_id, expire_ms, ..requested })
            },
        )
    }

    /// Passes the offsets of the topics that `check` accepts to `store`, and responds.
    fn commit_each(
        &mut self,
        request: &OffsetCommitRequest,
        check: impl Fn(&Self, &OffsetCommitRequestTopic) -> Checked,
        store: impl Fn(&mut Self, &OffsetKey, OffsetToCommit<'_>) -> Checked,
    ) -> GroupReply {
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let checked = check(self, topic);
            let partition = |it: &OffsetCommitRequestPartition| {
                let key = OffsetKey::new(&request.group_id, &topic.name, it.partition_index);
                let metadata = it.committed_metadata.as_ref();
                let requested = OffsetToCommit::new(
                    it.committed_offset,
                    it.committed_leader_epoch,
                    metadata,
                    topic.topic_id,
                );
                let error = checked.and_then(|()| store(self, &key, requested)).err().unwrap_or_default();
                OffsetCommitResponsePartition { partition_index: key.partition, error_code: error.code() }
            };
            let partitions = topic.partitions.iter().map(partition).collect();
            topics.push(OffsetCommitResponseTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partitions,
            });
        }
        GroupReply::Commit(OffsetCommitResponse { topics, ..Default::default() })
    }

    /// Validates an offset, writes its record, and lets it take effect.
    fn store(&mut self, key: &OffsetKey, requested: &OffsetToCommit<'_>) -> Checked {
        // The tombstones of a deleted topic must precede the offsets of a new topic with the same name.
        if self.offsets.is_deleted(&key.group, &key.topic) {
            self.remove_deleted(&key.group);
        }
        let growth = self.offsets.growth(key, requested.metadata_bytes());
        let committed = self.write(key, requested, growth)?;
        self.offsets.put(&key.group, &key.topic, key.partition, committed);
        if growth > 0 {
            self.settle(&key.group);
        }
        Ok(())
    }

    /// Handles a TxnOffsetCommit. The shard must append the records of this step as a batch of the producer's
    /// transaction.
    pub(super) fn commit_in_transaction(
        &mut self,
        request: &TxnOffsetCommitRequest,
        checked: Checked,
    ) -> GroupReply {
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let id = topic_id(self.topics, &topic.name, topic.topic_id);
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for it in &topic.partitions {
                let key = OffsetKey::new(&request.group_id, &topic.name, it.partition_index);
                let metadata = it.committed_metadata.as_ref();
                let requested =
                    OffsetToCommit::new(it.committed_offset, it.committed_leader_epoch, metadata, id);
                let stored = checked.and_then(|()| self.store_pending(request.producer_id, &key, &requested));
                let error_code = stored.err().unwrap_or_default().code();
                partitions
                    .push(TxnOffsetCommitResponsePartition { partition_index: key.partition, error_code });
            }
            topics.push(TxnOffsetCommitResponseTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partitions,
            });
        }
        GroupReply::CommitInTransaction(TxnOffsetCommitResponse { topics, ..Default::default() })
    }

    fn store_pending(&mut self, producer: i64, key: &OffsetKey, requested: &OffsetToCommit<'_>) -> Checked {
        // The tombstones of a deleted topic with this name must come first, and can't be part of the transaction.
        if self.offsets.is_deleted(&key.group, &key.topic) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        // Running applications must be able to commit when the memory pool is full. So one pending offset per committed
        // offset skips the memory check, unless a long group ID would make the pending offset much larger.
        let replaces = self.offsets.growth(key, requested.metadata_bytes()) == 0
            && key.group.len() <= TOPIC_NAME_MAX
            && !self.offsets.pending.has(&key.group, &key.topic, key.partition);
        let growth = if replaces { 0 } else { pending_bytes(key, requested.metadata_bytes()) };
        let committed = self.write(key, requested, growth)?;
        self.offsets.put_pending(ProducerId(producer), key, committed);
        self.settle(&key.group);
        Ok(())
    }

    /// Validates an offset and writes its record. `growth` is the memory that the offset will add. The caller decides
    /// when the offset takes effect.
    fn write(
        &mut self,
        key: &OffsetKey,
        requested: &OffsetToCommit<'_>,
        growth: usize,
    ) -> Result<OffsetAndMetadata, ErrorCode> {
        // Like Kafka, measure the metadata's length in UTF-16 units. Counting them is slow, and a text has no more units
        // than bytes.
        let max = self.settings.offset_metadata_max;
        if requested.metadata.is_some_and(|text| text.len() > max && text.encode_utf16().nth(max).is_some()) {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
        // A new value may need more bits than the packed value that it replaces.
        let is_packed = || self.offsets.of_topic(&key.group, &key.topic).is_packed(key.partition);
        let growth = growth.max(usize::from(self.accounts.ledger.is_overdrawn(&key.group) && is_packed()));
        if !self.accounts.ledger.has_room(&key.group, growth) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        let committed = OffsetAndMetadata {
            offset: requested.offset,
            leader_epoch: requested.leader_epoch,
            metadata: requested.metadata.map(Str::detached).unwrap_or_default(),
            commit_ms: self.now.wall_ms,
            expire_ms: requested.expire_ms,
            topic_id: requested.topic_id,
            is_mirrored: requested.is_mirrored,
            loss_epoch: self.settings.losses.last_epoch(requested.topic_id, key.partition),
            commit_rate: self.commit_rate(key, requested.offset),
            number: 0,
        };
        self.records.push(record::offset(&key.group, &key.topic, key.partition, &(&committed).into()));
        Ok(committed)
    }

    /// The group's commit rate for this partition, including this commit.
    fn commit_rate(&self, key: &OffsetKey, offset: Offset) -> CommitRate {
        let before = self.offsets.get(&key.group, &key.topic, key.partition);
        before.map(|it| it.commit_rate).unwrap_or_default().with_commit(self.now.mono_ms, offset)
    }

    /// Removes a partition's committed and pending offsets, and writes a tombstone if there were any.
    fn remove(&mut self, group: &Str, topic: &Str, partition: i32) {
        if self.offsets.remove(group, topic, partition) {
            self.records.push(record::offset_tombstone(group, topic, partition));
        }
    }

    /// Handles an OffsetDelete.
    pub(super) fn delete(&mut self, request: &OffsetDeleteRequest) -> GroupReply {
        let id = &request.group_id;
        let group = self.groups.get(id);
        let checked = match group {
            _ if id.is_empty() => Err(ErrorCode::InvalidGroupId),
            None => Err(ErrorCode::GroupIdNotFound),
            Some(group) => group.check_offset_delete(),
        };
        let mut reply = OffsetDeleteResponse::default();
        if let Err(error) = checked {
            reply.error_code = error.code();
            return GroupReply::OffsetsDeleted(reply);
        }
        for topic in &request.topics {
            let is_read = group.is_some_and(|group| group.is_subscribed(&topic.name));
            let error_code = if is_read { ErrorCode::GroupSubscribedToTopic.code() } else { 0 };
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition_index in topic.partitions.iter().map(|it| it.partition_index) {
                if !is_read {
                    self.remove(id, &topic.name, partition_index);
                }
                partitions.push(OffsetDeleteResponsePartition { partition_index, error_code });
            }
            reply.topics.push(OffsetDeleteResponseTopic { name: topic.name.clone(), partitions });
        }
        self.settle(id);
        GroupReply::OffsetsDeleted(reply)
    }

    pub(super) fn delete_all(&mut self, id: &Str) {
        let gone = self.offsets.remove_group(id);
        self.records.extend(gone.iter().map(|(topic, index)| record::offset_tombstone(id, topic, *index)));
    }

    pub(super) fn expire(&mut self, id: &Str) {
        let Some(group) = self.groups.get(id) else { return };
        let Some(base) = group.expiry_base() else { return };
        let now_ms = self.settings.clock.confirmed_ms(self.now);
        let mut expired = Vec::new();
        for (topic, partitions) in self.offsets.topics(id) {
            if group.is_subscribed(&topic) || self.settings.is_replay_position(id, &topic) {
                continue;
            }
            for (index, committed) in partitions.iter() {
                // An offset that a tool commits for an empty group is kept for the retention time from that commit on.
                let since = base.map_or(committed.commit_ms, |base| base.max(committed.commit_ms));
                let due = match committed.expire_ms {
                    Some(at_ms) => now_ms >= at_ms,
                    None => now_ms.saturating_sub(since) >= self.settings.offsets_retention_ms,
                };
                if due && !self.offsets.pending.has(id, &topic, index) {
                    expired.push((topic.clone(), index));
                }
            }
        }
        expired.iter().for_each(|(topic, index)| self.remove(id, topic, *index));
    }

    /// Removes the pending offsets of deleted topics, and hides the committed ones until `remove_deleted`.
    pub(super) fn mark_deleted(&mut self, topics: &[Str]) {
        for key in self.offsets.pending.of_topics(topics).collect::<Vec<_>>() {
            self.remove(&key.group, &key.topic, key.partition);
            self.settle(&key.group);
        }
        self.offsets.mark_deleted(topics);
    }

    pub(super) fn remove_deleted(&mut self, id: &Str) {
        let gone = self.offsets.remove_deleted(id);
        self.records.extend(gone.iter().map(|(topic, index)| record::offset_tombstone(id, topic, *index)));
        self.settle_after_removal(id);
    }

    /// A packed offset frees its memory only when the group is packed again.
    pub(super) fn settle_after_removal(&mut self, id: &Str) {
        if !self.offsets.has_unpacked(id) {
            self.offsets.pack(id);
        }
        self.settle(id);
    }
}
