//! Checkpoints let recovery skip most of a log, and let the journal free what the log has given up. A shard writes one group of checkpoints at a time, so that an older
//! checkpoint never replaces a newer checkpoint of the same partition.
//!
//! A partition's checkpoint is due:
//! - when the log start offset has moved, or bytes were sorted,
//! - when the planner wants it, so that a restart reads little of the journal,
//! - when the last one is a minute old,
//! - when the shard closes.

use super::shared::Engine;
use crate::StorageError;
use crate::log::{CheckpointJob, write_checkpoints};
use crate::status::Work;
use ringlog_base::{SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::plan::CHECKPOINT_OPERATIONS;
use std::cell::{Cell, RefCell};
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::Rc;
use std::time::Duration;

/// A checkpoint is due at this age, however little was appended. With many partitions it takes longer, because only
/// `OLD_PER_SECOND` checkpoints become due per second.
const AGE_MAX_MS: u64 = 60_000;
const OLD_PER_SECOND: usize = 5;
/// Maximum number of checkpoints that are written at the same time, and the same for a broker that stops.
const GROUP_MAX: usize = 16;
const LAST_GROUP_MAX: usize = 128;

/// The logs that wait for a checkpoint, or for retention. They take turns: otherwise, if logs became due faster than they are
/// handled, the last logs of the sorted set would never be reached.
#[derive(Default)]
pub(super) struct DueLogs {
    due: RefCell<SortedSet<TopicPartition>>,
    last: Cell<Option<TopicPartition>>,
}

impl DueLogs {
    pub(super) fn extend(&self, keys: impl IntoIterator<Item = TopicPartition>) {
        self.due.borrow_mut().extend(keys);
    }

    pub(super) fn contains(&self, key: TopicPartition) -> bool {
        self.due.borrow().contains(&key)
    }

    fn is_empty(&self) -> bool {
        self.due.borrow().is_empty()
    }

    /// Takes the log that follows the previously taken log.
    pub(super) fn pop(&self) -> Option<TopicPartition> {
        let mut due = self.due.borrow_mut();
        let after = self.last.get().and_then(|last| due.range((Excluded(last), Unbounded)).next());
        self.last.set(after.or(due.first()).copied());
        self.last.get().filter(|key| due.remove(key))
    }
}

/// Writes the checkpoints that are due.
pub(super) struct Checkpointer {
    pub(super) engine: Rc<Engine>,
}

impl Checkpointer {
    /// Writes checkpoints until the shard ends.
    pub(super) async fn checkpoint_task(self) {
        loop {
            self.engine.signals.checkpoint_due.notified().await;
            loop {
                let (keys, mut jobs): (Vec<_>, Vec<_>) = self.begin_checkpoints().into_iter().unzip();
                if keys.is_empty() {
                    break;
                }
                self.engine.disk.note_operations(CHECKPOINT_OPERATIONS * jobs.len() as u32);
                self.engine.save_deadlines().await;
                let outcomes = write_checkpoints(self.engine.files(), &mut jobs).await;
                let mut shortages = Vec::new();
                for ((key, job), outcome) in keys.into_iter().zip(jobs).zip(outcomes) {
                    let shortage = self.end_checkpoint(key, job, outcome);
                    shortages.extend(shortage.map(|error| (key, error)));
                }
                self.engine.signals.checkpointed.notify();
                self.engine.signals.plan_due.notify();
                if let Some((_, error)) = shortages.first() {
                    self.engine.reserve.wait_for_room("a checkpoint", error).await;
                    self.engine.checkpoints_due.extend(shortages.iter().map(|(key, _)| *key));
                }
            }
        }
    }

    /// Begins the next group of checkpoints.
    fn begin_checkpoints(&self) -> Vec<(TopicPartition, CheckpointJob)> {
        let max = if self.engine.life.is_stopping() { LAST_GROUP_MAX } else { GROUP_MAX };
        let mut begun = Vec::new();
        while begun.len() < max
            && let Some(key) = self.engine.checkpoints_due.pop()
        {
            // A truncation or a move writes a checkpoint itself. After a failed flush, the files may lack what the logs believe.
            let log = self
                .engine
                .logs
                .get_mut(key)
                .filter(|it| !it.is_truncating() && !it.is_departing() && !self.engine.life.has_failed());
            let Some(mut log) = log else { continue };
            let job = self.engine.with_contents(key, |it| {
                log.begin_checkpoint(it.producers(), it.epochs(), it.high_watermark())
            });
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
        if !self.engine.logs.end_checkpoint(key, job, outcome.is_err()) {
            return None;
        }
        match outcome {
            Ok(()) => {}
            Err(error @ StorageError::Io(IoError::Failed { .. })) => self.engine.fail_log_dir(&error),
            Err(error) if !self.engine.life.is_stopping() && error.is_shortage() => return Some(error),
            Err(error @ StorageError::Io(IoError::NotFound(_))) => self.engine.note_missing_dir(key, &error),
            Err(error) => {
                let name = self.engine.name_of(key);
                tracing::warn!(partition = %name, %error, "could not write a checkpoint; trying again later")
            }
        }
        None
    }

    /// Writes the checkpoints of all partitions. Returns false if the attempts don't end in time.
    pub(super) async fn checkpoint_all(&self, timeout: Duration) -> bool {
        let (logs, due) = (&self.engine.logs, &self.engine.checkpoints_due);
        due.extend(logs.keys_where(&|log| !log.is_checkpointed()));
        self.engine.signals.checkpoint_due.notify();
        let idle = || due.is_empty() && logs.all(|log| !log.status().has(Work::Checkpoint));
        self.engine.within(timeout, self.engine.signals.checkpointed.until(idle)).await
    }
}

impl Engine {
    /// Schedules the renewal of old checkpoints, a few at a time. A checkpoint proves that the data it covers was
    /// flushed, so a recent checkpoint helps a restart distinguish damage from a torn write.
    pub(super) fn request_overdue_checkpoints(&self, now_ms: u64) {
        let age_max = AGE_MAX_MS.max(self.logs.count() as u64 * 1000 / OLD_PER_SECOND as u64);
        self.checkpoints_due.extend(self.logs.age_checkpoints(now_ms, age_max, OLD_PER_SECOND));
        if !self.checkpoints_due.is_empty() {
            self.signals.checkpoint_due.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    #[test]
    fn logs_that_are_always_due_take_turns() {
        let key = |index| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) };
        let logs = DueLogs::default();
        let taken = [(); 5].map(|()| {
            logs.extend((0..3).map(key));
            logs.pop()
        });
        assert_eq!(taken, [0, 1, 2, 0, 1].map(|index| Some(key(index))));
    }
}
