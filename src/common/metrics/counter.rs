//! Numbers that one shard changes and any thread can read.

use std::sync::atomic::{AtomicU64, Ordering};

/// A count that starts at 0 when the process starts. Only one shard may add to it: concurrent additions would lose
/// counts, but do no other harm. Adding costs a load and a store.
///
/// Metrics are in base units, such as seconds. The stored integer is divided by 10^`DECIMALS` on export: a counter of
/// microseconds with six decimals is exported in seconds.
#[derive(Debug, Default)]
pub struct Counter<const DECIMALS: u32 = 0>(AtomicU64);

impl<const DECIMALS: u32> Counter<DECIMALS> {
    /// Adds to the counter and returns its new value.
    #[inline]
    pub fn add(&self, more: u64) -> u64 {
        let sum = self.0.load(Ordering::Relaxed).wrapping_add(more);
        self.0.store(sum, Ordering::Relaxed);
        sum
    }

    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can rise and fall. It is as current as the shard's last update. `DECIMALS` has the same meaning as in
/// `Counter`.
#[derive(Debug, Default)]
pub struct Gauge<const DECIMALS: u32 = 0>(AtomicU64);

impl<const DECIMALS: u32> Gauge<DECIMALS> {
    #[inline]
    pub fn set(&self, value: usize) {
        self.0.store(value as u64, Ordering::Relaxed);
    }

    /// Sets a value that may be negative.
    pub fn set_signed(&self, value: i64) {
        self.0.store(value.cast_unsigned(), Ordering::Relaxed);
    }

    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
