//! The brokers, topics and partition leaders of a cluster, from one Metadata response.

use super::{Outcome, Place, Refusal, api, place_text};
use ringlog_base::{ErrorCode, LeaderEpoch, SortedMap, TopicId};
use ringlog_conf::address::join_host_port;
use ringlog_wire::Str;
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponseTopic};

/// HOST:PORT of the brokers by node ID.
pub type Addresses = SortedMap<i32, String>;

/// The leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The node ID; -1 without a leader.
    pub id: i32,
    /// -1 if the broker doesn't report the epoch.
    pub epoch: LeaderEpoch,
}

impl Leader {
    pub const NONE: Leader = Leader { id: -1, epoch: LeaderEpoch(-1) };

    /// Takes a reported leader unless its epoch is lower: a broker that is cut off from the others may report leaders
    /// that have been replaced (KIP-320).
    #[must_use]
    pub fn updated_by(self, reported: Leader) -> Leader {
        if reported.epoch < self.epoch { self } else { reported }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicView {
    /// Zero before Apache Kafka 2.8.
    pub id: TopicId,
    pub error: i16,
    pub is_internal: bool,
    pub replication_factor: usize,
    pub partitions: Vec<Leader>,
}

impl From<&MetadataResponseTopic> for TopicView {
    fn from(topic: &MetadataResponseTopic) -> Self {
        let mut partitions = vec![Leader::NONE; topic.partitions.len()];
        for it in &topic.partitions {
            if let Some(place) =
                usize::try_from(it.partition_index).ok().and_then(|at| partitions.get_mut(at))
            {
                *place = Leader { id: it.leader_id, epoch: LeaderEpoch(it.leader_epoch) };
            }
        }
        // A reassignment adds replicas to some partitions for a while.
        let replication_factor = topic.partitions.iter().map(|it| it.replica_nodes.len()).min().unwrap_or(1);
        TopicView {
            id: topic.topic_id,
            error: topic.error_code,
            is_internal: topic.is_internal,
            replication_factor,
            partitions,
        }
    }
}

impl TopicView {
    /// `None` if the topic lacks the partition.
    #[must_use]
    pub fn leader(&self, partition: i32) -> Option<Leader> {
        self.partitions.get(usize::try_from(partition).ok()?).copied()
    }

    /// Whether every partition has a leader.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.error == 0 && !self.partitions.is_empty() && self.partitions.iter().all(|leader| leader.id >= 0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub cluster_id: Option<String>,
    pub brokers: Addresses,
    pub topics: SortedMap<Str, TopicView>,
}

#[must_use]
pub fn addresses(response: &MetadataResponse) -> Addresses {
    response.brokers.iter().map(|it| (it.node_id, join_host_port(&it.host, it.port))).collect()
}

impl From<MetadataResponse> for Topology {
    fn from(response: MetadataResponse) -> Self {
        let topics = response.topics.iter().filter_map(|it| Some((it.name.as_ref()?.detached(), it.into())));
        let cluster_id = response.cluster_id.as_ref().map(ToString::to_string);
        Topology { cluster_id, brokers: addresses(&response), topics: topics.collect() }
    }
}

impl Topology {
    /// `None` if the cluster lacks the partition.
    #[must_use]
    pub fn leader(&self, topic: &str, partition: i32) -> Option<Leader> {
        self.topics.get(topic)?.leader(partition)
    }

    /// Groups partitions by their leaders.
    ///
    /// # Errors
    /// A partition doesn't exist, or has no leader.
    pub fn by_leader(&self, places: &[Place]) -> Outcome<SortedMap<i32, Vec<Place>>> {
        let mut leaders: SortedMap<i32, Vec<Place>> = SortedMap::new();
        for place in places {
            let code = match self.leader(&place.0, place.1) {
                Some(leader) if leader.id >= 0 => {
                    leaders.entry(leader.id).or_default().push(place.clone());
                    continue;
                }
                Some(_) => ErrorCode::LeaderNotAvailable,
                None => ErrorCode::UnknownTopicOrPartition,
            };
            return Err(Refusal {
                broker: "of the cluster".to_owned(),
                api: api::METADATA.name,
                subject: format!("partition {}", place_text(place)),
                code: code.code(),
                message: None,
            });
        }
        Ok(leaders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::metadata_response::{MetadataResponseBroker, MetadataResponsePartition};

    fn leader((id, epoch): (i32, i32)) -> Leader {
        Leader { id, epoch: LeaderEpoch(epoch) }
    }

    /// A cluster whose topic `t` has these partitions and leaders.
    fn topology(partitions: &[(i32, i32)]) -> Topology {
        let partitions = Vec::from_iter(partitions.iter().map(|&(partition_index, leader_id)| {
            let leader_epoch = partition_index + 4;
            MetadataResponsePartition { partition_index, leader_id, leader_epoch, ..Default::default() }
        }));
        let broker =
            MetadataResponseBroker { node_id: 7, host: "h".into(), port: 9092, ..Default::default() };
        let topic = MetadataResponseTopic { name: Some("t".into()), partitions, ..Default::default() };
        MetadataResponse { brokers: vec![broker], topics: vec![topic], ..Default::default() }.into()
    }

    #[test]
    fn leaders_come_by_partition_number() {
        let found = topology(&[(2, 7), (0, 7), (1, -1)]);
        assert_eq!(found.brokers[&7], "h:9092");
        assert_eq!(found.topics["t"].partitions, [(7, 4), (-1, 5), (7, 6)].map(leader));
        assert!(!found.topics["t"].is_ready() && topology(&[(0, 7)]).topics["t"].is_ready());
        assert_eq!(topology(&[(-1, 7), (1 << 30, 7)]).topics["t"].partitions, [Leader::NONE; 2]);
    }

    #[test]
    fn only_partitions_with_a_leader_are_grouped() {
        let found = topology(&[(0, 7), (1, -1), (2, 8), (3, 7)]);
        let places = |indexes: &[i32]| Vec::from_iter(indexes.iter().map(|it| ("t".to_owned(), *it)));
        let grouped = |indexes: &[i32]| found.by_leader(&places(indexes)).map_err(|it| it.code);
        assert_eq!(grouped(&[0, 2, 3]), Ok([(7, places(&[0, 3])), (8, places(&[2]))].into()));
        assert_eq!(grouped(&[0, 1]), Err(ErrorCode::LeaderNotAvailable.code()));
        assert_eq!(grouped(&[4]), Err(ErrorCode::UnknownTopicOrPartition.code()));
    }

    #[test]
    fn a_leader_isnt_replaced_by_an_earlier_one() {
        let updated = [(2, 4), (2, 6), (-1, 5)].map(|it| leader((1, 5)).updated_by(leader(it)));
        assert_eq!(updated, [(1, 5), (2, 6), (-1, 5)].map(leader));
        for reported in [(2, -1), (2, 0)].map(leader) {
            assert_eq!(leader((1, -1)).updated_by(reported), reported);
        }
    }
}
