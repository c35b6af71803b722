//! The format of a segment's index file: pages of one block, each with a checksum. The log's checkpoint says how
//! many pages there are, and new pages follow them.
//!
//! A page names its partition, its segment and its own number, and has about 250 entries. Each entry is encoded as the
//! difference from the previous entry.

use super::{IndexEntry, Location};
use crate::codec::{self, FRAME_BYTES, PARTITION_BYTES, framed, put_partition, put_signed, put_varint};
use crate::codec::{read_signed, read_u64, read_varint, unframed};
use crate::journal::{Address, FRAGMENT_BYTES_MAX, FileId};
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Offset, TopicPartition};
use ringlog_wire::{DecodeError, Reader};

const MAGIC: &[u8; 8] = b"RINGIDX\x01";

pub const PAGE_BYTES: usize = BLOCK_BYTES;
const HEADER_BYTES: usize = FRAME_BYTES + PARTITION_BYTES + 8 + 4 + 8;
const ENTRY_BYTES_MAX: usize = 80;

const BEGINS_BATCH: u8 = 1;
const HAS_LOCATION: u8 = 2;
const NAMES_FILE: u8 = 4;

/// Says whose a page is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageId {
    pub partition: TopicPartition,
    pub base_offset: Offset,
    pub number: u32,
}

/// Consecutive entries of a segment's index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// At least one entry.
    pub entries: Vec<IndexEntry>,
    /// The position in the segment at which the next page begins.
    pub end: u64,
}

impl Page {
    /// Encodes entries as pages, from the page `first` on. `end` is the position after the last entry's bytes.
    #[must_use]
    pub fn encode_all(first: PageId, mut entries: &[IndexEntry], end: u64) -> Vec<u8> {
        let (mut pages, mut id) = (Vec::new(), first);
        while !entries.is_empty() {
            let (mut encoded, mut state) = (Vec::with_capacity(PAGE_BYTES), Previous::default());
            while HEADER_BYTES + encoded.len() + ENTRY_BYTES_MAX <= PAGE_BYTES
                && let Some(entry) = entries.split_off_first()
            {
                state.encode(entry, &mut encoded);
            }
            let mut body = Vec::with_capacity(PAGE_BYTES);
            put_partition(&mut body, id.partition);
            body.extend_from_slice(&id.base_offset.to_be_bytes());
            body.extend_from_slice(&id.number.to_be_bytes());
            body.extend_from_slice(&entries.first().map_or(end, |next| next.position).to_be_bytes());
            body.extend_from_slice(&encoded);
            let size = pages.len() + PAGE_BYTES;
            pages.extend_from_slice(&framed(MAGIC, &body));
            assert!(pages.len() <= size, "the entries fit into their page");
            pages.resize(size, 0);
            id.number += 1;
        }
        pages
    }

    /// Decodes the page at the start of `bytes`.
    ///
    /// # Errors
    /// The page is damaged, or is another page than `id`.
    pub fn decode(bytes: &Bytes, id: PageId) -> Result<Self, DecodeError> {
        let r = &mut unframed(MAGIC, bytes)?;
        let found = PageId { partition: r.topic_partition()?, base_offset: r.i64()?, number: r.u32()? };
        let (end, entries) = (codec::position(read_u64(r)?)?, decode_entries(r)?);
        match entries.last() {
            Some(last) if found == id && last.position < end => Ok(Page { entries, end }),
            _ => Err(DecodeError::Value),
        }
    }
}

pub(crate) fn encode_entries(entries: &[IndexEntry], bytes: &mut Vec<u8>) {
    let mut state = Previous::default();
    entries.iter().for_each(|entry| state.encode(entry, bytes));
}

/// Decodes entries up to the end of `r`. Their positions must increase, and their locations must not overlap.
pub(crate) fn decode_entries(r: &mut Reader) -> Result<Vec<IndexEntry>, DecodeError> {
    let (mut state, mut entries) = (Previous::default(), Vec::<IndexEntry>::new());
    while r.remaining() > 0 {
        let entry = state.decode(r)?;
        if entries.last().is_some_and(|last| last.end().max(last.position + 1) > entry.position) {
            return Err(DecodeError::Value);
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// The values of the previous entry, and the address after its location.
#[derive(Default)]
struct Previous {
    position: u64,
    offset: Offset,
    timestamp: i64,
    address: Option<Address>,
}

impl Previous {
    fn encode(&mut self, entry: &IndexEntry, bytes: &mut Vec<u8>) {
        let before = |it: Location| self.address.filter(|at| at.file == it.address.file && *at <= it.address);
        let (has_location, before) = (entry.location.is_some(), entry.location.and_then(before));
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        bytes.push(
            flag(entry.begins_batch, BEGINS_BATCH)
                | flag(has_location, HAS_LOCATION)
                | flag(has_location && before.is_none(), NAMES_FILE),
        );
        put_varint(bytes, entry.position - self.position);
        put_signed(bytes, entry.offset.wrapping_sub(self.offset));
        put_signed(bytes, entry.timestamp_before.wrapping_sub(self.timestamp));
        if let Some(Location { address, len, crc }) = entry.location {
            if before.is_none() {
                address.file.encode(bytes);
            }
            put_varint(bytes, (address.position - before.map_or(0, |before| before.position)).into());
            put_varint(bytes, len.into());
            bytes.extend_from_slice(&crc.to_be_bytes());
        }
        self.advance(entry);
    }

    fn decode(&mut self, r: &mut Reader) -> Result<IndexEntry, DecodeError> {
        let flags = r.i8()?.cast_unsigned();
        let mut entry = IndexEntry {
            position: codec::position(self.position.saturating_add(read_varint(r)?))?,
            offset: self.offset.wrapping_add(read_signed(r)?),
            timestamp_before: self.timestamp.wrapping_add(read_signed(r)?),
            begins_batch: flags & BEGINS_BATCH != 0,
            location: None,
        };
        if flags & HAS_LOCATION != 0 {
            let before = match flags & NAMES_FILE {
                0 => self.address.ok_or(DecodeError::Value)?,
                _ => FileId::decode(r)?.at(0),
            };
            let (address, len, crc) = (before.plus(read_varint(r)?), read_varint::<u32>(r)?, r.u32()?);
            if !(1..=FRAGMENT_BYTES_MAX).contains(&(len as usize)) {
                return Err(DecodeError::Length);
            }
            entry.location = Some(Location { address, len, crc });
        }
        self.advance(&entry);
        Ok(entry)
    }

    fn advance(&mut self, entry: &IndexEntry) {
        (self.position, self.offset, self.timestamp) = (entry.position, entry.offset, entry.timestamp_before);
        self.address = entry.location.map(Location::end).or(self.address);
    }
}

/// The search for the last page whose first entry meets a condition that holds for all entries up to some point. Each
/// probe is a read, so the search begins at a guess and at its neighbour: most readers continue where they were.
#[derive(Clone, Copy, Debug)]
pub struct PageSearch {
    /// The pages from `low` up to, but not including, `high` are left.
    low: u32,
    high: u32,
    guess: u32,
}

impl PageSearch {
    /// Begins a search among `pages` pages, at least one.
    #[must_use]
    pub fn new(pages: u32, guess: u32) -> Self {
        assert!(pages > 0, "there is a page to find");
        PageSearch { low: 0, high: pages, guess: guess.min(pages - 1) }
    }

    /// The page to read next. `None` if the search is over.
    #[must_use]
    pub fn probe(&self) -> Option<u32> {
        let middle = self.low.midpoint(self.high);
        [self.guess, self.guess + 1, middle].into_iter().find(|page| (self.low..self.high).contains(page))
    }

    /// Takes the page that `probe` has named. Returns whether it is the best candidate so far.
    pub fn narrow(&mut self, number: u32, page: &Page, is_before: impl Fn(&IndexEntry) -> bool) -> bool {
        if !page.entries.first().is_some_and(&is_before) {
            self.high = number;
            return false;
        }
        self.low = number + 1;
        if !page.entries.last().is_some_and(is_before) {
            self.high = self.low;
        }
        true
    }
}
