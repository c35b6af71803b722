//! The checked configuration of a broker, grouped by subject.

use super::admin::{AdminListen, AdminLogin, LocalClients};
use super::arrival::OwnNetwork;
use super::authorizer::{AuthorizerSettings, authorizer_settings};
use super::cluster::ClusterConf;
use super::delegation_tokens::DelegationTokenSettings;
use super::initial::InitialState;
use super::layers::ConfigLayers;
use super::listeners::{Listener, listeners};
use super::memory::{MemoryDemands, MemorySettings};
use super::registry_listener::RegistryListener;
use super::remote::RemoteSettings;
use super::schema_registry::SchemaRegistrySettings;
use super::unused::unused_overrides;
use ringlog_base::NodeId;
use std::num::NonZero;
use std::time::Duration;

/// What an acknowledgement guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityLevel {
    /// The records are flushed to the device.
    Durable,
    /// The records are in memory, and are flushed soon (`docs/internals/design/replication.md`).
    Replicated,
}

impl DurabilityLevel {
    /// How long the storage engine may wait for more batches, to make a write large. Only a broker whose
    /// acknowledgements don't wait for the write can afford a delay.
    #[must_use]
    pub fn commit_delay(self) -> Duration {
        match self {
            DurabilityLevel::Durable => Duration::ZERO,
            DurabilityLevel::Replicated => Duration::from_millis(10),
        }
    }
}

/// The configured scope of a flush: one file or the whole file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushScopeChoice {
    /// The broker chooses by the type of the file system.
    Auto,
    /// One flush covers the whole file system, and so all partitions.
    Device,
    /// Each file is flushed separately.
    File,
}

/// How the shards do their I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoBackend {
    /// With io_uring if the process may use it, and otherwise like `Epoll`.
    Auto,
    /// With io_uring, or not at all.
    IoUring,
    /// With epoll for sockets, and threads for files.
    Epoll,
}

impl IoBackend {
    /// The backend for a value of `io.backend`.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "auto" => Some(IoBackend::Auto),
            "io_uring" => Some(IoBackend::IoUring),
            "epoll" => Some(IoBackend::Epoll),
            _ => None,
        }
    }
}

/// Settings for connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetSettings {
    /// The addresses on which the broker accepts clients. Empty if the process doesn't have the broker role.
    pub listeners: Vec<Listener>,
    /// Empty until the process has looked at its machine.
    pub own_network: OwnNetwork,
    /// The address of the admin HTTP endpoint, if it is enabled.
    pub admin_listen: Option<AdminListen>,
    /// How operators log in; `None` if no listener authenticates its clients.
    pub admin_login: Option<AdminLogin>,
    pub registry_listener: Option<RegistryListener>,
    /// Largest request in bytes.
    pub request_bytes_max: usize,
    /// Time after which an idle connection is closed.
    pub idle_max: Duration,
    /// Maximum size of a fetch response.
    pub fetch_bytes_max: usize,
}

/// Defaults for new topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// Whether to create topics when clients ask for them.
    pub auto_create: bool,
    pub partitions: i32,
    pub replication_factor: i16,
}

/// Settings for retention and compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// Time between checks for segments to delete.
    pub retention_check_interval: Duration,
    /// Time between checks for logs to compact.
    pub cleaner_backoff: Duration,
    /// Bytes that compaction may read and write per second, for all shards together.
    pub cleaner_bytes_per_second: u64,
    /// Bytes that the scrubber may read per second, for all shards together. 0 turns it off.
    pub scrub_bytes_per_second: u64,
}

/// Settings for groups and their offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConf {
    /// How long an empty group waits for more members before its first rebalance.
    pub initial_rebalance_delay: Duration,
    pub session_timeout_min_ms: i32,
    pub session_timeout_max_ms: i32,
    /// Maximum number of members in one group.
    pub members_max: usize,
    /// Session timeout of members that use the consumer group protocol (KIP-848).
    pub consumer_session: Duration,
    /// Heartbeat interval of members that use the consumer group protocol (KIP-848).
    pub consumer_heartbeat_ms: i32,
    /// Maximum number of members in a group that uses the consumer group protocol (KIP-848).
    pub consumer_members_max: usize,
    /// The migration policy, as named in Kafka: whether a non-empty group may upgrade or downgrade between the classic
    /// and the consumer protocol.
    pub consumer_migration: String,
    /// Longest metadata text of a committed offset.
    pub offset_metadata_max: usize,
    /// Time that offsets are kept after their group became empty.
    pub offsets_retention: Duration,
    /// Time between checks for expired offsets.
    pub offsets_retention_check: Duration,
    /// Partitions of `__consumer_offsets`.
    pub topic_partitions: i32,
    /// Replicas of `__consumer_offsets`.
    pub topic_replication_factor: i16,
    /// Segment size of `__consumer_offsets`.
    pub topic_segment_bytes: usize,
}

/// Settings for transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConf {
    /// Longest transaction timeout that a producer may request.
    pub timeout_max_ms: i32,
    /// Time after which an unused transactional ID is removed.
    pub id_expiration: Duration,
    /// Time between checks for expired transactional IDs.
    pub expiration_check: Duration,
    /// Partitions of `__transaction_state`.
    pub topic_partitions: i32,
    /// Replicas of `__transaction_state`.
    pub topic_replication_factor: i16,
    /// `min.insync.replicas` of `__transaction_state`.
    pub topic_min_isr: i16,
    /// Segment size of `__transaction_state`.
    pub topic_segment_bytes: usize,
}

/// The broker's configuration. It is the same on all shards of a node.
#[derive(Clone, Debug)]
pub struct BrokerConf {
    pub node_id: i32,
    pub cluster_id: Option<String>,
    pub rack: Option<String>,
    /// The first of `log_dirs`. Once the node has opened its directories, the first one that it can use.
    pub data_dir: String,
    /// The entries of `log.dirs`, or else `data.dir`.
    pub log_dirs: Vec<String>,
    /// What the broker creates before it accepts clients.
    pub initial: InitialState,
    /// Number of shards; 0 for one per core.
    pub shards: u16,
    /// The processors to run on; empty for all that the process may use.
    pub processors: Vec<usize>,
    /// The shards that own partitions; 0 if the disks decide.
    pub partition_shards: u16,
    pub durability: DurabilityLevel,
    pub compression_type: String,
    pub flush_scope: FlushScopeChoice,
    /// Maximum number of partitions that one fetch reads from the disk at the same time.
    pub fetch_disk_reads: usize,
    /// The most dead bytes that each shard's journal may keep.
    pub journal_bytes: u64,
    /// How long a busy broker's journal may keep deleted records.
    pub journal_erase_within: Duration,
    /// The space for the audit log; 0 if there is none.
    pub audit_bytes: u64,
    /// Whether the disk's spare time is used to sort small batches.
    pub journal_sorts_for_reads: bool,
    /// Time that an idle shard polls before it sleeps.
    pub spin: Duration,
    pub io_backend: IoBackend,
    /// Longest time that a stopping broker continues to answer requests.
    pub drain_timeout: Duration,
    pub cluster: ClusterConf,
    pub net: NetSettings,
    /// The authorization settings. `None` if ACLs don't apply, in which case all operations are allowed.
    pub authorizer: Option<AuthorizerSettings>,
    pub delegation_tokens: DelegationTokenSettings,
    /// The registry with which the console decodes records.
    pub schema_registry: Option<SchemaRegistrySettings>,
    pub topics: TopicSettings,
    pub groups: GroupConf,
    pub transactions: TransactionConf,
    pub log: LogSettings,
    pub remote: RemoteSettings,
    pub memory: MemorySettings,
    /// All values with their sources, for DescribeConfigs and `config explain`.
    pub layers: ConfigLayers,
}

impl BrokerConf {
    /// The most replicas that this broker has memory for.
    #[must_use]
    pub fn replicas_max(&self) -> u64 {
        let configured = self.layers.value("memory.replicas.max").0.parse().ok().filter(|count| *count > 0);
        configured.unwrap_or((self.memory.total_bytes as u64 / (16 << 10)).max(4096))
    }

    /// Validates all settings. `memory_bytes` is the memory for caches and buffers if `memory.bytes` is 0.
    ///
    /// # Errors
    /// One message for each problem, with the setting, its value, its source and how to fix it.
    pub fn check(layers: ConfigLayers, memory_bytes: u64) -> Result<Self, Vec<String>> {
        let mut problems = layers.problems().to_vec();
        let lacks_address = layers.value("listen").0.is_empty();
        problems.extend(lacks_address.then(|| "listen: must not be empty; give HOST:PORT".to_owned()));
        if !problems.is_empty() {
            return Err(problems);
        }
        let cluster = ClusterConf::of(&layers).map_err(|problem| vec![layers.with_variable(problem)])?;
        let text = |name: &str| Some(layers.value(name).0.to_owned()).filter(|text| !text.is_empty());
        let int = |name: &str| layers.value(name).0.parse::<i64>().expect("checked when it was set");
        let size = |name: &str| usize::try_from(int(name)).expect("checked not to be negative");
        let ms = |name: &str| Duration::from_millis(int(name).unsigned_abs());
        let (node_id, cluster_id) = (i32::try_from(int("node.id")).expect("checked"), text("cluster.id"));
        let mut problems = cluster.problems(NodeId(node_id), cluster_id.as_deref());
        let listeners = if cluster.roles.broker { listeners(&layers) } else { Ok(Vec::new()) };
        let listeners = listeners.map_err(|why| problems.extend(why)).unwrap_or_default();
        let authorizer = authorizer_settings(&layers, &listeners);
        let authorizer = authorizer.map_err(|why| problems.extend(why)).unwrap_or_default();
        let serves_strangers =
            authorizer.is_none() && listeners.iter().any(|it| !super::address::is_loopback(&it.listen));
        problems.extend(cluster.security_problems(&layers, serves_strangers));
        for (name, source, why) in unused_overrides(&layers) {
            problems.push(format!("{name} ({source}): would have no effect, because {why}"));
        }
        problems.extend(super::connections::problem(&layers));
        problems.extend(super::log_dirs::problem(&layers));
        let admin_login = AdminLogin::of(&layers, &listeners, &mut problems);
        problems.extend(LocalClients::problem(&layers, admin_login.is_some(), authorizer.is_some()));
        let registry_listener = RegistryListener::of(&layers, &listeners, &mut problems);
        let schema_registry = SchemaRegistrySettings::of(&layers, &mut problems);
        let remote = RemoteSettings::of(&layers, cluster.has_peers(), &mut problems);
        let initial = InitialState::of(&layers, cluster.has_peers(), &mut problems);
        let processors = super::processors::of(&layers, &mut problems);
        if !problems.is_empty() {
            return Err(problems.into_iter().map(|problem| layers.with_variable(problem)).collect());
        }
        Ok(BrokerConf {
            node_id,
            cluster_id,
            memory: memory(&int, memory_bytes, cluster.has_peers(), &layers, &listeners),
            remote,
            initial,
            cluster,
            rack: text("broker.rack"),
            data_dir: layers.log_dirs().remove(0),
            log_dirs: layers.log_dirs(),
            shards: u16::try_from(int("shards")).expect("checked"),
            processors,
            partition_shards: u16::try_from(int("partition.shards")).expect("checked"),
            durability: durability_level(layers.value("durability").0),
            compression_type: layers.value("compression.type").0.to_owned(),
            flush_scope: flush_scope(layers.value("flush.scope").0),
            fetch_disk_reads: size("fetch.disk.reads"),
            journal_bytes: NonZero::new(int("journal.bytes").unsigned_abs()).map_or(u64::MAX, NonZero::get),
            audit_bytes: int("audit.log.bytes").unsigned_abs(),
            journal_erase_within: Duration::from_millis(int("journal.erase.ms").unsigned_abs()),
            journal_sorts_for_reads: layers.value("journal.sort.for.reads").0 == "true",
            spin: Duration::from_micros(int("spin.us").unsigned_abs()),
            io_backend: IoBackend::named(layers.value("io.backend").0).expect("checked"),
            drain_timeout: ms("drain.timeout.ms"),
            authorizer,
            delegation_tokens: DelegationTokenSettings::read(&layers),
            schema_registry,
            net: net_settings(&int, &layers, listeners, admin_login, registry_listener),
            topics: topic_settings(&int, &layers),
            groups: group_conf(&int, &layers),
            transactions: transaction_conf(&int),
            log: log_settings(&int),
            layers,
        })
    }

    /// The default configuration, for tests and tools.
    ///
    /// # Panics
    /// Never: the defaults are checked by a test.
    #[must_use]
    pub fn defaults() -> Self {
        BrokerConf::check(ConfigLayers::default(), 512 << 20).expect("the defaults are valid")
    }
}

fn net_settings(
    int: &dyn Fn(&str) -> i64,
    layers: &ConfigLayers,
    listeners: Vec<Listener>,
    admin_login: Option<AdminLogin>,
    registry_listener: Option<RegistryListener>,
) -> NetSettings {
    let size = |name: &str| usize::try_from(int(name)).expect("checked not to be negative");
    // A controller-only node has no listeners that would show whether clients log in. It assumes that they do if the
    // nodes authenticate each other.
    let has_peer_login =
        ["peer.secret.file", "peer.ssl.keystore.location"].iter().any(|it| !layers.value(it).0.is_empty());
    let is_secured = admin_login.is_some() || listeners.is_empty() && has_peer_login;
    NetSettings {
        listeners,
        own_network: OwnNetwork::default(),
        admin_listen: AdminListen::of(layers, is_secured),
        admin_login,
        registry_listener,
        request_bytes_max: size("socket.request.max.bytes"),
        idle_max: Duration::from_millis(int("connections.max.idle.ms").unsigned_abs()),
        fetch_bytes_max: size("fetch.max.bytes"),
    }
}

fn durability_level(name: &str) -> DurabilityLevel {
    match name {
        "replicated" => DurabilityLevel::Replicated,
        _ => DurabilityLevel::Durable,
    }
}

fn flush_scope(name: &str) -> FlushScopeChoice {
    match name {
        "device" => FlushScopeChoice::Device,
        "file" => FlushScopeChoice::File,
        _ => FlushScopeChoice::Auto,
    }
}

fn topic_settings(int: &impl Fn(&str) -> i64, layers: &ConfigLayers) -> TopicSettings {
    TopicSettings {
        auto_create: layers.value("auto.create.topics.enable").0 == "true",
        partitions: i32::try_from(int("num.partitions")).expect("checked"),
        replication_factor: i16::try_from(int("default.replication.factor")).expect("checked"),
    }
}

fn log_settings(int: &impl Fn(&str) -> i64) -> LogSettings {
    let ms = |name: &str| Duration::from_millis(int(name).unsigned_abs());
    LogSettings {
        retention_check_interval: ms("log.retention.check.interval.ms"),
        cleaner_backoff: ms("log.cleaner.backoff.ms"),
        cleaner_bytes_per_second: int("log.cleaner.io.max.bytes.per.second").unsigned_abs(),
        scrub_bytes_per_second: int("log.scrubber.io.max.bytes.per.second").unsigned_abs(),
    }
}

fn group_conf(int: &impl Fn(&str) -> i64, layers: &ConfigLayers) -> GroupConf {
    let small = |name: &str| i32::try_from(int(name)).expect("checked");
    let size = |name: &str| usize::try_from(int(name)).expect("checked not to be negative");
    let ms = |name: &str| Duration::from_millis(int(name).unsigned_abs());
    GroupConf {
        initial_rebalance_delay: ms("group.initial.rebalance.delay.ms"),
        session_timeout_min_ms: small("group.min.session.timeout.ms"),
        session_timeout_max_ms: small("group.max.session.timeout.ms"),
        members_max: size("group.max.size"),
        consumer_session: ms("group.consumer.session.timeout.ms"),
        consumer_heartbeat_ms: small("group.consumer.heartbeat.interval.ms"),
        consumer_members_max: size("group.consumer.max.size"),
        consumer_migration: layers.value("group.consumer.migration.policy").0.to_owned(),
        offset_metadata_max: size("offset.metadata.max.bytes"),
        offsets_retention: Duration::from_secs(int("offsets.retention.minutes").unsigned_abs() * 60),
        offsets_retention_check: ms("offsets.retention.check.interval.ms"),
        topic_partitions: small("offsets.topic.num.partitions"),
        topic_replication_factor: i16::try_from(int("offsets.topic.replication.factor")).expect("checked"),
        topic_segment_bytes: size("offsets.topic.segment.bytes"),
    }
}

fn transaction_conf(int: &impl Fn(&str) -> i64) -> TransactionConf {
    let small = |name: &str| i32::try_from(int(name)).expect("checked");
    let short = |name: &str| i16::try_from(int(name)).expect("checked");
    let ms = |name: &str| Duration::from_millis(int(name).unsigned_abs());
    TransactionConf {
        timeout_max_ms: small("transaction.max.timeout.ms"),
        id_expiration: ms("transactional.id.expiration.ms"),
        expiration_check: ms("transaction.remove.expired.transaction.cleanup.interval.ms"),
        topic_partitions: small("transaction.state.log.num.partitions"),
        topic_replication_factor: short("transaction.state.log.replication.factor"),
        topic_min_isr: short("transaction.state.log.min.isr"),
        topic_segment_bytes: usize::try_from(int("transaction.state.log.segment.bytes")).expect("checked"),
    }
}

fn memory(
    int: &impl Fn(&str) -> i64,
    default: u64,
    has_peers: bool,
    layers: &ConfigLayers,
    listeners: &[Listener],
) -> MemorySettings {
    let size = |name: &str| usize::try_from(int(name)).expect("checked not to be negative");
    MemorySettings::divide(MemoryDemands {
        total_bytes: match size("memory.bytes") {
            0 => usize::try_from(default).unwrap_or(usize::MAX),
            configured => configured,
        },
        request_bytes_max: size("socket.request.max.bytes"),
        compaction_bytes: size("log.cleaner.dedupe.buffer.size"),
        has_peers,
        has_registry: !layers.value(RegistryListener::KEY).0.is_empty() && !listeners.is_empty(),
        has_store: !layers.value(RemoteSettings::URL).0.is_empty(),
        has_tls: listeners.iter().any(|listener| listener.tls.is_some()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ValueSource;

    #[test]
    fn an_unknown_durability_is_refused_with_the_valid_ones() {
        let mut layers = ConfigLayers::default();
        layers.set("durability", "none", ValueSource::Flag("the test".to_owned()));
        let problems = BrokerConf::check(layers, 512 << 20).err().unwrap_or_default().concat();
        assert!(problems.contains("durable, replicated"), "{problems}");
    }
}
