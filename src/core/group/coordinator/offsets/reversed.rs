//! The offsets of topics that had their consumers here, and that a reversal has turned into copies
//! (`docs/internals/design/mirrors.md`).

use super::{OffsetStore, is_of_topic};
use crate::call::{GroupReply, ReversedTopic};
use crate::coordinator::groups::Group;
use crate::offsets::{OffsetAndMetadata, OffsetKey};
use crate::record;
use crate::settings::CopyStage;
use ringlog_base::shared_names::REPLAY_SUFFIX;
use ringlog_base::{ErrorCode, Offset, SortedMap, SortedSet, TopicId};
use ringlog_share::replay::cut_metadata;
use ringlog_wire::Str;
use std::borrow::Cow;

/// Where an offset has to move back to, and its metadata there. `None` if both stay.
fn rewound(
    group: &str,
    topic: &ReversedTopic,
    partition: i32,
    it: &OffsetAndMetadata,
) -> Option<(Offset, Str)> {
    let index = partition.unsigned_abs() as usize;
    // A late commit still has the leader epoch of a record that was cut.
    let is_old = |last_epoch: i32| {
        !it.is_mirrored && (it.commit_ms <= topic.at_ms || (0..=last_epoch).contains(&it.leader_epoch))
    };
    let shared_end = topic.shared_ends.get(index).filter(|(_, epoch)| is_old(*epoch)).map(|(end, _)| *end);
    // The replayed records may have been cut in their own topics, so only the source's position of a replay counts.
    let shared_end = shared_end.map(|end| if group.ends_with(REPLAY_SUFFIX) { 0 } else { end });
    let end = shared_end.into_iter().chain(topic.log_ends.get(index).copied()).min()?;
    match cut_metadata(group, it.offset, &it.metadata, end) {
        Some(metadata) => Some((it.offset.min(end), metadata.into())),
        None => (end < it.offset).then(|| (end, it.metadata.clone())),
    }
}

impl OffsetStore<'_> {
    /// Moves offsets out of the records that were cut. A group would skip the source's records at these offsets.
    pub(crate) fn rewind(&mut self, topics: &SortedMap<Str, ReversedTopic>) -> GroupReply {
        // The end offsets hold only until the topics take writes.
        let is_failing_over = |id| (self.settings.copies.stage)(id) == Some(CopyStage::FailingOver);
        if topics.values().any(|it| !it.log_ends.is_empty() && !is_failing_over(it.id)) {
            return GroupReply::Failed(ErrorCode::FencedLeaderEpoch);
        }
        for key in self.find_beyond(topics) {
            let (group, topic, partition) = (&key.group, &key.topic, key.partition);
            // Either record wins over the offsets of open transactions. The time stays, or the offset would pass for a new commit.
            if let Some(mut it) = self.offsets.get(group, topic, partition).map(Cow::into_owned) {
                if let Some((offset, metadata)) =
                    topics.get(topic).and_then(|reversed| rewound(group, reversed, partition, &it))
                {
                    (it.offset, it.leader_epoch, it.metadata) = (offset, -1, metadata);
                    it.commit_rate = self.commit_rate(&key, offset);
                }
                self.records.push(record::offset(group, topic, partition, &(&it).into()));
                self.offsets.put(group, topic, partition, it);
            } else {
                self.remove(group, topic, partition);
                self.settle(group);
            }
        }
        GroupReply::Mirrored(Vec::new())
    }

    /// The offsets that have to move back, now or after the commit of an open transaction.
    fn find_beyond(&self, topics: &SortedMap<Str, ReversedTopic>) -> SortedSet<OffsetKey> {
        let mut beyond = SortedSet::new();
        for group in self.offsets.groups_with(|_| true) {
            for (topic, offsets) in self.offsets.topics(group) {
                let Some(reversed) = topics.get(&topic) else { continue };
                for (partition, it) in offsets.iter() {
                    if rewound(group, reversed, partition, &it).is_some() {
                        beyond.insert(OffsetKey::new(group, &topic, partition));
                    }
                }
            }
        }
        for (key, it) in self.offsets.pending.all() {
            let Some(reversed) = topics.get(&key.topic) else { continue };
            let known = self.offsets.get(&key.group, &key.topic, key.partition);
            if known.is_none_or(|known| known.number < it.number)
                && rewound(&key.group, reversed, key.partition, it).is_some()
            {
                beyond.insert(key.clone());
            }
        }
        beyond
    }

    /// A group keeps its own offsets only while it is at work here. Members or offsets alone may be left over from before
    /// the failover.
    pub(super) fn check_not_returned(
        &self,
        id: &Str,
        topic: &Str,
        topic_id: TopicId,
        reversed_ms: i64,
    ) -> Result<(), ErrorCode> {
        let mut committed =
            self.offsets.of_topic(id, topic).iter().map(|(_, it)| it).filter(|it| is_of_topic(it, topic_id));
        let has_committed = committed.any(|it| !it.is_mirrored && it.commit_ms > reversed_ms);
        match self.groups.get(id) {
            Some(Group::Share(_)) => Err(ErrorCode::GroupIdNotFound),
            Some(Group::Classic(group)) if !group.has_subscriber(topic) => Ok(()),
            Some(group) if has_committed && !group.is_unused() && group.is_subscribed(topic) => {
                Err(ErrorCode::NonEmptyGroup)
            }
            _ => Ok(()),
        }
    }
}
