//! A partition changes while a fetch is in progress.

use super::admin::{create_with, delete_topic};
use super::broker::ProcessEnd;
use super::client::{FETCH, PRODUCE};
use super::exec::Exec;
use super::producer::request;
use super::workload::{SimRun, fetch_request, topic_name};
use ringlog_base::ErrorCode;
use ringlog_conf::ConfigLayers;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::{FetchResponse, ProduceResponse};
use std::time::Duration;

/// The fetch's deadline is beyond the client's timeout, so the test fails unless the deletion wakes the fetch.
#[test]
fn a_fetch_learns_of_a_topic_that_is_deleted_while_another_is_read_from_the_disk() {
    let exec = Exec::new(0);
    let run = SimRun::new(&exec, ConfigLayers::default());
    let (stored, deleted) = (topic_name(0), topic_name(1));
    let batch = BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(b"x")).build();
    let mut fetch = fetch_request(&exec, &stored, 0, 0);
    fetch.topics.extend(fetch_request(&exec, &deleted, 0, 0).topics);
    fetch.topics.iter_mut().for_each(|topic| topic.partitions[0].partition_max_bytes = fetch.max_bytes);
    (fetch.min_bytes, fetch.max_wait_ms) = (2 * i32::try_from(batch.len()).unwrap(), i32::MAX);
    run.node.shards.set(1);
    run.run_to_end(async {
        run.node.start().await;
        create_with(&run, &stored, 1, &[]).await;
        create_with(&run, &deleted, 1, &[]).await;
        run.client().await.call::<ProduceResponse>(PRODUCE, &request((0, 0), &batch, -1)).await.unwrap();
        run.node.end(ProcessEnd::Stop).await;
        run.node.start().await;
        run.node.slow_down_reads(Duration::from_secs(1));
        let client = run.client().await;
        client.send(FETCH, &fetch);
        exec.sleep(Duration::from_millis(100)).await;
        delete_topic(&run, &deleted).await;
        let answer: FetchResponse = client.answer(FETCH).await.unwrap();
        let errors: Vec<_> = answer.responses.iter().map(|topic| topic.partitions[0].error_code).collect();
        assert_eq!(errors, [0, ErrorCode::UnknownTopicOrPartition.code()]);
    });
}
