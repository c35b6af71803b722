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
