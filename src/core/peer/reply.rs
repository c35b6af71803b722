//! The responses that a node sends to another.

use super::fetch::{ReplicaFetchReply, put_tagged};
use super::profile::NodeProfile;
use super::query::{EncodedAnswer, put_answers, read_answers};
use super::range::RangeReply;
use super::request::{HelloCredentials, PeerRequestKind, put_hello_tags, read_hello_tags};
use super::txn_request::{PartitionErrors, decode_errors, encode_errors};
use crate::share;
use bytes::Bytes;
use ringlog_base::{ErrorCode, NodeId};
use ringlog_cluster::{CommandOutcome, HeartbeatReply};
use ringlog_metrics::condition::DemotionReason;
use ringlog_mirror::call::MirrorReply;
use ringlog_security::peers::{Nonce, Proof};
use ringlog_share::call::ShareReply;
use ringlog_wire::collections::array;
use ringlog_wire::{DecodeError, Reader, Str, Writer};

/// The tag of `HeartbeatReply::demotion`.
const DEMOTION_TAG: u32 = 0;

/// The response to `Hello`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloReply {
    /// The connection is accepted. If the caller sent proof of the cluster's secret, the reply has the receiver's
    /// proof.
    Accepted(Option<Proof>),
    /// The caller has to prove that it has the cluster's secret.
    Challenge(Nonce),
    /// The connection is rejected, because the caller expects a different node or cluster. The text is a human-readable
    /// reason.
    Rejected(Str),
}

/// The node that received the request is not the active controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotController {
    /// The active controller, if that node knows it.
    pub leader: Option<NodeId>,
}

/// The result of commands that were decided and committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposeReply {
    /// The outcome of each command, in order.
    pub outcomes: Vec<CommandOutcome>,
    /// The index in the metadata log up to which the commands are committed. A node that has applied this index sees
    /// their effects.
    pub index: u64,
}

/// Committed entries of the metadata log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataEntries {
    /// A snapshot with its index, if the requested entries are no longer kept.
    pub snapshot: Option<(u64, Bytes)>,
    /// The entries with their indexes, in order.
    pub entries: Vec<(u64, Bytes)>,
    /// The last committed index.
    pub committed: u64,
}

/// A response between nodes. Each variant answers the `PeerRequest` variant of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerReply {
    /// The response to `Hello`. The called node sends its profile only if it accepts the connection.
    Hello(HelloReply, NodeProfile),
    /// Confirms only that the messages have arrived.
    Raft,
    Propose(Result<ProposeReply, NotController>),
    FetchMetadata(Result<MetadataEntries, NotController>),
    Heartbeat(Result<HeartbeatReply, NotController>),
    /// Whether the receiver could connect back to the sender. `None` if it couldn't try.
    CallBack(Option<bool>),
    Fetch(ReplicaFetchReply),
    Range(RangeReply),
    /// One result for each `TxnRequest`, in order.
    Txn(Vec<PartitionErrors>),
    /// One reply for each call.
    Share(Vec<ShareReply>),
    Recall,
    Mirror(MirrorReply),
    Backup {
        /// Whether the broker saves the metadata for the cluster.
        is_on_duty: bool,
        /// The lowest epoch that the objects of its running uploads can have; `u64::MAX` without uploads.
        held_epoch: u64,
        /// The broker's clock.
        wall_ms: i64,
        /// The values of `Snapshot::DEFAULTS` in its configuration.
        defaults: Vec<String>,
    },
    /// The answers of the shards.
    OperatorQuery(Vec<EncodedAnswer>),
    /// The response frame; empty if the request has no response.
    Relay(Bytes),
}

impl PeerReply {
    #[must_use]
    pub fn kind(&self) -> PeerRequestKind {
        match self {
            PeerReply::Hello(..) => PeerRequestKind::Hello,
            PeerReply::Raft => PeerRequestKind::Raft,
            PeerReply::Propose(_) => PeerRequestKind::Propose,
            PeerReply::FetchMetadata(_) => PeerRequestKind::FetchMetadata,
            PeerReply::Heartbeat(_) => PeerRequestKind::Heartbeat,
            PeerReply::CallBack(_) => PeerRequestKind::CallBack,
            PeerReply::Fetch(_) => PeerRequestKind::Fetch,
            PeerReply::Range(_) => PeerRequestKind::Range,
            PeerReply::Txn(_) => PeerRequestKind::Txn,
            PeerReply::Share(_) => PeerRequestKind::Share,
            PeerReply::Recall => PeerRequestKind::Recall,
            PeerReply::Backup { .. } => PeerRequestKind::Backup,
            PeerReply::Mirror(_) => PeerRequestKind::Mirror,
            PeerReply::OperatorQuery(_) => PeerRequestKind::OperatorQuery,
            PeerReply::Relay(_) => PeerRequestKind::Relay,
        }
    }

    /// Appends the body. Records are not copied.
    pub(super) fn encode(&self, w: &mut Writer) {
        match self {
            PeerReply::Hello(reply, profile) => {
                let (why, credentials) = match reply {
                    HelloReply::Accepted(None) => (None, HelloCredentials::None),
                    HelloReply::Accepted(Some(proof)) => (None, HelloCredentials::Proof(*proof)),
                    HelloReply::Challenge(nonce) => (None, HelloCredentials::Nonce(*nonce)),
                    HelloReply::Rejected(why) => (Some(&**why), HelloCredentials::None),
                };
                w.nullable_string(why, true);
                return put_hello_tags(w, &credentials, profile, 0);
            }
            PeerReply::Raft => {}
            PeerReply::CallBack(reached) => w.i8(reached.map_or(-1, i8::from)),
            PeerReply::Propose(proposed) => {
                encode_if_controller(w, proposed, |w, ProposeReply { outcomes, index }| {
                    w.array_len(Some(outcomes.len()), true);
                    outcomes.iter().for_each(|outcome| outcome.encode(w));
                    w.i64(index.cast_signed());
                })
            }
            PeerReply::FetchMetadata(entries) => encode_if_controller(w, entries, encode_entries),
            PeerReply::Heartbeat(beat) => {
                encode_if_controller(w, beat, encode_heartbeat);
                if let Ok(HeartbeatReply { demotion: Some(reason), .. }) = beat {
                    w.uvarint(1);
                    return put_tagged(w, DEMOTION_TAG, |w| w.string(reason.name(), true));
                }
            }
            PeerReply::Fetch(fetched) => return fetched.encode(w),
            PeerReply::Range(reply) => reply.encode(w),
            PeerReply::Share(replies) => share::encode_replies(replies, w),
            PeerReply::Recall => {}
            PeerReply::Backup { is_on_duty, held_epoch, wall_ms, defaults } => {
                w.bool(*is_on_duty);
                w.i64(held_epoch.cast_signed());
                w.i64(*wall_ms);
                w.list(defaults, |w, it| w.string(it, true));
            }
            PeerReply::Mirror(reply) => reply.encode(w),
            PeerReply::Txn(errors) => encode_errors(errors, w),
            PeerReply::OperatorQuery(answers) => return put_answers(w, answers),
            PeerReply::Relay(frame) => w.records(Some(std::slice::from_ref(frame)), true),
        }
        w.no_tagged_fields();
    }

    /// Decodes the body of a response to a request of this kind.
    pub(super) fn decode(kind: PeerRequestKind, r: &mut Reader) -> Result<Self, DecodeError> {
        let reply = match kind {
            PeerRequestKind::Hello => {
                let why = r.nullable_string(true)?;
                let (credentials, profile, _) = read_hello_tags(r)?;
                let reply = match (why, credentials) {
                    (Some(why), _) => HelloReply::Rejected(why.detached()),
                    (None, HelloCredentials::None) => HelloReply::Accepted(None),
                    (None, HelloCredentials::Proof(proof)) => HelloReply::Accepted(Some(proof)),
                    (None, HelloCredentials::Nonce(nonce)) => HelloReply::Challenge(nonce),
                };
                return Ok(PeerReply::Hello(reply, profile));
            }
            PeerRequestKind::Raft => PeerReply::Raft,
            PeerRequestKind::CallBack => PeerReply::CallBack(match r.i8()? {
                -1 => None,
                reached @ (0 | 1) => Some(reached == 1),
                _ => return Err(DecodeError::Value),
            }),
            PeerRequestKind::Propose => PeerReply::Propose(decode_if_controller(r, |r| {
                Ok(ProposeReply {
                    outcomes: array(r, true, CommandOutcome::decode)?,
                    index: r.i64()?.cast_unsigned(),
                })
            })?),
            PeerRequestKind::FetchMetadata => {
                PeerReply::FetchMetadata(decode_if_controller(r, decode_entries)?)
            }
            PeerRequestKind::Heartbeat => {
                let (beat, mut demotion) = (decode_if_controller(r, decode_heartbeat)?, None);
                r.tagged_fields(|tag, r| {
                    if tag == DEMOTION_TAG {
                        demotion = DemotionReason::from_name(&r.string(true)?);
                    }
                    Ok(tag == DEMOTION_TAG)
                })?;
                return Ok(PeerReply::Heartbeat(beat.map(|beat| HeartbeatReply { demotion, ..beat })));
            }
            PeerRequestKind::Fetch => return Ok(PeerReply::Fetch(ReplicaFetchReply::decode(r)?)),
            PeerRequestKind::Range => PeerReply::Range(RangeReply::decode(r)?),
            PeerRequestKind::Share => PeerReply::Share(array(r, true, share::decode_reply)?),
            PeerRequestKind::Recall => PeerReply::Recall,
            PeerRequestKind::Backup => PeerReply::Backup {
                is_on_duty: r.bool()?,
                held_epoch: r.i64()?.cast_unsigned(),
                wall_ms: r.i64()?,
                defaults: array(r, true, |r| Ok(r.string(true)?.to_string()))?,
            },
            PeerRequestKind::Mirror => PeerReply::Mirror(MirrorReply::decode(r)?),
            PeerRequestKind::Txn => PeerReply::Txn(decode_errors(r)?),
            PeerRequestKind::OperatorQuery => return read_answers(r).map(PeerReply::OperatorQuery),
            PeerRequestKind::Relay => PeerReply::Relay(r.bytes(true)?),
        };
        r.skip_tagged_fields()?;
        Ok(reply)
    }
}

fn encode_if_controller<T>(
    w: &mut Writer,
    reply: &Result<T, NotController>,
    value: impl FnOnce(&mut Writer, &T),
) {
    w.bool(reply.is_ok());
    match reply {
        Ok(reply) => value(w, reply),
        Err(NotController { leader }) => w.i32(leader.map_or(-1, |leader| leader.0)),
    }
}

fn decode_if_controller<T>(
    r: &mut Reader,
    value: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Result<T, NotController>, DecodeError> {
    if r.bool()? {
        return Ok(Ok(value(r)?));
    }
    let leader = Some(NodeId(r.i32()?)).filter(|leader| leader.0 >= 0);
    Ok(Err(NotController { leader }))
}

fn encode_entries(w: &mut Writer, metadata: &MetadataEntries) {
    let MetadataEntries { snapshot, entries, committed } = metadata;
    w.bool(snapshot.is_some());
    if let Some((index, state)) = snapshot {
        w.i64(index.cast_signed());
        w.records(Some(std::slice::from_ref(state)), true);
    }
    w.array_len(Some(entries.len()), true);
    for (index, entry) in entries {
        w.i64(index.cast_signed());
        w.nullable_bytes(Some(entry), true);
    }
    w.i64(committed.cast_signed());
}

fn decode_entries(r: &mut Reader) -> Result<MetadataEntries, DecodeError> {
    let numbered = |r: &mut Reader| Ok((r.i64()?.cast_unsigned(), r.bytes(true)?));
    Ok(MetadataEntries {
        snapshot: if r.bool()? { Some(numbered(r)?) } else { None },
        entries: array(r, true, numbered)?,
        committed: r.i64()?.cast_unsigned(),
    })
}

fn encode_heartbeat(w: &mut Writer, reply: &HeartbeatReply) {
    let HeartbeatReply { error, fenced, may_shut_down, caught_up, .. } = reply;
    w.i16(error.code());
    w.bool(*fenced);
    w.bool(*may_shut_down);
    w.bool(*caught_up);
}

fn decode_heartbeat(r: &mut Reader) -> Result<HeartbeatReply, DecodeError> {
    Ok(HeartbeatReply {
        error: read_error(r)?,
        fenced: r.bool()?,
        may_shut_down: r.bool()?,
        caught_up: r.bool()?,
        demotion: None,
    })
}

/// Reads an error code. Decoding fails if this build doesn't know the code.
pub(super) fn read_error(r: &mut Reader) -> Result<ErrorCode, DecodeError> {
    ErrorCode::from_code(r.i16()?).ok_or(DecodeError::Value)
}
