//! The time, as it is passed to state machines.

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Now {
    /// Monotonic clock, for timeouts.
    pub mono_ms: u64,
    /// Wall clock, for timestamps in records. It may jump.
    pub wall_ms: i64,
}
