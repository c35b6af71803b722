//! Calls about share groups: those of clients to a coordinator, and those between coordinators and partition leaders.

use crate::ShareSettings;
use bytes::Bytes;
use ringlog_base::memory::Holder;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, TopicId, TopicPartition};
use ringlog_wire::Str;
use ringlog_wire::generated::describe_share_group_offsets_response::ShareDetails;
use ringlog_wire::generated::share_group_describe_response::DescribedGroup;
use ringlog_wire::generated::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

/// The `end` of a share partition whose start `share.auto.offset.reset` still has to decide.
pub const NOT_STARTED: Offset = -1;

/// Fences the writers of a stored state. It rises whenever a leader loads the state or an administrator changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateEpoch(pub i64);

/// The unfinished records among 1,024 offsets: the chunk's number, and bytes that only the partition's leader decodes.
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

/// A leader's call to the coordinator that stores its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateOp {
    /// Read the state, and fence all earlier writers.
    Load(LeaderEpoch),
    Write(StateWrite),
}

/// A call to the leader of a partition, on any broker. Each may be executed twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareRequest {
    /// To a partition of `__consumer_offsets`.
    State { group: Str, partition: TopicPartition, op: StateOp },
    /// To a consumed partition: forget a state that is older than `epoch`. With `is_started`, also load the state and
    /// reply with the position.
    Refresh { group: Str, epoch: StateEpoch, is_started: bool, has_members: bool },
    /// To a partition of a dead letter topic: append this batch with `acks=all`.
    Append(Bytes),
}

/// The reply to a `ShareRequest`.
#[derive(Clone, Debug, PartialEq)]
pub enum ShareReply {
    Failed(ErrorCode),
    Done,
    Loaded(LoadedState),
    Position { start: Offset, lag: i64, details: Box<ShareDetails> },
}

/// What a coordinator knows about one share partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSummary {
    pub partition: TopicPartition,
    pub epoch: StateEpoch,
    /// The first unfinished offset at the last write, or `NOT_STARTED`.
    pub start: Offset,
    /// Whether a member of the group subscribes to the topic.
    pub has_members: bool,
}

impl StateSummary {
    /// The call that brings the partition's leader in line with this state.
    #[must_use]
    pub fn refresh(&self, group: &Str) -> ringlog_base::Call<ShareRequest> {
        let (is_started, has_members) = (self.start != NOT_STARTED, self.has_members);
        let op = ShareRequest::Refresh { group: group.clone(), epoch: self.epoch, is_started, has_members };
        ringlog_base::Call { partition: self.partition, op }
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
    State(ShareReply),
}
