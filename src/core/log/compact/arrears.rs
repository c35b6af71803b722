//! Keeps compaction ahead of the producers of compacted logs, however busy the disk is.
//!
//! A run reads the dirty part of a log twice and the clean part once. To keep up, it must finish before producers have appended
//! another dirty part of the same size. So it must read in proportion to what is appended to the shard's compacted logs.

use super::CompactionPlan;

/// The run reads this much faster than necessary, in percent, to leave time for its checkpoint and its flushes.
const MARGIN_PERCENT: u64 = 20;

/// Caps the required reads, as a percentage of the appended bytes. A mostly clean log would exceed the cap, so it relies on
/// spare disk time until about half of it is dirty.
const PERCENT_MAX: u64 = 400;

/// Caps the backlog of a run that was delayed, because it catches up without pausing.
const OWED_BYTES_MAX: u64 = 32 << 20;

/// The bytes that a run has to read now.
#[derive(Debug)]
pub struct Arrears {
    percent: u64,
    /// The total of appended bytes when `is_behind` was last called.
    appended: u64,
    owed: u64,
}

impl Arrears {
    /// `appended` is a running total of the bytes for compacted logs.
    #[must_use]
    pub fn new(plan: &CompactionPlan, appended: u64) -> Self {
        let percent =
            (plan.clean_bytes + 2 * plan.dirty_bytes) * (100 + MARGIN_PERCENT) / plan.dirty_bytes.max(1);
        Arrears { percent: percent.min(PERCENT_MAX), appended, owed: 0 }
    }

    pub fn note_read(&mut self, bytes: usize) {
        self.owed = self.owed.saturating_sub(bytes as u64);
    }

    /// Whether the run has to go on without a pause.
    pub fn is_behind(&mut self, appended: u64) -> bool {
        let new = appended - std::mem::replace(&mut self.appended, appended);
        self.owed = (self.owed + new * self.percent / 100).min(OWED_BYTES_MAX);
        self.owed >= ringlog_base::limits::READ_BYTES_MAX as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::limits::READ_BYTES_MAX;

    /// The MiB that producers append during a run that reads only when it has to.
    fn growth(clean_mib: u64, dirty_mib: u64) -> u64 {
        let (clean_bytes, dirty_bytes) = (clean_mib << 20, dirty_mib << 20);
        let plan = CompactionPlan { from: 0, upto: 1, clean_bytes, dirty_bytes, overdue: false };
        let (mut arrears, mut appended) = (Arrears::new(&plan, 0), 0);
        for _ in (0..clean_bytes + 2 * dirty_bytes).step_by(READ_BYTES_MAX) {
            while !arrears.is_behind(appended) {
                appended += 10_000;
            }
            arrears.note_read(READ_BYTES_MAX);
        }
        appended >> 20
    }

    #[test]
    fn a_run_ends_before_as_much_is_dirty_again_unless_most_of_the_log_is_clean() {
        assert_eq!([growth(0, 100), growth(100, 100), growth(1000, 10)], [83, 83, 255]);
    }
}
