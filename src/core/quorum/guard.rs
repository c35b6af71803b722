//! Checks messages before the `raft` crate processes them. The crate asserts Raft's rules, and a failed assertion ends
//! the process. Neither a voter that lost its disk nor a fault in another node may cause that.

use super::mem_log::MemLog;
use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};
use ringlog_base::random::Random;

/// Kafka's protocol shows the term as a 32-bit number, which lasts for a million starts of the whole quorum.
const SKIPPED_TERMS_MAX: u64 = 4096;

/// What to do with a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Pass the message to the `raft` crate.
    Take,
    /// Ignore the message, because no correct node could have sent it.
    Drop,
    /// According to the leader, this voter acknowledged entries up to this index, but they are not in its log.
    Forgotten(u64),
    /// The leader lacks entries that are committed here: at this index, the cluster has two histories.
    TwoHistories(u64),
}

pub(super) fn judge_message(node: &RawNode<MemLog>, message: &Message) -> Verdict {
    let (raft, log) = (&node.raft, &node.raft.raft_log);
    if message.term == 0 {
        return Verdict::Drop;
    }
    // A message from an old term is harmless, because Raft at most replies to it.
    if message.term < raft.term {
        return Verdict::Take;
    }
    let known = |index: u64| {
        let there = index >= log.first_index() - 1 && index <= log.last_index();
        there.then(|| log.term(index).ok()).flatten()
    };
    match message.get_msg_type() {
        MessageType::MsgHeartbeat if message.commit > log.last_index() => Verdict::Forgotten(message.commit),
        MessageType::MsgAppend if !follows(message) => Verdict::Drop,
        MessageType::MsgAppend => {
            let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
            let mut committed = [(message.index, message.log_term)]
                .into_iter()
                .chain(entries)
                .take_while(|(index, _)| *index <= log.committed);
            let differing = committed.find(|(index, term)| known(*index).is_some_and(|own| own != *term));
            differing.map_or(Verdict::Take, |(index, _)| Verdict::TwoHistories(index))
        }
        MessageType::MsgSnapshot => {
            let meta = message.get_snapshot().get_metadata();
            let odd = !message.has_snapshot() || meta.index == 0 || meta.term > message.term;
            if odd { Verdict::Drop } else { Verdict::Take }
        }
        MessageType::MsgAppendResponse
            if raft.state == StateRole::Leader && !message.reject && message.index > log.last_index() =>
        {
            Verdict::Drop
        }
        _ => Verdict::Take,
    }
}

/// Raft tells two histories apart only by their terms, and voters that were restored from older copies would reuse the
/// terms of the lost history. So a node that has seen no leader since it started skips a random number of terms when it
/// wins a pre-vote.
pub(super) fn skip_terms(node: &mut RawNode<MemLog>, message: &mut Message, random: &mut Random) {
    let is_grant = message.get_msg_type() == MessageType::MsgRequestPreVoteResponse
        && !message.reject
        && message.term == node.raft.term + 1;
    if !is_grant || node.raft.state != StateRole::PreCandidate || node.raft.raft_log.last_index() == 0 {
        return;
    }
    let (granted, ..) = node.raft.prs().tally_votes();
    if granted + 1 > node.store().members().voters().count() / 2 {
        node.raft.term += random.below(SKIPPED_TERMS_MAX);
        message.term = node.raft.term + 1;
    }
}

/// Whether the indexes and terms of a message's entries are consistent.
fn follows(message: &Message) -> bool {
    let (mut index, mut term) = (message.index, message.log_term);
    message.entries.iter().all(|entry| {
        let fits = entry.index == index + 1 && entry.term >= term && entry.term <= message.term;
        (index, term) = (entry.index, entry.term);
        fits
    })
}
