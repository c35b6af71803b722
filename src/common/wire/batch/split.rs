//! Cuts batches into parts, so that each member of a share group is sent its own records.

use super::header::{BatchMeta, Codec, FilteredHeader, encode_filtered_header, seal};
use super::record_source::{RecordPrefix, RecordSource};
use super::records::RecordError;
use crate::compress::{CompressError, DecompressLimits, decompressor};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::job::Interrupt;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use std::io::Read;
use std::ops::Range;

/// The uncompressed records of a batch, and where each begins.
#[derive(Debug)]
pub struct SplitBatch {
    header: [u8; BATCH_HEADER_BYTES],
    meta: BatchMeta,
    records: Vec<u8>,
    /// The offset delta of each record, and its position in `records`.
    starts: Vec<(u32, u32)>,
}

impl SplitBatch {
    /// Splits a whole batch, whose records may take `bytes_max` when they are decompressed.
    ///
    /// # Errors
    /// The batch is malformed, doesn't decompress within the limit, or `interrupt` has stopped the decompression.
    pub fn new(batch: &[u8], bytes_max: u32, interrupt: Interrupt<'_>) -> Result<Self, RecordError> {
        let meta = BatchMeta::read(batch).ok_or(RecordError::Malformed)?;
        let (header, payload) =
            batch.get(..meta.bytes).and_then(<[u8]>::split_first_chunk).ok_or(RecordError::Malformed)?;
        let mut records = Vec::with_capacity(payload.len().min(bytes_max as usize));
        let copy = |source: &mut dyn Read, records: &mut Vec<u8>| {
            source.take(u64::from(bytes_max) + 1).read_to_end(records)
        };
        let copied = match meta.codec().ok_or(RecordError::Malformed)? {
            Codec::None => copy(&mut { payload }, &mut records),
            codec => {
                let source = decompressor(codec, payload, DecompressLimits::STORED, interrupt);
                copy(&mut source.map_err(RecordError::Compression)?, &mut records)
            }
        };
        if copied.map_err(|error| RecordError::Compression(error.into()))? > bytes_max as usize {
            return Err(RecordError::Compression(CompressError::TooLarge));
        }
        let (mut source, mut starts) = (RecordSource::new(&records[..]), Vec::<(u32, u32)>::new());
        let left = source.left();
        while !source.is_at_end()? {
            let position = (left - source.left()) as u32;
            let RecordPrefix { offset_delta, rest, .. } = source.read_prefix()?;
            source.skip(rest)?;
            let delta =
                u32::try_from(offset_delta).ok().filter(|it| starts.last().is_none_or(|last| last.0 < *it));
            starts.push((delta.ok_or(RecordError::Malformed)?, position));
        }
        records.shrink_to_fit();
        starts.shrink_to_fit();
        Ok(SplitBatch { header: *header, meta, records, starts })
    }

    /// Approximate memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.records.capacity() + self.starts.capacity() * size_of::<(u32, u32)>()
    }

    /// The ranges of the offsets that have records, in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = Range<Offset>> {
        let offset = |(delta, _): (u32, u32)| self.meta.base_offset + i64::from(delta);
        let runs = self.starts.chunk_by(|one, next| one.0 + 1 == next.0);
        runs.map(move |run| offset(run[0])..offset(run[0]) + run.len() as i64)
    }

    /// The bytes of the records in a range of offsets, and their number.
    fn part(&self, offsets: &Range<Offset>) -> (&[u8], usize) {
        let [first, end] = [offsets.start, offsets.end].map(|offset| {
            self.starts.partition_point(|(delta, _)| i64::from(*delta) < offset - self.meta.base_offset)
        });
        let position = |nth: usize| self.starts.get(nth).map_or(self.records.len(), |(_, at)| *at as usize);
        (&self.records[position(first)..position(end.max(first))], end.saturating_sub(first))
    }

    /// The size of the batch that `select` returns.
    #[must_use]
    pub fn selected_bytes(&self, offsets: &[Range<Offset>]) -> usize {
        BATCH_HEADER_BYTES + offsets.iter().map(|offsets| self.part(offsets).0.len()).sum::<usize>()
    }

    /// An uncompressed batch with only the records in some sorted, disjoint ranges of offsets.
    #[must_use]
    pub fn select(&self, offsets: &[Range<Offset>]) -> Bytes {
        let (mut batch, mut count) = (Vec::with_capacity(self.selected_bytes(offsets)), 0);
        batch.resize(BATCH_HEADER_BYTES, 0);
        for (bytes, records) in offsets.iter().map(|offsets| self.part(offsets)) {
            batch.extend_from_slice(bytes);
            count += records;
        }
        let header = FilteredHeader {
            payload_bytes: batch.len() - BATCH_HEADER_BYTES,
            count: i32::try_from(count).unwrap_or(i32::MAX),
            codec: Codec::None,
            base_timestamp: self.meta.base_timestamp,
            horizon: self.meta.delete_horizon_ms().is_some(),
            max_timestamp: self.meta.max_timestamp,
        };
        batch[..BATCH_HEADER_BYTES].copy_from_slice(&encode_filtered_header(&self.header, &header));
        seal(&mut batch);
        batch.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, records};
    use ringlog_base::LeaderEpoch;
    use ringlog_base::job::NEVER;

    fn batch(codec: Codec) -> Bytes {
        let add = |batch: BatchBuilder, nth: u16| {
            batch.record(1000 + i64::from(nth), Some(&nth.to_be_bytes()), Some(&[7; 1000]))
        };
        (0..3000).fold(BatchBuilder::new(codec, 1000), add).build_at(100, LeaderEpoch(3))
    }

    #[test]
    fn a_part_has_the_chosen_records_with_their_offsets_and_timestamps() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let (whole, wanted) = (batch(codec), [0..101, 500..503, 3099..4000]);
            let split = SplitBatch::new(&whole, u32::MAX, NEVER).unwrap();
            let part = split.select(&wanted);
            let mut expected = records(&whole).unwrap();
            expected.retain(|record| wanted.iter().any(|offsets| offsets.contains(&record.offset)));
            assert_eq!((expected.len(), records(&part).unwrap()), (5, expected));
            let meta = BatchMeta::read(&part).unwrap();
            assert!(meta.crc_fits(&part) && part.len() == split.selected_bytes(&wanted));
            assert_eq!((meta.count, meta.last_offset(), meta.codec()), (5, 3099, Some(Codec::None)));
        }
    }

    #[test]
    fn a_batch_above_the_limit_is_not_split() {
        let error = SplitBatch::new(&batch(Codec::Zstd), 1 << 20, NEVER).unwrap_err();
        assert_eq!(error, RecordError::Compression(CompressError::TooLarge));
    }
}
