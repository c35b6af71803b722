//! The format of a journal entry, and of the index of a journal file. All numbers are big-endian.
//!
//! | section of an entry | content |
//! |---|---|
//! | header | magic number; CRC-32C of the rest of the header and the directory; where the entry belongs |
//! | data | record batches in the order of their appends; a large batch may continue in the next entry |
//! | directory | `Directory`: which bytes of the data belong to which segment, with a CRC-32C for each fragment |
//! | padding | zeros up to the next block |
//!
//! The index of a file has all of each entry that a restart needs: header, directory, and the head of each batch. It is
//! written in chunks, each with a checksum and padded to whole blocks.

use super::{Address, ChainId, Generation};
use crate::codec::{self, PARTITION_BYTES, framed, put_len, put_partition, read_u64, unframed};
use crate::segment::SegmentHeader;
use bytes::Bytes;
use ringlog_base::limits::{BATCH_HEADER_BYTES, BLOCK_BYTES, CHUNK_BYTES_MAX};
use ringlog_base::{Offset, TopicPartition};
use ringlog_wire::batch::{BatchMeta, EndMarker};
use ringlog_wire::{DecodeError, Reader};

const MAGIC: &[u8; 8] = b"RINGJNL\x03";
const INDEX_MAGIC: &[u8; 8] = b"RINGJIX\x01";

/// Size of an entry's header, which the data follows.
pub const ENTRY_HEADER_BYTES: usize = 56;

/// Size of the largest entry.
pub const ENTRY_BYTES_MAX: usize = CHUNK_BYTES_MAX;

/// Size of the largest fragment. A reader needs the whole fragment to verify it.
pub const FRAGMENT_BYTES_MAX: usize = 256 << 10;

/// The head of a batch has at most this many bytes. The first fragment of a batch has at least the head.
pub const HEAD_BYTES_MAX: usize = 255;

/// The part of the header that its CRC doesn't cover: the magic number and the CRC itself.
const UNCHECKED_BYTES: usize = 12;
const PART_BYTES: usize = PARTITION_BYTES + 8 + 8 + 8 + 1 + 8 + 8;
const FRAGMENT_BYTES: usize = 2 + 1 + 4 + 4;
/// A directory has three addresses and three counts.
const DIRECTORY_BYTES_MIN: usize = 3 * 8 + 3 * 4;

/// Where an entry belongs. A file that is used again still has old entries, which have another address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// The ID of the data directory's journal: a random number. Clients don't know the ID, so they can't produce
    /// records that a restart would mistake for an entry.
    pub journal: u64,
    pub address: Address,
    /// All entries of the chain below this address were durable when this entry was written.
    pub durable: Address,
}

/// The bytes of one segment in an entry. They are consecutive in the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The header of the segment's file, which may not exist.
    pub segment: SegmentHeader,
    pub generation: Generation,
    /// Where the first byte belongs in the segment.
    pub position: u64,
    /// The offset after the last batch that ends in this entry. `None` if no batch does.
    pub next: Option<Offset>,
}

/// A batch in an entry's data, or a part of a large batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fragment {
    /// The index of the part that the bytes belong to.
    pub part: u16,
    pub begins_batch: bool,
    pub ends_batch: bool,
    pub len: u32,
    /// The CRC-32C of the bytes. A batch's own CRC would also fit another partition's batch in a stale sector.
    pub crc: u32,
}

/// The contents of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    pub parts: Vec<Part>,
    /// The fragments, in the order in which they are in the data.
    pub fragments: Vec<Fragment>,
    /// The end of the previous entry of the chain, which may be in the previous file.
    pub follows: Address,
    /// The partitions of the previous entry, which have lost records if that entry is damaged.
    pub previous: Vec<TopicPartition>,
    /// What the previous entry follows; the same as `follows` if its partitions aren't listed.
    pub previous_follows: Address,
    /// `ChainHead::oldest` when the entry was written. A restart uses it if the head is lost.
    pub oldest: Address,
}

impl Directory {
    /// The bytes by which another fragment can make a directory grow.
    pub const GROWTH_BYTES_MAX: usize = PART_BYTES + FRAGMENT_BYTES;

    /// The size of the encoded directory.
    #[must_use]
    pub fn size(&self) -> usize {
        DIRECTORY_BYTES_MIN
            + self.parts.len() * PART_BYTES
            + self.fragments.len() * FRAGMENT_BYTES
            + self.previous.len() * PARTITION_BYTES
    }

    /// Completes an entry whose data is in `entry` after the space for the header, and appends its record to `index`.
    /// Returns the size of the entry. `entry` must have room for the directory and the padding.
    pub fn seal(&self, header: EntryHeader, entry: &mut [u8], index: &mut Vec<u8>) -> usize {
        let data_end =
            ENTRY_HEADER_BYTES + self.fragments.iter().map(|fragment| fragment.len as usize).sum::<usize>();
        let (start, Address { file, position }) = (index.len(), header.address);
        index.extend_from_slice(MAGIC);
        index.extend_from_slice(&[0; 4]);
        index.extend_from_slice(&file.chain.run.to_be_bytes());
        index.extend_from_slice(&header.journal.to_be_bytes());
        index.extend_from_slice(&u64::from(file.number).to_be_bytes());
        index.extend_from_slice(&file.chain.shard.to_be_bytes());
        index.extend_from_slice(&u16::from(file.chain.stream).to_be_bytes());
        index.extend_from_slice(&position.to_be_bytes());
        header.durable.encode_in_chain(index);
        put_len(index, data_end - ENTRY_HEADER_BYTES);
        put_len(index, self.size());
        self.encode(index);
        let encoded = &mut index[start..];
        let crc = crc32c::crc32c(&encoded[UNCHECKED_BYTES..]);
        encoded[MAGIC.len()..UNCHECKED_BYTES].copy_from_slice(&crc.to_be_bytes());

        let (header, directory) = encoded.split_at(ENTRY_HEADER_BYTES);
        let end = data_end + directory.len();
        let size = end.next_multiple_of(BLOCK_BYTES);
        entry[..ENTRY_HEADER_BYTES].copy_from_slice(header);
        entry[data_end..end].copy_from_slice(directory);
        entry[end..size].fill(0);
        for (_, bytes) in self.with_bytes(&entry[ENTRY_HEADER_BYTES..]).filter(|(it, _)| it.begins_batch) {
            let head = BatchHead::bytes_of(bytes);
            index.push(u8::try_from(head.len()).expect("a head is short"));
            index.extend_from_slice(head);
        }
        size
    }

    /// Each fragment with its bytes. `data` must have all of them.
    fn with_bytes<'a>(&'a self, mut data: &'a [u8]) -> impl Iterator<Item = (&'a Fragment, &'a [u8])> {
        self.fragments.iter().map(move |fragment| {
            let bytes;
            (bytes, data) = data.split_at(fragment.len as usize);
            (fragment, bytes)
        })
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        put_len(bytes, self.parts.len());
        for Part { segment, generation, position, next } in &self.parts {
            put_partition(bytes, segment.partition);
            bytes.extend_from_slice(&generation.0.to_be_bytes());
            bytes.extend_from_slice(&segment.base_offset.to_be_bytes());
            bytes.extend_from_slice(&segment.created_ms.to_be_bytes());
            bytes.push(u8::from(segment.has_offset_gaps));
            bytes.extend_from_slice(&position.to_be_bytes());
            bytes.extend_from_slice(&next.unwrap_or(-1).to_be_bytes());
        }
        put_len(bytes, self.fragments.len());
        for fragment in &self.fragments {
            bytes.extend_from_slice(&fragment.part.to_be_bytes());
            bytes.push(u8::from(fragment.begins_batch) | u8::from(fragment.ends_batch) << 1);
            bytes.extend_from_slice(&fragment.len.to_be_bytes());
            bytes.extend_from_slice(&fragment.crc.to_be_bytes());
        }
        [self.follows, self.previous_follows, self.oldest]
            .into_iter()
            .for_each(|it| it.encode_in_chain(bytes));
        put_len(bytes, self.previous.len());
        for &partition in &self.previous {
            put_partition(bytes, partition);
        }
    }

    fn decode(bytes: Bytes, chain: ChainId) -> Result<Self, DecodeError> {
        let (r, mut directory) = (&mut Reader::new(bytes), Directory::default());
        for _ in 0..r.u32()? {
            let (partition, generation) = (r.topic_partition()?, Generation(read_u64(r)?));
            let plain = SegmentHeader::plain(partition, r.i64()?, r.i64()?);
            let segment = SegmentHeader { has_offset_gaps: r.bool()?, ..plain };
            let (position, next) = (codec::position(read_u64(r)?)?, Some(r.i64()?).filter(|next| *next >= 0));
            directory.parts.push(Part { segment, generation, position, next });
        }
        for _ in 0..r.u32()? {
            let (part, flags, len, crc) = (r.i16()?.cast_unsigned(), r.i8()?, r.u32()?, r.u32()?);
            if usize::from(part) >= directory.parts.len()
                || !(1..=FRAGMENT_BYTES_MAX).contains(&(len as usize))
            {
                return Err(DecodeError::Value);
            }
            let (begins_batch, ends_batch) = (flags & 1 != 0, flags & 2 != 0);
            directory.fragments.push(Fragment { part, begins_batch, ends_batch, len, crc });
        }
        for address in [&mut directory.follows, &mut directory.previous_follows, &mut directory.oldest] {
            *address = Address::decode_in_chain(r, chain)?;
        }
        for _ in 0..r.u32()? {
            directory.previous.push(r.topic_partition()?);
        }
        Ok(directory)
    }
}

/// What a restart needs of a batch to restore the leader epochs, the producers and their transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHead {
    pub meta: BatchMeta,
    pub marker: Option<EndMarker>,
}

impl BatchHead {
    /// The header at the start of a fragment. A control batch is short, and its record is needed too.
    pub(super) fn bytes_of(fragment: &[u8]) -> &[u8] {
        let is_control = BatchMeta::read(fragment).is_some_and(|meta| meta.is_control());
        &fragment[..fragment.len().min(if is_control { HEAD_BYTES_MAX } else { BATCH_HEADER_BYTES })]
    }

    /// `None` if the bytes don't suffice, so that the batch has to be read.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let meta = BatchMeta::read(bytes).filter(|meta| !meta.is_control() || meta.bytes == bytes.len())?;
        Some(BatchHead { meta, marker: EndMarker::read(bytes) })
    }
}

/// The fields of an entry's header, before their CRC is checked.
struct Unchecked {
    crc: u32,
    header: EntryHeader,
    data_len: usize,
    directory_len: usize,
}

impl Unchecked {
    fn read(bytes: &[u8]) -> Option<Self> {
        let fields = bytes.get(..ENTRY_HEADER_BYTES)?.strip_prefix(MAGIC)?;
        let r = &mut Reader::new(Bytes::copy_from_slice(fields));
        let (crc, run, journal) = (r.u32().ok()?, r.u32().ok()?, read_u64(r).ok()?);
        let number = u32::try_from(r.i64().ok()?).ok()?;
        let chain =
            ChainId { run, shard: r.i16().ok()?.cast_unsigned(), stream: r.i16().ok()?.try_into().ok()? };
        let address = chain.file(number).at(r.u32().ok()?);
        let header = EntryHeader { journal, address, durable: Address::decode_in_chain(r, chain).ok()? };
        let (data_len, directory_len) = (r.u32().ok()? as usize, r.u32().ok()? as usize);
        Some(Unchecked { crc, header, data_len, directory_len }).filter(|it| it.size() <= ENTRY_BYTES_MAX)
    }

    fn size(&self) -> usize {
        (ENTRY_HEADER_BYTES + self.data_len + self.directory_len).next_multiple_of(BLOCK_BYTES)
    }

    /// Checks the header, which is at the start of `header`, and the directory at the start of `directory`.
    fn check(&self, header: &[u8], directory: &[u8]) -> Option<FoundEntry> {
        let encoded = directory.get(..self.directory_len)?;
        let crc =
            crc32c::crc32c_append(crc32c::crc32c(&header[UNCHECKED_BYTES..ENTRY_HEADER_BYTES]), encoded);
        let chain = Some(self.header.address.chain()).filter(|_| crc == self.crc)?;
        let directory = Directory::decode(Bytes::copy_from_slice(encoded), chain).ok()?;
        let len: usize = directory.fragments.iter().map(|fragment| fragment.len as usize).sum();
        let (heads, damaged) = Default::default();
        (len == self.data_len && directory.follows <= self.header.address).then_some(FoundEntry {
            header: self.header,
            size: self.size(),
            directory,
            heads,
            damaged,
        })
    }
}

/// An entry whose header and directory are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundEntry {
    pub header: EntryHeader,
    /// The entry's size, a multiple of the block size.
    pub size: usize,
    pub directory: Directory,
    /// For each fragment, the head of the batch that it begins, if that is known.
    pub heads: Vec<Option<BatchHead>>,
    /// The indexes of the fragments that don't match their CRC: the write was interrupted, or the data is damaged.
    pub damaged: Vec<usize>,
}

impl FoundEntry {
    /// The header that the first block of an entry claims, the position of its directory, and its size. `None` if no
    /// entry begins there.
    #[must_use]
    pub fn peek(block: &[u8]) -> Option<(EntryHeader, usize, usize)> {
        Unchecked::read(block).map(|it| (it.header, ENTRY_HEADER_BYTES + it.data_len, it.size()))
    }

    /// Decodes an entry without its data, from the bytes at its start and those from its directory on.
    #[must_use]
    pub fn decode_directory(header: &[u8], directory: &[u8]) -> Option<Self> {
        let entry = Unchecked::read(header)?.check(header, directory)?;
        Some(FoundEntry { heads: vec![None; entry.directory.fragments.len()], ..entry })
    }

    /// Decodes the entry at the start of `bytes`, and verifies its fragments.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut entry = Self::decode_directory(bytes, bytes.get(Self::peek(bytes)?.1..)?)?;
        for (index, (fragment, bytes)) in entry.directory.with_bytes(&bytes[ENTRY_HEADER_BYTES..]).enumerate()
        {
            if crc32c::crc32c(bytes) != fragment.crc {
                entry.damaged.push(index);
            } else if fragment.begins_batch {
                entry.heads[index] = BatchHead::decode(BatchHead::bytes_of(bytes));
            }
        }
        Some(entry)
    }

    /// Decodes the record of an index at the start of `bytes`, and moves on to the next record.
    fn take_record(bytes: &mut &[u8]) -> Option<Self> {
        let mut entry = Self::decode_directory(bytes, bytes.get(ENTRY_HEADER_BYTES..)?)?;
        *bytes = bytes.get(ENTRY_HEADER_BYTES + Unchecked::read(bytes)?.directory_len..)?;
        for (_, head) in entry.directory.fragments.iter().zip(&mut entry.heads).filter(|it| it.0.begins_batch)
        {
            let (len, rest) = bytes.split_first()?;
            let encoded;
            (encoded, *bytes) = rest.split_at_checked(usize::from(*len))?;
            *head = BatchHead::decode(encoded);
        }
        Some(entry)
    }

    /// The address after the entry.
    #[must_use]
    pub fn end(&self) -> Address {
        self.header.address.plus(self.size)
    }
}

/// Encodes a chunk of a file's index from the records of some entries. `is_last` says that the file has no later entry.
#[must_use]
pub fn index_chunk(records: &[u8], is_last: bool) -> Vec<u8> {
    let mut chunk = framed(INDEX_MAGIC, &[&[u8::from(is_last)], records].concat());
    chunk.resize(chunk.len().next_multiple_of(BLOCK_BYTES), 0);
    chunk
}

/// Reads the index of a journal file, chunk by chunk. It ends before the first chunk that is incomplete or damaged.
#[derive(Debug)]
pub struct FileIndex {
    rest: Bytes,
    /// Whether the chunks so far have listed all entries of the file.
    pub is_complete: bool,
}

impl FileIndex {
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        FileIndex { rest: bytes, is_complete: false }
    }
}

impl Iterator for FileIndex {
    type Item = Vec<FoundEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        let body = unframed(INDEX_MAGIC, &self.rest).ok().filter(|_| !self.is_complete)?.rest();
        let ((is_last, mut records), mut entries) = (body.split_first()?, Vec::new());
        while !records.is_empty() {
            entries.push(FoundEntry::take_record(&mut records)?);
        }
        let size = (codec::FRAME_BYTES + body.len()).next_multiple_of(BLOCK_BYTES);
        (self.rest, self.is_complete) = (self.rest.slice(size.min(self.rest.len())..), *is_last != 0);
        Some(entries)
    }
}
