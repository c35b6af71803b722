//! The inputs and outputs of the state machine.

use super::members::QuorumMembers;
use bytes::Bytes;
use ringlog_base::NodeId;
use ringlog_wire::Str;

#[derive(Clone, Debug)]
pub enum QuorumInput {
    /// The node starts. A lone voter elects itself at once.
    Start,
    /// Whether some node has data of this cluster, or may still turn up with it. Meanwhile no empty log leads.
    ClusterMayExist(bool),
    /// One tick has passed.
    Tick,
    /// A tick on a node that is short of processor time.
    SlowTick {
        /// The time since the last tick. It is at least 1.
        passed_ticks: usize,
        /// How much longer than usual a leader and its followers wait for each other.
        slack_ticks: usize,
    },
    /// A message from another node has arrived.
    Message {
        from: NodeId,
        /// The encoded message, as the sender got it from `QuorumEffects::send`.
        bytes: Bytes,
    },
    /// Propose an entry; `QuorumEffects::proposed` has the result.
    Propose(Bytes),
    /// A write and all earlier writes have become durable.
    Persisted {
        /// The number of the `LogWrite`.
        number: u64,
        /// Whether the whole file was replaced (`LogWrite::rewrite`) instead of appended to.
        rewritten: bool,
    },
    /// The state up to an index is in this snapshot, so the log need not keep the entries.
    Compact {
        /// The last index that the snapshot includes.
        upto: u64,
        data: Bytes,
    },
    /// Messages to this node are lost: there is no connection, or it broke.
    Unreachable(NodeId),
    /// Transfer leadership to the voter with the longest log, because this node is about to stop.
    TransferLeadership,
    /// Change the members; `QuorumEffects::changed` has the result.
    ChangeMembership(MembershipChange),
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Make a node a voter.
    Add {
        id: NodeId,
        /// HOST:PORT where other nodes connect.
        address: Str,
        /// The node's directory ID.
        directory: [u8; 16],
    },
    /// Remove a member.
    Remove {
        id: NodeId,
        /// Remove the member only if it has this directory ID; zeros match any.
        directory: [u8; 16],
    },
}

/// The result of a request to change the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChangeResult {
    /// The first entry of the change is in the log. It removes the member, or adds the new one as a learner.
    Started {
        index: u64,
        /// The leader's term.
        term: u64,
    },
    Rejected(MembershipChangeError),
}

/// Why the members are not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChangeError {
    /// This node is not the acting leader.
    NotLeader,
    /// Another change is in progress.
    ChangeInProgress,
    /// The node is already a voter.
    DuplicateVoter,
    /// There is no such member.
    VoterNotFound,
    /// There are already `VOTERS_MAX` voters.
    TooManyVoters,
    /// No voter would be left.
    LastVoter,
    /// A member has no address where other nodes could connect.
    MissingAddress,
}

/// A snapshot of the replicated state, up to and including one log entry.
#[derive(Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry that is included.
    pub index: u64,
    /// The term of the last included entry.
    pub term: u64,
    /// The members as of the last included entry.
    pub members: QuorumMembers,
    pub data: Bytes,
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "snapshot of {} bytes at {} in term {}", self.data.len(), self.index, self.term)
    }
}

/// An entry of the log. Entries without data come from elections or change the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The position in the log, from 1 on.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: u64,
    pub data: Bytes,
    /// The new members, if the entry changes them.
    pub members: Option<QuorumMembers>,
}

/// Data to make durable. Only one write is in progress at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogWrite {
    /// The write's number, which `QuorumInput::Persisted` must return.
    pub number: u64,
    /// Whole blocks to append to the file.
    pub append: Option<Bytes>,
    /// The content of a whole new file, which the caller writes beside the old file, flushes and renames into place. If
    /// the disk has no room for it, the caller may write `append` instead.
    pub rewrite: Option<Bytes>,
}

/// The result of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalResult {
    /// The proposal is in the log. It is committed when the entry with this index and term is committed.
    Appended { index: u64, term: u64 },
    /// This node is not the acting leader, or has too much uncommitted data.
    Rejected,
}

/// The current leader, as this node knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumRole {
    pub term: u64,
    /// The leader of the term, if known.
    pub leader: Option<NodeId>,
    /// Whether this node is the acting leader: it leads, and an entry of its term is committed. By then it has output
    /// all earlier committed entries.
    pub acting: bool,
}

/// What the caller has to do, in the order of the fields.
#[derive(Clone, Debug, Default)]
pub struct QuorumEffects {
    /// The next write. No further write follows until this write is reported as durable.
    pub write: Option<LogWrite>,
    /// Messages to other nodes. They may get lost.
    pub send: Vec<(NodeId, Bytes)>,
    /// A snapshot that replaces everything that was applied so far.
    pub installed: Option<Snapshot>,
    /// Entries to apply, in order and without gaps.
    pub committed: Vec<LogEntry>,
    /// The result of `QuorumInput::Propose`.
    pub proposed: Option<ProposalResult>,
    /// The result of `QuorumInput::ChangeMembership`.
    pub changed: Option<MembershipChangeResult>,
    /// The new role, if it has changed.
    pub role: Option<QuorumRole>,
    /// A message for the operator: this voter has stopped taking part in the quorum, or has to recover its log.
    pub trouble: Option<String>,
    /// Whether this voter has stopped taking part, because the leader's log contradicts committed entries.
    pub stands_down: bool,
    /// This voter has adopted the leader's log up to this index, and takes part again.
    pub recovered: Option<u64>,
}

impl QuorumEffects {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.write.is_none()
            && self.send.is_empty()
            && self.installed.is_none()
            && self.committed.is_empty()
            && self.proposed.is_none()
            && self.changed.is_none()
            && self.role.is_none()
            && self.trouble.is_none()
            && !self.stands_down
            && self.recovered.is_none()
    }
}
