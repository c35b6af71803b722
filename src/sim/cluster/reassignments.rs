//! A simulated operator. During the faults it moves replicas, lowers and raises their number, cancels reassignments and
//! triggers leader elections.

use super::router::{Router, describe};
use super::{Cluster, health};
use crate::client::{ALTER_PARTITION_REASSIGNMENTS, ELECT_LEADERS};
use crate::workload::{SimPartition, topic_name};
use ringlog_wire::generated::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ringlog_wire::generated::alter_partition_reassignments_response::AlterPartitionReassignmentsResponse;
use ringlog_wire::generated::elect_leaders_request::ElectLeadersRequest;
use ringlog_wire::generated::elect_leaders_response::ElectLeadersResponse;
use std::rc::Rc;

/// Reassigns one partition after another until the faults are over. Then some moves must complete.
pub(super) async fn run(cluster: Rc<Cluster>) {
    let (mut router, factor) = (Router::new(cluster.clone()), cluster.layout.factor);
    while !cluster.faults_over.get() {
        cluster.exec.sleep(cluster.exec.micros(50_000, 1_500_000)).await;
        let place = cluster.random_partitions(1)[0];
        let answered = match cluster.exec.below(4) {
            0 => elect(&mut router).await,
            _ => {
                let count = (factor - i16::from(cluster.exec.chance(40))).max(2);
                let replicas = cluster.exec.chance(80).then(|| random_replicas(&cluster, count));
                reassign(&mut router, place, replicas).await.map(drop)
            }
        };
        if answered.is_none() {
            router.disconnect_all();
        }
    }
    health::wait_until_healthy(&cluster).await;
    let places: Vec<SimPartition> = cluster.histories.borrow().keys().copied().collect();
    // The first partition loses a replica, so that its next move has to copy the log.
    complete_move(&cluster, places[0], factor - 1).await;
    // The final checks of a run need every partition to have its full replication factor.
    for place in places {
        complete_move(&cluster, place, factor).await;
    }
}

/// Moves a partition to some random brokers, and waits until all brokers report that these replicas are in sync.
async fn complete_move(cluster: &Rc<Cluster>, place: SimPartition, count: i16) {
    let (mut router, target) = (Router::new(cluster.clone()), random_replicas(cluster, count));
    while reassign(&mut router, place, Some(target.clone())).await != Some(0) {
        router.disconnect_all();
        cluster.pause().await;
    }
    for id in 1..=cluster.layout.brokers {
        let has_moved = async || {
            let client = Router::new(cluster.clone()).node(id)?;
            let all = describe(&client, place.0).await?;
            let found = all.into_iter().find(|it| it.partition_index == place.1)?;
            (found.replica_nodes == target && found.isr_nodes.len() == target.len()).then_some(())
        };
        health::wait_until(cluster, "a move is complete", async || has_moved().await.is_some()).await;
    }
}

/// Reassigns a partition, or cancels its reassignment. Returns the error code, or `None` if no broker responds.
pub(super) async fn reassign(
    router: &mut Router,
    place: SimPartition,
    replicas: Option<Vec<i32>>,
) -> Option<i16> {
    reassign_named(router, &topic_name(place.0), place.1, replicas).await
}

/// Like `reassign`, for any topic.
pub(super) async fn reassign_named(
    router: &mut Router,
    name: &str,
    partition_index: i32,
    replicas: Option<Vec<i32>>,
) -> Option<i16> {
    let partition = ReassignablePartition { partition_index, replicas };
    let topic = ReassignableTopic { name: name.into(), partitions: vec![partition] };
    let request = AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() };
    let client = router.any()?;
    let answer: AlterPartitionReassignmentsResponse =
        client.call(ALTER_PARTITION_REASSIGNMENTS, &request).await?;
    let code = answer.responses.first().map_or(answer.error_code, |topic| topic.partitions[0].error_code);
    // Allowed errors: no active controller, timeout, unknown topic, unavailable brokers, nothing to cancel.
    assert!(
        matches!(code, 0 | 3 | 7 | 14 | 15 | 39 | 85),
        "{name}-{partition_index} can't be moved: error {code}"
    );
    Some(code)
}

pub(super) fn random_replicas(cluster: &Cluster, count: i16) -> Vec<i32> {
    let mut brokers: Vec<i32> = (1..=cluster.layout.brokers).collect();
    let mut drawn = Vec::new();
    for _ in 0..count {
        let at = usize::try_from(cluster.exec.below(brokers.len() as u64)).expect("an index");
        drawn.push(brokers.remove(at));
    }
    drawn
}

/// Elects the preferred leader of every partition.
pub(super) async fn elect(router: &mut Router) -> Option<()> {
    let request = ElectLeadersRequest { election_type: 0, topic_partitions: None, timeout_ms: 10_000 };
    let client = router.any()?;
    let _: ElectLeadersResponse = client.call(ELECT_LEADERS, &request).await?;
    Some(())
}
