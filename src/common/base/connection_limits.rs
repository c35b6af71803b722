//! Limits on the connections of clients (KIP-402, KIP-612). `conf` reads them, and `rt` applies them.

use crate::SortedMap;
use std::net::IpAddr;

/// The connection limits of a listener, or of all listeners together. When a limit is reached, new clients wait to be
/// accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptLimits {
    /// Maximum number of open connections (`max.connections`).
    pub open_max: u32,
    /// Maximum number of new connections per second (`max.connection.creation.rate`). At least 1.
    pub per_second_max: u32,
}

impl AcceptLimits {
    pub const NONE: AcceptLimits = AcceptLimits { open_max: u32::MAX, per_second_max: u32::MAX };
}

/// The limits on a broker's client connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    pub total: AcceptLimits,
    /// Maximum number of connections from one address (`max.connections.per.ip`). Further connections are closed.
    pub per_address_max: u32,
    /// Limits for individual addresses (`max.connections.per.ip.overrides`).
    pub overrides: SortedMap<IpAddr, u32>,
}

impl ConnectionLimits {
    pub const NONE: ConnectionLimits = ConnectionLimits {
        total: AcceptLimits::NONE,
        per_address_max: u32::MAX,
        overrides: SortedMap::new(),
    };

    /// The most connections that an address may have open.
    #[must_use]
    pub fn of_address(&self, address: IpAddr) -> u32 {
        self.overrides.get(&address).copied().unwrap_or(self.per_address_max)
    }
}
