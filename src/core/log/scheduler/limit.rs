//! Learns how many commits the disk allows in a second.
//!
//! A disk that rations its operations completes them at once until the ration is used up, and then stalls. The rate of
//! commits is then the same in each window. Slightly fewer and larger commits avoid the stalls. Stalls with another
//! cause don't end that way, and the limit is dropped.

use super::{LARGE_BYTES_MIN, THROTTLED_PERCENT, Window};

/// Commits are never limited to fewer than this many per second.
const COMMITS_PER_SECOND_MIN: u64 = 400;

#[derive(Debug, Default)]
pub(super) struct CommitLimit {
    per_second: Option<u64>,
    /// The commit rate of the previous window; `None` if that window had no stalls.
    stalled_rate: Option<u64>,
    /// Consecutive windows with stalls in spite of the limit.
    failures: u32,
    /// The number of windows to wait before the limit may be set or raised.
    rest: u32,
    /// The value that `rest` gets at the next stall.
    next_rest: u32,
    /// The next raise, in percent. It doubles as long as no commit stalls.
    raise_percent: u64,
}

impl CommitLimit {
    const FAILURES_MAX: u32 = 3;
    const REST_WINDOWS_MIN: u32 = 4;
    const REST_WINDOWS_MAX: u32 = 120;

    pub(super) fn per_second(&self) -> Option<u64> {
        self.per_second
    }

    pub(super) fn update(&mut self, window: &Window) {
        let rate = window.commits_per_second + window.yielded_per_second;
        // When large commits stall, the disk is out of bandwidth, so committing less often wouldn't help.
        let are_small = window.bytes_per_second <= rate * LARGE_BYTES_MIN as u64;
        let has_stalled = window.stalled_percent >= THROTTLED_PERCENT && are_small;
        let before = std::mem::replace(&mut self.stalled_rate, has_stalled.then_some(rate));
        self.rest = self.rest.saturating_sub(1);
        match self.per_second {
            None => {
                let steady = before.filter(|before| before.abs_diff(rate) <= rate / 4);
                if let Some(before) =
                    steady.filter(|_| has_stalled && rate >= COMMITS_PER_SECOND_MIN && self.rest == 0)
                {
                    (self.failures, self.next_rest) = (0, Self::REST_WINDOWS_MIN);
                    self.lower_to(rate.midpoint(before));
                }
            }
            Some(limit) if rate < limit / 2 => (self.per_second, self.rest) = (None, 0),
            Some(_) if has_stalled && self.failures == Self::FAILURES_MAX => {
                (self.per_second, self.rest) = (None, Self::REST_WINDOWS_MAX / 4);
            }
            Some(limit) if has_stalled => {
                self.failures += 1;
                self.lower_to(rate.min(limit));
            }
            Some(limit) => {
                self.failures = 0;
                if self.rest == 0 {
                    self.per_second = Some(limit + limit * self.raise_percent / 100);
                    self.raise_percent = (self.raise_percent * 2).min(50);
                }
            }
        }
    }

    /// Sets the limit a tenth below a rate at which commits have stalled.
    fn lower_to(&mut self, rate: u64) {
        self.per_second = Some((rate * 9 / 10).max(COMMITS_PER_SECOND_MIN));
        (self.rest, self.raise_percent) = (self.next_rest, 2);
        self.next_rest = (self.next_rest * 2).min(Self::REST_WINDOWS_MAX);
    }
}
