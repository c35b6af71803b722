use super::*;
use ringlog_wire::Records;
use ringlog_wire::batch::{BatchBuilder, CRC_DATA_START, Codec};

const NOW: i64 = 1_000_000;

/// A log with the offsets 0 to 9 of epoch 5.
const LOG: LocalLog = LocalLog {
    leader_epoch: LeaderEpoch(100),
    start: 0,
    end: 10,
    last_epoch: LeaderEpoch(5),
    replicated_end: 10,
    tombstone_retention_ms: None,
};

/// An answer with batches of three records, each given by its offset and its epoch.
fn answer(batches: &[(Offset, i32)]) -> PartitionData {
    let batch = (0..3).fold(BatchBuilder::new(Codec::None, 0), |batch, _| batch.record(0, None, None));
    let bytes: Vec<u8> =
        batches.iter().flat_map(|(at, epoch)| batch.build_at(*at, LeaderEpoch(*epoch))).collect();
    PartitionData {
        high_watermark: 50,
        records: Some(Records::from(Bytes::from(bytes))),
        ..Default::default()
    }
}

fn changed(mut data: PartitionData, change: impl FnOnce(&mut Vec<u8>)) -> PartitionData {
    let mut bytes = data.records.unwrap().0.concat();
    change(&mut bytes);
    data.records = Some(Records::from(Bytes::from(bytes)));
    data
}

fn text(step: Step) -> String {
    match step {
        Step::Append(batches) => {
            format!("append {:?}", Vec::from_iter(batches.iter().map(|it| it.meta.base_offset)))
        }
        Step::Restart(at) => format!("restart {at}"),
        Step::LookUpRange => "look up".to_owned(),
        Step::Retry(problem) => format!("retry: {}", problem.text),
        Step::Stop(reason) => format!("stop: {reason}"),
    }
}

#[track_caller]
fn check(data: &PartitionData, log: &LocalLog, start: &str) {
    let found = text(PartitionCopy::default().take(data, log, CopyRules::default(), NOW));
    assert!(found.starts_with(start), "{found}");
}

#[test]
fn offsets_and_epochs_only_go_forward() {
    check(&answer(&[(10, 5), (20, 7)]), &LOG, "append [10, 20]");
    check(&answer(&[(9, 5)]), &LOG, "stop: the source has lost or replaced records from about offset 9");
    check(&answer(&[(10, 6), (13, 5)]), &LOG, "stop: the source has lost");
    check(&answer(&[(10, -1), (13, 4)]), &LOG, "stop: the source has lost");
    check(&answer(&[(10, 100)]), &LOG, "retry: the partition waits for a leader epoch");
}

#[test]
fn a_batch_without_a_leader_epoch_gets_the_epoch_before_it() {
    let take = |batches: &[_], log: LocalLog| {
        PartitionCopy::default().take(&answer(batches), &log, CopyRules::default(), NOW)
    };
    let empty = LocalLog { start: 10, last_epoch: LeaderEpoch(-1), ..LOG };
    assert_eq!(take(&[(10, -1), (13, 3), (16, -1)], empty), take(&[(10, 0), (13, 3), (16, 3)], empty));
    assert_eq!(take(&[(10, -1)], LOG), take(&[(10, 5)], LOG));
}

#[test]
fn the_copy_ends_exactly_before_a_batch_that_it_cannot_take() {
    let (one, two) = (|| answer(&[(10, 5)]), || answer(&[(10, 5), (13, 5)]));
    let damage = |bytes: &mut Vec<u8>| *bytes.last_mut().unwrap() ^= 1;
    check(&changed(two(), |bytes| bytes.truncate(bytes.len() - 1)), &LOG, "append [10]");
    check(&changed(two(), damage), &LOG, "append [10]");
    check(&changed(one(), damage), &LOG, "retry: the source sends a damaged batch");
    check(
        &changed(one(), |bytes| bytes[MAGIC_AT] = 1),
        &LOG,
        "stop: the source has records in message format 1",
    );
    let unknown_codec = |bytes: &mut Vec<u8>| {
        bytes[CRC_DATA_START + 1] |= 7;
        let crc32c = |crc: u32, byte: &u8| {
            (0..8).fold(crc ^ u32::from(*byte), |it, _| (it >> 1) ^ (0x82F6_3B78 * (it & 1)))
        };
        let crc = !bytes[CRC_DATA_START..].iter().fold(u32::MAX, crc32c);
        bytes[MAGIC_AT + 1..CRC_DATA_START].copy_from_slice(&crc.to_be_bytes());
    };
    check(&changed(one(), unknown_codec), &LOG, "stop: the source has records in a compression");
}

#[test]
fn a_divergence_stops_the_copy_unless_compaction_explains_it() {
    let diverging = |end_offset| {
        let mut data = answer(&[]);
        data.diverging_epoch.end_offset = end_offset;
        data
    };
    let compacted = LocalLog { tombstone_retention_ms: Some(1000), ..LOG };
    check(&diverging(4), &LOG, "stop: the source has lost or replaced records from about offset 4");
    check(&diverging(4), &compacted, "stop");
    let mut copy = PartitionCopy::default();
    assert_eq!(text(copy.take(&diverging(10), &compacted, CopyRules::default(), NOW)), "append []");
    assert_eq!(copy.position(&compacted), Position { offset: 10, last_epoch: LeaderEpoch(-1) });
}

#[test]
fn deleted_records_are_skipped_only_if_they_are_older_than_the_mirror_or_on_request() {
    let step = |first_batch, rules| {
        let mut copy = PartitionCopy::default();
        copy.take_range(21, 50, &LOG);
        assert_eq!(copy.position(&LOG).offset, 21);
        text(copy.take(&answer(&[(first_batch, 5)]), &LOG, rules, NOW))
    };
    assert!(step(20, CopyRules::default()).starts_with("stop: the source has deleted the offsets 10 to 19"));
    assert_eq!(step(20, CopyRules { backlog_end: 20, ..CopyRules::default() }), "restart 20");
    assert_eq!(step(20, CopyRules { skips_deleted: true, ..CopyRules::default() }), "restart 20");
    assert!(text(PartitionCopy::default().take_range(0, 7, &LOG)).starts_with("stop: the source has lost"));
}

#[test]
fn a_gap_stops_a_compacted_copy_only_if_a_tombstone_can_have_expired() {
    let log = LocalLog { tombstone_retention_ms: Some(1000), ..LOG };
    let step = |offset, behind_ms: i64| {
        let rules = CopyRules { tombstones_after_ms: NOW - behind_ms, ..CopyRules::default() };
        text(PartitionCopy::default().take(&answer(&[(offset, 5)]), &log, rules, NOW))
    };
    assert_eq!((step(20, 999), step(10, 1000)), ("append [20]".to_owned(), "append [10]".to_owned()));
    assert!(step(20, 1000).contains("may lack tombstones"));
    let on_request = CopyRules { skips_deleted: true, ..CopyRules::default() };
    assert_eq!(
        text(PartitionCopy::default().take(&answer(&[(20, 5)]), &log, on_request, NOW)),
        "append [20]"
    );
}

#[test]
fn the_lag_in_time_grows_while_the_source_is_silent() {
    let mut copy = PartitionCopy::default();
    assert_eq!(copy.lag_ms(&LOG, NOW), None);
    copy.take(&PartitionData { high_watermark: 10, ..answer(&[]) }, &LOG, CopyRules::default(), NOW);
    assert_eq!((copy.lag_ms(&LOG, NOW + 500), copy.lag_ms(&LOG, NOW + 9000)), (Some(0), Some(9000)));
    copy.take(&answer(&[]), &LOG, CopyRules::default(), NOW + 400);
    assert_eq!(copy.lag_ms(&LOG, NOW + 500), Some(500), "the source has 40 more records");
}

#[test]
fn a_delayed_start_follows_without_further_records() {
    let (mut copy, rules) =
        (PartitionCopy::default(), CopyRules { delays_start: true, ..CopyRules::default() });
    copy.take(&PartitionData { log_start_offset: 7, ..answer(&[]) }, &LOG, rules, NOW);
    assert_eq!(copy.source_start(CopyRules::default()), 7);
    let starts = [START_DELAY_MS - 1, START_DELAY_MS].map(|after_ms| {
        copy.confirm(&LOG, NOW + after_ms);
        copy.source_start(rules)
    });
    assert_eq!(starts, [0, 7]);
}
