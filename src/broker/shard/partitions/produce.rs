//! Appends of producers' batches, and of the markers that end transactions.

use super::producer_memory::ProducerMemory;
use ringlog_base::memory::PoolKind;
use ringlog_base::{ErrorCode, ReplyTo};
use ringlog_replica::call::{MarkOp, PartitionReply, ProduceOp, Produced};
use ringlog_replica::{AppendOrigin, ReplicaEvent};
use ringlog_shard_context::message::ProducerPartition;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::effects::{CallOutcome, PendingEffects};
use ringlog_shard_replicas::verification::{HeldBatches, RETRIABLE, for_client};
use ringlog_shard_replicas::{Needs, Partition, Replicas};
use ringlog_storage::LogState;
use ringlog_txn::call::TxnReply;
use ringlog_wire::batch::BatchMeta;
use std::cell::RefCell;
use std::rc::Rc;

/// The error for a producer whose state doesn't fit into memory. All clients retry it. Apache Kafka uses the same code
/// when a transaction can't be verified for now.
const NO_MEMORY: ErrorCode = ErrorCode::NotEnoughReplicas;
const WHY_NO_MEMORY: &str =
    "the broker has no memory for more producers or transactions in this topic for now";

/// A batch to append.
pub(super) struct ProducedBatch {
    /// Where the reply goes.
    pub(super) to: ReplyTo,
    pub(super) op: ProduceOp,
    pub(super) origin: AppendOrigin,
    pub(super) now_ms: i64,
}

pub(super) fn rejected(error: ErrorCode) -> PartitionReply {
    PartitionReply::Produced(Produced::rejected(error, None))
}

pub(super) struct Appends {
    replicas: Rc<Replicas>,
    held: RefCell<HeldBatches>,
    producer_memory: RefCell<ProducerMemory>,
}

impl Appends {
    pub(super) fn new(replicas: &Rc<Replicas>) -> Rc<Self> {
        let producer_memory = ProducerMemory::new(replicas.node().pool(PoolKind::Producers).clone()).into();
        Rc::new(Appends { replicas: replicas.clone(), held: RefCell::default(), producer_memory })
    }

    /// Appends a batch, or holds it until its transaction is verified. The state machine assigns the offsets
    /// (`Replica::step`), and replies when the batch is as durable as the topic's settings and the producer's acks
    /// demand.
    pub(super) fn produce(
        &self,
        partition: &mut Partition,
        ProducedBatch { to, op, origin, now_ms }: ProducedBatch,
        pending: &mut PendingEffects,
    ) -> CallOutcome {
        let (key, at) = (partition.key(), (partition.key(), op.meta.producer_id));
        if partition.state() == LogState::Stalled {
            partition.remember_rejected(&op.meta, ErrorCode::KafkaStorageError, now_ms);
            return Err(ErrorCode::KafkaStorageError);
        }
        if let Some(error) = partition.replica().append_error(op.acks == -1) {
            // The batch goes on to the state machine, whose rejection also has the reason.
            partition.remember_rejected(&op.meta, error, now_ms);
        } else if let Some(error) = partition.overtaking_error(&op.meta, now_ms)
            // A batch that queues behind held ones is checked when it is released.
            && !self.held.borrow().has(at)
        {
            return Err(error);
        }
        if !partition.replica().is_serving() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let producers = partition.replica().log().producers();
        if !self.producer_memory.borrow_mut().admits_batch(partition.topic(), producers, &op.meta) {
            partition.remember_rejected(&op.meta, NO_MEMORY, now_ms);
            return Ok(Some(PartitionReply::Produced(Produced::rejected(NO_MEMORY, Some(WHY_NO_MEMORY)))));
        }
        let needs_verification = op.transaction.is_some() && origin == AppendOrigin::Client;
        let op = if needs_verification {
            let guard = partition.replica().log().producers().verification_guard(&op.meta);
            match self.held.borrow_mut().hold(at, guard, to, op, pending) {
                Some(op) => op,
                None => return Ok(None),
            }
        } else {
            op
        };
        let deadline_ms = now_ms.saturating_add(i64::from(op.timeout_ms.max(0)));
        let now_ms = self.replicas.node().agreed_ms(now_ms);
        let event = ReplicaEvent::Produce {
            reply_to: to,
            origin,
            acks: op.acks,
            meta: op.meta,
            bytes: op.batch.len(),
            contents: op.contents,
            now_ms,
            deadline_ms,
        };
        if let Some(append) = partition.offer(event, &op.batch, pending) {
            let copied = self.replicas.writer().append(key, &op.batch, &op.meta, append, now_ms);
            partition.count_produced(&op.meta);
            self.replicas.node().metrics().count_append(op.batch.len(), copied);
        }
        Ok(None)
    }

    /// Appends or rejects the waiting batches, in order, after the coordinator has answered.
    pub(super) fn release_batches(
        &self,
        batches: &[ProducerPartition],
        version: i16,
        reply: &TxnReply,
        out: &mut Outbox,
    ) {
        let node = self.replicas.node();
        let now_ms = node.world().wall_ms();
        self.replicas.change(out, |table, pending| {
            for (index, &at) in batches.iter().enumerate() {
                let error = match reply {
                    TxnReply::Partitions(errors) => errors.get(index).copied().unwrap_or_default(),
                    TxnReply::Failed(error) => *error,
                    _ => ErrorCode::UnknownServerError,
                };
                let released = self.held.borrow_mut().release(at, for_client(error, version));
                for (to, op, verdict) in released {
                    let outcome =
                        table.find(node, at.0, Needs::Replica).and_then(|partition| match verdict {
                            Ok(origin) => {
                                self.produce(partition, ProducedBatch { to, op, origin, now_ms }, pending)
                            }
                            Err(refusal) => {
                                if RETRIABLE.contains(&refusal.error) {
                                    partition.remember_rejected(&op.meta, refusal.error, now_ms);
                                }
                                Ok(Some(PartitionReply::Produced(refusal)))
                            }
                        });
                    pending.settle(to, outcome, rejected);
                }
            }
            self.replicas.writer().commit();
        });
    }

    /// Counts records that have failed their topic's validation. A topic that only counts tells nobody else why.
    pub(super) fn count_invalid(&self, partition: &Partition, records: u64, example: &str) {
        partition.count_invalid(records);
        let node = self.replicas.node();
        if let Some(suppressed) = node.may_log("invalid records") {
            let partition = node.name_of(partition.key());
            tracing::info!(partition, records, example, suppressed, "a producer has sent invalid records");
        }
    }

    pub(super) fn expire_producers_if_short(&self) -> bool {
        self.producer_memory.borrow().expire_if_short(&self.replicas)
    }

    pub(super) fn recount_producers(&self) {
        let changed = self.replicas.take_changed_topics();
        self.producer_memory
            .borrow_mut()
            .recount(changed, |topic| self.replicas.totals().producer_bytes(topic));
    }

    /// Appends the marker that ends a producer's transaction.
    pub(super) fn mark(
        &self,
        partition: &mut Partition,
        to: ReplyTo,
        op: MarkOp,
        now_ms: i64,
        pending: &mut PendingEffects,
    ) -> CallOutcome {
        let key = partition.key();
        if let Some(error) = partition.marker_error() {
            return Err(error);
        }
        let MarkOp { producer_id, producer_epoch, marker, raised } = op;
        let log = partition.replica().log();
        if partition.replica().is_copying_source() {
            // A transaction of this cluster may have added the partition, but has no record in it, and must be able to
            // end. A transaction of the source ends only with the source's marker.
            let is_open = log.producers().has_any_open_transaction(producer_id);
            return if is_open {
                Err(ErrorCode::PolicyViolation)
            } else {
                Ok(Some(rejected(ErrorCode::None)))
            };
        }
        let now_ms = self.replicas.node().agreed_ms(now_ms);
        let batch = marker.build(producer_id, producer_epoch, now_ms);
        let meta = BatchMeta::read(&batch).expect("the broker builds valid batches");
        let event = ReplicaEvent::Mark { reply_to: to, meta, marker, raised, now_ms };
        if let Some(append) = partition.offer(event, &batch, pending) {
            let copied = self.replicas.writer().append(key, &batch, &meta, append, now_ms);
            pending.note_marker(key, op, append.base_offset + 1);
            self.replicas.node().metrics().count_append(batch.len(), copied);
        }
        Ok(None)
    }
}
