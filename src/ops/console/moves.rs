//! Lists the partitions that are moving to other brokers, and cancels a move (KIP-455).

use super::calls::{Cluster, Problem, check};
use super::changes::{TIMEOUT_MS, is_preview, number, report, text};
use super::groups::brokers;
use ringlog_wire::generated::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ringlog_wire::generated::describe_log_dirs_request::DescribableLogDirTopic;
use ringlog_wire::generated::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use ringlog_wire::generated::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use ringlog_wire::generated::{
    AlterPartitionReassignmentsRequest, DescribeLogDirsRequest, ListPartitionReassignmentsRequest,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Maximum number of moves that are listed.
const LISTED_MAX: usize = 1000;

fn ongoing(cluster: &Cluster<'_>) -> Result<Vec<OngoingTopicReassignment>, Problem> {
    let response =
        cluster.ask(&ListPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics: None })?;
    check(response.error_code, response.error_message.as_deref())?;
    Ok(response.topics)
}

/// The replicas that moves are adding, by topic and partition. Nothing is wrong while they aren't in sync.
#[derive(Default)]
pub(crate) struct Adding(BTreeMap<String, BTreeMap<i32, Vec<i32>>>);

impl Adding {
    /// Requests the moves only if some replica of `topics` isn't in sync. A user who may not list moves sees none.
    pub(crate) fn of(cluster: &Cluster<'_>, topics: &[MetadataResponseTopic]) -> Self {
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        match partitions.any(|it| it.isr_nodes.len() < it.replica_nodes.len()) {
            true => Self::new(ongoing(cluster).unwrap_or_default()),
            false => Self::default(),
        }
    }

    fn new(moves: Vec<OngoingTopicReassignment>) -> Self {
        let of_topic = |topic: OngoingTopicReassignment| {
            let partitions = topic.partitions.into_iter().map(|it| (it.partition_index, it.adding_replicas));
            (topic.name.to_string(), partitions.collect())
        };
        Adding(moves.into_iter().map(of_topic).collect())
    }

    /// The replicas of a partition that should be in sync, but aren't.
    pub(crate) fn missing(
        &self,
        topic: &MetadataResponseTopic,
        partition: &MetadataResponsePartition,
    ) -> Vec<i32> {
        let moves = self.0.get(topic.name.as_deref().unwrap_or_default());
        let adding = moves.and_then(|it| it.get(&partition.partition_index)).map_or(&[][..], Vec::as_slice);
        let replicas = partition.replica_nodes.iter().copied();
        replicas.filter(|id| !partition.isr_nodes.contains(id) && !adding.contains(id)).collect()
    }
}

/// The brokers that had the partition before the move, and those that will have it afterwards.
fn from_and_to(moving: &OngoingPartitionReassignment) -> [Vec<i32>; 2] {
    [&moving.adding_replicas, &moving.removing_replicas]
        .map(|others| moving.replicas.iter().copied().filter(|broker| !others.contains(broker)).collect())
}

/// Each move with the size of the partition, and the size of the new replica that has copied least.
pub(crate) fn list(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let topics = ongoing(cluster)?;
    let all = || topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (&topic.name, it)));
    let mut asked: BTreeMap<_, Vec<i32>> = BTreeMap::new();
    all()
        .take(LISTED_MAX)
        .for_each(|(topic, it)| asked.entry(topic.clone()).or_default().push(it.partition_index));
    let running = if asked.is_empty() { Vec::new() } else { brokers(cluster)? };
    let asked = asked.into_iter().map(|(topic, partitions)| DescribableLogDirTopic { topic, partitions });
    let request = DescribeLogDirsRequest { topics: Some(asked.collect()) };
    let requests: Vec<_> = running.into_iter().map(|broker| (broker, request.clone())).collect();
    let responses = cluster.ask_brokers(&requests)?;
    let mut sizes = BTreeMap::new();
    for ((broker, _), response) in requests.iter().zip(&responses) {
        for topic in response.iter().flat_map(|response| &response.results).flat_map(|dir| &dir.topics) {
            for it in &topic.partitions {
                sizes.insert((&*topic.name, it.partition_index, broker.0), it.partition_size);
            }
        }
    }
    let moves = all().take(LISTED_MAX).map(|(topic, moving)| {
        let [from, to] = from_and_to(moving);
        let size = |broker: &i32| sizes.get(&(&**topic, moving.partition_index, *broker)).copied();
        json!({
            "topic": &**topic, "partition": moving.partition_index, "from": from, "to": to,
            "bytes": from.iter().filter_map(size).max(),
            "copied_bytes": moving.adding_replicas.iter().map(size).min().flatten(),
        })
    });
    Ok(json!({ "moves": moves.collect::<Value>(), "moving": all().count() }))
}

fn broker_list(brokers: &[i32]) -> String {
    let ids: Vec<String> = brokers.iter().map(i32::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "broker" } else { "brokers" }, ids.join(", "))
}

/// Cancels the move of `{"topic", "partition"}`.
pub(crate) fn cancel(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let name = text(body, "topic")?;
    let partition_index: i32 = number(body, "partition")?
        .ok_or_else(|| Problem::Request("The field partition is missing.".to_owned()))?;
    let mut partitions =
        ongoing(cluster)?.into_iter().filter(|it| &*it.name == name).flat_map(|it| it.partitions);
    let moving = partitions.find(|it| it.partition_index == partition_index);
    let moving =
        moving.ok_or_else(|| Problem::Request(format!("{name}-{partition_index} isn't moving any more.")))?;
    let [from, _] = from_and_to(&moving);
    let mut steps =
        vec![format!("Cancel the move of {name}-{partition_index}, which stays on {}.", broker_list(&from))];
    if !moving.adding_replicas.is_empty() {
        steps.push(format!("Delete what was copied to {} so far.", broker_list(&moving.adding_replicas)));
    }
    if !is_preview {
        let partitions = vec![ReassignablePartition { partition_index, replicas: None }];
        let topics = vec![ReassignableTopic { name: name.into(), partitions }];
        let request =
            AlterPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics, ..Default::default() };
        let response = cluster.ask(&request)?;
        check(response.error_code, response.error_message.as_deref())?;
        for result in response.responses.iter().flat_map(|topic| &topic.partitions) {
            check(result.error_code, result.error_message.as_deref())?;
        }
    }
    Ok(report(is_preview, &steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_a_move_adds_is_not_missing() {
        let moving = OngoingPartitionReassignment { adding_replicas: vec![3], ..Default::default() };
        let adding =
            Adding::new(vec![OngoingTopicReassignment { name: "t".into(), partitions: vec![moving] }]);
        let missing = |name: &str, partition_index| {
            let (replica_nodes, isr_nodes) = (vec![1, 2, 3], vec![1]);
            adding.missing(
                &MetadataResponseTopic { name: Some(name.into()), ..Default::default() },
                &MetadataResponsePartition {
                    partition_index,
                    replica_nodes,
                    isr_nodes,
                    ..Default::default()
                },
            )
        };
        assert_eq!([missing("t", 0), missing("t", 1), missing("u", 0)], [vec![2], vec![2, 3], vec![2, 3]]);
    }
}
