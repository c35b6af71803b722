//! The source's brokers, topics and leaders, from one Metadata response.

use crate::Problem;
use ringlog_base::{ErrorCode, LeaderEpoch, TopicId, TopicPartition};
use ringlog_conf::address::join_host_port;
use ringlog_wire::Str;
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponseTopic};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourcePartition {
    /// The node ID of the leader; -1 without a leader.
    pub leader: i32,
    pub epoch: LeaderEpoch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicView {
    /// Zero before Apache Kafka 2.8.
    pub id: TopicId,
    pub error: i16,
    pub is_internal: bool,
    pub replication_factor: usize,
    pub partitions: Vec<SourcePartition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceView {
    /// HOST:PORT by node ID.
    pub brokers: BTreeMap<i32, String>,
    pub topics: BTreeMap<Str, TopicView>,
}

impl From<MetadataResponse> for SourceView {
    fn from(response: MetadataResponse) -> Self {
        let brokers = response.brokers.iter().map(|it| (it.node_id, join_host_port(&it.host, it.port)));
        let topics =
            response.topics.iter().filter_map(|it| Some((it.name.as_ref()?.detached(), topic_view(it))));
        SourceView { brokers: brokers.collect(), topics: topics.collect() }
    }
}

fn topic_view(topic: &MetadataResponseTopic) -> TopicView {
    let mut partitions = vec![SourcePartition { leader: -1, epoch: LeaderEpoch(-1) }; topic.partitions.len()];
    for it in &topic.partitions {
        if let Some(place) = usize::try_from(it.partition_index).ok().and_then(|at| partitions.get_mut(at)) {
            *place = SourcePartition { leader: it.leader_id, epoch: LeaderEpoch(it.leader_epoch) };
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

impl SourceView {
    /// Finds the topic that was copied under this name and ID.
    ///
    /// # Errors
    /// The source doesn't show that topic now.
    pub fn topic(&self, name: &str, id: TopicId) -> Result<&TopicView, Problem> {
        match self.topics.get(name).filter(|it| it.error != ErrorCode::UnknownTopicOrPartition.code()) {
            None => {
                Err(Problem::stop("the source has deleted the topic, or hides it from the mirror's user"))
            }
            Some(topic) if topic.error != 0 => Err(Problem::of_code(topic.error)),
            Some(topic) if topic.id != id => Err(Problem::stop(format!(
                "the source has deleted the topic and created it again (ID {} instead of {id}). The old records are now only \
                 here: fail over to keep them, or delete the topic here to copy the new one",
                topic.id
            ))),
            Some(topic) => Ok(topic),
        }
    }

    /// Finds the leader of a partition.
    ///
    /// # Errors
    /// As for `topic`, or the partition has no leader.
    pub fn leader(&self, name: &str, key: TopicPartition) -> Result<SourcePartition, Problem> {
        let partitions = &self.topic(name, key.topic)?.partitions;
        let found = usize::try_from(key.partition.0).ok().and_then(|index| partitions.get(index));
        let found = found.filter(|it| self.brokers.contains_key(&it.leader));
        found.copied().ok_or_else(|| Problem::passing("the partition has no leader at the source"))
    }
}
