//! Dynamic settings take effect without a restart.

use crate::broker::client::{TestClient, error_code};
use crate::broker::{Launch, TIMEOUT_MS, TestDir, wait_for};
use ringlog_base::ErrorCode;
use ringlog_wire::generated::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ringlog_wire::generated::join_group_request::JoinGroupRequestProtocol;
use ringlog_wire::generated::*;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

fn set(client: &mut TestClient, (resource_type, name): (i8, &str), key: &str, value: usize) {
    let config =
        AlterableConfig { name: key.into(), config_operation: 0, value: Some(value.to_string().into()) };
    let resource = AlterConfigsResource { resource_type, resource_name: name.into(), configs: vec![config] };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let response: IncrementalAlterConfigsResponse = client.call((44, 1), &request).expect("an answer");
    assert_eq!(response.responses[0].error_code, 0);
}

fn create_internal_topic(client: &mut TestClient, key_type: i8) {
    let find =
        FindCoordinatorRequest { key_type, coordinator_keys: vec!["any".into()], ..Default::default() };
    client.call::<FindCoordinatorResponse>((10, 4), &find).expect("an answer");
}

/// Forms a group whose record has 2 MB, and returns the result of SyncGroup.
fn form_large_group(client: &mut TestClient, group: &str) -> ErrorCode {
    let join = JoinGroupRequest {
        group_id: group.into(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "test".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "p".into(), metadata: vec![0; 2_000_000].into() }],
        ..Default::default()
    };
    let JoinGroupResponse { generation_id, member_id, .. } = wait_for("the member joins", || {
        client.call((11, 3), &join).ok().filter(|joined: &JoinGroupResponse| joined.error_code == 0)
    });
    let sync = SyncGroupRequest { group_id: group.into(), generation_id, member_id, ..Default::default() };
    error_code(client.call::<SyncGroupResponse>((14, 1), &sync).expect("an answer").error_code)
}

#[test]
fn group_coordinators_follow_the_size_limit_of_their_topic() {
    let dir = TestDir::new("group-size-limit");
    let launch = Launch::new(&dir).set("group.initial.rebalance.delay.ms", 0);
    let broker = launch.set("offsets.topic.num.partitions", 1).start();
    let client = &mut broker.client();
    create_internal_topic(client, 0);
    assert_eq!(form_large_group(client, "too-large"), ErrorCode::UnknownServerError);
    set(client, (BROKER, ""), "message.max.bytes", 3_000_000);
    assert_eq!(form_large_group(client, "raised"), ErrorCode::None);
    set(client, (TOPIC, "__consumer_offsets"), "max.message.bytes", 1_000_000);
    assert_eq!(form_large_group(client, "lowered"), ErrorCode::UnknownServerError);
    let names_both = |line: &str| line.contains("too-large") && line.contains("max.message.bytes");
    wait_for("a warning", || broker.launch.output().lines().any(names_both).then_some(()));
    broker.stop();
}

#[test]
fn transaction_coordinators_follow_the_size_limit_of_their_topic() {
    let dir = TestDir::new("transaction-size-limit");
    let broker = Launch::new(&dir).set("transaction.state.log.num.partitions", 1).start();
    let client = &mut broker.client();
    client.create_topic("wide", 100, &[]);
    create_internal_topic(client, 1);
    let init = InitProducerIdRequest {
        transactional_id: Some("t".into()),
        transaction_timeout_ms: TIMEOUT_MS,
        ..Default::default()
    };
    let producer: InitProducerIdResponse = wait_for("a producer ID", || {
        client.call((22, 4), &init).ok().filter(|it: &InitProducerIdResponse| it.error_code == 0)
    });
    let add = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "t".into(),
        v3_and_below_producer_id: producer.producer_id,
        v3_and_below_producer_epoch: producer.producer_epoch,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: "wide".into(),
            partitions: (0..100).collect(),
        }],
        ..Default::default()
    };
    for (bytes, expected) in [(300, ErrorCode::PolicyViolation), (10_000, ErrorCode::None)] {
        set(client, (TOPIC, "__transaction_state"), "max.message.bytes", bytes);
        let added: AddPartitionsToTxnResponse = client.call((24, 3), &add).expect("an answer");
        let first = &added.results_by_topic_v3_and_below[0].results_by_partition[0];
        assert_eq!(error_code(first.partition_error_code), expected, "{bytes} bytes");
    }
    broker.stop();
}
