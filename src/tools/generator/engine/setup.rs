//! Prepares a run and cleans up after it: creates and deletes topics, waits for leaders and requests offsets.

use crate::job::{Load, StartAt};
use crate::verify::Cleanup;
use ringlog_admin::groups;
use ringlog_admin::partitions::{EARLIEST, Isolation, LATEST};
use ringlog_admin::topics::new_topic;
use ringlog_admin::topology::{TopicView, Topology};
use ringlog_base::SortedMap;
use ringlog_client::{
    BrokerConnection, ClientError, ClusterClient, ClusterInfo, ConnectOptions, PartitionKey, connect_to_any,
    create_topic, delete_topic, describe_cluster, request_metadata,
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
    /// What the broker may remove, by the settings of the first topic.
    pub cleanup: Cleanup,
}

impl TargetTopics {
    /// The offsets at which consumers begin.
    pub(super) fn first_offsets(&self, from: StartAt) -> &[i64] {
        if from == StartAt::End { &self.end_offsets } else { &self.start_offsets }
    }
}

/// The connection settings of a load.
#[must_use]
pub(super) fn connect_options(load: &Load) -> ConnectOptions {
    load.security.connect_options(&load.client_id, load.request_timeout)
}

fn client(world: &RtWorld, load: &Load, known: &Topology) -> ClusterClient {
    ClusterClient::new(world, &connect_options(load), &load.bootstrap).knowing(&known.brokers)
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
        let count = target.topology.topics.get(name.as_str()).map_or(0, |info| info.partitions.len());
        let nth = u32::try_from(nth).unwrap_or(u32::MAX);
        target.partitions.extend((0..count).map(|partition| (nth, i32::try_from(partition).unwrap_or(0))));
    }
    target.cluster = describe_cluster(&mut connection, &target.topology, target.topics.first()).await;
    target.cleanup =
        Cleanup::of(&|name| target.cluster.settings.get(&format!("topic {name}")).map(String::as_str));
    target.start_offsets = request_offsets(world, load, &target, EARLIEST).await?;
    target.end_offsets = request_offsets(world, load, &target, LATEST).await?;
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
    let mut client = client(world, load, known);
    for name in names {
        if there.topics.get(name.as_str()).is_some_and(|info| info.error == 0 && !info.partitions.is_empty())
        {
            continue;
        }
        if !load.produces() && !load.churn {
            let why = format!(
                "the topic to read, {name:?}, doesn't exist on this cluster; check --topic and --bootstrap"
            );
            return Err(ClientError::Missing { what: "topic", why });
        }
        let configs = Vec::from_iter(load.topic_config.iter().map(|(name, value)| (&**name, Some(&**value))));
        let wanted = new_topic(name, load.partitions, load.replication, &configs);
        if create_topic(&mut client, &wanted).await? && load.topic.is_empty() {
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
        let waits =
            names.iter().find(|name| !found.topics.get(name.as_str()).is_some_and(TopicView::is_ready));
        let Some(name) = waits else { return Ok(found) };
        if world.mono() > until {
            let why = format!("topic {name:?} has partitions without a leader; are all brokers up?");
            return Err(ClientError::Missing { what: "leader", why });
        }
        world.sleep(LEADERS_CHECK_INTERVAL).await;
    }
}

/// Requests the first or last offset of every partition from its leader. Leaders may have changed or failed since the
/// run began, so the metadata is refreshed until all partitions are answered.
pub(super) async fn request_offsets(
    world: &RtWorld,
    load: &Load,
    target: &TargetTopics,
    timestamp: i64,
) -> Result<Vec<i64>, ClientError> {
    let (mut client, until) = (client(world, load, &target.topology), world.mono() + LEADERS_WAIT_MAX);
    let place = |&(topic, partition): &PartitionKey| (target.topics[topic as usize].clone(), partition);
    let (places, mut found) = (Vec::from_iter(target.partitions.iter().map(place)), SortedMap::new());
    loop {
        let asked =
            client.list_offsets_once(&places, timestamp, Isolation::ReadUncommitted, &mut found).await;
        if let Some(all) = places.iter().map(|place| Some(found.get(place)?.unwrap_or(0))).collect() {
            return Ok(all);
        }
        if world.mono() > until {
            let why = "some partitions' leaders didn't return their offsets; are all brokers up?".to_owned();
            let failure = asked.err().filter(|error| !matches!(error, ClientError::Refused { .. }));
            return Err(failure.unwrap_or(ClientError::Missing { what: "leader", why }));
        }
        client.disconnect();
        world.sleep(LEADERS_CHECK_INTERVAL).await;
    }
}

/// Deletes the topics that were created for the run.
pub(super) async fn delete_topics(
    world: &RtWorld,
    load: &Load,
    target: &TargetTopics,
    group_names: &[String],
) -> Result<(), ClientError> {
    let mut client = client(world, load, &target.topology);
    for name in &target.created {
        delete_topic(&mut client, name).await?;
    }
    for name in group_names.iter().filter(|_| !target.created.is_empty()) {
        // The group may have vanished with its topic's offsets.
        let _ = client.run(groups::delete(name).catching()).await?;
    }
    Ok(())
}
