//! Truncates logs. A truncation waits until all batches are durable and no other task works on the log's files.

use super::LogStorage;
use super::owner::{StorageEvent, Truncation};
use super::shared::Engine;
use crate::StorageError;
use crate::log::TruncationJob;
use crate::status::{Claim, LogState, Work};
use ringlog_base::{LeaderEpoch, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::state::PriorState;
use std::rc::Rc;
use std::time::Duration;

/// The longest wait in `flush`.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(10);

impl LogStorage {
    /// Begins to remove a part of an open log. Nothing may be appended to it before `StorageEvent::Truncated`.
    pub fn truncate(&self, key: TopicPartition, truncation: Truncation) {
        self.begin_truncation(key, truncation, PriorState::default());
    }

    /// Like `Truncation::Restart`, for a log whose earlier records are elsewhere. A restart recovers their state.
    pub fn restart_after(&self, key: TopicPartition, at: ringlog_base::Offset, prior: PriorState) {
        self.begin_truncation(key, Truncation::Restart(at), prior);
    }

    fn begin_truncation(&self, key: TopicPartition, truncation: Truncation, prior: PriorState) {
        let claim = self.engine.logs.get(key).map(|log| log.status().claim(Work::Truncation));
        let Some(claim) = claim else { return };
        let run = TruncationRun {
            engine: self.engine.clone(),
            key,
            truncation,
            prior,
            _claim: claim,
            exclusive: None,
            job: None,
        };
        self.engine.world.spawn(run.run());
    }

    /// Notes durably that the owner has cut a log for a leader epoch, which is above that of the last note. The log must
    /// stay open meanwhile. `LogReader::cut_epoch` shows whether the note was written.
    pub async fn note_cut(&self, key: TopicPartition, epoch: LeaderEpoch) {
        let (engine, files) = (&self.engine, self.engine.files());
        // The claim keeps the log from moving away without the note.
        let found = engine.logs.with(key, |log| (log.cut_note(epoch), log.status().claim(Work::Truncation)));
        let Some((path, _claim)) = found else { return };
        let write = async || -> Result<(), StorageError> {
            files.create(&path).await?;
            Ok(files.sync_dir(&engine.dir_of(key)).await?)
        };
        while let Err(error) = write().await {
            if !error.is_shortage() {
                return engine.fail_truncation(key, &error);
            }
            engine.reserve.wait_for_room("a truncation", &error).await;
        }
        engine.logs.with(key, |log| log.set_cut_epoch(epoch));
    }

    pub(crate) fn awaits_truncation(&self, key: TopicPartition) -> bool {
        self.engine.logs.get(key).is_some_and(|log| log.status().has(Work::Truncation))
    }

    /// Waits until a log isn't being truncated.
    pub async fn wait_for_truncation(&self, key: TopicPartition) {
        let status = self.engine.logs.get(key).map(|log| log.status().clone());
        if let Some(status) = status {
            status.wait_for(Work::Truncation).await;
        }
    }

    /// Waits until all batches of a log are durable, or the log is closed. Returns false if the disk is full, or that
    /// takes too long.
    pub async fn flush(&self, key: TopicPartition) -> bool {
        let engine = &self.engine;
        engine.within(FLUSH_WAIT_MAX, engine.until_durable(key)).await;
        engine.is_durable(key)
    }
}

impl Engine {
    fn fail_truncation(self: &Rc<Self>, log: TopicPartition, error: &StorageError) {
        if matches!(error, StorageError::Io(IoError::Failed { .. })) {
            return self.fail_log_dir(error);
        }
        let name = self.name_of(log);
        tracing::error!(partition = %name, %error, "the log can't be truncated: the partition is offline");
        self.logs.with(log, |log| log.status().set_state(LogState::Offline));
        if error.is_damage() {
            self.metrics.count_damage();
        }
        self.report(StorageEvent::Failed { log, error });
    }

    fn is_durable(&self, key: TopicPartition) -> bool {
        self.logs.with(key, |log| log.is_durable()).unwrap_or(true)
    }

    /// Waits until all batches of a log are durable, or can't be written for now.
    async fn until_durable(&self, key: TopicPartition) {
        self.request_commit();
        self.signals.flushed.until(|| self.is_durable(key) || self.journal.unwritten.is_stuck()).await;
    }
}

/// One truncation of one log.
struct TruncationRun {
    engine: Rc<Engine>,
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
        let (engine, log) = (self.engine.clone(), self.key);
        let done = loop {
            match self.attempt().await {
                Ok(done) => break done,
                Err(error) if error.is_shortage() => {
                    engine.reserve.wait_for_room("a truncation", &error).await
                }
                Err(error) => {
                    engine.fail_truncation(log, &error);
                    break None;
                }
            }
        };
        drop(self);
        engine.signals.plan_due.notify();
        engine.report(StorageEvent::Truncated { log, done });
    }

    /// Returns what was removed; `None` if the log is offline or closed.
    async fn attempt(&mut self) -> Result<Option<Truncation>, StorageError> {
        if self.job.is_none() {
            self.job = self.begin_job().await?;
        }
        let (engine, Some(job)) = (&self.engine, &self.job) else { return Ok(None) };
        engine.save_deadlines().await;
        job.run().await?;
        let done = match self.truncation {
            Truncation::To(_) => Truncation::To(job.end_offset()),
            restart @ Truncation::Restart(_) => restart,
        };
        let ended = self.job.take().and_then(|job| {
            engine.logs.with(self.key, |log| log.end_truncation(job, engine.world.wall_ms()))
        });
        Ok(ended.map(|()| done))
    }

    /// Waits for exclusive access to the files, and finds out what to remove. `None` if the log is offline or closed.
    async fn begin_job(&mut self) -> Result<Option<TruncationJob>, StorageError> {
        let (engine, key) = (&self.engine, self.key);
        engine.until_durable(key).await;
        if !engine.is_durable(key) {
            return Err(IoError::NoSpace(engine.dir_of(key)).into());
        }
        let Some((claim, status)) =
            engine.logs.with(key, |log| (log.prepare_truncation(), log.status().clone()))
        else {
            return Ok(None);
        };
        self.exclusive = Some(claim);
        // Wake a compaction run that waits for a checkpoint, because no checkpoint is written during the truncation.
        engine.signals.checkpointed.notify();
        // A move only reads these files, and may be waiting for a disk that hangs.
        status.wait_for_all(&[Work::Truncation, Work::Exclusive, Work::Move]).await;
        let to = match self.truncation {
            Truncation::To(to) => to,
            Truncation::Restart(at) => {
                return Ok(engine.logs.with(key, |log| log.begin_restart(at, self.prior.clone())));
            }
        };
        let Some(plan) = engine.logs.with(key, |log| log.plan_truncation(to)) else { return Ok(None) };
        let point = plan.run().await?;
        let job = engine.with_contents(key, |contents| {
            let (mut producers, mut epochs) = (contents.producers().clone(), contents.epochs().clone());
            producers.truncate_end(point.offset());
            epochs.truncate_end(point.offset());
            let high_watermark = contents.high_watermark();
            engine.logs.with(key, |log| log.begin_truncation(point, producers, epochs, high_watermark))
        });
        Ok(job.flatten())
    }
}
