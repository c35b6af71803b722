//! Rate limit for log lines that clients can cause. After a burst, one line is written per second, with the number of
//! lines that were left out. Otherwise a client could fill the disk with log lines and so stop the broker.

use ringlog_base::TokenBucket;
use std::time::Duration;

/// The number of log lines that may be written in one burst.
const BURST: u64 = 20;

/// Decides which lines to write.
#[derive(Debug)]
pub struct LogLimiter {
    lines: TokenBucket,
    suppressed: u64,
}

impl Default for LogLimiter {
    fn default() -> Self {
        // The last line of a burst overdraws the bucket.
        LogLimiter { lines: TokenBucket::full(Duration::from_secs(BURST - 1)), suppressed: 0 }
    }
}

impl LogLimiter {
    /// Returns `None` if the line must not be written now, otherwise the number of lines that were left out before it.
    pub fn admit(&mut self, now: Duration) -> Option<u64> {
        if !self.lines.pause(1.0, now).is_zero() {
            self.suppressed += 1;
            return None;
        }
        self.lines.take(1.0, 1.0, now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_limited_and_the_suppressed_lines_are_counted() {
        let mut limiter = LogLimiter::default();
        let admitted = (0..10_000).filter(|nth| limiter.admit(Duration::from_millis(*nth)).is_some()).count();
        assert!((20..=30).contains(&admitted), "{admitted} lines in ten seconds");
        let suppressed = limiter.admit(Duration::from_secs(11)).unwrap();
        assert!(suppressed > 900, "{suppressed}");
        assert_eq!(limiter.admit(Duration::from_secs(100)), Some(0));
        let burst = (0..100).filter(|_| limiter.admit(Duration::from_secs(200)).is_some()).count();
        assert_eq!(burst, 20);
    }
}
