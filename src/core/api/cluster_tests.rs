//! Tests of all APIs in a cluster: how a broker answers for partitions that another broker leads or that have no
//! leader.

use super::testing::{Fixture, FixtureResponse};
use super::*;
use ringlog_base::Order;
use ringlog_cluster::Endpoint;
use ringlog_replica::call::{PartitionOp, PartitionReply};
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchTopic};
use ringlog_wire::generated::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::produce_request::{PartitionProduceData, TopicProduceData};
use ringlog_wire::generated::{
    DescribeClusterRequest, DescribeClusterResponse, DescribeQuorumRequest, DescribeQuorumResponse,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, FetchRequest, FetchResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataRequest, MetadataResponse, ProduceRequest, ProduceResponse,
};

const NOT_LEADER: i16 = ErrorCode::NotLeaderOrFollower.code();
const NOBODY: i16 = ErrorCode::LeaderNotAvailable.code();

/// Four brokers, of which 3 and 4 are fenced, and a topic with four partitions. This broker (1) leads partition 0,
/// broker 2 leads partitions 1 and 2, and partition 3 has no leader.
fn fixture() -> Fixture {
    let mut fixture = Fixture::cluster(4);
    fixture.replicated("t", &[&[1, 2], &[2, 1], &[2, 3], &[3, 4]]);
    fixture.fence(3, true);
    fixture.fence(4, true);
    fixture
}

fn metadata(fixture: &mut Fixture, version: i16) -> MetadataResponse {
    let topic = MetadataRequestTopic { name: Some("t".into()), ..Default::default() };
    fixture.ask(3, version, &MetadataRequest { topics: Some(vec![topic]), ..Default::default() }).message()
}

#[test]
fn metadata_has_leaders_in_sync_and_offline_replicas() {
    let mut fixture = fixture();
    let response = metadata(&mut fixture, 12);
    assert_eq!(response.brokers.iter().map(|broker| broker.node_id).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(response.controller_id, 1);
    let facts = response.topics[0].partitions.iter().map(|partition| {
        let lists = (&partition.replica_nodes[..], &partition.isr_nodes[..], &partition.offline_replicas[..]);
        (partition.error_code, partition.leader_id, partition.leader_epoch, lists)
    });
    /// Error, leader, epoch, and (replicas, ISR, offline replicas).
    type PartitionInfo<'a> = (i16, i32, i32, (&'a [i32], &'a [i32], &'a [i32]));
    let expected: [PartitionInfo<'_>; 4] = [
        (0, 1, 0, (&[1, 2], &[1, 2], &[])),
        (0, 2, 0, (&[2, 1], &[2, 1], &[])),
        (0, 2, 0, (&[2, 3], &[2], &[3])),
        (NOBODY, -1, 2, (&[3, 4], &[], &[3, 4])),
    ];
    assert_eq!(facts.collect::<Vec<_>>(), expected);
}

#[test]
fn version_0_has_only_live_brokers() {
    let mut fixture = fixture();
    let fenced = metadata(&mut fixture, 0);
    fixture.run(ringlog_cluster::Command::UnregisterBroker { id: ringlog_base::NodeId(3) });
    for response in [fenced, metadata(&mut fixture, 0)] {
        let third = &response.topics[0].partitions[2];
        assert_eq!(
            (third.error_code, &third.replica_nodes),
            (ErrorCode::ReplicaNotAvailable.code(), &vec![2])
        );
    }
}

#[test]
fn topics_are_described_with_eligible_leader_replicas() {
    let mut fixture = fixture();
    let response: DescribeTopicPartitionsResponse = fixture
        .ask(75, 0, &DescribeTopicPartitionsRequest { response_partition_limit: 99, ..Default::default() })
        .message();
    let last = &response.topics[0].partitions[3];
    assert_eq!((last.error_code, last.leader_id, &last.isr_nodes), (NOBODY, -1, &vec![]));
    assert_eq!((&last.eligible_leader_replicas, &last.offline_replicas), (&Some(vec![4]), &vec![3, 4]));
}

#[test]
fn fenced_brokers_are_described_only_on_request() {
    let mut fixture = fixture();
    let mut ask = |include_fenced_brokers| -> Vec<(i32, bool)> {
        let request = DescribeClusterRequest { include_fenced_brokers, ..Default::default() };
        let response: DescribeClusterResponse = fixture.ask(60, 2, &request).message();
        response.brokers.iter().map(|broker| (broker.broker_id, broker.is_fenced)).collect()
    };
    assert_eq!(ask(false), [(1, false), (2, false)]);
    assert_eq!(ask(true), [(1, false), (2, false), (3, true), (4, true)]);
}

#[test]
fn the_controller_describes_the_quorum() {
    use ringlog_wire::generated::describe_quorum_request::{PartitionData, TopicData};
    let topic = |name: &str| TopicData {
        topic_name: name.into(),
        partitions: vec![PartitionData { partition_index: 0 }],
    };
    let request = DescribeQuorumRequest { topics: vec![topic("__cluster_metadata"), topic("t")] };
    let response: DescribeQuorumResponse = fixture().ask(55, 2, &request).message();
    let metadata = &response.topics[0].partitions[0];
    assert_eq!((metadata.leader_id, metadata.leader_epoch, metadata.high_watermark), (2, 5, 7));
    assert_eq!((metadata.current_voters.len(), response.nodes.len()), (2, 2));
    assert!(response.nodes.iter().all(|node| node.listeners[0].port == 9191), "the port for peers");
    assert_eq!(response.topics[1].partitions[0].error_code, ErrorCode::UnknownTopicOrPartition.code());
}

#[test]
fn produce_responses_name_the_leader() {
    let produce = |version: i16| -> ProduceResponse {
        let partition = |index: i32| PartitionProduceData { index, records: None };
        let topic = TopicProduceData {
            name: if version < 13 { "t".into() } else { Str::EMPTY },
            topic_id: if version < 13 { TopicId::ZERO } else { TopicId([1; 16]) },
            partition_data: vec![partition(1), partition(2), partition(3)],
        };
        let request =
            ProduceRequest { acks: -1, timeout_ms: 1, topic_data: vec![topic], ..Default::default() };
        fixture().ask(0, version, &request).message()
    };
    for version in [3, 9, 10, 13] {
        let response = produce(version);
        let codes: Vec<i16> =
            response.responses[0].partition_responses.iter().map(|one| one.error_code).collect();
        assert_eq!(codes, [NOT_LEADER; 3]);
        let hints = response.responses[0].partition_responses.iter().map(|one| one.current_leader.leader_id);
        let (leaders, nodes): (&[i32], &[i32]) =
            if version < 10 { (&[-1, -1, -1], &[]) } else { (&[2, 2, -1], &[2]) };
        assert_eq!(hints.collect::<Vec<_>>(), leaders, "version {version}");
        assert_eq!(response.node_endpoints.iter().map(|node| node.node_id).collect::<Vec<_>>(), nodes);
        assert!(response.node_endpoints.iter().all(|node| node.port == 9093));
    }
}

fn fetch(fixture: &mut Fixture, version: i16, rack: &str) -> FetchResponse {
    let partition = |partition: i32| FetchPartition {
        partition,
        fetch_offset: 9,
        partition_max_bytes: 99,
        ..Default::default()
    };
    let topic = FetchTopic {
        topic: if version < 13 { "t".into() } else { Str::EMPTY },
        topic_id: if version < 13 { TopicId::ZERO } else { TopicId([1; 16]) },
        partitions: (0..4).map(partition).collect(),
    };
    let rack_id = rack.into();
    let request = FetchRequest { session_epoch: -1, topics: vec![topic], rack_id, ..Default::default() };
    fixture.ask(1, version, &request).message()
}

#[test]
fn fetch_responses_name_the_leader_and_followers_serve_consumers() {
    for (version, follower) in [(4, NOT_LEADER), (10, NOT_LEADER), (11, 0), (16, 0)] {
        let response = fetch(&mut fixture(), version, "");
        let mut all: Vec<_> = response.responses.iter().flat_map(|topic| &topic.partitions).collect();
        all.order_by_key(|one| one.partition_index);
        let codes: Vec<i16> = all.iter().map(|one| one.error_code).collect();
        assert_eq!(codes, [0, follower, NOT_LEADER, NOT_LEADER], "version {version}");
        let hint = if version < 16 { -1 } else { 2 };
        assert_eq!(all[2].current_leader.leader_id, hint);
        assert_eq!(response.node_endpoints.len(), usize::from(version >= 16));
        assert!(all.iter().all(|one| one.preferred_read_replica == -1));
    }
}

#[test]
fn consumers_are_sent_to_a_replica_in_their_rack_if_configured() {
    let mut fixture = fixture();
    let first_partition = |fixture: &mut Fixture, rack: &str, aware: bool| {
        fixture.conf.cluster.rack_aware_reads = aware;
        let response = fetch(fixture, 12, rack);
        let one = &response.responses[0].partitions[0];
        (one.partition_index, one.error_code, one.high_watermark, one.preferred_read_replica)
    };
    assert_eq!(first_partition(&mut fixture, "rack2", false), (0, 0, 9, -1));
    assert_eq!(first_partition(&mut fixture, "rack2", true), (0, 0, 9, 2));
    for rack in ["", "rack1", "rack3", "elsewhere"] {
        assert_eq!(first_partition(&mut fixture, rack, true), (0, 0, 9, -1), "{rack}");
    }
    fixture.fence(2, true);
    assert_eq!(
        first_partition(&mut fixture, "rack2", true),
        (0, 0, 9, -1),
        "the replica in that rack isn't in sync"
    );
}

#[test]
fn a_consumer_that_is_sent_elsewhere_gets_no_records() {
    let mut fixture = fixture();
    (fixture.conf.cluster.rack_aware_reads, fixture.records) = (true, vec![vec![0; 100].into()]);
    let bytes = ["rack1", "rack2"].map(|rack| {
        let response = fetch(&mut fixture, 12, rack);
        response.responses[0].partitions[0].records.as_ref().map(ringlog_wire::Records::len)
    });
    assert_eq!(bytes, [Some(100), Some(0)]);
}

#[test]
fn only_debugging_tools_list_offsets_of_followers() {
    let mut fixture = fixture();
    fixture.partitions = |call| match call.op {
        PartitionOp::ListOffset { any_replica, .. } => PartitionReply::Offset {
            error: if any_replica || call.partition.partition.0 == 0 {
                ErrorCode::None
            } else {
                ErrorCode::NotLeaderOrFollower
            },
            timestamp: -1,
            offset: 5,
            leader_epoch: ringlog_base::LeaderEpoch(0),
        },
        _ => panic!("unexpected call"),
    };
    let mut ask = |replica_id| -> Vec<i16> {
        let partition =
            |index| ListOffsetsPartition { partition_index: index, timestamp: -1, ..Default::default() };
        let partitions = (0..4).map(partition).collect();
        let topics = vec![ListOffsetsTopic { name: "t".into(), partitions }];
        let request = ListOffsetsRequest { replica_id, topics, ..Default::default() };
        let response: ListOffsetsResponse = fixture.ask(2, 7, &request).message();
        response.topics[0].partitions.iter().map(|one| one.error_code).collect()
    };
    assert_eq!(ask(-1), [0, NOT_LEADER, NOT_LEADER, NOT_LEADER]);
    assert_eq!(ask(-2), [0, 0, NOT_LEADER, NOT_LEADER], "the broker has two of the replicas");
}

#[test]
fn the_leader_of_its_partition_is_the_coordinator() {
    let mut fixture = Fixture::cluster(3);
    fixture.replicated("__consumer_offsets", &[&[2, 1]]);
    let find = |fixture: &mut Fixture| -> (i16, i32, i32) {
        let request = FindCoordinatorRequest { key: "g".into(), ..Default::default() };
        let response: FindCoordinatorResponse = fixture.ask(10, 3, &request).message();
        (response.error_code, response.node_id, response.port)
    };
    let beat = |fixture: &mut Fixture| -> FixtureResponse<HeartbeatResponse> {
        fixture.ask(12, 4, &HeartbeatRequest { group_id: "g".into(), ..Default::default() })
    };
    assert_eq!(find(&mut fixture), (0, 2, 9093));
    assert_eq!(beat(&mut fixture).message().error_code, ErrorCode::NotCoordinator.code());
    fixture.fence(2, true);
    assert_eq!(find(&mut fixture), (0, 1, 9092));
    assert_ne!(beat(&mut fixture).message().error_code, ErrorCode::NotCoordinator.code());
    fixture.fence(1, true);
    assert_eq!(find(&mut fixture), (ErrorCode::CoordinatorNotAvailable.code(), -1, -1));
}

#[test]
fn clients_get_the_addresses_of_their_own_listener() {
    let mut fixture = fixture();
    let endpoint =
        |listener: &str, host: &str| Endpoint { listener: listener.into(), host: host.into(), port: 1 };
    fixture.advertise(1, vec![endpoint("INSIDE", "a"), endpoint("PLAINTEXT", "b")]);
    fixture.advertise(2, vec![endpoint("INSIDE", "c")]);
    let response = metadata(&mut fixture, 6);
    let brokers: Vec<_> = response.brokers.iter().map(|broker| (broker.node_id, &*broker.host)).collect();
    assert_eq!(brokers, [(1, "b")]);
    let leaders = |response: &MetadataResponse| -> Vec<(i16, i32)> {
        response.topics[0].partitions.iter().map(|one| (one.error_code, one.leader_id)).collect()
    };
    let unreachable = (ErrorCode::ListenerNotFound.code(), -1);
    assert_eq!(leaders(&response), [(0, 1), unreachable, unreachable, (NOBODY, -1)]);
    let nobody = (NOBODY, -1);
    assert_eq!(leaders(&metadata(&mut fixture, 5)), [(0, 1), nobody, nobody, nobody]);
}
