//! The time by which records, offsets and producers expire (`docs/internals/design/disks.md`). It is the wall clock,
//! less the jumps ahead that no second clock has confirmed.

use crate::Now;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicI64, AtomicU64};

/// Two clocks agree if they differ by no more than this.
pub const CLOCK_TOLERANCE_MS: i64 = 60_000;

/// A node remembers this many unconfirmed jumps.
pub const JUMPS_MAX: usize = 8;

/// An advance of the wall clock that the monotonic clock hasn't shared. A downtime looks the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockJump {
    pub ms: i64,
    /// When the jump happened, by the monotonic clock. It is negative for a jump that an earlier process has seen.
    pub at_ms: i64,
}

/// What a node knows about its wall clock. An offset is a wall-clock time, less the monotonic time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockVerdict {
    /// The offset of the node's own clock after its last jump.
    pub offset_ms: i64,
    /// The unconfirmed jumps, oldest first.
    pub jumps: Vec<ClockJump>,
    /// The offset of the other nodes' clocks, if a majority contradicts the node's own clock.
    pub right_offset_ms: Option<i64>,
}

/// A node's `ClockVerdict`, which its first shard writes and all shards read. Until then it trusts the wall clock.
#[derive(Debug)]
pub struct ExpiryClock {
    /// Odd while a verdict is being written.
    version: AtomicU64,
    offset_ms: AtomicI64,
    jumps: [[AtomicI64; 2]; JUMPS_MAX],
    right_offset_ms: AtomicI64,
}

impl Default for ExpiryClock {
    fn default() -> Self {
        ExpiryClock {
            version: AtomicU64::new(0),
            offset_ms: AtomicI64::new(i64::MAX),
            jumps: Default::default(),
            right_offset_ms: AtomicI64::new(i64::MIN),
        }
    }
}

impl ExpiryClock {
    pub fn publish(&self, verdict: &ClockVerdict) {
        assert!(verdict.jumps.len() <= JUMPS_MAX, "no jump is left out");
        self.version.fetch_add(1, SeqCst);
        self.offset_ms.store(verdict.offset_ms, SeqCst);
        for (nth, [ms, at_ms]) in self.jumps.iter().enumerate() {
            ms.store(verdict.jumps.get(nth).map_or(0, |it| it.ms), SeqCst);
            at_ms.store(verdict.jumps.get(nth).map_or(0, |it| it.at_ms), SeqCst);
        }
        self.version.fetch_add(1, SeqCst);
        self.right_offset_ms.store(verdict.right_offset_ms.unwrap_or(i64::MIN), Relaxed);
    }

    /// The latest time that two clocks agree on.
    #[must_use]
    pub fn confirmed_ms(&self, now: Now) -> i64 {
        self.outlasted_ms(now, i64::MAX)
    }

    /// Like `confirmed_ms`, but includes the jumps after which the node has run for `age_ms`. Whatever was written before
    /// such a jump has that age, even if the clock is wrong.
    #[must_use]
    pub fn outlasted_ms(&self, now: Now, age_ms: i64) -> i64 {
        if let Some(right_ms) = self.right_ms(|| now.mono_ms) {
            return right_ms;
        }
        let (version, mono_ms) = (self.version.load(SeqCst), now.mono_ms.cast_signed());
        let is_young = |[_, at_ms]: &&[AtomicI64; 2]| mono_ms.saturating_sub(at_ms.load(SeqCst)) < age_ms;
        let jumped_ms =
            self.jumps.iter().filter(is_young).fold(0, |sum, [ms, _]| ms.load(SeqCst).saturating_add(sum));
        // The first shard may not have seen the latest jump yet, so the wall clock counts only near its known offset.
        let lead_ms = if jumped_ms > 0 { -jumped_ms } else { CLOCK_TOLERANCE_MS };
        let time_ms =
            now.wall_ms.min(self.offset_ms.load(SeqCst).saturating_add(mono_ms).saturating_add(lead_ms));
        // A reader that meets the writer lets nothing expire, and needn't wait for a thread that may stand still.
        if version % 2 == 0 && version == self.version.load(SeqCst) { time_ms.max(0) } else { 0 }
    }

    /// `wall_ms`, or the time of the majority that contradicts it. Whatever is stored gets this time, or other nodes would
    /// delete it early. `mono_ms` is called only for a wrong clock.
    #[inline]
    pub fn agreed_ms(&self, wall_ms: i64, mono_ms: impl FnOnce() -> u64) -> i64 {
        self.right_ms(mono_ms).unwrap_or(wall_ms)
    }

    #[inline]
    fn right_ms(&self, mono_ms: impl FnOnce() -> u64) -> Option<i64> {
        let offset_ms = self.right_offset_ms.load(Relaxed);
        (offset_ms != i64::MIN).then(|| offset_ms.saturating_add_unsigned(mono_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn a_jump_counts_for_an_age_once_the_node_has_run_that_long() {
        let (clock, now) = (ExpiryClock::default(), Now { mono_ms: 5000, wall_ms: 100 * HOUR + 5000 });
        assert_eq!(clock.confirmed_ms(now), now.wall_ms);
        let jumps = vec![ClockJump { ms: 10 * HOUR, at_ms: -2000 }, ClockJump { ms: HOUR, at_ms: 1000 }];
        clock.publish(&ClockVerdict { offset_ms: 100 * HOUR, jumps, right_offset_ms: None });
        let withheld =
            [4000, 4001, 7000, 7001].map(|age| (now.wall_ms - clock.outlasted_ms(now, age)) / HOUR);
        assert_eq!(withheld, [0, 1, 1, 11]);
        assert_eq!(clock.confirmed_ms(now), now.wall_ms - 11 * HOUR);
    }

    #[test]
    fn a_jump_has_no_effect_before_it_is_judged() {
        let clock = ExpiryClock::default();
        clock.publish(&ClockVerdict { offset_ms: HOUR, jumps: Vec::new(), right_offset_ms: None });
        assert_eq!(clock.outlasted_ms(Now { mono_ms: 0, wall_ms: 9 * HOUR }, 0), HOUR + CLOCK_TOLERANCE_MS);
    }
}
