//! Metadata (key 3), versions 0 to 13: returns brokers, topics, partitions and leaders.
//!
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 12 to 19. Deviations from Apache Kafka:
//! a topic that the request creates is in the response, where Apache Kafka returns error 3 and clients retry. A topic
//! with neither name nor ID is error 100.

use super::access::OPERATIONS_UNASKED;
use super::admin::k19_create_topics::{command, with_defaults};
use super::{Api, Context, Plan, steps};
use ringlog_base::limits::{AUTO_CREATED_PER_REQUEST_MAX, RECORDS_PER_PROPOSAL_MAX};
use ringlog_base::{ErrorCode, NodeId, Seen, SortedMap, TopicId};
use ringlog_cluster::{
    BrokerEntry, Command, CommandOutcome, Endpoint, NO_LEADER, NewTopic, PartitionEntry, Topic,
    check_topic_name, is_internal_topic,
};
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ringlog_wire::generated::{MetadataRequest, MetadataResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(super) const API: Api = Api { key: 3, name: "Metadata", min: 0, served_min: 0, max: 13, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, mut request: MetadataRequest) -> Plan {
    let version = context.header.version;
    let all = match &request.topics {
        None => true,
        Some(topics) => version == 0 && topics.is_empty(),
    };
    // Versions 10 and 11 can specify topics by ID, but Kafka doesn't support that before version 12 and rejects the
    // whole request (`docs/internals/kafka-behaviour.md`, row 17).
    let early = |topic: &&MetadataRequestTopic| topic.name.is_none() || !topic.topic_id.is_zero();
    if version < 12 && request.topics.iter().flatten().any(|topic| early(&topic)) {
        return context.respond(&refused_whole(&request));
    }
    if all {
        return list_all(context, request);
    }
    let asked = remove_duplicates(request.topics.take().unwrap_or_default());
    let create = auto_creations(context, &asked, &request);
    if create.is_empty() {
        return list_asked(context, asked, request);
    }
    let then = move |context: &Context<'_>, outcomes: Vec<CommandOutcome>| {
        let refused = outcomes.iter().filter(|outcome| matches!(outcome, CommandOutcome::Refused(_))).count();
        context.return_mutations(refused * auto_created_partitions(context));
        list_asked(context, asked, request)
    };
    Plan::Cluster(create, Box::new(then))
}

fn list_all(context: &Context<'_>, request: MetadataRequest) -> Plan {
    let with_operations = request.include_cluster_authorized_operations;
    let hidden = hidden_broker(context, context.cluster.topics());
    steps::list_metadata(
        context,
        context.cluster.topics().count(),
        |context| context.cluster.topics().map(|topic| topic.id).collect(),
        move |context, id: &TopicId, entries| {
            // A topic may have been deleted since the list of topic IDs was made.
            let topic = context.cluster.topic_by_id(*id);
            if let Some(topic) = topic.filter(|topic| context.may_see_topic(&topic.name)) {
                entries.push(&described(context, topic, &request));
            }
        },
        move |context, _| without_topics(context, hidden, with_operations),
    )
}

fn list_asked(context: &Context<'_>, asked: Vec<MetadataRequestTopic>, request: MetadataRequest) -> Plan {
    let with_operations = request.include_cluster_authorized_operations;
    let find = |asked: &MetadataRequestTopic| match &asked.name {
        Some(name) if asked.topic_id.is_zero() => context.cluster.topic(name),
        _ => context.cluster.topic_by_id(asked.topic_id),
    };
    let hidden = hidden_broker(context, asked.iter().filter_map(find));
    steps::list(
        context,
        asked,
        move |context, asked, entries| {
            entries.push(&match &asked.name {
                Some(name) if asked.topic_id.is_zero() => answer_by_name(context, name, &request),
                _ => answer_by_id(context, asked.topic_id, &request),
            });
        },
        move |context, _| without_topics(context, hidden, with_operations),
    )
}

/// This broker, if it has withdrawn and the client doesn't need it for `topics`. Java's clients ask their least busy broker
/// for metadata. They would ask this broker again and again, and never learn the epochs of the new leaders.
fn hidden_broker<'a>(context: &Context<'_>, topics: impl Iterator<Item = &'a Topic>) -> Option<NodeId> {
    let mut partitions = topics.flat_map(|topic| &topic.partitions);
    context.withdrawal.broker.filter(|id| partitions.all(|entry| context.leader_of(entry) != *id))
}

fn without_topics(context: &Context<'_>, hidden: Option<NodeId>, with_operations: bool) -> MetadataResponse {
    let operations = if with_operations { context.cluster_operations() } else { OPERATIONS_UNASKED };
    let (mut brokers, mut controller_id) = (brokers(context), context.advertised_controller_id());
    if let Some(NodeId(hidden)) = hidden.filter(|_| brokers.len() > 1) {
        brokers.retain(|broker| broker.node_id != hidden);
        if controller_id == hidden {
            controller_id = brokers[0].node_id;
        }
    }
    MetadataResponse {
        brokers,
        cluster_id: Some(context.cluster.cluster_id().into()),
        controller_id,
        cluster_authorized_operations: operations,
        ..Default::default()
    }
}

fn creates_topics(context: &Context<'_>, request: &MetadataRequest) -> bool {
    (context.header.version < 4 || request.allow_auto_topic_creation) && context.conf.topics.auto_create
}

/// The commands that create the requested topics that don't exist. If a client exceeds its quota or names too many
/// topics, it is told that the other topics don't exist yet, and asks again.
fn auto_creations(
    context: &Context<'_>,
    asked: &[MetadataRequestTopic],
    request: &MetadataRequest,
) -> Vec<Command> {
    if !creates_topics(context, request) {
        return Vec::new();
    }
    let may_create = |name: &&Str| {
        context.cluster.topic(name).is_none()
            && context.may_see_topic(name)
            && (context.may_use_cluster(AclOperation::Create)
                || context.would_allow(AclOperation::Create, ResourceType::Topic, name))
            && check_topic_name(name).is_ok()
            && !is_internal_topic(name)
    };
    let partitions = auto_created_partitions(context);
    let most = (RECORDS_PER_PROPOSAL_MAX / (1 + partitions)).clamp(1, AUTO_CREATED_PER_REQUEST_MAX);
    let names = asked.iter().filter(|topic| topic.topic_id.is_zero()).filter_map(|topic| topic.name.as_ref());
    let names = names.filter(may_create).take(most);
    let names = names.take_while(|_| context.count_mutations(partitions, 0).is_ok());
    names.map(|name| auto_create(context, name)).collect()
}

/// Removes duplicates. Like Kafka, drops the topics that are given by name if any topic is given by ID. The name beside
/// an ID is ignored, because Java clients send an empty name.
fn remove_duplicates(mut list: Vec<MetadataRequestTopic>) -> Vec<MetadataRequestTopic> {
    let mut seen = Seen::with_capacity(list.len());
    let key = |topic: &MetadataRequestTopic| {
        (topic.topic_id, topic.name.clone().filter(|_| topic.topic_id.is_zero()))
    };
    list.retain(|topic| seen.is_first(key(topic)));
    if list.iter().any(|topic| !topic.topic_id.is_zero()) {
        list.retain(|topic| !topic.topic_id.is_zero());
    }
    list
}

/// Builds a response that has INVALID_REQUEST (42) for every topic, and no cluster information.
fn refused_whole(request: &MetadataRequest) -> MetadataResponse {
    let topic = |asked: &MetadataRequestTopic| {
        let name = asked.name.clone().unwrap_or_default();
        refused(ErrorCode::InvalidRequest, Some(&name), asked.topic_id)
    };
    MetadataResponse {
        topics: request.topics.iter().flatten().map(topic).collect(),
        cluster_id: None,
        controller_id: -1,
        cluster_authorized_operations: OPERATIONS_UNASKED,
        ..Default::default()
    }
}

fn brokers(context: &Context<'_>) -> Vec<MetadataResponseBroker> {
    let broker = |(id, broker, endpoint): (NodeId, &BrokerEntry, &Endpoint)| MetadataResponseBroker {
        node_id: id.0,
        host: endpoint.host.clone(),
        port: i32::from(endpoint.port),
        rack: broker.rack.clone(),
    };
    context.reachable_brokers().filter(|(_, broker, _)| !broker.fenced).map(broker).collect()
}

fn answer_by_id(context: &Context<'_>, id: TopicId, request: &MetadataRequest) -> MetadataResponseTopic {
    let Some(topic) = context.cluster.topic_by_id(id) else {
        return refused(ErrorCode::UnknownTopicId, None, id);
    };
    match context.authorize_topic(AclOperation::Describe, &topic.name) {
        Ok(()) => described(context, topic, request),
        Err(error) => refused(error, None, id),
    }
}

fn answer_by_name(context: &Context<'_>, name: &Str, request: &MetadataRequest) -> MetadataResponseTopic {
    if let Err(error) = context.authorize_topic(AclOperation::Describe, name) {
        return refused(error, Some(name), TopicId::ZERO);
    }
    if let Some(topic) = context.cluster.topic(name) {
        return described(context, topic, request);
    }
    let is_internal = is_internal_topic(name);
    let creates = creates_topics(context, request);
    if creates && let Err(error) = context.authorize_topic_or_cluster(AclOperation::Create, name) {
        return MetadataResponseTopic { is_internal, ..refused(error, Some(name), TopicId::ZERO) };
    }
    let valid = check_topic_name(name).is_ok();
    let error = if valid { ErrorCode::UnknownTopicOrPartition } else { ErrorCode::InvalidTopicException };
    MetadataResponseTopic {
        is_internal,
        topic_authorized_operations: operations(context, name, request),
        ..refused(error, Some(name), TopicId::ZERO)
    }
}

/// The response entry for a topic that has only an error and the name or ID from the request.
fn refused(error: ErrorCode, name: Option<&Str>, topic_id: TopicId) -> MetadataResponseTopic {
    MetadataResponseTopic {
        error_code: error.code(),
        name: name.cloned(),
        topic_id,
        topic_authorized_operations: OPERATIONS_UNASKED,
        ..Default::default()
    }
}

fn auto_created_partitions(context: &Context<'_>) -> usize {
    usize::try_from(context.conf.topics.partitions).unwrap_or(0)
}

fn auto_create(context: &Context<'_>, name: &Str) -> Command {
    let topics = &context.conf.topics;
    command(
        NewTopic {
            name: name.detached(),
            id: context.new_topic_id(),
            partitions: topics.partitions,
            replication_factor: topics.replication_factor,
            assignment: SortedMap::new(),
            configs: with_defaults(context, name, SortedMap::new()),
        },
        false,
    )
}

fn described(context: &Context<'_>, topic: &Topic, request: &MetadataRequest) -> MetadataResponseTopic {
    let partition = |(index, entry): (i32, &PartitionEntry)| {
        let (leader, error) = shown_leader(context, entry);
        let (replicas, isr) = (shown_nodes(context, &entry.replicas), shown_nodes(context, &entry.isr));
        let hidden = replicas.len() < entry.replicas.len() || isr.len() < entry.isr.len();
        let error = if error.is_ok() && hidden { ErrorCode::ReplicaNotAvailable } else { error };
        MetadataResponsePartition {
            error_code: error.code(),
            partition_index: index,
            leader_id: leader.0,
            leader_epoch: entry.leader_epoch.0,
            replica_nodes: replicas,
            isr_nodes: isr,
            offline_replicas: offline(context, entry),
        }
    };
    MetadataResponseTopic {
        error_code: 0,
        name: Some(topic.name.clone()),
        topic_id: topic.id,
        is_internal: is_internal_topic(&topic.name),
        partitions: (0i32..).zip(&topic.partitions).map(partition).collect(),
        topic_authorized_operations: operations(context, &topic.name, request),
    }
}

/// The leader to report to clients; LEADER_NOT_AVAILABLE (5) if the partition has none. If the leader doesn't advertise
/// the listener that the client uses, LISTENER_NOT_FOUND (72), which clients know from version 6 on.
pub(super) fn shown_leader(context: &Context<'_>, entry: &PartitionEntry) -> (NodeId, ErrorCode) {
    let is_metadata = context.header.api_key == API.key;
    let leader = context.leader_of(entry);
    match context.reachable_broker(leader) {
        Some(_) => (leader, ErrorCode::None),
        None if context.cluster.broker(leader).is_none() => (NO_LEADER, ErrorCode::LeaderNotAvailable),
        None if is_metadata && context.header.version < 6 => (NO_LEADER, ErrorCode::LeaderNotAvailable),
        None => (NO_LEADER, ErrorCode::ListenerNotFound),
    }
}

fn is_live(context: &Context<'_>, id: NodeId) -> bool {
    context.cluster.broker(id).is_some_and(|broker| !broker.fenced)
}

/// Replicas whose broker is fenced or isn't registered.
pub(super) fn offline(context: &Context<'_>, entry: &PartitionEntry) -> Vec<i32> {
    entry
        .replicas
        .iter()
        .filter(|id| !is_live(context, **id) || entry.offline.contains(id))
        .map(|id| id.0)
        .collect()
}

/// Returns the broker IDs for a replica list. Version 0 omits offline replicas, as Kafka does.
fn shown_nodes(context: &Context<'_>, nodes: &[NodeId]) -> Vec<i32> {
    let shown = |id: &&NodeId| context.header.version > 0 || is_live(context, **id);
    nodes.iter().filter(shown).map(|id| id.0).collect()
}

/// The operations that the client may perform on a topic, whether the topic exists or not.
fn operations(context: &Context<'_>, name: &str, request: &MetadataRequest) -> i32 {
    let asked = request.include_topic_authorized_operations;
    if asked { context.topic_operations(name) } else { OPERATIONS_UNASKED }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    fn topic(name: Option<&str>, topic_id: TopicId) -> MetadataRequestTopic {
        MetadataRequestTopic { name: name.map(Into::into), topic_id }
    }

    fn ask(fixture: &mut Fixture, version: i16, topics: Vec<MetadataRequestTopic>) -> MetadataResponse {
        let request = MetadataRequest {
            topics: Some(topics),
            allow_auto_topic_creation: true,
            ..MetadataRequest::default()
        };
        fixture.ask(3, version, &request).message()
    }

    fn codes(response: &MetadataResponse) -> Vec<i16> {
        response.topics.iter().map(|topic| topic.error_code).collect()
    }

    #[test]
    fn an_unknown_topic_is_created_on_request() {
        for version in [1, 4, 9, 13] {
            let mut fixture = Fixture::new();
            let named = || vec![topic(Some("t"), TopicId::ZERO)];
            let first = ask(&mut fixture, version, named());
            assert_eq!((codes(&first), first.topics[0].partitions.len()), (vec![0], 1), "created at once");
            assert_eq!(ask(&mut fixture, version, named()).topics, first.topics);
        }
        let mut fixture = Fixture::new();
        let bad = || vec![topic(Some("a b"), TopicId::ZERO)];
        assert_eq!(codes(&ask(&mut fixture, 9, bad())), [ErrorCode::InvalidTopicException.code()]);
        assert_eq!(fixture.cluster.topics().count(), 0);
    }

    #[test]
    fn a_broker_that_has_withdrawn_lists_itself_only_for_clients_that_need_it() {
        let mut fixture = Fixture::cluster(3);
        fixture.replicated("shared", &[&[1, 3, 2]]);
        fixture.replicated("own", &[&[1]]);
        fixture.withdrawal.broker = Some(NodeId(1));
        fixture.withdrawal.successors = [2, 3].map(NodeId).into();
        let mut seen = |names: &[&str]| {
            let answer =
                ask(&mut fixture, 12, names.iter().map(|it| topic(Some(it), TopicId::ZERO)).collect());
            let brokers: Vec<_> = answer.brokers.iter().map(|broker| broker.node_id).collect();
            (answer.topics[0].partitions[0].leader_id, brokers, answer.controller_id)
        };
        assert_eq!(seen(&["shared"]), (3, vec![2, 3], 2));
        assert_eq!(seen(&["shared", "own"]), (3, vec![1, 2, 3], 1));
    }

    #[test]
    fn versions_10_and_11_refuse_ids() {
        let mut fixture = Fixture::new();
        let id = fixture.topic("t");
        for version in [10, 11] {
            let both = vec![topic(Some("t"), TopicId::ZERO), topic(Some("t"), id)];
            let refused = ask(&mut fixture, version, both);
            assert_eq!(codes(&refused), [42, 42]);
            assert!(refused.brokers.is_empty() && refused.controller_id == -1);
        }
        let answer = ask(&mut fixture, 12, vec![topic(None, id), topic(None, TopicId([9; 16]))]);
        assert_eq!(codes(&answer), [0, ErrorCode::UnknownTopicId.code()]);
    }

    #[test]
    fn a_topic_id_takes_precedence_over_the_name() {
        let mut fixture = Fixture::new();
        let id = fixture.topic("t");
        for name in [None, Some(""), Some("t"), Some("other")] {
            let asked = vec![topic(name, id), topic(name, TopicId([9; 16]))];
            let answer = ask(&mut fixture, 13, asked);
            assert_eq!(codes(&answer), [0, ErrorCode::UnknownTopicId.code()]);
            let names: Vec<Option<Str>> = answer.topics.into_iter().map(|topic| topic.name).collect();
            assert_eq!(names, [Some("t".into()), None], "{name:?}");
        }
        assert_eq!(fixture.cluster.topics().count(), 1, "no topic was created");
    }

    #[test]
    fn a_topic_named_twice_is_answered_once() {
        let mut fixture = Fixture::new();
        fixture.topic("t");
        let twice = vec![topic(Some("t"), TopicId::ZERO); 2];
        assert_eq!(codes(&ask(&mut fixture, 9, twice)), [0]);
    }
}
