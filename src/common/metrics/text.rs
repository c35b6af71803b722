//! The text formats in which Prometheus reads metrics.
//!
//! Sources: "Exposition formats" in the documentation of Prometheus, and OpenMetrics 1.0. In both formats a counter's
//! samples are named `x_total`. Its HELP and TYPE lines use `x_total` in Prometheus's format, but `x` in OpenMetrics.

use super::families::MetricFamily;
use super::table::MetricKind;
use ringlog_base::escape::is_unprintable;
use std::fmt::{Display, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextFormat {
    /// Version 0.0.4 of Prometheus's own format, which all scrapers understand.
    Prometheus,
    /// Version 1.0.0 of OpenMetrics.
    OpenMetrics,
}

impl TextFormat {
    /// Chooses the format for a client by its header `Accept` (RFC 9110, 12.5.1).
    #[must_use]
    pub fn for_client(accept: &str) -> Self {
        let weight = |wanted: &str| {
            let weights = accept.split(',').filter_map(|range| {
                let mut parts = range.split(';').map(str::trim);
                let named = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(wanted));
                let weight =
                    parts.find_map(|part| part.strip_prefix("q=")).map_or(Ok(1.0), str::parse::<f64>);
                weight.ok().filter(|_| named)
            });
            weights.fold(0.0, f64::max)
        };
        let openmetrics = weight("application/openmetrics-text");
        if openmetrics > 0.0 && openmetrics >= weight("text/plain") {
            TextFormat::OpenMetrics
        } else {
            TextFormat::Prometheus
        }
    }

    /// The value of the header `Content-Type`.
    #[must_use]
    pub fn media_type(self) -> &'static str {
        match self {
            TextFormat::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            TextFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Takes a label's name and value, and returns whether the reader may see samples with that label.
type LabelFilter = Box<dyn Fn(&str, &str) -> bool>;

/// Builds the text of a metrics response.
pub struct MetricsText {
    format: TextFormat,
    text: String,
    is_shown: LabelFilter,
}

impl MetricsText {
    #[must_use]
    pub fn new(format: TextFormat) -> Self {
        Self::filtered(format, |_, _| true)
    }

    /// Like `new`, but omits every sample with a label that `is_shown` rejects.
    pub fn filtered(format: TextFormat, is_shown: impl Fn(&str, &str) -> bool + 'static) -> Self {
        MetricsText { format, text: String::new(), is_shown: Box::new(is_shown) }
    }

    /// Begins a metric, whose samples follow.
    pub fn family(&mut self, family: MetricFamily) -> Samples<'_> {
        let (name, MetricFamily { kind, help, .. }) = (family.full_name(), family);
        let described = match (self.format, kind) {
            (TextFormat::OpenMetrics, MetricKind::Counter) => name.trim_end_matches("_total"),
            _ => &name,
        };
        let kind = kind.name();
        let _ = writeln!(self.text, "# HELP {described} {help}\n# TYPE {described} {kind}");
        Samples { text: &mut self.text, name, is_shown: &self.is_shown }
    }

    /// The complete text.
    #[must_use]
    pub fn finish(mut self) -> String {
        if self.format == TextFormat::OpenMetrics {
            self.text.push_str("# EOF\n");
        }
        self.text
    }
}

/// The samples of one metric.
pub struct Samples<'a> {
    text: &'a mut String,
    name: String,
    is_shown: &'a LabelFilter,
}

impl Samples<'_> {
    pub fn sample(&mut self, labels: &[(&str, &dyn Display)], value: impl Display) {
        self.part("", labels, value);
    }

    /// Writes a sample of a histogram. Each bucket is given as its upper bound in seconds and its cumulative count.
    pub fn histogram(
        &mut self,
        labels: &[(&str, &dyn Display)],
        buckets: impl Iterator<Item = (f64, u64)>,
        (count, sum): (u64, f64),
    ) {
        let mut bucket = |bound: &dyn Display, upto: u64| {
            self.part("_bucket", &[labels, &[("le", bound)]].concat(), upto);
        };
        buckets.for_each(|(bound, upto)| bucket(&bound, upto));
        bucket(&"+Inf", count);
        self.part("_sum", labels, sum);
        self.part("_count", labels, count);
    }

    fn part(&mut self, suffix: &str, labels: &[(&str, &dyn Display)], value: impl Display) {
        let start = self.text.len();
        self.text.push_str(&self.name);
        self.text.push_str(suffix);
        for (nth, (name, value)) in labels.iter().enumerate() {
            let before = if nth == 0 { '{' } else { ',' };
            let value = value.to_string();
            if !(self.is_shown)(name, &value) {
                return self.text.truncate(start);
            }
            let _ = write!(self.text, "{before}{name}=\"{}\"", escaped(&value));
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{end} {value}");
    }
}

/// Escapes the value of a label. The formats have no escape for control characters other than the line break, so the
/// value gets a text such as `\u{1b}` instead. If the value already contains `\u{`, its backslash is replaced in the same
/// way. Otherwise two clients could have the same series, which makes a scrape invalid.
fn escaped(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for (at, character) in value.char_indices() {
        match character {
            '\n' => out.push_str("\\n"),
            _ if is_unprintable(character) || value[at..].starts_with("\\u{") => {
                let _ = write!(out, "\\{}", character.escape_unicode());
            }
            '\\' | '"' => out.extend(['\\', character]),
            _ => out.push(character),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_format_that_they_prefer() {
        let scraper =
            "application/openmetrics-text;version=1.0.0;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        assert_eq!(TextFormat::for_client(scraper), TextFormat::OpenMetrics);
        for accept in [
            "",
            "*/*",
            "text/html,*/*;q=0.8",
            "text/plain;version=0.0.4;q=0.5,application/openmetrics-text;q=0.4",
            "application/openmetrics-text;q=0",
            "application/openmetrics-text;q=often",
        ] {
            assert_eq!(TextFormat::for_client(accept), TextFormat::Prometheus, "{accept}");
        }
    }

    fn written(format: TextFormat) -> String {
        let mut text = MetricsText::new(format);
        let family = |name, kind, help| MetricFamily { name, kind, help };
        let mut samples = text.family(family("bytes_total", MetricKind::Counter, "Bytes."));
        samples.sample(&[("topic", &"a\"b\\c\nd"), ("shard", &1)], 7);
        let mut samples = text.family(family("wait_seconds", MetricKind::Histogram, "Waits."));
        samples.histogram(&[("api", &"x")], [(0.001024, 2)].into_iter(), (3, 0.5));
        text.family(family("process_open_fds", MetricKind::Gauge, "Files.")).sample(&[], 4);
        text.finish()
    }

    #[test]
    fn both_formats_are_written_as_their_specifications_say() {
        let expected = r#"# HELP ringlog_bytes_total Bytes.
# TYPE ringlog_bytes_total counter
ringlog_bytes_total{topic="a\"b\\c\nd",shard="1"} 7
# HELP ringlog_wait_seconds Waits.
# TYPE ringlog_wait_seconds histogram
ringlog_wait_seconds_bucket{api="x",le="0.001024"} 2
ringlog_wait_seconds_bucket{api="x",le="+Inf"} 3
ringlog_wait_seconds_sum{api="x"} 0.5
ringlog_wait_seconds_count{api="x"} 3
# HELP process_open_fds Files.
# TYPE process_open_fds gauge
process_open_fds 4
"#;
        assert_eq!(written(TextFormat::Prometheus), expected);
        let description = ["# HELP ringlog_bytes Bytes.", "# TYPE ringlog_bytes counter"].join("\n");
        let openmetrics = expected.lines().skip(2).fold(description, |text, line| text + "\n" + line);
        assert_eq!(written(TextFormat::OpenMetrics), openmetrics + "\n# EOF\n");
    }

    #[test]
    fn labels_have_no_control_characters_and_stay_distinct() {
        assert_eq!(
            ["\x1b", r"\u{1b}", "\r\u{9b}"].map(escaped),
            [r"\\u{1b}", r"\\u{5c}u{1b}", r"\\u{d}\\u{9b}"]
        );
    }
}
