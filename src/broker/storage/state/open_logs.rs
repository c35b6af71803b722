//! The open logs of a shard. A task borrows a log only between two waits, because the log may be closed meanwhile.
//!
//! A log is active or quiet. Periodic work visits the active logs, and takes the totals and deadlines of the quiet logs from
//! `QuietLogs`. No caller has to report a change: a log can be borrowed mutably only after it has become active.

use crate::log::{Appender, CheckpointJob, LogState, PartitionLog, Work, is_at_rest, summarize};
use ringlog_base::{Order, PartitionIndex, PartitionMap, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_log::journal::{Address, Part};
use ringlog_log::plan::{Counted, LogSummary, Queue, QuietLogs, Ruler};
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::ops::{Bound, Range};

/// A log becomes quiet after this many ticks without a change or a read from the disk.
const QUIET_TICKS: u8 = 5;

/// At most this many logs become quiet in one step, because requests wait meanwhile.
const QUIET_AT_ONCE: usize = 10_000;

/// An open log, and what the background tasks remember about it.
struct Slot {
    log: PartitionLog,
    idle_ticks: u8,
    /// The memory of the log's indexes at its last tick.
    index_bytes: usize,
    /// When the log was first found to differ from its checkpoint, in milliseconds of the monotonic clock.
    uncheckpointed_since_ms: Option<u64>,
}

struct QuietSlot {
    slot: Box<Slot>,
    counted: Counted,
    /// When the log became quiet, by the wall clock.
    since_ms: i64,
}

impl Slot {
    fn summary(&self, now_ms: i64) -> LogSummary {
        let mut summary = summarize(&self.log, now_ms);
        summary.queues.extend(self.uncheckpointed_since_ms.map(|since| (Queue::Uncheckpointed, since)));
        summary
    }
}

impl QuietSlot {
    fn check(&self) {
        debug_assert_eq!(
            *self.counted.summary(),
            self.slot.summary(self.since_ms),
            "a quiet log doesn't change"
        );
    }
}

#[derive(Default)]
pub(crate) struct OpenLogs {
    active: RefCell<PartitionMap<Box<Slot>>>,
    quiet: RefCell<SortedMap<TopicPartition, QuietSlot>>,
    totals: RefCell<QuietLogs>,
    /// The size of each topic's quiet logs, if it isn't 0.
    quiet_bytes: RefCell<SortedMap<TopicId, u64>>,
    all_quiet_bytes: Cell<u64>,
    /// The streams of the topics that don't use stream 0.
    streams: RefCell<SortedMap<TopicId, u8>>,
    /// A compaction run has failed. These logs aren't compacted again until the broker restarts.
    uncompactable: RefCell<SortedSet<TopicPartition>>,
    index_bytes: Cell<usize>,
    /// The quiet log that had the last turn for a tick.
    last_turn: Cell<Option<TopicPartition>>,
    /// How often a log was visited, except by a lookup of an active log.
    visits: Cell<u64>,
}

impl OpenLogs {
    pub(crate) fn insert(&self, key: TopicPartition, log: PartitionLog) {
        assert!(log.status().is_idle(), "recovery has ended its work on the files");
        self.remove(key);
        let slot = Slot { log, idle_ticks: 0, index_bytes: 0, uncheckpointed_since_ms: None };
        self.active.borrow_mut().insert(key, Box::new(slot));
    }

    pub(crate) fn remove(&self, key: TopicPartition) -> Option<PartitionLog> {
        self.wake(key);
        let slot = self.active.borrow_mut().remove(&key)?;
        self.uncompactable.borrow_mut().remove(&key);
        self.index_bytes.update(|bytes| bytes - slot.index_bytes);
        Some(slot.log)
    }

    pub(crate) fn get(&self, key: TopicPartition) -> Option<Ref<'_, PartitionLog>> {
        Ref::filter_map(self.active.borrow(), |slots| Some(&slots.get(&key)?.log)).ok().or_else(|| {
            self.count_visits(1);
            Ref::filter_map(self.quiet.borrow(), |slots| Some(&slots.get(&key)?.slot.log)).ok()
        })
    }

    /// Makes the log active. Periodic work that may find nothing to do has to look with `get` first.
    pub(crate) fn get_mut(&self, key: TopicPartition) -> Option<RefMut<'_, PartitionLog>> {
        Some(RefMut::map(self.slot_mut(key)?, |slot| &mut slot.log))
    }

    fn slot_mut(&self, key: TopicPartition) -> Option<RefMut<'_, Slot>> {
        let find =
            || RefMut::filter_map(self.active.borrow_mut(), |slots| Some(&mut **slots.get_mut(&key)?)).ok();
        let mut slot = find().or_else(|| {
            self.leave_quiet(key);
            find()
        })?;
        slot.idle_ticks = 0;
        Some(slot)
    }

    /// Makes a log active.
    pub(crate) fn wake(&self, key: TopicPartition) {
        self.slot_mut(key);
    }

    #[cold]
    fn leave_quiet(&self, key: TopicPartition) {
        let Some(mut it) = self.quiet.borrow_mut().remove(&key) else { return };
        it.check();
        self.totals.borrow_mut().remove(key, &it.counted);
        self.change_quiet_bytes(key.topic, |bytes| bytes - it.slot.log.segments().size_bytes());
        Appender::of(&mut it.slot.log).move_to_stream(self.stream_of(key));
        self.active.borrow_mut().insert(key, it.slot);
    }

    /// Makes the logs quiet that have been idle for a while. Without a ruler for all files, logs with extents stay active.
    pub(crate) fn quieten(&self, ruler: Option<&Ruler<'_>>, now_ms: i64) {
        let mut active = self.active.borrow_mut();
        self.count_visits(active.len());
        let idle = active.iter().filter(|(_, it)| it.idle_ticks >= QUIET_TICKS && is_at_rest(&it.log));
        let summaries = idle.map(|(key, it)| (*key, it.summary(now_ms)));
        let chosen: Vec<_> = summaries
            .filter(|(_, it)| ruler.is_some() || it.extents.is_empty())
            .take(QUIET_AT_ONCE)
            .collect();
        let no_files = Ruler::of(&[]);
        for (key, summary) in chosen {
            let slot = active.remove(&key).expect("the log was just found");
            let counted = self.totals.borrow_mut().add(key, summary, ruler.unwrap_or(&no_files));
            self.change_quiet_bytes(key.topic, |bytes| bytes + slot.log.segments().size_bytes());
            self.quiet.borrow_mut().insert(key, QuietSlot { slot, counted, since_ms: now_ms });
        }
    }

    fn change_quiet_bytes(&self, topic: TopicId, change: impl FnOnce(u64) -> u64) {
        let mut all = self.quiet_bytes.borrow_mut();
        let before = all.get(&topic).copied().unwrap_or(0);
        let after = change(before);
        self.all_quiet_bytes.update(|bytes| bytes + after - before);
        match after {
            0 => all.remove(&topic),
            bytes => all.insert(topic, bytes),
        };
    }

    /// The size of all logs.
    pub(crate) fn bytes(&self) -> u64 {
        self.all_quiet_bytes.get()
            + self.active.borrow().values().map(|it| it.log.segments().size_bytes()).sum::<u64>()
    }

    pub(crate) fn topic_bytes(&self, topic: TopicId) -> u64 {
        let [first, last] =
            [0, i32::MAX].map(|index| TopicPartition { topic, partition: PartitionIndex(index) });
        let active: u64 =
            self.active.borrow().range(first..=last).map(|(_, it)| it.log.segments().size_bytes()).sum();
        active + self.quiet_bytes.borrow().get(&topic).copied().unwrap_or(0)
    }

    /// The totals of the quiet logs. No log can become active while they are borrowed.
    pub(crate) fn quiet(&self) -> Ref<'_, QuietLogs> {
        self.totals.borrow()
    }

    fn in_service(&self, key: TopicPartition) -> Option<RefMut<'_, PartitionLog>> {
        self.get_mut(key).filter(|log| log.state() != LogState::Offline)
    }

    /// Calls a function with a partition's log, unless the log is closed or offline.
    pub(crate) fn with<T>(&self, key: TopicPartition, act: impl FnOnce(&mut PartitionLog) -> T) -> Option<T> {
        Some(act(&mut *self.in_service(key)?))
    }

    /// The log that has appended a part of an entry, unless it is closed or offline.
    pub(crate) fn writer_of(&self, part: &Part) -> Option<RefMut<'_, PartitionLog>> {
        self.in_service(part.segment.partition).filter(|log| log.generation() == part.generation)
    }

    pub(crate) fn count(&self) -> usize {
        self.active.borrow().len() + self.quiet.borrow().len()
    }

    pub(crate) fn index_bytes(&self) -> usize {
        self.index_bytes.get()
    }

    pub(crate) fn visits(&self) -> u64 {
        self.visits.get()
    }

    fn count_visits(&self, logs: usize) {
        self.visits.update(|visits| visits + logs as u64);
    }

    pub(crate) fn keys(&self) -> Vec<TopicPartition> {
        self.keys_where(&|_| true)
    }

    /// Visits the quiet logs too, so it isn't for periodic work.
    pub(crate) fn keys_where(&self, is_wanted: &dyn Fn(&PartitionLog) -> bool) -> Vec<TopicPartition> {
        let mut keys = Vec::new();
        self.for_each(&mut |key, log| keys.extend(is_wanted(log).then_some(key)));
        keys.order();
        keys
    }

    pub(crate) fn active_keys(&self) -> Vec<TopicPartition> {
        let mut keys = Vec::new();
        self.for_each_active(&mut |key, _| keys.push(key));
        keys
    }

    /// The logs that have durable bytes in a stretch of one chain, in order.
    pub(crate) fn keys_at(&self, addresses: &Range<Address>) -> Vec<TopicPartition> {
        let mut keys: Vec<_> = self.quiet().overlapping(addresses.clone()).collect();
        keys.retain(|key| self.get(*key).is_some_and(|log| log.segments().has_durable_at(addresses)));
        self.for_each_active(&mut |key, log| {
            keys.extend(log.segments().has_durable_at(addresses).then_some(key))
        });
        keys.order();
        keys.dedup();
        keys
    }

    /// The first log from a bound on, or else the first log.
    pub(crate) fn next_key(&self, from: Bound<TopicPartition>) -> Option<TopicPartition> {
        let (active, quiet) = (self.active.borrow(), self.quiet.borrow());
        [from, Bound::Unbounded].into_iter().find_map(|from| {
            let keys = (from, Bound::Unbounded);
            active.range(keys).map(|it| *it.0).take(1).chain(quiet.range(keys).map(|it| *it.0).take(1)).min()
        })
    }

    pub(crate) fn all(&self, holds: fn(&PartitionLog) -> bool) -> bool {
        self.keys_where(&|log| !holds(log)).is_empty()
    }

    /// Visits the quiet logs too, so it isn't for periodic work.
    pub(crate) fn for_each(&self, visit: &mut dyn FnMut(TopicPartition, &PartitionLog)) {
        self.for_each_active(visit);
        self.count_visits(self.quiet.borrow().len());
        self.quiet.borrow().iter().for_each(|(key, it)| visit(*key, &it.slot.log));
    }

    pub(crate) fn for_each_active(&self, visit: &mut dyn FnMut(TopicPartition, &PartitionLog)) {
        self.count_visits(self.active.borrow().len());
        self.active.borrow().iter().for_each(|(key, it)| visit(*key, &it.log));
    }

    /// The visit doesn't keep a log from becoming quiet.
    pub(crate) fn for_each_active_mut(&self, visit: &mut dyn FnMut(TopicPartition, &mut PartitionLog)) {
        self.count_visits(self.active.borrow().len());
        self.active.borrow_mut().iter_mut().for_each(|(key, it)| visit(*key, &mut it.log));
    }

    /// Moves the logs to their topics' streams. A quiet log moves when it becomes active.
    pub(crate) fn assign_streams(&self, streams: &SortedMap<TopicId, u8>) {
        self.streams.replace(streams.clone());
        self.for_each_active_mut(&mut |key, log| Appender::of(log).move_to_stream(self.stream_of(key)));
    }

    fn stream_of(&self, key: TopicPartition) -> u8 {
        self.streams.borrow().get(&key.topic).copied().unwrap_or(0)
    }

    /// The next quiet logs in turn.
    pub(crate) fn take_turns(&self, count: usize) -> Vec<TopicPartition> {
        let (quiet, after) =
            (self.quiet.borrow(), self.last_turn.get().map_or(Bound::Unbounded, Bound::Excluded));
        let in_turn = quiet.range((after, Bound::Unbounded)).chain(quiet.iter());
        let keys: Vec<_> = in_turn.take(count.min(quiet.len())).map(|(key, _)| *key).collect();
        self.count_visits(keys.len());
        self.last_turn.set(keys.last().copied());
        keys
    }

    /// Calls `PartitionLog::tick`. A quiet log stays quiet.
    pub(crate) fn tick(&self, key: TopicPartition, is_cached: &impl Fn(Address) -> bool) {
        let (mut active, mut quiet) = (self.active.borrow_mut(), self.quiet.borrow_mut());
        let slot = active
            .get_mut(&key)
            .or_else(|| quiet.get_mut(&key).inspect(|it| it.check()).map(|it| &mut it.slot));
        let Some(slot) = slot else { return };
        slot.log.tick(is_cached);
        slot.idle_ticks = slot.idle_ticks.saturating_add(1);
        let bytes = slot.log.segments().index_bytes();
        self.index_bytes
            .set(self.index_bytes.get() + bytes - std::mem::replace(&mut slot.index_bytes, bytes));
    }

    pub(crate) fn give_up_compaction(&self, key: TopicPartition) {
        if self.get(key).is_some() {
            self.uncompactable.borrow_mut().insert(key);
        }
    }

    /// The logs whose compaction was given up, in order.
    pub(crate) fn uncompactable(&self) -> Vec<TopicPartition> {
        self.uncompactable.borrow().iter().copied().collect()
    }

    /// Records the outcome of a checkpoint. Returns false if the log was closed meanwhile.
    pub(crate) fn end_checkpoint(&self, key: TopicPartition, job: CheckpointJob, has_failed: bool) -> bool {
        let Some(mut slot) = self.slot_mut(key) else { return false };
        job.end(&mut slot.log);
        if !has_failed {
            slot.uncheckpointed_since_ms = None;
        }
        true
    }

    /// Notes which logs differ from their checkpoints. Returns up to `most` logs that have done so for too long, oldest first.
    pub(crate) fn age_checkpoints(&self, now_ms: u64, age_max_ms: u64, most: usize) -> Vec<TopicPartition> {
        let mut old: Vec<_> = self.quiet().queue(Queue::Uncheckpointed).iter().take(most).copied().collect();
        old.retain(|(since, _)| now_ms - since > age_max_ms);
        self.count_visits(self.active.borrow().len());
        for (key, slot) in self.active.borrow_mut().iter_mut() {
            if slot.log.is_checkpointed() || slot.log.state() != LogState::Online {
                slot.uncheckpointed_since_ms = None;
                continue;
            }
            let since = *slot.uncheckpointed_since_ms.get_or_insert(now_ms);
            if now_ms - since > age_max_ms {
                old.push((since, *key));
            }
        }
        old.order();
        old.into_iter().take(most).map(|(_, key)| key).collect()
    }

    pub(crate) fn has_work(&self, key: TopicPartition, work: Work) -> bool {
        self.get(key).is_some_and(|log| log.status().has(work))
    }

    /// Waits until one kind of work on a log has ended.
    pub(crate) async fn wait_for(&self, key: TopicPartition, work: Work) {
        let status = self.get(key).map(|log| log.status().clone());
        if let Some(status) = status {
            status.wait_for(work).await;
        }
    }
}
