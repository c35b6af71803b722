//! Which IDs a cluster gives. A standby or a restored cluster may not know the last IDs that its predecessor gave, and records
//! may have them. So it takes its IDs from a range of its own, and the IDs that it copies don't move its counter.

use crate::state::Registry;
use std::ops::Range;

/// The size of a range, which is far more than a registry gives between two copies.
const RANGE: i32 = 1_000_000;

/// Clusters that mirror each other choose at the same time, so each skips up to this many ranges at random.
const SKIPS_MAX: u64 = 8;

impl Registry {
    /// The IDs that this cluster may give in the near future, in any context.
    #[must_use]
    pub fn id_range(&self) -> Range<i32> {
        let last = if self.id_floor() == 0 { self.id_bound() } else { self.id_floor() };
        self.id_floor().saturating_add(1)..last.saturating_add(RANGE + 1)
    }

    /// `None` if the range is used up.
    pub(crate) fn next_id(&self, context: &str) -> Option<i32> {
        let range = if self.id_floor() == 0 { 1..i32::MAX } else { self.id_range() };
        let next = self.highest_id(context, range.clone()).map_or(range.start, |last| last + 1);
        range.contains(&next).then_some(next)
    }

    /// The floor of a range beyond all IDs that this cluster has or may give.
    #[must_use]
    pub fn next_floor(&self) -> i32 {
        floor_from(self.id_range().end.max(self.id_bound().saturating_add(1)))
    }

    /// The floor that keeps this cluster's new IDs apart from those of a mirror's source; `None` if they are apart.
    #[must_use]
    pub fn floor_beside(&self, source: Range<i32>, random: u64) -> Option<i32> {
        let own = self.id_range();
        if self.id_floor() > 0 && (own.end <= source.start || source.end <= own.start) {
            return None;
        }
        let skipped = (random % SKIPS_MAX) as i32 * RANGE;
        Some(self.next_floor().max(floor_from(source.end)).saturating_add(skipped))
    }
}

/// The first round number that leaves out all IDs below `end`.
fn floor_from(end: i32) -> i32 {
    (end.saturating_sub(2) / RANGE + 1).saturating_mul(RANGE)
}
