//! A token bucket. Unlike a sliding window, a bucket never forgets a deficit, so it suits usage that comes in very
//! uneven amounts: partition creations and deletions (KIP-599), and batches of records.

/// A bucket that fills up at a constant rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenBucket {
    /// When the bucket will be full again, if no more tokens are taken.
    full_at_ms: f64,
    /// The rate at which `full_at_ms` was computed.
    rate: f64,
    /// The bucket's capacity, as the time in milliseconds that an empty bucket takes to fill.
    capacity_ms: f64,
}

impl TokenBucket {
    /// Creates a full bucket, whose capacity is the tokens that accrue in `seconds`.
    pub(super) fn new(seconds: u64) -> Self {
        TokenBucket { full_at_ms: 0.0, rate: 0.0, capacity_ms: (seconds * 1000) as f64 }
    }

    /// Takes tokens, even if there aren't enough.
    pub(super) fn take(&mut self, tokens: f64, rate: f64, now_ms: u64) {
        let debt_ms = self.throttle_ms(rate, now_ms).max(0.0);
        let within_ms = self.full_at_ms.clamp(now_ms as f64, now_ms as f64 + self.capacity_ms);
        self.full_at_ms = within_ms + debt_ms + tokens / rate * 1000.0;
        self.rate = rate;
    }

    /// The time until the bucket's balance is no longer negative. If the rate has changed, the deficit is refilled at
    /// the new rate.
    pub(super) fn throttle_ms(&self, rate: f64, now_ms: u64) -> f64 {
        let throttle_ms = self.full_at_ms - now_ms as f64 - self.capacity_ms;
        if throttle_ms > 0.0 { throttle_ms * self.rate / rate } else { throttle_ms }
    }

    pub(super) fn is_full(&self, now_ms: u64) -> bool {
        self.full_at_ms <= now_ms as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debt_is_paid_back_at_the_rate() {
        let mut bucket = TokenBucket::new(10);
        bucket.take(5.0, 0.5, 1000);
        assert!(bucket.throttle_ms(0.5, 1000) <= 0.0, "a bucket has the tokens of ten seconds");
        bucket.take(8.0, 0.5, 1000);
        assert_eq!(bucket.throttle_ms(0.5, 1100), 15_900.0);
        assert!(bucket.throttle_ms(0.5, 17_000) <= 0.0 && !bucket.is_full(17_000));
        assert!(bucket.is_full(27_000));
    }
    #[test]
    fn a_debt_is_paid_back_at_the_new_rate() {
        let mut bucket = TokenBucket::new(10);
        bucket.take(1001.0, 0.1, 0);
        assert_eq!(bucket.throttle_ms(0.1, 0), 10_000_000.0);
        assert_eq!(bucket.throttle_ms(1000.0, 0), 1000.0);
        bucket.take(1000.0, 1000.0, 0);
        assert_eq!(bucket.throttle_ms(1000.0, 0), 2000.0);
    }
}
