//! The events that a replica processes, and the effects that its shard performs.

use super::call::{FollowerRead, Produced};
use super::{AppendOrigin, FollowerLog};
use ringlog_base::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionEpoch, ReplyTo, ShardId};
use ringlog_log::state::Append;
use ringlog_wire::batch::{BatchContents, BatchMeta, EndMarker};

/// End of the records that were flushed. It has its own type, because an acknowledgement that relies on another end of
/// the log could lose records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurableEnd(pub Offset);

/// Identifies a waiting fetch, so that it can be woken when there is more to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitingFetch {
    /// The shard that has the client connection.
    pub shard: ShardId,
    /// Identifies the fetch on that shard.
    pub set: u64,
    pub awaited: Awaited,
}

/// What a waiting fetch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Awaited {
    /// An advance of the high watermark. Consumers wait for this.
    Committed,
    /// More records that followers may read (`ReplicaEvent::Sealed`). Followers wait for this.
    Appended,
}

/// A broker that has a replica of the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AssignedReplica {
    pub id: NodeId,
    /// The broker's current epoch, according to the metadata.
    pub broker_epoch: BrokerEpoch,
    /// The broker is neither fenced nor shutting down.
    pub is_active: bool,
}

/// The metadata of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// `None` if the partition has no leader.
    pub leader: Option<NodeId>,
    /// Incremented by every election.
    pub leader_epoch: LeaderEpoch,
    /// Incremented by every change.
    pub partition_epoch: PartitionEpoch,
    pub replicas: Vec<AssignedReplica>,
    /// The in-sync replicas. Each of them has all acknowledged records.
    pub isr: Vec<NodeId>,
    /// The eligible leader replicas. They have all acknowledged records too.
    pub elr: Vec<NodeId>,
    /// The leader epoch that began with the last unclean election.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Whether the metadata has this process's own registration. If the registration is that of an earlier process,
    /// this replica must not lead: it may lack records that the earlier process wrote under the same leader epoch.
    pub registered: bool,
    /// Followers that the active controller wouldn't let join the ISR, because they are offline or their brokers are demoted.
    pub barred: Vec<NodeId>,
    /// Whether this broker has probably been replaced as the leader. It keeps its state, but serves no client.
    pub is_withdrawn: bool,
    /// Whether this broker's previous process has stopped cleanly, according to the data directory.
    pub was_stopped_cleanly: bool,
    pub writer: Writer,
}

/// Who appends to a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writer {
    #[default]
    Clients,
    /// The leader copies the batches of another cluster. They keep that cluster's leader epochs, so the leader's own
    /// epoch doesn't appear in the log. A change to another writer comes with a new leader epoch.
    Mirror,
    /// The copy has ended. The leader appends only the markers that abort its open transactions.
    Markers,
    /// A reversal is comparing the log with that of another cluster.
    Nobody,
}

/// An event for `Replica::step`. Times are wall-clock milliseconds. An `upto` offset is exclusive.
#[derive(Clone, Debug)]
pub enum ReplicaEvent {
    /// The partition's metadata changed, or became known for the first time.
    Assigned { assignment: Box<Assignment>, now_ms: i64 },
    /// A client wants to append a batch. The batch itself is valid.
    Produce {
        origin: AppendOrigin,
        reply_to: ReplyTo,
        /// The request's `acks`: -1 (all), 0 or 1.
        acks: i16,
        meta: BatchMeta,
        /// Size of the batch.
        bytes: usize,
        contents: BatchContents,
        now_ms: i64,
        /// When to reply with a timeout error.
        deadline_ms: i64,
    },
    /// A transaction coordinator wants to append the marker that ends a transaction.
    Mark {
        reply_to: ReplyTo,
        /// Header of the marker's control batch.
        meta: BatchMeta,
        marker: EndMarker,
        /// The producer epoch was bumped above the epoch of the transaction.
        raised: bool,
        now_ms: i64,
    },
    /// The log has begun to write the records up to this offset, so followers may read them. With
    /// `Durability::Replicated` followers needn't wait for this event.
    Sealed { upto: Offset },
    /// All bytes up to this offset survive a power failure.
    Durable { upto: DurableEnd },
    /// A fetch starts to wait for records beyond an offset. An earlier wait of the same fetch ends.
    FetchWaiting {
        fetch: WaitingFetch,
        /// The end offset of the records that the fetch could read so far.
        beyond: Offset,
    },
    /// The fetch was answered and no longer waits.
    FetchAnswered { fetch: WaitingFetch },
    /// Records below this offset are deleted (retention, DeleteRecords).
    LogStart {
        /// The first offset to keep.
        offset: Offset,
    },
    /// The appended records can't be written right now, because disk space or file descriptors have run out. They will
    /// be written later, or the process exits.
    NoSpace,
    /// A follower fetched. `Replica::comparison_event` creates the event.
    FollowerLog { log: FollowerLog, now_ms: i64 },
    /// A follower fetched, and `Replica::read_bounds` found that its log doesn't diverge from this one.
    ReplicaFetch {
        /// Its `sent` includes the records that this fetch gets.
        read: FollowerRead,
        /// The follower's log end offset.
        offset: Offset,
        now_ms: i64,
    },
    /// The active controller answered an ISR proposal.
    IsrProposalAnswered {
        /// The partition epoch that the proposal was based on.
        partition_epoch: PartitionEpoch,
        /// The new partition epoch, or the reason for the rejection.
        result: Result<PartitionEpoch, ringlog_base::ErrorCode>,
    },
    /// This follower received a batch from the leader, or this leader from the source of its mirror.
    Copied {
        meta: BatchMeta,
        /// Set if the batch is a transaction marker.
        marker: Option<EndMarker>,
        now_ms: i64,
    },
    /// The leader reported its high watermark and log start offset.
    LeaderProgress { high_watermark: Offset, log_start: Offset },
    /// The leader reported that this follower's log diverges from its own.
    Diverged {
        /// The leader's largest epoch that isn't above the epoch of this log's last record.
        epoch: LeaderEpoch,
        /// End offset of that epoch in the leader's log.
        end_offset: Offset,
    },
    /// The leader asks how much this follower's log has in common with the leader's log. The fields are the same as in
    /// `Diverged`.
    Questioned { epoch: LeaderEpoch, end_offset: Offset },
    /// The next batch of the leader shows that compaction has removed records that this follower never had.
    CompactedAhead {
        /// The largest timestamp in this follower's log.
        newest_ms: i64,
        /// Log start offset of the leader.
        log_start: Offset,
        now_ms: i64,
    },
    /// The leader reported that its log doesn't contain the end of this follower's log.
    OutOfRange {
        /// Log start offset of the leader.
        log_start: Offset,
    },
    /// The log was truncated durably.
    Truncated {
        /// The new log end offset.
        to: Offset,
    },
    /// The log was durably replaced by an empty one.
    Restarted {
        /// Start offset of the empty log.
        at: Offset,
    },
    /// The offsets that an object store has now; `None` if the partition isn't tiered.
    Tiered { offsets: Option<std::ops::Range<Offset>> },
    /// The empty log continues the records in an object store.
    Continued { prior: Box<ringlog_log::state::PriorState> },
    /// A batch from an object store, for a replica that has no role yet. The batch was committed before it was uploaded.
    Restored { meta: BatchMeta, marker: Option<EndMarker>, now_ms: i64 },
    /// A download has ended for which fetches may wait.
    Downloaded,
    /// The active controller is about to end this leader epoch by electing `successor`. The replica may not know the epoch yet.
    HandOver { leader_epoch: LeaderEpoch, successor: NodeId, now_ms: i64 },
    /// The periodic tick.
    Tick { now_ms: i64 },
}

/// A change of the in-sync replicas (ISR) that a leader proposes to the active controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrProposal {
    /// The proposed ISR, with broker epochs.
    pub isr: Vec<(NodeId, BrokerEpoch)>,
    /// The leader epoch of the proposing leader.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal is based on.
    pub partition_epoch: PartitionEpoch,
    /// Followers that would leave the ISR, with the number of records that each hasn't flushed yet.
    pub leaving: Vec<(NodeId, i64)>,
    /// The followers that would join the ISR.
    pub joining: Vec<NodeId>,
}

/// A follower that should replace the leader, because the follower's log is longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    /// The leader epoch of the leader that steps down.
    pub leader_epoch: LeaderEpoch,
    pub id: NodeId,
    pub broker_epoch: BrokerEpoch,
}

/// The result of a leader's comparison of logs, which the shard reports to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A follower has a longer log, so the leader hands the partition over to that follower.
    LongerLog {
        follower: NodeId,
        follower_end: Offset,
        own_end: Offset,
        /// Whether the follower's high watermark proves a loss. Otherwise the follower's extra records may never have
        /// been committed.
        lacks_committed: bool,
    },
    /// A follower's log ends below an offset up to which it once had committed records.
    FollowerLostRecords { follower: NodeId, end: Offset, committed: Offset },
    /// The leader has given up waiting for a follower to report its log, and serves clients without the comparison.
    Unconfirmed { follower: NodeId },
}

/// What the shard has to do after a step. The shard drains it and reuses it for the next step.
#[derive(Debug, Default)]
pub struct ReplicaEffects {
    /// Append the batch of this `Produce`, `Mark` or `Copied` event to the log.
    pub append: Option<Append>,
    /// Replies to send.
    pub replies: Vec<(ReplyTo, Produced)>,
    /// Waiting fetches to wake.
    pub wakes: Vec<WaitingFetch>,
    pub high_watermark_advanced: bool,
    pub follower_log_start_advanced: bool,
    /// Propose this ISR to the active controller.
    pub isr_proposal: Option<IsrProposal>,
    /// Ask the active controller to elect this follower.
    pub successor: Option<Successor>,
    pub finding: Option<Finding>,
    /// The leader has compared logs, and serves clients from now on.
    pub began_serving: bool,
    /// Whether the leader has kept a log that lacks records which this follower knows to be committed. The follower
    /// then stops fetching, and `Replica::must_be_set_aside` says when the follower's log may be replaced.
    pub overruled: bool,
    /// Durably truncate the log to this offset, then report `Truncated`. Nothing is fetched or copied until then.
    pub truncate_to: Option<Offset>,
    /// Durably replace the log with an empty log that starts at this offset, then report `Restarted`. Nothing is
    /// fetched or copied until then.
    pub restart_at: Option<Offset>,
}

/// What a follower sends in its next fetch, and to which leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    pub leader: NodeId,
    pub leader_epoch: LeaderEpoch,
    /// The first offset that the follower lacks.
    pub offset: Offset,
    /// The follower guarantees to keep its records below this offset.
    pub flushed: Offset,
    /// Leader epoch of the last record; -1 if the log is empty.
    pub last_epoch: LeaderEpoch,
    pub log_start: Offset,
    /// Set if the follower's log diverges and the follower awaits the leader's decision before it truncates. The logs
    /// have nothing in common from this offset on.
    pub shared_end: Option<Offset>,
}
