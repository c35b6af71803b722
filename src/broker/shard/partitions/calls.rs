//! Handles calls to the partitions of this shard.

use super::effects::{CallOutcome, PendingEffects};
use super::partition::Partition;
use super::{PartitionMap, Partitions, Table};
use crate::BrokerRuntime;
use crate::message::Calls;
use crate::outbox::Outbox;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, ReplyTo, TopicPartition};
use ringlog_io::World;
use ringlog_replica::call::{PartitionOp, PartitionReply, Produced};
use ringlog_replica::{AnsweredBy, AppendOrigin};
use ringlog_storage::LogState;
use std::rc::Rc;

/// What a partition must be able to do for an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    Replica,
    Leader,
    /// The replica must be the leader, and have space to append.
    Room,
}

/// The partition that a call concerns, and where the reply goes.
#[derive(Clone, Copy)]
pub(super) struct CallTarget {
    pub(super) key: TopicPartition,
    pub(super) to: ReplyTo,
}

impl Needs {
    fn of(op: &PartitionOp) -> Self {
        match op {
            // These calls don't require leadership. Produce is included so that a follower records the batches it
            // rejects (`Partition::rejection`).
            PartitionOp::Describe | PartitionOp::Producers | PartitionOp::Produce(_) => Needs::Replica,
            // The replica checks its role itself, after the client's leader epoch.
            PartitionOp::ListOffset { .. } | PartitionOp::EpochEnd { .. } => Needs::Replica,
            PartitionOp::Mark(_) => Needs::Room,
            _ => Needs::Leader,
        }
    }
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Handles calls, or defers them. If the calling shard knows a partition that isn't open here yet, the call waits
    /// until it is open. Rejecting the first batch of a new partition and accepting the next would break the producer's
    /// sequence.
    pub(super) fn handle_calls(
        self: &Rc<Self>,
        Calls { from, seen, calls }: Calls<PartitionOp>,
        out: &mut Outbox,
    ) {
        let now_ms = self.node.world().wall_ms();
        let behind = seen > self.node.view().replicas_applied();
        let (mut pending, mut early) = (PendingEffects::default(), Vec::new());
        {
            let mut table = self.table.borrow_mut();
            for (index, call) in calls {
                // Calls that already wait for the partition go first, even if it has been opened meanwhile.
                let waits = || table.early.iter().any(|calls| calls.concern(call.partition));
                if behind && (!table.partitions.contains_key(&call.partition) || waits()) {
                    early.push((index, call));
                    continue;
                }
                let to = from.call(index);
                let outcome = self.handle_call(&mut table, to, call, now_ms, &mut pending);
                pending.settle(to, outcome);
            }
            self.store.commit();
            if !early.is_empty() {
                table.early.push(Calls { from, seen, calls: early });
            }
        }
        self.forward(pending, out);
    }

    /// Handles calls that arrived before their partitions were opened.
    pub(super) fn handle_early_calls(self: &Rc<Self>, out: &mut Outbox) {
        let early = std::mem::take(&mut self.table.borrow_mut().early);
        early.into_iter().for_each(|calls| self.handle_calls(calls, out));
    }

    /// The error code for a call to a partition that isn't open on this shard.
    pub(super) fn missing_partition_error(&self, key: TopicPartition) -> ErrorCode {
        let view = self.node.view().read();
        let count = view.topic_by_id(key.topic).map_or(0, |topic| topic.partitions.len());
        let exists = usize::try_from(key.partition.0).is_ok_and(|index| index < count);
        if view.partition(key).is_some_and(|entry| !entry.replicas.contains(&self.node.id())) {
            return ErrorCode::NotLeaderOrFollower;
        }
        // By now, every partition that could be opened is open.
        let opened = self.node.view().replicas_applied() == view.applied();
        if exists && opened { ErrorCode::KafkaStorageError } else { ErrorCode::UnknownTopicOrPartition }
    }

    /// Finds the partition of a call.
    ///
    /// # Errors
    /// The partition can't do what the call needs.
    pub(super) fn find<'a>(
        &self,
        partitions: &'a mut PartitionMap,
        key: TopicPartition,
        needs: Needs,
    ) -> Result<&'a mut Partition, ErrorCode> {
        let partition = partitions.get_mut(&key).ok_or_else(|| self.missing_partition_error(key))?;
        let leads = partition.replica.is_serving();
        match partition.state() {
            LogState::Offline => Err(ErrorCode::KafkaStorageError),
            _ if !leads && needs != Needs::Replica => Err(ErrorCode::NotLeaderOrFollower),
            LogState::Stalled if needs == Needs::Room => Err(ErrorCode::KafkaStorageError),
            LogState::Stalled | LogState::Online => Ok(partition),
        }
    }

    fn handle_call(
        self: &Rc<Self>,
        table: &mut Table,
        to: ReplyTo,
        Call { partition: key, op }: Call<PartitionOp>,
        now_ms: i64,
        pending: &mut PendingEffects,
    ) -> CallOutcome {
        let partition = match self.find(&mut table.partitions, key, Needs::of(&op)) {
            Ok(partition) => partition,
            Err(error) => return CallOutcome::Now(failed(&op, error)),
        };
        let target = CallTarget { key, to };
        match op {
            PartitionOp::Produce(op) => {
                let batch =
                    super::produce::ProducedBatch { key, to, op, origin: AppendOrigin::Client, now_ms };
                self.produce(table, batch, pending)
            }
            PartitionOp::Mark(op) => self.mark(table, target, op, now_ms, pending),
            PartitionOp::Guard { producer_id, producer_epoch } => {
                let guard = partition.replica.producers().producer_guard(producer_id, producer_epoch);
                CallOutcome::Now(PartitionReply::Guarded { error: ErrorCode::None, guard })
            }
            PartitionOp::Producers => {
                let producers = partition.replica.producers().describe().collect();
                CallOutcome::Now(PartitionReply::Producers { error: ErrorCode::None, producers })
            }
            PartitionOp::EpochEnd { current_leader_epoch, epoch } => {
                CallOutcome::Now(epoch_end(partition, current_leader_epoch, epoch))
            }
            PartitionOp::Describe => CallOutcome::Now(PartitionReply::Described {
                error: ErrorCode::None,
                size_bytes: self.reader(key).size_bytes(),
                log_start_offset: partition.replica.log_start(),
            }),
            PartitionOp::ListOffset { current_leader_epoch, timestamp, read_committed, any_replica } => {
                let query =
                    super::offsets::Query { current_leader_epoch, timestamp, read_committed, any_replica };
                self.list_offset(partition, target, query)
            }
            PartitionOp::DeleteRecords { before, timeout_ms } => {
                self.delete_records(table, target, before, timeout_ms, pending)
            }
        }
    }
}

impl Calls<PartitionOp> {
    fn concern(&self, partition: TopicPartition) -> bool {
        self.calls.iter().any(|(_, call)| call.partition == partition)
    }
}

fn epoch_end(partition: &Partition, current: LeaderEpoch, epoch: LeaderEpoch) -> PartitionReply {
    match partition.replica.check_request(current, AnsweredBy::Leader) {
        Err(error) => PartitionReply::EpochEnd { error, epoch: LeaderEpoch(-1), end_offset: -1 },
        Ok(()) => {
            let (epoch, end_offset) = partition.replica.epoch_end(epoch);
            PartitionReply::EpochEnd { error: ErrorCode::None, epoch, end_offset }
        }
    }
}

/// Builds the reply to a failed call. Fields are -1 where Apache Kafka sends -1.
fn failed(op: &PartitionOp, error: ErrorCode) -> PartitionReply {
    let no_epoch = LeaderEpoch(-1);
    match op {
        PartitionOp::Produce(_) | PartitionOp::Mark(_) => {
            PartitionReply::Produced(Produced::rejected(error, None))
        }
        PartitionOp::Guard { .. } => PartitionReply::Guarded { error, guard: None },
        PartitionOp::Producers => PartitionReply::Producers { error, producers: Vec::new() },
        PartitionOp::ListOffset { .. } => {
            PartitionReply::Offset { error, timestamp: -1, offset: -1, leader_epoch: no_epoch }
        }
        PartitionOp::DeleteRecords { .. } => PartitionReply::Deleted { error, low_watermark: -1 },
        PartitionOp::EpochEnd { .. } => PartitionReply::EpochEnd { error, epoch: no_epoch, end_offset: -1 },
        PartitionOp::Describe => PartitionReply::Described { error, size_bytes: 0, log_start_offset: -1 },
    }
}
