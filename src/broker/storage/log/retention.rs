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
        self.is_expiry_waiting = false;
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
        let mut count = count_deletable(&segments, &limits, now_ms);
        // A restart recognizes the incomplete file of a removed segment only if a later segment exists.
        let can_be_last = |index: usize| {
            self.segments[index].is_sorted()
                || self.segments.get(index + 1).is_some_and(|next| next.facts().is_some())
        };
        while count > 0 && !can_be_last(count - 1) {
            (count, self.is_expiry_waiting) = (count - 1, true);
        }
        if count == segments.len() {
            let next = self.active().next;
            self.segments.push_back(Segment::new(&self.dir, next, now_ms));
        }
        if count == 0 {
            return None;
        }
        let (needed_from, has_unsorted) =
            (self.needed_from(), self.segments.range(..count).any(|it| !it.is_sorted()));
        let removed = self.remove_segments(0..count);
        self.obsolete_files.extend(removed);
        let first_left = self.segments.front().map_or(0, |segment| segment.base);
        self.log_start = self.log_start.max(first_left);
        if has_unsorted {
            self.removed_unsorted = needed_from.map(|address| (address, first_left));
        }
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
