//! Searches one batch for a timestamp. The batch is read in steps, because a few KiB can decompress to
//! hundreds of megabytes.

use super::header::BatchMeta;
use super::record_source::{RecordPrefix, RecordSource};
use super::records::RecordError;
use crate::compress::StepDecompressor;
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::limits::{BATCH_HEADER_BYTES, DECOMPRESS_STEP_BYTES};

/// The result of one step of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchProgress {
    /// The offset and the timestamp of the first record that matches.
    Found(Offset, i64),
    /// No record matches.
    Nothing,
    /// The batch has more records to search.
    More,
}

/// Searches a batch for the first record that is at or after both a given offset and a given timestamp. Timestamps
/// needn't increase with offsets.
pub struct TimestampSearch {
    meta: BatchMeta,
    wanted: i64,
    from: Offset,
    source: RecordSource<StepDecompressor>,
    /// Remaining bytes of the last record, which are still to be skipped.
    rest: usize,
}

impl TimestampSearch {
    /// Starts to search a whole batch.
    ///
    /// # Errors
    /// `batch` isn't a whole batch, or its codec rejects the start of the data.
    pub fn new(batch: Bytes, wanted: i64, from: Offset) -> Result<Self, RecordError> {
        let meta =
            BatchMeta::read(&batch).filter(|meta| meta.bytes <= batch.len()).ok_or(RecordError::Malformed)?;
        let codec = meta.codec().ok_or(RecordError::Malformed)?;
        let records = batch.slice(BATCH_HEADER_BYTES..meta.bytes);
        let source =
            RecordSource::new(StepDecompressor::new(codec, records).map_err(RecordError::Compression)?);
        Ok(TimestampSearch { meta, wanted, from, source, rest: 0 })
    }

    /// Searches up to `DECOMPRESS_STEP_BYTES` of records.
    ///
    /// # Errors
    /// A record is malformed, or the data doesn't decompress within the limits.
    pub fn step(&mut self) -> Result<SearchProgress, RecordError> {
        if !self.source.prepare_step() {
            return Ok(SearchProgress::More);
        }
        let stop = self.source.left().checked_sub(DECOMPRESS_STEP_BYTES);
        loop {
            // `stop` is `None` if less than one step remains before the decompression limit. The step is then
            // unbounded, and the source returns an error if the batch exceeds the limit.
            let room = stop.map_or(usize::MAX, |stop| self.source.left().saturating_sub(stop));
            let now = self.rest.min(room);
            self.source.skip(now)?;
            self.rest -= now;
            if now == room {
                return Ok(SearchProgress::More);
            }
            if self.source.is_at_end()? {
                return Ok(SearchProgress::Nothing);
            }
            let RecordPrefix { timestamp_delta, offset_delta, rest, .. } = self.source.read_prefix()?;
            let offset = self.meta.base_offset.wrapping_add(offset_delta);
            let timestamp = self.meta.timestamp_of(timestamp_delta);
            if timestamp >= self.wanted && offset >= self.from {
                return Ok(SearchProgress::Found(offset, timestamp));
            }
            self.rest = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::header::{LENGTH_END, seal};
    use crate::batch::records::put_varint;
    use crate::batch::{BatchBuilder, Codec, records};
    use crate::compress::{CompressError, DecompressLimits, compress};
    use ringlog_base::LeaderEpoch;

    fn search(batch: &Bytes, wanted: i64, from: Offset) -> Result<(SearchProgress, usize), RecordError> {
        let mut search = TimestampSearch::new(batch.clone(), wanted, from)?;
        for steps in 1.. {
            match search.step()? {
                SearchProgress::More => {}
                end => return Ok((end, steps)),
            }
        }
        unreachable!("a batch ends")
    }

    #[test]
    fn the_first_record_that_is_late_enough_is_found_in_every_codec() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut builder = BatchBuilder::new(codec, 1000);
            for nth in 0..60_i64 {
                let value = vec![u8::try_from(nth).unwrap(); usize::try_from(nth * 1000 % 20_011).unwrap()];
                builder = builder.record(1000 + nth * 37 % 61, Some(b"key"), Some(&value));
            }
            let batch = builder.build_at(500, LeaderEpoch(1));
            let all = records(&batch).unwrap();
            for (wanted, from) in (990..1070).flat_map(|wanted| [(wanted, 0), (wanted, 500 + wanted % 61)]) {
                let expected = all.iter().find(|record| record.timestamp >= wanted && record.offset >= from);
                let expected = expected
                    .map_or(SearchProgress::Nothing, |r| SearchProgress::Found(r.offset, r.timestamp));
                assert_eq!(search(&batch, wanted, from).unwrap().0, expected, "{codec:?} {wanted} {from}");
            }
        }
    }

    #[test]
    fn one_huge_record_takes_many_steps_and_a_small_piece() {
        let value = vec![0; 3 << 20];
        let batch =
            BatchBuilder::new(Codec::Zstd, 5).record(5, None, Some(&value)).record(9, None, None).build();
        assert!(batch.len() < 10_000);
        let (found, steps) = search(&batch, 9, 0).unwrap();
        assert_eq!(found, SearchProgress::Found(1, 9));
        assert!(steps >= 3 << 20 >> 16, "{steps}");
        assert_eq!(
            search(&batch, 5, 0).unwrap(),
            (SearchProgress::Found(0, 5), 1),
            "only the start of the batch is read"
        );
    }

    #[test]
    fn what_grows_without_end_is_given_up() {
        let (mut length, mebibytes) = (Vec::new(), (DecompressLimits::STORED.bytes_max >> 20) + 1);
        put_varint(&mut length, i64::try_from(mebibytes << 20).unwrap());
        let mut batch = BatchBuilder::new(Codec::Zstd, 5).record(5, None, None).build().to_vec();
        batch.extend(compress(Codec::Zstd, &length));
        batch.extend(compress(Codec::Zstd, &vec![0; 1 << 20]).repeat(mebibytes));
        let length = i32::try_from(batch.len() - LENGTH_END).unwrap();
        batch[LENGTH_END - 4..LENGTH_END].copy_from_slice(&length.to_be_bytes());
        seal(&mut batch);
        assert_eq!(search(&batch.into(), 9, 0), Err(RecordError::Compression(CompressError::TooLarge)));
    }

    #[test]
    fn no_damage_makes_it_panic() {
        let mut batch = BatchBuilder::new(Codec::None, 1000);
        for nth in 0..20 {
            batch = batch.record(1000 + nth, Some(b"key"), Some(&[1; 100]));
        }
        let batch = batch.build();
        for at in BATCH_HEADER_BYTES..batch.len() {
            for value in [0, 1, 0x7f, 0x80, 0xff] {
                let mut bad = batch.to_vec();
                bad[at] = value;
                let _ = search(&bad.into(), 1019, 0);
            }
        }
    }
}
