//! The brokers, partitions and committed offsets of a cluster, as a diagnosis needs them. Shards fill these types from
//! their own state, and `ringlog doctor` fills them from Apache Kafka's responses.

use crate::lag::Lag;

/// A node's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    pub cluster: String,
    /// The node whose view this is.
    pub node: i32,
    pub brokers: Vec<Broker>,
    /// The voters of the metadata quorum.
    pub voters: Vec<i32>,
    pub topics: Vec<Topic>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    /// The advertised HOST:PORT of each listener.
    pub addresses: Vec<String>,
    /// The broker may lead partitions: it is neither fenced nor stopping.
    pub is_active: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// `min.insync.replicas`; 0 if unknown.
    pub min_in_sync: usize,
    pub partitions: Vec<Partition>,
    pub cleanup: Cleanup,
    /// `None` if there is no limit, or if the limit is unknown. A broker reports only the topic's own settings.
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
}

/// How a topic's old records can leave the disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cleanup {
    /// The settings aren't known, or no retention frees the disks without deleting records in the object store.
    #[default]
    Other,
    /// Retention deletes them, and the topic has nothing in the object store.
    Retention,
    /// The local retention deletes them, and the object store keeps them.
    Upload,
}

impl Cleanup {
    /// The settings whose values `of` takes.
    pub const KEYS: [&str; 3] = ["cleanup.policy", "remote.storage.enable", "remote.log.copy.disable"];

    #[must_use]
    pub fn of([policy, tiered, copy_disabled]: [Option<&str>; 3]) -> Self {
        let is_set = |value: Option<&str>| value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
        match policy {
            Some(policy) if !is_set(tiered) && policy.contains("delete") => Cleanup::Retention,
            Some(policy) if is_set(tiered) && !is_set(copy_disabled) && !policy.contains("compact") => {
                Cleanup::Upload
            }
            _ => Cleanup::Other,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    pub index: i32,
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    pub in_sync: Vec<i32>,
    /// Replicas outside of `in_sync` that have all acknowledged records (KIP-966).
    pub eligible: Vec<i32>,
    /// The part of `replicas` that a move is adding.
    pub adding: Vec<i32>,
    /// The size of the largest replica; 0 if unknown.
    pub bytes: u64,
}

impl Partition {
    /// The replicas that should be in sync, but aren't. A replica that a move is adding doesn't count.
    pub fn missing(&self) -> impl Iterator<Item = i32> {
        self.replicas.iter().copied().filter(|id| !self.in_sync.contains(id) && !self.adding.contains(id))
    }
}

/// What a coordinator has seen of one committed offset.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReadProgress {
    pub group: String,
    pub topic: String,
    pub partition: i32,
    /// Negative if a member has the partition, and the group has never committed there.
    pub committed: i64,
    /// The ID of the member that reads the partition; empty if no member does.
    pub reader: String,
    /// That member's client ID; `None` if unknown.
    pub client: Option<String>,
    pub has_members: bool,
    /// The time since the group's last rebalance ended; 0 during a rebalance.
    pub settled_ms: u64,
    /// The time since the offset last changed.
    pub standing_ms: u64,
    /// The time between the last two changes of the offset; 0 if unknown.
    pub interval_ms: u64,
    /// Records per second.
    pub read_rate: f64,
}

impl ReadProgress {
    /// Another partition of the same group, which has neither a commit nor a reader.
    #[must_use]
    pub fn unread(&self, topic: &str, partition: i32) -> Self {
        ReadProgress {
            group: self.group.clone(),
            topic: topic.to_owned(),
            partition,
            committed: -1,
            has_members: self.has_members,
            settled_ms: self.settled_ms,
            standing_ms: u64::MAX,
            ..ReadProgress::default()
        }
    }
}

/// The leader's view of a partition, for a reader at some offset.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LogPosition {
    pub start: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
    /// How long the first waiting record has been in the log. It differs from the record's age if producers write old
    /// timestamps, so groups are judged by this time.
    pub waited_ms: u64,
    /// Offsets per second.
    pub write_rate: f64,
    /// `None` if nobody has counted.
    pub lag: Option<Lag>,
}

/// What a shard has seen of the producer with a transactional ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionalWriter {
    pub id: String,
    /// The time since its last write, and the longest time between two earlier writes.
    pub idle_ms: u64,
    pub pause_max_ms: u64,
    /// The connection of the last write is still open.
    pub is_connected: bool,
}
