//! Validation of batches from clients, independent of the topic's settings.
//!
//! The rules are in `docs/internals/kafka-behaviour.md`, rows 32 to 35 and 41 to 42. A batch may break several rules,
//! so the checks are in the same order as in Apache Kafka (`ProduceRequest`, `UnifiedLog`, `LogValidator`). Every
//! record is checked, even in compressed batches, because a record that can't be read would stop all consumers of the
//! partition.

use super::header::{BatchMeta, Codec, LENGTH_END};
use super::record_source::{RecordSummary, visit_summaries};
use super::records::{RecordError, RecordView, visit_raw};
use crate::compress::{CompressError, DecompressLimits, has_linked_lz4_blocks};
use ringlog_base::ErrorCode;
use ringlog_base::job::{Interrupt, NEVER};
use ringlog_base::limits::{BATCH_HEADER_BYTES, RECORD_ERRORS_MAX};

/// Position of the magic byte, which is the same in all formats.
const MAGIC_AT: usize = 16;
/// The smallest length that Apache Kafka accepts for a batch of any format.
const LENGTH_MIN: i32 = 14;

/// The rules that depend on the request's version.
#[derive(Clone, Copy, Debug)]
pub struct ClientRules {
    /// Whether the batch may use zstd, which Produce allows from version 7 on.
    pub zstd_allowed: bool,
}

/// The properties of a batch's records that a topic's settings may restrict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchContents {
    /// At least one record has no key.
    pub has_null_keys: bool,
    /// The smallest and the largest timestamp, without records that have no timestamp (-1). `None` if no record has
    /// one.
    pub timestamps: Option<(i64, i64)>,
}

impl BatchContents {
    /// The value that the header's `max_timestamp` field must have.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        self.timestamps.map_or(-1, |(_, largest)| largest.max(-1))
    }
}

/// A valid batch, which may be appended if the topic's settings allow it. It is the first `meta.bytes` bytes of the
/// input. Trailing bytes that don't form a whole batch are ignored, as in Apache Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidBatch {
    pub meta: BatchMeta,
    pub contents: BatchContents,
}

/// Why a batch is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchError {
    /// There is no batch, or only part of one.
    Missing,
    /// There is more than one batch.
    MultipleBatches,
    /// The length field is too small for any batch.
    Length(i32),
    /// The magic byte isn't one of a known format.
    UnknownMagic(i8),
    /// The batch has format version 0 or 1.
    Magic,
    /// The length field is smaller than a header.
    Short,
    /// The CRC is wrong.
    Crc,
    /// The base offset isn't 0.
    BaseOffset,
    /// The record count doesn't match the offsets, or there are no records.
    Count,
    /// The batch is a control batch, which only brokers may write.
    Control,
    /// The producer is idempotent, but the batch has no sequence number.
    Sequence,
    /// The codec is unknown.
    Codec,
    /// The batch uses zstd, which this request version doesn't allow.
    ZstdVersion,
    /// The records don't decompress.
    Damaged,
    /// The blocks of the LZ4 frame refer to each other, which the Java client can't read.
    LinkedBlocks,
    /// The records are too large when decompressed.
    TooLarge,
    /// The records are too large to be compressed again at the topic's level.
    TooSlowToCompress,
    /// A record is malformed or has a wrong offset.
    Record,
    /// The batch is larger than its topic allows, before decompression.
    AboveTopicLimit,
    /// Validation took too long, and was stopped before the end of the batch.
    Interrupted,
}

impl BatchError {
    /// The error code that Kafka returns. Damaged records are an exception: Kafka returns -1 ("unknown server error"),
    /// which would blame the broker.
    #[must_use]
    pub fn error_code(self) -> ErrorCode {
        match self {
            BatchError::Length(_) | BatchError::UnknownMagic(_) | BatchError::Short | BatchError::Crc => {
                ErrorCode::CorruptMessage
            }
            BatchError::ZstdVersion => ErrorCode::UnsupportedCompressionType,
            // Clients react to this error by splitting the batch into smaller ones.
            BatchError::TooLarge | BatchError::TooSlowToCompress | BatchError::AboveTopicLimit => {
                ErrorCode::MessageTooLarge
            }
            // Clients send the batch again.
            BatchError::Interrupted => ErrorCode::RequestTimedOut,
            _ => ErrorCode::InvalidRecord,
        }
    }

    /// Whether Kafka's response to this error includes the log start offset. Kafka includes it if the log rejected the
    /// batch for its content.
    #[must_use]
    pub fn includes_log_start(self) -> bool {
        matches!(
            self,
            BatchError::BaseOffset
                | BatchError::Count
                | BatchError::Control
                | BatchError::Sequence
                | BatchError::Codec
                | BatchError::Damaged
                | BatchError::LinkedBlocks
                | BatchError::Record
        )
    }

    /// The error message, in Kafka's words if Kafka has a message for this error.
    #[must_use]
    pub fn message(self) -> String {
        let text = match self {
            BatchError::Length(length) => {
                return format!(
                    "Record size {length} is less than the minimum record overhead ({LENGTH_MIN})"
                );
            }
            BatchError::UnknownMagic(magic) => return format!("Invalid magic found in record: {magic}"),
            BatchError::Missing => "the request has no whole record batch for the partition",
            BatchError::MultipleBatches => {
                "a produce request must have exactly one record batch per partition"
            }
            BatchError::Magic => "only record batches of version 2 are accepted",
            BatchError::Short => "the batch is shorter than a batch header",
            BatchError::Crc => "the batch's CRC is wrong",
            BatchError::BaseOffset => "the base offset of a client's batch must be 0",
            BatchError::Count => "the batch's record count doesn't match its last offset delta",
            BatchError::Control => "clients can't write control batches",
            BatchError::Sequence => "an idempotent producer's batch needs a sequence number",
            BatchError::Codec => "the batch's compression codec is unknown",
            BatchError::ZstdVersion => {
                "Produce requests with version less than 7 are not allowed to use ZStandard compression"
            }
            BatchError::Damaged => "the records don't decompress",
            BatchError::LinkedBlocks => "LZ4 frames must have independent blocks",
            BatchError::TooLarge => {
                "the records are too large when decompressed, or need too large a window; a higher max.message.bytes of \
                 the topic raises both limits"
            }
            BatchError::TooSlowToCompress => {
                "the records are too large to be compressed at the topic's level; lower its compression.gzip.level or \
                 compression.zstd.level below 9"
            }
            BatchError::Record => "a record is malformed or has a wrong offset",
            BatchError::AboveTopicLimit => "the batch is larger than the topic's max.message.bytes",
            BatchError::Interrupted => {
                "the batch wasn't appended, because the earlier batches of its request took too much time or memory"
            }
        };
        text.to_owned()
    }
}

impl From<RecordError> for BatchError {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Malformed => BatchError::Record,
            RecordError::Compression(error) => error.into(),
        }
    }
}

impl From<CompressError> for BatchError {
    fn from(error: CompressError) -> Self {
        match error {
            CompressError::Damaged => BatchError::Damaged,
            CompressError::TooLarge => BatchError::TooLarge,
            CompressError::Interrupted => BatchError::Interrupted,
        }
    }
}

/// The size of the batch at the start of `bytes`, in any format. `None` if the batch is incomplete.
fn batch_bytes(bytes: &[u8]) -> Result<Option<usize>, BatchError> {
    let Some(length) = bytes.get(LENGTH_END - 4..LENGTH_END) else { return Ok(None) };
    let length = i32::from_be_bytes([length[0], length[1], length[2], length[3]]);
    if length < LENGTH_MIN {
        return Err(BatchError::Length(length));
    }
    let Some(magic) = bytes.get(MAGIC_AT).map(|magic| magic.cast_signed()) else { return Ok(None) };
    if !(0..=2).contains(&magic) {
        return Err(BatchError::UnknownMagic(magic));
    }
    let whole = usize::try_from(length).map_or(usize::MAX, |length| length + LENGTH_END);
    Ok((whole <= bytes.len()).then_some(whole))
}

/// Checks that `bytes` has exactly one batch, and that a client may write it.
///
/// # Errors
/// The first rule that the batch breaks.
pub fn validate_client_batch(bytes: &[u8], rules: &ClientRules) -> Result<ValidBatch, BatchError> {
    validate_client_batch_until(bytes, rules, DecompressLimits::LOWEST, NEVER)
}

/// Like `validate_client_batch`, but with the limits of a topic. Stops decompressing when `interrupt` returns true.
///
/// # Errors
/// The first rule that the batch breaks, or `Interrupted`.
pub fn validate_client_batch_until(
    bytes: &[u8],
    rules: &ClientRules,
    limits: DecompressLimits,
    interrupt: Interrupt<'_>,
) -> Result<ValidBatch, BatchError> {
    let meta = check_header(bytes, rules)?;
    let mut tally = Tally::new(meta);
    visit_summaries(bytes, &meta, limits, interrupt, |record| tally.add(record))?;
    tally.end()
}

/// Like `validate_client_batch_until`, and shows each record to `inspect` in the same pass. A compressed record is cut
/// at the size of the largest window. `inspect` returns false to interrupt the validation.
///
/// # Errors
/// The first rule that the batch breaks, or `Interrupted`.
pub fn validate_client_records(
    bytes: &[u8],
    rules: &ClientRules,
    limits: DecompressLimits,
    interrupt: Interrupt<'_>,
    mut inspect: impl FnMut(RecordView<'_>) -> bool,
) -> Result<ValidBatch, BatchError> {
    let meta = check_header(bytes, rules)?;
    let mut tally = Tally::new(meta);
    visit_raw(bytes, &meta, limits, interrupt, limits.window_bytes_max, |record| {
        if !tally.add(record.summary()) {
            Err(RecordError::Malformed)
        } else if inspect(record.view(&meta)) {
            Ok(())
        } else {
            Err(RecordError::Compression(CompressError::Interrupted))
        }
    })?;
    tally.end()
}

/// Checks all but the records.
#[inline]
fn check_header(bytes: &[u8], rules: &ClientRules) -> Result<BatchMeta, BatchError> {
    let whole = batch_bytes(bytes)?.ok_or(BatchError::Missing)?;
    if bytes[MAGIC_AT] != 2 {
        return Err(BatchError::Magic);
    }
    if whole < BATCH_HEADER_BYTES {
        return Err(BatchError::Short);
    }
    let (batch, rest) = bytes.split_at(whole);
    let meta = BatchMeta::read(batch).ok_or(BatchError::Missing)?;
    if meta.codec() == Some(Codec::Zstd) && !rules.zstd_allowed {
        return Err(BatchError::ZstdVersion);
    }
    if batch_bytes(rest)?.is_some() {
        return Err(BatchError::MultipleBatches);
    }
    if meta.base_offset != 0 {
        return Err(BatchError::BaseOffset);
    }
    if !meta.crc_fits(batch) {
        return Err(BatchError::Crc);
    }
    if meta.codec().is_none() {
        return Err(BatchError::Codec);
    }
    if meta.count < 1 || i64::from(meta.count) != i64::from(meta.last_offset_delta) + 1 {
        return Err(BatchError::Count);
    }
    if meta.is_control() {
        return Err(BatchError::Control);
    }
    if meta.is_idempotent() && meta.base_sequence < 0 {
        return Err(BatchError::Sequence);
    }
    if meta.codec() == Some(Codec::Lz4) && has_linked_lz4_blocks(&batch[BATCH_HEADER_BYTES..]) {
        return Err(BatchError::LinkedBlocks);
    }
    Ok(meta)
}

/// Checks the offsets of a batch's records, and sums up their contents.
struct Tally {
    batch: ValidBatch,
    next: i64,
    in_place: bool,
}

impl Tally {
    #[inline]
    fn new(meta: BatchMeta) -> Self {
        let contents = BatchContents { has_null_keys: false, timestamps: None };
        Tally { batch: ValidBatch { meta, contents }, next: 0, in_place: true }
    }

    /// Returns whether the record has the right offset.
    #[inline]
    fn add(&mut self, record: RecordSummary) -> bool {
        let ValidBatch { meta, contents } = &mut self.batch;
        self.in_place = record.offset_delta == self.next && self.next < i64::from(meta.count);
        self.next += 1;
        contents.has_null_keys |= !record.has_key;
        let timestamp = meta.base_timestamp.wrapping_add(record.timestamp_delta);
        if timestamp != -1 {
            let (smallest, largest) = contents.timestamps.unwrap_or((timestamp, timestamp));
            contents.timestamps = Some((smallest.min(timestamp), largest.max(timestamp)));
        }
        self.in_place
    }

    #[inline]
    fn end(self) -> Result<ValidBatch, BatchError> {
        let is_whole = self.in_place && self.next == i64::from(self.batch.meta.count);
        if is_whole { Ok(self.batch) } else { Err(BatchError::Record) }
    }
}

/// A topic's requirements for each record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRequirements {
    /// Records must have a key.
    pub key_required: bool,
    /// The range in which timestamps must lie. Records without a timestamp are accepted.
    pub timestamp_range: Option<(i64, i64)>,
}

/// A record that breaks a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidRecord {
    /// The record's index in the batch, from 0.
    pub index: i32,
    /// The timestamp that is out of range. `None` if the record lacks a key.
    pub timestamp: Option<i64>,
}

/// The records of a valid batch that break a requirement: their number, and the first `limits::RECORD_ERRORS_MAX` of
/// them. `None` if `interrupt` has stopped the search.
#[must_use]
pub fn find_invalid_records(
    batch: &[u8],
    meta: &BatchMeta,
    requirements: RecordRequirements,
    interrupt: Interrupt<'_>,
) -> Option<(usize, Vec<InvalidRecord>)> {
    let (mut count, mut list, mut index) = (0, Vec::new(), 0);
    let visited = visit_summaries(batch, meta, DecompressLimits::STORED, interrupt, |record| {
        let timestamp = meta.base_timestamp.wrapping_add(record.timestamp_delta);
        let late = timestamp != -1 && !requirements.allow_timestamp(timestamp);
        let keyless = requirements.key_required && !record.has_key;
        if keyless || late {
            count += 1;
            if list.len() < RECORD_ERRORS_MAX {
                list.push(InvalidRecord { index, timestamp: (!keyless).then_some(timestamp) });
            }
        }
        index += 1;
        true
    });
    // No other error is possible: all records were decoded when the batch was validated.
    (visited != Err(RecordError::Compression(CompressError::Interrupted))).then_some((count, list))
}

impl RecordRequirements {
    fn allow_timestamp(&self, timestamp: i64) -> bool {
        self.timestamp_range.is_none_or(|(from, upto)| (from..=upto).contains(&timestamp))
    }

    /// Whether all timestamps are in the required range.
    #[must_use]
    pub fn allow_timestamps(&self, contents: &BatchContents) -> bool {
        contents
            .timestamps
            .is_none_or(|(smallest, largest)| self.allow_timestamp(smallest) && self.allow_timestamp(largest))
    }

    /// Whether no required key is missing.
    #[must_use]
    pub fn allow_keys(&self, contents: &BatchContents) -> bool {
        !(self.key_required && contents.has_null_keys)
    }
}

#[cfg(test)]
mod tests;
