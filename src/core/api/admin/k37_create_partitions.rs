//! CreatePartitions (key 37), versions 0 to 3: adds partitions to topics (`docs/internals/kafka-behaviour.md`, row 24).
//!
//! Deviation from Apache Kafka: requests for `__consumer_offsets` and `__transaction_state` are refused. With more
//! partitions, groups would map to other partitions and lose their offsets.

use super::k19_create_topics::EXCESSIVE;
use super::{Api, Context, Plan, error_and_message};
use crate::{Authorized, steps};
use ringlog_base::limits::{PARTITIONS_PER_TOPIC_MAX, RECORDS_PER_PROPOSAL_MAX};
use ringlog_base::{ErrorCode, NodeId, Seen, SortedSet};
use ringlog_cluster::{Command, CommandError, CommandOutcome};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use ringlog_wire::generated::create_partitions_response::CreatePartitionsTopicResult;
use ringlog_wire::generated::{CreatePartitionsRequest, CreatePartitionsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 37, name: "CreatePartitions", min: 0, served_min: 0, max: 3, plan };

/// First version whose clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
pub(super) const QUOTA_ERROR_FROM: i16 = 3;

/// The number of partitions that the request adds to a topic.
fn added(context: &Context<'_>, topic: &CreatePartitionsTopic) -> usize {
    let count = usize::try_from(topic.count).unwrap_or(0);
    context.cluster.topic(&topic.name).map_or(0, |now| count.saturating_sub(now.partitions.len()))
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = CreatePartitionsRequest::decode(body, context.header.version)?;
    let validate_only = request.validate_only;
    let mut seen = Seen::with_capacity(request.topics.len());
    let check = move |context: &Context<'_>, topic: CreatePartitionsTopic| {
        let is_repeated = !seen.is_first(topic.name.clone());
        let access = context.authorize_topic(AclOperation::Alter, &topic.name);
        (topic, is_repeated, access)
    };
    Ok(steps::map(
        context,
        request.topics,
        |topic| topic.name.len(),
        check,
        move |context, topics| {
            let again: SortedSet<Str> = topics
                .iter()
                .filter(|(_, is_repeated, _)| *is_repeated)
                .map(|(topic, ..)| topic.name.clone())
                .collect();
            let once = topics.into_iter().filter(|(topic, ..)| !again.contains(&topic.name));
            add(context, once.map(|(topic, _, access)| (topic, access)).collect(), again, validate_only)
        },
    ))
}

/// Adds the partitions. `again` has the topics that the request names more than once.
fn add(
    context: &Context<'_>,
    topics: Vec<Authorized<CreatePartitionsTopic>>,
    again: SortedSet<Str>,
    validate_only: bool,
) -> Plan {
    let mut names = Vec::with_capacity(topics.len());
    let mut commands = Vec::with_capacity(topics.len());
    let mut refused = Vec::new();
    let mut room = RECORDS_PER_PROPOSAL_MAX;
    for (topic, access) in topics {
        let partitions = added(context, &topic);
        // A count above the limit counts as no records, so that the controller rejects it with its more specific
        // message.
        let records = if topic.count > PARTITIONS_PER_TOPIC_MAX { 0 } else { partitions };
        let refusal = match access {
            Err(error) => Err((error, None)),
            Ok(()) if records > room => Err((ErrorCode::PolicyViolation, Some(Str::from_static(EXCESSIVE)))),
            // The controller refuses a topic that gets no partitions, so the quota needn't be looked up.
            Ok(()) if partitions == 0 => Ok(()),
            Ok(()) => context
                .count_mutations(partitions, QUOTA_ERROR_FROM)
                .map_err(|(error, why)| (error, Some(Str::from_static(why)))),
        };
        if let Err((error, error_message)) = refusal {
            let (name, error_code) = (topic.name, error.code());
            refused.push(CreatePartitionsTopicResult { name, error_code, error_message });
            continue;
        }
        room -= records;
        let list = |one: CreatePartitionsAssignment| one.broker_ids.into_iter().map(NodeId).collect();
        let assignment = topic.assignments.map(|lists| lists.into_iter().map(list).collect());
        let name = topic.name.detached();
        commands.push(Command::AddPartitions { name, count: topic.count, assignment, validate_only });
        names.push((topic.name, partitions));
    }
    Plan::Cluster(
        commands,
        Box::new(move |context, outcomes| {
            let result = |name, refusal: Option<CommandError>| {
                let (error, error_message) = error_and_message(refusal);
                CreatePartitionsTopicResult { name, error_code: error.code(), error_message }
            };
            let done = names.into_iter().zip(outcomes).map(|((name, partitions), outcome)| match outcome {
                CommandOutcome::Refused(refusal) => {
                    context.return_mutations(partitions);
                    result(name, Some(refusal))
                }
                _ => result(name, None),
            });
            let twice = CommandError::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
            let again = again.into_iter().map(|name| result(name, Some(twice.clone())));
            let results = done.chain(again).chain(refused).collect();
            context.respond(&CreatePartitionsResponse { throttle_time_ms: 0, results })
        }),
    )
}
