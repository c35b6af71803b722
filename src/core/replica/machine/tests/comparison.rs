//! Tests of a leader whose log may be incomplete, together with its followers.

use super::*;
use crate::call::{FollowerRead, ReadOp};
use crate::{Finding, Successor};
use std::ops::Range;

const L: NodeId = NodeId(1);
const A: NodeId = NodeId(2);
const B: NodeId = NodeId(3);
const EPOCH: LeaderEpoch = LeaderEpoch(9);

/// An assignment in which `L` is the leader and the only in-sync replica, and the other brokers are down.
fn elected(elr: &[NodeId]) -> Assignment {
    let member = |id| AssignedReplica { id, broker_epoch: BrokerEpoch(7), is_active: id == L };
    Assignment {
        leader: Some(L),
        leader_epoch: EPOCH,
        partition_epoch: PartitionEpoch(9),
        replicas: [L, A, B].map(member).to_vec(),
        isr: vec![L],
        elr: elr.to_vec(),
        unclean_epoch: None,
        barred: Vec::new(),
        is_withdrawn: false,
        was_stopped_cleanly: false,
        writer: crate::Writer::Clients,
        registered: true,
    }
}

fn step(replica: &mut Replica, event: ReplicaEvent) -> ReplicaEffects {
    let mut out = ReplicaEffects::default();
    replica.step(event, &mut out);
    out
}

fn assign(replica: &mut Replica, assignment: &Assignment) {
    step(replica, ReplicaEvent::Assigned { assignment: Box::new(assignment.clone()), now_ms: NOW });
}

/// A replica that has just started. Its log has one record for each of these epochs.
fn started(id: NodeId, records: &[i32], high_watermark: Offset, assignment: &Assignment) -> Replica {
    let mut epochs = EpochCache::default();
    (0..).zip(records).for_each(|(offset, epoch)| epochs.assign(LeaderEpoch(*epoch), offset));
    let log_end = Offset::try_from(records.len()).unwrap();
    let recovered = RecoveredState { log_end, high_watermark, epochs, ..RecoveredState::default() };
    let rules = Rules { min_insync_replicas: 1 + usize::from(!assignment.elr.is_empty()), ..RULES };
    let mut replica = Replica::new(id, rules, recovered);
    assign(&mut replica, assignment);
    replica
}

/// Lets a follower fetch until one of the two has decided. Returns the last effects of the leader and of the follower.
fn fetch(leader: &mut Replica, follower: &mut Replica) -> (ReplicaEffects, ReplicaEffects) {
    loop {
        let at = follower.fetch_position().unwrap();
        let read = FollowerRead {
            id: follower.me,
            broker_epoch: BrokerEpoch(7),
            report_number: 0,
            sent: at.offset,
            flushed: at.flushed,
            log_start: at.log_start,
            high_watermark: follower.log().high_watermark(),
            shared_end: at.shared_end,
        };
        let op = ReadOp {
            current_leader_epoch: at.leader_epoch,
            offset: at.offset,
            last_fetched_epoch: at.last_epoch,
            max_bytes: 1,
            first_whole: true,
            read_committed: false,
            follower: Some(read),
        };
        let led = leader.comparison_event(&op, NOW).map(|event| step(leader, event)).unwrap_or_default();
        let event = match leader.read_bounds(&op).map_err(|it| (it.error, it.diverging, it.log_start_offset))
        {
            Err((ErrorCode::None, Some((epoch, end_offset)), _)) => {
                ReplicaEvent::Diverged { epoch, end_offset }
            }
            Err((_, Some((epoch, end_offset)), _)) => ReplicaEvent::Questioned { epoch, end_offset },
            Err((ErrorCode::OffsetOutOfRange, _, log_start)) => ReplicaEvent::OutOfRange { log_start },
            _ => return (led, ReplicaEffects::default()),
        };
        let followed = step(follower, event);
        if follower.fetch_position().is_none() {
            return (led, followed);
        }
    }
}

fn stop_waiting(leader: &mut Replica) {
    let out = step(leader, ReplicaEvent::Tick { now_ms: NOW + 10_000 });
    assert_eq!(out.finding, Some(Finding::Unconfirmed { follower: A }));
    assert!(leader.is_serving());
}

const SUCCESSOR: Option<Successor> =
    Some(Successor { leader_epoch: EPOCH, id: A, broker_epoch: BrokerEpoch(7) });

#[test]
fn a_restarted_leader_serves_when_it_has_seen_the_other_logs() {
    let state = elected(&[]);
    let mut leader = started(L, &[1, 1], 1, &state);
    assert_eq!(produce(&mut leader, &at(&[NOW])).0.error, ErrorCode::NotLeaderOrFollower);
    fetch(&mut leader, &mut started(A, &[1, 1], 1, &state));
    assert!(!leader.is_serving() && leader.log().high_watermark() == 1);
    assert!(fetch(&mut leader, &mut started(B, &[1], 1, &state)).0.began_serving);
    assert_eq!(leader.log().high_watermark(), 2);
}

#[test]
fn the_wait_for_absent_replicas_is_short_only_if_nothing_suggests_a_loss() {
    let serves_soon = |was_stopped_cleanly, records: &[i32], elr: &[NodeId]| {
        let mut leader = started(L, records, 0, &Assignment { was_stopped_cleanly, ..elected(elr) });
        step(&mut leader, ReplicaEvent::Tick { now_ms: NOW + 1999 });
        assert!(!leader.is_serving());
        step(&mut leader, ReplicaEvent::Tick { now_ms: NOW + 2000 });
        leader.is_serving()
    };
    assert!(serves_soon(true, &[1], &[]));
    assert!(!serves_soon(false, &[1], &[]), "a crash");
    assert!(!serves_soon(true, &[], &[]), "the log may be gone");
    assert!(!serves_soon(true, &[1], &[A]), "an absent replica is eligible");
}

#[test]
fn one_eligible_replica_is_enough_and_is_reported_if_it_has_lost_records() {
    let state = elected(&[A]);
    let mut leader = started(L, &[1, 1], 2, &state);
    let (led, _) = fetch(&mut leader, &mut started(A, &[1], 1, &state));
    assert_eq!(led.finding, Some(Finding::FollowerLostRecords { follower: A, end: 1, committed: 2 }));
    assert!(leader.is_serving());
}

#[test]
fn a_follower_that_was_in_sync_leads_at_once() {
    let before =
        Assignment { leader: Some(A), leader_epoch: LeaderEpoch(8), isr: vec![A, L], ..elected(&[]) };
    let mut leader = started(L, &[1], 0, &before);
    assign(&mut leader, &elected(&[]));
    assert!(leader.is_serving());
    let (led, followed) = fetch(&mut leader, &mut started(A, &[1, 8], 1, &elected(&[])));
    assert_eq!((led.successor, followed.truncate_to), (None, Some(1)));
}

#[test]
fn a_leader_yields_to_a_log_that_continues_its_own() {
    for (own, other) in [(&[1][..], &[1, 1][..]), (&[1], &[1, 3, 4]), (&[], &[2])] {
        let state = elected(&[]);
        let mut leader = started(L, own, 0, &state);
        let (led, followed) = fetch(&mut leader, &mut started(A, other, 0, &state));
        assert_eq!((led.successor, followed.truncate_to), (SUCCESSOR, None), "{own:?} {other:?}");
        let later = step(&mut leader, ReplicaEvent::Tick { now_ms: NOW + 100_000 });
        assert!(later.successor == SUCCESSOR && !leader.is_serving());
    }
}

#[test]
fn a_later_epoch_wins_only_with_committed_records() {
    let state = elected(&[]);
    let (led, followed) = fetch(&mut started(L, &[1, 1], 0, &state), &mut started(A, &[1, 2, 2], 1, &state));
    assert_eq!((led.successor, followed.truncate_to), (None, Some(1)));
    let (led, _) = fetch(&mut started(L, &[1, 1], 0, &state), &mut started(A, &[1, 2, 2], 2, &state));
    let finding = Finding::LongerLog { follower: A, follower_end: 3, own_end: 2, lacks_committed: true };
    assert_eq!((led.successor, led.finding), (SUCCESSOR, Some(finding)));
}

#[test]
fn a_late_follower_takes_over_while_nothing_was_appended() {
    let state = elected(&[]);
    let mut leader = started(L, &[1], 1, &state);
    stop_waiting(&mut leader);
    assert_eq!(fetch(&mut leader, &mut started(A, &[1, 1], 0, &state)).0.successor, SUCCESSOR);
}

#[test]
fn a_leader_that_trusts_its_log_yields_to_committed_records() {
    let state = Assignment { isr: vec![L, B], ..elected(&[]) };
    let mut leader = started(L, &[1], 1, &state);
    assert!(leader.is_serving());
    assert_eq!(fetch(&mut leader, &mut started(A, &[1, 1], 2, &state)).0.successor, SUCCESSOR);
}

#[test]
fn a_late_eligible_follower_takes_over_from_uncommitted_records() {
    let state = elected(&[A]);
    let mut leader = started(L, &[1], 1, &state);
    stop_waiting(&mut leader);
    let ValidBatch { meta, contents } =
        validate_client_batch(&at(&[NOW; 4]).build(), &ClientRules { zstd_allowed: true }).unwrap();
    leader.log.append(AppendOrigin::Client, &meta, &contents, 100, NOW).unwrap();
    assert_eq!(fetch(&mut leader, &mut started(A, &[1, 1], 0, &state)).0.successor, SUCCESSOR);
}

#[test]
fn committed_records_that_the_leader_has_replaced_are_kept() {
    let state = elected(&[]);
    let (mut leader, mut follower) = (started(L, &[1], 1, &state), started(A, &[1, 1], 2, &state));
    stop_waiting(&mut leader);
    assert_eq!(produce(&mut leader, &at(&[NOW])).0.error, ErrorCode::None);
    let (led, followed) = fetch(&mut leader, &mut follower);
    assert_eq!((led.successor, followed.truncate_to, followed.overruled), (None, None, true));
    assert!(follower.must_be_set_aside());
}

#[test]
fn an_unclean_election_lets_followers_truncate_and_begin_where_the_leader_does() {
    let state = Assignment { unclean_epoch: Some(EPOCH), ..elected(&[]) };
    let (mut leader, mut follower) = (started(L, &[1], 1, &state), started(A, &[1, 1, 1], 3, &state));
    step(&mut follower, ReplicaEvent::LogStart { offset: 2 });
    (0..3).for_each(|_| assert_eq!(produce(&mut leader, &at(&[NOW])).0.error, ErrorCode::None));
    assert_eq!(fetch(&mut leader, &mut follower).1.restart_at, Some(2));
    step(&mut follower, ReplicaEvent::Restarted { at: 2 });
    assert_eq!(fetch(&mut leader, &mut follower).1.restart_at, Some(0), "offset 1 has a new record");
}

/// Returns an unclean leader with six records and its follower with four. Their logs diverge at offset 1, and start at the
/// given offsets.
fn diverged(tier: Option<Range<Offset>>, leaders_start: Offset, followers_start: Offset) -> [Replica; 2] {
    let state = Assignment { unclean_epoch: Some(EPOCH), ..elected(&[]) };
    let mut both = [started(L, &[1], 1, &state), started(A, &[1; 4], 4, &state)];
    (0..5).for_each(|_| assert_eq!(produce(&mut both[0], &at(&[NOW])).0.error, ErrorCode::None));
    for (replica, offset) in both.iter_mut().zip([leaders_start, followers_start]) {
        step(replica, ReplicaEvent::Tiered { offsets: tier.clone() });
        step(replica, ReplicaEvent::LogStart { offset });
    }
    both
}

/// Lets a follower fetch until its leader accepts its log. Returns whether the follower has forgotten its producers.
fn restarts_before_it_follows([mut leader, mut follower]: [Replica; 2]) -> bool {
    let mut has_restarted = false;
    for _ in 0..5 {
        let (_, followed) = fetch(&mut leader, &mut follower);
        has_restarted |= followed.restart_at.is_some();
        match (followed.truncate_to, followed.restart_at) {
            (Some(to), _) => step(&mut follower, ReplicaEvent::Truncated { to }),
            (_, Some(at)) => step(&mut follower, ReplicaEvent::Restarted { at }),
            (None, None) => return has_restarted,
        };
    }
    panic!("the leader never accepts the log");
}

#[test]
fn a_follower_forgets_its_producers_if_either_side_has_deleted_diverged_records() {
    assert!(!restarts_before_it_follows(diverged(None, 0, 0)));
    for (leaders, followers) in [(0, 2), (0, 4), (2, 0), (2, 2), (2, 3), (4, 0), (5, 0)] {
        assert!(restarts_before_it_follows(diverged(None, leaders, followers)), "{leaders} {followers}");
    }
}

#[test]
fn an_in_sync_follower_keeps_its_producers_although_its_epochs_are_older_than_an_unclean_election() {
    // The batches of a mirror have the source's epochs.
    let state = Assignment { unclean_epoch: Some(LeaderEpoch(5)), isr: vec![L, A], ..elected(&[]) };
    let (leader, mut follower) = (started(L, &[1], 1, &state), started(A, &[1, 1], 1, &state));
    step(&mut follower, ReplicaEvent::Tiered { offsets: Some(0..1) });
    step(&mut follower, ReplicaEvent::LogStart { offset: 1 });
    assert!(!restarts_before_it_follows([leader, follower]));
}

#[test]
fn a_tiered_log_is_compared_below_the_start_of_its_disk() {
    assert!(!restarts_before_it_follows(diverged(Some(0..5), 1, 0)));
    for (leaders, followers) in [(0, 2), (0, 4), (2, 2), (4, 4)] {
        assert!(
            restarts_before_it_follows(diverged(Some(0..5), leaders, followers)),
            "{leaders} {followers}"
        );
    }
}

#[test]
fn a_follower_that_may_have_missed_tombstones_copies_the_log_once_more() {
    let mut follower = started(A, &[1, 1], 2, &elected(&[]));
    let batch = |offset| BatchMeta::read(&at(&[NOW]).build_at(offset, LeaderEpoch(1))).unwrap();
    assert!(!follower.log().is_behind_compaction(&batch(5), 9), "the topic isn't compacted");
    follower.set_rules(Rules { compacted: true, ..RULES });
    assert!(
        !follower.log().is_behind_compaction(&batch(2), 9)
            && follower.log().is_behind_compaction(&batch(5), 9)
    );
    assert!(follower.log().is_behind_compaction(&BatchMeta { count: 0, ..batch(2) }, 9));
    assert!(!follower.log().is_behind_compaction(&batch(5), 2), "the gap has come from a mirror's source");
    let away = |ms| ReplicaEvent::CompactedAhead { newest_ms: NOW - ms, log_start: 0, now_ms: NOW };
    assert_eq!(step(&mut follower, away(RULES.delete_retention_ms - 1)).restart_at, None);
    assert_eq!(step(&mut follower, away(RULES.delete_retention_ms)).restart_at, Some(0));
    step(&mut follower, ReplicaEvent::Restarted { at: 0 });
    step(&mut follower, ReplicaEvent::Copied { meta: batch(1), marker: None, now_ms: NOW });
    step(&mut follower, ReplicaEvent::LeaderProgress { high_watermark: 9, log_start: 0 });
    assert!(!follower.log().is_behind_compaction(&batch(5), 9), "the copy would never end");
}
