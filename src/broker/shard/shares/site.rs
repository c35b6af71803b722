//! What never changes about a share partition.

use super::room::Room;
use ringlog_base::{Call, LeaderEpoch, TopicPartition};
use ringlog_shard_context::log_access::ShareLog;
use ringlog_shard_context::node::NodeContext;
use ringlog_share::ShareSettings;
use ringlog_share::call::{ShareReply, ShareRequest, StateOp};
use ringlog_wire::Str;
use std::rc::Rc;

/// A member that hasn't fetched for this long no longer keeps the leader reading ahead.
const ABSENT_MS_MAX: u64 = 60_000;

/// The group, the partition and the leader of a share partition.
pub(super) struct Site {
    pub(super) node: Rc<NodeContext>,
    pub(super) log: Rc<dyn ShareLog>,
    pub(super) room: Rc<Room>,
    pub(super) key: TopicPartition,
    pub(super) group: Str,
    pub(super) leader_epoch: LeaderEpoch,
}

impl Site {
    pub(super) fn settings(&self) -> ShareSettings {
        let view = self.node.view().read();
        ShareSettings::read(view.group_configs().get(&self.group), &self.node.settings(&view))
    }

    /// Calls the leader of a partition, on any broker.
    pub(super) async fn call(&self, partition: TopicPartition, op: ShareRequest) -> ShareReply {
        self.node.call_leaders(vec![Call { partition, op }]).await.remove(0)
    }

    /// A call to the group's coordinator.
    pub(super) fn to_group(&self, op: StateOp) -> Option<Call<ShareRequest>> {
        let op = ShareRequest::State { group: self.group.clone(), partition: self.key, op };
        Some(Call { partition: self.node.view().group_partition(&self.group)?, op })
    }

    pub(super) fn forget_absent_members(&self) {
        self.room.step(|room| room.forget_absent(self.node.now().mono_ms.saturating_sub(ABSENT_MS_MAX)));
    }
}
