//! Read-only queries on a replica. Kafka's behaviour is described in `docs/kafka-behaviour.md`, rows 78 to 99.

use super::machine::Replica;
use super::rules::Rules;
use crate::call::{FollowerRead, ReadOp, ReadReply};
use ringlog_base::{ErrorCode, LeaderEpoch, Offset};
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;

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
    /// Checks the leader epoch that a client or a follower sent (KIP-320), and then this replica's role. -1 means that no
    /// epoch was sent. The epoch comes first, because its error tells the client whose metadata is out of date.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` for an older epoch, `UnknownLeaderEpoch` for a newer one, and `NotLeaderOrFollower`.
    pub fn check_request(&self, current: LeaderEpoch, answered_by: AnsweredBy) -> Result<(), ErrorCode> {
        let has_epoch = current != LeaderEpoch(-1);
        match answered_by {
            _ if has_epoch && current < self.epoch => Err(ErrorCode::FencedLeaderEpoch),
            _ if has_epoch && current > self.epoch => Err(ErrorCode::UnknownLeaderEpoch),
            AnsweredBy::Leader if !self.is_serving() => Err(ErrorCode::NotLeaderOrFollower),
            _ => Ok(()),
        }
    }

    /// A reply without records, with this partition's current offsets.
    #[must_use]
    pub fn read_reply(&self, read_committed: bool) -> ReadReply {
        ReadReply {
            high_watermark: self.high_watermark,
            last_stable_offset: self.last_stable_offset(),
            log_start_offset: self.log_start,
            aborted: read_committed.then(Vec::new),
            ..ReadReply::default()
        }
    }

    /// Decides which offsets a read may return.
    ///
    /// # Errors
    /// The complete reply if no records can be returned: the leader epoch is wrong, the offset is out of range, or the
    /// reader's log diverges.
    pub fn read_bounds(&self, op: &ReadOp) -> Result<ReadBounds, ReadReply> {
        self.check_request(op.current_leader_epoch, AnsweredBy::AnyReplica).map_err(ReadReply::failed)?;
        match op.follower {
            // Consumers may also read from a follower (KIP-392).
            None if !self.has_leader() => return Err(ReadReply::failed(ErrorCode::NotLeaderOrFollower)),
            // The leader's log may still be incomplete. A consumer whose position is beyond its end would reset its
            // offset.
            None if self.is_leading() && !self.is_serving() => {
                return Err(ReadReply::failed(ErrorCode::NotLeaderOrFollower));
            }
            None => {}
            Some(read @ FollowerRead { id, broker_epoch, .. }) => {
                self.role.check_follower(id, broker_epoch).map_err(ReadReply::failed)?;
                self.check_compared(op, &read)?;
            }
        }
        if op.last_fetched_epoch.0 >= 0 {
            match self.divergence(op.last_fetched_epoch, op.offset) {
                // The epoch is newer than this leader's, or this log has no epochs. No point of divergence is known.
                Some((LeaderEpoch(-1), _)) => return Err(ReadReply::failed(ErrorCode::OffsetOutOfRange)),
                Some(diverging) => {
                    let reply = self.read_reply(op.read_committed);
                    return Err(ReadReply { diverging: Some(diverging), ..reply });
                }
                None => {}
            }
        }
        if op.offset < self.log_start || op.offset > self.log_end.0 {
            let reply = ReadReply::failed(ErrorCode::OffsetOutOfRange);
            // A follower restarts its log at the leader's log start offset.
            let log_start_offset = if op.follower.is_some() { self.log_start } else { -1 };
            return Err(ReadReply { log_start_offset, ..reply });
        }
        let upto = match op.follower {
            Some(_) => self.sealed,
            None if op.read_committed => self.last_stable_offset(),
            None => self.high_watermark,
        };
        Ok(ReadBounds { from: op.first_offset(), upto })
    }

    /// Returns where a reader's log diverges from this one, if it does. KIP-595 requires this check for each fetch.
    pub(super) fn divergence(&self, epoch: LeaderEpoch, offset: Offset) -> Option<(LeaderEpoch, Offset)> {
        let (known, end) = self.epochs.end_for(epoch, self.epoch, self.log_end.0);
        (known < epoch || end < offset).then_some((known, end))
    }

    /// Answers OffsetForLeaderEpoch with (epoch, end offset). Both are -1 if the epoch is unknown
    /// (`docs/kafka-behaviour.md`, row 98).
    #[must_use]
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        self.epochs.end_for(epoch, self.epoch, self.log_end.0)
    }

    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Next offset to append.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.log_end.0
    }

    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The last stable offset (`docs/kafka-behaviour.md`, row 70): the first record of the earliest open transaction,
    /// or the high watermark if that is lower. It never moves back, because a transaction begins at the end of the log.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        let unstable = self.producers.transactions().first_unstable();
        // DeleteRecords may have deleted the beginning of an open transaction.
        unstable.map_or(self.high_watermark, |first| self.high_watermark.min(first.max(self.log_start)))
    }

    /// Aborted transactions with records in `from..upto`, as (producer ID, first offset). The first offset may lie
    /// below `from` (`docs/kafka-behaviour.md`, row 71).
    #[must_use]
    pub fn aborted(&self, from: Offset, upto: Offset) -> Vec<(i64, Offset)> {
        let aborted = self.producers.transactions().aborted(from, upto);
        aborted.map(|aborted| (aborted.producer_id.0, aborted.first_offset)).collect()
    }

    /// The latest leader epoch that this replica knows.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The offset up to which records survive a power failure.
    #[must_use]
    pub fn durable(&self) -> Offset {
        self.durable.0
    }

    #[must_use]
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    #[must_use]
    pub fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    #[must_use]
    pub fn epochs(&self) -> &EpochCache {
        &self.epochs
    }
}
