//! Collects the facts from the cluster. A failed request is recorded, and the remaining requests are still sent.

use super::facts::{Broker, Disk, Facts, Hanging, Partition, Quorum, Topic, Voter};
use super::groups;
use crate::activity::likely_addresses;
use crate::activity::request_activity;
use crate::advice::explain;
use crate::cluster::{quorum_code, quorum_request};
use crate::session::Session;
use crate::txn::hanging_transactions;
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, api};
use ringlog_io::{NetError, World as _};
use ringlog_wire::generated::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ringlog_wire::generated::describe_configs_response::DescribeConfigsResponse;
use ringlog_wire::generated::describe_log_dirs_response::DescribeLogDirsResult;
use ringlog_wire::generated::describe_quorum_response::DescribeQuorumResponse;
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ringlog_wire::generated::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time limit for each request. A broker that needs longer is in trouble.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of topics in one DescribeConfigs request.
const TOPICS_AT_ONCE: usize = 500;

/// A transaction may be hanging if it has been idle for this long, which is Kafka's default maximum transaction
/// timeout.
const IDLE_TRANSACTION: Duration = Duration::from_mins(15);

/// Maximum number of admin addresses to try if the user hasn't named an address.
const ADDRESSES_MAX: usize = 4;

/// The resource type of topics in DescribeConfigs.
const TOPIC_RESOURCE: i8 = 2;

const MIN_IN_SYNC: &str = "min.insync.replicas";

impl Facts {
    /// Records a failed request. An older broker that doesn't support the API isn't a problem.
    pub(super) fn note(&mut self, error: &ClientError) {
        if !matches!(error, ClientError::Unsupported { .. }) {
            self.unknown.push(explain(error));
        }
    }

    /// The brokers that answer.
    pub(super) fn up(&self) -> Vec<i32> {
        self.brokers.iter().filter(|broker| broker.problem.is_none()).map(|broker| broker.id).collect()
    }
}

pub(super) async fn gather(session: &mut Session, admin: Option<&str>) -> Result<Facts, ClientError> {
    session.limit_calls(CALL_TIMEOUT);
    let answer = session.metadata(None).await?;
    let mut facts = Facts { topics: answer.topics.iter().map(topic).collect(), ..Facts::default() };
    facts.brokers = brokers(session, &answer).await;
    facts.bootstrap = session.bootstrap().to_vec();
    activity(session, &mut facts, admin, answer.cluster_id.as_deref());
    if let Err(error) = settings(session, &mut facts).await {
        facts.note(&error);
    }
    disks(session, &mut facts).await;
    // A single broker may be cut off from the cluster, so its view isn't enough.
    let up = facts.up();
    let knows_no_leader = |id: &i32| {
        facts.activity.shards.iter().any(|shard| shard.broker == *id && !shard.silent_voters.is_empty())
    };
    if !up.is_empty() && up.iter().all(knows_no_leader) {
        // Skip DescribeQuorum: without a quorum leader, each broker would let the request time out.
        facts.quorum = Some(Quorum::default());
    } else {
        quorum(session, &mut facts, answer.controller_id).await;
        if facts.quorum.as_ref().is_some_and(|quorum| quorum.leader.is_none()) {
            // A broker needs some seconds to notice which voters are missing.
            activity(session, &mut facts, admin, answer.cluster_id.as_deref());
        }
    }
    groups::gather(session, &mut facts).await;
    // Look for hanging transactions only if all brokers answer, because a missing broker may coordinate one of them.
    if facts.up().len() == facts.brokers.len() {
        match hanging_transactions(session, &answer.topics, IDLE_TRANSACTION).await {
            Ok((open, problems)) => {
                facts.unknown.extend(problems);
                facts.hanging.extend(open.into_iter().map(|((topic, partition), producer)| Hanging {
                    topic,
                    partition,
                    start: producer.current_txn_start_offset,
                }));
            }
            Err(error) => facts.note(&error),
        }
    }
    Ok(facts)
}

/// Requests the `/activity` page, which only Ringlog brokers have. One broker answers for the whole cluster.
fn activity(session: &Session, facts: &mut Facts, admin: Option<&str>, cluster: Option<&str>) {
    let guessed = || {
        let up = facts.brokers.iter().filter(|broker| broker.problem.is_none());
        let known: Vec<String> =
            facts.bootstrap.iter().cloned().chain(up.map(|it| it.address.clone())).collect();
        let mut addresses = likely_addresses(&known);
        addresses.truncate(ADDRESSES_MAX);
        addresses
    };
    let addresses = admin.map_or_else(guessed, |admin| vec![admin.to_owned()]);
    let login = session.page_login.clone();
    let login = if admin.is_some() { login } else { login.for_guessed_address() };
    let before = session.world.wall_ms();
    match request_activity(&addresses, &login, cluster) {
        Ok(activity) => facts.activity = activity,
        Err(problem) => facts.no_activity = Some(problem),
    }
    facts.own_clock_ms = (before, session.world.wall_ms());
}

fn topic(topic: &MetadataResponseTopic) -> Topic {
    let partitions = topic.partitions.iter().map(|partition| Partition {
        index: partition.partition_index,
        leader: Some(partition.leader_id).filter(|leader| *leader >= 0),
        replicas: partition.replica_nodes.clone(),
        in_sync: partition.isr_nodes.clone(),
        bytes: 0,
    });
    Topic {
        name: topic.name.as_deref().unwrap_or_default().to_owned(),
        internal: topic.is_internal,
        min_in_sync: None,
        partitions: partitions.collect(),
    }
}

/// Connects to each broker, as clients do.
async fn brokers(session: &mut Session, answer: &MetadataResponse) -> Vec<Broker> {
    let mut brokers = Vec::new();
    for broker in &answer.brokers {
        let problem = session.broker(broker.node_id).await.err().map(|error| match error {
            ClientError::Unreachable { why, .. } => why,
            ClientError::Lost { why, .. } => format!("it accepts connections, but doesn't respond ({why})"),
            other => explain(&other),
        });
        let address = format!("{}:{}", broker.host, broker.port);
        brokers.push(Broker { id: broker.node_id, address, problem });
    }
    brokers
}

/// Requests min.insync.replicas of all topics.
async fn settings(session: &mut Session, facts: &mut Facts) -> Result<(), ClientError> {
    let Some(id) = facts.up().first().copied() else { return Ok(()) };
    for topics in facts.topics.chunks_mut(TOPICS_AT_ONCE) {
        let resource = |topic: &Topic| DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: topic.name.as_str().into(),
            configuration_keys: Some(vec![MIN_IN_SYNC.into()]),
        };
        let resources = topics.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, ..DescribeConfigsRequest::default() };
        let broker = session.broker(id).await?;
        let answer: DescribeConfigsResponse = broker.call(api::DESCRIBE_CONFIGS, &request).await?;
        let mut values = BTreeMap::new();
        for result in &answer.results {
            let value = result.configs.iter().find(|config| &*config.name == MIN_IN_SYNC);
            values.insert(&*result.resource_name, value.and_then(|it| it.value.as_ref()?.parse().ok()));
        }
        for topic in topics {
            topic.min_in_sync = values.get(topic.name.as_str()).copied().flatten();
        }
        if let Some(result) = answer.results.iter().find(|result| result.error_code != 0) {
            let subject = format!("topic {}", result.resource_name);
            return Err(broker.refused(api::DESCRIBE_CONFIGS, &subject, result.error_code, None));
        }
    }
    Ok(())
}

/// Requests the disk space of each broker, and the sizes of its partitions.
async fn disks(session: &mut Session, facts: &mut Facts) {
    let mut sizes: BTreeMap<(String, i32), i64> = BTreeMap::new();
    for id in facts.up() {
        let answer = match session.broker(id).await {
            Ok(broker) => {
                let request = DescribeLogDirsRequest { topics: None };
                let answer = broker.call::<DescribeLogDirsResponse>(api::DESCRIBE_LOG_DIRS, &request).await;
                answer.and_then(|answer| match answer.error_code {
                    0 => Ok(answer),
                    code => Err(broker.refused(api::DESCRIBE_LOG_DIRS, "its disks", code, None)),
                })
            }
            Err(error) => Err(error),
        };
        match answer {
            Ok(answer) => facts.disks.extend(answer.results.iter().map(|dir| disk(id, dir, &mut sizes))),
            Err(error) => facts.note(&error),
        }
    }
    for topic in &mut facts.topics {
        for partition in &mut topic.partitions {
            partition.bytes = sizes.get(&(topic.name.clone(), partition.index)).copied().unwrap_or(0);
        }
    }
}

fn disk(broker: i32, dir: &DescribeLogDirsResult, sizes: &mut BTreeMap<(String, i32), i64>) -> Disk {
    let mut topics = Vec::new();
    for topic in &dir.topics {
        for partition in &topic.partitions {
            let size = sizes.entry((topic.name.to_string(), partition.partition_index)).or_default();
            *size = partition.partition_size.max(*size);
        }
        let bytes = topic.partitions.iter().map(|partition| partition.partition_size).sum::<i64>();
        topics.push((topic.name.to_string(), bytes));
    }
    topics.sort_by_key(|(_, bytes)| -bytes);
    Disk {
        broker,
        dir: dir.log_dir.to_string(),
        failed: dir.error_code == ErrorCode::KafkaStorageError.code(),
        total: dir.total_bytes,
        free: dir.usable_bytes,
        topics,
    }
}

/// Asks the controller about the quorum, and then the other brokers, until a broker knows a leader.
async fn quorum(session: &mut Session, facts: &mut Facts, controller: i32) {
    let mut ids = facts.up();
    ids.sort_by_key(|id| *id != controller);
    for id in ids {
        let answer = match session.broker(id).await {
            Ok(broker) => {
                broker.call::<DescribeQuorumResponse>(api::DESCRIBE_QUORUM, &quorum_request()).await
            }
            Err(error) => Err(error),
        };
        match answer {
            Ok(answer) if quorum_code(&answer) == 0 => {
                facts.quorum = Some(quorum_of(&answer));
                return;
            }
            Ok(answer) if quorum_code(&answer) == ErrorCode::ClusterAuthorizationFailed.code() => {
                facts
                    .unknown
                    .push("the metadata quorum: the user needs the ACL to describe the cluster".to_owned());
                return;
            }
            // The broker forwards the request to the active controller, and waits while no controller is active.
            Ok(_) | Err(ClientError::Lost { why: NetError::TimedOut, .. }) => {
                facts.quorum = Some(Quorum::default());
            }
            Err(error) => facts.note(&error),
        }
    }
}

fn quorum_of(answer: &DescribeQuorumResponse) -> Quorum {
    let Some(partition) = answer.topics.first().and_then(|topic| topic.partitions.first()) else {
        return Quorum::default();
    };
    let voters = &partition.current_voters;
    let leader = voters.iter().find(|voter| voter.replica_id == partition.leader_id);
    // The times come from the leader's clock, which may differ from this machine's.
    let now = leader.map_or(0, |leader| leader.last_caught_up_timestamp);
    let voter =
        |id, caught_up: i64| Voter { id, behind_ms: (caught_up >= 0).then(|| (now - caught_up).max(0)) };
    Quorum {
        leader: Some(partition.leader_id).filter(|id| *id >= 0),
        voters: voters.iter().map(|it| voter(it.replica_id, it.last_caught_up_timestamp)).collect(),
    }
}
