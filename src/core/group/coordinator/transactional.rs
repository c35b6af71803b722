//! TxnOffsetCommit, and the end of transactions. Offsets of a transaction take effect with its commit marker
//! (`docs/internals/kafka-behaviour.md`, rows 68, 74 and 75).

use super::GroupCoordinator;
use super::commit::OffsetToCommit;
use super::groups::Group;
use crate::call::{GroupReply, ReplyTo};
use crate::offsets::OffsetKey;
use crate::pending::pending_bytes;
use crate::record::{DecodedRecord, decode_record};
use crate::settings::Now;
use bytes::Bytes;
use ringlog_base::limits::TOPIC_NAME_MAX;
use ringlog_base::{ErrorCode, Offset, ProducerId, SortedSet};
use ringlog_wire::generated::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ringlog_wire::generated::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ringlog_wire::generated::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use ringlog_wire::{DecodeError, Str};

/// The first version whose clients know GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319).
const PRECISE_FROM: i16 = 6;

/// Translates an error into a code that a client of this version knows.
fn error_for_version(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::GroupIdNotFound | ErrorCode::StaleMemberEpoch if version < PRECISE_FROM => {
            ErrorCode::IllegalGeneration
        }
        error => error,
    }
}

impl GroupCoordinator {
    /// Handles a TxnOffsetCommit. The shard must append the records of this step as a batch of the producer's
    /// transaction.
    pub(super) fn commit_in_transaction(
        &mut self,
        reply_to: ReplyTo,
        request: &TxnOffsetCommitRequest,
        version: i16,
        now: Now,
    ) {
        // ILLEGAL_GENERATION tells a client to join again and retry, which can never succeed with a share group.
        let is_share = matches!(self.groups.get(&request.group_id), Some(Group::Share(_)));
        let translate = |error| if is_share { error } else { error_for_version(error, version) };
        let checked = self.check_commit_in_transaction(request, now).map_err(translate);
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let partition = |partition: &TxnOffsetCommitRequestPartition| {
                let outcome =
                    checked.and_then(|()| self.commit_one_in_transaction(request, topic, partition, now));
                let (partition_index, error) = (partition.partition_index, outcome.err().unwrap_or_default());
                TxnOffsetCommitResponsePartition { partition_index, error_code: error.code() }
            };
            let partitions = topic.partitions.iter().map(partition).collect();
            let (name, topic_id) = (topic.name.clone(), topic.topic_id);
            topics.push(TxnOffsetCommitResponseTopic { name, topic_id, partitions });
        }
        let response = TxnOffsetCommitResponse { topics, ..Default::default() };
        self.answer(reply_to, GroupReply::CommitInTransaction(response));
    }

    fn check_commit_in_transaction(
        &mut self,
        request: &TxnOffsetCommitRequest,
        now: Now,
    ) -> Result<(), ErrorCode> {
        let (id, generation) = (&request.group_id, request.generation_id_or_member_epoch);
        let (member, instance) = (&request.member_id, request.group_instance_id.as_deref());
        match self.groups.get(id) {
            Some(Group::Consumer(group)) => {
                let commits = group.members().check_commit_in_transaction(member, instance, generation)?;
                commits.check_all(request.topics.iter().flat_map(|topic| {
                    let id = self.topic_id(&topic.name, topic.topic_id);
                    topic.partitions.iter().map(move |partition| (id, partition.partition_index))
                }))
            }
            Some(Group::Streams(group)) => {
                let places = request
                    .topics
                    .iter()
                    .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.partition_index)));
                group.check_commit((member, generation), None, places)
            }
            Some(Group::Share(_)) => Err(ErrorCode::GroupIdNotFound),
            Some(Group::Classic(_)) | None => {
                self.ensure_group(id, generation, ErrorCode::GroupIdNotFound, now)?;
                let check = self.step_classic(id, now, |group, context| {
                    group.check_commit_in_transaction(member, instance, generation, context)
                });
                check.unwrap_or(Err(ErrorCode::GroupIdNotFound))
            }
        }
    }

    fn commit_one_in_transaction(
        &mut self,
        request: &TxnOffsetCommitRequest,
        topic: &TxnOffsetCommitRequestTopic,
        partition: &TxnOffsetCommitRequestPartition,
        now: Now,
    ) -> Result<(), ErrorCode> {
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
            expire_ms: None,
            is_mirrored: false,
        };
        // The tombstones of a deleted topic with this name must come first, and can't be part of the transaction.
        if self.offsets.is_deleted(&key.group, &key.topic) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        // Running applications must be able to commit when the memory pool is full. So one pending offset per committed
        // offset skips the memory check, unless a long group ID would make the pending offset much larger.
        let replaces = self.offsets.growth(&key, requested.metadata_bytes()) == 0
            && key.group.len() <= TOPIC_NAME_MAX
            && !self.offsets.pending.has(&key.group, &key.topic, key.partition);
        let growth = if replaces { 0 } else { pending_bytes(&key, requested.metadata_bytes()) };
        let committed = self.record_offset(&key, &requested, growth, now)?;
        self.offsets.put_pending(ProducerId(request.producer_id), &key, committed);
        self.settle(&key.group);
        Ok(())
    }

    /// Must be called after a marker of a producer's transaction was appended. `end` is the new log end offset.
    pub fn transaction_ended(&mut self, producer: ProducerId, committed: bool, end: Offset, wall_ms: i64) {
        assert!(end >= self.appended, "a log only grows");
        // Later responses may depend on the marker, so they wait until it is durable.
        self.appended = end;
        self.end_transaction(producer, committed, wall_ms).iter().for_each(|group| self.settle(group));
    }

    /// Returns the groups for which the transaction had offsets.
    fn end_transaction(&mut self, producer: ProducerId, committed: bool, wall_ms: i64) -> SortedSet<Str> {
        let groups = self.offsets.end_transaction(producer, committed);
        if committed {
            groups.iter().for_each(|group| self.groups.ensure_exists(group, wall_ms));
        }
        groups
    }

    /// Applies one record of a transaction's batch, in order.
    ///
    /// # Errors
    /// The record doesn't match the schema of its type.
    pub fn replay_in_transaction(
        &mut self,
        producer: ProducerId,
        key: Bytes,
        value: Option<Bytes>,
    ) -> Result<(), DecodeError> {
        if let DecodedRecord::Offset { group, topic, partition, value: Some(value) } =
            decode_record(key, value)?
        {
            self.groups.ensure_exists(&group, value.commit_timestamp);
            let key = OffsetKey { group, topic, partition };
            self.offsets.put_pending(producer, &key, (&value).into());
        }
        Ok(())
    }

    /// Applies the marker of a transaction, in order.
    pub fn replay_marker(&mut self, producer: ProducerId, committed: bool, wall_ms: i64) {
        self.end_transaction(producer, committed, wall_ms);
        self.offsets.pack_replayed();
    }
}
