//! Settings that make a node a member of a cluster: its roles, its peers, and the timeouts between them.

use super::address::{host_of, is_loopback, is_unspecified};
use super::key_stores::KeyStoreSettings;
use super::keys::BROKER_KEYS;
use super::layers::{ConfigLayers, ValueSource};
use ringlog_base::{NodeId, Order};
use std::time::Duration;

/// The roles of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Roles {
    /// Stores partitions and serves clients.
    pub broker: bool,
    /// Whether the node is a voter of the metadata quorum, or can become a voter.
    pub coordinator: bool,
}

/// A voter of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub id: NodeId,
    /// HOST:PORT at which other nodes reach the voter; empty in a single-node cluster.
    pub address: String,
}

/// TLS between the nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTlsSettings {
    /// This node's private key and certificate chain.
    pub key_store: KeyStoreSettings,
    /// The CAs that must have issued the nodes' certificates.
    pub trust_store: KeyStoreSettings,
    /// The allowed names. A node's certificate must have one of them.
    pub names: Vec<String>,
    /// Whether nodes without TLS are rejected.
    pub is_required: bool,
}

/// The wildcard name that accepts every certificate issued by a trusted CA.
pub const ANY_NAME: &str = "*";

impl PeerTlsSettings {
    /// Reads the settings. `None` if no key store is configured, in which case the nodes don't use TLS.
    fn of(layers: &ConfigLayers, voters: &[Voter]) -> Result<Option<Self>, String> {
        let value = |name: &str| layers.value(name).0;
        let Some(key_store) = KeyStoreSettings::key_store("peer.ssl", &value)? else { return Ok(None) };
        let trust_store = KeyStoreSettings::trust_store("peer.ssl", &value)?.ok_or(
            "peer.ssl.truststore.location: must name a file, because peer.ssl.keystore.location is set",
        )?;
        let listed = value("peer.ssl.allowed.names");
        let names: Vec<String> =
            listed.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let hosts = || voters.iter().map(|voter| host_of(&voter.address).to_owned()).collect();
        Ok(Some(PeerTlsSettings {
            key_store,
            trust_store,
            names: if names.is_empty() { hosts() } else { names },
            is_required: value("peer.ssl.required") == "true",
        }))
    }
}

/// Settings of the node as a member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConf {
    pub roles: Roles,
    /// HOST:PORT on which to accept other nodes; `None` in a single-node cluster.
    pub peer_listen: Option<String>,
    /// HOST:PORT that other nodes are told to connect to.
    pub peer_advertised: String,
    /// File with the secrets by which the nodes recognise each other; `None` if they don't authenticate each other.
    pub peer_secret_file: Option<String>,
    /// Whether nodes without the secret are rejected.
    pub peer_secret_required: bool,
    /// The TLS settings between nodes; `None` if the nodes don't use TLS.
    pub peer_tls: Option<PeerTlsSettings>,
    /// The initial voters of the metadata quorum, sorted by ID. In a single-node cluster, the node is the only voter.
    /// Later changes of the voters are recorded in the metadata log.
    pub voters: Vec<Voter>,
    /// Whether the node takes in other brokers, but must not wait for them.
    pub may_stay_alone: bool,
    /// Time between heartbeats of a broker to the active controller.
    pub heartbeat_interval: Duration,
    /// Time without a heartbeat after which the active controller fences a broker.
    pub session_timeout: Duration,
    /// Time after which a broker gives up if another process is registered with its ID.
    pub registration_timeout: Duration,
    /// Time between heartbeats of the quorum's leader.
    pub quorum_heartbeat_interval: Duration,
    /// Minimum election timeout. Each voter draws a random timeout between this value and twice this value.
    pub election_timeout: Duration,
    /// Time after which a follower that hasn't caught up leaves the ISR.
    pub replica_lag_max: Duration,
    /// Longest time that a follower's fetch waits for records.
    pub fetch_wait: Duration,
    /// Number of bytes that a follower's fetch waits for.
    pub fetch_min_bytes: i32,
    /// Maximum bytes of one partition in the response to a follower's fetch.
    pub fetch_partition_bytes: i32,
    /// Maximum bytes of all partitions in the response to a follower's fetch.
    pub fetch_response_bytes: i32,
    /// Whether leaders send consumers to replicas in their rack.
    pub rack_aware_reads: bool,
    /// Whether leadership is moved back to the preferred replicas.
    pub balance_leaders: bool,
    /// Time between checks for partitions whose leadership should move back to the preferred replica.
    pub balance_interval: Duration,
    /// Whether a broker hands over its leaderships before it stops.
    pub controlled_shutdown: bool,
}

impl ClusterConf {
    /// Reads the settings, whose values were checked when they were set. Fails if the settings for TLS contradict each
    /// other.
    pub(super) fn of(layers: &ConfigLayers) -> Result<Self, String> {
        let value = |name: &str| layers.value(name).0;
        let int = |name: &str| value(name).parse::<i64>().expect("checked when it was set");
        let small = |name: &str| i32::try_from(int(name)).expect("checked");
        let ms = |name: &str| Duration::from_millis(int(name).unsigned_abs());
        let is = |name: &str| value(name) == "true";
        let listen = Some(value("peer.listen").to_owned()).filter(|address| !address.is_empty());
        let advertised = Some(value("peer.advertised").to_owned()).filter(|address| !address.is_empty());
        let peer_advertised = advertised.or_else(|| listen.clone()).unwrap_or_default();
        let mut voters = read_voters(value("coordinator.voters")).expect("checked when it was set");
        if voters.is_empty() {
            let id = NodeId(small("node.id"));
            voters.push(Voter { id, address: peer_advertised.clone() });
        }
        Ok(ClusterConf {
            roles: roles(value("process.roles")),
            peer_listen: listen,
            peer_advertised,
            peer_secret_file: Some(value("peer.secret.file").to_owned()).filter(|path| !path.is_empty()),
            peer_secret_required: is("peer.secret.required"),
            peer_tls: PeerTlsSettings::of(layers, &voters)?,
            voters,
            may_stay_alone: layers.may_stay_alone,
            heartbeat_interval: ms("broker.heartbeat.interval.ms"),
            session_timeout: ms("broker.session.timeout.ms"),
            registration_timeout: ms("initial.broker.registration.timeout.ms"),
            quorum_heartbeat_interval: ms("coordinator.heartbeat.interval.ms"),
            election_timeout: ms("coordinator.election.timeout.ms"),
            replica_lag_max: ms("replica.lag.time.max.ms"),
            fetch_wait: ms("replica.fetch.wait.max.ms"),
            fetch_min_bytes: small("replica.fetch.min.bytes"),
            fetch_partition_bytes: small("replica.fetch.max.bytes"),
            fetch_response_bytes: small("replica.fetch.response.max.bytes"),
            rack_aware_reads: value("replica.selector.class").ends_with("RackAwareReplicaSelector"),
            balance_leaders: is("auto.leader.rebalance.enable"),
            balance_interval: Duration::from_secs(
                int("leader.imbalance.check.interval.seconds").unsigned_abs(),
            ),
            controlled_shutdown: is("controlled.shutdown.enable"),
        })
    }

    /// Whether the cluster has, or may have, other nodes.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        self.peer_listen.is_some()
    }

    /// Replication factor of a new internal topic in a cluster with so many `brokers`: as configured, or 1 on a node that may
    /// never have company. The topic grows if brokers join.
    #[must_use]
    pub fn internal_replication_factor(&self, configured: i16, brokers: usize) -> i16 {
        let is_alone = !self.has_peers() || self.may_stay_alone && brokers <= 1;
        if is_alone { 1 } else { configured }
    }

    /// Whether the node is one of the initial voters.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.iter().any(|voter| voter.id == id)
    }

    /// Whether every program that can reach `peer.listen` can act as a node.
    #[must_use]
    pub fn accepts_strangers(&self) -> bool {
        let needs_secret = self.peer_secret_file.is_some() && self.peer_secret_required;
        self.has_peers() && !needs_secret && !self.peer_tls.as_ref().is_some_and(|tls| tls.is_required)
    }

    /// Lists the ways in which `peer.listen` would be less protected than the settings suggest. `serves_strangers` says
    /// whether other machines may do everything as clients of this node.
    pub(super) fn security_problems(&self, layers: &ConfigLayers, serves_strangers: bool) -> Vec<String> {
        let Some(listen) = &self.peer_listen else { return Vec::new() };
        let mut problems = Vec::new();
        let is_asked = |name: &str| {
            let (value, source) = layers.value(name);
            source != ValueSource::Default && !["", "false"].contains(&value)
        };
        let mut for_tls = BROKER_KEYS.iter().map(|key| key.name).filter(|name| name.starts_with("peer.ssl."));
        if let Some(name) = for_tls.find(|name| self.peer_tls.is_none() && is_asked(name)) {
            problems.push(format!("{name}: would have no effect without peer.ssl.keystore.location"));
        }
        if self.peer_secret_file.is_none() && is_asked("peer.secret.required") {
            problems.push("peer.secret.required: would have no effect without peer.secret.file".to_owned());
        }
        // Operators can accept unauthenticated nodes on purpose, by turning off `peer.secret.required` or
        // `peer.ssl.required`.
        let is_unprotected =
            self.peer_secret_file.is_none() && self.peer_tls.is_none() && self.peer_secret_required;
        // A controller has no clients, and Kafka's variables have named a PLAINTEXT listener for it.
        let is_kafkas = matches!(layers.value("peer.listen").1, ValueSource::Environment(name) if name.starts_with("KAFKA_"));
        let is_open_anyway = serves_strangers || !self.roles.broker && is_kafkas;
        if !is_open_anyway && is_unprotected && !(is_loopback(listen) && is_loopback(&self.peer_advertised)) {
            problems.push(format!(
                "peer.listen = {listen}: every program that can reach this address could act as a node, and so read \
                 and change everything. Set peer.secret.file or peer.ssl.keystore.location (docs/guide/security.md). If \
                 only nodes can reach the address, peer.secret.required = false leaves it open"
            ));
        }
        problems
    }

    /// Lists the settings that contradict each other.
    pub(super) fn problems(&self, node: NodeId, cluster_id: Option<&str>) -> Vec<String> {
        let Roles { broker, coordinator } = self.roles;
        let mut problems = Vec::new();
        let mut claim = |holds: bool, why: String| {
            if !holds {
                problems.push(why);
            }
        };
        claim(
            broker || coordinator,
            "process.roles: must not be empty; give broker, coordinator or both".to_owned(),
        );
        let others = self.voters.iter().any(|voter| voter.id != node);
        claim(
            !others || self.has_peers(),
            "peer.listen: must be set to HOST:PORT because coordinator.voters names other nodes".to_owned(),
        );
        claim(
            broker || self.has_peers(),
            "peer.listen: must be set because this process is no broker (process.roles)".to_owned(),
        );
        claim(
            !self.has_peers() || cluster_id.is_some(),
            "cluster.id: must be set if peer.listen is set, to the same value on all nodes".to_owned(),
        );
        claim(
            cluster_id.is_none_or(is_cluster_id),
            format!(
                "cluster.id = {}: must be 22 characters of URL-safe base64",
                cluster_id.unwrap_or_default()
            ),
        );
        claim(
            coordinator || !self.is_voter(node),
            format!("coordinator.voters: names node {node}, whose process.roles lacks coordinator"),
        );
        for (at, voter) in self.voters.iter().enumerate() {
            let again = self.voters[..at].iter().any(|other| other.id == voter.id);
            claim(!again, format!("coordinator.voters: node {} is named twice", voter.id));
        }
        claim(
            !is_unspecified(&self.peer_advertised),
            format!("peer.advertised: must be set; other nodes can't connect to {}", self.peer_advertised),
        );
        claim(
            self.session_timeout > self.heartbeat_interval,
            "broker.session.timeout.ms: must be longer than broker.heartbeat.interval.ms".to_owned(),
        );
        claim(
            self.replica_lag_max > self.fetch_wait,
            "replica.lag.time.max.ms: must be longer than replica.fetch.wait.max.ms, otherwise followers \
             leave the ISR at the first record after an idle period"
                .to_owned(),
        );
        claim(
            self.election_timeout > self.quorum_heartbeat_interval,
            "coordinator.election.timeout.ms: must be longer than coordinator.heartbeat.interval.ms"
                .to_owned(),
        );
        problems
    }
}

fn roles(text: &str) -> Roles {
    let has = |word: &str| text.split(',').any(|role| role.trim() == word);
    Roles { broker: has("broker"), coordinator: has("coordinator") || has("controller") }
}

/// Parses `ID@HOST:PORT,...` and sorts the voters by ID.
pub(super) fn read_voters(text: &str) -> Option<Vec<Voter>> {
    let voter = |part: &str| {
        let (id, address) = part.trim().split_once('@')?;
        let id = id.parse().ok().filter(|id| *id >= 0)?;
        let (host, port) = address.rsplit_once(':')?;
        let whole = !host.is_empty() && port.parse::<u16>().is_ok();
        whole.then(|| Voter { id: NodeId(id), address: address.to_owned() })
    };
    let parts = text.split(',').filter(|_| !text.trim().is_empty());
    let mut voters = parts.map(voter).collect::<Option<Vec<_>>>()?;
    voters.order_by_key(|voter| voter.id);
    Some(voters)
}

/// Like Kafka, accepts any last character, although four of that character's bits are unused.
pub(super) fn is_cluster_id(id: &str) -> bool {
    id.len() == 22 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

#[cfg(test)]
mod tests {
    use super::super::BrokerConf;
    use super::*;

    fn check(pairs: &[(&str, &str)]) -> Result<BrokerConf, String> {
        let mut layers = ConfigLayers::default();
        for (name, value) in pairs {
            layers.set(name, value, ValueSource::Flag("test".into()));
        }
        BrokerConf::check(layers, 512 << 20).map_err(|problems| problems.join("\n"))
    }

    const ID: (&str, &str) = ("cluster.id", "AAAAAAAAAAAAAAAAAAAAAA");
    const SECRET: (&str, &str) = ("peer.secret.file", "secret");
    const THREE: (&str, &str) = ("coordinator.voters", "3@c:3,1@a:1,2@b:2");

    #[test]
    fn a_node_alone_is_its_only_voter() {
        let conf = check(&[("node.id", "5")]).unwrap().cluster;
        assert_eq!(conf.voters, [Voter { id: NodeId(5), address: String::new() }]);
        assert!(!conf.has_peers() && conf.is_voter(NodeId(5)));
        assert_eq!(conf.roles, Roles { broker: true, coordinator: true });
    }

    #[test]
    fn a_member_of_three_is_read() {
        let conf = check(&[ID, THREE, SECRET, ("node.id", "2"), ("peer.listen", "b:2")]).unwrap().cluster;
        assert_eq!(conf.voters.iter().map(|voter| voter.id.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(conf.voters[2].address, "c:3");
        assert_eq!(conf.peer_advertised, "b:2");
        let apart = check(&[
            ID,
            THREE,
            SECRET,
            ("node.id", "9"),
            ("peer.listen", "b:2"),
            ("process.roles", "broker"),
        ]);
        assert!(!apart.unwrap().cluster.is_voter(NodeId(9)));
        let joins =
            [ID, THREE, SECRET, ("node.id", "4"), ("peer.listen", "d:4"), ("process.roles", "coordinator")];
        assert!(!check(&joins).unwrap().cluster.is_voter(NodeId(4)), "it can be added later");
    }

    #[test]
    fn the_voters_hosts_are_the_names_of_nodes_by_default() {
        let stores = [("peer.ssl.keystore.location", "k.pem"), ("peer.ssl.truststore.location", "ca.pem")];
        let common = [ID, THREE, SECRET, ("node.id", "2"), ("peer.listen", "b:2"), stores[0], stores[1]];
        let tls = check(&common).unwrap().cluster.peer_tls.unwrap();
        assert!(tls.names == ["a", "b", "c"] && tls.is_required);
        let listed = [&common[..], &[("peer.ssl.allowed.names", "*.nodes.example, 10.0.0.1")]].concat();
        let tls = check(&listed).unwrap().cluster.peer_tls.unwrap();
        assert_eq!(tls.names, ["*.nodes.example", "10.0.0.1"]);
        assert_eq!(check(&[ID, THREE, SECRET, ("peer.listen", "b:2")]).unwrap().cluster.peer_tls, None);
    }

    #[test]
    fn contradictions_are_reported() {
        let listen = ("peer.listen", "a:1");
        for (pairs, expected) in [
            (&[THREE][..], "peer.listen: must be set"),
            (&[THREE, listen], "cluster.id: must be set"),
            (&[("cluster.id", "mine"), listen], "22 characters"),
            (&[ID, THREE, listen, ("process.roles", "broker")], "lacks coordinator"),
            (&[("process.roles", "")], "process.roles: must not be empty"),
            (&[("process.roles", "coordinator")], "this process is no broker"),
            (&[ID, listen, ("coordinator.voters", "1@a:1,1@b:2")], "named twice"),
            (&[ID, ("peer.listen", "0.0.0.0:1")], "peer.advertised: must be set"),
            (&[ID, listen, ("peer.ssl.keystore.location", "k")], "peer.ssl.truststore.location: must name"),
            (&[ID, listen, ("peer.ssl.truststore.location", "ca")], "without peer.ssl.keystore.location"),
            (&[ID, listen, ("peer.secret.required", "true")], "without peer.secret.file"),
            (&[("coordinator.voters", "1@a")], "ID@HOST:PORT"),
            (&[("broker.session.timeout.ms", "100")], "must be longer"),
            (&[("replica.lag.time.max.ms", "500")], "must be longer"),
            (&[("coordinator.election.timeout.ms", "20")], "must be longer"),
        ] {
            let problems = check(pairs).unwrap_err();
            assert!(problems.contains(expected), "{pairs:?}: {problems}");
        }
    }

    #[test]
    fn a_broker_with_logins_leaves_its_peer_port_open_only_if_it_is_told_so() {
        let accepts_strangers = |more: &[(&str, &str)]| {
            let conf = check(&[&[ID, ("listeners", "SASL_PLAINTEXT://h:1")], more].concat());
            conf.map(|conf| conf.cluster.accepts_strangers())
                .map_err(|why| why.contains("could act as a node"))
        };
        let (network, local) = (("peer.listen", "a:2"), ("peer.listen", "127.0.0.1:2"));
        let (secret, optional) = (("peer.secret.file", "s"), ("peer.secret.required", "false"));
        let tls = [("peer.ssl.keystore.location", "k"), ("peer.ssl.truststore.location", "ca")];
        for (more, expected) in [
            (&[][..], Ok(false)),
            (&[network], Err(true)),
            (&[("peer.listen", "0.0.0.0:2"), ("peer.advertised", "localhost:2")], Err(true)),
            (&[local, ("peer.advertised", "proxy:2")], Err(true)),
            (&[local], Ok(true)),
            (&[network, optional], Ok(true)),
            (&[network, secret, optional], Ok(true)),
            (&[network, secret], Ok(false)),
            (&[network, tls[0], tls[1]], Ok(false)),
        ] {
            assert_eq!(accepts_strangers(more), expected, "{more:?}");
        }
        let without_logins = |address| accepts_strangers(&[("listeners", address), network]);
        assert_eq!(["PLAINTEXT://127.0.0.1:1", "PLAINTEXT://h:1"].map(without_logins), [Err(true), Ok(true)]);
    }
}
