//! The state of the quorum, as reported by DescribeQuorum.

use super::members::QuorumMember;
use ringlog_base::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: QuorumMember,
    /// The last index that the member is known to have; `None` if this node doesn't lead.
    pub last: Option<u64>,
}

/// The quorum, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumStatus {
    pub term: u64,
    pub leader: Option<NodeId>,
    /// The last committed index.
    pub committed: u64,
    /// The last index of this node's log.
    pub last: u64,
    /// All voters, and the learner if there is one.
    pub members: Vec<MemberStatus>,
    /// Whether this node's log is damaged and it waits for the leader's log.
    pub is_recovering: bool,
}
