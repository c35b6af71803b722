//! Decides whether splicing is worth its cost.
//!
//! Splicing instead of copying saves 0.1 CPU seconds per GB. In return each region with spliced bytes has to be
//! replaced once, which costs slightly more than copying all of it (`memory::page_replacement`). Splicing therefore
//! pays if most of a region is read in bulk and more than once. It doesn't pay if readers pick a few bytes out of many
//! regions, or if each region is read only once. The access pattern can't be predicted, so the decision follows the
//! gains and losses so far.
//!
//! Readers of gigabytes mark many regions before the gains arrive, which would exhaust the budget. A region that is read
//! for the second time is therefore spliced regardless of the budget (`memory::splice_marks`).

use std::cell::Cell;

/// The smallest piece that is spliced. Below this size the system calls cost more than the copy.
pub(super) const PIECE_BYTES_MIN: usize = 32 * 1024;

/// Cost of replacing a region, in bytes that could be copied for the same CPU time.
const REGION_COST: i64 = 2560 * 1024;

/// Bound on the net gain or loss from splicing that is remembered, in bytes of copying saved.
const CREDIT_MAX: i64 = 16 * 1024 * 1024;

/// While splicing is off, this fraction (1/16) of the copied bytes is added to the credit, so that splicing is
/// eventually tried again.
const RETRY_SHARE: i64 = 16;

/// One shard's net gain from splicing, expressed in bytes of copying saved. Splicing is on while the gain is positive.
pub(super) struct SpliceBudget {
    credit: Cell<i64>,
}

impl Default for SpliceBudget {
    fn default() -> Self {
        SpliceBudget { credit: Cell::new(CREDIT_MAX) }
    }
}

impl SpliceBudget {
    /// Whether to splice a piece of `bytes` bytes.
    pub(super) fn allows(&self, bytes: usize) -> bool {
        bytes >= PIECE_BYTES_MIN && self.credit.get() > 0
    }

    /// Records that `bytes` bytes were spliced, and that the pages of `regions` more regions must therefore be
    /// replaced.
    pub(super) fn record_spliced(&self, bytes: usize, regions: usize) {
        let (gain, cost) = (signed(bytes), signed(regions).saturating_mul(REGION_COST));
        self.credit.set((self.credit.get() + gain - cost).clamp(-CREDIT_MAX, CREDIT_MAX));
    }

    /// Accounts for `bytes` copied bytes that could have been spliced.
    pub(super) fn record_copied(&self, bytes: usize) {
        if self.credit.get() <= 0 {
            self.credit.set(self.credit.get() + signed(bytes) / RETRY_SHARE);
        }
    }
}

fn signed(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn regions_that_are_read_twice_are_spliced_on_and_on() {
        let budget = SpliceBudget::default();
        for nth in 0..10_000 {
            assert!(budget.allows(MIB));
            budget.record_spliced(MIB, usize::from(nth % 4 == 0));
        }
        assert!(!budget.allows(PIECE_BYTES_MIN - 1));
    }

    #[test]
    fn a_few_bytes_of_each_region_are_not_for_long() {
        let budget = SpliceBudget::default();
        let (mut spliced, mut copied) = (0, 0);
        for _ in 0..10_000 {
            if budget.allows(MIB / 8) {
                spliced += 1;
                budget.record_spliced(MIB / 8, 1);
            } else {
                copied += 1;
                budget.record_copied(MIB / 8);
            }
        }
        assert!(spliced > 20 && copied > 200 * (spliced - 10), "{spliced} spliced, {copied} copied");
        // Splicing resumes when it is worth its cost again.
        (0..500).for_each(|_| budget.record_copied(MIB / 8));
        (0..100).for_each(|_| budget.record_spliced(MIB, 0));
        assert!(budget.allows(MIB) && budget.credit.get() > 8 << 20);
    }
}
