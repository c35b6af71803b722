//! Builds the dead letters (KIP-1191) of records that were rejected or have used up their deliveries. The letters have
//! Apache Kafka's headers.

use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::job::{Interrupt, Job, JobStep};
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec, RecordError, RecordView, visit_record_starts};
use std::ops::Range;

/// The most bytes that a letter takes beside its key, its value and the values of its headers.
const OVERHEAD_BYTES: usize = 256;

/// Neighbouring records that wait for their dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadRecords {
    pub offsets: Range<Offset>,
    pub(crate) deliveries: u8,
    pub(crate) is_rejected: bool,
}

/// Builds one batch of letters from batches of the consumed partition.
pub struct DeadLetterJob {
    pub group: Str,
    pub topic: Str,
    pub partition: i32,
    /// Whether a letter has the key and the value of its record.
    pub copies_record: bool,
    /// The size limit of the dead letter topic's batches.
    pub bytes_max: usize,
    pub now_ms: i64,
    /// In ascending order.
    pub dead: Vec<DeadRecords>,
    /// The batches that have these records, in descending order.
    pub batches: Vec<Bytes>,
    /// The end of what was read. It is lowered if the letters don't fit into one batch.
    pub upto: Offset,
    /// Empty at the start.
    pub letters: Letters,
}

/// The letters that a job has built.
#[derive(Default)]
pub struct Letters {
    batch: Option<BatchBuilder>,
    count: u64,
    bytes: usize,
    error: Option<RecordError>,
}

impl Letters {
    /// The batch, if there is a letter, and the number of letters.
    ///
    /// # Errors
    /// A batch of the consumed partition can't be decoded.
    pub fn finish(self) -> Result<(Option<Bytes>, u64), RecordError> {
        self.error.map_or_else(|| Ok((self.batch.map(|batch| batch.build()), self.count)), Err)
    }
}

impl DeadLetterJob {
    /// The offset up to which the records have letters, or no longer exist. The job may have run out of time.
    #[must_use]
    pub fn covered_upto(&self) -> Offset {
        let unread = self.batches.last().and_then(|batch| BatchMeta::read(batch));
        unread.map_or(self.upto, |meta| meta.base_offset.min(self.upto))
    }

    fn add(&mut self, record: &RecordView<'_>) {
        let at = self.dead.partition_point(|dead| dead.offsets.end <= record.offset);
        let is_dead =
            |dead: &&DeadRecords| dead.offsets.contains(&record.offset) && record.offset < self.upto;
        let Some(dead) = self.dead.get(at).filter(is_dead) else { return };
        let (mut key, mut value) = if self.copies_record { (record.key, record.value) } else { (None, None) };
        let mut message = String::from(match dead.is_rejected {
            true => "Offset rejected by client.",
            false => "Offset delivery count exceeded the threshold.",
        });
        let room = self.bytes_max.saturating_sub(BATCH_HEADER_BYTES);
        let headers = 2 * OVERHEAD_BYTES + self.group.len() + self.topic.len();
        let mut bytes = headers + key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
        // A letter that can never be written would hold up all later letters.
        if bytes > room && bytes > headers {
            message.push_str(" The record is too large to be copied.");
            (key, value, bytes) = (None, None, headers);
        }
        if self.letters.count > 0 && self.letters.bytes + bytes > room {
            self.upto = record.offset;
            return;
        }
        let numbers =
            [self.partition.into(), record.offset, dead.deliveries.into()].map(|it: i64| it.to_string());
        let headers = [
            ("__dlq.errors.topic", self.topic.as_str()),
            ("__dlq.errors.partition", &numbers[0]),
            ("__dlq.errors.offset", &numbers[1]),
            ("__dlq.errors.group", &self.group),
            ("__dlq.errors.delivery.count", &numbers[2]),
            ("__dlq.errors.message", &message),
        ]
        .map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let batch = self.letters.batch.take().unwrap_or_else(|| BatchBuilder::new(Codec::None, self.now_ms));
        self.letters.batch = Some(batch.record_with_nullable_headers(self.now_ms, key, value, &headers));
        self.letters.count += 1;
        self.letters.bytes += bytes;
    }
}

impl Job for DeadLetterJob {
    fn step(&mut self, _: Option<Interrupt<'_>>) -> JobStep {
        let is_needed =
            |batch: &Bytes| BatchMeta::read(batch).is_some_and(|meta| meta.base_offset < self.upto);
        let Some(batch) = self.batches.pop().filter(is_needed) else { return JobStep::Done };
        // A key and a value that are cut at this size don't fit into a letter either.
        let bytes_max = if self.copies_record { self.bytes_max } else { 0 };
        self.letters.error = visit_record_starts(&batch, bytes_max, |record| self.add(&record)).err();
        if self.letters.error.is_some() { JobStep::Done } else { JobStep::More }
    }

    fn grown_bytes(&self) -> usize {
        self.letters.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::job::RunningJob;
    use ringlog_wire::batch::visit_records;

    #[test]
    fn letters_keep_to_the_size_limit_of_their_topic() {
        let values = [10, 10, 5000, 1000];
        let batch = values.iter().fold(BatchBuilder::new(Codec::Gzip, 0), |batch, bytes| {
            batch.record(0, Some(b"k"), Some(&vec![7; *bytes]))
        });
        let job = DeadLetterJob {
            group: "g".into(),
            topic: "t".into(),
            partition: 3,
            copies_record: true,
            bytes_max: 2000,
            now_ms: 1,
            dead: vec![DeadRecords { offsets: 1..4, deliveries: 2, is_rejected: true }],
            batches: vec![batch.build()],
            upto: 4,
            letters: Letters::default(),
        };
        let job: DeadLetterJob = RunningJob::new(Box::new(job)).run_here().into_job();
        assert_eq!(job.upto, 3, "the last record needs another batch");
        let mut letters = Vec::new();
        let read = |letter: RecordView<'_>| {
            let headers = letter.headers.map(|(_, value)| str::from_utf8(value.unwrap()).unwrap());
            letters.push((letter.value.map(<[u8]>::len), headers.collect::<Vec<_>>().join(" ")));
        };
        visit_records(&job.letters.finish().unwrap().0.unwrap(), read).unwrap();
        assert_eq!(letters[0], (Some(10), "t 3 1 g 2 Offset rejected by client.".to_owned()));
        assert!(
            letters.len() == 2 && letters[1].0.is_none() && letters[1].1.ends_with("too large to be copied.")
        );
    }
}
