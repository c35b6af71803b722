//! Batches in which each record gets a value that was drawn for it.

use crate::shape::{ValueSampler, write_key};
use crate::verify::{RecordStamp, STAMP_BYTES};
use bytes::Bytes;
use ringlog_wire::batch::{BatchBuilder, BatchHeaderFields, Codec, TRANSACTIONAL};
use std::ops::Range;

/// The bytes of a record beside its key and its value, at most.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 20;

pub(super) struct DrawnBatches {
    values: ValueSampler,
    /// Values that were drawn for batches which closed without them. Dropping them would lose the large ones.
    carried: Vec<Range<usize>>,
    codec: Codec,
    /// The limit on the records of a batch, before compression.
    bytes_max: usize,
    has_stamps: bool,
    key: Option<Vec<u8>>,
    stamped: Vec<u8>,
}

pub(super) struct DrawnBatch {
    builder: BatchBuilder,
    timestamp: i64,
    /// The value of the next record.
    next: Range<usize>,
}

impl DrawnBatches {
    pub(super) fn new(
        values: ValueSampler,
        codec: Codec,
        bytes_max: usize,
        key_bytes: Option<usize>,
        has_stamps: bool,
    ) -> Self {
        let key = key_bytes.map(|bytes| vec![0; bytes]);
        DrawnBatches { values, carried: Vec::new(), codec, bytes_max, has_stamps, key, stamped: Vec::new() }
    }

    pub(super) fn open(&mut self, timestamp: i64) -> DrawnBatch {
        let next = self.carried.pop().unwrap_or_else(|| self.values.draw());
        DrawnBatch { builder: BatchBuilder::new(self.codec, timestamp), timestamp, next }
    }

    /// Adds a record. Returns the size of its value, and whether the next record wouldn't fit.
    pub(super) fn push(&mut self, batch: &mut DrawnBatch, key: u64, stamp: &RecordStamp) -> (usize, bool) {
        let place = std::mem::replace(&mut batch.next, self.values.draw());
        let mut value = self.values.value(place);
        if self.has_stamps {
            value.clone_into(&mut self.stamped);
            stamp.write(&mut self.stamped, RecordStamp::payload_checksum(&value[STAMP_BYTES..]));
            value = &self.stamped;
        }
        self.key.iter_mut().for_each(|bytes| write_key(key, bytes));
        batch.builder.push_within(usize::MAX, batch.timestamp, self.key.as_deref(), Some(value), &[]);
        let next_bytes = batch.next.len() + self.key.as_ref().map_or(0, Vec::len) + RECORD_OVERHEAD_BYTES;
        (value.len(), batch.builder.records_bytes() + next_bytes > self.bytes_max)
    }

    pub(super) fn seal(&mut self, batch: DrawnBatch, fields: &BatchHeaderFields) -> Bytes {
        self.carried.push(batch.next);
        let (id, epoch, sequence) = fields.producer;
        let attributes = if fields.transactional { TRANSACTIONAL } else { 0 };
        batch.builder.producer(id, epoch, sequence).attributes(attributes).build()
    }
}
