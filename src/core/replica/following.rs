//! What a follower fetches, and when it truncates its log or begins it again.
//!
//! Rules: R8 and R9 of `docs/internals/kafka-behaviour.md`. A follower never truncates its log to its high watermark,
//! which may be outdated. It sends the leader epoch of its last record instead, and the leader answers where the logs
//! diverge (KIP-101, KIP-279, KIP-595). It never truncates below its high watermark either, except after an unclean
//! election (`docs/internals/design/failover.md`).

use crate::event::{FetchPosition, ReplicaEffects};
use crate::log::ReplicaLog;
use crate::standing::Standing;
use ringlog_base::{LeaderEpoch, NodeId, Offset};

/// The state of a follower.
#[derive(Debug, Default)]
pub(crate) struct Following {
    leader: Option<NodeId>,
    /// Whether the log is being truncated or replaced by an empty log.
    truncating: bool,
    dispute: Option<Dispute>,
}

/// A divergence from the current leader's log that the follower hasn't truncated yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dispute {
    /// The leader has yet to decide which of the two logs to keep.
    Open { shared_end: Offset },
    /// The leader has kept its own log, although that log lacks committed records.
    Overruled,
}

impl Following {
    /// If the partition has no leader, the follower waits. A dispute ends with the leader's epoch.
    pub(crate) fn set_leader(&mut self, leader: Option<NodeId>, is_new_epoch: bool) {
        self.leader = leader;
        self.dispute.take_if(|_| is_new_epoch);
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    pub(crate) fn is_overruled(&self) -> bool {
        self.dispute == Some(Dispute::Overruled)
    }

    /// Whether the follower fetches. Otherwise it ignores the answers to its earlier fetches.
    pub(crate) fn is_fetching(&self) -> bool {
        self.has_leader() && !self.truncating && !self.is_overruled()
    }

    pub(crate) fn fetch_position(&self, log: &ReplicaLog) -> Option<FetchPosition> {
        Some(FetchPosition {
            leader: self.leader.filter(|_| self.is_fetching())?,
            leader_epoch: log.epoch(),
            offset: log.log_end(),
            flushed: log.ack_limit(),
            last_epoch: log.last_epoch(),
            log_start: log.log_start(),
            shared_end: if let Some(Dispute::Open { shared_end }) = self.dispute {
                Some(shared_end)
            } else {
                None
            },
        })
    }

    /// Truncates a diverged log to the prefix that it shares with the leader's log. If that would remove committed
    /// records, the leader first gets one chance to hand the partition over.
    ///
    /// The log is restarted instead if diverged records may be deleted already. A truncation couldn't undo their effect on
    /// the producers, so a transaction could stay open for ever. A tiered log restarts at the start of its tier, from
    /// where it gets the producers as a new replica does.
    pub(crate) fn truncate_diverged(
        &mut self,
        epoch: LeaderEpoch,
        end_offset: Offset,
        log: &ReplicaLog,
        standing: &Standing,
        out: &mut ReplicaEffects,
    ) {
        let (known, own_end) = log.epoch_end(epoch);
        // Logs that share no epoch share no record.
        let own_end = if known.0 < 0 { log.history_start() } else { own_end };
        let to = end_offset.min(own_end).clamp(log.history_start(), log.log_end());
        // A leader that has copied a compacted log doesn't know the epochs whose records were all removed.
        let is_compacted_away = log.rules().compacted && end_offset >= log.high_watermark();
        let is_given_up = standing.was_given_up(log.last_epoch());
        if to >= log.high_watermark() || is_compacted_away || is_given_up {
            (self.truncating, self.dispute) = (true, None);
            // The logs may diverge below the log start, where no truncation reaches. An in-sync replica is exempt, because a
            // leader has checked its log.
            let may_diverge_earlier = to == log.log_start() && is_given_up && !standing.is_relied_on();
            if to < log.log_start() || may_diverge_earlier {
                out.restart_at = Some(log.history_start());
            } else {
                out.truncate_to = Some(to);
            }
        } else if self.dispute.is_none() {
            self.state_shared_end(epoch, end_offset, log);
        } else {
            (self.dispute, out.overruled) = (Some(Dispute::Overruled), true);
        }
    }

    /// Computes the `shared_end` for the next fetch: the end of the prefix that this log shares with the leader's log.
    /// In the leader's log, `epoch` ends at `end_offset`.
    pub(crate) fn state_shared_end(&mut self, epoch: LeaderEpoch, end_offset: Offset, log: &ReplicaLog) {
        let (known, own_end) = log.epoch_end(epoch);
        // The last record of the leader's epoch can only be shared if this log has that epoch.
        let shared_end = own_end.min(if known == epoch { end_offset } else { end_offset.saturating_sub(1) });
        self.dispute = Some(Dispute::Open { shared_end });
    }

    /// Discards the log and copies it again if compaction may have removed tombstones or transaction markers that this
    /// follower never received. Those are newer than the follower's newest record, and are kept for
    /// `delete.retention.ms`. Discarding is safe: compaction removes only committed records, so this follower is in
    /// neither the ISR nor the ELR.
    pub(crate) fn restart_if_deletions_expired(
        &mut self,
        age_ms: i64,
        at: Offset,
        log: &ReplicaLog,
        out: &mut ReplicaEffects,
    ) {
        if age_ms >= log.rules().delete_retention_ms {
            (self.truncating, self.dispute, out.restart_at) = (true, None, Some(at));
        }
    }

    /// Restarts the log at the leader's log start offset, if that offset is beyond the end of this log or this log is
    /// empty.
    pub(crate) fn restart_if_out_of_range(&mut self, at: Offset, log: &ReplicaLog, out: &mut ReplicaEffects) {
        if log.log_start() == log.log_end() || log.log_end() < at {
            (self.truncating, self.dispute, out.restart_at) = (true, None, Some(at));
        }
    }

    /// Lets the follower fetch again, after its log was truncated or replaced.
    pub(crate) fn resume(&mut self) {
        self.truncating = false;
    }
}
