//! Binds a broker's sockets, and keeps their connection limits up to date.

use super::certificates::{self, CertificateEnds, Certificates, PeerCertificates};
use arc_swap::ArcSwap;
use ringlog_conf::BrokerConf;
use ringlog_rt::{
    ConnectionLimiter, ListenerKind, Listeners, RtWorld, TlsClientConfig, TlsConfig, listen_addresses,
};
use ringlog_shard::Shard;
use std::sync::Arc;
use std::time::Duration;

/// How many times to try an address that is in use, and the pause between attempts.
const BIND_TRIES: u32 = 10;
const BIND_PAUSE: Duration = Duration::from_millis(100);

/// Interval at which changed connection limits are applied.
const LIMITS_INTERVAL: Duration = Duration::from_millis(500);

/// Passes changed connection limits to the threads that accept connections, until the shard ends.
pub(super) async fn limits_task(shard: Shard, world: RtWorld, limiter: ConnectionLimiter) {
    loop {
        limiter.set_limits(shard.connection_limits());
        world.shared().next_period(LIMITS_INTERVAL).await;
    }
}

/// Binds the sockets for clients. If the system has chosen a port, that port is advertised. From now on, certificates
/// are read again when they change.
pub(super) fn bind_clients(
    conf: &mut BrokerConf,
    shards: u16,
    limiter: &ConnectionLimiter,
    ends: &CertificateEnds,
) -> Result<Vec<Listeners>, String> {
    let (mut all, mut watched) = (Vec::new(), Vec::new());
    let key = conf.layers.name_with_variable(if conf.layers.value("listeners").0.is_empty() {
        "listen"
    } else {
        "listeners"
    });
    for listener in &mut conf.net.listeners {
        let (certificates, tls) = Certificates::load(listener)?.unzip();
        let kind = ListenerKind::Clients(limiter.clone(), listener.limits);
        let bound = bind(&key, &listener.listen, shards, &kind, tls)?;
        watched.extend(certificates.map(|certificates| (certificates, bound.tls_updates())));
        if let Some((_, port @ 0)) = &mut listener.advertised {
            *port = bound.local_addr().port();
        }
        all.push(bound);
    }
    certificates::watch(watched, ends.clone())?;
    Ok(all)
}

/// The TLS configuration for outgoing connections to other nodes.
type CallerTls = Arc<ArcSwap<TlsClientConfig>>;

/// Binds the socket for the other nodes of the cluster, if there may be any.
pub(super) fn bind_peers(
    conf: &BrokerConf,
    shards: u16,
    ends: &CertificateEnds,
) -> Result<Option<(Listeners, Option<CallerTls>)>, String> {
    let Some(address) = &conf.cluster.peer_listen else { return Ok(None) };
    let bind = |tls| bind("peer.listen", address, shards, &ListenerKind::Peers, tls);
    let Some(settings) = &conf.cluster.peer_tls else { return Ok(Some((bind(None)?, None))) };
    let (certificates, tls) = PeerCertificates::load(settings, &conf.net.listeners)?;
    let (peers, caller) = (bind(Some(tls.called))?, Arc::new(ArcSwap::from_pointee(tls.caller)));
    certificates.watch(peers.tls_updates(), caller.clone(), ends.clone())?;
    Ok(Some((peers, Some(caller))))
}

/// Binds an address. Retries for a while if it is in use, because the io_uring instances of a killed process may keep
/// its sockets for some milliseconds.
#[expect(clippy::disallowed_methods, reason = "no shard runs yet, so a sleep blocks none")]
fn bind(
    key: &str,
    address: &str,
    shards: u16,
    kind: &ListenerKind,
    tls: Option<TlsConfig>,
) -> Result<Listeners, String> {
    let addresses = listen_addresses(key, address)?;
    let mut tries = BIND_TRIES;
    loop {
        tries -= 1;
        match Listeners::bind(&addresses, shards, kind.clone(), tls.clone()) {
            Ok(listeners) => return Ok(listeners),
            Err(error) if error.error.kind() == std::io::ErrorKind::AddrInUse && tries > 0 => {
                std::thread::sleep(BIND_PAUSE);
            }
            Err(error) if error.error.kind() == std::io::ErrorKind::AddrNotAvailable => {
                return Err(format!("{key}: {error}; name an address of this machine, or 0.0.0.0 for all"));
            }
            Err(error) => return Err(format!("{key}: {error}")),
        }
    }
}
