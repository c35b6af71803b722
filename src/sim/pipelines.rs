//! Requests that follow each other on one connection, without waiting for their responses.

use super::admin::create_with;
use super::client::{Client, METADATA, PRODUCE};
use super::exec::Exec;
use super::producer::request;
use super::workload::{SimRun, topic_name};
use futures_lite::future::zip;
use ringlog_conf::ConfigLayers;
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::{MetadataRequest, MetadataResponse, ProduceResponse};
use std::time::Duration;

async fn has_topic(client: &Client) -> bool {
    let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
    !client.call::<MetadataResponse>(METADATA, &request).await.unwrap().topics.is_empty()
}

/// The first batches wait for their partition. The later batches arrive when it is open, but its topic's others aren't.
#[test]
fn no_batch_overtakes_one_that_waits_for_its_new_partition() {
    const BATCHES: i64 = 5;
    Seeds::new(8, 100).run(|seed| {
        let exec = Exec::new(seed);
        let run = SimRun::new(&exec, ConfigLayers::default());
        let batch = BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(b"x")).build();
        let produce = async {
            let client = run.client().await;
            while !has_topic(&client).await {}
            for nth in 0..BATCHES {
                client.send(PRODUCE, &request((0, 0), &batch, -1));
                let is_open = || run.node.replicas().iter().any(|it| it.partition.partition.0 == 0);
                while nth == 1 && !is_open() {
                    exec.sleep(Duration::from_micros(10)).await;
                }
            }
            for offset in 0..BATCHES {
                let answer: ProduceResponse = client.answer(PRODUCE).await.unwrap();
                let answer = &answer.responses[0].partition_responses[0];
                assert_eq!((answer.error_code, answer.base_offset), (0, offset));
            }
        };
        run.run_to_end(async {
            run.node.start().await;
            zip(create_with(&run, &topic_name(0), 100, &[]), produce).await;
        });
    });
}

#[test]
fn small_requests_get_a_deep_pipeline_within_a_limit_for_the_shard() {
    let exec = Exec::new(0);
    let run = SimRun::new(&exec, ConfigLayers::default());
    let batch = BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(b"x")).build();
    let end = || run.node.replicas().iter().map(|it| it.end).sum::<i64>();
    // Returns the number of requests that the broker takes without a flush.
    let flood = async |connections: usize| {
        let (before, mut clients) = (end(), Vec::new());
        run.node.stall_disk();
        for _ in 0..connections {
            let client = run.client().await;
            (0..600).for_each(|_| client.send(PRODUCE, &request((0, 0), &batch, -1)));
            clients.push(client);
        }
        exec.sleep(Duration::from_secs(1)).await;
        let taken = usize::try_from(end() - before).unwrap();
        run.node.clear_disk_fault();
        for client in clients.iter().cycle().take(connections * 600) {
            client.answer::<ProduceResponse>(PRODUCE).await.unwrap();
        }
        taken
    };
    run.run_to_end(async {
        run.node.start().await;
        create_with(&run, &topic_name(0), 1, &[]).await;
        // Each connection may be reading one more request when the limit is reached.
        let (taken, limit) = (flood(16).await, 16 * (64 + 1) + 256 * run.node.shards().len());
        assert!((16 * 64 + 1..=limit).contains(&taken), "{taken} requests");
        assert_eq!(flood(1).await, 256, "the earlier connections have returned their shares");
    });
}

#[test]
fn a_simulated_client_takes_no_late_response_for_the_next() {
    let exec = Exec::new(0);
    let run = SimRun::new(&exec, ConfigLayers::default());
    run.run_to_end(async {
        run.node.start().await;
        let client = Client::for_cluster(&exec, run.node.connect().unwrap());
        run.node.pause(Duration::from_secs(4));
        for _ in 0..2 {
            assert!(client.call::<MetadataResponse>(METADATA, &MetadataRequest::default()).await.is_none());
        }
    });
}
