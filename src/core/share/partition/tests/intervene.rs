//! Operators' changes, members that have left, long delays, and parked records.

use super::*;
use crate::call::Presence;
use crate::call::RecordAction::{Release, ReleaseParked, Remove};

#[test]
fn a_member_finishes_its_other_records_after_an_operator_has_taken_some() {
    let mut it = Fixture::new(ShareSettings::default(), 10);
    it.fetch(1, 10);
    assert_eq!(it.partition.intervene(0, Release, &(2..5)), Ok(3));
    assert_eq!(it.partition.intervene(0, Remove, &(7..8)), Ok(1));
    assert_eq!([it.fetch(2, 1), it.fetch(1, 1)], [[(2, 2, 1)], [(3, 3, 1)]]);
    assert_eq!(it.ack(2, 4, 4, ACCEPT), Err(ErrorCode::InvalidRecordState));
    it.ack(1, 0, 9, ACCEPT).unwrap();
    it.store();
    it.change_leader();
    assert_eq!(it.fetch(3, 10), [(2, 2, 1), (4, 4, 1)]);
}

#[test]
fn a_removal_ahead_of_the_group_keeps_the_records_before_it_and_their_delays() {
    for case in 0..8 {
        let (is_ordered, has_delays, moves) = (case & 1 > 0, case & 2 > 0, case & 4 > 0);
        let mut it =
            Fixture::new(settings(|it| (it.is_ordered, it.has_delays) = (is_ordered, has_delays)), 10);
        it.record = |offset| (None, if offset == 10 { 9000 } else { 0 });
        it.fetch(1, 10);
        it.ack(1, 0, 9, ACCEPT).unwrap();
        it.log_end = 30;
        it.set_log_start(0);
        assert_eq!(it.partition.intervene(0, Remove, &(15..31)), Err(ErrorCode::OffsetOutOfRange));
        assert_eq!([(); 2].map(|()| it.partition.intervene(0, Remove, &(15..25))), [Ok(10), Ok(0)]);
        it.store();
        if moves {
            it.change_leader();
        }
        assert_eq!(it.fetch(1, 50), [(10 + i64::from(has_delays), 14, 1), (25, 29, 1)], "{case}");
    }
}

#[test]
fn a_removal_far_ahead_of_the_group_is_refused_but_a_purge_is_not() {
    let mut it = Fixture::new(ShareSettings::default(), 1 << 40);
    assert_eq!(it.partition.intervene(0, Remove, &(1 << 39..1 << 40)), Err(ErrorCode::PolicyViolation));
    assert_eq!(it.partition.intervene(0, Remove, &(0..1 << 40)), Ok(1 << 40));
}

#[test]
fn no_long_or_invalid_delay_ends_early_and_no_released_delay_comes_back() {
    const DAY_MS: i64 = 86_400_000;
    for is_ordered in [false, true] {
        let mut it = Fixture::new(settings(|it| (it.is_ordered, it.has_delays) = (is_ordered, true)), 10);
        it.record = |offset| (None, [10 * DAY_MS, 400 * DAY_MS, i64::MAX][(offset / 3).min(2) as usize]);
        assert_eq!(it.fetch(1, 10), []);
        it.store();
        assert_eq!(it.partition.intervene(0, Release, &(9..20)), Ok(1));
        for (days, due) in
            [(0, Some((9, 9))), (9, None), (1, Some((0, 2))), (389, None), (1, Some((3, 5))), (9999, None)]
        {
            it.pass((days * DAY_MS + 100).unsigned_abs());
            it.store();
            it.change_leader();
            assert_eq!(it.fetch(1, 10), Vec::from_iter(due.map(|(first, last)| (first, last, 1))), "{days}");
            due.into_iter().for_each(|(first, last)| it.ack(1, first, last, ACCEPT).unwrap());
        }
        assert_eq!(it.partition.intervene(it.now_ms, Release, &(0..10)), Ok(3));
        assert_eq!(it.fetch(1, 10), [(6, 8, 1)]);
    }
}

#[test]
fn a_release_reaches_records_that_the_group_has_not_read() {
    let mut it = Fixture::new(settings(|it| (it.has_delays, it.is_paused) = (true, true)), 20_000);
    it.record = |offset| (None, if offset % 5000 == 0 { 9000 } else { 0 });
    assert_eq!(it.partition.intervene(0, Release, &(1..20_000)), Err(ErrorCode::PolicyViolation));
    it.partition.prepare_release(20_000);
    assert!(it.partition.is_preparing_release());
    it.scan();
    assert!(!it.partition.is_preparing_release());
    assert_eq!(it.partition.intervene(0, Release, &(1..20_000)), Ok(3));
    it.store();
    it.change_leader();
    assert_eq!(it.partition.progress().delayed, 1);
}

/// A partition whose record 0 has used up its two deliveries. All its records have one key.
fn with_parked_record(is_ordered: bool) -> Fixture {
    let mut it = Fixture::new(settings(|it| (it.is_ordered, it.deliveries_max) = (is_ordered, 2)), 10);
    it.record = |_| (Some(1), 0);
    for count in 1..=2 {
        assert_eq!(it.fetch(1, 1), [(0, 0, count)]);
        it.ack(1, 0, 0, RELEASE).unwrap();
    }
    it.store();
    it
}

#[test]
fn a_record_without_deliveries_is_parked_until_an_operator_releases_it() {
    for (is_ordered, moves) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut it = with_parked_record(is_ordered);
        if moves {
            it.change_leader();
        }
        assert_eq!(it.fetch(1, 1), [(1, 1, 1)], "its key goes on");
        it.ack(1, 0, 1, ACCEPT).unwrap();
        it.store();
        let ShareProgress { start, lag, parked, .. } = it.partition.progress();
        assert_eq!((start, lag, parked), (2, 8, 1));
        assert_eq!(it.partition.intervene(0, Release, &(0..10)), Ok(1));
        assert_eq!(it.fetch(1, 1), [(0, 0, 1)]);
        assert_eq!(it.fetch(2, 1).is_empty(), is_ordered);
    }
}

#[test]
fn a_release_of_the_parked_records_leaves_the_others_alone() {
    let mut it = with_parked_record(false);
    assert_eq!(it.fetch(1, 2), [(1, 2, 1)]);
    assert_eq!(it.partition.intervene(0, ReleaseParked, &(0..10)), Ok(1));
    assert_eq!(it.fetch(2, 2), [(0, 0, 1), (3, 3, 1)]);
    it.ack(1, 1, 2, ACCEPT).unwrap();
}

#[test]
fn a_parked_record_gets_a_letter_later_or_expires_with_a_count() {
    let mut it = with_parked_record(false);
    it.partition.set_settings(0, settings(|it| it.dead_letter_topic = Some("dlq".to_owned())));
    assert_eq!(it.partition.dead_records()[0].offsets, 0..1);
    it.partition.set_settings(0, ShareSettings::default());
    assert_eq!(it.partition.progress().parked, 1);
    it.set_log_start(1);
    assert_eq!((it.partition.progress().parked, it.partition.counts().expired), (0, 1));
}

#[test]
fn a_key_goes_on_when_its_holder_is_gone() {
    // Whether the lock ends if it is as old as the question, two seconds older, and a session timeout older.
    for (presence, is_inherited, expected) in [
        (Presence::Member, true, [false, false, false]),
        (Presence::Left, true, [false, true, true]),
        (Presence::Left, false, [false, true, true]),
        (Presence::TimedOut, false, [false, false, true]),
        (Presence::Unknown, true, [false, false, true]),
        (Presence::Unknown, false, [false, false, false]),
    ] {
        let ends = [0, 2000, 45_000].map(|asked_ms| {
            let mut it = Fixture::new(settings(|it| (it.is_ordered, it.lock_ms) = (true, 3_600_000)), 10);
            it.record = |_| (Some(1), 0);
            it.fetch(1, 10);
            it.store();
            if is_inherited {
                it.change_leader();
            }
            it.pass(50_000);
            assert_eq!(it.partition.key_holders(it.now_ms), [MemberKey(1)]);
            it.partition.release_departed(asked_ms, &[(MemberKey(1), presence)].into());
            !it.fetch(2, 10).is_empty()
        });
        assert_eq!(ends, expected, "{presence:?}, {is_inherited}");
    }
}

#[test]
fn a_lock_that_follows_a_revoked_lock_expires_like_any_other() {
    let mut it = Fixture::new(ShareSettings::default(), 10);
    it.fetch(1, 10);
    assert_eq!(it.partition.intervene(0, Release, &(0..10)), Ok(10));
    assert_eq!(it.fetch(1, 10), [(0, 9, 1)]);
    it.pass(31_000);
    assert_eq!(it.ack(1, 0, 9, ACCEPT), Err(ErrorCode::InvalidRecordState));
}

#[test]
fn a_release_ends_the_delay_of_a_blocked_record() {
    let mut it = Fixture::new(settings(|it| (it.is_ordered, it.has_delays) = (true, true)), 10);
    it.record = |offset| (Some(1), if offset == 1 { 9000 } else { 0 });
    it.fetch(1, 10);
    assert_eq!(it.partition.intervene(0, Release, &(1..10)), Ok(1));
    assert!(it.fetch(2, 10).is_empty());
    it.ack(1, 0, 0, ACCEPT).unwrap();
    it.store();
    assert_eq!(it.fetch(2, 10), [(1, 1, 1)]);
}
