//! A share partition beside a log of batches of ten records, and a coordinator that stores its writes.

use super::*;
use crate::acknowledgement::Acknowledgements;
use crate::call::{LoadedState, StateWrite};
use crate::scan::{Scanned, ScannedRecord};
use ringlog_base::random::Random;
use ringlog_base::{ErrorCode, Now, ShardId};
use std::collections::{BTreeMap, BTreeSet};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

struct Fixture {
    partition: SharePartition,
    stored: LoadedState,
    now_ms: u64,
    log_end: Offset,
    /// The key and the header of the record at an offset.
    record: fn(Offset) -> (Option<u64>, i64),
    /// The first offsets of the batches that have no records for members.
    markers: Vec<Offset>,
    /// The MaxBytes of fetches. A batch has 100 bytes.
    bytes_max: usize,
}

fn settings(change: impl FnOnce(&mut ShareSettings)) -> ShareSettings {
    let mut settings = ShareSettings::default();
    change(&mut settings);
    settings
}

impl Fixture {
    fn new(settings: ShareSettings, log_end: Offset) -> Self {
        let stored = LoadedState::default();
        let partition = SharePartition::load(0, settings, &stored, 0).unwrap();
        let mut fixture = Fixture {
            partition,
            stored,
            now_ms: 0,
            log_end,
            record: |_| (None, 0),
            markers: Vec::new(),
            bytes_max: usize::MAX,
        };
        fixture.set_log_start(0);
        fixture
    }

    fn set_log_start(&mut self, start: Offset) {
        self.partition.set_log(LogBounds { start, last_stable: self.log_end, high_watermark: self.log_end });
    }

    fn change_leader(&mut self) {
        self.partition =
            SharePartition::load(self.now_ms, self.partition.settings.clone(), &self.stored, 0).unwrap();
        self.set_log_start(0);
    }

    fn store(&mut self) {
        let Some(StateWrite { end, replaces_from, chunks, .. }) = self.partition.begin_write() else {
            return;
        };
        let mut all: BTreeMap<_, _> =
            self.stored.chunks.drain(..).filter(|(it, _)| *it < replaces_from).collect();
        all.extend(chunks);
        (self.stored.end, self.stored.chunks) =
            (end, all.into_iter().filter(|(_, it)| !it.is_empty()).collect());
        self.partition.end_write(self.now_ms);
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.partition.tick(self.now_ms);
    }

    fn scan(&mut self) {
        while let Some(from) = self.partition.next_scan() {
            let upto = (from + 500).min(self.log_end);
            let record = |offset| {
                let (key, deliver_at_ms) = (self.record)(offset);
                ScannedRecord { offset, key, deliver_at_ms }
            };
            let present = (from..upto).filter(|offset| !self.markers.contains(&(offset / 10 * 10)));
            let scanned = Scanned { from, upto, records: present.map(record).collect(), invalid_headers: 0 };
            self.partition
                .classify(Now { mono_ms: self.now_ms, wall_ms: self.now_ms.cast_signed() }, &scanned);
        }
    }

    fn attempt(&mut self, member: u64, records: u64, is_exact: bool) -> Acquisition {
        self.scan();
        let (member, bytes) = (MemberKey(member), self.bytes_max);
        let demand =
            Demand { member, records, bytes, bytes_min: 1, is_exact, range_records: 500, has_records: false };
        let mut acquisition = self.partition.begin_acquisition(demand);
        while let Some((from, _)) = self.partition.next_read(&acquisition) {
            let next = (from / 10 * 10 + 200).min(self.log_end);
            let batch =
                |at| BatchSpan { offsets: at..at + 10, bytes: 100, has_records: !self.markers.contains(&at) };
            let batches: Vec<_> = (from / 10 * 10..next).step_by(10).map(batch).collect();
            self.partition.acquire(self.now_ms, &mut acquisition, from..next, &batches);
        }
        acquisition
    }

    /// The first and last offsets, and the delivery counts, of at most so many records.
    fn fetch(&mut self, member: u64, records: u64) -> Vec<(Offset, Offset, u8)> {
        let acquired = self.attempt(member, records, true).acquired;
        acquired.iter().map(|it| (it.offsets.start, it.offsets.end - 1, it.delivery_count)).collect()
    }

    fn ack(&mut self, member: u64, first: Offset, last: Offset, code: i8) -> Result<(), ErrorCode> {
        let mut acks = Acknowledgements::default();
        acks.add(first, last, &[code], true).unwrap();
        self.partition.acknowledge(self.now_ms, MemberKey(member), &acks).map_err(|(error, _)| error)
    }
}

#[test]
fn one_held_record_stops_no_others() {
    let mut it = Fixture::new(ShareSettings::default(), 20_000);
    assert_eq!(it.fetch(1, 1), [(0, 0, 1)]);
    while let [(first, last, 1)] = it.fetch(2, 500)[..] {
        it.ack(2, first, last, ACCEPT).unwrap();
        it.store();
    }
    assert_eq!(it.partition.progress(), ShareProgress { start: 0, lag: 1, locks: 1, ..Default::default() });
    assert_eq!(it.stored.chunks.len(), 1, "finished records aren't stored");
    it.change_leader();
    assert_eq!(it.fetch(2, 500), [(0, 0, 1)], "an acquisition isn't stored");
}

#[test]
fn a_batch_that_does_not_fit_ends_the_whole_fetch() {
    let mut it = Fixture::new(ShareSettings::default(), 50);
    it.bytes_max = 250;
    let Acquisition { acquired, demand, .. } = it.attempt(1, 500, false);
    assert_eq!((acquired, demand.records), (vec![Acquired { offsets: 0..20, delivery_count: 1 }], 0));
    it.bytes_max = 1;
    assert_eq!(it.fetch(1, 500), [(20, 29, 1)], "the first batch may exceed the limit");
}

#[test]
fn a_fetch_gets_whole_batches_unless_its_limit_is_strict_and_never_gets_markers() {
    let mut it = Fixture::new(ShareSettings::default(), 50);
    it.markers = vec![20, 40];
    assert_eq!(it.fetch(1, 3), [(0, 2, 1)]);
    assert_eq!(it.attempt(1, 3, false).acquired, [Acquired { offsets: 3..10, delivery_count: 1 }]);
    assert_eq!(it.fetch(1, 500), [(10, 19, 1), (30, 39, 1)]);
    assert_eq!(it.partition.progress().lag, 30);
}

#[test]
fn members_share_the_locks_and_waiting_members_share_a_small_supply() {
    let mut it = Fixture::new(ShareSettings::default(), 10_000);
    let origin = |set| Origin { shard: ShardId(0), set };
    assert_eq!(it.fetch(0, 2000), [(0, 1999, 1)]);
    for member in 1..4 {
        let nothing = it.attempt(member, 2000, false);
        it.partition.wait(&nothing, origin(member));
    }
    assert_eq!(it.partition.next_to_wake(), None);
    it.ack(0, 0, 29, ACCEPT).unwrap();
    for member in 1..4 {
        assert_eq!([(); 2].map(|()| it.partition.next_to_wake()), [Some(origin(member)), None]);
        let first = 1990 + 10 * member.cast_signed();
        assert_eq!(it.fetch(member, 2000), [(first, first + 9, 1)]);
        it.partition.stop_waiting(MemberKey(member));
    }
    it.ack(0, 30, 1999, ACCEPT).unwrap();
    assert_eq!(it.fetch(0, 2000), [(2030, 2529, 1)]);
}

#[test]
fn an_acknowledgement_counts_whole_or_not_at_all() {
    let mut it = Fixture::new(ShareSettings::default(), 100);
    it.fetch(1, 5);
    it.fetch(2, 5);
    assert_eq!(it.ack(1, 0, 5, ACCEPT), Err(ErrorCode::InvalidRecordState));
    assert_eq!([it.ack(2, 5, 10, ACCEPT), it.ack(2, 10, 10, ACCEPT)], [Err(ErrorCode::InvalidRequest); 2]);
    assert_eq!(
        [it.ack(1, 1, 1, ACCEPT), it.ack(1, 1, 1, ACCEPT)],
        [Ok(()), Err(ErrorCode::InvalidRecordState)]
    );
    it.pass(29_999);
    it.ack(1, 0, 0, RENEW).unwrap();
    it.pass(1);
    assert_eq!(
        [it.ack(1, 2, 2, ACCEPT), it.ack(1, 0, 0, ACCEPT)],
        [Err(ErrorCode::InvalidRecordState), Ok(())]
    );
    assert_eq!(it.ack(1, 0, 1, RELEASE), Ok(()), "offsets below the start are ignored");
    assert_eq!(it.fetch(3, 9), [(2, 9, 2), (10, 10, 1)]);
}

#[test]
fn a_record_that_kills_its_consumers_is_given_up_alone() {
    for (limit, expected) in
        [(3, &[20, 20, 1][..]), (5, &[20, 20, 20, 10, 1]), (10, &[20, 20, 20, 20, 20, 10, 5, 2, 1, 1])]
    {
        let (mut it, mut sizes) = (Fixture::new(settings(|it| it.deliveries_max = limit), 20), Vec::new());
        while let [(first, last, _)] = it.fetch(1, 500)[..] {
            if (first..=last).contains(&7) {
                sizes.push(last + 1 - first);
                it.partition.release(MemberKey(1));
            } else {
                it.ack(1, first, last, ACCEPT).unwrap();
            }
        }
        assert_eq!(
            (&sizes[..], it.partition.counts().given_up, it.partition.counts().accepted),
            (expected, 1, 19)
        );
    }
}

#[test]
fn a_rejected_record_is_unfinished_until_it_has_its_letter() {
    let mut it = Fixture::new(settings(|it| it.dead_letter_topic = Some("dlq".to_owned())), 10);
    it.fetch(1, 10);
    it.ack(1, 0, 3, REJECT).and(it.ack(1, 4, 9, ACCEPT)).unwrap();
    it.store();
    it.change_leader();
    let dead = it.partition.dead_records();
    assert_eq!((dead[0].offsets.clone(), dead[0].is_rejected, it.fetch(1, 10)), (0..4, true, vec![]));
    it.partition.end_dead_letters(&dead, 3, 3);
    assert_eq!(it.partition.progress(), ShareProgress { start: 3, lag: 1, dead: 1, ..Default::default() });
}

#[test]
fn the_start_of_the_log_finishes_records_and_counts_them() {
    let mut it = Fixture::new(ShareSettings::default(), 100);
    it.fetch(1, 20);
    it.ack(1, 5, 9, ACCEPT).unwrap();
    it.set_log_start(35);
    assert_eq!((it.ack(1, 0, 4, ACCEPT), it.partition.counts().expired), (Ok(()), 30));
    assert_eq!((it.partition.progress().lag, it.fetch(1, 2)), (65, vec![(35, 36, 1)]));
}

#[test]
fn the_pause_after_a_release_doubles() {
    let mut it = Fixture::new(settings(|it| it.backoff_ms = 100), 10);
    for pause_ms in [100, 200, 400] {
        assert_eq!(it.fetch(1, 1)[0].0, 0);
        it.ack(1, 0, 0, RELEASE).unwrap();
        assert_eq!(it.partition.deadline_ms(), Some(it.now_ms + pause_ms));
        it.pass(pause_ms);
    }
}

#[test]
fn delayed_records_stop_no_others_and_take_16_bytes_each() {
    let mut it = Fixture::new(settings(|it| it.has_delays = true), 20_010);
    it.record = |offset| (None, if offset < 20_000 { 50_000 - offset } else { 0 });
    assert_eq!(it.fetch(1, 500), [(20_000, 20_009, 1)]);
    assert!(it.partition.bytes() < 17 * 20_000, "{}", it.partition.bytes());
    it.ack(1, 20_000, 20_009, ACCEPT).unwrap();
    it.store();
    it.change_leader();
    it.pass(30_001);
    assert_eq!(it.fetch(1, 500), [(19_999, 19_999, 1)]);
    it.pass(3);
    assert_eq!(it.fetch(1, 500), [(19_997, 19_998, 1)]);
}

#[test]
fn a_key_moves_on_when_its_record_is_durably_finished_and_its_lock_outlives_the_leader() {
    let mut it = Fixture::new(settings(|it| it.is_ordered = true), 10);
    it.record = |offset| (Some(offset.unsigned_abs() % 2), 0);
    assert_eq!((it.fetch(1, 500), it.fetch(2, 500)), (vec![(0, 1, 1)], vec![]));
    it.ack(1, 0, 0, ACCEPT).unwrap();
    assert_eq!(it.fetch(2, 500), []);
    it.store();
    assert_eq!(it.fetch(2, 500), [(2, 2, 1)]);
    it.store();
    it.change_leader();
    assert_eq!((it.fetch(3, 500), it.fetch(1, 500)), (vec![], vec![(1, 1, 2)]));
    it.pass(30_000);
    assert_eq!(it.fetch(3, 500), [(1, 1, 3), (2, 2, 2)]);
}

#[test]
fn a_key_stays_locked_if_compaction_removes_its_held_record_before_a_new_leader_scans() {
    let mut it = Fixture::new(settings(|it| it.is_ordered = true), 20);
    it.record = |_| (Some(7), 0);
    assert_eq!(it.fetch(1, 500), [(0, 0, 1)]);
    it.store();
    it.markers = vec![0];
    it.change_leader();
    assert_eq!(it.fetch(2, 500), []);
    it.ack(1, 0, 0, RELEASE).unwrap();
    assert_eq!(it.fetch(2, 500), [(10, 10, 1)]);
}

#[test]
fn members_get_equal_shares_of_the_keys() {
    let mut it = Fixture::new(settings(|it| it.is_ordered = true), 1000);
    it.record = |offset| (Some(offset.unsigned_abs() % 100), 0);
    assert_eq!((it.fetch(1, 99), it.fetch(2, 500)), (vec![(0, 98, 1)], vec![(99, 99, 1)]));
    it.ack(1, 0, 98, ACCEPT).unwrap();
    it.store();
    assert_eq!(it.fetch(1, 500), [(100, 149, 1)]);
}

/// Members act at random, and leaders change. In the end every record was accepted or has a letter.
#[test]
fn no_record_is_lost_or_held_twice_or_comes_again_or_overtakes() {
    ringlog_seeds::Seeds::new(6, 3000).run(|seed| {
        let mut random = Random::new(seed);
        let (is_ordered, has_delays) = (seed % 2 == 0, seed % 3 == 0);
        let dead_letter_topic = Some("dlq".to_owned());
        let base = ShareSettings { locks_max: 300, backoff_ms: seed % 5, ..ShareSettings::default() };
        let mut it = Fixture::new(ShareSettings { is_ordered, has_delays, dead_letter_topic, ..base }, 1200);
        it.record = |offset| (Some(offset.unsigned_abs() % 97), offset % 7 * 9000);
        let (mut held, mut finished, mut durable) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        while durable.len() < 1200 {
            let member = random.below(4);
            match random.below(40) {
                0 => {
                    it.change_leader();
                    (finished, held) = (durable.clone(), BTreeMap::new());
                }
                1 => {
                    it.partition.release(MemberKey(member));
                    held.retain(|_, (holder, _)| *holder != member);
                }
                2..=5 => {
                    it.pass(random.below(20_000));
                    held.retain(|_, (_, at_ms)| it.now_ms < *at_ms + 30_000);
                }
                6..=13 => {
                    let dead = it.partition.dead_records();
                    it.partition.end_dead_letters(&dead, Offset::MAX, 0);
                    finished.extend(dead.into_iter().flat_map(|dead| dead.offsets));
                    it.store();
                    durable.clone_from(&finished);
                }
                14..=25 => {
                    let acquired = it.attempt(member, 1 + random.below(200), random.chance(50)).acquired;
                    for offset in acquired.into_iter().flat_map(|it| it.offsets) {
                        assert!(
                            !finished.contains(&offset) && held.insert(offset, (member, it.now_ms)).is_none()
                        );
                        assert!(!is_ordered || offset < 97 || durable.contains(&(offset - 97)));
                        assert!(!has_delays || it.now_ms.cast_signed() >= (it.record)(offset).1);
                    }
                }
                _ => {
                    for (offset, _) in held.extract_if(.., |_, (holder, _)| *holder == member) {
                        let code =
                            [RELEASE, REJECT].get(random.below(20) as usize).copied().unwrap_or(ACCEPT);
                        it.ack(member, offset, offset, code).unwrap();
                        finished.extend((code == ACCEPT).then_some(offset));
                    }
                }
            }
            assert_eq!(it.partition.progress().lag, 1200 - finished.len() as u64);
        }
    });
}
