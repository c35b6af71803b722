//! Repairs damaged segments with batches from the other replicas, one segment at a time, and answers the reads with
//! which other replicas repair theirs (`docs/adr/0014-damage.md`).
//!
//! A partition is served during a repair, except for the damaged batches. Only damage in the part that recovery scans
//! keeps a log closed until it is repaired, because the state of producers and transactions depends on those batches.
//!
//! Records count as lost only when every other replica has answered that it lacks them.

use super::DAMAGED_EXTENSION;
use crate::message::{PeerLane, ToMetadata};
use crate::notify::Notify;
use crate::partitions::Partitions;
use crate::partitions::partition::PartitionState;
use crate::partitions::set_aside::is_replica;
use crate::{BrokerRuntime, FilesOf};
use futures_lite::future::or;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::{LeaderEpoch, NodeId, Offset, Origin, TopicPartition};
use ringlog_cluster::MetadataVersion;
use ringlog_io::{IoError, World};
use ringlog_log::damage::is_placeholder;
use ringlog_peer::{PeerReply, PeerRequest, RangeRead, RangeReply};
use ringlog_storage::StorageError;
use ringlog_storage::log::{
    BatchSource, DamagedSegment, RepairError, RepairJob, RepairedSegment, Salvaged, Supplied, Wanted,
    create_durable_dir, salvage,
};
use ringlog_wire::batch::BatchMeta;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The pause after a failed attempt doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Failed attempts after which the log says why a repair waits. Other brokers may still be starting before that.
const QUIET_ATTEMPTS: u32 = 5;

/// How often a repair that waits checks whether it has to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The damaged logs of a shard.
#[derive(Default)]
pub(in crate::partitions) struct Repairs {
    /// For each log, the time of its next attempt and the number of failed ones.
    due: RefCell<BTreeMap<TopicPartition, (Duration, u32)>>,
    pub(in crate::partitions) unopened: RefCell<BTreeMap<TopicPartition, Unopened>>,
    /// Replicas that are being reported to the active controller.
    pub(in crate::partitions) reporting: RefCell<BTreeSet<TopicPartition>>,
    current: Cell<Option<TopicPartition>>,
    scheduled: Notify,
    ended: Notify,
}

/// A damaged log that recovery couldn't open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::partitions) enum Unopened {
    NeedsRepair(Box<DamagedSegment>),
    /// The next attempt may succeed.
    MayBeRecovered,
    MustBeRefetched,
}

impl Repairs {
    pub(in crate::partitions) fn schedule(&self, key: TopicPartition) {
        self.due.borrow_mut().entry(key).or_default();
        self.scheduled.notify();
    }

    /// Whether a log waits for a repair, or is being repaired.
    pub(in crate::partitions) fn is_due(&self, key: TopicPartition) -> bool {
        self.current.get() == Some(key) || self.due.borrow().contains_key(&key)
    }

    pub(in crate::partitions) async fn wait_for_all(&self) {
        self.ended.until(|| self.current.get().is_none()).await;
    }

    /// Waits until no repair writes to the files of a partition.
    pub(in crate::partitions) async fn wait_for(&self, key: TopicPartition) {
        self.ended.until(|| self.current.get() != Some(key)).await;
    }
}

/// What is wrong with the log of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDamage {
    /// The partition's name, such as `orders-3`.
    pub partition: String,
    /// The log waits for a repair.
    pub is_damaged: bool,
    /// The offsets that no replica had when they were found damaged.
    pub lost: Vec<Range<Offset>>,
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Has the segment repaired in which a read has found damage.
    pub(in crate::partitions) fn note_damage(&self, key: TopicPartition, error: &StorageError) {
        let mut table = self.table.borrow_mut();
        if table.partitions.get_mut(&key).is_some_and(|partition| partition.log.note_damage(error)) {
            self.begin_repair(key, error);
        }
    }

    /// Reports damage that is news, and makes the repair of its log due.
    pub(in crate::partitions) fn begin_repair(&self, key: TopicPartition, error: &StorageError) {
        let name = self.node.name_of(key);
        tracing::error!(partition = %name, %error, "a log is damaged; repairing it");
        self.node.metrics().count_damage();
        self.repairs.schedule(key);
    }

    /// The logs that are damaged or have lost records.
    pub(crate) fn damaged_logs(&self) -> Vec<LogDamage> {
        let (table, unopened) = (self.table.borrow(), self.repairs.unopened.borrow());
        let open = table.partitions.iter().filter_map(|(key, partition)| {
            let is_damaged = partition.damaged || self.repairs.is_due(*key);
            (is_damaged || !partition.log.lost().is_empty()).then_some((
                *key,
                is_damaged,
                partition.log.lost(),
            ))
        });
        let all = open.chain(unopened.keys().map(|key| (*key, true, &[][..])));
        all.map(|(key, is_damaged, lost)| LogDamage {
            partition: self.node.name_of(key),
            is_damaged,
            lost: lost.to_vec(),
        })
        .collect()
    }

    pub(in crate::partitions) fn update_damage_metrics(&self) {
        let logs = self.damaged_logs();
        let lost =
            logs.iter().flat_map(|log| &log.lost).map(|offsets| offsets.end - offsets.start).sum::<i64>();
        let damaged = logs.iter().filter(|log| log.is_damaged).count();
        self.node.metrics().set_damage_state(damaged, usize::try_from(lost).unwrap_or(usize::MAX));
    }

    /// Repairs logs until the shard ends.
    pub(in crate::partitions) async fn repair_task(self: Rc<Self>) {
        let (repairs, world) = (&self.repairs, self.node.world());
        while !self.node.is_draining() {
            let next = repairs.due.borrow().iter().map(|(key, (at, failed))| (*at, *key, *failed)).min();
            let Some((at, key, failed)) = next else {
                repairs.scheduled.notified().await;
                continue;
            };
            if at > world.mono() {
                or(world.sleep(at - world.mono()), repairs.scheduled.notified()).await;
                continue;
            }
            repairs.due.borrow_mut().remove(&key);
            repairs.current.set(Some(key));
            let outcome = Repair { partitions: &self, key }.run().await;
            repairs.current.set(None);
            repairs.ended.notify();
            if let Err(error) = outcome {
                let pause = (PAUSE_MIN * (1 << failed.min(8))).min(PAUSE_MAX);
                repairs.due.borrow_mut().insert(key, (world.mono() + pause, failed + 1));
                self.handle_failed_repair(key, &error, failed);
            }
        }
    }

    fn handle_failed_repair(self: &Rc<Self>, key: TopicPartition, error: &RepairError, failed: u32) {
        let why = match error {
            RepairError::Stopped => return,
            RepairError::Storage(error @ StorageError::Io(IoError::Failed { .. })) => {
                return self.fail_log_dir(error);
            }
            RepairError::NeedsWholeLog if !self.is_last_replica(key) => return self.replace_log(key),
            RepairError::NeedsWholeLog => "no other replica is in sync yet".to_owned(),
            // Builds of the first version answer no reads of a repair.
            RepairError::Unanswered
                if failed >= QUIET_ATTEMPTS
                    && self.node.view().read().metadata_version() < MetadataVersion::V2
                    && !self.is_last_replica(key) =>
            {
                return self.replace_log(key);
            }
            RepairError::Unanswered => "a replica that may have the records doesn't answer".to_owned(),
            RepairError::Storage(error) => {
                let is_needed =
                    self.leads(key).is_some() || self.repairs.unopened.borrow().contains_key(&key);
                // Clients are better off with a replica that is whole.
                if is_needed && self.is_relied_on(key) && !self.is_last_replica(key) {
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

    /// Has a partition opened again, in order with the changes of the metadata.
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
            match offset {
                _ if partition.log.is_truncating() => Err(RangeReply::Unavailable),
                _ if offset >= end => Err(RangeReply::Absent),
                _ if start == end => Err(RangeReply::Deleted(start)),
                // The log start offset may lie within a batch, and batches are copied whole.
                _ => Ok((partition.log.plan_read(offset.max(start), end, READ_BYTES_MAX, true), start, end)),
            }
        });
        let dir = self.partition_dir(key);
        match planned {
            // A replica that fetches its log again may have the batches in the log that it has set aside.
            Some(Err(RangeReply::Absent)) if !self.is_relied_on(key) => {
                return self.salvage(&dir.with_extension(DAMAGED_EXTENSION), offset).await;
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
                Err(error) if error.is_damage() => self.note_damage(key, &error),
                Err(_) => return RangeReply::Unavailable,
            },
            None if self.repairs.unopened.borrow().contains_key(&key) => {}
            None => {
                let view = self.node.view().read();
                let is_gone = view.partition(key).is_some() && !is_replica(&view, key, self.node.id());
                return if is_gone { RangeReply::Absent } else { RangeReply::Unavailable };
            }
        }
        self.salvage(&dir, offset).await
    }

    async fn salvage(&self, dir: &Path, offset: Offset) -> RangeReply {
        match salvage(self.node.world().files(), dir, offset).await {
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

/// One attempt to repair a log.
struct Repair<'a, B: BrokerRuntime> {
    partitions: &'a Partitions<B>,
    key: TopicPartition,
}

impl<B: BrokerRuntime> Repair<'_, B> {
    async fn run(&self) -> Result<(), RepairError> {
        let (partitions, key) = (self.partitions, self.key);
        let files = partitions.node.world().files();
        let unopened = partitions.repairs.unopened.borrow().get(&key).cloned();
        if let Some(Unopened::NeedsRepair(segment)) = unopened {
            let job = RepairJob::new(files, *segment);
            let repaired = job.run(self).await?;
            repaired.segment.rename_into_place().await?;
            self.report(&job, &repaired.lost, repaired.copied_bytes);
            partitions
                .repairs
                .unopened
                .borrow_mut()
                .entry(key)
                .and_modify(|log| *log = Unopened::MayBeRecovered);
            partitions.request_reopen(key);
        } else if partitions.with_replica(key, |partition| partition.state != PartitionState::Offline)
            == Some(true)
        {
            // The whole directory may have been removed.
            create_durable_dir(files, &partitions.partition_dir(key)).await?;
            partitions.request_checkpoint(key);
            while let Some(job) = self.next_job().await? {
                let repaired = job.run(self).await?;
                self.replace_segment(&job, repaired).await?;
            }
        }
        Ok(())
    }

    /// Waits until the next damaged segment is closed and written, and no compaction reads it. `None` if there is none.
    async fn next_job(&self) -> Result<Option<RepairJob<FilesOf<B>>>, RepairError> {
        let (partitions, key) = (self.partitions, self.key);
        loop {
            {
                let mut table = partitions.table.borrow_mut();
                let partition = table.partitions.get_mut(&key);
                let Some(partition) = partition.filter(|partition| partition.log.damage().is_some()) else {
                    return Ok(None);
                };
                if partition.state != PartitionState::Online {
                    return Err(RepairError::Stopped);
                }
                partition.log.close_damaged_segment(partitions.node.world().wall_ms());
                if let Some(job) = partition.log.repair_job()
                    && partitions.compacting.get() != Some(key)
                {
                    return Ok(Some(job));
                }
            }
            if self.is_stopped() {
                return Err(RepairError::Stopped);
            }
            partitions.request_file_write(key);
            partitions.node.world().sleep(POLL_INTERVAL).await;
        }
    }

    async fn replace_segment(
        &self,
        job: &RepairJob<FilesOf<B>>,
        RepairedSegment { segment, copied_bytes, lost }: RepairedSegment<FilesOf<B>>,
    ) -> Result<(), RepairError> {
        let (table, key) = (&self.partitions.table, self.key);
        let begins = !self.is_stopped()
            && table.borrow_mut().partitions.get_mut(&key).is_some_and(|it| it.log.begin_replacing(&segment));
        if !begins {
            return Err(RepairError::Stopped);
        }
        let outcome = segment.rename_into_place().await;
        if let Some(partition) = table.borrow_mut().partitions.get_mut(&key) {
            partition.log.end_replacing(outcome.is_ok().then_some(segment));
            partition.log.note_lost(&lost);
        }
        outcome?;
        self.report(job, &lost, copied_bytes);
        self.partitions.request_checkpoint(key);
        Ok(())
    }

    fn report(&self, job: &RepairJob<FilesOf<B>>, lost: &[Range<Offset>], copied_bytes: u64) {
        let node = &self.partitions.node;
        let (name, file) = (node.name_of(self.key), job.path().display());
        for Range { start: from, end: upto } in lost {
            tracing::error!(partition = %name, from, upto, "records are lost: no other replica has them");
        }
        tracing::warn!(partition = %name, %file, copied_bytes, "a damaged segment was written anew");
        node.metrics().count_repair(copied_bytes);
    }

    /// The other replicas, each with whether it has all acknowledged records. Those that do come first.
    fn others(&self) -> Vec<(NodeId, bool)> {
        let (view, me) = (self.partitions.node.view().read(), self.partitions.node.id());
        let Some(entry) = view.partition(self.key) else { return Vec::new() };
        // An operator unregisters a broker that won't come back.
        let others = entry.replicas.iter().filter(|id| **id != me && view.broker(**id).is_some());
        let mut others: Vec<_> =
            others.map(|id| (*id, entry.isr.contains(id) || entry.elr.contains(id))).collect();
        others.sort_by_key(|(id, is_complete)| (!view.is_active(*id), !is_complete, *id != entry.leader));
        others
    }

    async fn read(&self, from: NodeId, offset: Offset) -> Result<RangeReply, RepairError> {
        let node = &self.partitions.node;
        let request = PeerRequest::Range(RangeRead { partition: self.key, offset });
        let replied = async {
            Ok(match node.call(from, PeerLane::Repair, request).await {
                Ok(PeerReply::Range(reply)) => reply,
                _ => RangeReply::Unavailable,
            })
        };
        let stopped = async {
            while !self.is_stopped() {
                node.world().sleep(POLL_INTERVAL).await;
            }
            Err(RepairError::Stopped)
        };
        or(replied, stopped).await
    }

    /// Asks one replica for the wanted batches. The inner error is its reply if it has none.
    async fn ask(
        &self,
        from: NodeId,
        wanted: &Wanted<'_>,
    ) -> Result<Result<Supplied, RangeReply>, RepairError> {
        let bytes = match self.read(from, wanted.offsets.start).await? {
            RangeReply::Batches(bytes) => bytes,
            reply => return Ok(Err(reply)),
        };
        let batches = wanted.select(bytes.clone());
        if batches.is_empty() {
            return Ok(Err(match BatchMeta::read(&bytes) {
                Some(first) if first.base_offset > wanted.offsets.start => {
                    RangeReply::Deleted(first.base_offset)
                }
                Some(first) if is_placeholder(&first) => RangeReply::Damaged(first.last_offset() + 1),
                _ => RangeReply::Absent,
            }));
        }
        // An epoch has a single leader, so a batch of the anchor's epoch shows as much as the anchor.
        let is_needed = |(_, epoch): &(Offset, LeaderEpoch)| batches[0].0.leader_epoch != *epoch;
        if let Some((offset, epoch)) = wanted.anchor.filter(is_needed) {
            match self.read(from, offset).await? {
                RangeReply::Batches(bytes)
                    if BatchMeta::read(&bytes).is_some_and(|it| it.leader_epoch == epoch) => {}
                RangeReply::Deleted(_) => {}
                // The other replica gets its damaged batch from this one, and can answer then.
                RangeReply::Unavailable | RangeReply::Damaged(_) => return Ok(Err(RangeReply::Unavailable)),
                _ => return Ok(Err(RangeReply::Absent)),
            }
        }
        Ok(Ok(Supplied::Batches(batches)))
    }
}

impl<B: BrokerRuntime> BatchSource for Repair<'_, B> {
    async fn fetch(&self, wanted: &Wanted<'_>) -> Result<Supplied, RepairError> {
        let mut replies = Vec::new();
        for (replica, is_complete) in self.others() {
            match self.ask(replica, wanted).await? {
                Ok(supplied) => return Ok(supplied),
                Err(reply) => replies.push((reply, is_complete)),
            }
        }
        decide_without_batches(&replies)
    }

    fn is_stopped(&self) -> bool {
        let (partitions, key) = (self.partitions, self.key);
        let is_in_service = partitions.with_replica(key, |partition| {
            partition.state != PartitionState::Offline && !partition.log.is_truncating()
        });
        let is_wanted =
            is_in_service.unwrap_or_else(|| partitions.repairs.unopened.borrow().contains_key(&key));
        !is_wanted || partitions.node.is_draining()
    }

    fn has_whole_log(&self) -> bool {
        !self.partitions.is_last_replica(self.key)
    }
}

/// Decides about offsets for which no other replica has sent batches. Each reply comes with whether its replica has all
/// acknowledged records.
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
