//! Creates and calls the `raft` crate's node, and processes its output.

use super::change::{apply_members, voter_with_longest_log};
use super::effects::{ProposalResult, QuorumEffects, Snapshot};
use super::log_file::LogContent;
use super::mem_log::{MemLog, from_raft, snapshot_from_raft};
use super::members::QuorumMembers;
use super::message::{LeaderLog, Message};
use super::node::QuorumConf;
use super::writes::Writes;
use super::{node_id, raft_id};
use bytes::Bytes;
use raft::{Config, RawNode, StateRole, eraftpb};
use ringlog_base::NodeId;
use std::collections::VecDeque;

/// Approximate size limit for the entries in one message. A single entry may exceed it.
const APPEND_BYTES: u64 = 1 << 20;
/// The maximum number of unacknowledged append messages per voter.
const APPENDS_IN_FLIGHT: usize = 64;
/// Limit for uncommitted entries, in bytes. A leader rejects proposals beyond it.
const UNCOMMITTED_BYTES: u64 = 64 << 20;

/// The initial members: those in the log, or the configured members if the log is empty. Members that never changed get
/// their addresses from the configuration.
pub(super) fn initial_members(conf: &QuorumConf, recovered: &LogContent) -> QuorumMembers {
    if recovered.members.all.is_empty() {
        return conf.members.clone();
    }
    recovered.members.clone().with_addresses_of(&conf.members)
}

/// Creates the `raft` crate's node for a recovered log.
pub(super) fn create_raft_node(conf: &QuorumConf, recovered: &LogContent) -> RawNode<MemLog> {
    let begin = recovered.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    let config = Config {
        id: raft_id(conf.id),
        election_tick: conf.election_ticks,
        heartbeat_tick: conf.heartbeat_ticks,
        applied: begin,
        max_size_per_msg: APPEND_BYTES,
        max_inflight_msgs: APPENDS_IN_FLIGHT,
        check_quorum: true,
        pre_vote: true,
        max_uncommitted_size: UNCOMMITTED_BYTES,
        ..Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let log = MemLog::new(initial_members(conf, recovered), recovered);
    RawNode::new(&config, log, &logger).expect("the configuration is valid, and the log was checked")
}

/// Processes one `Ready` of the `raft` crate: what it wants written, sent and applied.
pub(super) fn handle_ready(
    node: &mut RawNode<MemLog>,
    this: NodeId,
    writes: &mut Writes,
    held: &mut VecDeque<(u64, Vec<eraftpb::Message>)>,
    installing: &mut VecDeque<(u64, Snapshot)>,
    out: &mut QuorumEffects,
) {
    let mut batch = node.ready();
    send(batch.take_messages(), out);
    let snapshot = (!batch.snapshot().is_empty()).then(|| snapshot_from_raft(batch.snapshot()));
    let entries: Vec<_> = batch.take_entries().into_iter().map(from_raft).collect();
    if let Some(snapshot) = &snapshot {
        node.mut_store().install(snapshot.clone());
        installing.push_back((batch.number(), snapshot.clone()));
    }
    node.mut_store().append(&entries);
    writes.take(batch.number(), snapshot, &entries, batch.must_sync());
    let waiting = batch.take_persisted_messages();
    if !waiting.is_empty() {
        held.push_back((batch.number(), waiting));
    }
    let committed: Vec<_> = batch.take_committed_entries().into_iter().map(from_raft).collect();
    node.advance_append_async(batch);
    for members in committed.iter().filter_map(|entry| entry.members.clone()) {
        let farewell = apply_members(node, members, this);
        send(farewell.into_iter().collect(), out);
    }
    if let Some(applied) = committed.last().map(|entry| entry.index) {
        node.advance_apply_to(applied);
    }
    out.committed.extend(committed);
}

pub(super) fn send(messages: Vec<eraftpb::Message>, out: &mut QuorumEffects) {
    for message in messages {
        let to = node_id(message.to);
        let bytes = Message::Raft(Box::new(message)).encode();
        out.send.extend(to.zip(bytes));
    }
}

pub(super) fn propose(node: &mut RawNode<MemLog>, acting: bool, data: &Bytes) -> ProposalResult {
    if !acting {
        return ProposalResult::Rejected;
    }
    match node.propose(Vec::new(), data.to_vec()) {
        Ok(()) => ProposalResult::Appended { index: node.raft.raft_log.last_index(), term: node.raft.term },
        Err(_) => ProposalResult::Rejected,
    }
}

/// The committed part of the log.
pub(super) fn committed_log(node: &RawNode<MemLog>) -> LeaderLog {
    let (log, raft) = (node.store(), &node.raft);
    let commit = raft.raft_log.committed;
    let from = log.snapshot().map_or(1, |snapshot| snapshot.index + 1);
    let committed = log.entries_from(from).iter().take_while(|entry| entry.index <= commit);
    LeaderLog {
        term: raft.term,
        commit,
        members: log.initial_members().clone(),
        snapshot: log.snapshot().cloned(),
        entries: committed.cloned().collect(),
    }
}

/// Makes the voter with the longest log campaign at once.
pub(super) fn transfer_leadership(node: &mut RawNode<MemLog>, this: NodeId) {
    if let Some(id) = voter_with_longest_log(node, this).filter(|_| node.raft.state == StateRole::Leader) {
        node.transfer_leader(id);
    }
}
