//! Detects jumps of the wall clock, by comparing it with the monotonic clock. Timeouts follow the monotonic clock, but
//! record timestamps follow the wall clock.

use std::ops::Range;
use std::time::Duration;

/// Smaller jumps are ignored, because NTP causes them routinely after a machine has booted.
const JUMP_MIN_MS: u64 = 1000;

/// The longest time that reading both clocks may take. A slower reading is ignored, because a pause of the thread would
/// look like a jump.
const READING_TIME_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct ClockWatch {
    /// The wall clock minus the monotonic clock, at the last check.
    offset_ms: Option<i64>,
    /// The last jump, and when it was noticed by the monotonic clock.
    last: Option<(i64, Duration)>,
}

impl ClockWatch {
    /// Compares the current readings of both clocks. Returns by how many milliseconds the wall clock has jumped since
    /// the last call. `reading` spans the monotonic times just before and just after `wall_ms` was read.
    pub(super) fn observe(&mut self, reading: Range<Duration>, wall_ms: i64) -> Option<i64> {
        let mono = reading.end;
        if mono.saturating_sub(reading.start) > READING_TIME_MAX {
            return None;
        }
        let offset = wall_ms.saturating_sub(i64::try_from(mono.as_millis()).unwrap_or(i64::MAX));
        let before = self.offset_ms.replace(offset)?;
        let jump = offset.saturating_sub(before);
        if jump.unsigned_abs() < JUMP_MIN_MS {
            return None;
        }
        self.last = Some((jump, mono));
        Some(jump)
    }

    /// The last jump, and its time by the monotonic clock.
    pub(super) fn last_jump(&self) -> Option<(i64, Duration)> {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_is_told_apart_from_a_clock_that_runs() {
        let mut watch = ClockWatch::default();
        let at = |seconds| Duration::from_secs(seconds)..Duration::from_secs(seconds);
        assert_eq!(watch.observe(at(1), 1_000_000), None, "the first look has nothing to compare with");
        assert_eq!(watch.observe(at(61), 1_060_900), None, "a time service may correct the clock a bit");
        assert_eq!(watch.observe(at(62), 4_661_900), Some(3_600_000));
        assert_eq!(watch.observe(at(63), 4_662_900), None, "it jumped only once");
        assert_eq!(watch.last_jump(), Some((3_600_000, at(62).end)));
        assert_eq!(watch.observe(at(73), 1_072_900), Some(-3_600_000));
    }

    #[test]
    fn a_pause_between_the_two_clocks_is_no_jump() {
        let mut watch = ClockWatch::default();
        for (before, wall_ms, after) in [(1, 1000, 1), (2, 5000, 5), (6, 6000, 9), (10, 10_000, 10)] {
            let reading = Duration::from_secs(before)..Duration::from_secs(after);
            assert_eq!(watch.observe(reading, wall_ms), None, "{before}");
        }
    }
}
