//! Tests of membership changes: voters join and leave while messages get lost, voters crash and leaders change.

use super::net::{CATCH_UP_TICKS, add, remove};
use super::*;
use ringlog_base::limits::VOTERS_MAX;
use ringlog_seeds::Seeds;

/// Runs one seed with six nodes. One to four of them are voters at first.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let voters = 1 + i32::try_from(seed % 4).expect("small");
    let mut net = Net::with_spares(seed, voters, 6 - voters);
    net.run(&Plan::changes(seed))?;
    net.heal()
}

/// A network that has an acting leader.
fn settled(voters: i32, spares: i32) -> (Net, NodeId) {
    let mut net = Net::with_spares(5, voters, spares);
    net.quiet(100);
    let leader = net.acting().expect("a leader is elected after a while");
    (net, leader)
}

fn voters(net: &Net, of: NodeId) -> Vec<i32> {
    net.members(of).voters().map(|id| id.0).collect()
}

#[test]
fn voters_agree_whoever_joins_and_leaves() {
    Seeds::new(10, 100).run(|seed| {
        run(seed).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
    });
}

#[test]
fn a_joining_node_gets_the_log_before_its_vote() {
    let (mut net, leader) = settled(1, 2);
    for (id, both) in [(1, vec![0, 1]), (2, vec![0, 1, 2])] {
        let MembershipChangeResult::Started { .. } = net.change(leader, add(NodeId(id))) else {
            panic!("the node may join")
        };
        assert!(!net.members(leader).is_voter(NodeId(id)), "the node hasn't caught up");
        net.quiet(20);
        assert_eq!(voters(&net, leader), both);
        assert_eq!(voters(&net, NodeId(id)), both, "the new voter knows the members");
        assert_eq!(net.members(leader).get(NodeId(id)).map(|it| it.directory), Some([7; 16]));
    }
    net.kill(leader);
    net.quiet(60);
    assert!(net.acting().is_some_and(|next| next != leader), "two of three are enough");
}

#[test]
fn a_node_that_joins_late_receives_a_snapshot() {
    let mut net = Net::with_spares(5, 1, 1);
    net.quiet(2_000);
    assert!(matches!(net.change(NodeId(0), add(NodeId(1))), MembershipChangeResult::Started { .. }));
    net.quiet(50);
    assert_eq!(voters(&net, NodeId(1)), [0, 1]);
    assert_eq!(net.heal(), Ok(()));
}

#[test]
fn a_removed_leader_steps_down_and_another_takes_over_at_once() {
    let (mut net, leader) = settled(3, 0);
    let term = net.term();
    assert!(matches!(net.change(leader, remove(leader)), MembershipChangeResult::Started { .. }));
    net.quiet(9);
    assert_eq!(net.term(), term + 1, "sooner than an election timeout of 10 ticks");
    net.quiet(10);
    let next = net.acting().expect("another leads");
    assert_ne!(next, leader);
    assert!(!net.members(leader).is_voter(leader) && !net.members(next).is_voter(leader));
    net.kill(leader);
    assert!(matches!(net.change(next, remove(next)), MembershipChangeResult::Started { .. }));
    net.quiet(30);
    let last = net.acting().expect("the last one leads");
    assert_eq!(voters(&net, last), [last.0]);
    assert_eq!(
        net.change(last, remove(last)),
        MembershipChangeResult::Rejected(MembershipChangeError::LastVoter)
    );
}

#[test]
fn a_learner_that_does_not_respond_is_removed() {
    let (mut net, leader) = settled(2, 2);
    net.kill(NodeId(3));
    assert!(matches!(net.change(leader, add(NodeId(3))), MembershipChangeResult::Started { .. }));
    net.quiet(5);
    assert_eq!(
        net.change(leader, add(NodeId(2))),
        MembershipChangeResult::Rejected(MembershipChangeError::ChangeInProgress),
        "one at a time"
    );
    assert!(
        matches!(net.change(leader, add(NodeId(3))), MembershipChangeResult::Started { .. }),
        "a repeated request is accepted"
    );
    net.quiet(CATCH_UP_TICKS as u64 + 10);
    assert_eq!(net.members(leader).all.len(), 2, "the learner was removed");
    assert!(matches!(net.change(leader, add(NodeId(2))), MembershipChangeResult::Started { .. }));
    net.quiet(20);
    assert_eq!(voters(&net, leader), [0, 1, 2]);
}

#[test]
fn a_new_leader_completes_the_membership_change() {
    let (mut net, leader) = settled(3, 1);
    net.cut_off(Some(NodeId(3)));
    assert!(matches!(net.change(leader, add(NodeId(3))), MembershipChangeResult::Started { .. }));
    net.quiet(5);
    net.kill(leader);
    let elect = |_| {
        net.quiet(1);
        net.acting()
    };
    let next = (0..100).find_map(elect).expect("two of three are enough");
    assert_eq!(net.members(next).learner().map(|it| it.id), Some(NodeId(3)));
    net.cut_off(None);
    net.quiet(30);
    assert_eq!(voters(&net, next), [0, 1, 2, 3]);
}

#[test]
fn a_voter_removed_while_disconnected_learns_of_it_without_an_election() {
    let (mut net, leader) = settled(3, 0);
    let gone = NodeId((leader.0 + 1) % 3);
    net.cut_off(Some(gone));
    let term = net.term();
    assert!(matches!(net.change(leader, remove(gone)), MembershipChangeResult::Started { .. }));
    net.quiet(60);
    assert!(net.members(gone).is_voter(gone), "the node couldn't be informed");
    net.cut_off(None);
    net.quiet(60);
    assert!(!net.members(gone).is_voter(gone), "the node learned it when it asked for votes");
    assert_eq!((net.acting(), net.term()), (Some(leader), term));
    assert!(
        matches!(net.change(leader, add(gone)), MembershipChangeResult::Started { .. }),
        "a removed node may join again"
    );
    net.quiet(30);
    assert!(net.members(gone).is_voter(gone));
}

#[test]
fn invalid_membership_changes_are_rejected() {
    let most = i32::try_from(VOTERS_MAX).expect("a few");
    let (mut net, leader) = settled(most, 1);
    let other = NodeId((leader.0 + 1) % most);
    for (of, change, refusal) in [
        (other, remove(leader), MembershipChangeError::NotLeader),
        (leader, add(other), MembershipChangeError::DuplicateVoter),
        (leader, remove(NodeId(most)), MembershipChangeError::VoterNotFound),
        (
            leader,
            MembershipChange::Remove { id: other, directory: [9; 16] },
            MembershipChangeError::VoterNotFound,
        ),
        (leader, add(NodeId(most)), MembershipChangeError::TooManyVoters),
    ] {
        assert_eq!(net.change(of, change.clone()), MembershipChangeResult::Rejected(refusal), "{change:?}");
    }
    assert!(matches!(net.change(leader, remove(other)), MembershipChangeResult::Started { .. }));
    assert_eq!(
        net.change(leader, remove(leader)),
        MembershipChangeResult::Rejected(MembershipChangeError::ChangeInProgress),
        "the previous change isn't committed"
    );
}

/// Erases the disks of some nodes, and starts them with the first voters as their configuration.
fn replace_disks(net: &mut Net, ids: &[i32]) {
    ids.iter().for_each(|id| net.kill(NodeId(*id)));
    net.quiet(5);
    for id in ids.iter().copied().map(NodeId) {
        net.wipe(id);
        net.start(id).unwrap();
    }
}

#[test]
fn voters_with_empty_disks_and_outdated_settings_join_the_survivor() {
    for (seed, lost) in (0..12).zip([[1, 2], [1, 3], [2, 3]].iter().cycle()) {
        let mut net = Net::with_spares(seed, 3, 1);
        for change in [add(NodeId(3)), remove(NodeId(0))] {
            net.quiet(100);
            net.change(net.acting().expect("there is a leader"), change);
        }
        net.quiet(100);
        net.kill(NodeId(0));
        replace_disks(&mut net, lost);
        net.quiet(200);
        assert_eq!(voters(&net, net.acting().expect("the survivor is elected")), [1, 2, 3], "seed {seed}");
        net.heal().unwrap();
    }
}

#[test]
fn a_majority_of_empty_disks_founds_no_second_cluster() {
    let (mut net, _) = settled(3, 0);
    net.kill(NodeId(0));
    replace_disks(&mut net, &[1, 2]);
    net.quiet(300);
    assert_eq!(net.acting(), None);
    net.heal().unwrap();
}
