//! A network link with a bandwidth and a delay.
//!
//! Frames cross the link in segments, in the order in which they were sent on any connection. So one connection's large
//! frames delay another connection's small frames, as in the queue of a switch. Each connection has a limited number of
//! segments in flight, and its sender waits at that limit.

use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;

const SEGMENT_BYTES: usize = 16 * 1024;

/// Maximum number of segments in flight on one connection: up to 512 KiB.
const BUFFER_SEGMENTS: usize = 32;

/// A part of a frame.
pub(super) struct Segment {
    /// The segment's arrival time; zero if it crosses no rate-limited link.
    pub(super) arrives_at: Duration,
    /// The whole frame, if this is its last segment.
    pub(super) ends: Option<Bytes>,
}

impl Segment {
    pub(super) fn at_once(frame: Bytes) -> Self {
        Segment { arrives_at: Duration::ZERO, ends: Some(frame) }
    }
}

pub(super) struct Link {
    bytes_per_second: u64,
    delay: Duration,
    /// The time at which all segments so far will have left the link.
    free_at: Duration,
    carried: u64,
}

impl Link {
    pub(super) fn new(bytes_per_second: u64, delay: Duration) -> Self {
        Link { bytes_per_second, delay, free_at: Duration::ZERO, carried: 0 }
    }

    pub(super) fn carried(&self) -> u64 {
        self.carried
    }

    /// Sends the next segment of a frame that has `left` bytes to go. Returns the segment's arrival time.
    pub(super) fn send(&mut self, left: &mut usize, now: Duration) -> Duration {
        let bytes = (*left).min(SEGMENT_BYTES);
        *left -= bytes;
        self.carried += bytes as u64;
        let time = Duration::from_nanos(bytes as u64 * 1_000_000_000 / self.bytes_per_second);
        self.free_at = self.free_at.max(now) + time;
        self.free_at + self.delay
    }
}

/// The arrival times of one connection's most recent segments.
#[derive(Default)]
pub(super) struct SendBuffer(VecDeque<Duration>);

impl SendBuffer {
    /// Adds a segment. If the buffer may be full, returns the time at which it has room again.
    pub(super) fn add(&mut self, arrives_at: Duration) -> Option<Duration> {
        self.0.push_back(arrives_at);
        if self.0.len() >= BUFFER_SEGMENTS { self.0.pop_front() } else { None }
    }
}
