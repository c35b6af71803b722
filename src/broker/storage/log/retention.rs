//! Removal of segments that exceed the retention limits or lie below the log start offset.

use super::PartitionLog;
use super::segment::Segment;
use crate::status::Work;
use ringlog_base::Offset;
use ringlog_io::Files;
use ringlog_log::damage::loss_file_name;
use ringlog_log::retention::{RetentionCandidate, RetentionLimits, count_deletable};

impl<F: Files> PartitionLog<F> {
    /// Removes segments from the log, and returns the new log start offset; `None` if no segment is removed. The files
    /// are deleted after the next checkpoint. If the active segment is removed too, an empty segment replaces it.
    pub fn apply_retention(&mut self, now_ms: i64, high_watermark: Offset) -> Option<Offset> {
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
            high_watermark: high_watermark.min(self.flushed_upto()),
        };
        let mut count = count_deletable(&segments, &limits, now_ms);
        if count == segments.len() {
            if self.is_flushed() && !self.status.has(Work::Preallocation) {
                let next = self.active().next;
                self.segments.push_back(Segment::new(&self.dir, next, now_ms));
            } else {
                count -= 1;
            }
        }
        if count == 0 {
            return None;
        }
        let removed: Vec<_> = self.segments.drain(..count).collect();
        let first_left = self.segments.front().map_or(0, |segment| segment.base);
        self.log_start = self.log_start.max(first_left);
        removed.iter().for_each(|segment| segment.evict(&self.cache));
        self.obsolete_files.extend(removed.into_iter().map(|segment| segment.path));
        let expired = self.lost.extract_if(.., |offsets| offsets.end <= self.log_start);
        self.obsolete_files.extend(expired.map(|offsets| self.dir.join(loss_file_name(&offsets))));
        Some(self.log_start)
    }
}

impl<F: Files> Segment<F> {
    /// The largest timestamp of the records, or the creation time of an empty segment.
    fn newest_ms(&self) -> i64 {
        match self.index.borrow().largest_timestamp() {
            i64::MIN => self.created_ms,
            largest => largest,
        }
    }
}
