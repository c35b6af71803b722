//! Metrics of the whole node: its disk, and the cluster as the active controller sees it.

use ringlog_cluster::ClusterState;
use ringlog_metrics::{ClusterCounts, NodeMetrics};
use ringlog_shard_context::node::NodeContext;

/// Updates the node's metrics. Only the first shard does so, because all shards share these metrics. `counted` is the
/// number of metadata records at which the cluster was last counted.
pub(super) fn update(node: &NodeContext, metrics: &NodeMetrics, counted: &mut Option<u64>) {
    if !node.is_first() {
        return;
    }
    let controller = node.view().controller();
    metrics.controller_id.set_signed(controller.map_or(-1, |controller| controller.0.into()));
    let (total, free) = node.info().log_dirs.fullest_space();
    metrics.disk_size_bytes.set_signed(total.max(0));
    metrics.disk_free_bytes.set_signed(free.max(0));
    // Only the active controller reports cluster-wide counts, or a sum over all nodes would count them several
    // times.
    let is_controller = controller == Some(node.id());
    let applied = is_controller.then(|| node.view().read().applied());
    if std::mem::replace(counted, applied) == applied {
        return;
    }
    let counts = if is_controller { count(&node.view().read()) } else { ClusterCounts::default() };
    metrics.set_cluster_counts(counts);
}

fn count(cluster: &ClusterState) -> ClusterCounts {
    let brokers_in_maintenance = cluster.brokers_in_maintenance().count();
    let mut counts = ClusterCounts { brokers_in_maintenance, ..ClusterCounts::default() };
    for (_, broker) in cluster.brokers() {
        counts.brokers += 1;
        counts.brokers_fenced += usize::from(!broker.is_active());
    }
    for (_, _, entry) in cluster.partitions() {
        counts.partitions += 1;
        counts.partitions_offline += usize::from(!entry.has_leader());
        let in_sync = |replica| entry.isr.contains(replica) || entry.adding.contains(replica);
        counts.partitions_under_replicated += usize::from(!entry.replicas.iter().all(in_sync));
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{NodeId, TopicId};
    use ringlog_cluster::{MetadataRecord, NO_LEADER, PartitionEntry};

    #[test]
    fn partitions_count_by_what_they_lack() {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let mut cluster = ClusterState::new("c");
        let topic = TopicId([1; 16]);
        cluster.apply(&MetadataRecord::Topic { id: topic, name: "t".into(), configs: [].into() });
        let whole = PartitionEntry::new(nodes(&[1, 2]), nodes(&[1, 2]));
        let growing = PartitionEntry { adding: nodes(&[3]), replicas: nodes(&[1, 2, 3]), ..whole.clone() };
        let thin = PartitionEntry::new(nodes(&[1, 2]), nodes(&[1]));
        let offline = PartitionEntry { leader: NO_LEADER, ..thin.clone() };
        for entry in [whole, growing, thin, offline] {
            cluster.apply(&MetadataRecord::Partition { topic, entry });
        }
        let expected = ClusterCounts {
            partitions: 4,
            partitions_offline: 1,
            partitions_under_replicated: 2,
            ..ClusterCounts::default()
        };
        assert_eq!(count(&cluster), expected);
    }
}
