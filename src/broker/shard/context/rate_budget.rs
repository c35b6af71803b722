//! Keeps the traffic of replicas and mirrors to a rate.

use std::time::Duration;

/// A token bucket of the bytes that may be fetched or sent now. It holds at most one second's bytes, and can become
/// negative, because the size of a response isn't known in advance.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateBudget {
    bytes: f64,
    at: Duration,
}

impl RateBudget {
    /// Returns how long the traffic must pause to stay within `rate`, in bytes per second.
    pub fn wait(&mut self, rate: u64, now: Duration) -> Duration {
        #[expect(clippy::cast_precision_loss, reason = "a few bytes don't matter to a rate")]
        let rate = rate.max(1) as f64;
        let since = now.saturating_sub(self.at).as_secs_f64();
        self.bytes = (self.bytes + since * rate).min(rate);
        self.at = now;
        Duration::try_from_secs_f64(-self.bytes / rate).unwrap_or(Duration::ZERO)
    }

    pub fn spend(&mut self, bytes: usize, rate: u64, now: Duration) {
        // Refill the token bucket before charging it. A later refill would also credit the preceding idle time, which
        // could offset these bytes beyond the bucket's capacity.
        self.wait(rate, now);
        #[expect(clippy::cast_precision_loss, reason = "responses are far below 2^52 bytes")]
        let bytes = bytes as f64;
        self.bytes -= bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_overdrawn_once_and_waits_until_it_is_even() {
        let mut budget = RateBudget::default();
        let at = Duration::from_millis;
        assert_eq!(budget.wait(1000, at(0)), at(0));
        budget.spend(3000, 1000, at(0));
        assert_eq!(budget.wait(1000, at(1000)), at(2000));
        assert_eq!(budget.wait(1000, at(3000)), at(0));
        // The budget never exceeds the bytes of one second.
        assert_eq!(budget.wait(1000, at(60_000)), at(0));
        budget.spend(1500, 1000, at(60_000));
        assert_eq!(budget.wait(1000, at(60_000)), at(500));
        assert_eq!(budget.wait(0, at(60_000)), at(500_000), "no rate is one byte a second");
    }
}
