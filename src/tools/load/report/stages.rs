//! Shows how long requests spend in each stage of a broker: a stacked chart over time, and a table as its legend.

use super::outcome::{IntervalOutcome, PhaseOutcome, StageOutcome};
use super::svg::{Axis, Chart, Line};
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
    let timed: Vec<(&IntervalOutcome, f64)> =
        intervals.iter().filter_map(|interval| Some((interval, whole(interval, api)?))).collect();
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
    let end = intervals.iter().map(|interval| interval.start + interval.seconds).fold(0.0, f64::max);
    let aside = intervals.iter().filter(|interval| interval.part != "measured");
    let chart = Chart {
        x: Axis::span(0.0, end),
        y: Axis::linear(high),
        labels: ("seconds (shaded: not measured)", "ms per request, on average"),
        x_text: &|value| format!("{value}"),
        y_text: &format_decimal,
        x_ticks: None,
        shaded: aside.map(|interval| (interval.start, interval.start + interval.seconds)).collect(),
    };
    chart.areas(&lines)
}

/// The number of timed requests in an interval; `None` if no request was timed.
fn whole(interval: &IntervalOutcome, api: &str) -> Option<f64> {
    let whole = interval.stages.iter().find(|part| part.api == api && part.stage == WHOLE)?;
    (whole.count > 0).then_some(whole.count as f64)
}

/// The beginning of the table.
const HEAD: &str = "<table class=\"numbers\"><tr><th>stage</th><th>requests timed</th><th>mean over all</th>\
                    <th>p50</th><th>p99</th></tr>";

/// The end of the table, and how to read it.
const FOOT: &str = "</table><p class=\"soft\">Timed by the broker for one request in eight, during the measured \
                    part. p50 and p99 are estimates from buckets of powers of two, over the requests that passed the \
                    stage. Time that a fetch waits for records, as its client asked, isn't drawn.</p>";

fn table(whole: &StageOutcome, parts: &[&StageOutcome], drawn: &[&str]) -> String {
    let mut html = HEAD.to_owned();
    for part in parts.iter().copied().chain([whole]) {
        let colour = drawn.iter().position(|stage| *stage == part.stage);
        let _ = write!(
            html,
            "<tr><td>{}{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
            colour.map_or_else(String::new, mark),
            escape(&part.stage),
            format_count(part.count),
            format_ms(part.sum_ns as f64 / whole.count.max(1) as f64),
            format_ms(part.p50_ns as f64),
            format_ms(part.p99_ns as f64)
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
}
