//! The window of a follower's shard: how many bytes it may have requested from one leader in one session.
//!
//! A window that is too small leaves the network idle. One that is too large fills its queues, in which heartbeats and
//! the records of in-sync replicas then wait. So the window follows the time that responses spend in the network, like
//! LEDBAT (RFC 6817): it grows while they take little longer than the fastest one, and shrinks otherwise. The time at
//! the leader doesn't count, because a slow disk needs larger reads, not smaller ones.

use std::time::Duration;

/// How much longer than the fastest response a response may spend in the network. Replicas that catch up tolerate less
/// delay, so they give way first when both kinds share a link.
const CATCH_UP_DELAY_MAX: Duration = Duration::from_millis(100);
const IN_SYNC_DELAY_MAX: Duration = Duration::from_millis(250);

/// A round trip below this time is short compared with a flush.
const NEAR: Duration = Duration::from_millis(1);

/// A late response smaller than this was delayed by other responses, not by its own size.
const SIGNIFICANT_BYTES_MIN: usize = 16 * 1024;

/// The minimum and maximum size of a window. The follower's memory determines the maximum.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowLimits {
    pub(super) min: usize,
    pub(super) max: usize,
}

impl WindowLimits {
    pub(super) fn at_most(self, bytes: usize) -> Self {
        WindowLimits { min: self.min.min(bytes), max: self.max.min(bytes) }
    }
}

/// The measurements of one response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    /// The part of the window that was in use when the request was sent, and the part that the request asked for.
    pub(super) window: usize,
    pub(super) asked: usize,
    /// The size of the records in the response.
    pub(super) bytes: usize,
    /// The leader had more records than the response had room for.
    pub(super) is_cut_short: bool,
    /// The time of the call, without the time at the leader.
    pub(super) transit: Duration,
}

#[derive(Debug)]
pub(super) struct Window {
    bytes: usize,
    fastest: Duration,
    delay_max: Duration,
}

impl Window {
    /// Creates a window that starts at its minimum size, for replicas that are known to be behind.
    pub(super) fn for_catch_up() -> Self {
        Window { bytes: 0, fastest: Duration::MAX, delay_max: CATCH_UP_DELAY_MAX }
    }

    /// Creates a window that starts at its maximum size, for in-sync replicas, which rarely fill it.
    pub(super) fn for_in_sync() -> Self {
        Window { bytes: usize::MAX, delay_max: IN_SYNC_DELAY_MAX, ..Window::for_catch_up() }
    }

    pub(super) fn bytes(&self, limits: WindowLimits) -> usize {
        self.bytes.min(limits.max).max(limits.min)
    }

    pub(super) fn is_near(&self) -> bool {
        self.fastest < NEAR
    }

    pub(super) fn observe(&mut self, transfer: Transfer) {
        let Transfer { window, asked, bytes, is_cut_short, transit } = transfer;
        self.fastest = self.fastest.min(transit);
        let allowed = self.fastest + self.delay_max;
        let fitting = window as u128 * allowed.as_micros() / transit.as_micros().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        if transit > allowed && bytes >= SIGNIFICANT_BYTES_MIN {
            self.bytes = self.bytes.min(fitting.max(window / 4));
        } else if transit <= allowed && (is_cut_short || bytes >= asked / 2) {
            self.bytes = self.bytes.max(fitting.min(window.saturating_mul(2)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: WindowLimits = WindowLimits { min: 64 << 10, max: 64 << 20 };

    /// Fetches for a while over a link with this rate and round-trip time. Returns the window.
    fn settle(window: &mut Window, bytes_per_ms: usize, round_trip_ms: usize) -> usize {
        for _ in 0..30 {
            let size = window.bytes(LIMITS);
            let transit = Duration::from_millis((round_trip_ms + size / bytes_per_ms) as u64);
            window.observe(Transfer { window: size, asked: size, bytes: size, is_cut_short: true, transit });
        }
        window.bytes(LIMITS)
    }

    #[test]
    fn a_window_holds_a_tenth_of_a_second_of_its_link_at_any_distance() {
        for (rate, round_trip) in [(25_000, 0), (125_000, 1), (25_000, 300)] {
            let queue_ms = settle(&mut Window::for_catch_up(), rate, round_trip) / rate;
            assert!((80..=110).contains(&queue_ms), "{queue_ms} ms at {rate} bytes per ms");
        }
    }

    #[test]
    fn a_window_follows_its_link_within_its_limits() {
        let mut window = Window::for_catch_up();
        assert_eq!(settle(&mut window, 10_000_000, 0), LIMITS.max);
        assert!(settle(&mut window, 10_000, 0) < 1_100_000);
        assert_eq!(settle(&mut window, 100, 0), LIMITS.min);
    }

    #[test]
    fn small_responses_change_nothing() {
        for mut window in [Window::for_catch_up(), Window::for_in_sync()] {
            let size = window.bytes(LIMITS);
            for transit in [1, 5000, 1].map(Duration::from_millis) {
                window.observe(Transfer {
                    window: size,
                    asked: size,
                    bytes: 100,
                    is_cut_short: false,
                    transit,
                });
                assert_eq!(window.bytes(LIMITS), size);
            }
        }
    }
}
