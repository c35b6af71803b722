//! Decoding the records of a batch, and building batches.

use super::header::{BatchMeta, CRC_DATA_START, Codec, patch_offsets};
use crate::compress::{CompressError, compress, decompress};
use bytes::Bytes;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset};
use std::fmt;

/// Why the records of a batch can't be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// A record is truncated, or one of its lengths is invalid.
    Malformed,
    /// The compressed data is damaged or too large.
    Compression(CompressError),
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordError::Malformed => f.write_str("a record is malformed"),
            RecordError::Compression(error) => error.fmt(f),
        }
    }
}

/// A record that borrows from the decompressed bytes of its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RawRecord<'a> {
    timestamp_delta: i64,
    offset_delta: i32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: RecordHeaders<'a>,
}

/// The headers of a record (KIP-82), which have been checked, but are decoded only when they are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordHeaders<'a>(&'a [u8]);

impl<'a> Iterator for RecordHeaders<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let key = nullable(&mut self.0).ok()??;
        Some((key, nullable(&mut self.0).ok()?))
    }
}

/// Decodes uncompressed records one after the other.
struct RawRecords<'a> {
    rest: &'a [u8],
}

impl<'a> RawRecords<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        RawRecords { rest: bytes }
    }

    /// The next record. `None` at the end.
    fn next_record(&mut self) -> Result<Option<RawRecord<'a>>, RecordError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let length = length(varint(&mut self.rest)?)?.ok_or(RecordError::Malformed)?;
        let mut record = take(&mut self.rest, length)?;
        let _attributes = take(&mut record, 1)?;
        let timestamp_delta = varint(&mut record)?;
        let offset_delta = i32::try_from(varint(&mut record)?).map_err(|_| RecordError::Malformed)?;
        let key = nullable(&mut record)?;
        let value = nullable(&mut record)?;
        let count = length_of(&mut record)?;
        let headers = RecordHeaders(record);
        for _ in 0..count {
            nullable(&mut record)?.ok_or(RecordError::Malformed)?;
            nullable(&mut record)?;
        }
        if !record.is_empty() {
            return Err(RecordError::Malformed);
        }
        Ok(Some(RawRecord { timestamp_delta, offset_delta, key, value, headers }))
    }
}

fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Result<&'a [u8], RecordError> {
    let (head, rest) = bytes.split_at_checked(len).ok_or(RecordError::Malformed)?;
    *bytes = rest;
    Ok(head)
}

/// Decodes a zigzag varint of at most 64 bits.
fn varint(bytes: &mut &[u8]) -> Result<i64, RecordError> {
    let mut value = 0u64;
    for (shift, &byte) in (0u32..64).step_by(7).zip(bytes.iter()) {
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            *bytes = &bytes[(shift / 7 + 1) as usize..];
            return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    Err(RecordError::Malformed)
}

fn length(value: i64) -> Result<Option<usize>, RecordError> {
    if value == -1 { Ok(None) } else { usize::try_from(value).map(Some).map_err(|_| RecordError::Malformed) }
}

fn length_of(bytes: &mut &[u8]) -> Result<usize, RecordError> {
    length(varint(bytes)?)?.ok_or(RecordError::Malformed)
}

fn nullable<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, RecordError> {
    match length(varint(bytes)?)? {
        None => Ok(None),
        Some(len) => take(bytes, len).map(Some),
    }
}

/// A record with its own copy of the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: Offset,
    /// The record's timestamp in ms, or the append time if the topic uses LogAppendTime.
    pub timestamp: i64,
    pub key: Option<Vec<u8>>,
    /// `None` is a tombstone on compacted topics.
    pub value: Option<Vec<u8>>,
}

/// Decodes the header of a batch that must be complete.
fn whole(batch: &[u8]) -> Result<BatchMeta, RecordError> {
    BatchMeta::read(batch).filter(|meta| meta.bytes <= batch.len()).ok_or(RecordError::Malformed)
}

/// Calls `each` with every record, its offset and its timestamp, in order, until `each` returns false.
fn for_each(
    batch: &[u8],
    mut each: impl FnMut(Offset, i64, &RawRecord<'_>) -> bool,
) -> Result<(), RecordError> {
    let meta = whole(batch)?;
    let payload = &batch[BATCH_HEADER_BYTES..meta.bytes];
    let codec = meta.codec().ok_or(RecordError::Malformed)?;
    let plain = decompress(codec, payload).map_err(RecordError::Compression)?;
    let mut walk = RawRecords::new(&plain);
    while let Some(record) = walk.next_record()? {
        // Additions wrap around, as in Kafka: a client's batch may contain any numbers, and must not cause a panic.
        let offset = meta.base_offset.wrapping_add(i64::from(record.offset_delta));
        if !each(offset, meta.timestamp_of(record.timestamp_delta), &record) {
            break;
        }
    }
    Ok(())
}

/// A record that borrows its data from the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    pub offset: Offset,
    /// The record's timestamp in ms, or the append time if the topic uses LogAppendTime.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: RecordHeaders<'a>,
}

/// Calls `each` with every record of a batch, in order, without copying the records. An uncompressed batch needs no
/// memory allocation.
///
/// # Errors
/// The batch is malformed or doesn't decompress.
pub fn visit_records(batch: &[u8], mut each: impl FnMut(RecordView<'_>)) -> Result<(), RecordError> {
    for_each(batch, |offset, timestamp, record| {
        let RawRecord { key, value, headers, .. } = *record;
        each(RecordView { offset, timestamp, key, value, headers });
        true
    })
}

/// Decodes all records of a batch.
///
/// # Errors
/// The batch is malformed or doesn't decompress.
pub fn records(batch: &[u8]) -> Result<Vec<Record>, RecordError> {
    let mut list = Vec::new();
    for_each(batch, |offset, timestamp, record| {
        let (key, value) = (record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec));
        list.push(Record { offset, timestamp, key, value });
        true
    })?;
    Ok(list)
}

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
        let mut body = vec![0];
        put_varint(&mut body, timestamp.wrapping_sub(self.base_timestamp));
        put_varint(&mut body, i64::from(self.count));
        put_nullable(&mut body, key);
        put_nullable(&mut body, value);
        put_varint(&mut body, length_for(headers.len()));
        for (name, value) in headers {
            put_nullable(&mut body, Some(name));
            put_nullable(&mut body, *value);
        }
        put_varint(&mut self.records, length_for(body.len()));
        self.records.append(&mut body);
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.count += 1;
        self
    }

    /// Encodes the batch, at offset 0.
    #[must_use]
    pub fn build(&self) -> Bytes {
        let payload = compress(self.codec, &self.records);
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
        batch.extend_from_slice(&payload);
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

fn put_nullable(out: &mut Vec<u8>, part: Option<&[u8]>) {
    put_varint(out, part.map_or(-1, |part| length_for(part.len())));
    out.extend_from_slice(part.unwrap_or_default());
}

pub(super) fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut value = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while value >= 0x80 {
        out.push(u8::try_from(value & 0x7f).unwrap_or(0) | 0x80);
        value >>= 7;
    }
    out.push(u8::try_from(value).unwrap_or(0));
}
