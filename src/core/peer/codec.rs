//! The layouts of the bodies of requests and responses (`ringlog_wire::layout`).

use crate::fetch::put_tagged;
use crate::query::{put_answers, put_query, read_answers, read_query};
use crate::request::{put_hello_tags, read_hello_tags};
use crate::*;
use bytes::Bytes;
use ringlog_base::{NodeId, TopicPartition};
use ringlog_cluster::{Command, CommandOutcome, Heartbeat, HeartbeatReply, LeaderMove, StuckFetch, Symptoms};
use ringlog_metrics::condition::DemotionReason;
use ringlog_mirror::call::{
    GroupOffset, GroupOffsets, GroupStarts, MirrorCall, MirrorReply, PartitionReport,
};
use ringlog_mirror::reversal::LogOutline;
use ringlog_mirror::{Finding, Problem};
use ringlog_security::Principal;
use ringlog_share::call::MirroredStart;
use ringlog_wire::layout::{Absent, Codec, Decoded, Format};
use ringlog_wire::{DecodeError, Reader, Str, Writer, codec_or, enums, structs, values};
use std::time::Duration;

pub(crate) struct Peer;

impl Format for Peer {
    type Code = i8;
}

/// Strings that outlive the frame.
pub(crate) struct Detached;

impl Format for Detached {
    type Code = i8;
    const DETACHES: bool = true;
}

/// Like `enums!`, but the frame's header names the variant, and the body ends with tagged fields. The variants that use
/// these fields name their own encoder and decoder.
macro_rules! bodies {
    ($($type:ident {
        $($variant:ident $(($only:ident $(: $only_with:ty)?))? $({ $($field:ident $(: $with:ty)?),* })?,)*
    } with_tags |$w:ident, $r:ident| {
        $($tagged:ident($($part:ident),*): $put:expr, $get:expr;)*
    })*) => {
        $(impl $type {
            #[must_use]
            pub fn kind(&self) -> PeerRequestKind {
                match self {
                    $(Self::$variant { .. } => PeerRequestKind::$variant,)*
                    $(Self::$tagged(..) => PeerRequestKind::$tagged,)*
                }
            }

            pub(crate) fn encode(&self, $w: &mut Writer) {
                match self {
                    $(Self::$variant $(($only))? $({ $($field),* })? => {
                        $(<codec_or!($($only_with,)? Peer)>::put($w, $only);)?
                        $($(<codec_or!($($with,)? Peer)>::put($w, $field);)*)?
                    })*
                    $(Self::$tagged($($part),*) => return $put,)*
                }
                $w.no_tagged_fields();
            }

            pub(crate) fn decode(kind: PeerRequestKind, $r: &mut Reader) -> Decoded<Self> {
                let body = match kind {
                    $(PeerRequestKind::$variant => Self::$variant
                        $((<codec_or!($($only_with,)? Peer)>::get($r)?))?
                        $({ $($field: <codec_or!($($with,)? Peer)>::get($r)?),* })?,
                    )*
                    $(PeerRequestKind::$tagged => return $get,)*
                };
                $r.skip_tagged_fields()?;
                Ok(body)
            }
        })*
    };
}

bodies! {
    PeerRequest {
        Raft { from, messages: Uncopied },
        Propose { commands },
        FetchMetadata { broker, from, wait_ms },
        CallBack { broker, is_port_closed },
        Range(read),
        Txn(requests),
        Share(calls),
        Recall(members),
        Mirror(call),
        Backup { hands_over },
        HandOver(moves),
        Relay(request),
    } with_tags |w, r| {
        Hello(hello): put_hello(w, hello), read_hello(r);
        Heartbeat(beat): put_heartbeat(w, beat), read_heartbeat(r);
        Fetch(fetch): fetch.encode(w), ReplicaFetch::decode(r).map(Self::Fetch);
        OperatorQuery(query): put_query(w, query), read_query(r).map(Self::OperatorQuery);
    }
    PeerReply {
        Raft,
        Propose(result),
        FetchMetadata(result),
        CallBack(reached: Nullable),
        Range(reply),
        Txn(errors),
        Share(replies),
        Recall,
        Backup { is_on_duty, held_epoch, wall_ms, defaults },
        HandOver { is_complete },
        Relay(frame: Uncopied),
    } with_tags |w, r| {
        Hello(reply, profile): put_hello_reply(w, reply, profile), read_hello_reply(r);
        Heartbeat(result): put_heartbeat_reply(w, result), read_heartbeat_reply(r);
        Fetch(reply): reply.encode(w), ReplicaFetchReply::decode(r).map(Self::Fetch);
        Mirror(reply): put_mirror_reply(w, reply), read_mirror_reply(r);
        OperatorQuery(answers): put_answers(w, answers), read_answers(r).map(Self::OperatorQuery);
    }
}

enums! {
    Peer;
    RangeReply {
        0 Batches(batches: Uncopied),
        1 Deleted(upto),
        2 Damaged(upto),
        3 Absent,
        4 Unavailable,
    }
    TxnRequest {
        1 VerifyPartitions {
            coordinator, transactional_id: Detached, producer_id, producer_epoch, partitions: Detached, add_missing
        },
        2 WriteMarker { partition, producer_id, producer_epoch, committed, coordinator_epoch, raised },
    }
    MirroredStart {
        1 At(offset),
        2 Initial(offset),
        3 Deleted,
    }
    MirrorCall {
        1 Report { mirror },
        2 Commit { is_final, groups },
        3 Keep { mirror },
        4 StoreShares { is_final, groups },
        5 ListShares,
        6 FindMoved { groups },
        7 Outline { epochs },
        8 Rewind { log_ends },
        9 Findings { mirror },
        24 Raise { is_final, log_starts },
    }
}

structs! {
    Peer;
    TopicPartition { topic, partition }
    LeaderMove { partition, leader_epoch, successor }
    RangeRead { partition, offset }
    OperatorRequest { principal, host: Detached, frame }
    ProposeReply { outcomes, index }
    MetadataEntries { snapshot: Uncopied, entries, committed }

    // The absent fields follow as tagged fields.
    Heartbeat { broker, epoch, applied, wants_fence, wants_shutdown, sequence: Absent, symptoms: Absent }
    HeartbeatReply { error, fenced, may_shut_down, caught_up, demotion: Absent }
    Symptoms { disk_wait, stuck_fetches }
    StuckFetch { leader, is_in_sync }

    GroupStarts { group, topics }
    GroupOffsets { group, offsets }
    GroupOffset { partition, offset, leader_epoch, metadata }
    MirrorReply { partitions, findings, refused, stored, coordinators, outlines: Absent }
    LogOutline { partition, leader_epoch, start, end, epoch_end, newest_ms, is_compacted, uploaded_end }
    PartitionReport {
        partition, leader_epoch, log_end, replicated_end, source_end, lag_ms, tombstones_after_ms, last_producer,
        open_transactions, problem: Nullable
    }
    Finding { is_error, subject, text }
}

/// Bytes that may be long, and are therefore sent without a copy.
struct Uncopied;
/// An option without a flag in front. A null or -1 stands for `None`.
struct Nullable;

values! {
    Peer;
    Command: |w, it| it.encode(w), |r| Command::decode(r);
    CommandOutcome: |w, it| it.encode(w), |r| CommandOutcome::decode(r);
    NotController:
        |w, it| w.i32(it.leader.map_or(-1, |leader| leader.0)),
        |r| Ok(NotController { leader: Some(NodeId(r.i32()?)).filter(|leader| leader.0 >= 0) });
    Duration:
        |w, it| w.uvarint(u32::try_from(it.as_millis()).unwrap_or(u32::MAX)),
        |r| Ok(Duration::from_millis(r.uvarint()?.into()));
    // A principal may be longer than a Kafka string.
    Principal:
        |w, it| w.nullable_bytes(Some(it.as_str().as_bytes()), true),
        |r| Ok(Principal::from_text(Str::from_utf8(r.bytes(true)?).ok_or(DecodeError::Value)?.detached()));
    Bytes as Uncopied: |w, it| w.records(Some(std::slice::from_ref(it)), true), |r| Peer::get(r);
    Vec<Bytes> as Uncopied: |w, it| w.list(it, Uncopied::put), |r| Peer::get(r);
    Option<(u64, Bytes)> as Uncopied:
        |w, it| {
            w.bool(it.is_some());
            if let Some((index, bytes)) = it {
                Peer::put(w, index);
                Uncopied::put(w, bytes);
            }
        },
        |r| Peer::get(r);
    Option<bool> as Nullable:
        |w, it| w.i8(it.map_or(-1, i8::from)),
        |r| match r.i8()? {
            -1 => Ok(None),
            flag @ (0 | 1) => Ok(Some(flag == 1)),
            _ => Err(DecodeError::Value),
        };
    Option<Problem> as Nullable:
        |w, it| {
            w.bool(it.as_ref().is_some_and(|problem| problem.is_stop));
            w.nullable_string(it.as_ref().map(|problem| problem.text.as_str()), true);
        },
        |r| {
            let is_stop = r.bool()?;
            Ok(r.nullable_string(true)?.map(|text| Problem { is_stop, text: text.to_string() }))
        };
}

fn put_hello(w: &mut Writer, hello: &Hello) {
    w.string(&hello.cluster_id, true);
    Peer::put(w, &(hello.from, hello.to));
    put_hello_tags(w, &hello.credentials, &hello.profile, hello.started_ms);
}

fn read_hello(r: &mut Reader) -> Decoded<PeerRequest> {
    let (cluster_id, from, to) = Detached::get(r)?;
    let (credentials, profile, started_ms) = read_hello_tags(r)?;
    Ok(PeerRequest::Hello(Hello { cluster_id, from, to, credentials, profile, started_ms }))
}

fn put_hello_reply(w: &mut Writer, reply: &HelloReply, profile: &NodeProfile) {
    let (why, credentials) = match reply {
        HelloReply::Accepted(None) => (None, HelloCredentials::None),
        HelloReply::Accepted(Some(proof)) => (None, HelloCredentials::Proof(*proof)),
        HelloReply::Challenge(nonce) => (None, HelloCredentials::Nonce(*nonce)),
        HelloReply::Rejected(why) => (Some(&**why), HelloCredentials::None),
    };
    w.nullable_string(why, true);
    put_hello_tags(w, &credentials, profile, 0);
}

fn read_hello_reply(r: &mut Reader) -> Decoded<PeerReply> {
    let why = r.nullable_string(true)?;
    let (credentials, profile, _) = read_hello_tags(r)?;
    let reply = match (why, credentials) {
        (Some(why), _) => HelloReply::Rejected(why.detached()),
        (None, HelloCredentials::None) => HelloReply::Accepted(None),
        (None, HelloCredentials::Proof(proof)) => HelloReply::Accepted(Some(proof)),
        (None, HelloCredentials::Nonce(nonce)) => HelloReply::Challenge(nonce),
    };
    Ok(PeerReply::Hello(reply, profile))
}

/// The tags of a heartbeat.
const SYMPTOMS_TAG: u32 = 0;
const SEQUENCE_TAG: u32 = 1;

fn put_heartbeat(w: &mut Writer, beat: &Heartbeat) {
    Peer::put(w, beat);
    w.uvarint(2);
    put_tagged(w, SYMPTOMS_TAG, |w| Peer::put(w, &beat.symptoms));
    put_tagged(w, SEQUENCE_TAG, |w| Peer::put(w, &beat.sequence));
}

fn read_heartbeat(r: &mut Reader) -> Decoded<PeerRequest> {
    let mut beat: Heartbeat = Peer::get(r)?;
    r.tagged_fields(|tag, r| {
        match tag {
            SYMPTOMS_TAG => beat.symptoms = Peer::get(r)?,
            SEQUENCE_TAG => beat.sequence = Peer::get(r)?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(PeerRequest::Heartbeat(beat))
}

/// The tag of `HeartbeatReply::demotion`.
const DEMOTION_TAG: u32 = 0;

fn put_heartbeat_reply(w: &mut Writer, result: &Result<HeartbeatReply, NotController>) {
    Peer::put(w, result);
    let Ok(HeartbeatReply { demotion: Some(reason), .. }) = result else { return w.no_tagged_fields() };
    w.uvarint(1);
    put_tagged(w, DEMOTION_TAG, |w| w.string(reason.name(), true));
}

fn read_heartbeat_reply(r: &mut Reader) -> Decoded<PeerReply> {
    let result: Result<HeartbeatReply, NotController> = Peer::get(r)?;
    let mut demotion = None;
    r.tagged_fields(|tag, r| {
        if tag == DEMOTION_TAG {
            demotion = DemotionReason::from_name(&r.string(true)?);
        }
        Ok(tag == DEMOTION_TAG)
    })?;
    Ok(PeerReply::Heartbeat(result.map(|beat| HeartbeatReply { demotion, ..beat })))
}

/// The tag of `MirrorReply::outlines`.
const OUTLINES_TAG: u32 = 7;

fn put_mirror_reply(w: &mut Writer, reply: &MirrorReply) {
    Peer::put(w, reply);
    if reply.outlines.is_empty() {
        return w.no_tagged_fields();
    }
    w.uvarint(1);
    put_tagged(w, OUTLINES_TAG, |w| Peer::put(w, &reply.outlines));
}

fn read_mirror_reply(r: &mut Reader) -> Decoded<PeerReply> {
    let mut reply: MirrorReply = Peer::get(r)?;
    r.tagged_fields(|tag, r| {
        if tag == OUTLINES_TAG {
            reply.outlines = Peer::get(r)?;
        }
        Ok(tag == OUTLINES_TAG)
    })?;
    Ok(PeerReply::Mirror(reply))
}
