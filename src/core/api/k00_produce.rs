//! Produce (key 0), versions 3 to 13. Versions 0 to 2 are advertised but rejected, as in Kafka (KAFKA-18659).
//!
//! The shard that receives the request validates each partition's batch, and the shard that owns the partition appends
//! it. The record bytes are not copied on the way. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, rows 32 to 58.
//!
//! Deviations from Apache Kafka:
//! - Compressed data that is damaged is error 87 instead of -1.
//! - Records must have consecutive offset deltas under every codec.
//! - A batch whose records exceed the topic's `DecompressLimits` is error 10.
//! - The checks of one request have a limit on their time and memory. Batches beyond the limit get error 7, which
//!   clients retry. The connection then ends, so that no later request overtakes these batches.
//! - A batch that would skip one that its partition has just rejected with a retriable error gets that error too.
//! - A mirrored topic is read-only: error 44, or error 19 while it is being promoted.
//! - A topic may demand records that fit its schemas (`schemas`): error 87, or error 19 if they can't be checked now.
//! - Errors that Kafka returns without a message have one.

mod checks;
mod schemas;
mod topic_codec;

pub use schemas::SchemaAccess;

use super::{
    Api, Authorized, Context, Plan, has_replica, leads, partition_of, resolve, resolve_topic, steps,
};
use checks::{BatchChecks, CheckResult, InvalidRecordSearch};
use ringlog_base::{ErrorCode, NodeId, PartitionIndex, SortedSet, TopicId, TopicPartition};
use ringlog_cluster::{MirroredTopic, Phase, Topic, is_internal_topic};
use ringlog_replica::call::{
    BatchTransaction, InvalidRecords, PartitionCall, PartitionOp, PartitionReply, ProduceOp, Produced,
};
use ringlog_security::acl::AclOperation;
use ringlog_wire::batch::{BatchError, BatchMeta, InvalidRecord};
use ringlog_wire::generated::produce_request::TopicProduceData;
use ringlog_wire::generated::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use ringlog_wire::generated::{ProduceRequest, ProduceResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};
use schemas::{Faults, Objection};

pub(super) const API: Api = Api { key: 0, name: "Produce", min: 0, served_min: 3, max: 13, plan };

/// First version whose response names the leader if this broker doesn't lead the partition (KIP-951).
const LEADER_HINT_FROM: i16 = 10;
/// First version that names topics by ID.
const IDS_FROM: i16 = 13;

/// Error and message of a batch that is rejected before it reaches the log.
type Rejection = (ErrorCode, Option<Str>);

/// Request fields that apply to all batches.
struct RequestParams {
    acks: i16,
    timeout_ms: i32,
    transactional_id: Option<Str>,
}

/// The result for one partition: an error, or the index of the call that will deliver the result.
enum PendingProduce {
    Rejected(Rejection),
    /// If there is an error, the batch is rejected, and the call only tells the partition or reads its log start offset.
    Call(usize, Option<Rejection>),
    /// The batch is rejected because of records that don't fit the topic's schemas. The call counts them.
    Invalid(usize, Box<Faults>),
    /// The batch still has to be validated on a helper thread.
    Unchecked(TopicPartition),
}

struct PendingTopic {
    name: Str,
    id: TopicId,
    partitions: Vec<(PartitionIndex, PendingProduce)>,
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = ProduceRequest::decode(body, context.header.version)?;
    let batches = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum();
    Ok(steps::between_passes(context, batches, |context| authorize_topics(context, request)))
}

fn authorize_topics(context: &Context<'_>, request: ProduceRequest) -> Plan {
    let params = RequestParams {
        acks: request.acks,
        timeout_ms: request.timeout_ms,
        transactional_id: request.transactional_id.filter(|id| !id.is_empty()),
    };
    let transaction_access = authorize_transaction(context, &request.topic_data, &params);
    let authorize = move |context: &Context<'_>, topic: TopicProduceData| {
        let (name, id, by_id) = (&topic.name, topic.topic_id, context.header.version >= IDS_FROM);
        let access = transaction_access
            .and_then(|()| context.authorize_topic_or_id(AclOperation::Write, name, id, by_id));
        (topic, access)
    };
    steps::map_many(context, request.topic_data, steps::MANY, authorize, |context, topics| {
        let (calls, checks, pending) = (Vec::new(), BatchChecks::default(), Vec::with_capacity(topics.len()));
        Admission { params, calls, checks, topics: pending, is_within_topic: false }.step(context, topics)
    })
}

/// The batches of a request that have been checked so far.
struct Admission {
    params: RequestParams,
    calls: Vec<PartitionCall>,
    checks: BatchChecks,
    topics: Vec<PendingTopic>,
    /// Whether the last entry of `topics` still has batches to check.
    is_within_topic: bool,
}

impl Admission {
    /// Checks the batches of each topic that the client may write to, `steps::MANY` in a step, and then appends them.
    fn step(
        mut self,
        context: &Context<'_>,
        authorized: &mut dyn ExactSizeIterator<Item = Authorized<TopicProduceData>>,
    ) -> Plan {
        let mut room = steps::MANY;
        while let Some((mut topic, access)) = authorized.next() {
            let count = topic.partition_data.len().min(room);
            self.check(context, &mut topic, access, count);
            room = room.saturating_sub(count.max(1));
            if room == 0 && (self.is_within_topic || authorized.len() > 0) {
                let rest: Vec<_> =
                    self.is_within_topic.then_some((topic, access)).into_iter().chain(authorized).collect();
                let then = Box::new(|context: &Context<'_>, ()| self.step(context, &mut rest.into_iter()));
                return Plan::Pause { needs_memory: false, then };
            }
        }
        self.finish(context)
    }

    /// Takes the first `count` batches out of a topic, and checks them.
    fn check(
        &mut self,
        context: &Context<'_>,
        topic: &mut TopicProduceData,
        access: Result<(), ErrorCode>,
        count: usize,
    ) {
        let Admission { params, calls, checks, topics, is_within_topic } = self;
        let (name, id, batches) = (&topic.name, topic.topic_id, &mut topic.partition_data);
        let found = resolve_topic(context, name, id, context.header.version >= IDS_FROM);
        let (refusal, codec) = found.map_or((None, None), |topic| {
            (admit(context, topic, params).err(), topic_codec::configured_codec(context, topic))
        });
        let demands = found.ok().and_then(|topic| context.schemas.demands(context.cluster, topic));
        if !*is_within_topic {
            // Don't keep a slice of the request: it would hold the whole frame in memory while the response waits for
            // followers.
            let name = found
                .ok()
                .filter(|_| !name.is_empty())
                .map_or_else(|| name.detached(), |known| known.name.clone());
            topics.push(PendingTopic { name, id, partitions: Vec::with_capacity(batches.len()) });
            calls.reserve(if access.is_ok() { batches.len() } else { 0 });
        }
        let partitions = &mut topics.last_mut().expect("a topic has begun").partitions;
        for data in batches.drain(..count) {
            let index = PartitionIndex(data.index);
            let records = data.records.and_then(|records| records.0.into_iter().next());
            let target =
                access.and(found).and_then(|topic| partition_of(topic, index)).map_err(|error| (error, None));
            let target = target.and_then(|target| refusal.clone().map_or(Ok(target), Err));
            let pending = match target {
                Err(refusal) => PendingProduce::Rejected(refusal),
                Ok((topic, partition)) if !leads(context, topic, index) => {
                    let meta = records.and_then(|bytes| BatchMeta::read(&bytes));
                    match meta.filter(|meta| meta.is_idempotent() && has_replica(context, partition)) {
                        Some(meta) => {
                            let op = PartitionOp::Reject(meta, ErrorCode::NotLeaderOrFollower);
                            calls.push(PartitionCall { partition, op });
                            PendingProduce::Call(calls.len() - 1, None)
                        }
                        None => PendingProduce::Rejected((ErrorCode::NotLeaderOrFollower, None)),
                    }
                }
                Ok((topic, partition)) => {
                    match checks.check(context, topic, codec, demands.clone(), records.unwrap_or_default()) {
                        Some(checked) => add_call(context, partition, checked, params, calls),
                        None => PendingProduce::Unchecked(partition),
                    }
                }
            };
            partitions.push((index, pending));
        }
        *is_within_topic = !batches.is_empty();
    }

    /// Lets a helper thread check the batches that the shard has deferred, and appends all batches.
    fn finish(mut self, context: &Context<'_>) -> Plan {
        if !self.checks.needs_job() {
            return append(context, self.calls, self.topics, self.params.acks);
        }
        if self.checks.is_behind() {
            return Plan::CatchUp(Box::new(|context, has_succeeded| {
                self.checks.end_catching_up(context, has_succeeded);
                self.finish(context)
            }));
        }
        Plan::compute(std::mem::take(&mut self.checks), move |context, checks| {
            if checks.is_behind() {
                return Admission { checks, ..self }.finish(context);
            }
            if checks.has_caught_up_in_vain() {
                context.schemas.missed_ms.set(context.now_ms);
            }
            let Admission { params, mut calls, mut topics, .. } = self;
            let mut results = checks.into_results();
            for (_, pending) in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                if let PendingProduce::Unchecked(partition) = *pending
                    && let Some(checked) = results.next()
                {
                    *pending = add_call(context, partition, checked, &params, &mut calls);
                }
            }
            append(context, calls, topics, params.acks)
        })
    }
}

/// Sends the batches to their partitions, and builds the response from the results.
fn append(context: &Context<'_>, calls: Vec<PartitionCall>, topics: Vec<PendingTopic>, acks: i16) -> Plan {
    let then = move |context: &Context<'_>, replies| {
        let mut search = InvalidRecordSearch::new(replies);
        if acks != 0 && search.is_needed() {
            return Plan::compute(search, move |context, search| {
                answer(context, topics, &search.replies, acks)
            });
        }
        answer(context, topics, &search.replies, acks)
    };
    steps::between_passes(context, calls.len(), |_| Plan::Partitions(calls, Box::new(then)))
}

/// A batch can belong to a transaction only if the request has a transactional ID that the client may use
/// (`docs/internals/kafka-behaviour.md`, row 66). Like Kafka, reject the whole request otherwise.
fn authorize_transaction(
    context: &Context<'_>,
    topics: &[TopicProduceData],
    params: &RequestParams,
) -> Result<(), ErrorCode> {
    if !topics.iter().any(has_transactional_batch) {
        return Ok(());
    }
    let id = params.transactional_id.as_ref().ok_or(ErrorCode::TransactionalIdAuthorizationFailed)?;
    context.authorize_transactional_id(AclOperation::Write, id)
}

/// Describes the transaction that the coordinator must verify before a batch may begin it in a partition.
///
/// # Errors
/// NOT_ENOUGH_REPLICAS (19), which clients retry, if `__transaction_state` doesn't exist yet. The client gets a more
/// specific answer from FindCoordinator.
fn transaction(context: &Context<'_>, id: &Str, topic: TopicId) -> Result<Box<BatchTransaction>, ErrorCode> {
    let topic = context.cluster.topic_by_id(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let home = super::txn::txn_partition(context, id);
    Ok(Box::new(BatchTransaction {
        transactional_id: id.clone(),
        coordinator: home.map_err(|_| ErrorCode::NotEnoughReplicas)?,
        topic: topic.name.clone(),
        version: context.header.version,
    }))
}

fn has_transactional_batch(topic: &TopicProduceData) -> bool {
    let batches = topic.partition_data.iter().filter_map(|data| data.records.as_ref()?.0.first());
    batches.filter_map(|bytes| BatchMeta::read(bytes)).any(|meta| meta.magic == 2 && meta.is_transactional())
}

/// Runs the checks that are the same for all batches of a topic.
fn admit(context: &Context<'_>, topic: &Topic, params: &RequestParams) -> Result<(), Rejection> {
    if !(-1..=1).contains(&params.acks) {
        return Err((ErrorCode::InvalidRequiredAcks, None));
    }
    if is_internal_topic(&topic.name) && context.header.client_id.as_deref() != Some("__admin_client") {
        let why = "only the broker writes to internal topics";
        return Err((ErrorCode::InvalidTopicException, Some(Str::from_static(why))));
    }
    // In the later phases the partition answers, with an error that producers retry until the topic is promoted.
    let is_far_from_promotion = |it: &&MirroredTopic| matches!(it.phase, Phase::Copying | Phase::Paused);
    if let Some(MirroredTopic { mirror, .. }) =
        context.cluster.mirrored(topic.id).filter(is_far_from_promotion)
    {
        let why = format!("the topic is a read-only copy until the mirror {mirror} promotes it");
        return Err((ErrorCode::PolicyViolation, Some(why.into())));
    }
    Ok(())
}

/// Adds the call that appends the batch. If the batch is invalid and the response must have the log start offset, adds
/// a call that reads that offset instead.
fn add_call(
    context: &Context<'_>,
    partition: TopicPartition,
    checked: CheckResult,
    params: &RequestParams,
    calls: &mut Vec<PartitionCall>,
) -> PendingProduce {
    let refused = |error: BatchError| (error.error_code(), Some(Str::from(error.message())));
    let (op, refusal) = match checked {
        Ok(checks::CheckedBatch { bytes: batch, meta, contents, objection }) => {
            if let Some(refused) = objection.and_then(|it| add_objection(partition, meta, *it, calls)) {
                return refused;
            }
            let id = params.transactional_id.as_ref().filter(|_| meta.is_transactional());
            let transaction = match id.map(|id| transaction(context, id, partition.topic)).transpose() {
                Ok(transaction) => transaction,
                Err(error) => return PendingProduce::Rejected((error, None)),
            };
            let (acks, timeout_ms) = (params.acks, params.timeout_ms);
            (PartitionOp::Produce(ProduceOp { meta, contents, batch, acks, timeout_ms, transaction }), None)
        }
        Err(error) if error.includes_log_start() => (PartitionOp::Describe, Some(refused(error))),
        Err(error) => return PendingProduce::Rejected(refused(error)),
    };
    calls.push(PartitionCall { partition, op });
    PendingProduce::Call(calls.len() - 1, refusal)
}

/// Tells the partition what the validation has found. Returns the result if the batch isn't appended.
fn add_objection(
    partition: TopicPartition,
    meta: BatchMeta,
    objection: Objection,
    calls: &mut Vec<PartitionCall>,
) -> Option<PendingProduce> {
    let call = calls.len();
    let (op, pending) = match objection {
        Objection::Invalid(faults) => {
            let op =
                PartitionOp::CountInvalid { records: faults.count as u64, example: faults.example.clone() };
            (op, (!faults.refused.is_empty()).then(|| PendingProduce::Invalid(call, Box::new(faults))))
        }
        Objection::Undecided(why) => {
            // All clients retry this error, and know that the batch wasn't appended.
            let error = ErrorCode::NotEnoughReplicas;
            (
                PartitionOp::Reject(meta, error),
                Some(PendingProduce::Call(call, Some((error, Some(why.into()))))),
            )
        }
        Objection::Behind => unreachable!("the batch is checked again when the broker has caught up"),
    };
    calls.push(PartitionCall { partition, op });
    pending
}

fn answer(context: &Context<'_>, topics: Vec<PendingTopic>, replies: &[PartitionReply], acks: i16) -> Plan {
    let mut failed = false;
    let mut leaders = SortedSet::new();
    let topics: Vec<TopicProduceResponse> = topics
        .into_iter()
        .map(|PendingTopic { name, id, partitions }| {
            let fill = |(index, pending)| {
                let response = response(context, &name, id, index, pending, replies);
                failed |= response.error_code != 0;
                leaders.extend(Some(NodeId(response.current_leader.leader_id)).filter(|id| id.0 >= 0));
                response
            };
            let partitions = partitions.into_iter().map(fill).collect();
            TopicProduceResponse { name: name.clone(), topic_id: id, partition_responses: partitions }
        })
        .collect();
    match acks {
        // With acks=0 the client expects no response. Closing the connection is the only way to report an error
        // (`docs/internals/kafka-behaviour.md`, row 37).
        0 if failed => {
            let response = ProduceResponse { responses: topics, ..ProduceResponse::default() };
            context.subject.borrow_mut().keep_unsent(&response, context.header.version);
            Plan::Close("a produce request with acks=0 failed")
        }
        0 => Plan::NoResponse,
        _ => {
            let node_endpoints = leaders.into_iter().filter_map(|id| endpoint(context, id)).collect();
            let response = ProduceResponse { responses: topics, throttle_time_ms: 0, node_endpoints };
            context.respond(&response)
        }
    }
}

/// The result for a partition's batch, and the error message for the response.
fn outcome(pending: PendingProduce, replies: &[PartitionReply]) -> (Produced, Option<Str>) {
    let failed = |error| Produced::rejected(error, None);
    match pending {
        PendingProduce::Rejected((error, message)) => (failed(error), message),
        PendingProduce::Unchecked(_) => (failed(ErrorCode::UnknownServerError), None),
        PendingProduce::Invalid(call, _) => {
            outcome(PendingProduce::Call(call, Some((ErrorCode::InvalidRecord, None))), replies)
        }
        PendingProduce::Call(call, refusal) => match (replies.get(call), refusal) {
            (Some(PartitionReply::Produced(produced)), Some((error, message))) if produced.error == error => {
                (produced.clone(), message)
            }
            (Some(PartitionReply::Produced(produced)), _) => {
                (produced.clone(), produced.message.map(Str::from_static))
            }
            // If the partition no longer exists, report that error instead of the batch's.
            (Some(PartitionReply::Described { error, .. }), Some(_)) if !error.is_ok() => {
                (failed(*error), None)
            }
            (Some(PartitionReply::Described { log_start_offset, .. }), Some((error, message))) => {
                (Produced { log_start_offset: *log_start_offset, ..failed(error) }, message)
            }
            _ => (failed(ErrorCode::UnknownServerError), None),
        },
    }
}

fn response(
    context: &Context<'_>,
    name: &Str,
    id: TopicId,
    index: PartitionIndex,
    mut pending: PendingProduce,
    replies: &[PartitionReply],
) -> PartitionProduceResponse {
    let (mut count, mut record_errors) = match &mut pending {
        PendingProduce::Invalid(_, faults) => (faults.count, std::mem::take(&mut faults.refused)),
        _ => (0, Vec::new()),
    };
    let (produced, mut message) = outcome(pending, replies);
    let find = || resolve(context, name, id, context.header.version >= IDS_FROM, index).ok();
    let leader = || {
        let (topic, _) = find()?;
        let partition = topic.partitions.get(usize::try_from(index.0).ok()?)?;
        Some(LeaderIdAndEpoch {
            leader_id: context.leader_of(partition).0,
            leader_epoch: partition.leader_epoch.0,
        })
    };
    if let Some(invalid_records) = &produced.invalid_records {
        let partition = format!("{}-{index}", find().map_or("", |(topic, _)| &topic.name));
        record_errors = invalid_records
            .records
            .iter()
            .map(|fault| record_error(invalid_records, fault, &partition))
            .collect();
        count = invalid_records.count;
    }
    if produced.error == ErrorCode::InvalidRecord && !record_errors.is_empty() {
        message = Some(summary(count, &record_errors).into());
    }
    let names_leader =
        produced.error == ErrorCode::NotLeaderOrFollower && context.header.version >= LEADER_HINT_FROM;
    PartitionProduceResponse {
        index: index.0,
        error_code: produced.error.code(),
        base_offset: produced.base_offset,
        log_append_time_ms: produced.log_append_time_ms,
        log_start_offset: produced.log_start_offset,
        record_errors,
        error_message: message,
        current_leader: if names_leader { leader() } else { None }.unwrap_or_default(),
    }
}

/// The error entry of one invalid record, with Kafka's message (KIP-467).
fn record_error(
    invalid_records: &InvalidRecords,
    fault: &InvalidRecord,
    partition: &str,
) -> BatchIndexAndErrorMessage {
    let (from, upto) = invalid_records.requirements.timestamp_range.unwrap_or((i64::MIN, i64::MAX));
    let message = match fault.timestamp {
        None => format!("Compacted topic cannot accept message without key in topic partition {partition}"),
        Some(timestamp) => format!(
            "Timestamp {timestamp} of message with offset {} is out of range. The timestamp should be within [{from}, \
             {upto}]",
            fault.index
        ),
    };
    BatchIndexAndErrorMessage { batch_index: fault.index, batch_index_error_message: Some(message.into()) }
}

/// The error message of a batch that is rejected because of its records. The text is Kafka's.
fn summary(count: usize, errors: &[BatchIndexAndErrorMessage]) -> String {
    let shown = errors.iter().take(3).map(|error| {
        let message = error.batch_index_error_message.as_deref().unwrap_or_default();
        format!("RecordError(batchIndex={}, message='{message}')", error.batch_index)
    });
    format!(
        "One or more records have been rejected due to {count} record errors in total, and only showing the first three \
         errors at most: [{}]",
        shown.collect::<Vec<_>>().join(", ")
    )
}

fn endpoint(context: &Context<'_>, id: NodeId) -> Option<NodeEndpoint> {
    let (broker, endpoint) = context.reachable_broker(id)?;
    let (host, port) = (endpoint.host.clone(), i32::from(endpoint.port));
    Some(NodeEndpoint { node_id: id.0, host, port, rack: broker.rack.clone() })
}

#[cfg(test)]
pub(super) mod schema_tests;
#[cfg(test)]
mod tests;
