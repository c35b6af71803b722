//! Removal of segments that exceed the retention limits or lie below the log start offset.

use super::segments::Segments;
use super::status::Work;
use super::{LogConf, PartitionLog};
use ringlog_base::expiry::ExpiryClock;
use ringlog_base::{Now, Offset};
use ringlog_log::retention::{RetentionCandidate, RetentionLimits, count_deletable};

/// What retention and compaction know about the ages of a log's segments. It changes nothing.
pub(crate) struct Expiry<'a> {
    segments: &'a Segments,
    conf: &'a LogConf,
    log_start: Offset,
    durable: Offset,
    appended_ms: i64,
}

impl Expiry<'_> {
    /// Whether a whole segment lies below the log start offset.
    pub(crate) fn has_deleted_segment(&self) -> bool {
        self.segments.len() > 1 && self.segments[0].next <= self.log_start
    }

    /// Whether records below the log start offset share a segment with records that are kept.
    pub(crate) fn keeps_deleted_records(&self) -> bool {
        self.segments.front().is_some_and(|first| first.base < self.log_start && !first.is_empty())
    }

    /// The segments that end after an offset, each with its base offset.
    pub(crate) fn segments_after(
        &self,
        offset: Offset,
    ) -> impl Iterator<Item = (Offset, RetentionCandidate)> {
        let first = self.segments.partition_point(|segment| segment.next <= offset);
        (first..).zip(self.segments.range(first..)).map(|(index, it)| {
            (
                it.base,
                RetentionCandidate {
                    next_offset: it.next,
                    bytes: it.batch_bytes(),
                    newest_ms: self.newest_ms(index),
                },
            )
        })
    }

    /// The time from which a segment's age counts. If its records have no timestamps, that is its last append, as in Apache
    /// Kafka (`LogSegment.largestTimestamp`).
    fn newest_ms(&self, index: usize) -> i64 {
        let segment = &self.segments[index];
        match segment.largest_timestamp() {
            i64::MIN => segment.created_ms,
            largest if largest < 0 => self.last_append_ms(index).max(segment.created_ms),
            largest => largest,
        }
    }

    /// The beginning of the next segment stands for a segment's last append.
    fn last_append_ms(&self, index: usize) -> i64 {
        self.segments.get(index + 1).map_or(self.appended_ms, |next| next.opened_ms)
    }

    /// The time that `retention.ms` is compared with.
    pub(crate) fn retention_time_ms(&self, clock: &ExpiryClock, now: Now) -> i64 {
        self.time_for_age_ms(self.conf.retention_ms.unwrap_or(i64::MAX), clock, now)
    }

    /// The time that the compaction lags are compared with.
    pub(crate) fn compaction_time_ms(&self, clock: &ExpiryClock, now: Now) -> i64 {
        self.time_for_age_ms(self.conf.compaction.map_or(0, |policy| policy.min_lag_ms), clock, now)
    }

    /// The time by which segments have an age. Beyond the confirmed time, only segments that have been on the disk for that
    /// long count as old. So a wrong clock takes nothing early, and an unconfirmed downtime doesn't fill the disk.
    fn time_for_age_ms(&self, age_ms: i64, clock: &ExpiryClock, now: Now) -> i64 {
        let (confirmed_ms, outlasted_ms) = (clock.confirmed_ms(now), clock.outlasted_ms(now, age_ms));
        if outlasted_ms <= confirmed_ms || age_ms == 0 {
            return outlasted_ms;
        }
        let is_young = |index: &usize| {
            !self.segments[*index].is_empty()
                && outlasted_ms.saturating_sub(self.last_append_ms(*index)) < age_ms
        };
        let young = (0..self.segments.len()).filter(is_young);
        let ends = young.map(|index| self.newest_ms(index).saturating_add(age_ms - 1));
        ends.fold(outlasted_ms, i64::min).max(confirmed_ms)
    }

    pub(crate) fn count_deletable(&self, now_ms: i64, high_watermark: Offset) -> usize {
        let mut segments: Vec<_> = self.segments_after(Offset::MIN).map(|(_, segment)| segment).collect();
        // A future timestamp would block local retention for its segment and all later segments (KAFKA-20609).
        for (index, it) in
            segments.iter_mut().enumerate().filter(|(_, it)| self.conf.is_tiered && it.newest_ms > now_ms)
        {
            it.newest_ms = self.last_append_ms(index);
        }
        let limits = RetentionLimits {
            retention_ms: self.conf.retention_ms,
            retention_bytes: self.conf.retention_bytes,
            log_start: self.log_start,
            high_watermark: high_watermark.min(self.durable),
        };
        count_deletable(&segments, &limits, now_ms)
    }

    /// Retention deletes nothing before this time, unless the log changes.
    pub(super) fn retention_due_ms(&self) -> Option<i64> {
        if self.count_deletable(0, Offset::MAX) > 0 {
            return Some(0);
        }
        let has_any = self.segments.len() > 1 || self.segments.size_bytes() > 0;
        let appended_ms = if self.conf.is_tiered { self.last_append_ms(0) } else { i64::MAX };
        Some(self.newest_ms(0).min(appended_ms).saturating_add(self.conf.retention_ms.filter(|_| has_any)?))
    }
}

impl PartitionLog {
    pub(crate) fn expiry(&self) -> Expiry<'_> {
        let &PartitionLog { ref segments, ref conf, log_start, durable, appended_ms, .. } = self;
        Expiry { segments, conf, log_start, durable, appended_ms }
    }

    /// Removes segments from the log, and returns the new log start offset; `None` if no segment is removed. The files
    /// are deleted after the next checkpoint. If the active segment is removed too, an empty segment replaces it.
    pub(crate) fn apply_retention(
        &mut self,
        now_ms: i64,
        expiry_ms: i64,
        high_watermark: Offset,
    ) -> Option<Offset> {
        if self.status.has(Work::Replacement) || self.is_truncating() {
            return None;
        }
        let count = self.expiry().count_deletable(expiry_ms, high_watermark);
        if count == 0 {
            return None;
        }
        assert!(self.segments[count - 1].next <= self.durable, "retention deletes only durable batches");
        if self.expiry().has_deleted_segment() {
            self.writer.note_trimmed(now_ms);
        }
        if count == self.segments.len() {
            let next = self.segments.active().next;
            self.push_segment(next, now_ms);
        }
        let removed = self.remove_segments(0..count);
        self.obsolete_files.extend(removed);
        self.log_start = self.log_start.max(self.segments.front().map_or(0, |segment| segment.base));
        self.obsolete_files.extend(self.lost.take_below(self.log_start).files(&self.dir));
        Some(self.log_start)
    }
}
