//! Decides which segments are compacted, and when.

use ringlog_base::Offset;

/// The topic's compaction settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionPolicy {
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub min_dirty_millionths: u32,
    /// `min.compaction.lag.ms`.
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`.
    pub max_lag_ms: i64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
}

/// A durable segment that takes no more appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealedSegment {
    pub base_offset: Offset,
    /// Offset after the last record.
    pub next_offset: Offset,
    /// Total size of the batches, in bytes.
    pub bytes: u64,
    pub largest_timestamp: i64,
    /// Creation time by the wall clock, in ms.
    pub created_ms: i64,
}

/// The work of one compaction run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionPlan {
    /// The first offset that hasn't been compacted yet.
    pub from: Offset,
    /// Segments below this offset are rewritten.
    pub upto: Offset,
    /// Total size of the clean segments, in bytes.
    pub clean_bytes: u64,
    /// Total size of the dirty segments, in bytes.
    pub dirty_bytes: u64,
    /// The oldest dirty segment is older than `max.compaction.lag.ms`.
    pub overdue: bool,
}

impl CompactionPlan {
    /// The dirty bytes as a share of all bytes, in millionths.
    #[must_use]
    pub fn dirty_millionths(&self) -> u32 {
        let all = u128::from(self.clean_bytes + self.dirty_bytes).max(1);
        u32::try_from(u128::from(self.dirty_bytes) * 1_000_000 / all).unwrap_or(u32::MAX)
    }

    /// Whether the run should start now.
    #[must_use]
    pub fn is_due(&self, policy: &CompactionPolicy) -> bool {
        self.dirty_bytes > 0 && (self.overdue || self.dirty_millionths() > policy.min_dirty_millionths)
    }
}

/// Determines the work of the next run. `sealed` has the log's segments in order, without the active one. Segments that
/// reach beyond `stable`, the last stable offset, are not compacted: transactions in them may still be open, and
/// consumers may not have been able to read them.
#[must_use]
pub fn plan_run(
    sealed: &[SealedSegment],
    dirty_from: Offset,
    stable: Offset,
    policy: &CompactionPolicy,
    now_ms: i64,
) -> CompactionPlan {
    let is_dirty = |segment: &&SealedSegment| segment.next_offset > dirty_from;
    let cleanable = |segment: &&SealedSegment| {
        let old = policy.min_lag_ms == 0
            || segment.largest_timestamp <= now_ms.saturating_sub(policy.min_lag_ms)
            || !is_dirty(segment);
        segment.next_offset <= stable && old
    };
    let segments: Vec<&SealedSegment> = sealed.iter().take_while(cleanable).collect();
    let bytes = |dirty: bool| {
        segments.iter().filter(|segment| is_dirty(segment) == dirty).map(|segment| segment.bytes).sum()
    };
    let oldest = segments.iter().find(|segment| is_dirty(segment));
    CompactionPlan {
        from: dirty_from,
        upto: segments.last().map_or(dirty_from, |last| last.next_offset),
        clean_bytes: bytes(false),
        dirty_bytes: bytes(true),
        overdue: oldest.is_some_and(|segment| now_ms.saturating_sub(segment.created_ms) > policy.max_lag_ms),
    }
}

/// Whether the output segment must end before the next source segment. Source segments are merged as long as they
/// surely fit together, so that a compacted log doesn't end up with many tiny segments.
#[must_use]
pub fn needs_new_segment(written_bytes: u64, next_bytes: u64, segment_bytes: u64) -> bool {
    written_bytes + next_bytes > segment_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: CompactionPolicy = CompactionPolicy {
        min_dirty_millionths: 500_000,
        min_lag_ms: 0,
        max_lag_ms: i64::MAX,
        delete_retention_ms: 0,
    };

    fn segments() -> Vec<SealedSegment> {
        let segment = |nth: i64| SealedSegment {
            base_offset: nth * 10,
            next_offset: nth * 10 + 10,
            bytes: 100,
            largest_timestamp: nth * 1000,
            created_ms: nth * 1000 - 500,
        };
        (0..4).map(segment).collect()
    }

    #[test]
    fn a_log_is_due_when_enough_of_it_is_dirty() {
        let plan = plan_run(&segments(), 10, 100, &POLICY, 9000);
        assert_eq!((plan.upto, plan.clean_bytes, plan.dirty_bytes), (40, 100, 300));
        assert_eq!(plan.dirty_millionths(), 750_000);
        assert!(plan.is_due(&POLICY));
        assert!(!plan_run(&segments(), 20, 100, &POLICY, 9000).is_due(&POLICY), "half isn't more than half");
        let none = plan_run(&segments(), 40, 100, &POLICY, 9000);
        assert!(!none.is_due(&CompactionPolicy { min_dirty_millionths: 0, ..POLICY }), "nothing is dirty");
        assert_eq!(plan_run(&segments(), 15, 100, &POLICY, 0).dirty_bytes, 300, "partly clean is dirty");
        assert!(!plan_run(&[], 0, 100, &POLICY, 0).is_due(&POLICY));
    }

    #[test]
    fn what_isnt_stable_or_is_too_young_stays() {
        assert_eq!(plan_run(&segments(), 0, 29, &POLICY, 9000).upto, 20);
        let young = CompactionPolicy { min_lag_ms: 7000, ..POLICY };
        assert_eq!(plan_run(&segments(), 0, 100, &young, 9000).upto, 30);
        assert_eq!(
            plan_run(&segments(), 30, 100, &young, 7000).upto,
            30,
            "clean segments have no minimum lag"
        );
    }

    #[test]
    fn what_waits_too_long_is_due_whatever_its_share() {
        let policy = CompactionPolicy { max_lag_ms: 1000, min_dirty_millionths: 1_000_000, ..POLICY };
        assert!(plan_run(&segments(), 30, 100, &policy, 3501).is_due(&policy));
        assert!(!plan_run(&segments(), 30, 100, &policy, 3500).is_due(&policy));
    }
}
