//! Checks after the faults: the cluster recovers within a bounded time, and every replica has all acknowledged records.

use super::Cluster;
use super::consumer::read_all;
use super::producer::Producer;
use super::router::{Router, describe};
use crate::broker::{ExpectedRepair, ProcessEnd, SimNode};
use crate::workload::SimPartition;
use ringlog_base::{Order, SortedSet, TopicPartition};
use ringlog_wire::generated::metadata_response::MetadataResponsePartition;
use std::rc::Rc;
use std::time::Duration;

/// Time limit for the recovery once there are no more faults. Processes that are down may take 6 seconds to restart,
/// and followers that are far behind have to catch up.
pub(super) const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);

/// After this time without records, every partition counts as idle.
const IDLE_TIME: Duration = Duration::from_millis(2500);
/// Time within which the scrubber, the background check of segment checksums, reads all segments.
const SCRUB_TIME: Duration = Duration::from_secs(25);
/// The first producer ID for the producers that the final checks start.
const LATE_PRODUCERS: u32 = 1000;

/// Waits until all nodes serve, and every node reports a leader and a complete ISR for every partition.
pub(super) async fn wait_until_healthy(cluster: &Rc<Cluster>) {
    wait_until(cluster, "all replicas in sync", async || stays_healthy(cluster).await).await;
}

/// Whether the cluster is healthy and stays so for a while. Nodes that were cut off report outdated metadata at first.
async fn stays_healthy(cluster: &Rc<Cluster>) -> bool {
    for _ in 0..6 {
        if !is_healthy(cluster).await {
            return false;
        }
        cluster.exec.sleep(Duration::from_millis(500)).await;
    }
    true
}

pub(super) async fn wait_until(cluster: &Rc<Cluster>, what: &str, holds: impl AsyncFn() -> bool) {
    let until = cluster.exec.now() + RECOVERY_TIME_MAX;
    while !holds().await {
        assert!(cluster.exec.now() < until, "{what}: not so {RECOVERY_TIME_MAX:?} after the faults");
        cluster.exec.sleep(Duration::from_millis(50)).await;
    }
}

fn brokers(cluster: &Cluster) -> impl Iterator<Item = &Rc<SimNode>> {
    cluster.nodes.iter().filter(|node| node.id() <= cluster.layout.brokers)
}

async fn is_healthy(cluster: &Rc<Cluster>) -> bool {
    if cluster.nodes.iter().any(|node| node.has_fault()) {
        return false;
    }
    for node in brokers(cluster) {
        if !metadata_satisfies(cluster, node.id(), |partition| {
            let replicas: SortedSet<i32> = partition.replica_nodes.iter().copied().collect();
            let isr: SortedSet<i32> = partition.isr_nodes.iter().copied().collect();
            partition.leader_id >= 0 && replicas == isr
        })
        .await
        {
            return false;
        }
    }
    true
}

/// Whether a condition holds for every partition in the metadata of one node.
async fn metadata_satisfies(
    cluster: &Rc<Cluster>,
    node: i32,
    holds: impl Fn(&MetadataResponsePartition) -> bool,
) -> bool {
    let topics: SortedSet<u32> = cluster.histories.borrow().keys().map(|place| place.0).collect();
    let mut router = Router::new(cluster.clone());
    let Some(client) = router.node(node) else { return false };
    for topic in topics {
        match describe(&client, topic).await {
            Some(partitions) if partitions.iter().all(&holds) => {}
            _ => return false,
        }
    }
    true
}

/// Whether a broker tells its clients that other brokers lead all partitions.
pub(super) async fn redirects_clients(cluster: &Rc<Cluster>, node: i32) -> bool {
    metadata_satisfies(cluster, node, |partition| partition.leader_id >= 0 && partition.leader_id != node)
        .await
}

/// Reads and checks everything. Then stops one broker after another and repeats the check each time, which lets every
/// replica lead.
pub(super) async fn check_every_replica(cluster: &Rc<Cluster>) {
    check_idle_partitions(cluster).await;
    check_histories(cluster).await;
    if cluster.layout.factor < 2 || cluster.layout.min_isr > 1 && cluster.layout.factor == 2 {
        return;
    }
    for node in brokers(cluster) {
        node.end(ProcessEnd::Stop).await;
        let other = brokers(cluster).find(|other| other.id() != node.id()).expect("there are several").id();
        let moved = async || {
            metadata_satisfies(cluster, other, |partition| {
                partition.leader_id >= 0 && partition.leader_id != node.id()
            })
            .await
        };
        wait_until(cluster, "leaders move away from a broker that stops", moved).await;
        check_histories(cluster).await;
        // Let the cluster recover before the next replica is damaged, because records that two replicas lack could be
        // lost.
        let is_damaged = has_logs(node) && cluster.exec.chance(30);
        let repair = is_damaged.then(|| node.damage_checkpoint());
        node.launch();
        if let Some(repair) = repair {
            wait_for_repair(cluster, repair).await;
        }
        wait_until_healthy(cluster).await;
        check_for_stray_logs(node);
    }
    if cluster.layout.factor > 2 && cluster.layout.min_isr > 1 {
        let mut all: Vec<&Rc<SimNode>> = brokers(cluster).collect();
        all.order_by_key(|node| has_logs(node));
        let running = if cluster.exec.chance(50) { all.len() - 2 } else { 0 };
        check_damaged_replica(cluster, &all[running..]).await;
    }
    if cluster.exec.chance(50) && cluster.layout.fault_plan != super::FaultPlan::SeveralDisks {
        super::old_disk::restore_one_broker(cluster).await;
        check_histories(cluster).await;
    }
    if cluster.exec.chance(50) {
        check_scrubbed_replica(cluster).await;
    }
}

/// Damages a segment of one broker: while it runs, or after all nodes were killed. No client reads the segment, but
/// the broker must repair it, and then serve everything by itself when all other brokers are gone.
async fn check_scrubbed_replica(cluster: &Rc<Cluster>) {
    let all: Vec<&Rc<SimNode>> = brokers(cluster).filter(|node| has_logs(node)).collect();
    let node = all[usize::try_from(cluster.exec.below(all.len() as u64)).expect("an index")];
    // Restart the broker to empty its cache, so that the cache can't hide the damage done below.
    node.end(ProcessEnd::Stop).await;
    node.launch();
    wait_until_healthy(cluster).await;
    let is_killed = cluster.exec.chance(50);
    if is_killed {
        cluster.nodes.iter().for_each(|node| node.end_now(ProcessEnd::Kill));
    }
    let repair = node.damage_segment();
    if is_killed {
        cluster.nodes.iter().for_each(SimNode::launch);
    }
    wait_for_repair(cluster, repair).await;
    wait_until_healthy(cluster).await;
    check_own_copies(cluster, node).await;
}

/// Kills all other nodes, and checks that a broker serves every record by itself.
pub(super) async fn check_own_copies(cluster: &Rc<Cluster>, node: &SimNode) {
    let others = cluster.nodes.iter().filter(|other| other.id() != node.id());
    others.for_each(|other| other.end_now(ProcessEnd::Kill));
    let places: Vec<SimPartition> = cluster.histories.borrow().keys().copied().collect();
    let client = Router::new(cluster.clone()).node(node.id()).expect("the broker serves");
    for place in places {
        let partitions = describe(&client, place.0).await.expect("the topic exists");
        if partitions.iter().any(|it| it.partition_index == place.1 && it.replica_nodes.contains(&node.id()))
        {
            let end = read_all(cluster, &client, place, -1).await.expect("the replica is whole again");
            cluster.histories.borrow()[&place].check_log(0, end);
        }
    }
}

/// Checks that a restarted broker has the logs of its replicas, and no others.
fn check_for_stray_logs(node: &SimNode) {
    let replicas: SortedSet<TopicPartition> = node.replicas().iter().map(|facts| facts.partition).collect();
    assert_eq!(node.logs(), replicas, "node {} keeps logs without a replica", node.id());
}

/// Checks that after an idle period every partition accepts records at once, and that no follower drops out of the ISR.
async fn check_idle_partitions(cluster: &Rc<Cluster>) {
    cluster.exec.sleep(IDLE_TIME).await;
    let places: Vec<SimPartition> = cluster.histories.borrow().keys().copied().collect();
    for (id, place) in (LATE_PRODUCERS..).zip(places) {
        Producer::new(cluster.clone(), id, place).send_one().await;
        assert!(is_healthy(cluster).await, "{place:?} fell out of sync over a batch");
    }
}

/// Stops brokers, damages a replica on the broker that stopped last, and restarts them all. If two brokers were
/// stopped, the damaged replica is out of the ISR but eligible to lead. If all were stopped, it is the only ISR member.
/// Either way, a replica that has all records must become the leader instead.
async fn check_damaged_replica(cluster: &Rc<Cluster>, stopped: &[&Rc<SimNode>]) {
    for node in stopped {
        node.end(ProcessEnd::Stop).await;
    }
    let last = stopped[stopped.len() - 1];
    let records = cluster.exec.chance(50);
    let repair = if records { last.damage_segment() } else { last.damage_checkpoint() };
    stopped.iter().for_each(|node| node.launch());
    wait_until_healthy(cluster).await;
    check_histories(cluster).await;
    wait_for_repair(cluster, repair).await;
}

fn has_logs(node: &SimNode) -> bool {
    !node.logs().is_empty()
}

async fn wait_for_repair(cluster: &Cluster, repair: ExpectedRepair) {
    let until = cluster.exec.now() + SCRUB_TIME;
    while !repair.is_done() {
        assert!(cluster.exec.now() < until, "{} isn't repaired after {SCRUB_TIME:?}", repair.path.display());
        cluster.pause().await;
    }
}

pub(super) async fn check_histories(cluster: &Rc<Cluster>) {
    let places: Vec<SimPartition> = cluster.histories.borrow().keys().copied().collect();
    for place in &places {
        let end = read_whole(cluster, *place).await;
        cluster.histories.borrow()[place].check_log(0, end);
    }
}

/// Reads a partition from its leader to its end. A new leader doesn't know at once how much was committed under its
/// predecessor, and a leader that was cut off doesn't know that it was replaced. This function asks again in both
/// cases.
async fn read_whole(cluster: &Rc<Cluster>, place: SimPartition) -> i64 {
    let mut router = Router::new(cluster.clone());
    let until = cluster.exec.now() + RECOVERY_TIME_MAX;
    loop {
        assert!(cluster.exec.now() < until, "{place:?} can't be read to its end");
        if let Some(client) = router.leader(place).await
            && let Some(end) = read_all(cluster, &client, place, router.epoch(place)).await
            && end >= cluster.histories.borrow()[&place].known_end()
        {
            return end;
        }
        router.forget_leader(place, true);
        cluster.pause().await;
    }
}
