//! A connection and its two halves.

use super::admission::ConnectionPermit;
use super::buffers::COPY_BYTES_MAX;
use super::deadlines::Deadlines;
use super::dealer::Seat;
use super::reader::SocketReader;
use super::strangers::Stranger;
use super::tls::session::{self, TlsSession};
use super::tls::socket::TlsSocket;
use super::writer::SocketWriter;
use super::{NetShard, sys};
use crate::ring::{Arrivals, Readiness};
use bytes::{BufMut, Bytes, BytesMut};
use ringlog_io::{Halves, NetError, PeerWatch, Stream};
use socket2::SockRef;
use std::cell::OnceCell;
use std::cell::{Cell, RefCell, RefMut};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

/// With this many unread bytes, the receive window may be closed. Linux begins with a window of 64 KiB.
const BACKLOG_BYTES_MIN: usize = 16 * 1024;

/// A connection of one shard, shared by its two halves.
pub(crate) struct Socket {
    /// A pending request in the ring holds a reference of its own.
    socket: Rc<OwnedFd>,
    readable: Rc<Readiness>,
    writable: Rc<Readiness>,
    arrivals: Rc<Arrivals>,
    /// Whether the last receive emptied the socket, so that the next receive would find nothing.
    is_drained: Cell<bool>,
    encrypted_bytes: Cell<usize>,
    deadlines: Rc<Deadlines>,
    net: Rc<NetShard>,
    peer: String,
    tls: RefCell<Option<Box<TlsSocket>>>,
    /// Whether it is still unknown if the peer uses TLS. Where TLS is optional, the peer's first byte decides.
    is_tls_undecided: Cell<bool>,
    permit: Option<ConnectionPermit>,
    seat: OnceCell<Seat>,
    /// Counts the client as unauthenticated. `None` if it has authenticated, needs no login, or is another node.
    stranger: RefCell<Option<Stranger>>,
    /// Whether the end of the TLS handshake authenticates the client, because no login follows.
    is_known_after_handshake: Cell<bool>,
}

impl Socket {
    pub(super) fn set_busy(&self) {
        self.seat.get().into_iter().for_each(Seat::set_busy);
    }

    pub(super) fn net(&self) -> &NetShard {
        &self.net
    }

    pub(super) fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    pub(super) fn deadlines(&self) -> &Rc<Deadlines> {
        &self.deadlines
    }

    /// The TLS session, if the connection is encrypted.
    fn tls(&self) -> Option<RefMut<'_, TlsSocket>> {
        RefMut::filter_map(self.tls.borrow_mut(), Option::as_deref_mut).ok()
    }

    /// Sets whether the client counts towards the limits for unauthenticated clients.
    pub(super) fn set_stranger(&self, is_stranger: bool) {
        self.is_known_after_handshake.set(false);
        let mut stranger = self.stranger.borrow_mut();
        if !is_stranger {
            *stranger = None;
        } else if let (None, Some(permit)) = (&*stranger, &self.permit) {
            *stranger = Some(self.net.strangers.add(permit.origin, &self.deadlines, self.net.turn_start()));
        }
    }

    pub(super) fn is_stranger(&self) -> bool {
        self.stranger.borrow().is_some()
    }

    /// Marks the client as authenticated if its TLS handshake has ended and no SASL login follows.
    pub(super) fn check_handshake(&self) {
        if self.is_known_after_handshake.get() && self.tls().is_some_and(|tls| !tls.is_handshaking()) {
            self.set_stranger(false);
        }
    }

    /// Counts a frame towards the memory limit for unauthenticated clients, if this client is unauthenticated.
    pub(super) fn charge_stranger(&self, bytes: usize) {
        self.stranger.borrow().iter().for_each(|stranger| stranger.charge(bytes));
    }

    /// Decides whether the TLS session is used. Returns false if nothing has arrived yet.
    fn decide_tls_use(&self) -> bool {
        let mut first = [0];
        let is_there = sys::peek(self.fd(), &mut first).is_some();
        // The first byte tells TLS from plaintext: a plaintext connection begins with a small frame length, which is no
        // TLS record type. If the connection has already ended, the next receive notices it.
        if is_there && !session::begins_record(first[0]) {
            self.tls.take();
        }
        self.is_tls_undecided.set(!is_there);
        is_there
    }

    /// The error that describes why the connection has ended.
    pub(super) fn end_reason(&self) -> NetError {
        if self.deadlines.is_evicted() || self.stranger.borrow().as_ref().is_some_and(Stranger::is_evicted) {
            return NetError::Evicted;
        }
        if self.deadlines.has_expired() {
            return NetError::TimedOut;
        }
        let tls_failure = self.tls().and_then(|tls| tls.failure().map(ToString::to_string));
        tls_failure.map_or(NetError::Closed, NetError::Tls)
    }

    /// Receives into a slice without waiting. `None` if no data is available; 0 bytes is the end of the stream.
    pub(super) fn receive(&self, mut into: &mut [u8]) -> Option<io::Result<usize>> {
        if self.is_tls_undecided.get() && !self.decide_tls_use() {
            return None;
        }
        match self.tls() {
            Some(mut tls) => tls.receive(self, &mut into),
            None => self.receive_raw(into),
        }
    }

    /// Receives the bytes as the peer sent them, without decrypting them.
    pub(super) fn receive_raw(&self, into: &mut [u8]) -> Option<io::Result<usize>> {
        let received = if self.arrivals.is_in_use() {
            self.take_arrivals(into)
        } else if self.is_drained.get() {
            None
        } else {
            let received = sys::receive(self.fd(), into);
            self.update_drained(received.as_ref(), into.len());
            received
        };
        if let Some(Ok(bytes)) = received {
            self.encrypted_bytes.set(self.encrypted_bytes.get() + bytes);
        }
        received
    }

    /// Returns the number of encrypted bytes received since the last call. They may contain very little plaintext, so
    /// they too count towards the limit after which the reader yields.
    pub(super) fn take_encrypted_bytes(&self) -> usize {
        self.encrypted_bytes.take()
    }

    /// Restarts the peer's TLS deadline. Called when the reader begins to read the next frame.
    pub(super) fn begin_frame(&self) {
        if let Some(mut tls) = self.tls() {
            tls.begin_frame(self.net.turn_start());
        }
    }

    /// Receives at most `limit` bytes into the free capacity of a buffer, without waiting.
    pub(super) fn receive_more(&self, into: &mut BytesMut, limit: usize) -> Option<io::Result<usize>> {
        if let Some(mut tls) = self.tls() {
            return tls.receive(self, &mut into.limit(limit));
        }
        if self.arrivals.is_in_use() {
            return self.take_arrivals(into.limit(limit));
        }
        if self.is_drained.get() {
            return None;
        }
        let received = sys::receive_more(self.fd(), into, limit);
        self.update_drained(received.as_ref(), limit);
        received
    }

    /// Copies the bytes that the multishot receive has delivered to `into`.
    fn take_arrivals(&self, into: impl BufMut) -> Option<io::Result<usize>> {
        let (bytes, metrics) = (self.arrivals.take(into)?, &self.net.metrics);
        metrics.ring_receives_total.add(1);
        if bytes > COPY_BYTES_MAX {
            metrics.received_bytes_copied_total.add(bytes as u64);
        }
        Some(Ok(bytes))
    }

    fn update_drained(&self, received: Option<&io::Result<usize>>, requested: usize) {
        // Fewer bytes than requested means that the socket is empty. At the end of the stream (0 bytes) the flag stays
        // clear, so that later calls see the end too.
        self.is_drained.set(match received {
            None => true,
            Some(Ok(bytes)) => 0 < *bytes && *bytes < requested,
            Some(Err(_)) => false,
        });
        if let Some(Ok(bytes)) = received {
            self.arrivals.note_received(*bytes, self.is_drained.get());
        }
    }

    /// Sends a small message like `sys::send` or `send_tls`, but batched in one system call with the other small messages of
    /// this event-loop iteration.
    pub(super) async fn send_with_turn(&self, message: Bytes) -> Option<io::Result<usize>> {
        let Some(record) = self.tls().map(|mut tls| tls.begin_ring_send(self, &message)) else {
            return self.send_through_ring(message).await;
        };
        let Some(record) = record else { return self.send_tls(&[message], 0)? };
        let sent = self.send_through_ring(record.clone()).await.unwrap_or(Ok(0));
        self.tls()?.end_ring_send(self, &record, sent)
    }

    async fn send_through_ring(&self, bytes: Bytes) -> Option<io::Result<usize>> {
        let result = self.net.ring.send(&self.socket, bytes).await;
        let failed = |_| sys::none_if_would_block(io::Error::from_raw_os_error(-result));
        usize::try_from(result).map_or_else(failed, |bytes| Some(Ok(bytes)))
    }

    /// Encrypts and sends as much as the socket accepts, like `TlsSocket::send`. `None` if the connection has no TLS.
    pub(super) fn send_tls(&self, pieces: &[Bytes], skip: usize) -> Option<Option<io::Result<usize>>> {
        Some(self.tls()?.send(self, pieces, skip))
    }

    /// The certificate with which the peer has authenticated, in DER.
    pub(super) fn peer_certificate(&self) -> Option<Vec<u8>> {
        self.tls.borrow().as_ref()?.peer_certificate().map(<[u8]>::to_vec)
    }

    /// Closes the connection in both directions.
    pub(super) fn close(&self) {
        if let Some(mut tls) = self.tls() {
            tls.close(self);
        }
        sys::shutdown(self.fd());
    }

    /// Waits until data is available or the connection is over.
    pub(super) async fn wait_readable(&self, deadline: Duration) {
        let tls_deadline = self.tls().map(|tls| tls.deadline(&self.net.limits));
        let deadline = tls_deadline.map_or(deadline, |tls| tls.min(deadline));
        let _deadline = self.deadlines.set(deadline);
        if self.tls().is_none_or(|tls| !tls.is_handshaking()) {
            self.arrivals.start_if_small(&self.net.ring, &self.socket);
        }
        match self.arrivals.is_in_use() {
            true => self.arrivals.wait().await,
            false => self.readable.wait(&self.net.ring, &self.socket, libc::POLLIN as u32).await,
        }
        let handshake = self.tls().and_then(|tls| tls.handshake());
        if let Some(handshake) = handshake {
            // The box keeps the task of every connection small.
            Box::pin(handshake.wait_for_turn()).await;
        }
        self.is_drained.set(false);
    }

    /// Waits until the socket accepts data or the connection is over. The connection times out if the peer stalls.
    pub(super) async fn wait_writable(&self) {
        let _wait = self.deadlines.begin_send_wait(self.net.turn_start());
        self.writable.wait(&self.net.ring, &self.socket, libc::POLLOUT as u32).await;
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.net.connections.remove(&self.deadlines);
        // A pending poll request keeps the descriptor open; shutting the connection down completes it.
        sys::shutdown(self.fd());
        self.arrivals.cancel(&self.net.ring);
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
    /// Wraps a socket. With `tls`, the connection begins with that session's handshake. Only accepted clients have a
    /// permit.
    pub(super) fn new(
        socket: OwnedFd,
        net: Rc<NetShard>,
        tls: Option<TlsSession>,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        let address = peer_address(&socket);
        let peer = address.map_or_else(|| "unknown".to_owned(), |address| address.to_string());
        let deadlines = net.connections.add(socket.as_raw_fd(), permit.is_some());
        let is_optional = tls.as_ref().is_some_and(TlsSession::is_optional);
        let handshakes = if permit.is_some() { &net.client_handshakes } else { &net.peer_handshakes };
        let source = address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
        let tls = tls
            .map(|session| TlsSocket::new(session, handshakes.begin(source, &deadlines), net.turn_start()));
        let has_tls = tls.is_some();
        let stream = SocketStream {
            socket: Rc::new(Socket {
                socket: Rc::new(socket),
                readable: Rc::default(),
                writable: Rc::default(),
                arrivals: Rc::default(),
                is_drained: Cell::new(false),
                encrypted_bytes: Cell::new(0),
                deadlines,
                net,
                peer,
                tls: RefCell::new(tls.map(Box::new)),
                is_tls_undecided: Cell::new(is_optional),
                permit,
                seat: OnceCell::new(),
                stranger: RefCell::default(),
                is_known_after_handshake: Cell::default(),
            }),
        };
        stream.socket.set_stranger(has_tls);
        stream.socket.is_known_after_handshake.set(has_tls);
        stream
    }
}

impl SocketStream {
    pub(super) fn take_seat(&self, seat: Seat) {
        self.socket.seat.get_or_init(|| seat);
    }

    /// Waits until an attempt to connect has succeeded or failed; true if it timed out.
    pub(super) async fn wait_connected(&self, deadline: Duration) -> bool {
        let _deadline = self.socket.deadlines.set(deadline);
        self.socket.writable.wait(&self.socket.net.ring, &self.socket.socket, libc::POLLOUT as u32).await;
        self.socket.deadlines.has_expired()
    }

    /// Performs the client side of the TLS handshake, if the connection uses TLS. No data can be sent until the
    /// handshake is complete.
    pub(super) async fn shake_hands(&self, deadline: Duration) -> Result<(), NetError> {
        let Some(greeted) = self.socket.tls().map(|mut tls| tls.greet(&self.socket)) else { return Ok(()) };
        greeted.map_err(|error| NetError::Tls(error.to_string()))?;
        loop {
            // Brokers send no unsolicited data, so only handshake messages can arrive here.
            if self.socket.receive(&mut []).is_some() {
                return Err(match self.socket.end_reason() {
                    NetError::Closed => NetError::Tls("the peer has ended the handshake".to_owned()),
                    other => other,
                });
            }
            if !self.socket.tls().is_some_and(|tls| tls.is_handshaking()) {
                return Ok(());
            }
            self.socket.wait_readable(deadline).await;
        }
    }

    /// The descriptor, for socket options.
    pub(super) fn descriptor(&self) -> &OwnedFd {
        &self.socket.socket
    }

    /// Like `Stream::split`, but with the concrete types.
    #[must_use]
    pub fn split(self) -> (SocketReader, SocketWriter) {
        (SocketReader::new(Rc::clone(&self.socket)), SocketWriter::new(self.socket))
    }
}

impl Stream for SocketStream {
    fn peer(&self) -> String {
        self.socket.peer.clone()
    }

    fn local_ip(&self) -> Option<IpAddr> {
        Some(SockRef::from(self.descriptor()).local_addr().ok()?.as_socket()?.ip().to_canonical())
    }

    fn watch(&self) -> Box<dyn PeerWatch> {
        Box::new(SocketWatch { socket: Rc::clone(&self.socket), hang_up: Rc::default() })
    }

    fn split(self: Box<Self>) -> Halves {
        let (reader, writer) = (*self).split();
        (Box::new(reader), Box::new(writer))
    }
}

/// Observes a connection with a single poll request, which arriving data doesn't complete.
struct SocketWatch {
    socket: Rc<Socket>,
    hang_up: Rc<Readiness>,
}

#[ringlog_io::async_trait(?Send)]
impl PeerWatch for SocketWatch {
    async fn hung_up(&self) -> NetError {
        self.hang_up.wait(&self.socket.net.ring, &self.socket.socket, libc::POLLRDHUP as u32).await;
        self.socket.end_reason()
    }

    fn has_backlog(&self) -> bool {
        sys::unread_bytes(self.socket.fd()) >= BACKLOG_BYTES_MIN
    }
}
