//! The file format of the quorum's log: frames of whole blocks, each chained to the previous one.
//!
//! A frame consists of the length of its body (u32), a CRC-32C of what follows up to the end of the body (u32), the CRC
//! of the previous frame (u32, 0 for the first), the body, and zeros up to the end of the block. Because a frame
//! contains the CRC of its predecessor, it can be checked by itself. This distinguishes damage in the middle of the
//! file from a torn end.
//!
//! A body consists of the version, the node ID, the members that the log began with, the term, the vote, the commit
//! index, the last index of the log after this frame, a snapshot if the log starts over from one, and entries. Entries
//! replace everything that the log had from their index on.
//!
//! The commit index of a frame that changes the members covers the previous change of the members: a leader applies one
//! change before it proposes the next, and sends its commit index along. So a voter that starts from its file misses at
//! most one change.

use super::effects::{LogEntry, Snapshot};
use super::members::{QuorumMembers, put_members, read_members};
use bytes::Bytes;
use ringlog_base::NodeId;
use ringlog_base::limits::{BLOCK_BYTES, SECTOR_BYTES};
use ringlog_wire::{DecodeError, Reader, Writer};
use std::fmt;

/// Version of the body's layout.
const VERSION: i8 = 2;
/// Length of the header before the body.
pub(super) const HEAD_BYTES: usize = 12;

/// The Raft state that is stored in every frame of the log file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FrameState {
    pub(super) node: NodeId,
    pub(super) members: QuorumMembers,
    pub(super) term: u64,
    pub(super) vote: Option<NodeId>,
    pub(super) commit: u64,
    pub(super) last: u64,
}

/// Why a log can't be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogFileError {
    /// A frame with a valid CRC has content that this build doesn't know, or that contradicts the frames before it.
    Unknown {
        /// Where the frame begins.
        position: usize,
    },
    /// The file begins with something that is not a frame, or has a frame of a layout that is no longer read.
    Foreign,
    /// The log belongs to another node.
    OtherNode(NodeId),
}

impl fmt::Display for LogFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogFileError::Unknown { position } => write!(
                f,
                "the frame at byte {position} has unknown data; it seems to be from a newer version of Ringlog"
            ),
            LogFileError::Foreign => {
                f.write_str("it is damaged, or was written by a build that is no longer supported")
            }
            LogFileError::OtherNode(node) => write!(f, "it is the log of node {node}"),
        }
    }
}

/// A damaged frame that was once written completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Where the frame begins.
    pub position: usize,
    /// The last index that the log had before the damage, as far as it is known.
    pub last: u64,
    /// Whether no valid frame follows. `last` is then an estimate.
    pub is_at_end: bool,
}

/// The content of a log file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogContent {
    /// The members that the log began with, before any snapshot; empty if the log is empty.
    pub members: QuorumMembers,
    /// The last known term.
    pub term: u64,
    /// The node that this voter voted for in that term.
    pub vote: Option<NodeId>,
    /// The last known commit index.
    pub commit: u64,
    /// The snapshot that the log begins with.
    pub snapshot: Option<Snapshot>,
    /// The entries after the snapshot, up to the damage if there is any.
    pub entries: Vec<LogEntry>,
    /// CRC of the last frame.
    pub last_crc: u32,
    /// Where to write the next frame.
    pub end: usize,
    /// Set if entries are missing that this voter may have acknowledged.
    pub damage: Option<Damage>,
}

/// Encodes one frame, padded to whole blocks. Returns it with its CRC.
pub(super) fn encode_frame(
    state: &FrameState,
    snapshot: Option<&Snapshot>,
    entries: &[LogEntry],
    last_crc: u32,
) -> (Bytes, u32) {
    let mut w = Writer::new();
    w.i8(VERSION);
    w.i32(state.node.0);
    put_members(&mut w, &state.members);
    w.i64(state.term.cast_signed());
    w.i32(state.vote.map_or(-1, |vote| vote.0));
    w.i64(state.commit.cast_signed());
    w.i64(state.last.cast_signed());
    w.bool(snapshot.is_some());
    if let Some(snapshot) = snapshot {
        put_snapshot(&mut w, snapshot);
    }
    put_entries(&mut w, entries, false);
    let body = w.into_pieces();
    let length: usize = body.iter().map(Bytes::len).sum();
    let mut bytes = Vec::with_capacity((HEAD_BYTES + length).next_multiple_of(BLOCK_BYTES));
    bytes.extend_from_slice(&u32::try_from(length).expect("a frame is below 4 GiB").to_be_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&last_crc.to_be_bytes());
    body.iter().for_each(|piece| bytes.extend_from_slice(piece));
    let crc = crc32c::crc32c(&bytes[8..]);
    bytes[4..8].copy_from_slice(&crc.to_be_bytes());
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    (bytes.into(), crc)
}

pub(super) fn put_snapshot(w: &mut Writer, snapshot: &Snapshot) {
    w.i64(snapshot.index.cast_signed());
    w.i64(snapshot.term.cast_signed());
    w.i32(i32::try_from(snapshot.data.len()).expect("a snapshot is below 2 GiB"));
    w.shared(snapshot.data.clone());
    put_members(w, &snapshot.members);
}

pub(super) fn read_snapshot(r: &mut Reader) -> Result<Snapshot, DecodeError> {
    let (index, term) = (r.i64()?.cast_unsigned(), r.i64()?.cast_unsigned());
    let data = r.bytes(false)?;
    let members = read_members(r)?;
    if members.index > index || members.all.is_empty() {
        return Err(DecodeError::Value);
    }
    Ok(Snapshot { index, term, data, members })
}

/// Writes entries. Their indexes are consecutive, so only the first index is stored. The `old` layout has no members.
pub(super) fn put_entries(w: &mut Writer, entries: &[LogEntry], old: bool) {
    w.i32(i32::try_from(entries.len()).expect("a log in memory has fewer than 2^31 entries"));
    w.i64(entries.first().map_or(0, |entry| entry.index).cast_signed());
    for entry in entries {
        w.i64(entry.term.cast_signed());
        w.i32(i32::try_from(entry.data.len()).expect("an entry is below 2 GiB"));
        w.shared(entry.data.clone());
        if old {
            continue;
        }
        w.bool(entry.members.is_some());
        if let Some(members) = &entry.members {
            put_members(w, members);
        }
    }
}

/// Reads entries. The `old` layout has no members.
pub(super) fn read_entries(r: &mut Reader, old: bool) -> Result<Vec<LogEntry>, DecodeError> {
    let count = r.array_len(false)?.ok_or(DecodeError::Length)?;
    let first = r.i64()?.cast_unsigned();
    let mut entries = Vec::new();
    for nth in 0..count as u64 {
        let index = first.checked_add(nth).filter(|index| *index > 0).ok_or(DecodeError::Value)?;
        let (term, data) = (r.i64()?.cast_unsigned(), r.bytes(false)?);
        let members =
            if !old && r.bool()? { Some(QuorumMembers { index, ..read_members(r)? }) } else { None };
        if members.as_ref().is_some_and(|members| members.all.is_empty() || !data.is_empty()) {
            return Err(DecodeError::Value);
        }
        entries.push(LogEntry { index, term, data, members });
    }
    Ok(entries)
}

pub(super) struct Frame {
    pub(super) crc: u32,
    pub(super) previous_crc: u32,
    pub(super) body: Bytes,
}

/// Reads the header of a frame: the length of the body, the frame's CRC, and the CRC of the previous frame.
fn read_header(bytes: &[u8], position: usize) -> Option<(usize, u32, u32)> {
    let number = |at: usize| Some(u32::from_be_bytes(*bytes.get(position + at..)?.first_chunk()?));
    Some((usize::try_from(number(0)?).ok()?, number(4)?, number(8)?))
}

/// The frame at a position, if it is complete and its CRC is valid.
pub(super) fn frame_at(bytes: &Bytes, position: usize) -> Option<Frame> {
    let (length, crc, previous_crc) = read_header(bytes, position)?;
    let start = position + HEAD_BYTES;
    let covered = bytes.get(position + 8..start.checked_add(length)?)?;
    (length > 0 && crc == crc32c::crc32c(covered)).then(|| Frame {
        crc,
        previous_crc,
        body: bytes.slice(start..start + length),
    })
}

/// Whether a frame may be torn, which requires at least one of its sectors to be missing.
fn is_torn(frame: &[u8]) -> bool {
    let Some((length, ..)) = read_header(frame, 0) else { return true };
    let Some(frame) = frame.get(..HEAD_BYTES.saturating_add(length)) else { return true };
    // The end of a valid body may consist of a few zeros.
    let missing = |sector: &[u8]| sector.len() >= 16 && sector.iter().all(|byte| *byte == 0);
    length == 0 || frame.chunks(SECTOR_BYTES).any(missing)
}

struct Body {
    state: FrameState,
    snapshot: Option<Snapshot>,
    entries: Vec<LogEntry>,
}

fn decode_body(bytes: &Bytes) -> Result<Body, DecodeError> {
    let mut r = Reader::new(bytes.clone());
    if r.i8()? != VERSION {
        return Err(DecodeError::Version);
    }
    let node = NodeId(r.i32()?);
    let members = read_members(&mut r)?;
    let (term, vote) = (r.i64()?.cast_unsigned(), NodeId(r.i32()?));
    let (commit, last) = (r.i64()?.cast_unsigned(), r.i64()?.cast_unsigned());
    let vote = (vote.0 >= 0).then_some(vote);
    let snapshot = if r.bool()? { Some(read_snapshot(&mut r)?) } else { None };
    let entries = read_entries(&mut r, false)?;
    r.finish()?;
    Ok(Body { state: FrameState { node, members, term, vote, commit, last }, snapshot, entries })
}

impl LogContent {
    /// The members at the end of the log, committed or not; empty if the log is empty.
    #[must_use]
    pub fn newest_members(&self) -> &QuorumMembers {
        let begin = self.snapshot.as_ref().map_or(&self.members, |snapshot| &snapshot.members);
        self.entries.iter().rev().find_map(|entry| entry.members.as_ref()).unwrap_or(begin)
    }

    /// The last index that was recovered.
    #[must_use]
    pub fn last(&self) -> u64 {
        let begin = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        self.entries.last().map_or(begin, |entry| entry.index)
    }

    /// Adds the content of a frame. Returns false if it contradicts what was read before.
    fn add_frame(&mut self, body: Body) -> bool {
        if let Some(snapshot) = body.snapshot {
            self.entries.clear();
            self.snapshot = Some(snapshot);
        }
        if let Some(first) = body.entries.first() {
            let begin = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
            if first.index <= begin || first.index > self.last() + 1 {
                return false;
            }
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(body.entries);
        }
        self.set_state(body.state);
        self.commit <= self.last()
    }

    fn set_state(&mut self, state: FrameState) {
        (self.members, self.term, self.vote) = (state.members, state.term, state.vote);
        self.commit = state.commit;
    }
}

/// Encodes a log as a file of one frame.
#[must_use]
pub fn encode_log(log: &LogContent, node: NodeId) -> Bytes {
    let LogContent { members, term, vote, commit, .. } = log.clone();
    let state = FrameState { node, members, term, vote, commit, last: log.last() };
    encode_frame(&state, log.snapshot.as_ref(), &log.entries, 0).0
}

/// Reads a log. A torn last frame is ignored, because nothing in it was ever acknowledged.
///
/// # Errors
/// The file is not a log of this node that this build can read.
pub fn read_log(bytes: &Bytes, node: NodeId) -> Result<LogContent, LogFileError> {
    let mut log = LogContent::default();
    while let Some(frame) = frame_at(bytes, log.end).filter(|frame| frame.previous_crc == log.last_crc) {
        if frame.body[0].cast_signed() < VERSION {
            return Err(LogFileError::Foreign);
        }
        let unknown = LogFileError::Unknown { position: log.end };
        let body = decode_body(&frame.body).map_err(|_| unknown.clone())?;
        if body.state.node != node {
            return Err(LogFileError::OtherNode(body.state.node));
        }
        if !log.add_frame(body) {
            return Err(unknown);
        }
        log.last_crc = frame.crc;
        log.end = (log.end + HEAD_BYTES + frame.body.len()).next_multiple_of(BLOCK_BYTES);
    }
    find_later_frames(bytes, node, &mut log);
    if log.damage.is_some() || is_blank(bytes, log.end) {
        return Ok(log);
    }
    // A file that doesn't even begin like a frame was written by something else.
    if log.end == 0 && !begins_like_frame(bytes) {
        return Err(LogFileError::Foreign);
    }
    // The last frame was once complete, so it may have held an acknowledged entry or vote. After a rewrite, the last
    // frame is the only frame.
    if !is_torn(&bytes[log.end..]) {
        log.damage = Some(Damage { position: log.end, last: log.last() + 1, is_at_end: true });
    }
    Ok(log)
}

/// Whether no frame was ever written at a position.
fn is_blank(bytes: &[u8], position: usize) -> bool {
    bytes.iter().skip(position).take(HEAD_BYTES).all(|byte| *byte == 0)
}

/// Whether the file's first bytes look like a frame, even if the frame isn't valid.
fn begins_like_frame(bytes: &Bytes) -> bool {
    bytes.get(8..=HEAD_BYTES).is_none_or(|head| head == [0, 0, 0, 0, VERSION.cast_unsigned()])
}

/// Looks for valid frames after an invalid frame. They have the voter's later term and vote, but can't restore the lost
/// entries.
fn find_later_frames(bytes: &Bytes, node: NodeId, log: &mut LogContent) {
    let position = log.end;
    let mut last = log.last();
    let mut found = false;
    for at in (position + BLOCK_BYTES..bytes.len()).step_by(BLOCK_BYTES) {
        let Some(body) = frame_at(bytes, at).and_then(|frame| decode_body(&frame.body).ok()) else {
            continue;
        };
        if body.state.node == node {
            found = true;
            last = last.max(body.state.last);
            let known = log.commit;
            log.set_state(body.state);
            log.commit = known;
        }
    }
    if found {
        log.damage = Some(Damage { position, last, is_at_end: false });
    }
}
