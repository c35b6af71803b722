//! How a follower copies its leader's log.
//!
//! Rules: R8 and R9 of `docs/kafka-behaviour.md`. A follower never truncates its log to its high watermark, which may
//! be outdated. It sends the leader epoch of its last record instead, and the leader answers where the logs diverge
//! (KIP-101, KIP-279, KIP-595). It never truncates below its high watermark either, except after an unclean election
//! (`docs/adr/0029-incomplete-logs.md`).

use super::{Replica, Role};
use crate::ends::{AppendedEnd, DurableEnd};
use crate::event::{FetchPosition, ReplicaEffects};
use ringlog_base::{LeaderEpoch, NodeId, Offset};
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_log::state::Append;
use ringlog_wire::batch::{BatchMeta, EndMarker};

/// The state of a follower.
#[derive(Debug, Default)]
pub(crate) struct FollowerState {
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

impl Role {
    pub(super) fn forget_dispute(&mut self) {
        self.set_dispute(None);
    }

    fn set_dispute(&mut self, dispute: Option<Dispute>) {
        if let Role::Follower(follower) = self {
            follower.dispute = dispute;
        }
    }
}

impl Replica {
    /// Becomes or remains a follower. If the partition has no leader, the follower waits.
    pub(super) fn become_follower(&mut self, leader: Option<NodeId>) {
        match &mut self.role {
            Role::Follower(follower) => follower.leader = leader,
            Role::Leader(_) => {
                self.role = Role::Follower(FollowerState { leader, ..FollowerState::default() })
            }
        }
    }

    /// Whether this follower's log must be replaced: it has committed records that the leader has overwritten, and the
    /// replica is in neither the ISR nor the ELR.
    #[must_use]
    pub fn must_be_set_aside(&self) -> bool {
        let Role::Follower(follower) = &self.role else { return false };
        follower.dispute == Some(Dispute::Overruled) && !self.standing.is_relied_on
    }

    /// Whether the partition has a leader, which may be this replica.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => follower.leader.is_some(),
        }
    }

    /// What to fetch next. `None` if there is no leader, or while the log is being truncated or replaced.
    #[must_use]
    pub fn fetch_position(&self) -> Option<FetchPosition> {
        let Role::Follower(FollowerState { leader: Some(leader), truncating: false, dispute }) = self.role
        else {
            return None;
        };
        let shared_end = match dispute {
            None => None,
            Some(Dispute::Open { shared_end }) => Some(shared_end),
            Some(Dispute::Overruled) => return None,
        };
        Some(FetchPosition {
            leader,
            leader_epoch: self.epoch,
            offset: self.log_end.0,
            flushed: self.ack_limit(),
            last_epoch: self.last_epoch(),
            log_start: self.log_start,
            shared_end,
        })
    }

    /// Leader epoch of the last record; -1 if the log is empty.
    fn last_epoch(&self) -> LeaderEpoch {
        let last = (self.log_end.0 > self.log_start).then(|| self.epochs.epoch_at(self.log_end.0 - 1));
        last.flatten().unwrap_or(LeaderEpoch(-1))
    }

    /// Appends a batch from the leader unchanged, if it starts at or after the log end offset. A gap is allowed,
    /// because compaction removes batches.
    pub(super) fn append_copy(
        &mut self,
        meta: &BatchMeta,
        marker: Option<EndMarker>,
        now_ms: i64,
        out: &mut ReplicaEffects,
    ) {
        let follows = self.fetch_position().is_some()
            && meta.base_offset >= self.log_end.0
            && meta.last_offset_delta >= 0
            && meta.leader_epoch >= self.last_epoch()
            && meta.leader_epoch <= self.epoch;
        let Some(end) = meta.last_offset().checked_add(1).filter(|_| follows) else { return };
        let (base_offset, leader_epoch) = (meta.base_offset, meta.leader_epoch);
        self.epochs.assign(leader_epoch, base_offset);
        match marker {
            Some(marker) => self.producers.apply_marker(meta, marker, base_offset, now_ms),
            None => self.producers.apply(meta, base_offset, now_ms),
        }
        self.log_end = AppendedEnd(end);
        self.publish_unflushed(out);
        out.append = Some(Append { base_offset, leader_epoch, timestamps: None });
    }

    /// Adopts the leader's high watermark and log start offset, capped at the end of this log.
    pub(super) fn apply_leader_progress(
        &mut self,
        high_watermark: Offset,
        log_start: Offset,
        out: &mut ReplicaEffects,
    ) {
        if self.fetch_position().is_none() {
            return;
        }
        self.is_first_copy &= self.log_end.0 < high_watermark;
        self.advance_high_watermark(high_watermark.min(self.log_end.0), out);
        // A checkpoint must not store a log start offset that a crash could leave beyond the end of the log.
        let start = log_start.min(self.high_watermark).min(self.durable.0);
        if start > self.log_start {
            self.advance_log_start(start);
        }
        self.finalize_committed();
    }

    /// Truncates a diverged log to the prefix that it shares with the leader's log. If that would remove committed
    /// records, the leader first gets one chance to hand the partition over.
    pub(super) fn truncate_diverged(
        &mut self,
        epoch: LeaderEpoch,
        end_offset: Offset,
        out: &mut ReplicaEffects,
    ) {
        let Some(position) = self.fetch_position() else { return };
        let (known, own_end) = self.epochs.end_for(epoch, self.epoch, self.log_end.0);
        // Logs that share no epoch share no record.
        let own_end = if known.0 < 0 { self.log_start } else { own_end };
        let to = end_offset.min(own_end).clamp(self.log_start, self.log_end.0);
        // A leader that has copied a compacted log doesn't know the epochs whose records were all removed.
        let is_compacted_away = self.rules.compacted && end_offset >= self.high_watermark;
        if to >= self.high_watermark || is_compacted_away || self.standing.was_given_up(position.last_epoch) {
            self.begin_truncation(to, out);
        } else if position.shared_end.is_none() {
            self.state_shared_end(epoch, end_offset);
        } else {
            self.role.set_dispute(Some(Dispute::Overruled));
            out.overruled = true;
        }
    }

    /// Computes the `shared_end` for the next fetch: the end of the prefix that this log shares with the leader's log.
    /// In the leader's log, `epoch` ends at `end_offset`.
    pub(super) fn state_shared_end(&mut self, epoch: LeaderEpoch, end_offset: Offset) {
        if self.fetch_position().is_none() {
            return;
        }
        let (known, own_end) = self.epochs.end_for(epoch, self.epoch, self.log_end.0);
        // The last record of the leader's epoch can only be shared if this log has that epoch.
        let shared_end = own_end.min(if known == epoch { end_offset } else { end_offset.saturating_sub(1) });
        self.role.set_dispute(Some(Dispute::Open { shared_end }));
    }

    /// Whether a batch from the leader shows that compaction has removed records that this follower never received.
    /// They may include tombstones or transaction markers for records that the follower has.
    #[must_use]
    pub fn is_behind_compaction(&self, meta: &BatchMeta) -> bool {
        let lacks_records = meta.base_offset > self.log_end.0 || meta.count <= meta.last_offset_delta;
        self.rules.compacted && lacks_records && !self.is_first_copy
    }

    /// Discards the log and copies it again if compaction may have removed tombstones or transaction markers that this
    /// follower never received. Those are newer than the follower's newest record, and are kept for
    /// `delete.retention.ms`. Discarding is safe: compaction removes only committed records, so this follower is in
    /// neither the ISR nor the ELR.
    pub(super) fn restart_if_deletions_expired(
        &mut self,
        age_ms: i64,
        log_start: Offset,
        out: &mut ReplicaEffects,
    ) {
        if self.fetch_position().is_some() && age_ms >= self.rules.delete_retention_ms {
            self.begin_restart(log_start, out);
        }
    }

    fn begin_truncation(&mut self, to: Offset, out: &mut ReplicaEffects) {
        if let Role::Follower(follower) = &mut self.role {
            (follower.truncating, follower.dispute) = (true, None);
            out.truncate_to = Some(to);
        }
    }

    /// Restarts the log at the leader's log start offset, if that offset is beyond the end of this log or this log is
    /// empty.
    pub(super) fn restart_if_out_of_range(&mut self, log_start: Offset, out: &mut ReplicaEffects) {
        let is_empty = self.log_start == self.log_end.0;
        if self.fetch_position().is_none() || !(is_empty || self.log_end.0 < log_start) {
            return;
        }
        self.begin_restart(log_start, out);
    }

    fn begin_restart(&mut self, at: Offset, out: &mut ReplicaEffects) {
        if let Role::Follower(follower) = &mut self.role {
            (follower.truncating, follower.dispute) = (true, None);
            out.restart_at = Some(at);
        }
    }

    /// Updates the replica's state after the log was truncated.
    pub(super) fn end_truncation(&mut self, to: Offset) {
        assert!(to <= self.log_end.0, "cut within the log");
        // The log is cut at the start of a batch, which may lie before the log start offset.
        self.log_start = self.log_start.min(to);
        self.producers.truncate_end(to);
        self.epochs.truncate_end(to);
        self.reset_end(to);
        self.high_watermark = self.high_watermark.min(to);
    }

    /// Updates the replica's state after the log was replaced by an empty log.
    pub(super) fn end_restart(&mut self, at: Offset) {
        self.producers = ProducerStates::default();
        self.epochs = EpochCache::default();
        (self.log_start, self.high_watermark) = (at, at);
        self.reset_end(at);
    }

    fn reset_end(&mut self, end: Offset) {
        self.is_first_copy |= self.log_start == end;
        (self.log_end, self.sealed) = (AppendedEnd(end), end);
        self.durable = DurableEnd(end);
        if let Role::Follower(follower) = &mut self.role {
            follower.truncating = false;
        }
    }

    /// Whether the log is empty and begins inside this batch.
    #[must_use]
    pub fn is_empty_and_begins_inside(&self, meta: &BatchMeta) -> bool {
        self.log_start == self.log_end.0
            && meta.base_offset < self.log_end.0
            && self.log_end.0 <= meta.last_offset()
    }
}
