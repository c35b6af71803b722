//! Runs the TLS session of a connection over its socket, below the framing: readers and writers see plaintext only.
//!
//! The connections of a shard share the buffers for encrypted data. A connection keeps encrypted data of its own only
//! while a record has arrived in part, or the socket accepts no more.

use super::handshakes::{Handshake, HandshakeGuard};
use super::session::{RECORD_BYTES, RECORD_OVERHEAD_MAX, TlsError, TlsSession};
use crate::net::stream::Socket;
use crate::net::{NetLimits, sys};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::cell::{RefCell, RefMut};
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// Limit on the bytes of an incomplete message: part of a record, or a handshake message that spans several records.
/// Java has the same limit (`jdk.tls.maxHandshakeMessageSize`).
const PENDING_BYTES_MAX: usize = 32 * 1024;

/// Maximum number of bytes received with one system call.
const RECEIVE_BYTES_MAX: usize = 128 * 1024;

/// Number of TLS records sent with one system call. Progress is counted only when all of them are sent, so their total
/// size equals the minimum progress required of a slow peer (see `writer`).
const SEND_RECORDS: usize = 4;

/// The buffers that all TLS connections of a shard share.
#[derive(Default)]
pub(crate) struct TlsBuffers {
    /// Buffers that are allocated on first use.
    received: RefCell<Vec<u8>>,
    encrypted: RefCell<Vec<u8>>,
}

impl TlsBuffers {
    /// Frees the buffers, which an idle shard doesn't need.
    pub(crate) fn free(&self) {
        self.received.take();
        self.encrypted.take();
    }
}

pub(crate) struct TlsSocket {
    session: TlsSession,
    /// Received bytes that can't be processed yet.
    pending: Vec<u8>,
    /// Counts this connection towards the limit on unfinished handshakes. `None` once the handshake is finished.
    handshake: Option<HandshakeGuard>,
    /// When the peer began its unfinished handshake, or the incomplete record in `pending`.
    began: Option<Duration>,
    /// Encrypted bytes that the socket hasn't accepted yet.
    unsent: BytesMut,
    /// Size of the data in `unsent` before it was encrypted.
    unsent_plaintext: usize,
    /// Whether the ring is sending a record. Until it has finished, later bytes wait in `unsent`.
    is_ring_sending: bool,
    failure: Option<TlsError>,
}

impl TlsSocket {
    pub(crate) fn new(session: TlsSession, handshake: HandshakeGuard, now: Duration) -> Self {
        TlsSocket {
            session,
            pending: Vec::new(),
            handshake: Some(handshake),
            began: Some(now),
            unsent: BytesMut::new(),
            unsent_plaintext: 0,
            is_ring_sending: false,
            failure: None,
        }
    }

    pub(crate) fn failure(&self) -> Option<&TlsError> {
        self.failure.as_ref()
    }

    pub(crate) fn peer_certificate(&self) -> Option<&[u8]> {
        self.session.peer_certificate()
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// The handshake, while it is unfinished.
    pub(crate) fn handshake(&self) -> Option<Rc<Handshake>> {
        self.handshake.as_ref().map(|guard| Rc::clone(&guard.0))
    }

    /// Sends the first message of the handshake, if this side is the client.
    pub(crate) fn greet(&mut self, socket: &Socket) -> Result<(), TlsError> {
        let mut nothing: &mut [u8] = &mut [];
        self.process(socket, &mut [], &mut nothing)
    }

    /// The time by which the peer must have finished its handshake or its incomplete record.
    pub(crate) fn deadline(&self, limits: &NetLimits) -> Duration {
        self.began.map_or(Duration::MAX, |began| began.saturating_add(limits.slow_frame_max))
    }

    /// Receives decrypted data without waiting. `None` if no data is available; 0 bytes is the end of the stream.
    ///
    /// Each call reads from the socket only once. A client can send any number of TLS records without data, and other
    /// tasks must be able to run in between.
    pub(crate) fn receive(&mut self, socket: &Socket, into: &mut impl BufMut) -> Option<io::Result<usize>> {
        let Some(handshake) = self.handshake() else { return self.receive_now(socket, into) };
        if socket.deadlines().has_expired() {
            // The connection has timed out, but its socket still returns buffered data. Don't spend a handshake
            // signature on that data.
            return Some(Ok(0));
        }
        if !handshake.take_turn() {
            return None;
        }
        let began = socket.net().clock.mono();
        let received = self.receive_now(socket, into);
        handshake.count_time(socket.net().clock.mono() - began);
        received
    }

    fn receive_now(&mut self, socket: &Socket, into: &mut impl BufMut) -> Option<io::Result<usize>> {
        let left = self.session.take_plaintext(into);
        if left > 0 {
            return Some(Ok(left));
        }
        let room = into.remaining_mut();
        // Receiving more than the reader has asked for would cost an extra copy.
        let bytes_max = room.clamp(RECORD_BYTES + RECORD_OVERHEAD_MAX, RECEIVE_BYTES_MAX);
        if self.session.has_ended() {
            return Some(Ok(0));
        }
        let mut buffer = socket.net().tls_buffers.received.borrow_mut();
        buffer.resize(PENDING_BYTES_MAX + RECEIVE_BYTES_MAX, 0);
        let pending = self.pending.len();
        let bytes = match socket.receive_raw(&mut buffer[pending..pending + bytes_max]) {
            Some(Ok(bytes)) if bytes > 0 => bytes,
            ended_or_empty => return ended_or_empty,
        };
        buffer[..pending].copy_from_slice(&self.pending);
        if let Err(error) = self.process(socket, &mut buffer[..pending + bytes], into) {
            self.failure = Some(error);
            return Some(Err(io::ErrorKind::InvalidData.into()));
        }
        let decrypted = room - into.remaining_mut();
        (decrypted > 0 || self.session.has_ended()).then_some(Ok(decrypted))
    }

    /// Restarts the peer's deadline when the broker begins to read a frame. The broker may have paused reading, and
    /// that time must not count against the client.
    pub(crate) fn begin_frame(&mut self, now: Duration) {
        if !self.session.is_handshaking() {
            self.began = self.began.map(|_| now);
        }
    }

    /// Decrypts what has arrived, sends the session's replies, and keeps what can't be processed yet.
    fn process(
        &mut self,
        socket: &Socket,
        received: &mut [u8],
        into: &mut impl BufMut,
    ) -> Result<(), TlsError> {
        let done = self.session.decrypt(received, into);
        let replies = self.session.take_messages();
        // If this fails, the next receive fails too.
        let _ = self.transmit(socket, &replies);
        let done = done?;
        let rest = &received[done..];
        let is_handshaking = self.session.is_handshaking();
        self.handshake.take_if(|_| !is_handshaking);
        let has_room = self.handshake.as_ref().is_none_or(|handshake| handshake.0.try_keep(rest.len()));
        if rest.len() > PENDING_BYTES_MAX || !has_room {
            return Err(TlsError::NoMemory);
        }
        self.pending = rest.to_vec();
        if !is_handshaking && (done > 0 || self.began.is_none()) {
            self.began = (!rest.is_empty()).then(|| socket.net().turn_start());
        }
        Ok(())
    }

    /// Encrypts and sends data from `pieces`, leaving out the first `skip` bytes. The data counts as sent when the
    /// socket has accepted all of its TLS records. Until then the result is `None`, and the next call must pass the
    /// same pieces.
    pub(crate) fn send(
        &mut self,
        socket: &Socket,
        pieces: &[Bytes],
        skip: usize,
    ) -> Option<io::Result<usize>> {
        if self.failure.is_some() {
            return Some(Err(io::ErrorKind::NotConnected.into()));
        }
        let sent = if self.unsent_plaintext > 0 {
            self.transmit(socket, &[])
        } else {
            self.encrypt(socket, pieces, skip).and_then(|records| self.transmit(socket, &records))
        };
        self.count_sent(sent)
    }

    /// Encrypts a small message for the ring to send, after which `end_ring_send` must be called. `None` if the message has to
    /// go through `send`, because earlier bytes are waiting or the session has failed.
    pub(crate) fn begin_ring_send(&mut self, socket: &Socket, message: &Bytes) -> Option<Bytes> {
        if self.failure.is_some() || self.unsent_plaintext > 0 || !self.unsent.is_empty() {
            return None;
        }
        let record = self.encrypt(socket, std::slice::from_ref(message), 0).ok()?;
        self.is_ring_sending = true;
        Some(Bytes::copy_from_slice(&record))
    }

    /// Keeps the part of the record that the socket hasn't accepted. The result is that of `send`.
    pub(crate) fn end_ring_send(
        &mut self,
        socket: &Socket,
        record: &[u8],
        sent: io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        self.is_ring_sending = false;
        let sent = sent.and_then(|bytes| {
            let later = std::mem::replace(&mut self.unsent, BytesMut::from(&record[bytes..]));
            self.transmit(socket, &later)
        });
        self.count_sent(sent)
    }

    /// Encrypts the first records of a message into the shard's buffer.
    fn encrypt<'a>(
        &mut self,
        socket: &'a Socket,
        pieces: &[Bytes],
        skip: usize,
    ) -> io::Result<RefMut<'a, [u8]>> {
        let mut buffer = socket.net().tls_buffers.encrypted.borrow_mut();
        buffer.resize(SEND_RECORDS * (RECORD_BYTES + RECORD_OVERHEAD_MAX), 0);
        let encrypted = self.session.encrypt(pieces, skip, &mut self.pending, &mut buffer);
        let (plaintext, bytes) = encrypted.map_err(io::Error::other)?;
        self.unsent_plaintext = plaintext;
        Ok(RefMut::map(buffer, |buffer| &mut buffer[..bytes]))
    }

    /// The plaintext that counts as sent after an attempt to transmit it.
    fn count_sent(&mut self, sent: io::Result<()>) -> Option<io::Result<usize>> {
        match sent {
            Ok(()) if !self.unsent.is_empty() => None,
            Ok(()) => Some(Ok(std::mem::take(&mut self.unsent_plaintext))),
            Err(error) => Some(Err(error)),
        }
    }

    /// Sends the bytes in `unsent` and then `bytes`. Whatever the socket doesn't accept is stored in `unsent`.
    fn transmit(&mut self, socket: &Socket, bytes: &[u8]) -> io::Result<()> {
        if self.is_ring_sending {
            self.unsent.extend_from_slice(bytes);
            return Ok(());
        }
        while !self.unsent.is_empty() {
            match sys::send_bytes(socket.fd(), &self.unsent) {
                Some(sent) => self.unsent.advance(sent?),
                None => {
                    self.unsent.extend_from_slice(bytes);
                    return Ok(());
                }
            }
        }
        let sent = if bytes.is_empty() { 0 } else { sys::send_bytes(socket.fd(), bytes).unwrap_or(Ok(0))? };
        // Even an empty buffer keeps its memory, so it is replaced.
        self.unsent = BytesMut::from(&bytes[sent..]);
        Ok(())
    }

    /// Sends the alert `close_notify`, unless a TLS record is only partly sent.
    pub(crate) fn close(&mut self, socket: &Socket) {
        if self.unsent.is_empty() && self.failure.is_none() {
            let message = self.session.close_message(&mut self.pending);
            let _ = self.transmit(socket, &message);
        }
    }
}
