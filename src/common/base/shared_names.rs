//! Constants that both the broker and the CLI commands use. They are here because neither may import the other.

/// The dynamic setting that puts a broker into maintenance: the broker then leads only the partitions that no other
/// broker can lead. Apache Kafka has no equivalent.
pub const MAINTENANCE_KEY: &str = "broker.maintenance";

/// The dynamic setting of all brokers that raises `limits::METADATA_ENTRIES_DEFAULT`. Apache Kafka has no such limit.
pub const METADATA_ENTRIES_KEY: &str = "metadata.max.entries";

/// The text that is shown instead of an address if clients on several hosts use the same client ID.
pub const SEVERAL_HOSTS: &str = "several addresses";

/// The end of the name of the consumer group that stores which dead letters of a share group were replayed.
pub const REPLAY_SUFFIX: &str = ".replay";

/// The dynamic setting of one broker that lists the log directories which get no new replicas (KIP-1066).
pub const CORDON_KEY: &str = "cordoned.log.dirs";

/// The dynamic setting that limits a broker's moves between its log directories, in bytes per second.
pub const DIR_MOVE_RATE_KEY: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// The `format` in the identity files of this build.
pub const DIRECTORY_FORMAT: u32 = 3;

/// Says which node and cluster own a directory. In this pair of files and in the next two, either file replaces the other.
pub const IDENTITY_FILES: [&str; 2] = ["ringlog.toml", "ringlog.toml.copy"];

/// Lists a node's log directories by their IDs. Only a node that has had several directories has these files.
pub const MEMBERSHIP_FILES: [&str; 2] = ["directories", "directories.copy"];

/// The node's copy of the cluster's metadata log.
pub const METADATA_FILES: [&str; 2] = ["metadata.journal", "metadata.journal.copy"];
