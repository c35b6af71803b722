//! Listeners: one socket per address, and one thread that accepts their connections and distributes them among the shards.
//!
//! The ring must not hold the listening socket. When a process is killed, the kernel tears its rings down some
//! milliseconds later and until then would keep completing connections that no process will ever serve (measured: 4 to
//! 10 ms, enough to catch the first clients of a restarted broker). A thread that waits in `poll` costs nothing while
//! no client connects.
#![expect(clippy::disallowed_methods, reason = "the accepting thread, and its pause, belong to rt")]

use super::accept_queue::{AcceptEvent, Accepted};
use super::admission::{Admission, ConnectionLimiter, ConnectionPermit, ListenerId, NotAdmitted};
use super::connect::shard_of_port;
use super::dealer::{ShardLoad, deal};
use super::listen_address::bind_each;
use super::pacing::PacingOverride;
use super::stream::{SocketStream, peer_address};
use super::sys;
use super::tls::conf::TlsConfig;
use super::tls::session::TlsSession;
use crate::local::yield_now;
use crate::start::descriptors_max;
use crate::stop::spawn_helper;
use crate::thread_waker::ThreadWaker;
use crate::world::RtWorld;
use futures_lite::future::or;
use ringlog_base::AcceptLimits;
use ringlog_base::{Order, ShardId};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// A shard accepts this fraction (1/16) of connections beyond its limit. Only the login tells whether a new client or a
/// client of another user has to go.
const LOGIN_SHARE: usize = 16;

/// What an operator can do about each limit on connections.
pub(super) const MEMORY_LIMIT: &str =
    "the user who has the most loses one; memory.bytes and shards bound them";
pub(super) const DESCRIPTOR_LIMIT: &str = "`ulimit -n` and LimitNOFILE= bound them";

/// Length of the accept queue; the kernel caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// Maximum number of new connections that a shard takes in one event-loop iteration.
const TURN_ACCEPTS_MAX: u32 = 16;

/// The number of file descriptors that clients can't use, so that files can still be opened. At most a quarter of the
/// process's limit is reserved.
const RESERVED_DESCRIPTORS: i32 = 1024;

/// Pause after a failed accept (no file descriptors left). Retrying at once would only use CPU.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Interval at which the connection limits are checked again while a client waits to be admitted.
const ROOM_PAUSE: Duration = Duration::from_millis(10);

/// A client whose host or network has failed sends no hang-up. TCP finds that out by probes: the first after this idle
/// time, and then several at this interval (nine by default).
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10));

/// The largest send buffer for the records that followers fetch. It fills 1 Gbit/s at a round-trip time of 100 ms.
const PEER_SEND_BUFFER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// An error while opening a listener.
#[derive(Debug)]
pub struct ListenError {
    pub address: SocketAddr,
    pub error: io::Error,
}

impl fmt::Display for ListenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "can't listen on {}: {}", self.address, self.error)?;
        if self.error.kind() == io::ErrorKind::AddrInUse {
            f.write_str("; another process, perhaps a running broker, uses it")?;
        }
        Ok(())
    }
}

impl std::error::Error for ListenError {}

/// The channel that passes accepted connections to one shard.
struct ShardSender {
    shard: ShardId,
    load: Arc<ShardLoad>,
    connections_max: usize,
    events: Sender<AcceptEvent>,
    shard_waker: Arc<ThreadWaker>,
}

/// The kind of connections that an address accepts.
#[derive(Clone)]
pub enum ListenerKind {
    /// The listener serves clients. Their connections count towards the limits of the broker and of this listener.
    Clients(ConnectionLimiter, AcceptLimits),
    /// The listener serves the other nodes of the cluster. They are few and are always accepted, however many clients
    /// there are.
    Peers,
}

/// The sockets of one listener, shared by the whole process. They are bound before the shards start, so an address
/// in use is reported at once, and the port chosen for port 0 is known to all shards.
#[derive(Clone)]
pub struct Listeners {
    shard_senders: Sender<ShardSender>,
    tls_updates: Sender<TlsConfig>,
    /// Stops the accepting thread when a shard closes.
    stop: Arc<ThreadWaker>,
    address: SocketAddr,
}

impl Listeners {
    /// Binds the addresses, at least one, for `shards` shards. The sockets listen once all shards have called `serve`. With
    /// `tls`, their connections use TLS.
    ///
    /// # Errors
    /// An address isn't local, is in use, or requires privileges.
    pub fn bind(
        addresses: &[SocketAddr],
        shards: u16,
        kind: ListenerKind,
        tls: Option<TlsConfig>,
    ) -> Result<Listeners, ListenError> {
        let mut sockets = Vec::new();
        let bound = bind_each(addresses, |address| {
            let socket = open(address, &kind)?;
            let bound = socket.local_addr()?.as_socket().unwrap_or(address);
            sockets.push((PacingOverride::apply(&socket), socket));
            Ok(bound)
        })?;
        let failed = |error| ListenError { address: bound, error };
        let stop = Arc::new(ThreadWaker::new().map_err(failed)?);
        let ((shard_senders, registered), (tls_sender, tls_updates)) = (channel(), channel());
        let admission = match kind {
            ListenerKind::Clients(broker, limits) => Some(Admission::new(broker, limits)),
            ListenerKind::Peers => None,
        };
        let accept_loop = AcceptLoop { sockets, stop: Arc::clone(&stop), admission, tls, tls_updates };
        let run = move || {
            let mut senders: Vec<ShardSender> = registered.into_iter().take(usize::from(shards)).collect();
            senders.order_by_key(|it| it.shard);
            accept_loop.run(&senders, shards)
        };
        spawn_helper("accept", run).map_err(failed)?;
        Ok(Listeners { shard_senders, tls_updates: tls_sender, stop, address: bound })
    }

    /// The first bound address, with the actual port if port 0 was requested.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// The channel for a new TLS configuration. Open connections keep the old configuration.
    #[must_use]
    pub fn tls_updates(&self) -> Sender<TlsConfig> {
        self.tls_updates.clone()
    }

    /// Takes this shard's share of the connections until the shard closes. Passes each to `on_stream`, which spawns the
    /// task that serves it. Calls `on_open` once clients can connect.
    ///
    /// # Errors
    /// The socket can't listen. Returned only at the start.
    pub async fn serve(
        &self,
        world: &RtWorld,
        on_open: impl Fn(),
        on_stream: impl Fn(SocketStream),
    ) -> Result<(), ListenError> {
        let (events, received) = channel();
        let queue = world.net().accept_queues().add(received);
        // Sending fails only if the thread has ended because another shard has closed.
        let _ = self.shard_senders.send(ShardSender {
            shard: world.shard(),
            load: world.net().load.clone(),
            connections_max: world.net().limits.connections_max,
            events,
            shard_waker: Arc::clone(world.waker()),
        });
        let mut count = 0;
        let closed = async {
            world.wait_closed().await;
            None
        };
        let mut closed = std::pin::pin!(closed);
        while let Some(event) = or(async { Some(queue.next().await) }, &mut closed).await {
            match event {
                AcceptEvent::Listening => on_open(),
                AcceptEvent::Connection(accepted) => start_connection(world, accepted, &on_stream),
                AcceptEvent::AddressLimit(address, limit) => count_over_limit(world, address, limit),
                AcceptEvent::Delayed => count_delayed(world, self.address),
                AcceptEvent::MakeRoom(listener) => {
                    world.net().strangers.make_room(listener, world.net().turn_start());
                }
                AcceptEvent::DescriptorsReserved => world.net().count_refused_connection(DESCRIPTOR_LIMIT),
                AcceptEvent::AcceptFailed(error) => count_failure(world, &error),
                AcceptEvent::ListenFailed(error) => return Err(ListenError { address: self.address, error }),
            }
            count += 1;
            if count % TURN_ACCEPTS_MAX == 0 {
                yield_now().await;
            }
        }
        self.stop.wake();
        Ok(())
    }
}

/// Binds without SO_REUSEPORT: two brokers that share a port would each get a part of the clients.
fn open(address: SocketAddr, kind: &ListenerKind) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.set_nonblocking(true)?;
    // Accepted sockets inherit the options.
    match kind {
        ListenerKind::Clients(..) => socket.set_tcp_keepalive(&KEEPALIVE)?,
        ListenerKind::Peers => enlarge_send_buffer(&socket)?,
    }
    Ok(socket)
}

/// Gives accepted sockets a larger send buffer than the kernel's automatic sizing would, if the kernel allows that. Its
/// default limit of 4 MiB carries only 20 MB/s at a round-trip time of 150 ms. The followers' windows bound what the
/// buffers hold.
fn enlarge_send_buffer(socket: &Socket) -> io::Result<()> {
    let limit = |path| std::fs::read_to_string(path).ok()?.split_whitespace().last()?.parse::<usize>().ok();
    let automatic = limit("/proc/sys/net/ipv4/tcp_wmem").unwrap_or(usize::MAX);
    // The kernel doubles the size that a program asks for (socket(7)).
    let explicit = limit("/proc/sys/net/core/wmem_max").unwrap_or(0).min(PEER_SEND_BUFFER_BYTES_MAX / 2);
    if 2 * explicit > automatic { socket.set_send_buffer_size(explicit) } else { Ok(()) }
}

fn start_connection(
    world: &RtWorld,
    Accepted { socket, tls, permit, seat }: Accepted,
    on_stream: &impl Fn(SocketStream),
) {
    let net = world.net();
    let (open, max) = (net.connections.len(), net.limits.connections_max);
    if permit.is_some() && open >= max {
        let leaving = net.strangers.make_room(None, net.turn_start());
        if open.saturating_sub(leaving) >= max + max / LOGIN_SHARE {
            return net.count_refused_connection(MEMORY_LIMIT);
        }
    }
    // Fails only if the connection has ended already, which its reader will notice.
    let _ = SockRef::from(&socket).set_tcp_nodelay(true);
    net.metrics.connections_accepted_total.add(1);
    let tls = tls.as_ref().map(TlsSession::server);
    let stream = SocketStream::new(socket, std::rc::Rc::clone(net), tls, permit);
    seat.into_iter().for_each(|seat| stream.take_seat(seat));
    on_stream(stream);
}

fn count_over_limit(world: &RtWorld, address: IpAddr, limit: u32) {
    let refused = world.net().metrics.connections_over_limit_total.add(1);
    if refused.is_power_of_two() {
        tracing::warn!(%address, limit, refused, "closing a connection: its address is at max.connections.per.ip");
    }
}

fn count_delayed(world: &RtWorld, listener: SocketAddr) {
    let delayed = world.net().metrics.connections_delayed_total.add(1);
    if delayed.is_power_of_two() {
        tracing::warn!(%listener, delayed, "new clients must wait: a connection limit is reached");
    }
}

fn count_failure(world: &RtWorld, error: &io::Error) {
    let failures = world.net().metrics.accept_failures_total.add(1);
    if failures % 100 == 1 {
        tracing::warn!(shard = world.shard().0, failures, "can't accept connections: {error}");
    }
}

/// State of the accepting thread.
struct AcceptLoop {
    sockets: Vec<(PacingOverride, Socket)>,
    stop: Arc<ThreadWaker>,
    /// The connection limits. `None` on the listener for other nodes, which has no limits.
    admission: Option<Admission>,
    tls: Option<TlsConfig>,
    tls_updates: Receiver<TlsConfig>,
}

impl AcceptLoop {
    /// Accepts connections until a shard closes. Returns at once if not all shards registered because the start failed.
    fn run(mut self, senders: &[ShardSender], shards: u16) {
        if senders.len() < usize::from(shards) {
            return;
        }
        if let Err(error) = self.sockets.iter().try_for_each(|(_, socket)| socket.listen(BACKLOG)) {
            for sender in senders {
                let error = io::Error::from_raw_os_error(error.raw_os_error().unwrap_or(0));
                sender.send(AcceptEvent::ListenFailed(error));
            }
            return;
        }
        senders.iter().for_each(|sender| sender.send(AcceptEvent::Listening));
        let (mut next, loads) = (0, Vec::from_iter(senders.iter().map(|it| it.load.clone())));
        let descriptor_max = if self.admission.is_some() { client_descriptor_max() } else { i32::MAX };
        let mut next_call_for_room = Instant::now();
        self.stop.arm();
        let descriptors = Vec::from_iter(self.sockets.iter().map(|(_, socket)| socket.as_raw_fd()));
        while !sys::wait_for_any(&descriptors, self.stop.eventfd().as_raw_fd()) {
            // The sockets take turns, so that a flood on one keeps no client of another waiting.
            for (pacing, listener) in &self.sockets {
                let Some(accepted) = sys::accept(listener.as_raw_fd()) else { continue };
                // A client can't be kept waiting once the file descriptors have run out, so unauthenticated clients are
                // disconnected before that happens.
                let is_short = |socket: &OwnedFd| socket.as_raw_fd() > descriptor_max / 8 * 7;
                if accepted.as_ref().is_ok_and(is_short) && Instant::now() >= next_call_for_room {
                    next_call_for_room = Instant::now() + ROOM_PAUSE;
                    call_for_room(senders, None);
                }
                match accepted {
                    // The kernel assigns the lowest free descriptor, so a high number means that few are left.
                    Ok(socket) if socket.as_raw_fd() > descriptor_max => {
                        drop(socket);
                        senders[next % senders.len()].send(AcceptEvent::DescriptorsReserved);
                    }
                    Ok(socket) => {
                        let permit =
                            self.admission.as_mut().map(|it| admit(it, &socket, senders, &self.stop));
                        let Ok(permit) = permit.transpose() else { continue };
                        pacing.restore_unless_loopback(&socket);
                        self.tls = self.tls_updates.try_iter().last().or(self.tls);
                        let (shard, seat) =
                            permit.as_ref().map(|_| deal(&loads, senders[0].connections_max, next)).unzip();
                        let of_peer =
                            || peer_address(&socket).map_or(0, |it| shard_of_port(it.port())) % senders.len();
                        let sender = &senders[shard.unwrap_or_else(of_peer)];
                        sender.send(AcceptEvent::Connection(Accepted {
                            socket,
                            tls: self.tls.clone(),
                            permit,
                            seat,
                        }));
                        next += 1;
                    }
                    Err(error) if error.raw_os_error() == Some(libc::ECONNABORTED) => {}
                    Err(error) => {
                        senders[0].send(AcceptEvent::AcceptFailed(error));
                        std::thread::sleep(RETRY_PAUSE);
                        break;
                    }
                }
            }
        }
    }
}

/// The highest file descriptor that a client's connection may have. Higher descriptors are reserved for peers and for
/// files, because a log that can't create its next segment accepts no records.
fn client_descriptor_max() -> i32 {
    let limit = i32::try_from(descriptors_max()).unwrap_or(i32::MAX);
    limit - (limit / 4).min(RESERVED_DESCRIPTORS)
}

/// A client with a higher file descriptor stays only if another user has more connections, and loses one.
pub(super) fn crowded_descriptor() -> i32 {
    let max = client_descriptor_max();
    max - max / LOGIN_SHARE as i32
}

/// The connection was refused and must be closed.
struct Refused;

/// Waits until the limits allow another client. Later clients wait in the kernel's queue meanwhile.
fn admit(
    admission: &mut Admission,
    socket: &OwnedFd,
    shards: &[ShardSender],
    stop: &ThreadWaker,
) -> Result<ConnectionPermit, Refused> {
    let address = peer_address(socket).ok_or(Refused)?.ip();
    let mut report = Some(AcceptEvent::Delayed);
    loop {
        match admission.admit(address, Instant::now()) {
            Ok(permit) => return Ok(permit),
            Err(NotAdmitted::AddressLimit(limit)) => {
                shards[0].send(AcceptEvent::AddressLimit(address, limit));
                return Err(Refused);
            }
            Err(NotAdmitted::Full(listener)) => call_for_room(shards, listener),
            Err(NotAdmitted::TooFast) => {}
        }
        report.take().into_iter().for_each(|event| shards[0].send(event));
        if sys::wait_for(stop.eventfd().as_raw_fd(), ROOM_PAUSE) {
            return Err(Refused);
        }
    }
}

/// Asks all shards to disconnect some of their unauthenticated clients.
fn call_for_room(shards: &[ShardSender], listener: Option<ListenerId>) {
    shards.iter().for_each(|shard| shard.send(AcceptEvent::MakeRoom(listener)));
}

impl ShardSender {
    fn send(&self, event: AcceptEvent) {
        // If the shard has ended, the message is dropped, which closes its connection.
        let _ = self.events.send(event);
        self.shard_waker.wake();
    }
}
