//! Distributes partitions among several concurrent fetches to the same leader.
//!
//! A fetch has a cost for each partition that it names, even if the partition has no new records. So busy partitions
//! have a fetch of their own, which may run as often as there are flushes. The quiet partitions may be thousands, and
//! are divided among several fetches: a record for one of them then only costs a fetch of its share.

use ringlog_base::TopicPartition;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of fetches among which the quiet partitions are divided.
const SHARES: i8 = 16;
/// A partition is busy if records arrive at least this many times within `WINDOW`. A quieter partition isn't worth
/// including in every fetch of the busy partitions.
const BUSY_FROM: u32 = 8;
/// The period over which arrivals are counted.
const WINDOW: Duration = Duration::from_secs(1);

/// One of the concurrent fetches to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FetchLane {
    /// The fetch for partitions that receive records continuously.
    Busy,
    /// One of the fetches among which the remaining partitions are divided.
    Quiet(i8),
}

impl FetchLane {
    pub(super) fn all() -> impl Iterator<Item = FetchLane> {
        std::iter::once(FetchLane::Busy).chain((0..SHARES).map(FetchLane::Quiet))
    }

    /// Chooses the fetch that includes a partition while it is quiet.
    pub(super) fn quiet(key: TopicPartition) -> FetchLane {
        // The low bits would be unevenly distributed, because leaders and shards are assigned in the order of
        // partitions.
        const MIX: u32 = 0x9E37_79B9;
        let mixed = key.distribution_number().wrapping_mul(MIX);
        FetchLane::Quiet(i8::try_from(mixed >> 25).unwrap_or(0) % SHARES)
    }

    /// The bytes that this fetch may request, out of the `window` that all fetches to the leader share. The fetch for
    /// busy partitions gets half.
    pub(super) fn share_of(self, window: usize) -> usize {
        match self {
            FetchLane::Busy => window / 2,
            FetchLane::Quiet(_) => window / 2 / usize::from(SHARES.unsigned_abs()),
        }
    }

    /// Whether a value of `ReplicaFetch::lane` identifies a fetch for quiet partitions.
    pub(super) fn is_quiet(number: i8) -> bool {
        (1..=SHARES).contains(&number)
    }

    /// The number in `ReplicaFetch::lane` for one of the tasks that catch up.
    pub(super) fn number_for_catch_up(task: usize) -> i8 {
        SHARES + 1 + i8::try_from(task).expect("there are few tasks")
    }

    /// The number that identifies this fetch to the leader, in `ReplicaFetch::lane`.
    pub(super) fn number(self) -> i8 {
        match self {
            FetchLane::Busy => 0,
            FetchLane::Quiet(share) => share + 1,
        }
    }
}

/// Arrivals of records in one partition.
struct Arrivals {
    /// Start of the current counting period.
    since: Duration,
    count: u32,
    busy: bool,
}

/// How often records arrive in partitions that have a follower here.
#[derive(Default)]
pub(super) struct ArrivalRates(BTreeMap<TopicPartition, Arrivals>);

impl ArrivalRates {
    /// Counts an arrival. Returns whether it makes the partition busy.
    pub(super) fn count(&mut self, key: TopicPartition, now: Duration) -> bool {
        let arrivals = self.0.entry(key).or_insert(Arrivals { since: now, count: 0, busy: false });
        if !arrivals.busy && now.saturating_sub(arrivals.since) >= WINDOW {
            (arrivals.since, arrivals.count) = (now, 0);
        }
        arrivals.count = arrivals.count.saturating_add(1);
        let begins = !arrivals.busy && arrivals.count >= BUSY_FROM;
        arrivals.busy |= begins;
        begins
    }

    /// Ends the counting periods that have elapsed. Returns the partitions that aren't busy any more.
    pub(super) fn end_windows(&mut self, now: Duration) -> Vec<TopicPartition> {
        let mut quiet = Vec::new();
        self.0.retain(|key, arrivals| {
            if now.saturating_sub(arrivals.since) < WINDOW {
                return true;
            }
            let stays = arrivals.count >= BUSY_FROM;
            if arrivals.busy && !stays {
                quiet.push(*key);
            }
            (arrivals.since, arrivals.count) = (now, 0);
            stays
        });
        quiet
    }

    pub(super) fn is_busy(&self, key: &TopicPartition) -> bool {
        self.0.get(key).is_some_and(|arrivals| arrivals.busy)
    }

    pub(super) fn busy(&self) -> impl Iterator<Item = TopicPartition> {
        self.0.iter().filter(|(_, arrivals)| arrivals.busy).map(|(key, _)| *key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};
    use std::collections::BTreeSet;

    fn key(partition: i32) -> TopicPartition {
        TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(partition) }
    }

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn lanes_have_different_numbers() {
        let numbers: BTreeSet<i8> = FetchLane::all().map(FetchLane::number).collect();
        assert_eq!(numbers.len(), FetchLane::all().count());
    }

    #[test]
    fn shares_are_alike_with_any_number_of_brokers() {
        for brokers in [1, 2, 3, 4, 8, 16] {
            let mut shares: BTreeMap<FetchLane, usize> = BTreeMap::new();
            for partition in (0..1600 * brokers).step_by(usize::try_from(brokers).expect("few")) {
                *shares.entry(FetchLane::quiet(key(partition))).or_default() += 1;
            }
            assert_eq!(shares.len(), FetchLane::all().count() - 1, "{brokers} brokers");
            assert!(shares.values().all(|share| (50..200).contains(share)), "{brokers} brokers: {shares:?}");
        }
    }

    #[test]
    fn a_partition_is_busy_while_records_come_often() {
        let mut rates = ArrivalRates::default();
        let begins: Vec<bool> = (0..10).map(|i| rates.count(key(1), at(i * 50))).collect();
        assert_eq!(begins.iter().position(|it| *it), Some(BUSY_FROM as usize - 1));
        assert_eq!(begins.iter().filter(|it| **it).count(), 1, "it becomes so once");
        assert!(rates.is_busy(&key(1)) && !rates.is_busy(&key(2)));
        assert!(rates.end_windows(at(999)).is_empty());
        assert!(rates.end_windows(at(1000)).is_empty(), "records came often in this window");
        assert_eq!(rates.busy().collect::<Vec<_>>(), [key(1)]);
        assert_eq!(rates.end_windows(at(2000)), [key(1)], "and none in the next");
        assert!(rates.busy().next().is_none());
    }

    #[test]
    fn records_now_and_then_do_not_make_it_busy() {
        let mut rates = ArrivalRates::default();
        assert!((0..100).all(|i| !rates.count(key(1), at(i * 200))));
        assert!(rates.end_windows(at(100_000)).is_empty(), "it wasn't busy");
    }
}
