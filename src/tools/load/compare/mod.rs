//! Compares the runs of two clusters or configurations ("sides"): medians, spread, ratios, and whether the difference
//! is significant. No I/O.

mod brokers;
mod rank;

pub use rank::p_value;

use crate::report::{PhaseOutcome, RunOutcome, TableRow, format_bytes, format_count, format_ms};
use ringlog_base::{Order, SortedSet};
use ringlog_generator::job::{JobKey, KEYS};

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
    sorted.order_by(f64::total_cmp);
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
    let mut names: Vec<String> = Vec::new();
    for phase in a.runs.iter().flat_map(RunOutcome::judged_phases) {
        if !names.contains(&phase.name) && phases_of(b, &phase.name).next().is_some() {
            names.push(phase.name.clone());
        }
    }
    names
}

/// Settings that say where a run goes and what it reports. All other settings shape the load.
const NOT_THE_LOAD: [&str; 15] = [
    "bootstrap",
    "context",
    "start-at",
    "command-config",
    "topic",
    "keep-topic",
    "broker-pid",
    "disk",
    "broker-metrics",
    "label",
    "out",
    "quiet",
    "gate",
    "junit",
    "allow-saturated",
];

#[must_use]
pub fn shapes_load(key: &str) -> bool {
    !NOT_THE_LOAD.contains(&key)
}

fn phases_of<'a>(side: &'a ComparedSide, name: &'a str) -> impl Iterator<Item = &'a PhaseOutcome> {
    side.runs.iter().filter_map(move |run| run.judged_phases().find(|own| own.name == name))
}

/// The settings of the load that aren't the same in all runs of a phase, with their values.
fn differences(a: &ComparedSide, b: &ComparedSide, phase: &str) -> Vec<String> {
    let difference = |key: &JobKey| {
        let values = |side: &ComparedSide| -> Vec<String> {
            let value = |own: &PhaseOutcome| {
                own.settings.get(key.name).map_or(key.default, String::as_str).to_owned()
            };
            phases_of(side, phase).map(value).collect::<SortedSet<_>>().into_iter().collect()
        };
        let (a, b) = (values(a), values(b));
        (a != b || a.len() > 1)
            .then(|| format!("{} is {} in A and {} in B", key.name, a.join(" or "), b.join(" or ")))
    };
    KEYS.iter().filter(|key| shapes_load(key.name)).filter_map(difference).collect()
}

/// The comparison. A ratio above 1 means that the second side has the higher value.
#[must_use]
pub fn comparison(a: &ComparedSide, b: &ComparedSide) -> Vec<TableRow> {
    let mut rows = Vec::new();
    for (letter, side) in [("A", a), ("B", b)] {
        let ending = if side.runs.len() == 1 { "" } else { "s" };
        rows.push(TableRow::Note(format!("{letter}: {} ({} run{ending})", side.name, side.runs.len())));
    }
    // The warning about durability comes first, and the long list of settings last.
    let (warnings, settings): (Vec<_>, _) =
        brokers::differences(a, b).into_iter().partition(|row| matches!(row, TableRow::Warning(_)));
    rows.extend(warnings);
    let phases = shared_phases(a, b);
    if phases.is_empty() {
        // The runs belong to different jobs.
        rows.push(TableRow::Warning(
            "no phase has the same name on both sides: nothing to compare".to_owned(),
        ));
    }
    for phase in &phases {
        let head = [phase, "A median", "A min … max", "B median", "B min … max", "B / A", "better (p)"];
        rows.push(TableRow::Head(head.map(str::to_owned).into()));
        let differences = differences(a, b, phase);
        if !differences.is_empty() {
            rows.push(TableRow::Warning(format!(
                "the runs have different loads: {}",
                differences.join("; ")
            )));
        }
        let values = |side, metric: &ComparedMetric| {
            phases_of(side, phase).filter_map(metric.value).collect::<Vec<_>>()
        };
        rows.extend(METRICS.iter().filter_map(|metric| row(metric, &values(a, metric), &values(b, metric))));
        for (name, side) in [("A", a), ("B", b)] {
            let count =
                |holds: fn(&PhaseOutcome) -> bool| phases_of(side, phase).filter(|own| holds(own)).count();
            let flaws = [
                (count(|own| own.saturated.is_some()), "are void: generator saturated"),
                (count(|own| !own.is_complete()), "have records that didn't finish"),
            ];
            for (flawed, how) in flaws.into_iter().filter(|flaw| flaw.0 > 0) {
                rows.push(TableRow::Warning(format!("{flawed} of {} runs of {name} {how}", count(|_| true))));
            }
        }
    }
    if !settings.is_empty() {
        rows.push(TableRow::Head(vec!["the brokers' settings".to_owned()]));
        rows.extend(settings);
    }
    rows
}

/// The rows of a comparison as text.
#[must_use]
pub fn comparison_text(rows: &[TableRow]) -> String {
    let columns = |cells: &[String]| {
        let figures =
            cells[1..].iter().zip([13, 24, 13, 24, 9, 12]).map(|(cell, width)| format!("{cell:>width$}"));
        format!("{:<18}{}", cells[0], figures.collect::<Vec<_>>().concat()).trim_end().to_owned()
    };
    let line = |row: &TableRow| match row {
        TableRow::Head(cells) => format!("\n{}\n", columns(cells)),
        TableRow::Cells(cells) => format!("{}\n", columns(cells)),
        TableRow::Note(text) => format!("{text}\n"),
        TableRow::Warning(text) => format!("warning: {text}\n"),
    };
    rows.iter().map(line).collect()
}

fn row(metric: &ComparedMetric, a: &[f64], b: &[f64]) -> Option<TableRow> {
    if a.is_empty() || b.is_empty() {
        return None;
    }
    let (low_a, median_a, high_a) = spread(a);
    let (low_b, median_b, high_b) = spread(b);
    let range = |low: f64, high: f64| format!("{} … {}", (metric.format)(low), (metric.format)(high));
    let verdict = match p_value(a, b) {
        Some(p) if p < 0.05 => {
            let b_is = (median_b > median_a) == metric.is_higher_better;
            format!("{} ({p:.3})", if b_is { "B" } else { "A" })
        }
        Some(p) => format!("– ({p:.2})"),
        None => String::new(),
    };
    Some(TableRow::Cells(vec![
        metric.name.to_owned(),
        (metric.format)(median_a),
        range(low_a, high_a),
        (metric.format)(median_b),
        range(low_b, high_b),
        format!("{:.3}", median_b / median_a),
        verdict,
    ]))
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

    fn comparison_table(a: &ComparedSide, b: &ComparedSide) -> String {
        comparison_text(&comparison(a, b))
    }

    #[test]
    fn different_loads_get_a_warning_and_different_addresses_dont() {
        let (a, mut b) = (side("a", &[1.0]), side("b", &[1.0]));
        let mut table_with = |key: &str, value: &str| {
            b.runs[0].phases[0].settings.insert(key.to_owned(), value.to_owned());
            comparison_table(&a, &b)
        };
        assert!(!table_with("bootstrap", "other:9092").contains("warning"));
        assert!(!table_with("partitions", "1").contains("warning"), "the default");
        assert!(table_with("rate", "5k").contains("different loads: rate is max in A and 5k in B\n"));
        assert!(NOT_THE_LOAD.iter().all(|name| KEYS.iter().any(|key| key.name == *name)));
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
