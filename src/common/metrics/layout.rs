//! The brokers, partitions and committed offsets of a cluster, as a diagnosis needs them. Shards fill these types from
//! their own state, and `ringlog doctor` fills them from Apache Kafka's responses.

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

/// What a coordinator has seen of one committed offset.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReadProgress {
    pub group: String,
    pub topic: String,
    pub partition: i32,
    pub committed: i64,
    /// The ID of the member that reads the partition; empty if no member does.
    pub reader: String,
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

/// The leader's view of a partition, for a reader at some offset.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LogPosition {
    pub start: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
    /// How long the oldest unread record has waited, at least.
    pub waited_ms: u64,
    /// Records per second.
    pub write_rate: f64,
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

/// A leader's view of one partition, as a share group consumes it. Counts begin when the leader loads the state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShareStatus {
    pub group: String,
    pub topic: String,
    pub partition: i32,
    pub has_members: bool,
    /// The first unfinished offset that the log still has.
    pub start: i64,
    /// The unfinished records.
    pub lag: u64,
    /// The age of the oldest unfinished record by its timestamp. That record is looked up every 10 s.
    pub oldest_ms: u64,
    pub locks: u64,
    pub delayed: u64,
    /// Records behind an earlier record of their key.
    pub blocked: u64,
    /// Records that wait for their dead letters.
    pub dead: u64,
    /// The unfinished records that wait for nothing but members.
    pub waiting: u64,
    /// For how long records have been `waiting` while members have finished none, and worked on none.
    pub standing_ms: u64,
    /// Whether a limit keeps further records out.
    pub is_full: bool,
    pub delivered: u64,
    pub redelivered: u64,
    pub accepted: u64,
    pub timed_out: u64,
    pub dead_letters: u64,
    pub given_up: u64,
    /// Unfinished offsets that were deleted from the log, and the time since the last of them.
    pub expired: u64,
    pub expired_ago_ms: Option<u64>,
    pub invalid_headers: u64,
    /// Why dead letters can't be written.
    pub dead_letter_problem: Option<String>,
    /// Why keys and headers can't be read.
    pub scan_problem: Option<String>,
}

impl ShareStatus {
    /// Whether the limit on memory keeps records out. A backlog with few keys reaches the limit on blocked records,
    /// which is normal.
    #[must_use]
    pub fn lacks_memory(&self) -> bool {
        self.is_full && self.blocked == 0
    }

    /// What holds the partition up, in a few words.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let letters =
            self.dead_letter_problem.as_ref().map(|why| format!("dead letters can't be written: {why}"));
        let scan = self.scan_problem.as_ref().map(|why| format!("keys and headers can't be read: {why}"));
        letters.or(scan).or_else(|| self.lacks_memory().then(|| "too many records are unfinished".to_owned()))
    }
}
