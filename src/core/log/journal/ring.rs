//! Reads the journal that builds before the chain have left: one file, which was used as a ring
//! (`docs/adr/0015-journal.md`). Its entries are converted to the form of the chain, so that the same code can examine
//! and sort them.

use super::entry::read_segment_place;
use super::files::unframed;
use super::{Directory, ENTRY_HEADER_BYTES, EntryHeader, FoundEntry, JournalHead, JournalMark, Part, Piece};
use super::{read_len, read_partition, read_u64};
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_wire::batch::BatchMeta;
use ringlog_wire::{DecodeError, Reader};

const MAGIC: &[u8; 8] = b"RINGJNL\x01";
const PROGRESS_MAGIC: &[u8; 8] = b"RINGPRG\x01";
const PROGRESS_BYTES: usize = 48;

/// The addresses that stand for one entry of a ring. The entries had sequence numbers, and at most half this size.
const ENTRY_ADDRESSES: u64 = 2 << 20;

/// An entry of a ring.
#[derive(Clone, Debug)]
pub struct RingEntry {
    pub entry: FoundEntry,
    /// The batches, which begin `ENTRY_HEADER_BYTES` after the entry's address.
    pub data: Bytes,
    /// The address of the oldest entry that was needed when this entry was written.
    pub oldest: u64,
}

fn address_of(sequence: u64) -> u64 {
    (sequence & ((1 << 40) - 1)) * ENTRY_ADDRESSES
}

/// Converts the first entry that a checkpoint names, which is a sequence number for a ring.
#[must_use]
pub fn convert_mark(mark: JournalMark) -> JournalMark {
    JournalMark { address: address_of(mark.address), ..mark }
}

/// The size that the first block of an entry claims. `None` if no entry begins there.
#[must_use]
pub fn claimed_size(block: &[u8]) -> Option<usize> {
    let len = u32::from_be_bytes(*block.strip_prefix(MAGIC)?.first_chunk()?);
    (u64::from(len) < ENTRY_ADDRESSES / 2).then(|| (16 + len as usize).next_multiple_of(BLOCK_BYTES))
}

/// Decodes the entry at the start of `bytes`, which were read from `position` in the file.
///
/// # Errors
/// No valid entry begins there.
pub fn decode(bytes: &Bytes, position: u64) -> Result<RingEntry, DecodeError> {
    let mut framed = unframed(MAGIC, bytes)?;
    let journal = read_u64(&mut framed)?;
    // The body was masked with the journal's ID.
    let masked = framed.rest();
    let r = &mut Reader::new(
        masked.iter().zip(journal.to_be_bytes().iter().cycle()).map(|(a, b)| a ^ b).collect(),
    );
    let (address, oldest) = (address_of(read_u64(r)?), address_of(read_u64(r)?));
    if read_u64(r)? != position {
        return Err(DecodeError::Value);
    }
    let (mut directory, mut data) =
        (Directory { previous_size: ENTRY_ADDRESSES, ..Directory::default() }, Vec::new());
    for _ in 0..r.u32()? {
        directory.previous.push(read_partition(r)?);
    }
    while r.remaining() > 0 {
        let ((segment, position), len) = (read_segment_place(r)?, read_len(r)?);
        let batches = r.take(len)?;
        // A record of partition -1 had end offsets instead of batches.
        if segment.partition.partition.0 >= 0 {
            let (part, len) = u16::try_from(directory.parts.len())
                .ok()
                .zip(len.try_into().ok())
                .ok_or(DecodeError::Length)?;
            directory.pieces.push(Piece { part, len });
            directory.parts.push(Part { segment, position, next: end_offset(&batches) });
            data.extend_from_slice(&batches);
        }
    }
    // The entries of a ring were written one at a time.
    let header = EntryHeader { journal, file: 0, address, durable: address };
    let entry = FoundEntry { header, position: address, size: ENTRY_ADDRESSES, directory, is_intact: true };
    Ok(RingEntry { entry, data: data.into(), oldest })
}

impl RingEntry {
    /// The address of `data`.
    #[must_use]
    pub fn data_address(&self) -> u64 {
        self.entry.header.address + ENTRY_HEADER_BYTES as u64
    }
}

/// The offset after the last record in these batches.
fn end_offset(mut batches: &[u8]) -> Option<i64> {
    let mut end = None;
    while let Some(meta) = BatchMeta::read(batches) {
        end = meta.last_offset().checked_add(1);
        batches = batches.get(meta.bytes..)?;
    }
    end
}

/// Decodes the progress file of a ring, which names an entry that was durable. `None` if the bytes are damaged.
#[must_use]
pub fn decode_progress(bytes: &[u8]) -> Option<JournalHead> {
    let (body, rest) = bytes.split_at_checked(PROGRESS_BYTES)?;
    let number = |index: usize| u64::from_be_bytes(body.as_chunks().0[index]);
    let (durable, is_closed) = (address_of(number(2)) + ENTRY_ADDRESSES, number(5) != 0);
    (body.starts_with(PROGRESS_MAGIC) && rest.starts_with(&crc32c::crc32c(body).to_be_bytes()))
        .then(|| JournalHead { journal: number(1), durable, is_closed, ..JournalHead::default() })
}
