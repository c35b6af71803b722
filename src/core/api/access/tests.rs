//! Tests of the responses to clients that lack permissions.

mod every_api;

use super::OPERATIONS_UNASKED;
use crate::testing::{Fixture, Permission};
use ringlog_base::{ErrorCode, TopicId};
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_wire::Str;
use ringlog_wire::generated::create_topics_request::CreatableTopic;
use ringlog_wire::generated::delete_topics_request::DeleteTopicState;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchTopic};
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeClusterRequest, DescribeClusterResponse,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, FetchRequest, FetchResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest, InitProducerIdResponse,
    MetadataRequest, MetadataResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse,
};

const TOPIC_DENIED: i16 = ErrorCode::TopicAuthorizationFailed.code();

const fn topic(operation: AclOperation, name: &'static str) -> Permission {
    (operation, ResourceType::Topic, name)
}

const fn cluster(operation: AclOperation) -> Permission {
    (operation, ResourceType::Cluster, "kafka-cluster")
}

fn metadata(fixture: &mut Fixture, topics: Option<Vec<MetadataRequestTopic>>) -> Vec<MetadataResponseTopic> {
    let request = MetadataRequest {
        topics,
        allow_auto_topic_creation: true,
        include_topic_authorized_operations: true,
        ..Default::default()
    };
    let response: MetadataResponse = fixture.ask(3, 12, &request).message();
    response.topics
}

fn named(name: &str) -> MetadataRequestTopic {
    MetadataRequestTopic { name: Some(name.into()), ..Default::default() }
}

/// Name, ID, error and operations of each topic.
fn shown(topics: &[MetadataResponseTopic]) -> Vec<(Option<&str>, TopicId, i16, i32)> {
    let facts = |topic: &MetadataResponseTopic| topic.topic_authorized_operations;
    topics.iter().map(|one| (one.name.as_deref(), one.topic_id, one.error_code, facts(one))).collect()
}

#[test]
fn a_hidden_topic_looks_like_one_that_does_not_exist() {
    let mut fixture = Fixture::new();
    let (seen, hidden) = (fixture.topic("a"), fixture.topic("bb"));
    fixture.allow_only(const { &[topic(AclOperation::Describe, "a"), topic(AclOperation::Read, "a")] });
    let operations = 1 << 3 | 1 << 8;
    let refused = |name, id| (name, id, TOPIC_DENIED, OPERATIONS_UNASKED);
    let asked = vec![named("a"), named("bb"), named("nowhere")];
    assert_eq!(
        shown(&metadata(&mut fixture, Some(asked))),
        [
            (Some("a"), seen, 0, operations),
            refused(Some("bb"), TopicId::ZERO),
            refused(Some("nowhere"), TopicId::ZERO)
        ]
    );
    let by_id = MetadataRequestTopic { name: None, topic_id: hidden };
    assert_eq!(shown(&metadata(&mut fixture, Some(vec![by_id]))), [refused(None, hidden)]);
    assert_eq!(shown(&metadata(&mut fixture, None)), [(Some("a"), seen, 0, operations)]);
    let pages: DescribeTopicPartitionsResponse =
        fixture.ask(75, 0, &DescribeTopicPartitionsRequest::default()).message();
    let names: Vec<_> = pages.topics.iter().map(|topic| topic.name.as_deref()).collect();
    assert_eq!(names, [Some("a")]);
}

#[test]
fn a_topic_is_created_on_request_only_with_permission() {
    const SEE_BOTH: [Permission; 2] =
        [topic(AclOperation::Describe, "new"), topic(AclOperation::Describe, "hidden")];
    let codes = |permissions: &'static [Permission]| {
        let mut fixture = Fixture::new();
        fixture.topic("hidden");
        fixture.allow_only(permissions);
        let topics = metadata(&mut fixture, Some(vec![named("new"), named("hidden")]));
        let codes: Vec<i16> = topics.iter().map(|topic| topic.error_code).collect();
        (codes, fixture.cluster.topic("new").is_some())
    };
    assert_eq!(codes(&SEE_BOTH), (vec![TOPIC_DENIED, 0], false));
    let without_describe = const { &[cluster(AclOperation::Create)] };
    assert_eq!(codes(without_describe), (vec![TOPIC_DENIED, TOPIC_DENIED], false));
    // The other topic stays hidden although the request creates a topic.
    let by_topic = const { &[SEE_BOTH[0], topic(AclOperation::Create, "new")] };
    assert_eq!(codes(by_topic), (vec![0, TOPIC_DENIED], true));
    let by_cluster = const { &[SEE_BOTH[0], cluster(AclOperation::Create)] };
    assert_eq!(codes(by_cluster), (vec![0, TOPIC_DENIED], true));
}

#[test]
fn a_fetch_session_notices_that_a_permission_is_gone() {
    let mut fixture = Fixture::new();
    let topic_id = fixture.topic("t");
    let fetch = |fixture: &mut Fixture, session_id, session_epoch, topics| -> FetchResponse {
        let request = FetchRequest { session_id, session_epoch, topics, ..Default::default() };
        fixture.ask(1, 13, &request).message()
    };
    let codes = |response: &FetchResponse| -> Vec<i16> {
        response.responses.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code).collect()
    };
    let topics = vec![FetchTopic {
        topic_id,
        partitions: vec![FetchPartition { fetch_offset: 9, ..Default::default() }],
        ..Default::default()
    }];
    fixture.allow_only(const { &[topic(AclOperation::Read, "t")] });
    let first = fetch(&mut fixture, 0, 0, topics);
    assert_eq!(codes(&first), [0]);
    assert_eq!(codes(&fetch(&mut fixture, first.session_id, 1, vec![])), [] as [i16; 0], "nothing is new");
    fixture.allow_only(&[]);
    assert_eq!(codes(&fetch(&mut fixture, first.session_id, 2, vec![])), [TOPIC_DENIED]);
    fixture.allow_only(const { &[topic(AclOperation::Read, "t")] });
    assert_eq!(codes(&fetch(&mut fixture, first.session_id, 3, vec![])), [0]);
}

#[test]
fn a_refused_deletion_does_not_connect_names_and_ids() {
    let mut fixture = Fixture::new();
    let (seen, hidden) = (fixture.topic("a"), fixture.topic("bb"));
    fixture.allow_only(const { &[topic(AclOperation::Describe, "a")] });
    let by_id = |topic_id| DeleteTopicState { name: None, topic_id };
    let by_name = |name: &str| DeleteTopicState { name: Some(name.into()), topic_id: TopicId::ZERO };
    let topics = vec![by_id(seen), by_id(hidden), by_name("a"), by_name("bb"), by_name("nowhere")];
    let request = DeleteTopicsRequest { topics, ..Default::default() };
    let response: DeleteTopicsResponse = fixture.ask(20, 6, &request).message();
    let results = response.responses.iter();
    let results: Vec<_> = results.map(|one| (one.name.as_deref(), one.topic_id, one.error_code)).collect();
    let expected = [
        (Some("a"), seen),
        (None, hidden),
        (Some("a"), TopicId::ZERO),
        (Some("bb"), TopicId::ZERO),
        (Some("nowhere"), TopicId::ZERO),
    ];
    assert_eq!(results, expected.map(|(name, id)| (name, id, TOPIC_DENIED)));
}

#[test]
fn settings_of_a_new_topic_are_only_for_those_who_may_describe_them() {
    let mut fixture = Fixture::new();
    fixture.allow_only(const { &[topic(AclOperation::Create, "t")] });
    let create = |name: &str| CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![create("t"), create("u")], ..Default::default() };
    let response: CreateTopicsResponse = fixture.ask(19, 7, &request).message();
    let [made, refused] = &response.topics[..] else { panic!("two topics") };
    assert_eq!((made.error_code, made.topic_config_error_code, made.num_partitions), (0, TOPIC_DENIED, -1));
    assert_eq!(refused.error_code, TOPIC_DENIED);
    assert_eq!(refused.error_message.as_deref(), Some("Authorization failed."));
}

#[test]
fn offsets_of_hidden_topics_are_refused() {
    let mut fixture = Fixture::new();
    fixture.topic("t");
    let find = FindCoordinatorRequest { coordinator_keys: vec!["g".into()], ..Default::default() };
    let _: FindCoordinatorResponse = fixture.ask(10, 6, &find).message();
    fixture.allow_only(const { &[(AclOperation::Describe, ResourceType::Group, "g")] });
    let topics = ["t", "nowhere"].map(|name| OffsetFetchRequestTopics {
        name: name.into(),
        partition_indexes: vec![0],
        ..Default::default()
    });
    let group =
        OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(topics.into()), ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
    let response: OffsetFetchResponse = fixture.ask(9, 9, &request).message();
    let topics = response.groups[0].topics.iter();
    let codes: Vec<(Str, i16)> =
        topics.map(|topic| (topic.name.clone(), topic.partitions[0].error_code)).collect();
    assert_eq!(codes, [("t".into(), TOPIC_DENIED), ("nowhere".into(), TOPIC_DENIED)]);
}

#[test]
fn a_member_needs_permissions_for_the_topics_that_it_names() {
    let mut fixture = Fixture::new();
    fixture.topic("t");
    fixture.allow_only(const { &[(AclOperation::Read, ResourceType::Group, "g")] });
    let heartbeat = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        subscribed_topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };
    let response: ConsumerGroupHeartbeatResponse = fixture.ask(68, 1, &heartbeat).message();
    assert_eq!(response.error_code, TOPIC_DENIED);
    let topics = ["t", "nowhere"].map(|name| OffsetCommitRequestTopic {
        name: name.into(),
        partitions: vec![OffsetCommitRequestPartition::default()],
        ..Default::default()
    });
    let commit = OffsetCommitRequest { group_id: "g".into(), topics: topics.into(), ..Default::default() };
    let response: OffsetCommitResponse = fixture.ask(8, 9, &commit).message();
    let codes: Vec<i16> = response.topics.iter().map(|topic| topic.partitions[0].error_code).collect();
    assert_eq!(codes, [TOPIC_DENIED; 2]);
}

#[test]
fn whoever_may_write_to_a_topic_gets_a_producer_id() {
    let code = |permissions: &'static [Permission]| {
        let mut fixture = Fixture::new();
        fixture.allow_only(permissions);
        let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
        let response: InitProducerIdResponse = fixture.ask(22, 5, &request).message();
        response.error_code
    };
    assert_eq!(code(&[]), ErrorCode::ClusterAuthorizationFailed.code());
    assert_eq!(code(const { &[topic(AclOperation::Write, "t")] }), 0);
    assert_eq!(code(const { &[cluster(AclOperation::IdempotentWrite)] }), 0);
}

#[test]
fn without_permission_no_internal_topic_is_created() {
    let mut fixture = Fixture::new();
    fixture.allow_only(&[]);
    for (key_type, error) in
        [(0, ErrorCode::GroupAuthorizationFailed), (1, ErrorCode::TransactionalIdAuthorizationFailed)]
    {
        let request = FindCoordinatorRequest { key: "x".into(), key_type, ..Default::default() };
        let response: FindCoordinatorResponse = fixture.ask(10, 3, &request).message();
        assert_eq!((response.error_code, response.node_id), (error.code(), -1));
    }
    assert_eq!(fixture.cluster.topics().count(), 0);
}

#[test]
fn without_limits_all_operations_are_reported() {
    let mut fixture = Fixture::new();
    fixture.topic("t");
    let topics = metadata(&mut fixture, Some(vec![named("t")]));
    assert_eq!(topics[0].topic_authorized_operations, 0b1101_1111_1000);
    let request = DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        endpoint_type: 1,
        ..Default::default()
    };
    let response: DescribeClusterResponse = fixture.ask(60, 2, &request).message();
    assert_eq!(response.cluster_authorized_operations, 0b1_1111_1010_0000);
}

#[test]
fn only_an_administrator_points_a_topic_at_other_subjects() {
    use ringlog_wire::generated::create_topics_request::CreatableTopicConfig;
    use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    use ringlog_wire::generated::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
    let (name, value) = (Str::from("schema.subject.prefix"), Some(Str::from("secret")));
    let configs = vec![CreatableTopicConfig { name: name.clone(), value: value.clone() }];
    let new = CreatableTopic {
        name: "new".into(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let configs = vec![AlterableConfig { name, config_operation: 0, value }];
    let resources = vec![AlterConfigsResource { resource_type: 2, resource_name: "t".into(), configs }];
    let mut fixture = Fixture::new();
    fixture.topic("t");
    fixture
        .allow_only(const { &[topic(AclOperation::Create, "new"), topic(AclOperation::AlterConfigs, "t")] });
    let created: CreateTopicsResponse =
        fixture.ask(19, 7, &CreateTopicsRequest { topics: vec![new], ..Default::default() }).message();
    let altered: IncrementalAlterConfigsResponse =
        fixture.ask(44, 1, &IncrementalAlterConfigsRequest { resources, validate_only: false }).message();
    let denied = ErrorCode::ClusterAuthorizationFailed.code();
    assert_eq!([created.topics[0].error_code, altered.responses[0].error_code], [denied; 2]);
}
