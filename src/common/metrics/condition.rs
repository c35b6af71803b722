//! What a node knows about its own state, as typed facts (`docs/internals/design/tools.md`).
//!
//! A condition is an observation, not a verdict. The package `ringlog-diagnosis` decides which conditions are problems,
//! and has all texts about them.

use super::dirs::DirState;
use super::history::Event;
use super::incidents::Incident;
use super::recent_lines::LoggedLine;

/// Maximum number of partitions that a `PartitionNames` lists.
const NAMED_MAX: usize = 5;

/// The settings that brokers report because they should agree on them. If they don't, what happens to a record or a
/// request depends on the broker that gets it.
pub const COMPARED_SETTINGS: [&str; 18] = [
    "allow.everyone.if.no.acl.found",
    "authorizer.class.name",
    "auto.create.topics.enable",
    "default.replication.factor",
    "group.max.session.timeout.ms",
    "group.min.session.timeout.ms",
    "log.cleanup.policy",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.retention.bytes",
    "log.retention.ms",
    "message.max.bytes",
    "num.partitions",
    "offsets.retention.minutes",
    "remote.storage.new.topics",
    "super.users",
    "transaction.max.timeout.ms",
];

/// The other settings that brokers report.
pub const RACK_SETTING: &str = "broker.rack";
pub const SILENCE_SETTING: &str = "doctor.silence";

/// What a broker does with the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreWork {
    Upload,
    Download,
    /// Checks that the cluster owns its place, and saves the metadata there.
    Snapshot,
    /// Deletes the objects that no partition needs.
    Sweep,
    Restore,
}

/// One fact that a shard reports. Only the first shard reports the facts that concern the whole node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The node knows no active controller. `silent` has the voters that the node hasn't heard from.
    NoController {
        silent: Vec<i32>,
    },
    /// The active controller hasn't registered this broker. `why` is empty unless the controller has refused.
    NotRegistered {
        why: String,
    },
    /// The broker is reading its logs.
    Starting,
    Stopping,
    Fenced,
    /// An operator has moved the leaders away from this broker.
    Maintenance,
    /// The active controller has taken all work from a running broker that other brokers can do.
    Demoted {
        broker: i32,
        reason: DemotionReason,
    },
    /// This broker's fetches from a leader get no bytes.
    FetchesStuck {
        leader: i32,
    },
    /// The other nodes haven't confirmed yet that they can connect to this process.
    NotReached,
    /// A running broker has found that the other nodes can't connect to its `peer.advertised`.
    PortClosed {
        broker: i32,
        address: String,
    },
    /// This node's attempts to connect to another node fail.
    Unreachable {
        node: i32,
        for_ms: u64,
        why: String,
    },
    /// Partitions with a replica on this broker have no leader.
    Leaderless(PartitionNames),
    /// Replicas on this broker aren't in sync.
    CatchingUp(PartitionNames),
    /// A follower isn't in sync with leaders on this shard.
    FollowerBehind {
        broker: i32,
        records: u64,
    },
    /// For `span_ms`, an in-sync follower has needed at least a second for all new records of a partition that this shard
    /// leads, and `took_ms` for the last ones. Producers with acks=all wait as long.
    FollowerSlow {
        broker: i32,
        took_ms: u64,
        span_ms: u64,
    },
    /// The space on the disk with the data directory.
    Disk {
        dir: String,
        total_bytes: u64,
        free_bytes: u64,
    },
    /// One of several log directories. `why` is empty unless it is offline.
    LogDir {
        dir: String,
        state: DirState,
        why: String,
        is_cordoned: bool,
        usage: DirUsage,
    },
    /// Replicas of this broker are in a log directory that is offline, or that the broker no longer has.
    ReplicasOffline(PartitionNames),
    /// Replicas can't append, for lack of space or file descriptors.
    NoRoom {
        partitions: u64,
    },
    DiskFailed,
    DiskHangs,
    /// The recent flushes have been slow, and took this long on average.
    SlowFlushes {
        mean_ms: u64,
    },
    /// The space of a shard's journal that no record needs: it holds deleted or copied records, or is allocated ahead.
    JournalSpace {
        dead_bytes: u64,
        spare_bytes: u64,
    },
    /// A file was found damaged or missing since the broker started.
    DamageFound,
    /// A log waits for its repair.
    LogDamaged {
        partition: String,
    },
    /// `logs` logs of a shard wait for files, which have `offsets` offsets that no other replica has. `offline` of these
    /// logs are closed, and don't know what they lack. The lists may be shortened. `token` lets an operator give up the files.
    FilesMissing {
        token: u64,
        files: Vec<String>,
        losses: Vec<String>,
        logs: u64,
        offline: u64,
        offsets: u64,
    },
    /// One of a broker's `shards` shards has opened its logs, and has come this far with a request to erase deleted
    /// records. `request` is 0 if there is no request. `kept` names places that the shard can't erase.
    Erasure {
        shards: u16,
        request: u64,
        is_done: bool,
        bytes_left: u64,
        kept: Vec<String>,
    },
    /// No replica had the records from offset `from` up to, but not including, `upto`. If both are equal, the log may
    /// have lost any number of records from there on, and has given their offsets to new records.
    RecordsLost {
        partition: String,
        from: i64,
        upto: i64,
    },
    CompactionStopped {
        logs: u64,
    },
    /// New connections have recently met a limit. `top_client` has the most connections, `top_open` of them.
    ConnectionsLimited {
        limit: ConnectionLimit,
        open: u64,
        top_client: String,
        top_open: u64,
    },
    /// A memory pool has recently had no room for a client.
    MemoryFull {
        pool: String,
        limit_bytes: u64,
    },
    /// The certificate that a listener uses. `end_s` counts from 1970, and `left_s` is negative after the end.
    Certificate {
        listener: String,
        file: String,
        end_s: i64,
        left_s: i64,
    },
    /// The certificates of all listeners for clients have ended.
    NoValidCertificate,
    /// The time from the beginning to the end of a listener's certificate.
    CertificateLifetime {
        listener: String,
        seconds: i64,
    },
    /// Something that has happened to this node or another node in the last hour.
    Event(Event),
    /// Warnings or errors that this node has logged in the last hour.
    Logged(LoggedLine),
    /// A process of another node has sent requests from `host` for `span_ms`, last `ago_ms` ago. `started_ms` tells the
    /// processes of a node apart.
    Caller {
        node: i32,
        started_ms: i64,
        host: String,
        span_ms: u64,
        ago_ms: u64,
    },
    /// For `span_ms`, another node has needed at least `ms` on average to reply to requests that it answers at once.
    RoundTrip {
        node: i32,
        ms: u64,
        span_ms: u64,
    },
    /// The inodes of the file system with the data directory. `total` is 0 if their number isn't fixed.
    Inodes {
        total: u64,
        free: u64,
    },
    /// The node couldn't create a file in a directory that it needs.
    DirUnusable {
        dir: String,
        why: String,
    },
    /// A shard has recently been ready to run, but without a processor, for this share of the time.
    Starved {
        percent: u64,
    },
    /// The value in force of a setting that a diagnosis needs. Secrets are never reported.
    Setting {
        name: String,
        value: String,
    },
    /// Something that has happened recently, perhaps many times.
    Incident(Incident),
    /// One of the oldest transactions that coordinators on this shard keep open.
    OpenTransaction {
        id: String,
        open_ms: u64,
        timeout_ms: u64,
        partitions: PartitionNames,
    },
    /// A partition's last stable offset hasn't advanced for longer than the maximum transaction timeout.
    StableOffsetStuck {
        topic: String,
        partition: i32,
        offset: i64,
    },
    /// A group has rebalanced often in the last minute. `caused` counts the rebalances that are due to `client`.
    /// `client` is empty if no rebalance was due to a member.
    RestlessGroup {
        group: String,
        rebalances: u64,
        client: String,
        reason: String,
        caused: u64,
    },
    /// A group's current rebalance has lasted long.
    LongRebalance {
        group: String,
        for_ms: u64,
    },
    /// The members of a streams group get no tasks, because of its topics.
    GroupNotReady {
        group: String,
        why: String,
    },
    /// Some work with the object store has failed at its last attempt.
    StoreFails {
        work: StoreWork,
        why: String,
    },
    /// The partition of this shard whose upload is most overdue. `open_offset` is the start of a transaction that holds it up.
    UploadBehind {
        partition: String,
        lag_ms: u64,
        open_offset: Option<i64>,
    },
    /// The cluster is being restored from the object store, and waits for this many brokers.
    Restoring {
        brokers: u16,
    },
    /// The shard's metrics of tiered storage, if it has any.
    StoreUse {
        local_bytes: u64,
        remote_bytes: u64,
        lag_ms: u64,
        requests: u64,
        errors: u64,
    },
    /// A mirror can't copy something, which `subject` names. With `is_stop`, that lasts until an operator acts.
    MirrorFault {
        mirror: String,
        subject: String,
        why: String,
        is_stop: bool,
    },
    /// How far the mirrored partitions that this shard leads, and that fetch without errors, are behind their source.
    MirrorLag {
        mirror: String,
        records: u64,
        lag_ms: u64,
    },
    /// A mirror's fetches have recently paused for its throttle of `rate` bytes per second.
    MirrorThrottled {
        mirror: String,
        rate: u64,
    },
    /// The node's wall clock in ms since 1970, and its last jump, which is negative if the clock went back. `jump_ms`
    /// is 0 if the clock hasn't jumped.
    Clock {
        wall_ms: i64,
        jump_ms: i64,
        jump_ago_ms: u64,
    },
    /// The node's clock has moved ahead by so much without a second clock that confirms it, so expiry lags behind it.
    ExpiryDelayed {
        by_ms: u64,
    },
    /// The version of the node's program.
    Version(String),
}

/// What a log directory holds, and its recent load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirUsage {
    pub replicas: u64,
    pub record_bytes: u64,
    pub dead_bytes: u64,
    pub spare_bytes: u64,
    pub busy_percent: u64,
    pub written_bytes_per_second: u64,
    pub read_bytes_per_second: u64,
}

/// Why a broker is demoted (`docs/internals/design/failover.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DemotionReason {
    Disk,
    Network,
    Stalls,
}

impl DemotionReason {
    /// The name in the metadata.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            DemotionReason::Disk => "disk",
            DemotionReason::Network => "network",
            DemotionReason::Stalls => "stalls",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Disk, Self::Network, Self::Stalls].into_iter().find(|reason| reason.name() == name)
    }
}

impl std::fmt::Display for DemotionReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            DemotionReason::Disk => "its disk hangs",
            DemotionReason::Network => {
                "records don't get through the network between it and several other brokers"
            }
            DemotionReason::Stalls => "it keeps stalling",
        })
    }
}

/// What keeps a broker from accepting a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionLimit {
    /// The limit of open files, which is `files_max`, or the number of connections that fit into `memory.bytes`.
    Resources { files_max: u64 },
    /// `max.connections.per.ip`.
    PerAddress,
    /// `max.connections` or `max.connection.creation.rate`.
    Configured,
}

/// A number of partitions, and the names of the first few.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionNames {
    pub count: usize,
    pub first: Vec<String>,
}

impl PartitionNames {
    pub fn add(&mut self, topic: &str, partition: i32) {
        self.count += 1;
        if self.first.len() < NAMED_MAX {
            self.first.push(format!("{topic}-{partition}"));
        }
    }
}

impl std::fmt::Display for PartitionNames {
    /// Formats the list as `orders-3, orders-4 and 17 more`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.first.join(", "))?;
        match self.count.saturating_sub(self.first.len()) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}
