//! Calls every API as a client that has no permissions.

use crate::testing::Fixture;
use crate::{API_TABLE, Api};
use ringlog_base::{ErrorCode, TopicId};
use ringlog_conf::Secret;
use ringlog_replica::call::PartitionReply;
use ringlog_wire::generated::*;
use ringlog_wire::{Decode, Encode, Str};

/// The APIs that need no ACL: the login APIs, and the delegation token APIs that check the client's identity instead.
const OPEN: [i16; 5] = [17, 18, 36, 39, 40];

const TOPIC: i16 = ErrorCode::TopicAuthorizationFailed.code();
const GROUP: i16 = ErrorCode::GroupAuthorizationFailed.code();
const CLUSTER: i16 = ErrorCode::ClusterAuthorizationFailed.code();
const TOKEN: i16 = ErrorCode::DelegationTokenAuthorizationFailed.code();
const TRANSACTION: i16 = ErrorCode::TransactionalIdAuthorizationFailed.code();

/// The ID of the topic `t` in the fixture.
const ID: TopicId = TopicId([1; 16]);

/// Sends requests to one API, in its latest version.
struct Client<'a>(&'a mut Fixture, &'a Api);

impl Client<'_> {
    fn ask<T: Decode>(&mut self, request: &impl Encode) -> T {
        self.0.ask(self.1.key, self.1.max, request).message()
    }
}

/// A test case: the API key, the expected result for a client without permissions, and a function that sends the
/// request. The result is an error code, or the length of the list for APIs that omit unauthorized resources.
type Row = (i16, i16, fn(&mut Client<'_>) -> i16);

fn text(text: &str) -> Str {
    text.into()
}

fn length<T>(list: &[T]) -> i16 {
    i16::try_from(list.len()).expect("a short list")
}

const DATA: &[Row] = &[
    (0, TOPIC, |client| {
        let partition_data = vec![produce_request::PartitionProduceData::default()];
        let topic = produce_request::TopicProduceData { topic_id: ID, partition_data, ..Default::default() };
        let request = ProduceRequest { acks: 1, topic_data: vec![topic], ..Default::default() };
        client.ask::<ProduceResponse>(&request).responses[0].partition_responses[0].error_code
    }),
    (1, TOPIC, |client| {
        let partitions = vec![fetch_request::FetchPartition { fetch_offset: 9, ..Default::default() }];
        let topic = fetch_request::FetchTopic { topic_id: ID, partitions, ..Default::default() };
        let request = FetchRequest { session_epoch: -1, topics: vec![topic], ..Default::default() };
        client.ask::<FetchResponse>(&request).responses[0].partitions[0].error_code
    }),
    (2, TOPIC, |client| {
        let partitions = vec![list_offsets_request::ListOffsetsPartition::default()];
        let topics = vec![list_offsets_request::ListOffsetsTopic { name: text("t"), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        client.ask::<ListOffsetsResponse>(&request).topics[0].partitions[0].error_code
    }),
    (3, TOPIC, |client| {
        let topic = metadata_request::MetadataRequestTopic { name: Some(text("t")), ..Default::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
        client.ask::<MetadataResponse>(&request).topics[0].error_code
    }),
    (21, TOPIC, |client| {
        let partitions = vec![delete_records_request::DeleteRecordsPartition::default()];
        let topics = vec![delete_records_request::DeleteRecordsTopic { name: text("t"), partitions }];
        let request = DeleteRecordsRequest { topics, ..Default::default() };
        client.ask::<DeleteRecordsResponse>(&request).topics[0].partitions[0].error_code
    }),
    (23, TOPIC, |client| {
        let partitions = vec![offset_for_leader_epoch_request::OffsetForLeaderPartition::default()];
        let topic = offset_for_leader_epoch_request::OffsetForLeaderTopic { topic: text("t"), partitions };
        let request = OffsetForLeaderEpochRequest { topics: vec![topic], ..Default::default() };
        client.ask::<OffsetForLeaderEpochResponse>(&request).topics[0].partitions[0].error_code
    }),
    (61, TOPIC, |client| {
        let topic = describe_producers_request::TopicRequest { name: text("t"), partition_indexes: vec![0] };
        let request = DescribeProducersRequest { topics: vec![topic] };
        client.ask::<DescribeProducersResponse>(&request).topics[0].partitions[0].error_code
    }),
];

const GROUPS: &[Row] = &[
    (8, GROUP, |client| {
        let partitions = vec![offset_commit_request::OffsetCommitRequestPartition::default()];
        let topic = offset_commit_request::OffsetCommitRequestTopic {
            topic_id: ID,
            partitions,
            ..Default::default()
        };
        let request = OffsetCommitRequest { group_id: text("g"), topics: vec![topic], ..Default::default() };
        client.ask::<OffsetCommitResponse>(&request).topics[0].partitions[0].error_code
    }),
    (9, GROUP, |client| {
        let group =
            offset_fetch_request::OffsetFetchRequestGroup { group_id: text("g"), ..Default::default() };
        let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
        client.ask::<OffsetFetchResponse>(&request).groups[0].error_code
    }),
    (10, GROUP, |client| {
        let request = FindCoordinatorRequest { coordinator_keys: vec![text("g")], ..Default::default() };
        client.ask::<FindCoordinatorResponse>(&request).coordinators[0].error_code
    }),
    (11, GROUP, |client| {
        let request = JoinGroupRequest { group_id: text("g"), ..Default::default() };
        client.ask::<JoinGroupResponse>(&request).error_code
    }),
    (12, GROUP, |client| {
        let request = HeartbeatRequest { group_id: text("g"), ..Default::default() };
        client.ask::<HeartbeatResponse>(&request).error_code
    }),
    (13, GROUP, |client| {
        let request = LeaveGroupRequest { group_id: text("g"), ..Default::default() };
        client.ask::<LeaveGroupResponse>(&request).error_code
    }),
    (14, GROUP, |client| {
        let named = Some(text("x"));
        let request = SyncGroupRequest {
            group_id: text("g"),
            protocol_type: named.clone(),
            protocol_name: named,
            ..Default::default()
        };
        client.ask::<SyncGroupResponse>(&request).error_code
    }),
    (15, GROUP, |client| {
        let request = DescribeGroupsRequest { groups: vec![text("g")], ..Default::default() };
        client.ask::<DescribeGroupsResponse>(&request).groups[0].error_code
    }),
    (16, 0, |client| length(&client.ask::<ListGroupsResponse>(&ListGroupsRequest::default()).groups)),
    (42, GROUP, |client| {
        let request = DeleteGroupsRequest { groups_names: vec![text("g")] };
        client.ask::<DeleteGroupsResponse>(&request).results[0].error_code
    }),
    (47, GROUP, |client| {
        let request = OffsetDeleteRequest { group_id: text("g"), ..Default::default() };
        client.ask::<OffsetDeleteResponse>(&request).error_code
    }),
    (68, GROUP, |client| {
        let request = ConsumerGroupHeartbeatRequest { group_id: text("g"), ..Default::default() };
        client.ask::<ConsumerGroupHeartbeatResponse>(&request).error_code
    }),
    (69, GROUP, |client| {
        let request = ConsumerGroupDescribeRequest { group_ids: vec![text("g")], ..Default::default() };
        client.ask::<ConsumerGroupDescribeResponse>(&request).groups[0].error_code
    }),
    (88, GROUP, |client| {
        let request = StreamsGroupHeartbeatRequest { group_id: text("g"), ..Default::default() };
        client.ask::<StreamsGroupHeartbeatResponse>(&request).error_code
    }),
    (89, GROUP, |client| {
        let request = StreamsGroupDescribeRequest { group_ids: vec![text("g")], ..Default::default() };
        client.ask::<StreamsGroupDescribeResponse>(&request).groups[0].error_code
    }),
];

const SHARE_GROUPS: &[Row] = &[
    (76, GROUP, |client| {
        let request = ShareGroupHeartbeatRequest { group_id: text("g"), ..Default::default() };
        client.ask::<ShareGroupHeartbeatResponse>(&request).error_code
    }),
    (77, GROUP, |client| {
        let request = ShareGroupDescribeRequest { group_ids: vec![text("g")], ..Default::default() };
        client.ask::<ShareGroupDescribeResponse>(&request).groups[0].error_code
    }),
    (78, GROUP, |client| {
        let request = ShareFetchRequest { group_id: Some(text("g")), ..Default::default() };
        client.ask::<ShareFetchResponse>(&request).error_code
    }),
    (79, GROUP, |client| {
        let request = ShareAcknowledgeRequest { group_id: Some(text("g")), ..Default::default() };
        client.ask::<ShareAcknowledgeResponse>(&request).error_code
    }),
    (90, GROUP, |client| {
        let groups = vec![describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup {
            group_id: text("g"),
            topics: None,
        }];
        client
            .ask::<DescribeShareGroupOffsetsResponse>(&DescribeShareGroupOffsetsRequest {
                groups,
                ..Default::default()
            })
            .groups[0]
            .error_code
    }),
    (91, GROUP, |client| {
        let request = AlterShareGroupOffsetsRequest { group_id: text("g"), topics: vec![] };
        client.ask::<AlterShareGroupOffsetsResponse>(&request).error_code
    }),
    (92, GROUP, |client| {
        let request = DeleteShareGroupOffsetsRequest { group_id: text("g"), ..Default::default() };
        client.ask::<DeleteShareGroupOffsetsResponse>(&request).error_code
    }),
];

const TRANSACTIONS: &[Row] = &[
    (22, TRANSACTION, |client| {
        let request = InitProducerIdRequest { transactional_id: Some(text("x")), ..Default::default() };
        client.ask::<InitProducerIdResponse>(&request).error_code
    }),
    (24, CLUSTER, |client| {
        client.ask::<AddPartitionsToTxnResponse>(&AddPartitionsToTxnRequest::default()).error_code
    }),
    (25, TRANSACTION, |client| {
        client.ask::<AddOffsetsToTxnResponse>(&AddOffsetsToTxnRequest::default()).error_code
    }),
    (26, TRANSACTION, |client| client.ask::<EndTxnResponse>(&EndTxnRequest::default()).error_code),
    (27, CLUSTER, |client| {
        let topic =
            write_txn_markers_request::WritableTxnMarkerTopic { name: text("t"), partition_indexes: vec![0] };
        let marker =
            write_txn_markers_request::WritableTxnMarker { topics: vec![topic], ..Default::default() };
        let request = WriteTxnMarkersRequest { markers: vec![marker] };
        client.ask::<WriteTxnMarkersResponse>(&request).markers[0].topics[0].partitions[0].error_code
    }),
    (28, TRANSACTION, |client| {
        let partitions = vec![txn_offset_commit_request::TxnOffsetCommitRequestPartition::default()];
        let topic = txn_offset_commit_request::TxnOffsetCommitRequestTopic {
            topic_id: ID,
            partitions,
            ..Default::default()
        };
        let request =
            TxnOffsetCommitRequest { group_id: text("g"), topics: vec![topic], ..Default::default() };
        client.ask::<TxnOffsetCommitResponse>(&request).topics[0].partitions[0].error_code
    }),
    (65, TRANSACTION, |client| {
        let request = DescribeTransactionsRequest { transactional_ids: vec![text("x")] };
        client.ask::<DescribeTransactionsResponse>(&request).transaction_states[0].error_code
    }),
    (66, 0, |client| {
        let request = ListTransactionsRequest { duration_filter: -1, ..Default::default() };
        length(&client.ask::<ListTransactionsResponse>(&request).transaction_states)
    }),
];

const ADMIN: &[Row] = &[
    (19, TOPIC, |client| {
        let topic = create_topics_request::CreatableTopic { name: text("t"), ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        client.ask::<CreateTopicsResponse>(&request).topics[0].error_code
    }),
    (20, TOPIC, |client| {
        let topic = delete_topics_request::DeleteTopicState { name: None, topic_id: ID };
        let request = DeleteTopicsRequest { topics: vec![topic], ..Default::default() };
        client.ask::<DeleteTopicsResponse>(&request).responses[0].error_code
    }),
    (29, CLUSTER, |client| client.ask::<DescribeAclsResponse>(&DescribeAclsRequest::default()).error_code),
    (30, CLUSTER, |client| {
        let request = CreateAclsRequest { creations: vec![create_acls_request::AclCreation::default()] };
        client.ask::<CreateAclsResponse>(&request).results[0].error_code
    }),
    (31, CLUSTER, |client| {
        let request = DeleteAclsRequest { filters: vec![delete_acls_request::DeleteAclsFilter::default()] };
        client.ask::<DeleteAclsResponse>(&request).filter_results[0].error_code
    }),
    (32, TOPIC, |client| {
        let resource = describe_configs_request::DescribeConfigsResource {
            resource_type: 2,
            resource_name: text("t"),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        client.ask::<DescribeConfigsResponse>(&request).results[0].error_code
    }),
    (33, GROUP, |client| {
        let resource = alter_configs_request::AlterConfigsResource {
            resource_type: 32,
            resource_name: text("g"),
            configs: vec![],
        };
        let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
        client.ask::<AlterConfigsResponse>(&request).responses[0].error_code
    }),
    (34, CLUSTER, |client| {
        let topics = vec![alter_replica_log_dirs_request::AlterReplicaLogDirTopic {
            name: text("t"),
            partitions: vec![0],
        }];
        let dirs = vec![alter_replica_log_dirs_request::AlterReplicaLogDir { path: text("/more"), topics }];
        client.ask::<AlterReplicaLogDirsResponse>(&AlterReplicaLogDirsRequest { dirs }).results[0].partitions
            [0]
        .error_code
    }),
    (35, CLUSTER, |client| {
        client.ask::<DescribeLogDirsResponse>(&DescribeLogDirsRequest::default()).error_code
    }),
    (37, TOPIC, |client| {
        let topic =
            create_partitions_request::CreatePartitionsTopic { name: text("t"), count: 2, assignments: None };
        let request = CreatePartitionsRequest { topics: vec![topic], ..Default::default() };
        client.ask::<CreatePartitionsResponse>(&request).results[0].error_code
    }),
    (38, TOKEN, |client| {
        client.0.log_in("alice");
        let (owner_principal_type, owner_principal_name) = (Some(text("User")), Some(text("bob")));
        let request =
            CreateDelegationTokenRequest { owner_principal_type, owner_principal_name, ..Default::default() };
        client.ask::<CreateDelegationTokenResponse>(&request).error_code
    }),
    (41, 0, |client| {
        client.0.conf.delegation_tokens.secret = Secret::new("secret");
        client.0.log_in("bob");
        let create = CreateDelegationTokenRequest::default();
        let _: CreateDelegationTokenResponse = client.0.ask(38, 3, &create).message();
        client.0.log_in("alice");
        let request = DescribeDelegationTokenRequest { owners: None };
        length(&client.ask::<DescribeDelegationTokenResponse>(&request).tokens)
    }),
    (43, CLUSTER, |client| client.ask::<ElectLeadersResponse>(&ElectLeadersRequest::default()).error_code),
    (44, CLUSTER, |client| {
        let resource = incremental_alter_configs_request::AlterConfigsResource {
            resource_type: 4,
            resource_name: text("1"),
            configs: vec![],
        };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        client.ask::<IncrementalAlterConfigsResponse>(&request).responses[0].error_code
    }),
    (45, CLUSTER, |client| {
        let partitions = vec![alter_partition_reassignments_request::ReassignablePartition::default()];
        let topic = alter_partition_reassignments_request::ReassignableTopic { name: text("t"), partitions };
        let request = AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() };
        let response: AlterPartitionReassignmentsResponse = client.ask(&request);
        // Kafka's admin client reads the per-partition error, so check that error too.
        response.responses[0].partitions[0].error_code.min(response.error_code)
    }),
    (46, CLUSTER, |client| {
        let request = ListPartitionReassignmentsRequest::default();
        client.ask::<ListPartitionReassignmentsResponse>(&request).error_code
    }),
    (48, CLUSTER, |client| {
        let request = DescribeClientQuotasRequest::default();
        client.ask::<DescribeClientQuotasResponse>(&request).error_code
    }),
    (49, CLUSTER, |client| {
        let request = AlterClientQuotasRequest {
            entries: vec![alter_client_quotas_request::EntryData::default()],
            validate_only: true,
        };
        client.ask::<AlterClientQuotasResponse>(&request).entries[0].error_code
    }),
    (50, CLUSTER, |client| {
        let request = DescribeUserScramCredentialsRequest::default();
        client.ask::<DescribeUserScramCredentialsResponse>(&request).error_code
    }),
    (51, CLUSTER, |client| {
        let deletion =
            alter_user_scram_credentials_request::ScramCredentialDeletion { name: text("u"), mechanism: 1 };
        let request = AlterUserScramCredentialsRequest { deletions: vec![deletion], upsertions: vec![] };
        client.ask::<AlterUserScramCredentialsResponse>(&request).results[0].error_code
    }),
    (55, CLUSTER, |client| {
        client.ask::<DescribeQuorumResponse>(&DescribeQuorumRequest::default()).error_code
    }),
    (57, CLUSTER, |client| {
        client.ask::<UpdateFeaturesResponse>(&UpdateFeaturesRequest::default()).error_code
    }),
    // Any client may describe the cluster, but needs a permission to learn its authorized operations.
    (60, 0, |client| {
        let request = DescribeClusterRequest {
            endpoint_type: 1,
            include_cluster_authorized_operations: true,
            ..Default::default()
        };
        let response: DescribeClusterResponse = client.ask(&request);
        response.error_code + i16::from(response.cluster_authorized_operations != 0)
    }),
    (64, CLUSTER, |client| {
        client.ask::<UnregisterBrokerResponse>(&UnregisterBrokerRequest::default()).error_code
    }),
    (74, CLUSTER, |client| {
        client.ask::<ListConfigResourcesResponse>(&ListConfigResourcesRequest::default()).error_code
    }),
    (75, 0, |client| {
        let request = DescribeTopicPartitionsRequest::default();
        length(&client.ask::<DescribeTopicPartitionsResponse>(&request).topics)
    }),
    (80, CLUSTER, |client| client.ask::<AddRaftVoterResponse>(&AddRaftVoterRequest::default()).error_code),
    (81, CLUSTER, |client| {
        client.ask::<RemoveRaftVoterResponse>(&RemoveRaftVoterRequest::default()).error_code
    }),
    (21_000, CLUSTER, |client| client.ask::<AlterMirrorResponse>(&AlterMirrorRequest::default()).error_code),
    (21_001, CLUSTER, |client| {
        client.ask::<DescribeMirrorsResponse>(&DescribeMirrorsRequest::default()).error_code
    }),
    (21_002, 0, |client| {
        client.0.configure("t", "remote.storage.enable", "true");
        length(&client.ask::<DescribeTopicStorageResponse>(&DescribeTopicStorageRequest::default()).topics)
    }),
    (21_003, CLUSTER, |client| {
        client.ask::<ReadAuditLogResponse>(&ReadAuditLogRequest::default()).error_code
    }),
    (21_004, CLUSTER, |client| {
        client.ask::<AlterStorageResponse>(&AlterStorageRequest::default()).error_code
    }),
    (21_005, TOPIC, |client| {
        let request = FetchSchemasRequest { subject: Some("t-value".into()), ..Default::default() };
        client.ask::<FetchSchemasResponse>(&request).error_code
    }),
];

/// A broker with the topic `t`, the group `g` and the transactional ID `x`.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.partitions =
        |_| PartitionReply::Deleted { error: ErrorCode::UnknownServerError, low_watermark: -1 };
    fixture.topic("t");
    for (key, key_type) in [("g", 0), ("x", 1)] {
        let request = FindCoordinatorRequest { key: text(key), key_type, ..Default::default() };
        let _: FindCoordinatorResponse = fixture.ask(10, 3, &request).message();
    }
    let topic = offset_commit_request::OffsetCommitRequestTopic {
        name: text("t"),
        partitions: vec![offset_commit_request::OffsetCommitRequestPartition::default()],
        ..Default::default()
    };
    let commit = OffsetCommitRequest { group_id: text("g"), topics: vec![topic], ..Default::default() };
    let _: OffsetCommitResponse = fixture.ask(8, 9, &commit).message();
    let init = InitProducerIdRequest {
        transactional_id: Some(text("x")),
        transaction_timeout_ms: 1000,
        ..Default::default()
    };
    let _: InitProducerIdResponse = fixture.ask(22, 5, &init).message();
    fixture
}

#[test]
fn every_api_refuses_clients_without_permissions_as_kafka_does() {
    let rows: Vec<&Row> = [DATA, GROUPS, SHARE_GROUPS, TRANSACTIONS, ADMIN].into_iter().flatten().collect();
    for api in API_TABLE.iter().filter(|api| !OPEN.contains(&api.key)) {
        let Some((_, expected, ask)) = rows.iter().find(|(key, ..)| *key == api.key) else {
            panic!("{} needs a row: what does a client without permissions get?", api.name);
        };
        let mut fixture = fixture();
        assert_ne!(ask(&mut Client(&mut fixture, api)), *expected, "{} with all permissions", api.name);
        let mut fixture = self::fixture();
        fixture.allow_only(&[]);
        assert_eq!(ask(&mut Client(&mut fixture, api)), *expected, "{}", api.name);
    }
}
