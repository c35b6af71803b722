//! Keeps the work of a copier independent of its quiet partitions.
//!
//! A partition is quiet while its copy is complete and the source has nothing new. It stays in its link's fetch session, but
//! neither the link nor the metrics visit it. Each lane keeps one timestamp, up to which all its quiet partitions are complete.

use super::copier::Lane;
use ringlog_base::{SortedMap, SortedSet, TopicPartition};

#[derive(Default)]
pub(super) struct Activity {
    /// The partitions that aren't quiet, whether or not they are in a lane.
    awake: SortedSet<TopicPartition>,
    /// The lanes that have a link.
    lanes: SortedMap<Lane, LaneState>,
}

#[derive(Default)]
struct LaneState {
    /// The partitions that have joined the lane or have woken up, until the link takes them.
    arrivals: SortedSet<TopicPartition>,
    quiet: usize,
    confirmed_ms: i64,
}

impl Activity {
    pub(super) fn awake(&self) -> &SortedSet<TopicPartition> {
        &self.awake
    }

    /// Replaces the copier's partitions. All quiet partitions must have been woken.
    pub(super) fn set_partitions(&mut self, keys: impl Iterator<Item = TopicPartition>) {
        self.awake = keys.collect();
    }

    pub(super) fn lanes(&self) -> usize {
        self.lanes.len()
    }

    /// Announces a partition to the link of its new lane. Returns whether the link has to be started.
    pub(super) fn join(&mut self, lane: Lane, key: TopicPartition) -> bool {
        let is_new = !self.lanes.contains_key(&lane);
        self.lanes.entry(lane).or_default().arrivals.insert(key);
        is_new
    }

    pub(super) fn take_arrivals(&mut self, lane: Lane) -> SortedSet<TopicPartition> {
        std::mem::take(&mut self.lane(lane).arrivals)
    }

    pub(super) fn end_lane(&mut self, lane: Lane) {
        self.lanes.remove(&lane);
    }

    /// Marks the quiet partitions of a lane as complete at `at_ms`.
    pub(super) fn confirm(&mut self, lane: Lane, at_ms: i64) {
        self.lane(lane).confirmed_ms = at_ms;
    }

    pub(super) fn confirmed_ms(&self, lane: Lane) -> i64 {
        self.lanes[&lane].confirmed_ms
    }

    /// The time until which all quiet partitions are complete. `None` if no partition is quiet.
    pub(super) fn oldest_confirmed_ms(&self) -> Option<i64> {
        self.lanes.values().filter(|it| it.quiet > 0).map(|it| it.confirmed_ms).min()
    }

    pub(super) fn set_quiet(&mut self, lane: Lane, key: TopicPartition) {
        self.awake.remove(&key);
        self.lane(lane).quiet += 1;
    }

    pub(super) fn wake(&mut self, lane: Lane, key: TopicPartition) {
        self.awake.insert(key);
        let lane = self.lane(lane);
        lane.arrivals.insert(key);
        lane.quiet -= 1;
    }

    fn lane(&mut self, lane: Lane) -> &mut LaneState {
        self.lanes.get_mut(&lane).expect("a lane lasts while its link has partitions")
    }
}
