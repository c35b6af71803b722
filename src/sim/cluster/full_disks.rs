//! Fills one broker's disk at a time. The other brokers must continue without delay.

use super::producer::Producer;
use super::{Cluster, ClusterLayout, FaultPlan, health, run_scenario};
use crate::broker::SimNode;
use crate::history::PartitionHistory;
use crate::workload::SimPartition;
use ringlog_base::NodeId;
use ringlog_metrics::condition::Condition;
use ringlog_seeds::Seeds;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 0, factor: 3, min_isr: 2, fault_plan: FaultPlan::Usual };

/// The partitions. At first each broker leads one of them.
const PLACES: [SimPartition; 3] = [(0, 0), (0, 1), (0, 2)];

/// For each partition, whether `node` is in the ISR according to another node's metadata.
fn in_sync(cluster: &Cluster, node: &SimNode) -> Vec<bool> {
    let other = cluster.nodes.iter().find(|other| other.id() != node.id()).expect("there are three");
    let entries = other.replicas().into_iter().filter_map(|facts| facts.entry);
    entries.map(|entry| entry.isr.contains(&NodeId(node.id()))).collect()
}

async fn fill_each_disk(cluster: &Rc<Cluster>) {
    // The journal may have room for thousands of writes, and the checks at the end use lower IDs.
    let mut ids = 10_000..;
    for node in &cluster.nodes {
        node.disk().leave_free(Some(0));
        // Wait until the broker has noticed the full disk, and its journal accepts no more batches.
        cluster.exec.sleep(Duration::from_millis(1100)).await;
        while in_sync(cluster, node).contains(&true) {
            for (place, id) in PLACES.into_iter().zip(ids.by_ref()) {
                let begun = cluster.exec.now();
                Producer::new(cluster.clone(), id, place).send_one().await;
                assert!(
                    cluster.exec.now() - begun < Duration::from_secs(2),
                    "a full disk holds a producer up"
                );
            }
        }
        assert!(node.shards().iter().any(|shard| lacks_room(&shard.conditions())));
        // This space is enough for the writes that are waiting, but not for many more.
        node.disk().leave_free(Some(5 << 20));
        cluster.exec.sleep(Duration::from_secs(5)).await;
        assert!(
            !in_sync(cluster, node).contains(&true),
            "a replica doesn't come back to a disk that is nearly full"
        );
        node.disk().leave_free(None);
        health::wait_until_healthy(cluster).await;
        assert!(!node.shards().iter().any(|shard| lacks_room(&shard.conditions())));
    }
}

#[test]
fn the_others_go_on_without_a_replica_whose_disk_is_full() {
    Seeds::new(1, 4).run(|seed| {
        run_scenario(seed, LAYOUT, async |cluster| {
            cluster.nodes.iter().for_each(SimNode::launch);
            cluster.create_topic(0, 3).await;
            cluster.histories.borrow_mut().extend(PLACES.map(|place| (place, PartitionHistory::default())));
            health::wait_until_healthy(&cluster).await;
            fill_each_disk(&cluster).await;
            health::check_every_replica(&cluster).await;
        });
    });
}

fn lacks_room(conditions: &[Condition]) -> bool {
    conditions.iter().any(|it| matches!(it, Condition::NoRoom { .. }))
}
