//! Tests that drive a replica with events.

use super::*;
use crate::call::Produced;
use crate::{Append, AppendOrigin, AssignedReplica, Durability, DurableEnd};
use ringlog_base::{BrokerEpoch, LeaderEpoch, PartitionEpoch, ReplyTo, ShardId};
use ringlog_log::epochs::EpochCache;
use ringlog_wire::batch::{
    BatchBuilder, ClientRules, Codec, RecordRequirements, ValidBatch, validate_client_batch,
};
use ringlog_wire::batch::{BatchMeta, BatchTimestamps};

mod comparison;
mod followers;
mod following;
mod transactions;

const NOW: i64 = 1_000_000;

const RULES: Rules = Rules { after_max_ms: 1000, producer_expiry_ms: 86_400_000, ..Rules::SAMPLE };

/// The only replica of a partition, as its leader.
fn leader(rules: Rules) -> Replica {
    let mut replica = Replica::new(NodeId(1), rules, RecoveredState::default());
    let id = NodeId(1);
    let assignment = Box::new(Assignment {
        leader: Some(id),
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        replicas: vec![AssignedReplica { id, broker_epoch: BrokerEpoch(-1), is_active: true }],
        isr: vec![id],
        elr: Vec::new(),
        unclean_epoch: None,
        barred: Vec::new(),
        is_withdrawn: false,
        was_stopped_cleanly: false,
        writer: crate::Writer::Clients,
        registered: true,
    });
    replica.step(ReplicaEvent::Assigned { assignment, now_ms: NOW }, &mut ReplicaEffects::default());
    replica
}

/// Returns the leader's reply to a batch, and the append if the batch was accepted.
fn produce(leader: &mut Replica, batch: &BatchBuilder) -> (Produced, Option<Append>) {
    let bytes = batch.build();
    let ValidBatch { meta, contents } =
        validate_client_batch(&bytes, &ClientRules { zstd_allowed: true }).unwrap();
    let reply_to = ReplyTo { shard: ShardId(0), set: 1, index: 0 };
    let (acks, deadline_ms, origin) = (-1, NOW + 1000, AppendOrigin::Client);
    let bytes = bytes.len();
    let event =
        ReplicaEvent::Produce { reply_to, origin, acks, meta, bytes, contents, now_ms: NOW, deadline_ms };
    let mut out = ReplicaEffects::default();
    leader.step(event, &mut out);
    (out.replies.pop().expect("the reply doesn't wait").1, out.append)
}

fn at(timestamps: &[i64]) -> BatchBuilder {
    timestamps
        .iter()
        .fold(BatchBuilder::new(Codec::None, timestamps[0]), |b, &t| b.record(t, Some(b"k"), Some(b"v")))
}

#[test]
fn every_timestamp_of_a_batch_is_checked() {
    let mut leader = leader(RULES);
    let (rejected, append) = produce(&mut leader, &at(&[NOW, NOW + 5000]));
    assert_eq!((rejected.error, append), (ErrorCode::InvalidTimestamp, None));
    assert_eq!((rejected.base_offset, rejected.log_start_offset), (-1, 0));
    let requirements =
        RecordRequirements { key_required: false, timestamp_range: Some((NOW - i64::MAX, NOW + 1000)) };
    assert_eq!(rejected.invalid_records.unwrap().requirements, requirements);
    assert_eq!(produce(&mut leader, &at(&[NOW, -1])).0.error, ErrorCode::None);
}

#[test]
fn a_keyless_record_is_refused_where_the_topic_is_compacted() {
    let keyless = at(&[NOW]).record(NOW, None, Some(b"v"));
    assert_eq!(produce(&mut leader(RULES), &keyless).0.error, ErrorCode::None);
    let compacted = Rules { compacted: true, ..RULES };
    let (rejected, _) = produce(&mut leader(compacted), &keyless);
    assert_eq!(rejected.error, ErrorCode::InvalidRecord);
    assert!(rejected.invalid_records.unwrap().requirements.key_required);
    assert_eq!(produce(&mut leader(compacted), &at(&[NOW])).0.error, ErrorCode::None);
}

#[test]
fn a_batch_that_is_too_large_names_no_log_start() {
    let large = BatchBuilder::new(Codec::None, NOW).record(NOW, None, Some(&[0; 2000]));
    let (rejected, _) = produce(&mut leader(RULES), &large);
    assert_eq!((rejected.error, rejected.log_start_offset), (ErrorCode::MessageTooLarge, -1));
    let small_segments = Rules { max_message_bytes: 1 << 30, segment_bytes: 1000, ..RULES };
    let (rejected, _) = produce(&mut leader(small_segments), &large);
    assert_eq!((rejected.error, rejected.log_start_offset), (ErrorCode::RecordListTooLarge, -1));
}

#[test]
fn the_leader_corrects_the_timestamps_of_the_header() {
    let mut leader = leader(RULES);
    assert_eq!(produce(&mut leader, &at(&[NOW, NOW + 5])).1.unwrap().timestamps, None);
    let claims = at(&[NOW, NOW + 5]).attributes(1 << 3);
    let timestamps = BatchTimestamps { append_time: false, max_timestamp: NOW + 5 };
    assert_eq!(produce(&mut leader, &claims).1.unwrap().timestamps, Some(timestamps));
    leader.set_rules(Rules { append_time: true, ..RULES });
    let (produced, append) = produce(&mut leader, &at(&[5]));
    assert_eq!(produced.log_append_time_ms, NOW);
    assert_eq!(append.unwrap().timestamps, Some(BatchTimestamps { append_time: true, max_timestamp: NOW }));
}
