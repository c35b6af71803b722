//! Templates for programs that send many batches which differ in only a few bytes.
//!
//! A template has the records of a batch. The key and the start of the value of each record are open, which means that
//! they can be changed. A program copies the template once. It can then fill in the copy's open parts and seal the
//! copy, which writes the header and the CRC, as often as it likes. If the records are long, sealing reads only the
//! open parts (`crc_shift`): a batch of 128 KiB costs no more than its 128 open parts. A batch may consist of any
//! number of the first records.

use super::crc_shift::{CrcShift, advance};
use super::header::{CRC_DATA_START, Codec, LENGTH_END, TRANSACTIONAL};
use super::records::put_varint;
use bytes::{Bytes, BytesMut};
use ringlog_base::limits::BATCH_HEADER_BYTES;
use std::ops::Range;

/// Maximum number of CRC lookup tables. One table is needed for each distance between open (variable) parts, and takes
/// 4 KiB of the CPU cache.
const SHIFTS_MAX: usize = 12;

/// The minimum number of constant bytes per open (variable) part at which the CRC tables are faster than reading the
/// whole batch.
const CONSTANT_BYTES_MIN: usize = 256;

/// The layout of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordShape {
    /// Length of the key, which can be changed in each copy of the template. `None` for no key.
    pub key_bytes: Option<usize>,
    /// Length of the value.
    pub value_bytes: usize,
    /// Number of bytes at the start of the value that can be changed in each copy of the template.
    pub open_bytes: usize,
}

/// The header fields of a batch, except for its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeaderFields {
    /// Timestamp of every record, in ms.
    pub timestamp: i64,
    /// Producer ID, epoch and first sequence number. All -1 if the producer isn't idempotent.
    pub producer: (i64, i16, i32),
    pub transactional: bool,
}

/// The position of a record in the batch.
#[derive(Clone, Debug)]
struct RecordSlot {
    key: Option<Range<usize>>,
    open_value: Range<usize>,
    value_end: usize,
    end: usize,
    /// CRC state over all constant bytes up to the end of this record, with zeros for the header and the open
    /// (variable) parts.
    constant: u32,
    /// Indexes into `shifts`. `gap` advances the CRC from the previous open (variable) part, or from the header, to
    /// this record's open part. `tail` advances it from there to the record's end.
    gap: usize,
    tail: usize,
}

impl RecordSlot {
    fn open(&self) -> Range<usize> {
        self.key.as_ref().map_or(self.open_value.start, |key| key.start)..self.open_value.end
    }
}

/// A prebuilt batch in which each record's key and the start of its value can be changed. These are the "open" parts.
pub struct BatchTemplate {
    bytes: Box<[u8]>,
    slots: Vec<RecordSlot>,
    /// The CRC lookup tables. Empty if computing the CRC over the whole batch is faster.
    shifts: Vec<CrcShift>,
}

impl BatchTemplate {
    /// Creates a template. `fill` writes the constant part of each value.
    ///
    /// # Panics
    /// There are no records, or an open part is longer than its value.
    #[must_use]
    pub fn new(shapes: &[RecordShape], mut fill: impl FnMut(usize, &mut [u8])) -> Self {
        assert!(!shapes.is_empty(), "a batch has at least one record");
        let mut bytes = vec![0; BATCH_HEADER_BYTES];
        let mut slots = Vec::with_capacity(shapes.len());
        for (nth, shape) in shapes.iter().enumerate() {
            assert!(shape.open_bytes <= shape.value_bytes, "the open part is within the value");
            let slot = add_record(&mut bytes, nth, shape);
            fill(nth, &mut bytes[slot.open_value.end..slot.value_end]);
            slots.push(slot);
        }
        let mut closed = bytes.clone();
        slots.iter().for_each(|slot| closed[slot.open()].fill(0));
        // A CRC state of zero stays zero over zero bytes, so the header can be skipped.
        let (mut state, mut at) = (0, BATCH_HEADER_BYTES);
        for slot in &mut slots {
            state = advance(state, &closed[at..slot.end]);
            (slot.constant, at) = (state, slot.end);
        }
        let shifts = find_shifts(&mut slots).unwrap_or_default();
        BatchTemplate { bytes: bytes.into(), slots, shifts }
    }

    /// The number of records in the template.
    #[must_use]
    pub fn records(&self) -> usize {
        self.slots.len()
    }

    /// The size of a batch with the first `count` records.
    #[must_use]
    pub fn bytes_of(&self, count: usize) -> usize {
        self.slots[count - 1].end
    }

    /// A copy that can be filled in, sealed and sent.
    #[must_use]
    pub fn copy(&self) -> BytesMut {
        BytesMut::from(&self.bytes[..])
    }

    /// The position of a record's key.
    #[must_use]
    pub fn key(&self, nth: usize) -> Option<Range<usize>> {
        self.slots[nth].key.clone()
    }

    /// The position of the open (variable) part of a record's value.
    #[must_use]
    pub fn open_value(&self, nth: usize) -> Range<usize> {
        self.slots[nth].open_value.clone()
    }

    /// The constant part of a record's value.
    #[must_use]
    pub fn constant(&self, nth: usize) -> &[u8] {
        let slot = &self.slots[nth];
        &self.bytes[slot.open_value.end..slot.value_end]
    }

    /// The total length of the first `count` values.
    #[must_use]
    pub fn value_bytes(&self, count: usize) -> usize {
        self.slots[..count].iter().map(|slot| slot.value_end - slot.open_value.start).sum()
    }

    /// Seals a copy: writes the header of an uncompressed batch with the first `count` records.
    pub fn seal(&self, copy: &mut [u8], count: usize, fields: &BatchHeaderFields) {
        let end = self.bytes_of(count);
        write_header(copy, end - BATCH_HEADER_BYTES, count, Codec::None, fields);
        let state = if self.shifts.is_empty() {
            advance(u32::MAX, &copy[CRC_DATA_START..end])
        } else {
            self.sparse_state(copy, count)
        };
        write_crc(copy, !state);
    }

    /// The CRC state of a copy, computed by reading only its open (variable) parts.
    fn sparse_state(&self, copy: &[u8], count: usize) -> u32 {
        let mut state = advance(u32::MAX, &copy[CRC_DATA_START..BATCH_HEADER_BYTES]);
        for slot in &self.slots[..count] {
            state = advance(self.shifts[slot.gap].apply(state), &copy[slot.open()]);
        }
        let last = &self.slots[count - 1];
        self.shifts[last.tail].apply(state) ^ last.constant
    }

    /// The first `count` records of a copy, as input for a compressor.
    #[must_use]
    pub fn records_of<'a>(&self, copy: &'a [u8], count: usize) -> &'a [u8] {
        &copy[BATCH_HEADER_BYTES..self.bytes_of(count)]
    }
}

fn add_record(bytes: &mut Vec<u8>, nth: usize, shape: &RecordShape) -> RecordSlot {
    let mut front = vec![0, 0];
    put_varint(&mut front, i64::try_from(nth).expect("a batch is small"));
    let length = |bytes: Option<usize>| bytes.map_or(-1, |bytes| i64::try_from(bytes).expect("small"));
    put_varint(&mut front, length(shape.key_bytes));
    let mut between = Vec::new();
    put_varint(&mut between, length(Some(shape.value_bytes)));
    let key_bytes = shape.key_bytes.unwrap_or(0);
    // The last byte is the header count, which is 0.
    let body = front.len() + key_bytes + between.len() + shape.value_bytes + 1;
    put_varint(bytes, i64::try_from(body).expect("a batch is small"));
    bytes.append(&mut front);
    let key = bytes.len()..bytes.len() + key_bytes;
    bytes.resize(key.end, 0);
    bytes.append(&mut between);
    let start = bytes.len();
    let (open_value, value_end) = (start..start + shape.open_bytes, start + shape.value_bytes);
    bytes.resize(value_end + 1, 0);
    // The length of the value is between the key and the value. It is constant, but it is read with the open part.
    let key = shape.key_bytes.map(|_| key);
    RecordSlot { key, open_value, value_end, end: value_end + 1, constant: 0, gap: 0, tail: 0 }
}

/// Builds the tables that the records need, and stores their indexes in the slots. `None` if there would be too many
/// tables, or if the records are too short.
fn find_shifts(slots: &mut [RecordSlot]) -> Option<Vec<CrcShift>> {
    let end = slots.last()?.end;
    if end / slots.len() < CONSTANT_BYTES_MIN {
        return None;
    }
    let mut found: Vec<CrcShift> = Vec::new();
    let mut index = |bytes: usize| {
        let known = found.iter().position(|shift| shift.bytes() == bytes);
        known.or_else(|| {
            (found.len() < SHIFTS_MAX).then(|| {
                found.push(CrcShift::new(bytes));
                found.len() - 1
            })
        })
    };
    let mut at = BATCH_HEADER_BYTES;
    for slot in slots {
        let open = slot.open();
        slot.gap = index(open.start - at)?;
        slot.tail = index(slot.end - open.end)?;
        at = open.end;
    }
    Some(found)
}

/// Compressed records that are sent with several different headers.
pub struct CompressedRecords {
    bytes: Bytes,
    codec: Codec,
    count: usize,
    /// CRC state over the records, starting from zero. `shift` advances the header's state over as many bytes.
    state: u32,
    shift: CrcShift,
}

impl CompressedRecords {
    /// Wraps records that are already compressed.
    #[must_use]
    pub fn new(codec: Codec, bytes: Bytes, count: usize) -> Self {
        let (state, shift) = (advance(0, &bytes), CrcShift::new(bytes.len()));
        CompressedRecords { bytes, codec, count, state, shift }
    }

    /// The compressed records, which follow the header.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Creates a header for the records.
    #[must_use]
    pub fn header(&self, fields: &BatchHeaderFields) -> [u8; BATCH_HEADER_BYTES] {
        let mut header = [0; BATCH_HEADER_BYTES];
        write_header(&mut header, self.bytes.len(), self.count, self.codec, fields);
        let state = advance(u32::MAX, &header[CRC_DATA_START..]);
        write_crc(&mut header, !(self.shift.apply(state) ^ self.state));
        header
    }
}

/// Creates a batch from records that are already compressed.
#[must_use]
pub fn seal_compressed(codec: Codec, records: &[u8], count: usize, fields: &BatchHeaderFields) -> Bytes {
    let mut batch = vec![0; BATCH_HEADER_BYTES];
    batch.extend_from_slice(records);
    write_header(&mut batch, records.len(), count, codec, fields);
    let state = advance(u32::MAX, &batch[CRC_DATA_START..]);
    write_crc(&mut batch, !state);
    batch.into()
}

/// Replaces the producer ID, epoch and sequence number of a whole batch. An idempotent producer does this with its
/// pending batches when the broker no longer knows its ID.
pub fn replace_producer(batch: &mut [u8], id: i64, epoch: i16, sequence: i32) {
    batch[43..51].copy_from_slice(&id.to_be_bytes());
    batch[51..53].copy_from_slice(&epoch.to_be_bytes());
    batch[53..57].copy_from_slice(&sequence.to_be_bytes());
    let state = advance(u32::MAX, &batch[CRC_DATA_START..]);
    write_crc(batch, !state);
}

fn write_header(
    batch: &mut [u8],
    records_bytes: usize,
    count: usize,
    codec: Codec,
    fields: &BatchHeaderFields,
) {
    let length = i32::try_from(records_bytes + BATCH_HEADER_BYTES - LENGTH_END).expect("below 2 GiB");
    let count = i32::try_from(count).expect("a batch is small");
    let (id, epoch, sequence) = fields.producer;
    batch[..8].fill(0);
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[12..17].copy_from_slice(&[0xff, 0xff, 0xff, 0xff, 2]);
    let attributes = codec.bits() | if fields.transactional { TRANSACTIONAL } else { 0 };
    batch[21..23].copy_from_slice(&attributes.to_be_bytes());
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[27..35].copy_from_slice(&fields.timestamp.to_be_bytes());
    batch[35..43].copy_from_slice(&fields.timestamp.to_be_bytes());
    batch[43..51].copy_from_slice(&id.to_be_bytes());
    batch[51..53].copy_from_slice(&epoch.to_be_bytes());
    batch[53..57].copy_from_slice(&sequence.to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
}

fn write_crc(batch: &mut [u8], crc: u32) {
    batch[CRC_DATA_START - 4..CRC_DATA_START].copy_from_slice(&crc.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{ClientRules, records, validate_client_batch};
    use crate::compress::compress;
    use ringlog_base::random::Random;

    const FIELDS: BatchHeaderFields =
        BatchHeaderFields { timestamp: 1_767_225_600_000, producer: (7, 1, 40), transactional: false };

    fn template(
        records: usize,
        value_bytes: impl Fn(usize) -> usize,
        key_bytes: Option<usize>,
    ) -> BatchTemplate {
        let shape = |nth| RecordShape { key_bytes, value_bytes: value_bytes(nth), open_bytes: 28 };
        let shapes: Vec<RecordShape> = (0..records).map(shape).collect();
        BatchTemplate::new(&shapes, |nth, part| part.fill(u8::try_from(nth % 250).unwrap() + 1))
    }

    fn fill(template: &BatchTemplate, copy: &mut [u8], seed: u64) {
        let mut random = Random::new(seed);
        for nth in 0..template.records() {
            for range in template.key(nth).into_iter().chain([template.open_value(nth)]) {
                copy[range].fill_with(|| u8::try_from(random.below(256)).unwrap());
            }
        }
    }

    #[test]
    fn every_prefix_of_every_template_is_a_valid_batch() {
        type Case = (usize, fn(usize) -> usize, Option<usize>);
        let cases: [Case; 5] = [
            (130, |_| 1024, None),
            (130, |_| 1024, Some(16)),
            (70, |_| 100, Some(8)),
            (50, |nth| 28 + nth * 37, None),
            (1, |_| 28, None),
        ];
        let rules = ClientRules { zstd_allowed: true };
        for (count, value_bytes, key_bytes) in cases {
            let template = template(count, value_bytes, key_bytes);
            let mut copy = template.copy();
            for (round, prefix) in [1, count / 2, count - 1, count].into_iter().filter(|n| *n > 0).enumerate()
            {
                fill(&template, &mut copy, round as u64);
                template.seal(&mut copy, prefix, &FIELDS);
                let batch = Bytes::copy_from_slice(&copy[..template.bytes_of(prefix)]);
                let valid = validate_client_batch(&batch, &rules).expect("a valid batch");
                assert_eq!(valid.meta.count, i32::try_from(prefix).unwrap());
                assert_eq!((valid.meta.producer_id.0, valid.meta.base_sequence), (7, 40));
                let last = records(&batch).unwrap().pop().unwrap();
                assert_eq!(last.key.map(|key| key.len()), key_bytes);
                let value = last.value.unwrap();
                assert_eq!(value.len(), value_bytes(prefix - 1));
                assert_eq!(value[28..], *template.constant(prefix - 1));
                assert_eq!(value[..28], copy[template.open_value(prefix - 1)]);
            }
        }
    }

    #[test]
    fn long_records_are_sealed_by_their_open_parts() {
        assert!(!template(130, |_| 1024, None).shifts.is_empty());
        assert!(template(130, |_| 100, None).shifts.is_empty(), "reading 100 bytes is cheaper");
        assert!(template(50, |nth| 300 + nth * 7, None).shifts.is_empty(), "too many distances");
    }

    #[test]
    fn compressed_records_get_valid_headers() {
        let template = template(20, |_| 500, None);
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let packed = compress(codec, template.records_of(&template.copy(), 20));
            let once = seal_compressed(codec, &packed, 20, &FIELDS);
            let many = CompressedRecords::new(codec, packed.into(), 20);
            assert_eq!([&many.header(&FIELDS), &many.bytes()[..]].concat(), once);
            let mut again = once.to_vec();
            replace_producer(&mut again, 8, 2, 0);
            let other = BatchHeaderFields { producer: (8, 2, 0), ..FIELDS };
            assert_eq!(again, seal_compressed(codec, many.bytes(), 20, &other));
            assert_eq!(records(&once).unwrap().len(), 20);
        }
    }
}
