//! Shows how long requests spend in each stage of a broker: a stacked chart over time, and a table as its legend.

use super::outcome::{IntervalOutcome, PhaseOutcome, StageOutcome};
use super::over_time::{OverTime, tips_of};
use super::svg::{Axis, Line};
use super::units::{format_count, format_decimal, format_ms};
use crate::gate::escape;
use std::fmt::Write as _;

/// The name of the pseudo-stage that covers a request's whole time in the broker.
const WHOLE: &str = "total";

/// The stage in which a fetch waits for records at its client's request. It isn't drawn, because it would dwarf all
/// other stages.
const ASKED_FOR: &str = "wait";

/// Renders the HTML section of one phase; empty if no broker reported its stages.
pub(super) fn stages_section(phase: &PhaseOutcome) -> String {
    let mut html = String::new();
    for whole in phase.stages.iter().filter(|stage| stage.stage == WHOLE) {
        let api = escape(&whole.api);
        let _ = write!(html, "<h3>Where the broker's time goes: {api}</h3>");
        let of_api = |stage: &&StageOutcome| stage.api == whole.api && stage.stage != WHOLE;
        let parts: Vec<&StageOutcome> = phase.stages.iter().filter(of_api).collect();
        let drawn: Vec<&str> =
            parts.iter().map(|part| part.stage.as_str()).filter(|stage| *stage != ASKED_FOR).collect();
        html.push_str(&over_time(&phase.intervals, &whole.api, &drawn));
        html.push_str(&table(whole, &parts, &drawn));
    }
    html
}

/// A stacked chart of the mean time per request in each stage, by interval.
fn over_time(intervals: &[IntervalOutcome], api: &str, drawn: &[&str]) -> String {
    let over_time = OverTime::new(intervals);
    let timed: Vec<(&IntervalOutcome, f64)> =
        over_time.whole_intervals().filter_map(|interval| Some((interval, whole(interval, api)?))).collect();
    if timed.len() < 2 {
        return String::new();
    }
    let line = |stage: &&str| {
        let mean = |(interval, requests): &(&IntervalOutcome, f64)| {
            let found = interval.stages.iter().find(|part| part.api == api && part.stage == **stage);
            let sum_ns = found.map_or(0, |part| part.sum_ns);
            (interval.start + interval.seconds, sum_ns as f64 / requests / 1e6)
        };
        Line { name: (*stage).to_owned(), points: timed.iter().map(mean).collect() }
    };
    let lines: Vec<Line> = drawn.iter().map(line).collect();
    let highest = |at: usize| lines.iter().map(|line| line.points[at].1).sum::<f64>();
    let high = (0..timed.len()).map(highest).fold(0.0, f64::max);
    let chart = over_time.chart(Axis::linear(high), "ms per request, on average", &format_decimal);
    chart.areas(&lines, &tips_of(&lines, &|ms| format_ms(ms * 1e6)))
}

/// The number of timed requests in an interval; `None` if no request was timed.
fn whole(interval: &IntervalOutcome, api: &str) -> Option<f64> {
    let whole = interval.stages.iter().find(|part| part.api == api && part.stage == WHOLE)?;
    (whole.count > 0).then_some(whole.count as f64)
}

/// The beginning of the table.
const HEAD: &str = "<div class=\"wide\"><table class=\"numbers\"><tr><th>stage</th><th>requests timed</th>\
                    <th>mean over all</th><th>p50</th><th>p99</th><th class=\"about\">what happens</th></tr>";

/// The end of the table, and how to read it.
const FOOT: &str = "</table></div><p class=\"soft\">Timed by the broker for one request in eight, during the measured \
                    part. p50 and p99 are estimates from buckets of powers of two, over the requests that passed the \
                    stage. Time that a fetch waits for records, as its client asked, isn't drawn.</p>";

/// What happens in a stage.
fn about(stage: &str) -> &'static str {
    match stage {
        "read" => "the bytes of the request arrive",
        "line" => "the request waits for its turn",
        "decode" => "the request is decoded and checked",
        "append" => "the records are copied into the log",
        "queue" => "the records wait for the leader's next flush",
        "write" => "the leader writes the records",
        "flush" => "the leader's disk makes the records durable",
        "replicate" => "the followers need this much longer to fetch and confirm the records",
        "wait" => "the fetch waits for records, or reads them from a file",
        "answer" => "the response is built",
        "send" => "the response waits for earlier responses, and is sent",
        _ => "",
    }
}

fn table(whole: &StageOutcome, parts: &[&StageOutcome], drawn: &[&str]) -> String {
    let mut html = HEAD.to_owned();
    for part in parts.iter().copied().chain([whole]) {
        let colour = drawn.iter().position(|stage| *stage == part.stage);
        let _ = write!(
            html,
            "<tr><td>{}{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td class=\"about\">{}</td></tr>",
            colour.map_or_else(String::new, mark),
            escape(&part.stage),
            format_count(part.count),
            format_ms(part.sum_ns as f64 / whole.count.max(1) as f64),
            format_ms(part.p50_ns as f64),
            format_ms(part.p99_ns as f64),
            about(&part.stage)
        );
    }
    html + FOOT
}

/// Renders the legend's square in the colour of the chart's `nth` area.
fn mark(nth: usize) -> String {
    format!(
        "<svg class=\"mark\" viewBox=\"0 0 10 10\"><path class=\"area a{nth}\" d=\"M0 0h10v10h-10Z\"/></svg> "
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage(stage: &str, count: u64, sum_ns: u64) -> StageOutcome {
        StageOutcome {
            api: "fetch".to_owned(),
            stage: stage.to_owned(),
            count,
            sum_ns,
            p50_ns: 1000,
            p99_ns: 9000,
        }
    }

    #[test]
    fn stages_stand_on_each_other_and_have_their_colours() {
        let stages = vec![
            stage("read", 10, 10_000_000),
            stage("wait", 5, 900_000_000),
            stage("send", 10, 30_000_000),
            stage("total", 10, 940_000_000),
        ];
        let interval = |start| IntervalOutcome {
            start,
            seconds: 1.0,
            stages: stages.clone(),
            ..IntervalOutcome::default()
        };
        let phase = PhaseOutcome {
            stages: stages.clone(),
            intervals: vec![interval(0.0), interval(1.0)],
            ..Default::default()
        };
        let html = stages_section(&phase);
        assert_eq!(html.matches("class=\"area a1\"").count(), 2, "the area of send, and its mark: {html}");
        assert_eq!(html.matches("class=\"area a2\"").count(), 0, "the wait isn't drawn");
        assert!(html.contains("94.00 ms") && html.contains(">wait<"), "{html}");
        assert_eq!(stages_section(&PhaseOutcome::default()), "");
    }

    #[test]
    fn a_spike_in_a_short_last_interval_leaves_the_scale_alone() {
        let interval = |start, seconds, sum_ns| IntervalOutcome {
            start,
            seconds,
            stages: vec![stage("send", 1, sum_ns), stage("total", 1, sum_ns)],
            ..IntervalOutcome::default()
        };
        let intervals =
            [interval(0.0, 1.0, 2_000_000), interval(1.0, 1.0, 2_000_000), interval(2.0, 0.01, 900_000_000)];
        let svg = over_time(&intervals, "fetch", &["send"]);
        assert!(svg.contains("send: 2.00 ms") && !svg.contains(">800<"), "{svg}");
    }

    #[test]
    fn every_stage_of_the_broker_is_explained() {
        assert!(ringlog_metrics::STAGES.iter().all(|stage| !about(stage.name()).is_empty()));
    }
}
