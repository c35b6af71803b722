//! One shard's part of a pool that each shard counts for itself.

use super::Pool;
use std::cell::Cell;
use std::sync::Arc;

/// Each shard is guaranteed an equal part of a quarter of the pool, and may borrow whatever is free in the other three
/// quarters. A shard reports its usage only in large steps, so small requests touch no shared counter.
#[derive(Debug)]
pub struct Allowance {
    pool: Arc<Pool>,
    own_bytes: usize,
    common_bytes: usize,
    /// What the pool counts for this shard.
    published: Cell<usize>,
}

impl Allowance {
    #[must_use]
    pub fn new(pool: &Arc<Pool>, shards: u16) -> Self {
        let divided = pool.floor() / 4;
        let (own_bytes, common_bytes) = (divided / usize::from(shards), pool.floor() - divided);
        Allowance { pool: pool.clone(), own_bytes, common_bytes, published: Cell::new(0) }
    }

    /// This shard's current limit, including the bytes that it already uses.
    #[must_use]
    #[inline]
    pub fn max(&self) -> usize {
        let of_others = self.pool.used().saturating_sub(self.published.get());
        self.own_bytes + self.common_bytes.saturating_sub(of_others)
    }

    #[inline]
    pub fn set_used(&self, bytes: usize) {
        if bytes.abs_diff(self.published.get()) > self.own_bytes / 2 {
            self.publish(bytes);
        }
    }

    /// Like `set_used`, but exact, for the metrics.
    pub fn publish(&self, bytes: usize) {
        self.pool.resize(self.published.replace(bytes), bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_gets_what_the_others_leave_and_all_stay_within_the_pool() {
        let pool = Pool::new(64_000);
        let shards = Vec::from_iter((0..16).map(|_| Allowance::new(&pool, 16)));
        let fill = |shard: &Allowance| {
            shard.set_used(shard.max());
            shard.published.get()
        };
        assert_eq!(Vec::from_iter(shards.iter().map(fill))[..3], [49_000, 1000, 1000]);
        assert_eq!(pool.used(), 64_000);
        shards[0].set_used(0);
        assert_eq!(shards[1].max(), 35_000);
        assert_eq!(Allowance::new(&Pool::new(64_001), 1).max(), 64_001);
    }
}
