//! Decides which regions of an arena return to the kernel.
//!
//! An arena has a reserve for bursts, such as many reads from the disk at once. The reserve isn't part of
//! `memory.bytes`, so the arena gives it back when the burst is over. The arenas of a process count together, so one may keep
//! more while another needs less.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// A region is returned after one to two of these periods without an allocation. A shard that keeps reading from the
/// disk thus keeps its pages.
const PERIOD: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Region {
    Absent,
    /// The region has pages. The number is the period of its last allocation.
    Resident(u32),
}

/// How many regions of some arenas may stay resident without being used, and how many are resident.
pub(crate) struct KeptRegions {
    max: usize,
    resident: AtomicUsize,
}

impl KeptRegions {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(KeptRegions { max: bytes.div_ceil(super::arena::REGION_BYTES), resident: 0.into() })
    }
}

/// Tracks the regions that have pages. Works on region numbers and doesn't touch the memory itself.
pub(super) struct Residency {
    regions: Vec<Region>,
    kept: Arc<KeptRegions>,
    period: u32,
    period_ends: Duration,
}

impl Residency {
    pub(super) fn new(regions: usize, kept: Arc<KeptRegions>) -> Self {
        let regions = vec![Region::Absent; regions];
        Residency { regions, kept, period: 0, period_ends: Duration::ZERO }
    }

    pub(super) fn note_allocated(&mut self, regions: Range<usize>) {
        for region in &mut self.regions[regions] {
            if *region == Region::Absent {
                self.kept.resident.fetch_add(1, Relaxed);
            }
            *region = Region::Resident(self.period);
        }
    }

    /// The number of further regions that may stay resident.
    pub(super) fn room(&self) -> usize {
        self.kept.max.saturating_sub(self.kept.resident.load(Relaxed))
    }

    /// Chooses idle regions among the `free` ones, until no more regions are resident than may be kept. The caller must
    /// drop their pages.
    pub(super) fn take_excess(&mut self, now: Duration, free: impl Iterator<Item = usize>) -> Vec<usize> {
        let too_many = self.kept.resident.load(Relaxed).saturating_sub(self.kept.max);
        if too_many == 0 || now < self.period_ends {
            return Vec::new();
        }
        let is_idle =
            |region: &usize| matches!(self.regions[*region], Region::Resident(it) if it != self.period);
        let excess: Vec<usize> = free.filter(is_idle).take(too_many).collect();
        excess.iter().for_each(|region| self.regions[*region] = Region::Absent);
        self.kept.resident.fetch_sub(excess.len(), Relaxed);
        (self.period, self.period_ends) = (self.period.wrapping_add(1), now + PERIOD);
        excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::arena::REGION_BYTES;

    #[test]
    fn an_arena_returns_its_free_regions_when_another_one_grows() {
        let kept = KeptRegions::new(6 * REGION_BYTES);
        let [mut lender, mut borrower] = [(); 2].map(|()| Residency::new(8, kept.clone()));
        lender.note_allocated(0..3);
        borrower.note_allocated(0..3);
        assert_eq!(lender.take_excess(PERIOD, 0..8), []);
        borrower.note_allocated(3..5);
        assert_eq!([2, 3].map(|periods| lender.take_excess(periods * PERIOD, 0..8)), [vec![], vec![0, 1]]);
    }

    #[test]
    fn only_free_and_idle_regions_beyond_the_kept_number_are_returned() {
        let (mut residency, free) = (Residency::new(8, KeptRegions::new(3 * REGION_BYTES)), || (2..8).rev());
        residency.note_allocated(0..6);
        assert_eq!(residency.take_excess(Duration::ZERO, free()), [], "all were just used");
        residency.note_allocated(4..6);
        assert_eq!(residency.take_excess(PERIOD / 2, free()), []);
        assert_eq!(residency.take_excess(PERIOD, free()), [3, 2]);
        assert_eq!(residency.take_excess(2 * PERIOD, free()), [5]);
        assert_eq!(residency.take_excess(3 * PERIOD, free()), []);
    }
}
