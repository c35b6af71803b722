//! Repairs damaged segments with batches from other copies, one segment at a time (`docs/internals/design/disks.md`).
//!
//! A log can be read during a repair, except for the damaged batches. Only damage in the part that recovery scans keeps
//! a log closed until it is repaired, because the state of producers and transactions depends on those batches.

use crate::files::{MissingFile, StorageError, create_durable_dir};
use crate::journal::Journal;
use crate::log::{
    BatchSource, LogState, Loss, RepairError, RepairJob, RepairedSegment, Supplied, Wanted, Work,
};
use crate::state::{
    ClosedLogs, Dir, DiskState, DueLogs, Engine, OpenLogs, RepairSource, Repairs, StorageEvent, Waits,
};
use futures_lite::future::or;
use ringlog_base::{SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::producers::ProducerStates;
use ringlog_log::scheduler::{Background, Step, WINDOW};
use std::cell::Cell;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The pause after a failed attempt doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How often a repair that waits checks whether it has to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The task that repairs.
pub(super) struct Repairer {
    pub(super) dir: Rc<Dir>,
    pub(super) journal: Rc<Journal>,
    pub(super) logs: Rc<OpenLogs>,
    pub(super) closed: Rc<ClosedLogs>,
    pub(super) checkpoints_due: Rc<DueLogs>,
    pub(super) disk: Rc<DiskState>,
    pub(super) repairs: Rc<Repairs>,
    pub(super) waits: Rc<Waits>,
    copies: Rc<dyn RepairSource>,
}

impl Repairer {
    pub(super) fn new(engine: &Engine, copies: Rc<dyn RepairSource>) -> Self {
        let Engine { dir, journal, logs, closed, checkpoints_due, disk, repairs, waits, .. } = engine.clone();
        Repairer { dir, journal, logs, closed, checkpoints_due, disk, repairs, waits, copies }
    }

    /// Repairs logs until the engine stops.
    pub(super) async fn repair_task(self) {
        let (repairs, world) = (&self.repairs, &self.dir.world);
        let mut reindexed = SortedSet::new();
        while !self.dir.life.is_stopping() {
            self.rebuild_indexes(&mut reindexed).await;
            let Some((at, key, failed)) = repairs.next_due() else {
                repairs.scheduled.notified().await;
                continue;
            };
            if at > world.mono() {
                or(world.sleep(at - world.mono()), repairs.scheduled.notified()).await;
                continue;
            }
            repairs.begin_attempt(key);
            let repair = Repair { task: &self, key, step_began: world.mono().into() };
            let Err(error) = repair.run().await else { continue };
            let pause = (PAUSE_MIN * (1 << failed.min(8))).min(PAUSE_MAX);
            repairs.retry(key, world.mono() + pause, failed + 1);
            match &error {
                RepairError::Stopped => {}
                RepairError::Storage(error @ StorageError::Io(IoError::Failed { .. }))
                    if !error.is_unreadable() =>
                {
                    self.dir.fail(error)
                }
                error => self.dir.report(StorageEvent::RepairFailed { log: key, error, earlier: failed }),
            }
        }
    }
}

/// One attempt to repair a log.
struct Repair<'a> {
    task: &'a Repairer,
    key: TopicPartition,
    step_began: Cell<Duration>,
}

impl Repair<'_> {
    async fn run(&self) -> Result<(), RepairError> {
        let key = self.key;
        if let Some((job, status)) = self.task.repairs.job_of(key) {
            let _claim = status.claim(Work::Repair);
            status.wait_for(Work::Sort).await;
            let Some(repaired) = self.run_job(&job).await? else { return Ok(()) };
            self.task.closed.invalidate(key);
            job.install(&repaired).await?;
            self.report(&job, &repaired);
            self.task.repairs.cancel(key);
            self.task.dir.report(StorageEvent::MayOpen(key));
        } else if let Some(_claim) = self.task.logs.with(key, |log| log.status().claim(Work::Repair)) {
            // The whole directory may have been removed.
            create_durable_dir(self.task.dir.files(), &self.task.dir.path_of(key)).await?;
            self.task.checkpoints_due.add(key);
            while let Some(job) = self.next_job().await? {
                if let Some(header) = job.returned_header().await?
                    && self.task.logs.with(key, |log| log.segments_mut().adopt_compacted(&header))
                        == Some(true)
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
        let key = self.key;
        let is_waiting = |path: &Path| self.task.waits.has_segment(key, path);
        loop {
            {
                let Some(mut log) =
                    self.task.logs.get_mut(key).filter(|log| log.segments().needs_repair(&is_waiting))
                else {
                    return Ok(None);
                };
                if log.state() != LogState::Online {
                    return Err(RepairError::Stopped);
                }
                log.close_damaged_segment(self.task.dir.world.wall_ms());
                if let Some(job) = RepairJob::next(&log, &is_waiting)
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
            self.task.dir.world.sleep(POLL_INTERVAL).await;
        }
    }

    async fn replace_segment(&self, job: &RepairJob, repaired: RepairedSegment) -> Result<(), RepairError> {
        let key = self.key;
        if self.is_stopped() {
            return Err(RepairError::Stopped);
        }
        let claim = self.task.logs.with(key, |log| log.begin_replacing(&repaired.segment));
        let claim = claim.flatten().ok_or(RepairError::Stopped)?;
        let outcome = job.install(&repaired).await;
        if outcome.is_ok() {
            self.report(job, &repaired);
        }
        if let Some(mut log) = self.task.logs.get_mut(key) {
            log.end_replacing(claim, outcome.is_ok().then_some(repaired.segment));
            log.lost_mut().add(&repaired.lost);
        }
        outcome?;
        self.task.checkpoints_due.add(key);
        Ok(())
    }

    fn report(&self, job: &RepairJob, RepairedSegment { lost, aborted, copied_bytes, .. }: &RepairedSegment) {
        let (name, file) = (self.task.dir.name_of(self.key), job.path().display());
        for Range { start: from, end: upto } in lost {
            tracing::error!(partition = %name, from, upto, "records are lost: no other replica has them");
        }
        for Range { start: from, end: upto } in aborted {
            tracing::error!(partition = %name, from, upto, "aborted a transaction whose marker may be lost");
        }
        tracing::warn!(partition = %name, %file, copied_bytes, "a damaged segment was written anew");
        self.task.dir.metrics.count_repair(*copied_bytes);
    }
}

impl BatchSource for Repair<'_> {
    async fn fetch(&self, wanted: &Wanted<'_>) -> Result<Supplied, RepairError> {
        let stopped = async {
            while !self.is_stopped() {
                self.task.dir.world.sleep(POLL_INTERVAL).await;
            }
            Err(RepairError::Stopped)
        };
        or(self.task.copies.fetch(self.key, wanted), stopped).await
    }

    fn note_missing(&self, file: &MissingFile) {
        if self.task.waits.is_news(&file.path) {
            tracing::error!(%file, "a file is missing or too short");
        }
    }

    fn accept_or_wait(&self, job: &RepairJob, loss: Loss) -> bool {
        let is_accepted = self.task.waits.is_accepted(self.key, &loss);
        if !is_accepted {
            self.task.waits.add(self.key, Some(job.clone()), loss);
        }
        is_accepted
    }

    fn producers(&self) -> Option<ProducerStates> {
        self.task.dir.with_contents(self.key, |it| it.producers().clone())
    }

    async fn pause_after(&self, step: Step) {
        let world = &self.task.dir.world;
        // Nobody can use a log that isn't open, so its repair is urgent.
        if self.task.logs.get(self.key).is_some() {
            let began = self.step_began.get();
            let pause =
                self.task.disk.pause_after(Background::Repair, step.disk_bytes(), step.operations(), began);
            world.sleep(pause.min(WINDOW)).await;
        }
        self.step_began.set(world.mono());
    }

    fn is_stopped(&self) -> bool {
        let key = self.key;
        let is_wanted = match self.task.logs.get(key) {
            Some(log) => log.state() != LogState::Offline && !log.is_truncating(),
            None => self.task.repairs.is_unopened(key),
        };
        !is_wanted || self.task.dir.life.is_stopping()
    }

    fn has_whole_log(&self) -> bool {
        self.task.copies.has_whole_log(self.key)
    }
}
