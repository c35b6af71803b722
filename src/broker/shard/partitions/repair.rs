//! Fetches the batches for the repair of a segment from the other replicas, and answers the reads with which other
//! replicas repair theirs (`docs/internals/design/disks.md`).
//!
//! Records count as lost only when every other replica has answered that it lacks them.

use super::reader::{ReadError, Reader};
use super::set_aside::is_replica;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, NodeId, Offset, Order, Origin, TopicPartition};
use ringlog_cluster::sets_compaction;
use ringlog_io::IoError;
use ringlog_log::damage::is_placeholder;
use ringlog_peer::{PeerReply, PeerRequest, RangeRead, RangeReply};
use ringlog_shard_context::message::PeerLane;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::Replicas;
use ringlog_shard_replicas::roles::{is_last_replica, is_relied_on};
use ringlog_storage::{
    DAMAGED_EXTENSION, Fetching, Health, RepairError, RepairSource, Salvaged, StorageError, Supplied, Wanted,
};
use ringlog_wire::batch::BatchMeta;
use std::ops::Range;
use std::rc::{Rc, Weak};

/// Answers the read of another replica that repairs its log.
pub(super) async fn answer_range_read(
    replicas: Rc<Replicas>,
    reader: Rc<Reader>,
    health: Health,
    from: Origin,
    read: RangeRead,
) {
    let reply = read_range(&replicas, &reader, &health, read).await;
    replicas.node().with_outbox(|out| out.answer(from, PeerReply::Range(reply)));
}

async fn read_range(
    replicas: &Replicas,
    reader: &Reader,
    health: &Health,
    RangeRead { partition: key, offset }: RangeRead,
) -> RangeReply {
    let planned = replicas.with(key, |partition| {
        let (start, end) = (partition.replica().log().log_start(), partition.replica().log().log_end());

        match offset {
            _ if replicas.reader().marks(key).is_truncating => Err(RangeReply::Unavailable),
            _ if offset >= end => Err(RangeReply::Absent),
            _ if start == end => Err(RangeReply::Deleted(start)),
            _ => Ok(start..end),
        }
    });
    match planned {
        // A replica that is refetching its log may still have the batches in the renamed directories of its damaged
        // logs.
        Some(Err(RangeReply::Absent)) if !is_relied_on(replicas.node(), key) => {
            return salvage_set_aside(health, key, offset).await;
        }
        Some(Err(reply)) => return reply,
        Some(Ok(log)) => match reader.first_batches(key, offset.max(log.start)..log.end).await {
            Ok(batches) => return range_reply(batches, offset, log),
            Err(ReadError::Disk(error)) if error.is_damage() => {}
            Err(_) => return RangeReply::Unavailable,
        },
        None if health.is_unopened(key) => {}
        None => {
            let view = replicas.node().view().read();
            let is_gone = view.partition(key).is_some() && !is_replica(&view, key, replicas.node().id());
            return if is_gone { RangeReply::Absent } else { RangeReply::Unavailable };
        }
    }
    salvage(health, key, None, offset).await.unwrap_or(RangeReply::Damaged(Offset::MAX))
}

/// The reply of a copy with the offsets `held`, whose first batches from `offset` on were read.
fn range_reply(batches: Option<Bytes>, offset: Offset, held: Range<Offset>) -> RangeReply {
    let Some(batches) = batches else { return RangeReply::Deleted(held.end) };
    match BatchMeta::read(&batches) {
        // The start offset may lie within a batch, and batches are copied whole.
        Some(first) if offset < held.start.min(first.base_offset) => RangeReply::Deleted(first.base_offset),
        _ => RangeReply::Batches(batches),
    }
}

/// Asks the damaged logs in the order of their numbers (`set_aside_numbered`).
async fn salvage_set_aside(health: &Health, key: TopicPartition, offset: Offset) -> RangeReply {
    let (mut reason, mut number, mut upto) = (DAMAGED_EXTENSION.to_owned(), 1_u64, Offset::MAX);
    loop {
        match salvage(health, key, Some(&reason), offset).await {
            Some(RangeReply::Damaged(end)) => upto = upto.min(end),
            Some(reply) => return reply,
            None => return RangeReply::Damaged(upto),
        }
        number += 1;
        reason = format!("{DAMAGED_EXTENSION}-{number}");
    }
}

/// `None` if the log has no directory.
async fn salvage(
    health: &Health,
    key: TopicPartition,
    set_aside_for: Option<&str>,
    offset: Offset,
) -> Option<RangeReply> {
    Some(match health.salvage(key, set_aside_for, offset).await {
        Ok(Salvaged::Batches(batches)) => RangeReply::Batches(batches),
        Ok(Salvaged::Damaged(upto)) => RangeReply::Damaged(upto),
        // This log is damaged, so its end says nothing about what is committed.
        Ok(Salvaged::Absent) => RangeReply::Damaged(Offset::MAX),
        Err(StorageError::Io(IoError::NotFound(_))) => return None,
        Err(_) => RangeReply::Unavailable,
    })
}

/// The replicas on other brokers, and the object store, as the source of repairs.
pub(super) struct OtherCopies {
    pub(super) node: Rc<NodeContext>,
    pub(super) reader: Weak<Reader>,
}

impl OtherCopies {
    /// The other replicas, each with whether it has all acknowledged records. Complete replicas come first.
    fn others(&self, key: TopicPartition) -> Vec<(NodeId, bool)> {
        let (view, me) = (self.node.view().read(), self.node.id());
        let Some(entry) = view.partition(key) else { return Vec::new() };
        // Unregistered brokers are skipped, because an operator unregisters only a broker that won't come back.
        let others = entry.replicas.iter().filter(|id| **id != me && view.broker(**id).is_some());
        let mut others: Vec<_> =
            others.map(|id| (*id, entry.isr.contains(id) || entry.elr.contains(id))).collect();
        others.order_by_key(|(id, is_complete)| (!view.is_active(*id), !is_complete, *id != entry.leader));
        others
    }

    /// Answers for the object store as a replica would.
    async fn read_store(&self, key: TopicPartition, offset: Offset) -> RangeReply {
        let head = self.node.view().read().tier().head(key);
        let Some((head, reader)) = head.zip(self.reader.upgrade()) else { return RangeReply::Unavailable };
        match reader.first_uploaded_batches(key, offset.max(head.start)..head.end()).await {
            Ok(batches) => range_reply(batches, offset, head.start..head.end()),
            // The object may come back, so no record is given up for this error.
            Err(_) => RangeReply::Unavailable,
        }
    }

    async fn read_replica(&self, from: NodeId, partition: TopicPartition, offset: Offset) -> RangeReply {
        match self
            .node
            .call(from, PeerLane::Repair, PeerRequest::Range(RangeRead { partition, offset }))
            .await
        {
            Ok(PeerReply::Range(reply)) => reply,
            _ => RangeReply::Unavailable,
        }
    }

    /// Asks one copy for the wanted batches. If the copy doesn't have them, its reply is the error.
    async fn ask(
        wanted: &Wanted<'_>,
        read: impl AsyncFn(Offset) -> RangeReply,
    ) -> Result<Supplied, RangeReply> {
        let bytes = match read(wanted.offsets.start).await {
            RangeReply::Batches(bytes) => bytes,
            reply => return Err(reply),
        };
        let batches = wanted.select(bytes.clone());
        if batches.is_empty() {
            return Err(match BatchMeta::read(&bytes) {
                Some(first) if first.base_offset > wanted.offsets.start => {
                    RangeReply::Deleted(first.base_offset)
                }
                Some(first) if is_placeholder(&first) => RangeReply::Damaged(first.last_offset() + 1),
                _ => RangeReply::Absent,
            });
        }
        // The anchor is an offset next to the damage whose leader epoch shows whether the logs match. It needn't be
        // fetched if the first batch has the same epoch, because an epoch has a single leader.
        let is_needed = |(_, epoch): &(Offset, LeaderEpoch)| batches[0].0.leader_epoch != *epoch;
        if let Some((offset, epoch)) = wanted.anchor.filter(is_needed) {
            match read(offset).await {
                RangeReply::Batches(bytes)
                    if BatchMeta::read(&bytes).is_some_and(|it| it.leader_epoch == epoch) => {}
                RangeReply::Deleted(_) => {}
                // The other replica will repair its damaged batch from this replica, and can answer afterwards.
                RangeReply::Unavailable | RangeReply::Damaged(_) => return Err(RangeReply::Unavailable),
                _ => return Err(RangeReply::Absent),
            }
        }
        Ok(Supplied::Batches(batches))
    }
}

impl RepairSource for OtherCopies {
    fn fetch<'a>(&'a self, log: TopicPartition, wanted: &'a Wanted<'a>) -> Fetching<'a> {
        Box::pin(async move {
            let mut replies = Vec::new();
            for (replica, is_complete) in self.others(log) {
                match Self::ask(wanted, async |offset| self.read_replica(replica, log, offset).await).await {
                    Ok(supplied) => return Ok(supplied),
                    Err(reply) => replies.push((reply, is_complete)),
                }
            }
            let (view, is_deleted) =
                (self.node.view(), |it: &(RangeReply, bool)| matches!(it.0, RangeReply::Deleted(_)));
            let is_uploaded = view.read().tier().head(log).is_some_and(|it| wanted.offsets.start < it.end());
            let is_compacted =
                view.read().topic_by_id(log.topic).is_some_and(|it| sets_compaction(&it.configs));
            // The store may still have what compaction has removed. But local retention deletes no record of the partition.
            if is_uploaded && !(is_compacted && replies.iter().any(is_deleted)) {
                replies.retain(|it| !is_deleted(it));
                match Self::ask(wanted, async |offset| self.read_store(log, offset).await).await {
                    Ok(supplied) => return Ok(supplied),
                    Err(reply) => replies.push((reply, true)),
                }
            }
            decide_without_batches(&replies)
        })
    }

    fn has_whole_log(&self, log: TopicPartition) -> bool {
        !is_last_replica(&self.node, log)
    }
}

/// Decides what to do about offsets for which no other replica has sent batches. Each reply is paired with whether its
/// replica has all acknowledged records.
fn decide_without_batches(replies: &[(RangeReply, bool)]) -> Result<Supplied, RepairError> {
    let (mut deleted, mut damaged) = (None, Offset::MAX);
    for (reply, _) in replies {
        match reply {
            RangeReply::Deleted(upto) => deleted = deleted.max(Some(*upto)),
            RangeReply::Damaged(upto) => damaged = damaged.min(*upto),
            _ => {}
        }
    }
    if let Some(upto) = deleted {
        return Ok(Supplied::Removed(upto));
    }
    if replies.contains(&(RangeReply::Absent, true)) {
        // The damaged batches were never committed.
        return Err(RepairError::NeedsWholeLog);
    }
    if replies.iter().any(|(reply, _)| *reply == RangeReply::Unavailable) {
        return Err(RepairError::Unanswered);
    }
    Ok(Supplied::Lost(damaged))
}

#[cfg(test)]
mod tests {
    use super::RangeReply::{Absent, Damaged, Deleted, Unavailable};
    use super::*;

    #[test]
    fn records_are_lost_only_if_every_replica_lacks_them() {
        let decide = |replies: &[(RangeReply, bool)]| format!("{:?}", decide_without_batches(replies));
        assert_eq!(decide(&[(Damaged(9), true), (Damaged(7), true), (Absent, false)]), "Ok(Lost(7))");
        assert_eq!(decide(&[(Damaged(9), true), (Unavailable, false)]), "Err(Unanswered)");
        assert_eq!(decide(&[(Absent, true), (Damaged(9), true)]), "Err(NeedsWholeLog)");
        assert_eq!(decide(&[(Unavailable, true), (Deleted(5), false)]), "Ok(Removed(5))");
    }
}
