//! Tests of the message encoding.

use super::*;
use crate::message::{LeaderLog, Message};
use raft::eraftpb::{self, MessageType};

fn samples() -> Vec<Message> {
    let learner = QuorumMember { id: NodeId(3), address: "d:4".into(), directory: [4; 16], is_voter: false };
    let members = voters_of(0..3).with(learner);
    let entries = vec![
        LogEntry { index: 8, term: 2, data: Bytes::from_static(b"a"), members: None },
        LogEntry { index: 9, term: 3, data: Bytes::new(), members: None },
        LogEntry {
            index: 10,
            term: 3,
            data: Bytes::new(),
            members: Some(QuorumMembers { index: 10, ..members.clone() }),
        },
    ];
    let snapshot =
        Snapshot { index: 7, term: 2, data: Bytes::from_static(b"state"), members: members.clone() };
    let snap = Some(snapshot.clone());
    let whole =
        LeaderLog { term: 4, commit: 9, members: voters_of(0..3), snapshot: snap, entries: entries.clone() };
    let mut append = eraftpb::Message::default();
    append.set_msg_type(MessageType::MsgAppend);
    (append.term, append.log_term, append.index, append.commit) = (4, 2, 7, 6);
    append.set_entries(entries.iter().map(crate::mem_log::to_raft).collect::<Vec<_>>().into());
    let mut install = eraftpb::Message::default();
    install.set_msg_type(MessageType::MsgSnapshot);
    install.term = 4;
    install.set_snapshot(crate::mem_log::snapshot_to_raft(&snapshot));
    let mut vote = eraftpb::Message::default();
    vote.set_msg_type(MessageType::MsgRequestVote);
    (vote.term, vote.context) = (5, b"CampaignTransfer".to_vec().into());
    let mut refusal = eraftpb::Message::default();
    refusal.set_msg_type(MessageType::MsgAppendResponse);
    (refusal.term, refusal.reject, refusal.reject_hint) = (4, true, 3);
    let raft = [append, install, vote, refusal].map(|message| Message::Raft(Box::new(message)));
    [Message::RequestLog, Message::LeaderLog(whole), Message::Members(members)]
        .into_iter()
        .chain(raft)
        .collect()
}

#[test]
fn messages_round_trip_and_every_truncation_is_refused() {
    for message in samples() {
        let bytes = message.encode().expect("the message can be sent");
        assert_eq!(Message::decode(&bytes), Ok(message));
        for end in 0..bytes.len() {
            assert!(Message::decode(&bytes.slice(..end)).is_err());
        }
    }
}

#[test]
fn local_raft_messages_are_never_encoded() {
    for kind in
        [MessageType::MsgHup, MessageType::MsgBeat, MessageType::MsgPropose, MessageType::MsgCheckQuorum]
    {
        let mut message = eraftpb::Message::default();
        message.set_msg_type(kind);
        assert_eq!(Message::Raft(Box::new(message)).encode(), None, "{kind:?}");
    }
}

#[test]
fn random_bytes_do_not_crash_a_voter() {
    let conf = QuorumConf {
        id: NodeId(0),
        members: voters_of(0..3),
        election_ticks: 10,
        heartbeat_ticks: 1,
        catch_up_ticks: 60,
        seed: 1,
    };
    let mut voter = QuorumNode::new(conf, LogContent::default());
    voter.step(QuorumInput::Start, &mut QuorumEffects::default());
    let mut random = Random::new(5);
    for _ in 0..20_000 {
        let samples = samples();
        let nth = usize::try_from(random.below(samples.len() as u64)).unwrap();
        let mut bytes = samples[nth].encode().unwrap().to_vec();
        for _ in 0..random.below(4) {
            let at = usize::try_from(random.below(bytes.len() as u64)).unwrap();
            bytes[at] = u8::try_from(random.below(256)).unwrap();
        }
        let bytes = Bytes::from(bytes);
        if let Ok(again) = check_message(&bytes) {
            assert!(again.is_some());
        }
        let from = NodeId(i32::try_from(random.below(5)).unwrap());
        let mut out = QuorumEffects::default();
        voter.step(QuorumInput::Message { from, bytes }, &mut out);
        while let Some(write) = out.write.take() {
            out = QuorumEffects::default();
            voter.step(
                QuorumInput::Persisted { number: write.number, rewritten: write.append.is_none() },
                &mut out,
            );
        }
    }
}
