//! CreateTopics (key 19), versions 2 to 7: creates topics.
//!
//! The response is sent when every shard has the partitions, so a client can produce at once (row 16). Kafka's
//! behaviour is described in `docs/internals/kafka-behaviour.md`, rows 20 to 22.

use super::many_settings::{self, Changed, Named, change_in_parts};
use super::{Api, Context, Plan};
use crate::{PlanContinuation, steps};
use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_base::{ErrorCode, NodeId, Seen, SortedMap, SortedSet};
use ringlog_cluster::{
    Command, CommandError, CommandOutcome, NewTopic, Topic, check_topic_name, is_internal_topic,
};
use ringlog_conf::topic::{Tiering, describe, normalize};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::create_topics_request::CreatableTopic;
use ringlog_wire::generated::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use ringlog_wire::generated::{CreateTopicsRequest, CreateTopicsResponse};
use ringlog_wire::{DecodeError, Reader, Str};
use std::rc::Rc;

pub(crate) const API: Api = Api { key: 19, name: "CreateTopics", min: 2, served_min: 2, max: 7, plan };

pub(crate) fn command(topic: NewTopic, validate_only: bool) -> Command {
    Command::CreateTopic { topic, validate_only }
}

/// Adds the settings that this broker gives to each new topic.
pub(crate) fn with_defaults(
    context: &Context<'_>,
    name: &str,
    mut configs: SortedMap<String, String>,
) -> SortedMap<String, String> {
    if !is_internal_topic(name) {
        Tiering::add_default(&mut configs, &context.effective_conf());
    }
    configs
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    many_settings::decode(context, body, plan_decoded)
}

fn plan_decoded(
    context: &Context<'_>,
    request: CreateTopicsRequest,
    mut topics: Vec<Named<CreatableTopic>>,
) -> Plan {
    let creatable = topics.iter().map(|it| &it.head).filter(|topic| authorize(context, topic).is_ok());
    if creatable.map(|topic| records(context, topic)).sum::<usize>() > RECORDS_PER_PROPOSAL_MAX {
        let refusal = || Err(CommandError::new(ErrorCode::PolicyViolation, EXCESSIVE));
        return answer(context, topics.into_iter().map(|topic| (topic, refusal())).collect());
    }
    // The response lists each topic once.
    let (mut seen, mut repeated) = (Seen::with_capacity(topics.len()), SortedSet::new());
    topics.retain(|Named { head: topic, .. }| {
        let is_first = seen.is_first(topic.name.clone());
        repeated.extend((!is_first).then(|| topic.name.clone()));
        is_first
    });
    let (repeated, validate_only) = (Rc::new(repeated), request.validate_only);
    let change = move |context: &Context<'_>, part, then| {
        create_part(context, part, repeated.clone(), validate_only, then)
    };
    change_in_parts(context, topics, Rc::new(change), Box::new(answer))
}

fn create_part(
    context: &Context<'_>,
    topics: Vec<Named<CreatableTopic>>,
    repeated: Rc<SortedSet<Str>>,
    validate_only: bool,
    then: PlanContinuation<Changed<CreatableTopic, Topic>>,
) -> Plan {
    let check = move |context: &Context<'_>, topic: Named<CreatableTopic>| {
        let checked = match repeated.contains(&topic.head.name) {
            false => check(context, &topic.whole(context)),
            true => Err(CommandError::new(ErrorCode::InvalidRequest, "Duplicate topic name.")),
        };
        (topic, checked)
    };
    // The results of all parts are kept, so `answer` takes dropped settings from the request again.
    let then = |context: &Context<'_>, mut results: Changed<CreatableTopic, Topic>| {
        let large = results.iter_mut().filter(|(named, _)| named.has_dropped_settings());
        large.flat_map(|(_, result)| result).for_each(|topic| topic.configs.clear());
        then(context, results)
    };
    steps::map(
        context,
        topics,
        |it| text_bytes(&it.head),
        check,
        move |_, checked| create(checked, validate_only, then),
    )
}

/// Creates topics with different names for another API, as if its client had asked for them.
pub(crate) fn create_each(
    context: &Context<'_>,
    topics: Vec<CreatableTopic>,
    then: impl FnOnce(&Context<'_>, Results) -> Plan + 'static,
) -> Plan {
    let check = |context: &Context<'_>, topic: CreatableTopic| (topic.name.clone(), check(context, &topic));
    steps::map(context, topics, text_bytes, check, |_, checked| create(checked, false, then))
}

fn text_bytes(topic: &CreatableTopic) -> usize {
    topic.configs.iter().filter_map(|config| config.value.as_deref()).map(str::len).sum()
}

fn authorize(context: &Context<'_>, topic: &CreatableTopic) -> Result<(), CommandError> {
    let access = context.authorize_topic_or_cluster(AclOperation::Create, &topic.name);
    access.map_err(|error| CommandError::new(error, "Authorization failed."))
}

/// A topic to create, with the number of partitions that were counted against the client's quota.
type CheckedTopic = Result<(NewTopic, usize), CommandError>;

/// The outcome for each topic.
type Results<K = Str> = Vec<(K, Result<Topic, CommandError>)>;

fn check(context: &Context<'_>, topic: &CreatableTopic) -> CheckedTopic {
    authorize(context, topic)?;
    let new = new_topic(context, topic)?;
    super::config_resource::authorize_prefix(context, None, &new.configs)?;
    let partitions = usize::try_from(new.partitions).unwrap_or(new.assignment.len());
    let counted = context.count_mutations(partitions, QUOTA_ERROR_FROM);
    counted.map(|()| (new, partitions)).map_err(|(error, why)| CommandError::new(error, why))
}

fn create<K: 'static>(
    checked: Vec<(K, CheckedTopic)>,
    validate_only: bool,
    finish: impl FnOnce(&Context<'_>, Results<K>) -> Plan + 'static,
) -> Plan {
    let mut commands = Vec::new();
    let mut send = |(new, partitions)| {
        commands.push(command(new, validate_only));
        partitions
    };
    let sent: Vec<_> = checked.into_iter().map(|(name, checked)| (name, checked.map(&mut send))).collect();
    let then = move |context: &Context<'_>, outcomes: Vec<CommandOutcome>| {
        let mut outcomes = outcomes.into_iter();
        let mut outcome = |partitions: usize| match outcomes.next() {
            Some(CommandOutcome::Created(topic)) => Ok(topic),
            Some(CommandOutcome::Refused(refusal)) => {
                context.return_mutations(partitions);
                Err(refusal)
            }
            _ => Err(CommandError::new(ErrorCode::UnknownServerError, "")),
        };
        finish(context, sent.into_iter().map(|(name, sent)| (name, sent.and_then(&mut outcome))).collect())
    };
    Plan::Cluster(commands, Box::new(then))
}

fn answer(context: &Context<'_>, results: Changed<CreatableTopic, Topic>) -> Plan {
    steps::list(
        context,
        results,
        |context, (named, result), entries| match result {
            Ok(topic) if named.has_dropped_settings() => {
                let configs = settings(context, &named.whole(context));
                entries.push(&created(context, &Topic { configs, ..topic.clone() }));
            }
            Ok(topic) => entries.push(&created(context, topic)),
            Err(refusal) => entries.push(&refused(named.head.name.clone(), refusal.clone())),
        },
        |_, _| CreateTopicsResponse::default(),
    )
}

/// First version whose clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
pub(super) const QUOTA_ERROR_FROM: i16 = 6;

/// Kafka's message for a request that needs more than `RECORDS_PER_PROPOSAL_MAX` metadata records.
pub(super) const EXCESSIVE: &str = "Unable to perform excessively large batch operation. One request can create 10,000 topics and partitions; add further partitions with further requests.";

/// Number of metadata records that creating a topic takes.
fn records(context: &Context<'_>, topic: &CreatableTopic) -> usize {
    let by_default = topic.num_partitions == -1 && topic.assignments.is_empty();
    let partitions = if by_default { context.conf.topics.partitions } else { topic.num_partitions };
    1 + usize::try_from(partitions).unwrap_or(0).max(topic.assignments.len())
}

/// Validates a new topic as far as this broker can, in Kafka's order. The active controller does the remaining checks,
/// and checks the name again.
fn new_topic(context: &Context<'_>, topic: &CreatableTopic) -> Result<NewTopic, CommandError> {
    check_topic_name(&topic.name).map_err(|why| CommandError::new(ErrorCode::InvalidTopicException, why))?;
    if context.cluster.topic(&topic.name).is_some() {
        let why = format!("Topic '{}' already exists.", topic.name);
        return Err(CommandError::new(ErrorCode::TopicAlreadyExists, why));
    }
    if let Some(config) = topic.configs.iter().find(|config| config.value.is_none()) {
        let why = format!("Null value not supported for topic configs: {}", config.name);
        return Err(CommandError::new(ErrorCode::InvalidConfig, why));
    }
    let configs = settings(context, topic);
    super::config_resource::check_topic(context, &configs)?;
    let mut assignment = SortedMap::new();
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

/// The settings that a new topic gets.
fn settings(context: &Context<'_>, topic: &CreatableTopic) -> SortedMap<String, String> {
    let mut configs = SortedMap::new();
    for config in &topic.configs {
        configs.insert(
            config.name.to_string(),
            normalize(&config.name, config.value.as_deref().unwrap_or_default()),
        );
    }
    with_defaults(context, &topic.name, configs)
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
