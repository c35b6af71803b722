//! Stores the offsets that a mirror has read at its source. They never replace the offsets of a group that has moved to
//! this cluster.

use super::GroupCoordinator;
use super::commit::OffsetToCommit;
use super::fetch::is_of_topic;
use super::groups::Group;
use crate::call::{GroupReply, ReplyTo};
use crate::group_offsets::GroupOffsets;
use crate::offsets::OffsetKey;
use crate::record;
use crate::settings::{CopyStage, Now};
use ringlog_base::shared_names::REPLAY_SUFFIX;
use ringlog_base::{ErrorCode, Offset, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_share::call::{FOLLOWS_SOURCE, GroupAction, ShareGroupOp, StateOp};
use ringlog_wire::Str;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ringlog_wire::generated::{OffsetCommitRequest, OffsetCommitResponse};

/// An unchanged offset is written again when this part (1/8) of its retention time has passed. It must not expire before
/// its topic is promoted, even if the source is gone.
const REFRESH_SHARE: i64 = 8;

impl GroupCoordinator {
    pub(super) fn commit_mirrored(
        &mut self,
        reply_to: ReplyTo,
        request: &OffsetCommitRequest,
        reversed_ms: &SortedMap<TopicId, i64>,
        now: Now,
    ) {
        let (group, mut topics) = (&request.group_id, Vec::with_capacity(request.topics.len()));
        let exists = self.ensure_group(group, -1, ErrorCode::GroupIdNotFound, now);
        for topic in &request.topics {
            let allowed = exists.and_then(|()| match reversed_ms.get(&topic.topic_id) {
                Some(at_ms) => self.check_not_returned(group, &topic.name, topic.topic_id, *at_ms),
                None => self.check_not_moved(group, &topic.name, topic.topic_id),
            });
            let partition = |it: &OffsetCommitRequestPartition| {
                let error = allowed
                    .and_then(|()| self.store_mirrored(group, topic, it, now))
                    .err()
                    .unwrap_or_default();
                OffsetCommitResponsePartition {
                    partition_index: it.partition_index,
                    error_code: error.code(),
                }
            };
            let partitions = topic.partitions.iter().map(partition).collect();
            topics.push(OffsetCommitResponseTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partitions,
            });
        }
        self.answer(reply_to, GroupReply::Commit(OffsetCommitResponse { topics, ..Default::default() }));
    }

    pub(super) fn keep_mirrored(&mut self, reply_to: ReplyTo, topics: &SortedSet<TopicId>, now: Now) {
        let (mut found, mut old) = (Vec::new(), Vec::new());
        let old_ms = now.wall_ms.saturating_sub(self.settings.offsets_retention_ms / REFRESH_SHARE);
        for group in self.offsets.groups_with(GroupOffsets::may_have_mirrored) {
            for (topic, offsets) in self.offsets.topics(group) {
                for (index, it) in
                    offsets.iter().filter(|(_, it)| it.is_mirrored && topics.contains(&it.topic_id))
                {
                    found.push((
                        group.clone(),
                        TopicPartition { topic: it.topic_id, partition: PartitionIndex(index) },
                    ));
                    // A later record would win over the offset that a transaction is about to commit.
                    if it.commit_ms <= old_ms && !self.offsets.pending.has(group, &topic, index) {
                        old.push((
                            OffsetKey { group: group.clone(), topic: topic.clone(), partition: index },
                            it.into_owned(),
                        ));
                    }
                }
            }
        }
        for (key, it) in old {
            let (offset, leader_epoch, metadata, topic_id) =
                (it.offset, it.leader_epoch, Some(&it.metadata), it.topic_id);
            let again = OffsetToCommit {
                offset,
                leader_epoch,
                metadata,
                topic_id,
                expire_ms: None,
                is_mirrored: true,
            };
            // The next call tries again after an error.
            let _ = self.store_offset(&key, &again, now);
        }
        self.answer(reply_to, GroupReply::Mirrored(found));
    }

    /// A consumer whose offset lies before the log's start resets it, by default to the end, and skips the whole log.
    pub(super) fn raise_mirrored(
        &mut self,
        reply_to: ReplyTo,
        is_final: bool,
        log_starts: &SortedMap<TopicPartition, Offset>,
        now: Now,
    ) {
        let is_following =
            |key: &TopicPartition| (self.settings.copies.stage)(key.topic) == Some(CopyStage::Following);
        if is_final && log_starts.keys().any(is_following) {
            return self.answer(reply_to, GroupReply::Failed(ErrorCode::FencedLeaderEpoch));
        }
        let mut behind = Vec::new();
        // A replay passes deleted letters by itself, and reports them.
        for group in self
            .offsets
            .groups_with(GroupOffsets::may_have_mirrored)
            .filter(|it| !it.ends_with(REPLAY_SUFFIX))
        {
            for (topic, offsets) in self.offsets.topics(group) {
                for (index, it) in offsets.iter().filter(|(_, it)| it.is_mirrored) {
                    let partition = TopicPartition { topic: it.topic_id, partition: PartitionIndex(index) };
                    // A later record would win over the offset that a transaction is about to commit.
                    if let Some(&start) = log_starts.get(&partition).filter(|start| it.offset < **start)
                        && !self.offsets.pending.has(group, &topic, index)
                    {
                        let key = OffsetKey { group: group.clone(), topic: topic.clone(), partition: index };
                        behind.push((key, partition, start, it.metadata.clone()));
                    }
                }
            }
        }
        let mut raised = Vec::new();
        for (key, partition, offset, metadata) in behind {
            let (metadata, topic_id) = (Some(&metadata), partition.topic);
            let start = OffsetToCommit {
                offset,
                leader_epoch: -1,
                metadata,
                topic_id,
                expire_ms: None,
                is_mirrored: true,
            };
            if let Err(error) = self.store_offset(&key, &start, now) {
                return self.answer(reply_to, GroupReply::Failed(error));
            }
            raised.push((key.group, partition));
        }
        self.answer(reply_to, GroupReply::Mirrored(raised));
    }

    /// Refuses a mirror's call that comes too late, and a leader's call that comes before the promotion.
    pub(super) fn check_mirrored_share(&self, op: &ShareGroupOp) -> Result<(), ErrorCode> {
        let copies = &self.settings.copies;
        match (&op.action, self.groups.get(&op.group)) {
            (GroupAction::StoreMirrored { topic, is_final, .. }, _) => {
                let expected = if *is_final { CopyStage::Closing } else { CopyStage::Following };
                if (copies.stage)(*topic) == Some(expected) {
                    Ok(())
                } else {
                    Err(ErrorCode::FencedLeaderEpoch)
                }
            }
            (GroupAction::State(partition, StateOp::Open(_)), Some(Group::Share(group)))
                if group.is_mirrored(*partition) && copies.contains(partition.topic)
                    || (copies.is_reversed)(partition.topic) =>
            {
                Err(FOLLOWS_SOURCE)
            }
            _ => Ok(()),
        }
    }

    /// Deletes a share group whose last state a mirror has deleted. The source may give the name to another kind of group.
    pub(super) fn delete_emptied_share(&mut self, op: &ShareGroupOp) {
        if matches!(op.action, GroupAction::StoreMirrored { .. })
            && self.groups.share(&op.group).is_some_and(|it| it.is_empty() && it.summaries().next().is_none())
        {
            self.delete_group(&op.group);
        }
    }

    pub(super) fn list_mirrored_shares(&mut self, reply_to: ReplyTo) {
        let mut found = Vec::new();
        for group in self.groups.iter() {
            if let Group::Share(group) = group {
                found.extend(group.mirrored().map(|partition| (group.id.clone(), partition)));
            }
        }
        self.answer(reply_to, GroupReply::Mirrored(found));
    }

    pub(super) fn find_moved(&mut self, reply_to: ReplyTo, groups: &[Str]) {
        let mut moved = Vec::new();
        for id in groups {
            let (is_working, mut topics): (bool, SortedSet<TopicId>) = match self.groups.get(id) {
                Some(Group::Share(group)) => (
                    !group.is_empty()
                        && group.summaries().any(|it| {
                            !group.is_mirrored(it.partition)
                                && !(self.settings.copies.is_reversed)(it.partition.topic)
                        }),
                    group.summaries().map(|it| it.partition.topic).collect(),
                ),
                group => (
                    group.is_some_and(|group| !group.is_unused()),
                    self.offsets.topics(id).filter_map(|(name, _)| Some(self.topics.get(&name)?.0)).collect(),
                ),
            };
            topics.retain(|topic| !self.settings.copies.contains(*topic));
            let reasons = topics.into_iter().map(Some).chain(is_working.then_some(None));
            moved.extend(reasons.map(|topic| (id.clone(), topic)));
        }
        self.answer(reply_to, GroupReply::Moved(moved));
    }

    /// A group has moved with a topic when a member subscribes to it here, or a client has committed an offset of it.
    /// The committed offset still shows the move while the group restarts and has no members.
    fn check_not_moved(&self, id: &Str, topic: &Str, topic_id: TopicId) -> Result<(), ErrorCode> {
        let is_subscribed = match self.groups.get(id) {
            Some(Group::Share(_)) => return Err(ErrorCode::GroupIdNotFound),
            Some(Group::Classic(group)) => group.has_subscriber(topic),
            group => group.is_some_and(|group| !group.is_unused() && group.is_subscribed(topic)),
        };
        let mut committed =
            self.offsets.of_topic(id, topic).iter().map(|(_, it)| it).filter(|it| is_of_topic(it, topic_id));
        let has_committed = committed.any(|it| !it.is_mirrored)
            || self.offsets.pending.of_group(id).any(|key| key.topic == *topic);
        if is_subscribed || has_committed { Err(ErrorCode::NonEmptyGroup) } else { Ok(()) }
    }

    fn store_mirrored(
        &mut self,
        group: &Str,
        topic: &OffsetCommitRequestTopic,
        partition: &OffsetCommitRequestPartition,
        now: Now,
    ) -> Result<(), ErrorCode> {
        let key = OffsetKey {
            group: group.clone(),
            topic: topic.name.clone(),
            partition: partition.partition_index,
        };
        if partition.committed_offset < 0 {
            let is_removed = self.offsets.remove(group, &key.topic, key.partition);
            self.output
                .records
                .extend(is_removed.then(|| record::offset_tombstone(group, &key.topic, key.partition)));
            return Ok(());
        }
        let requested = OffsetToCommit {
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.as_ref(),
            topic_id: topic.topic_id,
            expire_ms: None,
            is_mirrored: true,
        };
        let is_current = self.offsets.get(group, &key.topic, key.partition).is_some_and(|known| {
            (known.offset, known.leader_epoch) == (requested.offset, requested.leader_epoch)
                && known.metadata == *requested.metadata.unwrap_or(&Str::EMPTY)
                && known.is_mirrored
                && is_of_topic(&known, topic.topic_id)
        });
        // Only a later record wins over the offset of a transaction from before a reversal.
        let is_current = is_current && !self.offsets.pending.has(group, &key.topic, key.partition);
        if is_current { Ok(()) } else { self.store_offset(&key, &requested, now) }
    }
}
