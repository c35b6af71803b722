//! Creates and deletes topics, requests offsets and producer IDs, and collects information about a cluster.

use super::ClientError;
use super::cluster::{PartitionKey, Topology};
use super::connect_to_any;
use super::{BrokerConnection, ConnectOptions};
use ringlog_admin::partitions::{self, EARLIEST, Isolation, LATEST};
use ringlog_admin::settings::{self, DEFAULT_SOURCE, Resource};
use ringlog_admin::{CoordinatorType, Place, cluster, topics, transactions};
use ringlog_base::ErrorCode;
use ringlog_rt::RtWorld;
use ringlog_wire::Str;
use ringlog_wire::generated::create_topics_request::CreatableTopic;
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
    let operation = topics::create(topic.clone(), false, TOPIC_TIMEOUT_MS).catching();
    try_controllers(world, options, topology, async |connection| match connection.run(&operation).await? {
        Err(refusal) if refusal.code == ErrorCode::TopicAlreadyExists.code() => Ok(false),
        created => Ok(created.map(|_| true)?),
    })
    .await
}

/// Makes an attempt with the controller, and then with the other brokers until one succeeds.
async fn try_controllers<T>(
    world: &RtWorld,
    options: &ConnectOptions,
    topology: &Topology,
    attempt: impl AsyncFn(&mut BrokerConnection) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let first = topology.brokers.get(&topology.controller);
    let others =
        topology.brokers.iter().filter(|(id, _)| **id != topology.controller).map(|(_, broker)| broker);
    let why = "the cluster lists no brokers".to_owned();
    let mut last = ClientError::Unreachable { broker: "(none)".to_owned(), why };
    for broker in first.into_iter().chain(others) {
        match async { attempt(&mut BrokerConnection::open(&world.shared(), broker, options).await?).await }
            .await
        {
            Ok(result) => return Ok(result),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Builds the entry for one topic in a CreateTopics request.
#[must_use]
pub fn new_topic(
    name: &str,
    partitions: i32,
    replication: i16,
    configs: &[(String, String)],
) -> CreatableTopic {
    let configs: Vec<_> = configs.iter().map(|(name, value)| (name.as_str(), Some(value.as_str()))).collect();
    topics::new_topic(name, partitions, replication, &configs)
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
    let operation = topics::delete(&[name.to_owned()], TOPIC_TIMEOUT_MS);
    try_controllers(world, options, topology, async |connection| {
        match connection.run(&operation).await?.pop() {
            Some(Err(refusal)) if refusal.code != ErrorCode::UnknownTopicOrPartition.code() => {
                Err(refusal.into())
            }
            _ => Ok(()),
        }
    })
    .await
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
    let timestamp = if spec == OffsetSpec::Earliest { EARLIEST } else { LATEST };
    let place = |&(topic, partition): &PartitionKey| Some((names.get(topic as usize)?.clone(), partition));
    let keys: BTreeMap<Place, PartitionKey> =
        partitions.iter().filter_map(|key| Some((place(key)?, *key))).collect();
    let places: Vec<Place> = keys.keys().cloned().collect();
    let mut found = PartitionOffsets::new();
    // The connection leads to the leader, so its node ID isn't needed.
    let operation = partitions::offsets(-1, &places, timestamp, Isolation::ReadUncommitted);
    for (place, offset) in connection.run(&operation).await? {
        found.extend(keys.get(&place).copied().zip(offset.ok().map(|offset| offset.unwrap_or(0))));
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
    connection.run(&transactions::start_producer(transactional.map(|id| &**id), 60_000)).await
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
    let connection = connect_to_any(&world.shared(), options, brokers).await?;
    BrokerConnection::open(&world.shared(), &find_coordinator(connection, name, coordinator).await?, options)
        .await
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
    let (_, address) = connection.run(&cluster::find_coordinator(coordinator, name)).await?;
    connection.close();
    Ok(address)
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
    let all = connection.run(&settings::describe(&Resource::Broker(Some(node)), None, false)).await?;
    let changed = all.iter().filter(|config| config.config_source != DEFAULT_SOURCE);
    let value =
        |value: &Option<Str>| value.as_ref().map_or_else(|| "(hidden)".to_owned(), ToString::to_string);
    Ok(changed.map(|config| (config.name.to_string(), value(&config.value))).collect())
}
