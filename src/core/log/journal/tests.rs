//! Tests of the formats of the journal, and of what a restart concludes from its entries.

use super::*;
use crate::checkpoint::{Checkpoint, SegmentInfo, StoredSegment};
use crate::codec::{FRAME_BYTES, framed, put_field};
use crate::segment::SegmentHeader;
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::random::Random;
use ringlog_base::{Offset, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};

const ID: u64 = 0xfeed;
const BLOCK: u64 = BLOCK_BYTES as u64;
const CHAIN: ChainId = ChainId { run: 3, shard: 2, stream: 1 };

fn key(index: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(index) }
}

fn batch() -> Bytes {
    BatchBuilder::new(Codec::None, 1).record(1, Some(b"key"), Some(b"value")).build()
}

/// The address after this many entries of one block. A file has three of them.
fn after(entries: u32) -> Address {
    entries
        .checked_sub(1)
        .map_or(CHAIN.start(), |last| CHAIN.file(last / 3).at((last % 3 + 1) * BLOCK as u32))
}

/// Entry `number`, which was written when `durable` entries were durable. The entries belong to two logs in turn, and
/// each adds one record.
fn entry(number: u32, durable: u32) -> FoundEntry {
    let (log, records, batch) = (|number: u32| key(i32::from(number % 2 == 1)), number / 2, batch());
    let (len, crc) = (batch.len() as u32, crc32c::crc32c(&batch));
    let (segment, position) = (SegmentHeader::plain(log(number), 0, 5), BLOCK + u64::from(records * len));
    let directory = Directory {
        parts: vec![Part {
            segment,
            generation: Generation(9),
            position,
            next: Some(i64::from(records) + 1),
        }],
        fragments: vec![Fragment { part: 0, begins_batch: true, ends_batch: true, len, crc }],
        follows: after(number),
        previous: vec![log(number + 1)],
        previous_follows: after(number.saturating_sub(1)),
        oldest: after(number / 2),
    };
    let address = CHAIN.file(number / 3).at(number % 3 * BLOCK as u32);
    let header = EntryHeader { journal: ID, address, durable: after(durable) };
    let heads = vec![Some(BatchHead { meta: BatchMeta::read(&batch).unwrap(), marker: None })];
    FoundEntry { header, size: BLOCK_BYTES, directory, heads, damaged: Vec::new() }
}

fn torn(entry: FoundEntry) -> FoundEntry {
    FoundEntry { heads: vec![None], damaged: vec![0], ..entry }
}

fn seal(entry: &FoundEntry, index: &mut Vec<u8>) -> Vec<u8> {
    let mut bytes = [&[7; ENTRY_HEADER_BYTES], &batch()[..], &[7; BLOCK_BYTES]].concat();
    assert_eq!(entry.directory.seal(entry.header, &mut bytes, index), BLOCK_BYTES);
    bytes.truncate(BLOCK_BYTES);
    bytes
}

/// Calls `check` with each copy of `bytes` that has one bit flipped in its first `len` bytes, and with that byte's index.
fn with_each_flip(bytes: &[u8], len: usize, check: impl Fn(usize, Bytes)) {
    for bit in 0..len * 8 {
        let mut flipped = bytes.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        check(bit / 8, flipped.into());
    }
}

#[test]
fn an_entry_round_trips_and_damage_to_its_data_spares_its_directory() {
    let (entry, data) = (entry(4, 2), ENTRY_HEADER_BYTES..ENTRY_HEADER_BYTES + batch().len());
    let bytes = seal(&entry, &mut Vec::new());
    assert_eq!(FoundEntry::peek(&bytes), Some((entry.header, data.end, BLOCK_BYTES)));
    assert_eq!(FoundEntry::decode(&bytes).as_ref(), Some(&entry));
    let without_data = FoundEntry { heads: vec![None], ..entry.clone() };
    assert_eq!(FoundEntry::decode_directory(&bytes, &bytes[data.end..]), Some(without_data));
    let len = data.end + entry.directory.size();
    assert!(bytes[len..].iter().all(|byte| *byte == 0));
    with_each_flip(&bytes, len, |at, flipped| {
        assert_eq!(FoundEntry::decode(&flipped), data.contains(&at).then(|| torn(entry.clone())), "{at}");
    });
    assert!((0..len).all(|len| FoundEntry::decode(&bytes[..len]).is_none()));
}

#[test]
fn a_valid_batch_of_another_log_counts_as_damage() {
    let mut bytes = seal(&entry(0, 0), &mut Vec::new());
    let foreign = BatchBuilder::new(Codec::None, 1).record(1, Some(b"key"), Some(b"other")).build();
    bytes[ENTRY_HEADER_BYTES..][..foreign.len()].copy_from_slice(&foreign);
    assert_eq!(FoundEntry::decode(&bytes), Some(torn(entry(0, 0))));
}

#[test]
fn an_index_lists_its_entries_up_to_the_first_damaged_chunk() {
    let chunks = [vec![entry(0, 0)], vec![entry(1, 0), entry(2, 1)]];
    let records = chunks.each_ref().map(|entries| {
        let mut records = Vec::new();
        entries.iter().for_each(|entry| drop(seal(entry, &mut records)));
        records
    });
    let file = [index_chunk(&records[0], false), index_chunk(&records[1], true)].concat();
    let read = |bytes: Bytes| {
        let mut index = FileIndex::new(bytes);
        (index.by_ref().collect::<Vec<_>>(), index.is_complete)
    };
    assert_eq!(read(file.repeat(2).into()), (chunks.to_vec(), true), "nothing counts after the last chunk");
    for (chunk, records) in records.iter().enumerate() {
        let (before, rest) = file.split_at(chunk * BLOCK_BYTES);
        let (len, expected) = (FRAME_BYTES + 1 + records.len(), (chunks[..chunk].to_vec(), false));
        with_each_flip(rest, len, |at, flipped| {
            assert_eq!(read([before, &flipped].concat().into()), expected, "{at}")
        });
        assert!((0..len).all(|len| read([before, &rest[..len]].concat().into()) == expected));
    }
}

/// Checks a format that has a frame and tagged fields.
fn check_format<T: PartialEq + std::fmt::Debug>(value: T, bytes: Vec<u8>, decode: fn(&Bytes) -> Option<T>) {
    with_each_flip(&bytes, bytes.len(), |at, flipped| assert_eq!(decode(&flipped), None, "{at}"));
    let mut later = Vec::new();
    put_field(&mut later, 1000, |bytes| bytes.extend_from_slice(b"a later version's"));
    later.extend_from_slice(&bytes[FRAME_BYTES..]);
    assert_eq!(decode(&framed(bytes.first_chunk().unwrap(), &later).into()).as_ref(), Some(&value));
    assert_eq!(decode(&bytes.into()), Some(value));
}

#[test]
fn heads_and_manifests_round_trip_and_skip_unknown_fields_and_no_flipped_bit_passes() {
    let chain = ChainId { run: u32::MAX, shard: u16::MAX, stream: 3 };
    let chains =
        vec![
            ChainHead { durable: chain.file(7).at(9), reported: u32::MAX, ..ChainHead::empty(chain, 256) };
            STREAMS
        ];
    let head = JournalHead { journal: ID, run: u32::MAX, is_closed: true, chains: chains.clone() };
    assert!(head.encode().len() <= ringlog_base::limits::SECTOR_BYTES);
    check_format(head.clone(), head.encode(), JournalHead::decode);
    let manifest = Manifest { journal: ID, run: 3, shards: 2, chains };
    check_format(manifest.clone(), manifest.encode(), Manifest::decode);

    let [covered, next] =
        [Manifest { chains: Vec::new(), ..manifest }, Manifest { run: 4, ..manifest.clone() }];
    assert_eq!(Manifest::newest([covered.clone(), manifest]).as_ref(), Some(&covered));
    assert_eq!(Manifest::newest([next.clone(), covered]), Some(next));
}

#[test]
fn only_the_names_that_a_journal_writes_are_its_files() {
    use JournalName::{Data, Head, Index};
    for name in [Head(1), Data(CHAIN.file(4)), Index(CHAIN.file(u32::MAX))] {
        assert_eq!(JournalName::parse(&name.to_string()), Some(name));
        assert_eq!(JournalName::parse(&format!("{name}.new")), None);
    }
    for name in ["journal-", "journal-01", "journal-0.3-1.4.data", "journal-0.data", "journal-70000"] {
        assert_eq!(JournalName::parse(name), None, "{name}");
    }
    assert!(
        Data(CHAIN.file(9)).to_string() < Data(CHAIN.file(10)).to_string(),
        "a listing has them in order"
    );
}

/// What a survey has concluded: the end of the chain, the end offsets of both logs, and what is lost.
fn survey(head: ChainHead, has_ended: bool, entries: &[FoundEntry]) -> (Address, [Offset; 2], LostEntries) {
    let mut logs = SortedMap::new();
    let mut survey = Survey::new(head, has_ended, &mut logs);
    entries.iter().for_each(|entry| survey.note_entry(entry.clone()));
    survey.finish();
    let (end, lost) = (survey.end, survey.lost);
    (end, [0, 1].map(|index| logs.get(&key(index)).map_or(0, |log| log.segments(|_| true)[0].next)), lost)
}

fn head(oldest: u32, durable: u32) -> ChainHead {
    ChainHead { oldest: after(oldest), durable: after(durable), shards: 1, reported: 0 }
}

fn lost(end: u32, partitions: &[i32], others: bool) -> LostEntries {
    LostEntries { end: Some(after(end)), partitions: partitions.iter().copied().map(key).collect(), others }
}

#[test]
fn a_chain_ends_at_an_incomplete_entry_that_nothing_calls_durable() {
    let (all, nothing) = ([0, 1, 2, 3].map(|number| entry(number, 0)), LostEntries::default);
    assert_eq!(survey(head(0, 0), false, &all), (after(4), [2, 2], nothing()));
    assert_eq!(survey(head(0, 1), false, &[entry(0, 0), entry(2, 1)]), (after(1), [1, 0], nothing()));
    let with_torn = [entry(0, 0), torn(entry(1, 1)), entry(2, 1)];
    assert_eq!(survey(head(0, 1), false, &with_torn), (after(1), [1, 0], nothing()));
    assert_eq!(survey(head(0, 2), true, &all), (after(2), [1, 1], nothing()), "a start has ended it there");
}

#[test]
fn a_missing_entry_that_was_durable_is_lost() {
    let without = |head, missing: &[u32]| {
        let numbers = (0..5).filter(|number| !missing.contains(number));
        survey(head, false, &numbers.map(|number| entry(number, number)).collect::<Vec<_>>())
    };
    assert_eq!(without(head(0, 0), &[1]), (after(5), [3, 2], lost(2, &[1], false)));
    assert_eq!(without(head(0, 0), &[0, 3]), (after(5), [3, 1], lost(4, &[0, 1], false)));
    assert_eq!(without(head(0, 0), &[1, 2]), (after(5), [3, 2], lost(3, &[], true)));
    assert_eq!(without(head(0, 5), &[4]), (after(5), [2, 2], lost(5, &[], true)));
    assert_eq!(without(head(2, 5), &[0, 1]), (after(5), [3, 2], LostEntries::default()), "not needed");
}

#[test]
fn a_survey_has_all_that_was_durable_or_reports_it_and_raises_no_false_alarm() {
    Seeds::new(500, 50_000).run(|seed| {
        let (random, mut durable, mut found) = (&mut Random::new(seed), 0, SortedMap::new());
        for number in 0..10 {
            durable += random.below((number - durable + 1).into()) as u32;
            let entry = if random.chance(10) { torn(entry(number, durable)) } else { entry(number, durable) };
            found.extend(random.chance(85).then_some((number, entry)));
        }
        let head = head(0, random.below(11) as u32);
        let promised = found.values().map(|it| it.header.durable).fold(head.durable, Address::max);
        let is_whole = |number| found.get(&number).is_some_and(|it| it.damaged.is_empty());
        let end = (0..=10).find(|number| after(*number) >= promised && !is_whole(*number)).unwrap();
        let missing: Vec<u32> = (0..end).filter(|number| !found.contains_key(number)).collect();
        let next = [0, 1].map(|log| {
            found.range(..end).rfind(|it| it.0 % 2 == log).map_or(0, |it| i64::from(it.0 / 2 + 1))
        });

        let (found_end, found_next, lost) = survey(head, false, &found.into_values().collect::<Vec<_>>());
        assert_eq!(
            (found_end, found_next, lost.end),
            (after(end), next, missing.last().map(|last| after(last + 1)))
        );
        let losers = missing.iter().map(|number| key((number % 2).cast_signed())).collect();
        assert!(lost.partitions == losers || (lost.others && lost.partitions.is_subset(&losers)), "{lost:?}");
    });
}

#[test]
fn a_loss_has_the_same_fingerprint_at_each_start_and_another_loss_has_another() {
    let fingerprint = |is_indexed, missing: u32| {
        let mut logs = SortedMap::new();
        let mut survey = Survey::new(head(0, 5), true, &mut logs);
        let note = if is_indexed { Survey::note_indexed } else { Survey::note_entry };
        (0..5).filter(|it| *it != missing).for_each(|number| note(&mut survey, entry(number, number)));
        survey.finish();
        survey.fingerprint
    };
    assert_eq!([fingerprint(false, 9), fingerprint(true, 9)], [0, 0]);
    assert_eq!(fingerprint(false, 1), fingerprint(true, 1));
    assert!(![0, fingerprint(false, 2)].contains(&fingerprint(false, 1)));
}

#[test]
fn a_durable_entry_with_damaged_data_stays_in_the_chain() {
    let mut logs = SortedMap::new();
    let mut survey = Survey::new(head(0, 1), false, &mut logs);
    survey.note_entry(torn(entry(0, 0)));
    survey.finish();
    assert_eq!((survey.end, survey.damaged, &survey.lost), (after(1), 1, &LostEntries::default()));
    let fragment = logs[&key(0)].segments(|_| true)[0].fragments[0];
    assert!(fragment.is_damaged && fragment.location.address == after(0).plus(ENTRY_HEADER_BYTES));
}

/// A log from fragments of 10 bytes: generation, run, base offset, the fragment's index in its segment, and whether it ends a
/// batch. The CRC of each is its index in this list.
fn journaled(fragments: &[(u64, u32, Offset, u64, bool)]) -> JournaledLog {
    let mut logs = SortedMap::new();
    for (&(generation, run, base, index, ends_batch), crc) in fragments.iter().zip(0..) {
        let (mut entry, segment) = (entry(crc, 0), SegmentHeader::plain(key(0), base, 5));
        let (position, next) = (BLOCK + index * 10, ends_batch.then_some(base + index.cast_signed() + 1));
        entry.header.address.file.chain.run = run;
        entry.directory.parts = vec![Part { segment, generation: Generation(generation), position, next }];
        entry.directory.fragments = vec![Fragment { part: 0, begins_batch: true, ends_batch, len: 10, crc }];
        JournaledLog::add_entry(&mut logs, &entry, |_, _| true);
    }
    logs.remove(&key(0)).unwrap()
}

/// The fragments, by their indexes in the list of `journaled`.
fn kept(segments: Vec<JournaledSegment>) -> Vec<u32> {
    segments.iter().flat_map(|it| &it.fragments).map(|fragment| fragment.location.crc).collect()
}

#[test]
fn later_bytes_replace_the_end_of_a_log_and_lost_bytes_leave_a_hole() {
    let all = |fragments: &[_]| kept(journaled(fragments).segments(|_| true));
    let truncated =
        [(1, 1, 0, 0, true), (1, 1, 0, 1, true), (1, 1, 0, 2, true), (1, 1, 5, 0, true), (2, 1, 0, 1, true)];
    assert_eq!(all(&truncated), [0, 4]);
    assert_eq!(all(&[(1, 1, 0, 0, true), (1, 1, 0, 3, true)]), [0, 1]);
    assert_eq!(all(&[(1, 1, 0, 1, true), (1, 1, 0, 0, true)]), [1, 0], "the log has changed its stream");
    let interrupted = [(1, 1, 0, 0, true), (1, 1, 0, 1, false), (1, 2, 5, 0, true), (1, 2, 9, 0, false)];
    assert_eq!(all(&interrupted), [0, 2], "a batch without its last fragment is left out");
}

#[test]
fn only_later_fragments_of_its_generation_continue_a_checkpoint() {
    let log = journaled(&[(1, 1, 0, 0, true), (1, 1, 0, 1, true), (1, 1, 5, 0, true), (2, 1, 0, 1, true)]);
    let since = |generation, local_start, last: Option<(Offset, u64)>| {
        let segment = |(base_offset, fragments): (Offset, u64)| {
            let (next_offset, end) = (base_offset + fragments.cast_signed(), BLOCK + fragments * 10);
            let info = SegmentInfo { base_offset, next_offset, end, ..SegmentInfo::default() };
            StoredSegment { info, ..StoredSegment::default() }
        };
        let (generation, segments) = (Generation(generation), last.map(segment).into_iter().collect());
        kept(log.since(&Checkpoint { generation, local_start, segments, ..Checkpoint::default() }))
    };
    assert_eq!([since(1, 0, None), since(1, 0, Some((0, 1)))], [vec![0, 1, 2], vec![1, 2]]);
    assert_eq!([since(1, 5, None), since(1, 0, Some((5, 1)))], [vec![2], vec![]]);
    assert_eq!([since(2, 0, Some((0, 1))), since(3, 0, None)], [vec![3], vec![]]);
    assert_eq!(log.newest_generation(), Some(Generation(2)));
    assert!(Generation(Generation::before_run(1).0 + 1_000_000) < Generation::before_run(2));
}
