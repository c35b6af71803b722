//! Visits all partitions of a fetch session at intervals, a few at a time.
//!
//! A session names a partition only when it has changed. Both sides therefore look at the other partitions by
//! themselves, which costs no traffic. A change for which there is no notification is then only late, and never lost.

use ringlog_base::{SortedMap, TopicPartition};
use std::ops::Bound;
use std::time::Duration;

/// The time in which all partitions are visited.
const PERIOD: Duration = Duration::from_millis(500);

/// Maximum number of partitions that are visited in one step.
const STEP_PARTITIONS_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Review {
    due: Duration,
    from: Bound<TopicPartition>,
}

impl Review {
    pub(super) fn new(now: Duration) -> Self {
        Review { due: now + PERIOD, from: Bound::Unbounded }
    }

    pub(super) fn due(&self) -> Duration {
        self.due
    }

    /// Returns the partitions whose turn has come.
    pub(super) fn take<T>(
        &mut self,
        all: &SortedMap<TopicPartition, T>,
        now: Duration,
    ) -> Vec<TopicPartition> {
        if now < self.due {
            return Vec::new();
        }
        let mut rest = all.range((self.from, Bound::Unbounded)).map(|(key, _)| *key);
        let keys = rest.by_ref().take(STEP_PARTITIONS_MAX).collect();
        self.from = rest.next().map_or(Bound::Unbounded, Bound::Included);
        self.due = now + PERIOD / u32::try_from(all.len().div_ceil(STEP_PARTITIONS_MAX).max(1)).unwrap_or(1);
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::key;

    #[test]
    fn each_partition_is_visited_once_in_a_period() {
        for count in [1, 512, 2000] {
            let all: SortedMap<_, _> = (0..count).map(|index| (key(index), ())).collect();
            let (mut review, mut visited) = (Review::new(Duration::ZERO), Vec::new());
            assert!(review.take(&all, PERIOD / 2).is_empty());
            while review.due() < 2 * PERIOD {
                visited.extend(review.take(&all, review.due()));
            }
            assert!(visited.iter().eq(all.keys()), "{count} partitions");
        }
    }
}
