//! Compares the runs of two clusters or configurations ("sides"): medians, spread, ratios, and whether the difference
//! is significant. No I/O.

mod rank;

pub use rank::p_value;

use crate::report::{PhaseOutcome, RunOutcome, format_bytes, format_count, format_ms};
use std::fmt::Write as _;

/// The runs of one of the two clusters or configurations that are compared.
#[derive(Clone, Debug, Default)]
pub struct ComparedSide {
    pub name: String,
    pub runs: Vec<RunOutcome>,
}

/// A metric that is compared.
struct ComparedMetric {
    name: &'static str,
    is_higher_better: bool,
    value: fn(&PhaseOutcome) -> Option<f64>,
    format: fn(f64) -> String,
}

fn latency_at(phase: &PhaseOutcome, name: &str, quantile: f64) -> Option<f64> {
    phase.latencies.get(name).map(|latency| latency.at(quantile))
}

fn if_positive(value: f64) -> Option<f64> {
    (value > 0.0).then_some(value)
}

const fn higher_is_better(
    name: &'static str,
    value: fn(&PhaseOutcome) -> Option<f64>,
    format: fn(f64) -> String,
) -> ComparedMetric {
    ComparedMetric { name, is_higher_better: true, value, format }
}

const fn lower_is_better(
    name: &'static str,
    value: fn(&PhaseOutcome) -> Option<f64>,
    format: fn(f64) -> String,
) -> ComparedMetric {
    ComparedMetric { name, is_higher_better: false, value, format }
}

fn format_whole(value: f64) -> String {
    format_count(value as u64)
}

const METRICS: &[ComparedMetric] = &[
    higher_is_better("records/s", |phase| if_positive(phase.rate), format_whole),
    higher_is_better("bytes/s", |phase| if_positive(phase.bytes_per_second), format_bytes),
    higher_is_better(
        "received bytes/s",
        |phase| if_positive(phase.received.bytes as f64 / phase.seconds.max(1e-9)),
        format_bytes,
    ),
    lower_is_better("service p50", |phase| latency_at(phase, "service", 0.5), format_ms),
    lower_is_better("service p99", |phase| latency_at(phase, "service", 0.99), format_ms),
    lower_is_better("ack p50", |phase| latency_at(phase, "ack", 0.5), format_ms),
    lower_is_better("ack p99", |phase| latency_at(phase, "ack", 0.99), format_ms),
    lower_is_better("ack p99.9", |phase| latency_at(phase, "ack", 0.999), format_ms),
    lower_is_better("ack max", |phase| latency_at(phase, "ack", 1.0), format_ms),
    lower_is_better("e2e p50", |phase| latency_at(phase, "e2e", 0.5), format_ms),
    lower_is_better("e2e p99", |phase| latency_at(phase, "e2e", 0.99), format_ms),
    lower_is_better("e2e p99.9", |phase| latency_at(phase, "e2e", 0.999), format_ms),
    lower_is_better(
        "broker CPU s/GB",
        |phase| if_positive(phase.broker.as_ref()?.cpu_seconds_per_gb),
        |value| format!("{value:.3}"),
    ),
    lower_is_better(
        "broker CPU share",
        |phase| if_positive(phase.broker.as_ref()?.cpu_share),
        |value| format!("{:.0} %", value * 100.0),
    ),
    lower_is_better("broker RSS", |phase| if_positive(phase.broker.as_ref()?.rss_bytes as f64), format_bytes),
    lower_is_better("failures", |phase| if_positive(phase.failures as f64), format_whole),
];

/// The minimum, median and maximum.
fn spread(values: &[f64]) -> (f64, f64, f64) {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    let median = if sorted.len() % 2 == 1 {
        sorted[middle]
    } else {
        f64::midpoint(sorted[middle - 1], sorted[middle])
    };
    (sorted[0], median, sorted[sorted.len() - 1])
}

/// The names of the phases that both sides have.
fn shared_phases(a: &ComparedSide, b: &ComparedSide) -> Vec<String> {
    let names = |side: &ComparedSide| -> Vec<String> {
        side.runs
            .first()
            .map(|run| run.judged_phases().map(|phase| phase.name.clone()).collect())
            .unwrap_or_default()
    };
    let (first, second) = (names(a), names(b));
    first.into_iter().filter(|name| second.contains(name)).collect()
}

fn values(side: &ComparedSide, phase: &str, metric: &ComparedMetric) -> Vec<f64> {
    let found = side.runs.iter().filter_map(|run| run.judged_phases().find(|own| own.name == phase));
    found.filter_map(|own| (metric.value)(own)).collect()
}

/// The comparison as a text table. A ratio above 1 means that the second side has the higher value.
#[must_use]
pub fn comparison_table(a: &ComparedSide, b: &ComparedSide) -> String {
    let mut text = String::new();
    for (letter, side) in [("A", a), ("B", b)] {
        let ending = if side.runs.len() == 1 { "" } else { "s" };
        let _ = writeln!(text, "{letter}: {} ({} run{ending})", side.name, side.runs.len());
    }
    let mut phases = shared_phases(a, b);
    if phases.is_empty() {
        // The runs belong to different jobs.
        text.push_str("no phase has the same name on both sides: nothing to compare\n");
    }
    for phase in phases.drain(..) {
        let _ = writeln!(
            text,
            "\n{phase:<18} {:>12} {:>23} {:>12} {:>23} {:>8}  better (p)",
            "A median", "A min … max", "B median", "B min … max", "B / A"
        );
        for metric in METRICS {
            line(&mut text, metric, &values(a, &phase, metric), &values(b, &phase, metric));
        }
        let void = |side: &ComparedSide| {
            let phases = side.runs.iter().filter_map(|run| run.judged_phases().find(|own| own.name == phase));
            phases.filter(|own| own.saturated.is_some()).count()
        };
        for (name, side) in [("A", a), ("B", b)] {
            if void(side) > 0 {
                let _ = writeln!(
                    text,
                    "  {} of {} runs of {name} are void: generator saturated",
                    void(side),
                    side.runs.len()
                );
            }
        }
    }
    text
}

fn line(text: &mut String, metric: &ComparedMetric, a: &[f64], b: &[f64]) {
    if a.is_empty() || b.is_empty() {
        return;
    }
    let (low_a, median_a, high_a) = spread(a);
    let (low_b, median_b, high_b) = spread(b);
    let range = |low: f64, high: f64| format!("{} … {}", (metric.format)(low), (metric.format)(high));
    let p = p_value(a, b);
    let verdict = match p {
        Some(p) if p < 0.05 => {
            let b_is = (median_b > median_a) == metric.is_higher_better;
            format!("{} ({p:.3})", if b_is { "B" } else { "A" })
        }
        Some(p) => format!("– ({p:.2})"),
        None => String::new(),
    };
    let _ = writeln!(
        text,
        "{:<18} {:>12} {:>23} {:>12} {:>23} {:>8.3}  {verdict}",
        metric.name,
        (metric.format)(median_a),
        range(low_a, high_a),
        (metric.format)(median_b),
        range(low_b, high_b),
        median_b / median_a
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(name: &str, rates: &[f64]) -> ComparedSide {
        let run = |rate: &f64| {
            let mut outcome = RunOutcome::new("job", "", &[]);
            let phase =
                PhaseOutcome { name: "p".to_owned(), judged: true, rate: *rate, ..PhaseOutcome::default() };
            outcome.phases.push(phase);
            outcome
        };
        ComparedSide { name: name.to_owned(), runs: rates.iter().map(run).collect() }
    }

    #[test]
    fn the_table_has_medians_ratios_and_the_better_side() {
        let text = comparison_table(
            &side("old", &[100.0, 110.0, 90.0, 105.0]),
            &side("new", &[300.0, 310.0, 290.0, 305.0]),
        );
        let line = text.lines().find(|line| line.starts_with("records/s")).unwrap();
        assert!(
            line.contains("102")
                && line.contains("302")
                && line.contains("2.951")
                && line.contains("B (0.029)"),
            "{line}"
        );
    }

    #[test]
    fn one_run_each_has_a_ratio_and_no_verdict() {
        let text = comparison_table(&side("a", &[100.0]), &side("b", &[50.0]));
        let line = text.lines().find(|line| line.starts_with("records/s")).unwrap();
        assert!(line.trim_end().ends_with("0.500"), "{line}");
        let other = ComparedSide { runs: vec![RunOutcome::default()], ..ComparedSide::default() };
        assert!(comparison_table(&side("a", &[1.0]), &other).contains("nothing to compare"));
    }
}
