//! Builds the dead letters (KIP-1191) of records that were rejected or have used up their deliveries. The letters have
//! Apache Kafka's headers. `replay` reads them.

use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::job::{Interrupt, Job, JobStep};
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec, RecordError, RecordView, visit_record_starts};
use std::ops::Range;

/// The first of a letter's own headers.
pub(crate) const TOPIC: &str = "__dlq.errors.topic";
pub(crate) const PARTITION: &str = "__dlq.errors.partition";
pub(crate) const OFFSET: &str = "__dlq.errors.offset";
pub(crate) const GROUP: &str = "__dlq.errors.group";
/// Only without a copy: the record's timestamp, by which a replay tells the record from a later one with its offset.
pub(crate) const TIMESTAMP: &str = "__dlq.errors.timestamp";
/// Only in a compacted topic: the key that the letter would have had, and a mark that it would have had no value.
pub(crate) const KEY: &str = "__dlq.errors.key";
pub(crate) const NULL_VALUE: &str = "__dlq.errors.null.value";

/// The most bytes that a letter takes beside its record and the names of its group and its topic.
const OVERHEAD_BYTES: usize = 512;

/// The most bytes that the lengths of a header take.
const HEADER_BYTES: usize = 10;

/// Neighbouring records that wait for their dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadRecords {
    pub offsets: Range<Offset>,
    pub(crate) deliveries: u8,
    pub(crate) is_rejected: bool,
}

/// What the letters of a share partition have in common.
pub struct LetterFormat {
    pub group: Str,
    pub topic: Str,
    pub partition: i32,
    /// Whether a letter has the key, the value and the headers of its record.
    pub copies_record: bool,
    /// Whether the letters' topic is compacted. It refuses letters without a key, and would drop those that share a key or
    /// have no value. So each letter gets a key of its own, and a value.
    pub is_compacted: bool,
    /// The size limit of the dead letter topic's batches.
    pub bytes_max: usize,
    pub now_ms: i64,
}

/// Builds one batch of letters from batches of the consumed partition.
pub struct DeadLetterJob {
    format: LetterFormat,
    /// In ascending order.
    dead: Vec<DeadRecords>,
    batches: std::vec::IntoIter<Bytes>,
    /// The dead records in this range have no letters yet. It ends early if the batch is full.
    left: Range<Offset>,
    letters: BatchBuilder,
    count: u64,
    bytes: usize,
    error: Option<RecordError>,
}

impl DeadLetterJob {
    /// `batches` has all records within `read`.
    #[must_use]
    pub fn new(
        format: LetterFormat,
        dead: Vec<DeadRecords>,
        batches: Vec<Bytes>,
        read: Range<Offset>,
    ) -> Self {
        let (letters, batches) = (BatchBuilder::new(Codec::None, format.now_ms), batches.into_iter());
        DeadLetterJob { format, dead, batches, left: read, letters, count: 0, bytes: 0, error: None }
    }

    /// The batch, the number of its letters, and the offset up to which the dead records have letters in it.
    ///
    /// # Errors
    /// A batch of the consumed partition can't be decoded.
    pub fn finish(self) -> Result<(Bytes, u64, Offset), RecordError> {
        self.error.map_or_else(|| Ok((self.letters.build(), self.count, self.left.start)), Err)
    }

    /// Adds the letters of the dead records below `upto`. The log has none of them, except `record`.
    fn add_upto(&mut self, upto: Offset, record: Option<&RecordView<'_>>) {
        while self.left.start < upto.min(self.left.end) {
            let next =
                self.dead.get(self.dead.partition_point(|dead| dead.offsets.end <= self.left.start)).cloned();
            let offset = next.as_ref().map_or(Offset::MAX, |dead| dead.offsets.start.max(self.left.start));
            match next.filter(|_| offset < upto.min(self.left.end)) {
                Some(dead) if self.add(offset, &dead, record.filter(|it| it.offset == offset)) => {
                    self.left.start = offset + 1
                }
                Some(_) => self.left = offset..offset,
                None => self.left.start = upto.min(self.left.end),
            }
        }
    }

    /// Returns false if the letter needs another batch.
    fn add(&mut self, offset: Offset, dead: &DeadRecords, record: Option<&RecordView<'_>>) -> bool {
        let LetterFormat { group, topic, partition, copies_record, is_compacted, bytes_max, now_ms } =
            &self.format;
        let mut message = String::from(match dead.is_rejected {
            true => "Offset rejected by client.",
            false => "Offset delivery count exceeded the threshold.",
        });
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let size = |it: &RecordView<'_>| {
            let headers = it.headers.map(|(name, value)| HEADER_BYTES + name.len() + length(value));
            length(it.key) + length(it.value) + headers.sum::<usize>()
        };
        let (room, own_bytes) =
            (bytes_max.saturating_sub(BATCH_HEADER_BYTES), OVERHEAD_BYTES + 2 * (group.len() + topic.len()));
        // A letter that can never be written would hold up all later letters.
        let copy = record.filter(|it| *copies_record && it.cut.is_none() && own_bytes + size(it) <= room);
        match record {
            None => message.push_str(" Compaction has removed the record."),
            Some(_) if *copies_record && copy.is_none() => {
                message.push_str(" The record is too large to be copied.")
            }
            Some(_) => {}
        }
        let bytes = own_bytes + copy.map_or(0, size);
        if self.count > 0 && self.bytes + bytes > room {
            return false;
        }
        let numbers = [(*partition).into(), offset, dead.deliveries.into()].map(|it: i64| it.to_string());
        let own = [
            (TOPIC, topic.as_str()),
            (PARTITION, &numbers[0]),
            (OFFSET, &numbers[1]),
            (GROUP, group),
            ("__dlq.errors.delivery.count", &numbers[2]),
            ("__dlq.errors.message", &message),
        ];
        let mut headers: Vec<_> = copy.into_iter().flat_map(|it| it.headers).collect();
        headers.extend(own.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes()))));
        let timestamp = record.filter(|_| copy.is_none()).map(|it| it.timestamp.to_string());
        headers.extend(timestamp.iter().map(|it| (TIMESTAMP.as_bytes(), Some(it.as_bytes()))));
        let (mut key, mut value) = copy.map_or((None, None), |it| (it.key, it.value));
        let unique = format!("{group}:{topic}:{partition}:{offset}");
        if *is_compacted {
            headers.push((KEY.as_bytes(), key.replace(unique.as_bytes())));
            headers.extend(value.is_none().then_some((NULL_VALUE.as_bytes(), Some(&b"true"[..]))));
            value.get_or_insert_default();
        }
        let letters = std::mem::replace(&mut self.letters, BatchBuilder::new(Codec::None, 0));
        self.letters = letters.record_with_nullable_headers(*now_ms, key, value, &headers);
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
        true
    }
}

impl Job for DeadLetterJob {
    fn step(&mut self, _: Option<Interrupt<'_>>) -> JobStep {
        let is_needed =
            |batch: &Bytes| BatchMeta::read(batch).is_some_and(|meta| meta.base_offset < self.left.end);
        let Some(batch) = self.batches.next().filter(is_needed) else {
            self.add_upto(Offset::MAX, None);
            return JobStep::Done;
        };
        // A record that is cut at this size doesn't fit into a letter either.
        let bytes_max = if self.format.copies_record { self.format.bytes_max } else { 0 };
        let add = |record: RecordView<'_>| self.add_upto(record.offset.saturating_add(1), Some(&record));
        self.error = visit_record_starts(&batch, bytes_max, add).err();
        if self.error.is_some() { JobStep::Done } else { JobStep::More }
    }

    fn grown_bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ringlog_base::job::RunningJob;
    use ringlog_wire::batch::visit_records;

    pub(crate) fn format(copies_record: bool, is_compacted: bool, bytes_max: usize) -> LetterFormat {
        LetterFormat {
            group: "g".into(),
            topic: "t".into(),
            partition: 3,
            copies_record,
            is_compacted,
            bytes_max,
            now_ms: 1,
        }
    }

    /// The letters of rejected records, and the offset up to which they go.
    pub(crate) fn letters(format: LetterFormat, batch: &Bytes, offsets: Range<Offset>) -> (Bytes, Offset) {
        let dead = vec![DeadRecords { offsets: offsets.clone(), deliveries: 2, is_rejected: true }];
        let job = DeadLetterJob::new(format, dead, vec![batch.clone()], offsets);
        let (batch, _, upto) =
            RunningJob::new(Box::new(job)).run_here().into_job::<DeadLetterJob>().finish().unwrap();
        (batch, upto)
    }

    /// The key, the length of the value, and the values of the headers of each letter.
    fn read(batch: &Bytes) -> Vec<String> {
        let (mut letters, text) = (Vec::new(), |bytes: Option<&[u8]>| {
            bytes.map_or("-".into(), |it| String::from_utf8_lossy(it).into_owned())
        });
        let read = |letter: RecordView<'_>| {
            let headers: Vec<String> = letter.headers.map(|(_, value)| text(value)).collect();
            letters.push(format!(
                "{} {:?} {}",
                text(letter.key),
                letter.value.map(<[u8]>::len),
                headers.join(" ")
            ));
        };
        visit_records(batch, read).unwrap();
        letters
    }

    #[test]
    fn letters_keep_to_the_size_limit_of_their_topic() {
        let batch = [10, 10, 5000, 1000].iter().fold(BatchBuilder::new(Codec::Gzip, 0), |batch, bytes| {
            batch.record_with_headers(0, Some(b"k"), Some(&vec![7; *bytes]), &[(b"trace", b"x")])
        });
        let (batch, upto) = letters(format(true, false, 2000), &batch.build(), 1..4);
        assert_eq!(upto, 3, "the last record needs another batch");
        let too_large = "- None t 3 2 g 2 Offset rejected by client. The record is too large to be copied. 0";
        assert_eq!(read(&batch), ["k Some(10) x t 3 1 g 2 Offset rejected by client.", too_large]);
    }

    #[test]
    fn compaction_of_neither_topic_costs_a_letter() {
        let batch = BatchBuilder::new(Codec::None, 0).record(0, None, Some(b"v")).record(0, Some(b"k"), None);
        let (batch, upto) = letters(format(true, true, 1 << 20), &batch.build(), 0..3);
        let expected = [
            "g:t:3:0 Some(1) t 3 0 g 2 Offset rejected by client. -",
            "g:t:3:1 Some(0) t 3 1 g 2 Offset rejected by client. k true",
            "g:t:3:2 Some(0) t 3 2 g 2 Offset rejected by client. Compaction has removed the record. - true",
        ];
        assert_eq!((read(&batch), upto), (expected.map(String::from).into(), 3));
    }
}
