//! The addresses of a cluster's brokers, and the open connections to them.

use super::connection::BrokerConnection;
use ringlog_admin::topology::Addresses;
use ringlog_base::SortedMap;

/// The pool opens no connection by itself, so a mirror can check each new connection before any request uses it.
pub struct BrokerPool {
    bootstrap: Vec<String>,
    brokers: Addresses,
    /// Connections by node ID; `None` stands for any broker.
    open: SortedMap<Option<i32>, BrokerConnection>,
}

impl BrokerPool {
    #[must_use]
    pub fn new(bootstrap: &[String], brokers: Addresses) -> Self {
        BrokerPool { bootstrap: bootstrap.to_vec(), brokers, open: SortedMap::new() }
    }

    #[must_use]
    pub fn bootstrap(&self) -> &[String] {
        &self.bootstrap
    }

    /// The brokers according to the latest metadata.
    #[must_use]
    pub fn brokers(&self) -> &Addresses {
        &self.brokers
    }

    /// Replaces the list of brokers, and drops the connections to brokers that have left or changed their address.
    pub fn learn(&mut self, brokers: Addresses) {
        self.open.retain(|id, it| id.is_none_or(|id| brokers.get(&id).is_some_and(|new| new == it.broker())));
        self.brokers = brokers;
    }

    /// Leaves only the bootstrap addresses for new connections.
    pub fn forget_brokers(&mut self) {
        self.brokers.clear();
    }

    /// All addresses: `first`, the bootstrap addresses, and then the brokers, because a bootstrap broker may be restarting.
    #[must_use]
    pub fn bootstrap_first(&self, first: Option<&String>) -> Vec<String> {
        distinct(&mut first.into_iter().chain(&self.bootstrap).chain(self.brokers.values()))
    }

    /// All addresses: the brokers, and then the bootstrap addresses. Each turn begins at the next broker, because a broker
    /// may be cut off from the others and know outdated leaders.
    #[must_use]
    pub fn brokers_first(&self, turn: u64) -> Vec<String> {
        let first = turn.checked_rem(self.brokers.len() as u64).unwrap_or(0) as usize;
        distinct(&mut self.brokers.values().skip(first).chain(self.brokers.values()).chain(&self.bootstrap))
    }

    /// Whether the pool has a usable connection to the broker.
    #[must_use]
    pub fn has(&self, broker: Option<i32>) -> bool {
        self.open.get(&broker).is_some_and(|it| !it.is_lost())
    }

    pub fn get(&mut self, broker: Option<i32>) -> Option<&mut BrokerConnection> {
        self.open.get_mut(&broker)
    }

    pub fn keep(&mut self, broker: Option<i32>, connection: BrokerConnection) {
        self.open.insert(broker, connection);
    }

    pub fn disconnect(&mut self, broker: Option<i32>) {
        self.open.remove(&broker);
    }

    pub fn disconnect_all(&mut self) {
        self.open.values_mut().for_each(BrokerConnection::close);
        self.open.clear();
    }
}

fn distinct(addresses: &mut dyn Iterator<Item = &String>) -> Vec<String> {
    let mut seen = ringlog_base::SortedSet::new();
    addresses.filter(|it| seen.insert(*it)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_is_tried_once() {
        let mut pool = BrokerPool::new(&["x", "b"].map(String::from), Addresses::new());
        assert_eq!(pool.brokers_first(7).concat(), "xb");
        pool.learn((1..).zip(["a", "b", "c"].map(String::from)).collect());
        assert_eq!([0, 1, 5].map(|turn| pool.brokers_first(turn).concat()), ["abcx", "bcax", "cabx"]);
        assert_eq!(pool.bootstrap_first(None).concat(), "xbac");
        assert_eq!(pool.bootstrap_first(Some(&"c".to_owned())).concat(), "cxba");
    }
}
