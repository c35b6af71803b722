//! The time that failure detectors add to their timeouts while a process is short of processor time
//! (`docs/internals/design/failover.md`).

use std::time::Duration;

/// With the default session timeout, a silent broker is fenced no later than in Apache Kafka, which waits 9 s.
const SLACK_MAX: Duration = Duration::from_secs(8);
/// Credit above `SLACK_MAX` keeps the slack from shrinking during the silence that it has to cover.
const CREDIT_MAX: Duration = Duration::from_secs(12);
/// Shorter delays are usual on a healthy machine.
pub(super) const DELAY_MIN: Duration = Duration::from_millis(30);
/// A delay earns a multiple of its length, because a request and its reply wait for a processor several times.
const GAIN: u32 = 8;
/// One long pause says little about the future, so it earns no more than this.
const STEP_MAX: Duration = Duration::from_secs(2);
/// Repeated delays earn at most this multiple of their length.
const SERIES_GAIN: u32 = 64;
/// The credit shrinks by one second in so many seconds without a delay.
const DECAY: u32 = 2;

/// Turns the recent delays of one process into extra time. It is zero for a process that is punctual.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slack {
    credit: Duration,
    /// The end of the last delay that has counted.
    counted_until: Duration,
}

impl Slack {
    /// Takes an event that was `due`, and happens `now`. Several timers may report the same pause, which counts once.
    pub fn observe(&mut self, due: Duration, now: Duration) {
        let delay = now.saturating_sub(due.max(self.counted_until));
        if delay >= DELAY_MIN {
            let before = self.credit_at(due);
            let raised = before + (delay * GAIN).min(STEP_MAX);
            self.credit = raised.min(delay * SERIES_GAIN).min(CREDIT_MAX).max(before);
            self.counted_until = now;
        }
    }

    #[must_use]
    pub fn at(&self, now: Duration) -> Duration {
        self.credit_at(now).min(SLACK_MAX)
    }

    fn credit_at(&self, now: Duration) -> Duration {
        self.credit.saturating_sub(now.saturating_sub(self.counted_until) / DECAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slack in ms, `calm_ms` after a series of pauses that are 50 ms apart. Two timers report each pause.
    fn slack_after(pauses: u64, pause_ms: u64, calm_ms: u64) -> u128 {
        let (mut slack, ms) = (Slack::default(), Duration::from_millis);
        for end in (1..=pauses).map(|nth| nth * (50 + pause_ms)) {
            slack.observe(ms(end - pause_ms), ms(end));
            slack.observe(ms(end - pause_ms), ms(end));
        }
        slack.at(ms(pauses * (50 + pause_ms) + calm_ms)).as_millis()
    }

    #[test]
    fn one_pause_is_soon_forgotten() {
        assert_eq!([0, 2000, 4000].map(|calm| slack_after(1, 60_000, calm)), [2000, 1000, 0]);
    }

    #[test]
    fn repeated_pauses_earn_slack_by_their_length_up_to_a_bound() {
        assert_eq!([20, 50, 500].map(|pause| slack_after(1000, pause, 0)), [0, 3200, 8000]);
        assert_eq!([8000, 24_000].map(|calm| slack_after(1000, 500, calm)), [8000, 0]);
    }
}
