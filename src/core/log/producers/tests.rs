use super::*;
use crate::checkpoint::Checkpoint;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::{Reader, Writer};

fn meta(id: i64, epoch: i16, sequence: i32) -> BatchMeta {
    let batch = BatchBuilder::new(Codec::None, 5).producer(id, epoch, sequence).record(5, None, None).build();
    BatchMeta::read(&batch).unwrap()
}

fn appended(states: &mut ProducerStates, meta: BatchMeta, offset: Offset) -> AppendDecision {
    let verdict = states.check(&meta);
    if verdict == AppendDecision::Append {
        states.apply(&meta, offset, 5);
    }
    verdict
}

const GAP: AppendDecision = AppendDecision::Reject(ErrorCode::OutOfOrderSequenceNumber);

#[test]
fn sequences_follow_as_kafka_measured() {
    let mut states = ProducerStates::default();
    assert_eq!(appended(&mut states, meta(1, 0, 0), 10), AppendDecision::Append);
    assert_eq!(states.check(&meta(1, 0, 0)), AppendDecision::Duplicate { base_offset: 10, timestamp: 5 });
    assert_eq!(states.check(&meta(1, 0, 5)), GAP);
    assert_eq!(appended(&mut states, meta(1, 0, 1), 11), AppendDecision::Append);
    assert_eq!(states.check(&meta(1, 1, 3)), GAP);
    assert_eq!(appended(&mut states, meta(1, 1, 0), 12), AppendDecision::Append);
    assert_eq!(states.check(&meta(1, 0, 2)), AppendDecision::Reject(ErrorCode::InvalidProducerEpoch));
    assert_eq!(states.check(&meta(2, 0, 9)), AppendDecision::Append);
    for sequence in 1..8 {
        assert_eq!(
            appended(&mut states, meta(1, 1, sequence), 12 + i64::from(sequence)),
            AppendDecision::Append
        );
    }
    assert_eq!(states.check(&meta(1, 1, 1)), GAP);
    assert_eq!(states.check(&meta(1, 1, 4)), AppendDecision::Duplicate { base_offset: 16, timestamp: 5 });
}

#[test]
fn a_snapshot_leaves_out_what_may_be_lost() {
    let mut states = ProducerStates::default();
    for (offset, sequence) in (10..14).zip(0..) {
        appended(&mut states, meta(1, 0, sequence), offset);
    }
    appended(&mut states, meta(2, 0, 0), 14);
    let kept = states.as_of(12);
    assert_eq!(kept.check(&meta(1, 0, 1)), AppendDecision::Duplicate { base_offset: 11, timestamp: 5 });
    assert_eq!(kept.check(&meta(1, 0, 2)), AppendDecision::Append);
    assert_eq!((kept.producers.len(), states.producers.len()), (1, 2));
}

#[test]
fn sequences_wrap() {
    let mut states = ProducerStates::default();
    assert_eq!(appended(&mut states, meta(1, 0, i32::MAX), 0), AppendDecision::Append);
    assert_eq!(appended(&mut states, meta(1, 0, 0), 1), AppendDecision::Append);
}

#[test]
fn state_round_trips_and_expires() {
    let mut states = ProducerStates::default();
    states.apply(&meta(1, 0, 0), 0, 1000);
    states.apply(&meta(2, 3, 0), 1, 1000);
    let mut writer = Writer::new();
    states.encode(&mut writer);
    let mut reader = Reader::new(writer.into_pieces().concat().into());
    assert_eq!(ProducerStates::decode(&mut reader), Ok(states.clone()));
    states.expire(1000 + 99, 100);
    assert_eq!(states.producers.len(), 2, "old record timestamps don't matter");
    states.expire(1000 + 100, 100);
    assert!(states.producers.is_empty());
}

/// A step in a partition's log: a transactional batch, or a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Data { id: i64, epoch: i16 },
    Marker { id: i64, epoch: i16, committed: bool },
}

const STEPS: [Step; 8] = [
    Step::Data { id: 1, epoch: 0 },
    Step::Data { id: 1, epoch: 1 },
    Step::Data { id: 2, epoch: 0 },
    Step::Marker { id: 1, epoch: 0, committed: true },
    Step::Marker { id: 1, epoch: 1, committed: false },
    Step::Marker { id: 1, epoch: 1, committed: true },
    Step::Marker { id: 2, epoch: 0, committed: false },
    Step::Marker { id: 2, epoch: 1, committed: true },
];

fn take(states: &mut ProducerStates, step: Step, offset: Offset) {
    match step {
        Step::Data { id, epoch } => {
            let batch = BatchBuilder::new(Codec::None, 5).producer(id, epoch, 0).attributes(1 << 4);
            let meta = BatchMeta::read(&batch.record(5, None, None).build()).unwrap();
            states.apply(&meta, offset, 5);
        }
        Step::Marker { id, epoch, committed } => {
            let marker = EndMarker { committed, coordinator_epoch: 0 };
            let batch = marker.build(ProducerId(id), ProducerEpoch(epoch), 5);
            states.apply_marker(&BatchMeta::read(&batch).unwrap(), marker, offset, 5);
        }
    }
}

/// Cuts every history of up to four steps at every offset. A checkpoint taken there plus the remaining steps must equal
/// the full state, and truncating any of it must restore the earlier state.
#[test]
fn a_snapshot_and_what_follows_it_are_the_whole() {
    let mut histories: Vec<Vec<Step>> = vec![Vec::new()];
    for _ in 0..4 {
        let longer = |history: &Vec<Step>| STEPS.map(|step| [&history[..], &[step]].concat());
        histories = histories.iter().flat_map(longer).collect();
        for history in &histories {
            check_every_cut(history);
        }
    }
}

fn check_every_cut(history: &[Step]) {
    let mut whole = ProducerStates::default();
    let mut prefixes = vec![whole.clone()];
    for (offset, step) in (0..).zip(history) {
        take(&mut whole, *step, offset);
        prefixes.push(whole.clone());
    }
    whole.finalize_below(0);
    for (cut, prefix) in prefixes.iter().enumerate() {
        let mut told = whole.as_of(cut.try_into().unwrap());
        assert_eq!(told, *prefix, "{history:?} cut at {cut}");
        let mut writer = Writer::new();
        told.encode(&mut writer);
        told.encode_undo_log(&mut writer);
        let mut reader = Reader::new(writer.into_pieces().concat().into());
        let mut read = ProducerStates::decode(&mut reader).unwrap();
        read.decode_undo_log(&mut reader).unwrap();
        assert_eq!(read, told);
        for end in (0..=cut).rev() {
            read.truncate_end(end.try_into().unwrap());
            assert_eq!(read, prefixes[end], "{history:?} told at {cut} and cut at {end}");
        }
        for (offset, step) in (0..).zip(history).skip(cut) {
            take(&mut told, *step, offset);
        }
        told.finalize_below(100);
        let mut all = whole.clone();
        all.finalize_below(100);
        assert_eq!(told, all, "{history:?} cut at {cut}");
    }
}

#[test]
fn a_marker_of_an_old_epoch_or_coordinator_is_refused() {
    let mut states = ProducerStates::default();
    take(&mut states, Step::Data { id: 1, epoch: 1 }, 0);
    let check = |states: &ProducerStates, epoch, term, strictly| {
        states.check_marker(ProducerId(1), ProducerEpoch(epoch), term, strictly)
    };
    assert_eq!(check(&states, 0, 0, false), Err(ErrorCode::InvalidProducerEpoch));
    assert_eq!(check(&states, 1, 0, false), Ok(()));
    assert_eq!(check(&states, 1, 0, true), Err(ErrorCode::InvalidProducerEpoch), "it would not fence");
    assert_eq!(check(&states, 2, 0, true), Ok(()));
    take(&mut states, Step::Marker { id: 1, epoch: 2, committed: true }, 1);
    assert_eq!(check(&states, 2, 0, true), Ok(()), "written again");
    assert_eq!(check(&states, 2, -1, true), Err(ErrorCode::TransactionCoordinatorFenced));
    assert_eq!(states.check(&meta(1, 1, 1)), AppendDecision::Reject(ErrorCode::InvalidProducerEpoch));
    assert_eq!(states.check(&meta(1, 2, 3)), GAP);
    assert_eq!(states.check(&meta(1, 2, 0)), AppendDecision::Append);
}

#[test]
fn an_open_transaction_keeps_its_producer() {
    let mut states = ProducerStates::default();
    take(&mut states, Step::Data { id: 1, epoch: 0 }, 0);
    states.expire(1_000_000, 10);
    assert!(
        states.has_open_transaction(ProducerId(1), ProducerEpoch(0))
            && states.has_any_open_transaction(ProducerId(1))
    );
    assert!(!states.has_open_transaction(ProducerId(1), ProducerEpoch(1)));
    let guard = states.guard(ProducerId(1));
    take(&mut states, Step::Marker { id: 1, epoch: 0, committed: true }, 1);
    assert_ne!(states.guard(ProducerId(1)), guard);
    states.expire(1_000_000, 10);
    assert!(states.producers.is_empty());
}

#[test]
fn the_sequence_survives_the_truncation_of_any_number_of_batches() {
    let mut states = ProducerStates::default();
    for sequence in 0..30 {
        appended(&mut states, meta(1, 0, sequence), i64::from(sequence));
        states.finalize_below(i64::from(sequence).min(7));
    }
    for end in 7..30 {
        let mut truncated = states.clone();
        truncated.truncate_end(i64::from(end));
        for left in [truncated, states.as_of(i64::from(end))] {
            assert_eq!(left.check(&meta(1, 0, end)), AppendDecision::Append, "{end}");
            assert_eq!(left.check(&meta(1, 0, end + 1)), GAP, "{end}");
        }
    }
}

#[test]
fn undo_records_for_displaced_batches_are_limited() {
    let (mut states, first) = (ProducerStates::default(), meta(1, 0, 0));
    for base_sequence in 0..20_000 {
        states.apply(&BatchMeta { base_sequence, ..first }, i64::from(base_sequence), 5);
    }
    assert!(states.undo_log.len() <= 2 * DISPLACEMENTS_KEPT);
    assert_eq!(states.as_of(19_000).check(&meta(1, 0, 19_001)), GAP);
}

#[test]
fn the_last_marker_is_known_after_its_producer_has_expired_and_after_a_restart() {
    let mut states = ProducerStates::default();
    let mut transaction = |id, first, marker, committed| {
        let meta = BatchMeta { attributes: ringlog_wire::batch::TRANSACTIONAL, ..meta(id, 0, 0) };
        states.apply(&meta, first, 5);
        states.apply_marker(&meta, EndMarker { committed, coordinator_epoch: 0 }, marker, 5);
    };
    transaction(1, 0, 10, true);
    transaction(2, 11, 20, false);
    transaction(3, 21, 30, true);
    let restarted = |producers: &ProducerStates| {
        let key = ringlog_base::TopicPartition {
            topic: ringlog_base::TopicId([7; 16]),
            partition: ringlog_base::PartitionIndex(0),
        };
        let checkpoint = Checkpoint { producers: producers.as_of(40), durable: 40, ..Checkpoint::default() };
        Checkpoint::decode(checkpoint.encode(key).into(), key).unwrap().producers.dense_from()
    };
    assert_eq!(restarted(&states), 31);
    states.finalize_below(40);
    states.expire(100, 10);
    assert_eq!((states.count(), states.dense_from(), restarted(&states)), (0, 31, 31));
}

#[test]
fn a_truncation_of_finalized_records_leaves_the_transactions_of_its_offset_open() {
    let mut states = ProducerStates::default();
    for id in [1, 2] {
        let batch = BatchBuilder::new(Codec::None, 5).attributes(ringlog_wire::batch::TRANSACTIONAL);
        let batch = batch.producer(id, 0, 0).record(5, None, None).build();
        states.apply(&BatchMeta::read(&batch).unwrap(), id, 5);
    }
    let abort = EndMarker { committed: false, coordinator_epoch: 0 };
    let marker = BatchMeta::read(&abort.build(ProducerId(1), ProducerEpoch(0), 5)).unwrap();
    states.apply_marker(&marker, abort, 3, 5);
    states.finalize_below(4);
    states.truncate_end(2);
    assert_eq!(Vec::from_iter(states.producers.values().map(|it| it.open)), [Some(1), None]);
}
