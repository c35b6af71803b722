//! ElectLeaders (key 43), versions 0 to 2: elects the preferred replica of partitions, or in an unclean election any
//! live replica (KIP-460).
//!
//! A null list asks for all partitions, and the response leaves out those that need no election
//! (`docs/internals/kafka-behaviour.md`, row 30). An unclean election may lose acknowledged records, so it is logged.
//! There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use crate::steps;
use ringlog_base::{ErrorCode, PartitionIndex, SortedMap};
use ringlog_cluster::{Command, CommandError, CommandOutcome, ElectionResult};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::elect_leaders_request::TopicPartitions;
use ringlog_wire::generated::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use ringlog_wire::generated::{ElectLeadersRequest, ElectLeadersResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 43, name: "ElectLeaders", min: 0, served_min: 0, max: 2, plan };

/// Election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// A command and its result repeat the topic's name for each partition, and other brokers decode them in one step.
const NAME_BYTES_PER_COMMAND_MAX: usize = 1 << 20;

/// The controller decides about all partitions of a command in one step.
const PARTITIONS_PER_COMMAND_MAX: usize = 8192;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: ElectLeadersRequest) -> Plan {
    if let Err(refusal) = authorize_cluster(context, AclOperation::Alter) {
        let topics = request.topic_partitions.unwrap_or_default();
        return refuse(context, topics, &refusal);
    }
    if !matches!(request.election_type, PREFERRED | UNCLEAN) {
        let why = format!("Unknown election type {}", request.election_type);
        let topics = request.topic_partitions.unwrap_or_else(|| everything(context));
        return refuse(context, topics, &CommandError::new(ErrorCode::InvalidRequest, why));
    }
    let unclean = request.election_type == UNCLEAN;
    let lists = match &request.topic_partitions {
        Some(topics) => split(topics).into_iter().map(Some).collect(),
        None => vec![None],
    };
    Plan::Cluster(
        lists.into_iter().map(|partitions| Command::ElectLeaders { partitions, unclean }).collect(),
        Box::new(move |context, outcomes| {
            let mut all = Vec::new();
            for outcome in outcomes {
                match outcome {
                    CommandOutcome::Elected(some) => all.extend(some),
                    CommandOutcome::Refused(refusal) => return respond_error(context, refusal.error),
                    _ => return respond_error(context, ErrorCode::UnknownServerError),
                }
            }
            // The warnings can't wait for the steps below, which end if the client disconnects.
            for ElectionResult { topic, partition, .. } in all.iter().filter(|it| it.result == Ok(true)) {
                tracing::warn!(%topic, %partition, "unclean leader election: acknowledged records may be lost");
            }
            let topics = request.topic_partitions.unwrap_or_else(|| everything(context));
            steps::map_many(
                context,
                all,
                steps::MANY,
                |_, result| partition_result(result),
                |context, all| {
                    let replica_election_results = by_topic(topics, all);
                    context.respond(&ElectLeadersResponse { replica_election_results, ..Default::default() })
                },
            )
        }),
    )
}

/// Divides the partitions of a request among commands.
fn split(topics: &[TopicPartitions]) -> Vec<Vec<(Str, PartitionIndex)>> {
    let (mut lists, mut list, mut bytes) = (Vec::new(), Vec::new(), 0);
    for TopicPartitions { topic, partitions } in topics {
        let name = topic.detached();
        for index in partitions {
            if bytes >= NAME_BYTES_PER_COMMAND_MAX || list.len() == PARTITIONS_PER_COMMAND_MAX {
                lists.push(std::mem::take(&mut list));
                bytes = 0;
            }
            bytes += name.len();
            list.push((name.clone(), PartitionIndex(*index)));
        }
    }
    lists.push(list);
    lists
}

fn respond_error(context: &Context<'_>, error: ErrorCode) -> Plan {
    context.respond(&ElectLeadersResponse { error_code: error.code(), ..Default::default() })
}

/// Responds with the same error for the request and for all its partitions.
fn refuse(context: &Context<'_>, topics: Vec<TopicPartitions>, refusal: &CommandError) -> Plan {
    let result = |partition_id| PartitionResult {
        partition_id,
        error_code: refusal.error.code(),
        error_message: Some(refusal.message.as_str().into()),
    };
    let results = topics.into_iter().map(|TopicPartitions { topic, partitions }| ReplicaElectionResult {
        topic,
        partition_result: partitions.into_iter().map(result).collect(),
    });
    context.respond(&ElectLeadersResponse {
        // Version 0 has no top-level error code, only one for each partition.
        error_code: if context.header.version > 0 { refusal.error.code() } else { 0 },
        replica_election_results: results.collect(),
        ..Default::default()
    })
}

/// Lists all topics with empty partition lists. The controller's result supplies the partitions that needed an
/// election.
fn everything(context: &Context<'_>) -> Vec<TopicPartitions> {
    let topic = |name: &Str| TopicPartitions { topic: name.clone(), partitions: Vec::new() };
    context.cluster.topics().map(|found| topic(&found.name)).collect()
}

fn partition_result(ElectionResult { topic, partition, result }: ElectionResult) -> (Str, PartitionResult) {
    let (error, error_message) = error_and_message(result.err());
    (topic, PartitionResult { partition_id: partition.0, error_code: error.code(), error_message })
}

/// Groups the results by topic, in the order of `topics`.
fn by_topic(
    topics: Vec<TopicPartitions>,
    all: impl Iterator<Item = (Str, PartitionResult)>,
) -> Vec<ReplicaElectionResult> {
    let mut by_topic: SortedMap<Str, Vec<PartitionResult>> = SortedMap::new();
    all.for_each(|(topic, result)| by_topic.entry(topic).or_default().push(result));
    let topic = |one: TopicPartitions| {
        let partition_result = by_topic.remove(&one.topic).unwrap_or_default();
        ReplicaElectionResult { topic: one.topic, partition_result }
    };
    topics.into_iter().map(topic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn long_names_and_many_partitions_are_divided_among_commands() {
        let sizes = |name_bytes, count| {
            let topic =
                TopicPartitions { topic: "t".repeat(name_bytes).into(), partitions: (0..count).collect() };
            split(&[topic]).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(NAME_BYTES_PER_COMMAND_MAX / 64, 100), [64, 36]);
        assert_eq!(sizes(1, 10_000), [8192, 1808]);
    }

    fn elect(
        fixture: &mut Fixture,
        kind: i8,
        asked: Option<(&str, i32)>,
    ) -> (i16, Vec<(i16, Option<String>)>) {
        let topics = asked
            .map(|(topic, partition)| TopicPartitions { topic: topic.into(), partitions: vec![partition] });
        let request = ElectLeadersRequest {
            election_type: kind,
            topic_partitions: topics.map(|topic| vec![topic]),
            timeout_ms: 1000,
        };
        let response: ElectLeadersResponse = fixture.ask(43, 2, &request).message();
        let results = response.replica_election_results.into_iter().flat_map(|topic| topic.partition_result);
        let actual = results.map(|one| (one.error_code, one.error_message.map(|why| why.to_string())));
        (response.error_code, actual.collect())
    }

    #[test]
    fn no_election_is_needed_where_there_is_one_broker() {
        let fixture = &mut Fixture::new();
        fixture.topic("t");
        let needless = (84, Some("Leader election not needed for topic partition.".to_owned()));
        for kind in [0, 1] {
            assert_eq!(elect(fixture, kind, Some(("t", 0))), (0, vec![needless.clone()]));
        }
        let unknown = |why: &str| (0, vec![(3, Some(why.to_owned()))]);
        assert_eq!(elect(fixture, 0, Some(("t", 9))), unknown("No such partition as t-9"));
        assert_eq!(elect(fixture, 0, Some(("u", 0))), unknown("No such topic as u"));
        assert_eq!(elect(fixture, 0, None), (0, vec![]));
        let strange = (42, vec![(42, Some("Unknown election type 7".to_owned()))]);
        assert_eq!(elect(fixture, 7, Some(("t", 0))), strange);
    }

    #[test]
    fn a_preferred_replica_that_is_back_is_elected_on_request() {
        let fixture = &mut Fixture::cluster(2);
        fixture.replicated("t", &[&[2, 1], &[1, 2]]);
        fixture.fence(2, true);
        let away = (80, Some("The preferred leader was not available.".to_owned()));
        assert_eq!(elect(fixture, 0, None), (0, vec![away]));
        fixture.fence(2, false);
        fixture.all_in_sync("t");
        assert_eq!(elect(fixture, 0, None), (0, vec![(0, None)]));
    }
}
