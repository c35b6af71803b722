//! AddPartitionsToTxn (key 24), versions 0 to 5: adds partitions to a transaction. Versions 0 to 3 are for clients.
//! Versions 4 and 5 are for brokers, which verify or add partitions of many transactions at once (KIP-890). Kafka's
//! behaviour is described in `docs/internals/kafka-behaviour.md`, rows 63, 65, 67. There are no deviations from Apache
//! Kafka.

use super::{Api, Context, Plan, call_coordinator, call_coordinators, error_for_version, reply_error};
use crate::{resolve_by_name, steps};
use ringlog_base::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId};
use ringlog_cluster::is_internal_topic;
use ringlog_security::acl::AclOperation;
use ringlog_txn::call::{NamedPartition, ProducerIdentity, Protocol, TxnOp, TxnReply};
use ringlog_wire::generated::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ringlog_wire::generated::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use ringlog_wire::generated::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 24, name: "AddPartitionsToTxn", min: 0, served_min: 0, max: 5, plan };

/// First version with several transactions in a request.
const BATCHED_FROM: i16 = 4;
/// First version whose clients know error 90 (PRODUCER_FENCED).
const FENCED_FROM: i16 = 2;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: AddPartitionsToTxnRequest) -> Plan {
    if context.header.version >= BATCHED_FROM {
        return match context.authorize_cluster(AclOperation::ClusterAction) {
            Ok(()) => batched(context, request.transactions),
            Err(error) => context
                .respond(&AddPartitionsToTxnResponse { error_code: error.code(), ..Default::default() }),
        };
    }
    let transactional_id = request.v3_and_below_transactional_id;
    let producer = ProducerIdentity {
        id: ProducerId(request.v3_and_below_producer_id),
        epoch: ProducerEpoch(request.v3_and_below_producer_epoch),
    };
    let partitions = named(&request.v3_and_below_topics);
    let checked = match context.authorize_transactional_id(AclOperation::Write, &transactional_id) {
        Ok(()) => check(context, &request.v3_and_below_topics, |topic| authorize_write(context, topic)),
        Err(error) => vec![error; partitions.len()],
    };
    if checked.iter().any(|error| !error.is_ok()) {
        return respond_one(context, &results(&partitions, &checked));
    }
    let asked = partitions.clone();
    let (protocol, wait_for_previous) = (Protocol::V1, false);
    let op = TxnOp::Add {
        transactional_id: transactional_id.clone(),
        producer,
        partitions,
        protocol,
        wait_for_previous,
    };
    call_coordinator(context, &transactional_id, op, move |context, reply| {
        respond_one(context, &results(&asked, &errors(context, &reply, asked.len())))
    })
}

/// Answers versions 4 and 5, which have several transactions.
fn batched(context: &Context<'_>, transactions: Vec<AddPartitionsToTxnTransaction>) -> Plan {
    let mut asked = Vec::with_capacity(transactions.len());
    let mut ops = Vec::with_capacity(transactions.len());
    for transaction in transactions {
        let producer = ProducerIdentity {
            id: ProducerId(transaction.producer_id),
            epoch: ProducerEpoch(transaction.producer_epoch),
        };
        let (id, partitions) = (transaction.transactional_id, named(&transaction.topics));
        let checked = check(context, &transaction.topics, |_| Ok(()));
        let whole = checked.iter().all(|error| error.is_ok());
        asked.push((id.clone(), partitions.clone(), (!whole).then_some(checked)));
        let transactional_id = id.clone();
        let op = if transaction.verify_only {
            TxnOp::Verify { transactional_id, producer, partitions }
        } else {
            let (protocol, wait_for_previous) = (Protocol::V2, false);
            TxnOp::Add { transactional_id, producer, partitions, protocol, wait_for_previous }
        };
        ops.extend(whole.then_some((id, op)));
    }
    call_coordinators(context, ops, move |context, replies| {
        let mut replies = replies.into_iter();
        let results = asked.into_iter().map(|(transactional_id, partitions, refused)| {
            let errors = refused.unwrap_or_else(|| {
                let reply = replies.next().unwrap_or(TxnReply::Failed(ErrorCode::UnknownServerError));
                errors(context, &reply, partitions.len())
            });
            AddPartitionsToTxnResult { transactional_id, topic_results: results(&partitions, &errors) }
        });
        let results_by_transaction = results.collect();
        context.respond(&AddPartitionsToTxnResponse { results_by_transaction, ..Default::default() })
    })
}

fn named(topics: &[AddPartitionsToTxnTopic]) -> Vec<NamedPartition> {
    let topics =
        topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.name.clone(), *index)));
    topics.collect()
}

/// Nobody may write to internal topics.
fn authorize_write(context: &Context<'_>, topic: &Str) -> Result<(), ErrorCode> {
    if is_internal_topic(topic) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    context.authorize_topic(AclOperation::Write, topic)
}

/// Checks all partitions. If a partition is rejected, the other partitions get OPERATION_NOT_ATTEMPTED (55).
fn check(
    context: &Context<'_>,
    topics: &[AddPartitionsToTxnTopic],
    authorize: impl Fn(&Str) -> Result<(), ErrorCode>,
) -> Vec<ErrorCode> {
    let mut found = Vec::new();
    for topic in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        let access = authorize(&topic.name);
        found.extend(topic.partitions.iter().map(|index| {
            let partition =
                access.and_then(|()| resolve_by_name(context, &topic.name, PartitionIndex(*index)));
            partition.err().unwrap_or_default()
        }));
    }
    if found.iter().all(|error| error.is_ok()) {
        return found;
    }
    let spoiled = |error: ErrorCode| if error.is_ok() { ErrorCode::OperationNotAttempted } else { error };
    found.into_iter().map(spoiled).collect()
}

fn errors(context: &Context<'_>, reply: &TxnReply, count: usize) -> Vec<ErrorCode> {
    let version = context.header.version;
    let for_version = |error: ErrorCode| error_for_version(FENCED_FROM, version, error);
    match reply {
        TxnReply::Partitions(errors) => errors.iter().copied().map(for_version).collect(),
        other => vec![for_version(reply_error(other)); count],
    }
}

/// Groups the errors by topic, in the order of the request.
fn results(partitions: &[NamedPartition], errors: &[ErrorCode]) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut topics: Vec<AddPartitionsToTxnTopicResult> = Vec::new();
    for ((topic, partition_index), error) in partitions.iter().zip(errors) {
        let (partition_index, partition_error_code) = (*partition_index, error.code());
        let result = AddPartitionsToTxnPartitionResult { partition_index, partition_error_code };
        match topics.last_mut().filter(|last| last.name == *topic) {
            Some(last) => last.results_by_partition.push(result),
            None => {
                let name: Str = topic.clone();
                topics.push(AddPartitionsToTxnTopicResult { name, results_by_partition: vec![result] });
            }
        }
    }
    topics
}

fn respond_one(context: &Context<'_>, results: &[AddPartitionsToTxnTopicResult]) -> Plan {
    let results_by_topic_v3_and_below = results.to_vec();
    context.respond(&AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() })
}
