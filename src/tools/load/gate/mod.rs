//! Gates: conditions that a run must meet, such as `p99<5ms`, `e2e.p99.9<50ms`, `rate>100k` or `loss=0`. No I/O.

mod junit;

pub(crate) use junit::escape;
pub use junit::junit;

use crate::report::{LATENCIES, PhaseOutcome, Verification};
use ringlog_generator::job::{parse_bytes, parse_count, parse_duration};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Less,
    AtMost,
    More,
    AtLeast,
    Equal,
}

#[derive(Clone, Debug, PartialEq)]
enum Metric {
    /// The name of a latency histogram, and the value to take from it.
    Latency(&'static str, Statistic),
    Rate,
    BytesRate,
    Errors,
    Retries,
    CpuPerGb,
    Rss,
    Loss,
    Duplicates,
    Reordered,
    Corrupt,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Statistic {
    Quantile(f64),
    Mean,
    Max,
}

/// One condition that a run must meet.
#[derive(Clone, Debug, PartialEq)]
pub struct Gate {
    text: String,
    metric: Metric,
    op: Comparison,
    value: f64,
}

/// The result of a gate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GateResult {
    pub gate: String,
    /// The phase that was checked; empty for the whole run.
    pub phase: String,
    pub holds: bool,
    /// The measured value with its unit, as text.
    pub found: String,
}

/// The accepted forms of a gate, for error messages.
const FORMS: &str = "[service.|ack.|e2e.|lag.]p50…p99.99|mean|max, rate, throughput, errors, retries, \
                     cpu (seconds per GB), rss, loss, duplicates, reordered or corrupt; \
                     then <, <=, >, >= or =; then a value";

impl Gate {
    /// Parses a gate.
    ///
    /// # Errors
    /// A message that says what to write instead.
    pub fn parse(text: &str) -> Result<Gate, String> {
        let wrong = |why: &str| format!("gate {text:?}: {why}; write {FORMS}, e.g. p99<5ms or loss=0");
        let at = text.find(['<', '>', '=']).ok_or_else(|| wrong("it has no <, > or ="))?;
        let (name, rest) = text.split_at(at);
        let (op, value) = [
            ("<=", Comparison::AtMost),
            (">=", Comparison::AtLeast),
            ("==", Comparison::Equal),
            ("<", Comparison::Less),
            (">", Comparison::More),
            ("=", Comparison::Equal),
        ]
        .into_iter()
        .find_map(|(sign, op)| Some((op, rest.strip_prefix(sign)?)))
        .ok_or_else(|| wrong("it has no comparison sign"))?;
        let metric = metric(name.trim()).ok_or_else(|| wrong("unknown metric"))?;
        let value = value_of(&metric, value.trim()).map_err(|why| wrong(&why))?;
        Ok(Gate { text: text.to_owned(), metric, op, value })
    }

    /// Parses several gates.
    ///
    /// # Errors
    /// The problems of all gates that are invalid.
    pub fn parse_all(texts: &[String]) -> Result<Vec<Gate>, Vec<String>> {
        let (mut gates, mut problems) = (Vec::new(), Vec::new());
        for text in texts {
            match Gate::parse(text) {
                Ok(gate) => gates.push(gate),
                Err(problem) => problems.push(problem),
            }
        }
        if problems.is_empty() { Ok(gates) } else { Err(problems) }
    }

    /// Whether the gate checks the result of verification rather than a phase.
    #[must_use]
    pub fn needs_verification(&self) -> bool {
        matches!(self.metric, Metric::Loss | Metric::Duplicates | Metric::Reordered | Metric::Corrupt)
    }

    /// The name of the histogram or figure that the gate limits, and the limit in the unit of its chart: latencies in
    /// ms. `None` if no chart shows the figure.
    #[must_use]
    pub fn limit(&self) -> Option<(&'static str, f64)> {
        match self.metric {
            Metric::Latency(name, _) => Some((name, self.value / 1e6)),
            Metric::Rate => Some(("rate", self.value)),
            Metric::BytesRate => Some(("throughput", self.value)),
            Metric::Rss => Some(("rss", self.value)),
            _ => None,
        }
    }

    /// Checks the gate against a phase.
    #[must_use]
    pub fn evaluate(&self, phase: &PhaseOutcome) -> GateResult {
        let found = match &self.metric {
            Metric::Latency(name, value) => latency(phase, name, *value),
            Metric::Rate => Some(phase.rate),
            Metric::BytesRate => Some(phase.bytes_per_second),
            Metric::Errors => Some(phase.failures as f64),
            Metric::Retries => Some(phase.retries as f64),
            Metric::CpuPerGb => phase.broker.as_ref().map(|broker| broker.cpu_seconds_per_gb),
            Metric::Rss => phase.broker.as_ref().map(|broker| broker.rss_bytes as f64),
            _ => None,
        };
        self.result(&phase.name, found)
    }

    /// Checks the gate against the result of verification. The gate fails if nothing was verified.
    #[must_use]
    pub fn evaluate_verification(&self, verification: Option<&Verification>) -> GateResult {
        let found = verification.map(|found| match self.metric {
            Metric::Loss => found.lost,
            Metric::Duplicates => found.duplicates,
            Metric::Reordered => found.reordered,
            _ => found.corrupt,
        });
        self.result("", found.map(|count| count as f64))
    }

    fn result(&self, phase: &str, found: Option<f64>) -> GateResult {
        let holds = found.is_some_and(|found| match self.op {
            Comparison::Less => found < self.value,
            Comparison::AtMost => found <= self.value,
            Comparison::More => found > self.value,
            Comparison::AtLeast => found >= self.value,
            Comparison::Equal => (found - self.value).abs() < f64::EPSILON,
        });
        let found = found.map_or_else(|| "nothing was measured".to_owned(), |found| self.format_value(found));
        GateResult { gate: self.text.clone(), phase: phase.to_owned(), holds, found }
    }

    fn format_value(&self, value: f64) -> String {
        match self.metric {
            Metric::Latency(..) => format!("{:.3} ms", value / 1e6),
            Metric::Rate => format!("{value:.0} records/s"),
            Metric::BytesRate => format!("{:.1} MB/s", value / 1e6),
            Metric::CpuPerGb => format!("{value:.3} s/GB"),
            Metric::Rss => format!("{:.1} MB", value / 1e6),
            _ => format!("{value:.0}"),
        }
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn metric(name: &str) -> Option<Metric> {
    Some(match name {
        "rate" => Metric::Rate,
        "throughput" => Metric::BytesRate,
        "errors" => Metric::Errors,
        "retries" => Metric::Retries,
        "cpu" => Metric::CpuPerGb,
        "rss" => Metric::Rss,
        "loss" => Metric::Loss,
        "duplicates" => Metric::Duplicates,
        "reordered" => Metric::Reordered,
        "corrupt" => Metric::Corrupt,
        _ => {
            let of = |name: &str| LATENCIES.iter().find(|known| **known == name).copied();
            // The dot in `p99.9` doesn't separate a histogram from a value.
            let (hist, value) = match name.split_once('.') {
                Some((hist, value)) if of(hist).is_some() => (of(hist)?, value),
                _ => ("ack", name),
            };
            let value = match value {
                "mean" => Statistic::Mean,
                "max" => Statistic::Max,
                _ => {
                    let percent: f64 = value.strip_prefix('p')?.parse().ok()?;
                    (0.0..=100.0).contains(&percent).then_some(Statistic::Quantile(percent / 100.0))?
                }
            };
            Metric::Latency(hist, value)
        }
    })
}

fn value_of(metric: &Metric, text: &str) -> Result<f64, String> {
    match metric {
        Metric::Latency(..) => parse_duration(text).map(|value| value.as_nanos() as f64),
        Metric::BytesRate => parse_bytes(text.trim_end_matches("/s")).map(|bytes| bytes as f64),
        Metric::Rss => parse_bytes(text).map(|bytes| bytes as f64),
        _ => parse_count(text.trim_end_matches("/s")),
    }
}

/// The requested value in ns. For phases that only consume, see `PhaseOutcome::latency`.
fn latency(phase: &PhaseOutcome, name: &str, value: Statistic) -> Option<f64> {
    let found = phase.latency(name)?;
    Some(match value {
        Statistic::Mean => found.mean_ns,
        Statistic::Max => found.max_ns as f64,
        Statistic::Quantile(quantile) => found.at(quantile),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Latency;
    use ringlog_generator::measure::new_hist;

    fn phase() -> PhaseOutcome {
        let mut hist = new_hist();
        (1..=1000_u64).for_each(|n| hist.saturating_record(n * 10_000));
        let mut phase =
            PhaseOutcome { name: "p".to_owned(), rate: 5000.0, failures: 2, ..PhaseOutcome::default() };
        phase.latencies.insert("ack".to_owned(), Latency::of(&hist));
        phase
    }

    #[test]
    fn gates_hold_or_dont() {
        for (text, holds) in [
            ("p99<10ms", true),
            ("p99<9ms", false),
            ("ack.p99.9<=10.5ms", true),
            ("max<9ms", false),
            ("mean<6ms", true),
            ("rate>4k", true),
            ("rate>=5001", false),
            ("errors=0", false),
            ("errors<=2", true),
            ("e2e.p99<1s", false),
            ("cpu<1", false),
        ] {
            let judged = Gate::parse(text).unwrap().evaluate(&phase());
            assert_eq!(judged.holds, holds, "{text}: {judged:?}");
        }
    }

    #[test]
    fn what_wasnt_measured_doesnt_hold() {
        let gate = Gate::parse("loss=0").unwrap();
        assert!(gate.needs_verification() && !gate.evaluate_verification(None).holds);
        let lost = Verification { lost: 3, ..Verification::default() };
        assert!(!gate.evaluate_verification(Some(&lost)).holds);
        assert!(gate.evaluate_verification(Some(&Verification::default())).holds);
    }

    #[test]
    fn mistakes_are_explained() {
        for (text, part) in
            [("p99", "no <"), ("speed>3", "unknown"), ("p99<5", "unit of time"), ("p101<1ms", "unknown")]
        {
            let error = Gate::parse(text).unwrap_err();
            assert!(error.contains(part) && error.contains("p99<5ms"), "{error}");
        }
    }
}
