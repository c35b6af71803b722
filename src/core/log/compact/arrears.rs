//! Keeps compaction ahead of the producers of compacted logs, however busy the disk is.
//!
//! A run reads the dirty part of a log twice and the clean part once. To keep up, it must finish before producers have appended
//! another dirty part of the same size. So it must read in proportion to what is appended to the shard's compacted logs.

use super::CompactionPlan;
use crate::scheduler::Step;
use ringlog_base::limits::READ_BYTES_MAX;

/// The run reads this much faster than necessary, in percent, to leave time for its checkpoint and its flushes.
const MARGIN_PERCENT: u64 = 20;

/// Caps the required reads, as a percentage of the appended bytes. A mostly clean log would exceed the cap, so it relies on
/// spare disk time until about half of it is dirty.
const PERCENT_MAX: u64 = 400;

/// Caps the backlog of a run that was delayed, because it catches up without pausing.
const OWED_BYTES_MAX: u64 = 32 << 20;

/// A run that catches up writes at most this percentage of the appended bytes. In a steady state it writes no more than is
/// appended. Its newest segments keep nearly all records, and writing those as fast as they are read would stall producers.
const WRITE_PERCENT: u64 = 150;
const WRITE_BURST_BYTES: u64 = 1 << 20;

/// The bytes that a run has to read now.
#[derive(Debug)]
pub struct Arrears {
    percent: u64,
    /// The total of appended bytes when `is_behind` was last called.
    appended: u64,
    owed: u64,
    /// The bytes that the run may write before it leaves the disk to the producers.
    writable: u64,
}

impl Arrears {
    /// `appended` is a running total of the bytes for compacted logs.
    #[must_use]
    pub fn new(plan: &CompactionPlan, appended: u64) -> Self {
        let percent =
            (plan.clean_bytes + 2 * plan.dirty_bytes) * (100 + MARGIN_PERCENT) / plan.dirty_bytes.max(1);
        Arrears { percent: percent.min(PERCENT_MAX), appended, owed: 0, writable: 0 }
    }

    pub fn note_step(&mut self, step: Step) {
        self.owed = self.owed.saturating_sub(step.read as u64);
        self.writable = self.writable.saturating_sub(step.written as u64);
    }

    /// Whether the run has to go on without a pause.
    pub fn is_behind(&mut self, appended: u64) -> bool {
        let new = appended - std::mem::replace(&mut self.appended, appended);
        self.owed = (self.owed + new * self.percent / 100).min(OWED_BYTES_MAX);
        self.writable = (self.writable + new * WRITE_PERCENT / 100).min(WRITE_BURST_BYTES);
        self.owed.min(self.writable) >= READ_BYTES_MAX as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The MiB that producers append during a run that reads only when it has to.
    fn growth(clean_mib: u64, dirty_mib: u64, written: usize) -> u64 {
        let (clean_bytes, dirty_bytes) = (clean_mib << 20, dirty_mib << 20);
        let plan = CompactionPlan { from: 0, upto: 1, clean_bytes, dirty_bytes, overdue: false };
        let (mut arrears, mut appended) = (Arrears::new(&plan, 0), 0);
        for _ in (0..clean_bytes + 2 * dirty_bytes).step_by(READ_BYTES_MAX) {
            while !arrears.is_behind(appended) {
                appended += 10_000;
            }
            arrears.note_step(Step { read: READ_BYTES_MAX, reads: 1, written });
        }
        appended >> 20
    }

    #[test]
    fn a_run_ends_before_as_much_is_dirty_again_unless_most_of_the_log_is_clean() {
        assert_eq!([growth(0, 100, 0), growth(100, 100, 0), growth(1000, 10, 0)], [83, 83, 255]);
    }

    #[test]
    fn a_run_that_keeps_all_records_leaves_the_producers_their_share_of_the_writes() {
        assert_eq!(growth(100, 100, READ_BYTES_MAX), 300 * 100 / WRITE_PERCENT);
    }
}
