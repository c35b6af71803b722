use crate::testing::Fixture;
use crate::{API_TABLE, Response};
use ringlog_base::ErrorCode;
use ringlog_base::limits::SMALL_RESPONSE_BYTES_MAX;
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_wire::generated::describe_configs_request::DescribeConfigsResource;
use ringlog_wire::generated::describe_delegation_token_response::DescribedDelegationToken;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::*;
use ringlog_wire::{Encode, Writer};

const METADATA_BYTES: usize = 4000;

#[test]
fn every_api_has_expensive_requests_in_the_script() {
    let script = include_str!("../../../../ci/security/every-api/expensive.py");
    for api in API_TABLE {
        let marker = format!("\n@expensive(\"{}\")\n", api.name);
        assert!(
            script.contains(&marker),
            "ci/security/every-api/expensive.py needs a function with {marker}"
        );
    }
}

/// A broker on which the group `g` has committed this many offsets for the only partition of `t`.
fn committed(times: i64) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.topic("t");
    let find = FindCoordinatorRequest { coordinator_keys: vec!["g".into()], ..Default::default() };
    fixture.ask::<FindCoordinatorResponse>(10, 4, &find).message();
    let partition = |committed_offset| OffsetCommitRequestPartition {
        committed_offset,
        committed_metadata: (committed_offset == times).then(|| "m".repeat(METADATA_BYTES).into()),
        ..Default::default()
    };
    let partitions = (1..=times).map(partition).collect();
    let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
    let response: OffsetCommitResponse = fixture.ask(8, 8, &commit).message();
    let results = &response.topics[0].partitions;
    assert!(results.len() as i64 == times && results.iter().all(|result| result.error_code == 0));
    fixture
}

/// Asks for the offset of `g` in `t`, and names the group and the partition several times.
fn fetch(fixture: &mut Fixture, groups: usize, partitions: usize) -> OffsetFetchResponse {
    let topic = OffsetFetchRequestTopics {
        name: "t".into(),
        partition_indexes: vec![0; partitions],
        ..Default::default()
    };
    let group =
        OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(vec![topic]), ..Default::default() };
    fixture.ask(9, 8, &OffsetFetchRequest { groups: vec![group; groups], ..Default::default() }).message()
}

#[test]
fn a_commit_in_several_calls_keeps_its_order_and_a_repeated_partition_is_fetched_once() {
    let response = fetch(&mut committed(2100), 1, 1000);
    let offsets: Vec<i64> =
        response.groups[0].topics[0].partitions.iter().map(|one| one.committed_offset).collect();
    assert_eq!(offsets, [2100]);
}

#[test]
fn a_listing_reports_its_memory_after_each_step_and_is_the_same_if_it_has_to_wait() {
    let mut fixture = committed(1);
    let at_once = fetch(&mut fixture, 100, 1);
    let held = fixture.held.take();
    assert!(held.windows(2).all(|pair| pair[1] - pair[0] <= super::STEP_BYTES), "{held:?}");
    assert!(held.last() > Some(&(100 * METADATA_BYTES)));
    fixture.has_memory = false;
    fetch(&mut fixture, SMALL_RESPONSE_BYTES_MAX / METADATA_BYTES - 1, 1);
    assert!(!fixture.has_memory, "a small response doesn't wait");
    assert_eq!(fetch(&mut fixture, 100, 1), at_once);
    assert!(fixture.has_memory, "a large response waits");
}

#[test]
fn entries_beyond_the_limit_get_a_retriable_error() {
    let mut fixture = committed(1);
    fixture.response_bytes_max = 1;
    let errors: Vec<i16> = fetch(&mut fixture, 3, 1).groups.iter().map(|group| group.error_code).collect();
    let retry = ErrorCode::CoordinatorLoadInProgress.code();
    assert_eq!(errors, [0, retry, retry]);
    let resource = |(resource_type, name): (i8, &str)| DescribeConfigsResource {
        resource_type,
        resource_name: name.into(),
        configuration_keys: None,
    };
    let resources = [(2, "t"), (4, "1")].map(resource).to_vec();
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let response: DescribeConfigsResponse = fixture.ask(32, 4, &request).message();
    let errors: Vec<i16> = response.results.iter().map(|result| result.error_code).collect();
    assert_eq!(errors, [0, ErrorCode::RequestTimedOut.code()]);
}

#[test]
fn offsets_that_the_client_may_not_see_fill_the_response_too() {
    let mut fixture = committed(1);
    fixture.response_bytes_max = METADATA_BYTES;
    fixture.allow_only(const { &[(AclOperation::Describe, ResourceType::Group, "g")] });
    let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![group; 2], ..Default::default() };
    let response: OffsetFetchResponse = fixture.ask(9, 8, &request).message();
    let groups: Vec<_> = response.groups.iter().map(|group| (group.error_code, group.topics.len())).collect();
    assert_eq!(groups, [(0, 0), (ErrorCode::CoordinatorLoadInProgress.code(), 0)]);
}

#[test]
fn items_of_several_steps_keep_their_order_and_duplicates_are_found_across_steps() {
    let mut fixture = Fixture::new();
    let topic_names = (0..=super::MANY).chain([0]).map(|nth| nth.to_string().into()).collect();
    let request = DeleteTopicsRequest { topic_names, ..Default::default() };
    let response: DeleteTopicsResponse = fixture.ask(20, 5, &request).message();
    assert_eq!(response.responses.len(), super::MANY + 1);
    for (nth, topic) in response.responses.iter().enumerate() {
        let error = if nth == 0 { ErrorCode::InvalidRequest } else { ErrorCode::UnknownTopicOrPartition };
        assert_eq!((topic.name.as_deref(), topic.error_code), (Some(&*nth.to_string()), error.code()));
    }
}

/// The test uses a message whose throttle time field follows its array of entries.
#[test]
fn entries_that_are_encoded_apart_give_the_same_frame() {
    for (version, sizes) in [(1, &[][..]), (1, &[10, 40_000, 40_000]), (3, &[70_000, 10])] {
        let token =
            |size: &usize| DescribedDelegationToken { hmac: vec![7; *size].into(), ..Default::default() };
        let tokens: Vec<_> = sizes.iter().map(token).collect();
        let (mut whole, mut entries, mut spliced) = (Writer::new(), Writer::new(), Writer::new());
        for token in &tokens {
            let mut entry = Writer::new();
            token.encode(&mut entry, version).expect("a valid token");
            entries.append(entry);
        }
        DescribeDelegationTokenResponse::default().encode(&mut spliced, version).expect("a valid response");
        spliced.fill_last_array(tokens.len(), entries);
        let throttle_time_at = spliced.throttle_time_at();
        let mut response = Response { frame: spliced.into_pieces(), throttle_time_at, errors: Vec::new() };
        response.set_throttle_time(9);
        let expected = DescribeDelegationTokenResponse { error_code: 0, tokens, throttle_time_ms: 9 };
        expected.encode(&mut whole, version).expect("a valid response");
        assert!(response.frame.concat() == whole.into_pieces().concat());
    }
}
