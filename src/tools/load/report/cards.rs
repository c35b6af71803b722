//! The top of the page of a run: the verdict with the gates, and the most important figures of a phase as cards.

use super::outcome::{Exit, PhaseOutcome, RunOutcome};
use super::summary::{acked_word, is_churn, is_transacting};
use super::units::{format_bytes, format_count, format_ms};
use crate::gate::{GateResult, escape};
use ringlog_base::Order;
use std::fmt::Write as _;

/// The result of the run in words; empty if there is nothing to say.
pub(super) fn verdict(outcome: &RunOutcome) -> String {
    let (class, words) = match outcome.exit {
        Exit::Good => return lateness(outcome),
        Exit::Gate => ("bad", "a gate doesn't hold"),
        Exit::Broken => ("bad", "the broker broke its word"),
        Exit::Saturated => ("bad", "void: the generator was saturated"),
        Exit::Failed if outcome.machines.as_ref().is_some_and(|it| !it.problems.is_empty()) => {
            ("bad", "a machine is missing")
        }
        Exit::Failed if !outcome.judged_phases().all(PhaseOutcome::is_complete) => {
            ("bad", "not all that was due has finished")
        }
        Exit::Failed if outcome.verification.as_ref().is_some_and(|it| it.failed.is_some()) => {
            ("bad", "the records couldn't be verified")
        }
        Exit::Failed => ("bad", "nothing was measured"),
        Exit::Interrupted => ("bad", "interrupted"),
        Exit::Usage => return String::new(),
    };
    format!("<p class=\"verdict {class}\">{words}</p>")
}

/// Lists the gates with what was measured, the failed gates first.
pub(super) fn gates(outcome: &RunOutcome) -> String {
    let mut gates: Vec<&GateResult> = outcome.gates.iter().collect();
    gates.order_by_key(|gate| gate.holds);
    let mut html = String::new();
    for gate in gates {
        let (class, word) = if gate.holds { ("held", "holds") } else { ("failed", "fails") };
        let is_named = outcome.phases.len() > 1 && !gate.phase.is_empty();
        let place = if is_named { format!(" in {}", escape(&gate.phase)) } else { String::new() };
        let (text, found) = (escape(&gate.gate), escape(&gate.found));
        let _ =
            write!(html, "<p class=\"gate {class}\">Gate <b>{text}</b> {word}{place}: <b>{found}</b></p>");
    }
    html
}

/// The verdict mentions the send lag if its p99 reaches this value, because the broker then received records late.
const LATE_NS: u64 = 1_000_000;

/// The verdict of a good run. It mentions failures that retries have overcome, or that the generator was late.
fn lateness(outcome: &RunOutcome) -> String {
    let failures: u64 = outcome.judged_phases().map(|phase| phase.failures).sum();
    if failures > 0 {
        return format!(
            "<p class=\"verdict good\">all has finished, after {} failures</p>",
            format_count(failures)
        );
    }
    let late = |phase: &PhaseOutcome| phase.latencies.get("lag").map_or(0, |lag| lag.p99_ns);
    match outcome.phases.iter().map(late).max().filter(|late| *late >= LATE_NS) {
        None => "<p class=\"verdict good\">all is well</p>".to_owned(),
        Some(late) => format!(
            "<p class=\"verdict good\">nothing is wrong; the generator itself was {} late at p99</p>",
            format_ms(late as f64)
        ),
    }
}

/// Renders the key figures of one phase as HTML cards.
pub(super) fn cards(phase: &PhaseOutcome) -> String {
    let mut all: Vec<(String, String)> = Vec::new();
    let mut card = |value: String, what: &str| all.push((value, what.to_owned()));
    let per_second =
        |records: u64| format!("{}/s", format_count((records as f64 / phase.seconds.max(1e-9)) as u64));
    if phase.acked.records > 0 {
        let records = phase.acked.records as f64 - phase.overdue_records;
        let bytes = phase.acked.bytes as f64 * records / phase.acked.records as f64;
        card(per_second(records as u64), &format!("records {}", acked_word(phase)));
        card(format!("{}/s", format_bytes(bytes / phase.seconds.max(1e-9))), acked_word(phase));
    } else if phase.received.records > 0 {
        card(per_second(phase.received.records), "records received");
        card(
            format!("{}/s", format_bytes(phase.received.bytes as f64 / phase.seconds.max(1e-9))),
            "received",
        );
    }
    if phase.churned > 0 {
        card(per_second(phase.churned), "connections");
    }
    if is_transacting(phase) {
        card(per_second(phase.committed + phase.aborted), "transactions");
    }
    let names = match (is_transacting(phase), is_churn(phase)) {
        (true, _) => [("ack", "transaction"), ("service", "commit")],
        (_, true) => [("ack", "visit"), ("e2e", "join")],
        _ => [("ack", "ack"), ("e2e", "e2e")],
    };
    for (name, shown) in names {
        let Some(latency) = phase.latencies.get(name) else { continue };
        for (ns, what) in [(latency.p50_ns, "p50"), (latency.p99_ns, "p99"), (latency.p999_ns, "p99.9")] {
            card(format_ms(ns as f64), &format!("{shown} {what}"));
        }
    }
    if let Some(broker) = &phase.broker {
        card(format!("{:.0} %", broker.cpu_share * 100.0), "broker's CPU");
        card(format_bytes(broker.rss_bytes as f64), "broker's RSS");
    }
    if phase.failures > 0 {
        card(format_count(phase.failures), "failures");
    }
    let mut html = String::from("<div class=\"cards\">");
    for (value, what) in all {
        let _ = write!(html, "<div><b>{}</b>{}</div>", escape(&value), escape(&what));
    }
    html + "</div>"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{FlowOutcome, Latency};
    use ringlog_generator::measure::new_hist;

    #[test]
    fn cards_have_what_was_measured_and_no_more() {
        let mut hist = new_hist();
        hist.saturating_record(2_000_000);
        let mut phase = PhaseOutcome { seconds: 2.0, ..PhaseOutcome::default() };
        phase.acked = FlowOutcome { records: 5000, bytes: 5_000_000, requests: 1 };
        phase.latencies.insert("ack".to_owned(), Latency::of(&hist));
        let html = cards(&phase);
        for part in ["<b>2,500/s</b>records acknowledged", "<b>2.5 MB/s</b>", "<b>2.00 ms</b>ack p99.9"] {
            assert!(html.contains(part), "{part}: {html}");
        }
        assert!(!html.contains("e2e") && !html.contains("CPU") && !html.contains("failures"), "{html}");
    }

    #[test]
    fn every_exit_has_a_verdict() {
        let verdict_of = |exit| verdict(&RunOutcome { exit, ..RunOutcome::default() });
        assert!(
            verdict_of(Exit::Good).contains("all is well")
                && verdict_of(Exit::Broken).contains("broke its word")
        );
        let mut hist = new_hist();
        hist.saturating_record(18_000_000);
        let mut late = RunOutcome { phases: vec![PhaseOutcome::default()], ..RunOutcome::default() };
        late.phases[0].latencies.insert("lag".to_owned(), Latency::of(&hist));
        assert!(verdict(&late).contains("itself was 18.0"), "{}", verdict(&late));
    }
}
