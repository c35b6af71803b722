use super::*;
use bytes::Bytes;
use ringlog_base::{
    BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, PartitionIndex, ProducerEpoch, ProducerId, ShardId, TopicId,
    TopicPartition,
};
use ringlog_cluster::{
    Command, CommandOutcome, Heartbeat, HeartbeatReply, HistoryId, LeaderMove, VersionRange,
};
use ringlog_mirror::call::{
    GroupOffset, GroupOffsets, GroupStarts, MirrorCall, MirrorReply, PartitionReport,
};
use ringlog_mirror::{Finding, Problem};
use ringlog_share::call::MirroredStart;
use ringlog_wire::{DecodeError, Writer};

const PROFILE: NodeProfile =
    NodeProfile { versions: VersionRange { min: 1, max: 2 }, history: Some(HistoryId([3; 16])) };

fn partition(number: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(number) }
}

fn fetch() -> ReplicaFetch {
    let read = |number| ReplicaRead {
        partition: partition(number),
        leader_epoch: LeaderEpoch(3),
        offset: 100,
        flushed: 90,
        last_epoch: LeaderEpoch(2),
        log_start: 5,
        high_watermark: 85,
        max_bytes: 1 << 20,
        shared_end: (number > 0).then_some(80),
    };
    ReplicaFetch {
        replica: NodeId(2),
        shard: ShardId(1),
        lane: 16,
        broker_epoch: BrokerEpoch(17),
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 10 << 20,
        partitions: vec![read(0), read(1)],
        session: Some(FetchSession { number: 9, previous: 7, continued: 1, forgotten: vec![partition(4)] }),
    }
}

fn data(number: i32, diverging: Option<(LeaderEpoch, i64)>, records: Vec<Bytes>) -> ReplicaData {
    ReplicaData {
        partition: partition(number),
        error: if records.is_empty() { ErrorCode::FencedLeaderEpoch } else { ErrorCode::None },
        high_watermark: 95,
        log_start: 4,
        diverging,
        records,
    }
}

fn txn_requests() -> Vec<TxnRequest> {
    let (producer_id, producer_epoch) = (ProducerId(1000), ProducerEpoch(3));
    let verify = |add_missing| TxnRequest::VerifyPartitions {
        coordinator: partition(5),
        transactional_id: "mover".into(),
        producer_id,
        producer_epoch,
        partitions: vec![("accounts".into(), 0), ("accounts".into(), 1)],
        add_missing,
    };
    let mark = |committed| TxnRequest::WriteMarker {
        partition: partition(1),
        producer_id,
        producer_epoch,
        committed,
        coordinator_epoch: 4,
        raised: !committed,
    };
    vec![verify(true), verify(false), mark(true), mark(false)]
}

fn hello(credentials: HelloCredentials) -> Hello {
    Hello {
        cluster_id: "abc".into(),
        from: NodeId(1),
        to: NodeId(2),
        credentials,
        profile: PROFILE,
        started_ms: 0,
    }
}

fn outline_reply() -> MirrorReply {
    let outline = ringlog_mirror::reversal::LogOutline {
        partition: partition(1),
        leader_epoch: LeaderEpoch(2),
        start: 3,
        end: 4,
        epoch_end: (LeaderEpoch(5), 6),
        newest_ms: 7,
        is_compacted: true,
        uploaded_end: 8,
    };
    MirrorReply { outlines: vec![outline], ..MirrorReply::default() }
}

fn mirror_reply() -> MirrorReply {
    let report = |problem| PartitionReport {
        partition: partition(1),
        leader_epoch: LeaderEpoch(2),
        log_end: 3,
        replicated_end: 4,
        source_end: 5,
        lag_ms: 6,
        tombstones_after_ms: 7,
        last_producer: ProducerId(8),
        open_transactions: vec![ProducerId(9)],
        problem,
    };
    MirrorReply {
        partitions: vec![report(None), report(Some(Problem { is_stop: true, text: "why".into() }))],
        outlines: Vec::new(),
        findings: vec![Finding { is_error: true, subject: "s".into(), text: "t".into() }],
        refused: vec![("g".into(), TopicId([8; 16]), ErrorCode::InvalidRequest)],
        stored: vec![("h".into(), partition(2))],
        coordinators: vec![partition(3)],
    }
}

fn requests() -> Vec<PeerRequest> {
    let beat = Heartbeat {
        broker: NodeId(2),
        epoch: BrokerEpoch(17),
        applied: 40,
        wants_fence: true,
        wants_shutdown: false,
        sequence: 300,
        symptoms: ringlog_cluster::Symptoms {
            disk_wait: std::time::Duration::from_millis(2750),
            stuck_fetches: vec![ringlog_cluster::StuckFetch { leader: NodeId(3), is_in_sync: true }],
        },
    };
    let offset = GroupOffset {
        partition: partition(1),
        offset: 2,
        leader_epoch: LeaderEpoch(3),
        metadata: "m".into(),
    };
    let groups = vec![GroupOffsets { group: "g".into(), offsets: vec![offset] }];
    let starts = [MirroredStart::At(4), MirroredStart::Initial(5), MirroredStart::Deleted];
    let topics = vec![(TopicId([8; 16]), starts.map(|it| (PartitionIndex(1), it)).to_vec())];
    let shares = vec![GroupStarts { group: "g".into(), topics }];
    vec![
        PeerRequest::Mirror(MirrorCall::Outline { epochs: vec![(partition(1), LeaderEpoch(2))] }),
        PeerRequest::Mirror(MirrorCall::Report { mirror: "m".into() }),
        PeerRequest::Mirror(MirrorCall::Findings { mirror: "m".into() }),
        PeerRequest::Mirror(MirrorCall::StoreShares { is_final: true, groups: shares }),
        PeerRequest::Mirror(MirrorCall::ListShares),
        PeerRequest::Mirror(MirrorCall::Rewind { log_ends: vec![(TopicId([8; 16]), vec![5])] }),
        PeerRequest::Mirror(MirrorCall::FindMoved { groups: vec!["g".into()] }),
        PeerRequest::Mirror(MirrorCall::Keep { mirror: "m".into() }),
        PeerRequest::Mirror(MirrorCall::Commit { is_final: true, groups }),
        PeerRequest::OperatorQuery(query::Query::Writers(vec!["id".into()])),
        PeerRequest::OperatorQuery(query::Query::LastWords { node: 1, why: "why".into() }),
        PeerRequest::Hello(Hello { started_ms: 9, ..hello(HelloCredentials::None) }),
        PeerRequest::Hello(hello(HelloCredentials::None)),
        PeerRequest::Hello(hello(HelloCredentials::Nonce([1; 32]))),
        PeerRequest::Hello(hello(HelloCredentials::Proof([2; 32]))),
        PeerRequest::Raft { from: NodeId(1), messages: vec![Bytes::from_static(b"vote"), Bytes::new()] },
        PeerRequest::Propose { commands: vec![Command::AllocateProducerIds { count: 1000 }] },
        PeerRequest::FetchMetadata { broker: NodeId(2), from: 41, wait_ms: 1000 },
        PeerRequest::Heartbeat(beat),
        PeerRequest::CallBack { broker: NodeId(2), is_port_closed: true },
        PeerRequest::Fetch(fetch()),
        PeerRequest::Range(RangeRead { partition: partition(1), offset: 70 }),
        PeerRequest::Txn(txn_requests()),
        PeerRequest::Share(crate::share::examples().0),
        PeerRequest::Backup { hands_over: true },
        PeerRequest::HandOver(vec![LeaderMove {
            partition: partition(1),
            leader_epoch: LeaderEpoch(4),
            successor: NodeId(2),
        }]),
        PeerRequest::Recall(vec![("g".into(), ringlog_share::MemberKey(u64::MAX))]),
        PeerRequest::OperatorQuery(query::Query::Rebalances { group: "g".into() }),
        PeerRequest::Relay(OperatorRequest {
            principal: ringlog_security::Principal::user("alice"),
            host: "::1".into(),
            frame: Bytes::from_static(b"request"),
        }),
    ]
}

fn replies() -> Vec<PeerReply> {
    let elsewhere = NotController { leader: Some(NodeId(3)) };
    let beat = HeartbeatReply {
        error: ErrorCode::StaleBrokerEpoch,
        fenced: true,
        may_shut_down: false,
        caught_up: true,
        demotion: Some(ringlog_metrics::condition::DemotionReason::Network),
    };
    let entries = MetadataEntries {
        snapshot: Some((7, Bytes::from_static(b"state"))),
        entries: vec![(8, Bytes::from_static(b"entry")), (9, Bytes::new())],
        committed: 10,
    };
    let outcomes = vec![CommandOutcome::Done, CommandOutcome::ProducerIds { first: 0, count: 1000 }];
    vec![
        PeerReply::Share(crate::share::examples().1),
        PeerReply::Backup { is_on_duty: true, held_epoch: 1 << 40, wall_ms: 7, defaults: vec!["-1".into()] },
        PeerReply::HandOver { is_complete: true },
        PeerReply::Recall,
        PeerReply::Mirror(outline_reply()),
        PeerReply::Mirror(mirror_reply()),
        PeerReply::Txn(vec![vec![ErrorCode::None, ErrorCode::InvalidTxnState], vec![]]),
        PeerReply::OperatorQuery(vec![query::Answer::Nothing.encode()]),
        PeerReply::Relay(Bytes::from_static(b"response")),
        PeerReply::Hello(HelloReply::Accepted(None), NodeProfile::UNNAMED),
        PeerReply::Hello(HelloReply::Accepted(Some([1; 32])), PROFILE),
        PeerReply::Hello(HelloReply::Challenge([2; 32]), NodeProfile::UNNAMED),
        PeerReply::Hello(HelloReply::Rejected("another cluster".into()), NodeProfile::UNNAMED),
        PeerReply::Raft,
        PeerReply::Range(RangeReply::Batches(Bytes::from_static(b"batch"))),
        PeerReply::Range(RangeReply::Deleted(5)),
        PeerReply::Range(RangeReply::Damaged(9)),
        PeerReply::Range(RangeReply::Absent),
        PeerReply::Range(RangeReply::Unavailable),
        PeerReply::Propose(Ok(ProposeReply { outcomes, index: 12 })),
        PeerReply::Propose(Err(NotController { leader: None })),
        PeerReply::FetchMetadata(Ok(entries)),
        PeerReply::FetchMetadata(Ok(MetadataEntries::default())),
        PeerReply::FetchMetadata(Err(elsewhere)),
        PeerReply::Heartbeat(Ok(HeartbeatReply { caught_up: false, demotion: None, ..beat })),
        PeerReply::Heartbeat(Ok(beat)),
        PeerReply::Heartbeat(Err(elsewhere)),
        PeerReply::CallBack(None),
        PeerReply::CallBack(Some(true)),
        PeerReply::CallBack(Some(false)),
        PeerReply::Fetch(ReplicaFetchReply::default()),
        PeerReply::Fetch(ReplicaFetchReply {
            partitions: vec![
                data(0, None, vec![Bytes::from_static(b"batch")]),
                data(1, Some((LeaderEpoch(2), 80)), Vec::new()),
            ],
            service_time: Some(std::time::Duration::from_micros(1500)),
            left_out: Some(partition(2)),
            session: Some(SessionReply { applied: 9, offsets: vec![100, 70] }),
        }),
    ]
}

/// The frame without its length, which must be correct.
fn body(pieces: &[Bytes]) -> Bytes {
    let mut whole = Bytes::from(pieces.concat());
    let length = whole.split_to(4);
    assert_eq!(usize::try_from(u32::from_be_bytes(length[..].try_into().unwrap())).unwrap(), whole.len());
    whole
}

#[test]
fn requests_round_trip_and_every_truncation_is_refused() {
    for request in requests() {
        let frame = body(&write_request(&request, 5));
        let header = Header { kind: request.kind(), correlation: 5 };
        assert_eq!(read_request(frame.clone()), Ok((header, request)));
        for end in 0..frame.len() {
            assert!(read_request(frame.slice(..end)).is_err());
        }
        let longer = Bytes::from([&frame[..], b"\0"].concat());
        assert_eq!(read_request(longer), Err(FrameError::Malformed(DecodeError::Trailing)));
    }
}

#[test]
fn replies_round_trip_and_every_truncation_is_refused() {
    for reply in replies() {
        let frame = body(&write_reply(&reply, 6));
        let kind_of = |number: i32| (number == 6).then(|| reply.kind());
        assert_eq!(read_reply(frame.clone(), kind_of), Ok((6, reply.clone())));
        for end in 0..frame.len() {
            assert!(read_reply(frame.slice(..end), kind_of).is_err());
        }
        assert!(read_reply(frame, |_| None).is_err(), "there was no such request");
    }
}

#[test]
fn requests_and_replies_keep_their_bytes() {
    let requests = requests().into_iter().map(|request| write_request(&request, 5));
    let replies = replies().into_iter().map(|reply| write_reply(&reply, reply.kind() as i32));
    let mut hex = String::new();
    for frame in requests.chain(replies) {
        hex.extend(body(&frame).iter().map(|byte| format!("{byte:02x}")));
        hex.push('\n');
    }
    assert!(hex == include_str!("golden/frames.hex"), "earlier builds expect other bytes than:\n{hex}");
}

#[test]
fn records_are_sent_without_copying_unless_they_are_small() {
    for (len, is_shared) in [(100, false), (2047, false), (2048, true)] {
        let records = Bytes::from(vec![1; len]);
        let slices = vec![records.slice(..60), records.slice(60..)];
        let reply = PeerReply::Fetch(ReplicaFetchReply {
            partitions: vec![data(0, None, slices)],
            ..Default::default()
        });
        let pieces = write_reply(&reply, 1);
        assert_eq!(pieces.iter().any(|piece| piece.as_ptr() == records.as_ptr()), is_shared);
        let Ok((_, PeerReply::Fetch(read))) = read_reply(body(&pieces), |_| Some(PeerRequestKind::Fetch))
        else {
            panic!()
        };
        assert_eq!(read.partitions[0].records, [records], "the two slices arrive as one");
    }
}

#[test]
fn a_false_count_allocates_no_memory() {
    let mut w = Writer::new();
    w.i16(PeerRequestKind::Fetch as i16);
    w.i16(VERSION);
    w.i32(1);
    w.nullable_string(None, false);
    w.no_tagged_fields();
    w.u16(0);
    (0..3).for_each(|_| w.i64(0));
    w.uvarint(u32::MAX);
    let frame = Bytes::from(w.into_pieces().concat());
    assert_eq!(read_request(frame), Err(FrameError::Malformed(DecodeError::Length)));
}

#[test]
fn unknown_keys_and_versions_are_distinguished() {
    let frame = |key: i16, version: i16| {
        let mut w = Writer::new();
        w.i16(key);
        w.i16(version);
        w.i32(1);
        Bytes::from(w.into_pieces().concat())
    };
    assert_eq!(read_request(frame(3, 12)), Err(FrameError::Key(3)), "Metadata is a client request");
    assert_eq!(read_request(frame(20_001, 9)), Err(FrameError::Version(PeerRequestKind::Raft, 9)));
    assert!(PeerRequestKind::ALL.iter().all(|kind| PeerRequestKind::of(*kind as i16) == Some(*kind)));
}
