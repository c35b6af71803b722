//! The ends that partitions have lost. New records reuse their offsets, so a group that had read further has to go back
//! (`docs/internals/design/failover.md`).

use crate::record::MetadataRecord;
use crate::state::ClusterState;
use crate::version::MetadataVersion;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};

/// The most losses that are kept for a partition. A group that has missed more may read more records again than it has to.
const LOSSES_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The first leader epoch after the loss.
    pub epoch: LeaderEpoch,
    /// Where the log ended then. `None` until a leader has reported it.
    pub end: Option<Offset>,
}

impl ClusterState {
    /// The oldest loss comes first.
    #[must_use]
    pub fn losses(&self, key: TopicPartition) -> &[Loss] {
        self.losses.get(&key).map_or(&[], Vec::as_slice)
    }

    /// The record that adds a loss, or its end. A mirror copies the same records again, so its partitions have no losses.
    pub(crate) fn loss_record(&self, partition: TopicPartition, loss: Loss) -> Option<MetadataRecord> {
        self.partition(partition)?;
        if self.metadata_version() < MetadataVersion::V0_5 || self.read_only(partition.topic).is_some() {
            return None;
        }
        let lower = |one: Option<Offset>, other| one.into_iter().chain(other).min();
        let mut losses = self.losses(partition).to_vec();
        let at = losses.partition_point(|it| it.epoch < loss.epoch);
        match losses.get_mut(at).filter(|it| it.epoch == loss.epoch) {
            Some(known) => known.end = lower(known.end, loss.end),
            None => losses.insert(at, loss),
        }
        if losses.len() > LOSSES_MAX {
            let oldest = losses.remove(0);
            losses[0].end = lower(losses[0].end, oldest.end);
        }
        (losses != self.losses(partition)).then_some(MetadataRecord::Losses { partition, losses })
    }
}
