//! Formats the text that is printed at the end of a run.

use super::outcome::{PhaseOutcome, RunOutcome, ShapesOutcome, StageOutcome, Verification};
use super::table::TableRow;
use super::units::{format_bytes, format_count, format_ms};
use std::fmt::Write as _;

/// The histograms of a phase that sends records, in the order in which they are shown, with their descriptions.
const SENT: [(&str, &str); 4] = [
    ("service", "service (from sending to ack, as in closed-loop tools)"),
    ("ack", "ack (from the intended send time, corrected)"),
    ("e2e", "e2e (from the intended send time to receipt, corrected)"),
    ("lag", "lag (the generator's own lateness)"),
];

/// The histograms of a phase that only reads records.
const READ: [(&str, &str); 1] = [("service", "fetch (from request to response, wait included)")];

/// The histograms of a phase in which connections and group members come and go.
const CHURNED: [(&str, &str); 4] = [
    ("service", "visit (from connecting to the last response)"),
    ("ack", "visit, from when it was due, corrected"),
    ("e2e", "join (from a member's request to its assignment)"),
    ("lag", "lag (the generator's own lateness)"),
];

/// The histograms of a phase that runs transactions.
const TRANSACTED: [(&str, &str); 2] = [
    ("service", "commit (EndTxn, from request to response)"),
    ("ack", "transaction (from its first batch to EndTxn's response)"),
];

pub(super) fn is_transacting(phase: &PhaseOutcome) -> bool {
    phase.committed + phase.aborted > 0
}

/// Whether the phase measured the churn of connections or group members, rather than records.
pub(super) fn is_churn(phase: &PhaseOutcome) -> bool {
    phase.churned > 0 || phase.rejoined > 0
}

/// With acks=0, nobody knows whether the broker has the records.
pub(super) fn acked_word(phase: &PhaseOutcome) -> &'static str {
    if phase.settings.get("acks").is_some_and(|acks| acks == "0") {
        "sent, unconfirmed"
    } else {
        "acknowledged"
    }
}

/// The histograms to show for a phase, with their descriptions.
fn rows(phase: &PhaseOutcome) -> &'static [(&'static str, &'static str)] {
    if is_transacting(phase) {
        &TRANSACTED
    } else if is_churn(phase) {
        &CHURNED
    } else if phase.sent.records == 0 && phase.received.records > 0 {
        &READ
    } else {
        &SENT
    }
}

/// Formats the results of a whole run.
#[must_use]
pub fn summary(outcome: &RunOutcome) -> String {
    let mut text = String::new();
    for phase in &outcome.phases {
        text.push_str(&phase_text(phase));
    }
    let facts = run_facts(outcome);
    text.extend((!facts.is_empty()).then_some('\n'));
    for (name, fact) in facts {
        let _ = writeln!(text, "{name:<14} {fact}");
    }
    for gate in &outcome.gates {
        let verdict = if gate.holds { "holds " } else { "BROKEN" };
        let place = if gate.phase.is_empty() { String::new() } else { format!(" in {}", gate.phase) };
        let _ = writeln!(text, "gate {verdict} {}{place}: {}", gate.gate, gate.found);
    }
    text
}

/// Statements about a run, each with a short name.
pub(super) type Facts = Vec<(String, String)>;

/// What concerns all phases: the machines and the verification.
pub(super) fn run_facts(outcome: &RunOutcome) -> Facts {
    let machines = outcome.machines.iter().flat_map(|machines| machines.facts());
    machines.chain(outcome.verification.iter().flat_map(verification_facts)).collect()
}

/// Formats the results of one phase.
#[must_use]
pub fn phase_text(phase: &PhaseOutcome) -> String {
    let mut text = format!("\n{}{}\n", phase.name, timing(phase));
    let mut indented = |facts: Facts| {
        facts.iter().for_each(|(name, fact)| _ = writeln!(text, "  {name:<14} {fact}"));
    };
    indented(flow_facts(phase));
    let line = |row: TableRow| match row {
        TableRow::Head(cells) | TableRow::Cells(cells) => {
            let figures: Vec<String> = cells[1..].iter().map(|cell| format!("{cell:>11}")).collect();
            Some((format!("{:<56}", cells[0]), figures.join(" ")))
        }
        TableRow::Note(_) | TableRow::Warning(_) => None,
    };
    indented(latency_rows(phase).into_iter().filter_map(line).collect());
    indented(usage_facts(phase));
    indented(stage_facts(phase));
    indented(failure_facts(phase));
    if let Some(why) = &phase.saturated {
        indented(vec![("VOID".to_owned(), format!("generator saturated: {why}"))]);
    }
    text
}

/// How long the phase was measured, as the text that follows its name.
pub(super) fn timing(phase: &PhaseOutcome) -> String {
    let aside = if phase.judged { "" } else { " (not judged)" };
    let warmup = if phase.steady { "" } else { ", still not steady" };
    format!(
        "{aside}: measured {:.1} s, after {:.1} s of warm-up{warmup}",
        phase.seconds, phase.warmup_seconds
    )
}

pub(super) fn flow_facts(phase: &PhaseOutcome) -> Facts {
    let mut facts = Facts::new();
    let mut fact = |name: &str, text: String| facts.push((name.to_owned(), text));
    let seconds = phase.seconds.max(1e-9);
    if is_churn(phase) {
        fact("connections", format!("{} came and went, {:.0}/s", format_count(phase.churned), phase.rate));
        if phase.rejoined > 0 {
            fact("groups", format!("members joined or joined again: {} times", phase.rejoined));
        }
    }
    if is_transacting(phase) {
        let [rate, committed, aborted] =
            [phase.rate as u64, phase.committed, phase.aborted].map(format_count);
        fact("transactions", format!("{rate}/s, {committed} committed, {aborted} aborted"));
    }
    if phase.sent.records > 0 {
        let target = phase.target_rate.map_or_else(String::new, |rate| format!(" of {rate:.0} due"));
        let per_request = phase.acked.records as f64 / phase.acked.requests.max(1) as f64;
        let text = format!(
            "{} records/s{target}, {}/s, {} records in {} batches ({per_request:.1} each)",
            format_count(((phase.acked.records as f64 - phase.overdue_records) / seconds) as u64),
            format_bytes(phase.bytes_per_second),
            format_count(phase.acked.records),
            format_count(phase.acked.requests)
        );
        fact(acked_word(phase), text);
    }
    if let Some(shapes) = &phase.shapes {
        fact("records", shapes_text(shapes, phase));
    }
    if phase.received.records > 0 {
        let commits = Some(phase.offset_commits).filter(|count| *count > 0);
        let commits = commits.map(|count| format!(", {} commits", format_count(count))).unwrap_or_default();
        let text = format!(
            "{} records/s, {}/s, {} records in {} fetches{commits}",
            format_count((phase.received.records as f64 / seconds) as u64),
            format_bytes(phase.received.bytes as f64 / seconds),
            format_count(phase.received.records),
            format_count(phase.received.requests)
        );
        fact("received", text);
    }
    facts
}

fn shapes_text(shapes: &ShapesOutcome, phase: &PhaseOutcome) -> String {
    let sizes = match shapes.value_bytes.map(format_count) {
        [min, .., max] if min == max => format!("{min} bytes"),
        [min, p50, p99, max] => {
            format!("{min} to {max} bytes (mean {:.0}, p50 {p50}, p99 {p99})", shapes.mean_bytes)
        }
    };
    let keys = match shapes.distinct_keys {
        0 => "no keys".to_owned(),
        count => format!("about {} keys", format_count(count)),
    };
    let compression = match (shapes.compression.as_str(), phase.acked_wire_bytes) {
        ("none", _) => "uncompressed".to_owned(),
        (codec, 0) => codec.to_owned(),
        (codec, sent) => format!("{codec} with a ratio of {:.2}", phase.acked.bytes as f64 / sent as f64),
    };
    format!("{sizes}, {keys}, {compression}")
}

/// The percentiles of each histogram, below a heading; empty if nothing was measured.
pub(super) fn latency_rows(phase: &PhaseOutcome) -> Vec<TableRow> {
    let row = |(name, about): &(&str, &str)| {
        let latency = phase.latencies.get(*name)?;
        let values = [latency.p50_ns, latency.p99_ns, latency.p999_ns, latency.p9999_ns, latency.max_ns];
        let figures = values.map(|ns| format_ms(ns as f64));
        Some(TableRow::Cells([(*about).to_owned()].into_iter().chain(figures).collect()))
    };
    let mut table: Vec<TableRow> = rows(phase).iter().filter_map(row).collect();
    if !table.is_empty() {
        table.insert(
            0,
            TableRow::Head(["latency", "p50", "p99", "p99.9", "p99.99", "max"].map(str::to_owned).into()),
        );
    }
    table
}

pub(super) fn usage_facts(phase: &PhaseOutcome) -> Facts {
    let own = format!("{:.0} % of a processor (busiest thread)", phase.generator_cpu_share * 100.0);
    let mut facts = vec![("generator".to_owned(), own)];
    if let Some(broker) = &phase.broker {
        let text = format!(
            "{:.0} % CPU, {:.3} CPU s/GB, RSS {}, {} flushes, {} written to disk",
            broker.cpu_share * 100.0,
            broker.cpu_seconds_per_gb,
            format_bytes(broker.rss_bytes as f64),
            format_count(broker.flushes),
            format_bytes(broker.disk_bytes as f64)
        );
        facts.push(("broker".to_owned(), text));
    }
    facts
}

/// Stages that took less than 1 / `WORTH_TELLING` of a request's time are left out.
const WORTH_TELLING: u64 = 50;

/// The mean time per request in each stage of a broker, for each API.
fn stage_facts(phase: &PhaseOutcome) -> Facts {
    let fact = |whole: &StageOutcome| {
        let mean = |sum_ns: u64| format_ms(sum_ns as f64 / whole.count.max(1) as f64);
        let parts: Vec<String> = phase
            .stages
            .iter()
            .filter(|part| part.api == whole.api && part.stage != "total")
            .filter(|part| part.sum_ns.saturating_mul(WORTH_TELLING) >= whole.sum_ns)
            .map(|part| format!("{} {}", part.stage, mean(part.sum_ns)))
            .collect();
        let text = format!("{} on average: {}", mean(whole.sum_ns), parts.join(", "));
        (format!("in the broker, {:<7}", whole.api), text)
    };
    phase.stages.iter().filter(|stage| stage.stage == "total").map(fact).collect()
}

pub(super) fn failure_facts(phase: &PhaseOutcome) -> Facts {
    let errors: Vec<String> = phase.errors.iter().map(|(name, times)| format!("{name} {times}")).collect();
    let errors = (!errors.is_empty()).then(|| ("errors".to_owned(), errors.join(", ")));
    let counts = [
        ("batches sent again", phase.retries),
        ("batches rejected as duplicates", phase.known_already),
        ("connections lost", phase.disconnects),
        ("records given up", phase.given_up),
        ("ms of throttling", phase.throttled_ms),
    ];
    let counted = counts.into_iter().filter(|(_, number)| *number > 0);
    let counted = counted.map(|(what, number)| (what.to_owned(), format_count(number)));
    let missing = [
        (phase.unfinished, "were due and got no answer, or an error"),
        (phase.unreceived, "never reached a consumer"),
    ];
    let missing = missing.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| {
        (
            "UNFINISHED".to_owned(),
            format!("{} {what}; they count in the latencies with their age", format_count(count)),
        )
    });
    errors.into_iter().chain(counted).chain(missing).collect()
}

fn verification_facts(found: &Verification) -> Facts {
    if let Some(why) = &found.failed {
        return vec![("verification".to_owned(), format!("failed: {why}"))];
    }
    let verdict = if found.good { "the broker kept its word" } else { "THE BROKER BROKE ITS WORD" };
    let text = format!(
        "{verdict}: {} acknowledged, {} read back; {} lost, {} duplicates, {} out of order, {} damaged",
        format_count(found.acknowledged),
        format_count(found.received),
        format_count(found.lost),
        format_count(found.duplicates),
        format_count(found.reordered),
        format_count(found.corrupt)
    );
    let mut facts = vec![("verification".to_owned(), text)];
    for (count, cause) in [(found.expired, "retention"), (found.compacted, "compaction")] {
        let text = format!(
            "{} records were removed by the topic's {cause} before they were read",
            format_count(count)
        );
        facts.extend((count > 0).then_some((String::new(), text)));
    }
    if found.unacknowledged > 0 {
        let count = format_count(found.unacknowledged);
        let text = format!("{count} records were read that were never acknowledged, which is allowed");
        facts.push((String::new(), text));
    }
    facts.extend(found.examples.iter().map(|example| (String::new(), example.clone())));
    facts
}
