//! Measures a rate over the last seconds.

use std::collections::VecDeque;

/// The number of samples from which a rate is calculated: ten complete samples and the current sample.
const SAMPLES: u64 = 11;
const SAMPLE_MS: u64 = 1000;

/// The shortest period over which a rate is calculated. A client may use the quota of this many seconds in one burst.
pub(super) const WINDOW_SECONDS: u64 = (SAMPLES - 1) * SAMPLE_MS / 1000;

#[derive(Clone, Copy, Debug)]
struct Sample {
    start_ms: u64,
    total: f64,
}

impl Sample {
    fn is_live(&self, now_ms: u64) -> bool {
        now_ms < self.start_ms + SAMPLES * SAMPLE_MS
    }
}

/// A client's usage in a sliding window. Samples begin at least `SAMPLE_MS` apart, so there are at most `SAMPLES` of
/// them.
#[derive(Clone, Debug, Default)]
pub(super) struct RateWindow(VecDeque<Sample>);

impl RateWindow {
    pub(super) fn add(&mut self, amount: f64, now_ms: u64) {
        while self.0.front().is_some_and(|oldest| !oldest.is_live(now_ms)) {
            self.0.pop_front();
        }
        match self.0.back_mut().filter(|last| now_ms < last.start_ms + SAMPLE_MS) {
            Some(last) => last.total += amount,
            None => self.0.push_back(Sample { start_ms: now_ms, total: amount }),
        }
    }

    /// How long the client must pause until its average falls to `rate`. Negative if the client is below its quota.
    pub(super) fn throttle_ms(&self, rate: f64, now_ms: u64) -> f64 {
        let live = || self.0.iter().filter(|sample| sample.is_live(now_ms));
        let total = live().map(|sample| sample.total).sum::<f64>();
        let age = live().next().map_or(0, |oldest| now_ms.saturating_sub(oldest.start_ms));
        let measured_ms = WINDOW_SECONDS * 1000 + age % SAMPLE_MS;
        total / rate * 1000.0 - measured_ms as f64
    }

    pub(super) fn is_idle(&self, now_ms: u64) -> bool {
        !self.0.back().is_some_and(|last| last.is_live(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_is_throttled_as_measured_with_kafka() {
        for (bytes, rate, throttle_ms) in [
            (100_106.0, 1000.0, 90_106.0),
            (100_106.0, 10_000.0, 10.6),
            (20_106.0, 1000.0, 10_106.0),
            (9000.0, 1000.0, -1000.0),
        ] {
            let mut window = RateWindow::default();
            window.add(bytes, 5432);
            let throttled = window.throttle_ms(rate, 5432);
            assert!((throttled - throttle_ms).abs() < 1e-6, "{bytes} at {rate}: {throttled}");
        }
    }

    #[test]
    fn a_client_that_waits_as_told_stays_near_its_quota() {
        let (mut window, mut now_ms, mut sent) = (RateWindow::default(), 700, 0.0);
        while now_ms < 600_000 {
            window.add(3000.0, now_ms);
            sent += 3000.0;
            now_ms += 1 + window.throttle_ms(1000.0, now_ms).max(0.0) as u64;
        }
        let rate = sent / 600.0;
        // As in Apache Kafka, a burst leaves the window shortly before throttling has made up for it, so the rate is
        // only close to the quota.
        assert!((900.0..1100.0).contains(&rate), "{rate}");
    }

    #[test]
    fn old_samples_are_forgotten() {
        let mut window = RateWindow::default();
        for second in 0..100 {
            window.add(1.0, second * SAMPLE_MS);
            assert!(window.0.len() as u64 <= SAMPLES);
        }
        assert!(!window.is_idle(99_000 + 10_999));
        assert!(window.is_idle(99_000 + 11_000));
    }
}
