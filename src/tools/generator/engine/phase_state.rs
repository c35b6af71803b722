//! State shared by the threads of a phase and its conductor: the phase's times and which clients haven't finished. All
//! times are in nanoseconds on the process's clock.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

/// Stands for a time that isn't known yet.
pub(super) const NEVER: u64 = u64::MAX;

/// Time from the moment at which the last thread is ready to the start of the phase.
const START_PAUSE_NS: u64 = 5_000_000;

pub(super) struct PhaseState {
    /// Number of threads that aren't ready to begin.
    unready_threads: AtomicU32,
    /// The measured time, counted from the start. `None` if the conductor decides when the warm-up ends.
    planned: Option<Range<u64>>,
    start: AtomicU64,
    measured_from: AtomicU64,
    end: AtomicU64,
    /// Number of producers with a record limit that still have unsent or unacknowledged records.
    unfinished_producers: AtomicU32,
    /// Number of consumers that stop at an end offset and haven't reached it yet.
    unfinished_consumers: AtomicU32,
    failed: AtomicBool,
    /// Number of threads that are still waiting for responses.
    undrained_threads: AtomicU32,
    /// For each partition, the offset after its last acknowledged record.
    acked_end: Vec<AtomicI64>,
}

impl PhaseState {
    pub(super) fn new(threads: u32, partitions: usize, planned: Option<Range<u64>>) -> Self {
        PhaseState {
            unready_threads: AtomicU32::new(threads),
            planned,
            start: AtomicU64::new(NEVER),
            measured_from: AtomicU64::new(NEVER),
            end: AtomicU64::new(NEVER),
            unfinished_producers: AtomicU32::new(0),
            unfinished_consumers: AtomicU32::new(0),
            failed: AtomicBool::new(false),
            undrained_threads: AtomicU32::new(threads),
            acked_end: (0..partitions).map(|_| AtomicI64::new(0)).collect(),
        }
    }

    /// Called when a thread is ready or has failed to start. The last thread sets the start time of the phase.
    pub(super) fn thread_ready(&self, now: u64) {
        if self.unready_threads.fetch_sub(1, Ordering::AcqRel) == 1 {
            let start = now + START_PAUSE_NS;
            if let Some(planned) = &self.planned {
                self.start_measurement(start + planned.start, start.saturating_add(planned.end));
            }
            self.start.store(start, Ordering::Release);
        }
    }

    /// Called when a thread can't start: the phase is then abandoned by all threads.
    pub(super) fn thread_failed(&self) {
        self.failed.store(true, Ordering::Release);
    }

    /// Called when a thread has received all its responses.
    pub(super) fn thread_drained(&self) {
        self.undrained_threads.fetch_sub(1, Ordering::AcqRel);
    }

    /// Whether all threads have received all their responses.
    pub(super) fn is_drained(&self) -> bool {
        self.undrained_threads.load(Ordering::Acquire) == 0
    }

    /// Whether a thread couldn't start.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// The start of the phase; `NEVER` until all threads are ready.
    pub(super) fn start(&self) -> u64 {
        self.start.load(Ordering::Acquire)
    }

    /// The start of the measurement; `NEVER` during the warm-up.
    pub(super) fn measured_from(&self) -> u64 {
        self.measured_from.load(Ordering::Acquire)
    }

    /// The end of the phase; `NEVER` if it isn't known yet.
    pub(super) fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// Ends the warm-up: the measurement starts at `from` and the phase ends at `end`.
    pub(super) fn start_measurement(&self, from: u64, end: u64) {
        self.measured_from.store(from, Ordering::Release);
        self.end_by(end);
    }

    /// Ends the phase at `end`, unless it ends earlier.
    pub(super) fn end_by(&self, end: u64) {
        self.end.fetch_min(end, Ordering::AcqRel);
    }

    /// Registers producers that have a record limit. The phase ends when all of them are done.
    pub(super) fn add_producers(&self, count: u32) {
        self.unfinished_producers.fetch_add(count, Ordering::AcqRel);
    }

    /// Called when a producer has reached its record limit. The last producer ends the phase.
    pub(super) fn producer_done(&self, now: u64) {
        if self.unfinished_producers.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.end_by(now);
        }
    }

    /// Registers consumers that stop at an end offset. The phase ends when all of them are done.
    pub(super) fn add_consumers(&self, count: u32) {
        self.unfinished_consumers.fetch_add(count, Ordering::AcqRel);
    }

    /// Called when a consumer has reached its end offsets. The last consumer ends the phase.
    pub(super) fn consumer_done(&self, now: u64) {
        if self.unfinished_consumers.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.end_by(now);
        }
    }

    /// Records that a partition is acknowledged up to offset `end` (exclusive).
    pub(super) fn set_acked_end(&self, partition: usize, end: i64) {
        self.acked_end[partition].fetch_max(end, Ordering::AcqRel);
    }

    /// The offset after the last acknowledged record of a partition.
    pub(super) fn acked_end(&self, partition: usize) -> i64 {
        self.acked_end[partition].load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_thread_starts_and_the_last_producer_ends() {
        let phase = PhaseState::new(2, 1, None);
        phase.thread_ready(100);
        assert_eq!(phase.start(), NEVER);
        phase.thread_ready(200);
        assert_eq!(phase.start(), 200 + START_PAUSE_NS);
        phase.start_measurement(300, 9000);
        phase.add_producers(2);
        phase.producer_done(4000);
        assert_eq!(phase.end(), 9000);
        phase.producer_done(5000);
        phase.end_by(6000);
        assert_eq!((phase.measured_from(), phase.end()), (300, 5000));
        phase.set_acked_end(0, 7);
        phase.set_acked_end(0, 5);
        assert_eq!(phase.acked_end(0), 7);
    }

    /// A short phase may be over before the conductor's thread has run at all.
    #[test]
    fn a_planned_measurement_is_known_as_soon_as_the_start_is() {
        let phase = PhaseState::new(1, 1, Some(30..80));
        phase.thread_ready(100);
        assert_eq!((phase.measured_from(), phase.end()), (phase.start() + 30, phase.start() + 80));
    }
}
