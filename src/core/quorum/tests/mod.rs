//! Tests of the state machine in a simulated network, and of its parts.

mod codec;
mod files;
mod members;
mod net;
mod starts;

use super::log_recovery::LogRecovery;
use super::message::LeaderLog;
use super::*;
use bytes::Bytes;
use net::{Net, Plan, voters_of};
use ringlog_base::random::Random;
use ringlog_seeds::Seeds;

/// Runs one seed. Returns what went wrong, if anything.
pub(crate) fn run(seed: u64, voters: i32) -> Result<(), String> {
    let mut net = Net::new(seed, voters);
    net.run(&Plan::faults(seed))?;
    net.heal()
}

fn assert_agreement(voters: i32) {
    Seeds::new(6, 60).run(|seed| run(seed, voters).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}")));
}

#[test]
fn three_voters_agree_whatever_is_lost_late_or_damaged() {
    assert_agreement(3);
}

#[test]
fn one_or_five_voters_agree_whatever_is_lost_late_or_damaged() {
    assert_agreement(1);
    assert_agreement(5);
}

#[test]
fn a_voter_with_an_empty_disk_helps_to_elect_only_the_best_log() {
    for seed in 0..8 {
        let mut net = Net::new(seed, 3);
        net.quiet(100);
        let leader = net.acting().expect("a leader is elected after a while");
        let (wiped, behind) = (NodeId((leader.0 + 1) % 3), NodeId((leader.0 + 2) % 3));
        net.kill(behind);
        net.quiet(30);
        [leader, wiped].into_iter().for_each(|id| net.kill(id));
        net.quiet(5);
        net.wipe(wiped);
        [wiped, behind].into_iter().for_each(|id| net.start(id).unwrap());
        net.quiet(200);
        assert_eq!(net.acting(), None, "seed {seed}: neither of the two has all committed entries");
        net.heal().unwrap();
    }
}

#[test]
fn two_voters_with_empty_disks_get_the_log_of_the_third() {
    let mut net = Net::new(1, 3);
    net.quiet(100);
    let leader = net.acting().expect("a leader is elected after a while");
    let wiped = [1, 2].map(|step| NodeId((leader.0 + step) % 3));
    (0..3).for_each(|id| net.kill(NodeId(id)));
    // The messages in flight are lost.
    net.quiet(5);
    wiped.into_iter().for_each(|id| net.wipe(id));
    [leader, wiped[0]].into_iter().for_each(|id| net.start(id).unwrap());
    net.quiet(100);
    net.heal().unwrap();
}

#[test]
fn a_seed_replays() {
    let trace = |seed| {
        let mut net = Net::new(seed, 3);
        let ended = net.run(&Plan::faults(seed));
        (net.digest(), ended)
    };
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}

#[test]
fn a_voter_recovers_only_from_a_log_committed_up_to_its_last_acknowledged_index() {
    let recovery = LogRecovery::new(3, Some(NodeId(1)), 10);
    let log = |term, commit, first| {
        let members = voters_of(0..3);
        let data = Bytes::from_static(b"state");
        let snapshot = Snapshot { index: 5, term: 1, data, members: members.clone() };
        let entry = |index| LogEntry { index, term: 2, data: Bytes::new(), members: None };
        let entries = (first..=commit).map(entry).collect();
        LeaderLog { term, commit, members, snapshot: Some(snapshot), entries }
    };
    assert_eq!(recovery.check_leader_log(log(4, 9, 6)), None, "a leader may count 10 as acknowledged");
    assert_eq!(recovery.check_leader_log(log(4, 12, 7)), None, "there is a gap");
    assert_eq!(
        recovery.check_leader_log(log(1, 12, 6)),
        None,
        "the entries have a later term than the leader"
    );
    let taken = recovery.check_leader_log(log(4, 10, 6)).expect("the log has all acknowledged entries");
    assert_eq!((taken.term, taken.vote, taken.commit, taken.last()), (4, None, 10, 10));
    let taken =
        recovery.check_leader_log(log(2, 11, 6)).expect("a committed entry is committed in every term");
    assert_eq!((taken.term, taken.vote, taken.last()), (3, Some(NodeId(1)), 11), "its vote in term 3 stands");
}

#[test]
fn a_single_voter_leads_after_one_write_and_commits_with_the_next() {
    let conf = QuorumConf {
        id: NodeId(4),
        members: voters_of(4..5),
        election_ticks: 10,
        heartbeat_ticks: 1,
        catch_up_ticks: 60,
        seed: 1,
    };
    let mut voter = QuorumNode::new(conf, LogContent::default());
    let mut out = QuorumEffects::default();
    voter.step(QuorumInput::Start, &mut out);
    let write = out.write.take().expect("its vote and the term's first entry");
    assert!(out.committed.is_empty() && out.role.is_some_and(|role| !role.acting));
    let mut out = QuorumEffects::default();
    voter.step(QuorumInput::Persisted { number: write.number, rewritten: false }, &mut out);
    assert_eq!(out.committed.len(), 1);
    assert!(out.role.is_some_and(|role| role.acting && role.leader == Some(NodeId(4))));
    let mut out = QuorumEffects::default();
    voter.step(QuorumInput::Propose(Bytes::from_static(b"one")), &mut out);
    assert_eq!(out.proposed, Some(ProposalResult::Appended { index: 2, term: 1 }));
    let write = out.write.take().expect("the entry");
    let mut out = QuorumEffects::default();
    voter.step(QuorumInput::Propose(Bytes::from_static(b"two")), &mut out);
    assert!(out.write.is_none(), "one write at a time");
    let mut out = QuorumEffects::default();
    voter.step(QuorumInput::Persisted { number: write.number, rewritten: false }, &mut out);
    let data = Bytes::from_static(b"one");
    assert_eq!(out.committed, [LogEntry { index: 2, term: 1, data, members: None }]);
    assert!(out.write.is_some(), "entries that arrived in the meantime form the next write");
}

#[test]
fn a_follower_campaigns_soon_after_the_connection_to_the_leader_breaks() {
    let mut net = Net::new(3, 3);
    net.quiet(100);
    let leader = net.acting().expect("a leader is elected after a while");
    let (before, term) = (net.round(), net.term());
    net.kill(leader);
    while net.term() == term {
        net.quiet(1);
        assert!(net.round() - before < 9, "sooner than an election timeout of 10 ticks");
    }
}

#[test]
fn a_leader_that_hears_nobody_uses_its_slack_once() {
    for rounds in 100..110 {
        let mut net = Net::new(3, 3);
        net.quiet(rounds);
        let leader = net.acting().expect("a leader is elected after a while");
        let ticks = (0..1000).take_while(|_| net.tick_slowly(leader, 160)).count();
        assert!((160..=180).contains(&ticks), "{ticks} ticks, with an election timeout of 10");
    }
}
