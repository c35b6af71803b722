//! The APIs of transactions: producer IDs, the partitions and offsets of a transaction, commit and abort, and queries
//! by tools.
//!
//! Requests about a transactional ID go to the coordinator of the ID's partition of `__transaction_state`. If this
//! broker doesn't lead that partition the response is error 16; while the coordinator loads its log it is error 14.

pub(super) mod k22_init_producer_id;
pub(super) mod k24_add_partitions_to_txn;
pub(super) mod k25_add_offsets_to_txn;
pub(super) mod k26_end_txn;
pub(super) mod k27_write_txn_markers;
pub(super) mod k28_txn_offset_commit;
pub(super) mod k61_describe_producers;
pub(super) mod k65_describe_transactions;
pub(super) mod k66_list_transactions;
#[cfg(test)]
mod tests;

use super::{Api, Context, Plan};
use crate::admin::k19_create_topics::command;
use ringlog_base::{ErrorCode, PartitionIndex, ProducerId, SortedMap, TopicPartition, partition_for};
use ringlog_cluster::{Command, CommandOutcome, NewTopic};
use ringlog_txn::TRANSACTIONS_TOPIC;
use ringlog_txn::call::{TxnCall, TxnOp, TxnReply};

/// Producer IDs that a shard requests from the active controller at a time (Kafka: 1,000).
const PRODUCER_ID_BLOCK: i64 = 1000;

/// The partition of `__transaction_state` that a transactional ID belongs to.
///
/// # Errors
/// NOT_COORDINATOR (16) if the topic doesn't exist yet. There are no transactions then.
pub(super) fn txn_partition(context: &Context<'_>, id: &str) -> Result<TopicPartition, ErrorCode> {
    let topic = context.cluster.topic(TRANSACTIONS_TOPIC).ok_or(ErrorCode::NotCoordinator)?;
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    Ok(TopicPartition { topic: topic.id, partition: PartitionIndex(partition_for(id, count)) })
}

/// The partition of `__transaction_state` that a transactional ID belongs to, if this broker leads it.
///
/// # Errors
/// NOT_COORDINATOR (16) if another broker leads the partition, or the partition has no leader.
fn local_txn_partition(context: &Context<'_>, id: &str) -> Result<TopicPartition, ErrorCode> {
    txn_partition(context, id)
        .and_then(|home| if context.leads(home) { Ok(home) } else { Err(ErrorCode::NotCoordinator) })
}

/// Calls the coordinator of one transactional ID. `finish` makes the response from its reply.
fn call_coordinator(
    context: &Context<'_>,
    id: &str,
    op: TxnOp,
    finish: impl FnOnce(&Context<'_>, TxnReply) -> Plan + 'static,
) -> Plan {
    match local_txn_partition(context, id) {
        Err(error) => finish(context, TxnReply::Failed(error)),
        Ok(partition) => Plan::Txns(
            vec![TxnCall { partition, op }],
            Box::new(move |context, replies| {
                let reply = replies.into_iter().next();
                finish(context, reply.unwrap_or(TxnReply::Failed(ErrorCode::UnknownServerError)))
            }),
        ),
    }
}

/// Calls the coordinators of several transactional IDs. There is one reply per ID, in order. If a coordinator couldn't
/// be called, its reply is an error.
fn call_coordinators(
    context: &Context<'_>,
    ops: Vec<(ringlog_wire::Str, TxnOp)>,
    finish: impl FnOnce(&Context<'_>, Vec<TxnReply>) -> Plan + 'static,
) -> Plan {
    let mut calls = Vec::new();
    let mut places = Vec::with_capacity(ops.len());
    for (id, op) in ops {
        let home = local_txn_partition(context, &id);
        places.push(home.map(|partition| calls.push(TxnCall { partition, op })));
    }
    Plan::Txns(
        calls,
        Box::new(move |context, replies| {
            let mut replies = replies.into_iter();
            let replies = places.into_iter().map(|place| match place {
                Err(error) => TxnReply::Failed(error),
                Ok(()) => replies.next().unwrap_or(TxnReply::Failed(ErrorCode::UnknownServerError)),
            });
            let replies = replies.collect();
            finish(context, replies)
        }),
    )
}

/// The error of a failed call; UNKNOWN_SERVER_ERROR if the reply has an unexpected type.
fn reply_error(reply: &TxnReply) -> ErrorCode {
    match reply {
        TxnReply::Failed(error) => *error,
        _ => ErrorCode::UnknownServerError,
    }
}

/// Replaces PRODUCER_FENCED (90) by INVALID_PRODUCER_EPOCH (47) for clients below `version`, which don't know it
/// (`docs/internals/kafka-behaviour.md`, row 62).
fn error_for_version(version: i16, current: i16, error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if current < version => ErrorCode::InvalidProducerEpoch,
        error => error,
    }
}

/// Calls `then` with a new producer ID, or with `None` if no ID is available now. IDs come from a block that the active
/// controller gave to this shard. The controller never gives out an ID twice (`docs/internals/kafka-behaviour.md`, row
/// 57).
fn with_new_producer_id(
    context: &Context<'_>,
    then: impl FnOnce(&Context<'_>, Option<ProducerId>) -> Plan + 'static,
) -> Plan {
    let id = context.producer_ids.borrow_mut().take();
    if let Some(id) = id {
        return then(context, Some(ProducerId(id)));
    }
    Plan::Cluster(
        vec![Command::AllocateProducerIds { count: PRODUCER_ID_BLOCK }],
        Box::new(|context, outcomes| {
            let Some(CommandOutcome::ProducerIds { first, count }) = outcomes.first() else {
                return then(context, None);
            };
            // Two requests may have asked for a block at the same time. The rest of the earlier block is discarded.
            let mut block = context.producer_ids.borrow_mut();
            (block.next, block.end) = (*first, first + count);
            let id = block.take().expect("a fresh block isn't empty");
            drop(block);
            then(context, Some(ProducerId(id)))
        }),
    )
}

/// The command that creates `__transaction_state` with Apache Kafka's settings. `brokers` is the number of registered ones.
#[must_use]
pub fn create_transaction_topic(
    broker: &ringlog_conf::BrokerConf,
    brokers: usize,
    id: ringlog_base::TopicId,
) -> Command {
    let conf = &broker.transactions;
    let replication_factor =
        broker.cluster.internal_replication_factor(conf.topic_replication_factor, brokers);
    let configs = SortedMap::from([
        ("cleanup.policy".to_owned(), "compact".to_owned()),
        ("min.insync.replicas".to_owned(), conf.topic_min_isr.min(replication_factor).to_string()),
        ("segment.bytes".to_owned(), conf.topic_segment_bytes.to_string()),
        ("unclean.leader.election.enable".to_owned(), "false".to_owned()),
    ]);
    let topic = NewTopic {
        name: TRANSACTIONS_TOPIC.into(),
        id,
        partitions: conf.topic_partitions,
        replication_factor,
        assignment: SortedMap::new(),
        configs,
    };
    command(topic, false)
}
