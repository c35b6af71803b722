//! Stores the offsets that a mirror has read at its source. They never replace the offsets of a group that has moved to
//! this cluster.

use super::{Checked, OffsetStore, OffsetToCommit, is_of_topic};
use crate::call::GroupReply;
use crate::coordinator::groups::Group;
use crate::group_offsets::GroupOffsets;
use crate::offsets::{OffsetAndMetadata, OffsetKey};
use crate::settings::CopyStage;
use ringlog_base::shared_names::REPLAY_SUFFIX;
use ringlog_base::{ErrorCode, Offset, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_wire::Str;
use ringlog_wire::generated::OffsetCommitRequest;
use std::borrow::Cow;

/// An unchanged offset is written again when this part (1/8) of its retention time has passed. It must not expire before
/// its topic is promoted, even if the source is gone.
const REFRESH_SHARE: i64 = 8;

impl OffsetStore<'_> {
    /// `exists` says whether the group exists, or could be created.
    pub(crate) fn commit_mirrored(
        &mut self,
        request: &OffsetCommitRequest,
        reversed_ms: &SortedMap<TopicId, i64>,
        exists: Checked,
    ) -> GroupReply {
        let group = &request.group_id;
        self.commit_each(
            request,
            |store, topic| {
                exists.and_then(|()| match reversed_ms.get(&topic.topic_id) {
                    Some(at_ms) => store.check_not_returned(group, &topic.name, topic.topic_id, *at_ms),
                    None => store.check_not_moved(group, &topic.name, topic.topic_id),
                })
            },
            |store, key, requested| {
                store.store_mirrored(key, &OffsetToCommit { is_mirrored: true, ..requested })
            },
        )
    }

    /// The offsets that mirrors have stored.
    fn mirrored(&self) -> impl Iterator<Item = (OffsetKey, TopicPartition, Cow<'_, OffsetAndMetadata>)> {
        self.offsets.groups_with(GroupOffsets::may_have_mirrored).flat_map(|group| {
            self.offsets.topics(group).flat_map(move |(topic, offsets)| {
                offsets.iter().filter(|(_, it)| it.is_mirrored).map(move |(index, it)| {
                    let partition = TopicPartition { topic: it.topic_id, partition: PartitionIndex(index) };
                    (OffsetKey::new(group, &topic, index), partition, it)
                })
            })
        })
    }

    /// Whether an open transaction is about to commit this offset. A later record would win over it.
    fn is_pending(&self, key: &OffsetKey) -> bool {
        self.offsets.pending.has(&key.group, &key.topic, key.partition)
    }

    pub(crate) fn keep_mirrored(&mut self, topics: &SortedSet<TopicId>) -> GroupReply {
        let (mut found, mut old) = (Vec::new(), Vec::new());
        let old_ms = self.now.wall_ms.saturating_sub(self.settings.offsets_retention_ms / REFRESH_SHARE);
        for (key, partition, it) in self.mirrored().filter(|(_, it, _)| topics.contains(&it.topic)) {
            found.push((key.group.clone(), partition));
            if it.commit_ms <= old_ms && !self.is_pending(&key) {
                old.push((key, it.into_owned()));
            }
        }
        for (key, it) in old {
            let again = OffsetToCommit::new(it.offset, it.leader_epoch, Some(&it.metadata), it.topic_id);
            // The next call tries again after an error.
            let _ = self.store(&key, &OffsetToCommit { is_mirrored: true, ..again });
        }
        GroupReply::Mirrored(found)
    }

    /// A consumer whose offset lies before the log's start resets it, by default to the end, and skips the whole log.
    pub(crate) fn raise_mirrored(
        &mut self,
        is_final: bool,
        log_starts: &SortedMap<TopicPartition, Offset>,
    ) -> GroupReply {
        let is_following =
            |key: &TopicPartition| (self.settings.copies.stage)(key.topic) == Some(CopyStage::Following);
        if is_final && log_starts.keys().any(is_following) {
            return GroupReply::Failed(ErrorCode::FencedLeaderEpoch);
        }
        let (mut behind, mut raised) = (Vec::new(), Vec::new());
        // A replay passes deleted letters by itself, and reports them.
        for (key, partition, it) in self.mirrored().filter(|(key, ..)| !key.group.ends_with(REPLAY_SUFFIX)) {
            if let Some(&start) = log_starts.get(&partition)
                && it.offset < start
                && !self.is_pending(&key)
            {
                behind.push((key, partition, start, it.metadata.clone()));
            }
        }
        for (key, partition, offset, metadata) in behind {
            let start = OffsetToCommit::new(offset, -1, Some(&metadata), partition.topic);
            if let Err(error) = self.store(&key, &OffsetToCommit { is_mirrored: true, ..start }) {
                return GroupReply::Failed(error);
            }
            raised.push((key.group, partition));
        }
        GroupReply::Mirrored(raised)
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

    fn store_mirrored(&mut self, key: &OffsetKey, requested: &OffsetToCommit<'_>) -> Checked {
        if requested.offset < 0 {
            self.remove(&key.group, &key.topic, key.partition);
            return Ok(());
        }
        let is_current = self.offsets.get(&key.group, &key.topic, key.partition).is_some_and(|known| {
            (known.offset, known.leader_epoch) == (requested.offset, requested.leader_epoch)
                && known.metadata == *requested.metadata.unwrap_or(&Str::EMPTY)
                && known.is_mirrored
                && is_of_topic(&known, requested.topic_id)
        });
        // Only a later record wins over the offset of a transaction from before a reversal.
        if is_current && !self.is_pending(key) { Ok(()) } else { self.store(key, requested) }
    }
}
