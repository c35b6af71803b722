//! Logs that no replica uses any more, but that only the operator may delete. They are renamed: the reason becomes the
//! extension of the directory's name.

use super::Partitions;
use crate::BrokerRuntime;
use ringlog_base::{NodeId, TopicPartition};
use ringlog_cluster::{ClusterState, owner_shard};
use ringlog_io::{Files, IoError, World};
use ringlog_storage::remove_dir_if_exists;
use std::path::PathBuf;

impl<B: BrokerRuntime> Partitions<B> {
    /// Renames the directory of a log, and returns its new path. Replaces an older log of this partition and reason.
    pub(super) async fn set_aside(&self, key: TopicPartition, why: &str) -> Result<PathBuf, IoError> {
        let dir = self.partition_dir(key);
        let (files, aside) = (self.node.world().files(), dir.with_extension(why));
        remove_dir_if_exists(files, &aside).await?;
        files.rename(&dir, &aside).await?;
        files.sync_dir(&self.log_dir()).await?;
        Ok(aside)
    }

    /// Sets aside the logs of this shard that belong to no replica. Their topics were deleted or their replicas moved
    /// while this broker was down, or it stopped before it had removed the files. As in Apache Kafka the logs aren't
    /// deleted, because wrong metadata would then cost records.
    ///
    /// Only at start, when the metadata already has the registration of this process. It is then newer than all logs
    /// here.
    pub(super) async fn set_strays_aside(&self) {
        let names = match self.node.world().files().list(&self.log_dir()).await {
            Ok(names) => names,
            Err(IoError::NotFound(_)) => return,
            Err(error) => return tracing::warn!(%error, "could not look for logs of deleted partitions"),
        };
        let (shards, this, me) = (self.node.shards(), self.node.shard_id(), self.node.id());
        let keys = names.iter().filter_map(|name| name.parse::<TopicPartition>().ok());
        let strays: Vec<_> = {
            let view = self.node.view().read();
            let mine = keys.filter(|key| owner_shard(*key, shards) == this);
            mine.filter(|key| !is_replica(&view, *key, me)).collect()
        };
        for key in strays {
            match self.set_aside(key, "stray").await {
                Ok(kept) => {
                    let kept = kept.display();
                    let what = "a log that belongs to no replica was set aside and may be deleted";
                    let name = self.node.name_of(key);
                    tracing::warn!(partition = %name, %kept, "{what}");
                }
                Err(error) => {
                    let what = "a log that belongs to no replica can't be set aside";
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
