//! The format of a journal entry: a header, the partitions of the previous entry, and then this entry's data.

use super::JournalMark;
use crate::segment::SegmentHeader;
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_wire::{DecodeError, Reader};

const MAGIC: &[u8; 8] = b"RINGJNL\x01";
/// Bytes before the body: the magic number, the body's length and its CRC.
const HEAD_BYTES: usize = 16;
/// Size of the journal's random ID, at the start of the body.
const KEY_BYTES: usize = 8;
/// Size of the fixed fields at the start of the body.
const NUMBERS_BYTES: usize = KEY_BYTES + 24;
const PARTITION_BYTES: usize = 20;
/// Size of a journal record's header, which precedes its batches.
const RECORD_HEAD_BYTES: usize = PARTITION_BYTES + 8 + 8 + 1 + 8 + 4;
/// The size of one partition's durable end offset in an entry.
pub const END_BYTES: usize = PARTITION_BYTES + 8;

/// Size of the largest entry.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// A reserved partition ID that marks the journal record with the partitions' durable end offsets. Earlier builds skip
/// this record, because they take it for a deleted partition.
const ENDS: TopicPartition = TopicPartition { topic: TopicId([0; 16]), partition: PartitionIndex(-1) };

/// Bytes that were appended to one segment, as stored in a journal entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRecord {
    /// The header of the segment's file, which may not exist yet.
    pub segment: SegmentHeader,
    /// Where the bytes belong in the file.
    pub position: u64,
    pub bytes: Bytes,
}

/// An entry's position in the journal, as its header states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryPlace {
    pub mark: JournalMark,
    /// The sequence number of the oldest entry that a restart has to replay.
    pub oldest: u64,
    /// Position of the entry in the journal's file.
    pub position: u64,
}

/// Encodes consecutive journal entries.
#[derive(Debug, Default)]
pub struct EntryBuilder {
    bytes: Vec<u8>,
    partitions: Vec<TopicPartition>,
    /// The partitions of the last entry that was built.
    previous: Vec<TopicPartition>,
}

impl EntryBuilder {
    /// The size of the entry as it is now.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.bytes.len().next_multiple_of(BLOCK_BYTES) as u64
    }

    /// The journal space that the entry needs after adding `records` records with `bytes` bytes in total. Includes
    /// space for one more empty entry, which may be needed to release old entries.
    #[must_use]
    pub fn room_with(&self, records: usize, bytes: usize) -> u64 {
        let partitions = self.partitions.len() + records;
        let next = HEAD_BYTES + NUMBERS_BYTES + 4 + partitions * PARTITION_BYTES;
        let this = self.bytes.len() + records * RECORD_HEAD_BYTES + bytes;
        (this.next_multiple_of(BLOCK_BYTES) + next.next_multiple_of(BLOCK_BYTES)) as u64
    }

    /// Begins an entry.
    pub fn begin(&mut self) {
        self.partitions.clear();
        self.bytes.clear();
        self.bytes.resize(HEAD_BYTES + NUMBERS_BYTES, 0);
        put_len(&mut self.bytes, self.previous.len());
        for partition in &self.previous {
            put_partition(&mut self.bytes, *partition);
        }
    }

    /// Adds a record with bytes that were appended to a segment. `copy` must append these bytes to the buffer it is
    /// given.
    pub fn push(&mut self, segment: &SegmentHeader, position: u64, copy: impl FnOnce(&mut Vec<u8>)) {
        self.put_record(segment, position, copy);
        self.partitions.push(segment.partition);
    }

    /// Adds the durable end offsets of these partitions to the entry.
    pub fn push_ends(&mut self, ends: &[(TopicPartition, Offset)]) {
        self.put_record(&SegmentHeader::plain(ENDS, 0, 0), 0, |bytes| {
            for (partition, end) in ends {
                put_partition(bytes, *partition);
                bytes.extend_from_slice(&end.to_be_bytes());
            }
        });
    }

    fn put_record(&mut self, segment: &SegmentHeader, position: u64, copy: impl FnOnce(&mut Vec<u8>)) {
        let bytes = &mut self.bytes;
        put_partition(bytes, segment.partition);
        bytes.extend_from_slice(&segment.base_offset.to_be_bytes());
        bytes.extend_from_slice(&segment.created_ms.to_be_bytes());
        bytes.push(u8::from(segment.has_offset_gaps));
        bytes.extend_from_slice(&position.to_be_bytes());
        let len_at = bytes.len();
        put_len(bytes, 0);
        copy(bytes);
        let len = u32::try_from(bytes.len() - len_at - 4).expect("an entry is small");
        bytes[len_at..len_at + 4].copy_from_slice(&len.to_be_bytes());
    }

    /// Completes the entry. Returns its bytes, which the writer has to pad with zeros to whole blocks.
    pub fn finish(&mut self, place: EntryPlace) -> &[u8] {
        let EntryPlace { mark: JournalMark { journal, sequence }, oldest, position } = place;
        for (index, number) in [journal, sequence, oldest, position].into_iter().enumerate() {
            let at = HEAD_BYTES + index * 8;
            self.bytes[at..at + 8].copy_from_slice(&number.to_be_bytes());
        }
        let (head, body) = self.bytes.split_at_mut(HEAD_BYTES);
        mask(&mut body[KEY_BYTES..], journal);
        head[..8].copy_from_slice(MAGIC);
        head[8..12].copy_from_slice(&u32::try_from(body.len()).expect("an entry is small").to_be_bytes());
        head[12..16].copy_from_slice(&crc32c::crc32c(body).to_be_bytes());
        std::mem::swap(&mut self.previous, &mut self.partitions);
        &self.bytes
    }

    /// Forgets the entry that was finished last, because it couldn't be written.
    pub fn retract(&mut self) {
        std::mem::swap(&mut self.previous, &mut self.partitions);
    }
}

/// Masks the rest of the body with the journal's random ID. Clients don't know the ID, so they can't produce records
/// that recovery would mistake for a journal entry.
fn mask(body: &mut [u8], journal: u64) {
    let key = journal.to_be_bytes();
    let (words, rest) = body.as_chunks_mut::<8>();
    for word in words {
        *word = (u64::from_ne_bytes(*word) ^ u64::from_ne_bytes(key)).to_ne_bytes();
    }
    rest.iter_mut().zip(key).for_each(|(byte, key)| *byte ^= key);
}

fn put_len(bytes: &mut Vec<u8>, len: usize) {
    bytes.extend_from_slice(&u32::try_from(len).expect("an entry is small").to_be_bytes());
}

fn put_partition(bytes: &mut Vec<u8>, key: TopicPartition) {
    bytes.extend_from_slice(&key.topic.0);
    bytes.extend_from_slice(&key.partition.0.to_be_bytes());
}

/// A decoded journal entry with a valid checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub place: EntryPlace,
    /// The partitions of the previous entry.
    pub previous: Vec<TopicPartition>,
    pub records: Vec<JournalRecord>,
    /// The durable end offsets of partitions whose batches were written directly to segment files, bypassing the
    /// journal.
    pub ends: Vec<(TopicPartition, Offset)>,
    /// The entry's size in the file, a multiple of the block size.
    pub size: u64,
}

impl EntryPlace {
    /// Whether this entry closed the journal, which means that no earlier entry was needed any more.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.oldest > self.mark.sequence
    }
}

impl Entry {
    /// Reads an entry's declared size from its first block, `head`. `None` if no entry begins there.
    #[must_use]
    pub fn claimed_size(head: &[u8]) -> Option<usize> {
        let size = entry_len(head)?.next_multiple_of(BLOCK_BYTES);
        (size <= ENTRY_BYTES_MAX).then_some(size)
    }

    /// Decodes the entry at the start of `bytes`, which were read from `position` in the file. `None` if no valid entry
    /// starts there.
    #[must_use]
    pub fn decode(bytes: &[u8], position: u64) -> Option<Self> {
        let body = bytes.get(HEAD_BYTES..entry_len(bytes)?);
        let body = body.filter(|body| number32(bytes, 12) == Some(crc32c::crc32c(body)))?;
        let size = (HEAD_BYTES + body.len()).next_multiple_of(BLOCK_BYTES) as u64;
        let journal = u64::from_be_bytes(*body.first_chunk()?);
        let mut unmasked = body[KEY_BYTES..].to_vec();
        mask(&mut unmasked, journal);
        let entry = Self::decode_body(journal, unmasked.into(), size).ok()?;
        (entry.place.position == position).then_some(entry)
    }

    /// Decodes the part of the body after the journal's random ID.
    fn decode_body(journal: u64, body: Bytes, size: u64) -> Result<Self, DecodeError> {
        let mut r = Reader::new(body);
        let mark = JournalMark { journal, sequence: r.i64()?.cast_unsigned() };
        let (oldest, position) = (r.i64()?.cast_unsigned(), r.i64()?.cast_unsigned());
        let place = EntryPlace { mark, oldest, position };
        let previous = (0..r.u32()?).map(|_| read_partition(&mut r)).collect::<Result<_, _>>()?;
        let (mut records, mut ends) = (Vec::new(), Vec::new());
        while r.remaining() > 0 {
            let record = read_record(&mut r)?;
            if record.segment.partition != ENDS {
                records.push(record);
                continue;
            }
            let mut list = Reader::new(record.bytes);
            while list.remaining() > 0 {
                ends.push((read_partition(&mut list)?, list.i64()?));
            }
        }
        Ok(Entry { place, previous, records, ends, size })
    }
}

/// The length of an entry without its padding, if the magic number is right.
fn entry_len(entry: &[u8]) -> Option<usize> {
    let len = usize::try_from(number32(entry, 8)?).ok()?;
    HEAD_BYTES.checked_add(len).filter(|_| entry.starts_with(MAGIC))
}

fn number32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn read_partition(r: &mut Reader) -> Result<TopicPartition, DecodeError> {
    Ok(TopicPartition { topic: TopicId(r.uuid()?), partition: PartitionIndex(r.i32()?) })
}

fn read_record(r: &mut Reader) -> Result<JournalRecord, DecodeError> {
    let plain = SegmentHeader::plain(read_partition(r)?, r.i64()?, r.i64()?);
    let segment = SegmentHeader { has_offset_gaps: r.bool()?, ..plain };
    let position = r.i64()?.cast_unsigned();
    let len = usize::try_from(r.u32()?).map_err(|_| DecodeError::Length)?;
    Ok(JournalRecord { segment, position, bytes: r.take(len)? })
}
