//! Runs the share group of `crate::shares` on a cluster, while partition leaders and coordinators fail and move.

use super::router::Router;
use super::{Cluster, ClusterLayout, faults, health, reassignments, run_with_settings, settings};
use crate::broker::SimNode;
use crate::exec::Exec;
use crate::history::PartitionHistory;
use crate::shares::{Queue, ShareCounts, SharePlan};
use ringlog_conf::ValueSource;
use ringlog_seeds::Seeds;
use std::rc::Rc;

fn run(seed: u64) -> ShareCounts {
    let exec = Exec::new(seed);
    let (layout, mut layers) = (ClusterLayout::draw(&exec), settings(&exec));
    let plan = SharePlan::draw(&exec, seed, 40_000, &mut layers);
    let mut set = |key: &str, value: u64| {
        layers.set(key, &value.to_string(), ValueSource::Flag("the run".to_owned()));
    };
    set("min.insync.replicas", layout.min_isr);
    for topic in ["offsets.topic", "transaction.state.log"] {
        set(&format!("{topic}.num.partitions"), 1);
        set(&format!("{topic}.replication.factor"), layout.factor.unsigned_abs().into());
        set(&format!("{topic}.segment.bytes"), 1 << 20);
    }
    set("transaction.state.log.min.isr", layout.min_isr);
    set("log.cleaner.backoff.ms", 500);
    set("log.roll.ms", 500 << exec.below(6));
    run_with_settings(&exec, layout, &layers, async |cluster| {
        cluster.nodes.iter().for_each(SimNode::launch);
        let queue =
            Queue::create(&exec, plan, &cluster.nodes[..layout.brokers as usize], layout.factor).await;
        let places = (0..plan.partitions).map(|partition| ((0, partition), PartitionHistory::default()));
        cluster.histories.borrow_mut().extend(places);
        queue.run(async || inject_faults(&cluster).await).await
    })
}

async fn inject_faults(cluster: &Rc<Cluster>) {
    cluster.faults_over.set(false);
    if cluster.exec.chance(50) {
        cluster.spawn(reassignments::run(cluster.clone()));
    }
    if cluster.exec.chance(50) {
        cluster.spawn(move_coordinator(cluster.clone()));
    }
    for _ in 0..2 + cluster.exec.below(6) {
        faults::inject(cluster).await;
        if cluster.exec.chance(50) {
            separate(cluster);
        }
    }
    faults::stop(cluster);
    cluster.finish().await;
    health::wait_until_healthy(cluster).await;
}

/// Cuts a node off from one other node, or from all but that one. So a leader may lose only its coordinator, or still reach
/// its coordinator when it has a successor.
fn separate(cluster: &Rc<Cluster>) {
    let [one, other] = [(); 2].map(|()| faults::random_node(cluster).host());
    let keeps_other = cluster.exec.chance(60);
    let hosts =
        cluster.nodes.iter().map(|node| node.host()).filter(|it| *it != one && (*it == other) != keeps_other);
    faults::cut(cluster, hosts.flat_map(|host| [(one, host), (host, one)]).collect());
}

async fn move_coordinator(cluster: Rc<Cluster>) {
    while !cluster.faults_over.get() {
        let mut router = Router::new(cluster.clone());
        let topic = if cluster.exec.chance(30) { "__consumer_offsets" } else { "__share_group_state" };
        let replicas = reassignments::random_replicas(&cluster, cluster.layout.factor);
        reassignments::reassign_named(&mut router, topic, 0, Some(replicas)).await;
        cluster.exec.sleep(cluster.exec.micros(50_000, 1_500_000)).await;
        router.disconnect_all();
        reassignments::elect(&mut router).await;
    }
}

#[test]
fn a_share_group_finishes_each_record_once() {
    let runs = Seeds::new(1, 60).run(run);
    runs.assert_mean_above(50.0, "accepted records", |run| run.accepted);
    runs.assert_mean_above(10.0, "redeliveries", |run| run.redelivered);
    runs.assert_mean_above(2.0, "dead letters", |run| run.letters);
}
