//! Prepares a run and cleans up after it: creates and deletes topics, waits for leaders and requests offsets.

use crate::job::Load;
use ringlog_client::{
    BrokerConnection, ClientError, ClusterInfo, ConnectOptions, OffsetSpec, PartitionKey, PartitionOffsets,
    Topology, connect_to_any, create_topic, delete_topic, describe_cluster, list_offsets, new_topic,
    request_metadata,
};
use ringlog_io::Runtime as _;
use ringlog_rt::RtWorld;
use std::time::Duration;

/// How long to wait for the partitions' leaders.
const LEADERS_WAIT_MAX: Duration = Duration::from_secs(60);

/// Interval between two checks of the leaders.
const LEADERS_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The topics that a run writes to and reads from.
#[derive(Clone, Debug, Default)]
pub struct TargetTopics {
    /// Names of the topics, by index.
    pub topics: Vec<String>,
    /// The topics that were created for this run.
    pub created: Vec<String>,
    /// All partitions of the topics.
    pub partitions: Vec<PartitionKey>,
    /// The cluster's metadata.
    pub topology: Topology,
    /// The log start offset of each partition at the start of the run.
    pub start_offsets: Vec<i64>,
    /// The offset after the last record of each partition, at the start of the run or of the current phase.
    pub end_offsets: Vec<i64>,
    /// Information about the cluster.
    pub cluster: ClusterInfo,
}

/// The connection settings of a load.
#[must_use]
pub(super) fn connect_options(load: &Load) -> ConnectOptions {
    load.security.connect_options(&load.client_id, load.request_timeout)
}

/// Creates the topics of a run, waits for their leaders and requests their first and last offsets.
pub(super) async fn prepare(world: &RtWorld, load: &Load, run: u32) -> Result<TargetTopics, ClientError> {
    let options = connect_options(load);
    let mut connection = connect_to_any(&world.shared(), &options, &load.bootstrap).await?;
    let mut target = TargetTopics { topics: topic_names(load, run), ..TargetTopics::default() };
    let known = request_metadata(&mut connection, &[]).await?;
    if load.topic.is_empty() && !load.produces() && !load.churn {
        return Err(ClientError::Missing {
            what: "topic",
            why: "name the topic to read with --topic".to_owned(),
        });
    }
    if !load.churn || load.ask == "produce" {
        target.created = create_missing_topics(world, load, &mut connection, &known, &target.topics).await?;
        target.topology = await_leaders(world, &mut connection, &target.topics).await?;
    } else {
        (target.topology, target.topics) = (known, Vec::new());
    }
    for (nth, name) in target.topics.iter().enumerate() {
        let count = target.topology.topics.get(name).map_or(0, |info| info.leaders.len());
        let nth = u32::try_from(nth).unwrap_or(u32::MAX);
        target.partitions.extend((0..count).map(|partition| (nth, i32::try_from(partition).unwrap_or(0))));
    }
    target.cluster = describe_cluster(&mut connection, &target.topology).await;
    request_start_and_end_offsets(world, load, &mut target).await?;
    Ok(target)
}

fn topic_names(load: &Load, run: u32) -> Vec<String> {
    let base = if load.topic.is_empty() { format!("ringlog-load-{run:08x}") } else { load.topic.clone() };
    match load.topics {
        1 => vec![base],
        many => (0..many).map(|nth| format!("{base}-{nth}")).collect(),
    }
}

/// Creates the missing topics. Returns the names of the topics that exist only for this run.
async fn create_missing_topics(
    world: &RtWorld,
    load: &Load,
    connection: &mut BrokerConnection,
    known: &Topology,
    names: &[String],
) -> Result<Vec<String>, ClientError> {
    let mut made = Vec::new();
    let there = request_metadata(connection, names).await?;
    let options = connect_options(load);
    for name in names {
        if there.topics.get(name).is_some_and(|info| info.error == 0 && !info.leaders.is_empty()) {
            continue;
        }
        if !load.produces() && !load.churn {
            let why = format!(
                "the topic to read, {name:?}, doesn't exist on this cluster; check --topic and --bootstrap"
            );
            return Err(ClientError::Missing { what: "topic", why });
        }
        let wanted = new_topic(name, load.partitions, load.replication, &load.topic_config);
        if create_topic(world, &options, known, &wanted).await? && load.topic.is_empty() {
            made.push(name.clone());
        }
    }
    Ok(made)
}

async fn await_leaders(
    world: &RtWorld,
    connection: &mut BrokerConnection,
    names: &[String],
) -> Result<Topology, ClientError> {
    let until = world.mono() + LEADERS_WAIT_MAX;
    loop {
        let found = request_metadata(connection, names).await?;
        let waits = names
            .iter()
            .find(|name| !found.topics.get(*name).is_some_and(ringlog_client::TopicInfo::is_ready));
        let Some(name) = waits else { return Ok(found) };
        if world.mono() > until {
            let why = format!("topic {name:?} has partitions without a leader; are all brokers up?");
            return Err(ClientError::Missing { what: "leader", why });
        }
        world.sleep(LEADERS_CHECK_INTERVAL).await;
    }
}

/// Requests the first and last offsets of all partitions.
async fn request_start_and_end_offsets(
    world: &RtWorld,
    load: &Load,
    target: &mut TargetTopics,
) -> Result<(), ClientError> {
    target.start_offsets = request_offsets(world, load, target, OffsetSpec::Earliest).await?;
    target.end_offsets = request_offsets(world, load, target, OffsetSpec::Latest).await?;
    Ok(())
}

/// Requests the first or last offset of every partition from its leader. Leaders may have changed or failed since the
/// run began, so the metadata is refreshed until all partitions are answered.
pub(super) async fn request_offsets(
    world: &RtWorld,
    load: &Load,
    target: &TargetTopics,
    spec: OffsetSpec,
) -> Result<Vec<i64>, ClientError> {
    let (options, until) = (connect_options(load), world.mono() + LEADERS_WAIT_MAX);
    let mut known = target.topology.clone();
    let mut found = PartitionOffsets::new();
    loop {
        let asked = request_from_leaders(world, &options, target, &known, spec, &mut found).await;
        if target.partitions.iter().all(|key| found.contains_key(key)) {
            return Ok(target.partitions.iter().map(|key| found[key]).collect());
        }
        if world.mono() > until {
            asked?;
            let why = "some partitions' leaders didn't return their offsets; are all brokers up?";
            return Err(ClientError::Missing { what: "leader", why: why.to_owned() });
        }
        world.sleep(LEADERS_CHECK_INTERVAL).await;
        if let Ok(mut connection) = connect_to_any(&world.shared(), &options, &load.bootstrap).await
            && let Ok(now) = request_metadata(&mut connection, &target.topics).await
        {
            known = now;
        }
    }
}

/// Requests the missing offsets from each leader.
async fn request_from_leaders(
    world: &RtWorld,
    options: &ConnectOptions,
    target: &TargetTopics,
    known: &Topology,
    spec: OffsetSpec,
    found: &mut PartitionOffsets,
) -> Result<(), ClientError> {
    let leader = |key: &PartitionKey| {
        let info = known.topics.get(&target.topics[key.0 as usize]);
        let place = usize::try_from(key.1).unwrap_or(usize::MAX);
        info.and_then(|info| info.leaders.get(place)).copied().unwrap_or(-1)
    };
    for (broker, address) in &known.brokers {
        let wanted = |key: &&PartitionKey| leader(key) == *broker && !found.contains_key(*key);
        let own: Vec<PartitionKey> = target.partitions.iter().filter(wanted).copied().collect();
        if !own.is_empty() {
            let mut connection = BrokerConnection::open(&world.shared(), address, options).await?;
            found.extend(list_offsets(&mut connection, &target.topics, &own, spec).await?);
        }
    }
    Ok(())
}

/// Deletes the topics that were created for the run.
pub(super) async fn delete_topics(
    world: &RtWorld,
    load: &Load,
    target: &TargetTopics,
) -> Result<(), ClientError> {
    for name in &target.created {
        delete_topic(world, &connect_options(load), &target.topology, name).await?;
    }
    Ok(())
}
