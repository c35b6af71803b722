//! The console's overview of brokers and topics.

use super::calls::{Cluster, Problem, error_name};
use super::moves::Adding;
use ringlog_admin::cluster::{self, Disks};
use ringlog_admin::{Outcome, topics};
use ringlog_base::SortedMap;
use ringlog_wire::generated::describe_cluster_response::DescribeClusterBroker;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::{DescribeClusterResponse, MetadataResponse};
use serde_json::{Value, json};

/// The bit of the operation Describe in the field `cluster_authorized_operations`.
const MAY_DESCRIBE: i32 = 1 << 8;

pub(crate) fn all_topics(cluster: &Cluster<'_>) -> Result<MetadataResponse, Problem> {
    cluster.run(topics::metadata(None))
}

/// How many partitions have a problem.
#[derive(Default)]
struct Health {
    partitions: usize,
    offline: usize,
    under_replicated: usize,
}

impl Health {
    fn of(topics: &[MetadataResponseTopic], adding: &Adding) -> Self {
        let mut health = Health::default();
        for (topic, partition) in
            topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
        {
            health.partitions += 1;
            health.offline += usize::from(partition.leader_id < 0);
            health.under_replicated += usize::from(!adding.missing(topic, partition).is_empty());
        }
        health
    }
}

/// The partition counts of one broker.
#[derive(Clone, Copy, Default)]
struct Share {
    leaders: usize,
    replicas: usize,
}

/// Requests the disk space of the running brokers.
fn disks(
    cluster: &Cluster<'_>,
    described: &DescribeClusterResponse,
) -> Result<SortedMap<i32, Outcome<Disks>>, Problem> {
    let running = described.brokers.iter().filter(|broker| !broker.is_fenced).map(|broker| broker.broker_id);
    let answers = cluster.run_each(running, |id| cluster::disks(id, Some(&[])).catching())?;
    Ok(answers.into_iter().filter_map(|(id, disks)| Some((id, disks.ok()?))).collect())
}

/// The free bytes of each broker that answers.
pub(crate) fn free_space(cluster: &Cluster<'_>) -> Result<Vec<(i32, i64)>, Problem> {
    let described = cluster.run(cluster::describe(true))?;
    // Skip DescribeLogDirs without the Describe permission, or every broker would log an authorization failure every
    // minute.
    if described.cluster_authorized_operations & MAY_DESCRIBE == 0 {
        return Ok(Vec::new());
    }
    let disks = disks(cluster, &described)?;
    let free = |(id, disk): (&i32, &Outcome<Disks>)| Some((*id, disk.as_ref().ok()?.fullest()?.usable_bytes));
    Ok(disks.iter().filter_map(free).collect())
}

/// The brokers, and the state of all partitions. `full_in_seconds` says when a broker's disk will be full.
pub(crate) fn cluster(
    cluster: &Cluster<'_>,
    full_in_seconds: impl Fn(i32) -> Option<u64>,
) -> Result<Value, Problem> {
    let described = cluster.run(cluster::describe(true))?;
    let metadata = all_topics(cluster)?;
    let mut shares: SortedMap<i32, Share> = SortedMap::new();
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        shares.entry(partition.leader_id).or_default().leaders += 1;
        partition.replica_nodes.iter().for_each(|node| shares.entry(*node).or_default().replicas += 1);
    }
    let disks = disks(cluster, &described)?;
    let is_refused = disks.values().any(Result::is_err);
    let broker = |broker: &DescribeClusterBroker| {
        let disk = disks.get(&broker.broker_id);
        let space = disk.and_then(|disk| disk.as_ref().ok()?.fullest());
        let share = shares.get(&broker.broker_id).copied().unwrap_or_default();
        json!({
            "id": broker.broker_id, "host": &*broker.host, "port": broker.port, "rack": broker.rack.as_deref(),
            "fenced": broker.is_fenced, "answers": disk.is_some(),
            "disk_bytes": space.map(|space| space.total_bytes), "free_bytes": space.map(|space| space.usable_bytes),
            "full_in_seconds": full_in_seconds(broker.broker_id), "leaders": share.leaders, "replicas": share.replicas,
        })
    };
    let health = Health::of(&metadata.topics, &Adding::of(cluster, &metadata.topics));
    let is_stale = cluster.run(topics::storage(Some("")))?.is_stale;
    Ok(json!({
        "cluster_id": &*described.cluster_id, "controller": (!is_stale).then_some(described.controller_id),
        "brokers": described.brokers.iter().map(broker).collect::<Vec<_>>(),
        "topics": metadata.topics.len(), "partitions": health.partitions, "offline": health.offline,
        "under_replicated": health.under_replicated, "stale": is_stale,
        // The console's principal lacks permissions, so lists may be incomplete.
        "restricted": is_refused,
    }))
}

/// All topics.
pub(crate) fn topics(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let topics = all_topics(cluster)?.topics;
    let adding = Adding::of(cluster, &topics);
    let storage = cluster.run(topics::storage(None))?;
    let topic = |topic: &MetadataResponseTopic| {
        let health = Health::of(std::slice::from_ref(topic), &adding);
        let replicas = topic.partitions.iter().map(|partition| partition.replica_nodes.len()).max();
        let name = topic.name.as_deref().unwrap_or_default();
        json!({
            "name": name, "internal": topic.is_internal, "partitions": health.partitions,
            "replicas": replicas.unwrap_or(0), "offline": health.offline, "under_replicated": health.under_replicated,
            "all_replicas": topic.partitions.iter().map(|partition| partition.replica_nodes.len()).sum::<usize>(),
            "error": error_name(topic.error_code), "store_bytes": storage.bytes(name), "mirror": storage.mirror(name),
            "stale": storage.is_stale,
        })
    };
    Ok(json!({ "topics": topics.iter().map(topic).collect::<Vec<_>>() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Relay;
    use crate::calls::version;
    use bytes::Bytes;
    use ringlog_admin::api;
    use ringlog_base::NodeId;
    use ringlog_wire::{Encode, Writer};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// A broker that grants these operations on the cluster, and counts the requests other than DescribeCluster.
    struct Granting(i32, AtomicUsize);

    impl Relay for Granting {
        fn relay(&self, requests: Vec<(Option<NodeId>, Vec<u8>)>) -> Vec<Option<Bytes>> {
            let answer = |(_, frame): &(_, Vec<u8>)| {
                if !frame.starts_with(&api::DESCRIBE_CLUSTER.key.to_be_bytes()) {
                    self.1.fetch_add(1, Ordering::Relaxed);
                    return None;
                }
                let (brokers, mut body) = (vec![DescribeClusterBroker::default()], Writer::new());
                DescribeClusterResponse {
                    brokers,
                    cluster_authorized_operations: self.0,
                    ..Default::default()
                }
                .encode(&mut body, version(api::DESCRIBE_CLUSTER))
                .unwrap();
                // The length, the correlation ID and the header's tagged fields come first.
                Some([vec![0; 9], body.into_pieces().concat()].concat().into())
            };
            requests.iter().map(answer).collect()
        }
    }

    #[test]
    fn disks_are_measured_only_with_the_permission() {
        for (operations, requests) in [(0, 0), (MAY_DESCRIBE, 1)] {
            let broker = Granting(operations, AtomicUsize::new(0));
            assert_eq!(free_space(&Cluster(&broker)), Ok(Vec::new()));
            assert_eq!(broker.1.into_inner(), requests);
        }
    }
}
