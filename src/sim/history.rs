//! Records the acknowledgements and reads of one partition, and checks the log against them.

use ringlog_base::{Offset, SortedMap, SortedSet};
use ringlog_wire::batch::{iter_batches, records};
use ringlog_wire::generated::fetch_response::PartitionData;
use std::sync::LazyLock;

/// What clients know about one partition.
#[derive(Debug, Default)]
pub struct PartitionHistory {
    /// All values that were sent, as (producer, number). Each producer's numbers increase.
    sent: SortedSet<(u32, u64)>,
    /// Values whose producer has given up on their response, and has gone on over another connection.
    abandoned: SortedSet<(u32, u64)>,
    acknowledged: SortedMap<Offset, (u32, u64)>,
    seen: SortedMap<Offset, (u32, u64)>,
    /// Records below `deletion_requested` may be deleted. Records below `deleted` are deleted.
    deletion_requested: Offset,
    deleted: Offset,
}

/// The byte pattern that pads record values. Its length is prime, so that data shifted by whole disk blocks is
/// detected.
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| (0..251).collect());

/// The value of a record: producer, number and filler bytes.
#[must_use]
pub fn value(producer: u32, number: u64, filling: usize) -> Vec<u8> {
    let mut value = Vec::with_capacity(12 + filling);
    value.extend(producer.to_be_bytes());
    value.extend(number.to_be_bytes());
    // Whole slices are copied, because a loop over bytes is slow without optimization.
    let mut from = number as usize % FILLER.len();
    while value.len() < 12 + filling {
        value.extend_from_slice(&FILLER[from..]);
        from = 0;
    }
    value.truncate(12 + filling);
    value
}

fn parse(bytes: &[u8]) -> (u32, u64) {
    let producer = u32::from_be_bytes(*bytes.first_chunk().expect("a value has its producer"));
    let number = u64::from_be_bytes(*bytes[4..].first_chunk().expect("a value has its number"));
    assert_eq!(bytes, value(producer, number, bytes.len() - 12), "a value is read as it was sent");
    (producer, number)
}

impl PartitionHistory {
    /// Records a value that is about to be sent.
    pub fn note_sent(&mut self, producer: u32, number: u64) {
        assert!(self.sent.insert((producer, number)), "values are sent once");
    }

    /// Records a value that may still arrive, even after later values of its producer.
    pub fn note_abandoned(&mut self, producer: u32, number: u64) {
        self.abandoned.insert((producer, number));
    }

    /// Forgets what was acknowledged and read, after a fault that may lose records.
    pub fn allow_loss(&mut self) {
        self.acknowledged.clear();
        self.seen.clear();
    }

    /// Records that a value was acknowledged at an offset.
    pub fn acknowledge(&mut self, offset: Offset, producer: u32, number: u64) {
        let before = self.acknowledged.insert(offset, (producer, number));
        assert!(
            before.is_none_or(|before| before == (producer, number)),
            "offset {offset} was given to two records"
        );
    }

    /// Checks a record that a consumer read, and adds it to the history.
    pub fn check_record(&mut self, offset: Offset, bytes: &[u8]) {
        let record = parse(bytes);
        assert!(self.sent.contains(&record), "offset {offset} holds a record that was never sent");
        let before = self.seen.insert(offset, record);
        assert!(before.is_none_or(|before| before == record), "offset {offset} changed under its readers");
    }

    /// Checks the result of a fetch at `position`, and returns the position of the next fetch.
    ///
    /// # Panics
    /// A batch is damaged, a record is missing, or a record isn't committed.
    pub fn check_fetch(&mut self, position: Offset, data: &PartitionData) -> Offset {
        let whole = data.records.as_ref().map(|records| records.0.concat()).unwrap_or_default();
        let mut next = position;
        for (at, meta) in iter_batches(&whole) {
            assert!(meta.crc_fits(&whole[at..at + meta.bytes]), "the CRC of a batch matches");
            assert!(meta.base_offset <= next || next == position, "batches follow each other");
            for record in records(&whole[at..at + meta.bytes]).expect("a batch that can be read") {
                if record.offset >= position {
                    assert_eq!(record.offset, next, "no record is left out");
                    assert!(
                        record.offset < data.high_watermark,
                        "nothing beyond the high watermark is shown"
                    );
                    self.check_record(record.offset, &record.value.expect("every record has a value"));
                    next = record.offset + 1;
                }
            }
        }
        next
    }

    /// End of the acknowledged records.
    #[must_use]
    pub fn acknowledged_end(&self) -> Offset {
        self.acknowledged.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// Records below this offset may be missing, because a client has asked to delete them.
    #[must_use]
    pub fn deletion_requested(&self) -> Offset {
        self.deletion_requested
    }

    /// Records that a client has asked to delete the records below an offset.
    pub fn note_deletion_requested(&mut self, before: Offset) {
        self.deletion_requested = self.deletion_requested.max(before);
    }

    /// Records that a deletion was acknowledged. The deleted records must never reappear.
    pub fn note_deleted(&mut self, before: Offset) {
        self.deleted = self.deleted.max(before);
    }

    /// The highest offset that was read, or 0.
    #[must_use]
    pub fn last_seen(&self) -> Offset {
        self.seen.last_key_value().map_or(0, |(offset, _)| *offset)
    }

    /// End of the records that were read or acknowledged.
    #[must_use]
    pub fn known_end(&self) -> Offset {
        self.seen_end().max(self.acknowledged_end())
    }

    /// End of the records that were read.
    fn seen_end(&self) -> Offset {
        self.seen.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// Number of acknowledged records.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Checks the final log, given its start and end. The whole log must have been passed to `check_record` before.
    ///
    /// # Panics
    /// The log contradicts the history.
    pub fn check_log(&self, start: Offset, end: Offset) {
        assert!(start <= self.deletion_requested, "records are deleted only on request");
        assert!(start >= self.deleted, "deleted records stay deleted");
        for (expected, offset) in (start..).zip(self.seen.range(start..).map(|(offset, _)| *offset)) {
            assert_eq!(expected, offset, "offsets follow each other");
        }
        assert_eq!(self.seen_end().max(start), end, "no record that was seen is gone");
        for (offset, record) in self.acknowledged.range(start..) {
            assert_eq!(self.seen.get(offset), Some(record), "acknowledged at {offset}, but not there");
        }
        let mut last: SortedMap<u32, u64> = SortedMap::new();
        let mut late = SortedSet::new();
        for (offset, record @ (producer, number)) in &self.seen {
            if self.abandoned.contains(record) {
                assert!(late.insert(record), "producer {producer}: {number} is at {offset} a second time");
                continue;
            }
            let before = last.insert(*producer, *number);
            assert!(
                before.is_none_or(|before| before < *number),
                "producer {producer}: {number} at {offset} after {before:?}: twice or out of order"
            );
        }
    }
}
