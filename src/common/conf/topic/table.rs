//! The table of topic settings, which are Apache Kafka 4.4's and those for schemas: each with the broker setting that
//! supplies its default, and whether Ringlog supports it.

use crate::ConfigType;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicConfigKey {
    pub name: &'static str,
    pub kind: ConfigType,
    /// The default value, used if `broker_key` is `None`.
    pub default: &'static str,
    /// The broker setting that supplies the default.
    pub broker_key: Option<&'static str>,
    /// The name of Kafka's broker setting for this default, if Ringlog lacks that broker setting. DescribeConfigs shows
    /// it with a fixed value.
    pub kafka_broker_key: Option<&'static str>,
    /// Why values other than the default are rejected; `None` if all valid values are supported.
    pub unsupported: Option<&'static str>,
    pub doc: &'static str,
}

const fn int(min: i64, max: i64) -> ConfigType {
    ConfigType::Int { min, max }
}

const I32: i64 = i32::MAX as i64;
const VALIDATION: ConfigType = ConfigType::OneOf(&["off", "count", "id", "payload"]);
const NO_LAG: Option<&str> = Some("uploads aren't delayed, because they are also the backup");

const fn only_of_topics(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    unsupported: Option<&'static str>,
    doc: &'static str,
) -> TopicConfigKey {
    TopicConfigKey { name, kind, default, broker_key: None, kafka_broker_key: None, unsupported, doc }
}

const fn with_broker_key(
    name: &'static str,
    kind: ConfigType,
    broker: &'static str,
    doc: &'static str,
) -> TopicConfigKey {
    TopicConfigKey {
        name,
        kind,
        default: "",
        broker_key: Some(broker),
        kafka_broker_key: None,
        unsupported: None,
        doc,
    }
}

const fn with_kafka_broker_key(shown: &'static str, key: TopicConfigKey) -> TopicConfigKey {
    TopicConfigKey { kafka_broker_key: Some(shown), ..key }
}

/// The settings for the validation of keys, of values, and of both.
pub const SCHEMA_KEYS: [&str; 3] =
    ["key.schema.validation", "value.schema.validation", "schema.subject.prefix"];

/// All topic settings, sorted by name.
#[rustfmt::skip]
pub const TOPIC_KEYS: &[TopicConfigKey] = &[
    with_broker_key("cleanup.policy", ConfigType::ListOf(&["compact", "delete"]), "log.cleanup.policy", "What happens to old records: delete, compact (of each key only the last record stays), or both."),
    with_broker_key("compression.type", ConfigType::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), "compression.type", "Codec in which batches are stored. producer keeps the producer's codec."),
    with_kafka_broker_key("compression.gzip.level", only_of_topics("compression.gzip.level", ConfigType::IntOr { or: -1, min: 1, max: 9 }, "-1", None, "Level of gzip, for batches that the broker compresses; -1: its default.")),
    with_kafka_broker_key("compression.lz4.level", only_of_topics("compression.lz4.level", int(1, 17), "9", Some("only one level of lz4 is supported"), "Level of lz4, for batches that the broker compresses.")),
    with_kafka_broker_key("compression.zstd.level", only_of_topics("compression.zstd.level", int(-131_072, 22), "3", None, "Level of zstd, for batches that the broker compresses.")),
    with_kafka_broker_key("log.cleaner.delete.retention.ms", only_of_topics("delete.retention.ms", int(0, i64::MAX), "86400000", None, "Shortest time that tombstones are kept, from the first compaction that finds them.")),
    only_of_topics("errors.deadletterqueue.group.enable", ConfigType::Bool, "false", None, "Whether share groups may write their dead letters to this topic."),
    with_kafka_broker_key("log.segment.delete.delay.ms", only_of_topics("file.delete.delay.ms", int(0, i64::MAX), "60000", None, "Has no effect: files of deleted segments are removed at once.")),
    with_broker_key("flush.messages", int(1, i64::MAX), "log.flush.interval.messages", "Has no effect: every append is flushed at once."),
    with_broker_key("flush.ms", int(0, i64::MAX), "log.flush.interval.ms", "Has no effect: every append is flushed at once."),
    only_of_topics("follower.replication.throttled.replicas", ConfigType::Replicas, "", None, "Replicas that follower.replication.throttled.rate slows down while they catch up. *: all."),
    with_kafka_broker_key("log.index.interval.bytes", only_of_topics("index.interval.bytes", int(0, I32), "4096", None, "Has no effect: the index is kept in memory.")),
    only_of_topics("key.schema.validation", VALIDATION, "off", None, "As value.schema.validation, for keys and the subject TOPIC-key."),
    only_of_topics("leader.replication.throttled.replicas", ConfigType::Replicas, "", None, "Replicas that leader.replication.throttled.rate slows down while their followers catch up. *: all."),
    with_kafka_broker_key("log.local.retention.bytes", only_of_topics("local.retention.bytes", int(-2, i64::MAX), "-2", None, "Bytes of a tiered partition that stay on the brokers' disks. -2: as retention.bytes.")),
    with_kafka_broker_key("log.local.retention.ms", only_of_topics("local.retention.ms", int(-2, i64::MAX), "-2", None, "Time that records of a tiered topic stay on the brokers' disks, in milliseconds. -2: as retention.ms.")),
    with_kafka_broker_key("log.cleaner.max.compaction.lag.ms", only_of_topics("max.compaction.lag.ms", int(1, i64::MAX), "9223372036854775807", None, "Longest time before a record is compacted.")),
    with_kafka_broker_key("max.decompressed.message.bytes", only_of_topics("max.decompressed.message.bytes", int(1, I32), "2147483639", Some("the size of decompressed batches has a fixed limit"), "Largest record after decompression.")),
    with_broker_key("max.message.bytes", int(0, I32), "message.max.bytes", "Largest record batch."),
    with_broker_key("message.timestamp.after.max.ms", int(0, i64::MAX), "log.message.timestamp.after.max.ms", "How far a record's timestamp may be ahead of the broker's clock."),
    with_broker_key("message.timestamp.before.max.ms", int(0, i64::MAX), "log.message.timestamp.before.max.ms", "How far a record's timestamp may be behind the broker's clock."),
    with_broker_key("message.timestamp.type", ConfigType::OneOf(&["CreateTime", "LogAppendTime"]), "log.message.timestamp.type", "Timestamp of a record: the producer's (CreateTime) or the broker's (LogAppendTime)."),
    with_kafka_broker_key("log.cleaner.min.cleanable.ratio", only_of_topics("min.cleanable.dirty.ratio", ConfigType::Ratio, "0.5", None, "A log is compacted when more than this share of its bytes isn't compacted yet.")),
    with_kafka_broker_key("log.cleaner.min.compaction.lag.ms", only_of_topics("min.compaction.lag.ms", int(0, i64::MAX), "0", None, "Shortest time before a record is compacted.")),
    with_broker_key("min.insync.replicas", int(1, I32), "min.insync.replicas", "In-sync replicas that a write with acks=all needs."),
    with_kafka_broker_key("log.preallocate", only_of_topics("preallocate", ConfigType::Bool, "false", None, "Has no effect: segments are always allocated ahead.")),
    with_kafka_broker_key("log.remote.copy.lag.bytes", only_of_topics("remote.copy.lag.bytes", int(-1, i64::MAX), "-1", NO_LAG, "Bytes that lie behind a segment before it is copied to remote storage.")),
    with_kafka_broker_key("log.remote.copy.lag.ms", only_of_topics("remote.copy.lag.ms", int(-1, i64::MAX), "0", NO_LAG, "Age of a segment that is copied to remote storage.")),
    only_of_topics("remote.log.copy.disable", ConfigType::Bool, "false", None, "Stop uploading. What the object store has stays readable."),
    only_of_topics("remote.log.delete.on.disable", ConfigType::Bool, "false", None, "Allow switching remote.storage.enable off, which deletes the topic's records in the object store."),
    only_of_topics("remote.storage.enable", ConfigType::Bool, "false", None, "Upload the records to the object store that remote.storage.url names."),
    with_broker_key("retention.bytes", int(i64::MIN, i64::MAX), "log.retention.bytes", "Bytes of a partition that are kept. Below 0: no limit."),
    with_broker_key("retention.ms", int(-1, i64::MAX), "log.retention.ms", "Time that records are kept, in milliseconds. -1: for ever."),
    only_of_topics("schema.subject.prefix", ConfigType::Text, "", None, "Validation accepts all subjects that begin with this, instead of TOPIC-key and TOPIC-value: com.acme. for record names, :.eu:orders- in a context. A subject that ends in -key or -value counts only for that part."),
    with_broker_key("segment.bytes", int(1_048_576, I32), "log.segment.bytes", "Size of a segment file."),
    with_kafka_broker_key("log.index.size.max.bytes", only_of_topics("segment.index.bytes", int(4, I32), "10485760", None, "Has no effect: there are no index files.")),
    only_of_topics("segment.jitter.ms", int(0, i64::MAX), "0", None, "Has no effect: segments are closed without jitter."),
    with_broker_key("segment.ms", int(1, i64::MAX), "log.roll.ms", "Age at which a segment is closed and a new one begun."),
    with_kafka_broker_key("unclean.leader.election.enable", only_of_topics("unclean.leader.election.enable", ConfigType::Bool, "false", Some("an unclean leader would lose acknowledged records"), "Whether a replica that may lack records can become the leader.")),
    only_of_topics("value.schema.validation", VALIDATION, "off", None, "id: refuse a batch unless each value has the schema ID of a version of the subject TOPIC-value. payload: the value must also fit that schema. count: check like payload, but only count invalid records. Nulls always pass."),
];

pub(super) fn topic_key(name: &str) -> Option<&'static TopicConfigKey> {
    TOPIC_KEYS.iter().find(|key| key.name == name)
}
