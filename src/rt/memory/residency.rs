//! Decides which regions of an arena return to the kernel.
//!
//! An arena has a reserve for bursts, such as many reads from the disk at once. The reserve isn't part of
//! `memory.bytes`, so the arena gives it back when the burst is over.

use std::ops::Range;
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

/// Tracks the regions that have pages. Works on region numbers and doesn't touch the memory itself.
pub(super) struct Residency {
    regions: Vec<Region>,
    resident: usize,
    /// This many regions may stay resident without being used.
    kept: usize,
    period: u32,
    period_ends: Duration,
}

impl Residency {
    pub(super) fn new(regions: usize, kept: usize) -> Self {
        let regions = vec![Region::Absent; regions];
        Residency { regions, resident: 0, kept, period: 0, period_ends: Duration::ZERO }
    }

    pub(super) fn note_allocated(&mut self, regions: Range<usize>) {
        for region in &mut self.regions[regions] {
            self.resident += usize::from(*region == Region::Absent);
            *region = Region::Resident(self.period);
        }
    }

    /// Chooses idle regions among the `free` ones, until no more regions are resident than may be kept. The caller must
    /// drop their pages.
    pub(super) fn take_excess(&mut self, now: Duration, free: impl Iterator<Item = usize>) -> Vec<usize> {
        if self.resident <= self.kept || now < self.period_ends {
            return Vec::new();
        }
        let is_idle =
            |region: &usize| matches!(self.regions[*region], Region::Resident(it) if it != self.period);
        let excess: Vec<usize> = free.filter(is_idle).take(self.resident - self.kept).collect();
        excess.iter().for_each(|region| self.regions[*region] = Region::Absent);
        self.resident -= excess.len();
        (self.period, self.period_ends) = (self.period.wrapping_add(1), now + PERIOD);
        excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_free_and_idle_regions_beyond_the_kept_number_are_returned() {
        let (mut residency, free) = (Residency::new(8, 3), || (2..8).rev());
        residency.note_allocated(0..6);
        assert_eq!(residency.take_excess(Duration::ZERO, free()), [], "all were just used");
        residency.note_allocated(4..6);
        assert_eq!(residency.take_excess(PERIOD / 2, free()), []);
        assert_eq!(residency.take_excess(PERIOD, free()), [3, 2]);
        assert_eq!(residency.take_excess(2 * PERIOD, free()), [5]);
        assert_eq!(residency.take_excess(3 * PERIOD, free()), []);
    }
}
