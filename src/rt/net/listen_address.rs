//! Turns a configured address into one that a socket can be bound to.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

/// This file exists if the machine has IPv6.
const IPV6_ADDRESSES: &str = "/proc/net/if_inet6";

/// Resolves HOST:PORT to a socket address. An empty host means all addresses of this machine. If a name has both address
/// families, IPv4 wins, because Java's clients try only that one.
///
/// # Errors
/// A message for the operator, which names the setting `key`.
pub fn listen_address(key: &str, address: &str) -> Result<SocketAddr, String> {
    // `::` accepts IPv4 too.
    let any = if Path::new(IPV6_ADDRESSES).exists() { "[::]" } else { "0.0.0.0" };
    let any = address.strip_prefix(':').map(|port| format!("{any}:{port}"));
    let address = any.as_deref().unwrap_or(address);
    let found = address.to_socket_addrs().map_err(|error| {
        format!("{key} = {address}: {error}; name an address of this machine, or 0.0.0.0 for all")
    })?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| format!("{key} = {address}: no such address"))
}
