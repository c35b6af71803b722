//! Chooses the address for a client of a single broker that has no advertised address
//! (`docs/internals/design/tools.md`).
//!
//! No Kafka request names the address that its client has dialled. The kernel knows the address at which a connection has
//! arrived, which is the dialled address unless a port mapping lies in between.

use super::listeners::host_and_port;
use std::net::{IpAddr, Ipv4Addr};

/// The setting with the address for clients that come through a port mapping.
pub const PUBLISHED_KEY: &str = "published.address";

/// What a broker knows about the network of its machine or container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnNetwork {
    default_route: Option<DefaultRoute>,
    /// The container's host probably has no route to the container, as with Docker Desktop or a rootless engine.
    is_hidden: bool,
}

/// The default gateway, and the netmask of its subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DefaultRoute {
    gateway: Ipv4Addr,
    mask: Ipv4Addr,
}

impl DefaultRoute {
    /// Reads `/proc/net/route`, whose addresses are hexadecimal numbers in the machine's byte order.
    fn parse(table: &str) -> Option<Self> {
        let row = |line: &str| {
            let fields = Vec::from_iter(line.split_whitespace());
            let address = |at: usize| {
                Some(Ipv4Addr::from(u32::from_str_radix(fields.get(at)?, 16).ok()?.to_ne_bytes()))
            };
            Some((address(1)?, address(2)?, address(7)?))
        };
        let rows = || table.lines().filter_map(row);
        let (_, gateway, _) = rows().find(|(.., mask)| mask.is_unspecified())?;
        let (.., mask) = rows().find(|&(to, _, mask)| !mask.is_unspecified() && gateway & mask == to)?;
        Some(DefaultRoute { gateway, mask })
    }

    fn has(self, address: Ipv4Addr) -> bool {
        address & self.mask == self.gateway & self.mask
    }
}

impl OwnNetwork {
    /// Looks at the machine. `read` returns the text of a file, or an empty text.
    #[must_use]
    pub fn of(is_container: bool, read: &dyn Fn(&str) -> String) -> Self {
        // Docker Desktop's kernels on macOS and Windows, and any virtual machine of Apple's hypervisor.
        let is_on_desktop = || {
            let kernel = read("/proc/sys/kernel/osrelease").to_lowercase();
            kernel.contains("linuxkit")
                || kernel.contains("microsoft")
                || read("/sys/class/dmi/id/sys_vendor").contains("Apple")
        };
        // Only the first user namespace maps all user IDs.
        let is_rootless =
            || read("/proc/self/uid_map").split_whitespace().nth(2).is_some_and(|it| it != "4294967295");
        OwnNetwork {
            default_route: DefaultRoute::parse(&read("/proc/net/route")),
            is_hidden: is_container && (is_on_desktop() || is_rootless()),
        }
    }

    /// Whether a connection may have come through a port mapping. A proxy connects from the gateway, or from the
    /// container's own address. Address translation keeps the client's address, which is in another subnet.
    fn may_be_mapped(self, peer: IpAddr, local: IpAddr) -> bool {
        let (IpAddr::V4(peer), IpAddr::V4(local)) = (peer, local) else { return false };
        let is_mapped = |route: DefaultRoute| {
            route.has(local) && (!route.has(peer) || [route.gateway, local].contains(&peer))
        };
        !local.is_loopback() && self.default_route.is_none_or(is_mapped)
    }

    /// The host and port for a client at `peer` whose connection has arrived at `local`. `published` is the value of
    /// `PUBLISHED_KEY`, and `port` the listener's advertised port.
    #[must_use]
    pub fn address_for(self, peer: IpAddr, local: IpAddr, port: u16, published: &str) -> (String, u16) {
        match self.may_be_mapped(peer, local) {
            true if !published.is_empty() => host_and_port(published),
            true if self.is_hidden => ("localhost".to_owned(), port),
            _ => (local.to_string(), port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTES: &str = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n\
        eth0\t00000000\t010011AC\t0003\t0\t0\t0\t00000000\n\
        eth1\t000012AC\t00000000\t0001\t0\t0\t0\t0000FFFF\n\
        eth0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\n";

    /// The addresses for the host, another machine, a neighbour, a neighbour in a second network, and the container itself.
    fn addresses(file: (&str, &str), published: &str) -> [String; 5] {
        let read = |path: &str| match path {
            "/proc/net/route" => ROUTES.to_owned(),
            _ if path.ends_with(file.0) => file.1.to_owned(),
            _ => String::new(),
        };
        let own = "172.17.0.2";
        [
            ("172.17.0.1", own),
            ("10.1.1.1", own),
            ("172.17.0.3", own),
            ("172.18.0.3", "172.18.0.2"),
            ("127.0.0.1", "127.0.0.1"),
        ]
        .map(|(peer, local)| {
            OwnNetwork::of(true, &read).address_for(
                peer.parse().unwrap(),
                local.parse().unwrap(),
                9092,
                published,
            )
        })
        .map(|(host, port)| format!("{host}:{port}"))
    }

    #[test]
    fn only_clients_behind_a_port_mapping_get_another_address_than_they_have_reached() {
        let with = |mapped| [mapped, mapped, "172.17.0.2:9092", "172.18.0.2:9092", "127.0.0.1:9092"];
        let as_root = ("uid_map", "0 0 4294967295");
        assert_eq!(addresses(as_root, ""), with("172.17.0.2:9092"));
        assert_eq!(addresses(as_root, "ci.example:1"), with("ci.example:1"));
        assert_eq!(addresses(("uid_map", "0 1000 1"), ""), with("localhost:9092"));
        assert_eq!(addresses(("osrelease", "6.10.14-linuxkit"), ""), with("localhost:9092"));
    }
}
