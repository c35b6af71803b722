//! The requests that a node sends to another.

use super::fetch::ReplicaFetch;
use super::profile::{NodeProfile, PROFILE_BYTES};
use super::query::Query;
use super::range::{RANGE_WAIT_MS, RangeRead};
use super::txn_request::TxnRequest;
use crate::share;
use bytes::Bytes;
use ringlog_base::{Call, NodeId};
use ringlog_cluster::{Command, Heartbeat, LeaderMove};
use ringlog_mirror::call::MirrorCall;
use ringlog_security::Principal;
use ringlog_security::peers::{NONCE_BYTES, Nonce, Proof};
use ringlog_share::MemberKey;
use ringlog_share::call::ShareRequest;
use ringlog_wire::{DecodeError, Reader, Str, Writer};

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
/// (`shard/peers/introduction.rs`).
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
    /// These members of these share groups should not wait for records at the receiver.
    Recall(Vec<(Str, MemberKey)>),
    /// Sent only if a mirror exists.
    Mirror(MirrorCall),
    /// Asks for the receiver's work with the object store. Sent only if a topic was tiered.
    Backup {
        /// The sender has failed to save the metadata or to sweep, and the receiver should take over.
        hands_over: bool,
    },
    /// The active controller is about to take these partitions from the receiver.
    HandOver(Vec<LeaderMove>),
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
    HandOver = 20_017,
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
        PeerRequestKind::HandOver,
    ];

    #[must_use]
    pub fn of(key: i16) -> Option<PeerRequestKind> {
        PeerRequestKind::ALL.iter().copied().find(|kind| *kind as i16 == key)
    }
}

impl PeerRequest {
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
            PeerRequest::Hello(_) | PeerRequest::Raft { .. } | PeerRequest::HandOver(_) => 0,
            PeerRequest::Heartbeat(_) | PeerRequest::Txn(_) | PeerRequest::Backup { .. } => 0,
            PeerRequest::OperatorQuery(_) | PeerRequest::Relay(_) | PeerRequest::Mirror(_) => 0,
        }
    }
}
