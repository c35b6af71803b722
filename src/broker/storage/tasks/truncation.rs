//! Truncates logs. A truncation waits until all batches are durable and no other task works on the log's files.

use crate::files::StorageError;
use crate::journal::Journal;
use crate::log::{Claim, LogState, TruncationJob, TruncationPlan, Work};
use crate::state::{Deadlines, Dir, Engine, OpenLogs, StorageEvent, Truncation};
use ringlog_base::{LeaderEpoch, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::state::PriorState;
use std::rc::Rc;
use std::time::Duration;

/// The longest wait in `flush`.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(10);

/// One truncation of one log.
struct TruncationRun {
    task: Truncator,
    key: TopicPartition,
    truncation: Truncation,
    /// The state of a log that is restarted.
    prior: PriorState,
    _claim: Claim,
    /// Held from the first attempt to the last, because an attempt that fails may have changed the files.
    exclusive: Option<Claim>,
    job: Option<TruncationJob>,
}

impl TruncationRun {
    async fn run(mut self) {
        let log = self.key;
        let done = loop {
            match self.attempt().await {
                Ok(done) => break done,
                Err(error) if error.is_shortage() => {
                    self.task.dir.reserve.wait_for_room("a truncation", &error).await
                }
                Err(error) => {
                    self.task.fail_truncation(log, &error);
                    break None;
                }
            }
        };
        let dir = self.task.dir.clone();
        drop(self);
        dir.signals.plan_due.notify();
        dir.report(StorageEvent::Truncated { log, done });
    }

    /// Returns what was removed; `None` if the log is offline or closed.
    async fn attempt(&mut self) -> Result<Option<Truncation>, StorageError> {
        if self.job.is_none() {
            self.job = self.begin_job().await?;
        }
        let Some(job) = &self.job else { return Ok(None) };
        self.task.deadlines.save().await;
        job.run().await?;
        let done = match self.truncation {
            Truncation::To(_) => Truncation::To(job.end_offset()),
            restart @ Truncation::Restart(_) => restart,
        };
        let ended = self
            .job
            .take()
            .and_then(|job| self.task.logs.with(self.key, |log| job.end(log, self.task.dir.world.wall_ms())));
        Ok(ended.map(|()| done))
    }

    /// Waits for exclusive access to the files, and finds out what to remove. `None` if the log is offline or closed.
    async fn begin_job(&mut self) -> Result<Option<TruncationJob>, StorageError> {
        let key = self.key;
        self.task.until_durable(key).await;
        if !self.task.is_durable(key) {
            return Err(IoError::NoSpace(self.task.dir.path_of(key)).into());
        }
        let Some(status) = self.task.logs.with(key, |log| log.status().clone()) else { return Ok(None) };
        self.exclusive = Some(status.claim(Work::Exclusive));
        // Wake a compaction run that waits for a checkpoint, because no checkpoint is written during the truncation.
        self.task.dir.signals.checkpointed.notify();
        // A move only reads these files, and may be waiting for a disk that hangs.
        status.wait_for_all(&[Work::Truncation, Work::Exclusive, Work::Move]).await;
        let to = match self.truncation {
            Truncation::To(to) => to,
            Truncation::Restart(at) => {
                return Ok(self
                    .task
                    .logs
                    .with(key, |log| TruncationJob::restart(log, at, self.prior.clone())));
            }
        };
        let Some(plan) = self.task.logs.with(key, |log| TruncationPlan::of(log, to)) else { return Ok(None) };
        let point = plan.run().await?;
        let job = self.task.dir.with_contents(key, |contents| {
            self.task.logs.with(key, |log| TruncationJob::cut(log, point, contents))
        });
        Ok(job.flatten())
    }
}

/// Truncates logs, and waits for what a truncation needs.
pub(crate) struct Truncator {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    deadlines: Rc<Deadlines>,
}

impl Truncator {
    pub(crate) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, logs, deadlines, .. } = engine.clone();
        Truncator { dir, journal, logs, deadlines }
    }

    /// Begins to remove a part of an open log. `prior` is the state of a log that is restarted.
    pub(crate) fn begin(self, key: TopicPartition, truncation: Truncation, prior: PriorState) {
        let Some(claim) = self.logs.get(key).map(|log| log.status().claim(Work::Truncation)) else { return };
        let world = self.dir.world.clone();
        let run =
            TruncationRun { task: self, key, truncation, prior, _claim: claim, exclusive: None, job: None };
        world.spawn(run.run());
    }

    pub(crate) async fn note_cut(&self, key: TopicPartition, epoch: LeaderEpoch) {
        let files = self.dir.files();
        // The claim keeps the log from moving away without the note.
        let found = self.logs.with(key, |log| (log.cut_note(epoch), log.status().claim(Work::Truncation)));
        let Some((path, _claim)) = found else { return };
        let write = async || -> Result<(), StorageError> {
            files.create(&path).await?;
            Ok(files.sync_dir(&self.dir.path_of(key)).await?)
        };
        while let Err(error) = write().await {
            if !error.is_shortage() {
                return self.fail_truncation(key, &error);
            }
            self.dir.reserve.wait_for_room("a truncation", &error).await;
        }
        self.logs.with(key, |log| log.set_cut_epoch(epoch));
    }

    pub(crate) async fn flush(&self, key: TopicPartition) -> bool {
        self.dir.world.within(FLUSH_WAIT_MAX, self.until_durable(key)).await;
        self.is_durable(key)
    }

    fn fail_truncation(&self, log: TopicPartition, error: &StorageError) {
        if matches!(error, StorageError::Io(IoError::Failed { .. })) {
            return self.dir.fail(error);
        }
        let name = self.dir.name_of(log);
        tracing::error!(partition = %name, %error, "the log can't be truncated: the partition is offline");
        self.logs.with(log, |log| log.status().set_state(LogState::Offline));
        if error.is_damage() {
            self.dir.metrics.count_damage();
        }
        self.dir.report(StorageEvent::Failed { log, error });
    }

    fn is_durable(&self, key: TopicPartition) -> bool {
        self.logs.with(key, |log| log.is_durable()).unwrap_or(true)
    }

    /// Waits until all batches of a log are durable, or can't be written for now.
    async fn until_durable(&self, key: TopicPartition) {
        self.dir.request_commit();
        self.dir.signals.flushed.until(|| self.is_durable(key) || self.journal.backlog.is_stuck()).await;
    }
}
