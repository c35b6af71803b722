//! A share partition beside a log of batches of ten records, and a coordinator that stores its writes.

mod intervene;

use super::*;
use crate::Rivals;
use crate::acknowledgement::Acknowledgements;
use crate::call::{LoadedState, StateWrite};
use crate::scan::{Scanned, ScannedRecord};
use ringlog_base::random::Random;
use ringlog_base::{ErrorCode, LeaderEpoch, Now, Order, SortedMap, SortedSet};
use ringlog_metrics::shares::ShareProgress;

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
    is_compressed: bool,
    /// Each batch has only its records 2, 3 and 7 left.
    is_compacted: bool,
    rivals: Rivals,
    /// The leader epochs of the log, with their first offsets.
    epochs: Vec<(i32, Offset)>,
    pool_room: usize,
    /// The number of offsets that scans have read.
    scanned: i64,
}

fn settings(change: impl FnOnce(&mut ShareSettings)) -> ShareSettings {
    let mut settings = ShareSettings::default();
    change(&mut settings);
    settings
}

impl Fixture {
    fn new(settings: ShareSettings, log_end: Offset) -> Self {
        let stored = LoadedState::default();
        let partition =
            SharePartition::load(Now::default(), settings, &stored, 0, LogEpochs::default()).unwrap().0;
        let mut fixture = Fixture {
            partition,
            stored,
            now_ms: 0,
            log_end,
            record: |_| (None, 0),
            markers: Vec::new(),
            bytes_max: usize::MAX,
            is_compressed: false,
            is_compacted: false,
            rivals: Rivals::default(),
            epochs: vec![(0, 0)],
            pool_room: usize::MAX,
            scanned: 0,
        };
        fixture.change_leader();
        fixture
    }

    fn set_log_start(&mut self, start: Offset) {
        self.partition.set_log(LogBounds { start, last_stable: self.log_end, high_watermark: self.log_end });
    }

    fn now(&self) -> Now {
        Now { mono_ms: self.now_ms, wall_ms: self.now_ms.cast_signed() }
    }

    /// Returns the offsets that the new leader's log has lost.
    fn change_leader(&mut self) -> Range<Offset> {
        let starts = self.epochs.iter().map(|(epoch, start)| (LeaderEpoch(*epoch), *start)).collect();
        let (settings, epochs) = (self.partition.settings.clone(), LogEpochs { starts, end: self.log_end });
        let lost;
        (self.partition, lost) = SharePartition::load(self.now(), settings, &self.stored, 0, epochs).unwrap();
        self.set_log_start(0);
        self.store();
        lost
    }

    fn store(&mut self) {
        let Some(StateWrite { end, replaces_from, chunks, .. }) = self.partition.begin_write(self.now())
        else {
            return;
        };
        assert!(chunks.is_sorted_by_key(|(number, _)| *number));
        let mut all: SortedMap<_, _> =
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
        self.partition.set_surroundings(self.pool_room.saturating_sub(self.partition.bytes()), true);
        while let Some((from, bytes)) = self.partition.next_scan() {
            let upto = (from / 10 * 10 + if bytes > 100 { 5000 } else { 10 }).min(self.log_end);
            self.scanned += upto - from;
            let record = |offset| {
                let (key, deliver_at_ms) = (self.record)(offset);
                ScannedRecord { offset, key, deliver_at_ms }
            };
            let present = (from..upto).filter(|offset| !self.markers.contains(&(offset / 10 * 10)));
            let scanned = Scanned { from, upto, records: present.map(record).collect(), invalid_headers: 0 };
            let mut has_more = true;
            while has_more {
                has_more = self.partition.classify(self.now(), &scanned);
                self.partition.set_surroundings(self.pool_room.saturating_sub(self.partition.bytes()), true);
            }
        }
    }

    fn attempt(&mut self, member: u64, records: u64, is_exact: bool) -> Acquisition {
        self.scan();
        let (member, bytes) = (MemberKey(member), self.bytes_max);
        let demand =
            Demand { member, records, bytes, bytes_min: 1, is_exact, range_records: 500, has_records: false };
        let mut acquisition = self.partition.begin_acquisition(demand, self.rivals);
        while let Some((from, _)) = self.partition.next_read(&acquisition) {
            let next = (from / 10 * 10 + 200).min(self.log_end);
            let batch = |at| BatchSpan {
                offsets: at..at + 10,
                bytes: 100,
                has_records: !self.markers.contains(&at),
                is_compressed: self.is_compressed,
                is_sparse: self.is_compacted,
                runs: self.is_compacted.then(|| [at + 2..at + 4, at + 7..at + 8].into()),
            };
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
    assert_eq!(it.stored.chunks.len(), 2, "beside the notes, finished records aren't stored");
    it.change_leader();
    assert_eq!(it.fetch(2, 500), [(0, 0, 1)], "an acquisition isn't stored");
}

#[test]
fn a_stored_state_that_ends_at_a_negative_offset_is_refused() {
    let state = LoadedState { end: Offset::MIN, ..LoadedState::default() };
    assert!(SharePartition::load(Now::default(), settings(|_| {}), &state, 0, LogEpochs::default()).is_err());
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
fn a_fetch_gets_no_more_than_it_asks_for_and_never_gets_markers() {
    let mut it = Fixture::new(ShareSettings::default(), 50);
    it.markers = vec![20, 40];
    assert_eq!(it.fetch(1, 3), [(0, 2, 1)]);
    assert_eq!(it.attempt(1, 3, false).acquired, [Acquired { offsets: 3..6, delivery_count: 1 }]);
    assert_eq!(it.fetch(1, 500), [(6, 19, 1), (30, 39, 1)]);
    assert_eq!(it.partition.progress().lag, 30);
}

#[test]
fn offsets_that_compaction_has_removed_are_never_acquired() {
    // With order by key, the leader has read ahead before the compaction.
    for is_ordered in [false, true] {
        let mut it = Fixture::new(settings(|it| it.is_ordered = is_ordered), 20);
        it.record = |offset| (Some(offset.cast_unsigned() % 2), 0);
        it.scan();
        it.is_compacted = true;
        let mut got = Vec::new();
        for _ in 0..20 {
            if let [(first, last, 1)] = it.fetch(1, 1)[..] {
                it.ack(1, first, last, ACCEPT).unwrap();
                got.push(first);
            }
            it.store();
        }
        got.order();
        assert_eq!((got, it.partition.progress().lag), (vec![2, 3, 7, 12, 13, 17], 0));
    }
}

#[test]
fn a_fetch_that_has_records_cuts_a_compressed_batch_only_for_an_exact_limit() {
    let mut it = Fixture::new(ShareSettings::default(), 100);
    it.is_compressed = true;
    let offsets = [(15, false), (5, false), (20, true)]
        .map(|(most, is_exact)| it.attempt(1, most, is_exact).acquired[0].offsets.clone());
    assert_eq!(offsets, [0..10, 10..15, 15..35]);
}

#[test]
fn members_share_the_locks_and_waiting_members_share_a_small_supply() {
    let mut it = Fixture::new(ShareSettings::default(), 10_000);
    assert_eq!((it.fetch(0, 5000), it.partition.supply()), (vec![(0, 1999, 1)], 0));
    it.ack(0, 0, 29, ACCEPT).unwrap();
    for member in 1..4 {
        it.rivals = Rivals { waiting: 3 - member, idle: 3 - member };
        let first = 1990 + 10 * member.cast_signed();
        assert_eq!(it.fetch(member, 2000), [(first, first + 9, 1)]);
    }
    it.ack(0, 30, 1999, ACCEPT).unwrap();
    assert_eq!(it.fetch(0, 2000), [(2030, 2529, 1)]);
}

#[test]
fn records_whose_locks_are_not_stored_use_up_no_delivery() {
    let mut it = Fixture::new(settings(|it| it.is_ordered = true), 10);
    it.record = |offset| (Some(offset.cast_unsigned() % 2), 0);
    let acquired = it.attempt(1, 10, true).acquired;
    it.partition.stall_write();
    it.partition.take_back(MemberKey(1), &acquired);
    assert_eq!(it.fetch(2, 10), [], "no fetch waits for a coordinator that is away");
    it.store();
    assert_eq!(it.fetch(1, 10), [(0, 1, 1)]);
    it.partition.release(MemberKey(1));
    assert_eq!(it.fetch(1, 10), [(0, 1, 2)]);
    it.partition.take_back(MemberKey(1), &acquired);
    assert_eq!(it.fetch(2, 10), [], "the locks of a later fetch stay");
}

#[test]
fn a_paused_group_gets_nothing_and_can_still_acknowledge() {
    let mut it = Fixture::new(ShareSettings::default(), 100);
    it.fetch(1, 5);
    it.partition.set_settings(0, settings(|it| it.is_paused = true));
    assert_eq!((it.ack(1, 0, 3, ACCEPT), it.ack(1, 4, 4, RELEASE), it.fetch(1, 5)), (Ok(()), Ok(()), vec![]));
    it.partition.set_settings(0, ShareSettings::default());
    assert_eq!(it.fetch(1, 2), [(4, 4, 2), (5, 5, 1)]);
}

#[test]
fn a_lower_lock_time_ends_a_lock_of_hours_within_a_minute() {
    let mut it = Fixture::new(settings(|it| it.lock_ms = 7_200_000), 10);
    it.fetch(1, 1);
    it.pass(3_600_000);
    it.partition.set_settings(it.now_ms, ShareSettings::default());
    assert_eq!(it.partition.deadline_ms(), Some(3_660_000));
}

#[test]
fn records_that_take_the_offsets_of_lost_ones_are_delivered_without_their_delays() {
    let mut it = Fixture::new(settings(|it| it.has_delays = true), 3000);
    it.record = |offset| (None, if offset % 1000 == 15 { 9_000_000 } else { 0 });
    while let [(first, last, _), ..] = it.fetch(1, 15)[..] {
        it.ack(1, first, last, ACCEPT).unwrap();
        it.partition.release(MemberKey(1));
    }
    it.store();
    (it.epochs, it.log_end, it.record) = (vec![(0, 0), (2, 10)], 4000, |_| (None, 0));
    assert_eq!([(); 2].map(|()| it.change_leader()), [10..3000, 10..10]);
    assert_eq!((it.fetch(1, 1500), it.partition.progress().lag), (vec![(10, 1509, 1)], 3990));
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
    it.fetch(1, 1);
    it.ack(1, 0, 0, RELEASE).unwrap();
    it.store();
    it.change_leader();
    assert_eq!(it.partition.deadline_ms(), Some(it.now_ms + 801), "a new leader keeps the pause");
}

#[test]
fn delayed_records_stop_no_others_and_take_16_bytes_each() {
    let mut it = Fixture::new(settings(|it| it.has_delays = true), 20_010);
    it.record = |offset| (None, if offset < 20_000 { 50 * (30_000 - offset) } else { 0 });
    assert_eq!(it.fetch(1, 500), [(20_000, 20_009, 1)]);
    assert!(it.partition.bytes() < 17 * 20_000, "{}", it.partition.bytes());
    it.ack(1, 20_000, 20_009, ACCEPT).unwrap();
    it.store();
    it.change_leader();
    it.pass(500_052);
    assert_eq!(it.fetch(1, 500), [(19_999, 19_999, 1)]);
    it.ack(1, 19_999, 19_999, ACCEPT).unwrap();
    let write = it.partition.begin_write(it.now()).unwrap();
    assert!(write.chunks.iter().all(|(_, bytes)| bytes.len() < 20), "the times aren't written again");
    it.pass(100);
    assert_eq!(
        (it.fetch(1, 500), it.scanned),
        (vec![(19_997, 19_998, 1)], 20_010),
        "the new leader has read nothing"
    );
}

#[test]
fn due_times_are_read_when_delays_are_switched_on_and_go_when_they_are_switched_off() {
    let mut it = Fixture::new(ShareSettings::default(), 10);
    it.record = |_| (None, 9000);
    it.fetch(1, 1);
    it.partition.release(MemberKey(1));
    it.partition.set_settings(0, settings(|it| it.has_delays = true));
    assert_eq!((it.fetch(1, 500), it.partition.progress().delayed), (vec![], 10));
    it.store();
    it.partition.settings.has_delays = false;
    it.change_leader();
    assert_eq!(it.fetch(1, 500), [(1, 9, 1)]);
    it.partition.settings.has_delays = true;
    it.change_leader();
    assert_eq!(it.fetch(1, 500), []);
}

#[test]
fn reading_ahead_needs_members_and_keeps_to_its_memory_also_after_a_load() {
    let mut it = Fixture::new(settings(|it| it.is_ordered = true), 50_000);
    it.record = |offset| (Some(offset.unsigned_abs() % 10), 0);
    assert_eq!(it.partition.next_scan(), None);
    it.scan();
    assert_eq!(it.partition.progress().blocked, 49_990);
    it.partition.set_surroundings(usize::MAX, false);
    it.partition.forget_unused_keys(0);
    assert!(it.partition.bytes() < 10_000);
    assert_eq!(it.fetch(1, 500), [(0, 9, 1)]);
    it.ack(1, 0, 9, ACCEPT).unwrap();
    it.store();
    for (pool_room, first) in [(300_000, 10), (0, 1010)] {
        it.pool_room = pool_room;
        it.change_leader();
        for first in (first..).step_by(10).take(100) {
            assert_eq!(it.fetch(1, 500), [(first, first + 9, 1)]);
            assert!(it.partition.progress().is_full && it.partition.bytes() < pool_room.max(32_000));
            it.ack(1, first, first + 9, ACCEPT).unwrap();
            it.store();
        }
    }
}

#[test]
fn a_new_leader_reads_only_the_batches_of_scattered_keys() {
    let mut it = Fixture::new(settings(|it| (it.is_ordered, it.has_delays) = (true, true)), 2000);
    it.record = |offset| (Some(offset.unsigned_abs()), if offset % 200 == 0 { 9_000_000 } else { 0 });
    it.fetch(1, 2000).into_iter().for_each(|(first, last, _)| it.ack(1, first, last, ACCEPT).unwrap());
    it.store();
    (it.log_end, it.scanned) = (2010, 0);
    it.change_leader();
    assert_eq!((it.fetch(1, 500), it.scanned), (vec![(2001, 2009, 1)], 110));
}

#[test]
fn the_list_says_what_each_record_waits_for() {
    let mut it = Fixture::new(settings(|it| (it.is_ordered, it.has_delays) = (true, true)), 10);
    it.record = |offset| (Some(offset.unsigned_abs() % 2), if offset == 1 { 5000 } else { 0 });
    it.fetch(7, 500);
    let listed = it.partition.list(1000, 2).into_iter();
    let listed: Vec<_> = listed
        .map(|it| (RecordState::name(it.state), it.offset, it.member, it.remaining_ms, it.predecessor))
        .collect();
    assert_eq!(
        listed,
        [
            ("held", 0, 7, 29_000, -1),
            ("delayed", 1, -1, 4001, -1),
            ("blocked", 2, -1, -1, 0),
            ("blocked", 3, -1, -1, 1)
        ]
    );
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
    assert_eq!(
        (it.fetch(3, 500), it.fetch(1, 500)),
        (vec![], vec![]),
        "a holder may fetch ahead while it works"
    );
    it.partition.release(MemberKey(2));
    it.ack(1, 1, 1, ACCEPT).unwrap();
    it.store();
    assert_eq!(it.partition.progress().locks, 1, "the end of a session ends no inherited lock");
    it.pass(30_000);
    assert_eq!(it.fetch(3, 500), [(2, 3, 1)], "the inherited lock hasn't used up a delivery");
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
        let (mut held, mut finished, mut durable) = (SortedMap::new(), SortedSet::new(), SortedSet::new());
        while durable.len() < 1200 {
            let member = random.below(4);
            match random.below(40) {
                0 => {
                    it.change_leader();
                    (finished, held) = (durable.clone(), SortedMap::new());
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
