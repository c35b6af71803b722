use super::*;
use crate::{PeerReply, PeerRequest, PeerRequestKind, read_reply, read_request, write_reply, write_request};
use bytes::Bytes;
use ringlog_base::{PartitionIndex, TopicId};
use ringlog_group::rebalance_history::{PartitionMove, RebalanceCause, RebalanceReason};
use ringlog_metrics::activity::{ApiActivity, ClientActivity, DiskSpace, StageActivity, TopicActivity};
use ringlog_metrics::lag::Lag;
use ringlog_metrics::layout::{Broker, Partition, Topic};
use ringlog_wire::Reader;
use std::time::Duration;

const PARTITION: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };

fn queries() -> Vec<Query> {
    vec![
        Query::Unknown,
        Query::Conditions,
        Query::Layout { skip: 3 },
        Query::Progress { skip: 1000 },
        Query::Shares { skip: 1000 },
        Query::Positions(Vec::new()),
        Query::SlowRequests,
        Query::Activity,
        Query::Apis,
        Query::Clients { after: None },
        Query::Clients { after: Some("a\tb\n".into()) },
        Query::Partitions { after: Some(PARTITION) },
        Query::Rebalances { group: "größe".into() },
        Query::CommittedOffsets { group: None, skip: 2000 },
        Query::CommittedOffsets { group: Some("".into()), skip: 0 },
    ]
}

fn activity() -> ShardActivity {
    ShardActivity {
        cluster: "abc".into(),
        broker: 1,
        shard: 2,
        seconds: 3.5,
        busy: 0.25,
        requests: 4.0,
        received_bytes: 5.0,
        sent_bytes: 6.0,
        disk: Some(DiskSpace { total_bytes: u64::MAX, free_bytes: 10 }),
        clients: vec![ClientActivity {
            client_id: "app".into(),
            host: "::1".into(),
            received_bytes: 15.0,
            sent_bytes: 16.0,
            requests: 17.0,
            produce_requests: 18.0,
            produced_records: 19.0,
        }],
        topics: vec![TopicActivity {
            topic: "orders".into(),
            produced_bytes: 20.0,
            produced_records: 21.0,
            fetched_bytes: 22.0,
        }],
        apis: vec![ApiActivity { api: "Fetch".into(), requests: 23.0, errors: 24.0 }],
        stages: vec![StageActivity {
            api: "Produce".into(),
            stage: "flush".into(),
            count: 25,
            mean_us: 26.0,
        }],
    }
}

fn rebalance() -> Rebalance {
    Rebalance {
        epoch: 7,
        began_ms: 1000,
        duration_ms: Some(80),
        causes: vec![RebalanceCause {
            reason: RebalanceReason::Left,
            member: "m-1".into(),
            instance: Some("i".into()),
            client_id: "app".into(),
            client_host: "/10.0.0.1".into(),
        }],
        causes_total: 3,
        moves: vec![PartitionMove { partition: ("orders".into(), 2), from: Some("m-1".into()), to: None }],
        moves_total: 4,
        paused_total: 5,
        pause_ms_max: 50,
    }
}

fn answers() -> Vec<Answer> {
    vec![
        Answer::Unknown,
        Answer::NotYet,
        Answer::Nothing,
        Answer::Conditions(NodeConditions {
            node: 3,
            list: vec![
                Condition::Fenced,
                Condition::Unreachable { node: 1, for_ms: 2, why: "refused".into() },
            ],
        }),
        Answer::Layout(Layout {
            brokers: vec![Broker::default()],
            topics: vec![Topic { partitions: vec![Partition::default()], ..Topic::default() }],
            ..Layout::default()
        }),
        Answer::Shares(vec![ShareStatus {
            waiting: 5,
            letter_problem: Some(ringlog_metrics::shares::LetterProblem::NoTopic { topic: "t".into() }),
            scan_problem: Some("why".into()),
            ..ShareStatus::default()
        }]),
        Answer::Progress(vec![ReadProgress { committed: 5, standing_ms: 6, ..ReadProgress::default() }]),
        Answer::Positions(vec![(
            1,
            LogPosition { start: 2, stable: 3, end: 4, waited_ms: 5, write_rate: 6.0, lag: None },
        )]),
        Answer::SlowRequests(vec![SlowRequestText {
            time: Duration::from_nanos(7001),
            description: "x".into(),
        }]),
        Answer::Activity(Box::new(activity())),
        Answer::Apis(vec![ApiUse { api: "Fetch".into(), requests: 9, errors: vec![(-1, 2)] }]),
        Answer::Clients(vec![ClientUse {
            client_id: "app".into(),
            host: "::1".into(),
            received_bytes: 1,
            sent_bytes: 2,
            requests: 3,
            produce_requests: 4,
            produced_records: 5,
        }]),
        Answer::Partitions(vec![PartitionUse {
            partition: PARTITION,
            topic: "orders".into(),
            produced_bytes: 1,
            produced_records: 2,
            fetched_bytes: 3,
            size_bytes: 4,
            offsets: None,
        }]),
        Answer::Rebalances { now_ms: 61_000, list: vec![rebalance()] },
        Answer::CommittedOffsets(vec![CommittedOffset {
            group: "my group".into(),
            topic: "orders".into(),
            partition: 3,
            offset: 1200,
            rate: 0.5,
            reader: "m-1".into(),
            members: None,
        }]),
    ]
}

/// A frame without its length.
fn unframed(pieces: &[Bytes]) -> Bytes {
    Bytes::from(pieces.concat()).slice(4..)
}

fn request_frame(query: Query) -> Bytes {
    unframed(&write_request(&PeerRequest::OperatorQuery(query), 5))
}

fn reply_frame(answers: &[Answer]) -> Bytes {
    unframed(&write_reply(&PeerReply::OperatorQuery(answers.iter().map(Answer::encode).collect()), 5))
}

fn query_in(frame: Bytes) -> Query {
    let Ok((_, PeerRequest::OperatorQuery(query))) = read_request(frame) else { panic!("no query") };
    query
}

fn answers_in(frame: Bytes) -> Vec<Answer> {
    let reply = read_reply(frame, |_| Some(PeerRequestKind::OperatorQuery));
    let Ok((_, PeerReply::OperatorQuery(answers))) = reply else { panic!("no answers") };
    answers.iter().map(EncodedAnswer::decode).collect()
}

/// The lengths of the headers of a request and of a reply.
const REQUEST_HEADER: usize = 11;
const REPLY_HEADER: usize = 5;

#[test]
fn queries_and_answers_round_trip() {
    for query in queries() {
        assert_eq!(query_in(request_frame(query.clone())), query);
    }
    assert_eq!(answers_in(reply_frame(&answers())), answers());
}

#[test]
fn a_truncated_answer_is_unknown() {
    for EncodedAnswer(bytes) in answers().iter().map(Answer::encode) {
        for end in 0..bytes.len() {
            assert_eq!(EncodedAnswer(bytes.slice(..end)).decode(), Answer::Unknown);
        }
    }
}

#[test]
fn the_encoding_of_version_1_stays_as_it_is() {
    let mut bytes = reply_frame(&answers()).to_vec();
    queries().into_iter().for_each(|query| bytes.extend(request_frame(query)));
    let sum = bytes.iter().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)));
    assert_eq!(
        (bytes.len(), sum),
        (1342, 3_012_567_418),
        "other builds can't read this: add a tagged field, or a version"
    );
}

#[test]
fn the_encoding_of_busy_topics_stays_as_it_is() {
    let query = Query::BusyTopics { after: Some("t".into()) };
    assert_eq!(query_in(request_frame(query.clone())), query);
    let topic = BusyTopic {
        topic: "t".into(),
        generation: 2,
        produced_bytes: 3,
        produced_records: 4,
        fetched_bytes: 5,
    };
    let answer = Answer::BusyTopics { source: 1, list: vec![topic] };
    let counts = [2, 3, 4, 5].map(u64::to_be_bytes).concat();
    let bytes = [&[0, 1, 0, 31][..], &1_u64.to_be_bytes(), &[2, 2, b't'], &counts, &[0, 0]].concat();
    assert_eq!((answer.encode().0.to_vec(), answer.encode().decode()), (bytes, answer));
}

#[test]
fn the_encoding_of_the_use_of_topics_stays_as_it_is() {
    let (id, topic) = (ringlog_base::TopicId([7; 16]), "t".into());
    let query = Query::Topics { after: Some(id) };
    assert_eq!(query_in(request_frame(query.clone())), query);
    let used = TopicUse {
        id,
        topic,
        produced_bytes: 2,
        produced_records: 3,
        fetched_bytes: 4,
        size_bytes: 5,
        invalid_records: 0,
    };
    let (answer, counts) = (Answer::Topics(vec![used]), [2, 3, 4, 5].map(u64::to_be_bytes).concat());
    let bytes = [&[0, 1, 0, 32, 2][..], &id.0, &[2, b't'], &counts, &[0, 0]].concat();
    assert_eq!((answer.encode().0.to_vec(), answer.encode().decode()), (bytes, answer));
}

#[test]
fn other_versions_and_kinds_are_unknown_and_new_fields_are_skipped() {
    // An encoded answer consists of the version, the kind, and tagged fields.
    let answer = |bytes: &'static [u8]| EncodedAnswer(Bytes::from_static(bytes)).decode();
    assert_eq!(answer(&[0, 1, 0, 2, 0]), Answer::Nothing);
    assert_eq!(answer(&[0, 1, 0, 2, 1, 9, 1, 42]), Answer::Nothing);
    assert_eq!(answer(&[0, 2, 0, 2, 0]), Answer::Unknown);
    assert_eq!(answer(&[0, 1, 0, 99, 0]), Answer::Unknown);
    for from_end in [4, 2] {
        let mut frame = request_frame(Query::Apis).to_vec();
        let at = frame.len() - from_end;
        frame[at] = 99;
        assert_eq!(query_in(frame.into()), Query::Unknown);
    }
}

#[test]
fn a_condition_of_a_later_build_is_skipped() {
    let answer = |list| Answer::Conditions(NodeConditions { node: 3, list });
    let mut bytes = answer(vec![Condition::Starting, Condition::Fenced]).encode().0.to_vec();
    // The last condition ends with its code and its tagged fields, and the answer's tagged fields follow.
    let at = bytes.len() - 3;
    bytes[at] = 99;
    assert_eq!(EncodedAnswer(bytes.into()).decode(), answer(vec![Condition::Starting]));
}

#[test]
fn a_node_that_speaks_text_reads_an_empty_text() {
    for body in [
        request_frame(Query::Activity).slice(REQUEST_HEADER..),
        reply_frame(&answers()).slice(REPLY_HEADER..),
    ] {
        let mut r = Reader::for_request(body);
        assert_eq!((r.bytes(true), r.skip_tagged_fields(), r.finish()), (Ok(Bytes::new()), Ok(()), Ok(())));
    }
}

#[test]
fn an_added_field_is_a_tagged_field() {
    let answer = |client| Answer::Progress(vec![ReadProgress { client, ..ReadProgress::default() }]);
    let (old, new) = (answer(None).encode(), answer(Some("c".into())).encode());
    assert_eq!(new.decode(), answer(Some("c".into())));
    // The last two bytes count the tagged fields of the struct and of the answer.
    assert_eq!(new.0.to_vec(), [&old.0[..old.0.len() - 2], &[1, 0, 3, 1, 2, b'c', 0]].concat());
}

#[test]
fn each_of_several_added_fields_may_be_absent() {
    for (parked, is_lag_estimate) in [(0, true), (3, false), (3, true)] {
        let progress =
            ringlog_metrics::shares::ShareProgress { parked, is_lag_estimate, ..Default::default() };
        let answer = Answer::Shares(vec![ShareStatus { progress, ..ShareStatus::default() }]);
        assert_eq!(answer.encode().decode(), answer);
    }
}

#[test]
fn the_encoding_of_a_lag_stays_as_it_is() {
    let lag = Lag { records: 2, ready: 3, is_estimate: true, age_ms: 4, ..Lag::NONE };
    let answer = Answer::Positions(vec![(0, LogPosition { lag: Some(lag), ..LogPosition::default() })]);
    let [records, ready, age_ms] = [2, 3, 4].map(u64::to_be_bytes);
    let tagged = [&[1, 0, 29, 1][..], &records, &ready, &[1], &age_ms, &[1, 0, 0, 0]].concat();
    assert!(answer.encode().0.ends_with(&tagged));
    assert_eq!(answer.encode().decode(), answer);
}
