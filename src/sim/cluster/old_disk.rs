//! All brokers stop, and one broker's logs are restored from an older snapshot. Nothing on its disk reveals the loss,
//! and the metadata may list that broker as the only eligible leader.

use super::producer::Producer;
use super::{Cluster, health};
use crate::broker::ProcessEnd;
use crate::workload::SimPartition;
use std::rc::Rc;

/// The first ID of the producers that write after the disk snapshot was taken.
const PRODUCERS: u32 = 2000;

/// Restores one broker's logs from an outdated snapshot. The cluster is healthy before and afterwards.
pub(super) async fn restore_one_broker(cluster: &Rc<Cluster>) {
    let exec = &cluster.exec;
    let mut others: Vec<_> =
        cluster.nodes.iter().filter(|node| node.id() <= cluster.layout.brokers).collect();
    let victim = others.remove(usize::try_from(exec.below(others.len() as u64)).expect("an index"));
    let snapshot = victim.snapshot();
    let places: Vec<SimPartition> = cluster.histories.borrow().keys().copied().collect();
    for (id, place) in (PRODUCERS..).zip(places) {
        Producer::new(cluster.clone(), id, place).send_one().await;
    }
    health::wait_until_healthy(cluster).await;
    let how = if exec.chance(50) { ProcessEnd::Stop } else { ProcessEnd::Kill };
    for node in others.iter().chain([&victim]) {
        node.end(how).await;
    }
    tracing::info!(at = ?exec.now(), node = victim.id(), ?how, "logs are put back to a snapshot");
    victim.restore_logs(&snapshot);
    victim.launch();
    for node in others {
        exec.sleep(exec.micros(0, 2_000_000)).await;
        node.launch();
    }
    health::wait_until_healthy(cluster).await;
}
