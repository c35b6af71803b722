//! Prints one line per interval while a phase runs.

use crate::report::{format_bytes, format_count, format_ms};
use ringlog_generator::engine::Sink;
use ringlog_generator::measure::{Counts, Measures, RunInterval, RunPart};
use std::io::Write as _;

/// Prints progress to standard error.
pub struct Progress {
    /// What was counted since the warm-up began, or since it ended. The summary leaves the warm-up out, too.
    total: Counts,
    is_warming_up: bool,
}

impl Progress {
    /// Starts the progress of a phase by printing its name and description.
    #[must_use]
    pub fn new(phase: &str, about: &str) -> Self {
        let _ = writeln!(std::io::stderr(), "{phase}: {about}");
        Progress { total: Counts::default(), is_warming_up: true }
    }
}

impl Sink for Progress {
    fn on_interval(&mut self, interval: &RunInterval, _: &Measures) {
        if self.is_warming_up && interval.part != RunPart::Warmup {
            (self.total, self.is_warming_up) = (Counts::default(), false);
        }
        self.total.merge(&interval.counts);
        let _ = writeln!(std::io::stderr(), "{}", line(interval, &self.total));
    }
}

fn line(interval: &RunInterval, total: &Counts) -> String {
    let part = match interval.part {
        RunPart::Warmup => "warm-up",
        RunPart::Measured => "measure",
        RunPart::Drain => "finish ",
    };
    let seconds = interval.seconds.max(1e-9);
    let mut cells = vec![format!("{:7.1}s {part}", interval.start + interval.seconds)];
    let rate = |records: u64| format_count((records as f64 / seconds) as u64);
    let (acked, received) = (&interval.counts.acked, &interval.counts.received);
    if interval.counts.churned > 0 {
        cells.push(format!("{} connections/s", rate(interval.counts.churned)));
    }
    let ended = interval.counts.committed + interval.counts.aborted;
    if ended > 0 {
        cells.push(format!("{} transactions/s", rate(ended)));
    }
    if acked.records > 0 || interval.counts.churned == 0 && received.records == 0 {
        cells.push(format!(
            "{:>11} rec/s {:>10}/s",
            rate(acked.records),
            format_bytes(acked.bytes as f64 / seconds)
        ));
    }
    if received.records > 0 {
        cells.push(format!(
            "read {} rec/s {}/s",
            rate(received.records),
            format_bytes(received.bytes as f64 / seconds)
        ));
    }
    let churns = interval.counts.churned > 0 || interval.counts.rejoined > 0;
    let names = if churns { ["visit", "join"] } else { ["ack", "e2e"] };
    for (name, shown) in names.into_iter().zip([&interval.ack, &interval.e2e]) {
        if shown.count > 0 {
            cells.push(format!(
                "{name} p50 {} p99 {}",
                format_ms(shown.p50 as f64),
                format_ms(shown.p99 as f64)
            ));
        }
    }
    if interval.ack.count == 0 && interval.service.count > 0 {
        cells.push(format!(
            "fetch p50 {} p99 {}",
            format_ms(interval.service.p50 as f64),
            format_ms(interval.service.p99 as f64)
        ));
    }
    cells.push(format!("errors {}", total.errors.values().sum::<u64>()));
    for (what, count) in [("connections lost", total.disconnects), ("records given up", total.given_up)] {
        cells.extend((count > 0).then(|| format!("{what} {count}")));
    }
    if interval.lag.count > 0 && interval.lag.p99 > 1_000_000 {
        cells.push(format!("lag p99 {}", format_ms(interval.lag.p99 as f64)));
    }
    if let Some(resources) = &interval.resources {
        cells.push(format!(
            "broker {:.0} % {}",
            resources.cpu_seconds / seconds * 100.0,
            format_bytes(resources.rss_bytes as f64)
        ));
    }
    cells.join("  ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_generator::measure::Quantiles;

    #[test]
    fn a_line_tells_rate_latency_and_errors() {
        let mut counts = Counts::default();
        counts.acked.add(50_000, 51_200_000);
        let interval = RunInterval {
            part: RunPart::Measured,
            start: 1.0,
            seconds: 0.5,
            counts,
            service: Quantiles::default(),
            ack: Quantiles { count: 9, p50: 2_000_000, p99: 7_000_000, ..Quantiles::default() },
            e2e: Quantiles::default(),
            lag: Quantiles::default(),
            cpu_share: 0.2,
            heat: Vec::new(),
            resources: None,
        };
        let line = line(&interval, &Counts { errors: [(10, 3)].into(), given_up: 5, ..Counts::default() });
        for part in
            ["1.5s measure", "100,000 rec/s", "102.4 MB/s", "p99 7.00 ms", "errors 3  records given up 5"]
        {
            assert!(line.contains(part), "{line}");
        }
    }
}
