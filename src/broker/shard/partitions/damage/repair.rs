//! Fetches the batches for the repair of a segment from the other replicas, and answers the reads with which other
//! replicas repair theirs (`docs/adr/0014-damage.md`).
//!
//! Records count as lost only when every other replica has answered that it lacks them.

use super::DAMAGED_EXTENSION;
use crate::BrokerRuntime;
use crate::message::{PeerLane, ToMetadata};
use crate::node::NodeContext;
use crate::partitions::Partitions;
use crate::partitions::set_aside::is_replica;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::{LeaderEpoch, NodeId, Offset, Origin, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::damage::is_placeholder;
use ringlog_peer::{PeerReply, PeerRequest, RangeRead, RangeReply};
use ringlog_storage::{
    DamagedLog, Fetching, RepairError, RepairSource, Salvaged, StorageError, Supplied, Wanted,
};
use ringlog_wire::batch::BatchMeta;
use std::ops::Range;
use std::rc::Rc;

/// Number of failed attempts after which the reason for a waiting repair is logged. Before that, other brokers may
/// still be starting.
const QUIET_ATTEMPTS: u32 = 5;

/// What is wrong with the log of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDamage {
    /// The partition's name, such as `orders-3`.
    pub partition: String,
    /// Whether the log waits for a repair.
    pub is_damaged: bool,
    /// The offsets that no replica had when they were found damaged.
    pub lost: Vec<Range<Offset>>,
}

impl<B: BrokerRuntime> Partitions<B> {
    /// The logs that are damaged or have lost records.
    pub(crate) fn damaged_logs(&self) -> Vec<LogDamage> {
        let mut logs = self.store.damaged_logs();
        for key in &self.table.borrow().beyond_repair {
            logs.entry(*key).or_default().is_damaged = true;
        }
        let named = |(key, DamagedLog { is_damaged, lost })| LogDamage {
            partition: self.node.name_of(key),
            is_damaged,
            lost,
        };
        logs.into_iter().map(named).collect()
    }

    pub(in crate::partitions) fn update_damage_metrics(&self) {
        let logs = self.damaged_logs();
        // An empty range stands for a lost end of unknown length, which must not look like no loss.
        let ranges = logs.iter().flat_map(|log| &log.lost);
        let lost = ranges.map(|offsets| (offsets.end - offsets.start).max(1)).sum::<i64>();
        let damaged = logs.iter().filter(|log| log.is_damaged).count();
        self.node.metrics().set_damage_state(damaged, usize::try_from(lost).unwrap_or(usize::MAX));
    }

    pub(in crate::partitions) fn handle_failed_repair(
        self: &Rc<Self>,
        key: TopicPartition,
        error: &RepairError,
        failed: u32,
    ) {
        let why = match error {
            RepairError::Stopped => return,

            RepairError::NeedsWholeLog if !self.node.is_last_replica(key) => return self.replace_log(key),
            RepairError::NeedsWholeLog => "no other replica is in sync yet".to_owned(),
            RepairError::Unanswered => "a replica that may have the records doesn't answer".to_owned(),
            RepairError::Storage(error) => {
                let is_needed = self.leads(key).is_some() || self.store.is_unopened(key);
                // Clients are better served by an undamaged replica.
                if is_needed && self.node.is_relied_on(key) && !self.node.is_last_replica(key) {
                    self.report_damage(key);
                }
                error.to_string()
            }
        };
        if failed >= QUIET_ATTEMPTS
            && let Some(suppressed) = self.node.may_log("repair")
        {
            let name = self.node.name_of(key);
            tracing::error!(partition = %name, why, suppressed, "a damaged log can't be repaired yet");
        }
    }

    /// Requests that a partition be reopened, in order with the metadata changes.
    pub(in crate::partitions) fn request_reopen(&self, key: TopicPartition) {
        let mut out = self.node.outbox();
        out.send_local(ToMetadata::Reopen(key));
        self.node.route(out);
    }

    /// Answers the read of another replica that repairs its log.
    pub(in crate::partitions) async fn answer_range_read(self: Rc<Self>, from: Origin, read: RangeRead) {
        let reply = self.read_range(read).await;
        let mut out = self.node.outbox();
        out.answer(from, PeerReply::Range(reply));
        self.node.route(out);
    }

    async fn read_range(&self, RangeRead { partition: key, offset }: RangeRead) -> RangeReply {
        let planned = self.with_replica(key, |partition| {
            let (start, end) = (partition.replica.log_start(), partition.replica.log_end());
            let log = self.reader(key);
            match offset {
                _ if log.is_truncating() => Err(RangeReply::Unavailable),
                _ if offset >= end => Err(RangeReply::Absent),
                _ if start == end => Err(RangeReply::Deleted(start)),
                // The log start offset may lie within a batch, and batches are copied whole.
                _ => Ok((log.plan_read(offset.max(start), end, READ_BYTES_MAX, true), start, end)),
            }
        });
        match planned {
            // A replica that is refetching its log may still have the batches in the renamed directory of its damaged
            // log.
            Some(Err(RangeReply::Absent)) if !self.node.is_relied_on(key) => {
                return self.salvage(key, Some(DAMAGED_EXTENSION), offset).await;
            }
            Some(Err(reply)) => return reply,
            Some(Ok((plan, start, end))) => match plan.run().await.map(|pieces| pieces.concat()) {
                Ok(bytes) => {
                    return match BatchMeta::read(&bytes).map(|first| first.base_offset) {
                        None => RangeReply::Deleted(end),
                        Some(first) if offset < start.min(first) => RangeReply::Deleted(first),
                        Some(_) => RangeReply::Batches(bytes.into()),
                    };
                }
                Err(error) if error.is_damage() => self.store.note_damage(key, &error),
                Err(_) => return RangeReply::Unavailable,
            },
            None if self.store.is_unopened(key) => {}
            None => {
                let view = self.node.view().read();
                let is_gone = view.partition(key).is_some() && !is_replica(&view, key, self.node.id());
                return if is_gone { RangeReply::Absent } else { RangeReply::Unavailable };
            }
        }
        self.salvage(key, None, offset).await
    }

    async fn salvage(&self, key: TopicPartition, set_aside_for: Option<&str>, offset: Offset) -> RangeReply {
        match self.store.salvage(key, set_aside_for, offset).await {
            Ok(Salvaged::Batches(batches)) => RangeReply::Batches(batches),
            Ok(Salvaged::Damaged(upto)) => RangeReply::Damaged(upto),
            // This log is damaged, so its end says nothing about what is committed.
            Ok(Salvaged::Absent) | Err(StorageError::Io(IoError::NotFound(_))) => {
                RangeReply::Damaged(Offset::MAX)
            }
            Err(_) => RangeReply::Unavailable,
        }
    }
}

/// The replicas on other brokers, as the source of repairs.
pub(in crate::partitions) struct OtherReplicas<B: BrokerRuntime>(
    pub(in crate::partitions) Rc<NodeContext<B>>,
);

impl<B: BrokerRuntime> OtherReplicas<B> {
    /// The other replicas, each with whether it has all acknowledged records. Complete replicas come first.
    fn others(&self, key: TopicPartition) -> Vec<(NodeId, bool)> {
        let (view, me) = (self.0.view().read(), self.0.id());
        let Some(entry) = view.partition(key) else { return Vec::new() };
        // Unregistered brokers are skipped, because an operator unregisters only a broker that won't come back.
        let others = entry.replicas.iter().filter(|id| **id != me && view.broker(**id).is_some());
        let mut others: Vec<_> =
            others.map(|id| (*id, entry.isr.contains(id) || entry.elr.contains(id))).collect();
        others.sort_by_key(|(id, is_complete)| (!view.is_active(*id), !is_complete, *id != entry.leader));
        others
    }

    async fn read(&self, from: NodeId, partition: TopicPartition, offset: Offset) -> RangeReply {
        match self.0.call(from, PeerLane::Repair, PeerRequest::Range(RangeRead { partition, offset })).await {
            Ok(PeerReply::Range(reply)) => reply,
            _ => RangeReply::Unavailable,
        }
    }

    /// Asks one replica for the wanted batches. If the replica doesn't have them, its reply is the error.
    async fn ask(
        &self,
        from: NodeId,
        key: TopicPartition,
        wanted: &Wanted<'_>,
    ) -> Result<Supplied, RangeReply> {
        let bytes = match self.read(from, key, wanted.offsets.start).await {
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
            match self.read(from, key, offset).await {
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

impl<B: BrokerRuntime> RepairSource for OtherReplicas<B> {
    fn fetch<'a>(&'a self, log: TopicPartition, wanted: &'a Wanted<'a>) -> Fetching<'a> {
        Box::pin(async move {
            let mut replies = Vec::new();
            for (replica, is_complete) in self.others(log) {
                match self.ask(replica, log, wanted).await {
                    Ok(supplied) => return Ok(supplied),
                    Err(reply) => replies.push((reply, is_complete)),
                }
            }
            decide_without_batches(&replies)
        })
    }

    fn has_whole_log(&self, log: TopicPartition) -> bool {
        !self.0.is_last_replica(log)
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
