//! CreateTopics (key 19), versions 2 to 7: creates topics.
//!
//! The response is sent when every shard has the partitions, so a client can produce at once (row 16). Kafka's
//! behaviour is described in `docs/kafka-behaviour.md`, rows 20 to 22.

use super::{Api, Context, Plan};
use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_base::{ErrorCode, NodeId};
use ringlog_cluster::{Command, CommandError, CommandOutcome, NewTopic, Topic, check_topic_name};
use ringlog_conf::topic::{describe, normalize};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::create_topics_request::CreatableTopic;
use ringlog_wire::generated::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use ringlog_wire::generated::{CreateTopicsRequest, CreateTopicsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};
use std::collections::BTreeMap;

pub(crate) const API: Api = Api { key: 19, name: "CreateTopics", min: 2, served_min: 2, max: 7, plan };

pub(crate) fn command(topic: NewTopic, validate_only: bool) -> Command {
    Command::CreateTopic { topic, validate_only }
}

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let request = CreateTopicsRequest::decode(&mut body, context.header.version)?;
    let mut commands = Vec::new();
    // Each topic with its number of partitions.
    let mut names: Vec<(Str, Result<usize, CommandError>)> = Vec::new();
    let mut times: BTreeMap<&str, usize> = BTreeMap::new();
    request.topics.iter().for_each(|topic| *times.entry(&topic.name).or_default() += 1);
    let authorize = |topic: &CreatableTopic| {
        let access = context.authorize_topic_or_cluster(AclOperation::Create, &topic.name);
        access.map_err(|error| CommandError::new(error, "Authorization failed."))
    };
    let creatable = request.topics.iter().filter(|topic| authorize(topic).is_ok());
    let excessive = creatable.map(records).sum::<usize>() > RECORDS_PER_PROPOSAL_MAX;
    for topic in &request.topics {
        let checked = match times.insert(&topic.name, 0) {
            _ if excessive => Err(CommandError::new(ErrorCode::PolicyViolation, EXCESSIVE)),
            // The response lists each topic only once.
            Some(0) => continue,
            Some(1) => {
                let new = authorize(topic).and_then(|()| new_topic(context, topic)).and_then(|new| {
                    let partitions = usize::try_from(new.partitions).unwrap_or(new.assignment.len());
                    let counted = context.count_mutations(partitions, QUOTA_ERROR_FROM);
                    counted.map(|()| (new, partitions)).map_err(|(error, why)| CommandError::new(error, why))
                });
                new.map(|(new, partitions)| {
                    commands.push(command(new, request.validate_only));
                    partitions
                })
            }
            _ => Err(CommandError::new(ErrorCode::InvalidRequest, "Duplicate topic name.")),
        };
        names.push((topic.name.clone(), checked));
    }
    Ok(Plan::Cluster(
        commands,
        Box::new(move |context, outcomes| {
            let mut outcomes = outcomes.into_iter();
            let topics = names.into_iter().map(|(name, checked)| match checked {
                Err(refusal) => refused(name, refusal),
                Ok(partitions) => match outcomes.next() {
                    Some(CommandOutcome::Created(topic)) => created(context, &topic),
                    Some(CommandOutcome::Refused(refusal)) => {
                        context.return_mutations(partitions);
                        refused(name, refusal)
                    }
                    _ => refused(name, CommandError::new(ErrorCode::UnknownServerError, "")),
                },
            });
            let response = CreateTopicsResponse { throttle_time_ms: 0, topics: topics.collect() };
            context.respond(&response)
        }),
    ))
}

/// First version whose clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
const QUOTA_ERROR_FROM: i16 = 6;

/// Kafka's message for a request that needs more than `RECORDS_PER_PROPOSAL_MAX` metadata records.
const EXCESSIVE: &str = "Unable to perform excessively large batch operation.";

/// Number of metadata records that creating a topic takes.
fn records(topic: &CreatableTopic) -> usize {
    1 + usize::try_from(topic.num_partitions).unwrap_or(0).max(topic.assignments.len())
}

/// Validates a new topic as far as this broker can, in Kafka's order. The active controller does the remaining checks,
/// and checks the name again.
fn new_topic(context: &Context<'_>, topic: &CreatableTopic) -> Result<NewTopic, CommandError> {
    check_topic_name(&topic.name).map_err(|why| CommandError::new(ErrorCode::InvalidTopicException, why))?;
    if context.cluster.topic(&topic.name).is_some() {
        let why = format!("Topic '{}' already exists.", topic.name);
        return Err(CommandError::new(ErrorCode::TopicAlreadyExists, why));
    }
    let mut configs = BTreeMap::new();
    for config in &topic.configs {
        let Some(value) = &config.value else {
            let why = format!("Null value not supported for topic configs: {}", config.name);
            return Err(CommandError::new(ErrorCode::InvalidConfig, why));
        };
        configs.insert(config.name.to_string(), normalize(&config.name, value));
    }
    super::config_resource::check_topic(context, &configs)?;
    let mut assignment = BTreeMap::new();
    for manual in &topic.assignments {
        let (index, ids) = (manual.partition_index, manual.broker_ids.iter().map(|id| NodeId(*id)).collect());
        if assignment.insert(index, ids).is_some() {
            let why = format!("Found multiple manual partition assignments for partition {index}");
            return Err(CommandError::new(ErrorCode::InvalidReplicaAssignment, why));
        }
    }
    let defaults = &context.conf.topics;
    let by_default = assignment.is_empty();
    Ok(NewTopic {
        name: topic.name.detached(),
        id: context.new_topic_id(),
        partitions: if by_default && topic.num_partitions == -1 {
            defaults.partitions
        } else {
            topic.num_partitions
        },
        replication_factor: if by_default && topic.replication_factor == -1 {
            defaults.replication_factor
        } else {
            topic.replication_factor
        },
        assignment,
        configs,
    })
}

fn refused(name: Str, refusal: CommandError) -> CreatableTopicResult {
    CreatableTopicResult {
        name,
        error_code: refusal.error.code(),
        error_message: Some(refusal.message.into()),
        configs: Some(Vec::new()),
        ..Default::default()
    }
}

/// The response entry for a new topic. It includes the topic's settings only if the client may describe them.
fn created(context: &Context<'_>, topic: &Topic) -> CreatableTopicResult {
    if let Err(error) = context.authorize_topic(AclOperation::DescribeConfigs, &topic.name) {
        return CreatableTopicResult {
            name: topic.name.clone(),
            topic_id: topic.id,
            error_message: None,
            topic_config_error_code: error.code(),
            configs: Some(Vec::new()),
            ..Default::default()
        };
    }
    let config = |one: ringlog_conf::topic::ConfigEntry| CreatableTopicConfigs {
        name: Str::from_static(one.name),
        value: one.value.map(Str::from),
        read_only: one.read_only,
        config_source: one.source,
        is_sensitive: false,
    };
    CreatableTopicResult {
        name: topic.name.clone(),
        topic_id: topic.id,
        error_message: None,
        num_partitions: i32::try_from(topic.partitions.len()).unwrap_or(-1),
        replication_factor: topic
            .partitions
            .first()
            .map_or(-1, |p| i16::try_from(p.replicas.len()).unwrap_or(-1)),
        configs: Some(describe(&topic.configs, &context.effective_conf()).into_iter().map(config).collect()),
        ..Default::default()
    }
}
