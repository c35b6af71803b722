//! A self-contained HTML page about a run, without scripts or external resources.

use super::cards::{cards, gates, verdict};
use super::distribution::{Shown, histograms, percentile_curves};
use super::outcome::{PhaseOutcome, RunOutcome};
use super::over_time::OverTime;
use super::stages::stages_section;
use super::summary::{
    Facts, failure_facts, flow_facts, is_churn, is_transacting, latency_rows, run_facts, timing, usage_facts,
};
use super::svg::Mark;
use super::table::{TableRow, facts_table, figures_table};
use super::units::{format_bytes, format_count, format_ms};
use crate::gate::{Gate, GateResult, escape};
use ringlog_base::SortedSet;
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
    html.push_str(&gates(outcome));
    if outcome.verification.is_some() || outcome.machines.is_some() {
        html.push_str(&facts_table(&run_facts(outcome)));
    }
    for phase in &outcome.phases {
        if phase.name != title(outcome) {
            let _ = write!(html, "<h2>{}</h2>", escape(&phase.name));
        }
        phase_section(&mut html, phase, &outcome.gates);
    }
    environment(&mut html, outcome);
    html + "</body></html>\n"
}

/// A page that shows the latency curves of several runs in the same charts, below a table.
#[must_use]
pub fn overlay_page(title: &str, table: &[TableRow], runs: &[(String, &RunOutcome)]) -> String {
    let mut html = head(title);
    let _ = write!(html, "<h1>{}</h1>{}", escape(title), figures_table(table));
    let phases: SortedSet<&str> =
        runs.iter().flat_map(|(_, run)| run.judged_phases()).map(|it| &*it.name).collect();
    for phase in &phases {
        if phases.len() > 1 {
            let _ = write!(html, "<h2>{}</h2>", escape(phase));
        }
        for (name, about) in [("ack", "Acknowledgement, corrected"), ("e2e", "End to end, corrected")] {
            let curves = Vec::from_iter(runs.iter().filter_map(|(label, run)| {
                let latency = run.judged_phases().find(|it| it.name == *phase)?.latency(name)?;
                Some(Shown { name: label.clone(), latency, gates: Vec::new() })
            }));
            if !curves.is_empty() {
                let _ = write!(html, "<h3>{about}</h3>{}", percentile_curves(&curves));
            }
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

fn phase_section(html: &mut String, phase: &PhaseOutcome, gates: &[GateResult]) {
    if let Some(why) = &phase.saturated {
        let _ = write!(html, "<p class=\"void\"><b>Void: generator saturated.</b> {}</p>", escape(why));
    }
    let _ = write!(
        html,
        "{}<p class=\"soft\">{}{}</p>{}{}",
        cards(phase),
        escape(&phase.name),
        timing(phase),
        figures_table(&latency_rows(phase)),
        facts_table(&[flow_facts(phase), usage_facts(phase), failure_facts(phase)].concat())
    );
    let mut section = |title: &str, charts: &[String]| {
        if charts.iter().any(|chart| !chart.is_empty()) {
            let _ = write!(html, "<h3>{title}</h3>{}", charts.concat());
        }
    };
    let limits = |figure: &str| limits(gates, phase, figure);
    let short @ [service, ack, e2e] = short_names(phase);
    let (ack, e2e) = (format!("{ack}, corrected"), format!("{e2e}, corrected"));
    let shown = |histograms: &[(&str, &str)]| -> Vec<Shown<'_>> {
        let one = |(key, name): &(&str, &str)| {
            Some(Shown { name: (*name).to_owned(), latency: phase.latencies.get(*key)?, gates: limits(key) })
        };
        histograms.iter().filter_map(one).collect()
    };
    let all = [("service", service), ("ack", &ack), ("e2e", &e2e), ("lag", "send lag")];
    let main = if phase.latencies.contains_key("ack") { &all[1..3] } else { &all[..1] };
    section("Histogram of latency", &[histograms(&shown(main))]);
    if !phase.latencies.is_empty() {
        section("Latency by percentile", &[percentile_curves(&shown(&all))]);
    }
    if phase.intervals.len() > 1 {
        let over_time = OverTime::new(&phase.intervals);
        let latency_limits = ["service", "ack", "e2e"].map(limits).concat();
        section("Latency over time", &[over_time.heat_map(), over_time.latencies(short, latency_limits)]);
        section("Throughput", &[over_time.throughput(limits("throughput"), limits("rate"))]);
        if phase.broker.is_some() {
            section("The broker's processor and memory", &[over_time.cpu(), over_time.memory(limits("rss"))]);
            section("Flushes of the disk", &[over_time.flushes()]);
        }
    }
    html.push_str(&stages_section(phase));
}

/// The limits that gates set for a histogram or figure of a phase.
fn limits(gates: &[GateResult], phase: &PhaseOutcome, figure: &str) -> Vec<Mark> {
    let mark = |result: &GateResult| {
        let (name, value) = Gate::parse(&result.gate).ok()?.limit()?;
        // As in `PhaseOutcome::latency`.
        let name = if name == "ack" && !phase.latencies.contains_key(name) { "service" } else { name };
        let label = format!("gate {} {}", result.gate, if result.holds { "holds" } else { "fails" });
        (name == figure).then_some(Mark { value, label, holds: Some(result.holds) })
    };
    gates.iter().filter(|result| result.phase == phase.name).filter_map(mark).collect()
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

/// A table with the command, the machine, the cluster and the settings.
fn environment(html: &mut String, outcome: &RunOutcome) {
    let mut facts = Facts::new();
    let mut row = |name: &str, value: &str| facts.push((name.to_owned(), value.to_owned()));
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
    let _ = write!(html, "<h2>Where and with what</h2>{}", facts_table(&facts));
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
    use crate::report::{IntervalOutcome, Latency};
    use ringlog_generator::measure::new_hist;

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
    fn a_failed_gate_comes_first_and_is_drawn() {
        let mut outcome = outcome();
        let check = |text| Gate::parse(text).unwrap().evaluate(&outcome.phases[0]);
        outcome.gates = ["p50<1s", "p99<2ms", "rate>500"].map(check).into();
        let html = page(&outcome);
        let at = |part: &str| html.find(part).unwrap_or_else(|| panic!("no {part}"));
        assert!(at("<b>p99&lt;2ms</b> fails: <b>4.95") < at("<b>p50&lt;1s</b> holds"));
        assert!(at("<b>p50&lt;1s</b> holds") < at("class=\"cards\""));
        assert_eq!(html.matches(">gate p99&lt;2ms fails<").count(), 3, "histogram, percentiles, over time");
        assert_eq!(html.matches(">gate rate&gt;500 fails<").count(), 1);
        assert!(!html.contains(">gate p50&lt;1s holds<"), "far beyond the data");
    }

    #[test]
    fn every_chart_has_values_under_the_pointer() {
        let html = page(&outcome());
        assert!(html.split("<svg").skip(1).all(|chart| chart.contains("class=\"tip\"")));
        for part in
            [">100.000 % are below 5.01 ms<", "ack, corrected: 2.50 ms<", "flushes: 70<", "ack p99: 2.00 ms<"]
        {
            assert!(html.contains(part), "{part}");
        }
    }

    #[test]
    fn an_empty_run_has_a_page() {
        let html = page(&RunOutcome::default());
        assert!(html.ends_with("</html>\n") && !html.contains("NaN"));
    }

    #[test]
    fn runs_are_laid_over_each_other() {
        let (a, b) = (outcome(), outcome());
        let html = overlay_page("a and b", &[], &[("a".to_owned(), &a), ("b".to_owned(), &b)]);
        assert_eq!(html.matches("class=\"line c1\"").count(), 2, "the second curve and its legend");
    }
}
