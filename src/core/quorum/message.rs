//! The encoding of messages between the quorum's nodes: the `raft` crate's messages, `RequestLog` and `LeaderLog` for
//! the recovery of a damaged log, and `Members`, by which a node learns that it is no longer a voter.
//!
//! The decoder never allocates more than the bytes that are present.

use super::effects::{LogEntry, Snapshot};
use super::log_file::{put_entries, put_snapshot, read_entries, read_snapshot};
use super::mem_log::{from_raft, snapshot_from_raft, snapshot_to_raft, to_raft};
use super::members::{QuorumMembers, put_members, read_members};
use bytes::Bytes;
use raft::eraftpb::{self, EntryType, MessageType};
use ringlog_wire::{DecodeError, Reader, Writer};

const VERSION: i8 = 2;
/// The layout of messages without members.
const VERSION_WITHOUT_MEMBERS: i8 = 1;
const REQUEST_LOG: i8 = 0;
const LEADER_LOG: i8 = 1;
const MEMBERS: i8 = 12;
const REJECT: i8 = 1;
const TRANSFER: i8 = 2;
const SNAPSHOT: i8 = 4;
/// How the `raft` crate marks an election that the leader requested.
const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// The `raft` crate's messages that are sent to other nodes, each with its type byte.
const KINDS: &[(i8, MessageType)] = &[
    (2, MessageType::MsgAppend),
    (3, MessageType::MsgAppendResponse),
    (4, MessageType::MsgRequestVote),
    (5, MessageType::MsgRequestVoteResponse),
    (6, MessageType::MsgSnapshot),
    (7, MessageType::MsgHeartbeat),
    (8, MessageType::MsgHeartbeatResponse),
    (9, MessageType::MsgTimeoutNow),
    (10, MessageType::MsgRequestPreVote),
    (11, MessageType::MsgRequestPreVoteResponse),
];

#[derive(Debug, PartialEq)]
pub(super) enum Message {
    /// A message of the `raft` crate.
    Raft(Box<eraftpb::Message>),
    /// A voter with a damaged log requests the leader's log.
    RequestLog,
    /// The committed part of the leader's log.
    LeaderLog(LeaderLog),
    /// The current members. Sent to a node that campaigns without being a member, and in response to `RequestLog` by
    /// a node that is not the acting leader.
    Members(QuorumMembers),
}

/// A leader's log.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LeaderLog {
    pub(super) term: u64,
    pub(super) commit: u64,
    /// The members that the log began with, before any snapshot.
    pub(super) members: QuorumMembers,
    pub(super) snapshot: Option<Snapshot>,
    /// The entries from the snapshot, or from the start of the log, up to the last committed entry.
    pub(super) entries: Vec<LogEntry>,
}

impl Message {
    /// Encodes the message. `None` for a message that never leaves its node.
    pub(super) fn encode(&self) -> Option<Bytes> {
        let mut w = Writer::new();
        let old = self.names_no_members();
        w.i8(if old { VERSION_WITHOUT_MEMBERS } else { VERSION });
        match self {
            Message::RequestLog => w.i8(REQUEST_LOG),
            Message::Members(members) => {
                w.i8(MEMBERS);
                put_members(&mut w, members);
            }
            Message::LeaderLog(whole) => {
                w.i8(LEADER_LOG);
                w.i64(whole.term.cast_signed());
                w.i64(whole.commit.cast_signed());
                put_members(&mut w, &whole.members);
                w.bool(whole.snapshot.is_some());
                if let Some(snapshot) = &whole.snapshot {
                    put_snapshot(&mut w, snapshot);
                }
                put_entries(&mut w, &whole.entries, false);
            }
            Message::Raft(message) => {
                let (kind, _) = KINDS.iter().find(|(_, kind)| *kind == message.get_msg_type())?;
                w.i8(*kind);
                put_raft(&mut w, message, old);
            }
        }
        Some(w.into_pieces().concat().into())
    }

    fn names_no_members(&self) -> bool {
        match self {
            Message::RequestLog => true,
            Message::LeaderLog(_) | Message::Members(_) => false,
            Message::Raft(message) => {
                let changes = |entry: &eraftpb::Entry| entry.get_entry_type() != EntryType::EntryNormal;
                !has_snapshot(message) && !message.entries.iter().any(changes)
            }
        }
    }

    /// Decodes what `encode` wrote.
    pub(super) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes.clone());
        let old = match r.i8()? {
            VERSION => false,
            VERSION_WITHOUT_MEMBERS => true,
            _ => return Err(DecodeError::Version),
        };
        let message = match r.i8()? {
            REQUEST_LOG => Message::RequestLog,
            MEMBERS if !old => Message::Members(read_members(&mut r)?),
            LEADER_LOG if !old => {
                let (term, commit) = (r.i64()?.cast_unsigned(), r.i64()?.cast_unsigned());
                let members = read_members(&mut r)?;
                let snapshot = if r.bool()? { Some(read_snapshot(&mut r)?) } else { None };
                Message::LeaderLog(LeaderLog {
                    term,
                    commit,
                    members,
                    snapshot,
                    entries: read_entries(&mut r, false)?,
                })
            }
            kind => {
                let known = KINDS.iter().find(|(byte, _)| *byte == kind);
                let (_, kind) = known.ok_or(DecodeError::Value)?;
                Message::Raft(Box::new(read_raft(&mut r, *kind, old)?))
            }
        };
        r.finish()?;
        Ok(message)
    }
}

fn has_snapshot(message: &eraftpb::Message) -> bool {
    message.has_snapshot() && message.get_snapshot().get_metadata().index > 0
}

fn put_raft(w: &mut Writer, message: &eraftpb::Message, old: bool) {
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    numbers.iter().for_each(|number| w.i64(number.cast_signed()));
    let has_snapshot = has_snapshot(message);
    let flag = |set: bool, flag: i8| if set { flag } else { 0 };
    let transfer = message.context == TRANSFER_CONTEXT;
    w.i8(flag(message.reject, REJECT) | flag(transfer, TRANSFER) | flag(has_snapshot, SNAPSHOT));
    if has_snapshot {
        put_snapshot(w, &snapshot_from_raft(message.get_snapshot()));
    }
    let entries: Vec<LogEntry> = message.entries.iter().cloned().map(from_raft).collect();
    put_entries(w, &entries, old);
}

fn read_raft(r: &mut Reader, kind: MessageType, old: bool) -> Result<eraftpb::Message, DecodeError> {
    let mut message = eraftpb::Message::default();
    message.set_msg_type(kind);
    message.term = r.i64()?.cast_unsigned();
    message.log_term = r.i64()?.cast_unsigned();
    message.index = r.i64()?.cast_unsigned();
    message.commit = r.i64()?.cast_unsigned();
    message.commit_term = r.i64()?.cast_unsigned();
    message.reject_hint = r.i64()?.cast_unsigned();
    let flags = r.i8()?;
    if flags & !(REJECT | TRANSFER | SNAPSHOT) != 0 {
        return Err(DecodeError::Value);
    }
    message.reject = flags & REJECT != 0;
    if flags & TRANSFER != 0 {
        message.context = TRANSFER_CONTEXT.to_vec().into();
    }
    if flags & SNAPSHOT != 0 && old {
        return Err(DecodeError::Version);
    }
    if flags & SNAPSHOT != 0 {
        let snapshot = read_snapshot(r)?;
        if snapshot.index == 0 {
            return Err(DecodeError::Value);
        }
        message.set_snapshot(snapshot_to_raft(&snapshot));
    }
    let entries = read_entries(r, old)?;
    message.set_entries(entries.iter().map(to_raft).collect::<Vec<_>>().into());
    Ok(message)
}

/// Decodes a message and encodes it again, for fuzzing.
///
/// # Errors
/// The bytes are not a message.
pub fn check(bytes: &Bytes) -> Result<Option<Bytes>, DecodeError> {
    Message::decode(bytes).map(|message| message.encode())
}
