//! Decides when a segment is old enough to be closed, and which segments are deleted
//! (`docs/internals/kafka-behaviour.md`, row 121).

use ringlog_base::Offset;

/// The properties of a segment that retention depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionCandidate {
    /// Offset after the last record.
    pub next_offset: Offset,
    pub bytes: u64,
    /// The timestamp from which the segment's age is counted.
    pub newest_ms: i64,
}

/// The retention limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionLimits {
    /// Segments older than this many milliseconds are deleted (`retention.ms`).
    pub retention_ms: Option<i64>,
    /// Keep at least this many bytes.
    pub retention_bytes: Option<u64>,
    /// The log start offset. Segments below it are deleted.
    pub log_start: Offset,
    /// The high watermark. Segments that reach beyond it are always kept, because consumers haven't been able to read
    /// them.
    pub high_watermark: Offset,
}

/// The timestamp to use for a batch when deciding whether to roll its segment. Retention deletes whole segments by
/// record timestamps, so segments must roll by those timestamps too. With wall-clock rolling, a follower that copies a
/// week of records in a minute would put them into one segment, and keep the oldest records a week too long.
///
/// Producers may send any timestamps, so the result is clamped to the retention period. Timestamps then can't cause
/// more segments than real-time writes would. Without `retention_ms`, the wall clock is used.
#[must_use]
pub fn rolling_time_ms(timestamp: i64, retention_ms: Option<i64>, now_ms: i64) -> i64 {
    match retention_ms {
        Some(retention_ms) if timestamp >= 0 => {
            timestamp.max(now_ms.saturating_sub(retention_ms)).min(now_ms)
        }
        _ => now_ms,
    }
}

/// The number of oldest segments to delete. The last segment is the active one. As in Apache Kafka, retention by time
/// or size may delete the active segment, but advancing the log start offset never does.
#[must_use]
pub fn count_deletable(segments: &[RetentionCandidate], limits: &RetentionLimits, now_ms: i64) -> usize {
    let mut total = segments.iter().map(|segment| segment.bytes).sum::<u64>();
    let mut count = 0;
    for segment in segments {
        let is_active = count + 1 == segments.len();
        let old = limits.retention_ms.is_some_and(|ms| now_ms.saturating_sub(segment.newest_ms) > ms);
        // A segment is deleted only if the remaining segments still hold `retention_bytes`.
        let surplus =
            limits.retention_bytes.is_some_and(|bytes| total.saturating_sub(segment.bytes) >= bytes);
        let deleted = segment.next_offset <= limits.log_start && !is_active;
        let is_empty = is_active && segment.bytes == 0;
        if !(old || surplus || deleted) || is_empty || segment.next_offset > limits.high_watermark {
            break;
        }
        total -= segment.bytes;
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Four full segments and the active one.
    fn segments() -> Vec<RetentionCandidate> {
        let full =
            (1..=4).map(|i| RetentionCandidate { next_offset: i * 10, bytes: 100, newest_ms: i * 1000 });
        full.chain([RetentionCandidate { next_offset: 45, bytes: 50, newest_ms: 5000 }]).collect()
    }

    const KEEP: RetentionLimits =
        RetentionLimits { retention_ms: None, retention_bytes: None, log_start: 0, high_watermark: 100 };

    #[test]
    fn time_size_and_deletion_let_the_oldest_go() {
        assert_eq!(count_deletable(&segments(), &KEEP, 9000), 0);
        assert_eq!(
            count_deletable(&segments(), &RetentionLimits { retention_ms: Some(6500), ..KEEP }, 9000),
            2
        );
        assert_eq!(
            count_deletable(&segments(), &RetentionLimits { retention_bytes: Some(250), ..KEEP }, 9000),
            2
        );
        assert_eq!(count_deletable(&segments(), &RetentionLimits { log_start: 30, ..KEEP }, 9000), 3);
        assert_eq!(count_deletable(&segments(), &RetentionLimits { log_start: 39, ..KEEP }, 9000), 3);
    }

    #[test]
    fn the_active_segment_goes_when_it_is_old_and_not_when_it_is_empty() {
        assert_eq!(
            count_deletable(&segments(), &RetentionLimits { retention_ms: Some(3999), ..KEEP }, 9000),
            5
        );
        assert_eq!(
            count_deletable(&segments(), &RetentionLimits { retention_ms: Some(4000), ..KEEP }, 9000),
            4
        );
        assert_eq!(
            count_deletable(&segments(), &RetentionLimits { retention_bytes: Some(0), ..KEEP }, 9000),
            5
        );
        assert_eq!(count_deletable(&segments(), &RetentionLimits { log_start: 45, ..KEEP }, 9000), 4);
        let empty = RetentionCandidate { next_offset: 45, bytes: 0, newest_ms: 0 };
        assert_eq!(count_deletable(&[empty], &RetentionLimits { retention_ms: Some(0), ..KEEP }, 9000), 0);
    }

    #[test]
    fn segments_roll_by_the_times_of_records_that_retention_keeps() {
        let time = |timestamp| rolling_time_ms(timestamp, Some(1000), 9000);
        assert_eq!([8500, 7, 9999, -1].map(time), [8500, 8000, 9000, 9000]);
        assert_eq!(rolling_time_ms(8500, None, 9000), 9000);
    }

    #[test]
    fn nothing_unseen_goes() {
        let limits = RetentionLimits { retention_ms: Some(0), high_watermark: 15, ..KEEP };
        assert_eq!(count_deletable(&segments(), &limits, 9000), 1);
    }
}
