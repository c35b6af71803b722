//! Turns a configured address into those that sockets can be bound to.

use super::listen::ListenError;
use ringlog_base::Order;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

/// This file exists if the machine has IPv6.
const IPV6_ADDRESSES: &str = "/proc/net/if_inet6";

/// Resolves HOST:PORT to at least one socket address. An empty host means all addresses of this machine. A name stands for all
/// its addresses on this machine, because clients differ in the family that they try: Java's take only IPv4.
///
/// # Errors
/// A message for the operator, which names the setting `key`.
pub fn listen_addresses(key: &str, address: &str) -> Result<Vec<SocketAddr>, String> {
    // `::` accepts IPv4 too.
    let any = if Path::new(IPV6_ADDRESSES).exists() { "[::]" } else { "0.0.0.0" };
    let any = address.strip_prefix(':').map(|port| format!("{any}:{port}"));
    let address = any.as_deref().unwrap_or(address);
    let found = address.to_socket_addrs().map_err(|error| {
        format!("{key} = {address}: {error}; name an address of this machine, or 0.0.0.0 for all")
    })?;
    let own = own_addresses(found.collect());
    if own.is_empty() { Err(format!("{key} = {address}: no such address")) } else { Ok(own) }
}

/// Keeps the addresses that this machine has, IPv4 first. If it has none, the first one stays, and binding it says why.
fn own_addresses(mut found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    found.order();
    found.dedup();
    let is_own = |&(mut address): &SocketAddr| {
        address.set_port(0);
        UdpSocket::bind(address).is_ok()
    };
    if found.len() > 1 && found.iter().any(is_own) {
        found.retain(is_own);
    } else {
        found.truncate(1);
    }
    found
}

/// Calls `bind` for each address, and returns the first bound address. For port 0, all get the port that the first has got.
///
/// # Errors
/// The first error of `bind`.
///
/// # Panics
/// There is no address.
pub fn bind_each(
    addresses: &[SocketAddr],
    mut bind: impl FnMut(SocketAddr) -> io::Result<SocketAddr>,
) -> Result<SocketAddr, ListenError> {
    let mut bind = |address| bind(address).map_err(|error| ListenError { address, error });
    let first = bind(addresses[0])?;
    for mut address in addresses[1..].iter().copied() {
        address.set_port(first.port());
        bind(address)?;
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stands_for_its_addresses_on_this_machine() {
        let all = |texts: &[&str]| Vec::from_iter(texts.iter().map(|it| it.parse::<SocketAddr>().unwrap()));
        let found = all(&["[2001:db8::1]:1", "127.0.0.2:1", "127.0.0.1:1", "192.0.2.1:1", "127.0.0.1:1"]);
        assert_eq!(own_addresses(found), all(&["127.0.0.1:1", "127.0.0.2:1"]));
        assert_eq!(own_addresses(all(&["[2001:db8::1]:1", "192.0.2.1:1"])), all(&["192.0.2.1:1"]));
    }
}
