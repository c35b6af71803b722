//! Changes the members of the running quorum, one at a time, by entries of the log (Raft, 4.1).
//!
//! A node becomes a voter in two steps. The first entry adds it as a learner, which receives the log but has no vote.
//! The second entry gives it a vote once it has caught up. If it does not catch up in time, the leader removes it
//! instead. Any leader takes the second step, so a new leader completes a change that its predecessor began. New
//! members take effect when their entry is applied. The members known to two voters differ by at most one change, so
//! any two majorities have a voter in common.

use super::effects::{MembershipChange, MembershipChangeError, MembershipChangeResult};
use super::mem_log::MemLog;
use super::members::{QuorumMember, QuorumMembers, put_members};
use super::{node_id, raft_id};
use raft::eraftpb::{self, ConfChangeSingle, ConfChangeType, ConfChangeV2, MessageType};
use raft::{ProgressState, RawNode, StateRole};
use ringlog_base::NodeId;
use ringlog_base::limits::VOTERS_MAX;
use ringlog_wire::Writer;

/// The number of entries by which a learner may lag and still count as caught up. About this many entries can be in
/// flight to it.
const CAUGHT_UP_LAG_MAX: u64 = 64;

/// How long the leader has waited for the current learner.
#[derive(Default)]
pub(super) struct LearnerPromotion {
    /// The Raft term, and the index of the entry that added the learner.
    added_at: (u64, u64),
    ticks: usize,
}

impl LearnerPromotion {
    /// Advances the wait by one tick of the acting leader. Returns a new member list to propose: with the learner as a
    /// voter once it has caught up, or without the learner after more than `ticks_max` ticks.
    pub(super) fn tick(&mut self, node: &RawNode<MemLog>, ticks_max: usize) -> Option<QuorumMembers> {
        let members = node.store().members();
        let learner = members.learner()?;
        let added_at = (node.raft.term, members.index);
        if self.added_at != added_at {
            *self = LearnerPromotion { added_at, ticks: 0 };
        }
        self.ticks += 1;
        if node.raft.has_pending_conf() {
            return None;
        }
        if has_caught_up(node, learner.id) {
            return Some(members.with(QuorumMember { is_voter: true, ..learner.clone() }));
        }
        (self.ticks > ticks_max).then(|| members.without(learner.id))
    }
}

fn has_caught_up(node: &RawNode<MemLog>, learner: NodeId) -> bool {
    node.raft.prs().get(raft_id(learner)).is_some_and(|progress| {
        progress.state == ProgressState::Replicate
            && progress.recent_active
            && progress.matched + CAUGHT_UP_LAG_MAX > node.raft.raft_log.last_index()
            && progress.matched >= node.store().members().index
    })
}

/// Begins a membership change, if it is allowed.
pub(super) fn begin_change(
    node: &mut RawNode<MemLog>,
    acting: bool,
    change: &MembershipChange,
) -> MembershipChangeResult {
    if !acting {
        return MembershipChangeResult::Rejected(MembershipChangeError::NotLeader);
    }
    let members = node.store().members();
    let wanted = match change {
        MembershipChange::Add { id, address, directory } => {
            let learner =
                QuorumMember { id: *id, address: address.clone(), directory: *directory, is_voter: false };
            match members.get(*id) {
                // The same node was already added by an earlier request. Both requests get the same result.
                Some(there) if *there == learner => {
                    return MembershipChangeResult::Started { index: members.index, term: node.raft.term };
                }
                Some(there) if there.is_voter => {
                    return MembershipChangeResult::Rejected(MembershipChangeError::DuplicateVoter);
                }
                _ => {}
            }
            if members.voters().count() >= VOTERS_MAX {
                return MembershipChangeResult::Rejected(MembershipChangeError::TooManyVoters);
            }
            if members.all.iter().any(|member| member.address.is_empty()) {
                return MembershipChangeResult::Rejected(MembershipChangeError::MissingAddress);
            }
            members.with(learner)
        }
        MembershipChange::Remove { id, directory } => {
            let known = members.get(*id).filter(|it| it.directory == *directory || *directory == [0; 16]);
            if known.is_none() {
                return MembershipChangeResult::Rejected(MembershipChangeError::VoterNotFound);
            }
            if members.without(*id).voters().next().is_none() {
                return MembershipChangeResult::Rejected(MembershipChangeError::LastVoter);
            }
            members.without(*id)
        }
    };
    let learner = members.learner().map(|learner| learner.id);
    let id = match change {
        MembershipChange::Add { id, .. } | MembershipChange::Remove { id, .. } => *id,
    };
    if learner.is_some_and(|learner| learner != id) {
        return MembershipChangeResult::Rejected(MembershipChangeError::ChangeInProgress);
    }
    propose_members(node, &wanted)
}

/// Proposes a new set of members, which must differ from the current set in exactly one node.
pub(super) fn propose_members(node: &mut RawNode<MemLog>, wanted: &QuorumMembers) -> MembershipChangeResult {
    if node.raft.has_pending_conf() {
        return MembershipChangeResult::Rejected(MembershipChangeError::ChangeInProgress);
    }
    let mut w = Writer::new();
    put_members(&mut w, wanted);
    let Some(step) = steps(node, wanted).into_iter().next() else {
        return MembershipChangeResult::Rejected(MembershipChangeError::ChangeInProgress);
    };
    match node.propose_conf_change(w.into_pieces().concat(), step) {
        Ok(()) => {
            MembershipChangeResult::Started { index: node.raft.raft_log.last_index(), term: node.raft.term }
        }
        Err(_) => MembershipChangeResult::Rejected(MembershipChangeError::ChangeInProgress),
    }
}

/// Makes the `raft` crate use these members. A leader that is no longer a voter steps down. The returned message makes
/// the voter with the longest log campaign at once.
pub(super) fn apply_members(
    node: &mut RawNode<MemLog>,
    members: QuorumMembers,
    this: NodeId,
) -> Option<eraftpb::Message> {
    for step in steps(node, &members) {
        let changed = node.apply_conf_change(&step);
        assert!(changed.is_ok(), "each step changes one member, and a voter is left");
    }
    let stays = members.is_voter(this);
    node.mut_store().set_members(members);
    if stays || node.raft.state == StateRole::Follower {
        return None;
    }
    let led = node.raft.state == StateRole::Leader;
    let successor = if led { voter_with_longest_log(node, this) } else { None };
    let term = node.raft.term;
    node.raft.become_follower(term, 0);
    let mut message = eraftpb::Message::default();
    message.set_msg_type(MessageType::MsgTimeoutNow);
    (message.from, message.to, message.term) = (raft_id(this), successor?, term);
    Some(message)
}

/// The Raft ID of the responsive voter with the longest log, other than this node.
pub(super) fn voter_with_longest_log(node: &RawNode<MemLog>, this: NodeId) -> Option<u64> {
    let members = node.store().members();
    let is_voter = |id: u64| node_id(id).is_some_and(|id| id != this && members.is_voter(id));
    let others = node.raft.prs().iter().filter(|(id, it)| is_voter(**id) && it.recent_active);
    others.map(|(id, it)| (it.matched, std::cmp::Reverse(*id))).max().map(|(_, id)| id.0)
}

/// The single-node changes that turn the `raft` crate's members into `members`. Additions come first, so that a voter
/// always remains.
fn steps(node: &RawNode<MemLog>, members: &QuorumMembers) -> Vec<ConfChangeV2> {
    let now = node.raft.prs().conf().to_conf_state();
    let one = |id: u64, kind: ConfChangeType| {
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = id;
        let mut change = ConfChangeV2::default();
        change.mut_changes().push(single);
        change
    };
    let voters: Vec<u64> = members.voters().map(raft_id).collect();
    let learner = members.learner().map(|learner| raft_id(learner.id));
    let joins = voters.iter().filter(|id| !now.voters.contains(id));
    let learns = learner.iter().filter(|id| !now.learners.contains(id));
    let known = now.voters.iter().chain(&now.learners);
    let leaves = known.filter(|id| !voters.contains(id) && learner != Some(**id));
    joins
        .map(|id| one(*id, ConfChangeType::AddNode))
        .chain(learns.map(|id| one(*id, ConfChangeType::AddLearnerNode)))
        .chain(leaves.map(|id| one(*id, ConfChangeType::RemoveNode)))
        .collect()
}
