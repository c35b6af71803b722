//! Runs the load generator against a fake cluster in this process that fails on demand: it loses, repeats, swaps and
//! damages acknowledged batches, moves leaders, throttles, disconnects, and speaks only old versions.
#![expect(clippy::disallowed_types, reason = "the cluster is made of plain threads and sockets")]
#![expect(clippy::disallowed_methods, reason = "the test starts a program and reads its files")]

use bytes::Bytes;
use ringlog_client::{SupportedApi, api};
use ringlog_load::report::{Exit, RunOutcome};
use ringlog_wire::batch::{BatchMeta, replace_producer};
use ringlog_wire::generated::api_versions_response::ApiVersion;
use ringlog_wire::generated::fetch_response::{FetchableTopicResponse, PartitionData};
use ringlog_wire::generated::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use ringlog_wire::generated::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ringlog_wire::generated::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use ringlog_wire::generated::{
    ApiVersionsResponse, FetchRequest, FetchResponse, InitProducerIdResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataResponse, ProduceRequest, ProduceResponse,
};
use ringlog_wire::{Decode, Encode, Reader, Records, Writer};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const TOPIC: &str = "t";
const NOT_LEADER: i16 = 6;
const UNSUPPORTED_VERSION: i16 = 35;
const MESSAGE_TOO_LARGE: i16 = 10;

/// The fault of the cluster. Batches are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Acknowledges this batch without storing it.
    Lose(usize),
    /// Stores this batch twice.
    Duplicate(usize),
    /// Stores this batch after its successor.
    Reorder(usize),
    /// Flips a bit of this batch after its CRC was computed.
    Damage(usize),
    /// Flips a bit of this batch and recomputes the CRC, as if the damage had happened before the CRC was computed.
    DamageBeforeCrc(usize),
    /// Moves the leader each time this many batches have arrived.
    Move(usize),
    /// Moves the leader once, after this many batches, to a broker that led nothing before. The old leader still leads
    /// another partition.
    MoveOnce(usize),
    /// Disconnects without a response after storing every Nth batch.
    Disconnect(usize),
    /// Rejects this batch with an error that can't be retried.
    Reject(usize),
    /// Responds to each Produce request with this throttle time, in ms.
    Throttle(i32),
    /// Stands still for a second when this batch arrives.
    Stop(usize),
    /// Returns no records from this offset on.
    Withhold(i64),
}

#[derive(Default)]
struct Log {
    batches: Vec<(i64, Vec<u8>)>,
    delayed: Option<Vec<u8>>,
    next: i64,
}

/// The fault affects the first partition. Other partitions, if any, work normally and are led by the first broker.
struct State {
    fault: Fault,
    leader: i32,
    ports: [u16; 2],
    /// The newest supported version of each API.
    newest: fn(SupportedApi) -> i16,
    logs: Vec<Log>,
    seen: usize,
    versions: Vec<(i16, i16)>,
}

impl State {
    fn leader(&self, partition: i32) -> i32 {
        if partition == 0 { self.leader } else { 0 }
    }

    /// Handles a batch. Returns the error code and the base offset, or `None` to disconnect.
    fn produce(&mut self, partition: i32, batch: &[u8]) -> Option<(i16, i64)> {
        let log = &mut self.logs[partition as usize];
        let base = log.next;
        if partition > 0 {
            log.append(batch);
            return Some((0, base));
        }
        let nth = self.seen;
        self.seen += 1;
        let mut batch = batch.to_vec();
        match self.fault {
            Fault::Lose(at) if at == nth => return Some((0, base)),
            Fault::Reject(at) if at == nth => return Some((MESSAGE_TOO_LARGE, -1)),
            Fault::Duplicate(at) if at == nth => log.append(&batch),
            Fault::Reorder(at) if at == nth => {
                log.delayed = Some(batch);
                return Some((0, base));
            }
            Fault::Damage(at) if at == nth => *batch.last_mut().expect("bytes") ^= 0x40,
            Fault::DamageBeforeCrc(at) if at == nth => {
                let middle = batch.len() - 40;
                batch[middle] ^= 1;
                replace_producer(&mut batch, -1, -1, -1);
            }
            Fault::Move(every) if nth % every == every - 1 => self.leader = 1 - self.leader,
            Fault::Stop(at) if at == nth => std::thread::sleep(Duration::from_secs(1)),
            Fault::MoveOnce(at) if at == nth => self.leader = 1,
            Fault::Disconnect(every) if nth % every == every - 1 => {
                log.append(&batch);
                return None;
            }
            _ => {}
        }
        log.append(&batch);
        if let Some(delayed) = log.delayed.take() {
            log.append(&delayed);
        }
        Some((0, base))
    }
}

impl Log {
    fn append(&mut self, batch: &[u8]) {
        let count = i64::from(BatchMeta::read(batch).expect("a batch").count);
        self.batches.push((self.next, batch.to_vec()));
        self.next += count;
    }

    fn fetch(&self, from: i64) -> Vec<u8> {
        let mut found = Vec::new();
        for (base, batch) in &self.batches {
            let count = i64::from(BatchMeta::read(batch).expect("a batch").count);
            if base + count > from && found.len() < 200_000 {
                let at = found.len();
                found.extend_from_slice(batch);
                found[at..at + 8].copy_from_slice(&base.to_be_bytes());
            }
        }
        found
    }
}

/// Two brokers with a common state.
struct Cluster {
    state: Arc<Mutex<State>>,
    address: String,
}

impl Cluster {
    fn start(fault: Fault, newest: fn(SupportedApi) -> i16) -> Cluster {
        let listeners = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let ports =
            [&listeners[0], &listeners[1]].map(|listener| listener.local_addr().expect("a port").port());
        let state = Arc::new(Mutex::new(State {
            fault,
            leader: 0,
            ports,
            newest,
            logs: (0..if matches!(fault, Fault::MoveOnce(_)) { 2 } else { 1 })
                .map(|_| Log::default())
                .collect(),
            seen: 0,
            versions: Vec::new(),
        }));
        for (node, listener) in (0..).zip(listeners) {
            let state = Arc::clone(&state);
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let state = Arc::clone(&state);
                    std::thread::spawn(move || serve(stream, node, &state));
                }
            });
        }
        Cluster { state, address: format!("127.0.0.1:{}", ports[0]) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }

    fn run(&self, name: &str, arguments: &[&str]) -> RunOutcome {
        let out = std::env::temp_dir().join(format!("ringlog-load-faults-{}-{name}", std::process::id()));
        let out = out.to_string_lossy().into_owned();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringlog-load"));
        command.args([
            "produce",
            "--bootstrap",
            &self.address,
            "--topic",
            TOPIC,
            "--out",
            &out,
            "--allow-saturated",
        ]);
        command.args(["--size", "100", "--records", "600", "--batch", "2KiB"]);
        let ran = command.args(arguments).output().expect("the load generator starts");
        let outcome = RunOutcome::read(&format!("{out}.json"));
        let outcome =
            outcome.unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&ran.stderr)));
        for ending in
            ["json", "html", "hlog", "service.hgrm", "ack.hgrm", "e2e.hgrm", "delay.hgrm", "lag.hgrm"]
        {
            let _ = std::fs::remove_file(format!("{out}.{ending}"));
        }
        assert_eq!(ran.status.code(), Some(outcome.exit as i32), "{}", String::from_utf8_lossy(&ran.stderr));
        outcome
    }
}

/// A current cluster: supports the newest versions that the load generator knows.
fn newest_versions(what: SupportedApi) -> i16 {
    what.max
}

/// A cluster like Kafka 2.1: no flexible versions, and no ApiVersions 3.
fn kafka_2_1_versions(what: SupportedApi) -> i16 {
    match what {
        api::PRODUCE => 7,
        api::FETCH => 10,
        api::LIST_OFFSETS => 4,
        api::METADATA => 7,
        api::API_VERSIONS => 2,
        api::INIT_PRODUCER_ID => 1,
        other => other.max,
    }
}

const SUPPORTED_APIS: [SupportedApi; 6] =
    [api::PRODUCE, api::FETCH, api::LIST_OFFSETS, api::METADATA, api::API_VERSIONS, api::INIT_PRODUCER_ID];

fn serve(mut stream: TcpStream, node: i32, state: &Mutex<State>) {
    let _ = stream.set_nodelay(true);
    loop {
        let mut length = [0; 4];
        if stream.read_exact(&mut length).is_err() {
            return;
        }
        let mut frame = vec![0; i32::from_be_bytes(length) as usize];
        if stream.read_exact(&mut frame).is_err() {
            return;
        }
        let mut reader = Reader::new(Bytes::from(frame));
        let (key, version) = (reader.i16().expect("a key"), reader.i16().expect("a version"));
        let correlation = reader.i32().expect("a correlation id");
        reader.nullable_string(false).expect("a client id");
        let what =
            SUPPORTED_APIS.into_iter().find(|what| what.key == key).expect("an API that was advertised");
        if what.is_flexible(version) {
            reader.skip_tagged_fields().expect("tags");
        }
        let mut writer = Writer::new();
        writer.i32(0);
        writer.i32(correlation);
        if what.is_flexible(version) && what != api::API_VERSIONS {
            writer.no_tagged_fields();
        }
        if !write_response((what, version), &mut reader, &mut writer, (node, state)) {
            return;
        }
        let bytes = writer.into_frame().concat();
        if stream.write_all(&bytes).is_err() {
            return;
        }
    }
}

/// Writes the response. Returns false to disconnect.
#[expect(clippy::too_many_lines, reason = "one arm per API")]
fn write_response(
    (what, version): (SupportedApi, i16),
    reader: &mut Reader,
    writer: &mut Writer,
    (node, state): (i32, &Mutex<State>),
) -> bool {
    let mut state = state.lock().expect("no thread has panicked");
    state.versions.push((what.key, version));
    match what {
        api::API_VERSIONS => {
            let known = version <= (state.newest)(what);
            let keys = SUPPORTED_APIS.iter().map(|what| ApiVersion {
                api_key: what.key,
                min_version: what.min,
                max_version: (state.newest)(*what),
            });
            let answer = ApiVersionsResponse {
                error_code: if known { 0 } else { UNSUPPORTED_VERSION },
                api_keys: keys.collect(),
                ..ApiVersionsResponse::default()
            };
            answer.encode(writer, if known { version } else { 0 }).expect("versions");
        }
        api::METADATA => metadata(&state).encode(writer, version).expect("metadata"),
        api::INIT_PRODUCER_ID => {
            let answer = InitProducerIdResponse { producer_id: 7, ..InitProducerIdResponse::default() };
            answer.encode(writer, version).expect("an id");
        }
        api::LIST_OFFSETS => {
            let request = ListOffsetsRequest::decode(reader, version).expect("a request");
            let asked = request.topics[0].partitions.iter();
            let partitions = asked.map(|asked| ListOffsetsPartitionResponse {
                partition_index: asked.partition_index,
                offset: if asked.timestamp == -2 {
                    0
                } else {
                    state.logs[asked.partition_index as usize].next
                },
                ..ListOffsetsPartitionResponse::default()
            });
            let topic = ListOffsetsTopicResponse { name: TOPIC.into(), partitions: partitions.collect() };
            let answer = ListOffsetsResponse { topics: vec![topic], ..ListOffsetsResponse::default() };
            answer.encode(writer, version).expect("offsets");
        }
        api::PRODUCE => {
            let request = ProduceRequest::decode(reader, version).expect("a request");
            let mut partition_responses = Vec::new();
            for data in &request.topic_data[0].partition_data {
                let records = data.records.clone().expect("records").0.concat();
                let leads = state.leader(data.index) == node;
                let result = if leads { state.produce(data.index, &records) } else { Some((NOT_LEADER, -1)) };
                let Some((error_code, base_offset)) = result else { return false };
                partition_responses.push(PartitionProduceResponse {
                    index: data.index,
                    error_code,
                    base_offset,
                    ..PartitionProduceResponse::default()
                });
            }
            let topic = TopicProduceResponse {
                name: TOPIC.into(),
                partition_responses,
                ..TopicProduceResponse::default()
            };
            let throttle_time_ms = if let Fault::Throttle(ms) = state.fault { ms } else { 0 };
            let answer =
                ProduceResponse { responses: vec![topic], throttle_time_ms, ..ProduceResponse::default() };
            answer.encode(writer, version).expect("an answer");
        }
        _ => {
            let request = FetchRequest::decode(reader, version).expect("a request");
            let asked = request.topics.iter().flat_map(|topic| &topic.partitions);
            let partitions: Vec<PartitionData> = asked
                .map(|asked| {
                    let (leads, log) =
                        (state.leader(asked.partition) == node, &state.logs[asked.partition as usize]);
                    let withholds =
                        matches!(state.fault, Fault::Withhold(from) if asked.fetch_offset >= from);
                    let found = if leads && !withholds { log.fetch(asked.fetch_offset) } else { Vec::new() };
                    PartitionData {
                        partition_index: asked.partition,
                        error_code: if leads { 0 } else { NOT_LEADER },
                        high_watermark: log.next,
                        records: Some(Records(vec![found.into()])),
                        ..PartitionData::default()
                    }
                })
                .collect();
            drop(state);
            let is_empty = |data: &PartitionData| data.records.as_ref().is_none_or(|it| it.0[0].is_empty());
            if partitions.iter().all(is_empty) {
                std::thread::sleep(Duration::from_millis(5));
            }
            let topic = FetchableTopicResponse { topic: TOPIC.into(), partitions, ..Default::default() };
            let answer = FetchResponse { responses: vec![topic], ..FetchResponse::default() };
            answer.encode(writer, version).expect("records");
        }
    }
    true
}

fn metadata(state: &State) -> MetadataResponse {
    let broker = |(node_id, port): (i32, u16)| MetadataResponseBroker {
        node_id,
        host: "127.0.0.1".into(),
        port: i32::from(port),
        ..MetadataResponseBroker::default()
    };
    let partition = |partition_index: i32| MetadataResponsePartition {
        partition_index,
        leader_id: state.leader(partition_index),
        ..MetadataResponsePartition::default()
    };
    let topic = MetadataResponseTopic {
        name: Some(TOPIC.into()),
        partitions: (0..).take(state.logs.len()).map(partition).collect(),
        ..MetadataResponseTopic::default()
    };
    MetadataResponse {
        brokers: (0..).zip(state.ports).map(broker).collect(),
        topics: vec![topic],
        ..MetadataResponse::default()
    }
}

#[test]
fn a_broker_that_keeps_its_word_is_believed() {
    for (name, newest) in [("today", newest_versions as fn(SupportedApi) -> i16), ("old", kafka_2_1_versions)]
    {
        let cluster = Cluster::start(Fault::None, newest);
        let outcome = cluster.run(name, &["--verify"]);
        assert_eq!(outcome.exit, Exit::Good, "{name}: {:?}", outcome.verification);
        let state = cluster.state();
        for what in SUPPORTED_APIS {
            let newest_used =
                state.versions.iter().filter(|(key, _)| *key == what.key).map(|(_, version)| *version).max();
            let expected = if what == api::API_VERSIONS { what.max } else { newest(what).min(what.max) };
            assert_eq!(newest_used, Some(expected), "{name}: {}", what.name);
        }
    }
}

#[test]
fn loss_repetition_disorder_and_damage_are_found() {
    for (fault, found) in [
        (Fault::Lose(4), "lost"),
        (Fault::Duplicate(4), "duplicates"),
        (Fault::Reorder(4), "reordered"),
        (Fault::Damage(4), "corrupt"),
        (Fault::DamageBeforeCrc(4), "corrupt"),
    ] {
        let cluster = Cluster::start(fault, newest_versions);
        let outcome = cluster.run(&format!("{fault:?}"), &["--verify", "--in-flight", "1"]);
        assert_eq!(outcome.exit, Exit::Broken, "{fault:?}: {:?}", outcome.verification);
        let verification = outcome.verification.expect("it was verified");
        let counts = [
            ("lost", verification.lost),
            ("duplicates", verification.duplicates),
            ("reordered", verification.reordered),
            ("corrupt", verification.corrupt),
        ];
        for (name, count) in counts {
            // A damaged batch doesn't come back as it was sent, so its records also count as lost.
            let may = name == found || name == "lost" && found == "corrupt";
            assert_eq!(count > 0, may, "{fault:?}: {name} {count}");
        }
        assert!(!verification.examples.is_empty(), "{fault:?}");
    }
}

#[test]
fn a_leader_that_moves_is_followed() {
    let cluster = Cluster::start(Fault::Move(6), newest_versions);
    let outcome = cluster.run("move", &["--verify"]);
    let phase = outcome.judged_phases().next().expect("one phase");
    assert_eq!((outcome.exit, phase.acked.records), (Exit::Good, 600), "{:?}", outcome.verification);
    assert!(
        phase.errors["NOT_LEADER_OR_FOLLOWER"] > 0 && phase.retries > 0 && phase.given_up == 0,
        "{:?}",
        phase.errors
    );
}

/// Consumers have to follow the partition, too, because records that they don't read count as lost.
#[test]
fn a_partition_is_followed_to_a_broker_that_led_nothing() {
    let cluster = Cluster::start(Fault::MoveOnce(3), newest_versions);
    let outcome = cluster.run("leave", &["--verify", "--rate", "2000"]);
    let verification = outcome.verification.as_ref().expect("it was verified");
    assert_eq!((outcome.exit, verification.received), (Exit::Good, 600), "{verification:?}");
}

#[test]
fn an_answer_that_never_came_is_asked_for_again() {
    // The fake cluster ignores sequence numbers, so retried batches are stored twice, and verification must notice
    // that.
    let cluster = Cluster::start(Fault::Disconnect(9), newest_versions);
    let outcome = cluster.run("hang-up", &["--verify", "--in-flight", "1"]);
    let phase = outcome.judged_phases().next().expect("one phase");
    assert!(phase.disconnects > 0 && phase.retries > 0 && phase.acked.records == 600, "{phase:?}");
    let verification = outcome.verification.expect("it was verified");
    assert!(verification.lost == 0 && verification.duplicates > 0, "{verification:?}");
}

#[test]
fn what_is_refused_is_given_up_and_isnt_called_lost() {
    let cluster = Cluster::start(Fault::Reject(3), newest_versions);
    let outcome = cluster.run("refuse", &["--verify", "--in-flight", "1"]);
    let phase = outcome.judged_phases().next().expect("one phase");
    assert_eq!((phase.given_up + phase.acked.records, phase.errors["MESSAGE_TOO_LARGE"]), (600, 1));
    assert_eq!(
        (outcome.exit, phase.unfinished, phase.latencies["ack"].count),
        (Exit::Failed, phase.given_up, 600)
    );
    let verification = outcome.verification.as_ref().expect("it was verified");
    assert!(verification.good && verification.received == phase.acked.records, "{verification:?}");
}

#[test]
fn records_that_never_reach_a_consumer_count_with_their_age_and_fail_the_run() {
    let cluster = Cluster::start(Fault::Withhold(0), newest_versions);
    let outcome = cluster.run("withhold", &["--consumers", "1", "--gate", "e2e.p50<20s"]);
    let (phase, e2e) = (&outcome.phases[0], &outcome.phases[0].latencies["e2e"]);
    assert_eq!(
        (outcome.exit, phase.unreceived, e2e.count, outcome.gates[0].holds),
        (Exit::Failed, 600, 600, false)
    );
}

#[test]
fn a_stopped_broker_shows_in_the_corrected_latency() {
    let cluster = Cluster::start(Fault::Stop(0), newest_versions);
    let outcome = cluster.run("stop", &["--rate", "1k", "--in-flight", "1"]);
    let phase = outcome.judged_phases().next().expect("one phase");
    // Only one request meets the stop. But all records are due within 0.6 s, so each waits at least 0.4 s. A busy
    // machine can only add to that.
    let ack = &phase.latencies["ack"];
    assert_eq!(ack.count, 600, "every record that was due counts");
    assert!(ack.at(0.05) >= 0.39e9 && ack.max_ns >= 990_000_000, "{} {}", ack.at(0.05), ack.max_ns);
}

#[test]
fn records_that_a_stall_has_kept_from_the_warm_up_dont_raise_the_rate() {
    let cluster = Cluster::start(Fault::Stop(0), newest_versions);
    let outcome = cluster.run("late", &["--rate", "200", "--warmup", "1s", "--duration", "1s"]);
    assert!(outcome.phases[0].rate < 202.0, "{}", outcome.phases[0].rate);
}

#[test]
fn throttling_is_obeyed() {
    let cluster = Cluster::start(Fault::Throttle(20), newest_versions);
    let outcome = cluster.run("throttle", &["--in-flight", "1"]);
    let phase = outcome.judged_phases().next().expect("one phase");
    assert_eq!(phase.throttled_ms, 20 * phase.acked.requests);
    // The generator waits for the throttle time after each request except the last one.
    assert!(phase.seconds * 1000.0 >= 20.0 * (phase.acked.requests - 1) as f64, "{}", phase.seconds);
}
