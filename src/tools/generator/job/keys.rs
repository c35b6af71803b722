//! All settings of a job, declared once. Command-line flags, job files, validation and help are derived from this
//! table.

use super::value::{
    KEY_FORMS, PAYLOAD_FORMS, RATE_FORMS, SIZE_FORMS, parse_machine, parse_moment, parse_payload,
};
use super::value::{parse_bytes, parse_count, parse_duration, parse_keys, parse_rate, parse_sizes};
use std::time::Duration;

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueType {
    /// Any text.
    Text,
    /// `true` or `false`. A flag without a value means `true`.
    Bool,
    /// A whole number between these bounds.
    Count(f64, f64),
    /// A number between these bounds.
    Number(f64, f64),
    /// A number of bytes between these bounds.
    Bytes(u64, u64),
    /// A duration.
    Time,
    /// A duration, or this word.
    TimeOr(&'static str),
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A rate, see `RATE_FORMS`.
    Rate,
    /// A distribution of sizes, see `SIZE_FORMS`.
    Sizes,
    /// A distribution of keys, see `KEY_FORMS`.
    Keys,
    /// A source of values, see `PAYLOAD_FORMS`.
    Payload,
    /// One of several machines.
    Machine,
    /// A time of day, or nothing.
    Moment,
    /// Texts separated by commas. The flag may be repeated.
    List,
}

/// The sections of the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HelpSection {
    Target,
    Producing,
    Consuming,
    Churning,
    Transacting,
    Measuring,
    Judging,
    Reporting,
}

impl HelpSection {
    /// The heading of the section.
    #[must_use]
    pub const fn heading(self) -> &'static str {
        match self {
            HelpSection::Target => "Broker and topic",
            HelpSection::Producing => "Producing",
            HelpSection::Consuming => "Consuming",
            HelpSection::Churning => "Churn",
            HelpSection::Transacting => "Transactions",
            HelpSection::Measuring => "Time and measuring",
            HelpSection::Judging => "Verification and gates",
            HelpSection::Reporting => "Watching and reports",
        }
    }
}

/// A set of subcommands that accept a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandSet(u8);

impl CommandSet {
    /// Subcommands that send records.
    pub const PRODUCE: CommandSet = CommandSet(1);
    /// Subcommands that read records.
    pub const CONSUME: CommandSet = CommandSet(2);
    pub const CHURN: CommandSet = CommandSet(4);
    pub const TRANSACT: CommandSet = CommandSet(8);
    /// Subcommands that don't run a load.
    pub const NONE: CommandSet = CommandSet(0);
    pub const ALL: CommandSet = CommandSet(15);

    /// The union of both sets.
    #[must_use]
    pub const fn union(self, other: CommandSet) -> CommandSet {
        CommandSet(self.0 | other.0)
    }

    /// Whether both sets have a subcommand in common.
    #[must_use]
    pub const fn intersects(self, other: CommandSet) -> bool {
        self.0 & other.0 != 0
    }
}

/// The declaration of one setting of the load generator.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct JobKey {
    /// The flag without `--`, and the key in job files.
    pub name: &'static str,
    pub kind: ValueType,
    pub default: &'static str,
    pub section: HelpSection,
    pub commands: CommandSet,
    /// Help text: what the key does, with its unit.
    pub help: &'static str,
}

const TOPICAL: CommandSet = CommandSet::PRODUCE.union(CommandSet::CONSUME);
const TARGETED: CommandSet = TOPICAL.union(CommandSet::TRANSACT);
const SENT: CommandSet = CommandSet::PRODUCE.union(CommandSet::TRANSACT);
const INF: f64 = f64::INFINITY;
const MIB: u64 = 1024 * 1024;

/// All keys, ordered by section of the help.
#[rustfmt::skip]
pub const KEYS: &[JobKey] = &[
    JobKey { name: "bootstrap", kind: ValueType::List, default: "127.0.0.1:9092", section: HelpSection::Target, commands: CommandSet::ALL, help: "HOST:PORT of one or more brokers of the cluster, separated by commas. Without it, RINGLOG_BOOTSTRAP or the current context names the cluster, if there is one." },
    JobKey { name: "context", kind: ValueType::Text, default: "", section: HelpSection::Target, commands: CommandSet::ALL, help: "Use the addresses and client settings of this context (`ringlog context`)." },
    JobKey { name: "command-config", kind: ValueType::Text, default: "", section: HelpSection::Target, commands: CommandSet::ALL, help: "Properties file of a Kafka client: TLS and SASL, and settings such as acks and linger.ms. Flags and job files win over it." },
    JobKey { name: "topic", kind: ValueType::Text, default: "", section: HelpSection::Target, commands: CommandSet::ALL, help: "Topic to use. If it doesn't exist, it is created and kept. Empty: a new topic for this run, deleted at the end." },
    JobKey { name: "topics", kind: ValueType::Count(1.0, 1e6), default: "1", section: HelpSection::Target, commands: TARGETED, help: "Number of topics; with more than one, -0, -1 and so on is appended to the name." },
    JobKey { name: "per-topic", kind: ValueType::Bool, default: "false", section: HelpSection::Target, commands: TOPICAL, help: "Give each topic its own producers, consumers and subscriptions, in the given numbers. Otherwise all clients use all topics." },
    JobKey { name: "partitions", kind: ValueType::Count(1.0, 100_000.0), default: "1", section: HelpSection::Target, commands: TARGETED, help: "Partitions of each topic that is created. An existing topic keeps its own." },
    JobKey { name: "replication", kind: ValueType::Count(-1.0, 32_767.0), default: "-1", section: HelpSection::Target, commands: TARGETED, help: "Replication factor of topics that are created; -1: the broker's default." },
    JobKey { name: "topic-config", kind: ValueType::List, default: "", section: HelpSection::Target, commands: TARGETED, help: "Configuration of topics that are created, as KEY=VALUE, e.g. retention.ms=600000." },
    JobKey { name: "keep-topic", kind: ValueType::Bool, default: "false", section: HelpSection::Target, commands: TARGETED, help: "Don't delete the topic that was created for this run." },
    JobKey { name: "client-id", kind: ValueType::Text, default: "ringlog-load", section: HelpSection::Target, commands: CommandSet::ALL, help: "Client ID that is sent to the broker." },
    JobKey { name: "request-timeout", kind: ValueType::Time, default: "30s", section: HelpSection::Target, commands: CommandSet::ALL, help: "How long to wait for a response before the connection is closed." },

    JobKey { name: "rate", kind: ValueType::Rate, default: "max", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "Records per second, for all producers together. max is a closed loop: each producer waits for acknowledgements. Any other rate is an open loop: each record is due at a given time, and its latency counts from that time even if it is sent late. A ramp lasts as long as the phase." },
    JobKey { name: "size", kind: ValueType::Sizes, default: "1KiB", section: HelpSection::Producing, commands: SENT, help: "Bytes of a record's value; at least 28, unless stamps=none." },
    JobKey { name: "payload", kind: ValueType::Payload, default: "generated", section: HelpSection::Producing, commands: SENT, help: "Where values come from. generated: by size and ratio. file: the whole file is the value. lines: each record gets one of the file's lines at random. pool: one of this many values, which are random up to this share and then zeros. A stamp replaces the first 28 bytes." },
    JobKey { name: "keys", kind: ValueType::Keys, default: "none", section: HelpSection::Producing, commands: SENT, help: "Number of different record keys, and how often each occurs. With keys, Kafka's partitioner (murmur2) chooses the partition; without, batches go to the partitions in turn." },
    JobKey { name: "key-bytes", kind: ValueType::Bytes(1, 1024), default: "16", section: HelpSection::Producing, commands: SENT, help: "Bytes of a record's key, if it has one." },
    JobKey { name: "ratio", kind: ValueType::Number(1.0, 100.0), default: "1", section: HelpSection::Producing, commands: SENT, help: "Compression ratio that a codec can reach on the payload; 1: random bytes, which don't compress." },
    JobKey { name: "compression", kind: ValueType::OneOf(&["none", "gzip", "snappy", "lz4", "zstd"]), default: "none", section: HelpSection::Producing, commands: SENT, help: "Compression codec of the batches." },
    JobKey { name: "producers", kind: ValueType::Count(0.0, 100_000.0), default: "1", section: HelpSection::Producing, commands: SENT, help: "Number of producers; each has one connection to every broker that leads a partition." },
    JobKey { name: "batch", kind: ValueType::Bytes(0, 100 * MIB), default: "16KiB", section: HelpSection::Producing, commands: SENT, help: "Maximum bytes in a batch, after compression; 0: one record per batch." },
    JobKey { name: "linger", kind: ValueType::Time, default: "0ms", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "How long a batch waits for more records." },
    JobKey { name: "in-flight", kind: ValueType::Count(1.0, 10_000.0), default: "5", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "Maximum number of unacknowledged requests per connection." },
    JobKey { name: "partitions-per-request", kind: ValueType::Count(0.0, 10_000.0), default: "0", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "Maximum number of batches in one request; 0: one in a closed loop without keys, otherwise as many as are ready and fit request-max." },
    JobKey { name: "request-max", kind: ValueType::Bytes(1024, 100 * MIB), default: "1MiB", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "Maximum total bytes of the batches in one request. A single larger batch is still sent." },
    JobKey { name: "buffer", kind: ValueType::Bytes(1024, 64 * 1024 * MIB), default: "32MiB", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "Maximum bytes of batches that each producer buffers. While the buffer is full, records wait and their latency grows." },
    JobKey { name: "acks", kind: ValueType::OneOf(&["all", "1", "0"]), default: "all", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "Which replicas must have a record before it is acknowledged: all in-sync replicas (all), the leader (1), or none (0)." },
    JobKey { name: "idempotence", kind: ValueType::OneOf(&["auto", "true", "false"]), default: "auto", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "Use producer IDs and sequence numbers, so that a retried batch isn't written twice. auto: true with acks=all and at most 5 requests in flight, as in Kafka's own client." },
    JobKey { name: "delivery-timeout", kind: ValueType::Time, default: "120s", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "How long a batch is retried before it is given up." },
    JobKey { name: "stamps", kind: ValueType::OneOf(&["auto", "every", "none"]), default: "auto", section: HelpSection::Producing, commands: CommandSet::PRODUCE, help: "every: each record carries its intended send time, sequence number and checksum. none: batches are prepared once, which costs nothing per record, but nothing can be verified. auto: every, except for compressed records and given payloads that are never read." },

    JobKey { name: "consumers", kind: ValueType::Count(0.0, 100_000.0), default: "0", section: HelpSection::Consuming, commands: TOPICAL, help: "Number of consumers that share the partitions, in each subscription. Consumers beyond the number of partitions are idle." },
    JobKey { name: "subscriptions", kind: ValueType::Count(0.0, 10_000.0), default: "0", section: HelpSection::Consuming, commands: TOPICAL, help: "Number of consumer groups, each of which reads all records and commits its offsets. 0: the consumers have fixed partitions and no group." },
    JobKey { name: "commit", kind: ValueType::TimeOr("fetch"), default: "5s", section: HelpSection::Consuming, commands: TOPICAL, help: "Interval at which the members of a group commit; fetch: after each fetch that brings records." },
    JobKey { name: "hold-back", kind: ValueType::Bytes(0, u64::MAX), default: "0", section: HelpSection::Consuming, commands: CommandSet::PRODUCE, help: "Consumers pause after the warm-up until this many bytes wait, added up over the subscriptions. The duration counts from when they have caught up." },
    JobKey { name: "from", kind: ValueType::OneOf(&["beginning", "end"]), default: "beginning", section: HelpSection::Consuming, commands: CommandSet::CONSUME, help: "Where to start reading in an existing topic." },
    JobKey { name: "until", kind: ValueType::OneOf(&["time", "end"]), default: "time", section: HelpSection::Consuming, commands: CommandSet::CONSUME, help: "time: read for the whole duration; from the beginning, start over at the end of the log. end: stop at the end offsets that the partitions had when reading began." },
    JobKey { name: "fetch-bytes", kind: ValueType::Bytes(1, 2048 * MIB), default: "1MiB", section: HelpSection::Consuming, commands: TOPICAL, help: "Maximum bytes per partition in one fetch." },
    JobKey { name: "fetch-max", kind: ValueType::Bytes(1, 100 * MIB), default: "50MiB", section: HelpSection::Consuming, commands: TOPICAL, help: "Maximum bytes in one fetch." },
    JobKey { name: "fetch-min", kind: ValueType::Bytes(0, 1024 * MIB), default: "1", section: HelpSection::Consuming, commands: TOPICAL, help: "Minimum bytes that a fetch waits for." },
    JobKey { name: "fetch-wait", kind: ValueType::Time, default: "500ms", section: HelpSection::Consuming, commands: TOPICAL, help: "Maximum time that a fetch waits for fetch-min." },
    JobKey { name: "fetch-sessions", kind: ValueType::Bool, default: "true", section: HelpSection::Consuming, commands: TOPICAL, help: "Name only the changed partitions in a fetch, as Kafka's Java client does. librdkafka doesn't." },
    JobKey { name: "check", kind: ValueType::OneOf(&["auto", "none", "crc", "records"]), default: "auto", section: HelpSection::Consuming, commands: CommandSet::CONSUME, help: "How much of the data that is read gets checked: none (batch headers are parsed), crc (also each batch's CRC), records (also each record's stamp and checksum). auto: records where latency or verification needs them, otherwise none." },

    JobKey { name: "churn", kind: ValueType::Bool, default: "false", section: HelpSection::Churning, commands: CommandSet::CHURN, help: "Open and close connections and let group members join and leave, instead of sending records. The subcommand churn sets this." },
    JobKey { name: "connections", kind: ValueType::Count(1.0, 1e6), default: "100", section: HelpSection::Churning, commands: CommandSet::CHURN, help: "New connections per second." },
    JobKey { name: "hold", kind: ValueType::Time, default: "0ms", section: HelpSection::Churning, commands: CommandSet::CHURN, help: "How long each connection stays open after its last response." },
    JobKey { name: "ask", kind: ValueType::OneOf(&["versions", "metadata", "produce"]), default: "metadata", section: HelpSection::Churning, commands: CommandSet::CHURN, help: "What each connection sends before it closes: versions (ApiVersions), metadata (also Metadata), produce (also a record)." },
    JobKey { name: "groups", kind: ValueType::Count(0.0, 10_000.0), default: "0", section: HelpSection::Churning, commands: CommandSet::CHURN, help: "Number of consumer groups whose members join and leave; needs a broker that supports groups." },
    JobKey { name: "members", kind: ValueType::Count(1.0, 1000.0), default: "3", section: HelpSection::Churning, commands: CommandSet::CHURN, help: "Members of each group. They leave and rejoin one after the other." },

    JobKey { name: "transact", kind: ValueType::Bool, default: "false", section: HelpSection::Transacting, commands: CommandSet::TRANSACT, help: "Let every producer run one transaction after the other, instead of sending a stream of batches. The subcommand transact sets this." },
    JobKey { name: "batches", kind: ValueType::Count(1.0, 1000.0), default: "1", section: HelpSection::Transacting, commands: CommandSet::TRANSACT, help: "Batches in each transaction. They go to the partitions in turn." },
    JobKey { name: "abort-every", kind: ValueType::Count(0.0, 1e9), default: "0", section: HelpSection::Transacting, commands: CommandSet::TRANSACT, help: "Abort every Nth transaction instead of committing it; 0: none." },

    JobKey { name: "duration", kind: ValueType::Time, default: "10s", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "How long to measure, after the warm-up." },
    JobKey { name: "records", kind: ValueType::Count(0.0, INF), default: "0", section: HelpSection::Measuring, commands: CommandSet::PRODUCE, help: "Stop after this many records, or when the duration is over; 0: no limit." },
    JobKey { name: "bytes", kind: ValueType::Bytes(0, u64::MAX), default: "0", section: HelpSection::Measuring, commands: CommandSet::PRODUCE, help: "Stop after this many bytes of values, or when the duration is over; 0: no limit." },
    JobKey { name: "warmup", kind: ValueType::TimeOr("auto"), default: "auto", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Time at the beginning that is left out of the results; auto: until throughput and latency are steady." },
    JobKey { name: "warmup-max", kind: ValueType::Time, default: "30s", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Maximum length of an automatic warm-up." },
    JobKey { name: "interval", kind: ValueType::Time, default: "1s", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Length of one interval in progress lines, the interval log and charts." },
    JobKey { name: "threads", kind: ValueType::Count(1.0, 256.0), default: "1", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Number of threads, which share the producers and consumers." },
    JobKey { name: "pin", kind: ValueType::Bool, default: "false", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Bind each thread to one of the CPUs that this process may use (see taskset)." },
    JobKey { name: "spin", kind: ValueType::Time, default: "0us", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "How long an idle thread spins before it sleeps. Spinning gives more precise times but keeps a core busy." },
    JobKey { name: "seed", kind: ValueType::Count(0.0, 9e15), default: "1", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Random seed for sizes, keys, payloads and arrival times." },
    JobKey { name: "machine", kind: ValueType::Machine, default: "1/1", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Run this machine's share of the clients. Give all machines the same other flags, with topic, start-at and out, and join their results with `merge`." },
    JobKey { name: "start-at", kind: ValueType::Moment, default: "", section: HelpSection::Measuring, commands: CommandSet::ALL, help: "Connect now, and begin at this time: in UTC, such as 2027-01-06T12:00:00Z, or in seconds since 1970." },

    JobKey { name: "verify", kind: ValueType::Bool, default: "false", section: HelpSection::Judging, commands: TOPICAL, help: "Read back all acknowledged records and check them for loss, duplicates, wrong order and damage. Exit code 4 if any is found." },
    JobKey { name: "gate", kind: ValueType::List, default: "", section: HelpSection::Judging, commands: CommandSet::ALL, help: "Condition that the run must meet, e.g. p99<5ms, e2e.p99.9<50ms, rate>100k, loss=0, errors=0. Exit code 3 if it doesn't." },
    JobKey { name: "junit", kind: ValueType::Text, default: "", section: HelpSection::Judging, commands: CommandSet::ALL, help: "File to write the results of the gates to, as JUnit XML." },
    JobKey { name: "lag-max", kind: ValueType::TimeOr("auto"), default: "auto", section: HelpSection::Judging, commands: CommandSet::PRODUCE, help: "Send lag (p99) above which the generator counts as saturated; auto: 1 ms or a quarter of the acknowledgements' p99, whichever is larger." },
    JobKey { name: "allow-saturated", kind: ValueType::Bool, default: "false", section: HelpSection::Judging, commands: CommandSet::ALL, help: "Don't exit with code 5 if the generator was saturated." },

    JobKey { name: "broker-pid", kind: ValueType::List, default: "", section: HelpSection::Reporting, commands: CommandSet::ALL, help: "Process IDs of brokers on this machine, to report their CPU time, memory and threads." },
    JobKey { name: "disk", kind: ValueType::Text, default: "", section: HelpSection::Reporting, commands: CommandSet::ALL, help: "Block device of this machine, to report its writes and flushes, e.g. nvme0n1. Empty: all disks, if broker-pid is given." },
    JobKey { name: "broker-metrics", kind: ValueType::List, default: "", section: HelpSection::Reporting, commands: CommandSet::ALL, help: "Metrics of Ringlog brokers: HOST:PORT of admin.listen, or the path of admin.sock in the data directory. Reports then show how long requests spend in each stage of the broker." },
    JobKey { name: "label", kind: ValueType::Text, default: "", section: HelpSection::Reporting, commands: CommandSet::ALL, help: "A name for this run in reports." },
    JobKey { name: "out", kind: ValueType::Text, default: "", section: HelpSection::Reporting, commands: CommandSet::ALL, help: "Write OUT.json, OUT.html, OUT.hlog and OUT.*.hgrm; missing folders are created." },
    JobKey { name: "quiet", kind: ValueType::Bool, default: "false", section: HelpSection::Reporting, commands: CommandSet::ALL, help: "Don't print progress lines." },
];

#[must_use]
pub(super) fn key(name: &str) -> Option<&'static JobKey> {
    KEYS.iter().find(|key| key.name == name)
}

impl ValueType {
    /// Checks a value.
    ///
    /// # Errors
    /// What the value must be.
    pub fn check(self, value: &str) -> Result<(), String> {
        let within = |number: f64, min: f64, max: f64| match number {
            number if number < min => Err(format!("must be at least {min}")),
            number if number > max => Err(format!("must be no more than {max}")),
            _ => Ok(()),
        };
        match self {
            ValueType::Text | ValueType::List => Ok(()),
            ValueType::Bool => match value {
                "true" | "false" => Ok(()),
                _ => Err("must be true or false".to_owned()),
            },
            ValueType::Count(min, max) => {
                let (sign, digits) = value.strip_prefix('-').map_or((1.0, value), |rest| (-1.0, rest));
                let number = parse_count(digits)? * sign;
                if number.fract() == 0.0 { within(number, min, max) } else { Err("must be whole".to_owned()) }
            }
            ValueType::Number(min, max) => within(parse_count(value)?, min, max),
            ValueType::Bytes(min, max) => within(parse_bytes(value)? as f64, min as f64, max as f64),
            ValueType::Time => parse_duration(value).map(drop),
            ValueType::TimeOr(word) if value == word => Ok(()),
            ValueType::TimeOr(word) => {
                parse_duration(value).map(drop).map_err(|why| format!("{why}, or {word}"))
            }
            ValueType::OneOf(words) if words.contains(&value) => Ok(()),
            ValueType::OneOf(words) => Err(format!("must be one of {}", words.join(", "))),
            ValueType::Rate => parse_rate(value, 1.0, Duration::from_secs(1)).map(drop),
            ValueType::Sizes => parse_sizes(value).map(drop),
            ValueType::Keys => parse_keys(value).map(drop),
            ValueType::Payload => parse_payload(value).map(drop),
            ValueType::Machine => parse_machine(value).map(drop),
            ValueType::Moment => parse_moment(value).map(drop),
        }
    }

    /// The placeholder for a value in the help.
    #[must_use]
    pub fn placeholder(self) -> String {
        match self {
            ValueType::Text => "TEXT".to_owned(),
            ValueType::Bool => "true|false".to_owned(),
            ValueType::Count(..) | ValueType::Number(..) => "N".to_owned(),
            ValueType::Bytes(..) => "BYTES".to_owned(),
            ValueType::Time => "TIME".to_owned(),
            ValueType::TimeOr(word) => format!("TIME|{word}"),
            ValueType::OneOf(words) => words.join("|"),
            ValueType::Rate => "RATE".to_owned(),
            ValueType::Sizes => "SIZE".to_owned(),
            ValueType::Keys => "KEYS".to_owned(),
            ValueType::Payload => "SOURCE".to_owned(),
            ValueType::Machine => "K/N".to_owned(),
            ValueType::Moment => "WHEN".to_owned(),
            ValueType::List => "LIST".to_owned(),
        }
    }

    /// Returns the help text that lists the accepted syntaxes of this type; `None` if there is only one.
    #[must_use]
    pub fn syntax(self) -> Option<&'static str> {
        match self {
            ValueType::Rate => Some(RATE_FORMS),
            ValueType::Sizes => Some(SIZE_FORMS),
            ValueType::Keys => Some(KEY_FORMS),
            ValueType::Payload => Some(PAYLOAD_FORMS),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_names_unique() {
        for (index, key) in KEYS.iter().enumerate() {
            assert_eq!(key.kind.check(key.default), Ok(()), "{}", key.name);
            assert!(KEYS[..index].iter().all(|other| other.name != key.name), "{}", key.name);
        }
    }

    #[test]
    fn wrong_values_say_what_they_must_be() {
        let check = |name, value| key(name).unwrap().kind.check(value).unwrap_err();
        assert!(check("in-flight", "0").contains("at least 1"));
        assert!(check("in-flight", "1.5").contains("whole"));
        assert!(check("warmup", "soon").contains("or auto"));
        assert!(check("acks", "2").contains("all, 1, 0"));
        assert!(check("rate", "ramp").contains("ramp 1k..50k"));
    }
}
