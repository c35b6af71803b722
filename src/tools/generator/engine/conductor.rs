//! The conductor: a thread that merges the periodic measurements of all load threads, ends an automatic warm-up and
//! reports progress.

use super::backlog::{Backlog, BacklogEvent};
use super::phase_state::{NEVER, PhaseState};
use super::producer::nanos;
use crate::job::{Load, Warmup};
use crate::measure::{Measures, RunInterval, RunPart, Series, SteadyStateDetector, ThreadInterval, Totals};
use crate::observe::ResourceMonitor;
use crate::shape::SentShapes;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;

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
    /// The sizes and keys of all records, including those of the warm-up.
    pub shapes: SentShapes,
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
    sink: Box<dyn Sink>,
    became_steady: bool,
    backlog: Option<Backlog>,
}

impl Conductor {
    pub(super) fn new(load: &Load, phase: Arc<PhaseState>, sink: Box<dyn Sink>) -> Self {
        Conductor {
            phase,
            series: Series::new(usize::from(load.threads)),
            steady: SteadyStateDetector::default(),
            resources: ResourceMonitor::new(
                &load.pids,
                &load.disk,
                &load.metrics,
                &load.security.page_login(),
            ),
            warmup: load.warmup,
            duration: nanos(load.duration),
            sink,
            became_steady: true,
            backlog: (load.hold_back > 0).then(|| Backlog::new(load)),
        }
    }

    /// Starts the conductor's thread.
    pub(super) fn spawn(self, reports: Receiver<Option<ThreadInterval>>) -> JoinHandle<PhaseRun> {
        let named = std::thread::Builder::new().name("conductor".to_owned());
        named.spawn(move || self.conduct(&reports)).expect("a thread for the conductor")
    }

    fn conduct(mut self, reports: &Receiver<Option<ThreadInterval>>) -> PhaseRun {
        reports.iter().map_while(|it| it).for_each(|interval| self.handle_interval(interval));
        let (intervals, totals) =
            self.series.finish(&mut |interval, measures| self.sink.on_interval(interval, measures));
        let warmup_seconds = match self.phase.measured_from() {
            NEVER => 0.0,
            from => (from - self.phase.start()) as f64 / 1e9,
        };
        PhaseRun {
            intervals,
            totals,
            shapes: SentShapes::default(),
            warmup_seconds,
            steady: self.became_steady,
            interrupted: false,
        }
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
        match self
            .backlog
            .as_mut()
            .and_then(|backlog| backlog.add(until, self.phase.backlog(), &run_interval.counts))
        {
            Some(BacklogEvent::Built) => self.phase.release_consumers(),
            Some(BacklogEvent::Drained) => self.phase.end_by((start + until).saturating_add(self.duration)),
            Some(BacklogEvent::Stalled) => self.phase.end_by(start + until),
            None => {}
        }
        if let (Warmup::Auto(max), true) = (self.warmup, from == NEVER) {
            let counts = &run_interval.counts;
            let flow = if counts.acked.records > 0 { counts.acked } else { counts.received };
            let shown = if run_interval.ack.count > 0 { run_interval.ack } else { run_interval.service };
            let rate = flow.records.max(counts.churned) as f64 / run_interval.seconds.max(1e-9);
            let steady = self.steady.add_interval(rate, shown.p50 as f64);
            if steady || until >= nanos(max) {
                self.became_steady = steady;
                let from = start + until;
                self.phase.start_measurement(
                    from,
                    if self.backlog.is_some() { NEVER } else { from.saturating_add(self.duration) },
                );
            }
        }
    }
}
