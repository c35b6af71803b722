//! Which logs a shard has, and in which directory: it places, opens, moves, closes and removes them.

use super::Shared;
use super::mover::move_task;
use super::moves::FutureLog;
use super::open::{ClosingLogs, LogOpening, OpenError, OpenRequest, OpenedLog};
use crate::files::StorageError;
use crate::log::{LogConf, compaction_due_ms};
use crate::state::Engine;
use ringlog_base::{TopicId, TopicPartition};
use std::path::PathBuf;
use std::rc::Rc;

/// The logs of one shard as files. Clones share them.
#[derive(Clone)]
pub struct Catalog(pub(super) Rc<Shared>);

impl Catalog {
    /// The index of a log's directory.
    #[must_use]
    pub fn home(&self, key: TopicPartition) -> Option<usize> {
        self.0.homes.get(key)
    }

    /// Whether a log can't be used before the next start, because a directory has failed.
    #[must_use]
    pub fn is_offline(&self, key: TopicPartition) -> bool {
        self.home(key).is_some_and(|dir| self.0.engines[dir].has_failed()) || self.0.homes.is_abandoned(key)
    }

    /// Chooses the directories for the logs that have none. `wish` has an operator's choice, which beats a later cordon.
    pub fn place(
        &self,
        keys: &[TopicPartition],
        wish: &dyn Fn(TopicPartition) -> Option<usize>,
        is_cordoned: &dyn Fn(&str) -> bool,
    ) {
        let (homes, usable) = (&self.0.homes, self.0.usable());
        for &key in keys.iter().filter(|key| homes.get(**key).is_none()) {
            if let Some(dir) = wish(key).filter(|dir| usable.contains(dir)) {
                homes.set(key, Some(dir));
            }
        }
        homes.place(keys, &usable, is_cordoned);
    }

    /// Begins to move an open log. Naming its present directory cancels a move. Returns false if the target is offline.
    #[must_use]
    pub fn move_log(&self, key: TopicPartition, to: usize) -> bool {
        let is_usable = self.0.usable().contains(&to);
        // A move in its last step may not be stoppable, and then has to go back.
        let target = (self.home(key) != Some(to) || self.0.moves.is_switching(key)).then_some(to);
        if is_usable && self.0.moves.set_target(key, target) {
            self.0.world.spawn(move_task(self.0.clone(), key));
        }
        is_usable
    }

    #[must_use]
    pub fn future_log(&self, key: TopicPartition) -> Option<FutureLog> {
        let (dir, (size_bytes, end)) =
            (self.0.moves.target(key).filter(|dir| self.home(key) != Some(*dir))?, self.0.moves.copied(key));
        Some(FutureLog {
            dir,
            size_bytes,
            offset_lag: (self.0.of(key).logs.get(key)?.durable() - end).max(0),
        })
    }

    /// Limits the moves of all shards together.
    pub fn set_move_rate(&self, bytes_per_second: Option<u64>) {
        self.0.moves.set_rate(bytes_per_second);
    }

    /// Closes logs, including logs that couldn't be opened, and cancels their moves. Batches that aren't durable are
    /// dropped, and no event reports on them any more. The journal keeps the others until `delete` or `set_aside`.
    pub fn close_logs(&self, keys: &[TopicPartition]) -> ClosingLogs {
        let close = |&key: &TopicPartition| {
            self.0.moves.set_target(key, None);
            self.0.of(key).close_logs(&[key])
        };
        ClosingLogs::all(keys.iter().map(close))
    }

    /// Deletes the files of a closed log. An offline log keeps its home, so that no second log appears beside it.
    pub async fn delete(&self, key: TopicPartition) {
        let engine = self.of_closed(key).await;
        if !self.is_offline(key) && self.home(key).is_some() {
            engine.delete(key).await;
            self.forget(key);
        }
    }

    /// Forgets the home of a log that was deleted or set aside.
    pub fn forget(&self, key: TopicPartition) {
        if !self.is_offline(key) {
            self.0.homes.set(key, None);
        }
    }

    /// Creates the folders of new logs of one directory with a single fsync. Returns how to open the logs, or `None` if
    /// the directory has failed.
    pub async fn create_dirs(&self, keys: &[TopicPartition]) -> Option<LogOpening> {
        self.0.of(keys[0]).create_dirs(keys).await
    }

    /// Creates or recovers a log. A log that exists is recovered, whatever the request says.
    ///
    /// # Errors
    /// The log isn't open.
    pub async fn open(&self, request: OpenRequest) -> Result<OpenedLog, OpenError> {
        self.of_closed(request.key).await.open(request).await
    }

    /// Waits until nothing is left of a closed log's last move. That may take long, so an `OpenRequest` is made afterwards.
    pub async fn wait_for_move(&self, key: TopicPartition) {
        self.0.moves.until(|| !self.0.moves.has_task(key)).await;
    }

    #[must_use]
    pub fn is_open(&self, key: TopicPartition) -> bool {
        self.0.of(key).logs.get(key).is_some()
    }

    /// Changes the settings of a log. Retention and compaction apply them at once.
    pub fn configure(&self, key: TopicPartition, conf: LogConf) {
        let Engine { dir, logs, retention_due, .. } = self.0.of(key);
        let Some(mut log) = logs.get_mut(key) else { return };
        log.set_conf(conf);
        // Waking the compactor makes it scan all active logs, so wake it only if this log is due.
        if compaction_due_ms(&log, dir.now().wall_ms) == Some(0) {
            dir.signals.compaction_due.notify();
        }
        retention_due.add(key);
    }

    /// Whether a truncation of a log was requested and hasn't ended.
    #[must_use]
    pub fn awaits_truncation(&self, key: TopicPartition) -> bool {
        self.0.awaits_truncation(key)
    }

    /// Renames the folder of a log that isn't open: `reason` becomes its extension. Replaces an older folder of that name.
    /// Returns the new path.
    ///
    /// # Errors
    /// The folder can't be renamed, or can't take the log's newest batches from the journal.
    pub async fn set_aside(&self, key: TopicPartition, reason: &str) -> Result<PathBuf, StorageError> {
        self.of_closed(key).await.set_aside(key, reason).await
    }

    /// Like `set_aside`, but keeps the older folders: the extension gets a number if `reason` is taken.
    ///
    /// # Errors
    /// As for `set_aside`, or an older folder can't be examined.
    pub async fn set_aside_numbered(
        &self,
        key: TopicPartition,
        reason: &str,
    ) -> Result<PathBuf, StorageError> {
        self.of_closed(key).await.set_aside_numbered(key, reason).await
    }

    /// Announces that a topic is deleted, and stops waiting for space for its logs. Returns the logs that couldn't be
    /// opened or are stalled, because they have files too.
    #[must_use]
    pub fn forget_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        let forget = |engine: &Engine| {
            engine.erasure.note_deleted(id);
            [engine.shortage.take_of_topic(id), engine.repairs.unopened_of(id)].concat()
        };
        self.0.engines.iter().flat_map(forget).collect()
    }

    /// The engine of a closed log, once nothing is left of its last move.
    async fn of_closed(&self, key: TopicPartition) -> &Engine {
        self.wait_for_move(key).await;
        self.0.of(key)
    }
}
