//! Verifies transactions. A batch that begins a transaction in its partition waits until the transaction's coordinator
//! has confirmed that the partition is part of it (KIP-890; row 65 of `docs/internals/kafka-behaviour.md`). Later
//! batches of the producer wait too, because their order must not change.

use super::effects::PendingEffects;
use ringlog_base::limits::UNVERIFIED_BATCHES_PER_PRODUCER_MAX;
use ringlog_base::{
    Call, ErrorCode, ProducerEpoch, ProducerId, ReplyTo, SortedMap, TopicPartition, TransactionGuard,
};
use ringlog_replica::AppendOrigin;
use ringlog_replica::call::{BatchTransaction, PartitionReply, ProduceOp, Produced};
use ringlog_shard_context::message::{BrokerCalls, ProducerPartition, ToInterBroker, ToPartitions};
use ringlog_txn::call::{ProducerIdentity, VerifyOp};
use ringlog_wire::Str;
use std::collections::VecDeque;

/// The errors of `for_client` after which a producer sends its batch again.
pub const RETRIABLE: [ErrorCode; 2] = [ErrorCode::NotEnoughReplicas, ErrorCode::ConcurrentTransactions];

/// The waiting batches of one producer in one partition.
struct Held {
    /// The producer's transaction state, which must not change until the coordinator has answered.
    guard: TransactionGuard,
    /// The producer epoch that is being verified.
    epoch: ProducerEpoch,
    batches: VecDeque<(ReplyTo, ProduceOp)>,
}

/// All waiting batches of this shard.
#[derive(Default)]
pub struct HeldBatches(SortedMap<ProducerPartition, Held>);

/// A partition that a transaction's coordinator has to verify.
pub struct VerificationRequest {
    at: ProducerPartition,
    transaction: BatchTransaction,
    epoch: ProducerEpoch,
}

/// The key by which requests to a coordinator are combined: the coordinator's partition, the transactional ID, the
/// producer, and the version of the Produce requests.
type Transaction = (TopicPartition, Str, ProducerId, ProducerEpoch, i16);

impl HeldBatches {
    pub fn has(&self, at: ProducerPartition) -> bool {
        self.0.contains_key(&at)
    }

    /// Queues a batch that has to wait for the verification of its transaction. Returns any other batch.
    pub fn hold(
        &mut self,
        at: ProducerPartition,
        guard: Option<TransactionGuard>,
        to: ReplyTo,
        op: ProduceOp,
        pending: &mut PendingEffects,
    ) -> Option<ProduceOp> {
        if let Some(held) = self.0.get_mut(&at) {
            if held.batches.len() < UNVERIFIED_BATCHES_PER_PRODUCER_MAX {
                held.batches.push_back((to, op));
            } else {
                let rejected = Produced::rejected(ErrorCode::NotEnoughReplicas, None);
                pending.reply(to, PartitionReply::Produced(rejected));
            }
            return None;
        }
        let (Some(guard), Some(transaction)) = (guard, op.transaction.as_deref()) else {
            return Some(op);
        };
        let (epoch, transaction) = (op.meta.producer_epoch, transaction.clone());
        let guard = if transaction.is_implicit() { TransactionGuard::ProducerEpoch } else { guard };
        pending.verify(VerificationRequest { at, transaction, epoch });
        self.0.insert(at, Held { guard, epoch, batches: VecDeque::from([(to, op)]) });
        None
    }

    /// Removes a producer's batches after the coordinator has answered. Returns them in order, each with its origin or
    /// with the reply that rejects it.
    pub fn release(
        &mut self,
        at: ProducerPartition,
        error: ErrorCode,
    ) -> impl Iterator<Item = (ReplyTo, ProduceOp, Result<AppendOrigin, Produced>)> + use<> {
        let judge = move |op: &ProduceOp, guard, epoch| {
            // The coordinator's answer holds only for the verified producer epoch. A batch of a later transaction needs
            // its own verification.
            if op.meta.producer_epoch != epoch {
                return Ok(AppendOrigin::Client);
            }
            if !error.is_ok() {
                let unadded = error == ErrorCode::InvalidTxnState;
                let why = unadded.then_some("Partition was not added to the transaction");
                return Err(Produced::rejected(error, why));
            }
            let implicit = op.transaction.as_deref().is_some_and(BatchTransaction::is_implicit);
            Ok(AppendOrigin::Verified { guard, implicit })
        };
        self.0.remove(&at).into_iter().flat_map(move |Held { guard, epoch, batches }| {
            batches.into_iter().map(move |(to, op)| {
                let verdict = judge(&op, guard, epoch);
                (to, op, verdict)
            })
        })
    }
}

/// Combines the partitions of a transaction into one request to its coordinator.
pub fn by_transaction(requests: Vec<VerificationRequest>) -> impl Iterator<Item = ToInterBroker> {
    let mut all: SortedMap<Transaction, Vec<(ProducerPartition, Str)>> = SortedMap::new();
    for VerificationRequest { at, transaction, epoch } in requests {
        let BatchTransaction { transactional_id, coordinator, topic, version } = transaction;
        all.entry((coordinator, transactional_id, at.1, epoch, version)).or_default().push((at, topic));
    }
    all.into_iter().map(|((coordinator, transactional_id, id, epoch, version), places)| {
        let producer = ProducerIdentity { id, epoch };
        let (batches, topics): (Vec<ProducerPartition>, Vec<Str>) = places.into_iter().unzip();
        let indexes = batches.iter().map(|(key, _)| key.partition.0);
        let partitions = topics.into_iter().zip(indexes).collect();
        let op = VerifyOp { transactional_id, producer, partitions, add_missing: version >= 12 };
        ToInterBroker::Verify(BrokerCalls::new(
            vec![Call { partition: coordinator, op }],
            move |mut replies| {
                let reply = Box::new(replies.pop().expect("one call has one reply"));
                ToPartitions::Verified { batches, version, reply }
            },
        ))
    })
}

/// Translates a coordinator's error for the client. Older clients don't know every code, and temporary errors become an
/// error that makes the client retry (`AddPartitionsToTxnManager`, `ReplicaManager`).
pub fn for_client(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < 11 => ErrorCode::InvalidTxnState,
        ErrorCode::ConcurrentTransactions if version < 12 => ErrorCode::NotEnoughReplicas,
        ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::NotEnoughReplicas,
        other => other,
    }
}
