//! A leader's view of its followers, and the changes that it proposes to the in-sync replicas (ISR).
//!
//! Rules: R3 to R5 of `docs/kafka-behaviour.md`; KIP-903 (broker epochs), KIP-966. The high watermark is the lowest
//! flushed offset of the maximal ISR. That set has the replicas that are in sync according to the metadata, those in a
//! pending proposal, which may already be in force, and those that are about to be proposed. A follower with
//! `Durability::Replicated` reports its whole log as flushed.

use super::comparison::{Comparison, Confidence};
use super::{Replica, Role};
use crate::call::FollowerRead;
use crate::event::{AssignedReplica, Assignment, IsrProposal, ReplicaEffects};
use crate::rules::AppendRejection;
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, PartitionEpoch};

/// The backoff and the timeout of a follower's attempt to join the ISR, in ms, indexed by its earlier failures. The timeout
/// grows so that a slow follower can join. The backoff grows because each attempt holds back the high watermark.
const JOIN_ATTEMPTS_MS: [(i64, i64); 6] =
    [(0, 1000), (2000, 2000), (8000, 4000), (30_000, 4000), (120_000, 4000), (300_000, 4000)];

const WHY_WITHDRAWN: &str = "this broker gets no metadata, and another one has probably taken over";

/// The time of a follower's fetch, and the offset up to which the follower could read at that time.
#[derive(Clone, Copy, Debug)]
struct FetchMoment {
    at_ms: i64,
    leader_end: Offset,
}

/// A follower is slow while it needs this long to flush new records.
const SLOW_COPY_MS: i64 = 1000;
/// A longer time without records ends a period of slow copies.
const SLOW_PAUSE_MS_MAX: i64 = 10_000;

/// A period in which an in-sync follower was slow with all new records. The times are by the wall clock, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowCopies {
    pub first_ms: i64,
    pub last_ms: i64,
    /// How long the last records have taken.
    pub took_ms: i64,
}

/// A leader's view of another replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub(super) replica: AssignedReplica,
    pub(super) comparison: Comparison,
    /// The broker epoch of the last fetch.
    fetched_broker_epoch: BrokerEpoch,
    report_number: u64,
    /// See `FollowerRead::sent`.
    sent: Offset,
    /// Log end offset and flushed offset; -1 until the follower has fetched under this leader's epoch.
    end: Offset,
    pub(super) flushed: Offset,
    /// -1 until the follower has fetched under this leader's epoch.
    log_start: Offset,
    /// The last time at which the follower had flushed all records that were available to it.
    caught_up_ms: i64,
    /// The moment that the follower has to reach next. Its reports may be several fetches old.
    goal: FetchMoment,
    slow: Option<SlowCopies>,
    /// Whether the follower is in the ISR according to the metadata.
    pub(super) in_sync: bool,
    /// Whether the follower is in the ISR that was proposed last.
    proposed: bool,
    /// Set while the follower was sent all committed records, and will be proposed for the ISR when it has flushed them.
    joining_since: Option<i64>,
    /// The number of attempts to join that have timed out, and when the last one did.
    failed_joins: usize,
    join_failed_ms: i64,
    /// The flushed offset at which the leader gave up waiting for the follower's flush. The follower can't hold back
    /// the high watermark again before it has flushed more.
    stuck_at: Option<Offset>,
}

impl Follower {
    fn new(replica: AssignedReplica) -> Self {
        Follower {
            replica,
            comparison: Comparison::default(),
            fetched_broker_epoch: BrokerEpoch(-1),
            report_number: 0,
            sent: -1,
            end: -1,
            flushed: -1,
            log_start: -1,
            caught_up_ms: 0,
            goal: FetchMoment { at_ms: 0, leader_end: -1 },
            slow: None,
            in_sync: false,
            proposed: false,
            joining_since: None,
            failed_joins: 0,
            join_failed_ms: 0,
            stuck_at: None,
        }
    }

    /// Whether the high watermark must not pass this follower's flushed offset.
    pub(super) fn limits_high_watermark(&self) -> bool {
        self.in_sync || self.proposed || self.joining_since.is_some()
    }

    /// Updates the follower's progress after a fetch. It counts as caught up by its flushed offset, because
    /// acknowledgements wait for its flush. A hanging disk therefore takes a follower out of the ISR just as a dead
    /// network does.
    fn record_fetch(&mut self, read: &FollowerRead, end: Offset, fetch: FetchMoment) {
        let kept = read.flushed.min(end);
        if self.flushed < self.goal.leader_end && kept >= self.goal.leader_end {
            let (took_ms, last_ms) = (fetch.at_ms - self.goal.at_ms, fetch.at_ms);
            let first_ms = self
                .slow
                .filter(|slow| self.goal.at_ms - slow.last_ms < SLOW_PAUSE_MS_MAX)
                .map_or(self.goal.at_ms, |slow| slow.first_ms);
            self.slow = (self.in_sync && took_ms >= SLOW_COPY_MS).then_some(SlowCopies {
                first_ms,
                last_ms,
                took_ms,
            });
        }
        if kept >= fetch.leader_end {
            (self.caught_up_ms, self.goal) = (fetch.at_ms, fetch);
        } else if kept >= self.goal.leader_end {
            (self.caught_up_ms, self.goal) = (self.caught_up_ms.max(self.goal.at_ms), fetch);
        }
        (self.fetched_broker_epoch, self.report_number) = (read.broker_epoch, read.report_number);
        // An attempt to join goes on if the follower asks for the records again, so that its failure is counted.
        self.sent = read.sent.max(if self.joining_since.is_some() { self.sent } else { end });
        (self.end, self.flushed, self.log_start) = (end, kept, read.log_start);
        self.stuck_at.take_if(|stuck| kept > *stuck || kept >= fetch.leader_end);
    }
}

/// The progress of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerFacts {
    pub id: NodeId,
    pub in_sync: bool,
    /// Number of records that the follower lacks. `None` if it hasn't fetched under this leader's epoch.
    pub lag: Option<i64>,
    pub slow: Option<SlowCopies>,
}

/// An ISR proposal whose outcome the metadata hasn't shown yet.
#[derive(Clone, Copy, Debug)]
struct PendingProposal {
    /// The partition epoch that the proposal is based on.
    partition_epoch: PartitionEpoch,
    /// The proposal may have been lost. The next tick sends it again.
    resend: bool,
}

/// The state of a leader.
#[derive(Debug)]
pub(crate) struct LeaderState {
    /// The log end offset at which this leader's epoch began.
    pub(super) epoch_start: Offset,
    pub(super) followers: Vec<Follower>,
    pub(super) confidence: Confidence,
    /// The broker epoch of the leader's own broker.
    broker_epoch: BrokerEpoch,
    /// Size of the ISR according to the metadata, including the leader.
    isr_size: usize,
    proposal: Option<PendingProposal>,
    /// Whether the active controller has just rejected a proposal. The leader then makes no new proposal before the
    /// next tick.
    is_backing_off: bool,
    /// See `Assignment`.
    barred: Vec<NodeId>,
    is_withdrawn: bool,
}

impl LeaderState {
    pub(super) fn find(&mut self, id: NodeId) -> Option<&mut Follower> {
        self.followers.iter_mut().find(|follower| follower.replica.id == id)
    }

    /// Updates the replica list from the metadata. Keeps the progress of followers that remain.
    fn set_replicas(&mut self, me: NodeId, replicas: &[AssignedReplica]) {
        let known = std::mem::take(&mut self.followers);
        for replica in replicas {
            if replica.id == me {
                self.broker_epoch = replica.broker_epoch;
                continue;
            }
            let old = known.iter().find(|follower| follower.replica.id == replica.id);
            self.followers
                .push(Follower { replica: *replica, ..old.copied().unwrap_or(Follower::new(*replica)) });
        }
    }

    fn set_isr(&mut self, isr: &[NodeId]) {
        for follower in &mut self.followers {
            follower.in_sync = isr.contains(&follower.replica.id);
            (follower.proposed, follower.joining_since) = (false, None);
            if follower.in_sync {
                follower.failed_joins = 0;
            }
        }
        self.isr_size = isr.len();
        self.proposal = None;
    }
}

impl Role {
    /// Checks whether a follower may fetch from this replica.
    ///
    /// # Errors
    /// This replica isn't the leader, the follower has no replica of the partition, or the fetch is from an earlier
    /// registration of the broker (KIP-903).
    pub(crate) fn check_follower(
        &self,
        follower: NodeId,
        broker_epoch: BrokerEpoch,
    ) -> Result<(), ErrorCode> {
        let Role::Leader(leader) = self else { return Err(ErrorCode::NotLeaderOrFollower) };
        let found = leader.followers.iter().find(|other| other.replica.id == follower);
        let found = found.ok_or(ErrorCode::UnknownLeaderEpoch)?;
        let stale = broker_epoch < found.replica.broker_epoch;
        if stale { Err(ErrorCode::NotLeaderOrFollower) } else { Ok(()) }
    }
}

impl Replica {
    /// Becomes the leader, or remains it under changed metadata.
    pub(super) fn become_leader(&mut self, assignment: Assignment, now_ms: i64, out: &mut ReplicaEffects) {
        let Assignment { leader_epoch, partition_epoch, replicas, isr, barred, is_withdrawn, .. } =
            assignment;
        let continues = leader_epoch == self.epoch && self.is_leading();
        if !continues {
            self.begin_leader_epoch(leader_epoch);
        }
        let me = self.me;
        let is_newer = !continues || partition_epoch > self.partition_epoch;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.set_replicas(me, &replicas);
        leader.barred = barred;
        let was_withdrawn = std::mem::replace(&mut leader.is_withdrawn, is_withdrawn);
        if is_newer {
            self.partition_epoch = partition_epoch;
            leader.set_isr(&isr);
        }
        if !continues {
            for follower in leader.followers.iter_mut().filter(|follower| follower.in_sync) {
                follower.caught_up_ms = now_ms;
            }
            self.begin_comparison(now_ms);
        }
        if is_withdrawn && !was_withdrawn {
            self.reject_all(AppendRejection::of(ErrorCode::NotLeaderOrFollower, WHY_WITHDRAWN), out);
        }
        out.began_serving |= was_withdrawn && !is_withdrawn;
        self.reject_acks_all_below_min_isr(out);
        self.commit_and_acknowledge(out);
    }

    fn begin_leader_epoch(&mut self, epoch: LeaderEpoch) {
        (self.epoch, self.is_first_copy) = (epoch, false);
        self.epochs.assign(epoch, self.log_end.0);
        self.role = Role::Leader(LeaderState {
            epoch_start: self.log_end.0,
            followers: Vec::new(),
            confidence: Confidence::Confirmed,
            broker_epoch: BrokerEpoch(-1),
            isr_size: 1,
            proposal: None,
            is_backing_off: false,
            barred: Vec::new(),
            is_withdrawn: false,
        });
    }

    /// Checks whether the replica accepts appends. `for_all` stands for acks=all, which needs enough in-sync replicas.
    pub(super) fn check_append_allowed(&self, for_all: bool) -> Result<(), AppendRejection> {
        if !self.is_leading() {
            let why = "another broker leads the partition";
            return Err(AppendRejection::of(ErrorCode::NotLeaderOrFollower, why));
        }
        if matches!(&self.role, Role::Leader(leader) if leader.is_withdrawn) {
            return Err(AppendRejection::of(ErrorCode::NotLeaderOrFollower, WHY_WITHDRAWN));
        }
        if !self.is_serving() {
            let why = "the leader is checking whether another replica has more records";
            return Err(AppendRejection::of(ErrorCode::NotLeaderOrFollower, why));
        }
        if for_all && !self.has_min_isr() {
            let why = "fewer replicas are in sync than min.insync.replicas demands";
            return Err(AppendRejection::of(ErrorCode::NotEnoughReplicas, why));
        }
        Ok(())
    }

    /// Returns the error with which appends are rejected at the moment, if they are. `for_all` stands for acks=all.
    #[must_use]
    pub fn append_error(&self, for_all: bool) -> Option<ErrorCode> {
        self.check_append_allowed(for_all).err().map(|rejection| rejection.error)
    }

    #[must_use]
    pub fn is_leading(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether the ISR is large enough for acks=all. As in Kafka, it never has to be larger than the replica set.
    #[must_use]
    pub fn has_min_isr(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let needed = self.rules.min_insync_replicas.min(leader.followers.len() + 1);
        leader.isr_size >= needed
    }

    /// Whether the high watermark has reached the start of this leader's epoch. Before that, the leader doesn't know
    /// which of the records that it found in its log are committed (KIP-207).
    #[must_use]
    pub fn has_committed_epoch_start(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.is_serving() && self.high_watermark >= leader.epoch_start
    }

    /// The lowest flushed offset among the followers that limit the high watermark; `Offset::MAX` if no follower limits
    /// it. -1 while the ISR is smaller than `min.insync.replicas`.
    pub(super) fn replication_limit(&self) -> Offset {
        let Role::Leader(leader) = &self.role else { return -1 };
        if leader.followers.is_empty() {
            return Offset::MAX;
        }
        if !self.has_min_isr() {
            return -1;
        }
        let counted = leader.followers.iter().filter(|follower| follower.limits_high_watermark());
        counted.map(|follower| follower.flushed).min().unwrap_or(Offset::MAX)
    }

    /// Updates the progress of a follower after a fetch. The follower's log doesn't diverge from this one.
    pub(super) fn update_follower(
        &mut self,
        read: &FollowerRead,
        end: Offset,
        now_ms: i64,
        out: &mut ReplicaEffects,
    ) {
        let fetch = FetchMoment { at_ms: now_ms, leader_end: self.sealed };
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(follower) = leader.find(read.id) else { return };
        if read.broker_epoch == follower.fetched_broker_epoch && read.report_number < follower.report_number {
            return;
        }
        out.follower_log_start_advanced |= read.log_start > follower.log_start;
        follower.record_fetch(read, end, fetch);
        if !follower.in_sync {
            leader.consider_joining(read.id, self.high_watermark, now_ms);
            self.propose(now_ms, out);
        }
        self.commit_and_acknowledge(out);
    }

    /// Proposes a new ISR if a change is due and no proposal is pending.
    fn propose(&mut self, now_ms: i64, out: &mut ReplicaEffects) {
        let (high_watermark, partition_epoch, lag_max) =
            (self.high_watermark, self.partition_epoch, self.rules.replica_lag_max_ms);
        let (me, leader_epoch, sealed) = (self.me, self.epoch, self.sealed);
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.proposal.is_some() || leader.is_backing_off {
            return;
        }
        let epoch_start = leader.epoch_start;
        let wanted = |follower: &Follower| {
            if follower.in_sync {
                let behind = now_ms.saturating_sub(follower.caught_up_ms) > lag_max;
                return follower.flushed >= sealed || !behind;
            }
            let has_all = follower.flushed >= high_watermark;
            let knows_epoch = follower.flushed >= epoch_start;
            follower.joining_since.is_some() && has_all && knows_epoch
        };
        if leader.followers.iter().all(|follower| wanted(follower) == follower.in_sync) {
            return;
        }
        for follower in &mut leader.followers {
            follower.proposed = wanted(follower);
        }
        leader.proposal = Some(PendingProposal { partition_epoch, resend: false });
        out.isr_proposal = Some(leader.isr_proposal(me, leader_epoch, partition_epoch, sealed));
    }

    /// Removes lagging followers from the ISR, gives up waiting for followers that don't flush, and repeats a proposal
    /// that may have been lost.
    pub(super) fn check_followers(&mut self, now_ms: i64, out: &mut ReplicaEffects) {
        let (me, leader_epoch, sealed) = (self.me, self.epoch, self.sealed);
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.followers.is_empty() {
            return;
        }
        for follower in &mut leader.followers {
            let (_, timeout_ms) = JOIN_ATTEMPTS_MS[follower.failed_joins];
            let late = |since: &mut i64| now_ms.saturating_sub(*since) > timeout_ms;
            if !follower.proposed && follower.joining_since.take_if(late).is_some() {
                follower.stuck_at = Some(follower.flushed);
                follower.failed_joins = (follower.failed_joins + 1).min(JOIN_ATTEMPTS_MS.len() - 1);
                follower.join_failed_ms = now_ms;
            }
        }
        leader.is_backing_off = false;
        if let Some(pending) = leader.proposal.as_mut().filter(|pending| pending.resend) {
            pending.resend = false;
            let partition_epoch = pending.partition_epoch;
            out.isr_proposal = Some(leader.isr_proposal(me, leader_epoch, partition_epoch, sealed));
        }
        self.propose(now_ms, out);
        self.commit_and_acknowledge(out);
    }

    /// Handles the active controller's answer to a proposal, or the lack of an answer.
    pub(super) fn handle_isr_answer(
        &mut self,
        base: PartitionEpoch,
        result: Result<PartitionEpoch, ErrorCode>,
        out: &mut ReplicaEffects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let pending = leader.proposal.as_mut().filter(|pending| pending.partition_epoch == base);
        let Some(pending) = pending else { return };
        match result {
            // The change is committed, and all shards have applied it before this answer arrived.
            Ok(_) => {}
            // The proposal was definitely rejected and has no effect. A metadata update will show the reason.
            Err(ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest) => {
                for follower in &mut leader.followers {
                    (follower.proposed, follower.joining_since) = (false, None);
                }
                (leader.proposal, leader.is_backing_off) = (None, true);
            }
            // The metadata is newer than the proposal. It will show whether an earlier attempt succeeded.
            Err(
                ErrorCode::FencedLeaderEpoch
                | ErrorCode::NewLeaderElected
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId,
            ) => {}
            Err(_) => pending.resend = true,
        }
        self.commit_and_acknowledge(out);
    }

    fn reject_acks_all_below_min_isr(&mut self, out: &mut ReplicaEffects) {
        if !self.has_min_isr() {
            let why = "replicas fell out of sync after the append; the record may still be committed";
            let rejection = AppendRejection::of(ErrorCode::NotEnoughReplicasAfterAppend, why);
            let rejected = self.rejected_reply(rejection);
            self.waiting_acks_all.reject_all(&rejected, &mut out.replies);
        }
    }

    /// Size of the ISR, including this replica; 0 if it doesn't lead.
    #[must_use]
    pub fn isr_size(&self) -> usize {
        match &self.role {
            Role::Leader(leader) => leader.isr_size,
            Role::Follower(_) => 0,
        }
    }

    /// The lowest log start offset of this replica and all live followers (KIP-107).
    #[must_use]
    pub fn low_watermark(&self) -> Offset {
        let Role::Leader(leader) = &self.role else { return self.log_start };
        let live = leader.followers.iter().filter(|follower| follower.replica.is_active);
        live.map(|follower| follower.log_start).fold(self.log_start, Offset::min)
    }

    /// The progress of all followers; empty if this replica doesn't lead.
    pub fn followers(&self) -> impl Iterator<Item = FollowerFacts> {
        let followers = match &self.role {
            Role::Leader(leader) => &leader.followers[..],
            Role::Follower(_) => &[],
        };
        followers.iter().map(|follower| FollowerFacts {
            id: follower.replica.id,
            in_sync: follower.in_sync,
            lag: (follower.end >= 0).then(|| (self.log_end.0 - follower.end).max(0)),
            slow: follower.slow,
        })
    }
}

impl LeaderState {
    pub(super) fn is_serving(&self) -> bool {
        matches!(self.confidence, Confidence::Confirmed | Confidence::Unconfirmed) && !self.is_withdrawn
    }

    /// Whether a follower meets the conditions for joining the ISR, once it has flushed what it was sent
    /// (`docs/kafka-behaviour.md`, rule R5).
    fn may_join(&self, follower: &Follower, high_watermark: Offset) -> bool {
        let knows_epoch = follower.sent >= self.epoch_start;
        let same_registration = follower.fetched_broker_epoch == follower.replica.broker_epoch;
        let has_all = follower.sent >= high_watermark && follower.stuck_at.is_none();
        let is_welcome = follower.replica.is_active && !self.barred.contains(&follower.replica.id);
        has_all && knows_epoch && is_welcome && same_registration && self.is_serving()
    }

    /// Decides whether the high watermark waits for a follower that was sent all committed records. The follower's
    /// reports are a round trip and a flush old, so under load they would never reach a high watermark that keeps moving
    /// (KAFKA-4485).
    fn consider_joining(&mut self, id: NodeId, high_watermark: Offset, now_ms: i64) {
        let Some(at) = self.followers.iter().position(|follower| follower.replica.id == id) else { return };
        let may_join = self.may_join(&self.followers[at], high_watermark);
        let follower = &mut self.followers[at];
        // The wall clock may have jumped in either direction.
        let (pause_ms, _) = JOIN_ATTEMPTS_MS[follower.failed_joins];
        let has_paused = now_ms.saturating_sub(follower.join_failed_ms).saturating_abs() >= pause_ms;
        let may_join = may_join && (has_paused || follower.flushed >= high_watermark);
        follower.joining_since = if may_join { follower.joining_since.or(Some(now_ms)) } else { None };
        // The time that the follower has taken to catch up must not count as lag once it is in the ISR.
        follower.caught_up_ms = follower.caught_up_ms.max(follower.joining_since.unwrap_or(0));
    }

    fn isr_proposal(
        &self,
        me: NodeId,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
        sealed: Offset,
    ) -> IsrProposal {
        let proposed = self.followers.iter().filter(|follower| follower.proposed);
        // An in-sync follower may not have fetched from this leader yet. The metadata has its broker epoch.
        let broker_epoch_of = |follower: &Follower| match follower.fetched_broker_epoch {
            BrokerEpoch(-1) => follower.replica.broker_epoch,
            fetched => fetched,
        };
        let others = proposed.map(|follower| (follower.replica.id, broker_epoch_of(follower)));
        let isr = std::iter::once((me, self.broker_epoch)).chain(others).collect();
        let leaving = self.followers.iter().filter(|follower| follower.in_sync && !follower.proposed);
        // For an in-sync follower that hasn't fetched yet, assume that it has flushed up to the start of this leader's
        // epoch.
        let flushed =
            |follower: &Follower| if follower.flushed < 0 { self.epoch_start } else { follower.flushed };
        let leaving = leaving.map(|follower| (follower.replica.id, sealed - flushed(follower))).collect();
        let joining = self.followers.iter().filter(|follower| follower.proposed && !follower.in_sync);
        let joining = joining.map(|follower| follower.replica.id).collect();
        IsrProposal { isr, leader_epoch, partition_epoch, leaving, joining }
    }
}
