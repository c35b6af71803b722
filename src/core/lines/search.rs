//! Finds the records that have a text in their key or value.

use memchr::memmem::Finder;
use ringlog_base::Offset;
use ringlog_wire::batch::{Cut, RecordError, RecordView, visit_record_starts};
use std::ops::Range;

/// Empty records cost time too: as much as this many bytes.
const RECORD_COST_BYTES: usize = 16;

/// Gets a record, and whether the bytes of its key and of its value have their texts.
type Visitor<'a> = &'a mut dyn FnMut(&RecordView<'_>, [bool; 2]);

/// The true sizes of a record's key and value.
#[must_use]
pub fn sizes(record: &RecordView<'_>) -> Cut {
    let bytes = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    record.cut.unwrap_or(Cut { key_bytes: bytes(record.key), value_bytes: bytes(record.value) })
}

pub struct RecordSearch<'a> {
    key: Option<Finder<'a>>,
    value: Option<Finder<'a>>,
    offsets: Range<Offset>,
    /// The most of one record that is decompressed into memory.
    record_bytes_max: usize,
}

impl<'a> RecordSearch<'a> {
    /// Prepares a search among these offsets. Without a text for the key or the value, any such part matches.
    #[must_use]
    pub fn new(
        key: Option<&'a str>,
        value: Option<&'a str>,
        offsets: Range<Offset>,
        record_bytes_max: usize,
    ) -> Self {
        RecordSearch { key: key.map(Finder::new), value: value.map(Finder::new), offsets, record_bytes_max }
    }

    /// Calls `each` with the records of a batch that match. With `with_others`, it also gets the others, for a caller who
    /// decodes them. Returns the effort, in bytes of keys and values, and whether the batch was readable.
    pub fn visit(
        &self,
        batch: &[u8],
        with_others: bool,
        each: Visitor<'_>,
    ) -> (usize, Result<(), RecordError>) {
        let has = |text: &Option<Finder<'_>>, part: Option<&[u8]>| {
            text.as_ref().is_none_or(|text| part.is_some_and(|part| text.find(part).is_some()))
        };
        let mut effort = 0;
        let visited = visit_record_starts(batch, self.record_bytes_max, |record| {
            let Cut { key_bytes, value_bytes } = sizes(&record);
            effort += RECORD_COST_BYTES + key_bytes + value_bytes;
            if self.offsets.contains(&record.offset) {
                let found = [has(&self.key, record.key), has(&self.value, record.value)];
                if with_others || found == [true; 2] {
                    each(&record, found);
                }
            }
        });
        (effort, visited)
    }
}
