//! The brokers, topics and partition leaders of a cluster.

use super::{BrokerConnection, ClientError};
use ringlog_base::TopicId;
use ringlog_conf::address::join_host_port;
use ringlog_wire::generated::MetadataResponse;
use std::collections::BTreeMap;

/// Identifies a partition by its topic's index in the caller's list of topics, and by its partition number.
pub type PartitionKey = (u32, i32);

/// The metadata of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicInfo {
    /// Zero if the broker doesn't report it.
    pub id: TopicId,
    /// The error code; 0 on success.
    pub error: i16,
    /// The node ID of each partition's leader; -1 without a leader.
    pub leaders: Vec<i32>,
    /// Leader epoch of each partition, -1 if the broker doesn't report it.
    pub epochs: Vec<i32>,
}

impl TopicInfo {
    /// Whether every partition has a leader.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.error == 0 && !self.leaders.is_empty() && self.leaders.iter().all(|leader| *leader >= 0)
    }
}

/// The metadata of a cluster at some moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// HOST:PORT of the brokers by node ID.
    pub brokers: BTreeMap<i32, String>,
    /// Node ID of the controller that the broker reports, -1 if unknown.
    pub controller: i32,
    pub cluster_id: Option<String>,
    /// Topics by name.
    pub topics: BTreeMap<String, TopicInfo>,
}

/// Requests the metadata of the brokers and of `topics`.
///
/// # Errors
/// The broker sent no valid response.
pub async fn request_metadata(
    connection: &mut BrokerConnection,
    topics: &[String],
) -> Result<Topology, ClientError> {
    Ok(read(&connection.run(&ringlog_admin::topics::metadata(Some(topics))).await?))
}

fn read(answer: &MetadataResponse) -> Topology {
    let brokers = answer.brokers.iter();
    let brokers = brokers.map(|broker| (broker.node_id, join_host_port(&broker.host, broker.port))).collect();
    let topics = answer.topics.iter().filter_map(|topic| {
        // Partitions are numbered from 0 without gaps.
        let mut leaders = vec![-1; topic.partitions.len()];
        let mut epochs = leaders.clone();
        for partition in &topic.partitions {
            let place = usize::try_from(partition.partition_index).ok().filter(|at| *at < leaders.len())?;
            leaders[place] = partition.leader_id;
            epochs[place] = partition.leader_epoch;
        }
        Some((
            topic.name.as_ref()?.to_string(),
            TopicInfo { id: topic.topic_id, error: topic.error_code, leaders, epochs },
        ))
    });
    Topology {
        brokers,
        controller: answer.controller_id,
        cluster_id: answer.cluster_id.as_ref().map(ToString::to_string),
        topics: topics.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };

    #[test]
    fn leaders_come_by_partition_number() {
        let partition = |index, leader| MetadataResponsePartition {
            partition_index: index,
            leader_id: leader,
            leader_epoch: index + 4,
            ..MetadataResponsePartition::default()
        };
        let answer = MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: 7,
                host: "h".into(),
                port: 9092,
                ..MetadataResponseBroker::default()
            }],
            topics: vec![MetadataResponseTopic {
                name: Some("t".into()),
                partitions: vec![partition(2, 7), partition(0, 7), partition(1, -1)],
                ..MetadataResponseTopic::default()
            }],
            ..MetadataResponse::default()
        };
        let topology = read(&answer);
        assert_eq!(topology.brokers[&7], "h:9092");
        assert_eq!(topology.topics["t"].leaders, [7, -1, 7]);
        assert_eq!(topology.topics["t"].epochs, [4, 5, 6]);
        assert!(!topology.topics["t"].is_ready());
    }
}
