//! Assigns the partitions of one topic to its subscribers.
//!
//! Every member gets every partition, so that any idle member can take the next record. Only a large group shares less,
//! because a fetch costs time and memory for each partition of its member.

use ringlog_base::{NodeId, Order};

/// The most pairs of a member and a partition in a group, unless that leaves a partition fewer than `SHARING_MIN` members.
const PAIRS_MAX: usize = 100_000;
const SHARING_MIN: usize = 4;

/// The most members that get the same partition, in a group with so many partitions.
pub(super) fn sharing(partitions: usize) -> usize {
    (PAIRS_MAX / partitions.max(1)).max(SHARING_MIN)
}

/// The sorted partitions of each member. `leaders` has the leader of each partition.
///
/// The partitions form a ring in the order of their leaders, and each member gets an arc of it. So a member fetches from
/// few brokers, and when another member joins or leaves, only the ends of its arc move.
pub(super) fn divide(leaders: Vec<NodeId>, members: usize, sharing: usize) -> impl Iterator<Item = Vec<i32>> {
    let mut ring: Vec<(NodeId, i32)> = leaders.into_iter().zip(0..).collect();
    ring.order();
    let length = (ring.len() * sharing.min(members)).div_ceil(members.max(1));
    (0..members).map(move |nth| {
        let (before, after) = ring.split_at(nth * ring.len() / members);
        let mut own: Vec<i32> = after.iter().chain(before).take(length).map(|(_, index)| *index).collect();
        own.order();
        own
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::SortedSet;

    /// The partitions take turns on ten brokers.
    fn assignments(partitions: i32, members: usize) -> Vec<Vec<i32>> {
        let leaders = (0..partitions).map(|index| NodeId(index % 10)).collect();
        divide(leaders, members, sharing(partitions as usize)).collect()
    }

    #[test]
    fn all_members_get_all_partitions_unless_the_group_is_large() {
        for (partitions, members) in [(1, 2000), (4, 4), (500, 200), (50_000, 3)] {
            assert!(assignments(partitions, members).iter().all(|own| own.iter().copied().eq(0..partitions)));
        }
    }

    #[test]
    fn a_member_of_a_large_group_has_few_brokers_and_keeps_most_of_its_partitions() {
        let [before, after] = [200, 201].map(|members| assignments(10_000, members));
        let mut members = vec![0; 10_000];
        for (old, new) in before.iter().zip(&after) {
            old.iter().for_each(|index| members[*index as usize] += 1);
            assert!(old.iter().map(|index| index % 10).collect::<SortedSet<_>>().len() <= 2);
            assert!(old.iter().filter(|index| new.binary_search(index).is_ok()).count() * 10 > old.len() * 8);
        }
        assert!(members.iter().all(|count| *count == 10));
    }
}
