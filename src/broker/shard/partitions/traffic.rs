//! How much the partitions are used, and how large they are, for metrics by topic.

use super::Partitions;
use crate::BrokerRuntime;
use ringlog_base::TopicPartition;
use ringlog_peer::query::PartitionUse;
use ringlog_wire::batch::BatchMeta;
use std::ops::Bound;

/// What clients have written to a partition and read from it, since it was opened here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub produced_bytes: u64,
    pub produced_records: u64,
    pub fetched_bytes: u64,
}

impl Traffic {
    pub(super) fn count_append(&mut self, meta: &BatchMeta) {
        self.produced_bytes += meta.bytes as u64;
        self.produced_records += u64::from(meta.count.unsigned_abs());
    }
}

impl<B: BrokerRuntime> Partitions<B> {
    /// The usage of at most `most` partitions, in order, beginning after `after`.
    pub(crate) fn partition_use(&self, after: Option<TopicPartition>, most: usize) -> Vec<PartitionUse> {
        let table = self.table.borrow();
        let rest = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let some = table.partitions.range(rest).take(most);
        some.map(|(key, partition)| PartitionUse {
            partition: *key,
            topic: partition.topic.clone(),
            produced_bytes: partition.traffic.produced_bytes,
            produced_records: partition.traffic.produced_records,
            fetched_bytes: partition.traffic.fetched_bytes,
            size_bytes: self.reader(*key).size_bytes(),
        })
        .collect()
    }
}
