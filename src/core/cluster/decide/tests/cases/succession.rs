//! Tests of the decisions that protect a partition from a replica with an incomplete log.

use super::*;
use crate::Succession;

fn yielding(cluster: &Cluster, successor: i32) -> Command {
    let PartitionEntry { leader, leader_epoch, .. } = *cluster.entry();
    let (successor, successor_epoch) = (NodeId(successor), cluster.epoch(successor));
    let successions = vec![Succession { partition: KEY, leader_epoch, successor, successor_epoch }];
    Command::YieldLeadership { leader, successions }
}

#[test]
fn a_successor_leads_and_the_old_leader_is_not_eligible() {
    let mut cluster = Cluster::new(3, &[1, 2, 3], 2);
    cluster.fence(&[2, 3]);
    cluster.unfence(&[2]);
    cluster.run(yielding(&cluster, 2));
    cluster.assert(2, &[2], &[3], &[]);
}

#[test]
fn a_request_for_a_successor_that_is_gone_has_no_effect_later() {
    let mut cluster = Cluster::new(3, &[1, 2, 3], 1);
    let request = yielding(&cluster, 2);
    cluster.fence(&[2]);
    cluster.run(request.clone());
    assert_eq!(cluster.entry().leader_epoch, LeaderEpoch(1), "the leader may serve again");
    cluster.unfence(&[2]);
    cluster.run(request);
    cluster.assert(1, &[1, 3], &[], &[]);
}

#[test]
fn brokers_that_are_fenced_together_all_stay_eligible() {
    let mut cluster = Cluster::new(3, &[1, 2, 3], 1);
    let fence = |id| Command::SetBrokerState {
        broker: NodeId(id),
        epoch: cluster.epoch(id),
        fenced: true,
        shutting_down: false,
    };
    for command in Command::fence_together([1, 2, 3].map(fence).to_vec()) {
        cluster.run(command);
    }
    cluster.assert(-1, &[], &[1, 2, 3], &[]);
    cluster.restart(3, false);
    cluster.unfence(&[3, 2]);
    cluster.assert(2, &[2], &[], &[]);
}

#[test]
fn an_unclean_election_is_remembered() {
    let mut cluster = Cluster::new(2, &[1, 2], 1);
    cluster.fence(&[2, 1]);
    cluster.unfence(&[2]);
    cluster.run(Command::ElectLeaders { partitions: None, unclean: true });
    assert_eq!(cluster.entry().unclean_epoch, Some(LeaderEpoch(2)));
    assert_eq!(ClusterState::decode(cluster.0.encode()), Ok(cluster.0));
}
