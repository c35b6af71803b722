//! Metrics of the whole node, which the first shard updates. The schema registry's thread counts its requests.

use super::counter::{Counter, Gauge};
use super::table::{Metric, metric, table};

table! {
    /// Metrics of the whole node.
    NodeMetrics, NodeSnapshot;
    Gauge controller_id = "Node id of the active controller; -1 if unknown.";
    Gauge cluster_brokers = "Registered brokers. Only the active controller counts them; 0 on all other nodes.";
    Gauge cluster_brokers_fenced = "Brokers that may not lead. Only the active controller counts them.";
    Gauge cluster_partitions = "Partitions of the cluster. Only the active controller counts them.";
    Gauge cluster_partitions_offline = "Partitions without a leader. Only the active controller counts them.";
    Gauge cluster_partitions_under_replicated =
        "Partitions with a replica that isn't in sync. Only the active controller counts them.";
    Gauge cluster_brokers_in_maintenance =
        "Brokers in maintenance: others lead their partitions. Only the active controller counts them.";
    Gauge cluster_replicas_to_move =
        "Replicas that auto.balance still has to move. Only the active controller counts them.";
    Gauge disk_size_bytes = "Size of the file system that has the data directory, or the fullest of several.";
    Gauge disk_free_bytes = "Free space of that file system.";
    Counter schema_requests_total = "Requests to the schema registry's listener.";
    Counter schema_requests_refused_total = "Requests to the schema registry that got a status from 400 to 499, such as an unknown subject or an incompatible schema.";
    Counter schema_requests_failed_total = "Requests to the schema registry that got a status from 500 on, mostly for lack of an active controller.";
}

/// The cluster as the active controller sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterCounts {
    pub brokers: usize,
    pub brokers_fenced: usize,
    pub brokers_in_maintenance: usize,
    pub partitions: usize,
    pub partitions_offline: usize,
    pub partitions_under_replicated: usize,
}

impl NodeMetrics {
    pub fn set_cluster_counts(&self, counts: ClusterCounts) {
        self.cluster_brokers.set(counts.brokers);
        self.cluster_brokers_fenced.set(counts.brokers_fenced);
        self.cluster_brokers_in_maintenance.set(counts.brokers_in_maintenance);
        self.cluster_partitions.set(counts.partitions);
        self.cluster_partitions_offline.set(counts.partitions_offline);
        self.cluster_partitions_under_replicated.set(counts.partitions_under_replicated);
    }
}
