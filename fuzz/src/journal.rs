//! The fuzz target for the files of a shard's journal, and its seeds.

use super::disk::with_correct_frame;
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{PartitionIndex, TopicId, TopicPartition};
use ringlog_log::journal::{
    ChainName, Directory, ENTRY_HEADER_BYTES, EntryHeader, FoundEntry, JournalHead, JournalName, LogSummary,
    Part, Piece, Survey, decode_index, decode_summaries, encode_summaries, ring,
};
use ringlog_log::segment::SegmentHeader;
use ringlog_wire::batch::{BatchBuilder, Codec};

/// The ID of the seeds' journal. The entries of a ring were masked with the ID, and 0 leaves them as they are.
const JOURNAL: u64 = 0;
const KEY: TopicPartition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(2) };

/// An index begins with the size of the file's entries.
const INDEX_HEADER_BYTES: usize = 8;
/// The bytes of a ring's progress file that its CRC covers.
const PROGRESS_BYTES: usize = 48;

/// Decodes the input as each kind of file, as given and with its CRCs corrected. The entries that are found are then
/// examined as a restart does.
pub fn journal_files(data: &[u8]) {
    let (mut entry, mut index, mut progress) = (data.to_vec(), data.to_vec(), data.to_vec());
    correct_entry(&mut entry, true);
    let mut at = INDEX_HEADER_BYTES;
    while let Some(len) = index.get_mut(at..).and_then(|rest| correct_entry(rest, false)) {
        at += len;
    }
    if let Some(crc) = progress.get_mut(PROGRESS_BYTES..PROGRESS_BYTES + 4) {
        crc.copy_from_slice(&crc32c::crc32c(&data[..PROGRESS_BYTES]).to_be_bytes());
    }
    for bytes in [data.to_vec(), entry, index, progress, with_correct_frame(data)] {
        decode_all(&bytes.into());
    }
    let name = std::str::from_utf8(data).unwrap_or_default();
    if let Some(read) = JournalName::parse(name) {
        assert_eq!(read.to_string(), name);
    }
}

/// Corrects the CRC of the entry at the start of `bytes`, and returns its length. An index has entries without data.
fn correct_entry(bytes: &mut [u8], has_data: bool) -> Option<usize> {
    let len = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    let from = ENTRY_HEADER_BYTES + if has_data { len(48)? } else { 0 };
    let directory = bytes.get(from..from + len(52)?)?;
    let (crc, end) = (
        crc32c::crc32c_append(crc32c::crc32c(&bytes[12..ENTRY_HEADER_BYTES]), directory),
        from + directory.len(),
    );
    bytes[8..12].copy_from_slice(&crc.to_be_bytes());
    Some(end)
}

/// Returns whether a decoder accepts the bytes.
fn decode_all(bytes: &Bytes) -> bool {
    let (head, summaries) = (JournalHead::decode(bytes), decode_summaries(JOURNAL, bytes).ok());
    if let Some(head) = head {
        assert_eq!(JournalHead::decode(&head.encode().into()), Some(head));
    }
    if let Some(summaries) = &summaries {
        assert_eq!(
            decode_summaries(JOURNAL, &encode_summaries(JOURNAL, summaries).into()).as_ref(),
            Ok(summaries)
        );
    }
    let entry = FoundEntry::decode(bytes, 0);
    if let Some(entry) = &entry {
        assert_eq!(
            FoundEntry::peek(bytes).map(|(header, size)| (header, size as u64)),
            Some((entry.header, entry.size))
        );
    }
    let of_ring = ring::claimed_size(bytes).and_then(|_| ring::decode(bytes, 0).ok()).map(|it| it.entry);
    let entries: Vec<_> = decode_index(bytes).into_iter().flatten().chain(entry).chain(of_ring).collect();
    let head = head.or(ring::decode_progress(bytes));
    let is_accepted = head.is_some() || summaries.is_some() || !entries.is_empty();
    let mut survey = Survey::new(head.unwrap_or_default());
    entries.into_iter().for_each(|entry| survey.note_entry(entry));
    survey.finish();
    assert!(survey.files.iter().all(|file| file.start < file.end && file.end <= survey.end));
    is_accepted
}

/// One file of each kind, and a name.
///
/// # Panics
/// If no decoder accepts one of the files.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let (mut index, mut entry) = ((3 * BLOCK_BYTES as u64).to_be_bytes().to_vec(), vec![7; BLOCK_BYTES]);
    for nth in 0..3_u8 {
        let part = |base_offset| Part {
            segment: SegmentHeader::plain(KEY, base_offset, 1),
            position: BLOCK_BYTES as u64 + 20 * u64::from(nth),
            next: Some(base_offset + i64::from(nth)),
        };
        let directory = Directory {
            parts: vec![part(0), part(10)],
            pieces: [0, 1, 0, 1].map(|part| Piece { part, len: 10 }).to_vec(),
            previous: vec![KEY],
            previous_size: BLOCK_BYTES as u64,
        };
        let address = u64::from(nth) * BLOCK_BYTES as u64;
        directory.seal(
            EntryHeader { journal: JOURNAL, file: 1, address, durable: address },
            &mut entry,
            &mut index,
        );
    }
    entry.truncate(300);
    let head =
        JournalHead { journal: JOURNAL, oldest: 1, durable: 2, reported: 0, shards: 4, is_closed: true };
    let summary = LogSummary { checkpoint_crc: 1, durable: 2, checkpoint: Bytes::from_static(b"checkpoint") };
    let mut progress = [&b"RINGPRG\x01"[..], &[0; PROGRESS_BYTES - 8]].concat();
    progress.extend(crc32c::crc32c(&progress).to_be_bytes());
    let mut seeds = vec![
        entry,
        index,
        head.encode(),
        encode_summaries(JOURNAL, &[(KEY, summary)]),
        progress,
        ring_entry(),
    ];
    assert!(seeds.iter().all(|seed| decode_all(&Bytes::copy_from_slice(seed))), "each seed is a valid file");
    seeds.push(JournalName::Data(3, ChainName { journal: 0xabc, number: 12 }).to_string().into_bytes());
    seeds
}

/// The first entry of a ring, with one batch. No encoder of this format is left.
fn ring_entry() -> Vec<u8> {
    let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(b"value")).build();
    // The frame, the journal's ID, two sequence numbers, the position, and the number of previous partitions.
    let mut bytes = [&b"RINGJNL\x01"[..], &[0; 8 + 4 * 8 + 4]].concat();
    // The segment's partition, base offset and creation time, and whether it has gaps.
    bytes.extend([0; 20 + 8 + 8 + 1]);
    bytes.extend((BLOCK_BYTES as u64).to_be_bytes());
    bytes.extend(u32::try_from(batch.len()).expect("a small batch").to_be_bytes());
    bytes.extend_from_slice(&batch);
    with_correct_frame(&bytes)
}
