//! The requests that a node sends to another.

use super::fetch::{ReplicaFetch, put_tagged};
use super::profile::{NodeProfile, PROFILE_BYTES};
use super::query::{Query, put_query, read_query};
use super::range::{RANGE_WAIT_MS, RangeRead};
use super::txn_request::TxnRequest;
use crate::share;
use bytes::Bytes;
use ringlog_base::Call;
use ringlog_base::{BrokerEpoch, NodeId};
use ringlog_cluster::{Command, Heartbeat, StuckFetch, Symptoms};
use ringlog_mirror::call::MirrorCall;
use ringlog_security::Principal;
use ringlog_security::peers::{NONCE_BYTES, Nonce, Proof};
use ringlog_share::MemberKey;
use ringlog_share::call::ShareRequest;
use ringlog_wire::collections::array;
use ringlog_wire::{DecodeError, Reader, Str, Writer};
use std::time::Duration;

/// The first request on a connection. It identifies both nodes, because the address may now belong to another node or
/// another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's cluster.
    pub cluster_id: Str,
    pub from: NodeId,
    /// The node that the sender expects at this address.
    pub to: NodeId,
    pub credentials: HelloCredentials,
    pub profile: NodeProfile,
    /// When the sender's process started, by its wall clock. It tells two processes with the same `node.id` apart. Only
    /// the first shard names it; 0 otherwise.
    pub started_ms: i64,
}

/// The credentials with which the sender of a `Hello` proves that it belongs to the cluster
/// (`shard/peers/introduction.rs`). Earlier builds ignore them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloCredentials {
    None,
    /// The first message of a node that has the cluster's secret.
    Nonce(Nonce),
    /// The second message: the proof that the sender has the cluster's secret.
    Proof(Proof),
}

/// The tags of the nonce, the proof and the profile, in `Hello` and in its reply.
const NONCE_TAG: u32 = 0;
const PROOF_TAG: u32 = 1;
const PROFILE_TAG: u32 = 2;
const STARTED_TAG: u32 = 3;

/// Encodes the tagged fields of a `Hello` or of its reply.
pub(super) fn put_hello_tags(
    w: &mut Writer,
    credentials: &HelloCredentials,
    profile: &NodeProfile,
    started_ms: i64,
) {
    let credentials = match credentials {
        HelloCredentials::None => None,
        HelloCredentials::Nonce(nonce) => Some((NONCE_TAG, nonce)),
        HelloCredentials::Proof(proof) => Some((PROOF_TAG, proof)),
    };
    let has_profile = *profile != NodeProfile::UNNAMED;
    w.uvarint(u32::from(credentials.is_some()) + u32::from(has_profile) + u32::from(started_ms != 0));
    if let Some((tag, bytes)) = credentials {
        w.uvarint(tag);
        w.uvarint(NONCE_BYTES as u32);
        w.raw(bytes);
    }
    if has_profile {
        w.uvarint(PROFILE_TAG);
        w.uvarint(PROFILE_BYTES);
        profile.encode(w);
    }
    if started_ms != 0 {
        w.uvarint(STARTED_TAG);
        w.uvarint(i64::BITS / 8);
        w.i64(started_ms);
    }
}

/// Decodes what `put_hello_tags` wrote.
pub(super) fn read_hello_tags(r: &mut Reader) -> Result<(HelloCredentials, NodeProfile, i64), DecodeError> {
    let (mut credentials, mut profile, mut started_ms) = (HelloCredentials::None, NodeProfile::UNNAMED, 0);
    r.tagged_fields(|tag, r| {
        let mut bytes = || r.take(NONCE_BYTES)?[..].try_into().map_err(|_| DecodeError::Length);
        match tag {
            NONCE_TAG => credentials = HelloCredentials::Nonce(bytes()?),
            PROOF_TAG => credentials = HelloCredentials::Proof(bytes()?),
            PROFILE_TAG => profile = NodeProfile::decode(r)?,
            STARTED_TAG => started_ms = r.i64()?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok((credentials, profile, started_ms))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    Hello(Hello),
    /// Messages of the metadata quorum, in order.
    Raft {
        from: NodeId,
        /// The messages, encoded by the `quorum` crate.
        messages: Vec<Bytes>,
    },
    /// Commands for the active controller, in order.
    Propose {
        commands: Vec<Command>,
    },
    /// Fetches committed entries of the metadata log.
    FetchMetadata {
        broker: NodeId,
        /// The index of the first entry that the broker doesn't have.
        from: u64,
        /// How long the response may wait for a new entry.
        wait_ms: i32,
    },
    Heartbeat(Heartbeat),
    /// Asks the receiver to connect back to the sender, so that the sender learns whether its own port is reachable.
    CallBack {
        broker: NodeId,
        /// Whether the sender has already found its port unreachable. The receiver then reports that to operators.
        is_port_closed: bool,
    },
    /// Fetches records of partitions that the receiver leads.
    Fetch(ReplicaFetch),
    /// Reads batches for the repair of a damaged log.
    Range(RangeRead),
    /// Transaction requests for partitions that the receiver leads. They are processed independently of each other.
    Txn(Vec<TxnRequest>),
    /// Calls about share groups to partitions that the receiver leads.
    Share(Vec<Call<ShareRequest>>),
    /// These members of these share groups should not wait for records at the receiver. Sent only if
    /// `__share_group_state` exists.
    Recall(Vec<(Str, MemberKey)>),
    /// Sent only if a mirror exists.
    Mirror(MirrorCall),
    /// Asks for the receiver's work with the object store. Sent only if a topic was tiered. 0.3.0 closes the connection.
    Backup {
        /// The sender has failed to save the metadata or to sweep, and the receiver should take over.
        hands_over: bool,
    },
    /// An operator's query about the state of the receiver.
    OperatorQuery(Query),
    /// A Kafka protocol request that the receiver answers as if a client had sent it.
    Relay(OperatorRequest),
}

/// A Kafka protocol request that the web UI makes for an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorRequest {
    /// The operator's principal and address. ACLs are checked against both.
    pub principal: Principal,
    pub host: Str,
    pub frame: Bytes,
}

/// The type of a request. Its value is the API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i16)]
pub enum PeerRequestKind {
    Hello = 20_000,
    Raft = 20_001,
    Propose = 20_002,
    FetchMetadata = 20_003,
    Heartbeat = 20_004,
    CallBack = 20_012,
    Fetch = 20_005,
    Txn = 20_006,
    OperatorQuery = 20_007,
    /// Replaces key 20,008, which had no principal. The key is new so that old nodes reject the request instead of
    /// ignoring its principal.
    Relay = 20_009,
    Range = 20_010,
    Share = 20_013,
    Recall = 20_014,
    Mirror = 20_015,
    Backup = 20_016,
}

impl PeerRequestKind {
    pub const ALL: &'static [PeerRequestKind] = &[
        PeerRequestKind::Hello,
        PeerRequestKind::Raft,
        PeerRequestKind::Propose,
        PeerRequestKind::FetchMetadata,
        PeerRequestKind::Heartbeat,
        PeerRequestKind::CallBack,
        PeerRequestKind::Fetch,
        PeerRequestKind::Range,
        PeerRequestKind::Txn,
        PeerRequestKind::Share,
        PeerRequestKind::Recall,
        PeerRequestKind::Mirror,
        PeerRequestKind::OperatorQuery,
        PeerRequestKind::Relay,
        PeerRequestKind::Backup,
    ];

    #[must_use]
    pub fn of(key: i16) -> Option<PeerRequestKind> {
        PeerRequestKind::ALL.iter().copied().find(|kind| *kind as i16 == key)
    }
}

impl PeerRequest {
    #[must_use]
    pub fn kind(&self) -> PeerRequestKind {
        match self {
            PeerRequest::Hello(_) => PeerRequestKind::Hello,
            PeerRequest::Raft { .. } => PeerRequestKind::Raft,
            PeerRequest::Propose { .. } => PeerRequestKind::Propose,
            PeerRequest::FetchMetadata { .. } => PeerRequestKind::FetchMetadata,
            PeerRequest::Heartbeat(_) => PeerRequestKind::Heartbeat,
            PeerRequest::CallBack { .. } => PeerRequestKind::CallBack,
            PeerRequest::Fetch(_) => PeerRequestKind::Fetch,
            PeerRequest::Range(_) => PeerRequestKind::Range,
            PeerRequest::Txn(_) => PeerRequestKind::Txn,
            PeerRequest::Share(_) => PeerRequestKind::Share,
            PeerRequest::Recall(_) => PeerRequestKind::Recall,
            PeerRequest::Backup { .. } => PeerRequestKind::Backup,
            PeerRequest::Mirror(_) => PeerRequestKind::Mirror,
            PeerRequest::OperatorQuery(_) => PeerRequestKind::OperatorQuery,
            PeerRequest::Relay(_) => PeerRequestKind::Relay,
        }
    }

    /// How long the receiver may hold the request before it responds, in milliseconds.
    #[must_use]
    pub fn wait_ms(&self) -> i32 {
        match self {
            PeerRequest::FetchMetadata { wait_ms, .. } => *wait_ms,
            PeerRequest::Fetch(fetch) => fetch.max_wait_ms,
            // Allow time for the receiver's connection attempt to time out first.
            PeerRequest::CallBack { .. } => 1000,
            PeerRequest::Range(_) => RANGE_WAIT_MS,
            PeerRequest::Share(_) | PeerRequest::Recall(_) => share::WAIT_MS,
            PeerRequest::Propose { commands } => commands.iter().map(Command::wait_ms).max().unwrap_or(0),
            PeerRequest::Hello(_) | PeerRequest::Raft { .. } => 0,
            PeerRequest::Heartbeat(_) | PeerRequest::Txn(_) | PeerRequest::Backup { .. } => 0,
            PeerRequest::OperatorQuery(_) | PeerRequest::Relay(_) | PeerRequest::Mirror(_) => 0,
        }
    }

    pub(super) fn encode(&self, w: &mut Writer) {
        match self {
            PeerRequest::Hello(Hello { cluster_id, from, to, credentials, profile, started_ms }) => {
                w.string(cluster_id, true);
                w.i32(from.0);
                w.i32(to.0);
                return put_hello_tags(w, credentials, profile, *started_ms);
            }
            PeerRequest::Raft { from, messages } => {
                w.i32(from.0);
                w.array_len(Some(messages.len()), true);
                messages.iter().for_each(|message| w.records(Some(std::slice::from_ref(message)), true));
            }
            PeerRequest::Propose { commands } => {
                w.array_len(Some(commands.len()), true);
                commands.iter().for_each(|command| command.encode(w));
            }
            PeerRequest::FetchMetadata { broker, from, wait_ms } => {
                w.i32(broker.0);
                w.i64(from.cast_signed());
                w.i32(*wait_ms);
            }
            PeerRequest::Heartbeat(beat) => return encode_heartbeat(beat, w),
            PeerRequest::CallBack { broker, is_port_closed } => {
                w.i32(broker.0);
                w.bool(*is_port_closed);
            }
            PeerRequest::Fetch(fetch) => return fetch.encode(w),
            PeerRequest::Range(read) => read.encode(w),
            PeerRequest::Backup { hands_over } => w.bool(*hands_over),
            PeerRequest::Mirror(call) => call.encode(w),
            PeerRequest::Share(calls) => share::encode_calls(calls, w),
            PeerRequest::Recall(members) => share::encode_recall(members, w),
            PeerRequest::Txn(all) => {
                w.array_len(Some(all.len()), true);
                all.iter().for_each(|request| request.encode(w));
            }
            PeerRequest::OperatorQuery(query) => return put_query(w, query),
            PeerRequest::Relay(OperatorRequest { principal, host, frame }) => {
                w.nullable_bytes(Some(principal.as_str().as_bytes()), true);
                w.string(host, true);
                w.nullable_bytes(Some(frame), true);
            }
        }
        w.no_tagged_fields();
    }

    /// Decodes the body of a request of this kind.
    pub(super) fn decode(kind: PeerRequestKind, r: &mut Reader) -> Result<Self, DecodeError> {
        let request = match kind {
            PeerRequestKind::Hello => {
                let (cluster_id, from, to) = (r.string(true)?.detached(), NodeId(r.i32()?), NodeId(r.i32()?));
                let (credentials, profile, started_ms) = read_hello_tags(r)?;
                return Ok(PeerRequest::Hello(Hello {
                    cluster_id,
                    from,
                    to,
                    credentials,
                    profile,
                    started_ms,
                }));
            }
            PeerRequestKind::Raft => {
                PeerRequest::Raft { from: NodeId(r.i32()?), messages: array(r, true, |r| r.bytes(true))? }
            }
            PeerRequestKind::Propose => PeerRequest::Propose { commands: array(r, true, Command::decode)? },
            PeerRequestKind::FetchMetadata => PeerRequest::FetchMetadata {
                broker: NodeId(r.i32()?),
                from: r.i64()?.cast_unsigned(),
                wait_ms: r.i32()?,
            },
            PeerRequestKind::Heartbeat => return decode_heartbeat(r).map(PeerRequest::Heartbeat),
            PeerRequestKind::CallBack => {
                PeerRequest::CallBack { broker: NodeId(r.i32()?), is_port_closed: r.bool()? }
            }
            PeerRequestKind::Fetch => return ReplicaFetch::decode(r).map(PeerRequest::Fetch),
            PeerRequestKind::Range => PeerRequest::Range(RangeRead::decode(r)?),
            PeerRequestKind::Backup => PeerRequest::Backup { hands_over: r.bool()? },
            PeerRequestKind::Mirror => PeerRequest::Mirror(MirrorCall::decode(r)?),
            PeerRequestKind::Share => PeerRequest::Share(array(r, true, share::decode_call)?),
            PeerRequestKind::Recall => PeerRequest::Recall(array(r, true, share::decode_recalled)?),
            PeerRequestKind::Txn => PeerRequest::Txn(array(r, true, TxnRequest::decode)?),
            PeerRequestKind::OperatorQuery => return read_query(r).map(PeerRequest::OperatorQuery),
            PeerRequestKind::Relay => PeerRequest::Relay(OperatorRequest {
                principal: Principal::from_text(read_long_text(r)?),
                host: r.string(true)?.detached(),
                frame: r.bytes(true)?,
            }),
        };
        r.skip_tagged_fields()?;
        Ok(request)
    }
}

/// Reads a text that may be longer than a Kafka string.
fn read_long_text(r: &mut Reader) -> Result<Str, DecodeError> {
    let bytes = r.bytes(true)?;
    std::str::from_utf8(&bytes).map(Str::from).map_err(|_| DecodeError::Value)
}

/// The tag of a heartbeat's symptoms.
const SYMPTOMS_TAG: u32 = 0;
const SEQUENCE_TAG: u32 = 1;

fn encode_heartbeat(beat: &Heartbeat, w: &mut Writer) {
    let Heartbeat { broker, epoch, applied, wants_fence, wants_shutdown, sequence, symptoms } = beat;
    w.i32(broker.0);
    w.i64(epoch.0);
    w.i64(applied.cast_signed());
    w.bool(*wants_fence);
    w.bool(*wants_shutdown);
    w.uvarint(2);
    put_tagged(w, SYMPTOMS_TAG, |w| {
        w.uvarint(u32::try_from(symptoms.disk_wait.as_millis()).unwrap_or(u32::MAX));
        w.array_len(Some(symptoms.stuck_fetches.len()), true);
        for StuckFetch { leader, is_in_sync } in &symptoms.stuck_fetches {
            w.i32(leader.0);
            w.bool(*is_in_sync);
        }
    });
    put_tagged(w, SEQUENCE_TAG, |w| w.i64(sequence.cast_signed()));
}

fn decode_heartbeat(r: &mut Reader) -> Result<Heartbeat, DecodeError> {
    let mut beat = Heartbeat {
        broker: NodeId(r.i32()?),
        epoch: BrokerEpoch(r.i64()?),
        applied: r.i64()?.cast_unsigned(),
        wants_fence: r.bool()?,
        wants_shutdown: r.bool()?,
        sequence: 0,
        symptoms: Symptoms::default(),
    };
    r.tagged_fields(|tag, r| {
        if tag == SYMPTOMS_TAG {
            let disk_wait = Duration::from_millis(r.uvarint()?.into());
            let stuck = |r: &mut Reader| Ok(StuckFetch { leader: NodeId(r.i32()?), is_in_sync: r.bool()? });
            beat.symptoms = Symptoms { disk_wait, stuck_fetches: array(r, true, stuck)? };
        } else if tag == SEQUENCE_TAG {
            beat.sequence = r.i64()?.cast_unsigned();
        }
        Ok(matches!(tag, SYMPTOMS_TAG | SEQUENCE_TAG))
    })?;
    Ok(beat)
}
