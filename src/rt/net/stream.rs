//! A connection and its two halves.

use super::admission::ConnectionPermit;
use super::deadlines::{Deadlines, IoDirection};
use super::reader::SocketReader;
use super::tls::session::{self, TlsSession};
use super::tls::socket::TlsSocket;
use super::writer::SocketWriter;
use super::{NetShard, sys};
use crate::rt::ring::Readiness;
use crate::seam::{NetError, Stream};
use bytes::{BufMut, Bytes, BytesMut};
use socket2::SockRef;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

/// Whether a connection with a TLS session uses it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TlsUse {
    Always,
    /// The peer may do without. Its first byte will show what it does.
    Undecided,
    Never,
}

/// A connection of one shard, shared by its two halves.
pub(crate) struct Socket {
    /// A pending poll request in the ring holds a reference of its own.
    socket: Rc<OwnedFd>,
    readable: Rc<Readiness>,
    writable: Rc<Readiness>,
    /// Whether the last receive emptied the socket, so that another one would find nothing.
    is_drained: Cell<bool>,
    encrypted_bytes: Cell<usize>,
    deadlines: Rc<Deadlines>,
    net: Rc<NetShard>,
    peer: String,
    tls_session: Option<Box<RefCell<TlsSocket>>>,
    tls_use: Cell<TlsUse>,
    _permit: Option<ConnectionPermit>,
}

impl Socket {
    pub(super) fn net(&self) -> &NetShard {
        &self.net
    }

    pub(super) fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    pub(super) fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// The TLS session, if it is used.
    fn tls(&self) -> Option<&RefCell<TlsSocket>> {
        self.tls_session.as_deref().filter(|_| self.tls_use.get() != TlsUse::Never)
    }

    /// Decides whether the TLS session is used. Returns false if nothing has arrived yet.
    fn decide_tls_use(&self) -> bool {
        let mut first = [0];
        let is_there = sys::peek(self.fd(), &mut first).is_some();
        if is_there {
            // Without TLS, the connection begins with the length of a short frame. If it has ended already, the next
            // receive notices that.
            let begins = session::begins_record(first[0]);
            self.tls_use.set(if begins { TlsUse::Always } else { TlsUse::Never });
        }
        is_there
    }

    /// The reason why the connection is over.
    pub(super) fn end_reason(&self) -> NetError {
        if self.deadlines.has_expired() {
            return NetError::TimedOut;
        }
        let tls_failure = self.tls().and_then(|tls| tls.borrow().failure().map(ToString::to_string));
        tls_failure.map_or(NetError::Closed, NetError::Tls)
    }

    /// Receives into a slice without waiting. `None` if no data is available; 0 bytes is the end of the stream.
    pub(super) fn receive(&self, mut into: &mut [u8]) -> Option<io::Result<usize>> {
        if self.tls_use.get() == TlsUse::Undecided && !self.decide_tls_use() {
            return None;
        }
        match self.tls() {
            None => self.receive_raw(into),
            Some(tls) => tls.borrow_mut().receive(self, &mut into),
        }
    }

    /// The same for what the peer has sent, before it is decrypted.
    pub(super) fn receive_raw(&self, into: &mut [u8]) -> Option<io::Result<usize>> {
        if self.is_drained.get() {
            return None;
        }
        let (received, requested) = (sys::receive(self.fd(), into), into.len());
        self.update_drained(received.as_ref(), requested);
        if let Some(Ok(bytes)) = received {
            self.encrypted_bytes.set(self.encrypted_bytes.get() + bytes);
        }
        received
    }

    /// Encrypted bytes that were received since the last call. They may contain much less data, so a reader has to
    /// count them as well.
    pub(super) fn take_encrypted_bytes(&self) -> usize {
        self.encrypted_bytes.take()
    }

    /// Called when the next frame is read.
    pub(super) fn begin_frame(&self) {
        if let Some(tls) = self.tls() {
            tls.borrow_mut().begin_frame(self.net.turn_start());
        }
    }

    /// Receives at most `limit` bytes into the free capacity of a buffer, without waiting.
    pub(super) fn receive_more(&self, into: &mut BytesMut, limit: usize) -> Option<io::Result<usize>> {
        if let Some(tls) = self.tls() {
            return tls.borrow_mut().receive(self, &mut into.limit(limit));
        }
        if self.is_drained.get() {
            return None;
        }
        let received = sys::receive_more(self.fd(), into, limit);
        self.update_drained(received.as_ref(), limit);
        received
    }

    fn update_drained(&self, received: Option<&io::Result<usize>>, requested: usize) {
        // Fewer bytes than requested means that the socket is empty. At the end of the stream (0 bytes) the flag stays
        // clear, so that later calls see the end too.
        self.is_drained.set(match received {
            None => true,
            Some(Ok(bytes)) => 0 < *bytes && *bytes < requested,
            Some(Err(_)) => false,
        });
    }

    /// Encrypts and sends as much as the socket accepts, like `TlsSocket::send`. `None` if the connection has no TLS.
    pub(super) fn send_tls(&self, pieces: &[Bytes], skip: usize) -> Option<Option<io::Result<usize>>> {
        self.tls().map(|tls| tls.borrow_mut().send(self, pieces, skip))
    }

    /// The certificate with which the peer has authenticated, in DER.
    pub(super) fn peer_certificate(&self) -> Option<Vec<u8>> {
        self.tls()?.borrow().peer_certificate().map(<[u8]>::to_vec)
    }

    /// Closes the connection in both directions.
    pub(super) fn close(&self) {
        if let Some(tls) = self.tls() {
            tls.borrow_mut().close(self);
        }
        sys::shutdown(self.fd());
    }

    /// Waits until data is available or the connection is over.
    pub(super) async fn wait_readable(&self, deadline: Duration) {
        let tls_deadline = self.tls().map(|tls| tls.borrow().deadline(&self.net.limits));
        let deadline = tls_deadline.map_or(deadline, |tls| tls.min(deadline));
        let _deadline = self.deadlines.set(IoDirection::Read, deadline);
        self.readable.wait(&self.net.ring, &self.socket, libc::POLLIN as u32).await;
        self.is_drained.set(false);
    }

    /// Waits until the socket accepts data or the connection is over.
    pub(super) async fn wait_writable(&self, deadline: Duration) {
        let _deadline = self.deadlines.set(IoDirection::Write, deadline);
        self.writable.wait(&self.net.ring, &self.socket, libc::POLLOUT as u32).await;
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.net.connections.remove(&self.deadlines);
        // A pending poll request keeps the descriptor open; shutting the connection down completes it.
        sys::shutdown(self.fd());
    }
}

/// The address at the other end. `None` if the connection has ended.
pub(super) fn peer_address(socket: &OwnedFd) -> Option<SocketAddr> {
    let address = SockRef::from(socket).peer_addr().ok()?.as_socket()?;
    // A socket that listens on `::` reports IPv4 clients with IPv6 addresses.
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

/// A connection that hasn't been split into its halves yet.
pub struct SocketStream {
    socket: Rc<Socket>,
}

impl SocketStream {
    /// With `tls`, the connection begins with the handshake of this session. Only accepted clients have a permit.
    pub(super) fn new(
        socket: OwnedFd,
        net: Rc<NetShard>,
        tls: Option<TlsSession>,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        let peer = peer_address(&socket).map_or_else(|| "unknown".to_owned(), |address| address.to_string());
        let deadlines = net.connections.add(socket.as_raw_fd());
        let is_optional = tls.as_ref().is_some_and(TlsSession::is_optional);
        let handshakes = if permit.is_some() { &net.client_handshakes } else { &net.peer_handshakes };
        let tls = tls.map(|session| TlsSocket::new(session, handshakes.begin(&deadlines), net.turn_start()));
        SocketStream {
            socket: Rc::new(Socket {
                socket: Rc::new(socket),
                readable: Rc::default(),
                writable: Rc::default(),
                is_drained: Cell::new(false),
                encrypted_bytes: Cell::new(0),
                deadlines,
                net,
                peer,
                tls_session: tls.map(RefCell::new).map(Box::new),
                tls_use: Cell::new(if is_optional { TlsUse::Undecided } else { TlsUse::Always }),
                _permit: permit,
            }),
        }
    }
}

impl SocketStream {
    /// Waits until an attempt to connect has succeeded or failed; true if it timed out.
    pub(super) async fn wait_connected(&self, deadline: Duration) -> bool {
        self.socket.wait_writable(deadline).await;
        self.socket.deadlines.has_expired()
    }

    /// Makes the TLS handshake of a client, if the connection has TLS. Nothing can be sent before.
    pub(super) async fn shake_hands(&self, deadline: Duration) -> Result<(), NetError> {
        let Some(tls) = self.socket.tls() else { return Ok(()) };
        let greeted = tls.borrow_mut().greet(&self.socket);
        greeted.map_err(|error| NetError::Tls(error.to_string()))?;
        loop {
            // Brokers send no data of their own accord, so only the handshake can be received.
            if self.socket.receive(&mut []).is_some() {
                return Err(match self.socket.end_reason() {
                    NetError::Closed => NetError::Tls("the peer has ended the handshake".to_owned()),
                    other => other,
                });
            }
            if !tls.borrow().is_handshaking() {
                return Ok(());
            }
            self.socket.wait_readable(deadline).await;
        }
    }

    /// The descriptor, for socket options.
    pub(super) fn descriptor(&self) -> &OwnedFd {
        &self.socket.socket
    }
}

impl Stream for SocketStream {
    type Reader = SocketReader;
    type Writer = SocketWriter;

    fn peer(&self) -> String {
        self.socket.peer.clone()
    }

    fn split(self) -> (SocketReader, SocketWriter) {
        (SocketReader::new(Rc::clone(&self.socket)), SocketWriter::new(self.socket))
    }
}
