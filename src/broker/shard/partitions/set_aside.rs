//! Logs that no replica uses any more, but that only the operator may delete. They are renamed: the reason becomes the
//! extension of the directory's name.

use super::apply_metadata::MetadataApplier;
use super::damage::DAMAGED_EXTENSION;
use crate::BrokerRuntime;
use ringlog_base::{NodeId, TopicPartition};
use ringlog_cluster::{ClusterState, owner_shard};
use ringlog_storage::{LogOpening, StorageError};
use std::collections::BTreeSet;

impl<B: BrokerRuntime> MetadataApplier<B> {
    /// Renames the directory of a damaged log, so that an empty log can replace it. Returns whether that was possible.
    /// If the cluster still relies on this replica, the damage is reported instead, and the resulting metadata change
    /// reopens the partition.
    pub(super) async fn replace_damaged_log(&self, key: TopicPartition, error: &StorageError) -> bool {
        if self.node.is_relied_on(key) {
            let name = self.node.name_of(key);
            if self.partitions.report_damage(key) {
                tracing::error!(partition = %name, %error, "the log is damaged; reporting it to the active controller");
            }
            return false;
        }
        self.set_damaged_aside(key).await
    }

    async fn set_damaged_aside(&self, key: TopicPartition) -> bool {
        match self.partitions.store.set_aside(key, DAMAGED_EXTENSION).await {
            Ok(kept) => {
                let name = self.node.name_of(key);
                tracing::warn!(partition = %name, kept = %kept.display(), "set a damaged log aside to fetch it again");
                true
            }
            Err(error) => {
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, %error, "can't rename the directory of a damaged log");
                false
            }
        }
    }

    /// Whether a replica is damaged beyond repair and the cluster doesn't rely on it any more.
    pub(super) fn must_be_refetched(&self, key: TopicPartition) -> bool {
        self.partitions.table.borrow().beyond_repair.contains(&key) && !self.node.is_relied_on(key)
    }

    /// Takes a damaged replica out of service, and fetches the partition again from its leader.
    pub(super) async fn refetch(&self, key: TopicPartition) {
        self.close_with_all_records(key).await;
        if self.set_damaged_aside(key).await {
            self.open(key, LogOpening::Create).await;
        }
    }

    /// Takes a replica out of service, after its directory has received the records that were only in the journal.
    async fn close_with_all_records(&self, key: TopicPartition) {
        if !self.partitions.store.flush(key).await {
            let what = "a log is set aside without its newest records, which its files couldn't take in time";
            tracing::warn!(partition = %self.node.name_of(key), "{what}");
        }
        self.close_replicas(&[key]).await;
    }

    /// If the leader's log contradicts committed records of this replica, renames the log's directory and starts an
    /// empty log.
    pub(super) async fn set_aside_if_overruled(&self, key: TopicPartition) {
        let epoch = self
            .partitions
            .with_replica(key, |it| it.replica.must_be_set_aside().then(|| it.replica.epoch()));
        let Some(epoch) = epoch.flatten() else { return };
        self.close_with_all_records(key).await;
        let partition = self.node.name_of(key);
        // The epoch makes the name unique, so that an earlier renamed log isn't overwritten.
        match self.partitions.store.set_aside(key, &format!("diverged-{}", epoch.0)).await {
            Ok(kept) => {
                let what = "set a log with committed records aside to copy the leader's";
                tracing::error!(%partition, kept = %kept.display(), "{what}");
                self.open(key, LogOpening::Create).await;
            }
            Err(error) => {
                tracing::error!(%partition, %error, "can't rename the directory of a diverged log: the replica is offline");
            }
        }
    }

    /// Renames the directories of this shard's stray logs, which belong to no replica. Their topics were deleted or
    /// their replicas moved while this broker was down, or it stopped before it had removed the files. As in Apache
    /// Kafka the logs aren't deleted, because wrong metadata would then lose records.
    ///
    /// Call this only at startup, when the metadata includes the registration of this process and so is newer than all
    /// local logs.
    pub(super) async fn set_strays_aside(&self, found: BTreeSet<TopicPartition>) {
        let (shards, this, me) = (self.node.shards(), self.node.shard_id(), self.node.id());
        let strays: Vec<_> = {
            let view = self.node.view().read();
            let mine = found.into_iter().filter(|key| owner_shard(*key, shards) == this);
            mine.filter(|key| !is_replica(&view, *key, me)).collect()
        };
        for key in strays {
            match self.partitions.store.set_aside(key, "stray").await {
                Ok(kept) => {
                    let kept = kept.display();
                    let what = "a log that belongs to no replica was set aside and may be deleted";
                    let name = self.node.name_of(key);
                    tracing::warn!(partition = %name, %kept, "{what}");
                }
                Err(error) => {
                    let what = "can't rename the directory of a log that belongs to no replica";
                    let name = self.node.name_of(key);
                    tracing::warn!(partition = %name, %error, "{what}");
                }
            }
        }
    }
}

/// Whether a node has a replica of a partition.
pub(super) fn is_replica(state: &ClusterState, key: TopicPartition, node: NodeId) -> bool {
    state.partition(key).is_some_and(|entry| entry.replicas.contains(&node))
}
