//! Charts of how the latencies of a phase are distributed: histograms and percentile curves.

use super::latency::{Latency, bar_range_ns};
use super::svg::{Axis, Chart, Line, Mark, Tip, failed_limits};
use super::units::{format_count, format_decimal, format_ms};

/// A latency histogram to draw.
pub(super) struct Shown<'a> {
    /// The name in legends.
    pub(super) name: String,
    pub(super) latency: &'a Latency,
    /// The limits that gates set for this histogram, in ms.
    pub(super) gates: Vec<Mark>,
}

/// The percentiles whose values appear under the pointer, besides the maximum.
const PERCENTILES: [f64; 14] =
    [0.0, 25.0, 50.0, 75.0, 90.0, 95.0, 98.0, 99.0, 99.5, 99.8, 99.9, 99.95, 99.99, 99.999];

/// A logarithmic axis in ms for all values, and for the limits of failed gates.
fn axis_for(shown: &[Shown<'_>], values_ns: impl Iterator<Item = f64>) -> Axis {
    let limits = shown.iter().flat_map(|one| failed_limits(&one.gates));
    Axis::log_around(values_ns.map(|ns| ns / 1e6).chain(limits))
}

/// Draws a histogram for each of `shown`, all with the same axis of latency.
pub(super) fn histograms(shown: &[Shown<'_>]) -> String {
    let edges = shown.iter().flat_map(|one| one.latency.bars.iter().flat_map(|(bar, _)| bar_range_ns(*bar)));
    let axis = axis_for(shown, edges);
    shown.iter().filter(|one| !one.latency.bars.is_empty()).map(|one| histogram(one, axis)).collect()
}

fn histogram(Shown { name, latency, gates }: &Shown<'_>, axis: Axis) -> String {
    let percent = |count: u64| count as f64 * 100.0 / latency.count.max(1) as f64;
    let (mut bars, mut tips, mut so_far) = (Vec::new(), Vec::new(), 0);
    for (bar, count) in &latency.bars {
        let [low, high] = bar_range_ns(*bar);
        so_far += count;
        bars.push([low / 1e6, high / 1e6, percent(*count)]);
        let rows = vec![
            (None, format!("{} values, {:.3} %", format_count(*count), percent(*count))),
            (None, format!("{:.3} % are below {}", percent(so_far), format_ms(high))),
        ];
        let title = format!("{} to {}", format_ms(low), format_ms(high));
        tips.push(Tip { x: (low * high).sqrt() / 1e6, title, rows, peak: percent(*count) });
    }
    let usual = [("p50", latency.p50_ns), ("p99", latency.p99_ns)].map(|(name, ns)| Mark {
        value: ns as f64 / 1e6,
        label: name.to_owned(),
        holds: None,
    });
    let chart = Chart {
        x: axis,
        y: Axis::linear(bars.iter().map(|[_, _, percent]| *percent).fold(0.0, f64::max)),
        labels: (&format!("{name}, ms"), "% of the values"),
        x_text: &format_decimal,
        y_text: &format_decimal,
        shaded: Vec::new(),
        x_marks: usual.into_iter().chain(gates.iter().cloned()).collect(),
        y_marks: Vec::new(),
    };
    chart.bars(&bars, &tips)
}

/// Draws percentile curves. The x axis is 1 / (1 - quantile), and both axes are logarithmic.
pub(super) fn percentile_curves(shown: &[Shown<'_>]) -> String {
    let most = shown.iter().map(|one| one.latency.count).max().unwrap_or(1).max(10) as f64;
    let place = |quantile: f64, count: f64| if quantile < 1.0 { 1.0 / (1.0 - quantile) } else { count };
    let nines = |value: f64| match (1.0 - 1.0 / value) * 100.0 {
        percent if percent < 0.1 => "min".to_owned(),
        percent => format!("{}%", format!("{percent:.5}").trim_end_matches('0').trim_end_matches('.')),
    };
    let chart = Chart {
        x: Axis::log(1.0, most),
        y: axis_for(shown, shown.iter().flat_map(|one| one.latency.curve.iter().map(|(_, ns)| *ns as f64))),
        labels: ("percentile", "ms"),
        x_text: &nines,
        y_text: &format_decimal,
        shaded: Vec::new(),
        x_marks: Vec::new(),
        y_marks: shown.iter().flat_map(|one| one.gates.clone()).collect(),
    };
    let line = |Shown { name, latency, .. }: &Shown<'_>| {
        let point = |(quantile, ns): &(f64, u64)| (place(*quantile, latency.count as f64), *ns as f64 / 1e6);
        Line { name: name.clone(), points: latency.curve.iter().map(point).collect() }
    };
    let tip = |percent: f64| {
        let row = |(nth, one): (usize, &Shown<'_>)| {
            (Some(nth), format!("{}: {}", one.name, format_ms(one.latency.at(percent / 100.0))))
        };
        let title = match percent {
            0.0 => "min".to_owned(),
            100.0 => "max".to_owned(),
            _ => format!("p{percent}"),
        };
        Tip {
            x: place(percent / 100.0, most),
            title,
            rows: shown.iter().enumerate().map(row).collect(),
            peak: 0.0,
        }
    };
    let measured = PERCENTILES.into_iter().filter(|percent| place(percent / 100.0, most) < most);
    let tips: Vec<Tip> = measured.chain([100.0]).map(tip).collect();
    chart.lines(&shown.iter().map(line).collect::<Vec<_>>(), &tips)
}
