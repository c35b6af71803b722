//! State shared by the threads of a phase and its conductor: the phase's times and which clients haven't finished. All
//! times are in nanoseconds on the process's clock.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering};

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
    failed: AtomicBool,
    /// Number of threads that are still waiting for responses.
    undrained_threads: AtomicU32,
    /// For each partition, the offset after its last acknowledged record.
    acked_upto: Vec<AtomicI64>,
    /// For each subscription and partition, the offset after the last record that was read.
    read_upto: Vec<Vec<AtomicI64>>,
    /// The offsets at which consumers stop, and how many entries of `read_upto` are below them.
    stop_offsets: Option<Vec<i64>>,
    unread: AtomicUsize,
    /// Consumers that were held back may read again.
    is_released: AtomicBool,
}

/// The partitions of a phase, as its consumers find them.
#[derive(Default)]
pub(super) struct Reading<'a> {
    pub(super) subscriptions: u32,
    pub(super) first_offsets: &'a [i64],
    pub(super) end_offsets: &'a [i64],
    /// Whether the phase ends when all subscriptions have reached the end offsets.
    pub(super) stops: bool,
}

impl PhaseState {
    pub(super) fn new(threads: u32, reading: &Reading<'_>, planned: Option<Range<u64>>) -> Self {
        let shared = |offsets: &[i64]| offsets.iter().copied().map(AtomicI64::new).collect();
        let unread =
            reading.first_offsets.iter().zip(reading.end_offsets).filter(|(first, end)| first < end).count();
        PhaseState {
            unready_threads: AtomicU32::new(threads),
            planned,
            start: AtomicU64::new(NEVER),
            measured_from: AtomicU64::new(NEVER),
            end: AtomicU64::new(NEVER),
            unfinished_producers: AtomicU32::new(0),
            failed: AtomicBool::new(false),
            undrained_threads: AtomicU32::new(threads),
            acked_upto: shared(reading.end_offsets),
            read_upto: (0..reading.subscriptions).map(|_| shared(reading.first_offsets)).collect(),
            stop_offsets: reading.stops.then(|| reading.end_offsets.to_vec()),
            unread: AtomicUsize::new(unread * reading.subscriptions as usize),
            is_released: AtomicBool::new(false),
        }
    }

    /// Called when a thread is ready or has failed to start. The last thread sets the start time of the phase.
    pub(super) fn thread_ready(&self, now: u64, agreed_start: Option<u64>) {
        if self.unready_threads.fetch_sub(1, Ordering::AcqRel) == 1 {
            let start = agreed_start.unwrap_or(now + START_PAUSE_NS);
            if let Some(planned) = &self.planned {
                self.start_measurement(start + planned.start, start.saturating_add(planned.end));
            }
            if self.stop_offsets.is_some() && self.unread.load(Ordering::Acquire) == 0 {
                self.end_by(start);
            }
            self.start.store(start, Ordering::Release);
        }
    }

    /// Called when a thread can't start: the phase is then abandoned by all threads.
    pub(super) fn thread_failed(&self) {
        self.failed.store(true, Ordering::Release);
    }

    /// Called when a thread's records are all acknowledged and read.
    pub(super) fn thread_drained(&self) {
        self.undrained_threads.fetch_sub(1, Ordering::AcqRel);
    }

    /// Whether all threads have called `thread_drained`.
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

    /// Records that a subscription has read a partition up to an offset. The last to reach its stop offset ends the phase.
    pub(super) fn note_read(&self, subscription: usize, part: usize, upto: i64, now: u64) {
        let before = self.read_upto[subscription][part].fetch_max(upto, Ordering::AcqRel);
        let has_reached =
            self.stop_offsets.as_ref().is_some_and(|stops| before < stops[part] && stops[part] <= upto);
        if has_reached && self.unread.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.end_by(now);
        }
    }

    /// For each subscription, how far it has read a partition.
    pub(super) fn read_upto(&self) -> impl Iterator<Item = impl Fn(usize) -> i64> {
        self.read_upto.iter().map(|offsets| |part: usize| offsets[part].load(Ordering::Acquire))
    }

    pub(super) fn note_acked(&self, part: usize, upto: i64) {
        self.acked_upto[part].fetch_max(upto, Ordering::AcqRel);
    }

    /// The number of offsets that wait for the consumers, added up over the subscriptions.
    pub(super) fn backlog(&self) -> u64 {
        let pairs = self.read_upto.iter().flat_map(|read| read.iter().zip(&self.acked_upto));
        pairs
            .map(|(read, acked)| {
                (acked.load(Ordering::Acquire) - read.load(Ordering::Acquire)).max(0).unsigned_abs()
            })
            .sum()
    }

    /// Counts records that get no acknowledgement. Returns the offset that follows them if nobody else writes.
    pub(super) fn add_sent(&self, part: usize, count: i64) -> i64 {
        self.acked_upto[part].fetch_add(count, Ordering::AcqRel) + count
    }

    /// Whether consumers that build a backlog have to wait.
    pub(super) fn holds_consumers(&self, now: u64) -> bool {
        (self.measured_from()..self.end()).contains(&now) && !self.is_released.load(Ordering::Acquire)
    }

    pub(super) fn release_consumers(&self) {
        self.is_released.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_thread_starts_and_the_last_producer_ends() {
        let phase = PhaseState::new(2, &Reading::default(), None);
        phase.thread_ready(100, None);
        assert_eq!(phase.start(), NEVER);
        phase.thread_ready(200, None);
        assert_eq!(phase.start(), 200 + START_PAUSE_NS);
        phase.start_measurement(300, 9000);
        phase.add_producers(2);
        phase.producer_done(4000);
        assert_eq!(phase.end(), 9000);
        phase.producer_done(5000);
        phase.end_by(6000);
        assert_eq!((phase.measured_from(), phase.end()), (300, 5000));
    }

    #[test]
    fn the_phase_ends_when_every_subscription_has_read_every_partition() {
        let reading = Reading { subscriptions: 2, first_offsets: &[0, 4], end_offsets: &[9, 4], stops: true };
        let phase = PhaseState::new(1, &reading, None);
        phase.thread_ready(1, Some(50));
        [(0, 9), (0, 12), (1, 8)]
            .into_iter()
            .for_each(|(subscription, upto)| phase.note_read(subscription, 0, upto, 60));
        assert_eq!((phase.start(), phase.end()), (50, NEVER));
        phase.note_read(1, 0, 9, 70);
        assert_eq!(phase.end(), 70);
    }

    /// A short phase may be over before the conductor's thread has run at all.
    #[test]
    fn a_planned_measurement_is_known_as_soon_as_the_start_is() {
        let phase = PhaseState::new(1, &Reading::default(), Some(30..80));
        phase.thread_ready(100, None);
        assert_eq!((phase.measured_from(), phase.end()), (phase.start() + 30, phase.start() + 80));
    }
}
