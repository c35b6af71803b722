//! Handles calls to the partitions of this shard.

use super::full::HeldShards;
use super::gathered::Gathered;
use super::lags::Lags;
use super::offsets::{self, Lookups, Query, delete_records};
use super::paused::PausedProducers;
use super::produce::{self, Appends, ProducedBatch};
use ringlog_base::{Call, ErrorCode, LeaderEpoch, ReplyTo, TopicPartition};
use ringlog_replica::call::{LogLocation, PartitionCall, PartitionOp, PartitionReply};
use ringlog_replica::{AnsweredBy, AppendOrigin};
use ringlog_shard_context::message::Calls;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::effects::{CallOutcome, PendingEffects};
use ringlog_shard_replicas::remote::RemoteLog;
use ringlog_shard_replicas::{Needs, Partition, Replicas, Table};
use ringlog_storage::{Catalog, ShardStorage};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

pub(super) struct PartitionCalls {
    catalog: Catalog,
    replicas: Rc<Replicas>,
    appends: Rc<Appends>,
    lookups: Rc<Lookups>,
    lags: Rc<Lags>,
    paused: Rc<PausedProducers>,
    held: Rc<HeldShards>,
    gathered: RefCell<Gathered>,
    /// Calls that arrived before their partitions were opened.
    early: RefCell<Vec<Calls<PartitionOp>>>,
}

fn needs_of(op: &PartitionOp) -> Needs {
    match op {
        PartitionOp::Describe | PartitionOp::Producers | PartitionOp::Locate { .. } => Needs::Replica,
        PartitionOp::CountInvalid { .. } => Needs::Replica,
        // A follower remembers the batches that it rejects (`Partition::overtaking_error`).
        PartitionOp::Produce(_) | PartitionOp::Reject(..) => Needs::Replica,
        // The replica checks its role itself, after the client's leader epoch.
        PartitionOp::ListOffset { .. } | PartitionOp::EpochEnd { .. } => Needs::Replica,
        PartitionOp::Mark(_) => Needs::Room,
        _ => Needs::Leader,
    }
}

impl PartitionCalls {
    pub(super) fn new(
        replicas: &Rc<Replicas>,
        storage: &ShardStorage,
        appends: Rc<Appends>,
        lags: Rc<Lags>,
        remote: Rc<dyn RemoteLog>,
    ) -> Rc<Self> {
        let (lookups, paused) =
            (Lookups::new(replicas, remote), PausedProducers::new(replicas, storage.backpressure()));
        let held = HeldShards::new(replicas.node(), storage.backpressure());
        Rc::new(PartitionCalls {
            catalog: storage.catalog(),
            replicas: replicas.clone(),
            appends,
            lookups,
            lags,
            paused,
            held,
            gathered: RefCell::default(),
            early: RefCell::default(),
        })
    }

    /// Handles calls, or defers them. If the calling shard knows a partition that isn't open here yet, the call waits
    /// until it is open. Rejecting the first batch of a new partition and accepting the next would break the producer's
    /// sequence.
    pub(super) fn handle(self: &Rc<Self>, Calls { from, seen, calls }: Calls<PartitionOp>, out: &mut Outbox) {
        let (node, mut early) = (self.replicas.node(), Vec::new());
        let (now_ms, behind) = (node.world().wall_ms(), seen > node.view().replicas_applied());
        self.paused.check(from, &calls, out);
        let was_gathering = self.gathered.borrow().due_at().is_some();
        self.replicas.change(out, |table, pending| {
            for (index, call) in calls {
                // Calls that already wait for the partition go first, even if it has been opened meanwhile.
                let concerns =
                    |calls: &Calls<_>| calls.calls.iter().any(|(_, it)| it.partition == call.partition);
                if behind
                    && (table.get_mut(call.partition).is_none() || self.early.borrow().iter().any(concerns))
                {
                    early.push((index, call));
                    continue;
                }
                let (to, key) = (from.call(index), call.partition);
                let call = self.gathered.borrow_mut().offer(to, call, || self.gathering(key));
                if let Some(call) = call {
                    self.perform(table, to, call, now_ms, pending);
                }
            }
            self.replicas.writer().commit();
        });
        if !early.is_empty() {
            self.early.borrow_mut().push(Calls { from, seen, calls: early });
        }
        let due_at = self.gathered.borrow().due_at();
        match due_at {
            Some(at) if at <= node.world().mono() => self.perform_gathered(out),
            Some(at) if !was_gathering => node.world().spawn(self.clone().gathering_task(at)),
            _ => {}
        }
        self.held.check(from.shard, out);
    }

    #[inline]
    fn gathering(&self, key: TopicPartition) -> Option<(Duration, usize)> {
        let ((time, bytes), node) = (self.replicas.writer().gathering(key)?, self.replicas.node());
        // No append may follow the last flush.
        (!node.is_draining()).then(|| (node.world().mono() + time, bytes))
    }

    async fn gathering_task(self: Rc<Self>, until: Duration) {
        let node = self.replicas.node();
        node.world().sleep(until.saturating_sub(node.world().mono())).await;
        // The calls may have filled their room early, and others may be waiting by now.
        if self.gathered.borrow().due_at() == Some(until) {
            node.with_outbox(|out| self.perform_gathered(out));
        }
    }

    pub(super) fn perform_gathered(&self, out: &mut Outbox) {
        let (calls, now_ms) = (self.gathered.borrow_mut().take(), self.replicas.node().world().wall_ms());
        self.replicas.change(out, |table, pending| {
            calls.for_each(|(to, call)| self.perform(table, to, call, now_ms, pending));
            self.replicas.writer().commit();
        });
    }

    fn perform(
        &self,
        table: &mut Table,
        to: ReplyTo,
        call: PartitionCall,
        now_ms: i64,
        pending: &mut PendingEffects,
    ) {
        let Call { partition: key, op } = call;
        let (partition, failed) = (table.find(self.replicas.node(), key, needs_of(&op)), failure(&op));
        let outcome = match (partition, op) {
            (Ok(partition), op) => self.handle_call(partition, to, op, now_ms, pending),
            (Err(error), PartitionOp::Locate { move_to: None }) => Ok(Some(self.locate_closed(key, error))),
            (Err(error), _) => Err(error),
        };
        pending.settle(to, outcome, failed);
    }

    /// Handles calls that arrived before their partitions were opened.
    pub(super) fn handle_early_calls(self: &Rc<Self>, out: &mut Outbox) {
        self.early.take().into_iter().for_each(|calls| self.handle(calls, out));
    }

    fn locate(&self, key: TopicPartition, move_to: Option<usize>) -> Result<PartitionReply, ErrorCode> {
        let catalog = &self.catalog;
        if move_to.is_some_and(|dir| !catalog.move_log(key, dir)) {
            return Err(ErrorCode::KafkaStorageError);
        }
        let dir = catalog.home(key).ok_or(ErrorCode::KafkaStorageError)?;
        let current =
            LogLocation { dir, size_bytes: self.replicas.reader().size_bytes(key), offset_lag: None };
        let future = catalog.future_log(key).map(|it| LogLocation {
            dir: it.dir,
            size_bytes: it.size_bytes,
            offset_lag: Some(it.offset_lag),
        });
        Ok(PartitionReply::Located {
            error: ErrorCode::None,
            logs: [current].into_iter().chain(future).collect(),
        })
    }

    /// A replica that can't be opened still belongs to a directory, which must not look empty.
    fn locate_closed(&self, key: TopicPartition, error: ErrorCode) -> PartitionReply {
        let (catalog, dirs) = (&self.catalog, &self.replicas.node().info().log_dirs);
        let home = catalog.home(key).filter(|dir| dirs.are_several() && dirs.all()[*dir].failure().is_none());
        let logs = home.map(|dir| LogLocation { dir, size_bytes: 0, offset_lag: None });
        PartitionReply::Located { error, logs: logs.into_iter().collect() }
    }

    fn handle_call(
        &self,
        partition: &mut Partition,
        to: ReplyTo,
        op: PartitionOp,
        now_ms: i64,
        pending: &mut PendingEffects,
    ) -> CallOutcome {
        match op {
            PartitionOp::Produce(op) => {
                let batch = ProducedBatch { to, op, origin: AppendOrigin::Client, now_ms };
                self.appends.produce(partition, batch, pending)
            }
            PartitionOp::Reject(meta, error) => {
                partition.remember_rejected(&meta, error, now_ms);
                Err(error)
            }
            PartitionOp::CountInvalid { records, example } => {
                self.appends.count_invalid(partition, records, &example);
                self.handle_call(partition, to, PartitionOp::Describe, now_ms, pending)
            }
            PartitionOp::Mark(op) => self.appends.mark(partition, to, op, now_ms, pending),
            PartitionOp::Guard { producer_id, producer_epoch } => {
                let guard = partition.replica().log().producers().producer_guard(producer_id, producer_epoch);
                Ok(Some(PartitionReply::Guarded { error: ErrorCode::None, guard }))
            }
            PartitionOp::Producers => {
                let producers = partition.replica().log().producers().describe().collect();
                Ok(Some(PartitionReply::Producers { error: ErrorCode::None, producers }))
            }
            PartitionOp::EpochEnd { current_leader_epoch, epoch } => {
                partition.replica().check_request(current_leader_epoch, AnsweredBy::Leader)?;
                let (epoch, end_offset) = partition.replica().log().epoch_end(epoch);
                Ok(Some(PartitionReply::EpochEnd { error: ErrorCode::None, epoch, end_offset }))
            }
            PartitionOp::Describe => Ok(Some(PartitionReply::Described {
                error: ErrorCode::None,

                log_start_offset: partition.replica().log().earliest(),
            })),
            PartitionOp::Locate { move_to } => self.locate(partition.key(), move_to).map(Some),
            PartitionOp::ListOffset {
                current_leader_epoch,
                timestamp,
                read_committed,
                any_replica,
                patience,
            } => {
                let query = Query { current_leader_epoch, timestamp, read_committed, any_replica, patience };
                self.lookups.list_offset(partition, to, query)
            }
            PartitionOp::Lag(committed) => self.lags.list(partition, &committed),
            PartitionOp::DeleteRecords { before, timeout_ms } => {
                delete_records(&self.replicas, partition, to, before, timeout_ms, pending)
            }
        }
    }
}

/// How the reply to a call is built if the call fails. Fields are -1 where Apache Kafka sends -1.
fn failure(op: &PartitionOp) -> fn(ErrorCode) -> PartitionReply {
    match op {
        PartitionOp::Produce(_) | PartitionOp::Mark(_) => produce::rejected,
        PartitionOp::Reject(_, ErrorCode::NotLeaderOrFollower) => {
            |_| produce::rejected(ErrorCode::NotLeaderOrFollower)
        }
        PartitionOp::Reject(..) => produce::rejected,
        PartitionOp::Guard { .. } => |error| PartitionReply::Guarded { error, guard: None },
        PartitionOp::Locate { .. } => |error| PartitionReply::Located { error, logs: Vec::new() },
        PartitionOp::Producers => |error| PartitionReply::Producers { error, producers: Vec::new() },
        PartitionOp::ListOffset { .. } => offsets::failed,
        PartitionOp::Lag(_) => |error| PartitionReply::Lag { error, lags: Vec::new() },
        PartitionOp::DeleteRecords { .. } => |error| PartitionReply::Deleted { error, low_watermark: -1 },
        PartitionOp::EpochEnd { .. } => {
            |error| PartitionReply::EpochEnd { error, epoch: LeaderEpoch(-1), end_offset: -1 }
        }
        PartitionOp::Describe | PartitionOp::CountInvalid { .. } => {
            |error| PartitionReply::Described { error, log_start_offset: -1 }
        }
    }
}
