//! The offsets of topics that had their consumers here, and that a reversal has turned into copies
//! (`docs/adr/0059-reversal.md`).

use super::GroupCoordinator;
use super::commit::OffsetToCommit;
use super::groups::Group;
use crate::call::{GroupReply, ReplyTo, ReversedTopic};
use crate::offsets::OffsetKey;
use crate::settings::Now;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_wire::Str;

impl GroupCoordinator {
    /// Moves offsets out of the records that were cut. A group would skip the source's records at these offsets.
    pub(super) fn rewind(&mut self, reply_to: ReplyTo, topics: &SortedMap<Str, ReversedTopic>, now: Now) {
        let mut beyond = Vec::new();
        for group in self.offsets.groups() {
            for (topic, offsets) in self.offsets.topics(group) {
                let Some(ReversedTopic { at_ms, shared_ends }) = topics.get(topic) else { continue };
                for (&partition, it) in
                    offsets.iter().filter(|(_, it)| !it.is_mirrored && it.commit_ms <= *at_ms)
                {
                    let end =
                        shared_ends.get(partition.unsigned_abs() as usize).filter(|end| **end < it.offset);
                    let key = || OffsetKey { group: group.clone(), topic: topic.clone(), partition };
                    beyond.extend(end.map(|end| (key(), *end, it.clone())));
                }
            }
        }
        for (key, offset, it) in beyond {
            let (metadata, topic_id, expire_ms) = (Some(&it.metadata), it.topic_id, it.expire_ms);
            let moved = OffsetToCommit {
                offset,
                leader_epoch: -1,
                metadata,
                topic_id,
                expire_ms,
                is_mirrored: false,
            };
            // With a new time, the offset would pass for a client's commit. The next call tries again after an error.
            let _ = self.store_offset(&key, &moved, Now { wall_ms: it.commit_ms, ..now });
        }
        self.answer(reply_to, GroupReply::Mirrored(Vec::new()));
    }

    /// A group keeps its own offsets only while it is at work here. Members or offsets alone may be left over from before
    /// the failover.
    pub(super) fn check_not_returned(
        &self,
        id: &Str,
        topic: &Str,
        reversed_ms: i64,
    ) -> Result<(), ErrorCode> {
        let mut committed = self.offsets.of_topic(id, topic).into_iter().flat_map(|offsets| offsets.values());
        let has_committed = committed.any(|it| !it.is_mirrored && it.commit_ms > reversed_ms);
        match self.groups.get(id) {
            Some(Group::Share(_)) => Err(ErrorCode::GroupIdNotFound),
            Some(group) if has_committed && !group.is_unused() && group.is_subscribed(topic) => {
                Err(ErrorCode::NonEmptyGroup)
            }
            _ => Ok(()),
        }
    }
}
