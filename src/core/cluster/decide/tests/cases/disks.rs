//! Tests of the decisions on offline replicas (KIP-858) and cordoned directories (KIP-1066).

use super::*;
use crate::version::MetadataVersion;
use crate::{LOG_DIRS_KEY, Loss, MetadataRecord, ReplicaHealth};
use ringlog_base::LeaderEpoch;
use ringlog_base::shared_names::CORDON_KEY;

fn cluster(replicas: &[i32], min_isr: usize) -> Cluster {
    Cluster::new(3, replicas, min_isr)
}

fn report(it: &mut Cluster, id: i32, health: ReplicaHealth) {
    let (broker, broker_epoch) = (NodeId(id), it.epoch(id));
    let outcome = it.run(Command::ReportReplicas { broker, broker_epoch, replicas: vec![(KEY, health)] });
    assert_eq!(outcome, CommandOutcome::Done);
}

#[test]
fn an_offline_replica_hands_over_and_rejoins_only_when_it_is_online() {
    let mut it = cluster(&[1, 2, 3], 2);
    report(&mut it, 1, ReplicaHealth::Offline);
    it.assert(2, &[2, 3], &[], &[]);
    assert_eq!(it.alter(&[1, 2, 3]), Err(ErrorCode::IneligibleReplica));
    report(&mut it, 1, ReplicaHealth::Online);
    assert!(it.entry().offline.is_empty() && it.alter(&[1, 2, 3]).is_ok());
}

#[test]
fn the_last_in_sync_replica_is_awaited_while_its_directory_is_offline_or_gone() {
    for health in [ReplicaHealth::Offline, ReplicaHealth::Lost] {
        let mut it = cluster(&[1, 2, 3], 1);
        it.fence(&[2, 3]);
        report(&mut it, 1, health);
        it.unfence(&[2, 3]);
        it.fence(&[1]);
        it.unfence(&[1]);
        it.assert(-1, &[], &[1], &[]);
        report(&mut it, 1, ReplicaHealth::Online);
        it.assert(1, &[1], &[], &[]);
    }
}

#[test]
fn a_lost_replica_ceases_to_be_eligible_while_another_one_leads() {
    let mut it = cluster(&[1, 2], 2);
    report(&mut it, 2, ReplicaHealth::Offline);
    it.assert(1, &[1], &[2], &[]);
    report(&mut it, 2, ReplicaHealth::Lost);
    report(&mut it, 2, ReplicaHealth::Online);
    it.fence(&[1]);
    assert_eq!((it.entry().leader, &it.entry().elr), (NO_LEADER, &nodes(&[1])), "its new log is empty");
}

#[test]
fn only_a_broker_with_all_its_directories_cordoned_gets_no_replicas() {
    let mut it = cluster(&[1], 1);
    let mut with_cordon = |list: &str| {
        let configs = [(LOG_DIRS_KEY, "/a,/b"), (CORDON_KEY, list)]
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        it.run(Command::SetConfigs { target: ConfigTarget::Broker(NodeId(3)), configs: configs.into() });
        let create = Command::CreateTopic {
            topic: NewTopic { replication_factor: 3, ..topic("all") },
            validate_only: true,
        };
        (error_of(it.run(create)), it.reassign(Some(&[3]), false).err().map(|refusal| refusal.error))
    };
    for list in ["/b,/a", "*"] {
        assert_eq!(
            with_cordon(list),
            (ErrorCode::InvalidReplicationFactor, Some(ErrorCode::InvalidReplicaAssignment))
        );
    }
    assert_eq!(with_cordon("/a,/gone"), (ErrorCode::None, None));
}

/// Broker 1 was the last replica in sync, and is down. Returns the epoch that its disk has.
fn with_last_replica_down(replicas: &[i32]) -> (Cluster, Option<LastRun>) {
    let mut it = cluster(replicas, 1);
    it.0.apply(&MetadataRecord::Version(MetadataVersion::V0_5));
    it.fence(&[2, 3, 1]);
    it.unfence(&[2, 3]);
    let disk = Some(LastRun::Complete(it.epoch(1)));
    (it, disk)
}

#[test]
fn a_last_replica_waits_for_its_disk_after_a_start_without_it() {
    for replicas in [&[1][..], &[1, 2, 3]] {
        let (mut it, disk) = with_last_replica_down(replicas);
        it.register(1, None);
        it.unfence(&[1]);
        it.assert(-1, &[], &[1], &[]);
        it.fence(&[1]);
        it.register(1, disk);
        report(&mut it, 1, ReplicaHealth::Online);
        it.unfence(&[1]);
        it.assert(1, &[1], &[], &[]);
    }
}

#[test]
fn an_only_replica_does_not_lead_from_a_disk_of_an_earlier_process() {
    let (mut it, earlier) = with_last_replica_down(&[1]);
    it.restart(1, true);
    it.unfence(&[1]);
    it.fence(&[1]);
    it.register(1, earlier);
    it.unfence(&[1]);
    it.assert(-1, &[], &[], &[1]);
}

#[test]
fn stamps_never_fall_and_outlast_the_absence_of_their_directory() {
    let (mut it, _) = with_last_replica_down(&[1]);
    for stamps in [vec![(7, 5), (8, 5)], vec![(7, 4), (9, 1)]] {
        let command = Command::StampDirs { broker: NodeId(1), broker_epoch: it.epoch(1), stamps };
        assert_eq!(it.run(command), CommandOutcome::Done);
    }
    let restored = ClusterState::decode(it.0.encode()).unwrap();
    assert_eq!([7, 8, 9, 10].map(|dir| restored.dir_stamp(NodeId(1), dir)), [5, 5, 1, 0]);
}

#[test]
fn an_unclean_election_is_a_loss_whose_end_the_leader_reports() {
    let (mut it, _) = with_last_replica_down(&[1, 2, 3]);
    assert_eq!(it.elect(true), Ok(true));
    let epoch = it.entry().leader_epoch;
    assert_eq!(it.0.losses(KEY), [Loss { epoch, end: None }]);
    for (later, end) in [(0, 7), (0, 9), (1, 20), (2, 30), (3, 40), (4, 50)] {
        let loss = Loss { epoch: LeaderEpoch(epoch.0 + later), end: Some(end) };
        assert_eq!(it.run(Command::NoteLoss { partition: KEY, loss }), CommandOutcome::Done);
    }
    let restored = ClusterState::decode(it.0.encode()).unwrap();
    assert_eq!(Vec::from_iter(restored.losses(KEY).iter().filter_map(|it| it.end)), [7, 30, 40, 50]);
}
