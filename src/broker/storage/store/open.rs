//! Opens, closes and removes logs, and replays the journals before that.

use super::LogStore;
use super::journal::JournalKeeper;
use super::repair::Unopened;
use super::table::StoredLog;
use crate::StorageError;
use crate::files::remove_dir_if_exists;
use crate::journal::{ReplayPlan, Replayed, replay_journals};
use crate::log::{LogConf, OpenLog, PartitionLog, RecoveredLog, create_log_dirs, sort_unopened};
use crate::status::{Claim, LogState, LogStatus, Work};
use ringlog_base::{LeaderEpoch, TopicId, TopicPartition};
use ringlog_io::{Files, IoError, World};
use ringlog_log::state::RecoveredState;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// How to open a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOpening {
    /// The log existed before this start.
    Recover,
    /// The log is new.
    Create,
    /// The log is new, and `create_dirs` has prepared its directory.
    CreateInDir,
}

/// The log to open, and what its owner knows about it.
#[derive(Clone, Debug)]
pub struct OpenRequest {
    pub key: TopicPartition,
    pub opening: LogOpening,
    pub conf: LogConf,
    /// No batch can have a higher leader epoch.
    pub epoch_max: LeaderEpoch,
    /// Whether no other replica is known to have all acknowledged records. If so, a damaged log is opened rather than
    /// discarded.
    pub is_last_copy: bool,
    /// The log is expected to have all acknowledged records.
    pub is_relied_on: bool,
}

/// A log that was just opened.
pub struct OpenedLog {
    pub state: RecoveredState,
    pub status: LogStatus,
}

/// Why a log isn't open.
#[derive(Debug, PartialEq, Eq)]
pub enum OpenError {
    /// A segment is being repaired. `StoreEvent::MayOpen` follows.
    Repairing,
    /// Space or file descriptors ran out. `StoreEvent::MayOpen` follows.
    Shortage,
    /// The log is damaged, and it is unknown which records are missing. The owner should rename it with `set_aside` and
    /// create a new log.
    Damaged(StorageError),
    /// A file operation has failed.
    Failed,
}

/// Logs that were closed, and on whose files tasks may still work.
#[must_use = "the files must not be touched before the wait is over"]
pub struct ClosingLogs(Vec<LogStatus>);

impl ClosingLogs {
    /// Waits until no task writes to the files. If a task created a file after the directory was removed, that would
    /// count as a failure of the disk.
    pub async fn wait(self) {
        for status in self.0 {
            status.wait_for_all(&[]).await;
        }
    }
}

impl<W: World> LogStore<W> {
    /// Prepares the log directory, and sorts the journals that no shard can continue. One engine does this for all
    /// shards. Each engine then needs the result (`note_replayed`).
    ///
    /// # Errors
    /// A file can't be read or written.
    pub async fn replay_journals(&self) -> Result<Arc<Replayed>, StorageError> {
        let (engine, conf, mut replayed) = (&self.engine, &self.engine.conf, Replayed::default());
        let plan = ReplayPlan { dir: &conf.dir, was_clean: conf.was_clean, shards: conf.shards };
        loop {
            match replay_journals(engine.world.files(), plan, &mut replayed).await {
                Err(error) if error.is_shortage() => {
                    engine.reserve.wait_for_room("the replay of the journal", &error).await
                }
                outcome => {
                    engine.metrics.journals_damaged_total.add(replayed.damaged);
                    return outcome.map(|()| Arc::new(replayed));
                }
            }
        }
    }

    /// Lets the engine load its journal.
    pub fn note_replayed(&self, replayed: Arc<Replayed>) {
        let engine = &self.engine;
        let head = replayed.heads.get(&engine.conf.shard.0).copied();
        engine.replayed.replace(replayed);
        engine.world.spawn(JournalKeeper { engine: engine.clone() }.file_task(head));
    }

    /// Waits until the journal is loaded and nobody works on what it has of a log that isn't open, and claims that.
    async fn claim_unopened(&self, key: TopicPartition) -> Option<Claim> {
        let engine = &self.engine;
        engine.signals.recovered.until(|| engine.is_loaded.get()).await;
        let status = engine.table.borrow().unopened.get(&key)?.status.clone();
        status.wait_for(Work::Sort).await;
        Some(status.claim(Work::Sort))
    }

    /// Lets the journal drop the batches of a log.
    fn remove_from_journal(&self, key: TopicPartition) -> Option<PartitionLog<W::Files>> {
        let engine = &self.engine;
        let end = engine.journal.tail.borrow().end();
        let log = engine.table.borrow_mut().remove(key, end);
        engine.note_deleted(log.as_ref().and_then(PartitionLog::newest_entry));
        engine.signals.flushed.notify();
        log
    }

    /// The logs of all shards that have a directory.
    ///
    /// # Errors
    /// The log directory can't be listed.
    pub async fn list(&self) -> Result<BTreeSet<TopicPartition>, IoError> {
        match self.engine.world.files().list(&self.engine.conf.dir).await {
            Err(IoError::NotFound(_)) => Ok(BTreeSet::new()),
            names => Ok(names?.iter().filter_map(|name| name.parse().ok()).collect()),
        }
    }

    /// Signals that all existing logs were opened. Sorting and scrubbing start only now.
    pub fn end_recovery(&self) {
        self.engine.is_recovered.set(true);
        self.engine.signals.recovered.notify();
    }

    /// Creates the directories of new logs with a single flush. Returns how to open the logs, or `None` if the log
    /// directory has failed.
    pub async fn create_dirs(&self, keys: impl Iterator<Item = TopicPartition>) -> Option<LogOpening> {
        let engine = &self.engine;
        engine.signals.recovered.until(|| engine.is_loaded.get()).await;
        // Skip partitions that were removed recently. The journal may still have their old batches, so their
        // directories must be created together with a checkpoint.
        let never_here = keys.filter(|key| !engine.table.borrow().was_here(*key));
        let dirs: Vec<PathBuf> = never_here.map(|key| engine.dir_of(key)).collect();
        match create_log_dirs(engine.world.files(), &engine.conf.dir, &dirs).await {
            Ok(()) => Some(LogOpening::CreateInDir),
            // There may still be space for some of the directories, so each log tries to create its own.
            Err(error) if error.is_shortage() => Some(LogOpening::Create),
            Err(error) => {
                engine.fail_log_dir(&error.into());
                None
            }
        }
    }

    /// Creates or recovers a log. A log whose recovery has failed before is recovered, whatever the request says.
    ///
    /// # Errors
    /// The log isn't open.
    pub async fn open(&self, mut request: OpenRequest) -> Result<OpenedLog, OpenError> {
        let (engine, key) = (&self.engine, request.key);
        let (unopened, _claim) = (&engine.repairs.unopened, self.claim_unopened(key).await);
        if engine.has_failed.get() {
            return Err(OpenError::Failed);
        }
        request.opening = match unopened.borrow().get(&key) {
            None if engine.shortage.unrecovered.borrow_mut().remove(&key) => LogOpening::Recover,
            None => request.opening,
            Some(Unopened { segment: Some(_), .. }) => return Err(OpenError::Repairing),
            Some(_) => LogOpening::Recover,
        };
        let recovers = request.opening == LogOpening::Recover;
        let mut opened = self.open_files(&request).await;
        // Recovery may use the reserved disk space, because a log that isn't open can't free space through retention.
        while recovers
            && matches!(opened, Err(StorageError::Io(IoError::NoSpace(_))))
            && engine.reserve.shorten().await
        {
            opened = self.open_files(&request).await;
        }
        engine.track(key);
        let was_damaged = unopened.borrow_mut().remove(&key).is_some();
        match opened {
            Ok(recovered) => Ok(self.take_log(key, recovered)),
            Err(error) if error.is_damage() => {
                unopened.borrow_mut().insert(key, Unopened::default());
                if !was_damaged {
                    engine.metrics.count_damage();
                }
                Err(OpenError::Damaged(error))
            }
            Err(ref error @ StorageError::NeedsRepair(ref segment)) => {
                unopened
                    .borrow_mut()
                    .insert(key, Unopened { segment: Some(segment.clone()), ..Unopened::default() });
                engine.begin_repair(key, error);
                Err(OpenError::Repairing)
            }
            Err(error) => {
                let name = engine.name_of(key);
                tracing::error!(partition = %name, %error, "can't open the partition: it is offline");
                if !error.is_shortage() {
                    return Err(OpenError::Failed);
                }
                engine.shortage.unrecovered.borrow_mut().extend(recovers.then_some(key));
                engine.shortage.note_error(&error);
                engine.shortage.block(key, engine.world.mono());
                Err(OpenError::Shortage)
            }
        }
    }

    async fn open_files(&self, request: &OpenRequest) -> Result<RecoveredLog<W::Files>, StorageError> {
        let (engine, key) = (&self.engine, request.key);
        let (dir, recover) = (engine.dir_of(key), request.opening == LogOpening::Recover);
        // The entries with batches of an earlier log must be durable, or the new log would begin before them.
        let has_ended =
            || engine.table.borrow().removed.get(&key).is_none_or(|end| engine.journal.durable() >= *end);
        engine.signals.flushed.until(|| has_ended() || engine.unwritten.is_stuck.get()).await;
        if !has_ended() {
            return Err(IoError::NoSpace(dir).into());
        }
        let (replayed, was_here) = (engine.replayed.borrow().clone(), engine.table.borrow().was_here(key));
        let journaled = engine.table.borrow().unopened.get(&key).filter(|_| recover).map(|it| it.log.clone());
        let open = OpenLog {
            dir: &dir,
            partition: key,
            conf: request.conf.clone(),
            now_ms: engine.world.wall_ms(),
            epoch_max: request.epoch_max,
            is_last_replica: request.is_last_copy,
            is_relied_on: request.is_relied_on,
            was_clean: !recover || (engine.conf.was_clean && !replayed.was_unclean),
            is_synced: recover && replayed.is_synced,
            journaled: journaled.as_deref(),
            replayed_end: replayed.ends.get(&key).copied().filter(|_| recover),
            has_dir: request.opening == LogOpening::CreateInDir,
            first_entry: was_here.then(|| engine.journal.mark(None)),
        };
        match recover {
            true => PartitionLog::recover(&engine.journal, open).await,
            false => PartitionLog::create(&engine.journal, open).await,
        }
    }

    fn take_log(&self, key: TopicPartition, recovered: RecoveredLog<W::Files>) -> OpenedLog {
        let (engine, RecoveredLog { log, state, tolerated }) = (&self.engine, recovered);
        if let Some(error) = tolerated {
            let what = "opened a damaged log: it may lack its newest records, or have deleted ones";
            tracing::error!(partition = %engine.name_of(key), %error, "{what}");
            engine.metrics.count_damage();
            engine.repairs.schedule(key);
        }
        if let Some(error) = log.damage() {
            engine.begin_repair(key, &error);
        }
        if !log.lost().is_empty() {
            engine.repairs.watch(key);
        }
        let status = log.status.clone();
        if engine.has_failed.get() {
            status.set_state(LogState::Offline);
        }
        let mut table = engine.table.borrow_mut();
        // The checkpoint has to say that recovery has sorted the batches, or the next start would do that again, and
        // might undo a repair.
        let was_sorted = table
            .unopened
            .get(&key)
            .is_some_and(|it| it.needed_from.is_none() && it.log.borrow().end.is_some());
        table.remove(key, engine.journal.durable());
        table.logs.insert(key, StoredLog::new(log));
        table.track(key);
        drop(table);
        if was_sorted {
            engine.request_checkpoint(key);
        }
        OpenedLog { state, status }
    }

    /// Closes logs, including logs that couldn't be opened. Batches that aren't sorted are dropped (`flush_to_files`), and
    /// no event reports on them any more.
    pub fn close_logs(&self, keys: &[TopicPartition]) -> ClosingLogs {
        let mut statuses = Vec::new();
        for &key in keys {
            if self.engine.table.borrow().logs.contains_key(&key) {
                statuses.extend(self.remove_from_journal(key).map(|log| log.status));
            }
            statuses.extend(self.engine.repairs.unopened.borrow_mut().remove(&key).map(|log| log.status));
        }
        // Tasks may wait for batches or checkpoints of these logs that nobody writes any more.
        self.engine.signals.flushed.notify();
        self.engine.signals.checkpointed.notify();
        ClosingLogs(statuses)
    }

    /// Stops waiting for space for the logs of a deleted topic. Returns the logs that couldn't be opened or are
    /// stalled, because they have files too.
    #[must_use]
    pub fn forget_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        let mut keys = self.engine.shortage.take_of_topic(id);
        keys.extend(self.engine.repairs.unopened.borrow().keys().filter(|key| key.topic == id));
        keys
    }

    /// Deletes the files of a log that is closed.
    pub async fn delete(&self, key: TopicPartition) {
        let _claim = self.claim_unopened(key).await;
        self.remove_from_journal(key);
        if let Err(error) = self.engine.world.files().remove_dir(&self.engine.dir_of(key)).await {
            let name = self.engine.name_of(key);
            tracing::warn!(partition = %name, %error, "could not remove a deleted partition's files");
        }
    }

    /// Renames the directory of a log that isn't open: `reason` becomes its extension. Replaces an older directory of
    /// that name. Returns the new path.
    ///
    /// # Errors
    /// The directory can't be renamed, or can't take the log's batches from the journal.
    pub async fn set_aside(&self, key: TopicPartition, reason: &str) -> Result<PathBuf, StorageError> {
        let (dir, _claim) = (self.engine.dir_of(key), self.claim_unopened(key).await);
        let journaled = self.engine.table.borrow().unopened.get(&key).map(|it| it.log.borrow().clone());
        if let Some(log) = journaled {
            sort_unopened(&self.engine.journal, &dir, &log, |mark| mark).await?;
        }
        let (files, aside) = (self.engine.world.files(), dir.with_extension(reason));
        remove_dir_if_exists(files, &aside).await?;
        files.rename(&dir, &aside).await?;
        files.sync_dir(&self.engine.conf.dir).await?;
        self.remove_from_journal(key);
        self.engine.repairs.unopened.borrow_mut().remove(&key);
        Ok(aside)
    }
}
