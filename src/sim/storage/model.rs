//! What the logs of an engine must contain, according to the calls of a test and the engine's events.

use bytes::Bytes;
use ringlog_base::{Offset, SortedMap, TopicPartition};
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_log::state::RecoveredState;
use ringlog_storage::{
    Demand, Fetching, LogContents, LogOwner, LogStatus, RepairSource, StorageEvent, Supplied, Truncation,
    Wanted,
};
use ringlog_wire::batch::{BatchMeta, EndMarker};
use std::cell::{Cell, Ref, RefCell};
use std::ops::Range;
use std::rc::Rc;

/// The expected content of a log.
#[derive(Default)]
pub(super) struct ExpectedLog {
    /// The batches, including those that were deleted from the start of the log.
    pub(super) batches: Vec<(BatchMeta, Bytes)>,
    pub(super) start: Offset,
    pub(super) end: Offset,
    /// The log's offsets, as the storage engine has reported them.
    pub(super) durable_start: Offset,
    sealed: Offset,
    pub(super) durable: Offset,
    /// The leader epoch of the next batch.
    pub(super) epoch: i32,
    pub(super) truncation: Option<Truncation>,
    /// The log is being removed, so that anything may be left of it after a crash.
    pub(super) is_removed: bool,
    pub(super) status: LogStatus,
    producers: ProducerStates,
    epochs: EpochCache,
}

impl ExpectedLog {
    pub(super) fn push(&mut self, meta: BatchMeta, batch: Bytes) {
        self.epochs.assign(meta.leader_epoch, meta.base_offset);
        match EndMarker::read(&batch) {
            Some(marker) => self.producers.apply_marker(&meta, marker, meta.base_offset, 0),
            None if meta.is_transactional() => self.producers.apply(&meta, meta.base_offset, 0),
            None => {}
        }
        self.end = meta.last_offset() + 1;
        self.batches.push((meta, batch));
    }

    /// The batches from an offset on.
    pub(super) fn batches_from(&self, offset: Offset) -> &[(BatchMeta, Bytes)] {
        &self.batches[self.batches.partition_point(|(meta, _)| meta.last_offset() < offset)..]
    }

    /// The end of the last batch below an offset; the start of the log if there is no such batch.
    pub(super) fn boundary(&self, offset: Offset) -> Offset {
        let ends = self.batches.iter().rev().map(|(meta, _)| meta.last_offset() + 1);
        ends.into_iter().find(|end| *end <= offset).unwrap_or(0).max(self.start)
    }

    /// The offset below which no truncation in progress removes a durable batch.
    fn kept(&self) -> Offset {
        match self.truncation {
            Some(Truncation::To(to)) => self.boundary(to).min(self.durable),
            _ => self.durable,
        }
    }

    pub(super) fn cut(&mut self, end: Offset) {
        self.batches.retain(|(meta, _)| meta.last_offset() < end);
        self.epochs.truncate_end(end);
        (self.end, self.sealed, self.durable, self.truncation) = (end, end, end, None);
    }

    pub(super) fn restart_at(&mut self, at: Offset) {
        self.cut(0);
        self.cut(at);
        (self.start, self.durable_start) = (at, at);
    }

    /// Checks the offsets and leader epochs that recovery has found, and takes them over.
    pub(super) fn note_recovered(
        &mut self,
        state: &RecoveredState,
        may_lack_records: bool,
        lost: &[Range<Offset>],
    ) {
        let (start, end, truncation) = (state.log_start, state.log_end, self.truncation);
        match truncation {
            Some(Truncation::Restart(at)) if (start, end) == (at, at) => self.restart_at(at),
            // Any segments of the old log may be left.
            Some(Truncation::Restart(_)) => (self.durable_start, self.durable) = (0, 0),
            _ => {}
        }
        let starts = self.durable_start..=self.start;
        assert!(starts.contains(&start), "the log starts at {start}, not in {starts:?}; {truncation:?}");
        let ends = if may_lack_records { start } else { self.kept() }..=self.end;
        assert!(ends.contains(&end), "the log ends at {end}, not in {ends:?}; {truncation:?}");
        self.cut(end);
        (self.start, self.durable_start) = (start, start);
        (self.epochs, self.producers) = (state.epochs.clone(), state.producers.clone());
        let is_kept = |meta: &BatchMeta| !lost.iter().any(|offsets| offsets.contains(&meta.base_offset));
        for (meta, _) in self.batches_from(start).iter().filter(|(meta, _)| is_kept(meta)) {
            assert_eq!(state.epochs.epoch_at(meta.base_offset), Some(meta.leader_epoch), "{meta:?}");
        }
        let newest = state.epochs.entries().last().filter(|_| start < end);
        assert!(newest.is_none_or(|(_, first)| *first < end), "a truncated epoch is known: {newest:?}");
    }
}

impl LogContents for ExpectedLog {
    fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    fn epochs(&self) -> &EpochCache {
        &self.epochs
    }

    fn high_watermark(&self) -> Offset {
        self.kept()
    }

    fn last_stable_offset(&self) -> Offset {
        self.kept()
    }
}

/// The model that receives the engine's events. It outlives the processes, and also serves as the replica for repairs.
#[derive(Default)]
pub(super) struct Model {
    pub(super) logs: RefCell<SortedMap<TopicPartition, ExpectedLog>>,
    /// The events that reported errors or damage, in order.
    pub(super) trouble: RefCell<Vec<&'static str>>,
    /// A log may fail without failing the test.
    pub(super) expects_offline: Cell<bool>,
    /// There is no other replica.
    pub(super) is_alone: Cell<bool>,
    /// The bytes that repairs have fetched.
    pub(super) supplied_bytes: Cell<usize>,
}

impl LogOwner for Model {
    fn handle(self: Rc<Self>, event: StorageEvent<'_>) {
        let (mut logs, mut trouble) = (self.logs.borrow_mut(), self.trouble.borrow_mut());
        match event {
            StorageEvent::Sealed(ends) => {
                ends.iter().for_each(|(key, end)| logs.get_mut(key).unwrap().sealed = *end)
            }
            StorageEvent::Durable { ends, .. } => {
                assert!(!trouble.contains(&"failed"), "nothing is acknowledged after a failure");
                for (key, end) in ends {
                    let log = logs.get_mut(key).unwrap();
                    assert!(log.durable < *end && *end <= log.sealed, "only sealed batches become durable");
                    log.durable = *end;
                }
            }
            StorageEvent::Truncated { log, done } => {
                let log = logs.get_mut(&log).unwrap();
                match (log.truncation, done) {
                    (Some(Truncation::To(to)), Some(Truncation::To(end))) => {
                        assert!((log.boundary(to)..=to).contains(&end), "only whole batches are removed");
                        log.cut(end);
                    }
                    (Some(Truncation::Restart(at)), _) if done == log.truncation => log.restart_at(at),
                    (_, None) if trouble.last() == Some(&"offline") => {}
                    (wanted, _) => assert!(log.is_removed, "{done:?} instead of {wanted:?}"),
                }
                // The next batches come from a later leader.
                log.epoch += 1;
            }
            StorageEvent::StartMoved { log, start } => logs.get_mut(&log).unwrap().start = start,
            StorageEvent::Stalled { newly, .. } => trouble.extend(newly.iter().map(|_| "stalled")),
            StorageEvent::Resumed(_) => trouble.push("resumed"),
            StorageEvent::Failed { .. } if self.expects_offline.get() => trouble.push("offline"),
            StorageEvent::DirFailed => trouble.push("failed"),
            StorageEvent::DiskWaits(wait) => match (wait.as_millis(), trouble.last()) {
                (2000, _) => trouble.push("hangs"),
                (0, Some(&"hangs")) => trouble.push("works"),
                _ => {}
            },
            StorageEvent::Moved { .. } | StorageEvent::MayOpen(_) | StorageEvent::Compacted { .. } => {}
            event => panic!("unexpected: {event:?}"),
        }
    }

    fn contents(&self, log: TopicPartition) -> Option<Ref<'_, dyn LogContents>> {
        Ref::filter_map(self.logs.borrow(), |logs| Some(logs.get(&log)? as &dyn LogContents)).ok()
    }

    fn demand(&self, _: TopicPartition) -> Demand {
        Demand::Urgent
    }

    fn name_of(&self, log: TopicPartition) -> String {
        log.to_string()
    }
}

impl RepairSource for Model {
    fn fetch<'a>(&'a self, log: TopicPartition, wanted: &'a Wanted<'a>) -> Fetching<'a> {
        let logs = self.logs.borrow();
        let rest = logs[&log].batches_from(wanted.offsets.start);
        let some: Vec<Bytes> = rest.iter().take(3).map(|(_, batch)| batch.clone()).collect();
        let batches = wanted.select(some.concat().into());
        let supplied = match rest.first().filter(|_| !self.is_alone.get()) {
            None => Supplied::Lost(Offset::MAX),
            Some((first, _)) if batches.is_empty() => Supplied::Removed(first.base_offset),
            Some(_) => {
                self.supplied_bytes.update(|sum| sum + batches.iter().map(|it| it.0.bytes).sum::<usize>());
                Supplied::Batches(batches)
            }
        };
        Box::pin(async move { Ok(supplied) })
    }

    fn has_whole_log(&self, _: TopicPartition) -> bool {
        !self.is_alone.get()
    }
}
