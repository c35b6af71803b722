//! Injects faults into a simulated cluster. The cluster must survive all of them without losing acknowledged records,
//! because disks lose only unflushed data.

use super::{Cluster, FaultPlan, health};
use crate::broker::{ProcessEnd, SimNode};
use crate::net::{CLIENTS, Host};
use std::rc::Rc;
use std::time::Duration;

/// Injects one fault. It is repaired some time later, so faults may overlap.
pub(super) async fn inject(cluster: &Rc<Cluster>) {
    let exec = &cluster.exec;
    exec.sleep(exec.micros(0, 2_000_000)).await;
    let (one, other) = (random_node(cluster), random_node(cluster));
    let (kind, is_replicated) = (exec.below(12), cluster.layout.fault_plan == FaultPlan::Replicated);
    if kind < 8 && cluster.has_crashed.replace(true) && is_replicated {
        cluster.network.repair_all();
        health::wait_until_healthy(cluster).await;
    }
    match kind {
        0..3 => crash_and_restart(cluster, &one, ProcessEnd::Kill),
        3..5 => crash_and_restart(cluster, &one, ProcessEnd::PowerCut),
        5 => crash_and_restart(cluster, &one, ProcessEnd::Stop),
        6 => crash_and_restart(cluster, &one, ProcessEnd::DiskError),
        7 if is_replicated => crash_and_restart(cluster, &one, ProcessEnd::PowerCut),
        7 => {
            let how = if exec.chance(50) { ProcessEnd::PowerCut } else { ProcessEnd::Kill };
            cluster.nodes.iter().for_each(|node| crash_and_restart(cluster, node, how));
        }
        8 => cut(cluster, vec![(one.host(), other.host())]),
        9 => isolate(cluster, &one),
        10 => degrade(cluster, &one, other.host()),
        _ => cluster.network.break_connections(one.host(), other.host()),
    }
}

pub(super) fn random_node(cluster: &Cluster) -> Rc<SimNode> {
    let index = cluster.exec.below(cluster.nodes.len() as u64);
    cluster.nodes[usize::try_from(index).expect("an index")].clone()
}

/// Ends a node's process, and restarts it some time later.
pub(super) fn crash_and_restart(cluster: &Rc<Cluster>, node: &Rc<SimNode>, how: ProcessEnd) {
    let (cluster, node) = (cluster.clone(), node.clone());
    if !node.reserve_for_fault() {
        return;
    }
    tracing::info!(at = ?cluster.exec.now(), node = node.id(), ?how, "a process ends");
    cluster.exec.clone().spawn(super::CLIENTS, async move {
        node.end(how).await;
        let exec = &cluster.exec;
        exec.sleep(if exec.chance(60) { exec.micros(0, 300_000) } else { exec.micros(0, 4_000_000) }).await;
        tracing::info!(at = ?exec.now(), node = node.id(), "a process starts");
        node.launch();
        node.end_fault();
    });
}

/// Degrades a node, or its network to another host, until fault injection ends.
fn degrade(cluster: &Cluster, node: &SimNode, other: Host) {
    let (exec, network, one) = (&cluster.exec, &cluster.network, node.host());
    let kind = exec.below(8);
    tracing::info!(at = ?exec.now(), ?one, ?other, kind, "a node or its network gets worse");
    match kind {
        0 | 1 => {
            [(one, other), (other, one)].iter().for_each(|(from, to)| network.slow_down(*from, *to, true))
        }
        2 => network.limit(one, 200_000 << exec.below(5), exec.micros(0, 50_000)),
        3 => network.slow_down_lookups(one, exec.micros(500_000, 5_000_000)),
        4 => network.lose_large_packets(one),
        5 => node.slow_down_flushes(exec.micros(1_000, 50_000)),
        6 if !node.has_fault() => node.pause(exec.micros(0, 3_000_000)),
        _ => network.close_port(one, true),
    }
}

/// Lets the wall clock of one node jump, until fault injection ends. It is never behind by an hour, because the node would
/// then reject the producers' timestamps until it has asked the other nodes.
pub(super) async fn move_one_clock(cluster: Rc<Cluster>) {
    const DAY_MS: i64 = 86_400_000;
    let (exec, node) = (&cluster.exec, random_node(&cluster));
    while !cluster.faults_over.get() {
        let error_ms = [-1_800_000, 0, 30_000, 8 * DAY_MS, 4000 * DAY_MS][exec.below(5) as usize];
        tracing::info!(at = ?exec.now(), node = node.id(), error_ms, "a clock jumps");
        node.set_clock_error(error_ms);
        exec.sleep(exec.micros(0, 4_000_000)).await;
    }
    node.set_clock_error(0);
}

/// Cuts network links, and repairs them some time later.
pub(super) fn cut(cluster: &Rc<Cluster>, lines: Vec<(Host, Host)>) {
    tracing::info!(at = ?cluster.exec.now(), ?lines, "network links are cut");
    lines.iter().for_each(|(from, to)| cluster.network.cut(*from, *to));
    let (cluster, were_over) = (cluster.clone(), cluster.faults_over.get());
    cluster.exec.clone().spawn(super::CLIENTS, async move {
        cluster.exec.sleep(cluster.exec.micros(10_000, 5_000_000)).await;
        // `stop` has repaired the lines, and a test may have cut them again.
        if cluster.faults_over.get() && !were_over {
            return;
        }
        tracing::info!(at = ?cluster.exec.now(), ?lines, "lines are repaired");
        lines.iter().for_each(|(from, to)| cluster.network.repair(*from, *to));
    });
}

/// Cuts a node off from the others in one or both directions, and sometimes from clients too.
fn isolate(cluster: &Rc<Cluster>, node: &Rc<SimNode>) {
    let (host, exec) = (node.host(), &cluster.exec);
    let (deaf, dumb) =
        [(true, true), (true, false), (false, true)][usize::try_from(exec.below(3)).expect("below 3")];
    let mut others: Vec<Host> =
        cluster.nodes.iter().map(|node| node.host()).filter(|it| *it != host).collect();
    if exec.chance(30) {
        others.push(CLIENTS);
    }
    let deafness = others.iter().filter(|_| deaf).map(|other| (*other, host));
    let dumbness = others.iter().filter(|_| dumb).map(|other| (host, *other));
    cut(cluster, deafness.chain(dumbness).collect());
}

/// Stops injecting faults and repairs the network. Processes that are down restart by themselves.
pub(super) fn stop(cluster: &Rc<Cluster>) {
    tracing::info!(at = ?cluster.exec.now(), "the faults are over");
    cluster.faults_over.set(true);
    cluster.network.repair_all();
    cluster.nodes.iter().for_each(|node| node.slow_down_flushes(Duration::ZERO));
}
