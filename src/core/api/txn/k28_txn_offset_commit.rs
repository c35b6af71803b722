//! TxnOffsetCommit (key 28), versions 0 to 6: commits offsets that take effect when the transaction is committed.
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 68, 74, 75. Up to version 4 the client
//! adds the group to its transaction beforehand. From version 5 on the broker does that here (KIP-890). There are no
//! deviations from Apache Kafka.

use super::{Api, Context, Plan, reply_error, txn_partition};
use crate::group::{group_partition, local_group_partition, split_commit};
use ringlog_base::{Call, ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, TransactionGuard};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::call::{GroupCall, GroupOp, GroupReply};
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply};
use ringlog_security::acl::AclOperation;
use ringlog_txn::call::{ProducerIdentity, TxnReply, VerifyOp};
use ringlog_wire::generated::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ringlog_wire::generated::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 28, name: "TxnOffsetCommit", min: 0, served_min: 0, max: 6, plan };

/// First version in which the broker adds the group to the transaction.
const IMPLICIT_FROM: i16 = 5;
/// First version whose clients know error 120 (TRANSACTION_ABORTABLE).
const ABORTABLE_FROM: i16 = 4;
/// First version that names topics by ID.
const IDS_FROM: i16 = 6;

/// The requested partitions, each with the error from this broker's own checks. Partitions that pass get the
/// coordinator's result.
type RequestedTopics = Vec<(Str, ringlog_base::TopicId, Vec<(i32, ErrorCode)>)>;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let mut request = TxnOffsetCommitRequest::decode(body, version)?;
    let topics = resolve_topics(context, &mut request);
    if request.topics.is_empty() {
        return Ok(answer(context, topics, &CommitErrors::NoPartitions));
    }
    // Only OffsetCommit accepts an empty group ID, for very old clients.
    if request.group_id.is_empty() {
        return Ok(answer(context, topics, &CommitErrors::All(ErrorCode::InvalidGroupId)));
    }
    let Ok(partition) = local_group_partition(context, &request.group_id) else {
        return Ok(answer(context, topics, &CommitErrors::All(ErrorCode::NotCoordinator)));
    };
    let op = PartitionOp::Guard {
        producer_id: ProducerId(request.producer_id),
        producer_epoch: ProducerEpoch(request.producer_epoch),
    };
    Ok(Plan::Partitions(
        vec![PartitionCall { partition, op }],
        Box::new(move |context, replies| match replies.first() {
            // The transaction is already open in the group's partition.
            Some(PartitionReply::Guarded { error: ErrorCode::None, guard: None }) => {
                commit(context, request, topics, None)
            }
            Some(PartitionReply::Guarded { error: ErrorCode::None, guard: Some(guard) }) => {
                confirm_membership(context, request, topics, *guard)
            }
            _ => answer(context, topics, &CommitErrors::All(ErrorCode::CoordinatorNotAvailable)),
        }),
    ))
}

/// Finds the partitions whose offsets the client may commit, and removes the others from the request.
fn resolve_topics(context: &Context<'_>, request: &mut TxnOffsetCommitRequest) -> RequestedTopics {
    let by_id = context.header.version >= IDS_FROM;
    let access = context
        .authorize_transactional_id(AclOperation::Write, &request.transactional_id)
        .and_then(|()| context.authorize_group(AclOperation::Read, &request.group_id));
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &mut request.topics {
        let id = topic.topic_id;
        let access =
            access.and_then(|()| context.authorize_topic_or_id(AclOperation::Read, &topic.name, id, by_id));
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let mut name = topic.name.clone();
        topic.partitions.retain(|partition| {
            let index = PartitionIndex(partition.partition_index);
            let found = access.and_then(|()| crate::resolve(context, &topic.name, id, by_id, index));
            let error = found.as_ref().err().copied().unwrap_or_default();
            if let Ok((found, _)) = found {
                name = found.name.clone();
            }
            partitions.push((partition.partition_index, error));
            error.is_ok()
        });
        topics.push((topic.name.clone(), topic.topic_id, partitions));
        topic.name = name;
    }
    request.topics.retain(|topic| !topic.partitions.is_empty());
    topics
}

/// Asks the transaction coordinator to verify that the group is part of the transaction, or to add it.
fn confirm_membership(
    context: &Context<'_>,
    request: TxnOffsetCommitRequest,
    topics: RequestedTopics,
    guard: TransactionGuard,
) -> Plan {
    let homes = txn_partition(context, &request.transactional_id).and_then(|coordinator| {
        group_partition(context, &request.group_id).map(|offsets| (coordinator, offsets.partition.0))
    });
    let (partition, index) = match homes {
        Ok(homes) => homes,
        Err(error) => return answer(context, topics, &CommitErrors::All(error)),
    };
    let transactional_id = request.transactional_id.clone();
    let producer = ProducerIdentity {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let partitions = vec![(Str::from_static(OFFSETS_TOPIC), index)];
    let add_missing = context.header.version >= IMPLICIT_FROM;
    let guard = if add_missing { TransactionGuard::ProducerEpoch } else { guard };
    Plan::Verify(
        vec![Call { partition, op: VerifyOp { transactional_id, producer, partitions, add_missing } }],
        Box::new(move |context, replies| {
            let error = match replies.first() {
                Some(TxnReply::Partitions(errors)) => errors.first().copied().unwrap_or_default(),
                Some(other) => reply_error(other),
                None => ErrorCode::UnknownServerError,
            };
            match to_group_error(error, context.header.version) {
                ErrorCode::None => commit(context, request, topics, Some(guard)),
                error => answer(context, topics, &CommitErrors::All(error)),
            }
        }),
    )
}

/// Translates the transaction coordinator's errors into the errors that a client expects from the group coordinator.
fn to_group_error(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_FROM => ErrorCode::InvalidTxnState,
        ErrorCode::ConcurrentTransactions if version < IMPLICIT_FROM => ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator => {
            ErrorCode::CoordinatorLoadInProgress
        }
        other => other,
    }
}

fn commit(
    context: &Context<'_>,
    mut request: TxnOffsetCommitRequest,
    topics: RequestedTopics,
    guard: Option<TransactionGuard>,
) -> Plan {
    let Ok(partition) = local_group_partition(context, &request.group_id) else {
        return answer(context, topics, &CommitErrors::All(ErrorCode::NotCoordinator));
    };
    let parts = split_commit(std::mem::take(&mut request.topics), |topic| &mut topic.partitions);
    let call = |topics| {
        let (request, version) =
            (TxnOffsetCommitRequest { topics, ..request.clone() }, context.header.version);
        GroupCall {
            partition,
            op: GroupOp::CommitInTransaction { request, version, guard, user: context.memory_holder() },
        }
    };
    Plan::Groups(
        parts.into_iter().map(call).collect(),
        Box::new(move |context, replies| answer(context, topics, &commit_errors(replies))),
    )
}

/// Merges the coordinator's replies. If any call has failed, all partitions get its error, and the client retries them.
fn commit_errors(replies: Vec<GroupReply>) -> CommitErrors {
    let mut errors = Vec::new();
    for reply in replies {
        match reply {
            GroupReply::CommitInTransaction(response) => {
                let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
                errors.extend(partitions.map(|partition| partition.error_code));
            }
            GroupReply::Failed(error) => return CommitErrors::All(error),
            _ => return CommitErrors::All(ErrorCode::UnknownServerError),
        }
    }
    CommitErrors::Each(errors)
}

/// The coordinator's error codes for the partitions of a commit.
enum CommitErrors {
    /// The request has no partitions to commit, so no coordinator was asked.
    NoPartitions,
    /// One error for all partitions.
    All(ErrorCode),
    /// One error for each partition, in order.
    Each(Vec<i16>),
}

/// Builds the response, with all partitions in the order of the request.
fn answer(context: &Context<'_>, topics: RequestedTopics, errors: &CommitErrors) -> Plan {
    let mut each = match errors {
        CommitErrors::Each(errors) => errors.iter(),
        CommitErrors::NoPartitions | CommitErrors::All(_) => [].iter(),
    };
    let whole = if let CommitErrors::All(error) = errors { error.code() } else { 0 };
    let mut partition = |(partition_index, error): (i32, ErrorCode)| {
        let error_code = match error {
            ErrorCode::None => each.next().copied().unwrap_or(whole),
            error => error.code(),
        };
        TxnOffsetCommitResponsePartition { partition_index, error_code }
    };
    let topics = topics.into_iter().map(|(name, topic_id, partitions)| TxnOffsetCommitResponseTopic {
        name,
        topic_id,
        partitions: partitions.into_iter().map(&mut partition).collect(),
    });
    let topics = topics.collect();
    context.respond(&TxnOffsetCommitResponse { topics, ..Default::default() })
}
