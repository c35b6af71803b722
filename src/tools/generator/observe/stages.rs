//! Finds out how long requests spend in each stage of a Ringlog broker, by reading its metrics page periodically.

use ringlog_base::SortedMap;
use ringlog_rt::{PageLogin, get_page};
use std::io;
use std::time::Duration;

/// Prefix of the histogram in which Ringlog exports its stages.
const FAMILY: &str = "ringlog_request_seconds_";

const PAGE: &str = "/metrics";

/// Read timeout for the metrics page, because the broker may hang.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that requests of one API spent in one stage, since the broker started or between two readings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StageTime {
    /// Requests that passed the stage.
    pub count: u64,
    /// Their total time in the stage, in ns.
    pub sum_ns: u64,
    /// Cumulative buckets: the number of requests that took at most a given time, keyed by that time in ns.
    pub cumulative_buckets: SortedMap<u64, u64>,
}

/// Times by API and index in `STAGE_NAMES`.
pub type StageTimes = SortedMap<(String, usize), StageTime>;

/// Names of the stages, in the order in which requests pass them. `total` is the time in the whole broker.
pub const STAGE_NAMES: [&str; 12] = [
    "read",
    "line",
    "decode",
    "append",
    "queue",
    "write",
    "flush",
    "replicate",
    "wait",
    "answer",
    "send",
    "total",
];

impl StageTime {
    fn add(&mut self, other: &StageTime) {
        self.count += other.count;
        self.sum_ns += other.sum_ns;
        for (ns, count) in &other.cumulative_buckets {
            *self.cumulative_buckets.entry(*ns).or_default() += count;
        }
    }

    /// The difference to an earlier reading. If the broker was restarted in between, its counters began at 0 again.
    fn since(&self, earlier: &StageTime) -> StageTime {
        if self.count < earlier.count {
            return self.clone();
        }
        let before = |ns: &u64| earlier.cumulative_buckets.get(ns).copied().unwrap_or(0);
        StageTime {
            count: self.count - earlier.count,
            sum_ns: self.sum_ns.saturating_sub(earlier.sum_ns),
            cumulative_buckets: self
                .cumulative_buckets
                .iter()
                .map(|(ns, count)| (*ns, count.saturating_sub(before(ns))))
                .collect(),
        }
    }

    /// Estimates a quantile, in ns. Buckets are powers of two; values are assumed to be spread evenly within a bucket.
    #[must_use]
    pub fn quantile(&self, share: f64) -> u64 {
        let wanted = self.count as f64 * share;
        let (mut below, mut low) = (0, 0);
        for (high, upto) in &self.cumulative_buckets {
            if *upto > below && *upto as f64 >= wanted {
                let part = (wanted - below as f64) / (*upto - below) as f64;
                return low + ((high - low) as f64 * part.clamp(0.0, 1.0)) as u64;
            }
            (below, low) = (*upto, *high);
        }
        low
    }
}

/// Adds the times of `more` to `sum`.
pub(super) fn merge(sum: &mut StageTimes, more: &StageTimes) {
    for (stage, spent) in more {
        sum.entry(stage.clone()).or_default().add(spent);
    }
}

/// Reads the metrics page of one broker periodically.
pub(super) struct StageReader {
    source: String,
    login: PageLogin,
    previous: Option<StageTimes>,
}

impl StageReader {
    pub(super) fn new(source: &str, login: &PageLogin) -> Self {
        StageReader { source: source.to_owned(), login: login.clone(), previous: None }
    }

    /// Returns the times since the last reading. If the broker doesn't respond, the next reading covers that time as
    /// well.
    pub(super) fn read(&mut self) -> StageTimes {
        let Ok(now) = read_stage_times(&self.source, &self.login) else { return StageTimes::default() };
        let before = self.previous.replace(now.clone());
        let Some(before) = before else { return StageTimes::default() };
        let none = StageTime::default();
        let since = |(stage, spent): (&(String, usize), &StageTime)| {
            (stage.clone(), spent.since(before.get(stage).unwrap_or(&none)))
        };
        now.iter().map(since).filter(|(_, spent)| spent.count > 0).collect()
    }
}

/// Requests the metrics page once, to check that it is reachable.
///
/// # Errors
/// The page can't be read. The message is for the user.
pub fn check_metrics_page(source: &str, login: &PageLogin) -> Result<(), String> {
    let hint = "give HOST:PORT of Ringlog's admin.listen, or the path of admin.sock in its data directory";
    match read_stage_times(source, login) {
        Ok(stages) if stages.is_empty() => {
            Err(format!("--broker-metrics {source}: no Ringlog broker there; {hint}"))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(format!("--broker-metrics {source}: {error}; {hint}")),
    }
}

fn read_stage_times(source: &str, login: &PageLogin) -> io::Result<StageTimes> {
    let text = get_page(source, PAGE, login, PAGE_TIMEOUT);
    Ok(parse(&text?))
}

/// Parses the stages from a page in a format of Prometheus.
fn parse(text: &str) -> StageTimes {
    let mut stages = StageTimes::new();
    for line in text.lines().filter_map(|line| line.strip_prefix(FAMILY)) {
        let Some((name, rest)) = line.split_once('{') else { continue };
        let Some((labels, value)) = rest.split_once('}') else { continue };
        let labels: SortedMap<&str, &str> =
            labels.split(',').filter_map(|label| label.split_once('=')).collect();
        let label = |name: &str| labels.get(name).map(|value| value.trim_matches('"'));
        let index = label("stage").and_then(|stage| STAGE_NAMES.iter().position(|known| *known == stage));
        let (Some(api), Some(index)) = (label("api"), index) else { continue };
        let Ok(value) = value.trim().parse::<f64>() else { continue };
        let spent = stages.entry((api.to_owned(), index)).or_default();
        match name {
            "count" => spent.count = value as u64,
            "sum" => spent.sum_ns = (value * 1e9) as u64,
            "bucket" => {
                if let Some(seconds) =
                    label("le").and_then(|le| le.parse::<f64>().ok()).filter(|le| le.is_finite())
                {
                    spent.cumulative_buckets.insert((seconds * 1e9).round() as u64, value as u64);
                }
            }
            _ => {}
        }
    }
    stages
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::{MetricsText, Registry, RequestTiming, STAGES, Stage, TextFormat};

    fn page(flushes_us: &[u64]) -> StageTimes {
        let registry = Registry::new(2);
        for (nth, us) in flushes_us.iter().enumerate() {
            let mut timing = RequestTiming::begin(Duration::ZERO, true);
            timing.end(Stage::Decode, Duration::from_micros(16));
            timing.end(Stage::Flush, Duration::from_micros(16 + us));
            registry.of(nth % 2).stages.produce.record(&timing);
        }
        let mut text = MetricsText::new(TextFormat::Prometheus);
        registry.write(&mut text);
        parse(&text.finish())
    }

    #[test]
    fn what_ringlog_exports_is_understood() {
        for (nth, stage) in STAGES.iter().enumerate() {
            assert_eq!(STAGE_NAMES[nth], stage.name());
        }
        let stages = page(&[800, 800, 800]);
        let flush = &stages[&("produce".to_owned(), Stage::Flush as usize)];
        assert_eq!((flush.count, flush.sum_ns), (3, 2_400_000));
        assert!((524_288..=1_048_576).contains(&flush.quantile(0.5)), "{}", flush.quantile(0.5));
        assert_eq!(stages[&("produce".to_owned(), STAGE_NAMES.len() - 1)].count, 3);
        assert!(parse("# EOF\nup 1\nringlog_request_seconds_count{api=\"produce\"} x\n").is_empty());
    }

    #[test]
    fn only_the_time_between_two_readings_counts() {
        let (earlier, later) = (page(&[100; 10]), page(&[[100; 10].as_slice(), &[3000; 10]].concat()));
        let flush = ("produce".to_owned(), Stage::Flush as usize);
        let since = later[&flush].since(&earlier[&flush]);
        assert_eq!((since.count, since.sum_ns), (10, 30_000_000));
        assert!(since.quantile(0.01) > 2_000_000, "the fast requests came before: {}", since.quantile(0.01));
        assert_eq!(earlier[&flush].since(&later[&flush]).count, 10, "the broker was restarted");
        let mut sum = StageTimes::new();
        merge(&mut sum, &earlier);
        merge(&mut sum, &later);
        assert_eq!(sum[&flush].count, 30);
    }
}
