//! Decides whether the node of a container is alone or in a cluster. Nodes that name each other, or the same ZooKeeper, must
//! never start as separate clusters.

use super::super::address::{host_of, is_unspecified, join_host_port};
use super::super::cluster::ANY_NAME;
use super::super::listeners::SecurityProtocol;
use super::Import;
use super::cluster::parts;
use super::given::Container;

/// The ID that Apache Kafka's image gives to a cluster without `CLUSTER_ID`.
pub(super) const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

/// The port of `peer.listen` for a broker that isn't a controller. Kafka's brokers use a listener for clients instead.
const BROKER_PEER_PORT: u16 = 9645;

const VOTERS: &str = "controller.quorum.voters";
const SERVERS: &str = "controller.quorum.bootstrap.servers";
const ZOOKEEPER: &str = "zookeeper.connect";
const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";

const NO_ZOOKEEPER: &str = "Ringlog has no ZooKeeper, so several brokers need KAFKA_CONTROLLER_QUORUM_VOTERS and a controller listener instead";
const NO_VOTERS: &str =
    "the nodes of a cluster need its controllers as ID@HOST:PORT in KAFKA_CONTROLLER_QUORUM_VOTERS";
const LONE_VOTER: &str = "this controller runs as a single broker; it takes in others if its KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR is 2 or more and, outside the image for tests, all nodes have a RINGLOG_PEER_SECRET_FILE";

/// A node's settings may not show that it has company: all brokers of a ZooKeeper look like lone ones. So the nodes that name the
/// same coordinator ask each other at their start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollCall {
    /// The ZooKeeper or the controller as HOST:PORT, possibly with more behind it.
    pub coordinator: String,
    /// Empty if Kafka would generate the ID.
    pub node: String,
    pub part: RollCallPart,
    /// Why the node doesn't start if another one answers.
    pub refusal: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollCallPart {
    /// The node starts as a single broker, unless another one has done so.
    AloneIfFirst,
    /// The node is the only voter, and starts as a single broker.
    Alone,
    /// The node joins the only voter, unless that has started as a single broker.
    Joining,
}

impl Import<'_> {
    fn has_replicas(&self, factor: &str) -> bool {
        self.peek(factor).and_then(|it| it.parse::<i32>().ok()).is_some_and(|it| it > 1)
    }

    /// Whether the node is a sole voter with both roles that takes in other brokers. The replication factor is only a hint, for
    /// which no port opens without a secret outside of tests.
    pub(super) fn expects_brokers(&self, container: Container<'_>, has_secret: bool) -> bool {
        self.peek(VOTERS).is_some_and(|it| parts(it).count() == 1)
            && self.own_voter().is_some()
            && self.peek("process.roles").is_some_and(|it| it.contains("broker"))
            && self.has_replicas(OFFSETS_FACTOR)
            && (container.is_for_tests || has_secret)
    }

    /// The refusal of a broker whose settings show that its ZooKeeper has further brokers.
    pub(super) fn zookeeper_cluster(&self) -> Option<String> {
        let factors = [OFFSETS_FACTOR, "default.replication.factor"];
        // Lone and first brokers have IDs such as 0, 1, 101 and 1001. Kafka's default needs three brokers.
        let is_further = self.own_id().and_then(|id| id.parse::<i32>().ok()).is_some_and(|id| id % 100 > 1)
            && self.peek(OFFSETS_FACTOR).is_none();
        let is_cluster = is_further || factors.iter().any(|it| self.has_replicas(it));
        (self.peek(ZOOKEEPER).is_some() && self.peek(VOTERS).is_none() && is_cluster)
            .then(|| format!("{ZOOKEEPER}: {NO_ZOOKEEPER}"))
    }

    /// The refusal begins with the name of a setting.
    pub(super) fn roll_call(&self) -> Option<RollCall> {
        let is_member = self.settings.contains_key("coordinator.voters");
        let call = |setting: &str, part, why: &str| {
            let value = self.peek(setting)?.to_lowercase();
            Some(RollCall {
                coordinator: value.split_once('@').map_or(&*value, |(_, address)| address).to_owned(),
                node: self.own_id().unwrap_or_default().to_owned(),
                part,
                refusal: format!("{setting}: {why}"),
            })
        };
        if is_member {
            let is_joining = parts(self.peek(VOTERS)?).count() == 1 && self.own_voter().is_none();
            return if is_joining { call(VOTERS, RollCallPart::Joining, LONE_VOTER) } else { None };
        }
        let voter = self.peek("process.roles").and_then(|_| call(VOTERS, RollCallPart::Alone, LONE_VOTER));
        voter
            .or_else(|| call(ZOOKEEPER, RollCallPart::AloneIfFirst, NO_ZOOKEEPER))
            .or_else(|| call(SERVERS, RollCallPart::AloneIfFirst, NO_VOTERS))
    }

    pub(super) fn single_broker(&mut self, container: Container<'_>) {
        let joins_quorum =
            container.variable("STORAGE_FORMAT_ARGS").is_some_and(|it| it.contains("--no-initial"))
                || self.peek("controller.quorum.auto.join.enable") == Some("true");
        if self.peek(SERVERS).is_some_and(|it| parts(it).count() > 1 || joins_quorum)
            || self
                .peek("process.roles")
                .is_some_and(|it| !it.contains("broker") || !it.contains("controller"))
        {
            self.refuse(if self.peek(SERVERS).is_some() { SERVERS } else { "process.roles" }, NO_VOTERS);
        }
        let has_tls = self.has_listener(SecurityProtocol::has_tls);
        // The address at which a client arrives serves it better than the container's name.
        if self.peek("advertised.listeners").is_none() && !has_tls {
            self.settings.remove("advertised.listeners");
        }
        if ["listeners", "host.name", "port"].iter().all(|name| self.peek(name).is_none()) {
            self.settings.remove("listeners");
        }
    }

    pub(super) fn member_of_cluster(&mut self) {
        self.set("cluster.id", DEFAULT_CLUSTER_ID);
        if !self.settings.contains_key("peer.listen") {
            let name =
                self.peek("inter.broker.listener.name").or(self.peek("security.inter.broker.protocol"));
            let inside = format!("{}://", name.unwrap_or("PLAINTEXT"));
            let host_in = |setting: &str| {
                let listeners = parts(self.peek(setting).unwrap_or_default());
                listeners.filter_map(|it| it.strip_prefix(&inside)).map(host_of).find(|it| !it.is_empty())
            };
            let (host, bound) = (host_in("advertised.listeners"), host_in("listeners"));
            let host =
                host.or(bound.filter(|it| !is_unspecified(&join_host_port(it, 0)))).unwrap_or(self.host);
            self.set("peer.listen", join_host_port(bound.unwrap_or("0.0.0.0"), BROKER_PEER_PORT));
            self.set("peer.advertised", join_host_port(host, BROKER_PEER_PORT));
        }
        if self.has_tls_between_nodes() && !self.settings.contains_key("peer.ssl.keystore.location") {
            let why = "the nodes are to use TLS with each other; set KAFKA_SSL_KEYSTORE_LOCATION and KAFKA_SSL_TRUSTSTORE_LOCATION";
            self.refuse("listener.security.protocol.map", why);
        }
    }

    fn has_tls_between_nodes(&self) -> bool {
        self.node_listeners().iter().filter_map(|it| self.protocol(it)).any(SecurityProtocol::has_tls)
    }

    fn controller_protocol(&self) -> SecurityProtocol {
        let protocol = self.peek("controller.listener.names").and_then(|it| self.protocol(parts(it).next()?));
        protocol.unwrap_or(SecurityProtocol::Plaintext)
    }

    /// Refuses what would leave `peer.listen` less protected than any of Kafka's listeners.
    pub(super) fn guard_peers(&mut self, has_secret: bool) {
        if self.has_tls_between_nodes()
            && self.peek("process.roles") == Some("broker")
            && !self.controller_protocol().has_tls()
        {
            let why = "brokers and controllers share one kind of connection here; give the controller listener SSL too";
            self.refuse("listener.security.protocol.map", why);
        }
        if let Some(file) = self.settings.remove("peer.secret.file")
            && !has_secret
        {
            let why = format!(
                "the nodes of a cluster with logins or ACLs need a shared secret; mount one, as at {file}, and name it in RINGLOG_PEER_SECRET_FILE"
            );
            self.refuse(VOTERS, &why);
        }
    }

    /// Protects `peer.listen` like Kafka's controller listener, which is the only one that all nodes know. Returns the text for
    /// `peer.secret.file`, if that listener has logins.
    pub(super) fn guard_peers_in_tests(&mut self, password: Option<&str>) -> Option<String> {
        let protocol = self.controller_protocol();
        if self.settings.contains_key("peer.ssl.keystore.location") {
            self.set("peer.ssl.required", protocol.has_tls().to_string());
            let voters = parts(self.peek(VOTERS).unwrap_or_default()).filter_map(|it| it.split_once('@'));
            let hosts = Vec::from_iter(voters.map(|(_, address)| host_of(address)).chain(["localhost"]));
            let must_name_nodes = protocol.has_tls() && self.asks_for_certificates();
            self.set(
                "peer.ssl.allowed.names",
                if must_name_nodes { hosts.join(",") } else { ANY_NAME.to_owned() },
            );
        }
        if !protocol.has_sasl() {
            self.settings.remove("peer.secret.file");
            self.set("peer.secret.required", "false");
            return None;
        }
        let Some(password) = password else {
            self.guard_peers(false);
            return None;
        };
        self.set(
            "peer.secret.file",
            format!("/tmp/ringlog-peer-{}.secret", self.own_id().unwrap_or_default()),
        );
        Some(format!("the login of Kafka's controllers: {password:?}"))
    }
}
