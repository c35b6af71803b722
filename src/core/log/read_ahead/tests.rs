use super::*;
use crate::journal::FileId;
use crate::layout::{IndexEntry, Location};
use ringlog_base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_wire::batch::{BatchBuilder, Codec};

/// The logs take turns in the journal, and each batch has a place of this size.
const LOGS: u32 = 8;
const PLACE_BYTES: u32 = 1024;
const BATCHES: Offset = 4_000;
const JOURNAL_BYTES: u32 = LOGS * PLACE_BYTES * BATCHES as u32;
const FETCH_BYTES: usize = 64 << 10;

fn batch(offset: Offset) -> Vec<u8> {
    BatchBuilder::new(Codec::None, 1)
        .record(1, None, Some(&[7; 900]))
        .build_at(offset, LeaderEpoch(0))
        .to_vec()
}

/// Performs the steps of the cursors, and counts the bytes of their reads. A segment is named by the number of its log.
struct Shard {
    cursors: Cursors<u32>,
    len: usize,
    read_bytes: u32,
}

impl Shard {
    fn new(bytes_max: usize) -> Self {
        Shard { cursors: Cursors::new(bytes_max, 1 << 30), len: batch(0).len(), read_bytes: 0 }
    }

    fn position(&self, offset: Offset) -> u64 {
        offset.cast_unsigned() * self.len as u64
    }

    fn entry(&self, log: u32, offset: Offset) -> IndexEntry {
        let address = FileId::default().at((u32::try_from(offset).unwrap() * LOGS + log) * PLACE_BYTES);
        let location = Some(Location { address, len: self.len.try_into().unwrap(), crc: 0 });
        IndexEntry { position: self.position(offset), location, ..IndexEntry::start(offset) }
    }

    fn want(&mut self, (segment, from): (u32, Offset), fetch: Option<FetchId>) -> CursorId {
        let log =
            TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(segment.cast_signed()) };
        let end = Some(FileId::default().at(JOURNAL_BYTES));
        self.cursors.want(Want { log, segment, from, max_bytes: FETCH_BYTES, end }, fetch).unwrap()
    }

    fn list(&mut self, id: CursorId, count: usize) {
        let (&Want { segment, from, .. }, known) = self.cursors.listed_end(id).unwrap();
        self.cursors.note_found(id, (from, self.position(from)));
        let first = known.map_or(from, |it| (it / self.len as u64).cast_signed());
        let upto = BATCHES.min(first + Offset::try_from(count).unwrap() + 2);
        let entries = Vec::from_iter((first..upto).map(|offset| self.entry(segment, offset)));
        let [first, upto, end] = [first, upto, BATCHES].map(|offset| self.position(offset));
        self.cursors.note_listed(id, Some(Listing::new(first, &entries, upto, end, count)));
        self.cursors.end_work(id);
    }

    fn read_ahead(&mut self, members: &[Member], valid_bytes: usize) {
        let fragments = members.iter().flat_map(|it| &it.fragments);
        let addresses = ringlog_base::SortedSet::from_iter(fragments.map(|it| it.location.address));
        let ranges = &mut addresses.iter().map(|it| *it..it.plus(self.len)).enumerate();
        for (range, _) in merge_reads(ranges, OPERATION_BYTES, usize::MAX) {
            self.read_bytes += range.end.position - range.start.position;
        }
        for member in members {
            let offsets = ((member.position / self.len as u64).cast_signed()..).take(member.fragments.len());
            self.cursors.note_gathered(
                member,
                &Vec::from_iter(offsets.map(batch)).concat().into(),
                valid_bytes,
            );
            self.cursors.end_work(member.id);
        }
    }

    /// Returns the offset after the read, or `None` if the read bypasses the read-aheads.
    fn read(&mut self, place @ (_, from): (u32, Offset), valid_bytes: usize) -> Option<Offset> {
        let id = self.want(place, None);
        loop {
            match self.cursors.step(id, from, FETCH_BYTES) {
                Step::List(lists) => lists.into_iter().for_each(|(id, count)| self.list(id, count)),
                Step::ReadAhead(members) => self.read_ahead(&members, valid_bytes),
                Step::Take(start, bytes) => {
                    assert!(start == (from, self.position(from)) && bytes[0].starts_with(&batch(from)));
                    let next =
                        from + Offset::try_from(bytes.concat().len().min(FETCH_BYTES) / self.len).unwrap();
                    self.cursors.note_served(id, (next, self.position(next)));
                    return Some(next);
                }
                Step::Bypass => return None,
                Step::Wait(_) => panic!("no work is in progress"),
            }
        }
    }

    /// Announces all places, and reads those from the index `first` on.
    fn fetch(&mut self, places: &mut [(u32, Offset)], first: usize) {
        let fetch = self.cursors.begin_fetch();
        for place in &*places {
            self.want(*place, Some(fetch));
        }
        for place in places[first..].iter_mut().filter(|place| place.1 < BATCHES) {
            place.1 = self.read(*place, usize::MAX).unwrap();
        }
    }
}

#[test]
fn logs_that_begin_apart_come_together_within_their_memory() {
    for bytes_max in [128 << 10, 4 << 20] {
        let (mut shard, mut places) = (Shard::new(bytes_max), [(0, 900), (2, 0), (4, 2_000), (6, 300)]);
        while places.iter().any(|place| place.1 < BATCHES) {
            shard.fetch(&mut places, 0);
            places.rotate_left(1);
            assert!(shard.cursors.memory_bytes() <= bytes_max / 4 * 5);
        }
        assert!(shard.read_bytes < JOURNAL_BYTES / 100 * 105, "{}", shard.read_bytes);
    }
}

#[test]
fn readers_that_are_close_share_a_pass_and_leave_a_slow_reader_behind() {
    for (pause, percent) in [(1, 110), (50, 120)] {
        let (mut shard, mut places, mut rounds) = (Shard::new(256 << 10), [(0, 200), (3, 50), (6, 0)], 0);
        while places[0].1 < BATCHES {
            let readers = places.chunks_mut(1).take(if rounds % pause == 0 { 3 } else { 2 });
            readers.for_each(|place| shard.fetch(place, 0));
            rounds += 1;
        }
        assert!(
            shard.read_bytes < JOURNAL_BYTES / 100 * percent && rounds < 200,
            "{} in {rounds}",
            shard.read_bytes
        );
    }
}

#[test]
fn a_log_near_its_end_does_not_wait_for_a_long_replay() {
    for (from, waits) in [(2_000, true), (3_500, false)] {
        let mut places = [(0, 0), (1, from)];
        Shard::new(1 << 20).fetch(&mut places, 0);
        assert_eq!(places[1].1 == from + 1, waits);
    }
}

#[test]
fn a_log_that_is_announced_but_never_read_holds_up_the_others_only_briefly() {
    let (mut shard, mut places) = (Shard::new(1 << 20), [(0, 0), (1, 1_000)]);
    let progress = [0; 5].map(|_| {
        let before = places[1].1;
        shard.fetch(&mut places, 1);
        shard.cursors.tick();
        places[1].1 - before
    });
    assert!(progress[1] == 1 && progress[4] > 60, "{progress:?}");
    (0..30).for_each(|_| shard.cursors.tick());
    assert_eq!(shard.cursors.memory_bytes(), 0);
}

#[test]
fn a_reader_that_got_only_a_part_of_a_read_causes_no_second_read() {
    let mut shard = Shard::new(1 << 20);
    let (next, read_bytes) = (shard.read((0, 0), usize::MAX), shard.read_bytes);
    assert_eq!((shard.read((0, 5), usize::MAX), shard.read_bytes), (next, read_bytes));
}

#[test]
fn the_batches_before_a_damaged_fragment_are_served_and_the_reader_gets_the_damage() {
    let mut shard = Shard::new(1 << 20);
    assert_eq!(shard.read((0, 0), 3 * shard.len + 10), Some(3));
    assert_eq!(shard.read((0, 3), 0), None);
}

#[test]
fn only_whole_batches_that_follow_each_other_are_listed() {
    let shard = Shard::new(0);
    let listed = |offsets: &[Offset], end| {
        let entry = |offset: &Offset| IndexEntry { begins_batch: *offset != 2, ..shard.entry(0, *offset) };
        let mut cursor = cursor::Cursor::default();
        cursor.move_to((0, 0));
        let entries = Vec::from_iter(offsets.iter().map(entry));
        cursor.extend(Listing::new(0, &entries, shard.position(4), shard.position(end), 10));
        (Vec::from_iter(cursor.listed().iter().map(|it| it.ends_batch)), cursor.is_last())
    };
    assert_eq!(listed(&[0, 1, 2, 3], 4), (vec![true, false, true, true], true));
    assert_eq!(listed(&[0, 1, 2, 3], 9), (vec![true, false, true], false));
    assert_eq!(listed(&[0, 1, 3], 9), (vec![true], true));
    assert_eq!(listed(&[1, 2, 3], 9), (vec![], true));
}
