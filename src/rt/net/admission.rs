//! Enforces the limits on the number and creation rate of client connections, and the limit per IP address.
//!
//! Only the accepting threads take the lock. Each connection holds references to the counters that include it, so a
//! shard can close a connection without locking.
#![expect(clippy::disallowed_types, reason = "no shard takes the lock")]

use arc_swap::ArcSwap;
use ringlog_base::{AcceptLimits, ConnectionLimits, SortedMap, Source};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The period over which the connection creation rate is measured. After an idle time, a whole period's connections are
/// accepted in one burst.
const PERIOD: Duration = Duration::from_secs(1);

/// IP addresses without open connections stay in the per-address table until it has more than this many entries.
const ADDRESSES_MIN: usize = 1024;

/// Counts open connections by reference counting: each connection holds a clone.
#[derive(Clone, Default)]
struct OpenCount(Arc<()>);

impl OpenCount {
    fn is_below(&self, limit: u32) -> bool {
        Arc::strong_count(&self.0) - 1 < limit as usize
    }
}

/// The open connections and the connection rate of one listener, or of the whole broker.
#[derive(Default)]
struct Usage {
    open: OpenCount,
    /// The time at which all connections so far would have been accepted if they had arrived at the maximum rate. Used
    /// for rate limiting.
    busy_until: Option<Instant>,
}

impl Usage {
    fn is_within_rate(&self, limits: AcceptLimits, now: Instant) -> bool {
        self.busy_until_after_next(limits, now) <= now + PERIOD
    }

    fn add(&mut self, limits: AcceptLimits, now: Instant) -> OpenCount {
        self.busy_until = Some(self.busy_until_after_next(limits, now));
        self.open.clone()
    }

    fn busy_until_after_next(&self, limits: AcceptLimits, now: Instant) -> Instant {
        self.busy_until.map_or(now, |until| until.max(now)) + PERIOD / limits.per_second_max
    }
}

#[derive(Default)]
struct BrokerUsage {
    total: Usage,
    addresses: SortedMap<IpAddr, OpenCount>,
    /// The number of addresses that remained after the last removal of unused addresses.
    addresses_kept: usize,
}

impl BrokerUsage {
    fn of_address(&mut self, address: IpAddr) -> &OpenCount {
        if self.addresses.len() >= ADDRESSES_MIN.max(2 * self.addresses_kept) {
            self.addresses.retain(|_, open| !open.is_below(1));
            self.addresses_kept = self.addresses.len();
        }
        self.addresses.entry(address).or_default()
    }
}

/// Counts a broker's client connections and holds their limits. Clones share the counts and the limits.
#[derive(Clone)]
pub struct ConnectionLimiter {
    limits: Arc<ArcSwap<ConnectionLimits>>,
    usage: Arc<Mutex<BrokerUsage>>,
}

impl ConnectionLimiter {
    #[must_use]
    pub fn new(limits: ConnectionLimits) -> Self {
        ConnectionLimiter { limits: Arc::new(ArcSwap::from_pointee(limits)), usage: Arc::default() }
    }

    /// Changes the limits for new connections. It never blocks.
    pub fn set_limits(&self, limits: ConnectionLimits) {
        self.limits.store(Arc::new(limits));
    }

    fn usage(&self) -> MutexGuard<'_, BrokerUsage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection counts towards the limits until this is dropped.
pub(super) struct ConnectionPermit {
    _counts: [OpenCount; 3],
    pub(super) origin: (ListenerId, Source),
}

/// Tells the listeners of a process apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListenerId(pub(super) usize);

/// Why a connection gets no permit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NotAdmitted {
    /// `max.connections` is reached for this listener, or with `None` for the broker. The connection has to wait.
    Full(Option<ListenerId>),
    /// The broker or the listener has reached its creation rate. The connection has to wait.
    TooFast,
    /// The client's address already has this many connections, which is its limit.
    AddressLimit(u32),
}

/// Admits the clients of one listener.
pub(super) struct Admission {
    broker: ConnectionLimiter,
    limits: AcceptLimits,
    usage: Usage,
}

impl Admission {
    pub(super) fn new(broker: ConnectionLimiter, limits: AcceptLimits) -> Self {
        Admission { broker, limits, usage: Usage::default() }
    }

    pub(super) fn admit(&mut self, address: IpAddr, now: Instant) -> Result<ConnectionPermit, NotAdmitted> {
        let (limits, mut broker) = (self.broker.limits.load(), self.broker.usage());
        // The limit per address is checked first, so that a client beyond its own limit never makes other clients wait.
        let (of_address, address_max) = (broker.of_address(address), limits.of_address(address));
        if !of_address.is_below(address_max) {
            return Err(NotAdmitted::AddressLimit(address_max));
        }
        let of_address = of_address.clone();
        let listener = ListenerId(Arc::as_ptr(&self.usage.open.0).addr());
        if !self.usage.open.is_below(self.limits.open_max) {
            return Err(NotAdmitted::Full(Some(listener)));
        }
        if !broker.total.open.is_below(limits.total.open_max) {
            return Err(NotAdmitted::Full(None));
        }
        if !broker.total.is_within_rate(limits.total, now) || !self.usage.is_within_rate(self.limits, now) {
            return Err(NotAdmitted::TooFast);
        }
        let counts = [of_address, broker.total.add(limits.total, now), self.usage.add(self.limits, now)];
        Ok(ConnectionPermit { _counts: counts, origin: (listener, address.into()) })
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need any instant to count from")]
mod tests {
    use super::*;

    fn address(number: u32) -> IpAddr {
        IpAddr::V4(number.into())
    }

    #[test]
    fn a_connection_counts_for_its_address_its_listener_and_the_broker_until_it_is_closed() {
        let open = |open_max| AcceptLimits { open_max, ..AcceptLimits::NONE };
        let limits = ConnectionLimits { total: open(3), per_address_max: 1, ..ConnectionLimits::NONE };
        let (broker, now) = (ConnectionLimiter::new(limits), Instant::now());
        let [mut small, mut large] = [1, 9].map(|max| Admission::new(broker.clone(), open(max)));
        let first = small.admit(address(1), now).unwrap();
        assert_eq!(small.admit(address(2), now).err(), Some(NotAdmitted::Full(Some(first.origin.0))));
        assert_eq!(large.admit(address(1), now).err(), Some(NotAdmitted::AddressLimit(1)));
        let _others = [2, 3].map(|number| large.admit(address(number), now).unwrap());
        assert_eq!(large.admit(address(4), now).err(), Some(NotAdmitted::Full(None)));
        drop(first);
        let _again = small.admit(address(1), now).unwrap();
        broker.set_limits(ConnectionLimits::NONE);
        assert!(large.admit(address(1), now).is_ok());
    }

    #[test]
    fn no_more_connections_are_accepted_than_the_rate_allows() {
        let limits = AcceptLimits { per_second_max: 10, ..AcceptLimits::NONE };
        let mut admission = Admission::new(ConnectionLimiter::new(ConnectionLimits::NONE), limits);
        let begun = Instant::now();
        let accepted = [0, 50, 500, 60_000].map(|ms| {
            (0..100)
                .filter(|_| admission.admit(address(1), begun + Duration::from_millis(ms)).is_ok())
                .count()
        });
        assert_eq!(accepted, [10, 0, 5, 10]);
    }

    #[test]
    fn only_addresses_without_connections_are_forgotten() {
        let broker =
            ConnectionLimiter::new(ConnectionLimits { per_address_max: 1, ..ConnectionLimits::NONE });
        let (mut admission, now) = (Admission::new(broker.clone(), AcceptLimits::NONE), Instant::now());
        let _open = admission.admit(address(0), now).unwrap();
        (1..10_000).for_each(|number| assert!(admission.admit(address(number), now).is_ok()));
        assert!(broker.usage().addresses.len() <= ADDRESSES_MIN);
        assert_eq!(admission.admit(address(0), now).err(), Some(NotAdmitted::AddressLimit(1)));
    }
}
