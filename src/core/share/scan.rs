//! Reads what order by key and delays need to know about records. A job does that, because producers decide how long the
//! decompression takes.

use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::digest::DigestKey;
use ringlog_base::job::{Interrupt, Job, JobStep};
use ringlog_wire::batch::{BatchMeta, RecordError, RecordView, visit_record_starts};

/// The header with the time before which a record isn't delivered.
const DELIVER_AT: &[u8] = b"deliver-at";

/// A scan ends with the batch in which it reaches the first number, so that no batch is decompressed twice. It ends within
/// a batch at the second number, which limits its memory.
const RECORDS_ENOUGH: usize = 4096;
const RECORDS_MAX: usize = 1 << 16;

/// How much of a key, and of the headers of a compressed record, a scan looks at.
const RECORD_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScannedRecord {
    pub(crate) offset: Offset,
    /// The digest of the key. Two keys with the same digest only wait for each other.
    pub(crate) key: Option<u64>,
    /// In ms since the epoch; 0 without a header. An invalid header holds the record for ever.
    pub(crate) deliver_at_ms: i64,
}

/// The records that members may get from a range of offsets.
#[derive(Clone, Debug, Default)]
pub struct Scanned {
    pub(crate) from: Offset,
    pub(crate) upto: Offset,
    pub(crate) records: Vec<ScannedRecord>,
    /// The number of records whose header `deliver-at` isn't a time.
    pub invalid_headers: u64,
}

/// Scans batches, one in each step.
pub struct ScanJob {
    batches: std::vec::IntoIter<Bytes>,
    next: Offset,
    digest: DigestKey,
    scanned: Result<Scanned, RecordError>,
}

impl ScanJob {
    /// `batches` has all records from `from` up to `next` that members may get.
    #[must_use]
    pub fn new(from: Offset, next: Offset, batches: Vec<Bytes>, digest: DigestKey) -> Self {
        let scanned = Ok(Scanned { from, upto: from, ..Scanned::default() });
        ScanJob { batches: batches.into_iter(), next, digest, scanned }
    }

    /// What was scanned so far.
    ///
    /// # Errors
    /// A batch can't be decoded.
    pub fn finish(self) -> Result<Scanned, RecordError> {
        self.scanned
    }
}

impl Job for ScanJob {
    fn step(&mut self, _: Option<Interrupt<'_>>) -> JobStep {
        let Ok(scanned) = &mut self.scanned else { return JobStep::Done };
        let Some(batch) = self.batches.next() else {
            scanned.upto = self.next;
            return JobStep::Done;
        };
        let (digest, end) = (self.digest, BatchMeta::read(&batch).map_or(0, |meta| meta.last_offset() + 1));
        let visited = visit_record_starts(&batch, RECORD_BYTES_MAX, |record| {
            if (scanned.upto..end).contains(&record.offset) && scanned.records.len() < RECORDS_MAX {
                let (offset, deliver_at) = (record.offset, deliver_at_ms(&record));
                let key = record.key.map(|key| digest.of(&key[..key.len().min(RECORD_BYTES_MAX)]) as u64);
                scanned.invalid_headers += u64::from(deliver_at.is_none());
                scanned.records.push(ScannedRecord {
                    offset,
                    key,
                    deliver_at_ms: deliver_at.unwrap_or(i64::MAX),
                });
                scanned.upto = offset + 1;
            }
        });
        match visited {
            Ok(()) if scanned.records.len() < RECORDS_ENOUGH => return JobStep::More,
            Ok(()) => {}
            Err(error) => self.scanned = Err(error),
        }
        JobStep::Done
    }

    fn grown_bytes(&self) -> usize {
        0
    }
}

/// The time in a record's last header `deliver-at`: decimal digits, or eight bytes as Java's `LongSerializer` writes
/// them. 0 without the header, and `None` if it is invalid.
fn deliver_at_ms(record: &RecordView<'_>) -> Option<i64> {
    let Some((_, value)) = record.headers.filter(|(name, _)| *name == DELIVER_AT).last() else {
        return Some(0);
    };
    match value? {
        value @ [0, _, _, _, _, _, _, _] => value.try_into().ok().map(i64::from_be_bytes),
        value => str::from_utf8(value).ok()?.parse().ok().filter(|ms| *ms >= 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::LeaderEpoch;
    use ringlog_base::job::RunningJob;
    use ringlog_wire::batch::{BatchBuilder, Codec};

    fn scan(from: Offset, next: Offset, batch: &BatchBuilder) -> Scanned {
        let job = ScanJob::new(from, next, vec![batch.build_at(10, LeaderEpoch(0))], DigestKey::new([1, 2]));
        RunningJob::new(Box::new(job)).run_here().into_job::<ScanJob>().finish().unwrap()
    }

    #[test]
    fn a_header_is_text_or_a_long_and_anything_else_is_counted() {
        let long = 1_700_000_000_000_i64.to_be_bytes();
        let values: [Option<&[u8]>; 6] =
            [Some(b"1"), Some(b"12345678"), Some(&long), Some(b"soon"), Some(b"-5"), None];
        let batch = values.into_iter().fold(BatchBuilder::new(Codec::Lz4, 0), |batch, value| {
            batch.record_with_nullable_headers(0, Some(b"k"), None, &[(DELIVER_AT, value)])
        });
        let scanned = scan(11, 20, &batch.record(0, None, None));
        let times: Vec<_> = scanned.records.iter().map(|it| it.deliver_at_ms).collect();
        assert_eq!(times, [12_345_678, 1_700_000_000_000, i64::MAX, i64::MAX, i64::MAX, 0]);
        assert_eq!((scanned.invalid_headers, scanned.upto, scanned.records[5].key), (3, 20, None));
    }

    #[test]
    fn a_scan_of_a_huge_batch_ends_within_the_batch() {
        let batch =
            (0..=RECORDS_MAX).fold(BatchBuilder::new(Codec::None, 0), |batch, _| batch.record(0, None, None));
        assert_eq!(scan(10, 90_000, &batch).upto, 10 + RECORDS_MAX as i64);
    }
}
