//! Clients ask the brokers that don't lead a partition for its offsets.

use super::router::{Router, describe};
use super::{Cluster, ClusterLayout, FaultPlan, health, run_scenario};
use crate::client::{Client, LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH};
use crate::workload::{offset_request, topic_name};
use ringlog_base::ErrorCode;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ringlog_wire::generated::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use std::rc::Rc;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 1, factor: 2, min_isr: 1, fault_plan: FaultPlan::Usual };

/// The error codes of ListOffsets from a debugging tool and from a consumer, and of OffsetForLeaderEpoch.
async fn errors(client: &Client, current_leader_epoch: i32) -> Vec<i16> {
    let mut errors = Vec::new();
    for replica_id in [-2, -1] {
        let request = ListOffsetsRequest { replica_id, ..offset_request((0, 0), current_leader_epoch, -1) };
        let answer: ListOffsetsResponse = client.call(LIST_OFFSETS, &request).await.expect("it answers");
        errors.push(answer.topics[0].partitions[0].error_code);
    }
    let partitions = vec![OffsetForLeaderPartition { partition: 0, current_leader_epoch, leader_epoch: 0 }];
    let topics = vec![OffsetForLeaderTopic { topic: topic_name(0).into(), partitions }];
    let request = OffsetForLeaderEpochRequest { topics, ..Default::default() };
    let answer: OffsetForLeaderEpochResponse =
        client.call(OFFSET_FOR_LEADER_EPOCH, &request).await.expect("it answers");
    errors.push(answer.topics[0].partitions[0].error_code);
    errors
}

async fn scenario(cluster: Rc<Cluster>) {
    cluster.nodes.iter().for_each(|node| node.launch());
    cluster.create_topic(0, 1).await;
    cluster.histories.borrow_mut().insert((0, 0), Default::default());
    health::wait_until_healthy(&cluster).await;
    let mut router = Router::new(cluster.clone());
    let partition = describe(&router.node(1).expect("it serves"), 0).await.expect("it answers").remove(0);
    let (not_leader, unknown) = (ErrorCode::NotLeaderOrFollower.code(), ErrorCode::UnknownLeaderEpoch.code());
    for id in 1..=3 {
        let expected = match partition.replica_nodes.contains(&id) {
            true if id == partition.leader_id => [[0; 3], [unknown; 3]],
            true => [[0, not_leader, not_leader], [unknown; 3]],
            false => [[not_leader; 3]; 2],
        };
        let (client, epoch) = (router.node(id).expect("it serves"), partition.leader_epoch);
        assert_eq!([errors(&client, epoch).await, errors(&client, epoch + 1).await], expected, "broker {id}");
    }
}

#[test]
fn a_follower_checks_the_leader_epoch_and_answers_only_debugging_tools() {
    Seeds::new(1, 3).run(|seed| run_scenario(seed, LAYOUT, scenario));
}
