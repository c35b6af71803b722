//! The largest requests of ordinary clients and tools get a response (`docs/internals/design/runtime.md`).

use crate::broker::client::{FETCH, LIST_OFFSETS, TestClient, fetch_request, one_record_batch};
use crate::broker::{Launch, TestDir, wait_for};
use ringlog_base::limits::{DECODED_BYTES_MAX, REQUEST_ELEMENT_BYTES};
use ringlog_wire::Records;
use ringlog_wire::generated::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use ringlog_wire::generated::*;

const GROUPS: usize = 50_000;

fn with_client(name: &str, run: impl FnOnce(&dyn Fn() -> TestClient)) {
    let dir = TestDir::new(name);
    let broker = Launch::new(&dir).start();
    run(&|| broker.client());
    broker.stop();
}

#[cfg(feature = "slow-tests")]
#[test]
fn tools_can_name_all_groups_in_one_request() {
    with_client("all-groups", |connect| {
        let (mut client, ids) = (
            connect(),
            (0..GROUPS).map(|nth| format!("{nth:080}").into()).collect::<Vec<ringlog_wire::Str>>(),
        );
        let find = FindCoordinatorRequest { coordinator_keys: ids.clone(), ..Default::default() };
        let found: FindCoordinatorResponse = client.call((10, 4), &find).expect("an answer");
        assert_eq!(found.coordinators.len(), GROUPS);
        let describe = ConsumerGroupDescribeRequest { group_ids: ids.clone(), ..Default::default() };
        let described: ConsumerGroupDescribeResponse = client.call((69, 0), &describe).expect("an answer");
        assert_eq!(described.groups.len(), GROUPS);
        let group = |group_id| OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() };
        let fetch = OffsetFetchRequest { groups: ids.into_iter().map(group).collect(), ..Default::default() };
        let fetched: OffsetFetchResponse = client.call((9, 8), &fetch).expect("an answer");
        assert_eq!(fetched.groups.len(), GROUPS);
    });
}

#[test]
fn a_lag_monitor_can_name_all_partitions_for_a_group() {
    with_client("all-partitions", |connect| {
        let partition_indexes = (0..100_000).collect();
        let topic = OffsetFetchRequestTopics { name: "t".into(), partition_indexes, ..Default::default() };
        let group =
            OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(vec![topic]), ..Default::default() };
        let fetch = OffsetFetchRequest { groups: vec![group], ..Default::default() };
        connect().call::<OffsetFetchResponse>((9, 8), &fetch).expect("an answer");
    });
}

#[test]
fn a_fetch_of_thousands_of_partitions_is_woken_and_keeps_to_its_limit() {
    with_client("large-fetch", |connect| {
        let (mut producer, mut consumer, batch) = (connect(), connect(), one_record_batch(b"value"));
        producer.create_topic("t", 1, &[]);
        // A partition that is named again is read again, which saves creating thousands.
        let bytes_max = i32::try_from(2000 * batch.len()).expect("a small number");
        let mut end = 0;
        wait_for("a fetch that waits before its record arrives", || {
            let mut request = fetch_request("t", 0, end, bytes_max, i32::MAX);
            request.topics[0].partitions = vec![request.topics[0].partitions[0].clone(); 3000];
            consumer.send(FETCH, &request).expect("the request is sent");
            // Large fetches take turns, so the first one usually waits when a later one is answered.
            request.max_wait_ms = 0;
            producer.call::<FetchResponse>(FETCH, &request).expect("an answer");
            end = producer.produce("t", 0, batch.clone()).expect("an answer").1 + 1;
            let response: FetchResponse = consumer.receive(FETCH).expect("an answer");
            let partitions = response.responses[0].partitions.iter();
            let sizes: Vec<_> = partitions.flat_map(|it| &it.records).map(Records::len).collect();
            // If the later fetch has overtaken the first, some partitions may have been read before the append.
            let early = sizes.iter().position(|size| *size > 0).expect("the record");
            assert_eq!(sizes, [vec![0; early], vec![batch.len(); 2000], vec![0; 1000]].concat()[..3000]);
            (early == 0).then_some(())
        });
    });
}

#[test]
fn the_limit_of_a_request_follows_the_partitions_of_the_cluster() {
    with_client("growing-limit", |connect| {
        let count = i32::try_from(DECODED_BYTES_MAX / REQUEST_ELEMENT_BYTES + 50).expect("a small number");
        let partition =
            |partition_index| ListOffsetsPartition { partition_index, timestamp: -1, ..Default::default() };
        let topics =
            vec![ListOffsetsTopic { name: "t".into(), partitions: (0..count).map(partition).collect() }];
        let request = ListOffsetsRequest { topics, ..Default::default() };
        let is_answered = || connect().call::<ListOffsetsResponse>(LIST_OFFSETS, &request).is_ok();
        assert!(!is_answered());
        connect().create_topic("t", 100, &[]);
        assert!(is_answered());
        connect().delete_topic("t").expect("an answer");
        assert!(!is_answered());
    });
}

#[test]
fn acknowledgements_count_by_their_runs() {
    with_client("acknowledgements", |connect| {
        let is_answered = |records: i64, rejected_one_in: i64| {
            let acknowledge_types =
                (0..records).map(|nth| if nth % rejected_one_in == 0 { 3 } else { 1 }).collect();
            let batch = AcknowledgementBatch { first_offset: 0, last_offset: records - 1, acknowledge_types };
            let partitions =
                vec![AcknowledgePartition { partition_index: 0, acknowledgement_batches: vec![batch] }];
            let topics = vec![AcknowledgeTopic { partitions, ..Default::default() }];
            let request = ShareAcknowledgeRequest { topics, ..Default::default() };
            connect().call::<ShareAcknowledgeResponse>((79, 1), &request).is_ok()
        };
        assert!(is_answered(140_000, 2) && is_answered(1_000_000, 100));
        assert!(!is_answered(1_000_000, 2));
    });
}
