//! A leader's view of its followers, and the changes that it proposes to the in-sync replicas (ISR).
//!
//! Rules: R3 to R5 of `docs/internals/kafka-behaviour.md`; KIP-903 (broker epochs), KIP-966. The high watermark is the
//! lowest flushed offset of the maximal ISR. That set has the replicas that are in sync according to the metadata,
//! those in a pending proposal, which may already be in force, and those that are about to be proposed. A follower with
//! `Durability::Replicated` reports its whole log as flushed.

use crate::call::FollowerRead;
use crate::event::{AssignedReplica, Assignment, IsrProposal, ReplicaEffects};
use crate::log::ReplicaLog;
use ringlog_base::{BrokerEpoch, ErrorCode, NodeId, Offset, PartitionEpoch, SortedMap};

/// The backoff and the timeout of a follower's attempt to join the ISR, in ms, indexed by its earlier failures. The
/// timeout grows so that a slow follower can join. The backoff grows because each attempt holds back the high
/// watermark.
const JOIN_ATTEMPTS_MS: [(i64, i64); 6] =
    [(0, 1000), (2000, 2000), (8000, 4000), (30_000, 4000), (120_000, 4000), (300_000, 4000)];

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
/// A follower is reported as slow until this long after its last slow copy.
const SLOW_MEMORY_MS: i64 = 15_000;

/// A period in which an in-sync follower was slow with all new records. The times are by the wall clock, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowCopies {
    pub first_ms: i64,
    pub last_ms: i64,
    /// How long the last records have taken.
    pub took_ms: i64,
}

impl SlowCopies {
    #[must_use]
    pub fn is_recent(&self, now_ms: i64) -> bool {
        now_ms - self.last_ms < SLOW_MEMORY_MS
    }
}

/// A leader's view of another replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    replica: AssignedReplica,
    /// The broker epoch of the last fetch.
    fetched_broker_epoch: BrokerEpoch,
    report_number: u64,
    /// See `FollowerRead::sent`.
    sent: Offset,
    /// Log end offset and flushed offset; -1 until the follower has fetched under this leader's epoch.
    end: Offset,
    flushed: Offset,
    /// The follower's log start offset. It is -1 until the follower has fetched under this leader's epoch.
    log_start: Offset,
    /// The last time at which the follower had flushed all records that were available to it.
    caught_up_ms: i64,
    /// Whether the follower may have been caught up for longer than `caught_up_ms` says. A follower that has all records
    /// sends no reports, so the first tick that finds it behind decides when its lag has begun (`credit_waiting`).
    was_idle: bool,
    /// The moment that the follower has to reach next. Its reports may be several fetches old.
    goal: FetchMoment,
    slow: Option<SlowCopies>,
    /// Whether the follower is in the ISR according to the metadata.
    in_sync: bool,
    /// Whether the follower is in the ISR that was proposed last.
    proposed: bool,
    /// Set while the follower was sent all committed records, and will be proposed for the ISR when it has flushed
    /// them.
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
            fetched_broker_epoch: BrokerEpoch(-1),
            report_number: 0,
            sent: -1,
            end: -1,
            flushed: -1,
            log_start: -1,
            caught_up_ms: 0,
            was_idle: false,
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

    pub(crate) fn replica(&self) -> &AssignedReplica {
        &self.replica
    }

    pub(crate) fn is_in_sync(&self) -> bool {
        self.in_sync
    }

    pub(crate) fn flushed(&self) -> Offset {
        self.flushed
    }

    /// Whether the high watermark must not pass this follower's flushed offset.
    pub(crate) fn limits_high_watermark(&self) -> bool {
        self.in_sync || self.proposed || self.joining_since.is_some()
    }

    /// Updates the follower's progress after a fetch. It counts as caught up by its flushed offset, because
    /// acknowledgements wait for its flush. A hanging disk therefore takes a follower out of the ISR just as a dead
    /// network does.
    fn record_fetch(&mut self, read: &FollowerRead, end: Offset, fetch: FetchMoment) {
        let kept = read.flushed.min(end);
        if self.flushed < self.goal.leader_end && kept >= self.goal.leader_end {
            self.was_idle = false;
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
            self.was_idle = true;
        } else if kept >= self.goal.leader_end {
            (self.caught_up_ms, self.goal) = (self.caught_up_ms.max(self.goal.at_ms), fetch);
        }
        (self.fetched_broker_epoch, self.report_number) = (read.broker_epoch, read.report_number);
        // An attempt to join goes on if the follower asks for the records again, so that its failure is counted.
        self.sent = read.sent.max(if self.joining_since.is_some() { self.sent } else { end });
        (self.end, self.flushed, self.log_start) = (end, kept, read.log_start);
        self.stuck_at.take_if(|stuck| kept > *stuck || kept >= fetch.leader_end);
    }

    /// Decides whether the high watermark waits for a follower that was sent all committed records (rule R5). The
    /// follower's reports are a round trip and a flush old, so under load they would never reach a high watermark that
    /// keeps moving (KAFKA-4485).
    fn consider_joining(
        &mut self,
        is_welcome: bool,
        epoch_start: Offset,
        high_watermark: Offset,
        now_ms: i64,
    ) {
        let knows_epoch = self.sent >= epoch_start;
        let same_registration = self.fetched_broker_epoch == self.replica.broker_epoch;
        let has_all = self.sent >= high_watermark && self.stuck_at.is_none();
        let may_join = has_all && knows_epoch && is_welcome && self.replica.is_active && same_registration;
        // The wall clock may have jumped in either direction.
        let (pause_ms, _) = JOIN_ATTEMPTS_MS[self.failed_joins];
        let has_paused = now_ms.saturating_sub(self.join_failed_ms).saturating_abs() >= pause_ms;
        let may_join = may_join && (has_paused || self.flushed >= high_watermark);
        self.joining_since = if may_join { self.joining_since.or(Some(now_ms)) } else { None };
        // The time that the follower has taken to catch up must not count as lag once it is in the ISR.
        self.caught_up_ms = self.caught_up_ms.max(self.joining_since.unwrap_or(0));
    }

    /// Gives up waiting for the flush of a follower that tries to join the ISR.
    fn time_out_joining(&mut self, now_ms: i64) {
        let (_, timeout_ms) = JOIN_ATTEMPTS_MS[self.failed_joins];
        let late = |since: &mut i64| now_ms.saturating_sub(*since) > timeout_ms;
        if !self.proposed && self.joining_since.take_if(late).is_some() {
            self.stuck_at = Some(self.flushed);
            self.failed_joins = (self.failed_joins + 1).min(JOIN_ATTEMPTS_MS.len() - 1);
            self.join_failed_ms = now_ms;
        }
    }

    pub(crate) fn facts(&self, leader_end: Offset) -> FollowerFacts {
        let lag = (self.end >= 0).then(|| (leader_end - self.end).max(0));
        FollowerFacts { id: self.replica.id, in_sync: self.in_sync, lag, slow: self.slow }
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

/// The state of the last ISR proposal, until the metadata shows its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proposal {
    None,
    Sent,
    /// The proposal may have been lost. The next tick sends it again.
    Lost,
}

/// The followers of one leader epoch.
#[derive(Debug)]
pub(crate) struct Isr {
    /// The leader's own broker.
    leader: (NodeId, BrokerEpoch),
    /// The log end offset at which this leader's epoch began.
    epoch_start: Offset,
    followers: Vec<Follower>,
    /// Size of the ISR according to the metadata, including the leader.
    size: usize,
    /// The partition epoch of that ISR. A pending proposal is based on it.
    partition_epoch: PartitionEpoch,
    proposal: Proposal,
    /// Whether the active controller has just rejected a proposal. The leader then makes no new proposal before the
    /// next tick.
    is_backing_off: bool,
    /// See `Assignment`.
    barred: Vec<NodeId>,
}

impl Isr {
    pub(crate) fn new(me: NodeId, assignment: &Assignment, epoch_start: Offset, now_ms: i64) -> Self {
        let mut isr = Isr {
            leader: (me, BrokerEpoch(-1)),
            epoch_start,
            followers: Vec::new(),
            size: 1,
            partition_epoch: PartitionEpoch(i32::MIN),
            proposal: Proposal::None,
            is_backing_off: false,
            barred: Vec::new(),
        };
        isr.assign(assignment);
        for follower in isr.followers.iter_mut().filter(|follower| follower.in_sync) {
            follower.caught_up_ms = now_ms;
        }
        isr
    }

    /// Applies changed metadata. Keeps the progress of followers that remain.
    pub(crate) fn assign(&mut self, assignment: &Assignment) {
        let known = std::mem::take(&mut self.followers);
        for replica in &assignment.replicas {
            if replica.id == self.leader.0 {
                self.leader.1 = replica.broker_epoch;
                continue;
            }
            let old = known.iter().find(|follower| follower.replica.id == replica.id);
            self.followers
                .push(Follower { replica: *replica, ..old.copied().unwrap_or(Follower::new(*replica)) });
        }
        self.barred.clone_from(&assignment.barred);
        if assignment.partition_epoch <= self.partition_epoch {
            return;
        }
        for follower in &mut self.followers {
            follower.in_sync = assignment.isr.contains(&follower.replica.id);
            (follower.proposed, follower.joining_since) = (false, None);
            if follower.in_sync {
                follower.failed_joins = 0;
            }
        }
        (self.size, self.partition_epoch) = (assignment.isr.len(), assignment.partition_epoch);
        self.proposal = Proposal::None;
    }

    pub(crate) fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn followers(&self) -> &[Follower] {
        &self.followers
    }

    pub(crate) fn follower(&self, id: NodeId) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.replica.id == id)
    }

    /// Returns the follower that has sent a fetch, unless it has no replica of the partition, or the fetch is from an
    /// earlier registration of its broker (KIP-903).
    pub(crate) fn check_follower(
        &self,
        id: NodeId,
        broker_epoch: BrokerEpoch,
    ) -> Result<&Follower, ErrorCode> {
        let found = self.follower(id).ok_or(ErrorCode::UnknownLeaderEpoch)?;
        let stale = broker_epoch < found.replica.broker_epoch;
        if stale { Err(ErrorCode::NotLeaderOrFollower) } else { Ok(found) }
    }

    /// As in Kafka, the ISR never has to be larger than the replica set.
    pub(crate) fn has_min_size(&self, log: &ReplicaLog) -> bool {
        self.size >= log.rules().min_insync_replicas.min(self.followers.len() + 1)
    }

    /// The lowest flushed offset among the followers that limit the high watermark; `Offset::MAX` if no follower limits
    /// it. -1 while the ISR is smaller than `min.insync.replicas`.
    pub(crate) fn replication_limit(&self, log: &ReplicaLog) -> Offset {
        if !self.followers.is_empty() && !self.has_min_size(log) {
            return -1;
        }
        let counted = self.followers.iter().filter(|follower| follower.limits_high_watermark());
        counted.map(|follower| follower.flushed).min().unwrap_or(Offset::MAX)
    }

    /// The lowest flushed offset among `successor` and the followers that may be elected after it.
    pub(crate) fn flushed_by_candidates(&self, successor: NodeId) -> Offset {
        let candidates =
            self.followers.iter().filter(|it| it.in_sync || it.proposed || it.replica.id == successor);
        candidates.map(|follower| follower.flushed).min().unwrap_or(Offset::MAX)
    }

    /// The lowest log start offset of the live followers.
    pub(crate) fn lowest_log_start(&self) -> Option<Offset> {
        let live = self.followers.iter().filter(|follower| follower.replica.is_active);
        live.map(|follower| follower.log_start).min()
    }

    /// Updates the progress of a follower whose log ends at `end` and doesn't diverge. Returns false if a later report
    /// has overtaken this one. Followers only join the ISR of a leader that `is_serving`.
    pub(crate) fn update_follower(
        &mut self,
        (read, end): (&FollowerRead, Offset),
        is_serving: bool,
        log: &ReplicaLog,
        now_ms: i64,
        out: &mut ReplicaEffects,
    ) -> bool {
        let Some(follower) = self.followers.iter_mut().find(|it| it.replica.id == read.id) else {
            return false;
        };
        if read.broker_epoch == follower.fetched_broker_epoch && read.report_number < follower.report_number {
            return false;
        }
        out.follower_log_start_advanced |= read.log_start > follower.log_start;
        follower.record_fetch(read, end, FetchMoment { at_ms: now_ms, leader_end: log.sealed() });
        if !follower.in_sync {
            let is_welcome = is_serving && !self.barred.contains(&read.id);
            follower.consider_joining(is_welcome, self.epoch_start, log.high_watermark(), now_ms);
            self.propose(log, now_ms, out);
        }
        true
    }

    /// Counts an idle follower as caught up until its fetch last waited, or until it was offered new records.
    pub(crate) fn credit_waiting(&mut self, waited_ms: &SortedMap<NodeId, i64>) {
        for follower in self.followers.iter_mut().filter(|it| it.was_idle) {
            let Some(&waited_ms) = waited_ms.get(&follower.replica.id) else { continue };
            let offered_ms =
                if follower.flushed < follower.goal.leader_end { follower.goal.at_ms } else { i64::MAX };
            follower.caught_up_ms = follower.caught_up_ms.max(waited_ms.min(offered_ms));
        }
    }

    /// Whether a follower is out of sync although it has all records, so that it won't report again by itself.
    pub(crate) fn has_idle_candidate(&self) -> bool {
        let is_welcome = |it: &AssignedReplica| it.is_active && !self.barred.contains(&it.id);
        self.followers.iter().any(|it| !it.in_sync && it.was_idle && is_welcome(&it.replica))
    }

    pub(crate) fn needs_ticks(&self, log: &ReplicaLog) -> bool {
        let is_awaited =
            |it: &Follower| it.joining_since.is_some() || it.in_sync && it.flushed < log.sealed();
        self.proposal != Proposal::None || self.has_idle_candidate() || self.followers.iter().any(is_awaited)
    }

    /// Removes lagging followers from the ISR, gives up waiting for followers that don't flush, and repeats a proposal
    /// that may have been lost.
    pub(crate) fn check_followers(&mut self, log: &ReplicaLog, now_ms: i64, out: &mut ReplicaEffects) {
        for follower in &mut self.followers {
            follower.time_out_joining(now_ms);
            follower.was_idle &= follower.flushed >= log.sealed();
        }
        self.is_backing_off = false;
        if self.proposal == Proposal::Lost {
            self.send_proposal(log, out);
        }
        self.propose(log, now_ms, out);
    }

    /// Handles the active controller's answer to a proposal, or the lack of an answer. Returns whether the proposal was
    /// still pending.
    pub(crate) fn take_answer(
        &mut self,
        base: PartitionEpoch,
        result: Result<PartitionEpoch, ErrorCode>,
    ) -> bool {
        if self.proposal == Proposal::None || base != self.partition_epoch {
            return false;
        }
        match result {
            // The change is committed, and all shards have applied it before this answer arrived.
            Ok(_) => {}
            // The proposal was definitely rejected and has no effect. A metadata update will show the reason.
            Err(ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest) => {
                for follower in &mut self.followers {
                    (follower.proposed, follower.joining_since) = (false, None);
                }
                (self.proposal, self.is_backing_off) = (Proposal::None, true);
            }
            // The metadata is newer than the proposal. It will show whether an earlier attempt succeeded.
            Err(
                ErrorCode::FencedLeaderEpoch
                | ErrorCode::NewLeaderElected
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId,
            ) => {}
            Err(_) => self.proposal = Proposal::Lost,
        }
        true
    }

    /// Proposes a new ISR if a change is due and no proposal is pending.
    fn propose(&mut self, log: &ReplicaLog, now_ms: i64, out: &mut ReplicaEffects) {
        if self.proposal != Proposal::None || self.is_backing_off {
            return;
        }
        let (epoch_start, high_watermark) = (self.epoch_start, log.high_watermark());
        let wanted = |follower: &Follower| {
            if follower.in_sync {
                let behind = now_ms.saturating_sub(follower.caught_up_ms) > log.rules().replica_lag_max_ms;
                return follower.flushed >= log.sealed() || follower.was_idle || !behind;
            }
            let has_all = follower.flushed >= high_watermark;
            let knows_epoch = follower.flushed >= epoch_start;
            follower.joining_since.is_some() && has_all && knows_epoch
        };
        if self.followers.iter().all(|follower| wanted(follower) == follower.in_sync) {
            return;
        }
        for follower in &mut self.followers {
            follower.proposed = wanted(follower);
        }
        self.send_proposal(log, out);
    }

    fn send_proposal(&mut self, log: &ReplicaLog, out: &mut ReplicaEffects) {
        let proposed = self.followers.iter().filter(|follower| follower.proposed);
        // An in-sync follower may not have fetched from this leader yet. The metadata has its broker epoch.
        let broker_epoch_of = |follower: &Follower| match follower.fetched_broker_epoch {
            BrokerEpoch(-1) => follower.replica.broker_epoch,
            fetched => fetched,
        };
        let others = proposed.map(|follower| (follower.replica.id, broker_epoch_of(follower)));
        let isr = std::iter::once(self.leader).chain(others).collect();
        let leaving = self.followers.iter().filter(|follower| follower.in_sync && !follower.proposed);
        // For an in-sync follower that hasn't fetched yet, assume that it has flushed up to the start of this leader's
        // epoch.
        let flushed =
            |follower: &Follower| if follower.flushed < 0 { self.epoch_start } else { follower.flushed };
        let leaving =
            leaving.map(|follower| (follower.replica.id, log.sealed() - flushed(follower))).collect();
        let joining = self.followers.iter().filter(|follower| follower.proposed && !follower.in_sync);
        let joining = joining.map(|follower| follower.replica.id).collect();
        let (leader_epoch, partition_epoch) = (log.epoch(), self.partition_epoch);
        out.isr_proposal = Some(IsrProposal { isr, leader_epoch, partition_epoch, leaving, joining });
        self.proposal = Proposal::Sent;
    }
}
