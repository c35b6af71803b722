//! The conductor: a thread that merges the periodic measurements of all load threads, ends the warm-up, sets the end of
//! the phase and reports progress.

use super::Report;
use super::phase_state::{NEVER, PhaseState};
use super::producer::nanos;
use crate::job::{Load, Warmup};
use crate::measure::{Measures, RunInterval, RunPart, Series, SteadyStateDetector, ThreadInterval, Totals};
use crate::observe::ResourceMonitor;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Interval at which the conductor checks whether the phase has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Receives the merged measurements of each reporting interval while a phase runs.
pub trait Sink: Send {
    /// Called after each interval.
    fn on_interval(&mut self, run_interval: &RunInterval, measures: &Measures);
}

/// The results of a phase.
pub struct PhaseRun {
    /// All intervals.
    pub intervals: Vec<RunInterval>,
    /// The totals of the measured intervals.
    pub totals: Totals,
    /// Duration of the warm-up in seconds.
    pub warmup_seconds: f64,
    /// False if an automatic warm-up reached its time limit before the figures were steady.
    pub steady: bool,
    /// Whether the phase was stopped early.
    pub interrupted: bool,
}

pub(super) struct Conductor {
    phase: Arc<PhaseState>,
    series: Series,
    steady: SteadyStateDetector,
    resources: Option<ResourceMonitor>,
    warmup: Warmup,
    duration: u64,
    interval: u64,
    sink: Box<dyn Sink>,
    warmup_seconds: f64,
    became_steady: bool,
}

impl Conductor {
    pub(super) fn new(load: &Load, phase: Arc<PhaseState>, sink: Box<dyn Sink>) -> Self {
        Conductor {
            phase,
            series: Series::new(usize::from(load.threads)),
            steady: SteadyStateDetector::default(),
            resources: ResourceMonitor::new(&load.pids, &load.disk, &load.metrics),
            warmup: load.warmup,
            duration: nanos(load.duration),
            interval: nanos(load.interval),
            sink,
            warmup_seconds: 0.0,
            became_steady: true,
        }
    }

    /// Starts the conductor's thread.
    pub(super) fn spawn(self, reports: Receiver<Report>) -> JoinHandle<PhaseRun> {
        let named = std::thread::Builder::new().name("conductor".to_owned());
        named.spawn(move || self.conduct(&reports)).expect("a thread for the conductor")
    }

    fn conduct(mut self, reports: &Receiver<Report>) -> PhaseRun {
        loop {
            let begun = self.phase.start() != NEVER;
            if begun && self.phase.measured_from() == NEVER && matches!(self.warmup, Warmup::Fixed(_)) {
                self.start_after_fixed_warmup();
            }
            let report = if begun {
                reports.recv().map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                reports.recv_timeout(POLL_INTERVAL)
            };
            match report {
                Ok(Report::Interval(interval)) => self.handle_interval(interval),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        let (intervals, totals) = self.series.finish();
        let (warmup_seconds, steady) = (self.warmup_seconds, self.became_steady);
        PhaseRun { intervals, totals, warmup_seconds, steady, interrupted: false }
    }

    /// Ends a warm-up of fixed length, which is rounded up to whole intervals.
    fn start_after_fixed_warmup(&mut self) {
        let Warmup::Fixed(warmup) = self.warmup else { return };
        let warmup = nanos(warmup).div_ceil(self.interval) * self.interval;
        self.warmup_seconds = warmup as f64 / 1e9;
        let from = self.phase.start() + warmup;
        self.phase.start_measurement(from, from.saturating_add(self.duration));
    }

    fn handle_interval(&mut self, interval: ThreadInterval) {
        let (from, end, start) = (self.phase.measured_from(), self.phase.end(), self.phase.start());
        let part = |(begin, _): (u64, u64)| match begin.saturating_add(start) {
            begin if begin >= end => RunPart::Drain,
            begin if begin < from => RunPart::Warmup,
            _ => RunPart::Measured,
        };
        let until = interval.span.1;
        let resources = &mut self.resources;
        let Some((run_interval, measures)) =
            self.series.add(interval, part, || resources.as_mut().map(ResourceMonitor::read))
        else {
            return;
        };
        self.sink.on_interval(run_interval, &measures);
        if let (Warmup::Auto(max), true) = (self.warmup, from == NEVER) {
            let counts = &run_interval.counts;
            let flow = if counts.acked.records > 0 { counts.acked } else { counts.received };
            let shown = if run_interval.ack.count > 0 { run_interval.ack } else { run_interval.service };
            let rate = flow.records.max(counts.churned) as f64 / run_interval.seconds.max(1e-9);
            let steady = self.steady.add_interval(rate, shown.p50 as f64);
            if steady || until >= nanos(max) {
                self.warmup_seconds = until as f64 / 1e9;
                self.became_steady = steady;
                let from = start + until;
                self.phase.start_measurement(from, from.saturating_add(self.duration));
            }
        }
    }
}
