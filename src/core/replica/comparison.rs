//! How a leader detects that its own log has lost its newest records (`docs/internals/design/failover.md`).
//!
//! A disk that was restored from a snapshot looks complete, and the metadata still lists its replicas as eligible. Only
//! the other replicas can reveal the loss. So a leader whose log no earlier leader has checked compares its log with
//! the followers' logs before it serves clients. If a follower has more records, the leader requests that follower as
//! its successor.

use crate::call::{FollowerRead, ReadOp, ReadReply};
use crate::event::{Finding, ReplicaEffects, Successor};
use crate::isr::{Follower, Isr};
use crate::log::ReplicaLog;
use crate::standing::Standing;
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset};

/// How long a leader waits to compare logs with brokers that are down. Brokers that are started together come up within
/// this time. For an active broker, the leader waits `replica.lag.time.max.ms` if that is longer.
const ABSENT_WAIT_MS: i64 = 10_000;

/// Replaces `ABSENT_WAIT_MS` if nothing suggests a loss: the leader has stopped cleanly and has records, and the absent
/// replicas were out of sync.
const OUTDATED_WAIT_MS: i64 = 2000;

/// How sure a leader is that its own log is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confidence {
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
struct Compared {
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

/// The comparison of one leader epoch.
#[derive(Debug)]
pub(crate) struct Comparison {
    confidence: Confidence,
    /// One entry for each follower.
    compared: Vec<(NodeId, Compared)>,
}

impl Comparison {
    /// Decides whether a new leader compares logs first.
    pub(crate) fn new(isr: &Isr, log: &ReplicaLog, standing: &Standing, now_ms: i64) -> Self {
        let begin = |follower: &Follower| {
            let id = follower.replica().id;
            let owed = (follower.is_in_sync() || standing.was_eligible(id)).then_some(log.high_watermark());
            (id, Compared { owed, ..Compared::default() })
        };
        let compares = standing.must_compare() && !isr.followers().is_empty();
        let confidence =
            if compares { Confidence::Comparing { since_ms: now_ms } } else { Confidence::Confirmed };
        Comparison { confidence, compared: isr.followers().iter().map(begin).collect() }
    }

    /// Follows a change of the replicas. Keeps what is known of followers that remain.
    pub(crate) fn set_followers(&mut self, isr: &Isr) {
        let ids = isr.followers().iter().map(|follower| follower.replica().id);
        self.compared = ids.map(|id| (id, self.of(id))).collect();
    }

    fn of(&self, id: NodeId) -> Compared {
        self.compared.iter().find(|(other, _)| *other == id).map_or_else(Compared::default, |(_, it)| *it)
    }

    pub(crate) fn allows_serving(&self) -> bool {
        matches!(self.confidence, Confidence::Confirmed | Confidence::Unconfirmed)
    }

    pub(crate) fn successor(&self) -> Option<Successor> {
        if let Confidence::Yielding(successor) = self.confidence { Some(successor) } else { None }
    }

    /// The log that a follower's fetch describes, if it may reveal something new.
    pub(crate) fn news(&self, op: &ReadOp, isr: &Isr) -> Option<FollowerLog> {
        let read = op.follower?;
        let (follower, compared) = (isr.check_follower(read.id, read.broker_epoch).ok()?, self.of(read.id));
        let is_known = compared.seen == Some(read.broker_epoch) && follower.is_in_sync();
        let is_news = !is_known || read.shared_end.is_some() || compared.is_asked;
        is_news.then_some(FollowerLog { follower: read, end: op.offset, last_epoch: op.last_fetched_epoch })
    }

    pub(crate) fn compare(
        &mut self,
        log: &FollowerLog,
        own: &ReplicaLog,
        isr: &Isr,
        standing: &mut Standing,
        out: &mut ReplicaEffects,
    ) {
        let FollowerRead { id, broker_epoch, .. } = log.follower;
        let Some(follower) = isr.follower(id).filter(|_| self.successor().is_none()) else { return };
        let verdict = self.judge(log, own, isr.epoch_start(), standing);
        let entry = self.compared.iter_mut().find(|(other, _)| *other == id);
        let (_, compared) = entry.expect("each follower has an entry");
        let owed = match compared.seen.replace(broker_epoch) {
            None => compared.owed,
            Some(seen) if seen == broker_epoch => None,
            Some(_) => Some(follower.flushed().min(own.high_watermark())),
        };
        if let Some(committed) = owed.filter(|owed| log.end < *owed) {
            out.finding = Some(Finding::FollowerLostRecords { follower: id, end: log.end, committed });
        }
        compared.is_asked = matches!(verdict, Verdict::Ask);
        // Mark the follower as overruled only if it has objected by sending `shared_end`, or its log has no leader
        // epoch. Otherwise it can still object, and will if truncating would remove committed records.
        let has_objected = log.follower.shared_end.is_some() || log.last_epoch.0 < 0;
        compared.is_overruled |= has_objected && matches!(verdict, Verdict::Overrule);
        if let Verdict::Yield { lacks_committed } = verdict {
            let successor = Successor { leader_epoch: own.epoch(), id, broker_epoch };
            self.confidence = Confidence::Yielding(successor);
            standing.set_vouched_for(false);
            out.successor = Some(successor);
            let (follower, follower_end, own_end) = (id, log.end, isr.epoch_start());
            out.finding = Some(Finding::LongerLog { follower, follower_end, own_end, lacks_committed });
        }
    }

    /// `found_end` is the end of the leader's `own` log when its epoch began.
    fn judge(&self, log: &FollowerLog, own: &ReplicaLog, found_end: Offset, standing: &Standing) -> Verdict {
        let (read, compared) = (log.follower, self.of(log.follower.id));
        let is_in_doubt = self.confidence != Confidence::Confirmed;
        // Nothing is committed while the partition has an eligible leader replica (ELR), because the ISR is then too
        // small. So the records that this leader has appended in that time may be dropped.
        let is_eligible = standing.is_eligible(read.id);
        let may_yield = !compared.is_overruled && (own.log_end() == found_end || is_eligible);
        if log.last_epoch.0 < 0 {
            // The follower's log is empty because all its records were deleted. Only committed records are deleted, so
            // its end offset was committed.
            let has_more = log.end > found_end && !standing.had_unclean_election();
            return match (has_more, may_yield && is_in_doubt && own.log_end() == found_end) {
                (true, true) => Verdict::Yield { lacks_committed: true },
                _ if log.end > own.log_end() => Verdict::Overrule,
                _ => Verdict::Agrees,
            };
        }
        if own.divergence(log.last_epoch, log.end).is_none() {
            return Verdict::Agrees;
        }
        let is_longer = match own.epoch_before(found_end) {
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
        let lacks_committed = read.high_watermark > shared_end && !standing.was_given_up(log.last_epoch);
        let is_comparing = matches!(self.confidence, Confidence::Comparing { .. });
        let is_complete = is_eligible || is_comparing && compared.owed.is_some();
        // A later epoch alone proves nothing: a leader of that epoch may have failed before it committed anything, and
        // its successor may have committed older records at the same offsets.
        let is_better = is_longer && (shared_end >= found_end || lacks_committed || is_complete)
            || lacks_committed && is_complete;
        match is_better && own.high_watermark() <= shared_end {
            true => Verdict::Yield { lacks_committed },
            false => Verdict::Overrule,
        }
    }

    /// Ends the comparison if it has a result or has taken too long. Returns whether the leader has stopped waiting.
    pub(crate) fn review(
        &mut self,
        own: &ReplicaLog,
        isr: &Isr,
        standing: &mut Standing,
        now_ms: i64,
        out: &mut ReplicaEffects,
    ) -> bool {
        let since_ms = match self.confidence {
            Confidence::Comparing { since_ms } => Some(since_ms),
            Confidence::Unconfirmed => None,
            Confidence::Confirmed | Confidence::Yielding(_) => return false,
        };
        let followers = isr.followers().iter().map(|it| (it.replica(), self.of(it.replica().id)));
        let is_settled = |compared: &Compared| compared.seen.is_some() && !compared.is_asked;
        // It is enough to have compared with one follower that should have all committed records: a single fault can't
        // damage both logs, and this leader's log is at least as long.
        let has_witness = self.compared.iter().any(|(_, it)| is_settled(it) && it.owed.is_some());
        let mut missing = followers.filter(|(_, compared)| !is_settled(compared)).peekable();
        match (missing.peek().map(|(replica, _)| replica.id).filter(|_| !has_witness), since_ms) {
            (None, _) => self.confidence = Confidence::Confirmed,
            (Some(_), None) => {}
            (Some(follower), Some(since_ms)) => {
                let seems_whole = standing.was_stopped_cleanly() && isr.epoch_start() > 0;
                let waits_ms = missing.map(|(replica, compared)| match compared.owed {
                    _ if replica.is_active => ABSENT_WAIT_MS.max(own.rules().replica_lag_max_ms),
                    None if seems_whole => OUTDATED_WAIT_MS,
                    _ => ABSENT_WAIT_MS,
                });
                // The wall clock may have jumped in either direction.
                if now_ms.saturating_sub(since_ms).saturating_abs() < waits_ms.max().unwrap_or(0) {
                    return false;
                }
                self.confidence = Confidence::Unconfirmed;
                out.finding = Some(Finding::Unconfirmed { follower });
            }
        }
        if since_ms.is_some() {
            standing.set_vouched_for(true);
        }
        since_ms.is_some()
    }

    /// Checks that a fetch comes from a follower, and that the leader may serve it while the logs are being compared.
    ///
    /// # Errors
    /// The reply that refuses the fetch. If it has `OffsetNotAvailable` and a point of divergence, the follower must report
    /// the offset up to which both logs agree (`shared_end`).
    pub(crate) fn check_fetch(
        &self,
        op: &ReadOp,
        read: &FollowerRead,
        own: &ReplicaLog,
        isr: &Isr,
        standing: &Standing,
    ) -> Result<(), ReadReply> {
        let follower = isr.check_follower(read.id, read.broker_epoch).map_err(ReadReply::failed)?;
        if self.successor().is_some() {
            return Err(ReadReply::failed(ErrorCode::NotLeaderOrFollower));
        }
        if self.of(read.id).is_asked {
            let diverging = own.divergence(op.last_fetched_epoch, op.offset);
            return Err(ReadReply { diverging, ..ReadReply::failed(ErrorCode::OffsetNotAvailable) });
        }
        // After an unclean election, offsets that a follower has deleted may hold new records. If the follower's empty
        // log kept its higher start offset, it would delete those records on all replicas once it became the leader.
        let may_be_reused = standing.had_unclean_election();
        let begins_later =
            read.log_start == op.offset && op.offset > own.log_start() && !own.is_tiered_below(op.offset);
        let is_relied_on = || follower.limits_high_watermark() || standing.is_eligible(read.id);
        if may_be_reused && begins_later && !is_relied_on() {
            let reply = ReadReply::failed(ErrorCode::OffsetOutOfRange);
            return Err(ReadReply { log_start_offset: own.log_start(), ..reply });
        }
        // This log has no epochs below its start, so it can't tell whether a follower that ends there has diverged. The
        // follower may have open transactions from lost records, and is told that the logs share nothing.
        let epoch = op.last_fetched_epoch;
        if op.offset == own.history_start() && epoch.0 >= 0 && standing.was_given_up(epoch) && !is_relied_on()
        {
            return Err(ReadReply { diverging: Some((epoch, 0)), ..own.read_reply(false) });
        }
        Ok(())
    }
}
