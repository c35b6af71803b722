//! The table of all broker settings. Parsing, checks, `config explain` and the sample file use it.

use super::authorizer::STANDARD_CLASS;
use super::cluster::read_voters;
use super::loggers::LogLevels;
use ringlog_base::SortedMap;
use std::sync::LazyLock;

/// The valid values of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigType {
    /// A whole number within bounds.
    Int {
        min: i64,
        max: i64,
    },
    /// A whole number within bounds, or one special value.
    IntOr {
        /// The special value.
        or: i64,
        min: i64,
        max: i64,
    },
    Bool,
    Text,
    /// A secret string that never appears in logs or other output.
    Secret,
    /// HOST:PORT, or empty.
    Address,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A comma-separated list of these words, which may be empty.
    ListOf(&'static [&'static str]),
    Ratio,
    /// `*`, or pairs of partition and broker (`0:1,0:2`).
    Replicas,
    /// A list of voters with their addresses (`1@a:9093,2@b:9093`), which may be empty.
    Voters,
    /// A list of listeners (`INSIDE://a:9092,OUTSIDE://b:9093`), which may be empty.
    Listeners,
    /// A list of IP addresses, each with a number (`10.0.0.1:100,::1:5`). It may be empty.
    AddressCounts,
    /// A default log level, followed by levels for single loggers (`info,replication=debug`).
    LogLevels,
}

/// One setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigKey {
    /// The setting's name, which is the same as in Apache Kafka if Kafka has the setting.
    pub name: &'static str,
    pub kind: ConfigType,
    pub default: &'static str,
    /// What the setting does, with its unit.
    pub doc: &'static str,
}

const fn int(min: i64, max: i64) -> ConfigType {
    ConfigType::Int { min, max }
}

const MS_MAX: i64 = i64::MAX;

/// All settings, grouped by subject.
#[rustfmt::skip]
pub const BROKER_KEYS: &[ConfigKey] = &[
    ConfigKey { name: "node.id", kind: int(0, i32::MAX as i64), default: "1", doc: "This broker's id in the cluster. A data directory belongs to one id." },
    ConfigKey { name: "cluster.id", kind: ConfigType::Text, default: "", doc: "Cluster id, 22 characters of base64. If empty, a random one is chosen when the data directory is created." },
    ConfigKey { name: "broker.rack", kind: ConfigType::Text, default: "", doc: "Rack of this broker. Empty: none." },
    ConfigKey { name: "listen", kind: ConfigType::Address, default: "127.0.0.1:9092", doc: "Address for clients, HOST:PORT. It has no encryption and no authentication. For several addresses, set listeners instead." },
    ConfigKey { name: "advertise", kind: ConfigType::Address, default: "", doc: "Address that clients are told to connect to, HOST:PORT. Empty: the same as listen. If that has all addresses, a single broker without TLS tells each client the address at which the client has arrived." },
    ConfigKey { name: "published.address", kind: ConfigType::Address, default: "", doc: "Address for clients that come through a container's published port or another port mapping, HOST:PORT. It applies where a single broker has no advertised host. Empty: the container's own address; localhost under Docker Desktop or a rootless engine." },
    ConfigKey { name: "listeners", kind: ConfigType::Listeners, default: "", doc: "Addresses for clients, each with a name: INSIDE://:9092,OUTSIDE://:9093. Without a host, all addresses of this machine. Empty: the one in listen." },
    ConfigKey { name: "advertised.listeners", kind: ConfigType::Listeners, default: "", doc: "Addresses that the clients of each listener are told to connect to. A listener that is missing here isn't advertised. Empty: the same as listeners." },
    ConfigKey { name: "listener.security.protocol.map", kind: ConfigType::Text, default: "", doc: "Security protocol of each listener, one of PLAINTEXT, SSL, SASL_PLAINTEXT and SASL_SSL: INSIDE:PLAINTEXT,OUTSIDE:SASL_SSL. A listener whose name is a protocol needs no entry." },
    ConfigKey { name: "ssl.keystore.location", kind: ConfigType::Text, default: "", doc: "File with this broker's private key and its certificate chain, in any order: PEM, PKCS12 or JKS. It is read again when it changes. Other users must not be able to read a file with a key. All settings that begin with ssl. or sasl. can be given for one listener, with listener.name.NAME. in front." },
    ConfigKey { name: "ssl.keystore.type", kind: ConfigType::Text, default: "", doc: "Format of ssl.keystore.location: PEM, PKCS12 or JKS. Empty: recognised by the content." },
    ConfigKey { name: "ssl.keystore.password", kind: ConfigType::Secret, default: "", doc: "Password of ssl.keystore.location." },
    ConfigKey { name: "ssl.key.password", kind: ConfigType::Secret, default: "", doc: "Password of the private key. Empty: the key has the password of the key store, or no password." },
    ConfigKey { name: "ssl.key.location", kind: ConfigType::Text, default: "", doc: "PEM file with the private key, if ssl.keystore.location has only the certificates. It is read again when it changes." },
    ConfigKey { name: "ssl.keystore.key", kind: ConfigType::Secret, default: "", doc: "The private key as PEM text, instead of a file." },
    ConfigKey { name: "ssl.keystore.certificate.chain", kind: ConfigType::Secret, default: "", doc: "The certificate chain as PEM text, instead of ssl.keystore.location." },
    ConfigKey { name: "ssl.truststore.location", kind: ConfigType::Text, default: "", doc: "File with the certificate authorities that may sign clients' certificates: PEM, PKCS12 or JKS. It is read again when it changes." },
    ConfigKey { name: "ssl.truststore.type", kind: ConfigType::Text, default: "", doc: "Format of ssl.truststore.location: PEM, PKCS12 or JKS. Empty: recognised by the content." },
    ConfigKey { name: "ssl.truststore.password", kind: ConfigType::Secret, default: "", doc: "Password of ssl.truststore.location." },
    ConfigKey { name: "ssl.truststore.certificates", kind: ConfigType::Secret, default: "", doc: "The certificate authorities as PEM text, instead of ssl.truststore.location." },
    ConfigKey { name: "ssl.client.auth", kind: ConfigType::OneOf(&["none", "requested", "required"]), default: "none", doc: "Whether clients of SSL listeners authenticate by certificates. A listener with SASL asks for certificates only if this is set for itself." },
    ConfigKey { name: "ssl.enabled.protocols", kind: ConfigType::ListOf(&["TLSv1.2", "TLSv1.3"]), default: "TLSv1.2,TLSv1.3", doc: "Versions of TLS that clients may use." },
    ConfigKey { name: "ssl.principal.mapping.rules", kind: ConfigType::Text, default: "DEFAULT", doc: "How the subject of a client's certificate becomes a user name: rules of the form RULE:pattern/replacement/[LU], or DEFAULT for the whole subject, separated by commas. The first that matches counts." },
    ConfigKey { name: "sasl.enabled.mechanisms", kind: ConfigType::ListOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]), default: "SCRAM-SHA-256,SCRAM-SHA-512", doc: "How clients of listeners with SASL may authenticate. PLAIN and SCRAM use the same users. OAUTHBEARER accepts the tokens of an authorization server, and needs sasl.oauthbearer.jwks.endpoint.url. PLAIN sends the password itself, and OAUTHBEARER a token that is as good as one, so use them only with TLS." },
    ConfigKey { name: "sasl.oauthbearer.jwks.endpoint.url", kind: ConfigType::Text, default: "", doc: "Where the keys of the authorization server are: https://HOST/PATH, which org.apache.kafka.sasl.oauthbearer.allowed.urls must allow, or file:///PATH. The keys are a JSON Web Key Set. A file is read again when it changes." },
    ConfigKey { name: "sasl.oauthbearer.jwks.endpoint.refresh.ms", kind: int(1, MS_MAX), default: "3600000", doc: "Time after which the keys are fetched again from an https URL. They are also fetched when a token names an unknown key, but not more than every ten seconds." },
    ConfigKey { name: "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", kind: int(1, MS_MAX), default: "100", doc: "Time before the keys are fetched again after a failure. It doubles with each failure. Meanwhile the old keys are used." },
    ConfigKey { name: "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", kind: int(1, MS_MAX), default: "10000", doc: "Longest time between two fetches after failures." },
    ConfigKey { name: "org.apache.kafka.sasl.oauthbearer.allowed.urls", kind: ConfigType::Text, default: "", doc: "URLs from which the broker may fetch keys, separated by commas. They must be the same as in sasl.oauthbearer.jwks.endpoint.url. Kafka reads this list as a system property." },
    ConfigKey { name: "sasl.oauthbearer.expected.issuer", kind: ConfigType::Text, default: "", doc: "Issuer that tokens must have." },
    ConfigKey { name: "sasl.oauthbearer.allow.unverified.issuer", kind: ConfigType::Bool, default: "false", doc: "Accept tokens of any issuer, instead of expecting one." },
    ConfigKey { name: "sasl.oauthbearer.expected.audience", kind: ConfigType::Text, default: "", doc: "Audiences, separated by commas. A token must be for one of them." },
    ConfigKey { name: "sasl.oauthbearer.allow.unverified.audience", kind: ConfigType::Bool, default: "false", doc: "Accept tokens for any audience, instead of expecting some." },
    ConfigKey { name: "sasl.oauthbearer.sub.claim.name", kind: ConfigType::Text, default: "sub", doc: "Claim of a token that has the user's name." },
    ConfigKey { name: "sasl.oauthbearer.scope.claim.name", kind: ConfigType::Text, default: "scope", doc: "Claim of a token that has its scopes. Scopes give no permissions, but a token whose scopes are empty or repeated is rejected." },
    ConfigKey { name: "sasl.oauthbearer.clock.skew.seconds", kind: int(0, i32::MAX as i64), default: "30", doc: "How far the clock of the authorization server may differ from this broker's." },
    ConfigKey { name: "connections.max.reauth.ms", kind: int(0, MS_MAX), default: "0", doc: "Time after which a client that uses SASL has to authenticate again. 0: never. With listener.name.NAME. in front, for one listener; with listener.name.NAME.MECHANISM., for one of its mechanisms." },
    ConfigKey { name: "delegation.token.secret.key", kind: ConfigType::Secret, default: "", doc: "Secret with which the brokers issue delegation tokens, the same on all of them. A new secret makes all tokens invalid. Empty: there are no delegation tokens." },
    ConfigKey { name: "delegation.token.expiry.time.ms", kind: int(1, MS_MAX), default: "86400000", doc: "Time after which a delegation token expires unless it is renewed." },
    ConfigKey { name: "delegation.token.max.lifetime.ms", kind: int(1, MS_MAX), default: "604800000", doc: "Time after which a delegation token can't be renewed any more." },
    ConfigKey { name: "delegation.token.expiry.check.interval.ms", kind: int(1, MS_MAX), default: "3600000", doc: "Time between removals of expired delegation tokens." },
    ConfigKey { name: "authorizer.class.name", kind: ConfigType::OneOf(&["", STANDARD_CLASS]), default: "", doc: "With Kafka's StandardAuthorizer, ACLs apply even if no listener authenticates its clients, who are all User:ANONYMOUS then. Empty: ACLs apply as soon as a listener authenticates its clients." },
    ConfigKey { name: "super.users", kind: ConfigType::Text, default: "", doc: "Principals that may do everything, separated by semicolons: User:admin;User:ops." },
    ConfigKey { name: "allow.everyone.if.no.acl.found", kind: ConfigType::Bool, default: "false", doc: "Whether everybody may use a resource that no ACL names." },
    ConfigKey { name: "process.roles", kind: ConfigType::ListOf(&["broker", "coordinator", "controller"]), default: "broker,coordinator", doc: "What this process does. broker: stores partitions and serves clients. coordinator, or controller: can vote in the metadata quorum. It votes if coordinator.voters names it, or if it was added later. A node that is only a broker needs coordinators elsewhere." },
    ConfigKey { name: "peer.listen", kind: ConfigType::Address, default: "", doc: "Address for the other nodes of the cluster, HOST:PORT. Empty: a cluster of one node. Set peer.secret.file or peer.ssl.keystore.location, too." },
    ConfigKey { name: "peer.advertised", kind: ConfigType::Address, default: "", doc: "Address that other nodes are told to connect to, HOST:PORT. Empty: the same as peer.listen." },
    ConfigKey { name: "peer.secret.file", kind: ConfigType::Text, default: "", doc: "File with the secret by which the nodes of the cluster recognise each other: at least 32 characters, the same on all nodes. Other users must not be able to read it. To replace a secret, give the file several lines for a while: the first is used, all are accepted. Without it, and without peer.ssl.keystore.location, every program that can reach peer.listen can act as a node." },
    ConfigKey { name: "peer.secret.required", kind: ConfigType::Bool, default: "true", doc: "Whether nodes without the secret are rejected. Set false while a running cluster gets its first secret, one node at a time. A broker with logins or ACLs needs false to start with a peer.listen that is open to the network." },
    ConfigKey { name: "peer.ssl.keystore.location", kind: ConfigType::Text, default: "", doc: "File with this node's private key and its certificate chain for other nodes: PEM, PKCS12 or JKS. With it, the nodes encrypt their traffic by TLS, and recognise each other by certificates. It is read again when it changes. Other users must not be able to read it." },
    ConfigKey { name: "peer.ssl.keystore.type", kind: ConfigType::Text, default: "", doc: "Format of peer.ssl.keystore.location: PEM, PKCS12 or JKS. Empty: recognised by the content." },
    ConfigKey { name: "peer.ssl.keystore.password", kind: ConfigType::Secret, default: "", doc: "Password of peer.ssl.keystore.location." },
    ConfigKey { name: "peer.ssl.key.password", kind: ConfigType::Secret, default: "", doc: "Password of the private key for other nodes. Empty: the key has the password of the key store, or no password." },
    ConfigKey { name: "peer.ssl.key.location", kind: ConfigType::Text, default: "", doc: "PEM file with the private key for other nodes, if peer.ssl.keystore.location has only the certificates." },
    ConfigKey { name: "peer.ssl.truststore.location", kind: ConfigType::Text, default: "", doc: "File with the certificate authorities of the nodes: PEM, PKCS12 or JKS. It is read again when it changes." },
    ConfigKey { name: "peer.ssl.truststore.type", kind: ConfigType::Text, default: "", doc: "Format of peer.ssl.truststore.location: PEM, PKCS12 or JKS. Empty: recognised by the content." },
    ConfigKey { name: "peer.ssl.truststore.password", kind: ConfigType::Secret, default: "", doc: "Password of peer.ssl.truststore.location." },
    ConfigKey { name: "peer.ssl.allowed.names", kind: ConfigType::Text, default: "", doc: "Names of the nodes, separated by commas, the same on all nodes. A node's certificate must have one of them as a subjectAltName: a host name, an IP address, or any name one level below a domain (*.brokers.example). *: every certificate of the authorities, which must then be for nodes only. Empty: the hosts in coordinator.voters." },
    ConfigKey { name: "peer.ssl.required", kind: ConfigType::Bool, default: "true", doc: "Whether nodes without TLS are rejected. Set false while a running cluster changes to TLS, one node at a time. This node then tries TLS first." },
    ConfigKey { name: "coordinator.voters", kind: ConfigType::Voters, default: "", doc: "Voters of the metadata quorum, as ID@HOST:PORT of their peer.listen, the same on all nodes. Empty: this node alone. Of 3 voters one may be down, of 5 two. Once voters have been added or removed while the cluster runs, the metadata log says who votes, and this setting only whom to ask first." },
    ConfigKey { name: "coordinator.heartbeat.interval.ms", kind: int(1, 60_000), default: "50", doc: "Time between heartbeats of the active controller to the other voters." },
    ConfigKey { name: "coordinator.election.timeout.ms", kind: int(2, 600_000), default: "300", doc: "Time without a heartbeat after which a voter stands for election. Each voter waits a random time from this to twice this. Kafka's default is 1000; with 300, clients can continue within 2 seconds after a node fails. It should be at least twice the round trip between voters. The time grows after failed elections, and while the voter is short of processor time." },
    ConfigKey { name: "broker.heartbeat.interval.ms", kind: int(1, 600_000), default: "200", doc: "Time between heartbeats of a broker to the active controller. Kafka's default is 2000. A heartbeat costs a hundred bytes and no disk write." },
    ConfigKey { name: "broker.session.timeout.ms", kind: int(2, 3_600_000), default: "800", doc: "Time without a heartbeat after which a broker is fenced and other brokers lead its partitions. Kafka's default is 9000; with 800, clients can continue within 2 seconds after a leader fails. The time grows by up to 8 seconds while nodes are short of processor time. A broker that is fenced by mistake loses no records with acks=all, but it loses those with acks=1 that the new leader hasn't copied." },
    ConfigKey { name: "initial.broker.registration.timeout.ms", kind: int(1, i32::MAX as i64), default: "60000", doc: "Time after which a broker gives up and ends if another process with its node.id is running." },
    ConfigKey { name: "controlled.shutdown.enable", kind: ConfigType::Bool, default: "true", doc: "Before a broker stops, other brokers take over its partitions." },
    ConfigKey { name: "replica.lag.time.max.ms", kind: int(1, MS_MAX), default: "30000", doc: "Time after which a follower that hasn't caught up with its leader leaves the in-sync replicas. acks=all no longer waits for it then." },
    ConfigKey { name: "replica.fetch.wait.max.ms", kind: int(0, i32::MAX as i64), default: "500", doc: "Maximum time that a follower's fetch waits for new records." },
    ConfigKey { name: "replica.fetch.min.bytes", kind: int(0, i32::MAX as i64), default: "1", doc: "Minimum number of bytes that a follower's fetch waits for." },
    ConfigKey { name: "replica.fetch.max.bytes", kind: int(0, i32::MAX as i64), default: "1048576", doc: "Maximum bytes of one partition in the response to a follower's fetch. A larger batch is sent whole." },
    ConfigKey { name: "replica.fetch.response.max.bytes", kind: int(0, i32::MAX as i64), default: "10485760", doc: "Maximum bytes of all partitions in the response to a follower's fetch. A follower asks for less if its memory or its network requires it, and never gets more than 32 MiB or one batch." },
    ConfigKey { name: "replica.selector.class", kind: ConfigType::OneOf(&["", "org.apache.kafka.common.replica.LeaderSelector", "org.apache.kafka.common.replica.RackAwareReplicaSelector"]), default: "", doc: "Which replica serves a consumer that sets client.rack: the leader, or with RackAwareReplicaSelector one in the consumer's rack (KIP-392)." },
    ConfigKey { name: "auto.leader.rebalance.enable", kind: ConfigType::Bool, default: "true", doc: "Move the leader of a partition back to the preferred replica when that replica is in sync again." },
    ConfigKey { name: "leader.imbalance.check.interval.seconds", kind: int(1, MS_MAX / 1000), default: "300", doc: "Time between checks for partitions whose leader isn't the preferred replica." },
    ConfigKey { name: "auto.balance", kind: ConfigType::Bool, default: "false", doc: "Move replicas to brokers that have far fewer than their share, such as new ones, a few partitions at a time. ringlog config alter --all-brokers can change it while the cluster runs." },
    ConfigKey { name: "auto.balance.max.bytes.per.second", kind: int(1, MS_MAX), default: "52428800", doc: "Bytes per second that a broker copies of partitions that move to it while auto.balance is true, whoever has begun the move. Less disturbs producers less." },
    ConfigKey { name: "admin.listen", kind: ConfigType::Address, default: "127.0.0.1:9644", doc: "Address for operators, HOST:PORT: metrics for Prometheus at /metrics, health checks at /health/ready and /health/live, and more, which / lists. If a listener authenticates its clients, other machines have to log in for all but the health checks. Otherwise they get only these, the metrics, and who uses the cluster. Empty: none." },
    ConfigKey { name: "admin.listener.name", kind: ConfigType::Text, default: "", doc: "Name of the listener whose TLS certificate and SASL mechanisms admin.listen uses too. Empty: the first listener that authenticates its clients, preferring listeners with TLS." },
    ConfigKey { name: "admin.local.clients", kind: ConfigType::OneOf(&["auto", "loopback", "published", "none"]), default: "auto", doc: "Which clients of admin.listen count as programs on this machine, which get the console and all other pages without a login if they ask for localhost. auto: none if a listener authenticates its clients, and otherwise loopback. loopback: clients on a loopback address. published: clients from any address, for the published port of a container; refused if the broker has users or ACLs. none: everybody logs in, on a loopback address also without TLS, as behind kubectl port-forward." },
    ConfigKey { name: "admin.metrics.public", kind: ConfigType::Bool, default: "false", doc: "Whether /metrics needs no login, even if a listener authenticates its clients. Metrics have the names of topics, groups and clients." },
    ConfigKey { name: "schema.registry.listener", kind: ConfigType::Text, default: "", doc: "Address of the cluster's own schema registry on this broker, [NAME://][HOST]:PORT, such as :8081. It has the TLS, the logins and by default the host of the client listener NAME, and may reach no further. Without NAME: the first listener that authenticates its clients, preferring listeners with TLS, or else one without logins. Empty: none." },
    ConfigKey { name: "schema.registry.url", kind: ConfigType::Text, default: "", doc: "Another schema registry with Confluent's API, with which the console decodes Avro, Protobuf and JSON Schema: http://HOST:PORT or https://HOST:PORT. Several servers of one registry are separated by commas. The broker never checks produced records against it. Empty: the cluster's own." },
    ConfigKey { name: "schema.registry.basic.auth.user.info", kind: ConfigType::Secret, default: "", doc: "USER:PASSWORD for the schema registry. With http, they are sent unencrypted." },
    ConfigKey { name: "schema.registry.ssl.truststore.location", kind: ConfigType::Text, default: "", doc: "File with certificate authorities for the schema registry, in addition to those of this machine: PEM, PKCS12 or JKS. It is read again when it changes." },
    ConfigKey { name: "schema.registry.ssl.truststore.password", kind: ConfigType::Secret, default: "", doc: "Password of schema.registry.ssl.truststore.location." },
    ConfigKey { name: "doctor.silence", kind: ConfigType::Text, default: "", doc: "Findings that ringlog doctor, the console and the metric ringlog_findings leave out, separated by commas: KIND, or KIND:WORDS for the findings whose first sentence has these words, such as group_behind:reports. ringlog config alter --all-brokers can change it while the cluster runs." },
    ConfigKey { name: "audit.log.bytes", kind: int(0, i64::MAX), default: "134217728", doc: "Disk space for this broker's audit log, which ringlog audit lists. Half of it is for changes, and a flood of refusals can't displace them. 0: no audit log." },
    ConfigKey { name: "log.level", kind: ConfigType::LogLevels, default: "info", doc: "Which lines the log has: error, warn, info, debug or trace. Single loggers can have their own level. ringlog config describe --loggers ID lists them, and ringlog config alter changes their levels until the broker restarts." },
    ConfigKey { name: "log.format", kind: ConfigType::OneOf(&["text", "json"]), default: "text", doc: "Format of the log on standard error. json: one object in each line." },
    ConfigKey { name: "data.dir", kind: ConfigType::Text, default: "./data", doc: "Folder for all data of this broker." },
    ConfigKey { name: "log.dirs", kind: ConfigType::Text, default: "", doc: "Several folders for the data of this broker, one on each disk, separated by commas. They replace data.dir. A disk that fails takes only its own replicas offline." },
    ConfigKey { name: "data.temporary", kind: ConfigType::Bool, default: "false", doc: "Whether a single broker keeps nothing: it starts empty, and deletes its data when it stops. Without data.dir, it uses a new folder in TMPDIR. A data.dir that has other files is refused." },
    ConfigKey { name: "initial.topics", kind: ConfigType::Text, default: "", doc: "Topics that the broker creates before it accepts clients, unless they exist: NAME[:PARTITIONS[:REPLICAS[:CLEANUP_POLICY]]], separated by commas." },
    ConfigKey { name: "initial.users", kind: ConfigType::Secret, default: "", doc: "Users that get these passwords at each start: NAME:PASSWORD, separated by commas. A backslash takes the next character literally. A user that leaves the list is removed." },
    ConfigKey { name: "initial.listener.users", kind: ConfigType::Secret, default: "", doc: "Like initial.users, but each user is restricted to certain listeners of this broker. An entry is NAME:LISTENER:PASSWORD. To allow several listeners, repeat the user." },
    ConfigKey { name: "initial.coordinators", kind: ConfigType::Bool, default: "false", doc: "Whether a single broker creates and loads the internal topics before it accepts clients, so that the first request of a group or a transaction needs no retry." },
    ConfigKey { name: "shards", kind: int(0, 256), default: "0", doc: "Number of shards: threads that serve connections. 0: one for each core that the process may use, or fewer if memory or open files are short. The cores are limited by processor.list, the CPU set and the control group. Shards are pinned if they fill all these cores, or if processor.list is set." },
    ConfigKey { name: "processor.list", kind: ConfigType::Text, default: "", doc: "The processors that the broker runs on, by their numbers, such as 2-15,18-31. Empty: all that the process may use." },
    ConfigKey { name: "partition.shards", kind: int(0, 256), default: "0", doc: "Number of shards that also own partitions, each with a journal on each disk. 0: one for each log directory, or for each 250 MB/s that ringlog iotune has measured; from 2 to 16." },
    ConfigKey { name: "durability", kind: ConfigType::OneOf(&["durable", "replicated"]), default: "durable", doc: "What acks=all promises. durable: every in-sync replica has flushed the record. replicated: every in-sync replica has the record in memory and flushes it soon; the newest records are lost if the processes of all these replicas crash." },
    ConfigKey { name: "flush.scope", kind: ConfigType::OneOf(&["auto", "device", "file"]), default: "auto", doc: "How a broker that starts or stops flushes many files: device (the whole file system at once), file (one by one), auto (device on ext4 and XFS)." },
    ConfigKey { name: "fetch.disk.reads", kind: int(1, 64), default: "4", doc: "Unstable: a later release may change or remove this setting. Partitions whose records one fetch reads from the disk at the same time." },
    ConfigKey { name: "journal.bytes", kind: int(0, i64::MAX), default: "0", doc: "The most dead bytes in each shard's journal that sorting could free. Beyond it, the records that share files with deleted ones are copied out, which takes disk time from producers. That also happens when dead bytes exceed a fifth of the records plus four files, or when the disk runs short. A file of the journal is at most a quarter of this size. 0: no further limit." },
    ConfigKey { name: "journal.erase.ms", kind: int(0, i64::MAX), default: "604800000", doc: "How long the journal may keep records that retention, compaction or an administrator has deleted. After this time the other records of their files are copied out even if that slows producers, so a short time costs throughput. A lightly used broker erases them in about a minute." },
    ConfigKey { name: "journal.sort.for.reads", kind: ConfigType::Bool, default: "true", doc: "Copy batches below about 30 KB from the journal to the files of their partitions while the disk has time to spare, so that consumers can read old records at the disk's speed. These batches are then written twice. false saves that wear: records are only copied to free space and to erase deleted records." },
    ConfigKey { name: "remote.erase.ms", kind: int(0, i64::MAX), default: "604800000", doc: "How long the object store may keep records that retention, compaction or an administrator has deleted. They may always stay for 30 upload intervals, and a small store erases them about then. A short time costs requests and uploads, because objects with other records are written again." },
    ConfigKey { name: "remote.storage.url", kind: ConfigType::Text, default: "", doc: "The place for topics with remote.storage.enable, the same on all brokers: s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or file:///PATH. Credentials and endpoints come from the cloud's usual environment variables, or from the machine's role. Empty: a single broker uses the folder remote in data.dir, and a cluster has no store." },
    ConfigKey { name: "remote.storage.new.topics", kind: ConfigType::Bool, default: "false", doc: "Whether each new topic gets remote.storage.enable=true, unless its creator sets false. That includes topics that are created automatically, by Kafka Streams or by a mirror. Existing topics don't change. Set it on all brokers." },
    ConfigKey { name: "remote.upload.interval.ms", kind: int(100, 86_400_000), default: "60000", doc: "How often the records of quiet partitions are uploaded, and so about how much a restore can lack. Busy partitions are uploaded sooner. A shorter time costs more requests." },
    ConfigKey { name: "remote.log.manager.copy.max.bytes.per.second", kind: int(1024, i64::MAX), default: "9223372036854775807", doc: "The most bytes per second that this broker uploads to the object store. If the producers write more, the uploads fall behind and the disk fills up." },
    ConfigKey { name: "memory.bytes", kind: int(0, i64::MAX), default: "0", doc: "Memory of the broker, which it divides into pools for the cache, requests, responses, groups, producers and more (docs/guide/memory.md). 0: enough for a cache of a quarter of the machine's memory, or of the limit of the process's control group. The cache grows as records arrive." },
    ConfigKey { name: "memory.replicas.max", kind: int(0, i64::MAX), default: "0", doc: "Topics and partitions that would give this broker more replicas are refused. Each replica needs up to 16 KiB beside memory.bytes. 0: one for each 16 KiB of memory.bytes, and at least 4096." },
    ConfigKey { name: "io.backend", kind: ConfigType::OneOf(&["auto", "io_uring", "epoll"]), default: "auto", doc: "How shards do their I/O: io_uring (the broker doesn't start where it is refused), epoll (with threads for files; as safe, but small requests take more processor time), auto (io_uring where it is allowed, otherwise epoll)." },
    ConfigKey { name: "spin.us", kind: int(0, 10_000), default: "0", doc: "Microseconds that an idle shard polls before it sleeps. A value above the time of a flush lowers the latency of single records, and uses a whole core for each shard that has traffic." },
    ConfigKey { name: "drain.timeout.ms", kind: int(0, 600_000), default: "5000", doc: "Longest time that a stopping broker goes on answering requests." },
    ConfigKey { name: "socket.request.max.bytes", kind: int(1024, 104_857_600), default: "104857600", doc: "Largest request, in bytes. A larger one ends the connection." },
    ConfigKey { name: "connections.max.idle.ms", kind: int(1000, MS_MAX), default: "600000", doc: "Time after which an idle connection is closed. A fetch waits no longer than this for records." },
    ConfigKey { name: "max.connections", kind: int(1, i32::MAX as i64), default: "2147483647", doc: "Most open connections of clients. Further clients wait until one is closed. Other nodes of the cluster don't count. With listener.name.NAME. in front, an additional limit for that listener." },
    ConfigKey { name: "max.connection.creation.rate", kind: int(1, i32::MAX as i64), default: "2147483647", doc: "Most new connections of clients per second. Further clients wait. With listener.name.NAME. in front, an additional limit for that listener." },
    ConfigKey { name: "max.connections.per.ip", kind: int(0, i32::MAX as i64), default: "2147483647", doc: "Most open connections from one address. Further ones are closed at once. 0 lets in only the addresses in max.connections.per.ip.overrides. If a change at runtime leaves none there, 0 has no effect." },
    ConfigKey { name: "max.connections.per.ip.overrides", kind: ConfigType::AddressCounts, default: "", doc: "Addresses with another limit than max.connections.per.ip." },
    ConfigKey { name: "fetch.max.bytes", kind: int(1024, i32::MAX as i64), default: "57671680", doc: "Most bytes in a fetch response, whatever the client asks for." },
    ConfigKey { name: "auto.create.topics.enable", kind: ConfigType::Bool, default: "true", doc: "Create a topic when a client that allows it asks for its metadata." },
    ConfigKey { name: "num.partitions", kind: int(1, 100_000), default: "1", doc: "Partitions of a topic that is created without a partition count." },
    ConfigKey { name: "default.replication.factor", kind: int(1, 32_767), default: "1", doc: "Replicas of a topic that is created without a replication factor." },
    ConfigKey { name: "group.initial.rebalance.delay.ms", kind: int(0, i32::MAX as i64), default: "3000", doc: "Time that an empty group waits for further members before its first rebalance. Each new member extends it, up to the rebalance timeout." },
    ConfigKey { name: "group.min.session.timeout.ms", kind: int(1, i32::MAX as i64), default: "6000", doc: "Shortest session timeout that a group's member may ask for." },
    ConfigKey { name: "group.max.session.timeout.ms", kind: int(1, i32::MAX as i64), default: "1800000", doc: "Longest session timeout that a group's member may ask for." },
    ConfigKey { name: "group.max.size", kind: int(1, i32::MAX as i64), default: "2147483647", doc: "Maximum number of members of a group. Very large groups also need a higher max.message.bytes for __consumer_offsets." },
    ConfigKey { name: "group.consumer.session.timeout.ms", kind: int(1, i32::MAX as i64), default: "45000", doc: "Session timeout of members of the consumer protocol (KIP-848)." },
    ConfigKey { name: "group.consumer.heartbeat.interval.ms", kind: int(1, i32::MAX as i64), default: "5000", doc: "Time between heartbeats of members of the consumer protocol." },
    ConfigKey { name: "group.consumer.max.size", kind: int(1, i32::MAX as i64), default: "2147483647", doc: "Maximum number of members of a group of the consumer protocol. Very large groups also need a higher max.message.bytes for __consumer_offsets." },
    ConfigKey { name: "group.consumer.migration.policy", kind: ConfigType::OneOf(&["disabled", "downgrade", "upgrade", "bidirectional"]), default: "bidirectional", doc: "Which way groups may change between the classic and the consumer protocol while they have members." },
    ConfigKey { name: "group.share.session.timeout.ms", kind: int(1, i32::MAX as i64), default: "45000", doc: "Session timeout of the members of share groups (KIP-932). Groups can override it." },
    ConfigKey { name: "group.share.heartbeat.interval.ms", kind: int(1, i32::MAX as i64), default: "5000", doc: "Time between heartbeats of the members of share groups. Groups can override it." },
    ConfigKey { name: "group.share.assignment.interval.ms", kind: int(0, i32::MAX as i64), default: "1000", doc: "Least time between two assignments of a share group. Groups can override it." },
    ConfigKey { name: "group.share.max.size", kind: int(1, 2000), default: "200", doc: "Maximum number of members of a share group." },
    ConfigKey { name: "group.share.delivery.count.limit", kind: int(2, 100), default: "5", doc: "How often a share group gets a record before the record is given up. Groups can override it." },
    ConfigKey { name: "group.share.record.lock.duration.ms", kind: int(100, 604_800_000), default: "30000", doc: "Time that a member of a share group has to acknowledge a record. Groups can override it." },
    ConfigKey { name: "group.share.min.record.lock.duration.ms", kind: int(100, 3_600_000), default: "15000", doc: "Lowest share.record.lock.duration.ms that a group may set." },
    ConfigKey { name: "group.share.max.record.lock.duration.ms", kind: int(100, 604_800_000), default: "43200000", doc: "Highest share.record.lock.duration.ms that a group may set: 12 hours, where Apache Kafka has one minute." },
    ConfigKey { name: "group.share.partition.max.record.locks", kind: int(1, 1_000_000), default: "2000", doc: "The most records of one partition that the members of a share group hold at a time. Groups can override it." },
    ConfigKey { name: "group.share.max.partition.max.record.locks", kind: int(100, 1_000_000), default: "4000", doc: "Highest share.partition.max.record.locks that a group may set." },
    ConfigKey { name: "group.streams.session.timeout.ms", kind: int(1, i32::MAX as i64), default: "45000", doc: "Session timeout of the members of streams groups (KIP-1071). Groups can override it." },
    ConfigKey { name: "group.streams.heartbeat.interval.ms", kind: int(1, i32::MAX as i64), default: "5000", doc: "Time between heartbeats of the members of streams groups, while no task moves. Groups can override it." },
    ConfigKey { name: "group.streams.initial.rebalance.delay.ms", kind: int(0, i32::MAX as i64), default: "3000", doc: "Time that an empty streams group waits for further members before it assigns tasks. Groups can override it." },
    ConfigKey { name: "group.streams.assignment.interval.ms", kind: int(0, i32::MAX as i64), default: "1000", doc: "Least time between two assignments of a streams group. Groups can override it." },
    ConfigKey { name: "group.streams.num.standby.replicas", kind: int(0, 16), default: "0", doc: "Standby tasks for each task of a streams group that has state. Groups can override it." },
    ConfigKey { name: "group.streams.num.warmup.replicas", kind: int(0, 1000), default: "2", doc: "The most tasks of a streams group that warm up at a time. With 0, a task moves at once, and stands still while its state is restored. Groups can override it." },
    ConfigKey { name: "group.streams.acceptable.recovery.lag", kind: int(0, i64::MAX), default: "10000", doc: "The number of changelog records that a warm-up task may lack when it takes over. Groups can override it." },
    ConfigKey { name: "group.streams.task.offset.interval.ms", kind: int(1, i32::MAX as i64), default: "60000", doc: "How often the members of a streams group report how much state they have. Groups can override it." },
    ConfigKey { name: "group.streams.rack.aware.assignment.tags", kind: ConfigType::Text, default: "", doc: "Client tags, separated by commas, in which the copies of a task should differ. Without any, client.rack is used. Groups can override it." },
    ConfigKey { name: "group.streams.min.session.timeout.ms", kind: int(1, i32::MAX as i64), default: "45000", doc: "Lowest streams.session.timeout.ms that a group may set." },
    ConfigKey { name: "group.streams.max.session.timeout.ms", kind: int(1, i32::MAX as i64), default: "60000", doc: "Highest streams.session.timeout.ms that a group may set." },
    ConfigKey { name: "group.streams.min.heartbeat.interval.ms", kind: int(1, i32::MAX as i64), default: "5000", doc: "Lowest streams.heartbeat.interval.ms that a group may set." },
    ConfigKey { name: "group.streams.max.heartbeat.interval.ms", kind: int(1, i32::MAX as i64), default: "15000", doc: "Highest streams.heartbeat.interval.ms that a group may set." },
    ConfigKey { name: "group.streams.max.standby.replicas", kind: int(0, 16), default: "2", doc: "Highest streams.num.standby.replicas that a group may set." },
    ConfigKey { name: "group.streams.max.size", kind: int(1, i32::MAX as i64), default: "2147483647", doc: "Maximum number of members of a streams group." },
    ConfigKey { name: "offset.metadata.max.bytes", kind: int(0, i32::MAX as i64), default: "4096", doc: "Longest metadata text of a committed offset, in characters." },
    ConfigKey { name: "offsets.retention.minutes", kind: int(1, i32::MAX as i64), default: "10080", doc: "Time that committed offsets are kept after their group became empty, or after the commit if the group never had members." },
    ConfigKey { name: "offsets.retention.check.interval.ms", kind: int(1, MS_MAX), default: "600000", doc: "Time between removals of expired offsets." },
    ConfigKey { name: "offsets.topic.num.partitions", kind: int(1, 10_000), default: "50", doc: "Partitions of __consumer_offsets. The topic is created when it is first needed; don't change this afterwards." },
    ConfigKey { name: "offsets.topic.replication.factor", kind: int(1, 32_767), default: "3", doc: "Replicas of __consumer_offsets; 1 on a node without peer.listen." },
    ConfigKey { name: "offsets.topic.segment.bytes", kind: int(1_048_576, i32::MAX as i64), default: "104857600", doc: "Size of a segment file of __consumer_offsets." },
    ConfigKey { name: "transaction.max.timeout.ms", kind: int(1, i32::MAX as i64), default: "900000", doc: "Longest transaction.timeout.ms that a producer may ask for. A transaction that is open for longer than its timeout is aborted." },
    ConfigKey { name: "transactional.id.expiration.ms", kind: int(1, i32::MAX as i64), default: "604800000", doc: "Time after which an unused transactional id is removed." },
    ConfigKey { name: "transaction.remove.expired.transaction.cleanup.interval.ms", kind: int(1, i32::MAX as i64), default: "3600000", doc: "Time between removals of expired transactional ids." },
    ConfigKey { name: "transaction.state.log.num.partitions", kind: int(1, 10_000), default: "50", doc: "Partitions of __transaction_state. The topic is created when it is first needed; don't change this afterwards." },
    ConfigKey { name: "transaction.state.log.replication.factor", kind: int(1, 32_767), default: "3", doc: "Replicas of __transaction_state; 1 on a node without peer.listen." },
    ConfigKey { name: "transaction.state.log.min.isr", kind: int(1, 32_767), default: "2", doc: "min.insync.replicas of __transaction_state. A value above the number of its replicas is lowered to that number." },
    ConfigKey { name: "transaction.state.log.segment.bytes", kind: int(1_048_576, i32::MAX as i64), default: "104857600", doc: "Size of a segment file of __transaction_state." },
    ConfigKey { name: "producer.id.expiration.ms", kind: int(1, i32::MAX as i64), default: "86400000", doc: "Time after which a partition forgets a producer that no longer writes to it." },
    ConfigKey { name: "message.max.bytes", kind: int(0, i32::MAX as i64), default: "1048588", doc: "Largest record batch, in bytes. Topics can override it with max.message.bytes." },
    ConfigKey { name: "min.insync.replicas", kind: int(1, i32::MAX as i64), default: "1", doc: "In-sync replicas that a write with acks=all needs. Topics can override it." },
    ConfigKey { name: "compression.type", kind: ConfigType::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), default: "producer", doc: "Codec in which batches are stored. producer keeps the producer's codec; any other one makes the broker compress batches again. Topics can override it." },
    ConfigKey { name: "log.cleanup.policy", kind: ConfigType::ListOf(&["compact", "delete"]), default: "delete", doc: "What happens to old records. Topics can override it with cleanup.policy." },
    ConfigKey { name: "log.cleaner.backoff.ms", kind: int(1, MS_MAX), default: "15000", doc: "Time between checks for logs to compact." },
    ConfigKey { name: "log.cleaner.dedupe.buffer.size", kind: int(0, MS_MAX), default: "0", doc: "Memory for keys during compaction, for all shards together. It is part of memory.bytes. 0: 3 % of memory.bytes." },
    ConfigKey { name: "log.cleaner.io.max.bytes.per.second", kind: int(1, MS_MAX), default: "9223372036854775807", doc: "The most bytes that compaction reads and writes per second on a disk. Below that, it takes what the disk has to spare, and as much more as it needs to keep up with its producers." },
    ConfigKey { name: "log.scrubber.io.max.bytes.per.second", kind: int(0, MS_MAX), default: "9223372036854775807", doc: "The most bytes that the scrubber reads per second on a disk. It reads all logs again and again to find damage early, with a part of what the disk has to spare. 0 turns it off." },
    ConfigKey { name: "log.retention.ms", kind: int(-1, MS_MAX), default: "604800000", doc: "Time that records are kept, in milliseconds. -1: for ever. Topics can override it with retention.ms." },
    ConfigKey { name: "log.retention.bytes", kind: int(i64::MIN, i64::MAX), default: "-1", doc: "Bytes of a partition that are kept. Below 0: no limit. Topics can override it with retention.bytes." },
    ConfigKey { name: "log.segment.bytes", kind: int(1_048_576, i32::MAX as i64), default: "1073741824", doc: "Size of a segment file, in bytes. Topics can override it with segment.bytes." },
    ConfigKey { name: "log.roll.ms", kind: int(1, MS_MAX), default: "604800000", doc: "Age at which a segment is closed and a new one begun. Topics can override it with segment.ms." },
    ConfigKey { name: "log.flush.interval.messages", kind: int(1, MS_MAX), default: "9223372036854775807", doc: "Has no effect: every append is flushed at once. Topics can set flush.messages." },
    ConfigKey { name: "log.flush.interval.ms", kind: int(0, MS_MAX), default: "9223372036854775807", doc: "Has no effect: every append is flushed at once. Topics can set flush.ms." },
    ConfigKey { name: "log.retention.check.interval.ms", kind: int(1, MS_MAX), default: "300000", doc: "Time between removals of old segments." },
    ConfigKey { name: "log.message.timestamp.type", kind: ConfigType::OneOf(&["CreateTime", "LogAppendTime"]), default: "CreateTime", doc: "Timestamp of a record: the producer's (CreateTime) or the broker's (LogAppendTime). Topics can override it with message.timestamp.type." },
    ConfigKey { name: "log.message.timestamp.before.max.ms", kind: int(0, MS_MAX), default: "9223372036854775807", doc: "How far a record's timestamp may be behind the broker's clock." },
    ConfigKey { name: "log.message.timestamp.after.max.ms", kind: int(0, MS_MAX), default: "3600000", doc: "How far a record's timestamp may be ahead of the broker's clock." },
];

#[must_use]
pub(super) fn key(name: &str) -> Option<&'static ConfigKey> {
    // Defaults are looked up for each of thousands of partitions, topics or batches.
    static BY_NAME: LazyLock<SortedMap<&str, &ConfigKey>> =
        LazyLock::new(|| BROKER_KEYS.iter().map(|key| (key.name, key)).collect());
    BY_NAME.get(name).copied()
}

/// The known name that is most similar to a mistyped one, if any is similar enough.
#[must_use]
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Skip names that are less than half as long as `name`. They can't be similar, and comparing them with a very long
    // name from a client could keep a shard busy.
    let candidates = known.filter(|other| name.len() <= 2 * other.len());
    let ranked = candidates.map(|other| (distance(name, other), other)).min()?;
    (ranked.0 <= name.len().max(ranked.1.len()) / 2).then_some(ranked.1)
}

/// Number of edits between two words (Levenshtein 1965).
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<u8> = b.bytes().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let substituted = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

impl ConfigType {
    /// Checks that a value is valid for this type.
    ///
    /// # Errors
    /// The reason, in Kafka's words.
    pub fn check(self, value: &str) -> Result<(), String> {
        let any_of = |words: &[&str]| Err(format!("String must be one of: {}", words.join(", ")));
        match self {
            ConfigType::Int { min, max } => check_int(value, min, max),
            ConfigType::IntOr { or, min, max } => match number(value, max)? {
                number if number == or || (min..=max).contains(&number) => Ok(()),
                _ => Err(format!("Value must be between {min} and {max} or equal to {or}")),
            },
            ConfigType::Bool if matches!(value, "true" | "false") => Ok(()),
            ConfigType::Bool => Err("Expected value to be either true or false".to_owned()),
            ConfigType::Text | ConfigType::Secret => Ok(()),
            ConfigType::Address => super::address::check(value),
            ConfigType::Listeners => super::listeners::check(value),
            ConfigType::AddressCounts => super::connections::read_overrides(value).map(drop),
            ConfigType::LogLevels => value.parse::<LogLevels>().map(drop),
            ConfigType::OneOf(words) if words.contains(&value) => Ok(()),
            ConfigType::OneOf(words) => any_of(words),
            ConfigType::ListOf(words) => {
                let known = |word: &str| words.contains(&word.trim());
                if value.is_empty() || value.split(',').all(known) { Ok(()) } else { any_of(words) }
            }
            ConfigType::Ratio => match value.parse::<f64>() {
                Ok(ratio) if ratio < 0.0 => Err("Value must be at least 0".to_owned()),
                Ok(ratio) if ratio > 1.0 => Err("Value must be no more than 1".to_owned()),
                Ok(ratio) if ratio.is_finite() => Ok(()),
                _ => Err("Not a number of type DOUBLE".to_owned()),
            },
            ConfigType::Replicas if value == "*" || value.is_empty() || value.split(',').all(is_replica) => {
                Ok(())
            }
            ConfigType::Voters if read_voters(value).is_some() => Ok(()),
            ConfigType::Voters => Err("Expected ID@HOST:PORT, separated by commas".to_owned()),
            ConfigType::Replicas => {
                Err("must be the literal '*' or a list of replicas in the following format: \
                                   [partitionId]:[brokerId],[partitionId]:[brokerId],..."
                    .to_owned())
            }
        }
    }

    /// The form in which a value is stored and shown: without surrounding blanks, and with numbers and booleans in
    /// their canonical form.
    #[must_use]
    pub fn normalize(self, value: &str) -> String {
        let trimmed = value.trim();
        match self {
            ConfigType::Int { .. } | ConfigType::IntOr { .. } => {
                trimmed.parse::<i64>().map_or_else(|_| trimmed.to_owned(), |n| n.to_string())
            }
            ConfigType::Bool => trimmed.to_ascii_lowercase(),
            ConfigType::Ratio => {
                trimmed.parse::<f64>().map_or_else(|_| trimmed.to_owned(), |x| format!("{x:?}"))
            }
            _ => trimmed.to_owned(),
        }
    }

    /// Kafka's name of the integer type that can hold `max`.
    fn width(max: i64) -> &'static str {
        if max <= i64::from(i32::MAX) { "INT" } else { "LONG" }
    }
}

/// Parses an integer that must fit the Kafka type that `width` chooses for `max`.
fn number(value: &str, max: i64) -> Result<i64, String> {
    let narrow = ConfigType::width(max) == "INT";
    let fits = |number: &i64| !narrow || i32::try_from(*number).is_ok();
    let number = value.parse::<i64>().ok().filter(fits);
    number.ok_or_else(|| format!("Not a number of type {}", ConfigType::width(max)))
}

fn check_int(value: &str, min: i64, max: i64) -> Result<(), String> {
    match number(value, max)? {
        number if number < min => Err(format!("Value must be at least {min}")),
        number if number > max => Err(format!("Value must be no more than {max}")),
        _ => Ok(()),
    }
}

/// Whether this is a pair `partition:broker`.
fn is_replica(pair: &str) -> bool {
    let number = |text: &str| text.trim().parse::<u32>().is_ok();
    pair.split_once(':').is_some_and(|(partition, broker)| number(partition) && number(broker))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_names_unique() {
        for (index, key) in BROKER_KEYS.iter().enumerate() {
            assert_eq!(key.kind.check(key.default), Ok(()), "{}", key.name);
            assert!(BROKER_KEYS[..index].iter().all(|other| other.name != key.name), "{}", key.name);
        }
    }

    #[test]
    fn a_very_long_name_is_near_to_nothing() {
        assert_eq!(nearest(&"num.partitions".repeat(9), BROKER_KEYS.iter().map(|key| key.name)), None);
        assert_eq!(
            nearest("num.partitionss", BROKER_KEYS.iter().map(|key| key.name)),
            Some("num.partitions")
        );
    }

    #[test]
    fn values_are_checked_and_kept_as_kafka_does() {
        let long = ConfigType::Int { min: -1, max: i64::MAX };
        assert_eq!(long.check("banana"), Err("Not a number of type LONG".to_owned()));
        assert_eq!(long.check("9223372036854775808"), Err("Not a number of type LONG".to_owned()));
        let int = ConfigType::Int { min: 1, max: i64::from(i32::MAX) };
        assert_eq!(int.check("2147483648"), Err("Not a number of type INT".to_owned()));
        assert_eq!(int.check("0"), Err("Value must be at least 1".to_owned()));
        let level = ConfigType::IntOr { or: -1, min: 1, max: 9 };
        assert!(["-1", "1", "9"].into_iter().all(|good| level.check(good).is_ok()));
        for bad in ["-2", "0", "10"] {
            assert_eq!(level.check(bad), Err("Value must be between 1 and 9 or equal to -1".to_owned()));
        }
        assert_eq!(level.check("x"), Err("Not a number of type INT".to_owned()));
        assert_eq!(
            (long.normalize(" 77 "), ConfigType::Bool.normalize("TRUE")),
            ("77".to_owned(), "true".to_owned())
        );
        let policy = ConfigType::ListOf(&["compact", "delete"]);
        assert_eq!((policy.check(""), policy.check("delete, compact")), (Ok(()), Ok(())));
        assert!(policy.check("delete,").is_err());
        assert_eq!(
            (ConfigType::Ratio.check("0.5"), ConfigType::Ratio.normalize("1")),
            (Ok(()), "1.0".to_owned())
        );
        assert!(["2", "x", "NaN"].into_iter().all(|ratio| ConfigType::Ratio.check(ratio).is_err()));
        assert!(["", "*", "0:1", "0:1,2:3"].into_iter().all(|list| ConfigType::Replicas.check(list).is_ok()));
        assert!(["zz", "0", "0:x", "0:1,"].into_iter().all(|list| ConfigType::Replicas.check(list).is_err()));
    }

    #[test]
    fn a_mistyped_key_finds_its_neighbour() {
        let known = || BROKER_KEYS.iter().map(|key| key.name);
        assert_eq!(nearest("num.partition", known()), Some("num.partitions"));
        assert_eq!(nearest("log.retention.sm", known()), Some("log.retention.ms"));
        assert_eq!(nearest("zzz", known()), None);
    }
}
