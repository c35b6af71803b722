//! Draws charts as SVG: lines, bars, stacked areas and heat maps. The style sheet of the page has the colours, and
//! shows the values under the pointer, so the page needs no script.

use crate::gate::escape;
use std::fmt::Write as _;

/// Size of a chart, and the margins around its plot.
const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 300.0;
const LEFT: f64 = 78.0;
const RIGHT: f64 = 36.0;
const TOP: f64 = 32.0;
const BOTTOM: f64 = 40.0;

/// Approximate width of a letter in the legend, and of the space beside each name.
const LETTER: f64 = 6.5;
const LEGEND_GAP: f64 = 46.0;

/// A logarithmic axis that spans fewer decades than this also has ticks at 2 and 5.
const FEW_DECADES: f64 = 3.0;

/// Approximate number of ticks on a linear axis.
const TICKS: f64 = 6.0;

/// Number of colours in the style sheet.
const COLOURS: usize = 10;

/// Height of a line of text.
const TEXT_LINE: f64 = 16.0;

/// The most places of a chart that show values under the pointer. The limit keeps the page of a long run small.
const TIPS_MAX: usize = 150;

/// A bar is at least this high, so that a single slow record among millions is visible.
const BAR_MIN: f64 = 2.0;

/// Maps values to positions on an axis.
#[derive(Clone, Copy, Debug)]
pub(super) struct Axis {
    low: f64,
    high: f64,
    log: bool,
}

impl Axis {
    /// A linear axis from 0 to `high`.
    pub(super) fn linear(high: f64) -> Self {
        Axis { low: 0.0, high: if high > 0.0 { high * 1.05 } else { 1.0 }, log: false }
    }

    /// A logarithmic axis between two values above 0, widened to the next 1, 2 or 5 of a decade.
    pub(super) fn log(low: f64, high: f64) -> Self {
        let low = low.max(1e-9);
        let steps = |value: f64| {
            let decade = 10_f64.powi(value.log10().floor() as i32);
            [1.0, 2.0, 5.0, 10.0].map(|step| step * decade)
        };
        let below = steps(low).into_iter().rfind(|step| *step <= low).unwrap_or(low);
        let high = high.max(low * 10.0);
        let above = steps(high).into_iter().find(|step| *step >= high).unwrap_or(high);
        Axis { low: below, high: above, log: true }
    }

    /// A logarithmic axis for all of these values that are above 0.
    pub(super) fn log_around(values: impl Iterator<Item = f64>) -> Self {
        let ranges = values.filter(|value| *value > 0.0).map(|value| (value, value));
        let (low, high) = ranges.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))).unwrap_or((1.0, 1.0));
        Axis::log(low, high)
    }

    /// A linear axis that covers exactly this range.
    pub(super) fn span(low: f64, high: f64) -> Self {
        Axis { low, high: if high > low { high } else { low + 1.0 }, log: false }
    }

    /// The position of a value on the axis, from 0 to 1.
    fn place(self, value: f64) -> f64 {
        let at = |value: f64| if self.log { value.max(self.low).log10() } else { value };
        ((at(value) - at(self.low)) / (at(self.high) - at(self.low))).clamp(0.0, 1.0)
    }

    fn marks_within(self, marks: &[Mark]) -> impl Iterator<Item = &Mark> {
        marks.iter().filter(move |mark| (self.low..=self.high).contains(&mark.value))
    }

    fn ticks(self) -> Vec<f64> {
        if self.log {
            let (low, high) = (self.low.log10().floor() as i32, self.high.log10().ceil() as i32);
            let few = self.high.log10() - self.low.log10() < FEW_DECADES;
            let steps: &[f64] = if few { &[1.0, 2.0, 5.0] } else { &[1.0] };
            let all = (low..=high).flat_map(|power| steps.iter().map(move |step| step * 10_f64.powi(power)));
            let near = self.low * (1.0 - 1e-9)..=self.high * (1.0 + 1e-9);
            return all.filter(|tick| near.contains(tick)).collect();
        }
        let rough = (self.high - self.low) / TICKS;
        let power = 10_f64.powf(rough.log10().floor());
        let step =
            [1.0, 2.0, 5.0, 10.0].into_iter().map(|f| f * power).find(|step| *step >= rough).unwrap_or(rough);
        let first = (self.low / step).ceil() as i64;
        let last = (self.high / step).floor() as i64;
        (first..=last).map(|nth| nth as f64 * step).collect()
    }
}

/// One line or area of a chart.
pub(super) struct Line {
    /// The name in the legend.
    pub(super) name: String,
    pub(super) points: Vec<(f64, f64)>,
}

/// A labelled line across a chart.
#[derive(Clone)]
pub(super) struct Mark {
    pub(super) value: f64,
    pub(super) label: String,
    /// If the line is the limit of a gate: whether the gate holds.
    pub(super) holds: Option<bool>,
}

/// The limits of failed gates. Only these widen an axis: a generous limit would flatten the data.
pub(super) fn failed_limits(marks: &[Mark]) -> impl Iterator<Item = f64> {
    marks.iter().filter(|mark| mark.holds == Some(false)).map(|mark| mark.value)
}

/// What a chart shows while the pointer is near a place of its x axis.
pub(super) struct Tip {
    pub(super) x: f64,
    pub(super) title: String,
    /// Lines of text, each with the number of the line or area whose colour it has.
    pub(super) rows: Vec<(Option<usize>, String)>,
    /// If a chart has too many tips, the one with the highest peak stands for its neighbours.
    pub(super) peak: f64,
}

pub(super) struct Chart<'a> {
    pub(super) x: Axis,
    pub(super) y: Axis,
    /// Titles of the axes.
    pub(super) labels: (&'a str, &'a str),
    /// Functions that format the tick labels of the axes.
    pub(super) x_text: &'a dyn Fn(f64) -> String,
    pub(super) y_text: &'a dyn Fn(f64) -> String,
    /// Shaded ranges of the x axis, which mark the intervals that don't count in the results.
    pub(super) shaded: Vec<(f64, f64)>,
    /// Vertical and horizontal lines.
    pub(super) x_marks: Vec<Mark>,
    pub(super) y_marks: Vec<Mark>,
}

impl Chart<'_> {
    fn x(&self, value: f64) -> f64 {
        LEFT + self.x.place(value) * (WIDTH - LEFT - RIGHT)
    }

    fn y(&self, value: f64) -> f64 {
        HEIGHT - BOTTOM - self.y.place(value) * (HEIGHT - TOP - BOTTOM)
    }

    /// Draws lines with a legend.
    pub(super) fn lines(&self, lines: &[Line], tips: &[Tip]) -> String {
        let mut svg = self.open();
        for (nth, line) in lines.iter().enumerate() {
            let mut path = String::new();
            for (at, (x, y)) in line.points.iter().enumerate() {
                let _ =
                    write!(path, "{}{:.1} {:.1}", if at == 0 { "M" } else { "L" }, self.x(*x), self.y(*y));
            }
            let _ = write!(svg, "<path class=\"line c{}\" d=\"{path}\"/>", nth % COLOURS);
        }
        // The legend is above the plot, where it can't overlap a line.
        let (mut x, y) = (LEFT, TOP - 12.0);
        for (nth, line) in lines.iter().enumerate().filter(|_| lines.len() > 1) {
            let _ = write!(
                svg,
                "<path class=\"line c{}\" d=\"M{x:.0} {:.0}h18\"/><text x=\"{:.0}\" y=\"{y:.0}\">{}</text>",
                nth % COLOURS,
                y - 4.0,
                x + 24.0,
                escape(&line.name)
            );
            x += LEGEND_GAP + LETTER * line.name.chars().count() as f64;
        }
        self.close(svg, tips)
    }

    /// Draws stacked areas: the values of each line are added to those of the lines before it.
    pub(super) fn areas(&self, lines: &[Line], tips: &[Tip]) -> String {
        let mut svg = self.open();
        let mut floor: Vec<(f64, f64)> = lines
            .first()
            .map(|line| line.points.iter().map(|(x, _)| (*x, 0.0)).collect())
            .unwrap_or_default();
        for (nth, line) in lines.iter().enumerate() {
            let top: Vec<(f64, f64)> =
                floor.iter().zip(&line.points).map(|((x, low), (_, more))| (*x, low + more)).collect();
            let corners = top.iter().chain(floor.iter().rev());
            let path: Vec<String> =
                corners.map(|(x, y)| format!("{:.1} {:.1}", self.x(*x), self.y(*y))).collect();
            let _ = write!(svg, "<path class=\"area a{nth}\" d=\"M{}Z\"/>", path.join("L"));
            floor = top;
        }
        self.close(svg, tips)
    }

    /// Draws rectangles (x from, x to, y from, y to), each with an opacity between 0 and 1.
    pub(super) fn heat(&self, cells: &[([f64; 4], f64)], tips: &[Tip]) -> String {
        let mut svg = self.open();
        for ([left, right, low, high], strength) in cells {
            let (x, y) = (self.x(*left), self.y(*high));
            let (width, height) = (self.x(*right) - x + 0.4, self.y(*low) - y + 0.4);
            let _ = write!(
                svg,
                "<rect class=\"heat\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" \
                 opacity=\"{strength:.2}\"/>"
            );
        }
        self.close(svg, tips)
    }

    /// Draws bars (x from, x to, y).
    pub(super) fn bars(&self, bars: &[[f64; 3]], tips: &[Tip]) -> String {
        let mut svg = self.open();
        for [left, right, value] in bars {
            let (x, height) = (self.x(*left), (HEIGHT - BOTTOM - self.y(*value)).max(BAR_MIN));
            let _ = write!(
                svg,
                "<rect class=\"bar\" x=\"{x:.1}\" y=\"{:.1}\" width=\"{:.1}\" height=\"{height:.1}\"/>",
                HEIGHT - BOTTOM - height,
                (self.x(*right) - x) * 0.9
            );
        }
        self.close(svg, tips)
    }

    /// Ends a chart with what lies above the data: the marks, and the values under the pointer.
    fn close(&self, mut svg: String, tips: &[Tip]) -> String {
        let vertical = self.x.marks_within(&self.x_marks).enumerate().map(|(nth, mark)| {
            let x = self.x(mark.value);
            (mark, format!("M{x:.1} {TOP}V{}", HEIGHT - BOTTOM), x, TOP + TEXT_LINE * (nth as f64 + 0.8))
        });
        let horizontal = self.y.marks_within(&self.y_marks).enumerate().map(|(nth, mark)| {
            let y = self.y(mark.value);
            let x = LEFT + (WIDTH - LEFT - RIGHT) * (nth % 4) as f64 / 4.0;
            (mark, format!("M{LEFT} {y:.1}H{}", WIDTH - RIGHT), x, (y - 5.0).max(TOP + TEXT_LINE))
        });
        for (mark, path, x, y) in vertical.chain(horizontal) {
            let class = mark.holds.map_or("", |holds| if holds { " held" } else { " failed" });
            let x = beside(x, LETTER * mark.label.chars().count() as f64, 5.0);
            let _ = write!(
                svg,
                "<g class=\"limit{class}\"><path d=\"{path}\"/><text x=\"{x:.0}\" y=\"{y:.0}\">{}</text></g>",
                escape(&mark.label)
            );
        }
        let groups = tips.chunks(tips.len().div_ceil(TIPS_MAX).max(1));
        let shown: Vec<&Tip> =
            groups.filter_map(|group| group.iter().max_by(|a, b| a.peak.total_cmp(&b.peak))).collect();
        let mut left = LEFT;
        for (nth, tip) in shown.iter().enumerate() {
            let x = self.x(tip.x);
            let right = shown.get(nth + 1).map_or(WIDTH - RIGHT, |next| f64::midpoint(x, self.x(next.x)));
            let _ = write!(
                svg,
                "<g class=\"at\"><path class=\"zone\" d=\"M{left:.1} {TOP}H{right:.1}V{}H{left:.1}Z\"/>{}</g>",
                HEIGHT - BOTTOM,
                tip_box(tip, x)
            );
            left = right;
        }
        svg + "</svg>"
    }

    fn open(&self) -> String {
        let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\">");
        for (from, to) in &self.shaded {
            let (x, end) = (self.x(*from), self.x(*to));
            let _ = write!(
                svg,
                "<rect class=\"shade\" x=\"{x:.1}\" y=\"{TOP}\" width=\"{:.1}\" height=\"{:.1}\"/>",
                (end - x).max(0.0),
                HEIGHT - TOP - BOTTOM
            );
        }
        for tick in self.y.ticks() {
            let y = self.y(tick);
            let _ = write!(
                svg,
                "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{}\"/><text class=\"end\" x=\"{}\" y=\"{:.1}\">{}</text>",
                WIDTH - RIGHT,
                LEFT - 6.0,
                y + 4.0,
                (self.y_text)(tick)
            );
        }
        for tick in self.x.ticks() {
            let x = self.x(tick);
            let _ = write!(
                svg,
                "<path class=\"grid\" d=\"M{x:.1} {TOP}V{}\"/><text class=\"mid\" x=\"{x:.1}\" y=\"{}\">{}</text>",
                HEIGHT - BOTTOM,
                HEIGHT - BOTTOM + 16.0,
                (self.x_text)(tick)
            );
        }
        let _ = write!(
            svg,
            "<text class=\"mid label\" x=\"{:.0}\" y=\"{}\">{}</text>\
             <text class=\"mid label\" transform=\"translate(13 {:.0}) rotate(-90)\">{}</text>",
            f64::midpoint(LEFT, WIDTH - RIGHT),
            HEIGHT - 6.0,
            escape(self.labels.0),
            f64::midpoint(TOP, HEIGHT - BOTTOM),
            self.labels.1
        );
        svg
    }
}

/// Where something of this width begins: to the right of `x` if there is room, otherwise to its left.
fn beside(x: f64, width: f64, gap: f64) -> f64 {
    if x + gap + width <= WIDTH { x + gap } else { x - gap - width }
}

/// A vertical line at `x`, and a box with the tip's text beside it.
fn tip_box(tip: &Tip, x: f64) -> String {
    let texts = tip.rows.iter().map(|(_, text)| text).chain([&tip.title]);
    let width = 34.0 + LETTER * texts.map(|text| text.chars().count()).max().unwrap_or(0) as f64;
    let mut svg = format!(
        "<g class=\"tip\"><path class=\"rule\" d=\"M{x:.1} {TOP}V{}\"/><g transform=\"translate({:.0} {TOP})\">\
         <rect width=\"{width:.0}\" height=\"{}\" rx=\"4\"/><text class=\"head\" x=\"8\" y=\"{TEXT_LINE}\">{}</text>",
        HEIGHT - BOTTOM,
        beside(x, width, 10.0),
        TEXT_LINE * (tip.rows.len() as f64 + 1.5),
        escape(&tip.title)
    );
    for (nth, (colour, text)) in tip.rows.iter().enumerate() {
        let square =
            colour.map_or_else(String::new, |nth| format!("<tspan class=\"a{}\">■ </tspan>", nth % COLOURS));
        let y = TEXT_LINE * (nth as f64 + 2.0);
        let _ = write!(svg, "<text x=\"8\" y=\"{y}\">{square}{}</text>", escape(text));
    }
    svg + "</g></g>"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_their_places() {
        let log = Axis::log(0.02, 700.0);
        assert_eq!((log.low, log.high), (0.02, 1000.0));
        assert!((log.place(20.0) - 3.0 / 50_000_f64.log10()).abs() < 1e-9);
        assert_eq!(log.ticks(), [0.1, 1.0, 10.0, 100.0, 1000.0]);
        assert_eq!(Axis::log(3.0, 40.0).ticks(), [2.0, 5.0, 10.0, 20.0, 50.0]);
        let linear = Axis::linear(100.0);
        assert!((linear.place(52.5) - 0.5).abs() < 1e-9 && linear.place(-3.0) == 0.0);
        assert_eq!(linear.ticks(), [0.0, 20.0, 40.0, 60.0, 80.0, 100.0]);
        assert_eq!(Axis::linear(0.0).ticks().len(), 6);
    }

    fn text(value: f64) -> String {
        format!("{value}")
    }

    fn chart() -> Chart<'static> {
        Chart {
            x: Axis::span(0.0, 10.0),
            y: Axis::linear(5.0),
            labels: ("time", "rate"),
            x_text: &text,
            y_text: &text,
            shaded: vec![(0.0, 2.0)],
            x_marks: Vec::new(),
            y_marks: Vec::new(),
        }
    }

    #[test]
    fn a_long_run_has_few_tips_and_keeps_that_of_a_spike() {
        let tip = |nth: u32| {
            let peak = if nth == 1234 { 9.0 } else { 1.0 };
            Tip { x: f64::from(nth) / 360.0, title: format!("at {nth} s"), rows: Vec::new(), peak }
        };
        let svg = chart().lines(&[], &(0..3600).map(tip).collect::<Vec<_>>());
        assert_eq!(svg.matches("class=\"tip\"").count(), TIPS_MAX);
        assert!(svg.contains(">at 1234 s<"));
    }

    #[test]
    fn the_smallest_bar_is_visible() {
        let svg = chart().bars(&[[0.0, 1.0, 1e-6]], &[]);
        assert!(svg.contains("y=\"258.0\" width=\"70.7\" height=\"2.0\""), "{svg}");
    }

    #[test]
    fn a_chart_draws_what_it_is_given() {
        let chart = chart();
        let line = |name: &str| Line { name: name.to_owned(), points: vec![(0.0, 0.0), (10.0, 5.25)] };
        let svg = chart.lines(&[line("a<b"), line("c")], &[]);
        assert!(svg.contains("d=\"M78.0 260.0L864.0 32.0\"") && svg.contains("a&lt;b"), "{svg}");
        assert!(svg.starts_with("<svg") && svg.ends_with("</svg>") && svg.contains("class=\"shade\""));
        let stacked = chart
            .areas(&[line("a"), Line { name: "b".to_owned(), points: vec![(0.0, 1.0), (10.0, 0.0)] }], &[]);
        assert!(
            stacked.contains("class=\"area a1\" d=\"M78.0 216.6L864.0 32.0L864.0 32.0L78.0 260.0Z\""),
            "{stacked}"
        );
        assert_eq!(chart.heat(&[([0.0, 1.0, 0.0, 1.0], 0.5)], &[]).matches("class=\"heat\"").count(), 1);
    }
}
