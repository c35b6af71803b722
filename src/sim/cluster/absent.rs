//! Tests changes of the cluster while a broker is down. Random faults seldom keep a broker down for long enough.

use super::producer::Producer;
use super::router::{Router, describe};
use super::{Cluster, ClusterLayout, FaultPlan, health, reassignments, run_scenario};
use crate::broker::{ProcessEnd, SimNode};
use crate::history::PartitionHistory;
use crate::workload::SimPartition;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::metadata_response::MetadataResponsePartition;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 1, factor: 2, min_isr: 1, fault_plan: FaultPlan::Usual };

const PLACE: SimPartition = (0, 0);

/// The brokers of a cluster with one partition, by their role for that partition.
struct Roles {
    leader: Rc<SimNode>,
    follower: Rc<SimNode>,
    /// The broker without a replica.
    spare: Rc<SimNode>,
}

async fn partition(cluster: &Rc<Cluster>, asked: i32) -> MetadataResponsePartition {
    let client = Router::new(cluster.clone()).node(asked).expect("the broker serves");
    describe(&client, PLACE.0).await.expect("the topic exists").remove(0)
}

/// Starts the cluster and kills the follower. Returns when the leader has committed records that the follower lacks.
async fn leave_follower_behind(cluster: &Rc<Cluster>) -> Roles {
    cluster.nodes.iter().for_each(SimNode::launch);
    cluster.create_topic(PLACE.0, 1).await;
    cluster.histories.borrow_mut().insert(PLACE, PartitionHistory::default());
    health::wait_until_healthy(cluster).await;
    Producer::new(cluster.clone(), 0, PLACE).send_one().await;
    let MetadataResponsePartition { leader_id, replica_nodes, .. } = partition(cluster, 1).await;
    let node = |is_wanted: &dyn Fn(i32) -> bool| {
        cluster.nodes.iter().find(|node| is_wanted(node.id())).expect("a broker has the role").clone()
    };
    let roles = Roles {
        leader: node(&|id| id == leader_id),
        follower: node(&|id| id != leader_id && replica_nodes.contains(&id)),
        spare: node(&|id| !replica_nodes.contains(&id)),
    };
    roles.follower.end(ProcessEnd::Kill).await;
    Producer::new(cluster.clone(), 1, PLACE).send_one().await;
    roles
}

#[test]
fn a_replica_that_lacks_committed_records_is_not_elected() {
    Seeds::new(1, 10).run(|seed| {
        run_scenario(seed, LAYOUT, async |cluster| {
            let Roles { leader, follower, spare } = leave_follower_behind(&cluster).await;
            leader.end(ProcessEnd::Kill).await;
            follower.launch();
            cluster.exec.sleep(Duration::from_secs(5)).await;
            assert_eq!(partition(&cluster, spare.id()).await.leader_id, -1);
            leader.launch();
            health::wait_until_healthy(&cluster).await;
            health::check_histories(&cluster).await;
        });
    });
}

#[test]
fn a_broker_gives_up_the_log_of_a_replica_that_moved_while_it_was_down() {
    Seeds::new(1, 10).run(|seed| {
        run_scenario(seed, LAYOUT, async |cluster| {
            let Roles { leader, follower, spare } = leave_follower_behind(&cluster).await;
            let (mut router, target) = (Router::new(cluster.clone()), vec![leader.id(), spare.id()]);
            while reassignments::reassign(&mut router, PLACE, Some(target.clone())).await != Some(0) {
                cluster.pause().await;
            }
            let has_moved = async || partition(&cluster, spare.id()).await.replica_nodes == target;
            health::wait_until(&cluster, "the replica has moved", has_moved).await;
            assert_eq!(follower.logs().len(), 1);
            follower.launch();
            health::wait_until_healthy(&cluster).await;
            assert_eq!(follower.logs().len(), 0);
        });
    });
}
