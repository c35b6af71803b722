//! The members of the quorum: its voters, and at most one learner that is to become a voter.
//!
//! The members come from the log. An entry that changes them contains the complete new list, and a snapshot contains
//! the list as of its last entry. The configured members are only used to start a new log.

use ringlog_base::limits::VOTERS_MAX;
use ringlog_base::{NodeId, Order};
use ringlog_wire::{DecodeError, Reader, Str, Writer};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumMember {
    pub id: NodeId,
    /// HOST:PORT where other nodes connect; empty if unknown.
    pub address: Str,
    /// The ID that distinguishes the node's data directory from its earlier and later directories; zeros if unknown.
    pub directory: [u8; 16],
    /// Whether the member has a vote. A member without a vote is a learner that is catching up.
    pub is_voter: bool,
}

/// The members as of some entry of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumMembers {
    /// The index of the entry that set these members; 0 for the initial members.
    pub index: u64,
    /// All members, sorted by ID.
    pub all: Vec<QuorumMember>,
}

impl QuorumMembers {
    /// The voters that a log begins with.
    #[must_use]
    pub fn initial(voters: impl IntoIterator<Item = (NodeId, Str)>) -> Self {
        let member = |(id, address)| QuorumMember { id, address, directory: [0; 16], is_voter: true };
        let mut all: Vec<QuorumMember> = voters.into_iter().map(member).collect();
        all.order_by_key(|member| member.id);
        QuorumMembers { index: 0, all }
    }

    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&QuorumMember> {
        self.all.iter().find(|member| member.id == id)
    }

    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(|member| member.is_voter)
    }

    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.all.iter().filter(|member| member.is_voter).map(|member| member.id)
    }

    /// Whether a node is the only voter.
    #[must_use]
    pub fn is_only_voter(&self, id: NodeId) -> bool {
        self.voters().eq([id])
    }

    /// The member that is to become a voter.
    #[must_use]
    pub fn learner(&self) -> Option<&QuorumMember> {
        self.all.iter().find(|member| !member.is_voter)
    }

    pub(super) fn with(&self, member: QuorumMember) -> Self {
        let mut members = self.without(member.id);
        members.all.push(member);
        members.all.order_by_key(|member| member.id);
        members
    }

    pub(super) fn without(&self, id: NodeId) -> Self {
        let all = self.all.iter().filter(|member| member.id != id).cloned().collect();
        QuorumMembers { index: self.index, all }
    }

    /// Takes each member's address from `other`, if `other` has that member.
    pub(super) fn with_addresses_of(mut self, other: &QuorumMembers) -> Self {
        for member in &mut self.all {
            if let Some(known) = other.get(member.id) {
                member.address = known.address.clone();
            }
        }
        self
    }
}

pub(super) fn put_members(w: &mut Writer, members: &QuorumMembers) {
    w.i64(members.index.cast_signed());
    w.array_len(Some(members.all.len()), true);
    for member in &members.all {
        w.i32(member.id.0);
        w.string(&member.address, true);
        w.uuid(&member.directory);
        w.bool(member.is_voter);
    }
}

/// Reads members: at most `VOTERS_MAX` voters and one learner.
pub(super) fn read_members(r: &mut Reader) -> Result<QuorumMembers, DecodeError> {
    let index = r.i64()?.cast_unsigned();
    let count = r.array_len(true)?.filter(|count| *count <= VOTERS_MAX + 1).ok_or(DecodeError::Length)?;
    let mut all: Vec<QuorumMember> = Vec::new();
    for _ in 0..count {
        let (id, address) = (NodeId(r.i32()?), r.string(true)?.detached());
        let member = QuorumMember { id, address, directory: r.uuid()?, is_voter: r.bool()? };
        if id.0 < 0 || all.last().is_some_and(|last| last.id >= id) {
            return Err(DecodeError::Value);
        }
        all.push(member);
    }
    let voters = all.iter().filter(|member| member.is_voter).count();
    let fits = voters <= VOTERS_MAX && all.len() <= voters + 1 && (voters > 0 || all.is_empty());
    if fits { Ok(QuorumMembers { index, all }) } else { Err(DecodeError::Value) }
}
