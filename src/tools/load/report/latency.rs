//! The summary of a latency histogram in reports.

use ringlog_generator::measure::{Hist, quantiles};
use serde::{Deserialize, Serialize};

/// Names of the histograms.
pub const LATENCIES: [&str; 5] = ["service", "ack", "e2e", "delay", "lag"];

/// The number of points on the percentile curve for each halving of the distance to 100 %.
const CURVE_STEPS: u32 = 8;

/// Bars of a histogram per power of ten.
const BARS_PER_DECADE: f64 = 20.0;

/// The lowest latency of a histogram's bar, and that of the next bar, in ns.
pub(super) fn bar_range_ns(bar: u16) -> [f64; 2] {
    [bar, bar + 1].map(|bar| 10_f64.powf(f64::from(bar) / BARS_PER_DECADE))
}

fn bars(hist: &Hist) -> Vec<(u16, u64)> {
    let mut bars: Vec<(u16, u64)> = Vec::new();
    for step in hist.iter_recorded() {
        let bar = ((step.value_iterated_to().max(1) as f64).log10() * BARS_PER_DECADE) as u16;
        match bars.last_mut() {
            Some(last) if last.0 == bar => last.1 += step.count_at_value(),
            _ => bars.push((bar, step.count_at_value())),
        }
    }
    bars
}

/// Summary statistics of a latency histogram, in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// The number of values.
    pub count: u64,
    pub mean_ns: f64,
    pub p50_ns: u64,
    pub p90_ns: u64,
    pub p99_ns: u64,
    pub p999_ns: u64,
    pub p9999_ns: u64,
    pub max_ns: u64,
    /// Points of the percentile curve: a quantile between 0 and 1, and its value.
    pub curve: Vec<(f64, u64)>,
    /// The bars of the histogram that aren't empty, each with its number of values. Bar n begins at 10^(n/20) ns.
    #[serde(default)]
    pub bars: Vec<(u16, u64)>,
}

impl Latency {
    /// Summarizes a histogram of nanoseconds.
    #[must_use]
    pub fn of(hist: &Hist) -> Self {
        let found = quantiles(hist);
        let mut curve: Vec<(f64, u64)> = Vec::new();
        for step in hist.iter_quantiles(CURVE_STEPS) {
            let (quantile, value) = (step.quantile_iterated_to(), step.value_iterated_to());
            match curve.last_mut() {
                Some(last) if last.1 == value => last.0 = quantile,
                _ => curve.push((quantile, value)),
            }
        }
        Latency {
            count: found.count,
            mean_ns: found.mean,
            p50_ns: found.p50,
            p90_ns: found.p90,
            p99_ns: found.p99,
            p999_ns: found.p999,
            p9999_ns: found.p9999,
            max_ns: found.max,
            curve,
            bars: bars(hist),
        }
    }

    /// The value at a quantile between 0 and 1, in nanoseconds.
    #[must_use]
    pub fn at(&self, quantile: f64) -> f64 {
        let known = [
            (0.5, self.p50_ns),
            (0.9, self.p90_ns),
            (0.99, self.p99_ns),
            (0.999, self.p999_ns),
            (0.9999, self.p9999_ns),
            (1.0, self.max_ns),
        ];
        let exact = known.iter().find(|(at, _)| (at - quantile).abs() < 1e-9);
        let above = || self.curve.iter().find(|(at, _)| *at >= quantile);
        exact.or_else(above).map_or(self.max_ns as f64, |(_, value)| *value as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_generator::measure::new_hist;

    #[test]
    fn values_between_the_usual_ones_are_found() {
        let mut hist = new_hist();
        (1..=100_000_u64).for_each(|n| hist.saturating_record(n * 1000));
        let latency = Latency::of(&hist);
        for (quantile, expected) in
            [(0.5, 5e7), (0.75, 7.5e7), (0.995, 9.95e7), (0.9999, 9.999e7), (1.0, 1e8)]
        {
            let found = latency.at(quantile);
            assert!((found / expected - 1.0).abs() < 0.03, "{quantile}: {found} for {expected}");
        }
        assert!(latency.curve.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1));
        assert_eq!(Latency::of(&new_hist()), Latency::default());
    }

    #[test]
    fn every_value_is_in_the_bar_of_its_range() {
        let mut hist = new_hist();
        for ns in [1_010_000, 1_100_000, 1_130_000, 50_000_000] {
            hist.saturating_record(ns);
        }
        assert_eq!(Latency::of(&hist).bars, [(120, 2), (121, 1), (153, 1)]);
        assert_eq!(bar_range_ns(120).map(f64::round), [1_000_000.0, 1_122_018.0]);
    }
}
