//! One replica of a partition: appends, acknowledgements and the high watermark.
//!
//! Rules: rows 38 to 58 and rules R3 to R9 of `docs/kafka-behaviour.md`. The metadata decides whether a replica leads
//! or follows. `leading` has the code that only leaders run, `following` the code that only followers run.
//! `comparison` protects the partition from a leader whose log has lost its end.

use super::ack_queue::AckQueue;
use super::call::{InvalidRecords, Produced};
use super::ends::{AppendedEnd, DurableEnd};
use super::event::{Assignment, Awaited, ReplicaEffects, ReplicaEvent, WaitingFetch};
use super::rules::{AppendRejection, Rules};
use comparison::Standing;
use following::FollowerState;
use leading::LeaderState;
use ringlog_base::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionEpoch, ReplyTo};
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::{AppendDecision, ProducerStates};
use ringlog_log::state::{Append, RecoveredState};
use ringlog_wire::batch::{BatchContents, BatchMeta};

mod comparison;
mod following;
mod leading;
mod transactions;

pub use comparison::FollowerLog;
pub use leading::{FollowerFacts, SlowCopies};
pub use transactions::AppendOrigin;

#[derive(Debug)]
pub(super) enum Role {
    /// The replica accepts appends from clients and decides what is committed.
    Leader(LeaderState),
    /// The replica copies the leader's log, if the partition has a leader.
    Follower(FollowerState),
}

/// One replica of one partition. Lives on the shard that owns the partition.
#[derive(Debug)]
pub struct Replica {
    pub(super) me: NodeId,
    pub(super) role: Role,
    pub(super) epoch: LeaderEpoch,
    pub(super) partition_epoch: PartitionEpoch,
    pub(super) log_start: Offset,
    pub(super) log_end: AppendedEnd,
    /// Followers may read everything below this offset.
    pub(super) sealed: Offset,
    pub(super) durable: DurableEnd,
    pub(super) high_watermark: Offset,
    pub(super) rules: Rules,
    pub(super) producers: ProducerStates,
    pub(super) epochs: EpochCache,
    standing: Standing,
    /// Whether this follower started with an empty log and hasn't caught up yet.
    is_first_copy: bool,
    /// Producers that wait for the leader only (acks=1).
    waiting_acks_leader: AckQueue,
    /// Producers that wait for all in-sync replicas (acks=all).
    waiting_acks_all: AckQueue,
    /// Fetches of consumers that wait for the high watermark to pass an offset.
    consumer_fetches: Vec<(WaitingFetch, Offset)>,
    /// Fetches of followers that wait for records at an offset.
    follower_fetches: Vec<(WaitingFetch, Offset)>,
}

impl Replica {
    /// Creates a replica from its recovered log. It neither leads nor follows before the first `Assigned` event.
    #[must_use]
    pub fn new(me: NodeId, rules: Rules, recovered: RecoveredState) -> Self {
        let RecoveredState { log_start, log_end, high_watermark, mut producers, mut epochs } = recovered;
        assert!(log_start <= log_end, "the log start offset isn't beyond the log end offset");
        let high_watermark = high_watermark.clamp(log_start, log_end);
        // Drop epochs that start at or beyond the log's end. This log has none of their records.
        epochs.truncate_end(log_end);
        producers.finalize_below(high_watermark);
        Replica {
            me,
            role: Role::Follower(FollowerState::default()),
            epoch: LeaderEpoch(-1),
            partition_epoch: PartitionEpoch(-1),
            log_start,
            log_end: AppendedEnd(log_end),
            sealed: log_end,
            durable: DurableEnd(log_end),
            high_watermark,
            rules,
            producers,
            epochs,
            standing: Standing::new(),
            is_first_copy: log_start == log_end,
            waiting_acks_leader: AckQueue::default(),
            waiting_acks_all: AckQueue::default(),
            consumer_fetches: Vec::new(),
            follower_fetches: Vec::new(),
        }
    }

    /// Processes one event and adds the resulting effects to `out`.
    pub fn step(&mut self, event: ReplicaEvent, out: &mut ReplicaEffects) {
        match event {
            ReplicaEvent::Assigned { assignment, now_ms } => self.assign(*assignment, now_ms, out),
            ReplicaEvent::Produce { reply_to, origin, acks, meta, bytes, contents, now_ms, deadline_ms } => {
                let ack = AckRequest { reply_to, acks, deadline_ms };
                let batch = NewBatch { meta: &meta, contents: &contents, bytes, origin, acks };
                match self.accept(batch, now_ms) {
                    Ok(Accepted { append, base_offset, log_append_time_ms }) => {
                        out.append = append;
                        self.publish_unflushed(out);
                        let upto = base_offset + i64::from(meta.last_offset_delta) + 1;
                        let produced = self.appended_reply(base_offset, log_append_time_ms);
                        self.acknowledge(ack, upto, produced, out);
                    }
                    Err(rejection) => out.replies.push((reply_to, self.rejected_reply(rejection))),
                }
            }
            ReplicaEvent::Mark { reply_to, meta, marker, raised, now_ms } => {
                match self.accept_marker(&meta, marker, raised, now_ms) {
                    Ok(append) => {
                        out.append = Some(append);
                        self.publish_unflushed(out);
                        // The marker has no deadline: the transaction coordinator can't proceed without it, and sends
                        // it again after a restart.
                        let ack = AckRequest { reply_to, acks: -1, deadline_ms: i64::MAX };
                        let produced = self.appended_reply(append.base_offset, -1);
                        self.acknowledge(ack, self.log_end.0, produced, out);
                    }
                    Err(rejection) => out.replies.push((reply_to, self.rejected_reply(rejection))),
                }
            }
            ReplicaEvent::Sealed { upto } => self.seal(upto, out),
            ReplicaEvent::Durable { upto } => {
                assert!(self.durable <= upto && upto.0 <= self.log_end.0, "flushes advance within the log");
                self.durable = upto;
                self.seal(upto.0, out);
                self.commit_and_acknowledge(out);
            }
            ReplicaEvent::FetchWaiting { fetch, beyond } => self.add_waiting_fetch(fetch, beyond, out),
            ReplicaEvent::FetchAnswered { fetch } => {
                self.consumer_fetches.retain(|(other, _)| *other != fetch);
                self.follower_fetches.retain(|(other, _)| *other != fetch);
            }
            ReplicaEvent::LogStart { offset } => {
                self.advance_log_start(offset);
                // A woken follower fetches again and learns the new log start offset.
                out.wakes.extend(self.follower_fetches.drain(..).map(|(fetch, _)| fetch));
            }
            ReplicaEvent::NoSpace => {
                let why = "the broker can't write for now; the record may still become durable";
                self.reject_producers(AppendRejection::of(ErrorCode::KafkaStorageError, why), out);
            }
            ReplicaEvent::FollowerLog { log, now_ms } => self.compare(log, now_ms, out),
            ReplicaEvent::ReplicaFetch { read, offset, now_ms } => {
                self.update_follower(&read, offset, now_ms, out)
            }
            ReplicaEvent::IsrProposalAnswered { partition_epoch, result } => {
                self.handle_isr_answer(partition_epoch, result, out)
            }
            ReplicaEvent::Copied { meta, marker, now_ms } => self.append_copy(&meta, marker, now_ms, out),
            ReplicaEvent::LeaderProgress { high_watermark, log_start } => {
                self.apply_leader_progress(high_watermark, log_start, out)
            }
            ReplicaEvent::Diverged { epoch, end_offset } => self.truncate_diverged(epoch, end_offset, out),
            ReplicaEvent::Questioned { epoch, end_offset } => self.state_shared_end(epoch, end_offset),
            ReplicaEvent::CompactedAhead { newest_ms, log_start, now_ms } => {
                self.restart_if_deletions_expired(now_ms.saturating_sub(newest_ms), log_start, out)
            }
            ReplicaEvent::OutOfRange { log_start } => self.restart_if_out_of_range(log_start, out),
            ReplicaEvent::Truncated { to } => self.end_truncation(to),
            ReplicaEvent::Restarted { at } => self.end_restart(at),
            ReplicaEvent::Tick { now_ms } => self.tick(now_ms, out),
        }
    }

    /// Changes the settings. They apply from the next batch on.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    /// Forgets the producers that have no open transaction and haven't written for `idle_ms`.
    pub fn forget_idle_producers(&mut self, now_ms: i64, idle_ms: i64) {
        self.producers.expire(now_ms, idle_ms);
    }

    /// Forgets aborted transactions whose markers lie below an offset. Compaction has removed all their records.
    pub fn forget_aborted(&mut self, below: Offset) {
        self.producers.forget_aborted(below);
    }

    /// Rejects all waiting requests because the partition was deleted.
    pub fn reject_all_as_deleted(&mut self, out: &mut ReplicaEffects) {
        self.reject_all(
            AppendRejection::of(ErrorCode::UnknownTopicOrPartition, "the partition was deleted"),
            out,
        );
    }

    /// Rejects all waiting requests because the log failed. Their records will never be acknowledged.
    pub fn reject_all_as_failed(&mut self, out: &mut ReplicaEffects) {
        self.reject_all(AppendRejection::of(ErrorCode::KafkaStorageError, "the log directory failed"), out);
    }

    fn reject_all(&mut self, rejection: AppendRejection, out: &mut ReplicaEffects) {
        self.reject_producers(rejection, out);
        out.wakes.extend(self.consumer_fetches.drain(..).map(|(fetch, _)| fetch));
        out.wakes.extend(self.follower_fetches.drain(..).map(|(fetch, _)| fetch));
    }

    fn reject_producers(&mut self, rejection: AppendRejection, out: &mut ReplicaEffects) {
        if self.waiting_acks_leader.is_empty() && self.waiting_acks_all.is_empty() {
            return;
        }
        let rejected = self.rejected_reply(rejection);
        self.waiting_acks_leader.reject_all(&rejected, &mut out.replies);
        self.waiting_acks_all.reject_all(&rejected, &mut out.replies);
    }

    fn assign(&mut self, mut assignment: Assignment, now_ms: i64, out: &mut ReplicaEffects) {
        if assignment.leader_epoch < self.epoch {
            return;
        }
        if !assignment.registered {
            assignment.leader = None;
        }
        self.standing.update(self.me, &assignment);
        if assignment.leader == Some(self.me) {
            return self.become_leader(assignment, now_ms, out);
        }
        if self.is_leading() {
            let why = "another broker leads the partition now";
            self.reject_all(AppendRejection::of(ErrorCode::NotLeaderOrFollower, why), out);
            // This replica may have led without writing a record. Drop the epoch in that case.
            self.epochs.truncate_end(self.log_end.0);
        }
        if assignment.leader_epoch != self.epoch {
            self.role.forget_dispute();
        }
        (self.epoch, self.partition_epoch) = (assignment.leader_epoch, assignment.partition_epoch);
        self.become_follower(assignment.leader);
    }

    fn accept(
        &mut self,
        NewBatch { meta, contents, bytes, origin, acks }: NewBatch<'_>,
        now_ms: i64,
    ) -> Result<Accepted, AppendRejection> {
        self.check_append_allowed(acks == -1)?;
        self.rules.check(contents, bytes, now_ms)?;
        match origin.append_decision(meta, &self.producers) {
            AppendDecision::Append => {}
            AppendDecision::Duplicate { base_offset, timestamp } => {
                return Ok(Accepted { append: None, base_offset, log_append_time_ms: timestamp });
            }
            AppendDecision::Reject(code) => {
                let why = "the producer's epoch or sequence doesn't follow its last batch";
                return Err(AppendRejection::of(code, why));
            }
        }
        origin.check_transaction(meta, &self.producers)?;
        let base_offset = self.log_end.0;
        let timestamps = self.rules.choose_timestamps(contents, now_ms);
        let mut placed = *meta;
        placed.base_offset = base_offset;
        placed.max_timestamp = timestamps.max_timestamp;
        self.producers.apply(&placed, base_offset, now_ms);
        self.log_end = AppendedEnd(base_offset + i64::from(meta.last_offset_delta) + 1);
        assert!(self.log_end.0 > base_offset, "a batch has at least one record");
        let same =
            timestamps.append_time == meta.is_append_time() && timestamps.max_timestamp == meta.max_timestamp;
        let append =
            Append { base_offset, leader_epoch: self.epoch, timestamps: (!same).then_some(timestamps) };
        let log_append_time_ms = if timestamps.append_time { now_ms } else { -1 };
        Ok(Accepted { append: Some(append), base_offset, log_append_time_ms })
    }

    /// Replies now, or as soon as the records below `upto` may be acknowledged.
    fn acknowledge(&mut self, ack: AckRequest, upto: Offset, produced: Produced, out: &mut ReplicaEffects) {
        let AckRequest { reply_to, acks, deadline_ms } = ack;
        let ack_limit = if acks == -1 { self.high_watermark } else { self.ack_limit() };
        if acks == 0 || upto <= ack_limit {
            out.replies.push((reply_to, produced));
            return;
        }
        let queue = if acks == -1 { &mut self.waiting_acks_all } else { &mut self.waiting_acks_leader };
        queue.insert(upto, reply_to, produced, deadline_ms);
    }

    /// Up to this offset, the local log is as durable as the topic's `Durability` demands.
    pub(super) fn ack_limit(&self) -> Offset {
        self.rules.ack_limit(self.log_end, self.durable)
    }

    /// Offers appended records to followers and commits what can be committed, if the `Durability` waits for no flush.
    fn publish_unflushed(&mut self, out: &mut ReplicaEffects) {
        if self.ack_limit() > self.sealed {
            self.seal(self.ack_limit(), out);
            self.commit_and_acknowledge(out);
        }
    }

    fn seal(&mut self, upto: Offset, out: &mut ReplicaEffects) {
        assert!(upto <= self.log_end.0, "sealed bytes are within the log");
        if upto <= self.sealed {
            return;
        }
        self.sealed = upto;
        wake_fetches(&mut self.follower_fetches, upto, out);
    }

    fn add_waiting_fetch(&mut self, fetch: WaitingFetch, beyond: Offset, out: &mut ReplicaEffects) {
        let (reached, waiting) = match fetch.awaited {
            Awaited::Committed => (self.high_watermark, &mut self.consumer_fetches),
            Awaited::Appended => (self.sealed, &mut self.follower_fetches),
        };
        let in_vain = fetch.awaited == Awaited::Appended && !matches!(self.role, Role::Leader(_));
        if reached > beyond || in_vain {
            out.wakes.push(fetch);
        } else {
            waiting.push((fetch, beyond));
        }
    }

    /// Advances the high watermark as far as possible, and replies to the producers that waited for it.
    pub(super) fn commit_and_acknowledge(&mut self, out: &mut ReplicaEffects) {
        if self.is_serving() {
            self.advance_high_watermark(self.ack_limit().min(self.replication_limit()), out);
            self.waiting_acks_leader.release(self.ack_limit(), &mut out.replies);
            self.waiting_acks_all.release(self.high_watermark, &mut out.replies);
        }
        self.finalize_committed();
    }

    /// Records beyond the high watermark may still be truncated, and a checkpoint needs the producers as of the last
    /// flush. The last stable offset needn't wait for a flush that acknowledgements don't wait for.
    pub(super) fn finalize_committed(&mut self) {
        self.producers.finalize_below(self.durable.0.min(self.high_watermark));
        let committed = self.ack_limit().min(self.high_watermark);
        if committed > self.durable.0 {
            self.producers.finalize_markers_below(committed);
        }
    }

    /// Advances the high watermark to `offset`, unless it is already there.
    pub(super) fn advance_high_watermark(&mut self, offset: Offset, out: &mut ReplicaEffects) {
        if offset > self.high_watermark {
            self.high_watermark = offset;
            out.high_watermark_advanced = true;
            wake_fetches(&mut self.consumer_fetches, offset, out);
        }
    }

    pub(super) fn advance_log_start(&mut self, offset: Offset) {
        assert!(offset <= self.high_watermark, "only records below the high watermark can be deleted");
        self.log_start = self.log_start.max(offset);
        self.epochs.truncate_start(self.log_start);
        self.producers.truncate_start(self.log_start);
    }

    fn tick(&mut self, now_ms: i64, out: &mut ReplicaEffects) {
        let late = AppendRejection::of(
            ErrorCode::RequestTimedOut,
            "not all required replicas stored the record in time; it may still become durable",
        );
        let rejected = self.rejected_reply(late);
        self.waiting_acks_leader.expire(now_ms, &rejected, &mut out.replies);
        self.waiting_acks_all.expire(now_ms, &rejected, &mut out.replies);
        self.producers.expire(now_ms, self.rules.producer_expiry_ms);
        self.review_confidence(now_ms, out);
        self.role.repeat_successor(out);
        self.check_followers(now_ms, out);
    }

    fn appended_reply(&self, base_offset: Offset, log_append_time_ms: i64) -> Produced {
        let (error, log_start_offset) = (ErrorCode::None, self.log_start);
        let (message, invalid_records) = (None, None);
        Produced { error, base_offset, log_append_time_ms, log_start_offset, message, invalid_records }
    }

    fn rejected_reply(&self, AppendRejection { error, message, violated }: AppendRejection) -> Produced {
        // Kafka omits the log start offset if the batch is too large to be examined.
        let unseen = matches!(error, ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge);
        let log_start_offset = if unseen { -1 } else { self.log_start };
        let invalid_records = violated.map(|requirements| {
            Box::new(InvalidRecords { requirements, batch: None, count: 0, records: Vec::new() })
        });
        Produced { log_start_offset, invalid_records, ..Produced::rejected(error, Some(message)) }
    }
}

/// Wakes the fetches that now have something to read.
fn wake_fetches(waiting: &mut Vec<(WaitingFetch, Offset)>, reached: Offset, out: &mut ReplicaEffects) {
    waiting.retain(|&(fetch, beyond)| {
        if reached > beyond {
            out.wakes.push(fetch);
        }
        reached <= beyond
    });
}

/// A batch that a producer or a coordinator wants to append.
struct NewBatch<'a> {
    meta: &'a BatchMeta,
    contents: &'a BatchContents,
    /// Size of the batch.
    bytes: usize,
    origin: AppendOrigin,
    /// The request's `acks`: -1 (all), 0 or 1.
    acks: i16,
}

/// Which acknowledgement a producer waits for, and how long.
struct AckRequest {
    reply_to: ReplyTo,
    acks: i16,
    deadline_ms: i64,
}

struct Accepted {
    append: Option<Append>,
    base_offset: Offset,
    log_append_time_ms: i64,
}

#[cfg(test)]
mod tests;
