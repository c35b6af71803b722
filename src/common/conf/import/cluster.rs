//! Imports the listeners and the quorum. Kafka's controllers use one of the ordinary listeners, while Ringlog's nodes
//! talk to each other on `peer.listen`.

use super::super::address::{host_of, join_host_port};
use super::super::layers::LISTENER_PREFIX;
use super::super::listeners::SecurityProtocol;
use super::Import;

/// The key store and trust store settings of a listener that also exist for `peer.listen`, with the prefix `peer.`.
const STORE_SETTINGS: [&str; 8] = [
    "ssl.keystore.location",
    "ssl.keystore.type",
    "ssl.keystore.password",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.truststore.location",
    "ssl.truststore.type",
    "ssl.truststore.password",
];

/// Splits a comma-separated list, and trims each element.
pub(super) fn parts(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// Converts a Kafka listener address to an address that a socket can bind. In Kafka, an empty host means all addresses.
fn with_host(address: &str) -> String {
    if address.starts_with(':') { format!("0.0.0.0{address}") } else { address.to_owned() }
}

/// A list of listeners, split into those for clients and the first listener for controllers.
struct Split {
    clients: String,
    /// The address of the first listener for controllers.
    controller: Option<String>,
}

/// Separates the controller listeners from the client listeners. Each entry of `list` is a listener name, `separator`
/// and a value.
fn split(list: &str, separator: &str, controllers: &[&str]) -> Split {
    let is_controller = |part: &&str| {
        let name = part.split_once(separator).map_or(*part, |(name, _)| name.trim());
        controllers.iter().any(|controller| controller.eq_ignore_ascii_case(name))
    };
    let (of_controllers, of_clients): (Vec<&str>, Vec<&str>) = parts(list).partition(is_controller);
    let controller = of_controllers.first().and_then(|part| part.split_once(separator));
    Split { clients: of_clients.join(","), controller: controller.map(|(_, address)| address.to_owned()) }
}

impl<'a> Import<'a> {
    /// With `expects_brokers`, a sole voter is the first member of a cluster instead of a single broker.
    pub(super) fn cluster(&mut self, expects_brokers: bool) {
        let controllers: Vec<&str> =
            parts(self.take("controller.listener.names").unwrap_or_default()).collect();
        let is_broker = self.peek("process.roles").is_none_or(|roles| roles.contains("broker"));
        let listeners = match self.take("listeners") {
            None if is_broker => self.default_listeners(),
            listed => listed.unwrap_or_default().to_owned(),
        };
        let listeners = split(&listeners, "://", &controllers);
        let advertised = split(self.take("advertised.listeners").unwrap_or_default(), "://", &controllers);
        let protocols =
            split(self.take("listener.security.protocol.map").unwrap_or_default(), ":", &controllers);
        let told = self.with_own_name(&listeners.clients, advertised.clients);
        for (name, value) in [
            ("listeners", listeners.clients),
            ("advertised.listeners", told),
            ("listener.security.protocol.map", protocols.clients),
        ] {
            if !value.is_empty() {
                self.set(name, value);
            }
        }
        self.node_id();
        self.quorum(listeners.controller.as_deref(), advertised.controller, expects_brokers);
    }

    /// The listeners that Kafka uses if `listeners` isn't set. `host.name` (before Kafka 3.0) is honoured, because it
    /// may restrict the broker to one interface.
    fn default_listeners(&mut self) -> String {
        let (host, port) = (self.take("host.name").unwrap_or_default(), self.take("port").unwrap_or("9092"));
        format!("PLAINTEXT://{}", join_host_port(host, port))
    }

    /// Fills in this machine's name where an advertised listener has no host, as Kafka does.
    fn with_own_name(&mut self, listeners: &str, advertised: String) -> String {
        let told = if advertised.is_empty() { listeners } else { &advertised };
        let has_no_host = |part: &&str| part.split_once("://").is_some_and(|(_, at)| host_of(at).is_empty());
        if self.host.is_empty() || !parts(told).any(|part| has_no_host(&part)) {
            return advertised;
        }
        let named = |part: &str| match part.split_once("://") {
            Some((name, address)) if has_no_host(&part) => format!("{name}://{}{address}", self.host),
            _ => part.to_owned(),
        };
        let told = parts(told).map(named).collect::<Vec<_>>().join(",");
        self.changed.push(format!(
            "advertised.listeners = {told}, because the file doesn't say by which name clients know this machine"
        ));
        told
    }

    fn node_id(&mut self) {
        // In Kafka, `broker.id=-1` means that the ID is generated automatically.
        let id = self.take("broker.id").filter(|id| !id.starts_with('-'));
        if let (Some(id), None) = (id, self.peek("node.id")) {
            self.changed.push(format!("broker.id: node.id = {id}"));
            self.set("node.id", id);
        }
    }

    pub(super) fn own_id(&self) -> Option<&'a str> {
        self.peek("node.id").or(self.peek("broker.id")).filter(|id| !id.starts_with('-'))
    }

    /// The address under which the voters have this node.
    pub(super) fn own_voter(&self) -> Option<&'a str> {
        let own = format!("{}@", self.own_id()?);
        parts(self.peek("controller.quorum.voters")?).find_map(|voter| voter.strip_prefix(&own))
    }

    /// Makes the node a member of a cluster if the file names other voters.
    fn quorum(&mut self, listen: Option<&str>, advertised: Option<String>, expects_brokers: bool) {
        let voters: Vec<&str> = parts(self.take("controller.quorum.voters").unwrap_or_default()).collect();
        let servers: Vec<&str> =
            parts(self.take("controller.quorum.bootstrap.servers").unwrap_or_default()).collect();
        let has_both_roles =
            self.peek("process.roles").is_none_or(|it| it.contains("controller") && it.contains("broker"));
        let own = self.own_voter();
        // With ZooKeeper, Kafka doesn't look at the voters.
        let has_zookeeper = self.peek("process.roles").is_none() && self.peek("zookeeper.connect").is_some();
        let names_other = !voters.is_empty() && self.own_id().is_some() && own.is_none() && !has_zookeeper;
        let is_alone =
            has_both_roles && voters.len().max(servers.len()) <= 1 && !names_other && !expects_brokers;
        if is_alone {
            if voters.len().max(servers.len()) == 1 {
                self.changed.push(
                    "the only controller is this node, so the configuration is for a cluster of one node. For more \
                     nodes, set cluster.id, peer.listen and coordinator.voters"
                        .to_owned(),
                );
            }
            return;
        }
        if voters.is_empty() {
            self.open.push(format!(
                "coordinator.voters: name the controllers as ID@HOST:PORT. The file has only their addresses: {}",
                servers.join(",")
            ));
        } else {
            self.changed.push(format!("controller.quorum.voters: coordinator.voters = {}", voters.join(",")));
            self.set("coordinator.voters", voters.join(","));
        }
        if let Some(listen) = listen {
            self.changed.push(format!("the controller's listener: peer.listen = {}", with_host(listen)));
            self.set("peer.listen", with_host(listen));
        } else if voters.is_empty() {
            self.open.push(
                "peer.listen: give this node an address for the other nodes. It can't be one for clients"
                    .to_owned(),
            );
        }
        if let Some(address) = advertised.or_else(|| own.map(str::to_owned)) {
            self.set("peer.advertised", address);
        }
        self.encryption_between_nodes();
        self.peer_secret();
    }

    /// Imports the encryption between nodes, if Kafka's controller listener or inter-broker listener uses TLS.
    fn encryption_between_nodes(&mut self) {
        let has_tls = |listener: &&str| self.protocol(listener).is_some_and(SecurityProtocol::has_tls);
        let Some(listener) = self.node_listeners().into_iter().find(has_tls) else { return };
        let scope = format!("{LISTENER_PREFIX}{}.", listener.to_lowercase());
        let value = |name: &str| self.peek(&format!("{scope}{name}")).or_else(|| self.peek(name));
        if value("ssl.keystore.location").is_none() || value("ssl.truststore.location").is_none() {
            self.open.push(format!(
                "peer.ssl.keystore.location and peer.ssl.truststore.location: Kafka's brokers encrypt their traffic \
                 (listener {listener}). To keep that, name files here (docs/guide/security.md)"
            ));
            return;
        }
        for (name, value) in STORE_SETTINGS.map(|name| (name, value(name))) {
            let Some(value) = value else { continue };
            self.set(&format!("peer.{name}"), value);
            if name.ends_with("location") {
                self.changed.push(format!(
                    "peer.{name} = {value}, because listener {listener} encrypts Kafka's traffic"
                ));
            }
        }
        self.open.push(
            "peer.ssl.allowed.names: list the names in the nodes' certificates, unless each is a host in \
             coordinator.voters"
                .to_owned(),
        );
    }
}
