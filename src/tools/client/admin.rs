//! Creates and deletes topics, requests offsets and producer IDs, and collects information about a cluster.

use super::cluster::{PartitionKey, Topology, connect_to_any};
use super::connection::{BrokerConnection, ConnectOptions};
use super::error::ClientError;
use super::versions::{SupportedApi, api};
use ringlog_base::ErrorCode;
use ringlog_conf::address::join_host_port;
use ringlog_rt::RtWorld;
use ringlog_wire::Str;
use ringlog_wire::generated::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ringlog_wire::generated::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ringlog_wire::generated::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ringlog_wire::generated::{
    CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse, DescribeConfigsResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest, InitProducerIdResponse,
    ListOffsetsResponse,
};
use std::collections::BTreeMap;

/// Time limit for creating or deleting a topic, in ms.
const TOPIC_TIMEOUT_MS: i32 = 60_000;

/// Creates a topic, trying the controller first and then the other brokers. Returns true if the topic didn't exist
/// before.
///
/// # Errors
/// No broker could create it.
pub async fn create_topic(
    world: &RtWorld,
    options: &ConnectOptions,
    topology: &Topology,
    topic: &CreatableTopic,
) -> Result<bool, ClientError> {
    let request = CreateTopicsRequest {
        topics: vec![topic.clone()],
        timeout_ms: TOPIC_TIMEOUT_MS,
        ..CreateTopicsRequest::default()
    };
    let mut last = None;
    for broker in controllers(topology) {
        let attempt = async {
            let mut connection = BrokerConnection::open(world, broker, options).await?;
            let answer: CreateTopicsResponse = connection.call(api::CREATE_TOPICS, &request).await?;
            let (code, message) = answer.topics.first().map_or((-1, None), |topic| {
                (topic.error_code, topic.error_message.as_ref().map(ToString::to_string))
            });
            match ErrorCode::from_code(code) {
                Some(ErrorCode::None) => Ok(true),
                Some(ErrorCode::TopicAlreadyExists) => Ok(false),
                _ => Err(connection.refused(api::CREATE_TOPICS, &topic.name, code, message.as_deref())),
            }
        };
        match attempt.await {
            Ok(new) => return Ok(new),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(no_broker))
}

/// The brokers in the order in which controller requests are tried: the controller first, then the others.
fn controllers(topology: &Topology) -> impl Iterator<Item = &String> {
    let first = topology.brokers.get(&topology.controller);
    let others =
        topology.brokers.iter().filter(|(id, _)| **id != topology.controller).map(|(_, broker)| broker);
    first.into_iter().chain(others)
}

fn no_broker() -> ClientError {
    ClientError::Unreachable { broker: "(none)".to_owned(), why: "the cluster lists no brokers".to_owned() }
}

/// Builds the entry for one topic in a CreateTopics request.
#[must_use]
pub fn new_topic(
    name: &str,
    partitions: i32,
    replication: i16,
    configs: &[(String, String)],
) -> CreatableTopic {
    let config = |(name, value): &(String, String)| CreatableTopicConfig {
        name: name.as_str().into(),
        value: Some(value.as_str().into()),
    };
    CreatableTopic {
        name: name.into(),
        num_partitions: partitions,
        replication_factor: replication,
        configs: configs.iter().map(config).collect(),
        ..CreatableTopic::default()
    }
}

/// Deletes a topic, trying the controller first and then the other brokers.
///
/// # Errors
/// No broker could delete it.
pub async fn delete_topic(
    world: &RtWorld,
    options: &ConnectOptions,
    topology: &Topology,
    name: &str,
) -> Result<(), ClientError> {
    let request = DeleteTopicsRequest {
        topic_names: vec![name.into()],
        timeout_ms: TOPIC_TIMEOUT_MS,
        ..DeleteTopicsRequest::default()
    };
    let mut last = None;
    for broker in controllers(topology) {
        let attempt = async {
            let mut connection = BrokerConnection::open(world, broker, options).await?;
            let answer: DeleteTopicsResponse = connection.call(api::DELETE_TOPICS, &request).await?;
            let code = answer.responses.first().map_or(-1, |topic| topic.error_code);
            match ErrorCode::from_code(code) {
                Some(ErrorCode::None | ErrorCode::UnknownTopicOrPartition) => Ok(()),
                _ => Err(connection.refused(api::DELETE_TOPICS, name, code, None)),
            }
        };
        match attempt.await {
            Ok(()) => return Ok(()),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(no_broker))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The offset after the last record that consumers can read.
    Latest,
}

pub type PartitionOffsets = BTreeMap<PartitionKey, i64>;

/// Requests offsets of partitions from their leader. Partitions with an error are omitted. `names` maps topic indexes
/// to topic names.
///
/// # Errors
/// The broker sent no valid response.
pub async fn list_offsets(
    connection: &mut BrokerConnection,
    names: &[String],
    partitions: &[PartitionKey],
    spec: OffsetSpec,
) -> Result<PartitionOffsets, ClientError> {
    let timestamp = match spec {
        OffsetSpec::Earliest => -2,
        OffsetSpec::Latest => -1,
    };
    let mut topics: Vec<ListOffsetsTopic> = Vec::new();
    for (nth, name) in names.iter().enumerate() {
        let own = partitions.iter().filter(|(topic, _)| *topic as usize == nth);
        let list: Vec<ListOffsetsPartition> = own
            .map(|(_, partition)| ListOffsetsPartition {
                partition_index: *partition,
                timestamp,
                ..ListOffsetsPartition::default()
            })
            .collect();
        if !list.is_empty() {
            topics.push(ListOffsetsTopic { name: name.as_str().into(), partitions: list });
        }
    }
    let request = ListOffsetsRequest { replica_id: -1, topics, ..ListOffsetsRequest::default() };
    let answer: ListOffsetsResponse = connection.call(api::LIST_OFFSETS, &request).await?;
    let mut found = PartitionOffsets::new();
    for topic in &answer.topics {
        let Some(nth) = names.iter().position(|name| topic.name == name.as_str()) else { continue };
        for partition in topic.partitions.iter().filter(|partition| partition.error_code == 0) {
            found.insert(
                (u32::try_from(nth).unwrap_or(0), partition.partition_index),
                partition.offset.max(0),
            );
        }
    }
    Ok(found)
}

/// Requests a producer ID and epoch. With a transactional ID, `connection` must lead to its transaction coordinator.
///
/// # Errors
/// The broker sent an error or no valid response.
pub async fn init_producer_id(
    connection: &mut BrokerConnection,
    transactional: Option<&Str>,
) -> Result<(i64, i16), ClientError> {
    let request = InitProducerIdRequest {
        transactional_id: transactional.cloned(),
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
        ..InitProducerIdRequest::default()
    };
    let answer: InitProducerIdResponse = connection.call(api::INIT_PRODUCER_ID, &request).await?;
    match answer.error_code {
        0 => Ok((answer.producer_id, answer.producer_epoch)),
        code => Err(connection.refused(api::INIT_PRODUCER_ID, "an idempotent producer", code, None)),
    }
}

/// The type of a coordinator (the key type of FindCoordinator).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoordinatorType {
    /// The group coordinator of a consumer group.
    Group = 0,
    /// The transaction coordinator of a transactional ID.
    Transaction = 1,
}

/// Connects to the coordinator of a group or of a transactional ID.
///
/// # Errors
/// There is no coordinator, or no broker could be asked for it.
pub async fn connect_to_coordinator(
    world: &RtWorld,
    options: &ConnectOptions,
    brokers: &[String],
    name: &Str,
    coordinator: CoordinatorType,
) -> Result<BrokerConnection, ClientError> {
    let connection = connect_to_any(world, options, brokers).await?;
    BrokerConnection::open(world, &find_coordinator(connection, name, coordinator).await?, options).await
}

/// Asks a broker for the HOST:PORT of a coordinator, and closes the connection.
///
/// # Errors
/// There is no coordinator.
pub async fn find_coordinator(
    mut connection: BrokerConnection,
    name: &Str,
    coordinator: CoordinatorType,
) -> Result<String, ClientError> {
    let request = FindCoordinatorRequest {
        key: name.clone(),
        key_type: coordinator as i8,
        ..FindCoordinatorRequest::default()
    };
    let answer: FindCoordinatorResponse = connection.call(api::FIND_COORDINATOR, &request).await?;
    if answer.error_code != 0 {
        let message = answer.error_message.as_deref();
        return Err(connection.refused(api::FIND_COORDINATOR, name, answer.error_code, message));
    }
    connection.close();
    Ok(join_host_port(&answer.host, answer.port))
}

/// Information about a cluster, for reports.
#[derive(Clone, Debug, Default)]
pub struct ClusterInfo {
    pub cluster_id: String,
    /// HOST:PORT of the brokers by node ID.
    pub brokers: BTreeMap<i32, String>,
    /// The versions of each API, as (key, oldest, newest).
    pub versions: Vec<(i16, i16, i16)>,
    /// Settings of one broker that differ from the defaults.
    pub config: Vec<(String, String)>,
    /// Reasons why some of the information is missing.
    pub notes: Vec<String>,
}

/// Collects information about a cluster. What can't be obtained becomes a note, never an error.
pub async fn describe_cluster(connection: &mut BrokerConnection, topology: &Topology) -> ClusterInfo {
    let mut about = ClusterInfo {
        cluster_id: topology.cluster_id.clone().unwrap_or_default(),
        brokers: topology.brokers.clone(),
        versions: connection.versions().iter().collect(),
        ..ClusterInfo::default()
    };
    let node = topology.brokers.iter().find(|(_, broker)| broker.as_str() == connection.broker());
    let node = node.or(topology.brokers.iter().next()).map_or(0, |(id, _)| *id);
    match broker_config(connection, node).await {
        Ok(config) => about.config = config,
        Err(error) => about.notes.push(error.to_string()),
    }
    about
}

/// The settings of a broker that differ from the defaults.
async fn broker_config(
    connection: &mut BrokerConnection,
    node: i32,
) -> Result<Vec<(String, String)>, ClientError> {
    /// DescribeConfigs codes: the resource type of brokers, and the config source of default values.
    const BROKER: i8 = 4;
    const DEFAULT: i8 = 5;
    let what: SupportedApi = api::DESCRIBE_CONFIGS;
    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: Str::from(node.to_string()),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..DescribeConfigsRequest::default() };
    let answer: DescribeConfigsResponse = connection.call(what, &request).await?;
    let Some(result) = answer.results.first() else { return Ok(Vec::new()) };
    if result.error_code != 0 {
        let message = result.error_message.as_deref();
        return Err(connection.refused(what, &format!("broker {node}"), result.error_code, message));
    }
    let changed = result.configs.iter().filter(|config| config.config_source != DEFAULT);
    let value =
        |value: &Option<Str>| value.as_ref().map_or_else(|| "(hidden)".to_owned(), ToString::to_string);
    Ok(changed.map(|config| (config.name.to_string(), value(&config.value))).collect())
}
