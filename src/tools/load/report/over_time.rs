//! Charts of one phase over time.

use super::outcome::IntervalOutcome;
use super::svg::{Axis, Chart, Line, Mark, Tip, failed_limits};
use super::units::{format_bytes, format_count, format_decimal, format_ms};
use ringlog_base::Order;
use ringlog_generator::measure::heat_floor_ns;

/// The intervals of a phase.
pub(super) struct OverTime<'a> {
    intervals: &'a [IntervalOutcome],
}

fn whole_number(value: f64) -> String {
    format_count(value as u64)
}

/// For each time at which one of the lines has a point, the values of all lines.
pub(super) fn tips_of(lines: &[Line], text: &dyn Fn(f64) -> String) -> Vec<Tip> {
    let mut points: Vec<(f64, usize, f64)> = lines
        .iter()
        .enumerate()
        .flat_map(|(nth, line)| line.points.iter().map(move |(x, y)| (*x, nth, *y)))
        .collect();
    points.order_by(|a, b| a.0.total_cmp(&b.0));
    let tip = |same: &[(f64, usize, f64)]| Tip {
        x: same[0].0,
        title: format!("at {:.2} s", same[0].0),
        rows: same
            .iter()
            .map(|(_, nth, y)| (Some(*nth), format!("{}: {}", lines[*nth].name, text(*y))))
            .collect(),
        peak: same.iter().map(|(_, _, y)| *y).sum(),
    };
    points.chunk_by(|a, b| a.0.total_cmp(&b.0).is_eq()).map(tip).collect()
}

impl<'a> OverTime<'a> {
    pub(super) fn new(intervals: &'a [IntervalOutcome]) -> Self {
        OverTime { intervals }
    }

    /// The intervals without a last one that was cut short, whose rates and means would be misleading.
    pub(super) fn whole_intervals(&self) -> impl Iterator<Item = &'a IntervalOutcome> {
        let longest = self.intervals.iter().map(|interval| interval.seconds).fold(0.0, f64::max);
        self.intervals.iter().filter(move |interval| interval.seconds > longest / 2.0)
    }

    pub(super) fn chart<'b>(&self, y: Axis, label: &'b str, y_text: &'b dyn Fn(f64) -> String) -> Chart<'b> {
        let end = self.intervals.iter().map(|interval| interval.start + interval.seconds).fold(0.0, f64::max);
        let aside = self.intervals.iter().filter(|interval| interval.part != "measured");
        Chart {
            x: Axis::span(0.0, end),
            y,
            labels: ("seconds (shaded: not measured)", label),
            x_text: &format_decimal,
            y_text,
            shaded: aside.map(|interval| (interval.start, interval.start + interval.seconds)).collect(),
            x_marks: Vec::new(),
            y_marks: Vec::new(),
        }
    }

    fn line(&self, name: &str, value: impl Fn(&IntervalOutcome) -> Option<f64>) -> Option<Line> {
        let points: Vec<(f64, f64)> = self
            .whole_intervals()
            .filter_map(|interval| Some((interval.start + interval.seconds, value(interval)?)))
            .collect();
        let counts = points.iter().any(|(_, value)| *value > 0.0);
        counts.then(|| Line { name: name.to_owned(), points })
    }

    /// Draws the lines that exist, with the limits of gates; nothing if no line exists.
    fn draw(
        &self,
        label: &str,
        text: fn(f64) -> String,
        lines: Vec<Option<Line>>,
        gates: Vec<Mark>,
    ) -> String {
        let lines: Vec<Line> = lines.into_iter().flatten().collect();
        if lines.is_empty() {
            return String::new();
        }
        let values = lines.iter().flat_map(|line| line.points.iter().map(|(_, value)| *value));
        let high = values.chain(failed_limits(&gates)).fold(0.0, f64::max);
        let chart = Chart { y_marks: gates, ..self.chart(Axis::linear(high), label, &text) };
        chart.lines(&lines, &tips_of(&lines, &text))
    }

    pub(super) fn heat_map(&self) -> String {
        let rows = || self.intervals.iter().flat_map(|interval| interval.heat.iter());
        let Some(most) = rows().map(|(_, count)| (*count).max(2)).max() else { return String::new() };
        let range = |row: u16| [row, row + 1].map(|row| heat_floor_ns(usize::from(row)));
        let (mut cells, mut tips) = (Vec::new(), Vec::new());
        for interval in self.intervals {
            let (start, end) = (interval.start, interval.start + interval.seconds);
            for (row, records) in &interval.heat {
                let strength = 0.08 + 0.92 * f64::from(*records).ln_1p() / f64::from(most).ln_1p();
                let [low, high] = range(*row);
                cells.push(([start, end, low / 1e6, high / 1e6], strength));
            }
            let fullest = interval.heat.iter().max_by_key(|(_, records)| *records);
            let (Some(fullest), Some(slowest)) = (fullest, interval.heat.last()) else { continue };
            let rows = [("most", fullest), ("slowest", slowest)].map(|(what, (row, records))| {
                let [low, high] = range(*row).map(format_ms);
                (None, format!("{what}: {} from {low} to {high}", format_count(u64::from(*records))))
            });
            let title = format!("{start:.2} to {end:.2} s");
            tips.push(Tip {
                x: f64::midpoint(start, end),
                title,
                rows: rows.into(),
                peak: f64::from(slowest.0),
            });
        }
        let axis = Axis::log_around(rows().flat_map(|(row, _)| range(*row)).map(|ns| ns / 1e6));
        let caption = "<p class=\"soft\">The stronger the colour, the more records had this latency.</p>";
        caption.to_owned() + &self.chart(axis, "ms", &format_decimal).heat(&cells, &tips)
    }

    pub(super) fn latencies(&self, [service, ack, e2e]: [&str; 3], gates: Vec<Mark>) -> String {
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
        let values = lines.iter().flat_map(|line| line.points.iter().map(|(_, value)| *value));
        let axis = Axis::log_around(values.chain(failed_limits(&gates)));
        let chart = Chart { y_marks: gates, ..self.chart(axis, "ms", &format_decimal) };
        chart.lines(&lines, &tips_of(&lines, &|ms| format_ms(ms * 1e6)))
    }

    /// Charts of the rates that the phase has. The limits of gates are on bytes, and on the phase's main rate.
    pub(super) fn throughput(&self, byte_gates: Vec<Mark>, mut rate_gates: Vec<Mark>) -> String {
        let rate = |name: &str, flow: fn(&IntervalOutcome) -> u64| {
            self.line(name, |interval| Some(flow(interval) as f64 / interval.seconds))
        };
        let mut counts = |label: &str, lines: Vec<Option<Line>>| {
            let has_lines = lines.iter().any(Option::is_some);
            let gates = if has_lines { std::mem::take(&mut rate_gates) } else { Vec::new() };
            self.draw(label, whole_number, lines, gates)
        };
        let bytes = vec![rate("acknowledged", |at| at.acked.bytes), rate("received", |at| at.received.bytes)];
        let records =
            vec![rate("acknowledged", |at| at.acked.records), rate("received", |at| at.received.records)];
        [
            counts("connections per second", vec![rate("connections", |at| at.churned)]),
            counts("transactions per second", vec![rate("transactions", |at| at.transactions)]),
            self.draw("bytes per second", format_bytes, bytes, byte_gates),
            counts("records per second", records),
        ]
        .concat()
    }

    pub(super) fn cpu(&self) -> String {
        let broker =
            self.line("broker", |interval| Some(interval.broker_cpu_seconds? / interval.seconds * 100.0));
        let own =
            self.line("generator's busiest thread", |interval| Some(interval.generator_cpu_share * 100.0));
        self.draw("share of a processor", |value| format!("{value:.0} %"), vec![broker, own], Vec::new())
    }

    pub(super) fn memory(&self, gates: Vec<Mark>) -> String {
        let line = self
            .line("RSS", |interval| interval.broker_rss_bytes.filter(|rss| *rss > 0).map(|rss| rss as f64));
        self.draw("broker's RSS", format_bytes, vec![line], gates)
    }

    pub(super) fn flushes(&self) -> String {
        let line = self.line("flushes", |interval| Some(interval.flushes? as f64 / interval.seconds));
        self.draw("flushes per second", whole_number, vec![line], Vec::new())
    }
}
