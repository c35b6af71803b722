//! Batches of records that all have one size. They are copies of a few prebuilt batches ("variants") in which only keys and
//! stamps change, so a record costs the same whatever its size.

use crate::shape::write_key;
use crate::verify::RecordStamp;
use bytes::{Bytes, BytesMut};
use ringlog_base::SortedMap;
use ringlog_wire::batch::{
    BatchHeaderFields, BatchTemplate, Codec, CompressedRecords, RecordShape, seal_compressed,
};
use ringlog_wire::compress::compress;
use std::cell::{Cell, RefCell};

/// Few enough to fit the CPU cache.
pub(super) const VARIANTS: usize = 8;

/// Maximum number of free buffers that are kept for each variant.
const FREE_MAX: usize = 256;

struct Variant {
    template: BatchTemplate,
    payload_checksums: Vec<u32>,
    /// Compressed batches by number of records, if batches are compressed in advance.
    compressed: RefCell<SortedMap<usize, CompressedRecords>>,
    free: RefCell<Vec<BytesMut>>,
}

pub(super) struct Templates {
    variants: Vec<Variant>,
    shape: RecordShape,
    codec: Codec,
    next: Cell<usize>,
}

/// A copy of a variant that is being filled.
pub(super) struct TemplateCopy {
    variant: usize,
    /// `None` if records have neither keys nor stamps, so that batches are compressed in advance.
    bytes: Option<BytesMut>,
}

/// The buffer of a sealed batch, which `Templates::recycle` takes back.
pub(super) struct LentBuffer {
    variant: usize,
    bytes: Bytes,
}

impl Templates {
    /// `fill` writes the part of a value that follows its stamp.
    pub(super) fn new(
        shape: RecordShape,
        records: usize,
        codec: Codec,
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Self {
        let variant = |_| {
            let template = BatchTemplate::new(&vec![shape; records], |_, payload| fill(payload));
            let payload_checksums =
                (0..records).map(|nth| RecordStamp::payload_checksum(template.constant(nth))).collect();
            Variant { template, payload_checksums, compressed: RefCell::default(), free: RefCell::default() }
        };
        Templates { variants: (0..VARIANTS).map(variant).collect(), shape, codec, next: Cell::new(0) }
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.shape.value_bytes
    }

    pub(super) fn open(&self) -> TemplateCopy {
        let at = self.next.replace((self.next.get() + 1) % VARIANTS);
        let Variant { template, free, .. } = &self.variants[at];
        let is_prepared =
            self.codec != Codec::None && self.shape.open_bytes == 0 && self.shape.key_bytes.is_none();
        let bytes = (!is_prepared).then(|| free.borrow_mut().pop().unwrap_or_else(|| template.copy()));
        TemplateCopy { variant: at, bytes }
    }

    /// Fills in record `nth`. Returns whether it is the last that fits.
    pub(super) fn put(&self, copy: &mut TemplateCopy, nth: usize, key: u64, stamp: &RecordStamp) -> bool {
        let Variant { template, payload_checksums, .. } = &self.variants[copy.variant];
        if let Some(bytes) = &mut copy.bytes {
            if let Some(range) = template.key(nth) {
                write_key(key, &mut bytes[range]);
            }
            if self.shape.open_bytes > 0 {
                stamp.write(&mut bytes[template.open_value(nth)], payload_checksums[nth]);
            }
        }
        nth + 1 == template.records()
    }

    /// Returns a batch with the first `count` records, in one or two pieces.
    pub(super) fn seal(
        &self,
        copy: TemplateCopy,
        count: usize,
        fields: &BatchHeaderFields,
    ) -> ([Bytes; 2], Option<LentBuffer>) {
        let variant = &self.variants[copy.variant];
        let template = &variant.template;
        let Some(mut bytes) = copy.bytes else {
            let mut known = variant.compressed.borrow_mut();
            let compressed = known.entry(count).or_insert_with(|| {
                let compressed = compress(self.codec, template.records_of(&template.copy(), count));
                CompressedRecords::new(self.codec, compressed.into(), count)
            });
            return ([Bytes::copy_from_slice(&compressed.header(fields)), compressed.bytes().clone()], None);
        };
        if self.codec == Codec::None {
            template.seal(&mut bytes, count, fields);
            let lent = LentBuffer { variant: copy.variant, bytes: bytes.freeze() };
            return ([lent.bytes.slice(..template.bytes_of(count)), Bytes::new()], Some(lent));
        }
        let compressed = compress(self.codec, template.records_of(&bytes, count));
        variant.keep(bytes);
        ([seal_compressed(self.codec, &compressed, count, fields), Bytes::new()], None)
    }

    pub(super) fn recycle(&self, lent: LentBuffer) {
        // The buffer is still shared only if a connection that is being closed holds it.
        if let Ok(bytes) = lent.bytes.try_into_mut() {
            self.variants[lent.variant].keep(bytes);
        }
    }
}

impl Variant {
    fn keep(&self, bytes: BytesMut) {
        let mut free = self.free.borrow_mut();
        if free.len() < FREE_MAX {
            free.push(bytes);
        }
    }
}
