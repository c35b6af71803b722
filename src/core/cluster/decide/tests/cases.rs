//! Tests with several brokers: ISR, ELR, leader elections and reassignments.

use super::*;
use crate::{ElectionResult, IsrChange, LastRun, NO_LEADER, PartitionEntry, Reassignment};
use ringlog_base::{PartitionEpoch, TopicPartition};
use ringlog_wire::Str;

mod authors;
mod disks;
mod succession;

const TOPIC: TopicId = TopicId([1; 16]);
const KEY: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(0) };

/// A cluster of brokers with one topic of one partition.
struct Cluster(ClusterState);

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

fn registration(id: i32, incarnation: u8, last_run: Option<LastRun>) -> Registration {
    Registration { peer: "h:9192".into(), last_run, ..broker(id, incarnation) }
}

impl Cluster {
    /// Brokers 1 to `brokers`, all active, and one partition on `replicas`.
    fn new(brokers: i32, replicas: &[i32], min_isr: usize) -> Self {
        let mut it = Cluster(ClusterState::new("c"));
        for id in 1..=brokers {
            it.run(Command::RegisterBroker(registration(id, 1, None)));
            it.unfence(&[id]);
        }
        let topic = NewTopic {
            name: "t".into(),
            id: TOPIC,
            partitions: -1,
            replication_factor: -1,
            assignment: SortedMap::from([(0, nodes(replicas))]),
            configs: SortedMap::from([(MIN_ISR.to_owned(), min_isr.to_string())]),
        };
        it.run(Command::CreateTopic { topic, validate_only: false });
        it
    }

    fn run(&mut self, command: Command) -> CommandOutcome {
        run(&mut self.0, command)
    }

    fn entry(&self) -> &PartitionEntry {
        self.0.partition(KEY).unwrap()
    }

    fn epoch(&self, id: i32) -> BrokerEpoch {
        self.0.broker(NodeId(id)).unwrap().epoch
    }

    fn set(&mut self, id: i32, flags: BrokerFlags) {
        let (epoch, BrokerFlags { fenced, shutting_down }) = (self.epoch(id), flags);
        let command = Command::SetBrokerState { broker: NodeId(id), epoch, fenced, shutting_down };
        assert_eq!(self.run(command), CommandOutcome::Done);
    }

    fn fence(&mut self, ids: &[i32]) {
        ids.iter().for_each(|id| self.set(*id, BrokerFlags { fenced: true, shutting_down: false }));
    }

    fn unfence(&mut self, ids: &[i32]) {
        ids.iter().for_each(|id| self.set(*id, BrokerFlags { fenced: false, shutting_down: false }));
    }

    /// Registers a new process of a fenced broker.
    fn restart(&mut self, id: i32, clean: bool) {
        self.register(id, clean.then_some(LastRun::Complete(self.epoch(id))));
    }

    fn register(&mut self, id: i32, last_run: Option<LastRun>) {
        let again = registration(id, self.0.broker(NodeId(id)).unwrap().incarnation[0] + 1, last_run);
        assert!(matches!(self.run(Command::RegisterBroker(again)), CommandOutcome::Registered { .. }));
    }

    /// The change that the leader would request for this ISR.
    fn proposal(&self, isr: &[i32]) -> IsrChange {
        let PartitionEntry { leader_epoch, partition_epoch, .. } = *self.entry();
        let isr = isr.iter().map(|id| (NodeId(*id), self.epoch(*id))).collect();
        IsrChange { partition: KEY, leader_epoch, partition_epoch, isr }
    }

    fn propose(&mut self, change: IsrChange) -> Result<PartitionEpoch, ErrorCode> {
        let broker = self.entry().leader;
        let broker_epoch = self.0.broker(broker).unwrap().epoch;
        match self.run(Command::AlterIsr { broker, broker_epoch, changes: vec![change] }) {
            CommandOutcome::Isr(results) => results[0],
            other => panic!("{other:?}"),
        }
    }

    fn alter(&mut self, isr: &[i32]) -> Result<PartitionEpoch, ErrorCode> {
        self.propose(self.proposal(isr))
    }

    /// Checks the leader, the ISR, the ELR and the last known ELR.
    fn assert(&self, leader: i32, isr: &[i32], elr: &[i32], last: &[i32]) {
        let entry = self.entry();
        let now = (entry.leader.0, &entry.isr, &entry.elr, &entry.last_known_elr);
        assert_eq!(now, (leader, &nodes(isr), &nodes(elr), &nodes(last)));
    }

    fn reassign(&mut self, replicas: Option<&[i32]>, factor_may_change: bool) -> Result<(), CommandError> {
        let replicas = replicas.map(nodes);
        let moves = vec![Reassignment { topic: "t".into(), partition: PartitionIndex(0), replicas }];
        match self.run(Command::Reassign { moves, factor_may_change }) {
            CommandOutcome::Reassigned(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn elect(&mut self, unclean: bool) -> Result<bool, ErrorCode> {
        let partitions = Some(vec![(Str::from("t"), PartitionIndex(0))]);
        match self.run(Command::ElectLeaders { partitions, unclean }) {
            CommandOutcome::Elected(mut all) => all.remove(0).result.map_err(|refusal| refusal.error),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_fenced_broker_leaves_the_isr_and_an_in_sync_replica_takes_over() {
    let mut it = Cluster::new(3, &[1, 2, 3], 1);
    it.assert(1, &[1, 2, 3], &[], &[]);
    it.fence(&[2]);
    it.assert(1, &[1, 3], &[], &[]);
    assert_eq!(it.entry().leader_epoch, LeaderEpoch(0), "the leader is the same");
    it.fence(&[1]);
    it.assert(3, &[3], &[], &[]);
    assert_eq!(it.entry().leader_epoch, LeaderEpoch(1));
    assert_eq!(it.entry().partition_epoch, PartitionEpoch(2));
    it.fence(&[3]);
    it.assert(-1, &[], &[3], &[]);
    assert_eq!(it.entry().leader, NO_LEADER);
    it.unfence(&[1, 2]);
    it.assert(-1, &[], &[3], &[]);
    it.unfence(&[3]);
    it.assert(3, &[3], &[], &[]);
    assert_eq!(it.entry().leader_epoch, LeaderEpoch(3), "losing the leader raises the epoch too");
}

#[test]
fn an_unclean_election_takes_the_replica_that_was_in_sync_last_and_has_its_disk() {
    for (order, has_lost_its_disk, leader) in
        [([1, 2, 3], false, 2), ([2, 1, 3], false, 1), ([1, 2, 3], true, 1)]
    {
        let mut it = Cluster::new(3, &[1, 2, 3], 1);
        it.run(Command::RaiseVersion { version: crate::MetadataVersion::V0_5, validate_only: false });
        it.fence(&order);
        it.restart(1, true);
        it.restart(2, !has_lost_its_disk);
        it.unfence(&[1, 2]);
        assert_eq!(it.elect(true), Ok(true));
        it.assert(leader, &[leader], &[], &[]);
    }
}

#[test]
fn a_replica_that_leaves_an_isr_below_the_minimum_joins_the_elr() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    it.fence(&[1]);
    it.assert(2, &[2, 3], &[], &[]);
    it.fence(&[2]);
    it.assert(3, &[3], &[2], &[]);
    it.fence(&[3]);
    it.assert(-1, &[], &[2, 3], &[]);
    it.unfence(&[1]);
    it.assert(-1, &[], &[2, 3], &[]);
    it.unfence(&[2]);
    it.assert(2, &[2], &[3], &[]);
    it.unfence(&[3]);
    it.alter(&[2, 3]).unwrap();
    it.assert(2, &[2, 3], &[], &[]);
}

#[test]
fn a_replica_that_may_have_lost_records_moves_to_the_last_known_elr() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    it.fence(&[1, 2, 3]);
    it.assert(-1, &[], &[2, 3], &[]);
    it.restart(2, false);
    it.assert(-1, &[], &[3], &[2]);
    it.unfence(&[2]);
    it.assert(-1, &[], &[3], &[2]);
    it.restart(3, true);
    it.assert(-1, &[], &[3], &[2]);
    it.unfence(&[3]);
    it.assert(3, &[3], &[], &[2]);
    it.alter(&[3, 2]).unwrap();
    it.assert(3, &[3, 2], &[], &[]);
}

#[test]
fn only_the_last_eligible_replica_stays_eligible_after_a_crash() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    it.fence(&[1, 2, 3]);
    it.register(2, Some(LastRun::Crashed(it.epoch(2))));
    it.unfence(&[2]);
    it.assert(-1, &[], &[3], &[2]);
    // The second process ends before it has stored its epoch.
    let stored = Some(LastRun::Crashed(it.epoch(3)));
    it.register(3, stored);
    it.register(3, stored);
    it.unfence(&[3]);
    it.assert(3, &[3], &[], &[2]);
    // An older disk has lost more than a crash loses.
    it.fence(&[3]);
    it.register(3, stored);
    it.unfence(&[3]);
    it.assert(-1, &[], &[], &[2, 3]);
}

#[test]
fn an_unclean_election_prefers_a_crashed_replica_to_an_empty_disk() {
    for order in [[2, 3], [3, 2]] {
        let mut it = Cluster::new(3, &[1, 2, 3], 3);
        it.fence(&[1, 2, 3]);
        for id in order {
            it.register(id, (id == 3).then_some(LastRun::Crashed(it.epoch(id))));
        }
        it.unfence(&order);
        assert_eq!((it.elect(true), it.entry().leader), (Ok(true), NodeId(3)));
    }
}

#[test]
fn a_replica_that_can_not_append_leaves_unless_it_is_the_last() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    for id in 1..=3 {
        let (broker, broker_epoch) = (NodeId(id), it.epoch(id));
        it.run(Command::LeaveIsr { broker, broker_epoch, partitions: vec![KEY, KEY] });
    }
    // When replica 2 left, the ISR fell below the minimum. Replica 2 has lost no records, so it stays in the ELR.
    it.assert(3, &[3], &[2], &[]);
}

#[test]
fn a_damaged_replica_is_removed_only_if_another_is_complete() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    let give_up = |it: &mut Cluster, id: i32, epoch: BrokerEpoch| {
        it.run(Command::RemoveDamagedReplica { broker: NodeId(id), broker_epoch: epoch, partition: KEY })
    };
    let epoch = it.epoch(1);
    assert_eq!(error_of(give_up(&mut it, 1, BrokerEpoch(epoch.0 - 1))), ErrorCode::StaleBrokerEpoch);
    assert_eq!(error_of(give_up(&mut it, 4, epoch)), ErrorCode::BrokerIdNotRegistered);
    // Another replica leads, and the damaged replica is not in the ELR.
    let term = it.entry().leader_epoch;
    assert_eq!(give_up(&mut it, 1, epoch), CommandOutcome::Done);
    it.assert(2, &[2, 3], &[], &[]);
    assert!(it.entry().leader_epoch > term);
    let was = it.entry().clone();
    assert_eq!(give_up(&mut it, 1, epoch), CommandOutcome::Done);
    assert_eq!(*it.entry(), was, "a repetition changes nothing");
    let epoch = it.epoch(3);
    assert_eq!(give_up(&mut it, 3, epoch), CommandOutcome::Done);
    it.assert(2, &[2], &[], &[3]);
    // The last complete replica is kept, even if it is damaged.
    let epoch = it.epoch(2);
    assert_eq!(error_of(give_up(&mut it, 2, epoch)), ErrorCode::EligibleLeadersNotAvailable);
    it.assert(2, &[2], &[], &[3]);
}

#[test]
fn the_only_replica_leads_even_after_an_unclean_restart() {
    let mut it = Cluster::new(1, &[1], 1);
    it.fence(&[1]);
    it.restart(1, false);
    it.assert(-1, &[], &[1], &[]);
    it.unfence(&[1]);
    it.assert(1, &[1], &[], &[]);
}

#[test]
fn a_broker_id_is_registered_again_only_once_the_old_broker_is_fenced() {
    let mut it = Cluster::new(1, &[1], 1);
    let epoch = it.epoch(1);
    let same = it.run(Command::RegisterBroker(registration(1, 1, None)));
    assert_eq!(same, CommandOutcome::Registered { epoch }, "a retry gets the same epoch");
    let other = it.run(Command::RegisterBroker(registration(1, 2, None)));
    assert_eq!(error_of(other), ErrorCode::DuplicateBrokerRegistration);
    it.fence(&[1]);
    let applied = it.0.applied();
    let other = it.run(Command::RegisterBroker(registration(1, 2, None)));
    assert_eq!(other, CommandOutcome::Registered { epoch: BrokerEpoch(i64::try_from(applied).unwrap() + 1) });
    assert!(it.0.broker(NodeId(1)).unwrap().fenced);
    let stale = Command::SetBrokerState { broker: NodeId(1), epoch, fenced: false, shutting_down: false };
    assert_eq!(error_of(it.run(stale)), ErrorCode::StaleBrokerEpoch);
}

#[test]
fn a_standalone_node_can_join_a_cluster() {
    let mut it = Cluster(cluster());
    create_code(&mut it.0, NewTopic { id: TOPIC, partitions: 1, ..topic("t") });
    it.assert(1, &[1], &[], &[]);
    let registered = it.run(Command::RegisterBroker(registration(1, 2, None)));
    assert!(matches!(registered, CommandOutcome::Registered { .. }), "{registered:?}");
    it.assert(-1, &[], &[1], &[]);
    it.unfence(&[1]);
    it.assert(1, &[1], &[], &[]);
}

#[test]
fn a_restart_before_the_epoch_is_written_keeps_the_replica_eligible() {
    let mut it = Cluster::new(2, &[1, 2], 2);
    it.fence(&[2, 1]);
    it.assert(-1, &[], &[2, 1], &[]);
    let written = LastRun::Complete(it.epoch(1));
    for incarnation in 2..5 {
        it.run(Command::RegisterBroker(registration(1, incarnation, Some(written))));
        it.assert(-1, &[], &[2, 1], &[]);
    }
    it.unfence(&[1]);
    it.fence(&[1]);
    it.run(Command::RegisterBroker(registration(1, 9, Some(written))));
    it.assert(-1, &[], &[2], &[1]);
}

#[test]
fn a_controlled_shutdown_moves_leaderships() {
    let mut it = Cluster::new(3, &[1, 2, 3], 1);
    it.set(1, BrokerFlags { fenced: false, shutting_down: true });
    it.assert(2, &[2, 3], &[], &[]);
    let change = it.proposal(&[2, 3, 1]);
    assert_eq!(it.propose(change), Err(ErrorCode::IneligibleReplica));
    it.set(1, BrokerFlags { fenced: true, shutting_down: true });
    it.restart(1, true);
    it.unfence(&[1]);
    assert_eq!(it.alter(&[2, 3, 1]), Ok(PartitionEpoch(2)));
    assert_eq!(it.elect(false), Ok(false));
    it.assert(1, &[2, 3, 1], &[], &[]);
    assert_eq!(it.elect(false), Err(ErrorCode::ElectionNotNeeded));
}

#[test]
fn isr_changes_are_accepted_only_with_current_epochs() {
    let mut it = Cluster::new(4, &[1, 2, 3], 2);
    let fine = it.proposal(&[1, 2]);
    let (id, epoch) = (NodeId, |number| it.epoch(number));
    let with = |isr: Vec<(NodeId, BrokerEpoch)>| IsrChange { isr, ..fine.clone() };
    let unknown = TopicPartition { topic: TopicId([9; 16]), ..KEY };
    let beyond = TopicPartition { partition: PartitionIndex(9), ..KEY };
    let cases = [
        (IsrChange { partition: unknown, ..fine.clone() }, ErrorCode::UnknownTopicId),
        (IsrChange { partition: beyond, ..fine.clone() }, ErrorCode::UnknownTopicOrPartition),
        (IsrChange { leader_epoch: LeaderEpoch(1), ..fine.clone() }, ErrorCode::NotController),
        (IsrChange { partition_epoch: PartitionEpoch(1), ..fine.clone() }, ErrorCode::NotController),
        (IsrChange { leader_epoch: LeaderEpoch(-1), ..fine.clone() }, ErrorCode::FencedLeaderEpoch),
        (IsrChange { partition_epoch: PartitionEpoch(-1), ..fine.clone() }, ErrorCode::InvalidUpdateVersion),
        (with(vec![]), ErrorCode::InvalidRequest),
        (with(vec![(id(2), epoch(2))]), ErrorCode::InvalidRequest),
        (with(vec![(id(1), epoch(1)), (id(1), epoch(1))]), ErrorCode::InvalidRequest),
        (with(vec![(id(1), epoch(1)), (id(4), epoch(4))]), ErrorCode::InvalidRequest),
        (with(vec![(id(1), epoch(1)), (id(2), epoch(3))]), ErrorCode::IneligibleReplica),
    ];
    for (change, error) in cases {
        assert_eq!(it.propose(change.clone()), Err(error), "{change:?}");
    }
    assert_eq!(it.propose(with(vec![(id(1), it.epoch(1)), (id(2), BrokerEpoch(-1))])), Ok(PartitionEpoch(1)));
    it.fence(&[3]);
    let joins = it.proposal(&[1, 2, 3]);
    assert_eq!(it.propose(joins), Err(ErrorCode::IneligibleReplica), "it is fenced");
    it.unfence(&[3]);
    let unnamed =
        IsrChange { isr: vec![(id(1), it.epoch(1)), (id(3), BrokerEpoch(-1))], ..it.proposal(&[1]) };
    assert_eq!(it.propose(unnamed), Err(ErrorCode::IneligibleReplica), "a new member needs its broker epoch");
    assert_eq!(it.propose(fine), Err(ErrorCode::InvalidUpdateVersion), "the request is outdated");
    assert_eq!(it.alter(&[1, 2]), Ok(PartitionEpoch(1)), "nothing changes");
    let other = Command::AlterIsr {
        broker: id(2),
        broker_epoch: it.epoch(2),
        changes: vec![it.proposal(&[1, 2, 3])],
    };
    assert_eq!(
        it.run(other),
        CommandOutcome::Isr(vec![Err(ErrorCode::InvalidRequest)]),
        "broker 2 doesn't lead"
    );
    let changes = vec![it.proposal(&[1, 2, 3]), it.proposal(&[1])];
    let twice = Command::AlterIsr { broker: id(1), broker_epoch: it.epoch(1), changes };
    assert_eq!(
        it.run(twice),
        CommandOutcome::Isr(vec![Ok(PartitionEpoch(2)), Err(ErrorCode::InvalidUpdateVersion)])
    );
    let stale = Command::AlterIsr { broker: id(1), broker_epoch: BrokerEpoch(0), changes: vec![] };
    assert_eq!(error_of(it.run(stale)), ErrorCode::StaleBrokerEpoch);
}

#[test]
fn an_unclean_election_needs_a_request_and_is_reported() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    it.fence(&[1, 2, 3]);
    it.restart(2, false);
    it.restart(3, false);
    it.assert(-1, &[], &[], &[2, 3]);
    assert_eq!(it.elect(true), Err(ErrorCode::EligibleLeadersNotAvailable));
    it.unfence(&[1, 3]);
    it.assert(-1, &[], &[], &[2, 3]);
    assert_eq!(it.elect(false), Err(ErrorCode::PreferredLeaderNotAvailable));
    assert_eq!(it.elect(true), Ok(true), "records may be lost");
    it.assert(3, &[3], &[], &[]);
    assert_eq!(it.elect(true), Err(ErrorCode::ElectionNotNeeded));
    let all = it.run(Command::ElectLeaders { partitions: None, unclean: true });
    assert_eq!(all, CommandOutcome::Elected(vec![]));
    let mut it = Cluster::new(3, &[1, 2, 3], 1);
    it.fence(&[3, 2]);
    it.fence(&[1]);
    it.restart(1, true);
    it.unfence(&[2]);
    assert_eq!(it.elect(true), Ok(true), "the replica in the ELR is fenced");
    it.assert(2, &[2], &[], &[]);
}

#[test]
fn elections_of_unknown_partitions_fail() {
    let mut it = Cluster::new(1, &[1], 1);
    let asked = [("u", 0), ("t", 7)].map(|(topic, partition)| (Str::from(topic), PartitionIndex(partition)));
    let CommandOutcome::Elected(all) =
        it.run(Command::ElectLeaders { partitions: Some(asked.to_vec()), unclean: false })
    else {
        panic!("elections have results")
    };
    let told = all.into_iter().map(|ElectionResult { result, .. }| result.unwrap_err()).collect::<Vec<_>>();
    let unknown = |why: &str| CommandError::new(ErrorCode::UnknownTopicOrPartition, why);
    assert_eq!(told, [unknown("No such topic as u"), unknown("No such partition as t-7")]);
}

#[test]
fn a_reassignment_completes_once_all_added_replicas_are_in_sync() {
    let mut it = Cluster::new(4, &[1, 2], 1);
    assert_eq!(it.reassign(Some(&[3, 4]), false), Ok(()));
    let entry = it.entry();
    assert_eq!(
        (&entry.replicas, &entry.adding, &entry.removing),
        (&nodes(&[3, 4, 1, 2]), &nodes(&[3, 4]), &nodes(&[1, 2]))
    );
    it.assert(1, &[1, 2], &[], &[]);
    it.alter(&[1, 2, 3]).unwrap();
    assert!(it.entry().is_reassigning());
    let term = it.entry().leader_epoch;
    assert_eq!(it.alter(&[1, 2, 3, 4]), Err(ErrorCode::NewLeaderElected), "the sender no longer leads");
    it.assert(3, &[3, 4], &[], &[]);
    assert_eq!(it.entry().replicas, nodes(&[3, 4]));
    assert!(!it.entry().is_reassigning() && it.entry().leader_epoch > term);
}

#[test]
fn removing_replicas_takes_effect_at_once_and_raises_the_leader_epoch() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    assert_eq!(it.reassign(Some(&[1, 2]), true), Ok(()));
    it.assert(1, &[1, 2], &[], &[]);
    assert_eq!((&it.entry().replicas, it.entry().leader_epoch), (&nodes(&[1, 2]), LeaderEpoch(1)));
    assert_eq!(it.reassign(Some(&[2, 1]), true), Ok(()));
    assert_eq!((it.entry().leader.0, it.entry().preferred().0), (1, 2), "only the preferred leader changes");
}

#[test]
fn a_reassignment_can_be_cancelled_or_replaced() {
    let mut it = Cluster::new(4, &[1, 2], 1);
    let why = "No partition reassignment is in progress.";
    let none = CommandError::new(ErrorCode::NoReassignmentInProgress, why);
    assert_eq!(it.reassign(None, true), Err(none));
    it.reassign(Some(&[1, 3]), false).unwrap();
    assert_eq!(it.entry().replicas, nodes(&[1, 3, 2]));
    assert_eq!(it.reassign(None, true), Ok(()));
    assert_eq!((&it.entry().replicas, it.entry().is_reassigning()), (&nodes(&[1, 2]), false));
    it.reassign(Some(&[1, 3]), false).unwrap();
    it.reassign(Some(&[4, 2]), false).unwrap();
    let entry = it.entry();
    assert_eq!(
        (&entry.replicas, &entry.adding, &entry.removing),
        (&nodes(&[4, 2, 1]), &nodes(&[4]), &nodes(&[1]))
    );
    it.alter(&[1, 2, 4]).unwrap_err();
    it.assert(4, &[2, 4], &[], &[]);
    it.reassign(Some(&[1]), true).unwrap();
    it.alter(&[2, 4]).unwrap();
    it.fence(&[2]);
    it.assert(4, &[4], &[], &[]);
}

#[test]
fn a_reverted_reassignment_leaves_enough_replicas_with_all_records() {
    let mut it = Cluster::new(5, &[1, 2], 2);
    it.reassign(Some(&[3, 4]), false).unwrap();
    it.alter(&[1, 2, 3]).unwrap();
    it.alter(&[1, 3]).unwrap();
    for target in [None, Some(&[4, 5][..])] {
        assert_eq!(it.reassign(target, false).unwrap_err().error, ErrorCode::InvalidReplicaAssignment);
    }
    assert_eq!(it.reassign(Some(&[3, 5]), false), Ok(()));
    it.alter(&[1, 2, 3]).unwrap();
    assert_eq!(it.reassign(None, false), Ok(()));
}

#[test]
fn targets_of_reassignments_are_checked() {
    let mut it = Cluster::new(3, &[1, 2], 1);
    for (target, code) in [
        (&[][..], ErrorCode::InvalidReplicaAssignment),
        (&[1, 1], ErrorCode::InvalidReplicaAssignment),
        (&[1, 9], ErrorCode::InvalidReplicaAssignment),
        (&[1, 2, 3], ErrorCode::InvalidReplicationFactor),
    ] {
        assert_eq!(it.reassign(Some(target), false).unwrap_err().error, code, "{target:?}");
    }
    let moves = vec![Reassignment { topic: "u".into(), partition: PartitionIndex(0), replicas: None }];
    let unknown = CommandError::new(ErrorCode::UnknownTopicOrPartition, "Unable to find a topic named u.");
    let outcome = it.run(Command::Reassign { moves, factor_may_change: true });
    assert_eq!(outcome, CommandOutcome::Reassigned(vec![Err(unknown)]));
    it.reassign(Some(&[3]), true).unwrap();
    it.fence(&[2]);
    it.fence(&[1]);
    it.assert(-1, &[], &[1], &[]);
    assert_eq!(it.reassign(None, true).unwrap_err().error, ErrorCode::InvalidReplicaAssignment);
}

#[test]
fn an_unregistered_broker_id_can_register_again() {
    let mut it = Cluster::new(3, &[1, 2, 3], 2);
    it.fence(&[3]);
    assert_eq!(it.run(Command::UnregisterBroker { id: NodeId(1) }), CommandOutcome::Done);
    it.assert(2, &[2], &[1], &[]);
    assert!(it.0.broker(NodeId(1)).is_none());
    let again = it.run(Command::UnregisterBroker { id: NodeId(1) });
    assert_eq!(error_of(again), ErrorCode::BrokerIdNotRegistered);
    it.run(Command::RegisterBroker(registration(1, 7, Some(LastRun::Complete(BrokerEpoch(1))))));
    it.assert(2, &[2], &[], &[1]);
}

#[test]
fn a_new_min_insync_replicas_updates_the_elr() {
    let set = |target, value: &str| Command::EditConfigs {
        target,
        edits: vec![(MIN_ISR.to_owned(), ConfigEdit::Set(value.to_owned()))],
    };
    let mut it = Cluster::new(3, &[1, 2, 3], 3);
    it.alter(&[1, 2]).unwrap();
    it.assert(1, &[1, 2], &[3], &[]);
    assert_eq!(it.run(set(ConfigTarget::Brokers, "1")), CommandOutcome::Done);
    it.assert(1, &[1, 2], &[3], &[]);
    assert_eq!(it.run(set(ConfigTarget::Topic(TOPIC), "2")), CommandOutcome::Done);
    it.assert(1, &[1, 2], &[], &[]);
    let own = it.run(set(ConfigTarget::Broker(NodeId(1)), "1"));
    assert_eq!(error_of(own), ErrorCode::InvalidConfig);
}

#[test]
fn topics_can_be_created_while_some_brokers_are_fenced() {
    let mut it = Cluster::new(3, &[1, 2, 3], 1);
    it.fence(&[1]);
    let new = |name: &str, lists: &[&[i32]]| NewTopic {
        name: name.into(),
        id: TopicId([u8::try_from(name.len()).unwrap(); 16]),
        partitions: -1,
        replication_factor: -1,
        assignment: (0..).zip(lists.iter().map(|list| nodes(list))).collect(),
        configs: SortedMap::new(),
    };
    let create = |topic| Command::CreateTopic { topic, validate_only: false };
    let CommandOutcome::Created(topic) = it.run(create(new("manual", &[&[1, 2]]))) else {
        panic!("it can be created")
    };
    let entry = &topic.partitions[0];
    assert_eq!((entry.leader.0, &entry.isr, &entry.elr), (2, &nodes(&[2]), &vec![]));
    let why = "All brokers specified in the manual partition assignment for partition 1 are fenced or in controlled \
               shutdown.";
    let refused = CommandOutcome::Refused(CommandError::new(ErrorCode::InvalidReplicaAssignment, why));
    assert_eq!(it.run(create(new("away", &[&[2], &[1]]))), refused);
    let chosen = NewTopic {
        partitions: 4,
        replication_factor: 2,
        assignment: SortedMap::new(),
        ..new("chosenone", &[])
    };
    let CommandOutcome::Created(topic) = it.run(create(chosen)) else { panic!("two brokers are active") };
    assert!(
        topic.partitions.iter().all(|entry| !entry.replicas.contains(&NodeId(1)) && entry.isr.len() == 2)
    );
    let all = NewTopic {
        partitions: 4,
        replication_factor: 3,
        assignment: SortedMap::new(),
        ..new("everywhere", &[])
    };
    let CommandOutcome::Created(topic) = it.run(create(all)) else {
        panic!("a fenced broker may be a follower")
    };
    assert!(topic.partitions.iter().all(|entry| entry.leader != NodeId(1) && entry.isr.len() == 2));
    it.unfence(&[1]);
    assert_eq!(it.entry().isr, nodes(&[2, 3]), "it has to catch up first");
}
