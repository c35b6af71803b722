//! Collects facts with the Kafka protocol. A failed request is recorded, and the remaining requests are still sent.

use super::groups;
use super::rights::{Rights, allows};
use crate::advice::explain;
use crate::session::Session;
use crate::txn::{all_open_transactions, hanging_transactions};
use ringlog_admin::cluster;
use ringlog_admin::quorum::{self, Quorum};
use ringlog_admin::settings::{self, Resource, value_of};
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_client::{BrokerConnection, ClientError};
use ringlog_diagnosis::{Facts, names};
use ringlog_io::{NetError, Runtime as _};
use ringlog_metrics::condition::{Condition, PartitionNames, RACK_SETTING};
use ringlog_metrics::dirs::DirState;
use ringlog_metrics::layout::{Broker, Cleanup, Partition, Topic};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponseTopic};
use std::time::Duration;

/// Maximum number of topics in one DescribeConfigs request.
const TOPICS_AT_ONCE: usize = 500;

/// A transaction may be hanging if it has been idle for this long, which is Kafka's default maximum transaction
/// timeout.
const IDLE_TRANSACTION: Duration = Duration::from_mins(15);

/// A voter that hasn't had all of the leader's entries for this long counts as down.
const VOTER_BEHIND_MS: i64 = 10_000;

/// Maximum number of brokers that are asked about the quorum. Without a leader, each lets the request time out.
const QUORUM_WITNESSES_MAX: usize = 2;

const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Records a failed request. An older broker that doesn't support the API isn't a problem.
pub(super) fn note(facts: &mut Facts, error: &ClientError) {
    let text = explain(error);
    if !matches!(error, ClientError::Unsupported { .. }) && !facts.unknown.contains(&text) {
        facts.unknown.push(text);
    }
}

/// Records a condition of a node. Conditions of the whole cluster go to `facts.layout.node`.
pub(super) fn report(facts: &mut Facts, id: i32, condition: Condition) {
    facts.nodes.entry(id).or_default().push(condition);
}

/// The brokers that answer.
pub(super) fn up(facts: &Facts) -> Vec<i32> {
    let active = facts.layout.brokers.iter().filter(|broker| broker.is_active).map(|broker| broker.id);
    active.filter(|id| !facts.unreachable.contains_key(id)).collect()
}

/// Takes the brokers and topics from the metadata, and connects to each broker, as clients do.
pub(crate) async fn layout(session: &mut Session, answer: &MetadataResponse, facts: &mut Facts) {
    facts.layout.cluster = answer.cluster_id.as_deref().unwrap_or_default().to_owned();
    facts.layout.topics = answer.topics.iter().map(topic).collect();
    for broker in &answer.brokers {
        let (id, addresses) = (broker.node_id, vec![format!("{}:{}", broker.host, broker.port)]);
        facts.layout.brokers.push(Broker { id, addresses, is_active: true });
        let rack = broker.rack.as_deref().unwrap_or_default().to_owned();
        facts.nodes.insert(id, vec![Condition::Setting { name: RACK_SETTING.to_owned(), value: rack }]);
        let why = match session.broker(id).await {
            Ok(broker) => match stranger(broker, id, answer).await {
                Some(who) => format!("{who} answers there"),
                None => continue,
            },
            Err(ClientError::Unreachable { why, .. }) => why,
            Err(ClientError::Lost { why, .. }) => {
                format!("it accepts connections, but doesn't respond ({why})")
            }
            Err(other) => explain(&other),
        };
        facts.unreachable.insert(id, why);
    }
    // The metadata leaves fenced brokers out.
    let with_replicas: SortedSet<i32> = facts.partitions().flat_map(|(_, it)| it.replicas.clone()).collect();
    let fenced = with_replicas.into_iter().filter(|id| !facts.nodes.contains_key(id));
    facts.layout.brokers.extend(fenced.map(|id| Broker { id, ..Broker::default() }));
}

/// Says who has accepted a connection that was meant for broker `id`, if that is somebody else.
async fn stranger(broker: &mut BrokerConnection, id: i32, metadata: &MetadataResponse) -> Option<String> {
    let described = broker.run(&cluster::describe(false)).await.ok().filter(|it| it.error_code == 0)?;
    if metadata.cluster_id.as_ref().is_some_and(|id| !id.is_empty() && *id != described.cluster_id) {
        return Some(format!("a broker of the other cluster {}", described.cluster_id));
    }
    if !allows(described.cluster_authorized_operations, AclOperation::DescribeConfigs) {
        return None;
    }
    // No response names its sender, but a broker describes only its own settings.
    let mut describe = async |id| {
        let operation = settings::describe(&Resource::Broker(Some(id)), Some(&["node.id"]), false);
        broker.run(&operation.catching()).await.ok()
    };
    describe(id).await?.err().filter(|refusal| refusal.code == ErrorCode::InvalidRequest.code())?;
    for other in metadata.brokers.iter().map(|it| it.node_id).filter(|other| *other != id) {
        if describe(other).await?.is_ok() {
            return Some(format!("broker {other}"));
        }
    }
    Some("another broker".to_owned())
}

/// The topics on which the user may perform an operation. Records that `what` of the other topics wasn't examined.
fn permitted<'a>(
    metadata: &'a MetadataResponse,
    (rights, operation): (&Rights, AclOperation),
    what: &str,
    facts: &mut Facts,
) -> Vec<&'a MetadataResponseTopic> {
    let name = |topic: &MetadataResponseTopic| topic.name.as_deref().unwrap_or_default().to_owned();
    let (allowed, others): (Vec<_>, Vec<_>) =
        metadata.topics.iter().partition(|it| rights.on_topic(operation, &name(it)));
    if !others.is_empty() {
        let topics = names(others.into_iter().map(name));
        facts.unknown.push(format!("{what} of {topics} (the user lacks the ACL for {})", operation.name()));
    }
    allowed
}

/// Collects everything else that the protocol tells. Groups are watched until `until` at most.
pub(super) async fn all(
    session: &mut Session,
    metadata: &MetadataResponse,
    facts: &mut Facts,
    until: Duration,
) {
    let Some(first) = up(facts).first().copied() else { return };
    facts.layout.node = first;
    let rights = Rights::ask(session, first).await;
    let described = permitted(metadata, (&rights, AclOperation::DescribeConfigs), "the settings", facts);
    if let Err(error) = settings(session, first, &described, facts).await {
        note(facts, &error);
    }
    if rights.on_cluster(AclOperation::Describe) {
        for id in up(facts) {
            if let Err(error) = disks(session, id, facts).await {
                note(facts, &error);
            }
        }
        quorum(session, facts).await;
    } else {
        facts.unknown.push(
            "the disks and the metadata quorum (the user lacks the ACL for DESCRIBE on the cluster)"
                .to_owned(),
        );
    }
    // A broker that doesn't answer may coordinate a transaction, and would cost time.
    if facts.unreachable.is_empty()
        && let Err(error) = transactions(session, metadata, &rights, facts).await
    {
        note(facts, &error);
    }
    groups::gather(session, &rights, facts, until).await;
}

fn topic(topic: &MetadataResponseTopic) -> Topic {
    let partitions = topic.partitions.iter().map(|partition| Partition {
        index: partition.partition_index,
        leader: Some(partition.leader_id).filter(|leader| *leader >= 0),
        replicas: partition.replica_nodes.clone(),
        in_sync: partition.isr_nodes.clone(),
        ..Partition::default()
    });
    Topic {
        name: topic.name.as_deref().unwrap_or_default().to_owned(),
        partitions: partitions.collect(),
        ..Topic::default()
    }
}

/// Requests min.insync.replicas and the kind of cleanup of these topics.
pub(crate) async fn settings(
    session: &mut Session,
    id: i32,
    wanted: &[&MetadataResponseTopic],
    facts: &mut Facts,
) -> Result<(), ClientError> {
    let wanted: SortedSet<&str> = wanted.iter().filter_map(|topic| topic.name.as_deref()).collect();
    let mut all: Vec<&mut Topic> =
        facts.layout.topics.iter_mut().filter(|it| wanted.contains(it.name.as_str())).collect();
    let keys = [&Cleanup::KEYS[..], &[MIN_IN_SYNC, "retention.ms", "retention.bytes"]].concat();
    for topics in all.chunks_mut(TOPICS_AT_ONCE) {
        let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        let operation = settings::describe_topics(&Resource::Broker(Some(id)), &names, &keys, false);
        let outcomes = session.run(operation).await?;
        let values: SortedMap<_, _> = outcomes.iter().flatten().map(|(name, it)| (name, it)).collect();
        for topic in topics {
            let value = |key| value_of(values.get(&topic.name)?, key);
            topic.min_in_sync = value(MIN_IN_SYNC).and_then(|value| value.parse().ok()).unwrap_or(0);
            topic.cleanup = Cleanup::of(Cleanup::KEYS.map(value));
            topic.retention_ms = value("retention.ms").and_then(|value| value.parse().ok());
            topic.retention_bytes = value("retention.bytes").and_then(|value| value.parse().ok());
        }
        // A topic may have been deleted since the metadata was read.
        let mut refusals = outcomes.into_iter().filter_map(Result::err);
        if let Some(refusal) = refusals.find(|it| it.code != ErrorCode::UnknownTopicOrPartition.code()) {
            return Err(refusal.into());
        }
    }
    Ok(())
}

/// The brokers that tell their data directories, each with the path of its admin socket.
pub(super) async fn admin_sockets(session: &mut Session, facts: &Facts) -> Vec<(i32, String)> {
    let (ids, mut sockets) = (up(facts), Vec::new());
    let Some(&first) = ids.first() else { return sockets };
    if !Rights::ask(session, first).await.on_cluster(AclOperation::Describe) {
        return sockets;
    }
    for id in ids {
        let Ok(disks) = session.run(cluster::disks(id, Some(&[]))).await else { break };
        sockets.extend(disks.0.first().map(|dir| (id, format!("{}/admin.sock", dir.log_dir))));
    }
    // `get_page` would take a path with a scheme for a URL, and send the password there.
    sockets.retain(|(_, path)| !path.contains("://"));
    sockets
}

/// Requests a broker's disk space, and the sizes of its partitions.
async fn disks(session: &mut Session, id: i32, facts: &mut Facts) -> Result<(), ClientError> {
    let disks = session.run(cluster::disks(id, None)).await?;
    let sizes: SortedMap<_, _> =
        disks.replicas().map(|(topic, partition, bytes)| ((topic, partition), bytes)).collect();
    for dir in &disks.0 {
        if dir.error_code == ErrorCode::KafkaStorageError.code() {
            let (state, why, is_cordoned) =
                (DirState::Offline, "the broker's log has the reason".to_owned(), dir.is_cordoned);
            let offline = Condition::LogDir {
                dir: dir.log_dir.to_string(),
                state,
                why,
                is_cordoned,
                usage: Default::default(),
            };
            report(facts, id, if disks.0.len() == 1 { Condition::DiskFailed } else { offline });
        } else if let (Ok(total_bytes), Ok(free_bytes)) =
            (dir.total_bytes.try_into(), dir.usable_bytes.try_into())
        {
            report(facts, id, Condition::Disk { dir: dir.log_dir.to_string(), total_bytes, free_bytes });
        }
    }
    for Topic { name, partitions, .. } in &mut facts.layout.topics {
        for partition in partitions {
            let size = sizes.get(&(name.as_str(), partition.index)).copied().unwrap_or(0);
            partition.bytes = partition.bytes.max(size.max(0).unsigned_abs());
        }
    }
    Ok(())
}

/// Asks brokers about the quorum until one knows a leader, because a single broker may be cut off.
async fn quorum(session: &mut Session, facts: &mut Facts) {
    let mut has_no_leader = false;
    for id in up(facts).into_iter().take(QUORUM_WITNESSES_MAX) {
        match session.run(quorum::describe().at(id).catching()).await {
            Ok(Err(refusal)) if refusal.code == ErrorCode::ClusterAuthorizationFailed.code() => {
                return facts
                    .unknown
                    .push("the metadata quorum: the user needs the ACL to describe the cluster".to_owned());
            }
            Ok(Ok((quorum, _))) if quorum.leader_id >= 0 => return voters(&quorum, facts),
            Ok(_) => has_no_leader = true,
            // The broker forwards the request to the active controller, and waits while no controller is active.
            Err(ClientError::Lost { why: NetError::TimedOut, .. }) => has_no_leader = true,
            Err(error) => note(facts, &error),
        }
    }
    if has_no_leader {
        facts.nodes.values_mut().for_each(|list| list.push(Condition::NoController { silent: Vec::new() }));
    }
}

/// Records the voters. A voter that keeps up with the leader counts as a node that has answered.
fn voters(quorum: &Quorum, facts: &mut Facts) {
    let leader = quorum.current_voters.iter().find(|voter| voter.replica_id == quorum.leader_id);
    // The times come from the leader's clock, which may differ from this machine's.
    let now = leader.map_or(0, |leader| leader.last_caught_up_timestamp);
    for voter in &quorum.current_voters {
        let id = voter.replica_id;
        facts.layout.voters.push(id);
        let is_broker = facts.layout.brokers.iter().any(|broker| broker.id == id);
        if !is_broker && now - voter.last_caught_up_timestamp <= VOTER_BEHIND_MS {
            facts.nodes.entry(id).or_default();
        }
    }
}

async fn transactions(
    session: &mut Session,
    metadata: &MetadataResponse,
    rights: &Rights,
    facts: &mut Facts,
) -> Result<(), ClientError> {
    let (node, open) = (facts.layout.node, all_open_transactions(session).await?);
    for (id, txn) in open {
        let mut partitions = PartitionNames::default();
        for topic in &txn.topics {
            topic.partitions.iter().for_each(|index| partitions.add(&topic.topic, *index));
        }
        let open_ms = (session.world.wall_ms() - txn.transaction_start_time_ms).max(0).unsigned_abs();
        let timeout_ms = txn.transaction_timeout_ms.unsigned_abs().into();
        report(facts, node, Condition::OpenTransaction { id, open_ms, timeout_ms, partitions });
    }
    let readable = permitted(metadata, (rights, AclOperation::Read), "the producers", facts);
    let readable: Vec<_> = readable.into_iter().cloned().collect();
    let (hanging, problems) = hanging_transactions(session, &readable, IDLE_TRANSACTION).await?;
    facts.unknown.extend(problems);
    for ((topic, partition), producer) in hanging {
        let offset = producer.current_txn_start_offset;
        report(facts, node, Condition::StableOffsetStuck { topic, partition, offset });
    }
    Ok(())
}
