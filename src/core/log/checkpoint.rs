//! The checkpoint file of a partition. It stores the log start offset, the offset up to which the log was durable, and
//! the state of the log up to there: segments, producers with their transactions, and leader epochs. With it a restart
//! doesn't have to read the whole log.

use super::epochs::EpochCache;
use super::journal::{Cut, JournalMark};
use super::producers::ProducerStates;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_wire::{DecodeError, Reader, Writer};

/// The file's name in the partition's directory.
pub const CHECKPOINT_FILE_NAME: &str = "checkpoint";
const MAGIC: i64 = 0x5249_4e47_434b_5033;

/// The state of the durable part of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    pub base_offset: Offset,
    /// Offset after the last durable record.
    pub next_offset: Offset,
    /// File position after the last durable batch.
    pub end: u64,
    /// Largest timestamp in the segment. `i64::MIN` if it is empty.
    pub largest_timestamp: i64,
    /// Creation time by the wall clock, in ms.
    pub created_ms: i64,
    /// Whether the segment's batches may have offset gaps between them.
    pub has_offset_gaps: bool,
}

/// A partition's checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The log start offset.
    pub log_start: Offset,
    /// Everything below this offset was durable when the checkpoint was written. A bad batch below it is damage, not a
    /// torn write.
    pub durable: Offset,
    /// Producers and their transactions, as of `durable`.
    pub producers: ProducerStates,
    /// Leader epochs, as of `durable`.
    pub epochs: EpochCache,
    /// Segments below `durable`, oldest first.
    pub segments: Vec<SegmentInfo>,
    /// The first offset that compaction hasn't cleaned. Below it each key occurs once.
    pub first_dirty: Offset,
    /// The high watermark when the checkpoint was written.
    pub high_watermark: Offset,
    /// Where the log's unsorted bytes begin in the journal. Its earlier bytes there are in the segment files, or were
    /// deleted. `None` if there was no journal.
    pub first_entry: Option<JournalMark>,
    /// The truncations whose removed batches may follow `first_entry` in the journal.
    pub cuts: Vec<Cut>,
}

impl Checkpoint {
    /// The state of the segment with this base offset.
    #[must_use]
    pub fn segment(&self, base_offset: Offset) -> Option<&SegmentInfo> {
        let index = self.segments.binary_search_by_key(&base_offset, |facts| facts.base_offset).ok()?;
        Some(&self.segments[index])
    }

    /// The CRC in an encoded checkpoint, which identifies its content.
    #[must_use]
    pub fn crc_of(encoded: &[u8]) -> u32 {
        encoded.get(12..).and_then(<[u8]>::first_chunk).map_or(0, |crc| u32::from_be_bytes(*crc))
    }

    /// Encodes the checkpoint. A file has zeros after it, up to the end of the block.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.i64(self.log_start);
        w.i64(self.durable);
        w.array_len(Some(self.epochs.entries().len()), true);
        for (epoch, start) in self.epochs.entries() {
            w.i32(epoch.0);
            w.i64(*start);
        }
        self.producers.encode(&mut w);
        w.array_len(Some(self.segments.len()), true);
        for segment in &self.segments {
            w.i64(segment.base_offset);
            w.i64(segment.next_offset);
            w.i64(segment.end.cast_signed());
            w.i64(segment.largest_timestamp);
            w.i64(segment.created_ms);
        }
        w.i64(self.first_dirty);
        w.i64(self.high_watermark);
        self.producers.encode_undo_log(&mut w);
        self.segments.iter().for_each(|segment| w.bool(segment.has_offset_gaps));
        if let Some(JournalMark { journal, address }) = self.first_entry {
            w.i64(journal.cast_signed());
            w.i64(address.cast_signed());
            for cut in &self.cuts {
                w.i64(cut.address.cast_signed());
                w.i64(cut.base);
                w.i64(cut.position.cast_signed());
            }
        }
        let body = w.into_pieces().concat();
        let mut file = MAGIC.to_be_bytes().to_vec();
        file.extend_from_slice(&u32::try_from(body.len()).expect("a checkpoint is small").to_be_bytes());
        file.extend_from_slice(&crc32c::crc32c(&body).to_be_bytes());
        file.extend_from_slice(&body);
        file
    }

    /// Decodes a checkpoint.
    ///
    /// # Errors
    /// The content is damaged, or another version wrote it.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        if r.i64()? != MAGIC {
            return Err(DecodeError::Version);
        }
        let (length, crc) = (r.u32()?, r.u32()?);
        let body = r.take(usize::try_from(length).map_err(|_| DecodeError::Length)?)?;
        if crc32c::crc32c(&body) != crc {
            return Err(DecodeError::Value);
        }
        let mut r = Reader::new(body);
        let mut checkpoint = Checkpoint { log_start: r.i64()?, durable: r.i64()?, ..Checkpoint::default() };
        for _ in 0..r.array_len(true)?.ok_or(DecodeError::Length)? {
            checkpoint.epochs.assign(LeaderEpoch(r.i32()?), r.i64()?);
        }
        checkpoint.producers = ProducerStates::decode(&mut r)?;
        for _ in 0..r.array_len(true)?.ok_or(DecodeError::Length)? {
            checkpoint.segments.push(SegmentInfo {
                base_offset: r.i64()?,
                next_offset: r.i64()?,
                end: r.i64()?.cast_unsigned(),
                largest_timestamp: r.i64()?,
                created_ms: r.i64()?,
                has_offset_gaps: false,
            });
        }
        // Checkpoints from before compaction was implemented end here.
        checkpoint.first_dirty = if r.remaining() > 0 { r.i64()? } else { 0 };
        // Checkpoints from before replication was implemented end here.
        checkpoint.high_watermark = checkpoint.durable;
        if r.remaining() > 0 {
            checkpoint.high_watermark = r.i64()?;
            checkpoint.producers.decode_undo_log(&mut r)?;
            for segment in &mut checkpoint.segments {
                segment.has_offset_gaps = r.bool()?;
            }
        }
        // Checkpoints from before there was a journal end here.
        if r.remaining() > 0 {
            let (journal, address) = (r.i64()?.cast_unsigned(), r.i64()?.cast_unsigned());
            checkpoint.first_entry = Some(JournalMark { journal, address });
        }
        while r.remaining() > 0 {
            let (address, base, position) = (r.i64()?.cast_unsigned(), r.i64()?, r.i64()?.cast_unsigned());
            checkpoint.cuts.push(Cut { address, base, position });
        }
        Ok(checkpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_round_trip_and_no_flipped_bit_passes() {
        let mut checkpoint = Checkpoint {
            log_start: 3,
            durable: 9,
            first_dirty: 5,
            high_watermark: 7,
            first_entry: Some(JournalMark { journal: u64::MAX, address: 8 }),
            cuts: vec![Cut { address: 9, base: 5, position: 4500 }],
            ..Checkpoint::default()
        };
        checkpoint.epochs.assign(LeaderEpoch(1), 3);
        let facts = SegmentInfo {
            base_offset: 3,
            next_offset: 9,
            end: 5000,
            largest_timestamp: i64::MIN,
            created_ms: 7,
            has_offset_gaps: true,
        };
        checkpoint.segments.push(facts);
        let file = checkpoint.encode();
        assert_eq!(Checkpoint::decode(file.clone().into()), Ok(checkpoint.clone()));
        for byte in 0..100 {
            let mut bad = file.clone();
            bad[byte] ^= 1;
            assert!(Checkpoint::decode(bad.into()).is_err(), "{byte}");
        }
    }
}
