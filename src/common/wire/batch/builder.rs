//! Builds batches.

use super::header::{CRC_DATA_START, Codec, patch_offsets};
use super::records::put_varint;
use crate::compress::compress;
use bytes::Bytes;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset};

/// Builds a batch, for tests, tools and the broker's own records.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    codec: Codec,
    base_timestamp: i64,
    max_timestamp: i64,
    producer: (i64, i16, i32),
    attributes: i16,
    records: Vec<u8>,
    count: i32,
}

impl BatchBuilder {
    /// Starts a batch with this base timestamp.
    #[must_use]
    pub fn new(codec: Codec, base_timestamp: i64) -> Self {
        BatchBuilder {
            codec,
            base_timestamp,
            max_timestamp: base_timestamp,
            producer: (-1, -1, -1),
            attributes: 0,
            records: Vec::new(),
            count: 0,
        }
    }

    /// Sets the ID, epoch and first sequence number of an idempotent producer.
    #[must_use]
    pub fn producer(mut self, id: i64, epoch: i16, sequence: i32) -> Self {
        self.producer = (id, epoch, sequence);
        self
    }

    /// Sets further attribute bits.
    #[must_use]
    pub fn attributes(mut self, bits: i16) -> Self {
        self.attributes |= bits;
        self
    }

    #[must_use]
    pub fn record(self, timestamp: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        self.record_with_nullable_headers(timestamp, key, value, &[])
    }

    /// Adds a record with headers: the name and value of each.
    #[must_use]
    pub fn record_with_headers(
        self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], &[u8])],
    ) -> Self {
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, Some(*value))).collect();
        self.record_with_nullable_headers(timestamp, key, value, &headers)
    }

    /// Adds a record with headers whose values may be null.
    #[must_use]
    pub fn record_with_nullable_headers(
        mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> Self {
        self.push_within(usize::MAX, timestamp, key, value, headers);
        self
    }

    /// Adds a record, unless the records would then take more than `bytes_max`. The first record is always added.
    pub fn push_within(
        &mut self,
        bytes_max: usize,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> bool {
        let numbers =
            [timestamp.wrapping_sub(self.base_timestamp), self.count.into(), length_for(headers.len())];
        let header_bytes =
            headers.iter().map(|(name, value)| nullable_bytes(Some(name)) + nullable_bytes(*value));
        let bytes = 1
            + numbers.into_iter().map(varint_bytes).sum::<usize>()
            + nullable_bytes(key)
            + nullable_bytes(value)
            + header_bytes.sum::<usize>();
        let (out, [timestamp_delta, offset_delta, header_count]) = (&mut self.records, numbers);
        let all_bytes = varint_bytes(length_for(bytes)) + bytes;
        if self.count > 0 && out.len() + all_bytes > bytes_max {
            return false;
        }
        out.reserve(all_bytes);
        put_varint(out, length_for(bytes));
        out.push(0);
        put_varint(out, timestamp_delta);
        put_varint(out, offset_delta);
        put_nullable(out, key);
        put_nullable(out, value);
        put_varint(out, header_count);
        for (name, value) in headers {
            put_nullable(out, Some(name));
            put_nullable(out, *value);
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.count += 1;
        true
    }

    /// The size of the records before compression.
    #[must_use]
    pub fn records_bytes(&self) -> usize {
        self.records.len()
    }

    /// Encodes the batch, at offset 0.
    #[must_use]
    pub fn build(&self) -> Bytes {
        let compressed = (self.codec != Codec::None).then(|| compress(self.codec, &self.records));
        let payload = compressed.as_ref().unwrap_or(&self.records);
        let mut batch = Vec::with_capacity(BATCH_HEADER_BYTES + payload.len());
        batch.extend_from_slice(&[0; 8]);
        let length = BATCH_HEADER_BYTES - super::header::LENGTH_END + payload.len();
        batch.extend_from_slice(&i32::try_from(length).expect("a batch is below 2 GiB").to_be_bytes());
        batch.extend_from_slice(&[0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0]);
        batch.extend_from_slice(&(self.attributes | self.codec.bits()).to_be_bytes());
        batch.extend_from_slice(&(self.count - 1).to_be_bytes());
        batch.extend_from_slice(&self.base_timestamp.to_be_bytes());
        batch.extend_from_slice(&self.max_timestamp.to_be_bytes());
        let (id, epoch, sequence) = self.producer;
        batch.extend_from_slice(&id.to_be_bytes());
        batch.extend_from_slice(&epoch.to_be_bytes());
        batch.extend_from_slice(&sequence.to_be_bytes());
        batch.extend_from_slice(&self.count.to_be_bytes());
        batch.extend_from_slice(payload);
        let crc = crc32c::crc32c(&batch[CRC_DATA_START..]);
        batch[CRC_DATA_START - 4..CRC_DATA_START].copy_from_slice(&crc.to_be_bytes());
        batch.into()
    }

    /// Encodes the batch as a leader would append it.
    #[must_use]
    pub fn build_at(&self, base_offset: Offset, leader_epoch: LeaderEpoch) -> Bytes {
        let mut batch = self.build().to_vec();
        patch_offsets(&mut batch, base_offset, leader_epoch);
        batch.into()
    }
}

fn length_for(length: usize) -> i64 {
    i64::try_from(length).expect("a record is small")
}

/// The length of a zigzag varint.
fn varint_bytes(value: i64) -> usize {
    let zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    (zigzag | 1).ilog2() as usize / 7 + 1
}

fn nullable_bytes(part: Option<&[u8]>) -> usize {
    part.map_or(1, |part| varint_bytes(length_for(part.len())) + part.len())
}

fn put_nullable(out: &mut Vec<u8>, part: Option<&[u8]>) {
    put_varint(out, part.map_or(-1, |part| length_for(part.len())));
    out.extend_from_slice(part.unwrap_or_default());
}
