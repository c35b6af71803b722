//! Tests of a single node, step by step: how it starts from its file, and what it does while a write is in progress.

use super::super::mem_log::snapshot_to_raft;
use super::super::message::Message;
use super::*;
use raft::eraftpb::{self, MessageType};

fn conf(id: i32, voters: std::ops::Range<i32>) -> QuorumConf {
    QuorumConf {
        id: NodeId(id),
        members: voters_of(voters),
        election_ticks: 10,
        heartbeat_ticks: 1,
        catch_up_ticks: 60,
        seed: 1,
    }
}

fn step(quorum: &mut QuorumNode, input: QuorumInput) -> QuorumEffects {
    let mut out = QuorumEffects::default();
    quorum.step(input, &mut out);
    out
}

fn snapshot(index: u64, members: QuorumMembers) -> Snapshot {
    Snapshot { index, term: 2, data: Bytes::from_static(b"state"), members }
}

fn campaigns(out: &QuorumEffects) -> bool {
    let kind = |bytes: &Bytes| match Message::decode(bytes) {
        Ok(Message::Raft(message)) => Some(message.get_msg_type()),
        _ => None,
    };
    out.send.iter().any(|(_, bytes)| kind(bytes) == Some(MessageType::MsgRequestPreVote))
}

/// Before it campaigns, the `raft` crate reads all unapplied entries. They begin before the snapshot, so they no longer
/// exist.
#[test]
fn no_node_campaigns_while_it_writes_a_snapshot() {
    let mut voter = QuorumNode::new(conf(1, 0..3), LogContent::default());
    step(&mut voter, QuorumInput::Start);
    let mut message = eraftpb::Message::default();
    message.set_msg_type(MessageType::MsgSnapshot);
    message.term = 3;
    message.set_snapshot(snapshot_to_raft(&snapshot(50, voters_of(0..3))));
    let bytes = Message::Raft(Box::new(message)).encode().expect("the message can be sent");
    let mut write = step(&mut voter, QuorumInput::Message { from: NodeId(0), bytes }).write;
    step(&mut voter, QuorumInput::Unreachable(NodeId(0)));
    for _ in 0..100 {
        let out = step(&mut voter, QuorumInput::Tick);
        assert!(!campaigns(&out));
        write = write.or(out.write);
    }
    let mut campaigned = false;
    while let Some(LogWrite { number, .. }) = write.take() {
        write = step(&mut voter, QuorumInput::Persisted { number, rewritten: false }).write;
    }
    assert_eq!(voter.applied(), 50);
    for _ in 0..30 {
        campaigned |= campaigns(&step(&mut voter, QuorumInput::Tick));
    }
    assert!(campaigned, "it campaigns once the snapshot is written");
}

/// The members as of the last entry count, not the initial members.
#[test]
fn the_only_remaining_voter_leads_at_once_when_it_starts() {
    let mut alone = voters_of(0..1);
    alone.index = 7;
    let entry = |index, members| LogEntry { index, term: 2, data: Bytes::new(), members };
    let recovered = LogContent {
        members: voters_of(0..3),
        term: 2,
        commit: 8,
        entries: (1..=8).map(|index| entry(index, (index == 7).then(|| alone.clone()))).collect(),
        ..LogContent::default()
    };
    let mut voter = QuorumNode::new(conf(0, 0..1), recovered);
    let out = step(&mut voter, QuorumInput::Start);
    let write = out.write.expect("its vote and the term's first entry");
    assert_eq!(*voter.members(), alone);
    let out = step(&mut voter, QuorumInput::Persisted { number: write.number, rewritten: false });
    assert!(out.role.is_some_and(|role| role.acting && role.term == 3));
}

#[test]
fn a_vote_outlasts_a_restart() {
    let is_granted = |candidate| {
        let entries = vec![LogEntry { index: 1, term: 2, data: Bytes::new(), members: None }];
        let recovered = LogContent {
            members: voters_of(0..3),
            term: 5,
            vote: Some(NodeId(0)),
            commit: 1,
            entries,
            ..LogContent::default()
        };
        let mut voter = QuorumNode::new(conf(1, 0..3), recovered);
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgRequestVote);
        (message.term, message.log_term, message.index) = (5, 2, 1);
        let bytes = Message::Raft(Box::new(message)).encode().expect("the message can be sent");
        let (mut inputs, mut is_granted) =
            (vec![QuorumInput::Message { from: candidate, bytes }, QuorumInput::Start], false);
        while let Some(input) = inputs.pop() {
            let out = step(&mut voter, input);
            inputs.extend(
                out.write.map(|write| QuorumInput::Persisted { number: write.number, rewritten: false }),
            );
            is_granted |= out.send.iter().any(|(_, bytes)| {
                matches!(Message::decode(bytes), Ok(Message::Raft(it)) if it.get_msg_type() == MessageType::MsgRequestVoteResponse && !it.reject)
            });
        }
        is_granted
    };
    assert_eq!([0, 2].map(NodeId).map(is_granted), [true, false]);
}

/// A joining node was configured with only one voter, but the snapshot that it received has all voters.
#[test]
fn the_members_of_a_snapshot_override_the_configuration() {
    let recovered = LogContent {
        members: voters_of(0..1),
        term: 2,
        commit: 9,
        snapshot: Some(snapshot(9, voters_of(0..3))),
        ..LogContent::default()
    };
    let voter = QuorumNode::new(conf(4, 0..1), recovered);
    assert_eq!(voter.members().voters().collect::<Vec<_>>(), voters_of(0..3).voters().collect::<Vec<_>>());
}

/// All nodes that the damaged voter knows may have been replaced since.
#[test]
fn a_recovering_voter_receives_the_current_members() {
    let mut other = QuorumNode::new(conf(4, 4..7), LogContent::default());
    step(&mut other, QuorumInput::Start);
    let ask = Message::RequestLog.encode().expect("the message can be sent");
    let mut answer = step(&mut other, QuorumInput::Message { from: NodeId(0), bytes: ask });
    let (to, bytes) = answer.send.pop().expect("a node that isn't the acting leader responds too");
    assert_eq!(to, NodeId(0));
    let Ok(Message::Members(members)) = Message::decode(&bytes) else {
        panic!("the response isn't the members")
    };
    assert_eq!(members, voters_of(4..7));
}
