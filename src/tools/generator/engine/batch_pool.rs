//! Creates record batches by copying prebuilt template batches ("variants"), and reuses their buffers. Each thread has
//! one pool.

use crate::job::{Load, Stamps};
use crate::shape::{KeyDistribution, fill_payload, write_key};
use crate::verify::{RecordStamp, STAMP_BYTES};
use bytes::{Bytes, BytesMut};
use ringlog_base::SortedMap;
use ringlog_base::random::Random;
use ringlog_wire::batch::{
    BatchHeaderFields, BatchTemplate, Codec, CompressedRecords, RecordShape, replace_producer,
    seal_compressed,
};
use ringlog_wire::compress::compress;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Number of prebuilt template batches: enough for record sizes to follow their distribution, and few enough to fit the
/// CPU cache.
const VARIANTS: usize = 8;

/// Maximum number of records of a batch, however small they are.
const RECORDS_MAX: usize = 100_000;

/// Maximum number of free buffers that are kept for each template batch.
const FREE_MAX: usize = 256;

/// A prebuilt batch that serves as a template for the batches that are sent.
struct Variant {
    template: BatchTemplate,
    /// Checksums of the payloads.
    payload_checksums: Vec<u32>,
    /// Compressed batches by number of records, if batches are compressed in advance.
    compressed: RefCell<SortedMap<usize, Rc<CompressedRecords>>>,
    free: RefCell<Vec<BytesMut>>,
}

/// The source of batches for all producers of one thread.
pub(super) struct BatchPool {
    variants: Vec<Variant>,
    codec: Codec,
    stamps: Stamps,
    next: Cell<usize>,
    spare_due_times: RefCell<Vec<Vec<u64>>>,
}

/// A batch that is being filled.
pub(super) struct OpenBatch {
    variant: usize,
    /// The copy of the template batch that is being filled; `None` if batches are compressed in advance.
    copy: Option<BytesMut>,
    count: usize,
    /// When the batch was opened. This is also when its records were due, unless `due_times` has a time for each
    /// record.
    pub(super) opened: u64,
    /// The generator's longest delay in adding a record to this batch, in ns.
    pub(super) lateness: u64,
    due_times: Vec<u64>,
}

impl OpenBatch {
    /// Number of records.
    pub(super) fn count(&self) -> usize {
        self.count
    }
}

/// A finished batch that is ready to be sent.
pub(super) struct SealedBatch {
    /// Index of the partition.
    pub(super) part: usize,
    pub(super) pieces: [Bytes; 2],
    pub(super) count: usize,
    pub(super) value_bytes: u64,
    /// The sequence number in the verification stamp (`RecordStamp`) of the batch's first record.
    pub(super) first_number: u64,
    /// Producer sequence number of its first record.
    pub(super) sequence: i32,
    /// Due time of all records, or, if `due_times` isn't empty, the time at which the batch was opened.
    pub(super) created: u64,
    pub(super) due_times: Vec<u64>,
    pub(super) attempts: u32,
    pub(super) first_sent: u64,
    /// When the batch was full or its linger time had passed.
    pub(super) ready: u64,
    /// The generator's longest delay in adding a record to this batch, in ns.
    pub(super) lateness: u64,
    variant: usize,
    /// The batch's whole buffer, which is kept so that the pool can reuse it.
    whole: Bytes,
}

impl SealedBatch {
    /// The non-empty buffers that make up the batch.
    pub(super) fn pieces(&self) -> &[Bytes] {
        let count = if self.pieces[1].is_empty() { 1 } else { 2 };
        &self.pieces[..count]
    }

    /// Size of the batch on the wire.
    pub(super) fn wire_bytes(&self) -> usize {
        self.pieces[0].len() + self.pieces[1].len()
    }

    /// Changes the producer ID, epoch and sequence number.
    pub(super) fn restamp(&mut self, id: i64, epoch: i16, sequence: i32) {
        let mut whole = self.pieces.concat();
        replace_producer(&mut whole, id, epoch, sequence);
        (self.pieces, self.sequence) = ([whole.into(), Bytes::new()], sequence);
    }
}

/// A record to be added to a batch.
pub(super) struct NewRecord {
    pub(super) stamp: RecordStamp,
    pub(super) key: Option<u64>,
    /// Due time on the process's clock; `None` if it equals the time at which the batch was opened.
    pub(super) due: Option<u64>,
}

impl BatchPool {
    pub(super) fn new(load: &Load) -> Self {
        let mut random = Random::stream(load.seed, 0x5128);
        let key_bytes = (load.keys != KeyDistribution::None).then_some(load.key_bytes);
        let variants = (0..VARIANTS).map(|_| variant(load, key_bytes, &mut random)).collect();
        BatchPool {
            variants,
            codec: load.codec,
            stamps: load.stamps,
            next: Cell::new(0),
            spare_due_times: RefCell::default(),
        }
    }

    /// Opens an empty batch.
    pub(super) fn open(&self, now: u64) -> OpenBatch {
        let at = self.next.get();
        self.next.set((at + 1) % self.variants.len());
        let variant = &self.variants[at];
        let prepared = self.stamps == Stamps::None && self.codec != Codec::None;
        let copy =
            (!prepared).then(|| variant.free.borrow_mut().pop().unwrap_or_else(|| variant.template.copy()));
        let due_times = self.spare_due_times.borrow_mut().pop().unwrap_or_default();
        OpenBatch { variant: at, copy, count: 0, opened: now, lateness: 0, due_times }
    }

    /// Adds a record; true if the batch is full afterwards.
    pub(super) fn push(&self, open: &mut OpenBatch, record: &NewRecord) -> bool {
        let variant = &self.variants[open.variant];
        if let Some(copy) = &mut open.copy {
            if let (Some(range), Some(number)) = (variant.template.key(open.count), record.key) {
                write_key(number, &mut copy[range]);
            }
            if self.stamps == Stamps::Every {
                record.stamp.write(
                    &mut copy[variant.template.open_value(open.count)],
                    variant.payload_checksums[open.count],
                );
            }
        }
        open.due_times.extend(record.due);
        open.count += 1;
        open.count == variant.template.records()
    }

    /// How many more records fit.
    pub(super) fn records_left(&self, open: &OpenBatch) -> usize {
        self.variants[open.variant].template.records() - open.count
    }

    /// Closes a batch and sets the fields of its header.
    pub(super) fn seal(
        &self,
        open: OpenBatch,
        part: usize,
        first_number: u64,
        fields: &BatchHeaderFields,
    ) -> SealedBatch {
        let variant = &self.variants[open.variant];
        let (pieces, whole) = self.pieces(variant, open.copy, open.count, fields);
        SealedBatch {
            part,
            pieces,
            count: open.count,
            value_bytes: variant.template.value_bytes(open.count) as u64,
            first_number,
            sequence: fields.producer.2,
            created: open.opened,
            due_times: open.due_times,
            attempts: 0,
            first_sent: 0,
            ready: 0,
            lateness: open.lateness,
            variant: open.variant,
            whole,
        }
    }

    fn pieces(
        &self,
        variant: &Variant,
        copy: Option<BytesMut>,
        count: usize,
        fields: &BatchHeaderFields,
    ) -> ([Bytes; 2], Bytes) {
        let Some(mut copy) = copy else {
            let compressed = self.compressed(variant, count);
            let head = Bytes::copy_from_slice(&compressed.header(fields));
            return ([head, compressed.bytes().clone()], Bytes::new());
        };
        if self.codec == Codec::None {
            variant.template.seal(&mut copy, count, fields);
            let whole = copy.freeze();
            return ([whole.slice(..variant.template.bytes_of(count)), Bytes::new()], whole);
        }
        let compressed = compress(self.codec, variant.template.records_of(&copy, count));
        variant.return_buffer(copy);
        ([seal_compressed(self.codec, &compressed, count, fields), Bytes::new()], Bytes::new())
    }

    fn compressed(&self, variant: &Variant, count: usize) -> Rc<CompressedRecords> {
        let mut known = variant.compressed.borrow_mut();
        let made = known.entry(count).or_insert_with(|| {
            let template = &variant.template;
            let compressed = compress(self.codec, template.records_of(&template.copy(), count));
            Rc::new(CompressedRecords::new(self.codec, compressed.into(), count))
        });
        Rc::clone(made)
    }

    /// Takes back a batch's memory for reuse.
    pub(super) fn recycle(&self, batch: SealedBatch) {
        let SealedBatch { pieces, mut due_times, variant, whole, .. } = batch;
        drop(pieces);
        if due_times.capacity() > 0 {
            due_times.clear();
            self.spare_due_times.borrow_mut().push(due_times);
        }
        // The buffer is still shared only if a connection that is being closed holds it.
        if let Ok(copy) = whole.try_into_mut()
            && !copy.is_empty()
        {
            self.variants[variant].return_buffer(copy);
        }
    }
}

impl Variant {
    fn return_buffer(&self, copy: BytesMut) {
        let mut free = self.free.borrow_mut();
        if free.len() < FREE_MAX {
            free.push(copy);
        }
    }
}

fn variant(load: &Load, key_bytes: Option<usize>, random: &mut Random) -> Variant {
    let open_bytes = if load.stamps == Stamps::Every { STAMP_BYTES } else { 0 };
    let mut shapes = Vec::new();
    // The overhead of a record is at most 20 bytes. A batch never exceeds its size limit, unless it has only one
    // record.
    let mut bytes = ringlog_base::limits::BATCH_HEADER_BYTES;
    loop {
        let value_bytes = load.sizes.draw(random, open_bytes);
        bytes += value_bytes + key_bytes.unwrap_or(0) + 20;
        if !shapes.is_empty() && (bytes > load.batch_bytes || shapes.len() == RECORDS_MAX) {
            break;
        }
        shapes.push(RecordShape { key_bytes, value_bytes, open_bytes });
    }
    let template = BatchTemplate::new(&shapes, |_, payload| fill_payload(payload, load.ratio, random));
    let payload_checksums =
        (0..shapes.len()).map(|nth| RecordStamp::payload_checksum(template.constant(nth))).collect();
    Variant { template, payload_checksums, compressed: RefCell::default(), free: RefCell::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::JobSettings;
    use ringlog_wire::batch::{ClientRules, records, validate_client_batch};

    fn load(text: &str) -> Load {
        let mut settings = JobSettings::default();
        settings.add_toml(&text.parse().unwrap(), "test");
        Load::parse(&settings).unwrap()
    }

    fn new_record(sequence: u64) -> NewRecord {
        let stamp = RecordStamp { run: 1, producer: 2, sequence, due_ns: 5 + sequence };
        NewRecord { stamp, key: Some(sequence % 3), due: Some(5 + sequence) }
    }

    const FIELDS: BatchHeaderFields =
        BatchHeaderFields { timestamp: 1000, producer: (4, 0, 9), transactional: false };

    #[test]
    fn every_kind_of_batch_is_valid_and_carries_its_stamps() {
        for (text, stamped) in [
            ("size = 200\nbatch = \"4KiB\"", true),
            ("size = \"100..900\"\nbatch = \"8KiB\"\nkeys = \"uniform 9\"", true),
            ("size = 100\nbatch = 0", true),
            ("size = 300\ncompression = \"lz4\"\nconsumers = 1\nratio = 3", true),
            ("size = 300\ncompression = \"zstd\"\nratio = 3", false),
            ("size = 20\nstamps = \"none\"", false),
        ] {
            let pool = BatchPool::new(&load(text));
            for round in 0..20 {
                let mut open = pool.open(0);
                let room = pool.records_left(&open);
                let wanted = if round % 2 == 0 { room } else { 1 + room / 2 };
                for sequence in 0..wanted {
                    let full = pool.push(&mut open, &new_record(sequence as u64));
                    assert_eq!(full, sequence + 1 == room, "{text}");
                }
                let batch = pool.seal(open, 0, 0, &FIELDS);
                let bytes = Bytes::from(batch.pieces.concat());
                assert_eq!(bytes.len(), batch.wire_bytes());
                validate_client_batch(&bytes, &ClientRules { zstd_allowed: true }).expect(text);
                let found = records(&bytes).unwrap();
                assert_eq!((found.len(), batch.count), (wanted, wanted));
                let values: u64 =
                    found.iter().map(|record| record.value.as_ref().unwrap().len() as u64).sum();
                assert_eq!(values, batch.value_bytes);
                for (nth, record) in found.iter().enumerate().filter(|_| stamped) {
                    let value = record.value.as_ref().unwrap();
                    assert!(RecordStamp::has_valid_checksum(value), "{text}: record {nth}");
                    assert_eq!(RecordStamp::read(value).unwrap().sequence, nth as u64);
                }
                pool.recycle(batch);
            }
        }
    }

    #[test]
    fn buffers_are_used_again() {
        let pool = BatchPool::new(&load("size = 1000\nbatch = \"16KiB\""));
        let mut seen = ringlog_base::SortedSet::new();
        for _ in 0..5 * VARIANTS {
            let mut open = pool.open(0);
            pool.push(&mut open, &new_record(0));
            let batch = pool.seal(open, 0, 0, &FIELDS);
            seen.insert(batch.pieces[0].as_ptr() as usize);
            pool.recycle(batch);
        }
        assert_eq!(seen.len(), VARIANTS);
    }

    #[test]
    fn a_batch_gets_another_producer() {
        let pool = BatchPool::new(&load("size = 100"));
        let mut open = pool.open(0);
        pool.push(&mut open, &new_record(0));
        let mut batch = pool.seal(open, 0, 0, &FIELDS);
        batch.restamp(77, 3, 5);
        let valid = validate_client_batch(&batch.pieces[0], &ClientRules { zstd_allowed: true }).unwrap();
        assert_eq!((valid.meta.producer_id.0, valid.meta.base_sequence, batch.sequence), (77, 5, 5));
    }
}
