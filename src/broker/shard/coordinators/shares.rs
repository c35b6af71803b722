//! Runs share coordinators, and deletes the states that their groups no longer have.

use super::host::{CoordinatorHost, CoordinatorMachine, Effects, Event};
use super::replay::Replay;
use bytes::Bytes;
use ringlog_base::memory::PoolKind;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, Now, Offset, ProducerId, ReplyTo, TopicPartition};
use ringlog_shard_context::log_access::LogRecord;
use ringlog_shard_context::message::ShardMessage;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::{CallingPart, answers};
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::call::{PersistCall, PersistOp, ShareReply, ShareRequest, StateOp};
use ringlog_share::{STATE_TOPIC, ShareCoordinator, StateRecord};
use ringlog_wire::DecodeError;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

/// Time between two searches for the states of deleted groups, offsets and topics.
const CLEANUP_PAUSE: Duration = Duration::from_secs(30);

impl Replay for ShareCoordinator {
    fn apply(&mut self, _: Option<ProducerId>, key: Bytes, value: Option<Bytes>) -> Result<(), DecodeError> {
        self.replay(key, value)
    }
}

impl CoordinatorMachine for ShareCoordinator {
    type Op = PersistCall;
    type Reply = ShareReply;
    type Specific = Infallible;
    type Common = ();
    type Order = Infallible;
    type Record = StateRecord;

    const TOPIC: &'static str = STATE_TOPIC;
    const KEEPS: &'static str = "share partitions";

    fn key_and_value(record: StateRecord) -> LogRecord {
        record
    }

    fn begin(node: &NodeContext, _: LeaderEpoch, _: usize) -> Self {
        ShareCoordinator::new(node.pool(PoolKind::Queues).clone())
    }

    fn loaded(&mut self, end: Offset, _: Now, _: &mut Effects<Self>) {
        self.loaded(end);
    }

    fn step(&mut self, _: Now, event: Event<Self>, effects: &mut Effects<Self>) {
        self.step(event, effects);
    }

    fn placed(&mut self, end: Offset, effects: &mut Effects<Self>) {
        self.placed(end, effects);
    }

    fn only_reads(call: &PersistCall) -> bool {
        matches!(call.op, PersistOp::Describe(_))
    }

    fn replies(_: CallingPart, replies: Vec<(ReplyTo, ShareReply)>) -> ShardMessage {
        answers(replies.into_iter())
    }

    fn failed(error: ErrorCode) -> ShareReply {
        ShareReply::Failed(error)
    }

    fn carry_out(_: &NodeContext, _: TopicPartition, order: Infallible, _: &mut Outbox) {
        match order {}
    }
}

impl CoordinatorHost<ShareCoordinator> {
    /// Asks the coordinators of groups whether the states that nobody uses still count, until the broker stops.
    pub(super) async fn cleanup_task(self: Rc<Self>) {
        while !self.node().is_draining() {
            self.node().world().sleep(CLEANUP_PAUSE).await;
            for key in self.keys() {
                self.clean_up(key).await;
            }
        }
    }

    async fn clean_up(&self, key: TopicPartition) -> Option<()> {
        let mut idle = Vec::new();
        self.with_ready(key, |coordinator| idle = coordinator.idle_states());
        let mut questions = Vec::new();
        for (group, partition, generation) in idle.iter().cloned() {
            let coordinator = self.node().view().group_partition(&group)?;
            questions.push(Call {
                partition: coordinator,
                op: ShareRequest::State { group, partition, op: StateOp::Verify(generation) },
            });
        }
        let replies = self.node().call_leaders(questions).await;
        let gone = idle
            .into_iter()
            .zip(replies)
            .filter(|(_, reply)| *reply == ShareReply::Failed(ErrorCode::FencedStateEpoch));
        let delete = |((group, partition, generation), _)| Call {
            partition: key,
            op: ShareRequest::Persist(PersistCall { group, partition, op: PersistOp::Delete(generation) }),
        };
        self.node().call_leaders(gone.map(delete).collect()).await;
        Some(())
    }
}
