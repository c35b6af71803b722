//! A partition changes while a fetch is in progress, or the broker has no room for the fetch.

use super::admin::{create_with, delete_topic};
use super::broker::ProcessEnd;
use super::client::{Client, DELETE_RECORDS, FETCH, INCREMENTAL_ALTER_CONFIGS, PRODUCE};
use super::exec::Exec;
use super::fetch_check::next_offset;
use super::producer::request;
use super::workload::{SimRun, fetch_request, topic_name};
use futures_lite::future::zip;
use ringlog_base::{ErrorCode, join_all};
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ringlog_wire::generated::fetch_response::PartitionData;
use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ringlog_wire::generated::{
    DeleteRecordsRequest, DeleteRecordsResponse, FetchRequest, FetchResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, ProduceResponse,
};
use std::cell::Cell;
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

/// A consumer with a fetch session for all partitions of the first topic.
struct SessionConsumer {
    client: Client,
    next: FetchRequest,
    positions: Vec<i64>,
}

impl SessionConsumer {
    async fn new(run: &SimRun, partitions: usize) -> Self {
        let (client, next) = (
            run.client().await,
            FetchRequest { session_epoch: 0, min_bytes: 1, max_bytes: 1 << 20, ..Default::default() },
        );
        let mut consumer = SessionConsumer { client, next, positions: vec![0; partitions] };
        (0..partitions).for_each(|index| consumer.name(run, index));
        consumer
    }

    fn name(&mut self, run: &SimRun, index: usize) {
        let partition = index.try_into().unwrap();
        self.next
            .topics
            .extend(fetch_request(&run.exec, &topic_name(0), partition, self.positions[index]).topics);
    }

    async fn fetch(&mut self, run: &SimRun, max_wait_ms: i32) -> Vec<PartitionData> {
        self.next.max_wait_ms = max_wait_ms;
        let response: FetchResponse =
            self.client.call(FETCH, &self.next).await.expect("a change ends the wait");
        assert_eq!((response.error_code, response.session_id == 0), (0, false));
        (self.next.session_id, self.next.topics) = (response.session_id, Vec::new());
        self.next.session_epoch += 1;
        let all = Vec::from_iter(response.responses.into_iter().flat_map(|topic| topic.partitions));
        for (index, next) in all.iter().filter_map(|it| Some((it.partition_index, next_offset(it)?))) {
            let index = usize::try_from(index).unwrap();
            self.positions[index] = next;
            self.name(run, index);
        }
        all
    }

    /// Fetches until the session leaves out all partitions.
    async fn settle(&mut self, run: &SimRun) {
        for _ in 0..3 {
            self.fetch(run, 1).await;
        }
    }
}

/// The fetches may wait beyond the client's timeout, so the test fails if a session misses a change of a quiet partition.
#[test]
fn a_session_notices_every_change_of_a_quiet_partition() {
    const PARTITIONS: usize = 6;
    const RECORDS: i64 = 60;
    Seeds::new(12, 1000).run(|seed| {
        let run = SimRun::new(&Exec::new(seed), ConfigLayers::default());
        let batch = BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(b"x")).build();
        let produce = async {
            let client = run.client().await;
            for nth in 0..RECORDS {
                let partition =
                    if nth == 0 { 0 } else { run.exec.below(PARTITIONS as u64).try_into().unwrap() };
                client.call::<ProduceResponse>(PRODUCE, &request((0, partition), &batch, -1)).await.unwrap();
                run.exec.sleep(run.exec.micros(0, 3000)).await;
            }
        };
        let consume = async |_| {
            let mut consumer = SessionConsumer::new(&run, PARTITIONS).await;
            while consumer.positions.iter().sum::<i64>() < RECORDS {
                consumer.fetch(&run, [0, 1, i32::MAX][usize::try_from(run.exec.below(3)).unwrap()]).await;
            }
            consumer
        };
        run.run_to_end(async {
            run.node.start().await;
            create_with(&run, &topic_name(0), PARTITIONS.try_into().unwrap(), &[]).await;
            let mut consumer = zip(produce, join_all((0..3).map(&consume))).await.1.remove(0);
            consumer.settle(&run).await;
            let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 1 }];
            let topics = vec![DeleteRecordsTopic { name: topic_name(0).into(), partitions }];
            let deletion = DeleteRecordsRequest { topics, timeout_ms: 10_000 };
            run.client().await.call::<DeleteRecordsResponse>(DELETE_RECORDS, &deletion).await.unwrap();
            let starts = consumer.fetch(&run, 100).await.into_iter().map(|it| it.log_start_offset);
            assert_eq!(Vec::from_iter(starts), [1]);
            consumer.settle(&run).await;
            let deletion = async {
                run.exec.sleep(Duration::from_millis(100)).await;
                delete_topic(&run, &topic_name(0)).await;
            };
            let (answered, ()) = zip(consumer.fetch(&run, i32::MAX), deletion).await;
            assert_eq!(answered[0].error_code, ErrorCode::UnknownTopicOrPartition.code());
        });
    });
}

/// The fetches may wait beyond the client's timeout, so the test fails if a standing watch hides a record.
#[test]
fn a_consumer_without_a_session_gets_every_record() {
    const PARTITIONS: usize = 16;
    const RECORDS: i64 = 100;
    Seeds::new(12, 1000).run(|seed| {
        let run = SimRun::new(&Exec::new(seed), ConfigLayers::default());
        let batch = BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(b"x")).build();
        let produce = async {
            let client = run.client().await;
            for _ in 0..RECORDS {
                let partition = run.exec.below(PARTITIONS as u64).try_into().unwrap();
                client.call::<ProduceResponse>(PRODUCE, &request((0, partition), &batch, -1)).await.unwrap();
                run.exec.sleep(run.exec.micros(0, 3000)).await;
            }
        };
        let consume = async |_| {
            let (client, mut positions) = (run.client().await, [0; PARTITIONS]);
            while positions.iter().sum::<i64>() < RECORDS {
                // Like librdkafka, the consumer rotates its partitions. Some of its fetches leave one out.
                let (first, is_partial) = (run.exec.below(PARTITIONS as u64), run.exec.chance(10));
                let max_wait_ms = if is_partial { 5 } else { i32::MAX };
                let mut fetch = FetchRequest {
                    session_epoch: -1,
                    min_bytes: 1,
                    max_bytes: 1 << 20,
                    max_wait_ms,
                    ..Default::default()
                };
                for index in (first..)
                    .take(PARTITIONS - usize::from(is_partial))
                    .map(|nth| usize::try_from(nth).unwrap() % PARTITIONS)
                {
                    fetch.topics.extend(
                        fetch_request(&run.exec, &topic_name(0), index.try_into().unwrap(), positions[index])
                            .topics,
                    );
                }
                fetch.topics.iter_mut().for_each(|topic| topic.partitions[0].partition_max_bytes = 1 << 20);
                let response: FetchResponse =
                    client.call(FETCH, &fetch).await.expect("a record ends the wait");
                for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                    let position = &mut positions[usize::try_from(partition.partition_index).unwrap()];
                    assert!(partition.error_code == 0 && partition.high_watermark >= *position);
                    *position = next_offset(partition).unwrap_or(*position);
                }
                run.exec.sleep(run.exec.micros(0, 3000)).await;
            }
        };
        run.node.shards.set(4);
        run.run_to_end(async {
            run.node.start().await;
            create_with(&run, &topic_name(0), PARTITIONS.try_into().unwrap(), &[]).await;
            zip(produce, join_all((0..3).map(&consume))).await;
        });
    });
}

/// Lets consumers fetch one batch from a slow disk at the same time, until each has the batch. Returns the number of
/// responses without the partition.
fn crowd(consumers: usize, batch_bytes: usize) -> usize {
    let mut layers = ConfigLayers::default();
    layers.set("memory.bytes", &(32 << 20).to_string(), ValueSource::Flag("the test".to_owned()));
    let run = SimRun::new(&Exec::new(0), layers);
    let batch = BatchBuilder::new(Codec::None, 1)
        .record(1_767_225_600_000, None, Some(&vec![0; batch_bytes]))
        .build();
    let left_out = Cell::new(0);
    let consume = async |_| {
        let (client, mut fetch) = (run.client().await, fetch_request(&run.exec, &topic_name(0), 0, 0));
        (fetch.min_bytes, fetch.max_bytes) = (0, 1);
        loop {
            let response: FetchResponse = client.call(FETCH, &fetch).await.unwrap();
            if let Some(topic) = response.responses.first() {
                break assert_eq!(next_offset(&topic.partitions[0]), Some(1));
            }
            left_out.update(|count| count + 1);
            run.exec.sleep(Duration::from_secs(1)).await;
        }
    };
    run.node.shards.set(1);
    run.run_to_end(async {
        run.node.start().await;
        create_with(&run, &topic_name(0), 1, &[]).await;
        run.client().await.call::<ProduceResponse>(PRODUCE, &request((0, 0), &batch, -1)).await.unwrap();
        run.node.end(ProcessEnd::Stop).await;
        run.node.start().await;
        run.node.slow_down_reads(Duration::from_millis(50));
        join_all((0..consumers).map(&consume)).await;
    });
    left_out.get()
}

#[test]
fn a_partition_is_left_out_if_too_many_reads_wait_for_the_disk() {
    assert!(crowd(1100, 1) > 0);
}

#[test]
fn a_fetch_waits_for_the_memory_of_its_first_batch() {
    assert_eq!(crowd(64, 900_000), 0);
}

/// Compaction doesn't merge segments that exceed a lowered `segment.bytes`, so it can leave a segment without batches.
#[test]
fn a_read_passes_a_segment_that_compaction_has_emptied() {
    let (run, topic) = (SimRun::new(&Exec::new(0), ConfigLayers::default()), topic_name(0));
    run.run_to_end(async {
        run.node.start().await;
        create_with(&run, &topic, 1, &[("segment.ms", "1000".to_owned())]).await;
        let client = run.client().await;
        for (nth, (keys, bytes)) in (0..).zip([(b"ab", 1), (b"bb", 600_000), (b"bc", 600_000), (b"de", 1)]) {
            for key in keys.chunks(1) {
                let at_ms = 1_767_225_600_000 + 5000 * nth;
                let batch =
                    BatchBuilder::new(Codec::None, at_ms).record(at_ms, Some(key), Some(&vec![0; bytes]));
                client.call::<ProduceResponse>(PRODUCE, &request((0, 0), &batch.build(), -1)).await.unwrap();
            }
            run.exec.sleep(Duration::from_secs(5)).await;
        }
        let configs = [("cleanup.policy", "compact"), ("segment.bytes", "1048576")].map(|(name, value)| {
            AlterableConfig { name: name.into(), config_operation: 0, value: Some(value.into()) }
        });
        let resources = vec![AlterConfigsResource {
            resource_type: 2,
            resource_name: topic.as_str().into(),
            configs: configs.into(),
        }];
        let change = IncrementalAlterConfigsRequest { resources, validate_only: false };
        client.call::<IncrementalAlterConfigsResponse>(INCREMENTAL_ALTER_CONFIGS, &change).await.unwrap();
        run.exec.sleep(Duration::from_secs(60)).await;
        let response: FetchResponse =
            client.call(FETCH, &fetch_request(&run.exec, &topic, 0, 1)).await.unwrap();
        assert_eq!(next_offset(&response.responses[0].partitions[0]), Some(5));
    });
}
