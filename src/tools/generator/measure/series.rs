//! Merges the threads' measurements of each reporting interval, and sums the intervals to the totals of the run.

use super::measures::{Counts, Hist, Measures, Quantiles, quantiles};
use crate::observe::ResourceUsage;
use ringlog_base::Order;

/// Rows of the heat map per power of ten.
const HEAT_PER_DECADE: usize = 8;

/// Rows of the heat map: from 10 µs to 100 s.
pub const HEAT_ROWS: usize = 7 * HEAT_PER_DECADE;

/// The lowest latency of the heat map's first row.
const HEAT_FLOOR_NS: f64 = 10_000.0;

/// The smallest latency in a row of the heat map, in ns.
#[must_use]
pub fn heat_floor_ns(row: usize) -> f64 {
    HEAT_FLOOR_NS * 10_f64.powf(row as f64 / HEAT_PER_DECADE as f64)
}

/// What one thread measured during one interval.
pub struct ThreadInterval {
    /// The number of the interval, from 0.
    pub number: usize,
    /// Start and end in ns since the phase began.
    pub span: (u64, u64),
    pub measures: Box<Measures>,
}

/// The part of a run that an interval belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum RunPart {
    /// The warm-up, which is left out of the results.
    Warmup,
    /// The measured part, which counts in the results.
    Measured,
    /// The time after the last record was due. Late responses count for latency, but not for throughput.
    Drain,
}

/// One interval of the run, all threads together.
#[derive(Clone, Debug)]
pub struct RunInterval {
    pub part: RunPart,
    /// Start in seconds since the phase began.
    pub start: f64,
    /// Length in seconds.
    pub seconds: f64,
    pub counts: Counts,
    pub service: Quantiles,
    /// Latency of acknowledgements, corrected for coordinated omission.
    pub ack: Quantiles,
    /// End-to-end latency, corrected for coordinated omission.
    pub e2e: Quantiles,
    pub lag: Quantiles,
    /// CPU time of the busiest thread as a fraction of the interval.
    pub cpu_share: f64,
    /// The number of records in each row of the heat map. Rows are ranges of end-to-end latency if that is measured,
    /// and of acknowledgement latency otherwise.
    pub heat: Vec<u32>,
    /// The resource usage of the brokers, if they are watched.
    pub resources: Option<ResourceUsage>,
}

/// The sum of all measured intervals.
#[derive(Clone, Default)]
pub struct Totals {
    /// All measurements, including late responses in the drain.
    pub measures: Measures,
    /// The counters of the measured part, without the drain.
    pub counts: Counts,
    /// The counters of the drain: the time after the measured part, in which outstanding responses arrive.
    pub drained: Counts,
    /// Length of the measured part in seconds.
    pub seconds: f64,
    /// CPU time of the busiest thread as a fraction of the measured time.
    pub cpu_share: f64,
}

/// Collects the intervals of a run.
pub struct Series {
    threads: usize,
    open: Vec<(usize, ThreadInterval, f64)>,
    intervals: Vec<RunInterval>,
    totals: Totals,
    busiest_sum: f64,
}

impl Series {
    /// Creates an empty series that expects `threads` threads to report each interval.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        Series {
            threads,
            open: Vec::new(),
            intervals: Vec::new(),
            totals: Totals::default(),
            busiest_sum: 0.0,
        }
    }

    /// Adds one thread's measurements of an interval. When the last thread has reported the interval, returns its row
    /// and the merged measurements; `part` says whether it is warm-up, measured or drain.
    pub fn add(
        &mut self,
        interval: ThreadInterval,
        part: impl FnOnce((u64, u64)) -> RunPart,
        resources: impl FnOnce() -> Option<ResourceUsage>,
    ) -> Option<(&RunInterval, Box<Measures>)> {
        let share = interval.measures.cpu_ns as f64 / (interval.span.1 - interval.span.0).max(1) as f64;
        match self.open.iter_mut().find(|(_, open, _)| open.number == interval.number) {
            Some((threads, open, busiest)) => {
                *threads += 1;
                *busiest = busiest.max(share);
                open.span.1 = open.span.1.max(interval.span.1);
                open.measures.merge(&interval.measures);
            }
            None => self.open.push((1, interval, share)),
        }
        let at = self.open.iter().position(|(threads, ..)| *threads == self.threads)?;
        let (_, whole, busiest) = self.open.swap_remove(at);
        let part = part(whole.span);
        self.close(&whole, part, busiest, resources());
        self.intervals.last().map(|row| (row, whole.measures))
    }

    fn close(
        &mut self,
        whole: &ThreadInterval,
        part: RunPart,
        cpu_share: f64,
        resources: Option<ResourceUsage>,
    ) {
        let measures = &whole.measures;
        let seconds = (whole.span.1 - whole.span.0) as f64 / 1e9;
        match part {
            RunPart::Warmup => {}
            RunPart::Measured => {
                self.totals.measures.merge(measures);
                self.totals.counts.merge(&measures.counts);
                self.totals.seconds += seconds;
                self.busiest_sum += cpu_share * seconds;
                self.totals.cpu_share = self.busiest_sum / self.totals.seconds.max(1e-9);
            }
            RunPart::Drain => {
                self.totals.measures.merge(measures);
                self.totals.drained.merge(&measures.counts);
            }
        }
        let shown = if measures.e2e.is_empty() { &measures.ack } else { &measures.e2e };
        self.intervals.push(RunInterval {
            part,
            start: whole.span.0 as f64 / 1e9,
            seconds,
            counts: measures.counts.clone(),
            service: quantiles(&measures.service),
            ack: quantiles(&measures.ack),
            e2e: quantiles(&measures.e2e),
            lag: quantiles(&measures.lag),
            cpu_share,
            heat: heat(shown),
            resources,
        });
    }

    /// Returns the rows and their totals. Intervals that only some threads reported come last and count as drain,
    /// because those threads were still waiting for responses. `each` gets these intervals.
    #[must_use]
    pub fn finish(mut self, each: &mut dyn FnMut(&RunInterval, &Measures)) -> (Vec<RunInterval>, Totals) {
        self.open.order_by_key(|(_, open, _)| open.number);
        for (_, whole, busiest) in std::mem::take(&mut self.open) {
            self.close(&whole, RunPart::Drain, busiest, None);
            self.intervals.last().into_iter().for_each(|row| each(row, &whole.measures));
        }
        (self.intervals, self.totals)
    }
}

/// Counts the records in each row of the heat map.
fn heat(hist: &Hist) -> Vec<u32> {
    let mut rows = vec![0_u32; HEAT_ROWS];
    for step in hist.iter_recorded() {
        let decades = (step.value_iterated_to() as f64 / HEAT_FLOOR_NS).max(1.0).log10();
        let row = ((decades * HEAT_PER_DECADE as f64) as usize).min(HEAT_ROWS - 1);
        let count = u32::try_from(step.count_since_last_iteration()).unwrap_or(u32::MAX);
        rows[row] = rows[row].saturating_add(count);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interval(number: usize, records: u64, ack_ns: u64) -> ThreadInterval {
        let mut measures = Box::<Measures>::default();
        measures.ack.saturating_record_n(ack_ns, records);
        measures.counts.acked.add(records, records * 100);
        measures.cpu_ns = 500_000_000;
        let second = 1_000_000_000;
        ThreadInterval { number, span: (number as u64 * second, (number as u64 + 1) * second), measures }
    }

    #[test]
    fn threads_make_rows_and_only_measured_rows_make_totals() {
        let mut series = Series::new(2);
        let part = |(start, _): (u64, u64)| match start / 1_000_000_000 {
            0 => RunPart::Warmup,
            1 | 2 => RunPart::Measured,
            _ => RunPart::Drain,
        };
        for number in 0..4 {
            assert!(series.add(interval(number, 10, 1_000_000), part, || None).is_none());
            let (row, _) = series.add(interval(number, 30, 2_000_000), part, || None).expect("a full row");
            assert_eq!((row.counts.acked.records, row.cpu_share), (40, 0.5));
        }
        let (rows, totals) = series.finish(&mut |_, _| {});
        assert_eq!(rows.len(), 4);
        assert_eq!((totals.counts.acked.records, totals.drained.acked.records), (80, 40));
        assert_eq!(totals.measures.ack.len(), 120, "late answers count for latency");
        assert!((totals.seconds - 2.0).abs() < 1e-9 && (totals.cpu_share - 0.5).abs() < 1e-9);
    }

    #[test]
    fn heat_has_its_rows() {
        let mut hist = super::super::new_hist();
        hist.saturating_record(1000);
        hist.saturating_record_n(1_000_000, 5);
        hist.saturating_record(1_000_000_000_000);
        let rows = heat(&hist);
        assert_eq!((rows[0], rows[2 * HEAT_PER_DECADE], rows[HEAT_ROWS - 1]), (1, 5, 1));
        assert!((heat_floor_ns(HEAT_PER_DECADE) - 100_000.0).abs() < 1.0);
    }
}
