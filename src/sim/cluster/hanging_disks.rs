//! Makes one broker's disk hang at a time. The broker must redirect its clients to other brokers, and every partition
//! must keep working.

use super::producer::Producer;
use super::{Cluster, health};
use crate::workload::SimPartition;
use std::cell::RefCell;
use std::rc::Rc;

/// The first ID of the producers that write while a disk hangs.
const PRODUCERS: u32 = 100;

/// Lets one disk after another hang.
pub(super) async fn hang_each_disk(cluster: &Rc<Cluster>) {
    let places: Vec<SimPartition> = cluster.histories.borrow().keys().copied().collect();
    let mut ids = PRODUCERS..;
    for node in &cluster.nodes {
        cluster.exec.sleep(cluster.exec.micros(0, 2_000_000)).await;
        tracing::info!(at = ?cluster.exec.now(), node = node.id(), "a disk hangs");
        node.stall_disk();
        if node.id() <= cluster.layout.brokers {
            let errors = Rc::new(RefCell::new(Vec::new()));
            for (place, id) in places.iter().zip(ids.by_ref()) {
                let producer = Producer::new(cluster.clone(), id, *place);
                let (node, errors) = (node.clone(), errors.clone());
                cluster.spawn(async move {
                    let error = producer.send_to(&node).await;
                    errors.borrow_mut().push(error);
                });
            }
            let answered = async || errors.borrow().len() == places.len();
            health::wait_until(cluster, "a broker whose disk hangs answers", answered).await;
            assert!(!errors.borrow().contains(&0), "a record is acknowledged only if the leader keeps it");
            let sent_on = async || health::redirects_clients(cluster, node.id()).await;
            health::wait_until(cluster, "a broker whose disk hangs sends clients to others", sent_on).await;
        }
        for (place, id) in places.iter().zip(ids.by_ref()) {
            Producer::new(cluster.clone(), id, *place).send_one().await;
        }
        tracing::info!(at = ?cluster.exec.now(), node = node.id(), "the disk works again");
        node.clear_disk_fault();
        health::wait_until_healthy(cluster).await;
    }
}
