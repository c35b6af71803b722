//! Clients that send requests and never read the responses.

use super::{GROWTH_BYTES_MAX, attack_on, small_broker};
use crate::broker::client::{
    METADATA, PRODUCE, TestClient, fetch_request, one_record_batch, produce_request, request,
};
use crate::broker::{BrokerProcess, TestDir, size_from_env};
use ringlog_base::ErrorCode;
use ringlog_wire::generated::MetadataRequest;
use std::io::Write;

/// Bytes of the log that attackers read: many times what fits into the cache of a small broker.
fn log_bytes() -> usize {
    size_from_env("RINGLOG_LOG_BYTES", 256 << 20)
}

/// A broker with a log of many large batches.
fn broker_with_large_log(scratch: &TestDir) -> BrokerProcess {
    // The cache gets 48 MiB of this memory budget, and reads from the disk reuse the cache's memory.
    let broker = small_broker(scratch).set("memory.bytes", 192 << 20).start();
    let mut client = broker.client();
    client.create_topic("large", 4, &[]);
    let whole = one_record_batch(&vec![7; 900_000]);
    for nth in 0..log_bytes() / whole.len() {
        let partition = i32::try_from(nth % 4).expect("small");
        let (error, _) = client.produce("large", partition, whole.clone()).expect("an answer");
        assert_eq!(error, ErrorCode::None);
    }
    // A well-behaved client reads everything once, so that caches and pools reach their full size before the attack.
    for partition in 0..4 {
        let mut offset = 0;
        loop {
            let fetched = client.fetch_at_most("large", partition, offset, 50 << 20).expect("an answer");
            if fetched.records.is_empty() {
                break;
            }
            offset += i64::try_from(fetched.records.len() / whole.len()).expect("small");
        }
    }
    broker
}

/// Opens connections that write `frame` repeatedly, up to `times` times or until the broker stops accepting it, and
/// never read.
fn send_without_reading(
    broker: &BrokerProcess,
    connections: usize,
    times: usize,
    frame: impl Fn(usize) -> Vec<u8>,
) -> Vec<TestClient> {
    let mut clients = Vec::new();
    for nth in 0..connections {
        let mut client = broker.client();
        client.stream.set_nonblocking(true).expect("a socket option");
        let frame = frame(nth);
        for _ in 0..times {
            if client.stream.write_all(&frame).is_err() {
                break;
            }
        }
        clients.push(client);
    }
    clients
}

#[test]
fn big_answers_that_nobody_reads_are_bounded() {
    let scratch = TestDir::new("deaf-fetches");
    let broker = broker_with_large_log(&scratch);
    attack_on("deaf fetches", broker, GROWTH_BYTES_MAX, |broker| {
        let connections = size_from_env("RINGLOG_DEAF", 60);
        let batches = i64::try_from(log_bytes() / 4 / 900_000).expect("small");
        let clients = send_without_reading(broker, connections, 20, |nth| {
            let nth = i64::try_from(nth).expect("small");
            let partition = i32::try_from(nth % 4).expect("small");
            request((1, 12), 1, &fetch_request("large", partition, nth % batches, 50 << 20, 0))
        });
        // Meanwhile a well-behaved client gets everything.
        let mut reader = broker.client();
        for partition in 0..4 {
            let fetched = reader.fetch_at_most("large", partition, 0, 4 << 20).expect("an answer");
            assert!(fetched.records.len() > 900_000, "{:?}", fetched.error);
        }
        drop(clients);
    });
}

#[test]
fn fetches_that_wait_for_more_than_there_is_hold_nothing() {
    let scratch = TestDir::new("greedy-waits");
    let broker = broker_with_large_log(&scratch);
    attack_on("greedy waits", broker, GROWTH_BYTES_MAX, |broker| {
        let clients = send_without_reading(broker, 60, 1, |nth| {
            let partition = i32::try_from(nth % 4).expect("small");
            let offset = i64::try_from(nth / 4).expect("small");
            let mut fetch = fetch_request("large", partition, offset, i32::MAX, 5000);
            fetch.min_bytes = i32::MAX;
            fetch.topics[0].partitions[0].partition_max_bytes = i32::MAX;
            request((1, 12), 1, &fetch)
        });
        let mut reader = broker.client();
        reader.fetch_at_most("large", 0, 0, 4 << 20).expect("an answer");
        drop(clients);
    });
}

#[test]
fn pipelines_that_nobody_reads_are_bounded() {
    let scratch = TestDir::new("deaf-pipelines");
    let broker = small_broker(&scratch).start();
    broker.client().create_topic("pipe", 500, &[]);
    attack_on("deaf pipelines", broker, GROWTH_BYTES_MAX, |broker| {
        let metadata = request(METADATA, 1, &MetadataRequest { topics: None, ..Default::default() });
        let produce = request(PRODUCE, 1, &produce_request("pipe", 0, one_record_batch(b"v"), 1));
        let connections = size_from_env("RINGLOG_DEAF", 60);
        let one = send_without_reading(broker, connections, 5000, |_| metadata.clone());
        let other = send_without_reading(broker, connections, 5000, |_| produce.clone());
        broker.client().metadata(&["pipe"]).expect("an answer");
        drop((one, other));
    });
}
