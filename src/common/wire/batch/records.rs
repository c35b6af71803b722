//! Decodes the records of a batch.

use super::header::{BatchMeta, Codec};
use super::record_source::{RecordPrefix, RecordSource, RecordSummary};
use crate::compress::{CompressError, DecompressLimits, decompressor, large_window_bytes};
use ringlog_base::Offset;
use ringlog_base::job::{Interrupt, NEVER};
use ringlog_base::limits::{BATCH_HEADER_BYTES, FRAME_BYTES_MAX};
use std::fmt;
use std::io::BufRead;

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
pub(super) struct RawRecord<'a> {
    timestamp_delta: i64,
    offset_delta: i32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: RecordHeaders<'a>,
    cut: Option<Cut>,
}

impl<'a> RawRecord<'a> {
    #[inline]
    pub(super) fn summary(&self) -> RecordSummary {
        let (timestamp_delta, offset_delta) = (self.timestamp_delta, self.offset_delta.into());
        RecordSummary { timestamp_delta, offset_delta, has_key: self.key.is_some() }
    }

    #[inline]
    pub(super) fn view(self, meta: &BatchMeta) -> RecordView<'a> {
        let RawRecord { timestamp_delta, offset_delta, key, value, headers, cut } = self;
        // Additions wrap around, as in Kafka: a client's batch may contain any numbers, and must not cause a panic.
        let offset = meta.base_offset.wrapping_add(i64::from(offset_delta));
        RecordView { offset, timestamp: meta.timestamp_of(timestamp_delta), key, value, headers, cut }
    }
}

/// The headers of a record (KIP-82), which have been checked, but are decoded only when they are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordHeaders<'a>(&'a [u8]);

impl<'a> Iterator for RecordHeaders<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    #[inline]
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
    #[inline]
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
        Ok(Some(RawRecord { timestamp_delta, offset_delta, key, value, headers, cut: None }))
    }
}

#[inline]
fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Result<&'a [u8], RecordError> {
    let (head, rest) = bytes.split_at_checked(len).ok_or(RecordError::Malformed)?;
    *bytes = rest;
    Ok(head)
}

/// Decodes a zigzag varint of at most 64 bits.
#[inline]
fn varint(bytes: &mut &[u8]) -> Result<i64, RecordError> {
    // Nearly all have one or two bytes.
    let (value, rest) = match **bytes {
        [only @ ..0x80, ref rest @ ..] => (i64::from(only), rest),
        [low, high @ ..0x80, ref rest @ ..] => (i64::from(low & 0x7f) | i64::from(high) << 7, rest),
        _ => return long_varint(bytes),
    };
    *bytes = rest;
    Ok((value >> 1) ^ -(value & 1))
}

fn long_varint(bytes: &mut &[u8]) -> Result<i64, RecordError> {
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

#[inline]
fn length(value: i64) -> Result<Option<usize>, RecordError> {
    if value == -1 { Ok(None) } else { usize::try_from(value).map(Some).map_err(|_| RecordError::Malformed) }
}

#[inline]
fn length_of(bytes: &mut &[u8]) -> Result<usize, RecordError> {
    length(varint(bytes)?)?.ok_or(RecordError::Malformed)
}

#[inline]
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

/// The memory for decompressing a batch from a log, if it exceeds what every batch may take. Otherwise 0.
#[must_use]
pub fn window_bytes(batch: &[u8]) -> usize {
    let Ok(meta) = whole(batch) else { return 0 };
    let payload = &batch[BATCH_HEADER_BYTES..meta.bytes];
    meta.codec().map_or(0, |codec| large_window_bytes(codec, payload, DecompressLimits::STORED))
}

/// Decodes the records of a stream. Only one record is in memory at a time, and at most `bytes_max` of it.
fn visit_stream(
    mut source: RecordSource<impl BufRead>,
    bytes_max: usize,
    mut each: impl FnMut(RawRecord<'_>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    let mut copy = Vec::new();
    while !source.is_at_end()? {
        // Most records lie within the buffer of the decompressor, and needn't be copied.
        let buffer = source.fill_buffer()?;
        let mut records = RawRecords::new(buffer);
        let mut left = buffer.len();
        while let Ok(Some(record)) = records.next_record() {
            each(record)?;
            left = records.rest.len();
        }
        match buffer.len() - left {
            0 => each(copy_record(&mut source, &mut copy, bytes_max)?)?,
            bytes => source.consume(bytes)?,
        }
    }
    Ok(())
}

/// Copies up to `bytes_max` of the next record's key and value together, and as much of its headers.
fn copy_record<'a>(
    source: &mut RecordSource<impl BufRead>,
    copy: &'a mut Vec<u8>,
    bytes_max: usize,
) -> Result<RawRecord<'a>, RecordError> {
    let RecordPrefix { timestamp_delta, offset_delta, mut rest, .. } = source.read_prefix()?;
    let offset_delta = i32::try_from(offset_delta).map_err(|_| RecordError::Malformed)?;
    copy.clear();
    let key_bytes = length(source.varint(&mut rest)?)?;
    source.copy(key_bytes.unwrap_or(0), &mut rest, copy, bytes_max)?;
    let key_end = copy.len();
    let value_bytes = length(source.varint(&mut rest)?)?;
    source.copy(value_bytes.unwrap_or(0), &mut rest, copy, bytes_max)?;
    let value_end = copy.len();
    let mut is_cut = key_bytes.unwrap_or(0) + value_bytes.unwrap_or(0) > value_end;
    let end_max = value_end.saturating_add(bytes_max);
    for _ in 0..length(source.varint(&mut rest)?)?.ok_or(RecordError::Malformed)? {
        let begin = copy.len();
        for is_name in [true, false] {
            let number = source.varint(&mut rest)?;
            let bytes = length(number)?.or((!is_name).then_some(0)).ok_or(RecordError::Malformed)?;
            put_varint(copy, number);
            source.copy(bytes, &mut rest, copy, end_max)?;
        }
        // A header is kept whole or not at all.
        if copy.len() >= end_max {
            copy.truncate(begin);
            is_cut = true;
        }
    }
    if rest != 0 {
        return Err(RecordError::Malformed);
    }
    Ok(RawRecord {
        timestamp_delta,
        offset_delta,
        key: key_bytes.map(|_| &copy[..key_end]),
        value: value_bytes.map(|_| &copy[key_end..value_end]),
        headers: RecordHeaders(&copy[value_end..]),
        cut: is_cut
            .then_some(Cut { key_bytes: key_bytes.unwrap_or(0), value_bytes: value_bytes.unwrap_or(0) }),
    })
}

/// The true sizes of a record of which a part was left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    pub key_bytes: usize,
    pub value_bytes: usize,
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
    /// Only `visit_record_starts` and `validate_client_records` cut records.
    pub cut: Option<Cut>,
}

/// Calls `each` with every record of a batch, in order, without copying the records. An uncompressed batch needs no
/// memory allocation.
///
/// # Errors
/// The batch is malformed or doesn't decompress, or one record decompresses to more than a frame may hold.
pub fn visit_records(batch: &[u8], mut each: impl FnMut(RecordView<'_>)) -> Result<(), RecordError> {
    for_each(batch, FRAME_BYTES_MAX, |record| match record.cut {
        Some(_) => Err(RecordError::Compression(CompressError::TooLarge)),
        None => {
            each(record);
            Ok(())
        }
    })
}

/// Like `visit_records`, but in bounded memory, because a few KiB may decompress to one huge record. The key and the
/// value of such a record are cut at `bytes_max` together, and headers beyond another `bytes_max` are left out. A record
/// that needn't be copied is whole.
///
/// # Errors
/// The batch is malformed or doesn't decompress.
pub fn visit_record_starts(
    batch: &[u8],
    bytes_max: usize,
    mut each: impl FnMut(RecordView<'_>),
) -> Result<(), RecordError> {
    for_each(batch, bytes_max, |record| {
        each(record);
        Ok(())
    })
}

fn for_each(
    batch: &[u8],
    bytes_max: usize,
    mut each: impl FnMut(RecordView<'_>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    let meta = whole(batch)?;
    visit_raw(batch, &meta, DecompressLimits::STORED, NEVER, bytes_max, |record| each(record.view(&meta)))
}

/// Calls `each` with every record of a whole batch. A record that must be copied is cut at `bytes_max`.
pub(super) fn visit_raw(
    batch: &[u8],
    meta: &BatchMeta,
    limits: DecompressLimits,
    interrupt: Interrupt<'_>,
    bytes_max: usize,
    mut each: impl FnMut(RawRecord<'_>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    let payload = &batch[BATCH_HEADER_BYTES..meta.bytes];
    match meta.codec().ok_or(RecordError::Malformed)? {
        Codec::None => {
            let mut records = RawRecords::new(payload);
            while let Some(record) = records.next_record()? {
                each(record)?;
            }
            Ok(())
        }
        codec => {
            let source = decompressor(codec, payload, limits, interrupt).map_err(RecordError::Compression)?;
            visit_stream(RecordSource::within(source, limits), bytes_max, each)
        }
    }
}

/// Decodes all records of a batch.
///
/// # Errors
/// The batch is malformed or doesn't decompress.
pub fn records(batch: &[u8]) -> Result<Vec<Record>, RecordError> {
    let mut list = Vec::new();
    visit_records(batch, |RecordView { offset, timestamp, key, value, .. }| {
        list.push(Record {
            offset,
            timestamp,
            key: key.map(<[u8]>::to_vec),
            value: value.map(<[u8]>::to_vec),
        });
    })?;
    Ok(list)
}

pub(super) fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut value = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while value >= 0x80 {
        out.push(u8::try_from(value & 0x7f).unwrap_or(0) | 0x80);
        value >>= 7;
    }
    out.push(u8::try_from(value).unwrap_or(0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchBuilder;

    #[test]
    fn a_compressed_record_is_copied_only_up_to_the_limit() {
        let long: Vec<u8> = (0..=250).cycle().take(100_000).collect();
        let headers: [(&[u8], _); 3] = [(b"long", Some(&long[..])), (b"null", None), (b"short", Some(b"x"))];
        let batch = |codec| {
            let batch = BatchBuilder::new(codec, 0).record(0, None, Some(b"first"));
            batch
                .record_with_nullable_headers(1, Some(b"key"), Some(&long), &headers)
                .record(2, Some(b""), None)
                .build()
        };
        let visited = |codec, bytes_max| {
            let mut all = Vec::new();
            let add = |record: RecordView<'_>| all.push(format!("{record:?}"));
            visit_record_starts(&batch(codec), bytes_max, add).map(|()| all).unwrap()
        };
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            assert!(visited(codec, 200_000) == visited(Codec::None, 10), "{codec:?}");
            let mut seen = Vec::new();
            let add = |record: RecordView<'_>| {
                let names: Vec<_> = record.headers.map(|(name, _)| name.to_vec()).collect();
                seen.push((record.value.map(<[u8]>::to_vec), names, record.cut));
            };
            visit_record_starts(&batch(codec), 1000, add).unwrap();
            let cut = Some(Cut { key_bytes: 3, value_bytes: long.len() });
            assert!(seen[1] == (Some(long[..997].to_vec()), vec![b"null".to_vec(), b"short".to_vec()], cut));
            assert_eq!(seen[2..], [(None, vec![], None)]);
        }
    }
}
