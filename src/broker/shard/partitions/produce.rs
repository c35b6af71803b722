//! Appends of producers' batches, and of the markers that end transactions.

use super::calls::{CallTarget, Needs};
use super::effects::{CallOutcome, PendingEffects};
use super::partition::NO_MEMORY;
use super::{Partitions, Table};
use crate::{BrokerRuntime, FilesOf};
use ringlog_base::{ErrorCode, ReplyTo, TopicPartition};
use ringlog_replica::call::{MarkOp, PartitionReply, ProduceOp, Produced};
use ringlog_replica::{AppendOrigin, ReplicaEvent};
use ringlog_storage::Appender;
use ringlog_wire::batch::BatchMeta;

const WHY_NO_MEMORY: &str =
    "the broker has no memory for more producers or transactions in this topic for now";

/// A batch to append.
pub(super) struct ProducedBatch {
    pub(super) key: TopicPartition,
    /// Where the reply goes.
    pub(super) to: ReplyTo,
    pub(super) op: ProduceOp,
    pub(super) origin: AppendOrigin,
    pub(super) now_ms: i64,
}

impl CallOutcome {
    fn rejected(error: ErrorCode) -> Self {
        CallOutcome::Now(PartitionReply::Produced(Produced::rejected(error, None)))
    }
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Returns an appender for the log of an open replica.
    pub(super) fn appender(&self, key: TopicPartition) -> Appender<'_, FilesOf<B>> {
        self.store.appender(key).expect("every replica has an open log")
    }

    /// Appends a batch, or holds it until its transaction is verified. The state machine assigns the offsets
    /// (`Replica::step`), and replies when the batch is as durable as the topic's settings and the producer's acks
    /// demand.
    pub(super) fn produce(
        &self,
        table: &mut Table,
        ProducedBatch { key, to, op, origin, now_ms }: ProducedBatch,
        pending: &mut PendingEffects,
    ) -> CallOutcome {
        let partition = match self.find(&mut table.partitions, key, Needs::Replica) {
            Ok(partition) => partition,
            Err(error) => return CallOutcome::rejected(error),
        };
        if let Some(error) = partition.rejection(&op.meta, op.acks == -1, now_ms) {
            return CallOutcome::rejected(error);
        }
        if !partition.replica.is_serving() {
            return CallOutcome::rejected(ErrorCode::NotLeaderOrFollower);
        }
        if !partition.admits(&op.meta, &mut self.producer_memory.borrow_mut(), now_ms) {
            return CallOutcome::Now(PartitionReply::Produced(Produced::rejected(
                NO_MEMORY,
                Some(WHY_NO_MEMORY),
            )));
        }
        let needs_verification = op.transaction.is_some() && origin == AppendOrigin::Client;
        let op = if needs_verification {
            let guard = partition.replica.producers().verification_guard(&op.meta);
            match table.held.hold((key, op.meta.producer_id), guard, to, op, pending) {
                Some(op) => op,
                None => return CallOutcome::Later,
            }
        } else {
            op
        };
        let event = ReplicaEvent::Produce {
            reply_to: to,
            origin,
            acks: op.acks,
            meta: op.meta,
            bytes: op.batch.len(),
            contents: op.contents,
            now_ms,
            deadline_ms: now_ms.saturating_add(i64::from(op.timeout_ms.max(0))),
        };
        partition.replica.step(event, &mut table.step_effects);
        if let Some(append) = table.step_effects.append.take() {
            let copied = self.appender(key).append(&op.batch, &op.meta, append, now_ms);
            partition.traffic.count_append(&op.meta);
            self.node.metrics().count_append(op.batch.len(), copied);
        }
        for (_, produced) in &mut table.step_effects.replies {
            if let Some(invalid_records) = &mut produced.invalid_records {
                invalid_records.batch = Some(op.batch.clone());
            }
        }
        pending.take(key, partition, &mut table.step_effects);
        CallOutcome::Later
    }

    /// Appends the marker that ends a producer's transaction.
    pub(super) fn mark(
        &self,
        table: &mut Table,
        CallTarget { key, to }: CallTarget,
        op: MarkOp,
        now_ms: i64,
        pending: &mut PendingEffects,
    ) -> CallOutcome {
        let partition = match self.find(&mut table.partitions, key, Needs::Room) {
            Ok(partition) => partition,
            Err(error) => return CallOutcome::rejected(error),
        };
        if let Some(error) = partition.marker_error {
            return CallOutcome::rejected(error);
        }
        let MarkOp { producer_id, producer_epoch, marker, raised } = op;
        let batch = marker.build(producer_id, producer_epoch, now_ms);
        let meta = BatchMeta::read(&batch).expect("the broker builds valid batches");
        let event = ReplicaEvent::Mark { reply_to: to, meta, marker, raised, now_ms };
        partition.replica.step(event, &mut table.step_effects);
        if let Some(append) = table.step_effects.append.take() {
            let copied = self.appender(key).append(&batch, &meta, append, now_ms);
            pending.markers.push((key, op, append.base_offset + 1));
            self.node.metrics().count_append(batch.len(), copied);
        }
        pending.take(key, partition, &mut table.step_effects);
        CallOutcome::Later
    }
}
