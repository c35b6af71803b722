//! A broker loses its network, and another machine takes over its ID. When the old broker comes back, it must not act
//! for its replacement, and must stop.

use super::{Cluster, ClusterLayout, FaultPlan, health, run_scenario, settings};
use crate::broker::SimNode;
use crate::net::Host;
use ringlog_conf::ValueSource;
use ringlog_seeds::Seeds;
use std::rc::Rc;
use std::time::Duration;

/// The replaced broker isn't a voter in this layout, because voters are replaced by a different procedure.
const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 3, factor: 3, min_isr: 1, fault_plan: FaultPlan::Usual };

const REPLACED: i32 = 2;

/// Creates a node with the replaced node's ID, on another host and with an empty disk.
fn replacement(cluster: &Cluster) -> Rc<SimNode> {
    let mut layers = settings(&cluster.exec);
    let flag = || ValueSource::Flag("the run".to_owned());
    layers.set("peer.advertised", "node-102:9093", flag());
    let conf = LAYOUT.conf(REPLACED, layers);
    SimNode::on_host(&cluster.network, &cluster.exec, conf, 1, Host(102))
}

/// Cuts the node off from all others, or connects it again.
fn set_cut(cluster: &Cluster, node: &SimNode, is_cut: bool) {
    for other in cluster.nodes.iter().map(|other| other.host()).filter(|other| *other != node.host()) {
        for (from, to) in [(node.host(), other), (other, node.host())] {
            if is_cut { cluster.network.cut(from, to) } else { cluster.network.repair(from, to) }
        }
    }
}

#[test]
fn a_broker_that_was_replaced_stops() {
    Seeds::new(1, 4).run(|seed| {
        run_scenario(seed, LAYOUT, async |cluster| {
            cluster.nodes.iter().for_each(SimNode::launch);
            cluster.create_topic(0, 3).await;
            health::wait_until_healthy(&cluster).await;
            let old = &cluster.nodes[1];
            let shard = old.first_shard().expect("a healthy broker serves");
            let old_epoch = shard.broker_epoch();
            assert_eq!(old.id(), REPLACED);
            set_cut(&cluster, old, true);
            cluster.exec.sleep(Duration::from_secs(2)).await;
            let new = replacement(&cluster);
            new.launch();
            let new_epoch = loop {
                match new.first_shard() {
                    Some(shard) => break shard.broker_epoch(),
                    None => cluster.exec.sleep(Duration::from_millis(10)).await,
                }
            };
            set_cut(&cluster, old, false);
            let back = cluster.exec.now();
            let why = shard.rejected().await;
            assert!(why.contains("another process with node.id 2"), "seed {seed}: {why}");
            let time = cluster.exec.now() - back;
            assert!(time < Duration::from_secs(5), "seed {seed}: it stops only after {time:?}");
            assert_eq!(shard.broker_epoch(), old_epoch, "seed {seed}: it doesn't act for the new one");
            assert!(old_epoch < new_epoch, "seed {seed}");
        });
    });
}
