//! The start offsets that a mirror has read at its source (`docs/internals/design/mirrors.md`).
//!
//! No leader may open a mirrored state before its topic is promoted, because the source's members still do the same jobs.
//! So the state never has progress of its own, and the mirror can replace it at any time.

use super::{GroupContext, ShareGroup};
use crate::call::{MirroredStart, NOT_STARTED, StateEpoch};
use crate::records::Records;
use crate::state::STATE_BYTES;
use ringlog_base::{ErrorCode, PartitionIndex, TopicId, TopicPartition};

impl ShareGroup {
    /// The partitions whose state comes from a mirror, and was never opened.
    pub fn mirrored(&self) -> impl Iterator<Item = TopicPartition> {
        self.states.iter().filter(|(_, state)| state.is_mirrored()).map(|(partition, _)| *partition)
    }

    #[must_use]
    pub fn is_mirrored(&self, partition: TopicPartition) -> bool {
        self.states.get(&partition).is_some_and(super::StoredState::is_mirrored)
    }

    /// Stores start offsets in one topic. They replace the group's own states too, unless a member consumes the topic.
    ///
    /// # Errors
    /// Members consume the topic, or the coordinator lacks memory. Nothing has changed then.
    pub(super) fn store_mirrored(
        &mut self,
        topic: TopicId,
        starts: &[(PartitionIndex, MirroredStart)],
        context: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        let key = |partition: &PartitionIndex| TopicPartition { topic, partition: *partition };
        let name = (context.topic_name)(topic).ok_or(ErrorCode::UnknownTopicId)?;
        let states = || starts.iter().map(|(index, _)| self.states.get(&key(index)));
        if !(context.is_reversed)(topic)
            && states().flatten().any(|state| !state.is_mirrored())
            && self.members.values().any(|member| member.profile.topics.binary_search(&name).is_ok())
        {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let new = states().filter(Option::is_none).count();
        if new > 0 && !(context.has_room)(new * STATE_BYTES) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        for (index, start) in starts {
            self.store_start(key(index), *start, context);
        }
        Ok(())
    }

    fn store_start(
        &mut self,
        partition: TopicPartition,
        start: MirroredStart,
        context: &mut GroupContext<'_>,
    ) {
        let header = self.states.get(&partition).and_then(|state| state.header);
        let known = header.filter(|it| it.is_mirrored).map(|it| it.start);
        let wanted = match start {
            MirroredStart::At(offset) => Some(offset),
            MirroredStart::Initial(offset) => Some(known.filter(|it| *it != NOT_STARTED).unwrap_or(offset)),
            MirroredStart::Deleted => None,
        };
        if wanted == known {
            return;
        }
        if let Some(offset) = wanted {
            if self.states.is_empty() || self.header.empty_since_ms.is_some() {
                self.write_header(&mut context.records);
            }
            self.reset_state(partition, offset, true, context);
        } else if let Some(state) = self.states.remove(&partition) {
            self.state_bytes -= state.bytes();
            // The next heartbeat of a subscriber creates a new state.
            self.topics.retain(|_, (id, _)| *id != partition.topic);
            let records = &mut Records { group: &self.id, out: &mut context.records };
            state.delete(partition, StateEpoch(context.log_end), records);
        }
    }
}
