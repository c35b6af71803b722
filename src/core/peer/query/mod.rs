//! Queries for the state of a broker's shards, as shown to operators, and their answers
//! (`docs/internals/design/tools.md`). The same types go to the shards of this node and, encoded, to other brokers.

mod codec;
mod handle;
#[cfg(test)]
mod tests;

pub use codec::EncodedAnswer;
pub(crate) use codec::{put_answers, put_query, read_answers, read_query};
pub use handle::{Done, NodeHandle, OperatorProof, OperatorRefusal, RegistryHandle};

use ringlog_base::{Offset, TopicId, TopicPartition};
use ringlog_group::CommittedOffset;
use ringlog_group::rebalance_history::Rebalance;
use ringlog_metrics::activity::ShardActivity;
use ringlog_metrics::condition::Condition;
use ringlog_metrics::layout::{Layout, LogPosition, ReadProgress, TransactionalWriter};
use ringlog_metrics::shares::ShareStatus;
use ringlog_wire::Str;

/// The page size of list queries. A shard builds one page in well under a millisecond. A shorter page marks the end of
/// the list, so changing this number needs a new encoding version.
pub const SLICE: usize = 1000;

/// A shard reports a topic as busy for at least this long after its last traffic. So the difference between two answers
/// that are closer in time misses no traffic.
pub const BUSY_MEMORY: std::time::Duration = std::time::Duration::from_secs(60);

/// A query to one shard. Each variant is answered by the `Answer` variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// A query that was sent by a different build, and that this build can't decode.
    Unknown,
    /// The facts that the shard reports about itself.
    Conditions,
    /// The brokers, and one slice of the topics without the first `skip`. A slice without topics marks the end.
    Layout {
        skip: usize,
    },
    /// One page of the progress of the groups whose coordinators are on the shard.
    Progress {
        skip: usize,
    },
    /// The lag of these read positions, and the offsets of their partitions.
    Positions(Vec<ReadPosition>),
    SlowRequests,
    /// The client activity on the shard since the previous `Activity` query.
    Activity,
    Apis,
    /// One page of the shard's clients, sorted by client ID.
    Clients {
        after: Option<String>,
    },
    /// One page of the shard's replicas, sorted by partition.
    Partitions {
        after: Option<TopicPartition>,
    },
    Rebalances {
        group: Str,
    },
    /// One page of the committed offsets of one group, or of all groups whose coordinators are on the shard.
    CommittedOffsets {
        group: Option<Str>,
        skip: usize,
    },
    /// One page of the share partitions that the shard leads.
    Shares {
        skip: usize,
    },
    /// What the shard has seen of the producers with these transactional IDs.
    Writers(Vec<String>),
    /// The offsets at which these client IDs have recently fetched these partitions.
    FetchOffsets(Vec<(String, ReadPosition)>),
    /// The asking node is about to end for this reason, and leaves it with the other nodes. The answer is `Nothing`.
    LastWords {
        node: i32,
        why: String,
    },
    /// One page of the topics with recent traffic on the shard, sorted by name.
    BusyTopics {
        after: Option<Str>,
    },
    /// One page of the topics with replicas on the shard, sorted by ID.
    Topics {
        after: Option<TopicId>,
    },
}

/// One shard's answer to a `Query`.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The shard's build doesn't know the query, or this build doesn't know the answer.
    Unknown,
    /// The shard is starting, is too busy or can't be reached. It may answer later.
    NotYet,
    /// The shard doesn't have the group that the query names.
    Nothing,
    Conditions(NodeConditions),
    Layout(Layout),
    Progress(Vec<ReadProgress>),
    /// The positions whose partitions the shard leads, each with its index in the query.
    Positions(Vec<(usize, LogPosition)>),
    SlowRequests(Vec<SlowRequestText>),
    Activity(Box<ShardActivity>),
    Apis(Vec<ApiUse>),
    Clients(Vec<ClientUse>),
    Partitions(Vec<PartitionUse>),
    /// A group's rebalances, oldest first. `now_ms` is the wall-clock time of the group's coordinator.
    Rebalances {
        now_ms: i64,
        list: Vec<Rebalance>,
    },
    CommittedOffsets(Vec<CommittedOffset>),
    Shares(Vec<ShareStatus>),
    Writers(Vec<TransactionalWriter>),
    /// `source` identifies the shard, and changes when its process restarts.
    BusyTopics {
        source: u64,
        list: Vec<BusyTopic>,
    },
    /// The offsets that the shard knows, each with its index in the query.
    FetchOffsets(Vec<(usize, Offset)>),
    Topics(Vec<TopicUse>),
}

/// The conditions that one shard of a node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConditions {
    pub node: i32,
    pub list: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowRequestText {
    /// The time that the request spent in the broker.
    pub time: std::time::Duration,
    pub description: String,
}

/// Request and error counts for one API. Errors are counted by error code.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiUse {
    /// The API's name. All unimplemented APIs are reported under one name.
    pub api: Str,
    pub requests: u64,
    pub errors: Vec<(i16, u64)>,
}

/// A client's ID, and what the client has sent and received since its first connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientUse {
    pub client_id: String,
    /// The address of the client's newest connection.
    pub host: Str,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub requests: u64,
    pub produce_requests: u64,
    pub produced_records: u64,
}

/// What clients have written to a replica and read from it since the shard opened it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionUse {
    pub partition: TopicPartition,
    pub topic: Str,
    pub produced_bytes: u64,
    pub produced_records: u64,
    pub fetched_bytes: u64,
    /// Size of the log.
    pub size_bytes: u64,
    /// The log start offset and the high watermark, if the replica leads.
    pub offsets: Option<(Offset, Offset)>,
}

/// What clients have written to a topic and read from it on one shard, since the topic was last quiet there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BusyTopic {
    pub topic: Str,
    /// Changes when the counters begin at zero again.
    pub generation: u64,
    pub produced_bytes: u64,
    pub produced_records: u64,
    pub fetched_bytes: u64,
}

/// What clients have written to a topic and read from it on one shard, since the shard got its first replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicUse {
    pub id: TopicId,
    pub topic: Str,
    pub produced_bytes: u64,
    pub produced_records: u64,
    pub fetched_bytes: u64,
    /// The size of the shard's replicas.
    pub size_bytes: u64,
    /// The records that have failed the topic's validation.
    pub invalid_records: u64,
}

/// The offset up to which a group has read a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadPosition {
    pub topic: Str,
    pub partition: i32,
    pub offset: Offset,
}

impl ReadPosition {
    /// A position for which no record waits, so that the leader tells the partition's offsets without counting.
    #[must_use]
    pub fn at_end(topic: Str, partition: i32) -> Self {
        ReadPosition { topic, partition, offset: Offset::MAX }
    }
}
