//! Creates and deletes topics, requests offsets and producer IDs, and collects information about a cluster.

use super::{BrokerConnection, ClientError, ClusterClient, PartitionKey};
use ringlog_admin::partitions::{self, EARLIEST, Isolation};
use ringlog_admin::settings::{self, DEFAULT_SOURCE, Resource};
use ringlog_admin::topology::Topology;
use ringlog_admin::{Operation, Outcome, Place, topics, transactions};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_wire::Str;
use ringlog_wire::generated::create_topics_request::CreatableTopic;

/// Time limit for creating or deleting a topic, in ms.
const TOPIC_TIMEOUT_MS: i32 = 60_000;

/// Requests the metadata of the brokers and of `topics`.
///
/// # Errors
/// The broker sent no valid response.
pub async fn request_metadata(
    connection: &mut BrokerConnection,
    topics: &[String],
) -> Result<Topology, ClientError> {
    Ok(connection.run(&topics::metadata(Some(topics))).await?.into())
}

/// Creates a topic. Returns true if the topic didn't exist before.
///
/// # Errors
/// No broker could create it.
pub async fn create_topic(client: &mut ClusterClient, topic: &CreatableTopic) -> Result<bool, ClientError> {
    let create = || topics::create(topic.clone(), false, TOPIC_TIMEOUT_MS).map(|_| Ok(()));
    change(client, &create, ErrorCode::TopicAlreadyExists).await
}

/// Deletes a topic, if it exists.
///
/// # Errors
/// No broker could delete it.
pub async fn delete_topic(client: &mut ClusterClient, name: &str) -> Result<(), ClientError> {
    let all = |outcomes: Vec<Outcome<String>>| outcomes.into_iter().try_for_each(|it| it.map(drop));
    let delete = || topics::delete(&[name.to_owned()], TOPIC_TIMEOUT_MS).map(all);
    change(client, &delete, ErrorCode::UnknownTopicOrPartition).await.map(drop)
}

/// Makes a change that is safe to repeat, so the other brokers get an attempt after any failure. Returns false if a broker
/// answers with `needless`.
async fn change(
    client: &mut ClusterClient,
    operation: &dyn Fn() -> Operation<Outcome<()>>,
    needless: ErrorCode,
) -> Result<bool, ClientError> {
    let first = client.any_broker_id().await?;
    let mut others = client.broker_ids().await?.into_iter().filter(|id| *id != first);
    let mut next = operation();
    loop {
        match client.run(next).await.and_then(|outcome| Ok(outcome?)) {
            Ok(()) => return Ok(true),
            Err(ClientError::Refused { code, .. }) if code == needless.code() => return Ok(false),
            Err(error) => next = operation().at(others.next().ok_or(error)?),
        }
    }
}

/// Requests the log start offsets of partitions from their leader. Partitions with an error are omitted. `names` maps
/// topic indexes to topic names.
///
/// # Errors
/// The broker sent no valid response.
pub async fn start_offsets(
    connection: &mut BrokerConnection,
    names: &[String],
    partitions: &[PartitionKey],
) -> Result<SortedMap<PartitionKey, i64>, ClientError> {
    let place = |&(topic, partition): &PartitionKey| Some((names.get(topic as usize)?.clone(), partition));
    let keys: SortedMap<Place, PartitionKey> =
        partitions.iter().filter_map(|key| Some((place(key)?, *key))).collect();
    let places: Vec<Place> = keys.keys().cloned().collect();
    let mut found = SortedMap::new();
    // The connection leads to the leader, so its node ID isn't needed.
    let operation = partitions::offsets(-1, &places, EARLIEST, Isolation::ReadUncommitted);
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

/// Information about a cluster, for reports.
#[derive(Clone, Debug, Default)]
pub struct ClusterInfo {
    pub cluster_id: String,
    /// HOST:PORT of the brokers by node ID.
    pub brokers: SortedMap<i32, String>,
    /// The versions of each API, as (key, oldest, newest).
    pub versions: Vec<(i16, i16, i16)>,
    /// Settings of one broker that differ from the defaults.
    pub config: Vec<(String, String)>,
    /// All settings of that broker, and those of one topic with the prefix `topic `.
    pub settings: SortedMap<String, String>,
    /// Reasons why some of the information is missing.
    pub notes: Vec<String>,
}

/// Collects information about a cluster. What can't be obtained becomes a note, never an error.
pub async fn describe_cluster(
    connection: &mut BrokerConnection,
    topology: &Topology,
    topic: Option<&String>,
) -> ClusterInfo {
    let mut about = ClusterInfo {
        cluster_id: topology.cluster_id.clone().unwrap_or_default(),
        brokers: topology.brokers.clone(),
        versions: connection.versions().iter().collect(),
        ..ClusterInfo::default()
    };
    let node = topology.brokers.iter().find(|(_, broker)| broker.as_str() == connection.broker());
    let node = node.or(topology.brokers.iter().next()).map_or(0, |(id, _)| *id);
    let resources = [("", Resource::Broker(Some(node)))].into_iter();
    for (prefix, resource) in resources.chain(topic.map(|name| ("topic ", Resource::Topic(name.clone())))) {
        let described = connection.run(&settings::describe(&resource, None, false)).await;
        for setting in described.inspect_err(|error| about.notes.push(error.to_string())).unwrap_or_default()
        {
            let name = format!("{prefix}{}", setting.name);
            let value = match &setting.value {
                Some(value) => value.to_string(),
                None => if setting.is_sensitive { "(hidden)" } else { "" }.to_owned(),
            };
            if prefix.is_empty() && setting.config_source != DEFAULT_SOURCE {
                about.config.push((name.clone(), value.clone()));
            }
            about.settings.insert(name, value);
        }
    }
    about.notes.dedup();
    if let Some(view) = topic.and_then(|name| topology.topics.get(name.as_str())) {
        about.settings.insert("topic replicas".to_owned(), view.replication_factor.to_string());
    }
    about
}
