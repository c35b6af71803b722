//! Read-only queries that depend on a replica's role. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, rows 78 to 99.

use crate::call::{ReadOp, ReadReply};
use crate::event::{FetchPosition, ReplicaEvent, Writer};
use crate::isr::{FollowerFacts, Isr};
use crate::machine::{Replica, Role};
use ringlog_base::{ErrorCode, LeaderEpoch, Offset};

/// The offsets that a read may return: from the batch that contains `from`, up to but not including `upto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBounds {
    pub from: Offset,
    /// The offset up to which the reader may read. If `from >= upto`, there is nothing to read yet.
    pub upto: Offset,
}

/// The replicas that may answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    Leader,
    AnyReplica,
}

impl Replica {
    /// Checks the leader epoch that a client or a follower sent (KIP-320), and then this replica's role. -1 means that
    /// no epoch was sent. The epoch comes first, because its error tells the client whose metadata is out of date.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` for an older epoch, `UnknownLeaderEpoch` for a newer one, and `NotLeaderOrFollower`.
    pub fn check_request(&self, current: LeaderEpoch, answered_by: AnsweredBy) -> Result<(), ErrorCode> {
        let has_epoch = current != LeaderEpoch(-1);
        match answered_by {
            _ if has_epoch && current < self.log().epoch() => Err(ErrorCode::FencedLeaderEpoch),
            _ if has_epoch && current > self.log().epoch() => Err(ErrorCode::UnknownLeaderEpoch),
            AnsweredBy::Leader if !self.is_serving() => Err(ErrorCode::NotLeaderOrFollower),
            _ => Ok(()),
        }
    }

    /// Decides which offsets a read may return.
    ///
    /// # Errors
    /// The complete reply if no records can be returned: the leader epoch is wrong, the offset is out of range, or the
    /// reader's log diverges.
    pub fn read_bounds(&self, op: &ReadOp) -> Result<ReadBounds, ReadReply> {
        self.check_request(op.current_leader_epoch, AnsweredBy::AnyReplica).map_err(ReadReply::failed)?;
        match (&op.follower, self.role()) {
            (Some(read), Role::Leader { isr, comparison, .. }) => {
                comparison.check_fetch(op, read, self.log(), isr, self.standing())?;
            }
            // A leader that doesn't serve may have an incomplete log. A consumer whose position is beyond its end would
            // reset its offset.
            (None, Role::Leader { .. }) if self.is_serving() => {}
            // Consumers may also read from a follower (KIP-392).
            (None, Role::Follower(following)) if following.has_leader() => {}
            _ => return Err(ReadReply::failed(ErrorCode::NotLeaderOrFollower)),
        }
        if op.last_fetched_epoch.0 >= 0 {
            match self.log().divergence(op.last_fetched_epoch, op.offset) {
                // The epoch is newer than this leader's, or this log has no epochs. No point of divergence is known.
                Some((LeaderEpoch(-1), _)) => return Err(ReadReply::failed(ErrorCode::OffsetOutOfRange)),
                Some(diverging) => {
                    let reply = self.log().read_reply(op.read_committed);
                    return Err(ReadReply { diverging: Some(diverging), ..reply });
                }
                None => {}
            }
        }
        let start = if op.follower.is_some() { self.log().log_start() } else { self.log().earliest() };
        if op.offset < start || op.offset > self.log().log_end() {
            let reply = ReadReply::failed(ErrorCode::OffsetOutOfRange);
            // A follower restarts its log at the leader's log start offset.
            let log_start_offset = if op.follower.is_some() { self.log().log_start() } else { -1 };
            return Err(ReadReply { log_start_offset, ..reply });
        }
        let upto = match op.follower {
            Some(_) => self.log().sealed(),
            None if op.read_committed => self.log().last_stable_offset(),
            None => self.log().high_watermark(),
        };
        Ok(ReadBounds { from: op.first_offset(), upto })
    }

    pub(crate) fn isr(&self) -> Option<&Isr> {
        if let Role::Leader { isr, .. } = self.role() { Some(isr) } else { None }
    }

    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.isr().is_some()
    }

    /// Whether this replica is the leader and may serve clients' reads and writes.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        matches!(self.role(), Role::Leader { comparison, is_withdrawn: false, .. } if comparison.allows_serving())
    }

    /// Whether this replica is the leader of a mirrored partition, and takes the source's batches.
    #[must_use]
    pub fn is_copying_source(&self) -> bool {
        self.is_serving() && self.log().writer() == Writer::Mirror
    }

    /// The offset up to which all in-sync replicas are known to have this leader's log. Unlike the high watermark, it
    /// relies only on what they have reported in this leader epoch, and is -1 until all have.
    #[must_use]
    pub fn replicated_end(&self) -> Offset {
        let limit =
            self.isr().filter(|_| self.is_serving()).map_or(-1, |isr| isr.replication_limit(self.log()));
        limit.min(self.log().high_watermark())
    }

    /// Returns the error with which appends are rejected at the moment, if they are. `for_all` stands for acks=all.
    #[must_use]
    pub fn append_error(&self, for_all: bool) -> Option<ErrorCode> {
        self.check_append_allowed(for_all).err().map(|rejection| rejection.error)
    }

    /// Whether this replica leads, and the ISR is large enough for acks=all.
    #[must_use]
    pub fn has_min_isr(&self) -> bool {
        self.isr().is_some_and(|isr| isr.has_min_size(self.log()))
    }

    /// Whether the high watermark has reached the start of this leader's epoch. Before that, the leader doesn't know
    /// which of the records that it found in its log are committed (KIP-207).
    #[must_use]
    pub fn has_committed_epoch_start(&self) -> bool {
        self.is_serving() && self.isr().is_some_and(|isr| self.log().high_watermark() >= isr.epoch_start())
    }

    /// Size of the ISR, including this replica; 0 if it doesn't lead.
    #[must_use]
    pub fn isr_size(&self) -> usize {
        self.isr().map_or(0, Isr::size)
    }

    /// The lowest log start offset of this replica and all live followers (KIP-107).
    #[must_use]
    pub fn low_watermark(&self) -> Offset {
        self.isr().and_then(Isr::lowest_log_start).unwrap_or(Offset::MAX).min(self.log().log_start())
    }

    /// The progress of all followers; empty if this replica doesn't lead.
    pub fn followers(&self) -> impl Iterator<Item = FollowerFacts> {
        self.isr().map_or(&[][..], Isr::followers).iter().map(|follower| follower.facts(self.log().log_end()))
    }

    /// Returns the event to pass to `step` before calling `read_bounds`. `None` unless the read comes from a follower
    /// and may reveal something new about the follower's log.
    #[must_use]
    pub fn comparison_event(&self, op: &ReadOp, now_ms: i64) -> Option<ReplicaEvent> {
        let Role::Leader { isr, comparison, .. } = self.role() else { return None };
        let log = comparison.news(op, isr)?;
        (op.current_leader_epoch == self.log().epoch()).then_some(ReplicaEvent::FollowerLog { log, now_ms })
    }

    /// Whether this follower's log must be replaced: it has committed records that the leader has overwritten, and the
    /// replica is in neither the ISR nor the ELR.
    #[must_use]
    pub fn must_be_set_aside(&self) -> bool {
        matches!(self.role(), Role::Follower(it) if it.is_overruled()) && !self.standing().is_relied_on()
    }

    /// Whether the partition has a leader, which may be this replica.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        !matches!(self.role(), Role::Follower(following) if !following.has_leader())
    }

    /// What to fetch next. `None` if there is no leader, or while the log is being truncated or replaced.
    #[must_use]
    pub fn fetch_position(&self) -> Option<FetchPosition> {
        if let Role::Follower(it) = self.role() { it.fetch_position(self.log()) } else { None }
    }
}
