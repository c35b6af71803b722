//! Decides the rounds in which the copy of a moving log catches up with the original, and when the last step begins.

use std::time::Duration;

/// The last step begins when the copy lacks at most this many bytes, or when rounds no longer get it closer.
const SWITCH_BYTES_MAX: u64 = 1 << 20;

/// A round makes no pauses for the disks if it has at most this many bytes, so that it can catch up with producers.
const UNPACED_BYTES_MAX: u64 = 16 << 20;

/// Acknowledgements go on if the copy isn't complete after this time. The next attempt gets twice the time.
const SWITCH_TIMEOUT: Duration = Duration::from_millis(250);

/// The pause after a round that had to be given up, or while other work keeps a log from departing.
const ERROR_PAUSE: Duration = Duration::from_secs(1);

const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// How to copy what the target lacks now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyRound {
    /// Acknowledgements wait during this round, and the copy then replaces the original, if the log can depart.
    pub tries_switch: bool,
    /// Otherwise the round leaves the disks time for commits.
    pub is_paced: bool,
}

/// How a round has ended that hasn't completed the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundEnd {
    Copied,
    Interrupted,
    SourceFailed,
}

/// One attempt to complete a copy.
#[derive(Debug)]
pub struct CatchUp {
    last_lag: Option<u64>,
    switch_timeout: Duration,
    switch_timeout_max: Duration,
}

impl CatchUp {
    /// Acknowledgements never wait for longer than `switch_timeout_max`.
    #[must_use]
    pub fn new(switch_timeout_max: Duration) -> Self {
        CatchUp { last_lag: None, switch_timeout: SWITCH_TIMEOUT, switch_timeout_max }
    }

    /// Plans a round for a copy that lacks `lag` bytes. The first never switches, because even empty segments take time.
    pub fn begin_round(&mut self, lag: u64) -> CopyRound {
        let is_close = |last| lag <= SWITCH_BYTES_MAX || (last..=UNPACED_BYTES_MAX).contains(&lag);
        CopyRound {
            tries_switch: self.last_lag.replace(lag).is_some_and(is_close),
            is_paced: lag > UNPACED_BYTES_MAX,
        }
    }

    /// Begins the last step, and returns how long acknowledgements may wait for it.
    pub fn begin_switch(&mut self) -> Duration {
        let next = (2 * self.switch_timeout).min(self.switch_timeout_max);
        std::mem::replace(&mut self.switch_timeout, next)
    }

    /// Returns the pause before the next round.
    pub fn end_round(&mut self, round: CopyRound, end: RoundEnd) -> Option<Duration> {
        match end {
            RoundEnd::SourceFailed => {
                self.last_lag = None;
                Some(ERROR_PAUSE)
            }
            RoundEnd::Copied if round.tries_switch => Some(BUSY_PAUSE),
            RoundEnd::Copied | RoundEnd::Interrupted => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For rounds with these lags in MiB, whether each tries to switch, and whether it is paced.
    fn rounds<const N: usize>(lags: [u64; N]) -> [(bool, bool); N] {
        let mut catch_up = CatchUp::new(Duration::MAX);
        lags.map(|mib| catch_up.begin_round(mib << 20)).map(|it| (it.tries_switch, it.is_paced))
    }

    #[test]
    fn the_switch_waits_while_rounds_get_closer() {
        assert_eq!(rounds([100, 17, 8, 1]), [(false, true), (false, true), (false, false), (true, false)]);
        assert_eq!(rounds([0, 0]), [(false, false), (true, false)]);
    }

    #[test]
    fn a_copy_that_gets_no_closer_switches_unless_it_is_far_behind() {
        assert_eq!(rounds([8, 8]), [(false, false), (true, false)]);
        assert_eq!(rounds([17, 17]), [(false, true), (false, true)]);
    }

    #[test]
    fn each_switch_gets_twice_the_time_up_to_the_limit() {
        let mut catch_up = CatchUp::new(Duration::from_millis(1200));
        assert_eq!([(); 5].map(|()| catch_up.begin_switch().as_millis()), [250, 500, 1000, 1200, 1200]);
    }

    #[test]
    fn after_a_read_error_a_whole_round_comes_before_the_switch() {
        let mut catch_up = CatchUp::new(Duration::MAX);
        let first = catch_up.begin_round(0);
        assert_eq!(catch_up.end_round(first, RoundEnd::Copied), None);
        let blocked = catch_up.begin_round(0);
        assert_eq!(catch_up.end_round(blocked, RoundEnd::Copied), Some(BUSY_PAUSE));
        assert_eq!(catch_up.end_round(blocked, RoundEnd::SourceFailed), Some(ERROR_PAUSE));
        assert!(!catch_up.begin_round(0).tries_switch);
    }
}
