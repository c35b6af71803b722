//! The requests that members of both group protocols have in common, and the member state that they carry.

use super::workload::topic_name;
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_wire::Str;
use ringlog_wire::generated::join_group_request::JoinGroupRequestProtocol;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::sync_group_request::SyncGroupRequestAssignment;
use ringlog_wire::generated::{HeartbeatRequest, JoinGroupRequest, OffsetCommitRequest, SyncGroupRequest};

/// The session timeout is longer than the rebalance timeout, so a static member may miss a rebalance.
const SESSION_MS: i32 = 300;
pub(super) const REBALANCE_MS: i32 = 80;

/// The topic that members of a group consume.
pub(super) const TOPIC: u32 = 0;

/// The fields that identify a member in its requests.
pub(super) struct MemberState<'a> {
    pub(super) group: &'static str,
    pub(super) id: &'a Str,
    /// The `group.instance.id` of a static member.
    pub(super) instance: &'a Option<Str>,
    /// Generation ID or member epoch, depending on the protocol.
    pub(super) epoch: i32,
}

impl MemberState<'_> {
    pub(super) fn join(&self, protocol_type: &'static str, metadata: Bytes) -> JoinGroupRequest {
        JoinGroupRequest {
            group_id: self.group.into(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: REBALANCE_MS,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            protocol_type: protocol_type.into(),
            protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata }],
            ..Default::default()
        }
    }

    pub(super) fn sync(&self, assignments: Vec<SyncGroupRequestAssignment>) -> SyncGroupRequest {
        SyncGroupRequest {
            group_id: self.group.into(),
            generation_id: self.epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            assignments,
            ..Default::default()
        }
    }

    pub(super) fn heartbeat(&self) -> HeartbeatRequest {
        HeartbeatRequest {
            group_id: self.group.into(),
            generation_id: self.epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
        }
    }

    /// Builds a request that commits the next offset of each partition in `share`.
    pub(super) fn commit(&self, share: &SortedMap<i32, i64>) -> OffsetCommitRequest {
        let partition = |(index, number): (&i32, &i64)| OffsetCommitRequestPartition {
            partition_index: *index,
            committed_offset: *number + 1,
            ..Default::default()
        };
        OffsetCommitRequest {
            group_id: self.group.into(),
            generation_id_or_member_epoch: self.epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: topic_name(TOPIC).into(),
                partitions: share.iter().map(partition).collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

/// The partitions of the `nth` of `members` members.
pub(super) fn assigned_partitions(partitions: i32, nth: usize, members: usize) -> impl Iterator<Item = i32> {
    (0..partitions).filter(move |partition| usize::try_from(*partition).is_ok_and(|p| p % members == nth))
}
