//! Topics that demand valid records, with the broker's own registry and its child process.
#![expect(clippy::disallowed_types, reason = "a plain socket finds a free port")]

use crate::broker::client::{PRODUCE, TestClient, error_code, now_ms, produce_request};
use crate::broker::{BrokerProcess, Launch, TestDir, wait_for};
use crate::commands::Cluster;
use crate::registry::{Client, with_registry};
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::ProduceResponse;
use serde_json::json;
use std::net::TcpListener;

const AVRO: &str = r#"{"type":"record","name":"Order","fields":[{"name":"note","type":"string"}]}"#;
const PROTOBUF: &str =
    r#"syntax = "proto3"; message Other { int32 n = 1; } message Order { string note = 1; }"#;
const JSON: &str = r#"{"properties":{"note":{"type":"string"}}}"#;

/// Returns the ID, and the GUID as a header has it.
fn register(broker: &BrokerProcess, subject: &str, language: &str, schema: &str) -> (u8, Vec<u8>) {
    let body = json!({ "schemaType": language, "schema": schema });
    let (status, answer) = Client::new(broker).call(&format!("POST /subjects/{subject}/versions"), &body);
    assert_eq!(status, 200, "{answer}");
    let guid =
        u128::from_str_radix(&answer["guid"].as_str().expect("a text").replace('-', ""), 16).expect("a GUID");
    (answer["id"].as_u64().expect("an ID") as u8, [&[1][..], &guid.to_be_bytes()].concat())
}

fn batch(codec: Codec, id: u8, payloads: &[&[u8]]) -> BatchBuilder {
    let add = |batch: BatchBuilder, payload: &&[u8]| {
        batch.record(now_ms(), None, Some(&[&[0, 0, 0, 0, id], *payload].concat()))
    };
    payloads.iter().fold(BatchBuilder::new(codec, now_ms()).record(now_ms(), Some(b"tombstone"), None), add)
}

/// The error, and the invalid records with their messages.
fn produce(client: &mut TestClient, topic: &str, batch: Bytes) -> (ErrorCode, String) {
    let response: ProduceResponse =
        client.call(PRODUCE, &produce_request(topic, 0, batch, -1)).expect("an answer");
    let answer = &response.responses[0].partition_responses[0];
    let records = answer
        .record_errors
        .iter()
        .map(|it| format!("{}: {:?}\n", it.batch_index, it.batch_index_error_message));
    (error_code(answer.error_code), records.collect())
}

#[test]
fn each_mode_refuses_what_it_checks_and_invalid_records_are_counted() {
    let cluster = Cluster::start_in(TestDir::new("validation-modes"), &with_registry);
    let mut client = cluster.broker.client();
    for (mode, refused, counted) in [
        ("off", [false; 2], 0),
        ("count", [false; 2], 4),
        ("id", [true, false], 2),
        ("payload", [true; 2], 4),
    ] {
        client.create_topic(mode, 1, &[("value.schema.validation", mode)]);
        let (id, _) = register(&cluster.broker, &format!("{mode}-value"), "AVRO", AVRO);
        for codec in [Codec::None, Codec::Zstd] {
            let batches = [
                batch(codec, id, &[b"\x02a"]),
                batch(codec, id + 1, &[b"\x02a"]),
                batch(codec, id, &[b"\x02a", b"\x04a"]),
            ];
            let errors = batches.map(|it| produce(&mut client, mode, it.build()).0);
            let expected = refused.map(|it| if it { ErrorCode::InvalidRecord } else { ErrorCode::None });
            assert_eq!(errors, [ErrorCode::None, expected[0], expected[1]], "{mode}, {codec:?}");
        }
        let (_, metrics) = crate::access::page(&cluster, None, "/metrics", None);
        let line = format!("ringlog_topic_invalid_records_total{{topic=\"{mode}\"}} {counted}\n");
        assert!(metrics.contains(&line), "{line}");
    }
    let refusal = cluster.run("produce id", "plain\n");
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("The value has no schema ID"), "{refusal:?}");
}

#[test]
fn payloads_are_checked_in_each_language_with_the_id_in_the_prefix_or_in_a_header() {
    let cluster = Cluster::start_in(TestDir::new("validation-languages"), &with_registry);
    let mut client = cluster.broker.client();
    let cases: [(_, _, &[u8], [&[u8]; 2]); 3] = [
        ("AVRO", AVRO, b"", [b"\x02a", b"\x02\xff"]),
        ("PROTOBUF", PROTOBUF, b"\x02\x02", [b"\x0a\x01a", b"\x0a\x01\xff"]),
        ("JSON", JSON, b"", [br#"{"note":"a"}"#, br#"{"note":1}"#]),
    ];
    for (language, schema, indexes, [good, bad]) in cases {
        client.create_topic(language, 1, &[("value.schema.validation", "payload")]);
        let (id, guid) = register(&cluster.broker, &format!("{language}-value"), language, schema);
        let header = [&guid, indexes].concat();
        let both = |payload: &[u8]| {
            batch(Codec::Lz4, id, &[&[indexes, good].concat(), &[indexes, payload].concat()])
                .record_with_headers(now_ms(), None, Some(payload), &[(b"__value_schema_id", &header)])
                .build()
        };
        let [valid, (error, records)] = [good, bad].map(|it| produce(&mut client, language, both(it)));
        assert_eq!(error, ErrorCode::InvalidRecord);
        if language == "JSON" && !cfg!(feature = "schemas") {
            assert!(
                valid.0 == ErrorCode::InvalidRecord && valid.1.contains("--features schemas"),
                "{valid:?}"
            );
        } else {
            assert_eq!(valid, (ErrorCode::None, String::new()), "{language}");
            let named = records.lines().filter(|line| line.contains(" at note: ")).map(|line| &line[..1]);
            assert_eq!((Vec::from_iter(named), records.lines().count()), (vec!["2", "3"], 2), "{records}");
        }
    }
}

#[test]
fn an_id_that_another_broker_has_just_registered_is_accepted_and_batches_keep_their_order() {
    let peer = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port");
    let folders = ["validation-first", "validation-second"].map(TestDir::new);
    let launch = |nth: usize| {
        let launch = Launch::new(&folders[nth]).shards(1).set("node.id", nth + 1).set("admin.listen", "");
        launch.set("cluster.id", "abcdefghijklmnopqrstuQ").set("coordinator.voters", format!("1@{peer}"))
    };
    let first = with_registry(launch(0)).set("peer.listen", peer).start();
    let other = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port");
    let second = launch(1).set("peer.listen", other).set("process.roles", "broker").start();
    let mut client = second.client();
    wait_for("both brokers", || (first.client().metadata(&[]).ok()?.brokers.len() == 2).then_some(()));
    client.create_topic("t", 2, &[("value.schema.validation", "id"), ("schema.subject.prefix", "com.acme.")]);
    let partitions = client.metadata(&["t"]).expect("an answer").topics.remove(0).partitions;
    let partition =
        partitions.iter().find(|it| it.leader_id == 2).expect("each broker leads one").partition_index;
    let empty = || batch(Codec::None, 0, &[]).build();
    let mut next =
        1 + wait_for("the leader", || client.produce("t", partition, empty()).ok().filter(|it| it.0.is_ok()))
            .1;
    for round in 0..5 {
        // The second broker finds the batches before it can have asked for the new version.
        second.signal("STOP");
        let (id, _) = register(
            &first,
            &format!("com.acme.R{round}"),
            "AVRO",
            &format!(r#"{{"type":"fixed","name":"R","size":{}}}"#, round + 1),
        );
        for batch in
            [batch(Codec::None, id, &[b""]).build(), batch(Codec::None, 200, &[b""]).build(), empty()]
        {
            client.send(PRODUCE, &produce_request("t", partition, batch, -1)).expect("it is sent");
        }
        second.signal("CONT");
        let answers = [(); 3].map(|()| client.receive_produced().expect("an answer"));
        assert_eq!(
            answers,
            [(ErrorCode::None, next), (ErrorCode::InvalidRecord, -1), (ErrorCode::None, next + 2)]
        );
        next += 3;
    }
}
