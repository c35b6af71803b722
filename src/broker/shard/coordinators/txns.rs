//! Runs transaction coordinators, and sends the markers that end their transactions.

use super::host::{CoordinatorHost, CoordinatorMachine, Effects, Event};
use super::replay::Replay;
use bytes::Bytes;
use ringlog_base::memory::PoolKind;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, Now, Offset, ProducerId, ReplyTo, TopicPartition};
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_replica::call::MarkOp;
use ringlog_shard_context::log_access::{Author, LogRecord};
use ringlog_shard_context::message::{
    BrokerCalls, ShardMessage, ToCoordinators, ToInterBroker, ToRequests, TxnMarkers,
};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::{CallingPart, marker_error};
use ringlog_shard_context::outbox::Outbox;
use ringlog_txn::call::{TxnOp, TxnReply};
use ringlog_txn::{MarkerOrder, MarkerResult, TRANSACTIONS_TOPIC, TxnCoordinator, TxnRecord, TxnSettings};
use ringlog_wire::DecodeError;
use ringlog_wire::batch::EndMarker;
use std::time::Duration;

impl Replay for TxnCoordinator {
    fn apply(&mut self, _: Option<ProducerId>, key: Bytes, value: Option<Bytes>) -> Result<(), DecodeError> {
        self.replay(key, value)
    }
}

impl CoordinatorMachine for TxnCoordinator {
    type Op = TxnOp;
    type Reply = TxnReply;
    type Specific = MarkerResult;
    type Common = ();
    type Order = MarkerOrder;
    type Record = TxnRecord;

    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    const KEEPS: &'static str = "transactions";

    fn key_and_value(record: TxnRecord) -> LogRecord {
        (record.key, record.value)
    }

    fn begin(node: &NodeContext, epoch: LeaderEpoch, record_bytes_max: usize) -> Self {
        let conf = &node.conf().transactions;
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let settings = TxnSettings {
            id_expiration_ms: i64::try_from(millis(conf.id_expiration)).unwrap_or(i64::MAX),
            expiration_check_ms: millis(conf.expiration_check),
            record_bytes_max,
            clock: node.clock().clone(),
            memory: node.pool(PoolKind::Transactions).clone(),
        };
        TxnCoordinator::new(settings, epoch)
    }

    fn update_settings(&mut self, _: &NodeContext, record_bytes_max: usize) {
        self.set_record_bytes_max(record_bytes_max);
    }

    fn step_within(&mut self, node: &NodeContext, bytes_max: usize, step: impl FnOnce(&mut Self)) {
        self.set_record_bytes_max(bytes_max);
        step(self);
        for (id, timeout_ms) in self.take_timed_out() {
            let what = &timeout_ms.to_string();
            node.note(
                IncidentKind::TransactionTimedOut,
                IncidentKey { name: id.as_str(), what, ..IncidentKey::default() },
            );
        }
        if let Some(id) = self.take_oversized_id()
            && let Some(suppressed) = node.may_log("oversized transaction")
        {
            tracing::warn!(
                transactional_id = id.as_str(),
                bytes_max,
                suppressed,
                "a transaction is refused further partitions; raise max.message.bytes of __transaction_state"
            );
        }
    }

    fn loaded(&mut self, end: Offset, now: Now, effects: &mut Effects<Self>) {
        self.loaded(end, now, effects);
    }

    fn step(&mut self, now: Now, event: Event<Self>, effects: &mut Effects<Self>) {
        self.step(now, event, effects);
    }

    fn placed(&mut self, end: Offset, effects: &mut Effects<Self>) {
        self.placed(end, effects);
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.deadline_ms()
    }

    fn only_reads(op: &TxnOp) -> bool {
        op.only_reads()
    }

    fn author(_: &TxnOp) -> Author {
        Author::Coordinator
    }

    fn replies(part: CallingPart, replies: Vec<(ReplyTo, TxnReply)>) -> ShardMessage {
        match part {
            CallingPart::Requests => ToRequests::TxnReplies(replies).into(),
            CallingPart::InterBroker | CallingPart::Task => ToInterBroker::TxnReplies(replies).into(),
        }
    }

    fn failed(error: ErrorCode) -> TxnReply {
        TxnReply::Failed(error)
    }

    /// Sends a transaction's markers to those of its partitions that still exist.
    fn carry_out(node: &NodeContext, coordinator: TopicPartition, order: MarkerOrder, out: &mut Outbox) {
        let marker = EndMarker { committed: order.committed, coordinator_epoch: order.coordinator_epoch };
        let (producer_id, producer_epoch, raised) = (order.producer_id, order.producer_epoch, order.raised);
        let op = MarkOp { producer_id, producer_epoch, marker, raised };
        let found: Vec<_> =
            order.partitions.iter().map(|(topic, index)| node.view().find(topic, *index)).collect();
        let exists = found.iter().map(Option::is_some).collect();
        let calls = found.into_iter().flatten().map(|partition| Call { partition, op }).collect();
        let markers = Box::new(TxnMarkers { coordinator, order, exists });
        out.send_local(ToInterBroker::WriteMarkers(BrokerCalls::new(calls, |replies| {
            ToCoordinators::MarkersWritten { markers, codes: replies.iter().map(marker_error).collect() }
        })));
    }
}

impl CoordinatorHost<TxnCoordinator> {
    /// Reports to a coordinator which markers were written.
    pub(super) fn end_markers(&self, markers: TxnMarkers, codes: Vec<ErrorCode>, out: &mut Outbox) {
        let TxnMarkers { coordinator, order, exists } = markers;
        let mut codes = codes.into_iter();
        let mut outcomes: Vec<ErrorCode> =
            exists.into_iter().map(|exists| marker_outcome(exists, || codes.next())).collect();
        if let Some(error) = self.append_error(coordinator) {
            // The coordinator can't append the result to its log now. This error makes it resend the markers later.
            outcomes.fill(error);
        }
        self.step_one(coordinator, Event::<TxnCoordinator>::Specific(MarkerResult { order, outcomes }), out);
    }
}

/// The outcome of one marker. A partition counts as unknown only if this broker's metadata lacks it. Otherwise its
/// leader may simply not have created it yet, and skipping the marker would leave the transaction open there.
fn marker_outcome(exists: bool, code: impl FnOnce() -> Option<ErrorCode>) -> ErrorCode {
    if !exists {
        return ErrorCode::UnknownTopicOrPartition;
    }
    match code() {
        None | Some(ErrorCode::UnknownTopicOrPartition) => ErrorCode::NotLeaderOrFollower,
        Some(code) => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_its_leader_has_not_created_yet_is_not_taken_for_deleted() {
        let unknown = ErrorCode::UnknownTopicOrPartition;
        assert_eq!(marker_outcome(true, || Some(unknown)), ErrorCode::NotLeaderOrFollower);
        assert_eq!(marker_outcome(true, || None), ErrorCode::NotLeaderOrFollower);
        assert_eq!(marker_outcome(true, || Some(ErrorCode::None)), ErrorCode::None);
        assert_eq!(marker_outcome(false, || panic!("no marker was sent")), unknown);
    }
}
