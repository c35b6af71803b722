//! The traffic and the size of every topic of the cluster, for the console, and the page `/traffic`.

use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_http::Page;
use ringlog_peer::query::{Answer, NodeHandle, PartitionUse, Query, SLICE};
use ringlog_wire::Str;
use serde_json::json;

/// Shards report their partitions in chunks. At most this many chunks are requested; further partitions are left out.
const SLICES_MAX: usize = 200;

/// Bytes in, records in, bytes out, the size of the replicas that were reported, and their number.
pub(crate) type TopicTraffic = [u64; 5];

/// The counters of the busy topics at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    /// Bytes in, records in and bytes out, by topic, source and generation.
    pub(crate) counters: SortedMap<(Str, u64, u64), [u64; 3]>,
    /// The shards that have answered.
    pub(crate) sources: SortedSet<u64>,
    /// A shard hasn't answered, or has too many busy topics.
    pub(crate) is_partial: bool,
}

/// Collects the counters of the busy topics from all shards of all brokers. Quiet topics cost nothing.
pub(crate) fn read_busy(node: &dyn NodeHandle) -> Reading {
    let (mut reading, mut after) = (Reading::default(), None);
    for slice in 0..SLICES_MAX {
        let (mut sources, mut ends) = (SortedSet::new(), Vec::new());
        for answer in node.ask_cluster(&Query::BusyTopics { after }) {
            let Answer::BusyTopics { source, list } = answer else {
                return Reading { is_partial: true, ..reading };
            };
            sources.insert(source);
            ends.extend(list.get(SLICE - 1).map(|it| it.topic.clone()));
            for it in list {
                let counts = [it.produced_bytes, it.produced_records, it.fetched_bytes];
                reading.counters.insert((it.topic, source, it.generation), counts);
            }
        }
        reading.is_partial |= slice > 0 && sources != reading.sources;
        (reading.sources, after) = (sources, ends.into_iter().min());
        if after.is_none() {
            return reading;
        }
    }
    Reading { is_partial: true, ..reading }
}

/// Collects the traffic and the size of every topic from all shards of all brokers.
pub(crate) fn read_all(node: &dyn NodeHandle) -> SortedMap<String, TopicTraffic> {
    let mut topics: SortedMap<String, TopicTraffic> = SortedMap::new();
    visit_replicas(node, |used| {
        let counts = [used.produced_bytes, used.produced_records, used.fetched_bytes, used.size_bytes, 1];
        let sum = topics.entry(used.topic.to_string()).or_default();
        sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    });
    topics
}

/// The bytes that clients have written and read since the replicas were opened, by topic and partition.
pub(crate) fn page(node: &dyn NodeHandle) -> Page {
    let mut topics: SortedMap<String, SortedMap<i32, u64>> = SortedMap::new();
    let is_complete = visit_replicas(node, |used| {
        if let bytes @ 1.. = used.produced_bytes + used.fetched_bytes {
            let partitions = topics.entry(used.topic.to_string()).or_default();
            *partitions.entry(used.partition.partition.0).or_default() += bytes;
        }
    });
    Page::json(format!("{}\n", json!({ "topics": topics, "is_partial": !is_complete })))
}

/// Visits the replicas on all shards of all brokers, one chunk at a time. Returns false if some may be missing.
fn visit_replicas(node: &dyn NodeHandle, mut visit: impl FnMut(&PartitionUse)) -> bool {
    let (mut after, mut is_complete): (Option<TopicPartition>, _) = (None, true);
    for _ in 0..SLICES_MAX {
        let answers = node.ask_cluster(&Query::Partitions { after });
        let slices = answers.iter().filter_map(slice_in);
        is_complete &= slices.clone().count() == answers.len();
        // All chunks are complete up to this partition. The next chunks repeat the later ones.
        after = slices.clone().filter_map(|slice| Some(slice.get(SLICE - 1)?.partition)).min();
        slices.flatten().filter(|used| after.is_none_or(|end| used.partition <= end)).for_each(&mut visit);
        if after.is_none() {
            return is_complete;
        }
    }
    false
}

fn slice_in(answer: &Answer) -> Option<&[PartitionUse]> {
    if let Answer::Partitions(slice) = answer { Some(slice) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeNode;
    use ringlog_base::{PartitionIndex, TopicId};
    use ringlog_peer::query::BusyTopic;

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
            offsets: None,
        });
        Answer::Partitions(all.filter(|used| Some(used.partition) > *after).take(SLICE).collect())
    }

    #[test]
    fn partitions_count_once_although_slices_overlap() {
        let node = FakeNode {
            shard: |id, query| slice(usize::from(id) + 1, query),
            others: |query| vec![slice(10, query), Answer::Unknown],
        };
        assert_eq!(read_all(&node)["orders"], [1, 2, 3, 4, 1].map(|count| count * (3000 + 1500 + 300)));
    }

    /// The answer of a shard on which every `step`th of 3,000 topics is busy.
    fn busy(step: u16, query: &Query) -> Answer {
        let Query::BusyTopics { after } = query else { panic!("{query:?} takes time for quiet partitions") };
        let all = (0..3000).step_by(step.into()).map(|number| BusyTopic {
            topic: format!("t{number:04}").into(),
            generation: 0,
            produced_bytes: 1,
            produced_records: 2,
            fetched_bytes: 3,
        });
        let list = all.filter(|it| Some(&it.topic) > after.as_ref()).take(SLICE).collect();
        Answer::BusyTopics { source: step.into(), list }
    }

    #[test]
    fn a_reading_has_each_busy_topic_once_and_asks_for_nothing_else() {
        let node = FakeNode { shard: |id, query| busy(id + 1, query), others: |query| vec![busy(10, query)] };
        let Reading { counters, sources, is_partial } = read_busy(&node);
        assert_eq!((counters.len(), sources.len(), is_partial), (3000 + 1500 + 300, 3, false));
        assert!(read_busy(&FakeNode { others: |_| vec![Answer::Unknown], ..node }).is_partial);
    }
}
