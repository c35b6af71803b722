//! Changes the voters of the metadata quorum during the faults. Any broker may join or leave, and any broker may get
//! the request.

use super::health::wait_until;
use super::router::Router;
use super::{Cluster, peer_address};
use crate::client::{ADD_RAFT_VOTER, DESCRIBE_QUORUM, REMOVE_RAFT_VOTER};
use ringlog_base::TopicId;
use ringlog_wire::generated::add_raft_voter_request::Listener;
use ringlog_wire::generated::describe_quorum_request::{PartitionData, TopicData};
use ringlog_wire::generated::{
    AddRaftVoterRequest, AddRaftVoterResponse, DescribeQuorumRequest, DescribeQuorumResponse,
    RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use std::rc::Rc;

/// The only voter at the start of a run in which voters change.
pub(super) const FIRST: i32 = 1;

/// Adds and removes voters until one change has succeeded after the faults.
pub(super) async fn change(cluster: Rc<Cluster>) {
    let mut router = Router::new(cluster.clone());
    loop {
        let Some(client) = router.any() else {
            cluster.pause().await;
            continue;
        };
        let brokers = u64::try_from(cluster.layout.brokers).expect("some");
        let id = 1 + i32::try_from(cluster.exec.below(brokers)).expect("small");
        let answer = if cluster.exec.chance(65) {
            let answer: Option<AddRaftVoterResponse> = client.call(ADD_RAFT_VOTER, &add(id)).await;
            answer.map(|answer| answer.error_code)
        } else {
            let answer: Option<RemoveRaftVoterResponse> = client.call(REMOVE_RAFT_VOTER, &remove(id)).await;
            answer.map(|answer| answer.error_code)
        };
        match answer {
            Some(0) if cluster.faults_over.get() => return,
            Some(0) => cluster.voter_changes.set(cluster.voter_changes.get() + 1),
            // 7: another change is in progress, the node is down, or there is no active controller.
            // 42: this is the last voter. 126, 127: the node is already a voter, or isn't one.
            Some(7 | 42 | 126 | 127) => {}
            None => router.disconnect_all(),
            Some(error) => panic!("voters can't be changed: error {error}"),
        }
        cluster
            .exec
            .sleep(cluster.exec.micros(10_000, if cluster.faults_over.get() { 100_000 } else { 1_500_000 }))
            .await;
    }
}

fn add(voter_id: i32) -> AddRaftVoterRequest {
    let address = peer_address(voter_id);
    let (host, port) = address.rsplit_once(':').expect("a host and a port");
    let port = port.parse().expect("a port");
    AddRaftVoterRequest {
        cluster_id: None,
        timeout_ms: 10_000,
        voter_id,
        voter_directory_id: TopicId([7; 16]),
        listeners: vec![Listener { name: "PEERS".into(), host: host.into(), port }],
        ack_when_committed: true,
    }
}

fn remove(voter_id: i32) -> RemoveRaftVoterRequest {
    RemoveRaftVoterRequest { cluster_id: None, voter_id, voter_directory_id: TopicId::ZERO }
}

/// Waits until all brokers report the same voters.
pub(super) async fn wait_until_voters_agree(cluster: &Rc<Cluster>) {
    wait_until(cluster, "one list of voters", async || {
        let mut lists = Vec::new();
        for id in 1..=cluster.layout.brokers {
            lists.push(voters(cluster, id).await);
        }
        lists[0].is_some() && lists.iter().all(|list| *list == lists[0])
    })
    .await;
}

async fn voters(cluster: &Rc<Cluster>, node: i32) -> Option<Vec<i32>> {
    let client = Router::new(cluster.clone()).node(node)?;
    let partitions = vec![PartitionData { partition_index: 0 }];
    let topics = vec![TopicData { topic_name: "__cluster_metadata".into(), partitions }];
    let answer: DescribeQuorumResponse =
        client.call(DESCRIBE_QUORUM, &DescribeQuorumRequest { topics }).await?;
    let quorum = answer.topics.first()?.partitions.first()?;
    Some(quorum.current_voters.iter().map(|voter| voter.replica_id).collect())
}
