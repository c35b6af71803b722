//! Tests `durability = replicated` with disks that stand still, so that a crash is sure to lose acknowledged records.

use super::log_lines::lines_with_layout;
use super::producer::Producer;
use super::{Cluster, ClusterLayout, FaultPlan, health};
use crate::broker::{ProcessEnd, SimNode};
use crate::history::PartitionHistory;
use crate::workload::SimPartition;
use futures_lite::future::zip;
use ringlog_seeds::Seeds;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 1, factor: 3, min_isr: 2, fault_plan: FaultPlan::Replicated };

const PLACE: SimPartition = (0, 0);

const WARNING: &str = "acknowledged records may be lost";

fn brokers(cluster: &Cluster) -> &[Rc<SimNode>] {
    &cluster.nodes[..3]
}

/// Produces and reads two batches while the disks of some brokers stand still. The second batch finds the engine busy
/// with the write of the first.
async fn produce_unflushed(cluster: &Rc<Cluster>, stalled: &[&Rc<SimNode>]) {
    stalled.iter().for_each(|node| node.stall_disk());
    for id in 0..2 {
        Producer::new(cluster.clone(), id, PLACE).send_one().await;
    }
    health::check_histories(cluster).await;
    cluster.exec.sleep(Duration::from_millis(100)).await;
}

/// Cuts the power of brokers at the same time, and starts them one after the other.
async fn crash(cluster: &Rc<Cluster>, nodes: &[&Rc<SimNode>]) {
    nodes.iter().for_each(|node| node.end_now(ProcessEnd::PowerCut));
    for node in nodes {
        cluster.exec.sleep(cluster.exec.micros(0, 1_000_000)).await;
        node.clear_disk_fault();
        node.launch();
    }
}

fn warns(lines: &[String]) -> bool {
    lines.iter().any(|line| line.contains(WARNING))
}

#[test]
fn after_a_crash_of_all_brokers_the_longest_log_leads() {
    // Only about one run in four elects a broker that lacks records.
    Seeds::new(1, 30).run(|seed| {
        let layout = ClusterLayout { min_isr: 1 + seed % 2, ..LAYOUT };
        let (_, lines) = lines_with_layout(seed, layout, async |cluster| {
            let all: Vec<_> = brokers(cluster).iter().collect();
            let mut stalled = all.clone();
            stalled.remove(usize::try_from(seed % 3).unwrap());
            produce_unflushed(cluster, &stalled).await;
            // A leader that served before it has compared the logs would give out the lost offsets again.
            let waiting = Producer::new(cluster.clone(), 2, PLACE);
            zip(crash(cluster, &all), waiting.send_one()).await;
            health::wait_until_healthy(cluster).await;
            health::check_histories(cluster).await;
        });
        assert!(warns(&lines), "{lines:#?}");
    });
}

#[test]
fn records_that_no_broker_has_flushed_are_lost_with_a_warning() {
    Seeds::new(1, 6).run(|seed| {
        let layout = if seed % 2 == 0 { ClusterLayout { factor: 1, min_isr: 1, ..LAYOUT } } else { LAYOUT };
        let (_, lines) = lines_with_layout(seed, layout, async |cluster| {
            let all: Vec<_> = brokers(cluster).iter().collect();
            produce_unflushed(cluster, &all).await;
            crash(cluster, &all).await;
            health::wait_until_healthy(cluster).await;
            cluster.histories.borrow_mut().values_mut().for_each(PartitionHistory::allow_loss);
            Producer::new(cluster.clone(), 2, PLACE).send_one().await;
            health::check_histories(cluster).await;
        });
        assert!(warns(&lines), "{lines:#?}");
    });
}

#[test]
fn crashed_brokers_wait_for_an_in_sync_replica_that_is_cut_off() {
    Seeds::new(1, 6).run(|seed| {
        let layout = ClusterLayout { min_isr: 3, ..LAYOUT };
        let (_, lines) = lines_with_layout(seed, layout, async |cluster| {
            let mut crashing: Vec<_> = brokers(cluster).iter().collect();
            let survivor = crashing.remove(usize::try_from(seed % 3).unwrap());
            produce_unflushed(cluster, &crashing).await;
            for other in cluster.nodes.iter().filter(|other| other.id() != survivor.id()) {
                cluster.network.cut(survivor.host(), other.host());
                cluster.network.cut(other.host(), survivor.host());
            }
            crash(cluster, &crashing).await;
            // A leader that compares logs would have given up waiting for the survivor by now.
            cluster.exec.sleep(Duration::from_secs(15)).await;
            let serves = |node: &&Rc<SimNode>| node.replicas().iter().any(|facts| facts.leads.is_some());
            assert!(!crashing.iter().any(serves), "a broker leads without the acknowledged records");
            cluster.network.repair_all();
            health::wait_until_healthy(cluster).await;
            health::check_histories(cluster).await;
        });
        assert!(!warns(&lines), "{lines:#?}");
    });
}
