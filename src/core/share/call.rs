//! Calls about share groups: those that clients' requests make, and those between coordinators and partition leaders.

use crate::acknowledgement::Acknowledgements;
use crate::{Acquired, MemberKey, Refusal, SessionRequest, ShareSettings};
use bytes::Bytes;
use ringlog_base::memory::Holder;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_wire::Str;
use ringlog_wire::generated::describe_share_group_offsets_response::ShareDetails;
use ringlog_wire::generated::share_group_describe_response::DescribedGroup;
use ringlog_wire::generated::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

/// The `end` of a share partition whose start `share.auto.offset.reset` still has to decide.
pub const NOT_STARTED: Offset = -1;

/// The longest ID of a share group. The ID is part of a record and of a call for each partition, and one heartbeat can
/// name thousands of partitions in a few bytes.
pub const GROUP_ID_BYTES_MAX: usize = 255;

/// The answer to `StateOp::Open` while the state follows the source of a mirror.
pub const FOLLOWS_SOURCE: ErrorCode = ErrorCode::PolicyViolation;

/// Where a group starts in a partition, according to the source of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirroredStart {
    At(Offset),
    /// The source names no offset. This offset, or `NOT_STARTED`, applies unless the mirror has stored an offset before.
    Initial(Offset),
    /// The source's group no longer has the topic.
    Deleted,
}

/// What a fetch got from one partition.
#[derive(Debug, Default)]
pub struct Fetched {
    pub acquired: Vec<Acquired>,
    /// The batches that have the acquired records.
    pub records: Vec<Bytes>,
}

/// The result of a fetch: the partitions that have records or an error.
pub type ShareFetched = Vec<(TopicPartition, Result<Fetched, Refusal>)>;

/// An offset in a coordinator's log, which orders the lives of a state.
///
/// A share coordinator begins a new epoch whenever a leader loads the state, and so fences earlier writers. A group
/// coordinator begins one whenever the group starts anew in the partition. That epoch is the state's *generation*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateEpoch(pub i64);

/// A part of a stored state: its number, and bytes that only the partition's leader decodes.
pub type Chunk = (i64, Bytes);

/// The stored state of a share partition. The records below `end` are finished, except those in `chunks`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadedState {
    pub epoch: StateEpoch,
    pub end: Offset,
    /// In ascending order.
    pub chunks: Vec<Chunk>,
}

/// A change of a stored state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateWrite {
    pub epoch: StateEpoch,
    /// Rises with each write of an epoch, so that a delayed duplicate undoes nothing.
    pub version: i64,
    /// The first unfinished offset.
    pub start: Offset,
    pub end: Offset,
    /// Stored chunks from this number on are deleted, unless `chunks` has them.
    pub replaces_from: i64,
    /// In ascending order. A chunk without bytes is deleted.
    pub chunks: Vec<Chunk>,
}

/// A call to a group's coordinator about one of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateOp {
    /// Read the state with which the present generation begins. If it is `NOT_STARTED`, it starts at this offset.
    Open(Offset),
    /// Succeeds if this is the present generation. FENCED_STATE_EPOCH is certain, even from a deposed coordinator.
    Verify(StateEpoch),
    /// Reply with the `Presence` of each lock holder.
    FindMembers(Vec<MemberKey>),
}

/// What a group's coordinator knows about the holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Member,
    Left,
    /// The member's heartbeats have stopped.
    TimedOut,
    /// The holder is no member. It has never been one, or this coordinator doesn't remember its end.
    Unknown,
}

/// A call to a share coordinator about the state of one share partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersistCall {
    pub group: Str,
    pub partition: TopicPartition,
    pub op: PersistOp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PersistOp {
    /// Read the state, and fence all earlier writers. `origin` is the reply to `StateOp::Open`, and replaces the state of
    /// an earlier generation.
    Load {
        leader_epoch: LeaderEpoch,
        origin: LoadedState,
    },
    Write(StateWrite),
    /// Reply with the position at the last write, if the state has this generation.
    Describe(StateEpoch),
    /// Delete the state, if it has this generation.
    Delete(StateEpoch),
}

/// A call to the leader of a partition, on any broker. Each may be executed twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareRequest {
    /// To a partition of `__consumer_offsets`.
    State { group: Str, partition: TopicPartition, op: StateOp },
    /// To a partition of `__share_group_state`.
    Persist(PersistCall),
    /// To a consumed partition.
    Refresh(Refresh),
    /// To a consumed partition. The reply comes when the change is durable.
    Intervene(Intervention),
    /// To a partition of a dead letter topic: append this batch with `acks=all`.
    Append(Bytes),
}

/// Tells a leader to forget a state of an earlier generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refresh {
    pub group: Str,
    pub generation: StateEpoch,
    /// Whether to load the state, and to reply with the position.
    pub is_started: bool,
    pub has_members: bool,
    /// The position lists this many records of each `RecordState`.
    pub listed: u16,
}

/// What an operator does to unfinished records. The number is the code in DeleteShareGroupOffsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordAction {
    /// Ends their locks and delays.
    Release = 0,
    /// Finishes them, without dead letters.
    Remove = 1,
    /// Gives the parked ones their deliveries again.
    ReleaseParked = 2,
}

impl RecordAction {
    /// What the action does to some records, for a person to confirm.
    #[must_use]
    pub fn step(self, records: &dyn std::fmt::Display) -> String {
        match self {
            RecordAction::Release => {
                format!(
                    "the held, delayed and parked records of {records} will be delivered now, even if their jobs still run"
                )
            }
            RecordAction::ReleaseParked => format!("the parked records of {records} will be delivered again"),
            RecordAction::Remove => {
                format!(
                    "the unfinished records of {records} will count as finished, without a delivery or a dead letter"
                )
            }
        }
    }
}

/// An operator's change of the unfinished records from `from` up to `upto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intervention {
    pub group: Str,
    pub generation: StateEpoch,
    pub action: RecordAction,
    pub from: Offset,
    pub upto: Offset,
}

/// A member of a share group.
#[derive(Clone, Debug)]
pub struct ShareMember {
    pub group: Str,
    pub key: MemberKey,
    /// The user that the memory of the group's share partitions is billed to.
    pub user: Holder,
}

/// A call that a client's request makes to a shard of this broker.
#[derive(Debug)]
pub enum ShareOp {
    /// To the `session_home`: open, continue or close a session.
    Session(Box<SessionRequest>),
    /// Apply acknowledgements. The reply comes when they are durable.
    Acknowledge(ShareMember, Acknowledgements),
    /// The member's session has ended: take back its records.
    Release(ShareMember),
    /// Pass the call on to the leader of its partition.
    Forward(ShareRequest),
}

/// The reply to a `ShareOp`.
#[derive(Debug)]
pub enum ShareOpReply {
    Done,
    Refused(Refusal),
    /// The partitions of the session, or the error of the whole request.
    Session(Result<Vec<TopicPartition>, ErrorCode>),
    Forwarded(ShareReply),
}

/// The reply to a `ShareRequest`.
#[derive(Clone, Debug, PartialEq)]
pub enum ShareReply {
    Failed(ErrorCode),
    Done,
    Loaded(LoadedState),
    Position {
        start: Offset,
        lag: i64,
        details: Box<ShareDetails>,
    },
    Members(Vec<Presence>),
    /// The number of offsets that an `Intervention` has changed.
    Changed(u64),
}

/// What a group's coordinator knows about one share partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSummary {
    pub partition: TopicPartition,
    pub generation: StateEpoch,
    /// The offset at which the generation has begun, or `NOT_STARTED`.
    pub start: Offset,
    /// Whether a member of the group subscribes to the topic.
    pub has_members: bool,
}

impl StateSummary {
    /// The call that brings the partition's leader in line with this state.
    #[must_use]
    pub fn refresh(&self, group: &Str, listed: u16) -> Call<ShareRequest> {
        let StateSummary { partition, generation, start, has_members } = *self;
        let refresh = Refresh {
            group: group.clone(),
            generation,
            is_started: start != NOT_STARTED,
            has_members,
            listed,
        };
        Call { partition, op: ShareRequest::Refresh(refresh) }
    }
}

/// A ShareGroupHeartbeat, with what the coordinator can't see in it.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    pub request: ShareGroupHeartbeatRequest,
    pub client_id: Str,
    pub client_host: Str,
    pub settings: ShareSettings,
}

/// A call to the coordinator of a share group.
#[derive(Clone, Debug)]
pub struct ShareGroupOp {
    pub group: Str,
    /// The user that new memory is billed to. `None` for the calls of brokers.
    pub user: Option<Holder>,
    pub action: GroupAction,
}

#[derive(Clone, Debug)]
pub enum GroupAction {
    Heartbeat(Box<Heartbeat>),
    Describe,
    ListOffsets,
    /// Sets the start offsets of partitions that exist.
    AlterOffsets(Vec<(TopicPartition, Offset)>),
    DeleteOffsets(Vec<TopicId>),
    /// Stores what a mirror has read at its source. `is_final` says that it was read after the copy had ended.
    StoreMirrored {
        topic: TopicId,
        starts: Vec<(PartitionIndex, MirroredStart)>,
        is_final: bool,
    },
    State(TopicPartition, StateOp),
}

/// The reply to a `ShareGroupOp`.
#[derive(Clone, Debug, PartialEq)]
pub enum ShareGroupReply {
    Refused(ErrorCode, String),
    Heartbeat(ShareGroupHeartbeatResponse),
    Described(DescribedGroup),
    /// The states that were listed, altered or deleted.
    States(Vec<StateSummary>),
    /// The mirrored starts are stored.
    Mirrored {
        has_members: bool,
    },
    State(ShareReply),
}
