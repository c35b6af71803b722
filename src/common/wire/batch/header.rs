//! The header of a record batch: the 61 bytes before the records.

use bytes::Bytes;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use zerocopy::big_endian::{I16, I32, I64, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The header's layout on the wire.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned, Clone, Copy)]
#[repr(C)]
pub(super) struct RawHeader {
    base_offset: I64,
    length: I32,
    leader_epoch: I32,
    magic: i8,
    crc: U32,
    attributes: I16,
    last_offset_delta: I32,
    base_timestamp: I64,
    max_timestamp: I64,
    producer_id: I64,
    producer_epoch: I16,
    base_sequence: I32,
    count: I32,
}

const _: () = assert!(size_of::<RawHeader>() == BATCH_HEADER_BYTES);

/// Attribute bit of a transactional batch.
pub const TRANSACTIONAL: i16 = 1 << 4;

/// Attribute bit of a control batch.
pub const CONTROL: i16 = 1 << 5;

/// End of the length field. The length counts only the bytes after it.
pub(super) const LENGTH_END: usize = 12;
/// Position of the CRC field.
const CRC_AT: usize = 17;
/// Position of the first byte that the CRC covers.
pub const CRC_DATA_START: usize = 21;
const ATTRIBUTES_AT: usize = 21;
const MAX_TIMESTAMP_AT: usize = 35;
const LEADER_EPOCH_AT: usize = 12;
/// Writes the codec into a header.
pub(super) fn put_codec(batch: &mut [u8], codec: Codec) {
    let at = ATTRIBUTES_AT..ATTRIBUTES_AT + 2;
    let old = i16::from_be_bytes([batch[ATTRIBUTES_AT], batch[ATTRIBUTES_AT + 1]]);
    batch[at].copy_from_slice(&(old & !CODEC_BITS | codec.bits()).to_be_bytes());
}

/// Writes the CRC into a header.
pub(super) fn put_crc(batch: &mut [u8], crc: u32) {
    batch[CRC_AT..CRC_DATA_START].copy_from_slice(&crc.to_be_bytes());
}

/// Attribute bit for timestamps set by the broker (LogAppendTime).
const APPEND_TIME_BIT: i16 = 1 << 3;
/// Attribute bit which says that the base timestamp is the delete horizon, after which tombstones and markers may be
/// removed (KIP-534).
const HORIZON_BIT: i16 = 1 << 6;
const CODEC_BITS: i16 = 7;

/// The compression codec of a batch's records, stored in the low three attribute bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Codec {
    None,
    /// Gzip (RFC 1952).
    Gzip,
    /// Snappy, raw or in xerial's framing.
    Snappy,
    /// LZ4 frames (KIP-57).
    Lz4,
    /// Zstandard (KIP-110).
    Zstd,
}

impl Codec {
    /// The codec in these attribute bits, if it is a known one.
    #[must_use]
    pub const fn from_bits(attributes: i16) -> Option<Codec> {
        match attributes & 7 {
            0 => Some(Codec::None),
            1 => Some(Codec::Gzip),
            2 => Some(Codec::Snappy),
            3 => Some(Codec::Lz4),
            4 => Some(Codec::Zstd),
            _ => None,
        }
    }

    /// The codec's attribute bits.
    #[must_use]
    pub const fn bits(self) -> i16 {
        match self {
            Codec::None => 0,
            Codec::Gzip => 1,
            Codec::Snappy => 2,
            Codec::Lz4 => 3,
            Codec::Zstd => 4,
        }
    }
}

/// The decoded header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMeta {
    /// Offset of the first record. 0 in a client's batch; the leader sets it.
    pub base_offset: Offset,
    /// Size of the whole batch in bytes, with its header.
    pub bytes: usize,
    /// Epoch of the leader that appended the batch.
    pub leader_epoch: LeaderEpoch,
    /// Format version, which is always 2.
    pub magic: i8,
    /// CRC-32C of everything from the attributes to the end.
    pub crc: u32,
    /// Codec, timestamp type, transactional bit, control bit, delete horizon bit.
    pub attributes: i16,
    /// Offset of the last record minus that of the first. Compaction may leave gaps between them.
    pub last_offset_delta: i32,
    /// The timestamp, in ms, to which the records' timestamps are relative.
    pub base_timestamp: i64,
    /// Largest timestamp in ms.
    pub max_timestamp: i64,
    /// The producer's ID; -1 if the producer isn't idempotent.
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// Sequence number of the first record. -1 if the producer isn't idempotent.
    pub base_sequence: i32,
    /// Number of records in the batch.
    pub count: i32,
}

impl BatchMeta {
    /// Decodes the header at the start of `bytes`. `None` if `bytes` is too short for a header, or if the length field
    /// is smaller than a header. Nothing else is checked.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<BatchMeta> {
        let (raw, _) = RawHeader::ref_from_prefix(bytes).ok()?;
        let length = usize::try_from(raw.length.get()).ok()?;
        let whole = length.checked_add(LENGTH_END).filter(|whole| *whole >= BATCH_HEADER_BYTES)?;
        Some(BatchMeta {
            base_offset: raw.base_offset.get(),
            bytes: whole,
            leader_epoch: LeaderEpoch(raw.leader_epoch.get()),
            magic: raw.magic,
            crc: raw.crc.get(),
            attributes: raw.attributes.get(),
            last_offset_delta: raw.last_offset_delta.get(),
            base_timestamp: raw.base_timestamp.get(),
            max_timestamp: raw.max_timestamp.get(),
            producer_id: ProducerId(raw.producer_id.get()),
            producer_epoch: ProducerEpoch(raw.producer_epoch.get()),
            base_sequence: raw.base_sequence.get(),
            count: raw.count.get(),
        })
    }

    /// Whether there is a gap inside this batch, or between `offset` and this batch. Compaction leaves both kinds.
    #[must_use]
    pub fn lacks_records_from(&self, offset: Offset) -> bool {
        self.base_offset > offset || self.count <= self.last_offset_delta
    }

    /// Offset of the last record. Saturates at the largest possible offset instead of overflowing.
    #[must_use]
    pub fn last_offset(&self) -> Offset {
        self.base_offset.saturating_add(i64::from(self.last_offset_delta))
    }

    /// Sequence number of the last record. Sequence numbers wrap around from 2^31-1 to 0.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        if self.base_sequence < 0 {
            return -1;
        }
        (self.base_sequence.wrapping_add(self.last_offset_delta)) & i32::MAX
    }

    /// The codec. `None` if it is unknown.
    #[must_use]
    pub fn codec(&self) -> Option<Codec> {
        Codec::from_bits(self.attributes)
    }

    /// Whether the broker set the timestamps (LogAppendTime).
    #[must_use]
    pub fn is_append_time(&self) -> bool {
        self.attributes & APPEND_TIME_BIT != 0
    }

    /// Converts a record's timestamp delta to a timestamp in ms.
    #[must_use]
    pub fn timestamp_of(&self, delta: i64) -> i64 {
        if self.is_append_time() { self.max_timestamp } else { self.base_timestamp.wrapping_add(delta) }
    }

    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether the batch is a control batch, such as a transaction marker.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Time in ms after which the batch's tombstones, or its marker, may be removed (KIP-534). `None` until compaction
    /// has set it. It is stored as the base timestamp, so the records' timestamps are then relative to it.
    #[must_use]
    pub fn delete_horizon_ms(&self) -> Option<i64> {
        (self.attributes & HORIZON_BIT != 0).then_some(self.base_timestamp)
    }

    /// Whether the producer is idempotent.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.producer_id.0 >= 0
    }

    /// Whether the CRC is correct for a whole batch that is split over several slices.
    #[must_use]
    pub fn crc_fits_slices(&self, slices: &[Bytes]) -> bool {
        let (mut skip, mut left, mut crc) = (CRC_DATA_START, self.bytes.saturating_sub(CRC_DATA_START), 0);
        for slice in slices {
            let covered = slice.get(skip..).unwrap_or_default();
            let covered = &covered[..covered.len().min(left)];
            crc = crc32c::crc32c_append(crc, covered);
            skip = skip.saturating_sub(slice.len());
            left -= covered.len();
        }
        left == 0 && crc == self.crc
    }

    /// Whether the CRC is correct. `batch` must have the whole batch.
    #[must_use]
    pub fn crc_fits(&self, batch: &[u8]) -> bool {
        batch.get(CRC_DATA_START..self.bytes).is_some_and(|covered| crc32c::crc32c(covered) == self.crc)
    }
}

/// Writes the base offset and the leader epoch into a batch. The CRC doesn't cover them.
pub fn patch_offsets(header: &mut [u8], base_offset: Offset, leader_epoch: LeaderEpoch) {
    header[..8].copy_from_slice(&base_offset.to_be_bytes());
    header[LEADER_EPOCH_AT..LEADER_EPOCH_AT + 4].copy_from_slice(&leader_epoch.0.to_be_bytes());
}

/// The timestamp fields of a batch's header, which apply to all its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchTimestamps {
    /// The broker sets the timestamps (LogAppendTime).
    pub append_time: bool,
    pub max_timestamp: i64,
}

/// Writes the timestamp type and the largest timestamp into a batch, and updates the CRC.
pub fn rewrite_timestamps(batch: &mut [u8], timestamps: BatchTimestamps) {
    let attributes = i16::from_be_bytes([batch[ATTRIBUTES_AT], batch[ATTRIBUTES_AT + 1]]);
    let bit = if timestamps.append_time { APPEND_TIME_BIT } else { 0 };
    let attributes = attributes & !APPEND_TIME_BIT | bit;
    batch[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    batch[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&timestamps.max_timestamp.to_be_bytes());
    seal(batch);
}

/// The header fields that compaction changes. Offsets, sequence numbers and all other fields stay the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FilteredHeader {
    /// Size of the remaining records in bytes, after compression.
    pub(super) payload_bytes: usize,
    /// Number of remaining records.
    pub(super) count: i32,
    pub(super) codec: Codec,
    /// Base of the records' timestamp deltas.
    pub(super) base_timestamp: i64,
    /// Whether the base timestamp is the delete horizon.
    pub(super) horizon: bool,
    pub(super) max_timestamp: i64,
}

/// The header of a compacted batch. The CRC must still be set with `seal`.
pub(super) fn encode_filtered_header(header: &[u8], fields: &FilteredHeader) -> [u8; BATCH_HEADER_BYTES] {
    let (mut raw, _) = RawHeader::read_from_prefix(header).expect("a whole header");
    let length = BATCH_HEADER_BYTES - LENGTH_END + fields.payload_bytes;
    raw.length = I32::new(i32::try_from(length).expect("a batch is below 2 GiB"));
    let kept = raw.attributes.get() & !(CODEC_BITS | HORIZON_BIT);
    let horizon = if fields.horizon { HORIZON_BIT } else { 0 };
    raw.attributes = I16::new(kept | horizon | fields.codec.bits());
    raw.base_timestamp = I64::new(fields.base_timestamp);
    raw.max_timestamp = I64::new(fields.max_timestamp);
    raw.count = I32::new(fields.count);
    let mut out = [0; BATCH_HEADER_BYTES];
    out.copy_from_slice(raw.as_bytes());
    out
}

/// Writes the CRC into a whole batch.
pub(super) fn seal(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[CRC_DATA_START..]);
    batch[CRC_AT..CRC_DATA_START].copy_from_slice(&crc.to_be_bytes());
}
