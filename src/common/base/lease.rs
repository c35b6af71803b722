//! The time for which a broker knows that no other broker has taken over its partitions
//! (`docs/internals/design/failover.md`).

use crate::Now;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU64};

/// A broker's lease, which its first shard renews and all shards read. It ends by itself if that shard stands still.
#[derive(Debug, Default)]
pub struct Lease {
    end_mono_ms: AtomicU64,
    /// The monotonic clock stands still while a machine is suspended.
    end_wall_ms: AtomicI64,
    /// The most metadata records that any shard has seen.
    records: AtomicU64,
}

impl Lease {
    pub fn grant(&self, from: Now, length_ms: u64) {
        self.end_wall_ms.store(from.wall_ms.saturating_add_unsigned(length_ms), SeqCst);
        self.end_mono_ms.store(from.mono_ms.saturating_add(length_ms), SeqCst);
    }

    pub fn revoke(&self) {
        self.end_mono_ms.store(0, SeqCst);
    }

    pub fn note_records(&self, records: u64) {
        self.records.fetch_max(records, SeqCst);
    }

    #[must_use]
    pub fn lasts(&self, now: Now) -> bool {
        now.mono_ms < self.end_mono_ms.load(SeqCst) && now.wall_ms < self.end_wall_ms.load(SeqCst)
    }

    /// Whether the lease holds for a shard whose replicas have `applied` so many metadata records. A shard that lags
    /// behind another may have missed an election.
    #[must_use]
    pub fn holds(&self, now: Now, applied: u64) -> bool {
        self.lasts(now) && applied >= self.records.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_by_either_clock_and_holds_for_no_shard_that_lags() {
        let (lease, at) = (Lease::default(), |mono_ms, wall_ms| Now { mono_ms, wall_ms });
        assert!(!lease.holds(at(0, 0), 0));
        lease.grant(at(100, 5000), 800);
        lease.note_records(7);
        assert!(lease.holds(at(899, 5799), 7));
        assert!(!lease.holds(at(900, 5000), 7) && !lease.holds(at(100, 5800), 7));
        assert!(!lease.holds(at(100, 5000), 6));
    }
}
