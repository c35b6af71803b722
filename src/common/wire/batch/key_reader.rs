//! Reads a batch for compaction: the digest of each record's key, and whether the record has a value. The batch is read
//! in steps, because a few KiB can decompress to hundreds of megabytes. Keys and values are never held in
//! memory.

use super::header::BatchMeta;
use super::record_source::{RecordPrefix, RecordSource};
use super::records::RecordError;
use crate::compress::StepDecompressor;
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::digest::{Digest, DigestKey};
use ringlog_base::limits::{BATCH_HEADER_BYTES, DECOMPRESS_STEP_BYTES};

/// The properties of a record that compaction needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyedRecord {
    pub offset: Offset,
    /// Digest of the key. `None` if the record has no key.
    pub key: Option<u128>,
    /// Whether the record has a value. A tombstone has no value.
    pub has_value: bool,
}

/// The position within the records.
enum Position {
    /// Before a record.
    Record,
    /// Inside a key: the record's offset, remaining bytes of the key, bytes of the record after the key, digest so far.
    Key(Offset, usize, usize, Digest),
    /// Inside a part that is skipped: its remaining bytes.
    Rest(usize),
}

/// Reads the keys of one batch, step by step.
pub struct KeyReader {
    meta: BatchMeta,
    digest: DigestKey,
    source: RecordSource<StepDecompressor>,
    at: Position,
}

impl KeyReader {
    /// Starts to read a whole batch.
    ///
    /// # Errors
    /// `batch` isn't a whole batch, or its codec rejects the start of the data.
    pub fn new(batch: &Bytes, digest: DigestKey) -> Result<Self, RecordError> {
        let (meta, source) = open_batch(batch)?;
        Ok(KeyReader { meta, digest, source, at: Position::Record })
    }

    /// Reads up to `DECOMPRESS_STEP_BYTES` and passes each record to `each`. Returns true when the batch is finished or
    /// `each` has returned false.
    ///
    /// # Errors
    /// A record is malformed, or the data doesn't decompress within the limits.
    pub fn step(&mut self, mut each: impl FnMut(KeyedRecord) -> bool) -> Result<bool, RecordError> {
        if !self.source.prepare_step() {
            return Ok(false);
        }
        let begin = self.source.left();
        while begin - self.source.left() < DECOMPRESS_STEP_BYTES {
            let seen = match std::mem::replace(&mut self.at, Position::Record) {
                Position::Record if self.source.is_at_end()? => return Ok(true),
                Position::Record => {
                    let RecordPrefix { offset_delta, mut rest, .. } = self.source.read_prefix()?;
                    let offset = self.meta.base_offset.wrapping_add(offset_delta);
                    match self.read_length(&mut rest)? {
                        Some(key) => {
                            let after = rest.checked_sub(key).ok_or(RecordError::Malformed)?;
                            self.at = Position::Key(offset, key, after, self.digest.begin());
                            None
                        }
                        None => Some(self.read_value(offset, None, rest)?),
                    }
                }
                Position::Key(offset, 0, after, digest) => {
                    Some(self.read_value(offset, Some(digest.end()), after)?)
                }
                Position::Key(offset, left, after, mut digest) => {
                    let room = left.min(DECOMPRESS_STEP_BYTES - (begin - self.source.left()));
                    let taken = self.source.read_piece(room, |bytes| digest.update(bytes))?;
                    self.at = Position::Key(offset, left - taken, after, digest);
                    None
                }
                Position::Rest(left) => {
                    let now = left.min(DECOMPRESS_STEP_BYTES - (begin - self.source.left()));
                    self.source.skip(now)?;
                    self.at = if now < left { Position::Rest(left - now) } else { Position::Record };
                    None
                }
            };
            if seen.is_some_and(|keyed| !each(keyed)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads a length. `None` for null.
    fn read_length(&mut self, rest: &mut usize) -> Result<Option<usize>, RecordError> {
        match self.source.varint(rest)? {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| RecordError::Malformed),
        }
    }

    /// Reads whether a record has a value. `rest` is the number of bytes left in the record, from the value's length
    /// on.
    fn read_value(
        &mut self,
        offset: Offset,
        key: Option<u128>,
        mut rest: usize,
    ) -> Result<KeyedRecord, RecordError> {
        let has_value = self.read_length(&mut rest)?.is_some();
        self.at = Position::Rest(rest);
        Ok(KeyedRecord { offset, key, has_value })
    }
}

/// The header of a batch, and a reader that decompresses its records.
pub(super) fn open_batch(batch: &Bytes) -> Result<(BatchMeta, RecordSource<StepDecompressor>), RecordError> {
    let meta = BatchMeta::read(batch).filter(|meta| meta.bytes <= batch.len());
    let meta = meta.ok_or(RecordError::Malformed)?;
    let codec = meta.codec().ok_or(RecordError::Malformed)?;
    let records = batch.slice(BATCH_HEADER_BYTES..meta.bytes);
    // A batch that compaction has emptied has no data to decompress, whatever its codec is.
    let codec = if records.is_empty() { super::Codec::None } else { codec };
    let source = StepDecompressor::new(codec, records).map_err(RecordError::Compression)?;
    Ok((meta, RecordSource::new(source)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Codec, records};
    use ringlog_base::LeaderEpoch;

    fn read_all(batch: &Bytes, key: DigestKey) -> (Vec<KeyedRecord>, usize) {
        let (mut reader, mut list) = (KeyReader::new(batch, key).unwrap(), Vec::new());
        for steps in 1.. {
            let done = reader.step(|keyed| {
                list.push(keyed);
                true
            });
            if done.unwrap() {
                return (list, steps);
            }
        }
        unreachable!("a batch ends")
    }

    #[test]
    fn every_record_is_seen_with_its_key_in_every_codec() {
        let key = DigestKey::new([3, 4]);
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut builder = BatchBuilder::new(codec, 0);
            for nth in 0..50_usize {
                let text = vec![u8::try_from(nth).unwrap(); nth * 997 % 5003];
                let value = vec![1; nth * 4001 % 30_011];
                let (key, value) =
                    ((nth % 7 != 0).then_some(&text[..]), (nth % 3 != 0).then_some(&value[..]));
                builder = builder.record(0, key, value);
            }
            let batch = builder.build_at(77, LeaderEpoch(0));
            let expected = records(&batch).unwrap().into_iter().map(|record| KeyedRecord {
                offset: record.offset,
                key: record.key.map(|text| key.of(&text)),
                has_value: record.value.is_some(),
            });
            let (found, steps) = read_all(&batch, key);
            assert_eq!(found, expected.collect::<Vec<_>>(), "{codec:?}");
            assert!(steps >= 5, "large batches take several steps: {steps}");
        }
    }

    #[test]
    fn no_damage_makes_it_panic() {
        let mut builder = BatchBuilder::new(Codec::None, 0);
        for _ in 0..5 {
            builder = builder.record(0, Some(b"key"), Some(&[1; 20]));
        }
        let batch = builder.build();
        for at in BATCH_HEADER_BYTES..batch.len() {
            for value in [0, 1, 0x7f, 0x80, 0xff] {
                let mut bad = batch.to_vec();
                bad[at] = value;
                let mut reader = KeyReader::new(&bad.into(), DigestKey::new([0, 0])).unwrap();
                while let Ok(false) = reader.step(|_| true) {}
            }
        }
    }
}
