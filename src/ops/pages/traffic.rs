//! The traffic and the size of every topic of the cluster, for the console.

use ringlog_base::{SortedMap, TopicPartition};
use ringlog_peer::query::{Answer, NodeHandle, PartitionUse, Query, SLICE};

/// Shards report their partitions in chunks. At most this many chunks are requested; further partitions are left out.
const SLICES_MAX: usize = 200;

/// Bytes in, records in, bytes out, the size of the replicas that were reported, and their number.
pub(crate) type TopicTraffic = [u64; 5];

/// The counters of all topics at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    pub(crate) topics: SortedMap<String, TopicTraffic>,
    /// The number of shards that have answered every query.
    pub(crate) shards: usize,
    /// The number of replicas that the shards had to report.
    pub(crate) replicas: usize,
    /// A shard hasn't answered, or has too many partitions.
    pub(crate) is_partial: bool,
}

/// Collects the traffic per topic from all shards of all brokers, one chunk of partitions at a time.
pub(crate) fn read(node: &dyn NodeHandle) -> Reading {
    let (mut reading, mut after) = (Reading { shards: usize::MAX, ..Reading::default() }, None);
    for _ in 0..SLICES_MAX {
        let answers = node.ask_cluster(&Query::Partitions { after });
        reading.shards = reading.shards.min(answers.iter().filter_map(slice_in).count());
        reading.replicas += answers.iter().filter_map(slice_in).map(<[_]>::len).sum::<usize>();
        reading.is_partial |= answers.iter().any(|answer| slice_in(answer).is_none());
        after = add_slices(&answers, &mut reading.topics);
        if after.is_none() {
            break;
        }
    }
    reading.is_partial |= after.is_some();
    reading
}

fn slice_in(answer: &Answer) -> Option<&[PartitionUse]> {
    if let Answer::Partitions(slice) = answer { Some(slice) } else { None }
}

/// Adds the shards' chunks to the sums per topic. If a shard has more partitions, returns the partition up to which all
/// chunks are complete. Later partitions aren't added, because the next chunks repeat them.
fn add_slices(answers: &[Answer], sums: &mut SortedMap<String, TopicTraffic>) -> Option<TopicPartition> {
    let slices = answers.iter().filter_map(slice_in);
    let end = slices.clone().filter_map(|slice| Some(slice.get(SLICE - 1)?.partition)).min();
    for used in slices.flatten().filter(|used| end.is_none_or(|end| used.partition <= end)) {
        let counts = [used.produced_bytes, used.produced_records, used.fetched_bytes, used.size_bytes, 1];
        let sum = sums.entry(used.topic.to_string()).or_default();
        sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeNode;
    use ringlog_base::{PartitionIndex, TopicId};

    /// The answer of a shard that has every `step`th of 3,000 partitions.
    fn slice(step: usize, query: &Query) -> Answer {
        let Query::Partitions { after } = query else { return Answer::Unknown };
        let all = (0..3000).step_by(step).map(|number| PartitionUse {
            partition: TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(number) },
            topic: "orders".into(),
            produced_bytes: 1,
            produced_records: 2,
            fetched_bytes: 3,
            size_bytes: 4,
        });
        Answer::Partitions(all.filter(|used| Some(used.partition) > *after).take(SLICE).collect())
    }

    #[test]
    fn partitions_count_once_although_slices_overlap() {
        let node = FakeNode {
            shard: |id, query| slice(usize::from(id) + 1, query),
            others: |query| vec![slice(10, query), Answer::Unknown],
        };
        let reading = read(&node);
        assert_eq!((reading.shards, reading.is_partial), (3, true));
        assert_eq!(reading.topics["orders"], [1, 2, 3, 4, 1].map(|count| count * (3000 + 1500 + 300)));
    }
}
