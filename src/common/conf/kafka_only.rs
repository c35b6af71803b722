//! Kafka settings that DescribeConfigs reports only because tools look for them. In Ringlog they have another name,
//! only one possible value, or a shorter syntax.

/// Where the value of a Kafka-only setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KafkaOnlyValue {
    /// Always this value.
    Fixed(&'static str),
    /// No value.
    None,
    /// The value of one of Ringlog's settings.
    SameAs(&'static str),
    /// The first of these settings that has a value, in the form of a Kafka listener.
    Listener(&'static [&'static str]),
}

/// A setting that DescribeConfigs shows, but that can't be configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KafkaOnlySetting {
    pub(super) name: &'static str,
    /// Kafka's code for the setting's type.
    pub(super) kind: i8,
    pub(super) value: KafkaOnlyValue,
    pub(super) doc: &'static str,
}

const fn setting(name: &'static str, kind: i8, value: KafkaOnlyValue, doc: &'static str) -> KafkaOnlySetting {
    KafkaOnlySetting { name, kind, value, doc }
}

const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const LIST: i8 = 7;

/// All Kafka-only settings, sorted by name.
pub(super) const KAFKA_ONLY_SETTINGS: &[KafkaOnlySetting] = &[
    setting(
        "advertised.listeners",
        LIST,
        KafkaOnlyValue::Listener(&["advertised.listeners", "advertise", "listeners", "listen"]),
        "Addresses that clients are told to connect to.",
    ),
    setting("broker.id", INT, KafkaOnlyValue::SameAs("node.id"), "See node.id."),
    setting("delete.topic.enable", BOOLEAN, KafkaOnlyValue::Fixed("true"), "Topics can be deleted."),
    setting("listeners", LIST, KafkaOnlyValue::Listener(&["listeners", "listen"]), "Addresses for clients."),
    setting("log.dir", LIST, KafkaOnlyValue::SameAs("data.dir"), "See data.dir."),
    setting("log.retention.minutes", INT, KafkaOnlyValue::None, "See log.retention.ms."),
    setting("log.roll.jitter.hours", INT, KafkaOnlyValue::Fixed("0"), "Segments are closed without jitter."),
    setting("log.roll.jitter.ms", LONG, KafkaOnlyValue::None, "Segments are closed without jitter."),
    setting(
        "max.request.partition.size.limit",
        INT,
        KafkaOnlyValue::Fixed("2000"),
        "Most partitions in one response that describes topics.",
    ),
    setting(
        "security.inter.broker.protocol",
        STRING,
        KafkaOnlyValue::Fixed("PLAINTEXT"),
        "Brokers have a protocol of their own.",
    ),
];
