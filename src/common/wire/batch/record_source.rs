//! Reads only the parts of a batch's records that the broker needs, and skips the rest. Keys, values and headers are
//! not copied, and of compressed data only the decoder's window is in memory at a time. `search` does the same in
//! steps, for searches that are frequent and may take long.

use super::header::{BatchMeta, Codec};
use super::records::RecordError;
use crate::compress::{CompressError, DecompressLimits, StepDecompressor, decompressor};
use ringlog_base::job::Interrupt;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use std::io::{BufRead, ErrorKind};

/// The properties of a record that the broker checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordSummary {
    /// Milliseconds after the batch's base timestamp.
    pub(super) timestamp_delta: i64,
    /// Offset relative to the batch's base offset.
    pub(super) offset_delta: i64,
    /// Whether the record has a key. An empty key counts.
    pub(super) has_key: bool,
}

/// Calls `each` with every record of a whole batch, in order, until `each` returns false.
///
/// # Errors
/// A record is malformed, the data doesn't decompress, or `interrupt` has stopped the decompression.
pub(super) fn visit_summaries(
    batch: &[u8],
    meta: &BatchMeta,
    limits: DecompressLimits,
    interrupt: Interrupt<'_>,
    each: impl FnMut(RecordSummary) -> bool,
) -> Result<(), RecordError> {
    let payload = batch.get(BATCH_HEADER_BYTES..meta.bytes).ok_or(RecordError::Malformed)?;
    match meta.codec().ok_or(RecordError::Malformed)? {
        Codec::None => visit_source(payload, limits, each),
        codec => visit_source(
            decompressor(codec, payload, limits, interrupt).map_err(RecordError::Compression)?,
            limits,
            each,
        ),
    }
}

fn visit_source(
    source: impl BufRead,
    limits: DecompressLimits,
    mut each: impl FnMut(RecordSummary) -> bool,
) -> Result<(), RecordError> {
    let mut source = RecordSource::within(source, limits);
    while !source.is_at_end()? {
        if !each(source.read_summary()?) {
            break;
        }
    }
    Ok(())
}

/// The first fields of a record.
pub(super) struct RecordPrefix {
    /// The record's attribute byte, which the format doesn't use.
    pub(super) attributes: u8,
    /// The record's timestamp minus the batch's base timestamp.
    pub(super) timestamp_delta: i64,
    /// The record's offset minus the batch's base offset.
    pub(super) offset_delta: i64,
    /// Remaining bytes of the record.
    pub(super) rest: usize,
}

/// A reader of decompressed bytes that enforces the size limit.
pub(super) struct RecordSource<R> {
    inner: R,
    /// Bytes that may still be read before the limit is reached.
    left: usize,
}

impl RecordSource<StepDecompressor> {
    /// Decompresses up to `DECOMPRESS_STEP_BYTES` ahead. Returns false if the caller must call again before it reads.
    pub(super) fn prepare_step(&mut self) -> bool {
        self.inner.prepare_step()
    }
}

impl<R: BufRead> RecordSource<R> {
    /// Reads a batch from a log.
    pub(super) fn new(inner: R) -> Self {
        Self::within(inner, DecompressLimits::STORED)
    }

    pub(super) fn within(inner: R, limits: DecompressLimits) -> Self {
        RecordSource { inner, left: limits.bytes_max }
    }

    /// Bytes that may still be read before the limit is reached.
    pub(super) fn left(&self) -> usize {
        self.left
    }

    pub(super) fn fill_buffer(&mut self) -> Result<&[u8], RecordError> {
        self.inner.fill_buf().map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => RecordError::Malformed,
            _ => RecordError::Compression(error.into()),
        })
    }

    pub(super) fn is_at_end(&mut self) -> Result<bool, RecordError> {
        Ok(self.fill_buffer()?.is_empty())
    }

    pub(super) fn consume(&mut self, bytes: usize) -> Result<(), RecordError> {
        self.left = self.left.checked_sub(bytes).ok_or(RecordError::Compression(CompressError::TooLarge))?;
        self.inner.consume(bytes);
        Ok(())
    }

    /// Passes between 1 and `most` of the next bytes to `take`, and returns their number.
    pub(super) fn read_piece(&mut self, most: usize, take: impl FnOnce(&[u8])) -> Result<usize, RecordError> {
        let window = self.fill_buffer()?;
        let there = window.len().min(most);
        if there == 0 {
            return Err(RecordError::Malformed);
        }
        take(&window[..there]);
        self.consume(there)?;
        Ok(there)
    }

    pub(super) fn skip(&mut self, mut bytes: usize) -> Result<(), RecordError> {
        while bytes > 0 {
            let there = self.fill_buffer()?.len().min(bytes);
            if there == 0 {
                return Err(RecordError::Malformed);
            }
            self.consume(there)?;
            bytes -= there;
        }
        Ok(())
    }

    /// Reads `bytes` of a record in which `within` are left, and appends them to `copy` until that has `copy_max`.
    pub(super) fn copy(
        &mut self,
        bytes: usize,
        within: &mut usize,
        copy: &mut Vec<u8>,
        copy_max: usize,
    ) -> Result<(), RecordError> {
        *within = within.checked_sub(bytes).ok_or(RecordError::Malformed)?;
        let kept = bytes.min(copy_max.saturating_sub(copy.len()));
        let end = copy.len() + kept;
        while copy.len() < end {
            self.read_piece(end - copy.len(), |piece| copy.extend_from_slice(piece))?;
        }
        self.skip(bytes - kept)
    }

    /// Reads one byte, and subtracts it from `within`, the number of bytes left in the record.
    fn byte(&mut self, within: &mut usize) -> Result<u8, RecordError> {
        let byte = *self.fill_buffer()?.first().ok_or(RecordError::Malformed)?;
        *within = within.checked_sub(1).ok_or(RecordError::Malformed)?;
        self.consume(1)?;
        Ok(byte)
    }

    /// Decodes a zigzag varint of at most 64 bits.
    #[inline]
    pub(super) fn varint(&mut self, within: &mut usize) -> Result<i64, RecordError> {
        // Nearly all have one or two bytes, and lie within the window.
        let (value, bytes) = match *self.fill_buffer()? {
            [only @ ..0x80, ..] => (i64::from(only), 1),
            [low, high @ ..0x80, ..] => (i64::from(low & 0x7f) | i64::from(high) << 7, 2),
            _ => return self.long_varint(within),
        };
        *within = within.checked_sub(bytes).ok_or(RecordError::Malformed)?;
        self.consume(bytes)?;
        Ok((value >> 1) ^ -(value & 1))
    }

    fn long_varint(&mut self, within: &mut usize) -> Result<i64, RecordError> {
        let mut value = 0u64;
        for shift in (0u32..64).step_by(7) {
            let byte = self.byte(within)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
            }
        }
        Err(RecordError::Malformed)
    }

    /// Skips a byte string with its length. Returns false if it is null.
    fn skip_bytes(&mut self, within: &mut usize) -> Result<bool, RecordError> {
        let length = self.varint(within)?;
        if length == -1 {
            return Ok(false);
        }
        let length = usize::try_from(length).map_err(|_| RecordError::Malformed)?;
        *within = within.checked_sub(length).ok_or(RecordError::Malformed)?;
        self.skip(length)?;
        Ok(true)
    }

    /// Decodes the first fields of the next record.
    pub(super) fn read_prefix(&mut self) -> Result<RecordPrefix, RecordError> {
        let mut rest = usize::MAX;
        let length = self.varint(&mut rest)?;
        rest = usize::try_from(length).map_err(|_| RecordError::Malformed)?;
        let attributes = self.byte(&mut rest)?;
        let timestamp_delta = self.varint(&mut rest)?;
        let offset_delta = self.varint(&mut rest)?;
        Ok(RecordPrefix { attributes, timestamp_delta, offset_delta, rest })
    }

    fn read_summary(&mut self) -> Result<RecordSummary, RecordError> {
        let RecordPrefix { timestamp_delta, offset_delta, rest: mut within, .. } = self.read_prefix()?;
        let has_key = self.skip_bytes(&mut within)?;
        let _has_value = self.skip_bytes(&mut within)?;
        let headers = self.varint(&mut within)?;
        for _ in 0..u64::try_from(headers).map_err(|_| RecordError::Malformed)? {
            if !self.skip_bytes(&mut within)? {
                return Err(RecordError::Malformed);
            }
            self.skip_bytes(&mut within)?;
        }
        if within != 0 {
            return Err(RecordError::Malformed);
        }
        Ok(RecordSummary { timestamp_delta, offset_delta, has_key })
    }
}
