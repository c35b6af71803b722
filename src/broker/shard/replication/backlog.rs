//! The queue of one shard's replicas that catch up with one leader.
//!
//! A partition stays at the front of the queue for several fetches. The leader then reads its files sequentially, and
//! partitions get in sync one after the other instead of all at the end. A large partition then moves to the back of
//! the queue, so that it doesn't keep small partitions waiting.

use ringlog_base::TopicPartition;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of partitions in one fetch. The leader may have to read from the disk for each partition, however few
/// records it sends.
const PARTITIONS_PER_FETCH_MAX: usize = 16;

/// A partition moves to the back of the queue after it has received this many bytes.
const TURN_BYTES: usize = 8 * 1024 * 1024;

/// The partitions that are catching up with one leader. Each is either queued or part of a fetch in progress, which
/// will requeue or remove it.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    queue: VecDeque<TopicPartition>,
    members: BTreeMap<TopicPartition, Member>,
}

#[derive(Debug, Default)]
struct Member {
    /// Bytes received since the partition reached the front of the queue.
    turn_bytes: usize,
    paused_until: Duration,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn add(&mut self, key: TopicPartition) {
        self.members.entry(key).or_insert_with(|| {
            self.queue.push_back(key);
            Member::default()
        });
    }

    /// Takes the partitions for a fetch, and leaves half of them for a second fetch. `throttle` returns how long a
    /// partition has to wait. If no partition can be fetched now, the error is the time to wait.
    pub(super) fn take(
        &mut self,
        now: Duration,
        throttle: impl Fn(TopicPartition) -> Option<Duration>,
    ) -> Result<Vec<TopicPartition>, Option<Duration>> {
        let most = self.members.len().div_ceil(2).min(PARTITIONS_PER_FETCH_MAX);
        let (mut taken, mut shortest, mut at) = (Vec::new(), None::<Duration>, 0);
        while let Some(&key) = self.queue.get(at).filter(|_| taken.len() < most) {
            let pause = self.members[&key].paused_until.checked_sub(now).filter(|pause| !pause.is_zero());
            match pause.or_else(|| throttle(key)) {
                Some(wait) => (shortest, at) = (Some(shortest.map_or(wait, |it| it.min(wait))), at + 1),
                None => taken.extend(self.queue.remove(at)),
            }
        }
        if taken.is_empty() { Err(shortest) } else { Ok(taken) }
    }

    /// Requeues partitions after their fetch, in the order of the fetch, each with the bytes that it received.
    /// `is_refused` means that the leader sent no records at all, so other partitions should be tried next.
    pub(super) fn put_back(&mut self, fetched: &[(TopicPartition, usize)], is_refused: bool) {
        for &(key, bytes) in fetched.iter().rev() {
            let member = self.members.get_mut(&key).expect("a taken partition is a member");
            member.turn_bytes += bytes;
            if is_refused || member.turn_bytes >= TURN_BYTES {
                member.turn_bytes = 0;
                self.queue.push_back(key);
            } else {
                self.queue.push_front(key);
            }
        }
    }

    /// Removes a partition that `take` has handed to a fetch.
    pub(super) fn remove(&mut self, key: TopicPartition) {
        self.members.remove(&key);
    }

    pub(super) fn pause(&mut self, key: TopicPartition, until: Duration) {
        if let Some(member) = self.members.get_mut(&key) {
            member.paused_until = until;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    const NOW: Duration = Duration::from_secs(1);

    fn key(partition: i32) -> TopicPartition {
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(partition) }
    }

    fn backlog(partitions: i32) -> Backlog {
        let mut backlog = Backlog::default();
        (0..partitions).chain(0..partitions).for_each(|partition| backlog.add(key(partition)));
        backlog
    }

    #[test]
    fn two_fetches_share_the_partitions() {
        let mut backlog = backlog(3);
        assert_eq!(backlog.take(NOW, |_| None), Ok(vec![key(0), key(1)]));
        backlog.add(key(0));
        assert_eq!(backlog.take(NOW, |_| None), Ok(vec![key(2)]));
        assert_eq!(backlog.take(NOW, |_| None), Err(None));
    }

    #[test]
    fn a_partition_keeps_its_place_until_it_has_had_its_turn() {
        let mut backlog = backlog(4);
        for _ in 0..2 {
            assert_eq!(backlog.take(NOW, |_| None), Ok(vec![key(0), key(1)]));
            backlog.put_back(&[(key(0), TURN_BYTES / 2), (key(1), 0)], false);
        }
        assert_eq!(backlog.take(NOW, |_| None), Ok(vec![key(1), key(2)]));
        backlog.put_back(&[(key(1), 0), (key(2), 0)], true);
        assert_eq!(backlog.take(NOW, |_| None), Ok(vec![key(3), key(0)]));
    }

    #[test]
    fn partitions_that_have_to_wait_hold_up_no_others() {
        let mut backlog = backlog(3);
        backlog.pause(key(0), NOW * 3);
        let throttle = |other| (other == key(1)).then_some(NOW * 5);
        assert_eq!(backlog.take(NOW, throttle), Ok(vec![key(2)]));
        assert_eq!(backlog.take(NOW, throttle), Err(Some(NOW * 2)));
        assert_eq!(backlog.take(NOW * 3, throttle), Ok(vec![key(0)]));
    }
}
