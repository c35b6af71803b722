//! What the brokers of a cluster ask each other about a mirror.

use crate::reversal::LogOutline;
use crate::{Finding, Problem};
use ringlog_base::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerId, SortedMap, TopicId, TopicPartition,
};
use ringlog_share::call::MirroredStart;
use ringlog_wire::Str;

/// The most open transactions that a report names for one partition.
pub const TRANSACTIONS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorCall {
    /// Report on the partitions of a mirror that the receiver leads.
    Report { mirror: Str },
    /// Like `Report`, without the partitions.
    Findings { mirror: Str },
    /// Describe logs that the receiver leads, and look an epoch up in each.
    Outline { epochs: Vec<(TopicPartition, LeaderEpoch)> },
    /// Move the offsets of groups back for the last time, in reversed topics that fail over. Each topic comes with the end
    /// offsets of its partitions.
    Rewind { log_ends: Vec<(TopicId, Vec<Offset>)> },
    /// Raise the copied offsets that lie before the starts of these logs, and list them in `stored`. With `is_final`, a
    /// coordinator answers only if it takes no further offsets of the source. This call needs `MetadataVersion::V0_5`.
    Raise { is_final: bool, log_starts: Vec<(TopicPartition, Offset)> },
    /// List the offsets that a mirror has stored at the receiver's coordinators, and keep them from expiring.
    Keep { mirror: Str },
    /// Like `Commit`, for share groups. The reply may have notes.
    StoreShares { is_final: bool, groups: Vec<GroupStarts> },
    /// List the mirrored states of share groups, in `stored`.
    ListShares,
    /// List those of the groups that are in use in this cluster, in `refused`: with each of their topics that is no copy,
    /// and with the zero ID if they have working members.
    FindMoved { groups: Vec<Str> },
    /// Store offsets of groups that the receiver coordinates.
    Commit {
        /// Whether the offsets were read after the copy had ended. Earlier ones are refused from then on, so a request
        /// that was delayed can't undo the last one.
        is_final: bool,
        groups: Vec<GroupOffsets>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffsets {
    pub group: Str,
    /// Sorted by topic.
    pub offsets: Vec<GroupOffset>,
}

/// Where a share group starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStarts {
    pub group: Str,
    pub topics: Vec<(TopicId, Vec<(PartitionIndex, MirroredStart)>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    pub partition: TopicPartition,
    /// -1 deletes the offset.
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: Str,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorReply {
    pub partitions: Vec<PartitionReport>,
    pub outlines: Vec<LogOutline>,
    /// What the mirror's supervisor has found, if it runs at the receiver.
    pub findings: Vec<Finding>,
    /// The groups and topics whose offsets weren't all stored.
    pub refused: Vec<(Str, TopicId, ErrorCode)>,
    /// The groups and partitions that have a copied offset, and the coordinators that have listed theirs.
    pub stored: Vec<(Str, TopicPartition)>,
    pub coordinators: Vec<TopicPartition>,
}

/// The state of a mirrored partition at its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    pub log_end: Offset,
    /// All in-sync replicas have the log up to this offset; -1 while that is unknown.
    pub replicated_end: Offset,
    /// The source's high watermark at its last answer; -1 if unknown.
    pub source_end: Offset,
    /// -1 if unknown.
    pub lag_ms: i64,
    pub tombstones_after_ms: i64,
    /// The producer of the last copied batch, if it is known and has an ID.
    pub last_producer: ProducerId,
    /// The producers that have a transaction open, at most `TRANSACTIONS_MAX`.
    pub open_transactions: Vec<ProducerId>,
    pub problem: Option<Problem>,
}

/// The reports of the partitions' present leaders.
pub type Reports = SortedMap<TopicPartition, PartitionReport>;

impl PartitionReport {
    /// Whether no in-sync replica has an open transaction, or a record that this leader lacks.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.replicated_end == self.log_end && self.open_transactions.is_empty()
    }

    /// The number of offsets that the copy lacks, if that is known.
    #[must_use]
    pub fn lag(&self) -> Option<i64> {
        (self.source_end >= 0 && self.replicated_end >= 0)
            .then(|| (self.source_end - self.replicated_end).max(0))
    }
}

impl MirrorReply {
    pub fn merge(&mut self, other: MirrorReply) {
        self.partitions.extend(other.partitions);
        self.outlines.extend(other.outlines);
        self.findings.extend(other.findings);
        self.refused.extend(other.refused);
        self.stored.extend(other.stored);
        self.coordinators.extend(other.coordinators);
    }
}
