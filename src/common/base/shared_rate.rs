//! A rate limit that several shards share without a lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Work is charged after it is done, as the time that it would take at the allowed rate. Further work waits until that
/// time has passed. Idle time earns no credit.
#[derive(Debug, Default)]
pub struct SharedRate {
    /// In µs of the monotonic clock.
    paid_until: AtomicU64,
}

impl SharedRate {
    /// The time at which more work may begin.
    #[must_use]
    pub fn paid_until(&self) -> Duration {
        Duration::from_micros(self.paid_until.load(Relaxed))
    }

    /// Charges `cost` for work that began at `began`. Returns the time at which more work may begin.
    pub fn charge(&self, began: Duration, cost: Duration) -> Duration {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.paid_until.fetch_max(micros(began), Relaxed);
        Duration::from_micros(self.paid_until.fetch_add(micros(cost), Relaxed)) + cost
    }

    /// Forgets all charges.
    pub fn reset(&self) {
        self.paid_until.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_add_up_and_idle_time_earns_nothing() {
        let (rate, secs) = (SharedRate::default(), Duration::from_secs);
        assert_eq!([10, 10, 20].map(|began| rate.charge(secs(began), secs(2))), [12, 14, 22].map(secs));
        assert_eq!(rate.paid_until(), secs(22));
        rate.reset();
        assert_eq!(rate.paid_until(), Duration::ZERO);
    }
}
