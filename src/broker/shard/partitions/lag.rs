//! The lag of committed offsets and of followers.

use super::Partitions;
use crate::BrokerRuntime;
use ringlog_base::{NodeId, Offset, TopicPartition};
use ringlog_group::lag::WaitingSince;
use ringlog_peer::query::ConsumerLag;
use std::collections::BTreeMap;

/// How far a broker's replicas are behind their leaders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerLag {
    /// The number of partitions in which the follower isn't in sync.
    pub partitions_behind: usize,
    /// The number of records that the follower lacks in these partitions.
    pub records: u64,
}

impl<B: BrokerRuntime> Partitions<B> {
    /// The followers that aren't in sync with leaders on this shard.
    pub(crate) fn follower_lags(&self) -> BTreeMap<NodeId, FollowerLag> {
        let mut lags: BTreeMap<NodeId, FollowerLag> = BTreeMap::new();
        for partition in self.table.borrow().partitions.values() {
            for follower in partition.replica.followers().filter(|follower| !follower.in_sync) {
                let lag = lags.entry(follower.id).or_default();
                lag.partitions_behind += 1;
                lag.records += follower.lag.map_or(0, i64::unsigned_abs);
            }
        }
        lags
    }

    /// The lag of a committed offset. `None` if the partition isn't on this shard.
    pub(crate) fn consumer_lag(&self, key: TopicPartition, committed: Offset) -> Option<ConsumerLag> {
        let now_ms = self.node.now().mono_ms;
        let table = self.table.borrow();
        let partition = table.partitions.get(&key)?;
        let end = partition.replica.high_watermark();
        // Deleted records can't be read any more, so they don't count.
        let oldest = committed.max(partition.replica.log_start());
        let since = partition.end_offset_history.waiting_since(oldest, now_ms, end);
        let WaitingSince { ms, is_at_least } =
            since.unwrap_or(WaitingSince { ms: now_ms, is_at_least: false });
        let rate = partition.end_offset_history.rate(now_ms, end);
        Some(ConsumerLag { end, waited_ms: now_ms.saturating_sub(ms), is_at_least, rate })
    }
}
