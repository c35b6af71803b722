//! Builds fetch requests.

use super::PartitionKey;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use std::time::Duration;

/// Limits on the size and the waiting time of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// Maximum number of bytes per partition.
    pub partition_bytes: i32,
    /// Maximum number of bytes of the response.
    pub bytes_max: i32,
    /// The broker waits until this many bytes are available.
    pub bytes_min: i32,
    /// How long the broker waits at most.
    pub wait: Duration,
}

/// A partition to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionToFetch {
    pub partition: PartitionKey,
    /// The offset to read from.
    pub offset: i64,
}

/// Builds a request for `wanted`, which must be sorted by topic. `names` maps topic indexes to topic names.
#[must_use]
pub fn fetch_request(shape: &FetchLimits, names: &[String], wanted: &[PartitionToFetch]) -> FetchRequest {
    let mut topics: Vec<FetchTopic> = Vec::new();
    let mut last = None;
    for part in wanted {
        let (topic, partition) = part.partition;
        if last.replace(topic) != Some(topic) {
            let topic = names[topic as usize].as_str().into();
            topics.push(FetchTopic { topic, ..FetchTopic::default() });
        }
        if let Some(topic) = topics.last_mut() {
            topic.partitions.push(FetchPartition {
                partition,
                fetch_offset: part.offset,
                partition_max_bytes: shape.partition_bytes,
                ..FetchPartition::default()
            });
        }
    }
    FetchRequest {
        replica_id: -1,
        max_wait_ms: i32::try_from(shape.wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: shape.bytes_min,
        max_bytes: shape.bytes_max,
        // No fetch session, so the response doesn't depend on earlier requests.
        session_id: 0,
        session_epoch: -1,
        topics,
        ..FetchRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_grouped_by_topic() {
        let shape = FetchLimits {
            partition_bytes: 10,
            bytes_max: 100,
            bytes_min: 1,
            wait: Duration::from_millis(500),
        };
        let want = |topic, partition| PartitionToFetch { partition: (topic, partition), offset: 5 };
        let names = ["a".to_owned(), "b".to_owned()];
        let request = fetch_request(&shape, &names, &[want(0, 1), want(0, 2), want(1, 0)]);
        let counts: Vec<usize> = request.topics.iter().map(|topic| topic.partitions.len()).collect();
        assert_eq!((counts, request.max_wait_ms), (vec![2, 1], 500));
    }
}
