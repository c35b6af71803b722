//! The messages by which voters with empty logs and the voters that have the metadata find each other.

use super::effects::QuorumEffects;
use super::mem_log::MemLog;
use super::message::Message;
use super::raft_id;
use raft::eraftpb::{self, MessageType};
use raft::{INVALID_ID, RawNode, StateRole};
use ringlog_base::NodeId;

/// Shows the other voters that this voter's log is empty, while it knows no leader. They wait for that (`empty_log`), and this
/// voter's own campaign may be two election timeouts away. A request for a pre-vote changes nothing at its receiver.
pub(super) fn announce_empty_log(node: &RawNode<MemLog>, this: NodeId, out: &mut QuorumEffects) {
    let (raft, members) = (&node.raft, node.store().members());
    if raft.raft_log.last_index() == 0 && raft.leader_id == INVALID_ID && members.is_voter(this) {
        let mut request = eraftpb::Message::default();
        request.set_msg_type(MessageType::MsgRequestPreVote);
        request.term = raft.term + 1;
        send_to(members.voters().filter(|id| *id != this), &Message::Raft(Box::new(request)), out);
    }
}

/// Sends changed members to the voters that may have lost their disks: all of them while there is no leader, and those that
/// don't answer a leader. Such a voter has only its configuration, which may lack this node and its address.
pub(super) fn announce_members(node: &RawNode<MemLog>, this: NodeId, out: &mut QuorumEffects) {
    let (raft, members) = (&node.raft, node.store().members());
    let is_silent = |id: NodeId| match raft.state {
        StateRole::Leader => raft.prs().get(raft_id(id)).is_some_and(|it| !it.recent_active),
        _ => raft.leader_id == INVALID_ID,
    };
    if members.index > 0 && members.is_voter(this) {
        let silent = members.voters().filter(|id| *id != this && is_silent(*id));
        send_to(silent, &Message::Members(members.clone()), out);
    }
}

fn send_to(nodes: impl Iterator<Item = NodeId>, message: &Message, out: &mut QuorumEffects) {
    out.send.extend(nodes.filter_map(|to| Some((to, message.encode()?))));
}
