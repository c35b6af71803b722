//! Outgoing connections: from nodes to their peers, and from clients to brokers.

use super::stream::SocketStream;
use super::tls::client_conf::TlsClientConfig;
use super::tls::session::TlsSession;
use super::{NetShard, pacing};
use crate::world::RtWorld;
use ringlog_base::ShardId;
use ringlog_conf::address::host_of;
use ringlog_io::{Encryption, NetError, Runtime as _};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

/// A placeholder for the server name that rustls requires. Nodes are recognized by their certificates (`tls::peers`),
/// not by the address at which they are called.
const ANY_NODE: &str = "node";

impl RtWorld {
    /// Connects to an address within `timeout`.
    ///
    /// # Errors
    /// The connection was refused or timed out.
    pub async fn connect_to(&self, address: SocketAddr, timeout: Duration) -> io::Result<SocketStream> {
        connect(self.net(), (None, address), None, self.mono() + timeout).await
    }

    /// Connects to a server with TLS. `host` is the name that the server's certificate must have.
    ///
    /// # Errors
    /// The connection was refused or timed out, or one side doesn't accept the other.
    pub async fn connect_with_tls(
        &self,
        address: SocketAddr,
        host: &str,
        config: &TlsClientConfig,
        timeout: Duration,
    ) -> Result<SocketStream, NetError> {
        let deadline = self.mono() + timeout;
        let session = TlsSession::client(config, host).map_err(NetError::Tls)?;
        let stream = connect(self.net(), (None, address), Some(session), deadline).await;
        let stream = stream.map_err(|error| NetError::Unreachable(error.to_string()))?;
        stream.shake_hands(deadline).await?;
        Ok(stream)
    }

    /// Connects to a broker at HOST:PORT, trying all addresses of the host. `timeout` applies to each address.
    pub(crate) async fn connect_as_client(
        &self,
        name: &str,
        tls: Option<&TlsClientConfig>,
        timeout: Duration,
    ) -> Result<SocketStream, NetError> {
        let mut first_error = None;
        for address in self.addresses_of(name, timeout).await.map_err(NetError::Unreachable)? {
            let connected = match tls {
                Some(tls) => self.connect_with_tls(address, host_of(name), tls, timeout).await,
                None => self
                    .connect_to(address, timeout)
                    .await
                    .map_err(|it| NetError::Unreachable(it.to_string())),
            };
            match connected {
                Err(error @ NetError::Unreachable(_)) => first_error = first_error.or(Some(error)),
                reached => {
                    self.names().prefer(name, address);
                    return reached;
                }
            }
        }
        Err(first_error.expect("a name that was found has an address"))
    }

    /// Connects to another node at HOST:PORT, trying all addresses of the host. `timeout` applies to each address.
    pub(crate) async fn connect_to_node(
        &self,
        name: &str,
        encryption: Encryption,
        timeout: Duration,
    ) -> Result<SocketStream, NetError> {
        let unreachable = |why: String| NetError::Unreachable(format!("{name}: {why}"));
        let addresses = self.addresses_of(name, timeout).await.map_err(unreachable)?;
        let (mut failures, mut is_refused) = (Vec::new(), true);
        for address in addresses {
            let until = self.mono() + timeout;
            match connect(
                self.net(),
                (Some(self.shard()), address),
                self.session_for_node(encryption)?,
                until,
            )
            .await
            {
                Ok(stream) => {
                    self.names().prefer(name, address);
                    stream.shake_hands(until).await?;
                    return Ok(stream);
                }
                Err(error) => {
                    is_refused &= error.kind() == std::io::ErrorKind::ConnectionRefused;
                    let is_literal = address.to_string() == name;
                    failures.push(if is_literal {
                        error.to_string()
                    } else {
                        format!("{error} at {}", address.ip())
                    });
                }
            }
        }
        failures.extend(self.names().problem(name));
        let error = if is_refused { NetError::Refused } else { NetError::Unreachable };
        Err(error(format!("{name}: {}", failures.join("; "))))
    }

    fn session_for_node(&self, encryption: Encryption) -> Result<Option<TlsSession>, NetError> {
        if encryption == Encryption::None {
            return Ok(None);
        }
        let config =
            self.peer_tls().ok_or_else(|| NetError::Tls("this node has no certificate".to_owned()))?;
        TlsSession::client(&config, ANY_NODE).map(Some).map_err(NetError::Tls)
    }
}

/// A node chooses the source port so that `port % PORT_CYCLE` is the connecting shard. The other node hands the
/// connection to its shard with that number, which owns the same partitions if both nodes have equally many owners.
const PORT_CYCLE: u16 = 64;
const BIND_TRIES: usize = 4;

pub(super) fn shard_of_port(port: u16) -> usize {
    usize::from(port % PORT_CYCLE)
}

/// Binds a socket to a port of a shard, near one that the kernel would choose.
fn bind_for_shard(socket: &Socket, to: SocketAddr, shard: ShardId) -> io::Result<()> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let probe = Socket::new(Domain::for_address(to), Type::STREAM.cloexec(), None)?;
    probe.bind(&SocketAddr::new(any, 0).into())?;
    let near = probe.local_addr()?.as_socket().map_or(0, |it| it.port());
    drop(probe);
    socket.bind(&SocketAddr::new(any, near - near % PORT_CYCLE + shard.0 % PORT_CYCLE).into())
}

async fn connect(
    net: &Rc<NetShard>,
    (shard, address): (Option<ShardId>, SocketAddr),
    tls: Option<TlsSession>,
    deadline: Duration,
) -> io::Result<SocketStream> {
    let kind = Type::STREAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    pacing::disable_for_loopback(&socket, address.ip());
    // If no such port is free, the kernel picks one. The connection still works, with an extra hop between shards.
    _ = shard.map(|shard| (0..BIND_TRIES).any(|_| bind_for_shard(&socket, address, shard).is_ok()));
    match socket.connect(&address.into()) {
        Ok(()) => return Ok(SocketStream::new(socket.into(), Rc::clone(net), tls, None)),
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {}
        Err(error) => return Err(error),
    }
    let stream = SocketStream::new(OwnedFd::from(socket), Rc::clone(net), tls, None);
    let timed_out = stream.wait_connected(deadline).await;
    match SockRef::from(stream.descriptor()).take_error()? {
        _ if timed_out => Err(io::ErrorKind::TimedOut.into()),
        Some(error) => Err(error),
        None => Ok(stream),
    }
}
