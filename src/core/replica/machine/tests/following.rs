//! Tests of a follower that copies from its leader.

use super::*;
use crate::AssignedReplica;
use ringlog_base::BrokerEpoch;
use ringlog_log::producers::AppendDecision;

const ME: NodeId = NodeId(1);
const LEADER: NodeId = NodeId(2);

fn assigned(leader_epoch: i32, leader: NodeId) -> ReplicaEvent {
    let member = |id| AssignedReplica { id, broker_epoch: BrokerEpoch(7), is_active: true };
    let assignment = Box::new(Assignment {
        leader: Some(leader),
        leader_epoch: LeaderEpoch(leader_epoch),
        partition_epoch: PartitionEpoch(leader_epoch),
        replicas: vec![member(LEADER), member(ME)],
        isr: vec![LEADER, ME],
        elr: Vec::new(),
        unclean_epoch: None,
        barred: Vec::new(),
        is_withdrawn: false,
        was_stopped_cleanly: false,
        writer: crate::Writer::Clients,
        registered: true,
    });
    ReplicaEvent::Assigned { assignment, now_ms: NOW }
}

fn step(replica: &mut Replica, event: ReplicaEvent) -> ReplicaEffects {
    let mut out = ReplicaEffects::default();
    replica.step(event, &mut out);
    out
}

fn follower(leader_epoch: i32) -> Replica {
    let rules = Rules { durability: Durability::Durable, ..RULES };
    let mut replica = Replica::new(ME, rules, RecoveredState::default());
    step(&mut replica, assigned(leader_epoch, LEADER));
    replica
}

fn batch(offset: Offset, epoch: i32) -> BatchMeta {
    BatchMeta::read(&at(&[NOW]).build_at(offset, LeaderEpoch(epoch))).unwrap()
}

fn copy(replica: &mut Replica, offset: Offset, epoch: i32) -> bool {
    let event = ReplicaEvent::Copied { meta: batch(offset, epoch), marker: None, now_ms: NOW };
    step(replica, event).append.is_some()
}

fn flush(replica: &mut Replica) {
    let upto = replica.log().log_end();
    step(replica, ReplicaEvent::Durable { upto: DurableEnd(upto) });
}

#[test]
fn batches_are_copied_as_they_are_and_promised_once_flushed() {
    let mut replica = follower(3);
    let position = replica.fetch_position().unwrap();
    assert_eq!((position.leader, position.offset, position.last_epoch), (LEADER, 0, LeaderEpoch(-1)));
    assert!(copy(&mut replica, 0, 1) && copy(&mut replica, 1, 3));
    assert!(!copy(&mut replica, 1, 3), "it is here already");
    assert!(!copy(&mut replica, 2, 2), "epochs never fall");
    assert!(!copy(&mut replica, 2, 4), "an unknown leader epoch");
    assert!(copy(&mut replica, 5, 3), "compaction left nothing before it");
    let position = replica.fetch_position().unwrap();
    assert_eq!((position.offset, position.flushed, position.last_epoch), (6, 0, LeaderEpoch(3)));
    flush(&mut replica);
    assert_eq!(replica.fetch_position().unwrap().flushed, 6);
    assert_eq!(replica.log().epochs().entries(), [(LeaderEpoch(1), 0), (LeaderEpoch(3), 1)]);
}

#[test]
fn the_high_watermark_is_the_leaders_as_far_as_the_log_goes() {
    let mut replica = follower(1);
    copy(&mut replica, 0, 1);
    let progress = |high_watermark, log_start| ReplicaEvent::LeaderProgress { high_watermark, log_start };
    assert!(step(&mut replica, progress(9, 0)).high_watermark_advanced);
    assert_eq!(replica.log().high_watermark(), 1);
    step(&mut replica, progress(0, 0));
    assert_eq!(replica.log().high_watermark(), 1, "it never goes back");
    copy(&mut replica, 1, 1);
    step(&mut replica, progress(9, 5));
    assert_eq!(replica.log().log_start(), 0, "the log start offset doesn't pass unflushed records");
    flush(&mut replica);
    step(&mut replica, progress(9, 5));
    assert_eq!((replica.log().high_watermark(), replica.log().log_start()), (2, 2));
}

#[test]
fn a_diverging_log_is_truncated_where_both_agree() {
    let mut replica = follower(9);
    for (offset, epoch) in [(0, 1), (1, 1), (2, 4), (3, 4), (4, 7)] {
        assert!(copy(&mut replica, offset, epoch));
    }
    flush(&mut replica);
    step(&mut replica, ReplicaEvent::LeaderProgress { high_watermark: 2, log_start: 0 });
    // The leader's largest epoch up to 7 is epoch 5, which ends at offset 9. This log has no record of epoch 5.
    let parted = ReplicaEvent::Diverged { epoch: LeaderEpoch(5), end_offset: 9 };
    assert_eq!(step(&mut replica, parted).truncate_to, Some(4), "where epoch 4 ends here");
    assert!(replica.fetch_position().is_none() && !copy(&mut replica, 5, 9), "the cut comes first");
    step(&mut replica, ReplicaEvent::Truncated { to: 4 });
    assert_eq!(replica.fetch_position().unwrap().last_epoch, LeaderEpoch(4));
    let parted = ReplicaEvent::Diverged { epoch: LeaderEpoch(4), end_offset: 3 };
    assert_eq!(step(&mut replica, parted).truncate_to, Some(3), "where epoch 4 ends there");
    step(&mut replica, ReplicaEvent::Truncated { to: 3 });
    assert_eq!((replica.log().log_end(), replica.log().high_watermark()), (3, 2));
    assert!(copy(&mut replica, 3, 9));
    assert_eq!(replica.log().epochs().entries().last(), Some(&(LeaderEpoch(9), 3)));
}

#[test]
fn a_log_that_ends_before_the_leaders_begins_is_restarted() {
    let mut replica = follower(2);
    copy(&mut replica, 0, 1);
    flush(&mut replica);
    assert_eq!(
        step(&mut replica, ReplicaEvent::OutOfRange { log_start: 1 }).restart_at,
        None,
        "the follower lacks nothing"
    );
    assert_eq!(step(&mut replica, ReplicaEvent::OutOfRange { log_start: 50 }).restart_at, Some(50));
    assert!(replica.fetch_position().is_none());
    step(&mut replica, ReplicaEvent::Restarted { at: 50 });
    let position = replica.fetch_position().unwrap();
    assert_eq!((position.offset, position.log_start, position.last_epoch), (50, 50, LeaderEpoch(-1)));
}

#[test]
fn a_leader_that_was_replaced_forgets_the_epoch_in_which_it_wrote_nothing() {
    let mut replica = follower(1);
    copy(&mut replica, 0, 1);
    flush(&mut replica);
    step(&mut replica, assigned(2, ME));
    assert_eq!(replica.log().epochs().entries().len(), 2);
    step(&mut replica, assigned(3, LEADER));
    assert_eq!(replica.log().epochs().entries(), [(LeaderEpoch(1), 0)]);
    step(&mut replica, assigned(2, ME));
    assert!(!replica.is_leading(), "an older leader epoch is ignored");
}

#[test]
fn metadata_of_an_earlier_registration_makes_no_leader() {
    let mut replica = follower(1);
    let ReplicaEvent::Assigned { mut assignment, now_ms } = assigned(2, ME) else { unreachable!() };
    assignment.registered = false;
    step(&mut replica, ReplicaEvent::Assigned { assignment, now_ms });
    assert!(!replica.is_leading() && replica.fetch_position().is_none());
    step(&mut replica, assigned(3, ME));
    assert!(replica.is_leading());
}

#[test]
fn truncation_undoes_producer_state() {
    let mut replica = follower(2);
    let produced = |offset, epoch, sequence| {
        let bytes = at(&[NOW]).producer(9, 0, sequence).build_at(offset, LeaderEpoch(epoch));
        ReplicaEvent::Copied { meta: BatchMeta::read(&bytes).unwrap(), marker: None, now_ms: NOW }
    };
    step(&mut replica, produced(0, 1, 0));
    step(&mut replica, produced(1, 1, 1));
    flush(&mut replica);
    step(&mut replica, ReplicaEvent::Diverged { epoch: LeaderEpoch(1), end_offset: 1 });
    step(&mut replica, ReplicaEvent::Truncated { to: 1 });
    step(&mut replica, assigned(3, ME));
    let again = at(&[NOW]).producer(9, 0, 1).build();
    let meta = BatchMeta::read(&again).unwrap();
    assert_eq!(replica.log().producers().check(&meta), AppendDecision::Append, "the batch was truncated");
}
