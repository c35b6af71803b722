//! Tests of the group APIs in all versions, with real coordinators.

use super::*;
use crate::testing::Fixture;
use ringlog_wire::generated::join_group_request::JoinGroupRequestProtocol;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use ringlog_wire::generated::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest, ListGroupsResponse,
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    OffsetFetchResponse, SyncGroupRequest, SyncGroupResponse,
};

fn find(fixture: &mut Fixture, version: i16, key: &str, key_type: i8) -> FindCoordinatorResponse {
    let mut request = FindCoordinatorRequest { key_type, ..Default::default() };
    if version >= 4 {
        request.coordinator_keys = vec![key.into()];
    } else {
        request.key = key.into();
    }
    fixture.ask(10, version, &request).message()
}

/// A broker with the topic `t` and the internal topic for groups.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.topic("t");
    find(&mut fixture, 6, "g", 0);
    fixture
}

#[test]
fn the_first_find_coordinator_request_creates_the_topic() {
    for version in 0..=6 {
        let mut fixture = Fixture::new();
        let response = find(&mut fixture, version, "g", 0);
        let (code, node, port) = match response.coordinators.first() {
            Some(one) => (one.error_code, one.node_id, one.port),
            None => (response.error_code, response.node_id, response.port),
        };
        assert_eq!((code, node, port), (0, 1, 9092), "{version}");
        let topic = fixture.cluster.topic(OFFSETS_TOPIC).expect("it was created");
        assert_eq!(topic.partitions.len(), 50);
        assert_eq!(topic.configs.get("cleanup.policy").map(String::as_str), Some("compact"));
    }
    let mut fixture = Fixture::new();
    assert_eq!(find(&mut fixture, 6, "x", 2).coordinators[0].error_code, 42);
    assert_eq!(find(&mut fixture, 3, "x", 1).error_code, 0);
    assert!(fixture.cluster.topic(OFFSETS_TOPIC).is_none(), "only groups use this topic");
    let topic = fixture.cluster.topic(ringlog_txn::TRANSACTIONS_TOPIC).expect("transactions need another");
    assert_eq!(topic.partitions.len(), 50);
}

#[test]
fn without_the_offsets_topic_there_is_no_coordinator() {
    let mut fixture = Fixture::new();
    let joined: JoinGroupResponse = fixture.ask(11, 9, &JoinGroupRequest::default()).message();
    assert_eq!(joined.error_code, 16);
    let beat: HeartbeatResponse = fixture.ask(12, 4, &HeartbeatRequest::default()).message();
    assert_eq!(beat.error_code, 16);
    let listed: ListGroupsResponse = fixture.ask(16, 5, &ListGroupsRequest::default()).message();
    assert_eq!((listed.error_code, listed.groups.len()), (0, 0));
}

fn join(fixture: &mut Fixture, version: i16, member: &str) -> JoinGroupResponse {
    let request = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: if version == 0 { -1 } else { 10_000 },
        member_id: member.into(),
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), ..Default::default() }],
        ..Default::default()
    };
    fixture.ask(11, version, &request).message()
}

#[test]
fn every_version_of_the_members_apis_works() {
    for version in 0..=9 {
        let mut fixture = fixture();
        let first = join(&mut fixture, version, "");
        let member = first.member_id.clone();
        let joined = if version >= 4 { join(&mut fixture, version, &member) } else { first };
        assert_eq!((joined.error_code, joined.generation_id), (0, 1), "{version}");
        assert_eq!((joined.leader.clone(), joined.members.len()), (member.clone(), 1));
        let sync_version = version.min(5);
        let named = (sync_version >= 5).then(|| "consumer".into());
        let sync = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: 1,
            member_id: member.clone(),
            protocol_type: named,
            protocol_name: (sync_version >= 5).then(|| "range".into()),
            ..Default::default()
        };
        let synced: SyncGroupResponse = fixture.ask(14, sync_version, &sync).message();
        assert_eq!(synced.error_code, 0);
        let beat = HeartbeatRequest {
            group_id: "g".into(),
            generation_id: 1,
            member_id: member.clone(),
            ..Default::default()
        };
        let beat: HeartbeatResponse = fixture.ask(12, version.min(4), &beat).message();
        assert_eq!(beat.error_code, 0);
        let leave_version = version.min(5);
        let mut leave = LeaveGroupRequest { group_id: "g".into(), ..Default::default() };
        if leave_version >= 3 {
            leave.members = vec![MemberIdentity { member_id: member.clone(), ..Default::default() }];
        } else {
            leave.member_id = member.clone();
        }
        let left: LeaveGroupResponse = fixture.ask(13, leave_version, &leave).message();
        assert_eq!((left.error_code, left.members.len()), (0, usize::from(leave_version >= 3)));
        let left: LeaveGroupResponse = fixture.ask(13, leave_version, &leave).message();
        let actual = left.members.first().map_or(left.error_code, |member| member.error_code);
        assert_eq!(actual, 25, "the member has already left");
    }
}

#[test]
fn sync_group_needs_the_protocol_type_and_name() {
    let sync = SyncGroupRequest { group_id: "g".into(), ..Default::default() };
    let synced: SyncGroupResponse = fixture().ask(14, 5, &sync).message();
    assert_eq!(synced.error_code, 23);
}

fn commit(fixture: &mut Fixture, version: i16, partitions: &[i32]) -> OffsetCommitResponse {
    let by_id = version >= 10;
    let topic_id = fixture.cluster.topic("t").expect("the topic exists").id;
    let partition = |index: &i32| OffsetCommitRequestPartition {
        partition_index: *index,
        committed_offset: 7,
        committed_metadata: Some("m".into()),
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        group_id: "g".into(),
        topics: vec![OffsetCommitRequestTopic {
            name: if by_id { "".into() } else { "t".into() },
            topic_id: if by_id { topic_id } else { Default::default() },
            partitions: partitions.iter().map(partition).collect(),
        }],
        ..Default::default()
    };
    fixture.ask(8, version, &request).message()
}

/// Index, error and offset of each partition in the response.
fn fetch(fixture: &mut Fixture, version: i16, all: bool) -> Vec<(i32, i16, i64)> {
    let topic_id = fixture.cluster.topic("t").expect("the topic exists").id;
    let mut request = OffsetFetchRequest::default();
    let by_id = version >= 10;
    if version >= 8 {
        let topics = vec![OffsetFetchRequestTopics {
            name: if by_id { "".into() } else { "t".into() },
            topic_id: if by_id { topic_id } else { Default::default() },
            partition_indexes: vec![0, 5],
        }];
        request.groups = vec![OffsetFetchRequestGroup {
            group_id: "g".into(),
            topics: (!all).then_some(topics),
            ..Default::default()
        }];
    } else {
        request.group_id = "g".into();
        let topics = vec![OffsetFetchRequestTopic { name: "t".into(), partition_indexes: vec![0, 5] }];
        request.topics = (!all).then_some(topics);
    }
    let response: OffsetFetchResponse = fixture.ask(9, version, &request).message();
    assert_eq!(response.error_code, 0);
    if version >= 8 {
        let group = &response.groups[0];
        assert_eq!(group.error_code, 0);
        let topic = &group.topics[0];
        assert!(if by_id { topic.topic_id == topic_id } else { topic.name.as_str() == "t" });
        let committed_offset =
            |p: &ringlog_wire::generated::offset_fetch_response::OffsetFetchResponsePartitions| {
                (p.partition_index, p.error_code, p.committed_offset)
            };
        topic.partitions.iter().map(committed_offset).collect()
    } else {
        let committed_offset =
            |p: &ringlog_wire::generated::offset_fetch_response::OffsetFetchResponsePartition| {
                (p.partition_index, p.error_code, p.committed_offset)
            };
        response.topics[0].partitions.iter().map(committed_offset).collect()
    }
}

#[test]
fn every_version_commits_and_fetches() {
    for version in 2..=10 {
        let mut fixture = fixture();
        let response = commit(&mut fixture, version, &[5, 0]);
        let actual: Vec<_> =
            response.topics[0].partitions.iter().map(|p| (p.partition_index, p.error_code)).collect();
        assert_eq!(actual, [(5, 3), (0, 0)], "only partition 0 is there");
        assert_eq!(fetch(&mut fixture, version, false), [(0, 0, 7), (5, 0, -1)]);
        assert_eq!(fetch(&mut fixture, version, true), [(0, 0, 7)]);
    }
    assert_eq!(fetch(&mut fixture(), 1, false), [(0, 0, -1), (5, 0, -1)]);
}

#[test]
fn unknown_topics_get_the_error_of_their_version() {
    let mut fixture = fixture();
    for (version, expected) in [(9, 3), (10, 100)] {
        let topic = OffsetCommitRequestTopic {
            name: if version < 10 { "nowhere".into() } else { "".into() },
            topic_id: if version < 10 { Default::default() } else { ringlog_base::TopicId([9; 16]) },
            partitions: vec![OffsetCommitRequestPartition::default()],
        };
        let request = OffsetCommitRequest { group_id: "g".into(), topics: vec![topic], ..Default::default() };
        let response: OffsetCommitResponse = fixture.ask(8, version, &request).message();
        assert_eq!(response.topics[0].partitions[0].error_code, expected);
    }
    let topics = vec![OffsetFetchRequestTopics {
        topic_id: ringlog_base::TopicId([9; 16]),
        partition_indexes: vec![0],
        ..Default::default()
    }];
    let groups =
        vec![OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(topics), ..Default::default() }];
    let request = OffsetFetchRequest { groups, ..Default::default() };
    let response: OffsetFetchResponse = fixture.ask(9, 10, &request).message();
    assert_eq!(response.groups[0].topics[0].partitions[0].error_code, 100);
}

#[test]
fn groups_are_listed_described_and_deleted() {
    let mut fixture = fixture();
    commit(&mut fixture, 9, &[0]);
    let listed: ListGroupsResponse = fixture.ask(16, 5, &ListGroupsRequest::default()).message();
    let group = &listed.groups[0];
    assert_eq!((group.group_id.as_str(), group.group_state.as_str()), ("g", "Empty"));
    assert_eq!((group.protocol_type.as_str(), group.group_type.as_str()), ("", "classic"));
    let request =
        DescribeGroupsRequest { groups: vec!["g".into(), "h".into()], include_authorized_operations: true };
    let described: DescribeGroupsResponse = fixture.ask(15, 6, &request).message();
    let codes: Vec<_> = described.groups.iter().map(|group| group.error_code).collect();
    assert_eq!(codes, [0, 69]);
    let request = OffsetDeleteRequest { group_id: "g".into(), topics: Vec::new() };
    let response: OffsetDeleteResponse = fixture.ask(47, 0, &request).message();
    assert_eq!(response.error_code, 0);
    let request = DeleteGroupsRequest { groups_names: vec!["h".into(), "g".into(), "g".into()] };
    let response: DeleteGroupsResponse = fixture.ask(42, 2, &request).message();
    let codes: Vec<_> = response.results.iter().map(|result| result.error_code).collect();
    assert_eq!(codes, [69, 0]);
}

#[test]
fn offsets_of_unknown_topic_ids_come_last() {
    let mut fixture = fixture();
    let (known, unknown) = (fixture.topic("u"), ringlog_base::TopicId([9; 16]));
    let topic =
        |topic_id| OffsetFetchRequestTopics { topic_id, partition_indexes: vec![0], ..Default::default() };
    let topics = Some(vec![topic(unknown), topic(known)]);
    let groups = vec![OffsetFetchRequestGroup { group_id: "g".into(), topics, ..Default::default() }];
    let response: OffsetFetchResponse =
        fixture.ask(9, 10, &OffsetFetchRequest { groups, ..Default::default() }).message();
    let errors =
        response.groups[0].topics.iter().map(|topic| (topic.topic_id, topic.partitions[0].error_code));
    assert_eq!(errors.collect::<Vec<_>>(), [(known, 0), (unknown, ErrorCode::UnknownTopicId.code())]);
}
