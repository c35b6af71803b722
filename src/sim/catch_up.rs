//! Tests a consumer that reads from the files of the journal.

use super::admin::create_with;
use super::broker::ProcessEnd;
use super::client::{FETCH, PRODUCE};
use super::exec::Exec;
use super::producer::request;
use super::workload::{SimRun, fetch_request, topic_name};
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use ringlog_wire::generated::fetch_request::FetchPartition;
use ringlog_wire::generated::{FetchResponse, ProduceRequest, ProduceResponse};
use std::time::Duration;

/// The test needs many partitions: with 32, the number of reads stays low even if the broker doesn't rotate them.
const PARTITIONS: u8 = 96;
const BATCHES: usize = 300;
const RECORD_BYTES: usize = 4000;
const FETCH_BYTES: i32 = 512 << 10;

/// A request with a batch of one record for each partition, whose bytes are the number of the partition.
fn request_for_all() -> ProduceRequest {
    let of_partition = |partition: u8| {
        let batch =
            BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[partition; RECORD_BYTES])).build();
        request((0, partition.into()), &batch, -1)
    };
    let mut all = of_partition(0);
    let others = (1..PARTITIONS)
        .map(|partition| of_partition(partition).topic_data.remove(0).partition_data.remove(0));
    all.topic_data[0].partition_data.extend(others);
    all
}

/// Sends `BATCHES` requests, with some of them in flight at a time.
async fn produce(run: &SimRun, in_flight: usize) {
    let (client, all) = (run.client().await, request_for_all());
    (0..in_flight).for_each(|_| client.send(PRODUCE, &all));
    for offset in 0..BATCHES {
        let response: ProduceResponse = client.answer(PRODUCE).await.expect("a response");
        let expected = (0, i64::try_from(offset).unwrap());
        assert!(
            response.responses[0]
                .partition_responses
                .iter()
                .all(|it| (it.error_code, it.base_offset) == expected)
        );
        if offset + in_flight < BATCHES {
            client.send(PRODUCE, &all);
        }
    }
}

/// Reads the first partitions as librdkafka does: without a session, and with each request rotated by one partition.
async fn consume(run: &SimRun, partitions: u8) {
    let (client, mut order) = (run.client().await, Vec::from_iter(0..partitions));
    let mut positions = vec![0; partitions.into()];
    while positions.iter().any(|position| *position < i64::try_from(BATCHES).unwrap()) {
        let mut fetch = fetch_request(&run.exec, &topic_name(0), 0, 0);
        let first =
            FetchPartition { partition_max_bytes: FETCH_BYTES, ..fetch.topics[0].partitions.remove(0) };
        fetch.max_bytes = FETCH_BYTES;
        fetch.topics[0].partitions.extend(order.iter().map(|&partition| FetchPartition {
            partition: partition.into(),
            fetch_offset: positions[usize::from(partition)],
            ..first.clone()
        }));
        let response: FetchResponse = client.call(FETCH, &fetch).await.expect("a response");
        for (&partition, data) in order.iter().zip(&response.responses[0].partitions) {
            assert_eq!(data.partition_index, i32::from(partition));
            let records = data.records.as_ref().map(|records| records.0.concat()).unwrap_or_default();
            let (position, mut rest) = (&mut positions[usize::from(partition)], &records[..]);
            while let Some(meta) = BatchMeta::read(rest) {
                assert_eq!((meta.base_offset, rest[RECORD_BYTES / 2]), (*position, partition));
                (*position, rest) = (*position + 1, &rest[meta.bytes..]);
            }
        }
        order.rotate_left(1);
    }
}

#[test]
fn the_journal_is_read_about_once_for_a_consumer_whose_requests_rotate_by_one() {
    // The seeds have different numbers of shards.
    Seeds::new(2, 12).run(|seed| {
        let mut layers = ConfigLayers::default();
        layers.set("memory.bytes", &(32 << 20).to_string(), ValueSource::Flag("the test".to_owned()));
        let run = SimRun::new(&Exec::new(seed), layers);
        run.run_to_end(async {
            run.node.start().await;
            // A busy shard doesn't sort.
            run.exec.saturate();
            create_with(&run, &topic_name(0), PARTITIONS.into(), &[]).await;
            produce(&run, 1).await;
            run.node.end(ProcessEnd::Kill).await;
            run.node.start().await;
            let before = run.node.disk().read_bytes();
            run.node.disk().take_journal_reads();
            consume(&run, PARTITIONS).await;
            let (read, bytes) =
                (run.node.disk().read_bytes() - before, usize::from(PARTITIONS) * BATCHES * RECORD_BYTES);
            assert!(read < 2 * bytes as u64, "{read} bytes were read for {bytes}");
            // A volume limits its operations too, so neighbours must share their reads.
            let (reads, batches) = (run.node.disk().take_journal_reads(), usize::from(PARTITIONS) * BATCHES);
            assert!(reads < batches as u64 / 4, "{reads} reads for {batches} batches");
        });
    });
}

#[test]
fn batches_that_wait_for_a_slow_disk_are_written_side_by_side_and_in_order() {
    Seeds::new(2, 12).run(|seed| {
        let mut layers = ConfigLayers::default();
        for (key, value) in [
            ("memory.bytes", "536870912"),
            ("journal.bytes", "268435456"),
            ("journal.sort.for.reads", "false"),
        ] {
            layers.set(key, value, ValueSource::Flag("the test".to_owned()));
        }
        let run = SimRun::new(&Exec::new(seed), layers);
        run.run_to_end(async {
            run.node.start().await;
            create_with(&run, &topic_name(0), PARTITIONS.into(), &[]).await;
            run.node.disk().slow_down_flushes(Duration::from_millis(80));
            produce(&run, 40).await;
            // Stop the broker while it still holds back batches. The client doesn't wait for their responses.
            let client = run.client().await;
            for _ in 0..20 {
                client.send(PRODUCE, &request_for_all());
                run.exec.sleep(Duration::from_millis(1)).await;
            }
            drop(client);
            run.node.disk().slow_down_flushes(Duration::ZERO);
            run.node.end(if seed % 2 == 0 { ProcessEnd::Kill } else { ProcessEnd::Stop }).await;
            run.node.start().await;
            run.node.disk().take_journal_reads();
            consume(&run, 1).await;
            let reads = run.node.disk().take_journal_reads();
            assert!(reads < BATCHES as u64 / 2, "{reads} reads for {BATCHES} batches");
        });
    });
}
