//! Outgoing connections: from nodes to their peers, and from the load generator to brokers.

use super::stream::SocketStream;
use super::tls::client_conf::TlsClientConfig;
use super::tls::session::TlsSession;
use super::{NetShard, pacing};
use crate::rt::world::RtWorld;
use crate::seam::{Encryption, NetError, World as _};
use futures_lite::future::or;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

/// Nodes are recognized by the rule for their certificates (`tls::peers`), whatever the address at which they are
/// called. rustls needs a name all the same.
const ANY_NODE: &str = "node";

impl RtWorld {
    /// Connects to an address within `timeout`.
    ///
    /// # Errors
    /// The connection was refused or timed out.
    pub async fn connect_to(&self, address: SocketAddr, timeout: Duration) -> io::Result<SocketStream> {
        connect(self.net(), address, None, self.mono() + timeout).await
    }

    /// The same with TLS. `host` is the name by which the server is known.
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
        let stream = connect(self.net(), address, Some(session), deadline).await;
        let stream = stream.map_err(|error| NetError::Unreachable(error.to_string()))?;
        stream.shake_hands(deadline).await?;
        Ok(stream)
    }

    /// Connects to another node at HOST:PORT within `timeout`, which includes the time to resolve the name.
    pub(crate) async fn connect_to_node(
        &self,
        address: &str,
        encryption: Encryption,
        timeout: Duration,
    ) -> Result<SocketStream, NetError> {
        let session = match encryption {
            Encryption::None => None,
            Encryption::Tls => {
                let config = self.peer_tls();
                let config =
                    config.ok_or_else(|| NetError::Tls("this node has no certificate".to_owned()))?;
                Some(TlsSession::client(&config, ANY_NODE).map_err(NetError::Tls)?)
            }
        };
        let until = self.mono() + timeout;
        let found = or(self.resolve(address), async {
            self.sleep(timeout).await;
            Err("resolving the name timed out".to_owned())
        });
        let unreachable = |why: String| NetError::Unreachable(format!("{address}: {why}"));
        let address = found.await.map_err(unreachable)?;
        let connected = connect(self.net(), address, session, until).await;
        let stream = connected.map_err(|error| unreachable(error.to_string()))?;
        stream.shake_hands(until).await?;
        Ok(stream)
    }

    /// Resolves HOST:PORT to an address. Numeric addresses are parsed; names are resolved on a separate thread, because
    /// that may take arbitrarily long.
    async fn resolve(&self, name: &str) -> Result<SocketAddr, String> {
        if let Ok(address) = name.parse() {
            return Ok(address);
        }
        let name = name.to_owned();
        let found = self.resolver().run(move || name.to_socket_addrs().map(|mut found| found.next())).await;
        match found {
            Ok(Some(address)) => Ok(address),
            Ok(None) => Err("no such address".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

async fn connect(
    net: &Rc<NetShard>,
    address: SocketAddr,
    tls: Option<TlsSession>,
    deadline: Duration,
) -> io::Result<SocketStream> {
    let kind = Type::STREAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    pacing::disable_for_loopback(&socket, address.ip());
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
