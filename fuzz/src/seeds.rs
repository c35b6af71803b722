//! The initial inputs of the fuzz targets: golden frames, and data that the broker itself encodes.

use super::security::{acl_host_seeds, certificate_seeds, http_login_seeds, key_store_seeds, sasl_seeds};
use bytes::Bytes;
use ringlog_base::{
    BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Order, PartitionIndex, ProducerEpoch, ProducerId, ShardId,
    SortedMap, TopicId, TopicPartition,
};
use ringlog_cluster::{
    BrokerEntry, Command, CommandError, CommandOutcome, CredentialChange, Endpoint, HistoryId,
    MetadataRecord, PartitionEntry, TierHead, TierStatus, VersionRange,
};
use ringlog_conf::{PROFILES, sample};
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::segment::{CompactionSummary, SegmentHeader, SegmentName};
use ringlog_peer::query::{Answer, Query};
use ringlog_peer::{
    FetchSession, Hello, HelloCredentials, HelloReply, MetadataEntries, NodeProfile, NotController,
    PeerReply, PeerRequest, PeerRequestKind, ProposeReply, ReplicaData, ReplicaFetch, ReplicaFetchReply,
    ReplicaRead, SessionReply, write_reply, write_request,
};
use ringlog_quorum::{
    LogContent, LogEntry, QuorumConf, QuorumEffects, QuorumInput, QuorumMembers, QuorumNode, Snapshot,
    encode_log as frame,
};
use ringlog_security::Principal;
use ringlog_security::acl::{
    AclBinding, AclFilter, AclHost, AclOperation, PatternFilter, PatternType, Permission, ResourceType,
};
use ringlog_security::delegation::{DelegationToken, TokenKeys};
use ringlog_security::quota::{EntityName, QuotaChange, QuotaEntity, QuotaKey, QuotaRate};
use ringlog_security::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};
use ringlog_wire::Writer;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use ringlog_wire::compress::compress;
use ringlog_wire::generated::SCHEMAS;
use std::fs;
use std::path::Path;

const PROFILE: NodeProfile =
    NodeProfile { versions: VersionRange::THIS_BUILD, history: Some(HistoryId([3; 16])) };

const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// The seeds of a target. `golden` is the folder of the golden frames.
///
/// # Panics
/// If there is no such target, or the folder can't be read.
pub fn seeds(target: &str, golden: &Path) -> Vec<Vec<u8>> {
    match target {
        "request" => golden_frames(golden, "-req.hex").into_iter().map(|(_, frame)| frame).collect(),
        "response" => golden_frames(golden, "-res.hex").into_iter().map(with_selector).collect(),
        "batch" => {
            CODECS.iter().map(|codec| batch(*codec, 0).to_vec()).chain([overflowing_batch()]).collect()
        }
        "decompress_gzip" => compressed_texts(Codec::Gzip),
        "decompress_snappy" => compressed_texts(Codec::Snappy),
        "decompress_lz4" => compressed_texts(Codec::Lz4),
        "decompress_zstd" => compressed_texts(Codec::Zstd),
        "peer" => peer_frames(),
        "sasl" => sasl_seeds(),
        "certificate" => certificate_seeds(),
        "key_store" => key_store_seeds(),
        "acl_host" => acl_host_seeds(),
        "http_login" => http_login_seeds(),
        "scan" => vec![
            (0..3).flat_map(|nth| batch(Codec::None, nth * 3).to_vec()).collect(),
            overflowing_batch(),
            vec![0; 100],
        ],
        "segment_header" => vec![
            segment(None).encode()[..96].to_vec(),
            segment(Some(compacted())).encode()[..96].to_vec(),
            SegmentName::plain(1234).file_name().into_bytes(),
            SegmentName { base_offset: 1234, next_offset: Some(5678) }.file_name().into_bytes(),
        ],
        "checkpoint" => vec![checkpoint()],
        "journal" => {
            let whole = frame(&quorum_log(), NodeId(1));
            let body =
                usize::try_from(u32::from_be_bytes(*whole.first_chunk().expect("a length"))).expect("small");
            vec![whole[12..12 + body].to_vec(), whole.to_vec()]
        }
        "journal_files" => super::journal::seeds(),
        "share_state" => vec![super::share::seed()],
        "tier" => super::tier::seeds(&batch(Codec::None, 0)),
        "quorum_message" => election_messages(),
        "record" => metadata_records()
            .iter()
            .map(|record| encode_records(std::slice::from_ref(record), false))
            .collect(),
        "avro_schema" => super::schemas::avro_schema_seeds(),
        "avro_payload" => super::schemas::avro_payload_seeds(),
        "json_schema" => super::schemas::json_schema_seeds(),
        "protobuf_schema" => super::schemas::protobuf_schema_seeds(),
        "protobuf_payload" => super::schemas::protobuf_payload_seeds(),
        "config" => {
            let profiles = PROFILES.iter().map(|(_, text)| text.as_bytes().to_vec());
            profiles.chain([sample().into_bytes(), b"[num]\npartitions = 3\n".to_vec()]).collect()
        }
        other => panic!("unknown target {other}"),
    }
}

fn hello(credentials: HelloCredentials) -> PeerRequest {
    PeerRequest::Hello(Hello {
        cluster_id: "id".into(),
        from: NodeId(1),
        to: NodeId(2),
        credentials,
        profile: PROFILE,
        started_ms: 1,
    })
}

/// Frames between nodes, each preceded by the byte that selects its kind.
fn peer_frames() -> Vec<Vec<u8>> {
    let topic = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };
    let read = ReplicaRead {
        shared_end: Some(3),
        partition: topic,
        leader_epoch: LeaderEpoch(3),
        offset: 100,
        flushed: 90,
        last_epoch: LeaderEpoch(2),
        log_start: 5,
        high_watermark: 80,
        max_bytes: 1 << 20,
    };
    let fetch = ReplicaFetch {
        replica: NodeId(2),
        shard: ShardId(0),
        lane: 0,
        broker_epoch: BrokerEpoch(7),
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 1 << 20,
        partitions: vec![read, read],
        session: Some(FetchSession { number: 9, previous: 7, continued: 1, forgotten: vec![topic] }),
    };
    let data = ReplicaData {
        partition: topic,
        error: ErrorCode::None,
        high_watermark: 95,
        log_start: 4,
        diverging: Some((LeaderEpoch(2), 80)),
        records: vec![batch(Codec::None, 95)],
    };
    let followed = MetadataEntries {
        snapshot: Some((7, Bytes::from_static(b"state"))),
        entries: vec![(8, Bytes::from_static(b"entry"))],
        committed: 8,
    };
    let requests = [
        hello(HelloCredentials::None),
        hello(HelloCredentials::Nonce([1; 32])),
        hello(HelloCredentials::Proof([2; 32])),
        PeerRequest::Raft { from: NodeId(1), messages: vec![Bytes::from_static(b"vote")] },
        PeerRequest::FetchMetadata { broker: NodeId(2), from: 4, wait_ms: 1000 },
        PeerRequest::Fetch(fetch),
        PeerRequest::Share(super::share::calls()),
        PeerRequest::Backup { hands_over: true },
        PeerRequest::HandOver(Vec::new()),
        PeerRequest::Recall(vec![("g".into(), ringlog_share::MemberKey(1))]),
        PeerRequest::OperatorQuery(Query::Partitions { after: Some(topic) }),
    ];
    let proposals = commands().into_iter().map(|command| PeerRequest::Propose { commands: vec![command] });
    let replies = [
        PeerReply::Hello(HelloReply::Rejected("why".into()), NodeProfile::UNNAMED),
        PeerReply::Hello(HelloReply::Challenge([1; 32]), NodeProfile::UNNAMED),
        PeerReply::Hello(HelloReply::Accepted(Some([2; 32])), PROFILE),
        PeerReply::Propose(Ok(ProposeReply { outcomes: outcomes(), index: 4 })),
        PeerReply::FetchMetadata(Ok(followed)),
        PeerReply::Share(super::share::replies()),
        PeerReply::HandOver { is_complete: true },
        PeerReply::Backup { is_on_duty: true, held_epoch: 1 << 40, wall_ms: 7, defaults: vec!["-1".into()] },
        PeerReply::Recall,
        PeerReply::OperatorQuery(vec![Answer::Activity(Box::default()).encode()]),
        PeerReply::Heartbeat(Err(NotController { leader: Some(NodeId(3)) })),
        PeerReply::Fetch(ReplicaFetchReply {
            partitions: vec![data],
            left_out: Some(topic),
            session: Some(SessionReply { applied: 9, offsets: vec![95] }),
            ..Default::default()
        }),
    ];
    encode_frames(requests.into_iter().chain(proposals), &replies)
}

fn encode_frames(requests: impl Iterator<Item = PeerRequest>, replies: &[PeerReply]) -> Vec<Vec<u8>> {
    let frame = |choice: u8, pieces: Vec<Bytes>| [&[choice], &pieces.concat()[4..]].concat();
    let place = |reply: &PeerReply| {
        PeerRequestKind::ALL.iter().position(|kind| *kind == reply.kind()).expect("a kind")
    };
    let answers = replies.iter().map(|reply| {
        let choice = u8::try_from(1 + place(reply)).expect("few");
        frame(choice, write_reply(reply, 5))
    });
    requests.map(|request| frame(0, write_request(&request, 5))).chain(answers).collect()
}

/// Commands that brokers send to the active controller.
fn commands() -> Vec<Command> {
    let filter = AclFilter {
        resource: Some(ResourceType::Topic),
        pattern: PatternFilter::Match,
        name: Some("topic".into()),
        ..AclFilter::default()
    };
    let user = |change| Command::AlterUser { name: "user".into(), change };
    vec![
        Command::AllocateProducerIds { count: 1000 },
        Command::CreateAcls { acls: vec![acl()] },
        Command::DeleteAcls { filters: vec![filter, AclFilter::default()] },
        Command::AlterQuotas(quota_change()),
        Command::CreateToken { token: delegation_token(), users: Vec::new() },
        Command::CreateToken { token: delegation_token(), users: vec![("user".into(), credential())] },
        Command::SetTokenExpiry { id: "token".into(), expires_ms: Some(1000) },
        Command::RemoveExpiredTokens { now_ms: 1000 },
        user(CredentialChange::Set(credential())),
        user(CredentialChange::Remove(ScramMechanism::Sha512)),
    ]
}

fn outcomes() -> Vec<CommandOutcome> {
    vec![
        CommandOutcome::ProducerIds { first: 0, count: 9 },
        CommandOutcome::DeletedAcls(vec![vec![acl()], vec![]]),
        CommandOutcome::Refused(CommandError::new(ErrorCode::PolicyViolation, "why")),
    ]
}

fn acl() -> AclBinding {
    AclBinding {
        resource: ResourceType::Topic,
        pattern: PatternType::Prefixed,
        name: "topic".into(),
        principal: "User:name".into(),
        host: AclHost::parse("10.0.0.0/8".into()).expect("a valid range"),
        operation: AclOperation::Write,
        permission: Permission::Allow,
    }
}

fn credential() -> ScramCredential {
    let salt = Bytes::from_static(b"salt");
    ScramCredential::from_salted_password(ScramMechanism::Sha256, b"salted", salt, ITERATIONS_MIN)
}

fn delegation_token() -> DelegationToken {
    let credentials = SortedMap::from([(ScramMechanism::Sha256, credential())]);
    let user = Principal::user("user");
    DelegationToken {
        id: "token".into(),
        owner: user.clone(),
        requester: user.clone(),
        renewers: vec![user],
        issued_ms: 0,
        expires_ms: 1000,
        max_ms: 2000,
        keys: TokenKeys { digest: Bytes::from_static(b"digest"), credentials },
    }
}

fn quota_change() -> QuotaChange {
    QuotaChange {
        entity: QuotaEntity::client(Some(EntityName::Default), Some(EntityName::Named("client".into()))),
        quotas: vec![(QuotaKey::ProducerByteRate, QuotaRate::new(1e6)), (QuotaKey::ConsumerByteRate, None)],
    }
}

/// All golden frames whose file names have this ending, with their API keys and versions.
fn golden_frames(golden: &Path, ending: &str) -> Vec<((i16, i16), Vec<u8>)> {
    let paths = |folder: &Path| {
        let entries = fs::read_dir(folder).expect("the folder of golden frames");
        let mut paths: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
        paths.order();
        paths
    };
    let mut found = Vec::new();
    for path in paths(golden).iter().flat_map(|client| paths(client)) {
        let name = path.file_name().and_then(|name| name.to_str()).expect("names are UTF-8");
        let Some(stem) = name.strip_suffix(ending) else { continue };
        let (key, version) = stem.split_once('-').expect("KEY-VERSION");
        let text = fs::read_to_string(&path).expect("a golden frame");
        let digits: Vec<u32> = text.chars().filter_map(|digit| digit.to_digit(16)).collect();
        let frame = digits.chunks(2).map(|pair| u8::try_from(pair[0] * 16 + pair[1]).expect("a byte"));
        found.push(((key.parse().expect("a key"), version.parse().expect("a version")), frame.collect()));
    }
    found
}

/// A response, preceded by the two bytes that select its API and version.
fn with_selector(((key, version), frame): ((i16, i16), Vec<u8>)) -> Vec<u8> {
    let index = SCHEMAS.iter().position(|schema| schema.key == key).expect("a key of the schemas");
    let version = version - SCHEMAS[index].min;
    let mut bytes = vec![u8::try_from(index).expect("small"), u8::try_from(version).expect("small")];
    bytes.extend(frame);
    bytes
}

fn batch(codec: Codec, base: i64) -> Bytes {
    let builder = BatchBuilder::new(codec, 1000).producer(7, 0, 3);
    let builder = builder.record(1000, None, Some(b"first")).record(1005, Some(b"key"), None);
    builder.record(990, Some(b"k"), Some(&[b'x'; 40])).build_at(base, LeaderEpoch(2))
}

/// A batch whose offsets and timestamps overflow: the first record has the largest ones, and more records follow.
fn overflowing_batch() -> Vec<u8> {
    let mut bytes = batch(Codec::None, i64::MAX).to_vec();
    bytes[27..35].copy_from_slice(&i64::MAX.to_be_bytes());
    bytes
}

fn compressed_texts(codec: Codec) -> Vec<Vec<u8>> {
    let texts = [Vec::new(), b"a short text".to_vec(), b"0123456789".repeat(200)];
    let mut found: Vec<Vec<u8>> = texts.iter().map(|text| compress(codec, text)).collect();
    if codec == Codec::Snappy {
        // Without framing, as some clients send it: "abcd", then eight more of the same.
        found.push(b"\x0c\x0cabcd\x11\x04".to_vec());
    }
    found
}

fn compacted() -> CompactionSummary {
    CompactionSummary { next_offset: 90, read_end: 80, end: 5000, largest_timestamp: 7 }
}

fn segment(compacted: Option<CompactionSummary>) -> SegmentHeader {
    let partition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };
    SegmentHeader { partition, base_offset: 42, created_ms: 1, has_offset_gaps: false, compacted }
}

fn checkpoint() -> Vec<u8> {
    let mut checkpoint =
        Checkpoint { log_start: 3, local_start: 3, durable: 9, ..super::journal::checkpoint() };
    checkpoint.epochs.assign(LeaderEpoch(1), 3);
    let meta = BatchMeta::read(&batch(Codec::None, 0)).expect("a batch of ours");
    checkpoint.producers.apply(&meta, 3, 1000);
    checkpoint.producers.apply(
        &BatchMeta { producer_id: ProducerId(9), producer_epoch: ProducerEpoch(1), ..meta },
        6,
        1000,
    );
    checkpoint.encode(super::journal::KEY)
}

fn quorum_log() -> LogContent {
    let entry = |index, data: Vec<u8>| LogEntry { index, term: 2, data: data.into(), members: None };
    LogContent {
        members: three_members(),
        term: 3,
        vote: Some(NodeId(2)),
        commit: 8,
        snapshot: Some(Snapshot {
            index: 7,
            term: 1,
            data: Bytes::from_static(b"state"),
            members: three_members(),
        }),
        entries: vec![entry(8, encode_records(&metadata_records(), true)), entry(9, Vec::new())],
        ..LogContent::default()
    }
}

fn three_members() -> QuorumMembers {
    QuorumMembers::initial((1..=3).map(|id| (NodeId(id), format!("node:{id}").into())))
}

/// The messages that two of three voters exchange until one of them is elected.
fn election_messages() -> Vec<Vec<u8>> {
    let voter = |id| {
        let conf = QuorumConf {
            id: NodeId(id),
            members: three_members(),
            election_ticks: 2,
            heartbeat_ticks: 1,
            catch_up_ticks: 60,
            seed: 1,
        };
        QuorumNode::new(conf, LogContent::default())
    };
    let mut voters = [voter(1), voter(2)];
    let mut messages = vec![vec![1, 0]];
    let mut inputs: Vec<(usize, QuorumInput)> = vec![(0, QuorumInput::Start), (1, QuorumInput::Start)];
    inputs.extend((0..8).map(|_| (0, QuorumInput::Tick)));
    inputs.reverse();
    while let Some((nth, input)) = inputs.pop() {
        let mut out = QuorumEffects::default();
        voters[nth].step(input, &mut out);
        for (to, bytes) in out.send {
            messages.push(bytes.to_vec());
            let from = NodeId(if nth == 0 { 1 } else { 2 });
            let nth = usize::try_from(to.0 - 1).expect("a voter");
            inputs.extend((nth < 2).then_some((nth, QuorumInput::Message { from, bytes })));
        }
        inputs.extend(
            out.write.map(|write| (nth, QuorumInput::Persisted { number: write.number, rewritten: false })),
        );
    }
    messages
}

fn metadata_records() -> Vec<MetadataRecord> {
    let configs = SortedMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
    let (topic, leader, leader_epoch) = (TopicId([3; 16]), NodeId(1), LeaderEpoch(4));
    let others = vec![NodeId(2)];
    let entry = PartitionEntry {
        leader_epoch,
        elr: others.clone(),
        adding: others,
        ..PartitionEntry::new(vec![leader, NodeId(2)], vec![leader])
    };
    let broker = BrokerEntry {
        epoch: BrokerEpoch(7),
        incarnation: [1; 16],
        endpoints: vec![Endpoint::plaintext("host".into(), 9092)],
        peer: "host:9192".into(),
        rack: Some("rack".into()),
        shards: 2,
        fenced: false,
        shutting_down: false,
        resumed_epoch: Some(BrokerEpoch(3)),
    };
    let partition = PartitionIndex(0);
    let listener = |name: &str| Endpoint { listener: name.into(), host: "host".into(), port: 9092 };
    let two_listeners = BrokerEntry { endpoints: ["IN", "OUT"].map(listener).to_vec(), ..broker.clone() };
    vec![
        MetadataRecord::Acl { acl: acl() },
        MetadataRecord::RemoveAcl { acl: acl() },
        MetadataRecord::Broker { id: leader, entry: broker },
        MetadataRecord::Broker { id: leader, entry: two_listeners },
        MetadataRecord::BrokerState { id: leader, fenced: true, shutting_down: false },
        MetadataRecord::RemoveBroker { id: leader },
        MetadataRecord::PartitionChange { topic, partition, entry: entry.clone() },
        MetadataRecord::Topic { id: topic, name: "topic".into(), configs: configs.clone() },
        MetadataRecord::Partition { topic, entry },
        MetadataRecord::TopicConfigs { topic, configs: configs.clone() },
        MetadataRecord::BrokerConfigs { configs },
        MetadataRecord::RemoveTopic { topic },
        MetadataRecord::TierStatus(TierStatus::default()),
        MetadataRecord::TierHead {
            partition: TopicPartition { topic, partition },
            head: TierHead::empty(5).into(),
        },
        MetadataRecord::ClientQuotas(quota_change()),
        MetadataRecord::Token(delegation_token()),
        MetadataRecord::RemoveToken { id: "token".into() },
        MetadataRecord::ProducerIds { next: 1000 },
        MetadataRecord::UserCredential { name: "user".into(), credential: credential() },
        MetadataRecord::RemoveUserCredential { name: "user".into(), mechanism: ScramMechanism::Sha512 },
    ]
}

fn encode_records(records: &[MetadataRecord], counted: bool) -> Vec<u8> {
    let mut writer = Writer::new();
    if counted {
        writer.array_len(Some(records.len()), true);
    }
    records.iter().for_each(|record| record.encode(&mut writer));
    writer.into_pieces().concat()
}
