//! Checkpoints let recovery skip most of a log, and let the journal free what the log has given up. A shard writes one group of checkpoints at a time, so that an older
//! checkpoint never replaces a newer checkpoint of the same partition.
//!
//! A partition's checkpoint is due:
//! - when the log start offset has moved, or bytes were sorted,
//! - when the planner wants it, so that a restart reads little of the journal,
//! - when the last one is a minute old,
//! - when the shard closes.

use crate::files::StorageError;
use crate::log::{CheckpointJob, Work, write_checkpoints};
use crate::state::{Deadlines, Dir, DiskState, DueLogs, Engine, OpenLogs, Repairs};
use ringlog_base::TopicPartition;
use ringlog_io::IoError;
use ringlog_log::plan::CHECKPOINT_OPERATIONS;
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of checkpoints that are written at the same time, and the same for a broker that stops.
const GROUP_MAX: usize = 16;
const LAST_GROUP_MAX: usize = 128;

/// Writes the checkpoints that are due.
pub(crate) struct Checkpointer {
    dir: Rc<Dir>,
    logs: Rc<OpenLogs>,
    checkpoints_due: Rc<DueLogs>,
    disk: Rc<DiskState>,
    repairs: Rc<Repairs>,
    deadlines: Rc<Deadlines>,
}

impl Checkpointer {
    pub(crate) fn new(engine: &Engine) -> Self {
        let Engine { dir, logs, checkpoints_due, disk, repairs, deadlines, .. } = engine.clone();
        Checkpointer { dir, logs, checkpoints_due, disk, repairs, deadlines }
    }

    /// Writes checkpoints until the shard ends.
    pub(super) async fn checkpoint_task(self) {
        loop {
            self.checkpoints_due.added.notified().await;
            loop {
                let (keys, mut jobs): (Vec<_>, Vec<_>) = self.begin_checkpoints().into_iter().unzip();
                if keys.is_empty() {
                    break;
                }
                self.disk.note_operations(CHECKPOINT_OPERATIONS * jobs.len() as u32);
                self.deadlines.save().await;
                let outcomes = write_checkpoints(self.dir.files(), &mut jobs).await;
                let mut shortages = Vec::new();
                for ((key, job), outcome) in keys.into_iter().zip(jobs).zip(outcomes) {
                    let shortage = self.end_checkpoint(key, job, outcome);
                    shortages.extend(shortage.map(|error| (key, error)));
                }
                self.dir.signals.checkpointed.notify();
                self.dir.signals.plan_due.notify();
                if let Some((_, error)) = shortages.first() {
                    self.dir.reserve.wait_for_room("a checkpoint", error).await;
                    self.checkpoints_due.extend(shortages.iter().map(|(key, _)| *key));
                }
            }
        }
    }

    /// Begins the next group of checkpoints.
    fn begin_checkpoints(&self) -> Vec<(TopicPartition, CheckpointJob)> {
        let max = if self.dir.life.is_stopping() { LAST_GROUP_MAX } else { GROUP_MAX };
        let mut begun = Vec::new();
        while begun.len() < max
            && let Some(key) = self.checkpoints_due.pop()
        {
            // A truncation or a move writes a checkpoint itself. After a failed flush, the files may lack what the logs believe.
            let log = self
                .logs
                .get_mut(key)
                .filter(|it| !it.is_truncating() && !it.is_departing() && !self.dir.life.has_failed());
            let Some(mut log) = log else { continue };
            let job = self.dir.with_contents(key, |it| CheckpointJob::begin(&mut log, it));
            begun.extend(job.map(|job| (key, job)));
        }
        begun
    }

    /// Records the outcome of a checkpoint. Returns the error if the checkpoint should be retried when there is space.
    fn end_checkpoint(
        &self,
        key: TopicPartition,
        job: CheckpointJob,
        outcome: Result<(), StorageError>,
    ) -> Option<StorageError> {
        // If the partition was deleted meanwhile, so was its directory.
        if !self.logs.end_checkpoint(key, job, outcome.is_err()) {
            return None;
        }
        match outcome {
            Ok(()) => {}
            Err(error @ StorageError::Io(IoError::Failed { .. })) => self.dir.fail(&error),
            Err(error) if !self.dir.life.is_stopping() && error.is_shortage() => return Some(error),
            Err(error @ StorageError::Io(IoError::NotFound(_))) => self.repairs.note_missing_dir(key, &error),
            Err(error) => {
                let name = self.dir.name_of(key);
                tracing::warn!(partition = %name, %error, "could not write a checkpoint; trying again later")
            }
        }
        None
    }

    /// Writes the checkpoints of all partitions. Returns false if the attempts don't end in time.
    pub(crate) async fn checkpoint_all(&self, timeout: Duration) -> bool {
        let (logs, due) = (&self.logs, &self.checkpoints_due);
        due.extend(logs.keys_where(&|log| !log.is_checkpointed()));
        due.added.notify();
        let idle = || due.is_empty() && logs.all(|log| !log.status().has(Work::Checkpoint));
        self.dir.world.within(timeout, self.dir.signals.checkpointed.until(idle)).await
    }
}
