//! Handles OffsetCommit.

use super::GroupCoordinator;
use super::groups::Group;
use crate::call::{GroupReply, ReplyTo};
use crate::lag::CommitRate;
use crate::offsets::{OffsetAndMetadata, OffsetKey};
use crate::record;
use crate::settings::Now;
use ringlog_base::{ErrorCode, Offset, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ringlog_wire::generated::{OffsetCommitRequest, OffsetCommitResponse};

/// The first version that returns GROUP_ID_NOT_FOUND for an unknown group.
const UNKNOWN_GROUP_FROM: i16 = 9;

/// An offset that a request wants to commit.
pub(super) struct OffsetToCommit<'a> {
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    pub(super) metadata: Option<&'a Str>,
    pub(super) topic_id: TopicId,
    /// When the offset expires, if the request sets a retention time.
    pub(super) expire_ms: Option<i64>,
    pub(super) is_mirrored: bool,
}

impl OffsetToCommit<'_> {
    pub(super) fn metadata_bytes(&self) -> usize {
        self.metadata.map_or(0, |text| text.len())
    }
}

impl GroupCoordinator {
    pub(super) fn commit(
        &mut self,
        reply_to: ReplyTo,
        request: &OffsetCommitRequest,
        version: i16,
        now: Now,
    ) {
        let checked = self.check_commit(request, version, now);
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let partition = |partition: &OffsetCommitRequestPartition| {
                let outcome = checked.and_then(|()| self.commit_one(request, topic, partition, now));
                let error = outcome.err().unwrap_or_default();
                OffsetCommitResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: error.code(),
                }
            };
            let partitions = topic.partitions.iter().map(partition).collect();
            let (name, topic_id) = (topic.name.clone(), topic.topic_id);
            topics.push(OffsetCommitResponseTopic { name, topic_id, partitions });
        }
        self.answer(reply_to, GroupReply::Commit(OffsetCommitResponse { topics, ..Default::default() }));
    }

    /// Checks whether the sender may commit all partitions of the request.
    fn check_commit(
        &mut self,
        request: &OffsetCommitRequest,
        version: i16,
        now: Now,
    ) -> Result<(), ErrorCode> {
        let group = match self.groups.get(&request.group_id) {
            Some(Group::Consumer(group)) => group,
            Some(Group::Streams(group)) => {
                let places = request
                    .topics
                    .iter()
                    .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.partition_index)));
                return group.check_commit(
                    (&request.member_id, request.generation_id_or_member_epoch),
                    Some(version),
                    places,
                );
            }
            Some(Group::Share(_)) => return Err(ErrorCode::GroupIdNotFound),
            Some(Group::Classic(_)) | None => return self.check_classic(request, version, now),
        };
        let epoch = request.generation_id_or_member_epoch;
        let commits = group.members().check_commit(&request.member_id, epoch, version)?;
        commits.check_all(request.topics.iter().flat_map(|topic| {
            let id = self.topic_id(&topic.name, topic.topic_id);
            topic.partitions.iter().map(move |partition| (id, partition.partition_index))
        }))
    }

    /// The topic's ID. Older requests have only the name.
    pub(super) fn topic_id(&self, name: &Str, requested: TopicId) -> TopicId {
        let known = || self.topics.get(name).map(|(id, _)| *id).unwrap_or_default();
        if requested == TopicId::ZERO { known() } else { requested }
    }

    fn check_classic(
        &mut self,
        request: &OffsetCommitRequest,
        version: i16,
        now: Now,
    ) -> Result<(), ErrorCode> {
        let (id, generation) = (&request.group_id, request.generation_id_or_member_epoch);
        let since = version >= UNKNOWN_GROUP_FROM;
        let unknown = if since { ErrorCode::GroupIdNotFound } else { ErrorCode::IllegalGeneration };
        self.ensure_group(id, generation, unknown, now)?;
        let instance = request.group_instance_id.as_deref();
        let check = self.step_classic(id, now, |group, context| {
            group.check_commit(&request.member_id, instance, generation, context)
        });
        check.unwrap_or(Err(ErrorCode::GroupIdNotFound))
    }

    fn commit_one(
        &mut self,
        request: &OffsetCommitRequest,
        topic: &OffsetCommitRequestTopic,
        partition: &OffsetCommitRequestPartition,
        now: Now,
    ) -> Result<(), ErrorCode> {
        let kept = request.retention_time_ms;
        let key = OffsetKey {
            group: request.group_id.clone(),
            topic: topic.name.clone(),
            partition: partition.partition_index,
        };
        let requested = OffsetToCommit {
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.as_ref(),
            topic_id: self.topic_id(&topic.name, topic.topic_id),
            expire_ms: (kept != -1).then(|| now.wall_ms.saturating_add(kept)),
            is_mirrored: false,
        };
        self.store_offset(&key, &requested, now)
    }

    /// Validates an offset, writes its record, and lets it take effect.
    pub(super) fn store_offset(
        &mut self,
        key: &OffsetKey,
        requested: &OffsetToCommit<'_>,
        now: Now,
    ) -> Result<(), ErrorCode> {
        // The tombstones of a deleted topic must precede the offsets of a new topic with the same name.
        if self.offsets.is_deleted(&key.group, &key.topic) {
            self.remove_deleted_offsets(&key.group);
        }
        let growth = self.offsets.growth(key, requested.metadata_bytes());
        let committed = self.record_offset(key, requested, growth, now)?;
        self.offsets.put(&key.group, &key.topic, key.partition, committed);
        if growth > 0 {
            self.settle(&key.group);
        }
        Ok(())
    }

    /// Makes sure that the group exists before an offset is committed for it. A request with a generation needs an
    /// existing group. A request without a generation comes from a tool or from a consumer with manual assignment, and
    /// creates a group that only stores offsets.
    pub(super) fn ensure_group(
        &mut self,
        id: &Str,
        generation: i32,
        unknown: ErrorCode,
        now: Now,
    ) -> Result<(), ErrorCode> {
        if self.groups.contains(id) {
            return Ok(());
        }
        if generation >= 0 {
            return Err(unknown);
        }
        if !self.has_room_for_group(id) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        self.groups.ensure_exists(id, now.wall_ms);
        Ok(())
    }

    /// Validates an offset and writes its record. `growth` is the memory that the offset will add. The caller decides
    /// when the offset takes effect.
    pub(super) fn record_offset(
        &mut self,
        key: &OffsetKey,
        requested: &OffsetToCommit<'_>,
        growth: usize,
        now: Now,
    ) -> Result<OffsetAndMetadata, ErrorCode> {
        self.check_metadata(requested.metadata)?;
        // A new value may need more bits than the packed value that it replaces.
        let is_packed = || self.offsets.of_topic(&key.group, &key.topic).is_packed(key.partition);
        let growth = growth.max(usize::from(self.ledger.is_overdrawn(&key.group) && is_packed()));
        if !self.ledger.has_room(&key.group, growth) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        let committed = OffsetAndMetadata {
            offset: requested.offset,
            leader_epoch: requested.leader_epoch,
            metadata: requested.metadata.map(Str::detached).unwrap_or_default(),
            commit_ms: now.wall_ms,
            expire_ms: requested.expire_ms,
            topic_id: requested.topic_id,
            is_mirrored: requested.is_mirrored,
            loss_epoch: self.settings.losses.last_epoch(requested.topic_id, key.partition),
            commit_rate: self.commit_rate(key, requested.offset, now),
            number: 0,
        };
        let record = record::offset(&key.group, &key.topic, key.partition, &(&committed).into());
        self.output.records.push(record);
        Ok(committed)
    }

    /// The group's commit rate for this partition, including this commit.
    pub(super) fn commit_rate(&self, key: &OffsetKey, offset: Offset, now: Now) -> CommitRate {
        let before = self.offsets.get(&key.group, &key.topic, key.partition);
        let before = before.map(|before| before.commit_rate);
        before.unwrap_or_default().with_commit(now.mono_ms, offset)
    }

    pub(super) fn check_metadata(&self, metadata: Option<&Str>) -> Result<(), ErrorCode> {
        // Like Kafka, measure the metadata's length in UTF-16 units. Counting them is slow, and a text has no more units
        // than bytes.
        let max = self.settings.offset_metadata_max;
        if metadata.is_some_and(|text| text.len() > max && text.encode_utf16().nth(max).is_some()) {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
        Ok(())
    }
}
