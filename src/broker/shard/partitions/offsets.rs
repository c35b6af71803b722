//! Handles ListOffsets and DeleteRecords (rows 94 to 99 of `docs/internals/kafka-behaviour.md`).

use ringlog_base::limits::LOOKUPS_AT_ONCE_MAX;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, ReplyTo, TopicPartition, WorkQueue};
use ringlog_io::TimeSlice;
use ringlog_replica::call::{PartitionReply, Patience};
use ringlog_replica::{AnsweredBy, Writer};
use ringlog_shard_replicas::effects::{CallOutcome, PendingEffects};
use ringlog_shard_replicas::remote::RemoteLog;
use ringlog_shard_replicas::{Partition, Replicas, move_log_start, tier};
use ringlog_storage::{StorageError, TimestampAndOffset, TimestampLookup};
use std::rc::Rc;
use std::time::Duration;

/// The maximum time that DeleteRecords waits, whatever the client's timeout is.
const DELETE_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// A ListOffsets query for one partition.
pub(super) struct Query {
    pub(super) current_leader_epoch: LeaderEpoch,
    pub(super) timestamp: i64,
    pub(super) read_committed: bool,
    pub(super) any_replica: bool,
    pub(super) patience: Patience,
}

/// A query that needs a search in the log.
struct Lookup {
    key: TopicPartition,
    to: ReplyTo,
    plan: TimestampLookup,
}

/// The queued ListOffsets timestamp searches.
pub(super) struct Lookups {
    replicas: Rc<Replicas>,
    queue: WorkQueue<Lookup>,
    remote: Rc<dyn RemoteLog>,
}

// The special timestamps of ListOffsets (KIPs 79, 396, 405, 734, 1005 and 1023).
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

fn found(timestamp: i64, offset: Offset, leader_epoch: LeaderEpoch) -> PartitionReply {
    PartitionReply::Offset { error: ErrorCode::None, timestamp, offset, leader_epoch }
}

pub(super) fn failed(error: ErrorCode) -> PartitionReply {
    PartitionReply::Offset { error, timestamp: -1, offset: -1, leader_epoch: LeaderEpoch(-1) }
}

fn deleted(error: ErrorCode, low_watermark: Offset) -> PartitionReply {
    PartitionReply::Deleted { error, low_watermark }
}

impl Lookups {
    pub(super) fn new(replicas: &Rc<Replicas>, remote: Rc<dyn RemoteLog>) -> Rc<Self> {
        Rc::new(Lookups { replicas: replicas.clone(), queue: WorkQueue::new(LOOKUPS_AT_ONCE_MAX), remote })
    }

    /// Answers a ListOffsets query, if necessary after a search in the log.
    pub(super) fn list_offset(
        self: &Rc<Self>,
        partition: &Partition,
        to: ReplyTo,
        query: Query,
    ) -> CallOutcome {
        let (key, replica) = (partition.key(), partition.replica());
        let answered_by = if query.any_replica { AnsweredBy::AnyReplica } else { AnsweredBy::Leader };
        replica.check_request(query.current_leader_epoch, answered_by)?;
        if query.timestamp != EARLIEST && query.timestamp != EARLIEST_LOCAL {
            // A new leader doesn't know yet which records of earlier leaders are committed (KIP-207).
            if !query.any_replica && !replica.has_committed_epoch_start() {
                return Err(ErrorCode::OffsetNotAvailable);
            }
        }
        let upto = if query.read_committed {
            replica.log().last_stable_offset()
        } else {
            replica.log().high_watermark()
        };
        let epoch_at =
            |offset| replica.log().epochs().epoch_at(offset).unwrap_or(replica.log().latest_epoch());
        let at = |offset: Option<Offset>| {
            Ok(Some(offset.map_or(found(-1, -1, LeaderEpoch(-1)), |it| found(-1, it, epoch_at(it)))))
        };
        let (log, head) = (replica.log(), partition.tier().head());
        let remote_timestamp =
            head.filter(|it| it.start < log.log_start()).map_or(i64::MIN, |it| it.all.max_timestamp);
        let timestamp = match query.timestamp {
            LATEST if query.any_replica => return Ok(Some(found(-1, log.log_end(), log.latest_epoch()))),
            LATEST => return Ok(Some(found(-1, upto, log.latest_epoch()))),
            EARLIEST => return at(Some(log.earliest())),
            EARLIEST_LOCAL => return at(Some(log.log_start().max(log.earliest()))),
            LATEST_TIERED => {
                return at(partition
                    .tier()
                    .conf
                    .and(head)
                    .filter(|it| it.manifest.is_some())
                    .map(|it| it.end() - 1));
            }
            EARLIEST_PENDING_UPLOAD => {
                let next = partition.tier().conf.map(|_| head.map_or(log.earliest(), |it| it.end()));
                return at(next.filter(|next| *next < log.log_end()));
            }
            MAX_TIMESTAMP if remote_timestamp >= self.replicas.reader().largest_timestamp(key).max(0) => {
                remote_timestamp
            }
            MAX_TIMESTAMP => {
                return self.look_up(Lookup { key, to, plan: self.find_newest(key, upto) });
            }
            timestamp if timestamp >= 0 => timestamp,
            _ => return Err(ErrorCode::UnsupportedVersion),
        };
        if remote_timestamp < timestamp {
            return self.search_local(partition, to, timestamp, upto);
        }
        self.search_remote(key, to, timestamp, upto, query);
        Ok(None)
    }

    /// Searches the object store, and then the local log.
    fn search_remote(
        self: &Rc<Self>,
        key: TopicPartition,
        to: ReplyTo,
        timestamp: i64,
        upto: Offset,
        query: Query,
    ) {
        let (this, is_largest) = (self.clone(), query.timestamp == MAX_TIMESTAMP);
        let then = move |outcome| {
            this.replicas.change_in_task(|table, pending| {
                let outcome = match (outcome, table.get_mut(key)) {
                    // DeleteRecords has removed the record with the largest timestamp.
                    (Ok(None), Some(_)) if is_largest => {
                        this.look_up(Lookup { key, to, plan: this.find_newest(key, upto) })
                    }
                    (Ok(None), Some(partition)) => this.search_local(partition, to, timestamp, upto),
                    (Ok(None), None) => Err(ErrorCode::NotLeaderOrFollower),
                    (Ok(record), _) => Ok(Some(this.looked_up(key, Ok(record)))),
                    (Err(error), _) => Err(error),
                };
                pending.settle(to, outcome, failed);
            });
        };
        self.remote.look_up(key, timestamp, query.patience, Box::new(then));
    }

    fn search_local(
        self: &Rc<Self>,
        partition: &Partition,
        to: ReplyTo,
        timestamp: i64,
        upto: Offset,
    ) -> CallOutcome {
        let (key, log) = (partition.key(), partition.replica().log());
        let plan =
            self.replicas.reader().find_timestamp(key, timestamp, log.log_start().max(log.earliest())..upto);
        self.look_up(Lookup { key, to, plan })
    }

    /// Searches for the first record with the log's largest timestamp.
    fn find_newest(&self, key: TopicPartition, upto: Offset) -> TimestampLookup {
        match self.replicas.reader().largest_timestamp(key) {
            i64::MIN => Box::pin(std::future::ready(Ok(None))),
            timestamp => self.replicas.reader().find_timestamp(key, timestamp, 0..upto),
        }
    }

    /// Queues a search. Only a few searches run at a time, because clients' batches determine how much memory and time
    /// a search takes.
    fn look_up(self: &Rc<Self>, lookup: Lookup) -> CallOutcome {
        self.queue.push(lookup, || self.replicas.node().world().spawn(self.clone().lookup_task()));
        Ok(None)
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
                self.replicas.reader().note_damage(key, &error);
                if let Some(suppressed) = self.replicas.node().may_log("look-up") {
                    let name = self.replicas.node().name_of(key);
                    tracing::error!(partition = %name, %error, suppressed, "a timestamp look-up failed");
                }
                failed(ErrorCode::KafkaStorageError)
            }
        }
    }

    /// Performs searches until the queue is empty.
    async fn lookup_task(self: Rc<Self>) {
        let node = self.replicas.node();
        let slice = TimeSlice::begin(node.world());
        loop {
            slice.yield_if_over(node.world()).await;
            let Some(Lookup { key, to, plan }) = self.queue.pop() else { return };
            let reply = self.looked_up(key, plan.await);
            self.replicas.change_in_task(|_, pending| pending.reply(to, reply));
        }
    }
}

/// Moves the log start offset up. Replies when that is durable and every live replica has done the same, because
/// the next leader must not show deleted records (KIP-107).
pub(super) fn delete_records(
    replicas: &Rc<Replicas>,
    partition: &mut Partition,
    to: ReplyTo,
    before: Offset,
    timeout_ms: i32,
    pending: &mut PendingEffects,
) -> CallOutcome {
    let (key, high_watermark) = (partition.key(), partition.replica().log().high_watermark());
    let target = if before == -1 { high_watermark } else { before };
    // The start of a mirrored log follows its source.
    if partition.replica().log().rules().compact_only || partition.replica().log().writer() != Writer::Clients
    {
        return Err(ErrorCode::PolicyViolation);
    }
    if target < 0 || target > high_watermark {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    if replicas.node().view().read().is_tiered(key.topic) {
        let (log, own) = (partition.replica().log(), replicas.clone());
        let (epoch, target) = (log.epoch(), target.max(log.earliest()));
        replicas.node().world().spawn(async move {
            let outcome = tier::delete_records(&own, key, epoch, target)
                .await
                .map(|start| Some(deleted(ErrorCode::None, start)));
            own.change_in_task(|_, pending| pending.settle(to, outcome, |error| deleted(error, -1)));
        });
        return Ok(None);
    }
    let is_moved = move_log_start(replicas, partition, target, pending);
    let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(DELETE_TIMEOUT_MAX);
    let (world, replicas) = (replicas.node().world(), replicas.clone());
    world.spawn(async move {
        let deadline = replicas.node().world().mono() + timeout;
        if !is_moved {
            move_log_start_when_flushed(&replicas, key, target, timeout).await;
        }
        let (error, low_watermark) = wait_until_deleted(&replicas, key, target, deadline).await;
        replicas.change_in_task(|_, pending| pending.reply(to, deleted(error, low_watermark)));
        replicas.writer().free_deleted_segments(key);
    });
    Ok(None)
}

async fn move_log_start_when_flushed(
    replicas: &Replicas,
    key: TopicPartition,
    target: Offset,
    timeout: Duration,
) {
    let epoch = replicas.leads(key);
    let flushed = || replicas.with(key, |it| it.replica().log().durable() >= target).unwrap_or(true);
    replicas.node().within(timeout, replicas.writer().commits().until(flushed)).await;
    if epoch.is_some() && replicas.leads(key) == epoch {
        replicas.change_in_task(|table, pending| {
            table.get_mut(key).map(|it| move_log_start(replicas, it, target, pending))
        });
    }
}

/// Waits until all records below an offset are deleted durably, here and on all live followers.
async fn wait_until_deleted(
    replicas: &Replicas,
    key: TopicPartition,
    target: Offset,
    deadline: Duration,
) -> (ErrorCode, Offset) {
    let world = replicas.node().world();
    let timeout = deadline.saturating_sub(world.mono());
    let low_watermark =
        || replicas.with(key, |it| it.replica().is_leading().then(|| it.replica().low_watermark()))?;
    let is_over = || low_watermark().is_none_or(|low| low >= target);
    let here = replicas.writer().wait_for_durable_start(key, target, timeout).await;
    let left = deadline.saturating_sub(world.mono());
    let moved = replicas.until(is_over);
    let done = here && (is_over() || replicas.node().within(left, moved).await);
    match low_watermark() {
        None => (ErrorCode::NotLeaderOrFollower, -1),
        Some(low) if done => (ErrorCode::None, low),
        Some(_) => (ErrorCode::RequestTimedOut, -1),
    }
}
