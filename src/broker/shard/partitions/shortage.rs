//! Handles a lack of disk space or file descriptors.
//!
//! No acknowledged record is at risk, and the lack may be temporary. A partition whose appends can't be written rejects
//! further ones. Requests that wait for these appends get an error, although their records may still become durable:
//! they are written as soon as there is space again.
//!
//! Such a replica leaves the in-sync replicas, so that the others go on without it. It comes back when the disk has
//! ample room. The last in-sync replica stays (`docs/adr/0030-full-disks.md`).
//!
//! Reads go on, and so does everything that frees space. The metadata log and the checkpoints that DeleteRecords and
//! retention need get space from a reserve file (`reserve`). No batches are written meanwhile, because they would take
//! that space.

use super::Partitions;
use super::collected::Collected;
use super::partition::PartitionState;
use super::set_aside::is_replica;
use crate::message::{ToCoordinators, ToMetadata};
use crate::notify::Notify;
use crate::reserve::RETRY_PAUSE;
use crate::wording::PartitionList;
use crate::{BrokerRuntime, FilesOf};
use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_base::{TopicId, TopicPartition};
use ringlog_cluster::{Command, MetadataVersion};
use ringlog_io::{IoError, World};
use ringlog_replica::ReplicaEvent;
use ringlog_storage::StorageError;
use ringlog_storage::log::FlushJob;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// A disk that was full counts as full until it has this much space. The reserve file is given up in smaller steps.
const ROOM_BYTES_MIN: i64 = 4 << 20;

/// A replica that has left the ISR goes on when a twentieth of the disk is free, within these limits, and not sooner
/// than after `RETURN_PAUSE`. With less it would soon have to leave again.
const RETURN_BYTES_MIN: i64 = 8 << 20;
const RETURN_BYTES_MAX: i64 = 4 << 30;
const RETURN_PAUSE: Duration = Duration::from_secs(2);

/// A leader leaves this much later than a follower would. If all disks fill at the same time, the leader is then the
/// one that stays. A new leader that can't flush its log would never learn which records are committed.
const LEADER_DELAY: Duration = Duration::from_millis(200);

/// What a shard knows about a lack of space or file descriptors.
#[derive(Default)]
pub(super) struct Shortage {
    /// A write has run out of space, and the disk hasn't had room since.
    is_disk_full: Cell<bool>,
    /// Replicas that are stalled or couldn't be opened, and since when.
    blocked: RefCell<BTreeMap<TopicPartition, Duration>>,
    /// Logs whose recovery ran short. The next attempt must not open them like new ones.
    pub(super) unrecovered: RefCell<BTreeSet<TopicPartition>>,
    began: Notify,
}

impl Shortage {
    pub(super) fn note_error(&self, error: &StorageError) {
        if matches!(error, StorageError::Io(IoError::NoSpace(_))) {
            self.is_disk_full.set(true);
        }
    }

    /// Notes that a replica can't append, or can't be opened.
    pub(super) fn block(&self, key: TopicPartition, now: Duration) {
        self.blocked.borrow_mut().insert(key, now);
        self.began.notify();
    }

    /// Forgets the blocked replicas of a deleted topic, and returns them. Those that couldn't be opened have files too.
    pub(super) fn take_of_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        self.unrecovered.borrow_mut().retain(|key| key.topic != id);
        self.blocked.borrow_mut().extract_if(.., |key, _| key.topic == id).map(|(key, _)| key).collect()
    }
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Takes back flush jobs that ran out of space. Requests that wait for them get an error.
    pub(super) fn requeue_flush(&self, jobs: Vec<(TopicPartition, FlushJob<FilesOf<B>>)>) {
        let mut collected = Collected::default();
        let stalled = jobs.iter().map(|(key, _)| *key).collect();
        let (mut rejecting, mut cause) = (PartitionList::default(), None);
        {
            let table = &mut *self.table.borrow_mut();
            for (key, job) in jobs {
                table.dirty.small.remove(&key);
                let Some(partition) = table.partitions.get_mut(&key) else {
                    self.cache.remove_unwritten(job.bytes());
                    continue;
                };
                let shortage = job.shortage().cloned();
                shortage.iter().for_each(|error| self.shortage.note_error(error));
                table.write_behind.track(key, &mut partition.log, |log| log.requeue(job));
                if partition.state == PartitionState::Online {
                    partition.state = PartitionState::Stalled;
                    self.shortage.block(key, self.node.world().mono());
                    rejecting.add(&partition.topic, key.partition);
                    cause = cause.or(shortage);
                }
                table.stalled.insert(key);
                table.step(key, ReplicaEvent::NoSpace, &mut collected);
            }
        }
        if let (Some(error), Some(suppressed)) = (cause, self.node.may_log("appends rejected")) {
            let what = rejecting.counted("rejects", "reject");
            tracing::error!(%error, suppressed, "{what} appends until there is room: {rejecting}");
        }
        self.signals.flushed.notify();
        let mut out = self.node.outbox();
        self.forward(collected, &mut out);
        out.send_local(ToCoordinators::Stalled(stalled));
        self.node.route(out);
    }

    /// Logs that partitions accept appends again, because a flush has succeeded.
    pub(super) fn log_end_of_shortage(&self, accepting: &PartitionList) {
        if accepting.count > 0
            && let Some(suppressed) = self.node.may_log("appends accepted")
        {
            let what = accepting.counted("accepts", "accept");
            tracing::info!(suppressed, "{what} appends again: {accepting}");
        }
    }

    /// Whether batches must not be written to their files. A broker that is stopping tries anyway.
    pub(super) fn saves_space(&self) -> bool {
        self.shortage.is_disk_full.get() && !self.node.is_draining()
    }

    /// Whether replicas of this shard can't append.
    pub(crate) fn lacks_room(&self) -> bool {
        self.shortage.is_disk_full.get() || !self.shortage.blocked.borrow().is_empty()
    }

    /// Takes replicas that can't append out of the in-sync replicas, until the shard ends.
    pub(super) async fn leave_task(self: Rc<Self>) {
        loop {
            self.shortage.began.until(|| !self.shortage.blocked.borrow().is_empty()).await;
            let partitions = self.leaving();
            if let Some(broker_epoch) = self.node.broker_epoch().filter(|_| !partitions.is_empty()) {
                if let Some(suppressed) = self.node.may_log("leaving") {
                    let what = "replicas that can't append leave the in-sync replicas until there is room";
                    tracing::warn!(partitions = partitions.len(), suppressed, "{what}");
                }
                let broker = self.node.id();
                self.node.command(vec![Command::LeaveIsr { broker, broker_epoch, partitions }]).await;
            }
            self.node.world().sleep(RETRY_PAUSE).await;
        }
    }

    /// The blocked replicas that are in sync and that others can do without.
    fn leaving(&self) -> Vec<TopicPartition> {
        let (view, me, now) = (self.node.view().read(), self.node.id(), self.node.world().mono());
        if view.metadata_version() < MetadataVersion::V2 {
            return Vec::new();
        }
        let leaves = |(key, since): &(&TopicPartition, &Duration)| {
            let entry = view.partition(**key).filter(|entry| entry.can_leave_isr(me));
            entry.is_some_and(|entry| entry.leader != me || now >= **since + LEADER_DELAY)
        };
        let blocked = self.shortage.blocked.borrow();
        blocked.iter().filter(leaves).map(|(key, _)| *key).take(RECORDS_PER_PROPOSAL_MAX).collect()
    }

    /// Lets blocked replicas go on when there is room, until the shard ends.
    pub(super) async fn shortage_task(self: Rc<Self>) {
        loop {
            self.node.world().sleep(RETRY_PAUSE).await;
            if !self.lacks_room() {
                continue;
            }
            self.update_disk_space().await;
            if self.node.info().space.get().1 >= ROOM_BYTES_MIN {
                self.shortage.is_disk_full.set(false);
            }
            self.forget_unblocked();
            if !self.saves_space() {
                self.retry_blocked();
            }
        }
    }

    fn forget_unblocked(&self) {
        let (table, view) = (self.table.borrow(), self.node.view().read());
        self.shortage.blocked.borrow_mut().retain(|key, _| match table.partitions.get(key) {
            Some(partition) => partition.state == PartitionState::Stalled,
            // The deletion of a topic takes its replicas from here, to remove their files.
            None => view.topic_by_id(key.topic).is_none() || is_replica(&view, *key, self.node.id()),
        });
    }

    fn retry_blocked(&self) {
        let (total, usable) = self.node.info().space.get();
        let has_ample_room = usable >= (total / 20).clamp(RETURN_BYTES_MIN, RETURN_BYTES_MAX);
        let (now, mut out) = (self.node.world().mono(), self.node.outbox());
        {
            let (table, view) = (&mut *self.table.borrow_mut(), self.node.view().read());
            for (&key, since) in self.shortage.blocked.borrow_mut().iter_mut() {
                let is_needed = view.partition(key).is_some_and(|entry| entry.isr.contains(&self.node.id()));
                let has_paused = now >= *since + RETURN_PAUSE;
                if !table.partitions.contains_key(&key) {
                    if has_paused && (is_needed || has_ample_room) && !self.node.is_draining() {
                        *since = now;
                        out.send_local(ToMetadata::Reopen(key));
                    }
                } else if (is_needed || (has_paused && has_ample_room) || self.node.is_draining())
                    && table.stalled.remove(&key)
                {
                    // What ran out of space isn't in the journal.
                    table.dirty.large.insert(key);
                    self.signals.flush_due.notify();
                }
            }
        }
        self.node.route(out);
    }
}
