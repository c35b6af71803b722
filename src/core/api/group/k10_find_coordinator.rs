//! FindCoordinator (key 10), versions 0 to 6: returns the broker that coordinates a group or a transactional ID.
//!
//! Deviations from Apache Kafka:
//! - The first request creates `__consumer_offsets` or `__transaction_state` and is answered when the topic exists.
//!   Apache Kafka returns error 15 and clients retry.
//! - Key type 2 (share groups) and unknown types are error 42.

use super::{Api, Context, Plan, group_partition};
use crate::access::denial;
use crate::admin::k19_create_topics::command;
use crate::{steps, txn};
use ringlog_base::{ErrorCode, SortedMap, TopicPartition};
use ringlog_cluster::{Command, NewTopic};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_security::acl::AclOperation;
use ringlog_txn::TRANSACTIONS_TOPIC;
use ringlog_wire::generated::find_coordinator_response::Coordinator;
use ringlog_wire::generated::{FindCoordinatorRequest, FindCoordinatorResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 10, name: "FindCoordinator", min: 0, served_min: 0, max: 6, plan };

/// Key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// First version with several keys in a request.
const LIST_FROM: i16 = 4;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: FindCoordinatorRequest) -> Plan {
    let absent = |topic: &str| context.cluster.topic(topic).is_none();
    let kind = request.key_type;
    let create = match kind {
        GROUP if absent(OFFSETS_TOPIC) => create_topic(context, OFFSETS_TOPIC),
        TRANSACTION if absent(TRANSACTIONS_TOPIC) => txn::create_transaction_topic(
            context.conf,
            context.cluster.brokers().count(),
            context.new_topic_id(),
        ),
        _ => return answer(context, request),
    };
    // The internal topic is created only if the client may see at least one of the keys.
    let mut keys = request.coordinator_keys.clone();
    keys.extend((context.header.version < LIST_FROM).then(|| request.key.clone()));
    let may_see = move |context: &Context<'_>, key: Str| authorize(context, kind, &key).is_ok();
    steps::map_many(context, keys, steps::MANY, may_see, |context, mut seen| {
        if !(&mut seen).any(|may_see| may_see) {
            return answer(context, request);
        }
        Plan::Cluster(vec![create], Box::new(move |context, _| answer(context, request)))
    })
}

/// Checks that the client may see a group or a transactional ID.
fn authorize(context: &Context<'_>, kind: i8, key: &str) -> Result<(), ErrorCode> {
    match kind {
        GROUP => context.authorize_group(AclOperation::Describe, key),
        TRANSACTION => context.authorize_transactional_id(AclOperation::Describe, key),
        _ => Err(ErrorCode::InvalidRequest),
    }
}

/// The command that creates `__consumer_offsets` with Apache Kafka's settings, or `__share_group_state` with the same.
pub(crate) fn create_topic(context: &Context<'_>, name: &'static str) -> Command {
    create_group_topic(context.conf, context.cluster.brokers().count(), name, context.new_topic_id())
}

/// Like `create_topic`, outside of a request. `brokers` is the number of registered ones.
#[must_use]
pub fn create_group_topic(
    broker: &ringlog_conf::BrokerConf,
    brokers: usize,
    name: &'static str,
    id: ringlog_base::TopicId,
) -> Command {
    let conf = &broker.groups;
    let configs = SortedMap::from([
        ("cleanup.policy".to_owned(), "compact".to_owned()),
        ("compression.type".to_owned(), "producer".to_owned()),
        ("segment.bytes".to_owned(), conf.topic_segment_bytes.to_string()),
    ]);
    let topic = NewTopic {
        name: name.into(),
        id,
        partitions: conf.topic_partitions,
        replication_factor: broker
            .cluster
            .internal_replication_factor(conf.topic_replication_factor, brokers),
        assignment: SortedMap::new(),
        configs,
    };
    command(topic, false)
}

fn answer(context: &Context<'_>, request: FindCoordinatorRequest) -> Plan {
    let kind = request.key_type;
    if context.header.version >= LIST_FROM {
        return steps::list(
            context,
            request.coordinator_keys,
            move |context, key, entries| entries.push(&find(context, kind, key.clone())),
            |_, _| FindCoordinatorResponse::default(),
        );
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = find(context, kind, request.key);
    // Kafka sends the message "NONE" on success.
    let error_message = if error_code == 0 { Some(Str::from_static("NONE")) } else { error_message };
    context.respond(&FindCoordinatorResponse {
        error_code,
        error_message,
        node_id,
        host,
        port,
        ..Default::default()
    })
}

fn find(context: &Context<'_>, kind: i8, key: Str) -> Coordinator {
    let home = || {
        if kind == GROUP { group_partition(context, &key) } else { txn::txn_partition(context, &key) }
    };
    let found = authorize(context, kind, &key)
        .and_then(|()| leader(context, home()).ok_or(ErrorCode::CoordinatorNotAvailable));
    match found {
        Ok((node_id, host, port)) => {
            Coordinator { key, node_id, host, port, error_code: 0, error_message: Some(Str::EMPTY) }
        }
        Err(error) => Coordinator {
            key,
            node_id: -1,
            port: -1,
            error_code: error.code(),
            error_message: Some(message(error)),
            ..Default::default()
        },
    }
}

/// Kafka's message for an error.
fn message(error: ErrorCode) -> Str {
    Str::from_static(match error {
        ErrorCode::InvalidRequest => {
            "This most likely occurs because of a request being malformed by the client library or the message was \
             sent to an incompatible broker. See the broker logs for more details."
        }
        ErrorCode::CoordinatorNotAvailable => "The coordinator is not available.",
        error => denial(error),
    })
}

/// Node ID, host and port of the broker that leads a coordinator's partition.
fn leader(context: &Context<'_>, home: Result<TopicPartition, ErrorCode>) -> Option<(i32, Str, i32)> {
    let leader = context.leader_of(context.cluster.partition(home.ok()?)?);
    let (_, endpoint) = context.reachable_broker(leader)?;
    Some((leader.0, endpoint.host.clone(), i32::from(endpoint.port)))
}
