//! The format in which a search of the journal notes a log's fragments in a temporary file. No other process reads it.

use super::{BatchHead, FileId, Generation, JournaledFragment, JournaledLog, Part};
use crate::codec::{framed, put_signed, put_varint, read_signed, read_varint, unframed};
use crate::layout::Location;
use crate::segment::SegmentHeader;
use bytes::Bytes;
use ringlog_base::TopicPartition;
use ringlog_wire::DecodeError;

const MAGIC: &[u8; 8] = b"RINGNTS\x01";

/// Some fragments of one log.
#[derive(Debug, Default)]
pub struct FragmentNotes(Vec<u8>);

impl FragmentNotes {
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// Adds a fragment. Its bytes are needed if its head is known.
    pub fn add(
        &mut self,
        Part { segment, generation, next, .. }: &Part,
        fragment: &JournaledFragment,
        bytes: &[u8],
    ) {
        let (notes, Location { address, len, crc }) = (&mut self.0, fragment.location);
        let head = fragment.head.map_or(&[][..], |_| BatchHead::bytes_of(bytes));
        for number in [segment.base_offset, segment.created_ms, next.unwrap_or(-1)] {
            put_signed(notes, number);
        }
        notes.extend([segment.has_offset_gaps, fragment.ends_batch, fragment.is_damaged].map(u8::from));
        address.file.encode(notes);
        for number in [
            address.position.into(),
            len.into(),
            crc.into(),
            generation.0,
            fragment.position,
            head.len() as u64,
        ] {
            put_varint(notes, number);
        }
        notes.extend_from_slice(head);
    }

    /// Removes the notes, and returns them with a checksum.
    pub fn take(&mut self) -> Vec<u8> {
        framed(MAGIC, &std::mem::take(&mut self.0))
    }

    /// Adds the fragments in a result of `take` to their log, as far as their files exist.
    ///
    /// # Errors
    /// The bytes are damaged.
    pub fn decode(
        bytes: &Bytes,
        (key, log): (TopicPartition, &mut JournaledLog),
        exists: &dyn Fn(FileId) -> bool,
    ) -> Result<(), DecodeError> {
        let r = &mut unframed(MAGIC, bytes)?;
        while r.remaining() > 0 {
            let plain = SegmentHeader::plain(key, read_signed(r)?, read_signed(r)?);
            let next = Some(read_signed(r)?).filter(|next| *next >= 0);
            let segment = SegmentHeader { has_offset_gaps: r.bool()?, ..plain };
            let (ends_batch, is_damaged) = (r.bool()?, r.bool()?);
            let address = FileId::decode(r)?.at(read_varint(r)?);
            let location = Location { address, len: read_varint(r)?, crc: read_varint(r)? };
            let (generation, position, len) = (Generation(read_varint(r)?), read_varint(r)?, read_varint(r)?);
            let head = BatchHead::decode(&r.take(len)?);
            if exists(address.file) {
                let fragment = JournaledFragment { position, location, ends_batch, is_damaged, head };
                log.add(&Part { segment, generation, position, next }, fragment);
            }
        }
        Ok(())
    }
}
