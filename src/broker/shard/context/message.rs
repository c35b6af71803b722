//! The messages that parts of a shard, and shards of a broker, send each other. The interface of each part is one enum.
//!
//! Record bytes in a message are shared, never copied. `contents` has the types of the messages' fields.

mod contents;

pub use contents::*;

use bytes::Bytes;
use ringlog_base::{
    BrokerEpoch, Call, ErrorCode, LeaderEpoch, NodeId, Offset, Origin, ReplyTo, ShardId, TopicPartition,
};
use ringlog_cluster::{
    ClusterState, Command, CommandOutcome, HistoryId, LeaderMove, MetadataRecord, ObjectId, StuckFetch,
    Withdrawal,
};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_io::ObjectError;
use ringlog_mirror::call::{GroupOffsets, MirrorCall, MirrorReply};
use ringlog_peer::query::{EncodedAnswer, Query};
use ringlog_peer::{
    NodeProfile, OperatorRequest, PeerReply, PeerRequest, RangeRead, ReplicaData, ReplicaFetch,
    ReplicaFetchReply, TxnRequest,
};
use ringlog_replica::call::QuietPartition;
use ringlog_replica::call::{MarkOp, PartitionOp, PartitionReply, ReadOp};
use ringlog_replica::{FetchPosition, IsrProposal, WaitingFetch};
use ringlog_security::quota::Limit;
use ringlog_security::sasl::Revocation;
use ringlog_share::call::{
    Intervention, PersistCall, Refresh, ShareOp, ShareOpReply, ShareReply, ShareRequest,
};
use ringlog_share::{Acquired, MemberKey};
use ringlog_tier::packing::Lifetime;
use ringlog_txn::call::{TxnOp, TxnReply, VerifyOp};
use ringlog_wire::Str;
use ringlog_wire::generated::{
    AlterMirrorRequest, AlterMirrorResponse, DescribeMirrorsRequest, DescribeMirrorsResponse,
};
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

/// A message for one part of a shard.
#[derive(Debug)]
pub enum ShardMessage {
    Requests(ToRequests),
    Partitions(ToPartitions),
    Coordinators(ToCoordinators),
    Shares(ToShares),
    InterBroker(ToInterBroker),
    Replication(ToReplication),
    Mirrors(ToMirrors),
    Tiering(ToTiering),
    Metadata(ToMetadata),
    Peers(ToPeers),
    /// The answer that a task of the receiver waits for (`NodeContext::ask`).
    Answer {
        /// The number of the task's request.
        task: u64,
        answer: TaskAnswer,
    },
    /// The replies to the calls of tasks (`NodeContext::call_here`), each with the number of its task's request.
    Answers(Vec<(u64, TaskAnswer)>),
    /// Announces the broker epoch under which this process is registered.
    Registered(BrokerEpoch),
    /// Announces the history ID of this node's metadata.
    History(HistoryId),
    /// All shards have recovered. The receiver starts to accept clients.
    Serve,
    /// The sending shard has answered its clients and will forward no further requests.
    Drained(ShardId),
}

/// Messages for `requests`.
#[derive(Debug)]
pub enum ToRequests {
    PartitionReplies(Vec<(ReplyTo, PartitionReply, Waited)>),
    /// The request with these calls has written to a disk without room. Its connection isn't read until `Resume`.
    Pause(u64),
    Resume(u64),
    /// The backlog of a shard with partitions is full, or has room again. Only shards without partitions are told.
    OwnerIsFull(bool),
    GroupReplies(Vec<(ReplyTo, GroupReply)>),
    TxnReplies(Vec<(ReplyTo, TxnReply)>),
    ShareReplies(Vec<(ReplyTo, ShareOpReply)>),
    /// End the wait of this connection's ShareFetch, or of its next. Another broker has records for the member.
    Recall(Origin),
    /// An event for a consumer's pending fetch.
    Fetch {
        set: u64,
        event: FetchEvent,
    },
    /// These partitions have changed since `ToPartitions::Watch`, and aren't watched any more.
    Changed(Vec<TopicPartition>),
    /// The quota usage of clients on the sending shard, as pairs of a quota and the amount used.
    QuotaUse(Arc<Vec<(Limit, f64)>>),
    /// Process a Kafka request from the admin pages, and answer with the response frame.
    AnswerOperator {
        from: Origin,
        request: Box<OperatorRequest>,
    },
    /// Close the connections that have logged in as these users, or with these delegation tokens.
    Revoke(Box<Revocation>),
}

/// Messages for `partitions`.
#[derive(Debug)]
pub enum ToPartitions {
    Calls(Calls<PartitionOp>),
    /// One fetch's reads on this shard. The answer is `FetchEvent::Read`.
    Read {
        fetch: WaitingFetch,
        /// The number of the fetch's read attempt. Answers to earlier attempts are ignored.
        round: u32,
        budget: ReadBudget,
        /// Each read with its position in the fetch.
        reads: Vec<(u32, TopicPartition, ReadOp)>,
    },
    /// The fetch was answered, so stop notifying it of new records.
    Unwatch {
        fetch: WaitingFetch,
        /// Each partition with the number of record bytes that a consumer gets from it.
        partitions: Vec<(TopicPartition, usize)>,
    },
    /// Tell a shard once when a consumer would see a change in these partitions (`ToRequests::Changed`).
    Watch {
        from: ShardId,
        partitions: Vec<QuietPartition>,
    },
    /// A transaction coordinator's answer for batches that wait for verification.
    Verified {
        batches: Vec<ProducerPartition>,
        /// The API version of the Produce requests that carried the batches.
        version: i16,
        reply: Box<TxnReply>,
    },
    /// How far each log was durable, according to the journals. This message arrives before the first `ApplyMetadata`,
    /// which opens the logs.
    /// The content is a list of the storage engine's `Replayed`. Naming the type would make all parts depend on the engine.
    JournalsReplayed(Box<dyn Any + Send>),
    /// The metadata has changed. Open, assign and remove replicas accordingly, and answer when that is done.
    ApplyMetadata {
        from: Origin,
        scope: ChangeScope,
    },
    /// Answer when the metadata shows which replicas of this shard are offline.
    AwaitOfflineReport {
        from: Origin,
    },
    /// All replicas have applied this shard's metadata. Calls that arrived before their partitions existed can be
    /// handled now.
    MetadataApplied,
    /// The `Withdrawal` has changed. It doesn't wait behind changes of the metadata, which a hung disk may hold up.
    WithdrawalChanged,
    /// Prepare these leaders for their replacement, and answer with `PeerReply::HandOver`.
    HandOver {
        from: Origin,
        moves: Vec<LeaderMove>,
    },
    /// Return the offsets from which these replicas fetch next. The answer is a list of `ReplicaPosition`, in their order.
    FetchPositions {
        from: Origin,
        partitions: Vec<TopicPartition>,
    },
    /// Append the records that a leader sent, and send `ToReplication::Copied` when they are durable.
    Copy {
        session: SessionId,
        /// Each partition's data with the position that it was fetched for.
        data: Vec<(FetchPosition, ReplicaData)>,
    },
    /// Answer the read of a replica that repairs its log, with `PeerReply::Range`.
    ReadRange {
        from: Origin,
        read: RangeRead,
    },
    /// The active controller's decisions about proposed in-sync replicas.
    IsrDecided(Vec<IsrDecision>),
    /// A fetch of this broker's in-sync replicas waits for records.
    FollowerWaits(NodeId),
}

/// Messages for `coordinators`.
#[derive(Debug)]
pub enum ToCoordinators {
    GroupCalls(Calls<GroupOp>),
    TxnCalls(Calls<TxnOp>),
    ShareCalls(Calls<PersistCall>),
    /// This broker now leads the partition. If the partition holds a coordinator's log, the coordinator starts.
    Led {
        partition: TopicPartition,
        topic: Str,
        epoch: LeaderEpoch,
    },
    /// This broker doesn't lead the partitions any more, or their log failed. Their coordinators end.
    Resigned(Vec<TopicPartition>),
    /// New high watermarks of partitions that hold the log of a coordinator.
    Committed(Vec<(TopicPartition, Offset)>),
    /// Appends to these partitions can't be committed for now.
    Stalled(Vec<TopicPartition>),
    /// Markers were appended to partitions of `__consumer_offsets`. Each has the log end offset after it.
    MarkersAppended(Vec<(TopicPartition, MarkOp, Offset)>),
    /// The result of writing a transaction's markers: an error code for each partition that exists.
    MarkersWritten {
        markers: Box<TxnMarkers>,
        codes: Vec<ErrorCode>,
    },
    /// Topics or ACLs have changed.
    TopicsChanged(Arc<MetadataChange>),
    GroupSettingsChanged,
    /// Run a background job that the group coordinator of a partition has requested.
    RunGroupJob(TopicPartition, Box<ringlog_group::GroupJob>),
    /// All replicas have applied this shard's metadata. Calls that arrived before their partitions existed can be
    /// handled now.
    MetadataApplied,
}

/// Messages for `shares`.
#[derive(Debug)]
pub enum ToShares {
    Calls(Calls<ShareOp>),
    /// To every shard: a connection has ended, and with it the sessions that it has opened.
    Disconnected(Origin),
    /// Take back a member's records, because its connection has ended.
    Release {
        group: Str,
        member: MemberKey,
        partitions: Vec<TopicPartition>,
    },
    /// Undo an acquisition, because its fetch has lost its connection.
    TakeBack {
        group: Str,
        member: MemberKey,
        acquired: Vec<(TopicPartition, Vec<Acquired>)>,
    },
    /// Acquire records. The answer is `ShareAttempted`.
    Acquire {
        from: Origin,
        attempt: Box<ShareAttempt>,
    },
    /// A member's fetch no longer waits. With `is_served`, it has got records on another shard.
    StopWaiting {
        group: Str,
        member: MemberKey,
        is_served: bool,
    },
    /// Other brokers have records for these members of these groups, whose sessions hash to the receiver.
    Recall(Vec<(Str, MemberKey)>),
    /// Execute `ShareRequest::Refresh`. The answer is a list of one `ShareReply`.
    Refresh {
        from: Origin,
        partition: TopicPartition,
        refresh: Refresh,
    },
    /// Execute `ShareRequest::Intervene`. The answer is a list of one `ShareReply`.
    Intervene {
        from: Origin,
        partition: TopicPartition,
        intervention: Box<Intervention>,
    },
    /// The high watermarks of these partitions have moved.
    Advanced(Vec<TopicPartition>),
    /// This broker doesn't lead the partitions any more, or their log failed.
    Resigned(Vec<TopicPartition>),
    SettingsChanged,
}

/// Messages for `interbroker`.
#[derive(Debug)]
pub enum ToInterBroker {
    /// Ask transaction coordinators whether partitions are part of a transaction.
    Verify(BrokerCalls<VerifyOp, TxnReply>),
    /// Write the markers that end a transaction.
    WriteMarkers(BrokerCalls<MarkOp, PartitionReply>),
    PartitionReplies(Vec<(ReplyTo, PartitionReply, Waited)>),
    TxnReplies(Vec<(ReplyTo, TxnReply)>),
    /// Make calls about share groups. The answer is a list of `ShareReply`.
    Share {
        from: Origin,
        calls: Vec<Call<ShareRequest>>,
        /// Whether another broker has sent the calls.
        is_forwarded: bool,
    },
    /// Answer another broker's requests about transactions, with `PeerReply::Txn`.
    ServeTxn {
        from: Origin,
        requests: Vec<TxnRequest>,
    },
}

/// Messages for `replication`.
#[derive(Debug)]
pub enum ToReplication {
    /// Sets the leader from which a local replica copies; `None` stops the copying.
    SetLeader {
        partition: TopicPartition,
        leader: Option<NodeId>,
    },
    /// These replicas may have a new position to report to their leader.
    Moved(Vec<TopicPartition>),
    ProposeIsr(Vec<(TopicPartition, IsrProposal)>),
    /// The result of `ToPeers::Fetch`. `number` is the fetch's `FetchSession::number`.
    Fetched {
        session: SessionId,
        number: u64,
        result: Result<Box<ReplicaFetchReply>, PeerError>,
    },
    /// The records of a response are as durable as this broker promises, or their flush is overdue.
    Copied {
        session: SessionId,
        result: CopyResult,
    },
    /// Answer a follower's fetch, with `ToPeers::Respond`.
    Serve {
        from: PeerCaller,
        fetch: ReplicaFetch,
    },
    /// A response with this many bytes of records has been sent, or its connection has ended.
    Sent {
        connection: u64,
        bytes: usize,
    },
    /// Another node's connection has ended, and with it its fetch sessions.
    Disconnected {
        connection: u64,
    },
    /// The sending shard has used part of a replication rate limit that all shards of the broker share.
    RateUsed(RateUse),
    /// These partitions of a follower's session may have something new.
    MoreRecords {
        set: u64,
        partitions: Vec<TopicPartition>,
    },
    /// The replies to the reads of a follower's session.
    Fetch {
        set: u64,
        event: FetchEvent,
    },
}

/// Messages for `mirrors`.
#[derive(Debug)]
pub enum ToMirrors {
    /// Perform an administrator's request. The answer is its response.
    Alter {
        from: Origin,
        request: Box<AlterMirrorRequest>,
    },
    Describe {
        from: Origin,
        request: DescribeMirrorsRequest,
    },
    /// Answer a call to this broker, with `MirrorReply`.
    Serve {
        from: Origin,
        call: MirrorCall,
    },
    /// This shard's part of `MirrorCall::Outline`.
    Outline {
        from: Origin,
        epochs: Vec<(TopicPartition, LeaderEpoch)>,
    },
    /// This shard's part of `MirrorCall::Report` or `MirrorCall::Findings`.
    Report {
        from: Origin,
        mirror: Str,
        with_partitions: bool,
    },
    /// One coordinator's part of `MirrorCall::Keep`, to its shard.
    Keep {
        from: Origin,
        coordinator: TopicPartition,
        mirror: Str,
    },
    /// One group of `MirrorCall::Commit`, to the shard that has its coordinator.
    Commit {
        from: Origin,
        coordinator: TopicPartition,
        is_final: bool,
        offsets: GroupOffsets,
    },
    /// The sending shard has fetched this many bytes for a mirror that has a throttle.
    RateUsed {
        mirror: Str,
        bytes: usize,
        /// The sending shard, if the response was so large that more records are likely to wait.
        backlog: Option<ShardId>,
    },
    /// All replicas have applied this shard's metadata, in which more than the tier has changed.
    MetadataApplied,
}

/// Messages for `tiering`.
#[derive(Debug)]
pub enum ToTiering {
    /// To the first shard: answer a call to this broker, with `PeerReply::Backup`.
    Serve { from: Origin, hands_over: bool },
    /// Answer with the lowest epoch that this shard's uploads hold.
    HeldEpoch { from: Origin },
    /// To the first shard: store blobs in one object with those of other shards. The answer is the object, and the position of
    /// the first blob.
    Pack { from: Origin, lifetime: Lifetime, blobs: Vec<Bytes> },
    /// To the first shard: save these versions of subjects. It answers when that is done, has failed or takes long.
    SaveSchemas { from: Origin, versions: Vec<(ringlog_registry::Name, i32)> },
    /// All replicas have applied this shard's metadata. If only the tier has changed, `heads` has the partitions with new heads.
    MetadataApplied { heads: Option<Vec<TopicPartition>> },
}

/// Messages for `metadata`.
#[derive(Debug)]
pub enum ToMetadata {
    /// To the first shard: have the active controller decide commands. The answer is a list of `CommandOutcome`.
    Propose { from: Origin, commands: Vec<Command> },
    /// To the first shard: replace the metadata.
    Install {
        /// The last entry of the metadata log that the state includes.
        index: u64,
        state: Bytes,
    },
    /// To the first shard: apply committed records.
    Apply {
        /// The entry of the metadata log that the records come from.
        index: u64,
        records: Vec<MetadataRecord>,
    },
    /// To every shard: read this state of the metadata from now on.
    Adopt {
        /// The last entry of the metadata log that the state includes.
        index: u64,
        state: Arc<ClusterState>,
        change: Arc<MetadataChange>,
    },
    /// To the first shard: the sender's replicas have applied the metadata up to this entry.
    Applied {
        shard: ShardId,
        index: u64,
        /// The number of records that the sender has applied so far.
        records: u64,
    },
    /// To every shard: the active controller, as far as this node knows.
    Controller(Option<NodeId>),
    /// To the first shard: Raft messages of another node.
    Raft { from: NodeId, messages: Vec<Bytes> },
    /// To the first shard: the connection to another node broke.
    PeerLost(NodeId),
    /// To the first shard: whether this node's peer port is unreachable for the other nodes.
    PortClosed(bool),
    /// To the first shard: the supported versions and history ID that another node sent in its connection handshake.
    Greeted { node: NodeId, profile: NodeProfile },
    /// To the first shard: answer another node's request that concerns the metadata.
    AnswerPeer { from: Origin, request: Box<PeerRequest> },
    /// Try again to open a partition that couldn't be opened.
    Reopen(TopicPartition),
    /// To the first shard: all log directories have failed.
    LogDirFailed,
    /// To the first shard: for how long the sender's records have waited for the disk, without any commit ending.
    DiskWaits { shard: ShardId, wait: Duration },
    /// To the first shard: a fetch of the sender gets no bytes, or gets them again.
    FetchStuck { shard: ShardId, fetch: StuckFetch, is_stuck: bool },
    /// To every shard: the partitions that this broker must not serve, whatever its metadata says.
    Withdraw(Box<Withdrawal>),
    /// Whether the active controller has stopped answering this broker's heartbeats.
    CutOff(bool),
    /// To the first shard: leaders on the sending shard have changed their in-sync replicas.
    FollowersMoved(Vec<FollowerMove>),
    /// Other brokers lead the partitions that this broker led. The receiver may stop.
    HandedOver,
}

/// Messages for `peers`.
#[derive(Debug)]
pub enum ToPeers {
    /// Send a request to another node. The answer is its reply, or a `PeerError`.
    Call { from: Origin, to: NodeId, lane: PeerLane, request: Box<PeerRequest> },
    /// Send Raft messages without asking whether they have arrived.
    Raft { to: NodeId, messages: Vec<Bytes> },
    /// Send a fetch of a session to its leader. `ToReplication::Fetched` follows.
    Fetch { to: NodeId, lane: PeerLane, fetch: Box<ReplicaFetch> },
    /// Send the response to a follower's fetch. `ToReplication::Sent` follows if it has records.
    Respond { to: PeerCaller, reply: Box<ReplicaFetchReply> },
    /// To the first shard: whether the sender could connect to another node, or why not.
    Attempted { node: NodeId, result: Result<(), String> },
    /// To the first shard: a request of another node has arrived, so this node's port is open.
    Reached,
    /// Answer an operator's query about this shard.
    Inquire { from: Origin, query: Box<Query> },
    /// Ask all shards of all brokers. The answer is a list of `EncodedAnswer`.
    InquireCluster { from: Origin, query: Box<Query> },
}

macro_rules! into_message {
    ($($part:ident: $message:ident),*) => {
        $(impl From<$message> for ShardMessage {
            fn from(message: $message) -> Self {
                ShardMessage::$part(message)
            }
        })*
    };
}

into_message!(
    Requests: ToRequests, Partitions: ToPartitions, Coordinators: ToCoordinators, Shares: ToShares,
    InterBroker: ToInterBroker, Replication: ToReplication, Mirrors: ToMirrors,
    Tiering: ToTiering,
    Metadata: ToMetadata, Peers: ToPeers
);

/// The content of one kind of `TaskAnswer`.
pub trait FromAnswer {
    /// # Panics
    /// The answer is of another kind.
    fn from_answer(answer: TaskAnswer) -> Self;
}

macro_rules! answers {
    ($($kind:ident($content:ty)),*) => {
        /// The answers that tasks can wait for.
        #[derive(Debug)]
        pub enum TaskAnswer {
            $($kind($content)),*
        }

        $(impl From<$content> for TaskAnswer {
            fn from(content: $content) -> Self {
                TaskAnswer::$kind(content)
            }
        }

        impl FromAnswer for $content {
            // Inlined, the code that drops all answers would be compiled in each part.
            #[inline(never)]
            fn from_answer(answer: TaskAnswer) -> Self {
                match answer {
                    TaskAnswer::$kind(content) => content,
                    _ => unreachable!("an answer has the type that its request expects"),
                }
            }
        })*
    };
}

answers!(
    Done(()),
    Outcomes(Vec<CommandOutcome>),
    Reply(PeerReply),
    Called(Result<PeerReply, PeerError>),
    Inquired(EncodedAnswer),
    ClusterInquired(Vec<EncodedAnswer>),
    Frame(Bytes),
    Positions(Vec<ReplicaPosition>),
    Group(Box<GroupReply>),
    Partition(Box<PartitionReply>),
    ShareReplies(Vec<ShareReply>),
    Stored(Box<ShareReply>),
    ShareAttempted(Box<ShareAttempted>),
    Mirror(Box<MirrorReply>),
    HeldEpoch(u64),
    Packed(Result<(ObjectId, usize), ObjectError>),
    MirrorAltered(Box<AlterMirrorResponse>),
    MirrorsDescribed(Box<DescribeMirrorsResponse>)
);
