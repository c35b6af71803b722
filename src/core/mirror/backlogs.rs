//! Sizes the fetches of a throttled mirror. All shards fetch at the moment when the throttle allows it, so a fixed size would
//! make a server with many shards fetch in bursts, and hold up its current topics in between.

use ringlog_base::{ShardId, SortedMap};
use std::time::Duration;

/// A shard counts for this long after a full response.
const MEMORY: Duration = Duration::from_secs(30);

/// The shards that have a backlog to fetch, each with the time of its last full response.
#[derive(Debug, Default)]
pub struct Backlogs(SortedMap<ShardId, Duration>);

impl Backlogs {
    pub fn note(&mut self, shard: ShardId, now: Duration) {
        self.0.insert(shard, now);
    }

    /// One shard's part of the bytes that `rate` allows in a quarter of a second. Shards that are current get no part, so
    /// that a single partition can use the rate over a long distance.
    #[must_use]
    pub fn fetch_bytes(&self, rate: u64, now: Duration) -> u64 {
        rate / 4 / self.0.values().filter(|at| now < **at + MEMORY).count().max(1) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shards_with_a_recent_backlog_divide_the_rate() {
        let (mut backlogs, start) = (Backlogs::default(), Duration::ZERO);
        assert_eq!(backlogs.fetch_bytes(4000, start), 1000);
        (0..10).for_each(|shard| backlogs.note(ShardId(shard), start));
        assert_eq!(backlogs.fetch_bytes(4000, start), 100);
        backlogs.note(ShardId(3), MEMORY);
        assert_eq!(backlogs.fetch_bytes(4000, MEMORY), 1000);
    }
}
