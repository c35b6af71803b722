//! Handles ListOffsets and DeleteRecords (rows 94 to 99 of `docs/kafka-behaviour.md`).

use super::calls::CallTarget;
use super::effects::{CallOutcome, PendingEffects};
use super::partition::Partition;
use super::{Partitions, Table};
use crate::BrokerRuntime;
use ringlog_base::limits::LOOKUPS_AT_ONCE_MAX;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, ReplyTo, TopicPartition};
use ringlog_io::{TimeSlice, World};
use ringlog_replica::call::PartitionReply;
use ringlog_replica::{AnsweredBy, Replica, ReplicaEvent};
use ringlog_storage::StorageError;
use ringlog_storage::{TimestampAndOffset, TimestampPlan};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The maximum time that DeleteRecords waits, whatever the client's timeout is.
const DELETE_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// A ListOffsets query for one partition.
#[derive(Clone, Copy)]
pub(super) struct Query {
    pub(super) current_leader_epoch: LeaderEpoch,
    pub(super) timestamp: i64,
    pub(super) read_committed: bool,
    pub(super) any_replica: bool,
}

/// A query that needs a search in the log.
struct Lookup {
    key: TopicPartition,
    to: ReplyTo,
    plan: TimestampPlan,
}

/// The queued ListOffsets timestamp searches, and the number of tasks that perform them.
#[derive(Default)]
pub(super) struct Lookups {
    queue: VecDeque<Lookup>,
    running: usize,
}

impl Lookups {
    /// Returns the next search. If no search is waiting, the calling task ends.
    fn next(&mut self) -> Option<Lookup> {
        let next = self.queue.pop_front();
        self.running -= usize::from(next.is_none());
        next
    }
}

/// The special timestamps of ListOffsets (KIPs 79, 396, 405, 734, 1005 and 1023).
mod special {
    pub(super) const LATEST: i64 = -1;
    pub(super) const EARLIEST: i64 = -2;
    pub(super) const MAX_TIMESTAMP: i64 = -3;
    pub(super) const EARLIEST_LOCAL: i64 = -4;
    pub(super) const LATEST_TIERED: i64 = -5;
    pub(super) const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

fn found(timestamp: i64, offset: Offset, leader_epoch: LeaderEpoch) -> PartitionReply {
    PartitionReply::Offset { error: ErrorCode::None, timestamp, offset, leader_epoch }
}

fn failed(error: ErrorCode) -> PartitionReply {
    PartitionReply::Offset { error, timestamp: -1, offset: -1, leader_epoch: LeaderEpoch(-1) }
}

fn deleted(error: ErrorCode, low_watermark: Offset) -> PartitionReply {
    PartitionReply::Deleted { error, low_watermark }
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Answers a ListOffsets query, if necessary after a search in the log.
    pub(super) fn list_offset(
        self: &Rc<Self>,
        partition: &Partition,
        CallTarget { key, to }: CallTarget,
        query: Query,
    ) -> CallOutcome {
        let replica = &partition.replica;
        let answered_by = if query.any_replica { AnsweredBy::AnyReplica } else { AnsweredBy::Leader };
        if let Err(error) = replica.check_request(query.current_leader_epoch, answered_by) {
            return CallOutcome::Now(failed(error));
        }
        if query.timestamp != special::EARLIEST && query.timestamp != special::EARLIEST_LOCAL {
            // A new leader doesn't know yet which records of earlier leaders are committed (KIP-207).
            if !query.any_replica && !replica.has_committed_epoch_start() {
                return CallOutcome::Now(failed(ErrorCode::OffsetNotAvailable));
            }
        }
        let upto = if query.read_committed { replica.last_stable_offset() } else { replica.high_watermark() };
        let epoch_at = |offset| replica.epochs().epoch_at(offset).unwrap_or(replica.epoch());
        let plan = match query.timestamp {
            special::LATEST if query.any_replica => {
                return CallOutcome::Now(found(-1, replica.log_end(), replica.epoch()));
            }
            special::LATEST => return CallOutcome::Now(found(-1, upto, replica.epoch())),
            special::EARLIEST | special::EARLIEST_LOCAL => {
                return CallOutcome::Now(found(-1, replica.log_start(), epoch_at(replica.log_start())));
            }
            // There is no tiered storage.
            special::LATEST_TIERED | special::EARLIEST_PENDING_UPLOAD => {
                return CallOutcome::Now(found(-1, -1, LeaderEpoch(-1)));
            }
            special::MAX_TIMESTAMP => self.reader(key).plan_max_timestamp(upto),
            timestamp if timestamp >= 0 => {
                self.reader(key).plan_timestamp(timestamp, replica.log_start(), upto)
            }
            _ => return CallOutcome::Now(failed(ErrorCode::UnsupportedVersion)),
        };
        self.look_up(Lookup { key, to, plan })
    }

    /// Queues a search. Only a few searches run at a time, because clients' batches determine how much memory and time
    /// a search takes.
    fn look_up(self: &Rc<Self>, lookup: Lookup) -> CallOutcome {
        let begin = {
            let mut lookups = self.lookups.borrow_mut();
            lookups.queue.push_back(lookup);
            let begin = lookups.running < LOOKUPS_AT_ONCE_MAX;
            lookups.running += usize::from(begin);
            begin
        };
        if begin {
            self.node.world().spawn(self.clone().lookup_task());
        }
        CallOutcome::Later
    }

    fn looked_up(
        &self,
        key: TopicPartition,
        outcome: Result<Option<TimestampAndOffset>, StorageError>,
    ) -> PartitionReply {
        match outcome {
            Ok(None) => found(-1, -1, LeaderEpoch(-1)),
            Ok(Some(TimestampAndOffset { offset, timestamp, leader_epoch })) => {
                found(timestamp, offset, leader_epoch)
            }
            Err(error) => {
                self.store.note_damage(key, &error);
                if let Some(suppressed) = self.node.may_log("look-up") {
                    let name = self.node.name_of(key);
                    tracing::error!(partition = %name, %error, suppressed, "a timestamp look-up failed");
                }
                failed(ErrorCode::KafkaStorageError)
            }
        }
    }

    /// Performs searches until the queue is empty.
    async fn lookup_task(self: Rc<Self>) {
        let slice = TimeSlice::begin(self.node.world());
        loop {
            slice.yield_if_over(self.node.world()).await;
            let next = self.lookups.borrow_mut().next();
            let Some(Lookup { key, to, plan }) = next else { return };
            let outcome = plan.run(self.node.world(), self.node.work_memory()).await;
            let mut pending = PendingEffects::default();
            pending.reply(to, self.looked_up(key, outcome));
            self.deliver(pending);
        }
    }

    /// Moves the log start offset up. Replies when that is durable and every live replica has done the same, because
    /// the next leader must not show deleted records (KIP-107).
    pub(super) fn delete_records(
        self: &Rc<Self>,
        table: &mut Table,
        CallTarget { key, to }: CallTarget,
        before: Offset,
        timeout_ms: i32,
        pending: &mut PendingEffects,
    ) -> CallOutcome {
        let Some(partition) = table.partitions.get_mut(&key) else {
            return CallOutcome::Now(deleted(ErrorCode::UnknownTopicOrPartition, -1));
        };
        let high_watermark = partition.replica.high_watermark();
        let target = if before == -1 { high_watermark } else { before };
        if partition.replica.rules().compact_only {
            return CallOutcome::Now(deleted(ErrorCode::PolicyViolation, -1));
        }
        if target < 0 || target > high_watermark {
            return CallOutcome::Now(deleted(ErrorCode::OffsetOutOfRange, -1));
        }
        let is_moved = self.move_log_start(table, key, target, pending);
        let partitions = self.clone();
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(DELETE_TIMEOUT_MAX);
        self.node.world().spawn(async move {
            let deadline = partitions.node.world().mono() + timeout;
            if !is_moved {
                partitions.move_log_start_when_flushed(key, target, timeout).await;
            }
            let (error, low_watermark) = partitions.wait_until_deleted(key, target, deadline).await;
            let mut pending = PendingEffects::default();
            pending.reply(to, deleted(error, low_watermark));
            partitions.deliver(pending);
            partitions.store.free_deleted_segments(key);
        });
        CallOutcome::Later
    }

    /// Moves the log start offset up to `target`. Returns false if records below `target` aren't flushed yet: a crash
    /// could then leave a log that ends before its start.
    fn move_log_start(
        &self,
        table: &mut Table,
        key: TopicPartition,
        target: Offset,
        pending: &mut PendingEffects,
    ) -> bool {
        let Some(replica) = table.partitions.get(&key).map(|partition| &partition.replica) else {
            return false;
        };
        let may_move = target <= replica.durable().min(replica.high_watermark());
        if may_move && target > replica.log_start() {
            self.store.set_log_start(key, target);
            table.step(key, ReplicaEvent::LogStart { offset: target }, pending);
        }
        may_move
    }

    async fn move_log_start_when_flushed(&self, key: TopicPartition, target: Offset, timeout: Duration) {
        let epoch = self.leads(key);
        let flushed = || self.with_replica(key, |it| it.replica.durable() >= target).unwrap_or(true);
        self.node.within(timeout, self.store.wait_for_commits(flushed)).await;
        if epoch.is_some() && self.leads(key) == epoch {
            let mut pending = PendingEffects::default();
            self.move_log_start(&mut self.table.borrow_mut(), key, target, &mut pending);
            self.deliver(pending);
        }
    }

    /// Waits until all records below an offset are deleted durably, here and on all live followers.
    async fn wait_until_deleted(
        &self,
        key: TopicPartition,
        target: Offset,
        deadline: Duration,
    ) -> (ErrorCode, Offset) {
        let world = self.node.world();
        let timeout = deadline.saturating_sub(world.mono());
        let low_watermark = || {
            let table = self.table.borrow();
            let replica = table.partitions.get(&key).map(|partition| &partition.replica);
            replica.filter(|replica| replica.is_leading()).map(Replica::low_watermark)
        };
        let is_over = || low_watermark().is_none_or(|low| low >= target);
        let here = self.store.wait_for_durable_start(key, target, timeout).await;
        let left = deadline.saturating_sub(world.mono());
        let moved = self.replica_changed.until(is_over);
        let done = here && (is_over() || self.node.within(left, moved).await);
        match low_watermark() {
            None => (ErrorCode::NotLeaderOrFollower, -1),
            Some(low) if done => (ErrorCode::None, low),
            Some(_) => (ErrorCode::RequestTimedOut, -1),
        }
    }
}
