//! Opens, closes and removes the logs of one engine. `Catalog` describes each operation.

use crate::files::{MissingFile, StorageError, remove_dir_if_exists};
use crate::journal::{LOST_FILE_NAME, UNFINISHED_EXTENSION, may_concern};
use crate::log::{
    DetachedLog, LogConf, LogPlace, LogState, LogStatus, Loss, NotRecovered, OpenLog, RecoveredLog, Salvaged,
    SortJob, Work, create_log_dirs, salvage_open,
};
use crate::state::{Engine, is_spare_copy, own_dir};
use ringlog_base::limits::CHUNK_BYTES_MAX;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::state::RecoveredState;
use std::path::PathBuf;
use std::time::Duration;

/// A log that is set aside gets its bytes from the journal at once if they are at most this many. A larger log gets
/// them in the background.
const SORTED_AT_ONCE_BYTES: u64 = 64 << 20;

/// Another replica's repair is told that batches are damaged only after their disk has had read errors for this long.
/// Without a limit, two replicas with bad sectors would wait for each other, and neither would ask the operator.
const SALVAGE_TIMEOUT: Duration = Duration::from_mins(5);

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
    pub(super) fn end_recovery(&self) {
        let Engine { dir, logs, closed, journal, .. } = self.clone();
        self.dir.world.spawn(async move {
            let Some(_claim) = dir.life.claim_journal() else { return };
            let has_log = |key| logs.get(key).is_some() || closed.has_log(key);
            journal.receipts.remove_orphans(has_log).await;
        });
        self.dir.life.end_recovery();
        self.dir.signals.recovered.notify();
        self.dir.signals.plan_due.notify();
    }

    pub(super) async fn create_dirs(&self, keys: &[TopicPartition]) -> Option<LogOpening> {
        self.dir.signals.recovered.until(|| self.journal.streams.has_begun()).await;
        // Skip partitions that were removed recently. The journal may still have their old batches, so their
        // directories must be created together with a checkpoint.
        let never_here = keys.iter().copied().filter(|key| !self.was_here(*key));
        let dirs: Vec<PathBuf> = never_here.map(|key| self.dir.path_of(key)).collect();
        match create_log_dirs(self.dir.files(), &self.dir.conf.dir, &dirs).await {
            Ok(()) => Some(LogOpening::CreateInDir),
            // There may still be space for some of the directories, so each log tries to create its own.
            Err(error) if error.is_shortage() => Some(LogOpening::Create),
            Err(error) => {
                self.dir.fail(&error.into());
                None
            }
        }
    }

    pub(super) fn open(&self, mut request: OpenRequest) -> LocalBoxFuture<'_, Result<OpenedLog, OpenError>> {
        Box::pin(async move {
            let key = request.key;
            let _claim = self.closed.claim(&own_dir(key)).await;
            if self.dir.life.has_failed() {
                return Err(OpenError::Failed);
            }
            request.opening = match self.repairs.has_job(key) {
                None if self.closed.has_log(key) => LogOpening::Recover,
                None => request.opening,
                Some(true) => return Err(OpenError::Repairing),
                Some(false) if self.waits.has_log(key) => return Err(OpenError::Repairing),
                Some(false) => LogOpening::Recover,
            };
            let recovers = request.opening == LogOpening::Recover;
            let mut opened = self.open_files(&request).await;
            // Recovery may use the reserved disk space, because a log that isn't open can't free space through retention.
            while recovers
                && matches!(opened, Err(NotRecovered::Failed(StorageError::Io(IoError::NoSpace(_)))))
                && self.dir.reserve.shorten().await
            {
                opened = self.open_files(&request).await;
            }
            let was_damaged = self.repairs.remove_unopened(key).is_some();
            let error = match opened {
                Ok(recovered) => return Ok(self.take_log(key, recovered)),
                Err(error) => error,
            };
            let status = self.closed.note_unopened(key, recovers);
            match error {
                NotRecovered::Failed(error) if error.is_damage() => {
                    self.repairs.add_unopened(key, None, status);
                    if !was_damaged {
                        self.dir.metrics.count_damage();
                    }
                    Err(OpenError::Damaged(error))
                }
                NotRecovered::NeedsRepair(job) => {
                    self.repairs.begin(key, &job.damage());
                    self.repairs.add_unopened(key, Some(job), status);
                    Err(OpenError::Repairing)
                }
                NotRecovered::AwaitsFiles => {
                    Err(self.stay_closed(key, status, self.waits.unreplayed(key), true))
                }
                NotRecovered::AwaitsDir => {
                    Err(self.stay_closed(key, status, vec![self.waits.missing_dir(key)], true))
                }
                NotRecovered::AwaitsReads(files) => Err(self.stay_closed(key, status, files, false)),
                NotRecovered::Failed(error) => {
                    let name = self.dir.name_of(key);
                    tracing::error!(partition = %name, %error, "can't open the partition: it is offline");
                    if !error.is_shortage() {
                        return Err(OpenError::Failed);
                    }
                    self.shortage.note_error(&error);
                    self.shortage.block(key, self.dir.world.mono());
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
        self.repairs.add_unopened(key, None, status);
        self.waits.add(key, None, Loss { files, offsets: Vec::new(), needs_replay });
        OpenError::Repairing
    }

    /// Lets the directory of a log that this process has closed say all about it.
    async fn sort_closed(&self, request: &OpenRequest, log: &DetachedLog) -> Result<(), NotRecovered> {
        let (own, watch) = (own_dir(request.key), self.journal.read_errors.watch());
        match self.closed.sort_uncovered(&own, log, !request.is_last_copy).await {
            Err(error) if error.is_unreadable() => {}
            outcome => return Ok(outcome?),
        }
        let files = watch.unreadable(&|path| may_concern(&self.dir.path_of(request.key), path));
        if self.waits.is_given_up(request.key, &files) {
            Ok(self.closed.sort_uncovered(&own, log, true).await?)
        } else {
            Err(NotRecovered::AwaitsReads(files))
        }
    }

    async fn open_files(&self, request: &OpenRequest) -> Result<RecoveredLog, NotRecovered> {
        let key = request.key;
        let (dir, recover) = (self.dir.path_of(key), request.opening == LogOpening::Recover);
        let detached = if recover { self.closed.once_open(key) } else { None };
        if let Some(log) = &detached {
            self.sort_closed(request, log).await?;
        }
        let was_here = self.was_here(key);
        let journaled = if recover { self.closed.journaled(&own_dir(key)) } else { None };
        let was_clean = !recover || self.dir.life.was_clean();
        let unreplayed = self.waits.unreplayed(key);
        let open = OpenLog {
            place: LogPlace {
                dir: &dir,
                key,
                journaled: journaled.as_deref(),
                was_clean,
                now_ms: self.dir.world.wall_ms(),
            },
            read_aheads: &self.read_aheads,
            conf: request.conf.clone(),
            epoch_max: request.epoch_max,
            is_last_replica: request.is_last_copy,
            is_only_copy: request.is_only_copy,
            unreplayed: &unreplayed,
            is_given_up: &|files| self.waits.is_given_up(key, files),
            awaits_dir: recover
                && request.is_only_copy
                && !self.waits.is_given_up(key, &[self.waits.missing_dir(key)]),
            is_relied_on: request.is_relied_on,
            is_synced: recover && self.dir.life.is_synced(),
            has_dir: request.opening == LogOpening::CreateInDir,
            generation: was_here.then(|| self.journal.streams.generation_after(Default::default())),
        };
        if !recover {
            return RecoveredLog::create(&self.journal, open).await;
        }
        let mut recovered = RecoveredLog::recover(&self.journal, open).await?;
        // New batches will reuse the positions of the lost fragments. A new generation keeps those fragments void if their file returns.
        let has_lost_end = matches!(&recovered.tolerated, Some(StorageError::Corrupt { path, .. }) if path.ends_with(LOST_FILE_NAME));
        // The journal also has the batches that were dropped when the log was closed, or is still writing them.
        if has_lost_end || detached.is_some() {
            recovered.begin_generation().await?;
        }
        Ok(recovered)
    }

    fn take_log(&self, key: TopicPartition, recovered: RecoveredLog) -> OpenedLog {
        let RecoveredLog { log, state, tolerated } = recovered;
        if let Some(error) = tolerated {
            let what = "opened a damaged log: it may lack its newest records, or have deleted ones";
            tracing::error!(partition = %self.dir.name_of(key), %error, "{what}");
            self.dir.metrics.count_damage();
            self.repairs.schedule(key);
        }
        if let Some(error) = log.segments().damage() {
            self.repairs.begin(key, &error);
        }
        if !log.lost().ranges().is_empty() {
            self.repairs.watch(key);
        }
        log.for_each_extent(|extent, _| self.deadlines.add_if_absent(&extent.files()));
        let status = log.status().clone();
        if self.dir.life.has_failed() {
            status.set_state(LogState::Offline);
        }
        self.closed.note_opened(key);
        let has_lost_end = log.lost().ranges().contains(&(state.log_end..state.log_end));
        self.logs.insert(key, log);
        OpenedLog { state, status, has_lost_end }
    }

    pub(super) fn close_logs(&self, keys: &[TopicPartition]) -> ClosingLogs {
        let mut statuses = Vec::new();
        for &key in keys {
            if let Some(log) = self.logs.remove(key) {
                statuses.push(log.status().clone());
                self.closed.close(key, log, self.dir.world.mono());
            }
            statuses.extend(self.repairs.remove_unopened(key));
            self.waits.forget(key);
        }
        // Tasks may wait for batches or checkpoints of these logs that nobody writes any more.
        self.dir.signals.flushed.notify();
        self.dir.signals.checkpointed.notify();
        ClosingLogs(statuses)
    }

    /// Deletes the files of a log that is closed.
    pub(super) async fn delete(&self, key: TopicPartition) {
        let (files, own) = (self.dir.files(), own_dir(key));
        let _claim = self.closed.claim(&own).await;
        if let Ok(Some(log)) = self.closed.examine(&own, false, true).await {
            log.for_each_extent(|extent| self.journal.released.add(extent));
        }
        if self.erasure.is_deleted(key.topic) {
            self.deadlines.hasten();
        }
        self.deadlines.save().await;
        // A restart must find neither a part of the directory, nor the directory after the journal has freed its extents.
        let (dir, doomed) =
            (self.dir.path_of(key), self.dir.path_of(key).with_extension(UNFINISHED_EXTENSION));
        let removed = async {
            remove_dir_if_exists(files, &doomed).await?;
            match files.rename(&dir, &doomed).await {
                Err(error) if error.is_shortage() => files.remove_dir(&dir).await?,
                outcome => outcome?,
            }
            files.sync_dir(&self.dir.conf.dir).await?;
            self.journal.receipts.remove(key).await;
            remove_dir_if_exists(files, &doomed).await
        };
        if let Err(error) = removed.await {
            let name = self.dir.name_of(key);
            tracing::warn!(partition = %name, %error, "could not remove a deleted partition's files");
        }
        self.closed.forget(&own);
    }

    pub(super) async fn set_aside_numbered(
        &self,
        key: TopicPartition,
        reason: &str,
    ) -> Result<PathBuf, StorageError> {
        let (mut extension, mut number) = (reason.to_owned(), 1_u64);
        loop {
            match self.dir.files().list(&self.dir.path_of(key).with_extension(&extension)).await {
                Err(IoError::NotFound(_)) => return self.set_aside(key, &extension).await,
                Err(error) => return Err(error.into()),
                Ok(_) => number += 1,
            }
            extension = format!("{reason}-{number}");
        }
    }

    pub(super) fn set_aside<'a>(
        &'a self,
        key: TopicPartition,
        reason: &'a str,
    ) -> LocalBoxFuture<'a, Result<PathBuf, StorageError>> {
        Box::pin(async move {
            let (files, own, aside) = (self.dir.files(), own_dir(key), (key, reason.to_owned()));
            let _claims = (self.closed.claim(&own).await, self.closed.claim(&aside).await);
            let log =
                self.closed.examine(&own, self.closed.is_quick_to_search(), is_spare_copy(&aside)).await?;
            if let Some(log) = &log {
                self.closed.sort_uncovered(&own, log, is_spare_copy(&aside)).await?;
            }
            let (dir, path) = (self.dir.path_of(key), self.dir.path_of(key).with_extension(reason));
            remove_dir_if_exists(files, &path).await?;
            files.rename(&dir, &path).await?;
            files.sync_dir(&self.dir.conf.dir).await?;
            self.journal.receipts.remove(key).await;
            self.closed.forget(&aside);
            let (is_small, status) = (
                log.as_ref().is_some_and(|it| it.unsorted_bytes() <= SORTED_AT_ONCE_BYTES),
                LogStatus::default(),
            );
            let _claim = status.claim(Work::Sort);
            self.closed.set_aside(aside.clone(), log.map(|it| it.moved_to(&path)), status.clone());
            self.repairs.remove_unopened(key);
            let write = async |job: &mut SortJob| {
                while job.write_step(CHUNK_BYTES_MAX).await?.is_some() {}
                Ok(())
            };
            // After an error, the sorter tries again.
            while is_small && self.closed.advance(&aside, &status, write).await == Ok(true) {}
            self.dir.signals.plan_due.notify();
            Ok(path)
        })
    }

    /// Whether the journal or a receipt may still refer to an earlier log of a partition.
    fn was_here(&self, key: TopicPartition) -> bool {
        self.closed.was_here(key) || self.journal.receipts.of(key).is_some()
    }

    pub(super) fn salvage<'a>(
        &'a self,
        key: TopicPartition,
        set_aside_for: Option<&'a str>,
        from: Offset,
    ) -> LocalBoxFuture<'a, Result<Salvaged, StorageError>> {
        Box::pin(async move {
            let dir = (key, set_aside_for.unwrap_or_default().to_owned());
            let (errors, path) = (&self.journal.read_errors, self.dir.path_of(key).with_extension(&dir.1));
            let (watch, is_final) = (errors.watch(), errors.spell_time() >= SALVAGE_TIMEOUT);
            let open = if set_aside_for.is_some() {
                None
            } else {
                self.logs.get(key).map(|it| salvage_open(&it, from))
            };
            let salvaged = match open {
                Some(salvage) => salvage.await?,
                None => {
                    let _claim = self.closed.claim(&dir).await;
                    let log = self.closed.examine(&dir, true, is_final).await?;
                    log.ok_or_else(|| IoError::NotFound(path.clone()))?.salvage(from).await?
                }
            };
            if !is_final && !matches!(salvaged, Salvaged::Batches(_)) {
                watch.check(&|file| may_concern(&path, file))?;
            }
            Ok(salvaged)
        })
    }

    /// Whether the journal or a receipt shows that the directory has had a log.
    pub(super) fn remembers(&self, key: TopicPartition) -> (bool, bool) {
        (self.journal.receipts.of(key).is_some(), self.closed.was_here(key))
    }
}
