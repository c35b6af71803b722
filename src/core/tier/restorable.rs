//! How recent a restore would be. Every broker derives the time from the metadata, so it is known also if no broker reaches
//! the store.

use ringlog_base::{PartitionIndex, TopicPartition};
use ringlog_cluster::{ClusterState, Topic};

#[derive(Clone, Copy, Debug)]
pub struct Restorable {
    saved_ms: i64,
    epoch: u64,
    /// The time that the epoch's snapshot has, unless a partition's first upload is incomplete.
    epoch_ms: Option<i64>,
}

impl Restorable {
    /// The metadata lacks the time of the last snapshot. Until the next one, the heads and `now_ms` stand for it.
    #[must_use]
    pub fn new(state: &ClusterState, now_ms: i64) -> Self {
        let saved_ms = complete_times(state).flatten().fold(now_ms, i64::min);
        Restorable { saved_ms, epoch: state.tier().status().epoch, epoch_ms: None }
    }

    /// Must be called whenever the metadata has changed, because a snapshot has the heads from the start of its epoch.
    pub fn observe(&mut self, state: &ClusterState, now_ms: i64) {
        let status = state.tier().status();
        if std::mem::replace(&mut self.epoch, status.epoch) != status.epoch {
            self.epoch_ms = complete_times(state).fold(Some(now_ms), Option::min);
        }
        if !state.tier().has_topics() {
            self.saved_ms = now_ms;
        } else if status.saved_epoch == self.epoch {
            self.saved_ms = self.epoch_ms.take().unwrap_or(self.saved_ms);
        }
    }

    #[must_use]
    pub fn age_ms(&self, now_ms: i64) -> usize {
        usize::try_from(now_ms - self.saved_ms).unwrap_or(0)
    }
}

/// `TierHead::complete_ms` of each partition that should be uploaded.
fn complete_times(state: &ClusterState) -> impl Iterator<Item = Option<i64>> {
    let is_uploaded = |it: &&Topic| state.is_tiered(it.id) && !it.is_copy_disabled();
    state.topics().filter(is_uploaded).flat_map(move |topic| {
        (0..).zip(&topic.partitions).map(move |(index, _)| {
            let head =
                state.tier().head(TopicPartition { topic: topic.id, partition: PartitionIndex(index) })?;
            (head.complete_ms > 0).then_some(head.complete_ms)
        })
    })
}
