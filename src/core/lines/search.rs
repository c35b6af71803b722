//! Finds the records whose key or value contains a search string, or that have an exact key and headers.

use memchr::memmem::Finder;
use ringlog_base::Offset;
use ringlog_wire::batch::{Cut, RecordError, RecordView, visit_record_starts};
use std::ops::Range;

/// The fixed cost of scanning a record, in bytes, so that empty records count too.
const RECORD_COST_BYTES: usize = 16;

/// Receives a record, and whether its key and its value each match.
type Visitor<'a> = &'a mut dyn FnMut(&RecordView<'_>, [bool; 2]);

/// The true sizes of a record's key and value.
#[must_use]
pub fn sizes(record: &RecordView<'_>) -> Cut {
    let bytes = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    record.cut.unwrap_or(Cut { key_bytes: bytes(record.key), value_bytes: bytes(record.value) })
}

/// The key and the headers that a record must have, byte for byte, and the range of its timestamp.
#[derive(Clone, Debug, Default)]
pub struct ExactFilter {
    pub key: Option<String>,
    /// Names with their values.
    pub headers: Vec<(String, String)>,
    pub times: Option<Range<i64>>,
}

impl ExactFilter {
    /// Whether every record matches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.key.is_none() && self.headers.is_empty() && self.times.is_none()
    }

    #[must_use]
    pub fn matches(&self, record: &RecordView<'_>) -> bool {
        let has_header = |(name, value): &(String, String)| {
            record.headers.into_iter().any(|header| header == (name.as_bytes(), Some(value.as_bytes())))
        };
        self.key.as_ref().is_none_or(|key| record.key == Some(key.as_bytes()))
            && self.headers.iter().all(has_header)
            && self.times.as_ref().is_none_or(|times| times.contains(&record.timestamp))
    }
}

pub struct RecordSearch<'a> {
    key: Option<Finder<'a>>,
    value: Option<Finder<'a>>,
    exact: Option<&'a ExactFilter>,
    offsets: Range<Offset>,
    /// At most this many bytes of a record are decompressed into memory.
    record_bytes_max: usize,
}

impl<'a> RecordSearch<'a> {
    /// Prepares a search of these offsets. A filter that is `None` matches anything.
    #[must_use]
    pub fn new(
        key: Option<&'a str>,
        value: Option<&'a str>,
        exact: Option<&'a ExactFilter>,
        offsets: Range<Offset>,
        record_bytes_max: usize,
    ) -> Self {
        RecordSearch {
            key: key.map(Finder::new),
            value: value.map(Finder::new),
            exact,
            offsets,
            record_bytes_max,
        }
    }

    /// Calls `each` for every matching record of a batch. `with_others` includes those that only lack a text, which they
    /// may have once they are decoded. Returns the number of bytes scanned, and whether the batch was readable.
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
            if self.offsets.contains(&record.offset) && self.exact.is_none_or(|it| it.matches(&record)) {
                let found = [has(&self.key, record.key), has(&self.value, record.value)];
                if with_others || found == [true; 2] {
                    each(&record, found);
                }
            }
        });
        (effort, visited)
    }
}
