//! The framing of requests and responses between nodes: Kafka's request header version 2 and response header version 1
//! (KIP-482), followed by a body.

use super::reply::PeerReply;
use super::request::{PeerRequest, PeerRequestKind};
use bytes::Bytes;
use ringlog_wire::{DecodeError, Reader, Writer};
use std::fmt;

/// The version of every message that this build writes. `Hello` must keep it in all later builds, because the nodes
/// agree on their versions in that request.
pub const VERSION: i16 = 2;

/// The correlation ID of Raft messages whose sender wants no reply.
pub const UNCONFIRMED: i32 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub kind: PeerRequestKind,
    /// The ID that the response must echo.
    pub correlation: i32,
}

/// Why a frame is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// No request between nodes has this API key.
    Key(i16),
    /// This build doesn't support this version of the request.
    Version(PeerRequestKind, i16),
    /// The body is invalid for its version.
    Malformed(DecodeError),
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FrameError::Key(key) => write!(f, "API key {key} is unknown between nodes"),
            FrameError::Version(kind, version) => {
                write!(f, "{kind:?} has version {version}, but this build supports only version {VERSION}")
            }
            FrameError::Malformed(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for FrameError {}

impl From<DecodeError> for FrameError {
    fn from(error: DecodeError) -> Self {
        FrameError::Malformed(error)
    }
}

/// Encodes a request frame, including its length.
#[must_use]
pub fn write_request(request: &PeerRequest, correlation: i32) -> Vec<Bytes> {
    let mut w = Writer::new();
    w.i32(0);
    w.i16(request.kind() as i16);
    w.i16(VERSION);
    w.i32(correlation);
    w.nullable_string(None, false);
    w.no_tagged_fields();
    request.encode(&mut w);
    w.into_frame()
}

/// Decodes a request frame without its length.
///
/// # Errors
/// The frame is invalid, and the connection can't be used any more.
pub fn read_request(frame: Bytes) -> Result<(Header, PeerRequest), FrameError> {
    let mut r = Reader::for_request(frame);
    let (key, version, correlation) = (r.i16()?, r.i16()?, r.i32()?);
    let kind = PeerRequestKind::of(key).ok_or(FrameError::Key(key))?;
    if version != VERSION {
        return Err(FrameError::Version(kind, version));
    }
    r.nullable_string(false)?;
    r.skip_tagged_fields()?;
    let request = PeerRequest::decode(kind, &mut r)?;
    r.finish()?;
    Ok((Header { kind, correlation }, request))
}

/// Encodes a response frame, including its length.
#[must_use]
pub fn write_reply(reply: &PeerReply, correlation: i32) -> Vec<Bytes> {
    let mut w = Writer::new();
    w.i32(0);
    w.i32(correlation);
    w.no_tagged_fields();
    reply.encode(&mut w);
    w.into_frame()
}

/// Decodes a response frame without its length. `kind_of` returns the kind of the request with a correlation ID.
///
/// # Errors
/// The frame is invalid, and the connection can't be used any more.
pub fn read_reply(
    frame: Bytes,
    kind_of: impl FnOnce(i32) -> Option<PeerRequestKind>,
) -> Result<(i32, PeerReply), DecodeError> {
    let mut r = Reader::for_request(frame);
    let correlation = r.i32()?;
    r.skip_tagged_fields()?;
    let kind = kind_of(correlation).ok_or(DecodeError::Value)?;
    let reply = PeerReply::decode(kind, &mut r)?;
    r.finish()?;
    Ok((correlation, reply))
}
