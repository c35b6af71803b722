//! The histograms and counters that one thread fills during one interval.

use hdrhistogram::Histogram;
use ringlog_base::SortedMap;
use serde::{Deserialize, Serialize};

/// A histogram of nanoseconds.
pub type Hist = Histogram<u64>;

/// Lower bound of the histograms. No network is faster.
const LOWEST_NS: u64 = 100;

/// Upper bound of the histograms, one hour. Larger values are clamped.
const HIGHEST_NS: u64 = 3_600_000_000_000;

/// An empty histogram of nanoseconds: 100 ns to one hour, with three significant digits.
///
/// # Panics
/// Never: the bounds are valid.
#[must_use]
pub fn new_hist() -> Hist {
    Histogram::new_with_bounds(LOWEST_NS, HIGHEST_NS, 3).expect("valid bounds")
}

/// Numbers of records, bytes and requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    pub records: u64,
    /// Bytes of the records' values.
    pub bytes: u64,
    pub requests: u64,
}

impl Flow {
    /// Adds one request.
    pub fn add(&mut self, records: u64, bytes: u64) {
        self.records += records;
        self.bytes += bytes;
        self.requests += 1;
    }

    pub fn merge(&mut self, other: &Flow) {
        self.records += other.records;
        self.bytes += other.bytes;
        self.requests += other.requests;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Records that were handed to the kernel.
    pub sent: Flow,
    /// Records that were acknowledged; with acks=0, records that were sent.
    pub acked: Flow,
    /// Compressed size of the acknowledged batches.
    pub acked_wire_bytes: u64,
    /// Records that consumers have read.
    pub received: Flow,
    /// Number of batches that got an error response, by error code.
    pub errors: SortedMap<i16, u64>,
    /// Batches that were sent again.
    pub retries: u64,
    /// Connections that were lost or couldn't be established.
    pub disconnects: u64,
    /// Records whose delivery the producer abandoned after a failure.
    pub given_up: u64,
    /// Records, transactions or connections that were due and never succeeded. This includes the records that were given up.
    pub unfinished: u64,
    /// Acknowledged records that never reached a consumer, counted for each subscription.
    pub unreceived: u64,
    pub offset_commits: u64,
    /// The longest time by which a record arrived before it was due, which shows that two machines' clocks differ.
    pub early_ns: u64,
    /// Retried batches that the broker rejected as duplicates (DUPLICATE_SEQUENCE_NUMBER), which acknowledges them.
    pub known_already: u64,
    /// Short-lived connections that the churn load opened and closed.
    pub churned: u64,
    pub committed: u64,
    /// Transactions that were aborted on purpose.
    pub aborted: u64,
    /// How often a group member rejoined its group.
    pub rejoined: u64,
    /// Throttle time that brokers asked for, in ms, added up over all connections.
    pub throttled_ms: u64,
}

impl Counts {
    pub fn merge(&mut self, other: &Counts) {
        self.sent.merge(&other.sent);
        self.acked.merge(&other.acked);
        self.received.merge(&other.received);
        self.acked_wire_bytes += other.acked_wire_bytes;
        for (code, count) in &other.errors {
            *self.errors.entry(*code).or_default() += count;
        }
        self.retries += other.retries;
        self.disconnects += other.disconnects;
        self.given_up += other.given_up;
        self.unfinished += other.unfinished;
        self.unreceived += other.unreceived;
        self.offset_commits += other.offset_commits;
        self.early_ns = self.early_ns.max(other.early_ns);
        self.known_already += other.known_already;
        self.churned += other.churned;
        self.committed += other.committed;
        self.aborted += other.aborted;
        self.rejoined += other.rejoined;
        self.throttled_ms += other.throttled_ms;
    }

    /// The number of failures: error responses, lost connections, and records that didn't finish.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.errors.values().sum::<u64>() + self.disconnects + self.unfinished + self.unreceived
    }
}

/// Everything that one thread measures during one interval. All times are in nanoseconds.
#[derive(Clone)]
pub struct Measures {
    /// Latency from sending to acknowledgement, which is what closed-loop tools report.
    pub service: Hist,
    /// Latency from a record's due time to its acknowledgement. Counting from the due time corrects for coordinated
    /// omission.
    pub ack: Hist,
    /// Latency from a record's due time to its receipt by a consumer.
    pub e2e: Hist,
    /// Time from a record's due time until it was sent, whatever caused the delay.
    pub delay: Hist,
    /// The part of `delay` that the generator itself caused.
    pub lag: Hist,
    pub counts: Counts,
    /// CPU time of the thread.
    pub cpu_ns: u64,
}

impl Default for Measures {
    fn default() -> Self {
        Measures {
            service: new_hist(),
            ack: new_hist(),
            e2e: new_hist(),
            delay: new_hist(),
            lag: new_hist(),
            counts: Counts::default(),
            cpu_ns: 0,
        }
    }
}

impl Measures {
    /// Adds what another thread measured.
    ///
    /// # Panics
    /// Never: all histograms have the same bounds.
    pub fn merge(&mut self, other: &Measures) {
        for (into, from) in self.hists_mut().into_iter().zip(other.hists()) {
            into.1.add(from.1).expect("histograms of the same bounds");
        }
        self.counts.merge(&other.counts);
        self.cpu_ns += other.cpu_ns;
    }

    /// Clears everything for the next interval.
    pub fn reset(&mut self) {
        self.hists_mut().into_iter().for_each(|(_, hist)| hist.reset());
        self.counts = Counts::default();
        self.cpu_ns = 0;
    }

    /// All histograms with their names.
    #[must_use]
    pub fn hists(&self) -> [(&'static str, &Hist); 5] {
        [
            ("service", &self.service),
            ("ack", &self.ack),
            ("e2e", &self.e2e),
            ("delay", &self.delay),
            ("lag", &self.lag),
        ]
    }

    pub fn hists_mut(&mut self) -> [(&'static str, &mut Hist); 5] {
        [
            ("service", &mut self.service),
            ("ack", &mut self.ack),
            ("e2e", &mut self.e2e),
            ("delay", &mut self.delay),
            ("lag", &mut self.lag),
        ]
    }
}

/// Summary statistics of a latency histogram, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Quantiles {
    /// The number of values.
    pub count: u64,
    pub mean: f64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p999: u64,
    pub p9999: u64,
    pub max: u64,
}

/// Computes the summary statistics of a histogram. They are all 0 if the histogram is empty.
#[must_use]
pub fn quantiles(hist: &Hist) -> Quantiles {
    if hist.is_empty() {
        return Quantiles::default();
    }
    let at = |quantile| hist.value_at_quantile(quantile);
    Quantiles {
        count: hist.len(),
        mean: hist.mean(),
        p50: at(0.5),
        p90: at(0.9),
        p99: at(0.99),
        p999: at(0.999),
        p9999: at(0.9999),
        max: hist.max(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_add_up_and_empty() {
        let (mut a, mut b) = (Measures::default(), Measures::default());
        a.ack.saturating_record(1_000_000);
        b.ack.saturating_record_n(3_000_000, 3);
        b.counts.acked.add(3, 300);
        b.counts.errors.insert(6, 2);
        a.merge(&b);
        a.merge(&b);
        assert_eq!((a.ack.len(), a.counts.acked.records, a.counts.errors[&6]), (7, 6, 4));
        assert_eq!(a.counts.failures(), 4);
        a.reset();
        assert!(a.ack.is_empty() && a.counts == Counts::default());
    }

    #[test]
    fn quantiles_are_within_three_digits() {
        let mut hist = new_hist();
        (1..=10_000_u64).for_each(|n| hist.saturating_record(n * 1000));
        let found = quantiles(&hist);
        for (value, expected) in
            [(found.p50, 5_000_000.0), (found.p99, 9_900_000.0), (found.max, 10_000_000.0)]
        {
            assert!((value as f64 / expected - 1.0).abs() < 0.001, "{value} for {expected}");
        }
        hist.saturating_record(u64::MAX);
        assert!(hist.max() >= HIGHEST_NS);
    }
}
