//! Finds out how much of the disk's time nobody needs.
//!
//! A volume seems fast until its ration is used up, and then all commits stall. So the time of a single write says little.
//! Instead, commits, readers and optional work together stay below a ceiling. The ceiling begins below the ration of the
//! smallest common volume, rises while optional work wants more and no commit stalls, and falls when commits do.

use super::{OPERATION_BYTES, THROTTLED_PERCENT, VOLUME_BYTES_PER_SECOND, Window, transfer_time};
use std::time::Duration;

/// The ceiling stays at this share of a ration, in percent.
const CEILING_PERCENT: u64 = 88;
const FIRST_CEILING: u64 = VOLUME_BYTES_PER_SECOND * CEILING_PERCENT / 100;
const CEILING_MIN: u64 = FIRST_CEILING / 8;

/// Work that must go on at any load gets this fraction (1/16) of the ceiling.
pub(super) const STEADY_SHARE: u64 = 16;

/// Optional work takes at most this fraction (1/4) of the operations that go with the ceiling.
const OPERATIONS_SHARE: u64 = 4;

/// The ceiling falls after this many windows with stalls in a row. Below the first ceiling it takes the second number,
/// because a ration of operations is the likelier cause there, and the limit on commits needs time to find it.
const STALLED_WINDOWS: u32 = 2;
const STALLED_WINDOWS_BELOW: u32 = 10;

/// The ceiling stays for this many windows after it has fallen. The number doubles each time.
const REST_WINDOWS_MIN: u32 = 16;
const REST_WINDOWS_MAX: u32 = 2400;

/// A disk that was full for a while has no spare time for this many windows.
const FULL_WINDOWS_MAX: u32 = 8;

/// Work may make up for this much time that it has left unused.
const CREDIT: Duration = Duration::from_millis(20);

/// Work that was in a hurry makes up for at most this much time.
const DEBT_MAX: Duration = Duration::from_secs(10);

/// Estimates the disk's unused bandwidth, and limits one shard's optional work to its share.
#[derive(Debug)]
pub(super) struct SpareTime {
    /// Bytes per second: the ceiling, and the smoothed need of commits and readers.
    ceiling: u64,
    needed: u64,
    /// The number of shards that divide the spare time.
    shards: u32,
    /// The disk counts as full for this many more windows. The number doubles while it is.
    full_windows: u32,
    stalled_windows: u32,
    rest: u32,
    next_rest: u32,
    /// The times up to which this shard has used its bytes and its operations.
    used_until: [Duration; 2],
}

impl Default for SpareTime {
    fn default() -> Self {
        SpareTime {
            ceiling: FIRST_CEILING,
            needed: 0,
            shards: 1,
            full_windows: 0,
            stalled_windows: 0,
            rest: REST_WINDOWS_MIN,
            next_rest: REST_WINDOWS_MIN,
            used_until: [Duration::ZERO; 2],
        }
    }
}

impl SpareTime {
    /// `is_full` says that the commits wait for the disk or for the processor.
    pub(super) fn update(&mut self, window: &Window, is_full: bool) {
        let total = window.total_bytes_per_second();
        // Readers count twice, because they take what they get, and would take more.
        let needed = window.bytes_per_second + 2 * window.read_bytes_per_second;
        self.needed = if needed == 0 { 0 } else { needed.midpoint(self.needed) };
        let has_paused = self.full_windows > 0;
        self.full_windows = if is_full {
            (2 * self.full_windows + 1).min(FULL_WINDOWS_MAX)
        } else {
            self.full_windows.saturating_sub(1)
        };
        (self.shards, self.rest) = (window.spare_shards.max(1), self.rest.saturating_sub(1));
        let has_stalled = window.stalled_percent >= THROTTLED_PERCENT || is_full;
        // A lower ceiling wouldn't end stalls that persist while optional work takes only its steady share.
        let exceeds_steady = window.spare_bytes_per_second > self.ceiling / STEADY_SHARE;
        let is_to_blame = has_stalled && window.has_optional_work() && exceeds_steady;
        // Optional work that has filled the disk makes a pause, which doesn't acquit it.
        self.stalled_windows =
            if is_to_blame || has_paused { self.stalled_windows + u32::from(is_to_blame) } else { 0 };
        let (timeout, least) = match self.ceiling > FIRST_CEILING {
            true => (STALLED_WINDOWS, FIRST_CEILING),
            false => (STALLED_WINDOWS_BELOW, CEILING_MIN),
        };
        // Only commits reveal a stall. Readers just get slower, so the ceiling doesn't rise beside them.
        let is_watched = window.shards > 0 && window.read_bytes_per_second <= total / STEADY_SHARE;
        if self.stalled_windows >= timeout {
            self.ceiling = (total.min(self.ceiling) * CEILING_PERCENT / 100).max(least);
            (self.rest, self.next_rest) = (self.next_rest, (self.next_rest * 2).min(REST_WINDOWS_MAX));
            // Producers that wait for their responses have slowed down. Only a pause shows how much they need.
            (self.stalled_windows, self.full_windows) = (0, FULL_WINDOWS_MAX);
        } else if !has_stalled
            && self.full_windows == 0
            && self.rest == 0
            && (self.ceiling < FIRST_CEILING || (is_watched && total >= self.ceiling * CEILING_PERCENT / 100))
        {
            self.ceiling += self.ceiling / 100;
        }
    }

    /// Whether the disk has more time than the work that goes on at any load takes.
    pub(super) fn exists(&self) -> bool {
        self.bytes_per_second() > self.ceiling / STEADY_SHARE
    }

    /// The bytes that the optional work of all shards may read and write.
    pub(super) fn bytes_per_second(&self) -> u64 {
        let left = if self.full_windows > 0 { 0 } else { self.ceiling.saturating_sub(self.needed) };
        left.max(self.ceiling / STEADY_SHARE)
    }

    /// The scrubber takes a quarter of the spare time, and goes on at any load.
    pub(super) fn scrubbed_bytes_per_second(&self) -> u64 {
        (self.bytes_per_second() / 4).max(self.ceiling / STEADY_SHARE)
    }

    /// Records a step that began at `began`, and returns the earliest time for the next step.
    pub(super) fn spend(&mut self, bytes: usize, operations: u32, began: Duration) -> Duration {
        let rate = self.bytes_per_second();
        let times = [
            transfer_time(bytes, rate),
            transfer_time(OPERATION_BYTES as usize, rate.min(self.ceiling / OPERATIONS_SHARE)) * operations,
        ];
        for (until, time) in self.used_until.iter_mut().zip(times) {
            *until = (began.saturating_sub(CREDIT).max(*until) + time * self.shards).min(began + DEBT_MAX);
        }
        self.used_until[0].max(self.used_until[1])
    }
}
