//! Removal of segments that exceed the retention limits or lie below the log start offset.

use super::PartitionLog;
use super::segment::Segment;
use crate::status::Work;
use ringlog_base::Offset;
use ringlog_io::Files;
use ringlog_log::damage::loss_file_name;
use ringlog_log::retention::{RetentionCandidate, RetentionLimits, count_deletable};

impl<F: Files> PartitionLog<F> {
    /// Whether a whole segment lies below the log start offset.
    pub(crate) fn has_deleted_segment(&self) -> bool {
        self.segments.len() > 1 && self.segments[0].next <= self.log_start
    }

    /// Removes segments from the log, and returns the new log start offset; `None` if no segment is removed. The files
    /// are deleted after the next checkpoint. If the active segment is removed too, an empty segment replaces it.
    pub(crate) fn apply_retention(&mut self, now_ms: i64, high_watermark: Offset) -> Option<Offset> {
        if self.status.has(Work::Replacement) || self.is_truncating() {
            return None;
        }
        let facts = |segment: &Segment<F>| RetentionCandidate {
            next_offset: segment.next,
            bytes: segment.batch_bytes(),
            newest_ms: segment.newest_ms(),
        };
        let segments: Vec<RetentionCandidate> = self.segments.iter().map(facts).collect();
        let limits = RetentionLimits {
            retention_ms: self.conf.retention_ms,
            retention_bytes: self.conf.retention_bytes,
            log_start: self.log_start,
            high_watermark: high_watermark.min(self.durable),
        };
        let count = count_deletable(&segments, &limits, now_ms);
        if count == 0 {
            return None;
        }
        if self.has_deleted_segment() {
            self.writer.trimmed_ms = Some(now_ms);
        }
        if count == segments.len() {
            let next = self.active().next;
            self.push_segment(next, now_ms);
        }
        let removed = self.remove_segments(0..count);
        self.obsolete_files.extend(removed);
        self.log_start = self.log_start.max(self.segments.front().map_or(0, |segment| segment.base));
        let expired =
            self.lost.extract_if(.., |offsets| offsets.end.max(offsets.start + 1) <= self.log_start);
        self.obsolete_files.extend(expired.map(|offsets| self.dir.join(loss_file_name(&offsets))));
        Some(self.log_start)
    }
}

impl<F: Files> Segment<F> {
    /// The largest timestamp of the records, or the creation time of an empty segment.
    fn newest_ms(&self) -> i64 {
        match self.largest_timestamp() {
            i64::MIN => self.created_ms,
            largest => largest,
        }
    }
}
