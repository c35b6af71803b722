//! Tests a consumer that reads many partitions from the files of the journal.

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
use ringlog_wire::generated::{FetchResponse, ProduceResponse};

/// The test needs many partitions: with 32, the number of reads stays low even if the broker doesn't rotate them.
const PARTITIONS: u8 = 96;
const BATCHES: usize = 300;
const RECORD_BYTES: usize = 4000;
const FETCH_BYTES: i32 = 512 << 10;

/// Appends batches of one record, whose bytes are the number of their partition.
async fn produce(run: &SimRun) {
    let client = run.client().await;
    let of_partition = |partition: u8| {
        let batch =
            BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[partition; RECORD_BYTES])).build();
        request((0, partition.into()), &batch, -1)
    };
    let mut all = of_partition(0);
    let others = (1..PARTITIONS)
        .map(|partition| of_partition(partition).topic_data.remove(0).partition_data.remove(0));
    all.topic_data[0].partition_data.extend(others);
    for _ in 0..BATCHES {
        let response: ProduceResponse = client.call(PRODUCE, &all).await.expect("a response");
        assert!(response.responses[0].partition_responses.iter().all(|it| it.error_code == 0));
    }
}

/// Reads everything as librdkafka does: without a session, and with each request rotated by one partition.
async fn consume(run: &SimRun) {
    let (client, mut order) = (run.client().await, Vec::from_iter(0..PARTITIONS));
    let mut positions = [0; PARTITIONS as usize];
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
            produce(&run).await;
            run.node.end(ProcessEnd::Kill).await;
            run.node.start().await;
            let before = run.node.disk().read_bytes();
            run.node.disk().take_journal_reads();
            consume(&run).await;
            let (read, bytes) =
                (run.node.disk().read_bytes() - before, usize::from(PARTITIONS) * BATCHES * RECORD_BYTES);
            assert!(read < 2 * bytes as u64, "{read} bytes were read for {bytes}");
            // A volume limits its operations too, so neighbours must share their reads.
            let (reads, batches) = (run.node.disk().take_journal_reads(), usize::from(PARTITIONS) * BATCHES);
            assert!(reads < batches as u64 / 4, "{reads} reads for {batches} batches");
        });
    });
}
