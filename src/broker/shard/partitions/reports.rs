//! What operators and the simulator learn about the replicas: usage and state. Nothing here changes a replica.

use super::lags::knows_end;
use ringlog_base::{LeaderEpoch, Offset, SortedMap, TopicPartition};
use ringlog_cluster::PartitionEntry;
use ringlog_metrics::condition::Condition;
use ringlog_peer::query::PartitionUse;
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::LogState;
use std::ops::Bound;

/// A last stable offset is reported after it has stood still for this long, which is the default of
/// `transaction.max.timeout.ms`.
const STABLE_OFFSET_STUCK_MS: u64 = 15 * 60 * 1000;

/// The state of one replica, for the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaFacts {
    pub partition: TopicPartition,
    /// The epoch under which the replica leads and serves clients, if it does.
    pub leads: Option<LeaderEpoch>,
    /// The first offset on the disk.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// Everything below this offset is durable.
    pub durable: Offset,
    pub high_watermark: Offset,
    /// The metadata of the partition, as far as this node knows.
    pub entry: Option<PartitionEntry>,
    pub head: Option<ringlog_cluster::TierHead>,
    /// The cut of the partition's last reversal.
    pub cut: Option<ringlog_cluster::Cut>,
}

/// The followers that are slow or out of sync with leaders on this shard, and the last stable offsets that are stuck.
pub fn conditions(replicas: &Replicas) -> Vec<Condition> {
    let (now_ms, table, mut found) = (replicas.node().now().mono_ms, replicas.all(), Vec::new());
    let (wall_ms, mut slowest) = (replicas.node().world().wall_ms(), SortedMap::<i32, (i64, i64)>::new());
    // A replica stays active while it has a slow follower or waits for a transaction.
    for (key, partition) in replicas.active().iter().filter_map(|key| table.get_key_value(key)) {
        let replica = partition.replica();
        for (id, slow) in replica.followers().filter_map(|it| Some((it.id.0, it.slow?))) {
            // A single stall says nothing about the time before it.
            let span_ms = slow.last_ms - slow.first_ms - slow.took_ms;
            if slow.is_recent(wall_ms) {
                let longest = slowest.entry(id).or_default();
                *longest = (span_ms, slow.took_ms).max(*longest);
            }
        }
        let offset = replica.log().last_stable_offset();
        let since = partition.waiting_since(offset, now_ms);
        let is_stuck = since.is_some_and(|since| now_ms.saturating_sub(since.ms) > STABLE_OFFSET_STUCK_MS);
        if is_stuck && partition.waits_for_transaction() && found.len() < LISTED_MAX {
            let topic = partition.topic().to_string();
            found.push(Condition::StableOffsetStuck { topic, partition: key.partition.0, offset });
        }
    }
    found.extend(slowest.into_iter().map(|(broker, (span_ms, took_ms))| Condition::FollowerSlow {
        broker,
        took_ms: took_ms.unsigned_abs(),
        span_ms: span_ms.unsigned_abs(),
    }));
    for (id, records) in replicas.totals().followers_behind() {
        found.push(Condition::FollowerBehind { broker: id.0, records: records as u64 });
    }
    found
}

pub fn facts(replicas: &Replicas) -> Vec<ReplicaFacts> {
    let (table, view) = (replicas.all(), replicas.node().view().read());
    let online = table.iter().filter(|(_, partition)| partition.state() == LogState::Online);
    let facts = online.map(|(key, partition)| {
        let replica = partition.replica();
        ReplicaFacts {
            partition: *key,
            leads: replica.is_serving().then(|| replica.log().epoch()),
            start: replica.log().log_start(),
            end: replica.log().log_end(),
            durable: replica.log().durable(),
            high_watermark: replica.log().high_watermark(),
            entry: view.partition(*key).cloned(),
            head: view.tier().head(*key),
            cut: view.reversed(*key).and_then(|it| it.cuts.last().copied()),
        }
    });
    facts.collect()
}

/// The usage of at most `most` partitions, in order, beginning after `after`.
pub fn partition_use(replicas: &Replicas, after: Option<TopicPartition>, most: usize) -> Vec<PartitionUse> {
    let (table, rest) = (replicas.all(), (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
    let usage = |(key, it): (&TopicPartition, &Partition)| {
        let offsets =
            knows_end(it).then(|| (it.replica().log().earliest(), it.replica().log().high_watermark()));
        it.usage(replicas.reader().size_bytes(*key), offsets)
    };
    table.range(rest).take(most).map(usage).collect()
}
