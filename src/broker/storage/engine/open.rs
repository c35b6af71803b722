//! Opens, closes and removes logs.

use super::closed_logs::{LogDir, is_spare_copy, own_dir};
use super::shared::Engine;
use super::{LogStorage, closed};
use crate::StorageError;
use crate::files::{MissingFile, remove_dir_if_exists};
use crate::journal::{LOST_FILE_NAME, UNFINISHED_EXTENSION, may_concern};
use crate::log::{
    DetachedLog, LogConf, LogPlace, Loss, NotRecovered, OpenLog, PartitionLog, RecoveredLog, SortJob,
    create_log_dirs,
};
use crate::status::{Claim, LogState, LogStatus, Work};
use ringlog_base::limits::CHUNK_BYTES_MAX;
use ringlog_base::{LeaderEpoch, SortedSet, TopicId, TopicPartition};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::state::RecoveredState;
use std::path::PathBuf;

/// A log that is set aside gets its bytes from the journal at once if they are at most this many. A larger log gets
/// them in the background.
const SORTED_AT_ONCE_BYTES: u64 = 64 << 20;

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
    /// The partition has no other replica, not even a replica that may be incomplete.
    pub is_only_copy: bool,
    /// The log is expected to have all acknowledged records.
    pub is_relied_on: bool,
}

/// A log that was just opened.
pub struct OpenedLog {
    pub state: RecoveredState,
    pub status: LogStatus,
    /// The only copy has lost its newest records, and nothing was appended since.
    pub has_lost_end: bool,
}

/// Why a log isn't open.
#[derive(Debug, PartialEq, Eq)]
pub enum OpenError {
    /// A segment is being repaired, or a file is missing or unreadable. `StorageEvent::MayOpen` follows.
    Repairing,
    /// Space or file descriptors ran out. `StorageEvent::MayOpen` follows.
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
    pub(crate) fn all(parts: impl Iterator<Item = ClosingLogs>) -> Self {
        ClosingLogs(parts.flat_map(|it| it.0).collect())
    }

    /// Waits until no task writes to the files. If a task created a file after the directory was removed, that would
    /// count as a failure of the disk.
    pub async fn wait(self) {
        for status in self.0 {
            status.wait_for_all(&[]).await;
        }
    }
}

impl Engine {
    /// Whether the journal or a receipt may still refer to an earlier log of a partition.
    fn was_here(&self, key: TopicPartition) -> bool {
        self.closed.was_here(key) || self.journal.receipts.of(key).is_some()
    }

    /// Waits until the run has begun and only a repair may still work on a log that isn't open, and claims the log.
    pub(super) async fn claim_closed(&self, dir: &LogDir) -> Option<Claim> {
        self.signals.recovered.until(|| self.journal.lanes.has_begun()).await;
        let status = self.closed.status(dir)?;
        status.wait_for_all(&[Work::Repair]).await;
        Some(status.claim(Work::Sort))
    }
}

impl LogStorage {
    /// The logs of all shards that have a directory.
    ///
    /// # Errors
    /// The log directory can't be listed.
    pub async fn list(&self) -> Result<SortedSet<TopicPartition>, IoError> {
        match self.engine.files().list(&self.engine.conf.dir).await {
            Err(IoError::NotFound(_)) => Ok(SortedSet::new()),
            names => Ok(names?.iter().filter_map(|name| name.parse().ok()).collect()),
        }
    }

    /// Signals that all existing logs were opened. Sorting and scrubbing start only now.
    pub fn end_recovery(&self) {
        let engine = self.engine.clone();
        self.engine.world.spawn(async move {
            let Some(_claim) = engine.life.claim_journal() else { return };
            let has_log = |key| engine.logs.get(key).is_some() || engine.closed.has_log(key);
            engine.journal.receipts.remove_orphans(has_log).await;
        });
        self.engine.life.end_recovery();
        self.engine.signals.recovered.notify();
        self.engine.signals.plan_due.notify();
    }

    /// Whether `end_recovery` was called.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.engine.life.is_recovered()
    }

    /// Creates the directories of new logs with a single flush. Returns how to open the logs, or `None` if the log
    /// directory has failed.
    pub async fn create_dirs(&self, keys: impl Iterator<Item = TopicPartition>) -> Option<LogOpening> {
        let engine = &self.engine;
        engine.signals.recovered.until(|| engine.journal.lanes.has_begun()).await;
        // Skip partitions that were removed recently. The journal may still have their old batches, so their
        // directories must be created together with a checkpoint.
        let never_here = keys.filter(|key| !engine.was_here(*key));
        let dirs: Vec<PathBuf> = never_here.map(|key| engine.dir_of(key)).collect();
        match create_log_dirs(engine.files(), &engine.conf.dir, &dirs).await {
            Ok(()) => Some(LogOpening::CreateInDir),
            // There may still be space for some of the directories, so each log tries to create its own.
            Err(error) if error.is_shortage() => Some(LogOpening::Create),
            Err(error) => {
                engine.fail_log_dir(&error.into());
                None
            }
        }
    }

    /// Creates or recovers a log. A log that exists is recovered, whatever the request says.
    ///
    /// # Errors
    /// The log isn't open.
    pub fn open(&self, mut request: OpenRequest) -> LocalBoxFuture<'_, Result<OpenedLog, OpenError>> {
        Box::pin(async move {
            let (engine, key) = (&self.engine, request.key);
            let _claim = engine.claim_closed(&own_dir(key)).await;
            if engine.life.has_failed() {
                return Err(OpenError::Failed);
            }
            request.opening = match engine.repairs.has_job(key) {
                None if engine.closed.has_log(key) => LogOpening::Recover,
                None => request.opening,
                Some(true) => return Err(OpenError::Repairing),
                Some(false) if engine.waits.has_log(key) => return Err(OpenError::Repairing),
                Some(false) => LogOpening::Recover,
            };
            let recovers = request.opening == LogOpening::Recover;
            let mut opened = self.open_files(&request).await;
            // Recovery may use the reserved disk space, because a log that isn't open can't free space through retention.
            while recovers
                && matches!(opened, Err(NotRecovered::Failed(StorageError::Io(IoError::NoSpace(_)))))
                && engine.reserve.shorten().await
            {
                opened = self.open_files(&request).await;
            }
            let was_damaged = engine.repairs.remove_unopened(key).is_some();
            let error = match opened {
                Ok(recovered) => return Ok(self.take_log(key, recovered)),
                Err(error) => error,
            };
            let status = engine.closed.note_unopened(key, recovers);
            match error {
                NotRecovered::Failed(error) if error.is_damage() => {
                    engine.repairs.add_unopened(key, None, status);
                    if !was_damaged {
                        engine.metrics.count_damage();
                    }
                    Err(OpenError::Damaged(error))
                }
                NotRecovered::NeedsRepair(job) => {
                    engine.begin_repair(key, &job.damage());
                    engine.repairs.add_unopened(key, Some(job), status);
                    Err(OpenError::Repairing)
                }
                NotRecovered::AwaitsFiles => {
                    Err(self.stay_closed(key, status, engine.waits.unreplayed(key), true))
                }
                NotRecovered::AwaitsDir => {
                    Err(self.stay_closed(key, status, vec![engine.missing_dir(key)], true))
                }
                NotRecovered::AwaitsReads(files) => Err(self.stay_closed(key, status, files, false)),
                NotRecovered::Failed(error) => {
                    let name = engine.name_of(key);
                    tracing::error!(partition = %name, %error, "can't open the partition: it is offline");
                    if !error.is_shortage() {
                        return Err(OpenError::Failed);
                    }
                    engine.shortage.note_error(&error);
                    engine.shortage.block(key, engine.world.mono());
                    Err(OpenError::Shortage)
                }
            }
        })
    }

    fn stay_closed(
        &self,
        key: TopicPartition,
        status: LogStatus,
        files: Vec<MissingFile>,
        needs_replay: bool,
    ) -> OpenError {
        self.engine.repairs.add_unopened(key, None, status);
        self.engine.wait_for_files(key, None, Loss { files, offsets: Vec::new(), needs_replay });
        OpenError::Repairing
    }

    /// Lets the directory of a log that this process has closed say all about it.
    async fn sort_closed(&self, request: &OpenRequest, log: &DetachedLog) -> Result<(), NotRecovered> {
        let (engine, own, watch) =
            (&self.engine, own_dir(request.key), self.engine.journal.read_errors.watch());
        match closed::sort_uncovered(engine, &own, log, !request.is_last_copy).await {
            Err(error) if error.is_unreadable() => {}
            outcome => return Ok(outcome?),
        }
        let files = watch.unreadable(&|path| may_concern(&engine.dir_of(request.key), path));
        match engine.waits.is_given_up(request.key, &files) {
            true => Ok(closed::sort_uncovered(engine, &own, log, true).await?),
            false => Err(NotRecovered::AwaitsReads(files)),
        }
    }

    async fn open_files(&self, request: &OpenRequest) -> Result<RecoveredLog, NotRecovered> {
        let (engine, key) = (&self.engine, request.key);
        let (dir, recover) = (engine.dir_of(key), request.opening == LogOpening::Recover);
        let detached = engine.closed.once_open(key).filter(|_| recover);
        if let Some(log) = &detached {
            self.sort_closed(request, log).await?;
        }
        let was_here = engine.was_here(key);
        let journaled = engine.closed.journaled(&own_dir(key)).filter(|_| recover);
        let was_clean = !recover || engine.life.was_clean();
        let unreplayed = engine.waits.unreplayed(key);
        let open = OpenLog {
            place: LogPlace {
                dir: &dir,
                key,
                journaled: journaled.as_deref(),
                was_clean,
                now_ms: engine.world.wall_ms(),
            },
            conf: request.conf.clone(),
            epoch_max: request.epoch_max,
            is_last_replica: request.is_last_copy,
            is_only_copy: request.is_only_copy,
            unreplayed: &unreplayed,
            is_given_up: &|files| engine.waits.is_given_up(key, files),
            awaits_dir: recover
                && request.is_only_copy
                && !engine.waits.is_given_up(key, &[engine.missing_dir(key)]),
            is_relied_on: request.is_relied_on,
            is_synced: recover && engine.life.is_synced(),
            has_dir: request.opening == LogOpening::CreateInDir,
            generation: was_here.then(|| engine.journal.lanes.generation_after(Default::default())),
        };
        if !recover {
            return PartitionLog::create(&engine.journal, open).await;
        }
        let mut recovered = PartitionLog::recover(&engine.journal, open).await?;
        // New batches will reuse the positions of the lost pieces. A new generation keeps those pieces void if their file returns.
        let has_lost_end = matches!(&recovered.tolerated, Some(StorageError::Corrupt { path, .. }) if path.ends_with(LOST_FILE_NAME));
        if has_lost_end && detached.is_none() {
            recovered.log.begin_generation(&recovered.state).await?;
        }
        if detached.is_some() {
            // The journal has the batches that were dropped when the log was closed, or is still writing them.
            recovered.log.begin_generation(&recovered.state).await?;
        }
        Ok(recovered)
    }

    fn take_log(&self, key: TopicPartition, recovered: RecoveredLog) -> OpenedLog {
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
        log.for_each_span(|span, _| engine.add_deadlines_if_absent(&span.files()));
        let status = log.status().clone();
        if engine.life.has_failed() {
            status.set_state(LogState::Offline);
        }
        engine.closed.note_opened(key);
        let has_lost_end = log.lost().contains(&(state.log_end..state.log_end));
        engine.logs.insert(key, log);
        OpenedLog { state, status, has_lost_end }
    }

    /// Closes logs, including logs that couldn't be opened. Batches that aren't durable are dropped (`flush`), and no
    /// event reports on them any more. The journal keeps the others until `delete` or `set_aside`.
    pub fn close_logs(&self, keys: &[TopicPartition]) -> ClosingLogs {
        let (engine, mut statuses) = (&self.engine, Vec::new());
        for &key in keys {
            if let Some(log) = engine.logs.remove(key) {
                statuses.push(log.status().clone());
                engine.closed.close(key, log, engine.world.mono());
            }
            statuses.extend(engine.repairs.remove_unopened(key));
            engine.waits.forget(key);
        }
        // Tasks may wait for batches or checkpoints of these logs that nobody writes any more.
        self.engine.signals.flushed.notify();
        self.engine.signals.checkpointed.notify();
        ClosingLogs(statuses)
    }

    /// Announces that a topic is deleted, and stops waiting for space for its logs. Returns the logs that couldn't be
    /// opened or are stalled, because they have files too.
    #[must_use]
    pub fn forget_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        self.engine.erasure.note_deleted(id);
        let mut keys = self.engine.shortage.take_of_topic(id);
        keys.extend(self.engine.repairs.unopened_of(id));
        keys
    }

    /// Deletes the files of a log that is closed.
    pub async fn delete(&self, key: TopicPartition) {
        let (engine, files, own) = (&self.engine, self.engine.files(), own_dir(key));
        let _claim = engine.claim_closed(&own).await;
        if let Ok(Some(log)) = closed::examine(engine, &own, false, true).await {
            log.for_each_span(|span| engine.journal.released.add(span));
        }
        engine.hasten_erasure(key);
        engine.save_deadlines().await;
        // A restart must find neither a part of the directory, nor the directory after the journal has freed its spans.
        let (dir, doomed) = (engine.dir_of(key), engine.dir_of(key).with_extension(UNFINISHED_EXTENSION));
        let removed = async {
            remove_dir_if_exists(files, &doomed).await?;
            match files.rename(&dir, &doomed).await {
                Err(error) if error.is_shortage() => files.remove_dir(&dir).await?,
                outcome => outcome?,
            }
            files.sync_dir(&engine.conf.dir).await?;
            engine.journal.receipts.remove(key).await;
            remove_dir_if_exists(files, &doomed).await
        };
        if let Err(error) = removed.await {
            let name = engine.name_of(key);
            tracing::warn!(partition = %name, %error, "could not remove a deleted partition's files");
        }
        closed::forget(engine, &own);
    }

    /// Like `set_aside`, but keeps the older directories: the extension gets a number if `reason` is taken.
    ///
    /// # Errors
    /// As for `set_aside`, or an older directory can't be examined.
    pub async fn set_aside_numbered(
        &self,
        key: TopicPartition,
        reason: &str,
    ) -> Result<PathBuf, StorageError> {
        let (mut extension, mut number) = (reason.to_owned(), 1_u64);
        loop {
            match self.engine.files().list(&self.engine.dir_of(key).with_extension(&extension)).await {
                Err(IoError::NotFound(_)) => return self.set_aside(key, &extension).await,
                Err(error) => return Err(error.into()),
                Ok(_) => number += 1,
            }
            extension = format!("{reason}-{number}");
        }
    }

    /// Renames the directory of a log that isn't open: `reason` becomes its extension. Replaces an older directory of
    /// that name. Returns the new path.
    ///
    /// # Errors
    /// The directory can't be renamed, or can't take the log's newest batches from the journal.
    pub fn set_aside<'a>(
        &'a self,
        key: TopicPartition,
        reason: &'a str,
    ) -> LocalBoxFuture<'a, Result<PathBuf, StorageError>> {
        Box::pin(async move {
            let (engine, files, own, aside) =
                (&self.engine, self.engine.files(), own_dir(key), (key, reason.to_owned()));
            let _claims = (engine.claim_closed(&own).await, engine.claim_closed(&aside).await);
            let log =
                closed::examine(engine, &own, closed::is_quick_to_search(engine), is_spare_copy(&aside))
                    .await?;
            if let Some(log) = &log {
                closed::sort_uncovered(engine, &own, log, is_spare_copy(&aside)).await?;
            }
            let (dir, path) = (engine.dir_of(key), engine.dir_of(key).with_extension(reason));
            remove_dir_if_exists(files, &path).await?;
            files.rename(&dir, &path).await?;
            files.sync_dir(&engine.conf.dir).await?;
            engine.journal.receipts.remove(key).await;
            closed::forget(engine, &aside);
            let (is_small, status) = (
                log.as_ref().is_some_and(|it| it.unsorted_bytes() <= SORTED_AT_ONCE_BYTES),
                LogStatus::default(),
            );
            let _claim = status.claim(Work::Sort);
            engine.closed.set_aside(aside.clone(), log.map(|it| it.moved_to(&path)), status.clone());
            engine.repairs.remove_unopened(key);
            let write = async |job: &mut SortJob| {
                while job.write_step(CHUNK_BYTES_MAX).await?.is_some() {}
                Ok(())
            };
            // After an error, the sorter tries again.
            while is_small && closed::advance(engine, &aside, &status, write).await == Ok(true) {}
            engine.signals.plan_due.notify();
            Ok(path)
        })
    }
}
