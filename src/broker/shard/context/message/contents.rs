//! The types of the fields of messages and answers.

use super::ShardMessage;
use ringlog_base::{
    Call, ErrorCode, NodeId, Offset, Origin, PartitionEpoch, ProducerId, ShardId, SortedSet, TopicId,
    TopicPartition,
};
use ringlog_metrics::FlushTimes;
use ringlog_replica::FetchPosition;
use ringlog_replica::call::ReadReply;
use ringlog_security::sasl::Revocation;
use ringlog_share::Demand;
use ringlog_share::call::{ShareFetched, ShareMember};
use ringlog_txn::MarkerOrder;
use ringlog_wire::Str;
use std::fmt;

/// What the reply of a partition has waited for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Waited {
    /// The flush that made the batch durable on this broker.
    pub flush: Option<FlushTimes>,
    /// Whether a follower was the last replica to confirm the batch.
    pub for_followers: bool,
}

/// One attempt of a ShareFetch on one shard.
#[derive(Debug)]
pub struct ShareAttempt {
    pub member: ShareMember,
    /// In the order in which they are served.
    pub partitions: Vec<TopicPartition>,
    pub demand: Demand,
    /// The size of a first batch for which the fetch has memory.
    pub first_batch_bytes_max: usize,
    /// The task to wake when another attempt may succeed, if the fetch gets no records now.
    pub wake: Option<Origin>,
}

/// The result of a `ShareAttempt`.
#[derive(Debug)]
pub struct ShareAttempted {
    /// What is left of the demand.
    pub demand: Demand,
    pub fetched: ShareFetched,
    /// Whether the member is in the shard's waiting room. If so, the fetch sends `StopWaiting` when it ends.
    pub is_waiting: bool,
    /// The size of the batch with which the response must begin, if the fetch has no memory for it. Otherwise 0.
    pub unread_batch_bytes: usize,
}

/// Calls of one request to partitions or coordinators that one shard owns.
#[derive(Debug)]
pub struct Calls<Op> {
    /// The calling shard, and the ID under which it collects the replies.
    pub from: Origin,
    /// The number of metadata records that the asking shard had applied. That shard may know a partition that the
    /// partition's owner doesn't know yet.
    pub seen: u64,
    /// Each call with its index among the calls of the request.
    pub calls: Vec<(u32, Call<Op>)>,
}

/// Calls to partitions or coordinators that any broker may lead.
pub struct BrokerCalls<Op, Reply> {
    pub calls: Vec<Call<Op>>,
    /// Makes the message for the caller from the replies, which are in the order of the calls.
    pub reply: Box<dyn FnOnce(Vec<Reply>) -> ShardMessage + Send>,
}

impl<Op, Reply> BrokerCalls<Op, Reply> {
    pub fn new<M: Into<ShardMessage>>(
        calls: Vec<Call<Op>>,
        reply: impl FnOnce(Vec<Reply>) -> M + Send + 'static,
    ) -> Self {
        BrokerCalls { calls, reply: Box::new(|replies| reply(replies).into()) }
    }
}

impl<Op: fmt::Debug, Reply> fmt::Debug for BrokerCalls<Op, Reply> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.calls.fmt(f)
    }
}

/// An event for a pending fetch, from a shard that owns some of its partitions.
#[derive(Debug)]
pub enum FetchEvent {
    /// One shard's replies to a read attempt (`round`), each with its position in the fetch.
    Read { round: u32, replies: Vec<(u32, ReadReply)> },
    /// A partition of this shard has received records since the fetch last read it.
    MoreRecords(ShardId),
}

/// Limits for all reads of one fetch that go to one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBudget {
    /// The size limit for the records. The first batch may exceed it (KIP-74).
    pub max_bytes: usize,
    /// If a consumer's reads find fewer bytes than this and no error, further records wake its fetch. A follower is always woken.
    pub wake_below: usize,
    /// Whether the reads return only offsets and errors, and not even a first batch.
    pub without_records: bool,
    /// The partition for whose first batch a consumer's fetch has reserved memory, and the reserved bytes.
    pub large_batch: Option<(TopicPartition, usize)>,
}

/// A producer in one partition.
pub type ProducerPartition = (TopicPartition, ProducerId);

/// The markers that end one transaction.
#[derive(Debug)]
pub struct TxnMarkers {
    /// The partition that holds the log of the transaction's coordinator.
    pub coordinator: TopicPartition,
    pub order: MarkerOrder,
    /// Whether each partition of the transaction still exists.
    pub exists: Vec<bool>,
}

/// What a change of the metadata means for the parts of a shard.
#[derive(Clone, Debug, Default)]
pub struct MetadataChange {
    pub scope: ChangeScope,
    pub revocation: Revocation,
    pub deleted_topics: Vec<Str>,
    pub changes_acls: bool,
    pub changes_group_settings: bool,
    /// The partitions with new heads in the object store. `None` if more than the tier has changed.
    pub tier_heads: Option<Vec<TopicPartition>>,
    /// Whether this broker was in service after each record about it.
    pub standings: Vec<bool>,
}

impl MetadataChange {
    /// Adds the change that follows this one. Neither may be the start.
    #[must_use]
    pub fn followed_by(mut self, later: &MetadataChange) -> Self {
        if let (
            ChangeScope::Changed { topics, partitions, brokers },
            ChangeScope::Changed { topics: more_topics, partitions: more_partitions, brokers: more_brokers },
        ) = (&mut self.scope, &later.scope)
        {
            let known: SortedSet<TopicId> = topics.iter().chain(more_topics).copied().collect();
            *topics = known.into_iter().collect();
            partitions.extend(more_partitions.iter().copied());
            brokers.extend(more_brokers.iter().copied());
        }
        self.revocation.users.extend(later.revocation.users.iter().cloned());
        self.revocation.tokens.extend(later.revocation.tokens.iter().cloned());
        self.deleted_topics.extend_from_slice(&later.deleted_topics);
        self.changes_acls |= later.changes_acls;
        self.changes_group_settings |= later.changes_group_settings;
        self.tier_heads = self.tier_heads.take().zip(later.tier_heads.as_ref()).map(|(mut heads, more)| {
            heads.extend(more);
            heads
        });
        self.standings.extend(&later.standings);
        self
    }
}

/// The replicas that a change of the metadata concerns.
#[derive(Clone, Debug, Default)]
pub enum ChangeScope {
    /// All replicas, because the process has just started.
    #[default]
    Start,
    Changed {
        topics: Vec<TopicId>,
        partitions: SortedSet<TopicPartition>,
        /// Brokers whose registration changed, which concerns the partitions that they have replicas of.
        brokers: SortedSet<NodeId>,
    },
}

impl ChangeScope {
    /// The topics that this change has created, altered or deleted. Empty for `Start`.
    #[must_use]
    pub fn topics(&self) -> &[TopicId] {
        match self {
            ChangeScope::Start => &[],
            ChangeScope::Changed { topics, .. } => topics,
        }
    }
}

/// The offset from which a replica continues to fetch.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaPosition {
    pub partition: TopicPartition,
    /// Its log start offset is the durable one, because the leader takes the records below it for deleted.
    pub position: FetchPosition,
    pub high_watermark: Offset,
    /// False while the log is empty and its start offset isn't durable. A leader that checks the log must see that it is
    /// empty.
    pub may_begin: bool,
    /// The index of the replica's log directory.
    pub dir: usize,
}

/// A fetch session of this shard as a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId {
    pub leader: NodeId,
    /// The value of `ReplicaFetch::lane`.
    pub lane: i8,
}

/// Where the response to another node's request goes.
#[derive(Clone, Copy, Debug)]
pub struct PeerCaller {
    /// The number of the connection on which the request arrived.
    pub connection: u64,
    pub correlation: i32,
}

/// The result of appending the records that a leader sent.
#[derive(Debug, Default)]
pub struct CopyResult {
    /// The partitions whose positions may have changed.
    pub moved: Vec<TopicPartition>,
    /// Their positions, in the same order. Replicas that can't fetch are left out.
    pub positions: Vec<ReplicaPosition>,
    /// Partitions that haven't taken all their records, and so must be fetched again.
    pub failed: Vec<(TopicPartition, ErrorCode)>,
}

/// The active controller's decision about proposed in-sync replicas.
#[derive(Clone, Copy, Debug)]
pub struct IsrDecision {
    pub partition: TopicPartition,
    /// The partition epoch that the proposal was based on.
    pub base: PartitionEpoch,
    /// The new partition epoch.
    pub result: Result<PartitionEpoch, ErrorCode>,
}

/// A follower that has left the in-sync replicas of a partition, or joined them.
#[derive(Clone, Copy, Debug)]
pub struct FollowerMove {
    pub partition: TopicPartition,
    pub follower: NodeId,
    /// The number of records that the follower lacked when it left; `None` if it joined.
    pub lag: Option<i64>,
}

/// The rate limits of a broker for replicas that catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateKind {
    Leader,
    Follower,
    /// The throttle for replicas that reassignments add while `auto.balance` is on.
    Balance,
}

/// Bytes that were copied under a rate limit.
#[derive(Clone, Copy, Debug)]
pub struct RateUse {
    pub kind: RateKind,
    /// The limit, in bytes per second.
    pub rate: u64,
    pub bytes: usize,
}

/// A kind of traffic to another node. Each lane has its own connection, so that urgent calls don't wait behind large
/// calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerLane {
    /// Raft messages, every second heartbeat, metadata, transactions.
    Metadata,
    /// The other heartbeats. After two lost packets TCP pauses a connection for most of a session.
    Heartbeats,
    /// Records of replicas that are in sync.
    Replication,
    /// Records of replicas that catch up.
    CatchUp,
    /// Records for the repair of a damaged log.
    Repair,
    /// Queries of operators, and of brokers about their work with the object store.
    Operators,
    /// States and dead letters of share groups.
    Shares,
    /// Reports and offsets of mirrors.
    Mirrors,
}

/// Why a call to another node has no reply. The node may still have processed the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerError {
    UnknownAddress,
    /// The node can't be reached, or the connection ended before the reply came.
    Unreachable,
    /// The node's machine answers that its process doesn't run.
    Refused,
    TimedOut,
    /// Too many calls to the node are already pending.
    Busy,
}

impl fmt::Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerError::UnknownAddress => "its address is unknown",
            PeerError::Unreachable => "it can't be reached",
            PeerError::Refused => "it refuses connections",
            PeerError::TimedOut => "it doesn't answer in time",
            PeerError::Busy => "too many calls wait for it",
        })
    }
}
