//! A self-contained HTML page about a run, without scripts or external resources.

use super::cards::{cards, verdict};
use super::latency::Latency;
use super::outcome::{IntervalOutcome, PhaseOutcome, RunOutcome};
use super::stages::stages_section;
use super::summary::{is_churn, is_transacting, phase_text, summary};
use super::svg::{Axis, Chart, Line};
use super::units::{format_bytes, format_count, format_decimal, format_ms};
use crate::gate::escape;
use crate::measure::{HEAT_PER_DECADE, heat_floor_ns};
use std::fmt::Write as _;

const STYLE: &str = include_str!("page.css");

/// The page of one run.
#[must_use]
pub fn page(outcome: &RunOutcome) -> String {
    let mut html = head(&title(outcome));
    let _ = write!(
        html,
        "<h1>{}</h1><p class=\"soft\">{} · {} · seed {}</p><p>{}</p>",
        escape(&title(outcome)),
        escape(&outcome.started),
        escape(&outcome.tool),
        outcome.seed,
        escape(&outcome.about)
    );
    html.push_str(&verdict(outcome));
    for phase in &outcome.phases {
        if phase.name != title(outcome) {
            let _ = write!(html, "<h2>{}</h2>", escape(&phase.name));
        }
        phase_section(&mut html, phase);
    }
    let closing = summary(&RunOutcome { phases: Vec::new(), ..outcome.clone() });
    if !closing.is_empty() {
        let _ = write!(html, "<h2>Verification and gates</h2><pre>{}</pre>", escape(closing.trim()));
    }
    environment(&mut html, outcome);
    html + "</body></html>\n"
}

/// A page that shows the latency curves of several runs in the same charts, below a table.
#[must_use]
pub fn overlay_page(title: &str, table: &str, runs: &[(String, &RunOutcome)]) -> String {
    let mut html = head(title);
    let _ = write!(html, "<h1>{}</h1><pre>{}</pre>", escape(title), escape(table));
    for (name, about) in [("ack", "Acknowledgement, corrected"), ("e2e", "End to end, corrected")] {
        let curves: Vec<(String, &Latency)> = runs
            .iter()
            .filter_map(|(label, run)| Some((label.clone(), run.judged_phases().last()?.latency(name)?)))
            .collect();
        if !curves.is_empty() {
            let _ = write!(html, "<h3>{about}</h3>{}", percentile_curves(&curves));
        }
    }
    html + "</body></html>\n"
}

fn head(title: &str) -> String {
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width\"><title>{}</title><style>{STYLE}</style></head><body>",
        escape(title)
    )
}

fn title(outcome: &RunOutcome) -> String {
    if outcome.label.is_empty() { outcome.job.clone() } else { format!("{}: {}", outcome.label, outcome.job) }
}

fn phase_section(html: &mut String, phase: &PhaseOutcome) {
    if let Some(why) = &phase.saturated {
        let _ = write!(html, "<p class=\"void\"><b>Void: generator saturated.</b> {}</p>", escape(why));
    }
    let _ = write!(html, "{}<pre>{}</pre>", cards(phase), escape(phase_text(phase).trim()));
    let short = short_names(phase);
    let labels = [
        short[0].to_owned(),
        format!("{}, corrected", short[1]),
        format!("{}, corrected", short[2]),
        "send lag".to_owned(),
    ];
    let curves: Vec<(String, &Latency)> = ["service", "ack", "e2e", "lag"]
        .into_iter()
        .zip(labels)
        .filter_map(|(name, label)| Some((label, phase.latencies.get(name)?)))
        .collect();
    if !curves.is_empty() {
        let _ = write!(html, "<h3>Latency by percentile</h3>{}", percentile_curves(&curves));
    }
    if phase.intervals.len() > 1 {
        let over_time = OverTime::new(&phase.intervals);
        let _ =
            write!(html, "<h3>Latency over time</h3>{}{}", over_time.heat_map(), over_time.latencies(short));
        let _ = write!(html, "<h3>Throughput</h3>{}", over_time.throughput());
        if phase.broker.is_some() {
            let _ = write!(
                html,
                "<h3>The broker's processor and memory</h3>{}{}",
                over_time.cpu(),
                over_time.memory()
            );
            let _ = write!(html, "<h3>Flushes of the disk</h3>{}", over_time.flushes());
        }
    }
    html.push_str(&stages_section(phase));
}

/// Names of the histograms `service`, `ack` and `e2e` in this phase, for legends.
fn short_names(phase: &PhaseOutcome) -> [&'static str; 3] {
    if is_transacting(phase) {
        ["commit", "transaction", "e2e"]
    } else if is_churn(phase) {
        ["visit", "visit", "join"]
    } else if phase.sent.records == 0 && phase.received.records > 0 {
        ["fetch", "ack", "e2e"]
    } else {
        ["service", "ack", "e2e"]
    }
}

/// Draws percentile curves. The x axis is 1 / (1 - quantile), and both axes are logarithmic.
fn percentile_curves(curves: &[(String, &Latency)]) -> String {
    let most = curves.iter().map(|(_, latency)| latency.count).max().unwrap_or(1).max(10);
    let values =
        || curves.iter().flat_map(|(_, latency)| latency.curve.iter().map(|(_, ns)| *ns as f64 / 1e6));
    let low = values().fold(f64::INFINITY, f64::min);
    let high = values().fold(0.0, f64::max);
    let nines = |value: f64| match (1.0 - 1.0 / value) * 100.0 {
        percent if percent < 0.1 => "min".to_owned(),
        percent => format!("{}%", format!("{percent:.5}").trim_end_matches('0').trim_end_matches('.')),
    };
    let chart = Chart {
        x: Axis::log(1.0, most as f64),
        y: Axis::log(low, high),
        labels: ("percentile", "ms"),
        x_text: &nines,
        y_text: &format_decimal,
        x_ticks: None,
        shaded: Vec::new(),
    };
    let line = |(name, latency): &(String, &Latency)| {
        let x =
            |quantile: f64| if quantile < 1.0 { 1.0 / (1.0 - quantile) } else { latency.count.max(1) as f64 };
        let points = latency.curve.iter().map(|(quantile, ns)| (x(*quantile), *ns as f64 / 1e6));
        Line { name: name.clone(), points: points.collect() }
    };
    chart.lines(&curves.iter().map(line).collect::<Vec<_>>())
}

/// Charts of one phase over time.
struct OverTime<'a> {
    intervals: &'a [IntervalOutcome],
    end: f64,
    shaded: Vec<(f64, f64)>,
}

impl<'a> OverTime<'a> {
    fn new(intervals: &'a [IntervalOutcome]) -> Self {
        let end = intervals.iter().map(|interval| interval.start + interval.seconds).fold(0.0, f64::max);
        let aside = intervals.iter().filter(|interval| interval.part != "measured");
        OverTime {
            intervals,
            end,
            shaded: aside.map(|interval| (interval.start, interval.start + interval.seconds)).collect(),
        }
    }

    fn chart<'b>(&self, y: Axis, label: &'b str, y_text: &'b dyn Fn(f64) -> String) -> Chart<'b> {
        Chart {
            x: Axis::span(0.0, self.end),
            y,
            labels: ("seconds (shaded: not measured)", label),
            x_text: &|value| format!("{value}"),
            y_text,
            x_ticks: None,
            shaded: self.shaded.clone(),
        }
    }

    fn line(&self, name: &str, value: impl Fn(&IntervalOutcome) -> Option<f64>) -> Option<Line> {
        // A last interval that was cut short is left out: its rates would be misleading.
        let longest = self.intervals.iter().map(|interval| interval.seconds).fold(0.0, f64::max);
        let whole = self.intervals.iter().filter(|interval| interval.seconds > longest / 2.0);
        let points: Vec<(f64, f64)> = whole
            .filter_map(|interval| Some((interval.start + interval.seconds, value(interval)?)))
            .collect();
        let counts = points.iter().any(|(_, value)| *value > 0.0);
        counts.then(|| Line { name: name.to_owned(), points })
    }

    fn draw(&self, label: &str, y_text: &dyn Fn(f64) -> String, lines: Vec<Option<Line>>) -> String {
        let lines: Vec<Line> = lines.into_iter().flatten().collect();
        let high =
            lines.iter().flat_map(|line| line.points.iter().map(|(_, value)| *value)).fold(0.0, f64::max);
        self.chart(Axis::linear(high), label, y_text).lines(&lines)
    }

    fn heat_map(&self) -> String {
        let rows = || self.intervals.iter().flat_map(|interval| interval.heat.iter());
        let most = rows().map(|(_, count)| *count).max().unwrap_or(1).max(2);
        let (first, last) = (rows().map(|(row, _)| *row).min(), rows().map(|(row, _)| *row).max());
        let (Some(first), Some(last)) = (first, last) else { return String::new() };
        let floor = |row: u16| heat_floor_ns(usize::from(row)) / 1e6;
        let height = 10_f64.powf(1.0 / HEAT_PER_DECADE as f64);
        let mut cells = Vec::new();
        for interval in self.intervals {
            for (row, records) in &interval.heat {
                let strength = 0.08 + 0.92 * f64::from(*records).ln_1p() / f64::from(most).ln_1p();
                let low = floor(*row);
                cells
                    .push(([interval.start, interval.start + interval.seconds, low, low * height], strength));
            }
        }
        let axis = Axis::log(floor(first), floor(last) * height);
        self.chart(axis, "records by latency, ms; the stronger the colour, the more", &format_decimal)
            .heat(&cells)
    }

    fn latencies(&self, [service, ack, e2e]: [&str; 3]) -> String {
        let line = |name: &str, what: &str, pick: fn(&IntervalOutcome) -> u64| {
            self.line(&format!("{name} {what}"), |interval| {
                Some(pick(interval)).filter(|ns| *ns > 0).map(|ns| ns as f64 / 1e6)
            })
        };
        let lines: Vec<Line> = [
            line(ack, "p50", |interval| interval.ack_p50_ns),
            line(ack, "p99", |interval| interval.ack_p99_ns),
            line(ack, "max", |interval| interval.ack_max_ns),
            line(e2e, "p50", |interval| interval.e2e_p50_ns),
            line(e2e, "p99", |interval| interval.e2e_p99_ns),
            line(service, "p99", |interval| interval.service_p99_ns),
        ]
        .into_iter()
        .flatten()
        .collect();
        let values = || lines.iter().flat_map(|line| line.points.iter().map(|(_, value)| *value));
        let axis = Axis::log(values().fold(f64::INFINITY, f64::min), values().fold(0.0, f64::max));
        self.chart(axis, "ms", &format_decimal).lines(&lines)
    }

    fn throughput(&self) -> String {
        let rate = |flow: fn(&IntervalOutcome) -> u64| {
            move |interval: &IntervalOutcome| Some(flow(interval) as f64 / interval.seconds)
        };
        let acked = self.line("acknowledged", rate(|interval| interval.acked.bytes));
        let received = self.line("received", rate(|interval| interval.received.bytes));
        let visits = self.line("connections", rate(|interval| interval.churned));
        let records = vec![
            self.line("acknowledged", rate(|interval| interval.acked.records)),
            self.line("received", rate(|interval| interval.received.records)),
        ];
        let mut svg = String::new();
        if acked.is_some() || received.is_some() {
            svg = self.draw("bytes per second", &format_bytes, vec![acked, received]);
            svg += &self.draw("records per second", &|value| format_count(value as u64), records);
        }
        let transactions = self.line("transactions", rate(|interval| interval.transactions));
        if transactions.is_some() {
            let lines = vec![transactions];
            svg += &self.draw("transactions per second", &|value| format_count(value as u64), lines);
        }
        if visits.is_some() {
            svg += &self.draw("connections per second", &|value| format_count(value as u64), vec![visits]);
        }
        svg
    }

    fn cpu(&self) -> String {
        let broker =
            self.line("broker", |interval| Some(interval.broker_cpu_seconds? / interval.seconds * 100.0));
        let own =
            self.line("generator's busiest thread", |interval| Some(interval.generator_cpu_share * 100.0));
        self.draw("% of a processor", &|value| format!("{value:.0}"), vec![broker, own])
    }

    fn memory(&self) -> String {
        let line = self
            .line("RSS", |interval| interval.broker_rss_bytes.filter(|rss| *rss > 0).map(|rss| rss as f64));
        self.draw("broker's RSS", &format_bytes, vec![line])
    }

    fn flushes(&self) -> String {
        let line = self.line("flushes", |interval| Some(interval.flushes? as f64 / interval.seconds));
        self.draw("flushes per second", &|value| format_count(value as u64), vec![line])
    }
}

/// A table with the command, the machine, the cluster and the settings.
fn environment(html: &mut String, outcome: &RunOutcome) {
    html.push_str("<h2>Where and with what</h2><table>");
    let mut row = |name: &str, value: &str| {
        if !value.is_empty() {
            let _ = write!(html, "<tr><th>{}</th><td>{}</td></tr>", escape(name), escape(value));
        }
    };
    row("command", &outcome.command.join(" "));
    let host = &outcome.host;
    row("machine", &format!("{}, {}", host.host, host.processor));
    row("processors of the generator", &host.processors);
    row("frequency governor", &host.governor);
    row("kernel", &host.kernel);
    row("memory", &format_bytes(host.memory_bytes as f64));
    row("load averages at the start", &host.load);
    let cluster = &outcome.cluster;
    row("cluster", &cluster.id);
    for (id, address) in &cluster.brokers {
        row(&format!("broker {id}"), address);
    }
    let versions: Vec<String> =
        cluster.versions.iter().map(|(key, min, max)| format!("{key}: {min}–{max}")).collect();
    row("API versions of the broker", &versions.join(", "));
    for (key, value) in &cluster.config {
        row(&format!("broker's {key}"), value);
    }
    for note in &cluster.notes {
        row("note", note);
    }
    for phase in &outcome.phases {
        let set: Vec<String> = phase.settings.iter().map(|(key, value)| format!("{key}={value}")).collect();
        row(&format!("settings of {}", phase.name), &set.join("  "));
    }
    html.push_str("</table>");
    let example = outcome.phases.iter().find_map(|phase| phase.latencies.iter().next());
    if let Some((name, latency)) = example {
        let _ = write!(
            html,
            "<p class=\"soft\">Histograms have three significant digits from 100 ns to one hour; {name} holds \
             {} values, the largest {}.</p>",
            format_count(latency.count),
            format_ms(latency.max_ns as f64)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::new_hist;

    fn outcome() -> RunOutcome {
        let mut hist = new_hist();
        (1..=5000_u64).for_each(|n| hist.saturating_record(n * 1000));
        let mut phase =
            PhaseOutcome { name: "steady <1>".to_owned(), judged: true, ..PhaseOutcome::default() };
        phase.latencies.insert("ack".to_owned(), Latency::of(&hist));
        phase.broker = Some(super::super::BrokerUsage::default());
        for second in 0..3 {
            phase.intervals.push(IntervalOutcome {
                start: f64::from(second),
                seconds: 1.0,
                part: "measured".to_owned(),
                acked: super::super::FlowOutcome { records: 100, bytes: 1000, requests: 10 },
                ack_p99_ns: 2_000_000,
                heat: vec![(8, 50), (16, 50)],
                broker_cpu_seconds: Some(0.5),
                broker_rss_bytes: Some(1 << 20),
                flushes: Some(70),
                ..IntervalOutcome::default()
            });
        }
        let mut outcome = RunOutcome::new("job", "What it measures.", &["ringlog-load".to_owned()]);
        outcome.phases.push(phase);
        outcome
    }

    #[test]
    fn the_page_has_its_pictures_and_needs_nothing_else() {
        let html = page(&outcome());
        assert_eq!(html.matches("<svg").count(), html.matches("</svg>").count());
        assert!(html.matches("<svg").count() >= 7, "{}", html.matches("<svg").count());
        for part in ["steady &lt;1&gt;", "99.9%", "class=\"heat\"", "flushes per second", "kernel"] {
            assert!(html.contains(part), "{part}");
        }
        assert!(!html.contains("<script") && !html.contains("src=") && !html.contains("http"));
        assert!(!html.contains("NaN") && !html.contains("inf"));
    }

    #[test]
    fn an_empty_run_has_a_page() {
        let html = page(&RunOutcome::default());
        assert!(html.ends_with("</html>\n") && !html.contains("NaN"));
    }

    #[test]
    fn runs_are_laid_over_each_other() {
        let (a, b) = (outcome(), outcome());
        let html = overlay_page("a and b", "table", &[("a".to_owned(), &a), ("b".to_owned(), &b)]);
        assert_eq!(html.matches("class=\"line c1\"").count(), 2, "the second curve and its legend");
    }
}
