//! Tests clients that are over their quotas.

use super::admin::{creatable_topic, create_with};
use super::client::{ALTER_CLIENT_QUOTAS, CREATE_TOPICS_THROTTLED, FETCH, METADATA, PRODUCE};
use super::exec::Exec;
use super::producer::request;
use super::workload::{CLIENTS, SimRun, fetch_request, topic_name};
use ringlog_conf::ConfigLayers;
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::alter_client_quotas_request::{EntityData, EntryData, OpData};
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, CreateTopicsRequest, CreateTopicsResponse,
    FetchResponse, MetadataRequest, MetadataResponse, ProduceResponse,
};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The byte-rate quota, in bytes per second.
const QUOTA: usize = 10_000;
const SECONDS: usize = 60;

/// Connections of each client. They are spread over the shards.
const CONNECTIONS: usize = 6;
const RECORD_BYTES: usize = 1000;

/// The progress of one client.
#[derive(Default)]
struct Progress {
    record_bytes: Cell<usize>,
    throttle_ms: Cell<i32>,
}

async fn limit(run: &SimRun, client_id: &str, key: &str, value: f64) {
    let entity = vec![EntityData { entity_type: "client-id".into(), entity_name: Some(client_id.into()) }];
    let quota = OpData { key: key.into(), value, remove: false };
    let entries = vec![EntryData { entity, ops: vec![quota] }];
    let request = AlterClientQuotasRequest { entries, validate_only: false };
    let response: Option<AlterClientQuotasResponse> =
        run.client().await.call(ALTER_CLIENT_QUOTAS, &request).await;
    assert_eq!(response.map(|response| response.entries[0].error_code), Some(0));
}

/// Produces ten records per second, as long as the broker reads the connection.
async fn produce(run: Rc<SimRun>, client_id: &'static str, progress: Rc<Progress>) {
    let client = run.client().await.named(client_id);
    let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[0; RECORD_BYTES])).build();
    loop {
        let response: Option<ProduceResponse> = client.call(PRODUCE, &request((0, 0), &batch, -1)).await;
        let response = response.expect("the broker doesn't end the connection");
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        progress.record_bytes.set(progress.record_bytes.get() + RECORD_BYTES);
        progress.throttle_ms.set(progress.throttle_ms.get().max(response.throttle_time_ms));
        run.exec.sleep(Duration::from_millis(100)).await;
    }
}

async fn compare(run: Rc<SimRun>) {
    run.node.start().await;
    create_with(&run, &topic_name(0), 1, &[]).await;
    limit(&run, "limited", "producer_byte_rate", QUOTA as f64).await;
    let [limited, free] = ["limited", "free"].map(|client_id| {
        let progress = Rc::<Progress>::default();
        for _ in 0..CONNECTIONS {
            run.exec.spawn(CLIENTS, produce(run.clone(), client_id, progress.clone()));
        }
        progress
    });
    run.exec.sleep(Duration::from_secs(SECONDS as u64)).await;
    let rate = limited.record_bytes.get() / SECONDS;
    // The tolerance is wide: a client may burst ten seconds' worth of its quota, and requests are larger than their
    // records.
    assert!((QUOTA * 8 / 10..QUOTA * 12 / 10).contains(&rate), "{rate} bytes per second");
    assert!(limited.throttle_ms.get() > 0, "the client is told");
    assert!(free.record_bytes.get() / SECONDS > 3 * QUOTA && free.throttle_ms.get() == 0);
}

#[test]
fn only_the_client_over_its_quota_is_slowed_down() {
    // The seeds have different numbers of shards.
    Seeds::new(1, 6).run(|seed| {
        let run = SimRun::new(&Exec::new(seed), ConfigLayers::default());
        run.run_to_end(compare(run.clone()));
    });
}

/// Sends each batch of one second's quota over a new connection, which tries to evade the throttling of the previous
/// connection.
async fn produce_and_reconnect(run: Rc<SimRun>, progress: Rc<Progress>) {
    let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[0; QUOTA])).build();
    loop {
        let client = run.client().await.named("limited");
        let response: Option<ProduceResponse> = client.call(PRODUCE, &request((0, 0), &batch, -1)).await;
        progress.record_bytes.set(progress.record_bytes.get() + response.map_or(0, |_| QUOTA));
        run.exec.sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn producers_that_reconnect_keep_to_their_quota_and_open_connections_starve_no_new_one() {
    for (seed, open_connections) in [(0, 0), (1, 2)] {
        let run = SimRun::new(&Exec::new(seed), ConfigLayers::default());
        let [new, open] = [(); 2].map(|()| Rc::<Progress>::default());
        run.run_to_end(async {
            run.node.start().await;
            create_with(&run, &topic_name(0), 1, &[]).await;
            limit(&run, "limited", "producer_byte_rate", QUOTA as f64).await;
            for _ in 0..open_connections {
                run.exec.spawn(CLIENTS, produce(run.clone(), "limited", open.clone()));
            }
            run.exec.spawn(CLIENTS, produce_and_reconnect(run.clone(), new.clone()));
            run.exec.sleep(Duration::from_secs(SECONDS as u64)).await;
        });
        let [new, open] = [new, open].map(|progress| progress.record_bytes.get() / SECONDS);
        // The bursts at the start add a fifth.
        assert!(new > QUOTA / 2 && new + open < QUOTA * 14 / 10, "{new} and {open} bytes per second");
    }
}

#[test]
fn a_hang_up_neither_evades_the_quota_nor_leaves_a_copy_of_a_held_request() {
    for acks in [0, -1] {
        let run = SimRun::new(&Exec::new(0), ConfigLayers::default());
        let batch = |bytes| BatchBuilder::new(Codec::None, 1).record(1, None, Some(&vec![0; bytes])).build();
        run.run_to_end(async {
            run.node.start().await;
            create_with(&run, &topic_name(0), 1, &[]).await;
            limit(&run, "limited", "producer_byte_rate", QUOTA as f64).await;
            let first = run.client().await.named("limited");
            if acks == 0 {
                (0..10).for_each(|_| first.send(PRODUCE, &request((0, 0), &batch(100 * QUOTA), 0)));
            } else {
                // Each of the client's two meters lets one request pass. The third is held, and its sender gives up.
                for _ in 0..3 {
                    let client = run.client().await.named("limited");
                    client.send(PRODUCE, &request((0, 0), &batch(15 * QUOTA), -1));
                    run.exec.sleep(Duration::from_millis(500)).await;
                }
            }
            run.exec.sleep(Duration::from_secs(1)).await;
            drop(first);
            run.exec.sleep(Duration::from_secs(40)).await;
            let response: Option<ProduceResponse> =
                run.client().await.call(PRODUCE, &request((0, 0), &batch(1), -1)).await;
            let records = response.unwrap().responses[0].partition_responses[0].base_offset;
            assert!((1..=if acks == 0 { 3 } else { 2 }).contains(&records), "{records} with acks={acks}");
        });
    }
}

/// Fetches the first batch again and again. With `reconnects`, each fetch uses a new connection, which tries to evade
/// the throttling of the previous connection.
async fn consume(run: Rc<SimRun>, reconnects: bool, progress: Rc<Progress>) {
    let mut client = run.client().await.named("limited");
    loop {
        let request = fetch_request(&run.exec, &topic_name(0), 0, 0);
        let response: FetchResponse = client.call(FETCH, &request).await.expect("the connection stays open");
        let records = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions[0].records)
            .flat_map(|records| &records.0);
        progress
            .record_bytes
            .set(progress.record_bytes.get() + records.map(|piece| piece.len()).sum::<usize>());
        if reconnects {
            run.exec.sleep(Duration::from_millis(400)).await;
            client = run.client().await.named("limited");
        }
    }
}

/// The bytes that each of several consumers gets within `SECONDS`, if they share `QUOTA`.
fn consumed(seed: u64, consumers: usize, batch_bytes: usize, reconnects: bool) -> Vec<usize> {
    let run = SimRun::new(&Exec::new(seed), ConfigLayers::default());
    let all: Vec<Rc<Progress>> = (0..consumers).map(|_| Rc::default()).collect();
    run.run_to_end(async {
        run.node.start().await;
        create_with(&run, &topic_name(0), 1, &[]).await;
        let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&vec![0; batch_bytes])).build();
        let _: Option<ProduceResponse> = run.client().await.call(PRODUCE, &request((0, 0), &batch, -1)).await;
        limit(&run, "limited", "consumer_byte_rate", QUOTA as f64).await;
        all.iter()
            .for_each(|progress| run.exec.spawn(CLIENTS, consume(run.clone(), reconnects, progress.clone())));
        run.exec.sleep(Duration::from_secs(SECONDS as u64)).await;
    });
    all.iter().map(|progress| progress.record_bytes.get()).collect()
}

#[test]
fn consumers_share_their_quota_however_they_connect_and_all_make_progress() {
    // Each batch is as large as two or three seconds' worth of the quota.
    for (seed, consumers, batch_bytes, reconnects) in [(0, 16, 2 * QUOTA, false), (1, 2, 3 * QUOTA, true)] {
        let bytes = consumed(seed, consumers, batch_bytes, reconnects);
        let rate = bytes.iter().sum::<usize>() / SECONDS;
        assert!((QUOTA * 8 / 10..QUOTA * 12 / 10).contains(&rate), "{rate} bytes per second: {bytes:?}");
        assert!(reconnects || !bytes.contains(&0), "{bytes:?}");
    }
}

async fn create_topics_in_passing(run: Rc<SimRun>) {
    run.node.start().await;
    // At this rate, creating one partition exhausts the quota for 90 s.
    limit(&run, "limited", "controller_mutation_rate", 0.01).await;
    let client = run.client().await.named("limited");
    let mut answers = Vec::new();
    for (name, pause) in [("first", 0), ("second", 0), ("second", 95)] {
        run.exec.sleep(Duration::from_secs(pause)).await;
        let topic = MetadataRequestTopic { name: Some(name.into()), ..Default::default() };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            allow_auto_topic_creation: true,
            ..Default::default()
        };
        let response: Option<MetadataResponse> = client.call(METADATA, &request).await;
        let response = response.expect("the broker doesn't end the connection");
        answers.push((response.topics[0].error_code, response.throttle_time_ms));
    }
    assert_eq!(answers, [(0, 0), (3, 0), (0, 0)]);
}

#[test]
fn a_client_that_may_create_no_topics_now_is_not_throttled_for_asking() {
    let run = SimRun::new(&Exec::new(0), ConfigLayers::default());
    run.run_to_end(create_topics_in_passing(run.clone()));
}

#[test]
fn a_client_without_the_error_for_mutations_waits_for_its_quota_on_a_new_connection() {
    let run = SimRun::new(&Exec::new(0), ConfigLayers::default());
    run.run_to_end(async {
        run.node.start().await;
        // At this rate, creating one partition exhausts the quota for 10 s.
        limit(&run, "limited", "controller_mutation_rate", 0.05).await;
        let begun = run.exec.now();
        for name in ["first", "second"] {
            let topics = vec![creatable_topic(name, 1, 1, &[])];
            let request = CreateTopicsRequest { topics, timeout_ms: 10_000, validate_only: false };
            let client = run.client().await.named("limited");
            let response: Option<CreateTopicsResponse> = client.call(CREATE_TOPICS_THROTTLED, &request).await;
            assert_eq!(response.map(|response| response.topics[0].error_code), Some(0));
        }
        assert!(run.exec.now() - begun >= Duration::from_secs(9));
    });
}
