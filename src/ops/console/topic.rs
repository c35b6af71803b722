//! One topic: its partitions with their offsets and sizes, and its settings.

use super::calls::{Cluster, Problem, check, error_name, no_answer};
use super::moves::Adding;
use super::query::Query;
use ringlog_base::NodeId;
use ringlog_wire::generated::describe_configs_request::DescribeConfigsResource;
use ringlog_wire::generated::describe_configs_response::DescribeConfigsResourceResult;
use ringlog_wire::generated::describe_log_dirs_request::DescribableLogDirTopic;
use ringlog_wire::generated::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::{
    DescribeConfigsRequest, DescribeLogDirsRequest, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The resource type of topics in requests about settings.
pub(crate) const TOPIC_RESOURCE: i8 = 2;

/// The config source of settings that were set on the topic itself (`DYNAMIC_TOPIC_CONFIG`).
const SET_FOR_TOPIC: i8 = 1;

/// The special ListOffsets timestamps for the latest and the earliest offset.
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;

/// Isolation levels: up to the high watermark, or up to the first open transaction.
pub(crate) const UNCOMMITTED: i8 = 0;
pub(crate) const COMMITTED: i8 = 1;

/// Offsets by partition.
pub(crate) type Offsets = BTreeMap<i32, i64>;

/// A topic's metadata.
pub(crate) fn find(cluster: &Cluster<'_>, name: &str) -> Result<MetadataResponseTopic, Problem> {
    let wanted = MetadataRequestTopic { name: Some(name.into()), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(vec![wanted]),
        allow_auto_topic_creation: false,
        ..Default::default()
    };
    let topic = cluster.ask(&request)?.topics.pop();
    let topic = topic.ok_or_else(|| Problem::Request(format!("There is no topic {name}.")))?;
    check(topic.error_code, None)?;
    Ok(topic)
}

/// The partitions of a topic by their leaders. Partitions without a leader are left out.
pub(crate) fn by_leader(topic: &MetadataResponseTopic) -> BTreeMap<NodeId, Vec<i32>> {
    let mut leaders: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
    for partition in topic.partitions.iter().filter(|partition| partition.leader_id >= 0) {
        leaders.entry(NodeId(partition.leader_id)).or_default().push(partition.partition_index);
    }
    leaders
}

/// Looks up the offsets for several timestamps at the same time. A partition without a matching offset is left out.
///
/// # Errors
/// The offsets of a partition with a leader aren't known.
pub(crate) fn offsets<const N: usize>(
    cluster: &Cluster<'_>,
    topic: &MetadataResponseTopic,
    isolation_level: i8,
    timestamps: [i64; N],
) -> Result<[Offsets; N], Problem> {
    let (found, problem) = known_offsets(cluster, topic, isolation_level, timestamps)?;
    problem.map_or(Ok(found), Err)
}

/// Like `offsets`, but also leaves out partitions whose leader doesn't answer, and reports that as a problem.
pub(crate) fn known_offsets<const N: usize>(
    cluster: &Cluster<'_>,
    topic: &MetadataResponseTopic,
    isolation_level: i8,
    timestamps: [i64; N],
) -> Result<([Offsets; N], Option<Problem>), Problem> {
    let name = topic.name.clone().unwrap_or_default();
    let mut requests = Vec::new();
    for timestamp in timestamps {
        for (leader, partitions) in by_leader(topic) {
            let ask = |partition_index| ListOffsetsPartition {
                partition_index,
                current_leader_epoch: -1,
                timestamp,
            };
            let partitions = partitions.into_iter().map(ask).collect();
            let topics = vec![ListOffsetsTopic { name: name.clone(), partitions }];
            let request =
                ListOffsetsRequest { replica_id: -1, isolation_level, topics, ..Default::default() };
            requests.push((leader, request));
        }
    }
    let leaders: Vec<NodeId> = requests.iter().take(requests.len() / N.max(1)).map(|(to, _)| *to).collect();
    Ok(collect_offsets(&leaders, &cluster.ask_brokers(&requests)?))
}

/// Merges the leaders' ListOffsets responses. They are ordered by the timestamp that was looked up, and then by leader.
fn collect_offsets<const N: usize>(
    leaders: &[NodeId],
    responses: &[Option<ListOffsetsResponse>],
) -> ([Offsets; N], Option<Problem>) {
    let mut found: [Offsets; N] = std::array::from_fn(|_| Offsets::new());
    let mut problem = None;
    for (number, response) in responses.iter().enumerate() {
        let Some(response) = response else {
            problem = Some(no_answer(Some(leaders[number % leaders.len()])));
            continue;
        };
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let index = partition.partition_index;
            if let Some(error) = error_name(partition.error_code) {
                let text = format!("The offsets of partition {index} aren't known ({error}). Try again.");
                problem = Some(Problem::Unavailable(text));
            } else if partition.offset >= 0 {
                found[number / leaders.len()].insert(index, partition.offset);
            }
        }
    }
    (found, problem)
}

/// The size of each partition on the broker that leads it.
fn sizes(cluster: &Cluster<'_>, topic: &MetadataResponseTopic) -> Result<BTreeMap<i32, i64>, Problem> {
    let name = topic.name.clone().unwrap_or_default();
    let ask = |(leader, partitions)| {
        let topics = Some(vec![DescribableLogDirTopic { topic: name.clone(), partitions }]);
        (leader, DescribeLogDirsRequest { topics })
    };
    let requests: Vec<_> = by_leader(topic).into_iter().map(ask).collect();
    let responses = cluster.ask_brokers(&requests)?;
    let dirs = responses.iter().flatten().flat_map(|response| &response.results);
    let partitions = dirs.flat_map(|dir| &dir.topics).flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| (partition.partition_index, partition.partition_size)).collect())
}

/// The settings of a topic, each with the value that applies.
pub(crate) fn settings(
    cluster: &Cluster<'_>,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, Problem> {
    settings_of(cluster, None, TOPIC_RESOURCE, name)
}

/// The settings of a topic or a broker. Only the broker itself knows its settings.
pub(crate) fn settings_of(
    cluster: &Cluster<'_>,
    broker: Option<NodeId>,
    resource_type: i8,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, Problem> {
    let resource =
        DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys: None };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_documentation: true,
        ..Default::default()
    };
    let Some(result) = cluster.ask_broker(broker, &request)?.results.pop() else { return Ok(Vec::new()) };
    check(result.error_code, result.error_message.as_deref())?;
    Ok(result.configs)
}

/// Whether a setting was set for the topic, rather than for the broker or not at all.
pub(crate) fn is_set(setting: &DescribeConfigsResourceResult) -> bool {
    setting.config_source == SET_FOR_TOPIC
}

/// The partitions in which an open transaction holds back `read_committed` consumers, with their last stable offsets.
pub(crate) fn held(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let topic = find(cluster, query.required("topic")?)?;
    // The ends are looked up first. Otherwise records that arrive in between would seem to be held back.
    let ([ends], _) = known_offsets(cluster, &topic, UNCOMMITTED, [LATEST])?;
    let ([stable], _) = known_offsets(cluster, &topic, COMMITTED, [LATEST])?;
    let held =
        stable.iter().filter(|(partition, stable)| ends.get(partition).is_some_and(|end| end > stable));
    let held: Value = held.map(|(partition, stable)| (partition.to_string(), json!(stable))).collect();
    Ok(json!({ "stable": held }))
}

pub(crate) fn describe(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let name = query.required("name")?;
    let topic = find(cluster, name)?;
    let ([starts, ends], _) = known_offsets(cluster, &topic, UNCOMMITTED, [EARLIEST, LATEST])?;
    let sizes = sizes(cluster, &topic)?;
    let adding = Adding::of(cluster, std::slice::from_ref(&topic));
    let partitions = topic.partitions.iter().map(|partition| {
        let index = partition.partition_index;
        json!({
            "partition": index, "leader": Some(partition.leader_id).filter(|leader| *leader >= 0),
            "leader_epoch": partition.leader_epoch, "replicas": partition.replica_nodes, "isr": partition.isr_nodes,
            "start": starts.get(&index), "end": ends.get(&index), "bytes": sizes.get(&index),
            "missing": adding.missing(&topic, partition), "error": error_name(partition.error_code),
        })
    });
    let setting = |setting: &DescribeConfigsResourceResult| {
        json!({
            "name": &*setting.name, "value": setting.value.as_deref(), "set": is_set(setting),
            "read_only": setting.read_only, "about": setting.documentation.as_deref(),
        })
    };
    // A client may be allowed to see a topic, but not its settings.
    let (settings, problem) = match settings(cluster, name) {
        Ok(settings) => (settings.iter().map(setting).collect::<Vec<_>>(), None),
        Err(problem) => (Vec::new(), Some(problem.into_text())),
    };
    let mut partitions: Vec<Value> = partitions.collect();
    partitions.sort_by_key(|partition| partition["partition"].as_i64());
    Ok(json!({
        "name": name, "internal": topic.is_internal, "partitions": partitions, "settings": settings,
        "settings_error": problem,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::ErrorCode;
    use ringlog_wire::generated::list_offsets_response::{
        ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
    };

    fn response(offset: i64, error: ErrorCode) -> Option<ListOffsetsResponse> {
        let partition = ListOffsetsPartitionResponse {
            partition_index: 7,
            offset,
            error_code: error.code(),
            ..Default::default()
        };
        let topic = ListOffsetsTopicResponse { partitions: vec![partition], ..Default::default() };
        Some(ListOffsetsResponse { topics: vec![topic], ..Default::default() })
    }

    #[test]
    fn an_offset_that_is_unknown_differs_from_none() {
        let collect = |second| collect_offsets(&[NodeId(1)], &[response(9, ErrorCode::None), second]);
        let end = Offsets::from([(7, 9)]);
        assert_eq!(collect(response(3, ErrorCode::None)), ([end.clone(), Offsets::from([(7, 3)])], None));
        assert_eq!(collect(response(-1, ErrorCode::None)), ([end.clone(), Offsets::new()], None));
        for unknown in [response(-1, ErrorCode::NotLeaderOrFollower), None] {
            let ([first, second], problem) = collect(unknown);
            assert_eq!((&first, second.len()), (&end, 0));
            assert!(matches!(problem, Some(Problem::Unavailable(_))), "{problem:?}");
        }
    }
}
