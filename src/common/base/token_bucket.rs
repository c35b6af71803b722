//! A token bucket. Unlike a sliding window, a bucket never forgets a deficit, so it suits usage that comes in very
//! uneven amounts: partition creations and deletions (KIP-599), and batches of records.

use std::time::Duration;

/// A bucket that fills up at a rate, in tokens per second. Each call names the rate, because operators can change it.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    /// When the bucket will be full again, if no more tokens are taken.
    full_at_ms: f64,
    /// The rate at which `full_at_ms` was computed.
    rate: f64,
    /// The bucket's capacity, as the time in milliseconds that an empty bucket takes to fill.
    capacity_ms: f64,
}

impl TokenBucket {
    /// Creates a full bucket, whose capacity is the tokens that accrue in `burst`.
    #[must_use]
    pub fn full(burst: Duration) -> Self {
        TokenBucket { full_at_ms: 0.0, rate: 0.0, capacity_ms: millis(burst) }
    }

    /// Like `full`, but the bucket is empty at time zero.
    #[must_use]
    pub fn empty(burst: Duration) -> Self {
        TokenBucket { full_at_ms: millis(burst), ..TokenBucket::full(burst) }
    }

    /// Takes tokens, even if there aren't enough.
    pub fn take(&mut self, tokens: f64, rate: f64, now: Duration) {
        let debt_ms = self.throttle_ms(rate, now).max(0.0);
        let within_ms = self.full_at_ms.clamp(millis(now), millis(now) + self.capacity_ms);
        self.full_at_ms = within_ms + debt_ms + tokens / rate * 1000.0;
        self.rate = rate;
    }

    /// The time until the bucket's balance is no longer negative. If the rate has changed, the deficit is refilled at
    /// the new rate.
    #[must_use]
    pub fn throttle_ms(&self, rate: f64, now: Duration) -> f64 {
        let throttle_ms = self.full_at_ms - millis(now) - self.capacity_ms;
        if throttle_ms > 0.0 { throttle_ms * self.rate / rate } else { throttle_ms }
    }

    /// How long the caller must pause. Unlike `throttle_ms`, this call stores a changed rate, so the deficit is gone
    /// after the pause even if no tokens are taken meanwhile.
    pub fn pause(&mut self, rate: f64, now: Duration) -> Duration {
        self.take(0.0, rate, now);
        Duration::try_from_secs_f64(self.throttle_ms(rate, now) / 1000.0).unwrap_or_default()
    }

    #[must_use]
    pub fn is_full(&self, now: Duration) -> bool {
        self.full_at_ms <= millis(now)
    }
}

/// The result is exact for whole milliseconds.
fn millis(time: Duration) -> f64 {
    time.as_secs() as f64 * 1000.0 + f64::from(time.subsec_nanos()) / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_bucket_is_overdrawn_once_and_pauses_until_it_is_even() {
        let mut bucket = TokenBucket::empty(ms(1000));
        assert_eq!(bucket.pause(1000.0, ms(0)), ms(0));
        bucket.take(3000.0, 1000.0, ms(0));
        assert_eq!([1000, 3000, 60_000].map(|now| bucket.pause(1000.0, ms(now))), [2000, 0, 0].map(ms));
        bucket.take(1500.0, 1000.0, ms(60_000));
        assert_eq!(bucket.pause(1000.0, ms(60_000)), ms(500), "idle time fills only the capacity");
        assert_eq!(bucket.pause(1.0, ms(60_000)), ms(500_000));
        assert_eq!([60_000, 60_100].map(|now| bucket.pause(5000.0, ms(now))), [100, 0].map(ms));
    }

    #[test]
    fn a_debt_is_paid_back_at_the_rate() {
        let mut bucket = TokenBucket::full(ms(10_000));
        bucket.take(5.0, 0.5, ms(1000));
        assert!(bucket.throttle_ms(0.5, ms(1000)) <= 0.0, "a bucket has the tokens of ten seconds");
        bucket.take(8.0, 0.5, ms(1000));
        assert_eq!(bucket.throttle_ms(0.5, ms(1100)), 15_900.0);
        assert!(bucket.throttle_ms(0.5, ms(17_000)) <= 0.0 && !bucket.is_full(ms(17_000)));
        assert!(bucket.is_full(ms(27_000)));
    }

    #[test]
    fn a_debt_is_paid_back_at_the_new_rate() {
        let mut bucket = TokenBucket::full(ms(10_000));
        bucket.take(1001.0, 0.1, ms(0));
        assert_eq!(bucket.throttle_ms(0.1, ms(0)), 10_000_000.0);
        assert_eq!(bucket.throttle_ms(1000.0, ms(0)), 1000.0);
        bucket.take(1000.0, 1000.0, ms(0));
        assert_eq!(bucket.throttle_ms(1000.0, ms(0)), 2000.0);
    }
}
