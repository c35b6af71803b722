//! The file operations of log compaction: reading the old segments, and replacing them by a new segment.
//!
//! The order of the steps makes sure that a crash leaves either the old segments or the new one in use:
//!
//! 1. The new segment is written under a temporary name, which recovery removes, and flushed.
//! 2. It is renamed. The new name says which segments it replaces. The directory is flushed.
//! 3. The log in memory switches to it.
//! 4. The next checkpoint removes the old files. Reads in progress keep them open.

use super::PartitionLog;
use super::compaction_writer::CompactedSegment;
use super::segment::Segment;
use super::status::{Claim, Work};
use ringlog_base::Offset;
use ringlog_log::compact::{CompactionPlan, CompactionPolicy, SealedSegment, plan_run};

impl PartitionLog {
    /// Protects all segments from deletion until `end_replacing`. `None` if retention has already removed a segment
    /// that the new segment replaces; the new segment must then be dropped.
    pub(crate) fn begin_replacing(&self, finished: &CompactedSegment) -> Option<Claim> {
        let segment = finished.segment();
        let ends = self.segments.iter().any(|other| other.next == segment.next);
        let begins = self.segments.iter().any(|other| other.base == segment.base);
        (begins && ends).then(|| self.status.claim(Work::Replacement))
    }

    /// Puts the new segment in the place of the old segments. `finished` is `None` if the new file couldn't be renamed.
    pub(crate) fn end_replacing(&mut self, _claim: Claim, finished: Option<CompactedSegment>) {
        assert!(self.status.has(Work::Replacement), "retention has left the replaced segments alone");
        let Some(segment) = finished.map(CompactedSegment::into_segment) else { return };
        let from = self.segments.partition_point(|other| other.base < segment.base);
        let to = self.segments.partition_point(|other| other.base < segment.next);
        let replaced = self.remove_segments(from..to);
        // A segment that was compacted before may have the same name. The new file has already replaced it.
        self.obsolete_files.extend(replaced.into_iter().filter(|path| !segment.paths().contains(path)));
        self.segments.insert(from, segment);
    }

    /// Records that compaction has cleaned the log below an offset: each key occurs there at most once.
    pub(crate) fn set_first_dirty(&mut self, offset: Offset) {
        self.first_dirty = self.first_dirty.max(offset);
    }

    pub(crate) fn first_dirty(&self) -> Offset {
        self.first_dirty
    }
}

fn sealed_segment(segment: &Segment) -> SealedSegment {
    SealedSegment {
        base_offset: segment.base,
        next_offset: segment.next,
        bytes: segment.batch_bytes(),
        largest_timestamp: segment.largest_timestamp(),
        created_ms: segment.created_ms,
    }
}

/// The work of the next compaction run, and the settings for it. `None` if the log isn't compacted.
#[must_use]
pub(crate) fn plan_compaction(
    log: &PartitionLog,
    stable: Offset,
    now_ms: i64,
) -> Option<(CompactionPlan, CompactionPolicy)> {
    let policy = log.conf.compaction.filter(|_| !log.is_truncating())?;
    let stable = stable.min(log.durable);
    let sealed: Vec<SealedSegment> = log.segments.closed().map(sealed_segment).collect();
    let from = log.first_dirty.max(log.log_start);
    Some((plan_run(&sealed, from, stable, &policy, now_ms), policy))
}

/// No run is due before this time, and the dirty share stays as it is now, unless the log changes.
pub(crate) fn compaction_due_ms(log: &PartitionLog, now_ms: i64) -> Option<i64> {
    let (plan, policy) = plan_compaction(log, Offset::MAX, now_ms)?;
    if plan.is_due(&policy) {
        return Some(0);
    }
    let lags_end = |it: &Segment| {
        [
            it.largest_timestamp().saturating_add(policy.min_lag_ms),
            it.created_ms.saturating_add(policy.max_lag_ms),
        ]
    };
    let closed = log.segments.closed().filter(|it| it.next > plan.from).flat_map(lags_end);
    closed.filter(|ms| *ms >= now_ms).chain(roll_due_ms(log)).min()
}

/// When the active segment has to be closed without an append, so that `max.compaction.lag.ms` holds for a quiet log.
pub(crate) fn roll_due_ms(log: &PartitionLog) -> Option<i64> {
    let policy = log.conf.compaction.filter(|it| it.max_lag_ms < i64::MAX && !log.is_truncating())?;
    let active = log.segments.back().filter(|it| !it.is_empty())?;
    Some(active.opened_ms.saturating_add(policy.max_lag_ms))
}
