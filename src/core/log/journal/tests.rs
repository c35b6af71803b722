//! Tests of the formats of the journal, and of what a restart concludes from its entries.

use super::*;
use crate::segment::SegmentHeader;
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;

const ID: u64 = 0xfeed;
const BLOCK: u64 = BLOCK_BYTES as u64;
const HEADER: u64 = ENTRY_HEADER_BYTES as u64;

fn key(index: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(index) }
}

fn segment(base: Offset) -> SegmentHeader {
    SegmentHeader::plain(key(0), base, 5)
}

/// The directory of entry `number`. The entries belong to two logs in turn, and each adds one record of 100 bytes.
fn directory(number: u64) -> Directory {
    let log = |number: u64| key(i32::from(number % 2 == 1));
    let (segment, records) = (SegmentHeader::plain(log(number), 0, 5), number / 2);
    Directory {
        parts: vec![Part { segment, position: BLOCK + records * 100, next: Some(records.cast_signed() + 1) }],
        pieces: vec![Piece { part: 0, len: 100 }],
        previous: vec![log(number + 1)],
        previous_size: BLOCK,
    }
}

/// An entry of one block, which was written when `durable` entries were durable.
fn entry(number: u64, durable: u64) -> FoundEntry {
    let header = EntryHeader { journal: ID, file: 0, address: number * BLOCK, durable: durable * BLOCK };
    FoundEntry {
        header,
        position: header.address,
        size: BLOCK,
        directory: directory(number),
        is_intact: true,
    }
}

fn seal(entry: &FoundEntry, index: &mut Vec<u8>) -> Vec<u8> {
    let mut bytes = vec![7; BLOCK_BYTES];
    assert_eq!(entry.directory.seal(entry.header, &mut bytes, index), BLOCK_BYTES);
    bytes
}

/// Calls `check` with each copy of `bytes` that has a bit flipped in one of its first `len` bytes.
fn with_each_flip(bytes: &[u8], len: usize, check: impl Fn(usize, Bytes)) {
    for at in 0..len {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1 << (at % 8);
        check(at, flipped.into());
    }
}

#[test]
fn an_entry_round_trips_and_damage_to_its_data_spares_its_directory() {
    let (entry, data) = (entry(3, 2), ENTRY_HEADER_BYTES..ENTRY_HEADER_BYTES + 100);
    let bytes = seal(&entry, &mut Vec::new());
    assert_eq!(FoundEntry::peek(&bytes), Some((entry.header, BLOCK_BYTES)));
    assert_eq!(FoundEntry::decode(&bytes, entry.position).as_ref(), Some(&entry));
    let len = data.end + entry.directory.size();
    assert!(bytes[len..].iter().all(|byte| *byte == 0));
    with_each_flip(&bytes, len, |at, flipped| {
        let expected = data.contains(&at).then(|| FoundEntry { is_intact: false, ..entry.clone() });
        assert_eq!(FoundEntry::decode(&flipped, entry.position), expected, "{at}");
    });
    assert!((0..len).all(|len| FoundEntry::decode(&bytes[..len], entry.position).is_none()));
}

#[test]
fn an_index_lists_all_entries_or_is_rejected() {
    let (entries, mut index) = ([entry(0, 0), entry(1, 0)], (2 * BLOCK).to_be_bytes().to_vec());
    entries.iter().for_each(|entry| drop(seal(entry, &mut index)));
    assert_eq!(decode_index(&[&index[..], &[0; 9]].concat()).unwrap(), entries);
    with_each_flip(&index, index.len(), |at, flipped| assert_eq!(decode_index(&flipped), None, "{at}"));
    assert!((0..index.len()).all(|len| decode_index(&index[..len]).is_none()));
    index[..8].copy_from_slice(&BLOCK.to_be_bytes());
    assert_eq!(decode_index(&index), None, "the size hides an entry");
    assert_eq!(decode_index(&[0; 100]), None);
}

#[test]
fn the_head_and_the_summaries_round_trip_and_no_flipped_bit_passes() {
    let head = JournalHead { journal: ID, oldest: 1, durable: 3, reported: 2, shards: 4, is_closed: true };
    let bytes = head.encode();
    assert_eq!(JournalHead::decode(&bytes.clone().into()), Some(head));
    with_each_flip(&bytes, bytes.len(), |at, flipped| {
        assert_eq!(JournalHead::decode(&flipped), None, "{at}")
    });

    let summary = |checkpoint| LogSummary { checkpoint_crc: 9, durable: 8, checkpoint };
    let summaries = vec![(key(0), summary(Bytes::new())), (key(1), summary(Bytes::from_static(b"state")))];
    let bytes = Bytes::from(encode_summaries(ID, &summaries));
    assert_eq!(decode_summaries(ID, &bytes), Ok(summaries));
    assert!(decode_summaries(ID + 1, &bytes).is_err());
    with_each_flip(&bytes, bytes.len(), |at, flipped| {
        assert!(decode_summaries(ID, &flipped).is_err(), "{at}")
    });
}

#[test]
fn only_the_names_that_a_journal_writes_are_its_files() {
    use JournalName::{Data, Head, Index, Progress, Summaries};
    let chain = |number| ChainName { journal: ID, number };
    for name in [Head(1), Summaries(2), Data(3, chain(4)), Index(5, chain(6)), Progress(7)] {
        assert_eq!(JournalName::parse(&name.to_string()), Some(name));
        assert_eq!(JournalName::parse(&format!("{name}.new")), None);
    }
    for name in ["journal-", "journal-01", "journal-0.feed.4.data", "journal-0.data", "journal-70000"] {
        assert_eq!(JournalName::parse(name), None, "{name}");
    }
    assert!(Data(0, chain(9)).to_string() < Data(0, chain(10)).to_string(), "a listing has them in order");
}

/// What a survey has concluded: the number of entries, the end offsets of both logs, and what is lost.
fn survey(head: JournalHead, entries: &[FoundEntry]) -> (u64, [Offset; 2], LostEntries) {
    let mut survey = Survey::new(head);
    entries.iter().for_each(|entry| survey.note_entry(entry.clone()));
    survey.finish();
    let end = |index| survey.logs.get(&key(index)).and_then(|log| log.end).map_or(0, |(_, next)| next);
    (survey.end / BLOCK, [0, 1].map(end), survey.lost)
}

fn head(oldest: u64, durable: u64) -> JournalHead {
    JournalHead { journal: ID, oldest: oldest * BLOCK, durable: durable * BLOCK, ..JournalHead::default() }
}

fn lost(entries: u64, partitions: &[i32], others: bool) -> LostEntries {
    LostEntries { bytes: entries * BLOCK, partitions: partitions.iter().copied().map(key).collect(), others }
}

#[test]
fn the_journal_ends_at_an_incomplete_entry_that_nothing_calls_durable() {
    let (torn, nothing) = (FoundEntry { is_intact: false, ..entry(1, 1) }, LostEntries::default());
    assert_eq!(survey(head(0, 0), &[entry(0, 0), entry(1, 0), entry(2, 0)]), (3, [2, 1], nothing.clone()));
    assert_eq!(survey(head(0, 1), &[entry(0, 0), entry(2, 1)]), (1, [1, 0], nothing.clone()));
    assert_eq!(survey(head(0, 1), &[entry(0, 0), torn.clone(), entry(2, 1)]), (1, [1, 0], nothing.clone()));
    // The next process has continued the journal in another file.
    let next = FoundEntry { header: EntryHeader { file: 1, ..torn.header }, position: 0, ..entry(1, 1) };
    assert_eq!(survey(head(0, 2), &[entry(0, 0), torn, entry(2, 1), next]), (2, [1, 1], nothing));
}

#[test]
fn a_missing_entry_that_was_durable_is_lost() {
    let without = |missing: &[u64]| -> Vec<_> {
        (0..5).filter(|number| !missing.contains(number)).map(|number| entry(number, number)).collect()
    };
    assert_eq!(survey(head(0, 0), &without(&[1])), (5, [3, 2], lost(1, &[1], false)));
    assert_eq!(survey(head(0, 0), &without(&[0, 3])), (5, [3, 1], lost(2, &[0, 1], false)));
    assert_eq!(survey(head(0, 0), &without(&[1, 2])), (5, [3, 2], lost(2, &[], true)));
    assert_eq!(survey(head(0, 5), &without(&[4])), (5, [2, 2], lost(1, &[], true)));
    assert_eq!(survey(head(2, 5), &without(&[0, 1])), (5, [3, 2], LostEntries::default()), "not needed");
    let reported = JournalHead { reported: 2 * BLOCK, ..head(0, 5) };
    assert_eq!(survey(reported, &without(&[1, 3])).2, lost(1, &[1], false), "a loss is reported once");
}

#[test]
fn a_durable_entry_with_damaged_data_stays_in_the_journal() {
    let mut survey = Survey::new(head(0, 1));
    survey.note_entry(FoundEntry { is_intact: false, ..entry(0, 0) });
    survey.finish();
    assert_eq!((survey.end, survey.damaged, &survey.lost), (BLOCK, 1, &LostEntries::default()));
    assert_eq!(survey.logs[&key(0)].first_address(), Some(HEADER));
}

/// The position, the address and the length of each extent between two positions.
fn extents(placement: &Placement, from: u64, to: u64) -> Vec<(u64, u64, usize)> {
    placement.extents(from, to).map(|it| (it.position, it.address, it.len)).collect()
}

#[test]
fn a_placement_follows_appends_sorting_and_truncation() {
    let mut placement = Placement::in_file(100);
    for (address, offset) in [(1000, 7), (1010, 8), (2000, 9), (3000, 10)] {
        placement.push(address, 10, Some(offset));
    }
    assert_eq!(extents(&placement, 0, 200), [(100, 1000, 20), (120, 2000, 10), (130, 3000, 10)]);
    assert_eq!(extents(&placement, 115, 125), [(115, 1015, 5), (120, 2000, 5)]);
    assert_eq!([7, 8, 9].map(|offset| placement.position_in_tail(offset)), [Some(100), None, Some(120)]);
    assert_eq!([0, 1001, 3001].map(|address| placement.position_at(address)), [100, 120, 140]);
    placement.sorted = 125;
    placement.forget_sorted(u64::MAX);
    assert_eq!((placement.first_unsorted(), placement.count_extents(0, 200)), (Some(2005), 2));
    placement.truncate(122);
    assert!(placement.is_sorted() && extents(&placement, 0, 200) == [(120, 2000, 2)]);
}

/// A log from the base offset, the position and the address of extents of 10 bytes.
fn journaled(pieces: &[(Offset, u64, u64)]) -> JournaledLog {
    let mut log = JournaledLog::default();
    for &(base, position, address) in pieces {
        log.push(&segment(base), Extent { position, address, len: 10 });
    }
    log
}

#[test]
fn later_bytes_replace_the_end_of_a_log_and_lost_bytes_leave_a_hole() {
    let replaced = journaled(&[(0, 100, 0), (0, 110, 50), (5, 100, 70), (0, 110, 90)]);
    assert_eq!(replaced, journaled(&[(0, 100, 0), (0, 110, 90)]));
    let holed = &journaled(&[(0, 100, 0), (0, 130, 50)]).segments[0].placement;
    assert!(holed.has_holes() && extents(holed, 0, 200) == [(100, 0, 10), (130, 50, 10)]);
}

#[test]
fn a_checkpoint_makes_earlier_and_truncated_bytes_void() {
    let log = JournaledLog { end: Some((70, 9)), ..journaled(&[(0, 100, 0), (0, 110, 50), (5, 100, 70)]) };
    let valid =
        |journal, address, cuts: &[Cut]| log.valid_part(ID, Some(JournalMark { journal, address }), cuts);
    let cut = |address, base, position| [Cut { address, base, position }];
    assert_eq!(valid(ID, 0, &[]), log);
    assert_eq!(valid(ID + 1, 80, &cut(80, 0, 0)), log, "the checkpoint is older than this journal");
    assert_eq!(valid(ID, 80, &[]), JournaledLog::default());
    assert_eq!(extents(&valid(ID, 54, &[]).segments[0].placement, 0, 200), [(114, 54, 6)]);
    assert_eq!(valid(ID, 0, &cut(80, 0, 110)), journaled(&[(0, 100, 0)]));
    assert_eq!(valid(ID, 0, &cut(60, 0, 110)).segments, journaled(&[(0, 100, 0), (5, 100, 70)]).segments);
}
