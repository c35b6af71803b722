//! Repairs damaged segments with batches from other copies, one segment at a time (`docs/internals/design/disks.md`).
//!
//! A log can be read during a repair, except for the damaged batches. Only damage in the part that recovery scans keeps
//! a log closed until it is repaired, because the state of producers and transactions depends on those batches.

use super::owner::{RepairSource, StorageEvent};
use super::reindex::rebuild_indexes;
use super::shared::Engine;
use super::{LogStorage, closed};
use crate::StorageError;
use crate::files::MissingFile;
use crate::journal::may_concern;
use crate::log::{
    BatchSource, Loss, RepairError, RepairJob, RepairedSegment, Salvaged, Supplied, Wanted,
    create_durable_dir,
};
use crate::status::{LogState, LogStatus, Work};
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::producers::ProducerStates;
use ringlog_log::scheduler::{Background, Step, WINDOW};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The pause after a failed attempt doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How often a repair that waits checks whether it has to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Another replica's repair is told that batches are damaged only after their disk has had read errors for this long.
/// Without a limit, two replicas with bad sectors would wait for each other, and neither would ask the operator.
const SALVAGE_PATIENCE: Duration = Duration::from_mins(5);

/// The damaged logs of a shard.
#[derive(Default)]
pub(super) struct Repairs {
    /// For each log, the time of its next repair attempt and the number of failed attempts.
    due: RefCell<SortedMap<TopicPartition, (Duration, u32)>>,
    unopened: RefCell<SortedMap<TopicPartition, Unopened>>,
    /// The logs that may be damaged or have lost records, so that `damaged_logs` needn't scan all logs.
    watched: RefCell<SortedSet<TopicPartition>>,
    scheduled: Notify,
}

/// A damaged log that recovery couldn't open.
struct Unopened {
    /// The segment to repair first. `None` if the next attempt to open the log may succeed.
    segment: Option<Box<RepairJob>>,
    status: LogStatus,
}

impl Repairs {
    pub(super) fn schedule(&self, key: TopicPartition) {
        self.due.borrow_mut().entry(key).or_default();
        self.watch(key);
        self.scheduled.notify();
    }

    pub(super) fn watch(&self, key: TopicPartition) {
        self.watched.borrow_mut().insert(key);
    }

    pub(super) fn is_scheduled(&self, key: TopicPartition) -> bool {
        self.due.borrow().contains_key(&key)
    }

    pub(super) fn scheduled_logs(&self) -> Vec<TopicPartition> {
        self.due.borrow().keys().copied().collect()
    }

    pub(super) fn add_unopened(
        &self,
        key: TopicPartition,
        segment: Option<Box<RepairJob>>,
        status: LogStatus,
    ) {
        assert!(segment.is_none() || self.is_scheduled(key), "a log waits only for a repair that is due");
        self.unopened.borrow_mut().insert(key, Unopened { segment, status });
    }

    pub(super) fn remove_unopened(&self, key: TopicPartition) -> Option<LogStatus> {
        self.unopened.borrow_mut().remove(&key).map(|it| it.status)
    }

    /// Drops the job of a log that isn't open.
    pub(super) fn cancel(&self, key: TopicPartition) {
        self.unopened.borrow_mut().entry(key).and_modify(|log| log.segment = None);
    }

    /// Whether a segment has to be repaired before a log is opened again. `None` unless damage has kept the log closed.
    pub(super) fn has_job(&self, key: TopicPartition) -> Option<bool> {
        self.unopened.borrow().get(&key).map(|it| it.segment.is_some())
    }

    pub(super) fn unopened_of(&self, topic: TopicId) -> Vec<TopicPartition> {
        self.unopened.borrow().keys().copied().filter(|key| key.topic == topic).collect()
    }

    pub(super) fn unopened_statuses(&self) -> Vec<LogStatus> {
        self.unopened.borrow().values().map(|it| it.status.clone()).collect()
    }
}

/// What is wrong with a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamagedLog {
    /// The log waits for a repair, or can't be opened. A wait for missing files doesn't count (`missing_files`).
    pub is_damaged: bool,
    /// The offsets that no copy had when they were found damaged.
    pub lost: Vec<Range<Offset>>,
}

impl LogStorage {
    /// Schedules the repair of the segment in which a read has found damage. Ignores other errors.
    pub fn note_damage(&self, key: TopicPartition, error: &StorageError) {
        self.engine.note_damage(key, error);
    }

    /// The logs that are damaged or have lost records.
    #[must_use]
    pub fn damaged_logs(&self) -> SortedMap<TopicPartition, DamagedLog> {
        let engine = &self.engine;
        let unopened = engine.repairs.unopened.borrow();
        let mut all: SortedMap<_, _> = unopened
            .keys()
            .filter(|key| !engine.waits.has_log(**key))
            .map(|key| (*key, DamagedLog { is_damaged: true, lost: Vec::new() }))
            .collect();
        engine.repairs.watched.borrow_mut().retain(|key| {
            let Some(log) = engine.logs.get(*key) else { return engine.repairs.is_scheduled(*key) };
            let log = DamagedLog { is_damaged: engine.awaits_repair(*key), lost: log.lost().to_vec() };
            let is_affected = log != DamagedLog::default();
            all.extend(is_affected.then_some((*key, log)));
            is_affected
        });
        all
    }

    /// Whether damage keeps a log from being opened.
    #[must_use]
    pub fn is_unopened(&self, key: TopicPartition) -> bool {
        self.engine.repairs.unopened.borrow().contains_key(&key)
    }

    /// Gives up the repair of a log that isn't open.
    pub fn cancel_repair(&self, key: TopicPartition) {
        self.engine.repairs.cancel(key);
    }

    /// Reads valid batches from a damaged log, even if `set_aside` has renamed its directory.
    ///
    /// # Errors
    /// The directory can't be listed, or a file operation fails for another reason than damage. That includes a
    /// read error that may still pass.
    pub fn salvage<'a>(
        &'a self,
        key: TopicPartition,
        set_aside_for: Option<&'a str>,
        from: Offset,
    ) -> LocalBoxFuture<'a, Result<Salvaged, StorageError>> {
        Box::pin(async move {
            let (engine, dir) = (&self.engine, (key, set_aside_for.unwrap_or_default().to_owned()));
            let (errors, path) = (&engine.journal.read_errors, engine.dir_of(key).with_extension(&dir.1));
            let (watch, is_final) = (errors.watch(), errors.spell_time() >= SALVAGE_PATIENCE);
            let open = engine.logs.get(key).filter(|_| set_aside_for.is_none()).map(|it| it.salvage(from));
            let salvaged = match open {
                Some(salvage) => salvage.await?,
                None => {
                    let _claim = engine.claim_closed(&dir).await;
                    let log = closed::examine(engine, &dir, true, is_final).await?;
                    log.ok_or_else(|| IoError::NotFound(path.clone()))?.salvage(from).await?
                }
            };
            if !is_final && !matches!(salvaged, Salvaged::Batches(_)) {
                watch.check(&|file| may_concern(&path, file))?;
            }
            Ok(salvaged)
        })
    }
}

/// Repairs logs until the engine stops.
pub(super) async fn repair_task(engine: Rc<Engine>, copies: Rc<dyn RepairSource>) {
    let (repairs, world) = (&engine.repairs, &engine.world);
    let mut reindexed = SortedSet::new();
    while !engine.life.is_stopping() {
        rebuild_indexes(&engine, &mut reindexed).await;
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
        let repair = Repair { engine: &engine, copies: &*copies, key, step_began: world.mono().into() };
        let Err(error) = repair.run().await else { continue };
        let pause = (PAUSE_MIN * (1 << failed.min(8))).min(PAUSE_MAX);
        repairs.due.borrow_mut().insert(key, (world.mono() + pause, failed + 1));
        repairs.watch(key);
        match &error {
            RepairError::Stopped => {}
            RepairError::Storage(error @ StorageError::Io(IoError::Failed { .. }))
                if !error.is_unreadable() =>
            {
                engine.fail_log_dir(error)
            }
            error => engine.report(StorageEvent::RepairFailed { log: key, error, earlier: failed }),
        }
    }
}

/// One attempt to repair a log.
struct Repair<'a> {
    engine: &'a Engine,
    copies: &'a dyn RepairSource,
    key: TopicPartition,
    step_began: Cell<Duration>,
}

impl Repair<'_> {
    async fn run(&self) -> Result<(), RepairError> {
        let (engine, key) = (self.engine, self.key);
        let (files, unopened) = (engine.files(), &engine.repairs.unopened);
        let due = unopened.borrow().get(&key).and_then(|it| Some((it.segment.clone()?, it.status.clone())));
        if let Some((job, status)) = due {
            let _claim = status.claim(Work::Repair);
            status.wait_for(Work::Sort).await;
            let Some(repaired) = self.run_job(&job).await? else { return Ok(()) };
            engine.closed.invalidate(key);
            job.install(&repaired).await?;
            self.report(&job, &repaired);
            engine.repairs.cancel(key);
            engine.report(StorageEvent::MayOpen(key));
        } else if let Some(_claim) = engine.logs.with(key, |log| log.status().claim(Work::Repair)) {
            // The whole directory may have been removed.
            create_durable_dir(files, &engine.dir_of(key)).await?;
            engine.request_checkpoint(key);
            while let Some(job) = self.next_job().await? {
                if let Some(header) = job.returned_header().await?
                    && engine.logs.with(key, |log| log.adopt_compacted(&header)) == Some(true)
                {
                    continue;
                }
                if let Some(repaired) = self.run_job(&job).await? {
                    self.replace_segment(&job, repaired).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns `None` if the segment waits for files. The end of the wait schedules the log again.
    async fn run_job(&self, job: &RepairJob) -> Result<Option<RepairedSegment>, RepairError> {
        match job.run(self).await {
            Err(RepairError::AwaitsFiles) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Waits until the next damaged segment is closed and durable, and neither compaction nor sorting works on the log. `None` if no damaged
    /// segment is left.
    async fn next_job(&self) -> Result<Option<RepairJob>, RepairError> {
        let (engine, key) = (self.engine, self.key);
        let is_waiting = |path: &Path| engine.waits.has_segment(key, path);
        loop {
            {
                let Some(mut log) = engine.logs.get_mut(key).filter(|log| log.needs_repair(&is_waiting))
                else {
                    return Ok(None);
                };
                if log.state() != LogState::Online {
                    return Err(RepairError::Stopped);
                }
                log.close_damaged_segment(engine.world.wall_ms());
                if let Some(job) = log.repair_job(&is_waiting)
                    && ![Work::Compaction, Work::Sort, Work::Checkpoint]
                        .into_iter()
                        .any(|work| log.status().has(work))
                {
                    return Ok(Some(job));
                }
            }
            if self.is_stopped() {
                return Err(RepairError::Stopped);
            }
            engine.world.sleep(POLL_INTERVAL).await;
        }
    }

    async fn replace_segment(&self, job: &RepairJob, repaired: RepairedSegment) -> Result<(), RepairError> {
        let (engine, key) = (self.engine, self.key);
        if self.is_stopped() {
            return Err(RepairError::Stopped);
        }
        let claim = engine.logs.with(key, |log| log.begin_replacing(&repaired.segment));
        let claim = claim.flatten().ok_or(RepairError::Stopped)?;
        let outcome = job.install(&repaired).await;
        if outcome.is_ok() {
            self.report(job, &repaired);
        }
        if let Some(mut log) = engine.logs.get_mut(key) {
            log.end_replacing(claim, outcome.is_ok().then_some(repaired.segment));
            log.note_lost(&repaired.lost);
        }
        outcome?;
        engine.request_checkpoint(key);
        Ok(())
    }

    fn report(&self, job: &RepairJob, RepairedSegment { lost, aborted, copied_bytes, .. }: &RepairedSegment) {
        let (name, file) = (self.engine.name_of(self.key), job.path().display());
        for Range { start: from, end: upto } in lost {
            tracing::error!(partition = %name, from, upto, "records are lost: no other replica has them");
        }
        for Range { start: from, end: upto } in aborted {
            tracing::error!(partition = %name, from, upto, "aborted a transaction whose marker may be lost");
        }
        tracing::warn!(partition = %name, %file, copied_bytes, "a damaged segment was written anew");
        self.engine.metrics.count_repair(*copied_bytes);
    }
}

impl BatchSource for Repair<'_> {
    async fn fetch(&self, wanted: &Wanted<'_>) -> Result<Supplied, RepairError> {
        let stopped = async {
            while !self.is_stopped() {
                self.engine.world.sleep(POLL_INTERVAL).await;
            }
            Err(RepairError::Stopped)
        };
        or(self.copies.fetch(self.key, wanted), stopped).await
    }

    fn note_missing(&self, file: &MissingFile) {
        if self.engine.waits.is_news(&file.path) {
            tracing::error!(%file, "a file is missing or too short");
        }
    }

    fn accept_or_wait(&self, job: &RepairJob, loss: Loss) -> bool {
        let is_accepted = self.engine.waits.is_accepted(self.key, &loss);
        if !is_accepted {
            self.engine.wait_for_files(self.key, Some(job.clone()), loss);
        }
        is_accepted
    }

    fn producers(&self) -> Option<ProducerStates> {
        self.engine.with_contents(self.key, |it| it.producers().clone())
    }

    async fn pause_after(&self, step: Step) {
        let (engine, world) = (self.engine, &self.engine.world);
        // Nobody can use a log that isn't open, so its repair is urgent.
        if engine.logs.get(self.key).is_some() {
            let began = self.step_began.get();
            let pause = engine.pause_after(Background::Repair, step.disk_bytes(), step.operations(), began);
            world.sleep(pause.min(WINDOW)).await;
        }
        self.step_began.set(world.mono());
    }

    fn is_stopped(&self) -> bool {
        let (engine, key) = (self.engine, self.key);
        let is_wanted = match engine.logs.get(key) {
            Some(log) => log.state() != LogState::Offline && !log.is_truncating(),
            None => engine.repairs.unopened.borrow().contains_key(&key),
        };
        !is_wanted || engine.life.is_stopping()
    }

    fn has_whole_log(&self) -> bool {
        self.copies.has_whole_log(self.key)
    }
}
