//! The source of batches for all producers of one thread.

use super::drawn::{DrawnBatch, DrawnBatches, RECORD_OVERHEAD_BYTES};
use super::templates::{LentBuffer, TemplateCopy, Templates};
use crate::job::{Load, Stamps};
use crate::shape::{KeyDistribution, SentShapes, SizeDistribution, ValueSampler, fill_payload};
use crate::verify::{RecordStamp, STAMP_BYTES};
use bytes::Bytes;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_base::random::Random;
use ringlog_wire::batch::{BatchHeaderFields, Codec, RecordShape, replace_producer};
use std::cell::RefCell;

/// Maximum number of records of a batch, however small they are.
const RECORDS_MAX: usize = 100_000;

/// Maximum size of a batch before compression, however well it compresses.
const UNCOMPRESSED_BYTES_MAX: usize = 32 << 20;

/// A copy of a template takes the memory of a full batch. Templates aren't used if the open batches would take more than this.
const OPEN_COPIES_BYTES_MAX: usize = 256 << 20;

pub(super) struct BatchPool {
    source: Source,
    has_keys: bool,
    shapes: RefCell<SentShapes>,
    spare_due_times: RefCell<Vec<Vec<u64>>>,
}

enum Source {
    Templates(Templates),
    Drawn(RefCell<DrawnBatches>),
}

enum OpenRecords {
    Template(TemplateCopy),
    Drawn(DrawnBatch),
}

/// A batch that is being filled.
pub(super) struct OpenBatch {
    records: OpenRecords,
    count: usize,
    value_bytes: u64,
    /// When the batch was opened. This is also when its records were due, unless `due_times` has a time for each
    /// record.
    pub(super) opened: u64,
    /// The generator's longest delay in adding a record to this batch, in ns.
    pub(super) lateness: u64,
    due_times: Vec<u64>,
    /// The records' keys, if verification needs them.
    pub(super) keys: Vec<u64>,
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
    pub(super) keys: Vec<u64>,
    lent: Option<LentBuffer>,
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

    /// When the first record was due.
    pub(super) fn first_due(&self) -> u64 {
        self.due_times.first().copied().unwrap_or(self.created)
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
    /// Ignored if the load has no keys.
    pub(super) key: u64,
    /// Due time on the process's clock; `None` if it equals the time at which the batch was opened.
    pub(super) due: Option<u64>,
}

impl BatchPool {
    /// `open_batches` is the number of batches that the producers may be filling at the same time.
    pub(super) fn new(load: &Load, stream: u32, open_batches: usize) -> Self {
        let mut random = Random::stream(load.seed, 0x5128 + u64::from(stream));
        let (bytes_max, key_bytes) = (records_bytes_max(load), key_bytes(load));
        let payload = load.payloads.as_ref().map(|payloads| payloads.only());
        let source = match load.sizes {
            SizeDistribution::Fixed(value_bytes)
                if payload != Some(None) && open_batches * bytes_max <= OPEN_COPIES_BYTES_MAX =>
            {
                let shape = RecordShape { key_bytes, value_bytes, open_bytes: stamp_bytes(load) };
                let records = bytes_max / (value_bytes + key_bytes.unwrap_or(0) + RECORD_OVERHEAD_BYTES);
                let mut fill = |rest: &mut [u8]| match payload.flatten() {
                    Some(payload) => rest.copy_from_slice(&payload[shape.open_bytes..]),
                    None => fill_payload(rest, load.ratio, &mut random),
                };
                Source::Templates(Templates::new(shape, records.clamp(1, RECORDS_MAX), load.codec, &mut fill))
            }
            _ => Source::Drawn(drawn_batches(load, bytes_max, random).into()),
        };
        let (shapes, spare_due_times) = Default::default();
        BatchPool { source, has_keys: key_bytes.is_some(), shapes, spare_due_times }
    }

    /// Opens an empty batch. `timestamp` is the time in ms since 1970.
    pub(super) fn open(&self, now: u64, timestamp: i64) -> OpenBatch {
        let records = match &self.source {
            Source::Templates(templates) => OpenRecords::Template(templates.open()),
            Source::Drawn(batches) => OpenRecords::Drawn(batches.borrow_mut().open(timestamp)),
        };
        let due_times = self.spare_due_times.borrow_mut().pop().unwrap_or_default();
        OpenBatch { records, count: 0, value_bytes: 0, opened: now, lateness: 0, due_times, keys: Vec::new() }
    }

    /// Adds a record; true if the batch is full afterwards.
    pub(super) fn push(&self, open: &mut OpenBatch, &NewRecord { ref stamp, key, due }: &NewRecord) -> bool {
        let (bytes, is_full) = match (&self.source, &mut open.records) {
            (Source::Templates(templates), OpenRecords::Template(copy)) => {
                (templates.value_bytes(), templates.put(copy, open.count, key, stamp))
            }
            (Source::Drawn(batches), OpenRecords::Drawn(batch)) => {
                let (bytes, is_full) = batches.borrow_mut().push(batch, key, stamp);
                self.shapes.borrow_mut().sizes.saturating_record(bytes as u64);
                (bytes, is_full)
            }
            _ => unreachable!("a batch stays with the pool that opened it"),
        };
        if self.has_keys {
            self.shapes.borrow_mut().add_key(key);
        }
        open.due_times.extend(due);
        open.count += 1;
        open.value_bytes += bytes as u64;
        is_full
    }

    /// Closes a batch and sets the fields of its header.
    pub(super) fn seal(
        &self,
        open: OpenBatch,
        part: usize,
        first_number: u64,
        fields: &BatchHeaderFields,
    ) -> SealedBatch {
        let (pieces, lent) = match (&self.source, open.records) {
            (Source::Templates(templates), OpenRecords::Template(copy)) => {
                let size = templates.value_bytes() as u64;
                self.shapes.borrow_mut().sizes.saturating_record_n(size, open.count as u64);
                templates.seal(copy, open.count, fields)
            }
            (Source::Drawn(batches), OpenRecords::Drawn(batch)) => {
                ([batches.borrow_mut().seal(batch, fields), Bytes::new()], None)
            }
            _ => unreachable!("a batch stays with the pool that opened it"),
        };
        SealedBatch {
            part,
            pieces,
            count: open.count,
            value_bytes: open.value_bytes,
            first_number,
            sequence: fields.producer.2,
            created: open.opened,
            due_times: open.due_times,
            attempts: 0,
            first_sent: 0,
            ready: 0,
            lateness: open.lateness,
            keys: open.keys,
            lent,
        }
    }

    /// Takes back a batch's memory for reuse.
    pub(super) fn recycle(&self, batch: SealedBatch) {
        let SealedBatch { pieces, mut due_times, lent, .. } = batch;
        drop(pieces);
        if due_times.capacity() > 0 {
            due_times.clear();
            self.spare_due_times.borrow_mut().push(due_times);
        }
        if let (Source::Templates(templates), Some(lent)) = (&self.source, lent) {
            templates.recycle(lent);
        }
    }

    pub(super) fn take_shapes(&self) -> SentShapes {
        self.shapes.take()
    }
}

fn key_bytes(load: &Load) -> Option<usize> {
    (load.keys != KeyDistribution::None).then_some(load.key_bytes)
}

fn stamp_bytes(load: &Load) -> usize {
    if load.stamps == Stamps::Every && (load.produces() || load.churn) { STAMP_BYTES } else { 0 }
}

fn drawn_batches(load: &Load, bytes_max: usize, random: Random) -> DrawnBatches {
    let values = match &load.payloads {
        Some(payloads) => ValueSampler::given(payloads.clone(), random),
        None => ValueSampler::generated((&load.sizes, stamp_bytes(load)), load.ratio, bytes_max, random),
    };
    DrawnBatches::new(values, load.codec, bytes_max, key_bytes(load), stamp_bytes(load) > 0)
}

/// The bytes of records that fill a batch. As in Kafka's Java client, the limit applies after compression, by an estimate
/// with a margin. The estimate comes from a few sample batches.
fn records_bytes_max(load: &Load) -> usize {
    let bytes = load.batch_bytes.saturating_sub(BATCH_HEADER_BYTES);
    if load.codec == Codec::None || !load.produces() {
        return bytes;
    }
    let (mut batches, mut random) = (drawn_batches(load, bytes, Random::new(load.seed)), Random::new(1));
    let fields = BatchHeaderFields { timestamp: 0, producer: (-1, -1, -1), transactional: false };
    let (mut plain, mut compressed) = (0, 0);
    for _ in 0..4 {
        let (mut batch, mut is_full) = (batches.open(0), false);
        while !is_full {
            let stamp =
                RecordStamp { run: 1, producer: 1, sequence: plain as u64, due_ns: random.next_u64() };
            let pushed = batches.push(&mut batch, random.below(load.keys.count().max(1)), &stamp);
            (plain, is_full) = (plain + pushed.0 + key_bytes(load).unwrap_or(0), pushed.1);
        }
        compressed += batches.seal(batch, &fields).len() - BATCH_HEADER_BYTES;
    }
    let ratio = plain as f64 / compressed as f64 / 1.05;
    ((bytes as f64 * ratio) as usize).min(UNCOMPRESSED_BYTES_MAX).max(bytes * 95 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::templates::VARIANTS;
    use crate::job::JobSettings;
    use crate::shape::read_key;
    use ringlog_wire::batch::{ClientRules, records, validate_client_batch};

    fn pool(text: &str) -> BatchPool {
        let mut settings = JobSettings::default();
        settings.add_toml(&text.parse().unwrap(), "test");
        BatchPool::new(&Load::parse(&settings).unwrap(), 0, 1)
    }

    /// A batch with as many records as fit, but at most `limit`.
    fn batch(pool: &BatchPool, limit: u64) -> (SealedBatch, Bytes) {
        let mut open = pool.open(0, 1000);
        _ = (0..limit).any(|sequence| pool.push(&mut open, &new_record(sequence)));
        let batch = pool.seal(open, 0, 0, &FIELDS);
        let bytes = batch.pieces.concat().into();
        (batch, bytes)
    }

    fn new_record(sequence: u64) -> NewRecord {
        let stamp = RecordStamp { run: 1, producer: 2, sequence, due_ns: 5 + sequence };
        NewRecord { stamp, key: sequence % 3, due: Some(5 + sequence) }
    }

    const FIELDS: BatchHeaderFields =
        BatchHeaderFields { timestamp: 1000, producer: (4, 0, 9), transactional: false };

    #[test]
    fn every_kind_of_batch_is_valid_and_carries_its_stamps() {
        for (text, stamped) in [
            ("size = 200\nbatch = \"4KiB\"", true),
            ("size = \"100..900\"\nbatch = \"8KiB\"\nkeys = \"uniform 9\"", true),
            ("size = 100\nbatch = 0", true),
            ("size = 100\npayload = \"pool 10 50%\"\nstamps = \"every\"", true),
            ("size = \"50..900\"\ncompression = \"gzip\"\nverify = true", true),
            ("size = 300\ncompression = \"lz4\"\nconsumers = 1\nratio = 3", true),
            ("size = 300\ncompression = \"zstd\"\nratio = 3", false),
            ("size = 20\nstamps = \"none\"", false),
        ] {
            let pool = pool(text);
            for round in 0..20 {
                let (batch, bytes) = batch(&pool, if round % 2 == 0 { u64::MAX } else { 3 });
                assert_eq!(bytes.len(), batch.wire_bytes());
                validate_client_batch(&bytes, &ClientRules { zstd_allowed: true }).expect(text);
                let found = records(&bytes).unwrap();
                assert_eq!(found.len(), batch.count);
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
    fn rare_large_records_get_their_share_in_full_batches_and_in_short_ones() {
        for limit in [u64::MAX, 1] {
            let pool = pool("size = \"100:99,20KiB:1\"\nbatch = \"2KiB\"");
            while pool.shapes.borrow().sizes.len() < 30_000 {
                let (batch, bytes) = batch(&pool, limit);
                assert!(bytes.len() <= 2048 || batch.count == 1);
            }
            let large = pool.take_shapes().sizes.count_between(20_000, 21_000);
            assert!((250..=350).contains(&large), "{large}");
        }
    }

    #[test]
    fn compressed_batches_have_their_keys_and_fill_the_limit_after_compression() {
        for size in ["300", "\"100..500\""] {
            let text = format!("size = {size}\nkeys = \"uniform 9\"\ncompression = \"lz4\"\nratio = 3");
            let (_, bytes) = batch(&pool(&text), u64::MAX);
            assert!((12_000..=16_384).contains(&bytes.len()), "{}", bytes.len());
            for (nth, record) in records(&bytes).unwrap().iter().enumerate() {
                assert_eq!(read_key(record.key.as_ref().unwrap()), Some(nth as u64 % 3));
            }
        }
    }

    #[test]
    fn buffers_are_used_again() {
        let pool = pool("size = 1000\nbatch = \"16KiB\"");
        let mut seen = ringlog_base::SortedSet::new();
        for _ in 0..5 * VARIANTS {
            let (batch, _) = batch(&pool, 1);
            seen.insert(batch.pieces[0].as_ptr() as usize);
            pool.recycle(batch);
        }
        assert_eq!(seen.len(), VARIANTS);
    }

    #[test]
    fn a_batch_gets_another_producer() {
        let (mut batch, _) = batch(&pool("size = 100"), 1);
        batch.restamp(77, 3, 5);
        let valid = validate_client_batch(&batch.pieces[0], &ClientRules { zstd_allowed: true }).unwrap();
        assert_eq!((valid.meta.producer_id.0, valid.meta.base_sequence, batch.sequence), (77, 5, 5));
    }
}
