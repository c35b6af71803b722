//! The fuzz target for the files of the journal and the pages of a segment's index, and its seeds.

use super::disk::with_correct_frame;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::{LeaderEpoch, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_log::checkpoint::{Checkpoint, SegmentInfo, StoredSegment};
use ringlog_log::journal::{
    ChainHead, ChainId, Directory, ENTRY_HEADER_BYTES, EntryHeader, FileIndex, FoundEntry, Fragment,
    Generation, JournalHead, JournalName, Manifest, Part, Survey, index_chunk,
};
use ringlog_log::layout::{Layout, Location, PAGE_BYTES, Page, PageId};
use ringlog_log::plan::Erasures;
use ringlog_log::segment::SegmentHeader;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};

const JOURNAL: u64 = 0xfeed;
const CHAIN: ChainId = ChainId { run: 3, shard: 1, stream: 2 };
pub(super) const KEY: TopicPartition =
    TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(2) };
const PAGE: PageId = PageId { partition: KEY, base_offset: 0, number: 0 };

/// The first record of an index follows a frame, and the byte that marks the last chunk.
const FIRST_RECORD: usize = 17;

/// Decodes the input as each kind of file, as given and with its CRCs corrected. The entries that are found are then
/// examined as a restart does.
pub fn journal_files(data: &[u8]) {
    let (mut entry, mut index) = (data.to_vec(), data.to_vec());
    correct_entry(&mut entry, true);
    // The heads of batches lie between the records of an index, so each place is tried.
    for at in FIRST_RECORD..index.len() {
        correct_entry(&mut index[at..], false);
    }
    for bytes in [data.to_vec(), entry, with_correct_frame(&index), with_correct_frame(data)] {
        decode_all(&bytes.into());
    }
    let name = std::str::from_utf8(data).unwrap_or_default();
    if let Some(read) = JournalName::parse(name) {
        assert_eq!(read.to_string(), name);
    }
}

/// Corrects the CRC of the entry at the start of `bytes`, if one is there. An index has entries without data.
fn correct_entry(bytes: &mut [u8], has_data: bool) -> Option<()> {
    let (_, directory_at, _) = FoundEntry::peek(bytes)?;
    let len = u32::from_be_bytes(*bytes[..ENTRY_HEADER_BYTES].last_chunk()?) as usize;
    let directory = bytes.get(if has_data { directory_at } else { ENTRY_HEADER_BYTES }..)?.get(..len)?;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[12..ENTRY_HEADER_BYTES]), directory);
    bytes[8..12].copy_from_slice(&crc.to_be_bytes());
    Some(())
}

/// Returns whether a decoder accepts the bytes.
fn decode_all(bytes: &Bytes) -> bool {
    let (head, manifest) = (JournalHead::decode(bytes), Manifest::decode(bytes));
    let mut chains = Vec::new();
    if let Some(head) = &head {
        assert_eq!(JournalHead::decode(&head.encode().into()).as_ref(), Some(head));
        chains.extend(&head.chains);
    }
    if let Some(manifest) = &manifest {
        assert_eq!(Manifest::decode(&manifest.encode().into()).as_ref(), Some(manifest));
        chains.extend(&manifest.chains);
    }
    // A broker only asks what it has read for deadlines, and writes those of its own files.
    let erasures = Erasures::decode(bytes).map(|it| it.deadline(CHAIN.file(1)));
    let page = Page::decode(bytes, PAGE).ok();
    if let Some(Page { entries, end }) = &page {
        let pages = Bytes::from(Page::encode_all(PAGE, entries, *end));
        let decode =
            |(number, at)| Page::decode(&pages.slice(at..), PageId { number, ..PAGE }).expect("ours").entries;
        assert_eq!(
            &(0..).zip((0..pages.len()).step_by(PAGE_BYTES)).flat_map(decode).collect::<Vec<_>>(),
            entries
        );
    }
    let entry = FoundEntry::decode(bytes);
    if let Some(entry) = &entry {
        assert_eq!(
            FoundEntry::peek(bytes).map(|(header, _, size)| (header, size)),
            Some((entry.header, entry.size))
        );
    }
    let entries: Vec<_> = FileIndex::new(bytes.clone()).flatten().chain(entry).collect();
    if let Some(last) = entries.last() {
        chains.push(ChainHead { durable: last.end(), ..ChainHead::empty(last.header.address.chain(), 1) });
    }
    for chain in chains {
        [false, true].into_iter().for_each(|has_ended| replay(chain, has_ended, &entries));
    }
    head.is_some() || manifest.is_some() || erasures.is_some() || page.is_some() || !entries.is_empty()
}

/// Examines the entries of a chain, and takes the fragments of each log from them.
fn replay(head: ChainHead, has_ended: bool, entries: &[FoundEntry]) {
    let mut logs = SortedMap::new();
    let mut survey = Survey::new(head, has_ended, &mut logs);
    let own = entries.iter().filter(|entry| entry.header.address.chain() == head.chain());
    own.for_each(|entry| survey.note_entry(entry.clone()));
    survey.finish();
    let end = survey.end;
    assert!(end >= head.oldest && end >= head.durable && survey.lost.end <= Some(end));
    for log in logs.values() {
        for segments in [log.segments(|_| true), log.since(&checkpoint()), log.since(&Checkpoint::default())]
        {
            assert!(segments.is_sorted_by(|a, b| a.header.base_offset < b.header.base_offset));
            for fragments in segments.iter().map(|segment| &segment.fragments) {
                assert!(fragments.is_sorted_by_key(|fragment| fragment.position));
                assert!(
                    !fragments.is_empty() && fragments.iter().all(|fragment| fragment.location.end() <= end)
                );
            }
        }
    }
}

fn batch(offset: i64) -> Bytes {
    BatchBuilder::new(Codec::None, 1).record(1, None, Some(b"value")).build_at(offset, LeaderEpoch(2))
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("a small batch")
}

/// A checkpoint of the seeds' log, with two batches in different files of the journal.
pub(super) fn checkpoint() -> Checkpoint {
    let mut layout = Layout::new(0);
    for number in 0..2 {
        let (batch, position) = (batch(number.into()), layout.end());
        layout.push(Location { address: CHAIN.file(number).at(56), len: length(&batch), crc: 7 });
        layout.note_batch(&BatchMeta::read(&batch).expect("a batch of ours"), position);
    }
    let info = SegmentInfo { next_offset: 2, end: layout.end(), ..SegmentInfo::default() };
    let segments = vec![StoredSegment { info, layout: layout.stored(info.end) }];
    Checkpoint {
        segments,
        generation: Generation(1),
        covered: vec![CHAIN.file(1).at(0)],
        ..Checkpoint::default()
    }
}

/// The last of three entries without its padding, and the records of all three for an index.
fn entries() -> (Vec<u8>, Vec<u8>) {
    let (mut entry, mut records) = (Vec::new(), Vec::new());
    for nth in 0..3_u8 {
        let (batch, address) = (batch(nth.into()), CHAIN.start().plus(usize::from(nth) * BLOCK_BYTES));
        let part = |base_offset| Part {
            segment: SegmentHeader::plain(KEY, base_offset, 1),
            generation: Generation(1),
            position: (SEGMENT_HEADER_BYTES + usize::from(nth) * batch.len()) as u64,
            next: Some(base_offset + i64::from(nth) + 1),
        };
        let fragment = |part, begins_batch, ends_batch, bytes| Fragment {
            part,
            begins_batch,
            ends_batch,
            len: length(bytes),
            crc: crc32c::crc32c(bytes),
        };
        let (head, rest) = batch.split_at(batch.len() - 3);
        let directory = Directory {
            parts: vec![part(0), part(10)],
            fragments: vec![
                fragment(0, true, true, &batch),
                fragment(1, true, false, head),
                fragment(1, false, true, rest),
            ],
            follows: address,
            previous: vec![KEY],
            previous_follows: CHAIN.start(),
            oldest: CHAIN.start(),
        };
        entry = [&[0; ENTRY_HEADER_BYTES][..], &batch, &batch].concat();
        let len = entry.len() + directory.size();
        entry.resize(BLOCK_BYTES, 0);
        directory.seal(EntryHeader { journal: JOURNAL, address, durable: address }, &mut entry, &mut records);
        entry.truncate(len);
    }
    (entry, records)
}

/// A frame without the zeros after it, which mutations would mostly hit.
fn unpadded(mut file: Vec<u8>) -> Vec<u8> {
    file.truncate(16 + u32::from_be_bytes(file[8..12].try_into().expect("four bytes")) as usize);
    file
}

/// One file of each kind, and a name.
///
/// # Panics
/// If no decoder accepts one of the files.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let ((entry, records), segment) = (entries(), &checkpoint().segments[0]);
    let chains =
        vec![ChainHead { durable: CHAIN.file(2).at(4096), reported: 5, ..ChainHead::empty(CHAIN, 4) }];
    let mut seeds = vec![
        entry,
        unpadded(index_chunk(&records, true)),
        JournalHead { journal: JOURNAL, run: CHAIN.run, is_closed: true, chains: chains.clone() }.encode(),
        Manifest { journal: JOURNAL, run: CHAIN.run + 1, shards: 4, chains }.encode(),
        Erasures::of(&[(CHAIN.file(0), 1000), (CHAIN.file(1), 1000), (CHAIN.file(5), 9000)]).encode(),
        unpadded(Page::encode_all(PAGE, &segment.layout.entries, segment.info.end)),
    ];
    assert!(seeds.iter().all(|seed| decode_all(&Bytes::copy_from_slice(seed))), "each seed is a valid file");
    seeds.push(JournalName::Data(CHAIN.file(12)).to_string().into_bytes());
    seeds
}
