//! Divides a node's cache among its engines in proportion to their traffic, so that records stay cached equally long in each.
//!
//! All engines start with the same budget. A busy engine can only claim memory that a quiet engine has already released, so
//! the budgets never add up to more than the cache, even if an engine is slow to adjust.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Limits how much an engine evicts in one step, because evicted pages stay resident briefly while another engine is already
/// allocating new ones.
const EVICTED_BYTES_MAX: usize = 64 << 20;

/// What the engines of a node know about each other's caches.
#[derive(Debug)]
pub(crate) struct CacheTotals {
    engines: usize,
    /// The bytes that all caches have taken in so far.
    taken_bytes: AtomicU64,
    /// The part of the cache that is in no engine's budget.
    spare_bytes: AtomicUsize,
}

impl CacheTotals {
    pub(crate) fn new(engines: usize) -> Arc<Self> {
        Arc::new(CacheTotals { engines, taken_bytes: 0.into(), spare_bytes: 0.into() })
    }
}

/// One engine's part of the cache.
#[derive(Debug)]
pub(crate) struct CacheShare {
    totals: Arc<CacheTotals>,
    equal_bytes: usize,
    /// The part of the budget that the engine always keeps.
    own_bytes: usize,
    budget: usize,
    /// The engine's fraction of what the caches have taken in lately, which is about as much as they hold.
    intake: f64,
    /// `CacheTotals::taken_bytes` at the last step.
    seen_bytes: u64,
}

impl CacheShare {
    pub(crate) fn new(totals: Arc<CacheTotals>, equal_bytes: usize, own_bytes: usize) -> Self {
        let (intake, own_bytes) = (1.0 / totals.engines as f64, own_bytes.min(equal_bytes));
        CacheShare { totals, equal_bytes, own_bytes, budget: equal_bytes, intake, seen_bytes: 0 }
    }

    pub(crate) fn budget(&self) -> usize {
        self.budget
    }

    /// Returns the engine's new budget. `taken_bytes` is what it has taken in since the last step, and `held_bytes` what it holds.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a fraction of a size")]
    pub(crate) fn step(&mut self, taken_bytes: u64, held_bytes: usize) -> usize {
        let CacheTotals { engines, taken_bytes: of_all, spare_bytes } = &*self.totals;
        let now = of_all.fetch_add(taken_bytes, Relaxed) + taken_bytes;
        let passed = now - std::mem::replace(&mut self.seen_bytes, now);
        if passed > 0 {
            let window = now.min((self.equal_bytes * engines) as u64).max(passed);
            self.intake += (taken_bytes as f64 - self.intake * passed as f64) / window as f64;
        }
        let common_bytes = (self.equal_bytes - self.own_bytes) * engines;
        let wanted = self.own_bytes + (self.intake * common_bytes as f64) as usize;
        // Moving memory costs page faults, so small differences are left alone.
        if wanted + self.equal_bytes / 16 < self.budget {
            let kept = wanted.max(held_bytes.saturating_sub(EVICTED_BYTES_MAX)).min(self.budget);
            spare_bytes.fetch_add(self.budget - kept, Relaxed);
            self.budget = kept;
        } else if let lacking @ 1.. = wanted.saturating_sub(self.budget) {
            let spare =
                spare_bytes.fetch_update(Relaxed, Relaxed, |spare| Some(spare.saturating_sub(lacking)));
            self.budget += lacking.min(spare.unwrap_or(0));
        }
        self.budget
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Four engines with a cache of 4,000 MiB, each with the bytes that it holds.
    struct Node(Vec<(CacheShare, usize)>);

    impl Node {
        fn new() -> Self {
            let totals = CacheTotals::new(4);
            Node((0..4).map(|_| (CacheShare::new(totals.clone(), 1000 * MIB, 250 * MIB), 0)).collect())
        }

        /// Returns the MiB that each engine holds after some seconds with these MiB per second.
        fn run(&mut self, rates: [usize; 4], seconds: usize) -> Vec<usize> {
            for _ in 0..seconds {
                for (index, rate) in rates.into_iter().enumerate() {
                    let (share, held) = &mut self.0[index];
                    *held = (*held + rate * MIB).min(share.budget);
                    let budget = share.step((rate * MIB) as u64, *held);
                    assert!(*held <= budget + EVICTED_BYTES_MAX);
                    *held = budget.min(*held);
                    assert!(self.0.iter().map(|(share, _)| share.budget).sum::<usize>() <= 4000 * MIB);
                }
            }
            self.0.iter().map(|(_, held)| held / MIB).collect()
        }
    }

    #[test]
    fn the_cache_follows_the_load_and_an_idle_engine_keeps_its_own_part() {
        let mut node = Node::new();
        assert_eq!(node.run([100, 0, 0, 0], 30), [3000, 0, 0, 0]);
        let held = node.run([0, 100, 0, 0], 300);
        assert!((250..330).contains(&held[0]) && held[1] > 3100, "{held:?}");
        let held = node.run([50; 4], 200);
        assert!(held.iter().all(|mib| (800..1100).contains(mib)), "{held:?}");
    }

    #[test]
    fn an_even_load_moves_no_memory_once_the_caches_are_full() {
        let mut node = Node::new();
        let held = node.run([50; 4], 200);
        assert_eq!(node.run([52, 48, 51, 49], 200), held);
    }
}
