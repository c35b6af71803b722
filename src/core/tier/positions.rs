//! The time to which a restore takes the groups' positions back, and the history that their logs keep for that.

use crate::Snapshot;
use ringlog_base::{Offset, PartitionIndex, SortedSet, TopicPartition};
use ringlog_cluster::{ClusterState, is_internal_topic};
use ringlog_log::retention::RetentionCandidate;
use std::time::Duration;

/// A restore may begin with a snapshot that is this many intervals older than the newest.
const SPARE_INTERVALS: u32 = 12;
/// A partition that isn't uploaded for longer doesn't hold compaction back, or the groups' logs would fill the disks.
const HISTORY_MS_MAX: i64 = 24 * 3_600_000;

fn millis(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap_or(i64::MAX)
}

/// The partitions in which a restore must find the results of applications, each with its `TierHead::complete_ms`.
fn result_times(state: &ClusterState) -> impl Iterator<Item = (TopicPartition, i64)> {
    let topics = state.topics().filter(|it| !is_internal_topic(&it.name));
    topics.filter(|it| state.is_tiered(it.id) && !it.is_copy_disabled()).flat_map(move |topic| {
        (0..).take(topic.partitions.len()).map(move |index| {
            let key = TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
            (key, state.tier().head(key).map_or(0, |it| it.complete_ms))
        })
    })
}

/// How far the brokers' clocks may differ. A coordinator's clock dates a position, and a leader's clock an upload.
#[must_use]
pub fn skew_ms(state: &ClusterState, interval: Duration) -> i64 {
    if state.brokers().count() > 1 { millis(interval / 10) } else { 0 }
}

/// The time before which a snapshot's partitions have the results of all applications.
pub struct ResultTime<'a> {
    snapshot: &'a Snapshot,
    /// The partitions without a complete upload. They owe the store nothing from before they were created or tiered.
    unknown: SortedSet<TopicPartition>,
}

impl<'a> ResultTime<'a> {
    #[must_use]
    pub fn of(snapshot: &'a Snapshot) -> Self {
        let unknown = result_times(&snapshot.state).filter(|(_, ms)| *ms <= 0).map(|(key, _)| key).collect();
        ResultTime { snapshot, unknown }
    }

    /// If not, `ms` needs the newest snapshot that `precedes_unknown`.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.unknown.is_empty()
    }

    #[must_use]
    pub fn precedes_unknown(&self, earlier: &Snapshot) -> bool {
        !result_times(&earlier.state).any(|(key, _)| self.unknown.contains(&key))
    }

    /// 0 if there is no such time.
    #[must_use]
    pub fn ms(&self, earlier: Option<&Snapshot>) -> i64 {
        let Snapshot { state, written_ms, interval, .. } = self.snapshot;
        let mut ms = result_times(state).map(|(_, ms)| ms).filter(|ms| *ms > 0).fold(*written_ms, i64::min);
        if !self.is_known() {
            // An earlier snapshot has a later time if the clock was set back in between.
            ms = ms.min(earlier.map(|it| it.written_ms).filter(|it| it <= written_ms).unwrap_or(0));
        }
        (ms - skew_ms(state, *interval)).max(0)
    }
}

/// Keeps compaction away from the positions that a restore may need.
#[derive(Clone, Copy, Debug, Default)]
pub struct PositionHistory {
    /// No restore goes back further.
    needed_ms: i64,
    /// The next value of `needed_ms`, which counts when a later epoch than this one is saved.
    next: Option<(u64, i64)>,
}

impl PositionHistory {
    /// Must be called about once in an interval.
    #[must_use]
    pub fn observed(mut self, state: &ClusterState, now_ms: i64, interval: Duration) -> Self {
        let status = state.tier().status();
        if let Some((_, ms)) = self.next.take_if(|(epoch, _)| *epoch < status.saved_epoch) {
            self.needed_ms = ms;
        }
        self.next.get_or_insert_with(|| {
            let complete_ms = result_times(state).fold(now_ms, |ms, (_, it)| ms.min(it));
            (status.epoch, complete_ms.saturating_sub(millis(SPARE_INTERVALS * interval)))
        });
        PositionHistory { needed_ms: self.needed_ms.max(now_ms - HISTORY_MS_MAX), ..self }
    }

    /// The offset below which a log of positions may be compacted.
    pub fn compactable_end(&self, segments: impl Iterator<Item = (Offset, RetentionCandidate)>) -> Offset {
        segments.filter(|(_, it)| it.newest_ms < self.needed_ms).last().map_or(0, |(_, it)| it.next_offset)
    }
}
