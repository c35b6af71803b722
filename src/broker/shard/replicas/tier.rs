//! What a replica may delete and compact, by its partition's head in the metadata.
//!
//! The storage engine knows only the local log, and applies the local retention. The log start offset that clients see is
//! the head's.

use super::bootstrap::Bootstrap;
use crate::effects::PendingEffects;
use crate::partition::Partition;
use crate::replicas::{Replicas, move_log_start};
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use ringlog_cluster::{TierCommand, TierHead};
use ringlog_replica::ReplicaEvent;
use ringlog_storage::LogContents;

/// The settings of a tiered topic that the storage engine doesn't have.
#[derive(Clone, Copy, Debug, Default)]
pub struct TierConf {
    /// The total retention.
    pub retention_ms: Option<i64>,
    pub retention_bytes: Option<u64>,
    pub is_copy_disabled: bool,
}

#[derive(Default)]
pub struct TierState {
    /// Must change in the same step as the log's settings, or the local retention would delete what isn't uploaded.
    pub conf: Option<TierConf>,
    head: Option<Box<TierHead>>,
    /// The replica has found its records below this offset in the store, when they were due for deletion.
    pub found_end: Offset,
    /// A restore may need the replaced values from this offset on, because they are groups' positions.
    pub history_start: Offset,
    /// The leader uploads its compacted log anew.
    pub is_rewriting: bool,
    /// The leader epoch in which an audit has found the store's copy of the compacted log damaged, until an upload replaces it.
    pub copy_lost_in: Option<LeaderEpoch>,
    /// The store's copy of the compacted log has to be replaced, although its index is sound.
    pub is_copy_stale: bool,
    /// The next upload replaces the first block, whose front is deleted.
    pub cuts_first_block: bool,
    /// No upload begins while the index is being rebuilt.
    pub is_being_repaired: bool,
    /// How often compaction has made the replica forget aborted transactions.
    pub compactions: u32,
    /// The start that the leader of a mirrored partition has requested for its head, until it may ask again.
    pub requested_start: Option<Offset>,
    /// The bytes that the leader could upload now.
    pub waiting_bytes: u64,
    pub bootstrap: Bootstrap,
}

impl TierState {
    pub fn head(&self) -> Option<&TierHead> {
        self.head.as_deref()
    }

    /// Retention deletes only records below this offset: those that a restore would find, and those that were deleted.
    pub fn deletable_end(&self) -> Offset {
        match self.head() {
            Some(head) => head.restorable_end.min(self.found_end).max(head.start),
            None if self.conf.is_some() => 0,
            None => Offset::MAX,
        }
    }

    /// Compaction works only below this offset, so that the store gets every tombstone of a value that it has.
    pub fn compactable_end(&self, local_start: Offset) -> Offset {
        self.head().map_or(Offset::MAX, |head| {
            if self.is_rewriting || head.start < local_start { 0 } else { head.end().min(self.history_start) }
        })
    }
}

/// Tells a replica of its partition's head, and frees what the head allows.
pub fn follow_head(replicas: &Replicas, partition: &mut Partition, pending: &mut PendingEffects) {
    let key = partition.key();
    let head = replicas.node().view().read().tier().head(key);
    if head.as_ref() == partition.tier().head() {
        return;
    }
    let before = std::mem::replace(&mut partition.tier_mut().head, head.map(Box::new));
    let found_end = partition.tier().found_end.min(head.map_or(0, |it| it.end()));
    partition.tier_mut().found_end = found_end;
    let offsets = head.map(|it| it.start..it.end());
    // A step makes the replica active, and the head of a quiet partition gets a new time in each interval.
    if offsets != before.map(|it| it.start..it.end()) {
        partition.step(ReplicaEvent::Tiered { offsets }, pending);
    }
    let Some(head) = head.filter(|_| !replicas.reader().marks(key).is_truncating) else { return };
    move_log_start(replicas, partition, head.start.min(partition.high_watermark()), pending);
    if replicas.reader().expired_at_ms(key, partition.deletable_end()).is_some() {
        replicas.writer().request_retention(key);
    }
}

/// Moves the start of a tiered partition in the metadata, where every later leader finds it. Returns the new start.
pub async fn delete_records(
    replicas: &Replicas,
    key: TopicPartition,
    leader_epoch: LeaderEpoch,
    before: Offset,
) -> Result<Offset, ErrorCode> {
    match replicas
        .node()
        .tier_command(TierCommand::DeleteRecords { partition: key, leader_epoch, before })
        .await
    {
        Err(refusal) if refusal.error == ErrorCode::NotLeaderOrFollower => Err(refusal.error),
        Err(_) => Err(ErrorCode::RequestTimedOut),
        Ok(()) => replicas.change_in_task(|table, pending| {
            let partition = table.get_mut(key).ok_or(ErrorCode::NotLeaderOrFollower)?;
            follow_head(replicas, partition, pending);
            Ok(partition.replica().log().earliest())
        }),
    }
}
