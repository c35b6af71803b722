use super::*;
use crate::testing::{Fixture, FixtureResponse};
use bytes::Bytes;
use ringlog_base::job::{Job, JobStep};
use ringlog_wire::Records;
use ringlog_wire::batch::{BatchBuilder, Codec, RecordRequirements};
use ringlog_wire::generated::produce_request::PartitionProduceData;

pub(super) fn header() -> crate::RequestHeader {
    let client = std::rc::Rc::new(crate::Client::anonymous("h".into(), "PLAINTEXT"));

    crate::RequestHeader { api_key: 0, version: 9, correlation_id: 1, client_id: None, client, bytes: 0 }
}

pub(super) fn request(acks: i16, batches: &[Bytes]) -> ProduceRequest {
    let data = |(index, batch): (i32, &Bytes)| PartitionProduceData {
        index,
        records: Some(Records(vec![batch.clone()])),
    };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: (0i32..).zip(batches).map(data).collect(),
        ..Default::default()
    };
    ProduceRequest { acks, timeout_ms: 1000, topic_data: vec![topic], ..Default::default() }
}

fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.topic("t");
    fixture.partitions = |call| match &call.op {
        PartitionOp::Produce(op) => {
            let ok = Produced { error: ErrorCode::None, ..Produced::rejected(ErrorCode::None, None) };
            PartitionReply::Produced(Produced { base_offset: i64::from(op.meta.count), ..ok })
        }
        PartitionOp::Describe => PartitionReply::Described { error: ErrorCode::None, log_start_offset: 44 },
        other => panic!("unexpected call: {other:?}"),
    };
    fixture
}

fn ask(fixture: &mut Fixture, request: &ProduceRequest) -> FixtureResponse<ProduceResponse> {
    fixture.ask(0, 9, request)
}

pub(super) fn answers(fixture: &mut Fixture, request: &ProduceRequest) -> Vec<PartitionProduceResponse> {
    ask(fixture, request).message().responses.remove(0).partition_responses
}

fn batch(codec: Codec) -> BatchBuilder {
    BatchBuilder::new(codec, 5).record(5, None, Some(b"v"))
}

#[test]
fn invalid_records_get_the_log_start_offset() {
    let control = batch(Codec::None).attributes(0x20).build();
    let mut damaged = batch(Codec::None).build().to_vec();
    damaged[17] ^= 1;
    let (control, crc) = (
        answers(&mut fixture(), &request(-1, &[control])).remove(0),
        answers(&mut fixture(), &request(-1, &[damaged.into()])).remove(0),
    );
    assert_eq!((control.error_code, control.log_start_offset), (ErrorCode::InvalidRecord.code(), 44));
    assert_eq!((crc.error_code, crc.log_start_offset), (ErrorCode::CorruptMessage.code(), -1));
}

#[test]
fn each_batch_gets_its_own_result_wherever_a_step_ends() {
    let batches = [batch(Codec::None).build(), batch(Codec::None).record(5, None, None).build()];
    let data = |nth: usize| PartitionProduceData {
        index: 0,
        records: Some(Records(vec![batches[nth % 3 % 2].clone()])),
    };
    let counts = [
        ("t", steps::MANY - 1),
        ("t", 1),
        ("t", 0),
        ("unknown", steps::MANY + 1),
        ("t", 2 * steps::MANY),
        ("t", 3),
    ];
    let topics = counts.map(|(name, count)| TopicProduceData {
        name: name.into(),
        partition_data: (0..count).map(data).collect(),
        ..Default::default()
    });
    let request = ProduceRequest { topic_data: topics.into(), ..request(1, &[]) };
    let responses = ask(&mut fixture(), &request).message().responses;
    assert_eq!(responses.len(), counts.len());
    for (response, (name, count)) in responses.iter().zip(counts) {
        // The fixture returns the number of records as the base offset.
        let expected = (0..count as i64).map(|nth| if name == "t" { 1 + nth % 3 % 2 } else { -1 });
        assert!(
            response.name == name
                && response.partition_responses.iter().map(|it| it.base_offset).eq(expected)
        );
    }
}

#[test]
fn batches_are_kept_in_the_topics_codec() {
    for (kept, wanted) in [
        ("producer", Codec::Snappy),
        ("gzip", Codec::Gzip),
        ("uncompressed", Codec::None),
        ("snappy", Codec::Snappy),
    ] {
        let mut fixture = fixture();
        fixture.configure("t", "compression.type", kept);
        fixture.partitions = |call| match &call.op {
            // Return the codec and the number of records as the base offset.
            PartitionOp::Produce(op) => {
                assert_eq!((op.meta.bytes, op.meta.crc_fits(&op.batch)), (op.batch.len(), true));
                let seen = i64::from(op.meta.attributes) * 100 + i64::from(op.meta.count);
                let ok = Produced { error: ErrorCode::None, ..Produced::rejected(ErrorCode::None, None) };
                PartitionReply::Produced(Produced { base_offset: seen, ..ok })
            }
            other => panic!("unexpected call: {other:?}"),
        };
        let sent = batch(Codec::Snappy).record(6, None, Some(b"w")).build();
        let answer = answers(&mut fixture, &request(-1, &[sent])).remove(0);
        assert_eq!(answer.base_offset, i64::from(wanted.bits()) * 100 + 2, "{kept}");
    }
}

#[test]
fn batches_too_large_for_their_topic_are_rejected_before_and_after_decompression() {
    let mut fixture = fixture();
    fixture.configure("t", "max.message.bytes", "200");
    fixture.configure("t", "compression.type", "uncompressed");
    let zeros = vec![0; 100_000];
    let packed = batch(Codec::Zstd).record(6, None, Some(&zeros)).build();
    assert!(packed.len() < 200, "{}", packed.len());
    let answer = answers(&mut fixture, &request(-1, &[packed])).remove(0);
    assert_eq!(answer.error_code, ErrorCode::MessageTooLarge.code());
    // A batch that is too large as it arrived isn't compressed. The partition gets it unchanged and rejects it.
    fixture.configure("t", "compression.type", "zstd");
    fixture.partitions = |call| match &call.op {
        PartitionOp::Produce(op) if op.batch.len() > 200 => {
            PartitionReply::Produced(Produced::rejected(ErrorCode::MessageTooLarge, None))
        }
        other => panic!("the batch must arrive unchanged: {other:?}"),
    };
    let plain = batch(Codec::None).record(6, None, Some(&zeros)).build();
    let answer = answers(&mut fixture, &request(-1, &[plain])).remove(0);
    assert_eq!(answer.error_code, ErrorCode::MessageTooLarge.code());
}

#[test]
fn one_bad_partition_does_not_fail_the_others() {
    let good = batch(Codec::Zstd).build();
    let list = answers(&mut fixture(), &request(1, &[good.clone(), good]));
    let actual: Vec<_> = list.iter().map(|one| (one.error_code, one.base_offset)).collect();
    assert_eq!(actual, [(0, 1), (ErrorCode::UnknownTopicOrPartition.code(), -1)]);
}

#[test]
fn without_acks_there_is_no_response_and_a_failure_closes_the_connection() {
    let good = batch(Codec::None).build();
    assert_eq!(ask(&mut fixture(), &request(0, std::slice::from_ref(&good))), FixtureResponse::NoResponse);
    assert_eq!(ask(&mut fixture(), &request(0, &[good.clone(), good])), FixtureResponse::Closed);
}

#[test]
fn a_transactional_batch_fails_the_whole_request() {
    let good = batch(Codec::None).build();
    let transactional = batch(Codec::None).producer(1, 0, 0).attributes(0x10).build();
    let list = answers(&mut fixture(), &request(-1, &[good, transactional]));
    let refused = ErrorCode::TransactionalIdAuthorizationFailed.code();
    assert_eq!(list.iter().map(|one| one.error_code).collect::<Vec<_>>(), [refused, refused]);
}

#[test]
fn rejected_records_are_listed_with_kafkas_messages() {
    let mut fixture = fixture();
    fixture.partitions = |_| {
        let requirements = RecordRequirements { key_required: true, timestamp_range: Some((10, 20)) };
        let records = vec![
            InvalidRecord { index: 1, timestamp: None },
            InvalidRecord { index: 3, timestamp: Some(30) },
        ];
        let invalid_records = Some(Box::new(InvalidRecords { requirements, batch: None, count: 5, records }));
        PartitionReply::Produced(Produced {
            invalid_records,
            ..Produced::rejected(ErrorCode::InvalidRecord, None)
        })
    };
    let answer = answers(&mut fixture, &request(-1, &[batch(Codec::None).build()])).remove(0);
    let keyless = "Compacted topic cannot accept message without key in topic partition t-0";
    let late =
        "Timestamp 30 of message with offset 3 is out of range. The timestamp should be within [10, 20]";
    let actual: Vec<_> = answer
        .record_errors
        .iter()
        .map(|one| (one.batch_index, one.batch_index_error_message.as_deref().unwrap_or_default()))
        .collect();
    assert_eq!(actual, [(1, keyless), (3, late)]);
    let summary = format!(
        "One or more records have been rejected due to 5 record errors in total, and only showing the first three \
         errors at most: [RecordError(batchIndex=1, message='{keyless}'), RecordError(batchIndex=3, \
         message='{late}')]"
    );
    assert_eq!(answer.error_message.as_deref(), Some(&*summary));
}

#[test]
fn a_job_finds_the_rejected_records() {
    let mut fixture = fixture();
    fixture.partitions = |call| {
        let PartitionOp::Produce(op) = &call.op else { panic!("unexpected call: {call:?}") };
        let requirements = RecordRequirements { key_required: true, timestamp_range: None };
        let invalid =
            InvalidRecords { requirements, batch: Some(op.batch.clone()), count: 0, records: Vec::new() };
        let rejected = Produced::rejected(ErrorCode::InvalidRecord, None);
        PartitionReply::Produced(Produced { invalid_records: Some(Box::new(invalid)), ..rejected })
    };
    let sent = batch(Codec::Zstd).record(5, Some(b"key"), None).record(5, None, None).build();
    let answer = answers(&mut fixture, &request(-1, &[sent])).remove(0);
    assert_eq!(answer.record_errors.iter().map(|error| error.batch_index).collect::<Vec<_>>(), [0, 2]);
}

#[test]
fn batches_that_a_job_checks_keep_their_order_and_their_errors() {
    let large = batch(Codec::None).record(5, None, Some(&vec![0; 2 << 20])).build();
    let control = batch(Codec::None).attributes(0x20).build();
    let mut request = request(-1, &[batch(Codec::Gzip).build(), large, control, batch(Codec::Lz4).build()]);
    request.topic_data[0].partition_data.iter_mut().for_each(|data| data.index = 0);
    let answers = answers(&mut fixture(), &request);
    let actual: Vec<_> = answers.iter().map(|one| (one.error_code, one.base_offset)).collect();
    assert_eq!(actual, [(0, 1), (0, 2), (ErrorCode::InvalidRecord.code(), -1), (0, 1)]);
}

#[test]
fn a_check_that_takes_long_leaves_the_shard_and_a_job_without_time_gives_a_retriable_error() {
    let fixture = fixture();
    let mut checks = BatchChecks::default();
    fixture.with_context(&header(), |context| {
        let (topic, stopwatch) = (context.cluster.topic("t").unwrap(), &|| std::time::Duration::from_secs(1));
        assert!(checks.check(context, topic, None, None, batch(Codec::Zstd).build()).is_some());
        let late = Context { stopwatch, refused: Default::default(), room: context.room.clone(), ..*context };
        assert!(checks.check(&late, topic, None, None, batch(Codec::Zstd).build()).is_none());
        assert!(
            checks.check(context, topic, None, None, batch(Codec::None).build()).is_none(),
            "the order is kept"
        );
    });
    assert_eq!(checks.step(Some(&|| true)), JobStep::Interrupted);
    assert_eq!(checks.step(None), JobStep::More);
    let errors: Vec<_> =
        checks.into_results().take(2).map(|result| result.err().map(BatchError::error_code)).collect();
    assert_eq!(errors, [None, Some(ErrorCode::RequestTimedOut)]);
}
