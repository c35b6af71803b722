//! Tests of what the APIs of share groups decide before a request reaches a partition.

use crate::testing::{Fixture, Permission};
use ringlog_base::TopicId;
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_wire::generated::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use ringlog_wire::generated::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use ringlog_wire::generated::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use ringlog_wire::generated::*;

/// The ID of the topic `t`.
const T: TopicId = TopicId([1; 16]);
const READS_GROUP: Permission = (AclOperation::Read, ResourceType::Group, "g");

/// A broker with share groups, the topic `t`, and the internal topic for groups.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.replicated("t", &[&[1], &[1]]);
    let request = FindCoordinatorRequest { key: "g".into(), ..Default::default() };
    let _: FindCoordinatorResponse = fixture.ask(10, 3, &request).message();
    fixture
}

/// A request that names partitions. With `types`, it acknowledges offset 0 of each.
fn request(epoch: i32, partitions: &[(TopicId, i32)], types: &[i8]) -> ShareFetchRequest {
    let batch = AcknowledgementBatch { acknowledge_types: types.to_vec(), ..Default::default() };
    let batches = if types.is_empty() { vec![] } else { vec![batch] };
    let topic = |&(topic_id, partition_index)| FetchTopic {
        topic_id,
        partitions: vec![FetchPartition { partition_index, acknowledgement_batches: batches.clone() }],
    };
    ShareFetchRequest {
        group_id: Some("g".into()),
        member_id: Some("m".into()),
        share_session_epoch: epoch,
        max_records: 10,
        topics: partitions.iter().map(topic).collect(),
        ..Default::default()
    }
}

fn fetch(fixture: &mut Fixture, request: &ShareFetchRequest) -> ShareFetchResponse {
    fixture.ask(78, 2, request).message()
}

/// The errors of the fetch and of the acknowledgements, for each partition.
fn codes(response: &ShareFetchResponse) -> Vec<(i16, i16)> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|it| (it.error_code, it.acknowledge_error_code)).collect()
}

fn acknowledge(fixture: &mut Fixture, share_session_epoch: i32) -> i16 {
    let (group_id, member_id) = (Some("g".into()), Some("m".into()));
    let request = ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, ..Default::default() };
    fixture.ask::<ShareAcknowledgeResponse>(79, 2, &request).message().error_code
}

fn join(fixture: &mut Fixture, group: &str, topics: &[&str]) -> i16 {
    let request = ShareGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: "m".into(),
        subscribed_topic_names: Some(topics.iter().map(|name| (*name).into()).collect()),
        ..Default::default()
    };
    fixture.ask::<ShareGroupHeartbeatResponse>(76, 1, &request).message().error_code
}

/// Sets partitions of `t` to offset 7. Returns the error of the request, and those of the partitions.
fn alter(fixture: &mut Fixture, indexes: &[i32]) -> (i16, Vec<i16>) {
    let partition =
        |&partition_index| AlterShareGroupOffsetsRequestPartition { partition_index, start_offset: 7 };
    let partitions = indexes.iter().map(partition).collect();
    let topics = vec![AlterShareGroupOffsetsRequestTopic { topic_name: "t".into(), partitions }];
    let request = AlterShareGroupOffsetsRequest { group_id: "g".into(), topics };
    let response: AlterShareGroupOffsetsResponse = fixture.ask(91, 0, &request).message();
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    (response.error_code, partitions.map(|it| it.error_code).collect())
}

/// The group's error, and the error and the start offset of some partitions of `t`, or of all.
fn offsets(fixture: &mut Fixture, partitions: Option<Vec<i32>>) -> (i16, Vec<(i16, i64)>) {
    let topics = partitions
        .map(|partitions| vec![DescribeShareGroupOffsetsRequestTopic { topic_name: "t".into(), partitions }]);
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: "g".into(), topics }];
    let response: DescribeShareGroupOffsetsResponse =
        fixture.ask(90, 1, &DescribeShareGroupOffsetsRequest { groups, ..Default::default() }).message();
    let partitions = response.groups[0].topics.iter().flat_map(|topic| &topic.partitions);
    (response.groups[0].error_code, partitions.map(|it| (it.error_code, it.start_offset)).collect())
}

fn delete(fixture: &mut Fixture) -> i16 {
    let request = DeleteShareGroupOffsetsRequest { group_id: "g".into(), ..Default::default() };
    fixture.ask::<DeleteShareGroupOffsetsResponse>(92, 0, &request).message().error_code
}

#[test]
fn an_invalid_fetch_opens_no_session() {
    let (fixture, valid) = (&mut fixture(), || request(0, &[(T, 0)], &[]));
    for invalid in [
        ShareFetchRequest { group_id: None, ..valid() },
        ShareFetchRequest { group_id: Some("g".repeat(256).into()), ..valid() },
        ShareFetchRequest { member_id: Some("".into()), ..valid() },
        ShareFetchRequest { share_acquire_mode: 2, ..valid() },
        ShareFetchRequest { is_renew_ack: true, ..valid() },
        request(0, &[(T, 0)], &[1]),
    ] {
        let response = fetch(fixture, &invalid);
        assert!(response.error_code == 42 && response.error_message.is_some(), "{invalid:?}");
    }
    assert_eq!((acknowledge(fixture, 1), fixture.share_steps.len()), (122, 0));
}

#[test]
fn both_apis_count_the_epochs_of_one_session() {
    let fixture = &mut fixture();
    assert_eq!(fetch(fixture, &request(0, &[(T, 0)], &[])).error_code, 0);
    assert_eq!([0, 2, 1, 1].map(|epoch| acknowledge(fixture, epoch)), [123, 123, 0, 123]);
    assert_eq!(fetch(fixture, &request(2, &[], &[])).error_code, 0);
    assert_eq!([-1, -1].map(|epoch| acknowledge(fixture, epoch)), [0, 122]);
    assert_eq!(fixture.share_steps, ["fetch 1", "fetch 1", "release"]);
}

#[test]
fn an_error_of_one_partition_leaves_the_others_alone() {
    let fixture = &mut fixture();
    let named = [(T, 0), (T, 9), (TopicId([9; 16]), 0)];
    assert_eq!(codes(&fetch(fixture, &request(0, &named, &[]))), [(0, 0), (3, 0), (100, 0)]);
    assert_eq!(codes(&fetch(fixture, &request(1, &named, &[1]))), [(0, 0), (3, 3), (100, 100)]);
    assert_eq!(codes(&fetch(fixture, &request(2, &named[..1], &[5]))), [(0, 42)]);
    assert_eq!(fixture.share_steps, ["fetch 1", "acknowledge", "fetch 1", "fetch 1"]);
}

#[test]
fn a_session_notices_that_a_permission_is_gone() {
    let fixture = &mut fixture();
    assert_eq!(codes(&fetch(fixture, &request(0, &[(T, 0)], &[]))), [(0, 0)]);
    fixture.allow_only(&[READS_GROUP]);
    assert_eq!(codes(&fetch(fixture, &request(1, &[], &[]))), [(29, 0)]);
    assert_eq!(codes(&fetch(fixture, &request(2, &[(T, 0)], &[1]))), [(29, 29)]);
    assert_eq!(fixture.share_steps, ["fetch 1", "fetch 0", "fetch 0"]);
}

#[test]
fn only_a_misdirected_partition_names_a_leader() {
    let fixture = &mut Fixture::cluster(2);
    fixture.replicated("t", &[&[1, 2], &[2, 1]]);
    let response = fetch(fixture, &request(0, &[(T, 0), (T, 1), (T, 2)], &[]));
    assert_eq!(codes(&response), [(0, 0), (6, 0), (3, 0)]);
    let hints = response.responses[0].partitions.iter().map(|it| &it.current_leader);
    let hints: Vec<_> = hints.map(|it| (it.leader_id, it.leader_epoch)).collect();
    assert_eq!(hints, [(-1, -1), (2, 0), (-1, -1)]);
    let endpoints: Vec<_> = response.node_endpoints.iter().map(|it| (it.node_id, it.port)).collect();
    assert_eq!(endpoints, [(2, 9093)]);
}

#[test]
fn an_invalid_heartbeat_is_refused() {
    let fixture = &mut fixture();
    assert_eq!(
        [join(fixture, "", &["t"]), join(fixture, "g", &[]), join(fixture, "g", &["t"; 4097])],
        [42; 3]
    );
    assert_eq!([255, 256].map(|bytes| join(fixture, &"g".repeat(bytes), &["t"])), [0, 24]);
    fixture.allow_only(&[READS_GROUP]);
    assert_eq!(join(fixture, "g", &["t"]), 29);
}

#[test]
fn offsets_change_only_while_the_group_has_no_members() {
    let fixture = &mut fixture();
    assert_eq!((delete(fixture), offsets(fixture, None)), (69, (0, vec![])));
    assert_eq!(alter(fixture, &[0, 9]), (0, vec![0, 3]));
    assert_eq!(offsets(fixture, Some(vec![0, 1])), (0, vec![(0, 7), (0, -1)]));
    assert_eq!([join(fixture, "g", &["t"]), alter(fixture, &[0]).0, delete(fixture)], [0, 68, 68]);
}

#[test]
fn leaders_are_asked_only_for_the_offsets_in_the_response() {
    let fixture = &mut fixture();
    alter(fixture, &[0, 1]);
    let calls = |fixture: &mut Fixture, partitions| {
        fixture.refreshed.clear();
        (offsets(fixture, partitions).1, fixture.refreshed.len())
    };
    assert_eq!(calls(fixture, None), (vec![(0, 7); 2], 2));
    assert_eq!(calls(fixture, Some(vec![1])), (vec![(0, 7)], 1));
    fixture.allow_only(&[READS_GROUP]);
    assert_eq!(calls(fixture, None), (vec![], 0));
    assert_eq!(calls(fixture, Some(vec![1])), (vec![(29, -1)], 0));
    assert_eq!(alter(fixture, &[0]), (0, vec![29]));
}

#[test]
fn offsets_that_a_request_does_not_name_fill_the_response_too() {
    let fixture = &mut fixture();
    alter(fixture, &[0, 1]);
    fixture.response_bytes_max = 50;
    let group = DescribeShareGroupOffsetsRequestGroup { group_id: "g".into(), topics: Some(Vec::new()) };
    let request = DescribeShareGroupOffsetsRequest { groups: vec![group; 2], ..Default::default() };
    let response: DescribeShareGroupOffsetsResponse = fixture.ask(90, 1, &request).message();
    assert_eq!(response.groups.iter().map(|group| group.error_code).collect::<Vec<_>>(), [0, 14]);
}

#[test]
fn every_partition_comes_first_however_many_acknowledgements_lie_between_two_fetches() {
    for (count, step) in [(2, 1), (2, 2), (3, 3), (4, 2), (8, 4)] {
        let firsts =
            (0..4 * count).map(|fetch| super::exchange::first_partition(fetch * step, count as usize));
        assert_eq!(firsts.collect::<ringlog_base::SortedSet<_>>().len(), count as usize, "{count}, {step}");
    }
}

#[test]
fn clients_have_to_retry_while_the_state_topic_cannot_be_created() {
    let (mut fixture, retry) = (fixture(), ringlog_base::ErrorCode::CoordinatorNotAvailable.code());
    let partitions = std::mem::replace(&mut fixture.conf.groups.topic_partitions, 0);
    assert_eq!([alter(&mut fixture, &[0]).0, join(&mut fixture, "g", &["t"])], [retry; 2]);
    fixture.conf.groups.topic_partitions = partitions;
    assert_eq!([alter(&mut fixture, &[0]).0, join(&mut fixture, "g", &["t"])], [0; 2]);
}
