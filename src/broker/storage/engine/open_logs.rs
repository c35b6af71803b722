//! The open logs of a shard. A task borrows a log only between two waits, because the log may be closed meanwhile.
//!
//! This file uses `BTreeMap`, because each batch looks up a large value, and a B-tree keeps its keys together.

use crate::log::{CheckpointJob, PartitionLog};
use crate::status::LogState;
use ringlog_base::TopicPartition;
use ringlog_log::journal::Part;
use std::cell::{Ref, RefCell, RefMut};
use std::collections::BTreeMap;
use std::ops::Bound;

/// An open log, and what the background tasks remember about it.
struct Slot {
    log: PartitionLog,
    /// A compaction run has failed. The log isn't compacted again until the broker restarts.
    uncompactable: bool,
    /// When the log was first found to differ from its checkpoint, in milliseconds of the monotonic clock.
    uncheckpointed_since_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct OpenLogs(RefCell<BTreeMap<TopicPartition, Slot>>);

impl OpenLogs {
    pub(super) fn insert(&self, key: TopicPartition, log: PartitionLog) {
        assert!(log.status().is_idle(), "recovery has ended its work on the files");
        self.0.borrow_mut().insert(key, Slot { log, uncompactable: false, uncheckpointed_since_ms: None });
    }

    pub(super) fn remove(&self, key: TopicPartition) -> Option<PartitionLog> {
        Some(self.0.borrow_mut().remove(&key)?.log)
    }

    pub(super) fn get(&self, key: TopicPartition) -> Option<Ref<'_, PartitionLog>> {
        Ref::filter_map(self.0.borrow(), |slots| Some(&slots.get(&key)?.log)).ok()
    }

    pub(super) fn get_mut(&self, key: TopicPartition) -> Option<RefMut<'_, PartitionLog>> {
        RefMut::filter_map(self.0.borrow_mut(), |slots| Some(&mut slots.get_mut(&key)?.log)).ok()
    }

    fn in_service(&self, key: TopicPartition) -> Option<RefMut<'_, PartitionLog>> {
        self.get_mut(key).filter(|log| log.state() != LogState::Offline)
    }

    /// Calls a function with a partition's log, unless the log is closed or offline.
    pub(super) fn with<T>(&self, key: TopicPartition, act: impl FnOnce(&mut PartitionLog) -> T) -> Option<T> {
        Some(act(&mut *self.in_service(key)?))
    }

    /// The log that has appended a part of an entry, unless it is closed or offline.
    pub(super) fn writer_of(&self, part: &Part) -> Option<RefMut<'_, PartitionLog>> {
        self.in_service(part.segment.partition).filter(|log| log.generation() == part.generation)
    }

    pub(super) fn count(&self) -> usize {
        self.0.borrow().len()
    }

    pub(super) fn keys(&self) -> Vec<TopicPartition> {
        self.keys_where(&|_| true)
    }

    pub(super) fn keys_where(&self, is_wanted: &dyn Fn(&PartitionLog) -> bool) -> Vec<TopicPartition> {
        self.0.borrow().iter().filter(|(_, it)| is_wanted(&it.log)).map(|(key, _)| *key).collect()
    }

    /// The first log from a bound on, or else the first log.
    pub(super) fn next_key(&self, from: Bound<TopicPartition>) -> Option<TopicPartition> {
        let slots = self.0.borrow();
        slots.range((from, Bound::Unbounded)).chain(slots.iter()).next().map(|(key, _)| *key)
    }

    pub(super) fn all(&self, holds: fn(&PartitionLog) -> bool) -> bool {
        self.0.borrow().values().all(|it| holds(&it.log))
    }

    pub(super) fn for_each(&self, visit: &mut dyn FnMut(TopicPartition, &PartitionLog)) {
        self.0.borrow().iter().for_each(|(key, it)| visit(*key, &it.log));
    }

    pub(super) fn for_each_mut(&self, visit: &mut dyn FnMut(TopicPartition, &mut PartitionLog)) {
        self.0.borrow_mut().iter_mut().for_each(|(key, it)| visit(*key, &mut it.log));
    }

    pub(super) fn give_up_compaction(&self, key: TopicPartition) {
        if let Some(slot) = self.0.borrow_mut().get_mut(&key) {
            slot.uncompactable = true;
        }
    }

    /// The logs whose compaction was given up, in order.
    pub(super) fn uncompactable(&self) -> Vec<TopicPartition> {
        self.0.borrow().iter().filter(|(_, it)| it.uncompactable).map(|(key, _)| *key).collect()
    }

    /// Records the outcome of a checkpoint. Returns false if the log was closed meanwhile.
    pub(super) fn end_checkpoint(&self, key: TopicPartition, job: CheckpointJob, has_failed: bool) -> bool {
        let mut slots = self.0.borrow_mut();
        let Some(slot) = slots.get_mut(&key) else { return false };
        slot.log.end_checkpoint(job);
        slot.uncheckpointed_since_ms = slot.uncheckpointed_since_ms.filter(|_| has_failed);
        true
    }

    /// Notes which logs differ from their checkpoints. Returns the logs that have done so for too long, and since when.
    pub(super) fn age_checkpoints(&self, now_ms: u64, age_max_ms: u64) -> Vec<(u64, TopicPartition)> {
        let mut old = Vec::new();
        for (key, slot) in self.0.borrow_mut().iter_mut() {
            if slot.log.is_checkpointed() || slot.log.state() != LogState::Online {
                slot.uncheckpointed_since_ms = None;
                continue;
            }
            let since = *slot.uncheckpointed_since_ms.get_or_insert(now_ms);
            if now_ms - since > age_max_ms {
                old.push((since, *key));
            }
        }
        old
    }
}
