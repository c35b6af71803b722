//! Reads the records in the batches of a fetch response. Leaves out control records and, with `read_committed`, aborted
//! transactions.

use ringlog_admin::AbortedTransactions;
use ringlog_wire::batch::{BatchMeta, RecordView, iter_batches, visit_records};
use std::ops::Range;

/// The magic byte of record format v2, which Apache Kafka has used since version 0.11.
const FORMAT: i8 = 2;

#[must_use]
pub fn unreadable(meta: &BatchMeta, why: &dyn std::fmt::Display) -> String {
    format!("the batch at offset {} can't be read: {why}", meta.base_offset)
}

/// Checks the format and the checksum of a batch.
///
/// # Errors
/// What is wrong with the batch.
pub fn check(meta: &BatchMeta, batch: &[u8]) -> Result<(), String> {
    if meta.magic != FORMAT {
        return Err(unreadable(meta, &"its format is older than Apache Kafka 0.11"));
    }
    if meta.crc_fits(batch) { Ok(()) } else { Err(unreadable(meta, &"its checksum is wrong")) }
}

/// The offsets of the whole batches in a response. `None` if it has none.
#[must_use]
pub fn offsets(bytes: &[u8]) -> Option<Range<i64>> {
    let ranges = iter_batches(bytes).map(|(_, meta)| meta.base_offset..meta.last_offset().saturating_add(1));
    ranges.reduce(|all, next| all.start..all.end.max(next.end))
}

/// Calls `each` with the records from offset `from` on, until it returns false. Returns the offset after the last
/// record that was read.
///
/// # Errors
/// What is wrong with a batch.
pub fn read(
    bytes: &[u8],
    from: i64,
    aborted: &mut AbortedTransactions,
    each: &mut dyn FnMut(&RecordView<'_>) -> bool,
) -> Result<i64, String> {
    let mut next = from;
    for (at, meta) in iter_batches(bytes) {
        let batch = &bytes[at..at + meta.bytes];
        check(&meta, batch)?;
        if aborted.has(&meta, batch) || meta.is_control() || meta.last_offset() < from {
            next = next.max(meta.last_offset().saturating_add(1));
            continue;
        }
        let mut goes_on = true;
        let visited = visit_records(batch, |record| {
            if goes_on && record.offset >= from {
                goes_on = each(&record);
                next = next.max(record.offset.saturating_add(1));
            }
        });
        visited.map_err(|error| unreadable(&meta, &error))?;
        if !goes_on {
            return Ok(next);
        }
        // Compaction may have removed the last records of the batch.
        next = next.max(meta.last_offset().saturating_add(1));
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{LeaderEpoch, ProducerEpoch, ProducerId};
    use ringlog_wire::batch::{BatchBuilder, Codec, EndMarker, TRANSACTIONAL, patch_offsets};

    fn batch(codec: Codec, producer: i64, at: i64, values: &[&str]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(codec, 1).producer(producer, 0, 0);
        if producer >= 0 {
            builder = builder.attributes(TRANSACTIONAL);
        }
        let all =
            values.iter().fold(builder, |builder, value| builder.record(1, None, Some(value.as_bytes())));
        all.build_at(at, LeaderEpoch(0)).to_vec()
    }

    fn marker(producer: i64, at: i64, committed: bool) -> Vec<u8> {
        let marker = EndMarker { committed, coordinator_epoch: 0 };
        let mut bytes = marker.build(ProducerId(producer), ProducerEpoch(0), 1).to_vec();
        patch_offsets(&mut bytes, at, LeaderEpoch(0));
        bytes
    }

    fn values(bytes: &[u8], from: i64, aborted: &[(i64, i64)], count: usize) -> (Vec<String>, i64) {
        let mut found = Vec::new();
        let mut aborted = AbortedTransactions::new(aborted.iter().copied());
        let next = read(bytes, from, &mut aborted, &mut |record| {
            found.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
            found.len() < count
        });
        (found, next.unwrap())
    }

    #[test]
    fn aborted_transactions_and_markers_are_left_out() {
        let log = [
            batch(Codec::None, 1, 0, &["a0", "a1"]),
            batch(Codec::Gzip, 2, 2, &["b"]),
            marker(1, 3, false),
            batch(Codec::Zstd, 1, 4, &["c"]),
            marker(2, 5, true),
            marker(1, 6, true),
        ]
        .concat();
        assert_eq!(values(&log, 0, &[(1, 0)], 99), (vec!["b".to_owned(), "c".to_owned()], 7));
        assert_eq!(values(&log, 0, &[], 99).0.len(), 4, "with read_uncommitted nothing is listed as aborted");
    }

    #[test]
    fn reading_begins_and_ends_within_a_batch() {
        let log = batch(Codec::Lz4, -1, 10, &["a", "b", "c", "d"]);
        assert_eq!(values(&log, 11, &[], 2), (vec!["b".to_owned(), "c".to_owned()], 13));
        assert_eq!(values(&log[..log.len() - 1], 10, &[], 9), (Vec::new(), 10), "the batch isn't complete");
    }

    #[test]
    fn damage_is_reported() {
        let mut log = batch(Codec::None, -1, 10, &["a"]);
        *log.last_mut().unwrap() ^= 1;
        let problem = read(&log, 0, &mut AbortedTransactions::default(), &mut |_| true).unwrap_err();
        assert!(problem.contains("offset 10") && problem.contains("checksum"), "{problem}");
    }
}
