//! A cluster of one broker gets two more, which take over the groups and transactions when the first is gone.

use super::caller::{Caller, To};
use super::writer::{Producer, commit, committed};
use super::{Cluster, ClusterLayout, FaultPlan, health, run_with_settings};
use crate::broker::{ProcessEnd, SimNode};
use crate::exec::Exec;
use crate::workload::topic_name;
use ringlog_admin::topics;
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_seeds::Seeds;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 1, factor: 1, min_isr: 1, fault_plan: FaultPlan::Usual };

fn settings(factor: &str) -> ConfigLayers {
    let mut settings = ConfigLayers::default();
    for (key, value) in [
        ("offsets.topic.replication.factor", factor),
        ("transaction.state.log.replication.factor", factor),
        ("offsets.topic.num.partitions", "7"),
        ("transaction.state.log.num.partitions", "7"),
    ] {
        settings.set(key, value, ValueSource::Flag("the run".to_owned()));
    }
    settings
}

async fn scenario(cluster: Rc<Cluster>) {
    let (first, coordinator) = (&cluster.nodes[0], &cluster.nodes[3]);
    first.launch();
    coordinator.launch();
    let (mut caller, place) = (Caller::new(&cluster), (topic_name(0), 0));
    caller.run(&To::Any, &topics::create(topics::new_topic(&place.0, 1, 1, &[]), false, 5000)).await;
    let id = Producer::start(&mut caller, Some("billing")).await.id;
    commit(&mut caller, "readers", &place, 0).await;

    cluster.nodes[1..3].iter().for_each(SimNode::launch);
    health::wait_until_healthy(&cluster).await;
    // The active controller is replaced at some point before, during or after the moves.
    cluster.exec.sleep(Duration::from_secs(25 + cluster.exec.below(20))).await;
    coordinator.end(ProcessEnd::Stop).await;
    coordinator.launch();
    cluster.exec.sleep(Duration::from_mins(1)).await;
    for name in ["__consumer_offsets", "__transaction_state"] {
        let partitions = caller.topic(name).await.partitions;
        assert!(partitions.iter().all(|it| it.isr_nodes.len() == 3), "{name}: {partitions:?}");
    }
    assert_eq!(caller.topic(&place.0).await.partitions[0].replica_nodes, [1]);

    first.end(ProcessEnd::Stop).await;
    assert_eq!(committed(&mut caller, "readers").await.get(&place).map(|it| it.0), Some(0));
    assert_eq!(Producer::start(&mut caller, Some("billing")).await.id, id);
}

#[test]
fn internal_topics_get_their_replicas_when_the_cluster_grows() {
    Seeds::new(1, 5).run(|seed| {
        let exec = Exec::new(seed);
        run_with_settings(&exec, LAYOUT, &settings("3"), async |cluster| {
            // The first broker keeps the settings from the time when it was alone.
            let mut nodes = cluster.nodes.clone();
            nodes[0] = SimNode::new(&cluster.network, &exec, LAYOUT.conf(1, settings("1")), 1);
            scenario(Cluster::of_nodes(&exec, cluster.network.clone(), LAYOUT, nodes)).await;
        });
    });
}
