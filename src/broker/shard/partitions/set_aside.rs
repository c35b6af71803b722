//! Logs that no replica uses any more, but that only the operator may delete. They are renamed: the reason becomes the
//! extension of the directory's name.

use ringlog_base::{LeaderEpoch, NodeId, SortedSet, TopicPartition};
use ringlog_cluster::{ClusterState, owner_shard};
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{Catalog, DAMAGED_EXTENSION};

/// Renames the directory of a damaged log. Returns whether that was possible.
pub(super) async fn set_damaged_aside(node: &NodeContext, catalog: &Catalog, key: TopicPartition) -> bool {
    match catalog.set_aside_numbered(key, DAMAGED_EXTENSION).await {
        Ok(kept) => {
            let name = node.name_of(key);
            tracing::warn!(partition = %name, kept = %kept.display(), "set a damaged log aside to fetch it again");
            true
        }
        Err(error) => {
            let name = node.name_of(key);
            tracing::error!(partition = %name, %error, "can't rename the directory of a damaged log");
            false
        }
    }
}

/// Renames the directory of a log whose committed records the leader's log contradicts. Returns whether that was
/// possible.
pub(super) async fn set_diverged_aside(
    node: &NodeContext,
    catalog: &Catalog,
    key: TopicPartition,
    epoch: LeaderEpoch,
) -> bool {
    let partition = node.name_of(key);
    // The epoch makes the name unique, so that an earlier renamed log isn't overwritten.
    match catalog.set_aside(key, &format!("diverged-{}", epoch.0)).await {
        Ok(kept) => {
            let what = "set a log with committed records aside to copy the leader's";
            tracing::error!(%partition, kept = %kept.display(), "{what}");
            true
        }
        Err(error) => {
            tracing::error!(%partition, %error, "can't rename the directory of a diverged log: the replica is offline");
            false
        }
    }
}

/// Renames the directories of this shard's stray logs, which belong to no replica. Their topics were deleted or
/// their replicas moved while this broker was down, or it stopped before it had removed the files. As in Apache
/// Kafka the logs aren't deleted, because wrong metadata would then lose records.
///
/// Call this only at startup, when the metadata includes the registration of this process and so is newer than all
/// local logs.
pub(super) async fn set_strays_aside(
    node: &NodeContext,
    catalog: &Catalog,
    found: SortedSet<TopicPartition>,
) {
    let (shards, this, me) = (node.owners(), node.shard_id(), node.id());
    let strays: Vec<_> = {
        let view = node.view().read();
        let mine = found.into_iter().filter(|key| owner_shard(*key, shards) == this);
        mine.filter(|key| !is_replica(&view, *key, me)).collect()
    };
    for key in catalog.with_remnants() {
        let is_stray = !is_replica(&node.view().read(), key, me);
        if is_stray {
            catalog.clear_remnants(key).await;
        }
    }
    for key in strays.into_iter().filter(|key| !catalog.is_offline(*key)) {
        match catalog.set_aside_numbered(key, "stray").await {
            Ok(kept) => {
                catalog.forget(key);
                let kept = kept.display();
                let what = "a log that belongs to no replica was set aside and may be deleted";
                let name = node.name_of(key);
                tracing::warn!(partition = %name, %kept, "{what}");
            }
            Err(error) => {
                let what = "can't rename the directory of a log that belongs to no replica";
                let name = node.name_of(key);
                tracing::warn!(partition = %name, %error, "{what}");
            }
        }
    }
}

/// Whether a node has a replica of a partition.
pub(super) fn is_replica(state: &ClusterState, key: TopicPartition, node: NodeId) -> bool {
    state.partition(key).is_some_and(|entry| entry.replicas.contains(&node))
}
