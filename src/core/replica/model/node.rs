//! A node of the model: a replica with its log in memory, and the part of that log that is durable.

use crate::call::{FollowerRead, ReadOp};
use crate::{
    AppendOrigin, AssignedReplica, Assignment, Durability, DurableEnd, FetchPosition, IsrProposal,
    RecoveredState, Replica, ReplicaEffects, ReplicaEvent, Rules, Successor,
};
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, ReplyTo, ShardId, SortedMap};
use ringlog_log::epochs::EpochCache;
use ringlog_wire::batch::{BatchBuilder, BatchContents, BatchMeta, Codec};

/// The leader epoch and the value of a record.
pub(super) type Entry = (LeaderEpoch, u64);

/// A leader's reply to a fetch.
#[derive(Clone, Debug)]
pub(super) struct FetchAnswer {
    pub(super) asked: FetchPosition,
    pub(super) error: ErrorCode,
    pub(super) diverging: Option<(LeaderEpoch, Offset)>,
    pub(super) high_watermark: Offset,
    pub(super) log_start: Offset,
    pub(super) entries: Vec<Entry>,
}

/// The results of an event that concern other parts of the model.
#[derive(Default)]
pub(super) struct StepResults {
    /// Values that were acknowledged to their producers.
    pub(super) acknowledged: Vec<u64>,
    pub(super) proposals: Vec<IsrProposal>,
    pub(super) successor: Option<Successor>,
}

pub(super) struct Node {
    pub(super) id: NodeId,
    rules: Rules,
    pub(super) broker_epoch: BrokerEpoch,
    /// `None` while the process isn't running.
    pub(super) replica: Option<Replica>,
    pub(super) log: Vec<Entry>,
    /// Everything below this offset survives a power failure.
    pub(super) durable: Offset,
    /// The last high watermark that was written to disk.
    checkpoint: Offset,
    /// The offset to which the log still has to be truncated.
    pub(super) truncation: Option<Offset>,
    /// Number of metadata versions that the node has received.
    pub(super) metadata_seen: usize,
    /// The offset up to which the log was verified against the committed records and hasn't changed afterwards.
    pub(super) verified: usize,
    /// Values whose producers wait for an acknowledgement.
    waiting: SortedMap<u64, u64>,
    waiters: u64,
}

fn at(offset: Offset) -> usize {
    usize::try_from(offset).expect("offsets aren't negative")
}

fn meta_of(epoch: LeaderEpoch, offset: Offset) -> BatchMeta {
    thread_local! {
        static ONE: BatchMeta = BatchMeta::read(
            &BatchBuilder::new(Codec::None, 1).record(1, None, None).build()
        ).expect("a batch");
    }
    BatchMeta { base_offset: offset, leader_epoch: epoch, ..ONE.with(|meta| *meta) }
}

impl Node {
    pub(super) fn new(id: NodeId, min_isr: usize, durability: Durability) -> Self {
        let rules = Rules {
            max_message_bytes: 1 << 20,
            min_insync_replicas: min_isr,
            durability,
            producer_expiry_ms: i64::MAX,
            replica_lag_max_ms: 2_000,
            ..Rules::SAMPLE
        };
        let mut node = Node {
            id,
            rules,
            broker_epoch: BrokerEpoch(1),
            replica: None,
            log: Vec::new(),
            durable: 0,
            checkpoint: 0,
            truncation: None,
            metadata_seen: 0,
            verified: 0,
            waiting: SortedMap::new(),
            waiters: 0,
        };
        node.start(BrokerEpoch(1), 0);
        node
    }

    /// Starts the process with the log that is on disk.
    pub(super) fn start(&mut self, broker_epoch: BrokerEpoch, metadata_seen: usize) {
        let end = Offset::try_from(self.log.len()).unwrap();
        let mut epochs = EpochCache::default();
        for (offset, (epoch, _)) in (0..).zip(&self.log) {
            epochs.assign(*epoch, offset);
        }
        let recovered = RecoveredState {
            log_start: 0,
            log_end: end,
            high_watermark: self.checkpoint.min(end),
            epochs,
            ..RecoveredState::default()
        };
        self.durable = end;
        (self.broker_epoch, self.metadata_seen, self.truncation) = (broker_epoch, metadata_seen, None);
        self.replica = Some(Replica::new(self.id, self.rules, recovered));
    }

    /// Ends the process. Unflushed records survive only below `keep`.
    pub(super) fn end(&mut self, keep: Offset) {
        self.replica = None;
        self.truncate(keep.max(self.durable));
        self.waiting.clear();
    }

    /// Whether the end of a process loses records that the node has reported as stored.
    pub(super) fn forgets(&self) -> bool {
        self.rules.durability == Durability::Replicated
    }

    /// The offset below which the node has stored the records as its `Durability` demands.
    pub(super) fn stored(&self) -> Offset {
        if self.forgets() { self.log_end() } else { self.durable }
    }

    /// Restores the disk to an earlier state in which the log ended at this offset.
    pub(super) fn put_back(&mut self, end: Offset) {
        self.truncate(end);
        (self.durable, self.checkpoint) = (end, self.checkpoint.min(end));
    }

    fn truncate(&mut self, end: Offset) {
        self.log.truncate(at(end));
        self.verified = self.verified.min(self.log.len());
    }

    pub(super) fn log_end(&self) -> Offset {
        Offset::try_from(self.log.len()).unwrap()
    }

    pub(super) fn step(&mut self, event: ReplicaEvent) -> (ReplicaEffects, StepResults) {
        let mut out = ReplicaEffects::default();
        let mut outcome = StepResults::default();
        let Some(replica) = &mut self.replica else { return (out, outcome) };
        replica.step(event, &mut out);
        for (reply_to, produced) in out.replies.drain(..) {
            if let Some(value) = self.waiting.remove(&reply_to.set).filter(|_| produced.error.is_ok()) {
                outcome.acknowledged.push(value);
            }
        }
        outcome.proposals.extend(out.isr_proposal.take());
        outcome.successor = out.successor.take();
        assert!(!out.overruled, "no leader insists on a log without committed records");
        self.truncation = out.truncate_to.or(out.restart_at).or(self.truncation);
        (out, outcome)
    }

    pub(super) fn receive_metadata(&mut self, assignment: &Assignment, now_ms: i64) -> StepResults {
        self.metadata_seen += 1;
        let mine =
            |member: &AssignedReplica| member.id == self.id && member.broker_epoch == self.broker_epoch;
        let registered = assignment.replicas.iter().any(mine);
        let assignment = Box::new(Assignment { registered, ..assignment.clone() });
        self.step(ReplicaEvent::Assigned { assignment, now_ms }).1
    }

    pub(super) fn produce(&mut self, value: u64, acks: i16, now_ms: i64) -> StepResults {
        self.waiters += 1;
        let reply_to = ReplyTo { shard: ShardId(0), set: self.waiters, index: 0 };
        if acks == -1 {
            self.waiting.insert(self.waiters, value);
        }
        let (out, outcome) = self.step(ReplicaEvent::Produce {
            origin: AppendOrigin::Client,
            reply_to,
            acks,
            meta: meta_of(LeaderEpoch(-1), 0),
            bytes: 100,
            contents: BatchContents { has_null_keys: false, timestamps: Some((1, 1)) },
            now_ms,
            deadline_ms: i64::MAX,
        });
        if let Some(append) = out.append {
            assert_eq!(append.base_offset, self.log_end(), "appended at the end");
            self.log.push((append.leader_epoch, value));
        }
        outcome
    }

    /// Flushes up to an offset.
    pub(super) fn flush(&mut self, upto: Offset) -> StepResults {
        self.durable = upto;
        self.step(ReplicaEvent::Durable { upto: DurableEnd(upto) }).1
    }

    /// Writes the high watermark to disk. A restart begins with it.
    pub(super) fn write_checkpoint(&mut self) {
        if let Some(replica) = &self.replica {
            self.checkpoint = replica.log().high_watermark().min(self.durable);
        }
    }

    /// Performs a truncation that is due.
    pub(super) fn perform_truncation(&mut self) {
        let Some(to) = self.truncation.take() else { return };
        self.truncate(to);
        // The remaining log was flushed before it was truncated.
        self.durable = to;
        self.step(ReplicaEvent::Truncated { to });
    }

    /// Answers a follower's fetch.
    pub(super) fn serve_fetch(
        &mut self,
        follower: NodeId,
        broker_epoch: BrokerEpoch,
        (asked, high_watermark): (FetchPosition, Offset),
        most: usize,
        now_ms: i64,
    ) -> Option<(FetchAnswer, StepResults)> {
        let FetchPosition { offset, flushed, log_start, shared_end, .. } = asked;
        let read = FollowerRead {
            id: follower,
            broker_epoch,
            report_number: 0,
            sent: offset,
            flushed,
            log_start,
            high_watermark,
            shared_end,
        };
        let op = ReadOp {
            current_leader_epoch: asked.leader_epoch,
            offset: asked.offset,
            last_fetched_epoch: asked.last_epoch,
            max_bytes: 1,
            first_whole: true,
            read_committed: false,
            follower: Some(read),
        };
        let comparison = self.replica.as_ref()?.comparison_event(&op, now_ms);
        let mut outcome = comparison.map(|event| self.step(event).1).unwrap_or_default();
        let (error, diverging, log_start) = match self.replica.as_ref()?.read_bounds(&op) {
            Err(reply) => (reply.error, reply.diverging, reply.log_start_offset),
            Ok(_) => (ErrorCode::None, None, 0),
        };
        let mut entries = Vec::new();
        if error.is_ok() && diverging.is_none() {
            entries.extend(self.log.iter().skip(at(asked.offset)).take(most));
            let read = FollowerRead { sent: offset + Offset::try_from(entries.len()).expect("few"), ..read };
            let more = self.step(ReplicaEvent::ReplicaFetch { read, offset, now_ms }).1;
            outcome.acknowledged.extend(more.acknowledged);
            outcome.proposals.extend(more.proposals);
        }
        let high_watermark = self.replica.as_ref()?.log().high_watermark();
        Some((FetchAnswer { asked, error, diverging, high_watermark, log_start, entries }, outcome))
    }

    /// Processes a leader's reply, unless this follower has moved on since its fetch.
    pub(super) fn process_answer(&mut self, answer: &FetchAnswer, now_ms: i64) {
        let position = self.replica.as_ref().and_then(Replica::fetch_position);
        let same = position.is_some_and(|now| {
            let place = |at: FetchPosition| (at.leader, at.leader_epoch, at.offset, at.shared_end);
            place(now) == place(answer.asked)
        });
        if !same {
            return;
        }
        if let Some((epoch, end_offset)) = answer.diverging {
            self.step(match answer.error {
                ErrorCode::None => ReplicaEvent::Diverged { epoch, end_offset },
                _ => ReplicaEvent::Questioned { epoch, end_offset },
            });
            return;
        }
        if answer.error == ErrorCode::OffsetOutOfRange {
            self.step(ReplicaEvent::OutOfRange { log_start: answer.log_start });
        }
        if !answer.error.is_ok() {
            return;
        }
        for (epoch, value) in &answer.entries {
            let meta = meta_of(*epoch, self.log_end());
            if self.step(ReplicaEvent::Copied { meta, marker: None, now_ms }).0.append.is_some() {
                self.log.push((*epoch, *value));
            }
        }
        let (high_watermark, log_start) = (answer.high_watermark, answer.log_start);
        self.step(ReplicaEvent::LeaderProgress { high_watermark, log_start });
    }
}
