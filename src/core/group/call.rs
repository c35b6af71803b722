//! Requests to a group coordinator and its responses, which wrap Kafka's own messages. They are sent between the shard
//! that has the client connection and the shard that owns the group's partition.

use crate::streams::{StreamsHeartbeat, StreamsHeartbeatReply};
pub use ringlog_base::ReplyTo;
use ringlog_base::memory::Holder;
use ringlog_base::{Call, ErrorCode, TransactionGuard};
use ringlog_share::call::{GroupAction, ShareGroupOp, ShareGroupReply};
use ringlog_wire::Str;
use ringlog_wire::generated::delete_groups_response::DeletableGroupResult;
use ringlog_wire::generated::describe_groups_response::DescribedGroup;
use ringlog_wire::generated::list_groups_response::ListedGroup;
use ringlog_wire::generated::offset_fetch_request::OffsetFetchRequestGroup;
use ringlog_wire::generated::offset_fetch_response::OffsetFetchResponseGroup;
use ringlog_wire::generated::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, SyncGroupRequest, SyncGroupResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

/// A member's client, as shown by DescribeGroups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientIdentity {
    /// The `client.id`.
    pub id: Str,
    /// The address in Kafka's notation: `/127.0.0.1`.
    pub host: Str,
    /// The authenticated principal, such as `User:alice`. It is neither shown nor stored.
    pub principal: Str,
}

/// A request to the coordinator of one partition of `__consumer_offsets`.
pub type GroupCall = Call<GroupOp>;

/// An operation that a group coordinator performs.
#[derive(Clone, Debug)]
pub enum GroupOp {
    Join {
        request: JoinGroupRequest,
        /// The JoinGroup version. From version 4 on, a new member must rejoin with the ID that it is given. From
        /// version 9 on, the leader may be told to skip the assignment.
        version: i16,
        client: ClientIdentity,
        /// A UUID for the member ID, in case the member doesn't have an ID yet.
        uuid: Str,
    },
    Sync(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    /// LeaveGroup, converted to the form of version 3.
    Leave(LeaveGroupRequest),
    /// OffsetCommit, with only the partitions that exist, and topics by name.
    Commit {
        request: OffsetCommitRequest,
        /// The OffsetCommit version. Some error codes differ from version 9 on.
        version: i16,
        /// The user that the memory of the offsets is billed to.
        user: Holder,
    },
    /// TxnOffsetCommit, with only the partitions that exist, and topics by name.
    CommitInTransaction {
        request: TxnOffsetCommitRequest,
        /// The TxnOffsetCommit version. Some error codes differ from version 6 on.
        version: i16,
        /// The condition that must still hold for the transaction coordinator's verification to be valid. `None` if the
        /// transaction was already open in this partition.
        guard: Option<TransactionGuard>,
        /// The user that the memory of the offsets is billed to.
        user: Holder,
    },
    /// Offsets that a mirror has read at its source, with topics by name and ID. The reply is `Commit`. A topic that the
    /// group consumes in this cluster gets NON_EMPTY_GROUP. The offset -1 deletes an offset.
    CommitMirrored {
        /// The time of the last reversal, for the topics that have had one.
        reversed_ms: ringlog_base::SortedMap<ringlog_base::TopicId, i64>,
        request: OffsetCommitRequest,
        user: Holder,
    },
    /// Moves offsets out of the records that reversals have cut from these topics. The reply is an empty `Mirrored`.
    Rewind(ringlog_base::SortedMap<Str, ReversedTopic>),
    /// Raises the offsets that a mirror has stored to the starts of their logs. The reply is `Mirrored`, with the raised
    /// offsets. A final call fails while a mirror may still store lower ones.
    RaiseMirrored {
        is_final: bool,
        log_starts: ringlog_base::SortedMap<ringlog_base::TopicPartition, i64>,
    },
    /// Keeps the offsets that a mirror has stored in these topics from expiring. The reply is `Mirrored`.
    KeepMirrored(ringlog_base::SortedSet<ringlog_base::TopicId>),
    /// Lists the states of share groups that mirrors have stored. The reply is `Mirrored`.
    ListMirroredShares,
    /// Finds out which of these groups are in use in this cluster. The reply is `Moved`.
    FindMoved(Vec<Str>),
    /// One group of an OffsetFetch, in the form of version 8.
    Fetch {
        request: OffsetFetchRequestGroup,
        /// Return UNSTABLE_OFFSET_COMMIT for partitions that have pending offsets of an open transaction (KIP-447).
        stable: bool,
    },
    /// One group of a DescribeGroups.
    Describe {
        group: Str,
        /// The DescribeGroups version. From version 6 on, an unknown group is an error.
        version: i16,
    },
    /// ListGroups, for the groups of this partition.
    List {
        /// The group states to list, in lower case; empty for all states.
        states: Vec<Str>,
        /// The group types to list, in lower case; empty for all types.
        types: Vec<Str>,
    },
    /// One group of a DeleteGroups.
    Delete {
        group: Str,
    },
    ConsumerHeartbeat {
        request: ConsumerGroupHeartbeatRequest,
        /// The ConsumerGroupHeartbeat version. Only version 0 lets the member omit its ID.
        version: i16,
        client: ClientIdentity,
        /// A UUID for the member ID, in case the member doesn't have an ID yet.
        uuid: Str,
    },
    /// One group of a ConsumerGroupDescribe.
    ConsumerDescribe {
        group: Str,
    },
    /// OffsetDelete, with only the partitions that exist.
    DeleteOffsets(OffsetDeleteRequest),
    Share(ShareGroupOp),
    StreamsHeartbeat(Box<StreamsHeartbeat>),
    /// One group of a StreamsGroupDescribe.
    StreamsDescribe {
        group: Str,
    },
}

/// A group coordinator's response to a `GroupOp`.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupReply {
    /// The response to any request that failed as a whole: the coordinator isn't here (16), is loading (14), or can't
    /// make records durable (15). The request may have been applied.
    Failed(ErrorCode),
    Join(JoinGroupResponse),
    Sync(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    Leave(LeaveGroupResponse),
    Commit(OffsetCommitResponse),
    CommitInTransaction(TxnOffsetCommitResponse),
    Fetch(OffsetFetchResponseGroup),
    Described(DescribedGroup),
    Listed(Vec<ListedGroup>),
    Deleted(DeletableGroupResult),
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse),
    ConsumerDescribed(ringlog_wire::generated::consumer_group_describe_response::DescribedGroup),
    OffsetsDeleted(OffsetDeleteResponse),
    /// The groups and partitions that have an offset from a mirror.
    Mirrored(Vec<(Str, ringlog_base::TopicPartition)>),
    /// Groups, each with a topic that it has consumed and that is no copy, or with `None` because it has working members.
    Moved(Vec<(Str, Option<ringlog_base::TopicId>)>),
    /// Also the response to `Delete`, if that has deleted a share group.
    Share(ShareGroupReply),
    StreamsHeartbeat(Box<StreamsHeartbeatReply>),
    StreamsDescribed(Box<ringlog_wire::generated::streams_group_describe_response::DescribedGroup>),
}

/// The last reversal of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReversedTopic {
    pub id: ringlog_base::TopicId,
    pub at_ms: i64,
    /// For each partition, the offset from which its records were replaced, and its last leader epoch before the reversal.
    pub shared_ends: Vec<(ringlog_base::Offset, i32)>,
    /// The end offset of each partition if the topic is failing over; otherwise empty.
    pub log_ends: Vec<ringlog_base::Offset>,
}

impl GroupOp {
    /// The group that the request may create or enlarge, and the user that the memory is charged to.
    pub(super) fn claim(&self) -> Option<(&Str, Holder)> {
        match self {
            GroupOp::Join { request, client, .. } => {
                Some((&request.group_id, Holder::named(&client.principal)))
            }
            GroupOp::ConsumerHeartbeat { request, client, .. } => {
                Some((&request.group_id, Holder::named(&client.principal)))
            }
            GroupOp::Commit { request, user, .. } | GroupOp::CommitMirrored { request, user, .. } => {
                Some((&request.group_id, *user))
            }
            GroupOp::CommitInTransaction { request, user, .. } => Some((&request.group_id, *user)),
            GroupOp::Share(ShareGroupOp { group, user, .. }) => Some((group, (*user)?)),
            GroupOp::StreamsHeartbeat(it) => {
                Some((&it.request.group_id, Holder::named(&it.client.principal)))
            }
            _ => None,
        }
    }

    /// Whether the request never writes a record. Such a request is answered even while the partition can't be written.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        matches!(
            self,
            GroupOp::Heartbeat(_)
                | GroupOp::Fetch { .. }
                | GroupOp::Describe { .. }
                | GroupOp::ConsumerDescribe { .. }
                | GroupOp::StreamsDescribe { .. }
                | GroupOp::List { .. }
                | GroupOp::ListMirroredShares
                | GroupOp::FindMoved(_)
                | GroupOp::Share(ShareGroupOp {
                    action: GroupAction::Describe | GroupAction::ListOffsets,
                    ..
                })
        )
    }
}
