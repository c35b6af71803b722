//! Committed offsets and recent rebalances of groups, for operators.

use super::GroupCoordinator;
use crate::rebalance_history::{PartitionOwners, Rebalance, RebalanceHistory, RestlessGroup};
use ringlog_base::Offset;
use ringlog_wire::Str;

/// A committed offset, for operators.
#[derive(Clone, Debug, PartialEq)]
pub struct CommittedOffset {
    pub group: Str,
    pub topic: Str,
    pub partition: i32,
    pub offset: Offset,
    /// The rate at which commits advance, in records per second.
    pub rate: f64,
    /// The ID of the member that reads the partition. Empty if no member is known to read it.
    pub reader: Str,
}

impl GroupCoordinator {
    /// A group's recent rebalances. `None` if the group doesn't exist.
    #[must_use]
    pub fn rebalances(&self, group: &str) -> Option<Vec<Rebalance>> {
        self.groups.contains(group).then(|| {
            self.rebalance_histories.get(group).map(RebalanceHistory::rebalances).unwrap_or_default()
        })
    }

    /// The groups that have had at least `least` rebalances since the wall-clock time `since_ms`.
    pub fn restless_groups(&self, since_ms: i64, least: usize) -> impl Iterator<Item = RestlessGroup> {
        self.rebalance_histories.restless(since_ms, least)
    }

    /// Appends the committed offsets of one group, or of all groups, to `list` until it has `most` entries. The first
    /// `skip` offsets are omitted, and `skip` is reduced by the number omitted.
    pub fn list_committed_offsets(
        &self,
        group: Option<&str>,
        now_ms: u64,
        skip: &mut usize,
        most: usize,
        list: &mut Vec<CommittedOffset>,
    ) {
        let groups = self.offsets.groups().filter(|id| group.is_none_or(|group| group == id.as_str()));
        for id in groups {
            // The members that read the partitions are looked up only if a single group is requested.
            let owners = group.map(|group| self.owners(group)).unwrap_or_default();
            for (topic, partitions) in self.offsets.topics(id) {
                let skipped = partitions.len().min(*skip);
                *skip -= skipped;
                for (partition, committed) in partitions.iter().skip(skipped) {
                    if list.len() >= most {
                        return;
                    }
                    list.push(CommittedOffset {
                        group: id.clone(),
                        topic: topic.clone(),
                        partition: *partition,
                        offset: committed.offset,
                        rate: committed.commit_rate.rate(now_ms, committed.offset),
                        reader: owners.get(&(topic.clone(), *partition)).cloned().unwrap_or_default(),
                    });
                }
            }
        }
    }

    fn owners(&self, group: &str) -> PartitionOwners {
        self.groups.get(group).and_then(|group| group.owners(&self.topics)).unwrap_or_default()
    }
}
