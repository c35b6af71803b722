//! How a leader detects that its own log has lost its newest records (`docs/adr/0029-incomplete-logs.md`).
//!
//! A disk that was restored from a snapshot looks complete, and the metadata still lists its replicas as eligible. Only
//! the other replicas can reveal the loss. So a leader whose log no earlier leader has checked compares its log with
//! the followers' logs before it serves clients. If a follower has more records, the leader requests that follower as
//! its successor.

use super::leading::Follower;
use super::{Replica, Role};
use crate::call::{FollowerRead, ReadOp, ReadReply};
use crate::event::{Assignment, Finding, ReplicaEffects, ReplicaEvent, Successor};
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset};

/// How long a leader waits to compare logs with brokers that are down. Brokers that are started together come up within
/// this time. For an active broker, the leader waits `replica.lag.time.max.ms` if that is longer.
const ABSENT_WAIT_MS: i64 = 10_000;

/// Replaces `ABSENT_WAIT_MS` if nothing suggests a loss: the leader has stopped cleanly and has records, and the absent
/// replicas were out of sync.
const OUTDATED_WAIT_MS: i64 = 2000;

/// The history of this replica's ISR and ELR membership since its log was opened.
#[derive(Debug)]
pub(super) struct Standing {
    /// Whether a leader has found this log complete, and the replica has been in the ISR or the ELR ever since.
    is_vouched_for: bool,
    /// Whether the replica is in the ISR or the ELR.
    pub(super) is_relied_on: bool,
    /// The eligible replicas before the last change. An election may empty the list in the metadata.
    eligible_before: Vec<NodeId>,
    eligible: Vec<NodeId>,
    unclean_epoch: Option<LeaderEpoch>,
    allows_successors: bool,
    was_stopped_cleanly: bool,
}

impl Standing {
    pub(super) fn new() -> Self {
        Standing {
            is_vouched_for: false,
            is_relied_on: false,
            eligible_before: Vec::new(),
            eligible: Vec::new(),
            unclean_epoch: None,
            allows_successors: false,
            was_stopped_cleanly: false,
        }
    }

    pub(super) fn update(&mut self, me: NodeId, assignment: &Assignment) {
        let Assignment { leader, leader_epoch, isr, elr, unclean_epoch, .. } = assignment;
        self.is_relied_on = isr.contains(&me) || elr.contains(&me);
        // A newly registered broker is in no ISR. It enters an ISR either as the only member, by an election, or
        // through a leader that has checked its log.
        let has_joined = isr.contains(&me) && (isr.len() > 1 || *leader != Some(me));
        let begins_history =
            *leader == Some(me) && (leader_epoch.0 == 0 || *unclean_epoch == Some(*leader_epoch));
        self.is_vouched_for |= assignment.registered && (has_joined || begins_history);
        self.is_vouched_for &= self.is_relied_on;
        self.eligible_before = std::mem::replace(&mut self.eligible, elr.clone());
        (self.unclean_epoch, self.allows_successors) = (*unclean_epoch, assignment.allows_successors);
        self.was_stopped_cleanly = assignment.was_stopped_cleanly;
    }

    /// Whether an unclean election after `last_epoch` has accepted the loss of committed records of that epoch.
    pub(super) fn was_given_up(&self, last_epoch: LeaderEpoch) -> bool {
        self.unclean_epoch.is_some_and(|unclean| unclean > last_epoch)
    }
}

/// How sure a leader is that its own log is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confidence {
    /// The leader waits for the logs of its followers, and serves no client.
    Comparing {
        since_ms: i64,
    },
    /// The leader has stopped waiting and serves clients. A follower that reports late may still have a longer log.
    Unconfirmed,
    Confirmed,
    /// The leader has requested a successor. It serves no requests for the rest of its epoch, because the active
    /// controller may elect the successor at any time.
    Yielding(Successor),
}

/// A leader's comparison with the log of one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Comparison {
    /// The follower's broker epoch when it last reported its log.
    seen: Option<BrokerEpoch>,
    /// The offset below which the follower must have all records. Set if the follower was in the ISR or the ELR when
    /// the leader's epoch began.
    owed: Option<Offset>,
    /// Whether the leader is asking the follower for the end of their common log prefix (`shared_end`).
    is_asked: bool,
    /// The follower was told to truncate. A delayed fetch may show a log that the follower no longer has.
    is_overruled: bool,
}

/// A follower's log, as a fetch describes it.
#[derive(Clone, Copy, Debug)]
pub struct FollowerLog {
    follower: FollowerRead,
    end: Offset,
    last_epoch: LeaderEpoch,
}

enum Verdict {
    Agrees,
    Ask,
    Overrule,
    Yield { lacks_committed: bool },
}

impl Role {
    fn follower(&self, id: NodeId) -> Option<&Follower> {
        let Role::Leader(leader) = self else { return None };
        leader.followers.iter().find(|follower| follower.replica.id == id)
    }

    /// Repeats the request to elect the successor, because the last request may have been lost.
    pub(super) fn repeat_successor(&self, out: &mut ReplicaEffects) {
        if let Role::Leader(leader) = self
            && let Confidence::Yielding(successor) = leader.confidence
        {
            out.successor = Some(successor);
        }
    }
}

impl Replica {
    /// Decides whether a new leader compares logs first. The followers must be set already.
    pub(super) fn begin_comparison(&mut self, now_ms: i64) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Standing { eligible, eligible_before, .. } = &self.standing;
        for follower in &mut leader.followers {
            let id = follower.replica.id;
            let was_eligible = eligible_before.contains(&self.me) && eligible_before.contains(&id);
            let is_complete = follower.in_sync || was_eligible || eligible.contains(&id);
            follower.comparison.owed = is_complete.then_some(self.high_watermark);
        }
        let can_compare = self.standing.allows_successors && !leader.followers.is_empty();
        if can_compare && !self.standing.is_vouched_for {
            leader.confidence = Confidence::Comparing { since_ms: now_ms };
        }
    }

    /// Whether this replica is the leader and may serve clients' reads and writes.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.is_serving())
    }

    /// Returns the event to pass to `step` before calling `read_bounds`. `None` unless the read comes from a follower
    /// and may reveal something new about the follower's log.
    #[must_use]
    pub fn comparison_event(&self, op: &ReadOp, now_ms: i64) -> Option<ReplicaEvent> {
        let read = op.follower?;
        let follower = self.role.follower(read.id)?;
        let is_known = follower.comparison.seen == Some(read.broker_epoch);
        if is_known && follower.in_sync && read.shared_end.is_none() && !follower.comparison.is_asked {
            return None;
        }
        self.role.check_follower(read.id, read.broker_epoch).ok()?;
        let log = FollowerLog { follower: read, end: op.offset, last_epoch: op.last_fetched_epoch };
        (op.current_leader_epoch == self.epoch).then_some(ReplicaEvent::FollowerLog { log, now_ms })
    }

    pub(super) fn compare(&mut self, log: FollowerLog, now_ms: i64, out: &mut ReplicaEffects) {
        let FollowerRead { id, broker_epoch, .. } = log.follower;
        let verdict = self.judge(&log);
        let Role::Leader(leader) = &mut self.role else { return };
        let (own_end, is_yielding) =
            (leader.epoch_start, matches!(leader.confidence, Confidence::Yielding(_)));
        let Some(follower) = leader.find(id).filter(|_| !is_yielding) else { return };
        let comparison = &mut follower.comparison;
        let owed = match comparison.seen.replace(broker_epoch) {
            None => comparison.owed,
            Some(seen) if seen == broker_epoch => None,
            Some(_) => Some(follower.flushed.min(self.high_watermark)),
        };
        if let Some(committed) = owed.filter(|owed| log.end < *owed) {
            out.finding = Some(Finding::FollowerLostRecords { follower: id, end: log.end, committed });
        }
        comparison.is_asked = matches!(verdict, Verdict::Ask);
        // Mark the follower as overruled only if it has objected by sending `shared_end`, or its log has no leader
        // epoch. Otherwise it can still object, and will if truncating would remove committed records.
        let has_objected = log.follower.shared_end.is_some() || log.last_epoch.0 < 0;
        comparison.is_overruled |= has_objected && matches!(verdict, Verdict::Overrule);
        if let Verdict::Yield { lacks_committed } = verdict {
            let successor = Successor { leader_epoch: self.epoch, id, broker_epoch };
            leader.confidence = Confidence::Yielding(successor);
            self.standing.is_vouched_for = false;
            out.successor = Some(successor);
            let (follower, follower_end) = (id, log.end);
            out.finding = Some(Finding::LongerLog { follower, follower_end, own_end, lacks_committed });
        }
        self.review_confidence(now_ms, out);
    }

    fn judge(&self, log: &FollowerLog) -> Verdict {
        let (Role::Leader(leader), Some(follower)) = (&self.role, self.role.follower(log.follower.id)) else {
            return Verdict::Agrees;
        };
        let (found_end, read) = (leader.epoch_start, log.follower);
        let is_in_doubt = leader.confidence != Confidence::Confirmed;
        // Nothing is committed while the partition has an eligible leader replica (ELR), because the ISR is then too
        // small. So the records that this leader has appended in that time may be dropped.
        let is_eligible = self.standing.eligible.contains(&read.id);
        let may_yield = self.standing.allows_successors
            && !follower.comparison.is_overruled
            && (self.log_end.0 == found_end || is_eligible);
        if log.last_epoch.0 < 0 {
            // The follower's log is empty because all its records were deleted. Only committed records are deleted, so
            // its end offset was committed.
            let has_more = log.end > found_end && self.standing.unclean_epoch.is_none();
            return match (has_more, may_yield && is_in_doubt && self.log_end.0 == found_end) {
                (true, true) => Verdict::Yield { lacks_committed: true },
                _ if log.end > self.log_end.0 => Verdict::Overrule,
                _ => Verdict::Agrees,
            };
        }
        if self.divergence(log.last_epoch, log.end).is_none() {
            return Verdict::Agrees;
        }
        let is_longer = match self.epochs.epoch_at(found_end - 1).filter(|_| found_end > self.log_start) {
            Some(found_epoch) => (log.last_epoch, log.end) > (found_epoch, found_end),
            // This leader's log is empty, so no epoch shows whether the follower's extra records are valid or left over
            // from an old leader. Use the follower's high watermark instead.
            None => log.end > found_end && read.high_watermark >= found_end,
        };
        let shared_end = match read.shared_end {
            Some(_) if may_yield && read.flushed < log.end => return Verdict::Ask,
            Some(shared_end) if may_yield => shared_end,
            None if may_yield && is_in_doubt && is_longer => return Verdict::Ask,
            _ => return Verdict::Overrule,
        };
        let lacks_committed = read.high_watermark > shared_end && !self.standing.was_given_up(log.last_epoch);
        let is_comparing = matches!(leader.confidence, Confidence::Comparing { .. });
        let is_complete = is_eligible || is_comparing && follower.comparison.owed.is_some();
        // A later epoch alone proves nothing: a leader of that epoch may have failed before it committed anything, and
        // its successor may have committed older records at the same offsets.
        let is_better = is_longer && (shared_end >= found_end || lacks_committed || is_complete)
            || lacks_committed && is_complete;
        match is_better && self.high_watermark <= shared_end {
            true => Verdict::Yield { lacks_committed },
            false => Verdict::Overrule,
        }
    }

    /// Ends the comparison if it has a result or has taken too long.
    pub(super) fn review_confidence(&mut self, now_ms: i64, out: &mut ReplicaEffects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let since_ms = match leader.confidence {
            Confidence::Comparing { since_ms } => Some(since_ms),
            Confidence::Unconfirmed => None,
            Confidence::Confirmed | Confidence::Yielding(_) => return,
        };
        let is_settled =
            |follower: &&Follower| follower.comparison.seen.is_some() && !follower.comparison.is_asked;
        // It is enough to have compared with one follower that should have all committed records: a single fault can't
        // damage both logs, and this leader's log is at least as long.
        let has_witness = leader.followers.iter().filter(is_settled).any(|it| it.comparison.owed.is_some());
        let mut missing = leader.followers.iter().filter(|follower| !is_settled(follower)).peekable();
        match (missing.peek().map(|follower| follower.replica.id).filter(|_| !has_witness), since_ms) {
            (None, _) => leader.confidence = Confidence::Confirmed,
            (Some(_), None) => {}
            (Some(follower), Some(since_ms)) => {
                let seems_whole = self.standing.was_stopped_cleanly && leader.epoch_start > 0;
                let wait_ms_for = |follower: &Follower| match follower.comparison.owed {
                    _ if follower.replica.is_active => ABSENT_WAIT_MS.max(self.rules.replica_lag_max_ms),
                    None if seems_whole => OUTDATED_WAIT_MS,
                    _ => ABSENT_WAIT_MS,
                };
                let wait_ms = missing.map(wait_ms_for).max().unwrap_or(0);
                // The wall clock may have jumped in either direction.
                if now_ms.saturating_sub(since_ms).saturating_abs() < wait_ms {
                    return;
                }
                leader.confidence = Confidence::Unconfirmed;
                out.finding = Some(Finding::Unconfirmed { follower });
            }
        }
        if since_ms.is_some() {
            self.standing.is_vouched_for = true;
            out.began_serving = true;
            // A woken follower fetches again, which lets it join the ISR.
            out.wakes.extend(self.follower_fetches.drain(..).map(|(fetch, _)| fetch));
            self.commit_and_acknowledge(out);
        }
    }

    /// Checks whether the state of the log comparison allows a follower's fetch to proceed.
    ///
    /// # Errors
    /// The reply to send instead. `OffsetNotAvailable` with a point of divergence asks the follower for `shared_end`.
    pub(crate) fn check_compared(&self, op: &ReadOp, read: &FollowerRead) -> Result<(), ReadReply> {
        let (Role::Leader(leader), Some(follower)) = (&self.role, self.role.follower(read.id)) else {
            return Ok(());
        };
        if matches!(leader.confidence, Confidence::Yielding(_)) {
            return Err(ReadReply::failed(ErrorCode::NotLeaderOrFollower));
        }
        if follower.comparison.is_asked {
            let diverging = self.divergence(op.last_fetched_epoch, op.offset);
            return Err(ReadReply { diverging, ..ReadReply::failed(ErrorCode::OffsetNotAvailable) });
        }
        // After an unclean election, offsets that a follower has deleted may hold new records. If the follower's empty
        // log kept its higher start offset, it would delete those records on all replicas once it became the leader.
        let may_be_reused = self.standing.unclean_epoch.is_some() || !self.standing.allows_successors;
        let begins_later = read.log_start == op.offset && op.offset > self.log_start;
        let is_relied_on = || follower.limits_high_watermark() || self.standing.eligible.contains(&read.id);
        if may_be_reused && begins_later && !is_relied_on() {
            let reply = ReadReply::failed(ErrorCode::OffsetOutOfRange);
            return Err(ReadReply { log_start_offset: self.log_start, ..reply });
        }
        Ok(())
    }
}
