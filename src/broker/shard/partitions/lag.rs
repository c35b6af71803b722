//! The lag of committed offsets and of followers.

use super::Partitions;
use crate::BrokerRuntime;
use crate::conditions::LISTED_MAX;
use ringlog_base::{Offset, TopicPartition};
use ringlog_group::lag::WaitingSince;
use ringlog_io::World;
use ringlog_metrics::condition::Condition;
use ringlog_metrics::layout::LogPosition;
use ringlog_peer::query::ConsumerLag;
use std::collections::BTreeMap;

/// A last stable offset is reported after it has stood still for this long, which is the default of
/// `transaction.max.timeout.ms`.
const STABLE_OFFSET_STUCK_MS: u64 = 15 * 60 * 1000;

/// A follower is reported as slow until this long after its last slow copy.
const SLOW_MEMORY_MS: i64 = 15_000;

impl<B: BrokerRuntime> Partitions<B> {
    /// The followers that are slow or aren't in sync with leaders on this shard, and the last stable offsets that are stuck.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let (now_ms, mut lags, mut found) = (self.node.now().mono_ms, BTreeMap::new(), Vec::new());
        let (wall_ms, mut slowest) = (self.node.world().wall_ms(), BTreeMap::<i32, (i64, i64)>::new());
        for (key, partition) in &self.table.borrow().partitions {
            let replica = &partition.replica;
            for (id, slow) in replica.followers().filter_map(|it| Some((it.id.0, it.slow?))) {
                // A single stall says nothing about the time before it.
                let span_ms = slow.last_ms - slow.first_ms - slow.took_ms;
                if wall_ms - slow.last_ms < SLOW_MEMORY_MS {
                    let longest = slowest.entry(id).or_default();
                    *longest = (span_ms, slow.took_ms).max(*longest);
                }
            }
            for follower in replica.followers().filter(|follower| !follower.in_sync) {
                *lags.entry(follower.id.0).or_default() += follower.lag.map_or(0, i64::unsigned_abs);
            }
            let offset = replica.last_stable_offset();
            let since = partition.end_offset_history.waiting_since(offset, now_ms, replica.high_watermark());
            let is_stuck =
                since.is_some_and(|since| now_ms.saturating_sub(since.ms) > STABLE_OFFSET_STUCK_MS);
            if is_stuck && replica.is_serving() && found.len() < LISTED_MAX {
                let topic = partition.topic.to_string();
                found.push(Condition::StableOffsetStuck { topic, partition: key.partition.0, offset });
            }
        }
        found.extend(slowest.into_iter().map(|(broker, (span_ms, took_ms))| Condition::FollowerSlow {
            broker,
            took_ms: took_ms.unsigned_abs(),
            span_ms: span_ms.unsigned_abs(),
        }));
        found.extend(lags.into_iter().map(|(broker, records)| Condition::FollowerBehind { broker, records }));
        found
    }

    /// A partition's offsets, for a reader at `committed`. `None` unless this shard leads the partition.
    pub(crate) fn log_position(&self, key: TopicPartition, committed: Offset) -> Option<LogPosition> {
        let table = self.table.borrow();
        let replica = table.partitions.get(&key).map(|it| &it.replica).filter(|it| it.is_serving())?;
        let stable = replica.last_stable_offset();
        // A consumer that commits only what it has processed stays in front of markers and aborted records.
        let unread = if committed <= stable {
            let next = replica.producers().skip_aborted(committed.max(replica.log_start()), stable);
            if next < stable { next } else { replica.high_watermark() }
        } else {
            committed
        };
        let ConsumerLag { end, waited_ms, rate: write_rate, .. } = self.consumer_lag(key, unread)?;
        Some(LogPosition { start: replica.log_start(), stable, end, waited_ms, write_rate })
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
