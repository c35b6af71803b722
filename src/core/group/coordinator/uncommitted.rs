//! The partitions of a group's topics without a committed offset. A lag that left them out would look better than it is.

use super::groups::Group;
use super::{CommittedOffset, GroupCoordinator};
use crate::rebalance_history::PartitionOwners;
use ringlog_base::{Offset, SortedSet};
use ringlog_wire::Str;

impl CommittedOffset {
    /// The offset of a partition without a commit, as in OffsetFetch.
    pub const NONE: Offset = -1;
    /// The offset of a share group's partition, whose leader has the position.
    pub const AT_LEADER: Offset = -2;
}

impl GroupCoordinator {
    /// The partitions without a committed offset, in the topics in which the group has an offset or an owner.
    pub(super) fn uncommitted(
        &self,
        group: &Str,
        owners: &PartitionOwners,
    ) -> impl Iterator<Item = CommittedOffset> {
        let committed = self.offsets.topics(group).map(|(topic, _)| topic);
        let topics: SortedSet<Str> = committed.chain(owners.keys().map(|(topic, _)| topic.clone())).collect();
        let all = topics.into_iter().flat_map(|topic| {
            (0..self.topics.get(&topic).map_or(0, |(_, count)| *count))
                .map(move |index| (topic.clone(), index))
        });
        all.filter(move |(topic, index)| self.offsets.get(group, topic, *index).is_none()).map(move |place| {
            CommittedOffset {
                group: group.clone(),
                reader: owners.get(&place).cloned().unwrap_or_default(),
                topic: place.0,
                partition: place.1,
                offset: CommittedOffset::NONE,
                rate: 0.0,
            }
        })
    }

    /// The partitions for which a share group has a state.
    pub(super) fn shared(&self, group: &Str) -> impl Iterator<Item = CommittedOffset> {
        let states =
            if let Some(Group::Share(it)) = self.groups.get(group) { Some(it.summaries()) } else { None };
        states.into_iter().flatten().filter_map(move |state| {
            Some(CommittedOffset {
                group: group.clone(),
                topic: self.topics.name(state.partition.topic)?.clone(),
                partition: state.partition.partition.0,
                offset: CommittedOffset::AT_LEADER,
                rate: 0.0,
                reader: Str::EMPTY,
            })
        })
    }
}

/// Appends entries to `list` until it has `most`, without the first `skip`. Reduces `skip` by the number omitted.
pub(super) fn fill<T>(
    list: &mut Vec<T>,
    mut entries: impl Iterator<Item = T>,
    skip: &mut usize,
    most: usize,
) {
    *skip -= entries.by_ref().take(*skip).count();
    list.extend(entries.take(most.saturating_sub(list.len())));
}
