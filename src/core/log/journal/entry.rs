//! The format of a journal entry. All numbers are big-endian.
//!
//! | section | content |
//! |---|---|
//! | header | magic number; CRC-32C of the rest of the header and the directory; CRC-32C of the data; `EntryHeader` |
//! | data | record batches in the order of their appends; the first and the last may continue in other entries |
//! | directory | `Directory`: which bytes of the data belong to which segment |
//! | padding | zeros up to the next block |
//!
//! The index of a journal file has the header and the directory of each entry, without the data.

use super::{PARTITION_BYTES, put_len, put_partition, read_len, read_partition, read_u64};
use crate::segment::SegmentHeader;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX};
use ringlog_base::{Offset, TopicPartition};
use ringlog_wire::{DecodeError, Reader};

const MAGIC: &[u8; 8] = b"RINGJNL\x02";

/// Size of an entry's header, which the data follows.
pub const ENTRY_HEADER_BYTES: usize = 56;

/// Size of the largest entry.
pub const ENTRY_BYTES_MAX: usize = CHUNK_BYTES_MAX;

/// The part of the header that its CRC doesn't cover: the magic number and the CRC itself.
const UNCHECKED_BYTES: usize = 12;
const PART_BYTES: usize = PARTITION_BYTES + 8 + 8 + 1 + 8 + 8;
const PIECE_BYTES: usize = 2 + 4;

/// Addresses and file positions above this value are damage, and can't overflow in sums.
const NUMBER_MAX: u64 = 1 << 62;

/// Where an entry belongs. A file that is used again still has old entries, which have another file number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// The journal's ID.
    pub journal: u64,
    /// The number of the file that the entry was written to.
    pub file: u64,
    pub address: u64,
    /// All entries below this address were durable when this entry was written.
    pub durable: u64,
}

/// The bytes of one segment in an entry. They are consecutive in the segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The header of the segment's file, which may not exist yet.
    pub segment: SegmentHeader,
    /// Where the first byte belongs in the file.
    pub position: u64,
    /// The offset after the last batch that ends in this entry. `None` if no batch does.
    pub next: Option<Offset>,
}

/// Consecutive bytes of an entry's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The index of the part that the bytes belong to.
    pub part: u16,
    pub len: u32,
}

/// The contents of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    pub parts: Vec<Part>,
    /// The pieces, in the order in which they are in the data.
    pub pieces: Vec<Piece>,
    /// The partitions of the previous entry, which have lost records if that entry is damaged.
    pub previous: Vec<TopicPartition>,
    /// The size of the previous entry; 0 if its partitions aren't listed.
    pub previous_size: u64,
}

impl Directory {
    /// The bytes by which another piece can make a directory grow.
    pub const GROWTH_BYTES_MAX: usize = PART_BYTES + PIECE_BYTES;

    /// The size of the encoded directory.
    #[must_use]
    pub fn size(&self) -> usize {
        20 + self.parts.len() * PART_BYTES
            + self.pieces.len() * PIECE_BYTES
            + self.previous.len() * PARTITION_BYTES
    }

    /// Completes an entry whose data is in `entry` after the space for the header, and appends the entry's header and
    /// directory to `index`. Returns the size of the entry. `entry` must have room for the directory and the padding.
    pub fn seal(&self, header: EntryHeader, entry: &mut [u8], index: &mut Vec<u8>) -> usize {
        let data_end = ENTRY_HEADER_BYTES + self.pieces.iter().map(|piece| piece.len as usize).sum::<usize>();
        let start = index.len();
        index.extend_from_slice(MAGIC);
        index.extend_from_slice(&[0; 4]);
        index.extend_from_slice(&crc32c::crc32c(&entry[ENTRY_HEADER_BYTES..data_end]).to_be_bytes());
        for number in [header.journal, header.file, header.address, header.durable] {
            index.extend_from_slice(&number.to_be_bytes());
        }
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
        size
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        put_len(bytes, self.parts.len());
        for Part { segment, position, next } in &self.parts {
            put_partition(bytes, segment.partition);
            bytes.extend_from_slice(&segment.base_offset.to_be_bytes());
            bytes.extend_from_slice(&segment.created_ms.to_be_bytes());
            bytes.push(u8::from(segment.has_offset_gaps));
            bytes.extend_from_slice(&position.to_be_bytes());
            bytes.extend_from_slice(&next.unwrap_or(-1).to_be_bytes());
        }
        put_len(bytes, self.pieces.len());
        for piece in &self.pieces {
            bytes.extend_from_slice(&piece.part.to_be_bytes());
            bytes.extend_from_slice(&piece.len.to_be_bytes());
        }
        bytes.extend_from_slice(&self.previous_size.to_be_bytes());
        put_len(bytes, self.previous.len());
        for &partition in &self.previous {
            put_partition(bytes, partition);
        }
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let (r, mut directory) = (&mut Reader::new(bytes), Directory::default());
        for _ in 0..r.u32()? {
            let (segment, position) = read_segment_place(r)?;
            directory.parts.push(Part { segment, position, next: Some(r.i64()?).filter(|next| *next >= 0) });
        }
        for _ in 0..r.u32()? {
            let piece = Piece { part: r.i16()?.cast_unsigned(), len: r.u32()? };
            if usize::from(piece.part) >= directory.parts.len() {
                return Err(DecodeError::Value);
            }
            directory.pieces.push(piece);
        }
        directory.previous_size = read_u64(r)?;
        for _ in 0..r.u32()? {
            directory.previous.push(read_partition(r)?);
        }
        Ok(directory)
    }
}

/// Reads the header of a segment, and a position in its file.
pub(super) fn read_segment_place(r: &mut Reader) -> Result<(SegmentHeader, u64), DecodeError> {
    let plain = SegmentHeader::plain(read_partition(r)?, r.i64()?, r.i64()?);
    Ok((SegmentHeader { has_offset_gaps: r.bool()?, ..plain }, read_bounded(r)?))
}

fn read_bounded(r: &mut Reader) -> Result<u64, DecodeError> {
    Some(read_u64(r)?).filter(|number| *number <= NUMBER_MAX).ok_or(DecodeError::Value)
}

/// The fields of an entry's header, before their CRC is checked.
struct Unchecked {
    crc: u32,
    data_crc: u32,
    header: EntryHeader,
    data_len: usize,
    directory_len: usize,
}

impl Unchecked {
    fn read(bytes: &[u8]) -> Option<Self> {
        let fields = bytes.get(..ENTRY_HEADER_BYTES)?.strip_prefix(MAGIC)?;
        let read = |r: &mut Reader| {
            let (crc, data_crc) = (r.u32()?, r.u32()?);
            let (journal, file) = (read_u64(r)?, read_u64(r)?);
            let header = EntryHeader { journal, file, address: read_bounded(r)?, durable: read_bounded(r)? };
            Ok::<_, DecodeError>(Unchecked {
                crc,
                data_crc,
                header,
                data_len: read_len(r)?,
                directory_len: read_len(r)?,
            })
        };
        read(&mut Reader::new(Bytes::copy_from_slice(fields))).ok().filter(|it| it.size() <= ENTRY_BYTES_MAX)
    }

    fn size(&self) -> usize {
        (ENTRY_HEADER_BYTES + self.data_len + self.directory_len).next_multiple_of(BLOCK_BYTES)
    }

    /// Checks the header, which is at the start of `bytes`, and the directory, which is at `directory_at`.
    fn check(&self, bytes: &[u8], directory_at: usize, position: u64) -> Option<FoundEntry> {
        let encoded = bytes.get(directory_at..directory_at + self.directory_len)?;
        if crc32c::crc32c_append(crc32c::crc32c(&bytes[UNCHECKED_BYTES..ENTRY_HEADER_BYTES]), encoded)
            != self.crc
        {
            return None;
        }
        let directory = Directory::decode(Bytes::copy_from_slice(encoded)).ok()?;
        let (header, size) = (self.header, self.size() as u64);
        let len: u64 = directory.pieces.iter().map(|piece| u64::from(piece.len)).sum();
        (len == self.data_len as u64 && position <= header.address).then_some(FoundEntry {
            header,
            position,
            size,
            directory,
            is_intact: true,
        })
    }
}

/// An entry whose header and directory are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundEntry {
    pub header: EntryHeader,
    /// The entry's position in its file.
    pub position: u64,
    /// The entry's size, a multiple of the block size.
    pub size: u64,
    pub directory: Directory,
    /// False if the data doesn't match its CRC: the write was interrupted, or the data is damaged.
    pub is_intact: bool,
}

impl FoundEntry {
    /// The header and the size that the first block of an entry claims. `None` if no entry begins there.
    #[must_use]
    pub fn peek(block: &[u8]) -> Option<(EntryHeader, usize)> {
        Unchecked::read(block).map(|it| (it.header, it.size()))
    }

    /// Decodes the entry at the start of `bytes`, which were read from `position` in a file.
    #[must_use]
    pub fn decode(bytes: &[u8], position: u64) -> Option<Self> {
        let unchecked = Unchecked::read(bytes)?;
        let data_end = ENTRY_HEADER_BYTES + unchecked.data_len;
        let entry = unchecked.check(bytes, data_end, position)?;
        Some(FoundEntry {
            is_intact: crc32c::crc32c(&bytes[ENTRY_HEADER_BYTES..data_end]) == unchecked.data_crc,
            ..entry
        })
    }

    /// The address after the entry.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.header.address + self.size
    }
}

/// Decodes the index of a journal file: the size of the file's entries, then their headers and directories. `None` if
/// the index is incomplete or damaged.
#[must_use]
pub fn decode_index(bytes: &[u8]) -> Option<Vec<FoundEntry>> {
    let (size, mut rest) = bytes.split_first_chunk()?;
    let (mut entries, mut position) = (Vec::new(), 0);
    while position < u64::from_be_bytes(*size) {
        let unchecked = Unchecked::read(rest)?;
        entries.push(unchecked.check(rest, ENTRY_HEADER_BYTES, position)?);
        position += unchecked.size() as u64;
        rest = &rest[ENTRY_HEADER_BYTES + unchecked.directory_len..];
    }
    // A damaged size must not hide the last entries.
    (position == u64::from_be_bytes(*size) && position > 0 && rest.iter().all(|byte| *byte == 0))
        .then_some(entries)
}
