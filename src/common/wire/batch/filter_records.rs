//! Rewrites a batch for compaction with only the records that are kept. Their offsets, the codec, and the batch's
//! offsets and sequence numbers stay the same (`MemoryRecords.filterTo` of Apache Kafka). The batch is processed in
//! steps, as in `key_reader`.

use super::header::{BatchMeta, Codec, FilteredHeader, encode_filtered_header, seal};
use super::key_reader::open_batch;
use super::record_source::{RecordPrefix, RecordSource};
use super::records::{RecordError, put_varint};
use crate::compress::{CompressError, Compressor, StepDecompressor};
use bytes::Bytes;
use ringlog_base::limits::{BATCH_HEADER_BYTES, DECOMPRESS_STEP_BYTES, FRAME_BYTES_MAX};

/// A batch that is being rewritten.
pub struct BatchRewriter {
    batch: Bytes,
    meta: BatchMeta,
    source: RecordSource<StepDecompressor>,
    out: Compressor,
    /// Whether to keep each record, in order.
    keep: Vec<bool>,
    nth: usize,
    /// Remaining bytes of the current record, and whether it is kept.
    rest: (usize, bool),
    /// A buffer for the first fields of a record.
    front: Vec<u8>,
    base_timestamp: i64,
    horizon: bool,
    count: i32,
    max_timestamp: i64,
}

impl BatchRewriter {
    /// Starts to rewrite a whole batch with only the records that `keep` selects. `horizon` sets the batch's delete
    /// horizon, and must be `None` if it already has one.
    ///
    /// # Errors
    /// `batch` isn't a whole batch, or its codec rejects the start of the data.
    pub fn new(batch: &Bytes, keep: Vec<bool>, horizon: Option<i64>) -> Result<Self, RecordError> {
        let (meta, source) = open_batch(batch)?;
        Ok(BatchRewriter {
            batch: batch.clone(),
            meta,
            source,
            out: Compressor::new(meta.codec().ok_or(RecordError::Malformed)?),
            keep,
            nth: 0,
            rest: (0, false),
            front: Vec::new(),
            base_timestamp: horizon.unwrap_or(meta.base_timestamp),
            horizon: horizon.is_some() || meta.delete_horizon_ms().is_some(),
            count: 0,
            max_timestamp: i64::MIN,
        })
    }

    /// Processes up to `DECOMPRESS_STEP_BYTES`. Returns the whole new batch when it is finished.
    ///
    /// # Errors
    /// A record is malformed, or the data doesn't decompress within the limits, or the new batch is too large.
    pub fn step(&mut self) -> Result<Option<Vec<u8>>, RecordError> {
        if !self.source.prepare_step() {
            return Ok(None);
        }
        let begin = self.source.left();
        while begin - self.source.left() < DECOMPRESS_STEP_BYTES {
            let (left, stays) = self.rest;
            let room = left.min(DECOMPRESS_STEP_BYTES - (begin - self.source.left()));
            if left == 0 {
                if self.source.is_at_end()? {
                    let batch = self.finish();
                    return check_size(batch.len()).map(|()| Some(batch));
                }
                self.start_record()?;
            } else if stays {
                let out = &mut self.out;
                self.rest.0 -= self.source.read_piece(room, |bytes| out.write(bytes))?;
            } else {
                self.source.skip(room)?;
                self.rest.0 -= room;
            }
        }
        check_size(self.out.len()).map(|()| None)
    }

    fn start_record(&mut self) -> Result<(), RecordError> {
        let RecordPrefix { attributes, timestamp_delta, offset_delta, rest } = self.source.read_prefix()?;
        let stays = self.keep.get(self.nth).copied().unwrap_or(false);
        self.nth += 1;
        self.rest = (rest, stays);
        if !stays {
            return Ok(());
        }
        let timestamp = self.meta.base_timestamp.wrapping_add(timestamp_delta);
        let front = &mut self.front;
        front.clear();
        front.push(attributes);
        put_varint(front, timestamp.wrapping_sub(self.base_timestamp));
        put_varint(front, offset_delta);
        // The length comes first, but depends on the other fields.
        let fields = front.len();
        put_varint(front, i64::try_from(fields + rest).map_err(|_| RecordError::Malformed)?);
        front.rotate_left(fields);
        self.out.write(front);
        self.count += 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);
        Ok(())
    }

    fn finish(&mut self) -> Vec<u8> {
        let payload = self.out.finish();
        let append_time = self.meta.is_append_time();
        let new_header = FilteredHeader {
            payload_bytes: payload.len(),
            count: self.count,
            codec: self.meta.codec().unwrap_or(Codec::None),
            base_timestamp: self.base_timestamp,
            horizon: self.horizon,
            max_timestamp: if append_time { self.meta.max_timestamp } else { self.max_timestamp },
        };
        let mut batch = Vec::with_capacity(BATCH_HEADER_BYTES + payload.len());
        batch.extend_from_slice(&encode_filtered_header(&self.batch, &new_header));
        batch.extend_from_slice(&payload);
        seal(&mut batch);
        batch
    }
}

/// A rewritten batch grows if its producer has compressed it better. A log takes a batch above the largest frame for
/// damage.
fn check_size(bytes: usize) -> Result<(), RecordError> {
    if bytes > FRAME_BYTES_MAX { Err(RecordError::Compression(CompressError::TooLarge)) } else { Ok(()) }
}

/// Builds an empty copy of a batch. Its header still preserves the producer's last sequence number and the last offset.
#[must_use]
pub fn without_records(header: &[u8], meta: &BatchMeta) -> Vec<u8> {
    let new_header = FilteredHeader {
        payload_bytes: 0,
        count: 0,
        codec: Codec::None,
        base_timestamp: -1,
        horizon: false,
        max_timestamp: meta.max_timestamp,
    };
    let mut batch = encode_filtered_header(header, &new_header).to_vec();
    seal(&mut batch);
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Record, records};
    use ringlog_base::LeaderEpoch;

    fn rewritten(batch: &Bytes, keep: &[bool], horizon: Option<i64>) -> Bytes {
        let mut rewrite = BatchRewriter::new(batch, keep.to_vec(), horizon).unwrap();
        loop {
            if let Some(new) = rewrite.step().unwrap() {
                return new.into();
            }
        }
    }

    fn batch(codec: Codec) -> Bytes {
        let mut builder = BatchBuilder::new(codec, 1000).producer(7, 1, 40);
        for nth in 0..40_u8 {
            let value = vec![nth; usize::from(nth) * 700];
            let value = (nth % 5 != 0).then_some(&value[..]);
            builder = builder.record(1000 + i64::from(nth) * 31 % 400, Some(&[nth]), value);
        }
        builder.build_at(500, LeaderEpoch(3))
    }

    #[test]
    fn a_batch_that_would_outgrow_a_frame_is_not_written() {
        // The producer's window of 8 MiB finds the repetitions of the value, and the default window doesn't.
        let mut rng = ringlog_base::random::Random::stream(1, 0);
        let value: Vec<u8> = (0..5 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let plain = (0..22).fold(BatchBuilder::new(Codec::None, 0), |it, _| it.record(0, None, Some(&value)));
        let plain = plain.build_at(0, LeaderEpoch(0));
        let mut encoder = zstd::Encoder::new(plain[..BATCH_HEADER_BYTES].to_vec(), 1).unwrap();
        encoder.long_distance_matching(true).and_then(|()| encoder.window_log(23)).unwrap();
        std::io::Write::write_all(&mut encoder, &plain[BATCH_HEADER_BYTES..]).unwrap();
        let mut batch = encoder.finish().unwrap();
        let length = i32::try_from(batch.len() - 12).unwrap();
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[22] = 4;

        let mut rewrite =
            BatchRewriter::new(&batch.into(), (0..22).map(|nth| nth > 0).collect(), None).unwrap();
        let end = std::iter::repeat_with(|| rewrite.step()).find_map(Result::transpose).unwrap();
        assert_eq!(end.map(|new| new.len()), Err(RecordError::Compression(CompressError::TooLarge)));
    }

    #[test]
    fn what_stays_is_as_it_was_in_every_codec() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let old = batch(codec);
            let keep: Vec<bool> = (0..40).map(|nth| nth % 3 == 1).collect();
            let before = BatchMeta::read(&old).unwrap();
            let stays: Vec<Record> = records(&old)
                .unwrap()
                .into_iter()
                .zip(&keep)
                .filter_map(|(r, keep)| keep.then_some(r))
                .collect();
            for horizon in [None, Some(1_000_000), Some(-5)] {
                let new = rewritten(&old, &keep, horizon);
                let meta = BatchMeta::read(&new).unwrap();
                assert!(meta.crc_fits(&new) && meta.bytes == new.len(), "{codec:?}");
                assert_eq!(records(&new).unwrap(), stays, "{codec:?} {horizon:?}");
                assert_eq!(meta.delete_horizon_ms(), horizon);
                let max_timestamp = stays.iter().map(|record| record.timestamp).max().unwrap();
                let expected = BatchMeta {
                    bytes: meta.bytes,
                    crc: meta.crc,
                    attributes: before.attributes | if horizon.is_some() { 1 << 6 } else { 0 },
                    base_timestamp: horizon.unwrap_or(1000),
                    max_timestamp,
                    count: i32::try_from(stays.len()).unwrap(),
                    ..before
                };
                assert_eq!(meta, expected);
                // Rewriting again without a new horizon changes nothing.
                let all = vec![true; stays.len()];
                let again = rewritten(&new, &all, None);
                assert_eq!(records(&again).unwrap(), stays);
                assert_eq!(BatchMeta::read(&again).unwrap().delete_horizon_ms(), horizon);
            }
        }
    }

    #[test]
    fn an_empty_batch_keeps_its_place_and_sequence() {
        for codec in [Codec::None, Codec::Zstd] {
            let old = batch(codec);
            let before = BatchMeta::read(&old).unwrap();
            let new: Bytes = without_records(&old, &before).into();
            let meta = BatchMeta::read(&new).unwrap();
            assert!(meta.crc_fits(&new));
            assert_eq!(records(&new).unwrap(), []);
            assert_eq!((meta.base_offset, meta.last_offset(), meta.count), (500, 539, 0));
            assert_eq!((meta.last_sequence(), meta.codec()), (before.last_sequence(), Some(Codec::None)));
            assert_eq!(meta.leader_epoch, LeaderEpoch(3));
        }
    }

    #[test]
    fn a_huge_record_is_passed_in_steps() {
        let builder = BatchBuilder::new(Codec::Zstd, 5).record(5, Some(b"a"), Some(&vec![0; 3 << 20]));
        let old = builder.record(5, Some(b"b"), Some(b"x")).build();
        let mut rewrite = BatchRewriter::new(&old, vec![true, true], None).unwrap();
        let steps = std::iter::from_fn(|| rewrite.step().unwrap().is_none().then_some(())).count();
        assert!(steps >= 3 << 20 >> 16, "{steps}");
    }
}
