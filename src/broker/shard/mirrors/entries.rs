//! The partitions of a copier, kept so that its work is independent of the quiet ones.
//!
//! A partition is quiet while its copy is complete and the source has nothing new. It stays in its link's fetch session, but
//! neither the link nor the metrics visit it. Each lane keeps one timestamp, up to which all its quiet partitions are complete.
//! Every mutable access wakes a partition.

use ringlog_admin::topology::Leader;
use ringlog_base::{LeaderEpoch, SortedMap, SortedSet, TopicPartition};
use ringlog_mirror::{CopyRules, PartitionCopy, Problem};
use ringlog_wire::Str;
use std::time::Duration;

const HAS_LANE: &str = "a lane lasts while its link has partitions";

/// One of the connections to a broker of the source. All partitions begin in the lane with index 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub(super) broker: i32,
    pub(super) index: usize,
}

/// One partition that this shard leads.
pub(super) struct Entry {
    pub(super) name: Str,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) copy: PartitionCopy,
    pub(super) rules: CopyRules,
    /// Whether the partition's phase lets it fetch, and it isn't stopped.
    pub(super) is_active: bool,
    /// The reason in the metadata, if the partition is stopped.
    pub(super) stop: Option<Problem>,
    /// Whether a task aborts its open transactions.
    pub(super) is_aborting: bool,
    /// The partition at the source. `None` until it is looked up, which happens from `paused_until` on.
    pub(super) source: Option<Leader>,
    pub(super) lane: usize,
    /// The lane in which the partition is quiet.
    quiet_in: Option<Lane>,
    pub(super) paused_until: Duration,
    /// The time of the last good answer.
    pub(super) answered_ms: i64,
    /// The number of errors since the last good answer, and the last of them.
    pub(super) failures: u32,
    pub(super) problem: Option<Problem>,
}

impl Entry {
    pub(super) fn new(name: &Str, leader_epoch: LeaderEpoch, newest_ms: i64) -> Self {
        Entry {
            name: name.clone(),
            leader_epoch,
            copy: PartitionCopy::new(newest_ms),
            rules: CopyRules::default(),
            is_active: false,
            stop: None,
            is_aborting: false,
            source: None,
            lane: 0,
            quiet_in: None,
            paused_until: Duration::ZERO,
            answered_ms: 0,
            failures: 0,
            problem: None,
        }
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.quiet_in.is_some()
    }

    pub(super) fn is_in(&self, lane: Lane) -> bool {
        self.is_active
            && self.lane == lane.index
            && self.source.is_some_and(|source| source.id == lane.broker)
    }
}

#[derive(Default)]
pub(super) struct Entries {
    all: SortedMap<TopicPartition, Entry>,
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

impl Entries {
    pub(super) fn all(&self) -> &SortedMap<TopicPartition, Entry> {
        &self.all
    }

    pub(super) fn awake(&self) -> impl Iterator<Item = (&TopicPartition, &Entry)> {
        self.awake.iter().filter_map(|key| self.all.get_key_value(key))
    }

    pub(super) fn keys_where(&self, is_wanted: &dyn Fn(&Entry) -> bool) -> Vec<TopicPartition> {
        self.all.iter().filter(|(_, it)| is_wanted(it)).map(|(key, _)| *key).collect()
    }

    /// Wakes a partition, and lends it for a change.
    pub(super) fn get_mut(&mut self, key: TopicPartition) -> Option<&mut Entry> {
        let entry = self.all.get_mut(&key)?;
        if let Some(lane) = entry.quiet_in.take() {
            let lane = self.lanes.get_mut(&lane).expect(HAS_LANE);
            entry.copy.confirm_complete(lane.confirmed_ms);
            lane.arrivals.insert(key);
            lane.quiet -= 1;
            self.awake.insert(key);
        }
        Some(entry)
    }

    pub(super) fn insert(&mut self, key: TopicPartition, entry: Entry) {
        self.all.insert(key, entry);
        self.awake.insert(key);
    }

    /// Wakes and removes all partitions.
    pub(super) fn take_all(&mut self) -> SortedMap<TopicPartition, Entry> {
        self.keys_where(&Entry::is_quiet).into_iter().for_each(|key| _ = self.get_mut(key));
        self.awake.clear();
        std::mem::take(&mut self.all)
    }

    pub(super) fn set_quiet(&mut self, lane: Lane, key: TopicPartition) {
        let Some(entry) = self.get_mut(key) else { return };
        entry.quiet_in = Some(lane);
        self.awake.remove(&key);
        self.lane(lane).quiet += 1;
    }

    /// Tells each quiet partition until when it is complete, without waking it.
    pub(super) fn update_quiet(&mut self) {
        for entry in self.all.values_mut() {
            if let Some(lane) = entry.quiet_in {
                entry.copy.confirm_complete(self.lanes[&lane].confirmed_ms);
            }
        }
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

    /// The time until which all quiet partitions are complete. `None` if no partition is quiet.
    pub(super) fn oldest_confirmed_ms(&self) -> Option<i64> {
        self.lanes.values().filter(|it| it.quiet > 0).map(|it| it.confirmed_ms).min()
    }

    fn lane(&mut self, lane: Lane) -> &mut LaneState {
        self.lanes.get_mut(&lane).expect(HAS_LANE)
    }
}
