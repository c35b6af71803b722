//! A broker joins a cluster that balances itself, and another broker is put into maintenance, while producers write.

use super::router::{Router, describe};
use super::{Cluster, ClusterLayout, FaultPlan, health, producer, reassignments, run_scenario};
use crate::broker::ProcessEnd;
use crate::client::INCREMENTAL_ALTER_CONFIGS;
use crate::history::PartitionHistory;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ringlog_wire::generated::incremental_alter_configs_response::IncrementalAlterConfigsResponse;
use ringlog_wire::generated::metadata_response::MetadataResponsePartition;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 4, coordinators: 1, factor: 2, min_isr: 1, fault_plan: FaultPlan::Usual };

const PARTITIONS: i32 = 12;

/// The replicas that each broker should have.
const SHARE: usize = 6;

/// Changes a setting of one broker or, with `None`, of all brokers.
async fn set(cluster: &Rc<Cluster>, broker: Option<i32>, name: &str, value: &str) {
    let config = AlterableConfig { name: name.into(), config_operation: 0, value: Some(value.into()) };
    let resource = AlterConfigsResource {
        resource_type: 4,
        resource_name: broker.map(|id| id.to_string()).unwrap_or_default().into(),
        configs: vec![config],
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let mut router = Router::new(cluster.clone());
    let client = router.node(broker.unwrap_or(1)).expect("it serves");
    let answer: Option<IncrementalAlterConfigsResponse> =
        client.call(INCREMENTAL_ALTER_CONFIGS, &request).await;
    assert_eq!(answer.expect("it answers").responses[0].error_code, 0, "{name} = {value}");
}

/// Counts the partitions that satisfy `holds`, according to the first broker's metadata.
async fn count(cluster: &Rc<Cluster>, holds: impl Fn(&MetadataResponsePartition) -> bool) -> usize {
    let mut router = Router::new(cluster.clone());
    let client = router.node(1).expect("it serves");
    let partitions = describe(&client, 0).await.expect("it answers");
    partitions.iter().filter(|partition| holds(partition)).count()
}

async fn leads(cluster: &Rc<Cluster>, id: i32) -> usize {
    count(cluster, |partition| partition.leader_id == id).await
}

async fn scenario(cluster: Rc<Cluster>) {
    let (late, others): (Vec<_>, Vec<_>) = cluster.nodes.iter().partition(|node| node.id() == 4);
    others.iter().for_each(|node| node.launch());
    health::wait_until(&cluster, "the first broker serves", async || {
        Router::new(cluster.clone()).node(1).is_some()
    })
    .await;
    cluster.create_topic_with(0, PARTITIONS, 8192).await;
    let places = (0..PARTITIONS).map(|partition| ((0, partition), PartitionHistory::default()));
    cluster.histories.borrow_mut().extend(places);
    for (id, partition) in [0, 5, 11].into_iter().enumerate() {
        let id = u32::try_from(id).expect("small");
        cluster.spawn(producer::Producer::new(cluster.clone(), id, (0, partition)).run(600_000));
    }
    set(&cluster, None, "auto.balance", "true").await;
    late[0].launch();
    health::wait_until(&cluster, "the new broker has its share", async || {
        count(&cluster, |partition| partition.replica_nodes.contains(&4)).await == SHARE
    })
    .await;
    health::wait_until_healthy(&cluster).await;

    let maintained = &cluster.nodes[1];
    assert!(leads(&cluster, 2).await > 0);
    set(&cluster, Some(2), "broker.maintenance", "true").await;
    health::wait_until(&cluster, "others lead", async || leads(&cluster, 2).await == 0).await;
    maintained.end(ProcessEnd::Stop).await;
    maintained.launch();
    health::wait_until_healthy(&cluster).await;
    reassignments::elect(&mut Router::new(cluster.clone())).await;
    cluster.exec.sleep(Duration::from_secs(3)).await;
    assert_eq!(leads(&cluster, 2).await, 0, "the mode survives a restart and an election");
    assert_eq!(count(&cluster, |partition| partition.replica_nodes.contains(&2)).await, SHARE);
    set(&cluster, Some(2), "broker.maintenance", "false").await;
    health::wait_until(&cluster, "it leads again", async || leads(&cluster, 2).await > 0).await;
    cluster.finish().await;
    health::check_every_replica(&cluster).await;
}

#[test]
fn a_new_broker_gets_replicas_and_one_in_maintenance_keeps_them() {
    Seeds::new(1, 3).run(|seed| run_scenario(seed, LAYOUT, scenario));
}
