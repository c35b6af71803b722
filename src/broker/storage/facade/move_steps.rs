//! One engine's steps in the move of a log, as its source or as its target. `ringlog_log::dirs` has their order.

use super::open::{LogOpening, OpenError, OpenRequest};
use crate::files::{RETRY_PAUSE, StorageError, create_durable_dir, remove_dir_if_exists, remove_if_exists};
use crate::log::{Claim, CopyError, Departure, LogContents, LogCopy, LogState, Snapshot, Work};
use crate::state::{Dir, Engine, StorageEvent, own_dir};
use ringlog_base::{LeaderEpoch, Offset, SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::dirs::{DirListing, MOVES_DIR_NAME, MoveEntry, MoveStage};
use ringlog_metrics::FlushTimes;
use std::path::PathBuf;
use std::time::Duration;

/// The longest wait for the reads of a log that has moved away, and the time between two checks.
const READS_WAIT_MAX: Duration = Duration::from_secs(8);
const READS_PAUSE: Duration = Duration::from_millis(20);

/// What has become of a complete copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// The copy is open, and has replaced the original.
    Replaced,
    /// The owner has closed the original meanwhile, so the copy is closed too.
    Closed,
    /// A disk has failed. Neither log may be used before a restart.
    Failed,
}

/// The folder in which a directory records the moves in progress.
pub(super) struct MoveFolder<'a>(pub(super) &'a Dir);

impl MoveFolder<'_> {
    fn moves_dir(&self) -> PathBuf {
        self.0.conf.dir.join(MOVES_DIR_NAME)
    }

    fn path_of(&self, entry: MoveEntry) -> PathBuf {
        self.moves_dir().join(entry.to_string())
    }

    /// The logs of all shards that have a directory.
    ///
    /// # Errors
    /// The log directory can't be listed.
    async fn list(&self) -> Result<SortedSet<TopicPartition>, IoError> {
        match self.0.files().list(&self.0.conf.dir).await {
            Err(IoError::NotFound(_)) => Ok(SortedSet::new()),
            names => Ok(names?.iter().filter_map(|name| name.parse().ok()).collect()),
        }
    }

    /// The logs and the entries of moves, of all shards.
    pub(super) async fn listing(&self) -> Result<DirListing, IoError> {
        let (logs, files, dirs) = (self.list().await?, self.0.files(), &self.0.dirs);
        if !dirs.are_several() && !dirs.may_lack_logs() {
            return Ok(DirListing { logs, ..DirListing::default() });
        }
        let names = match files.list(&self.moves_dir()).await {
            // The folder is made now, because a move must be able to leave a full disk.
            Err(IoError::NotFound(_)) => match create_durable_dir(files, &self.moves_dir()).await {
                Err(error) if !error.is_shortage() => return Err(error),
                _ => Vec::new(),
            },
            names => names?,
        };
        // The previous process may have ended before it flushed a step, and this start acts on what it sees.
        if !names.is_empty() {
            files.sync_dir(&self.moves_dir()).await?;
        }
        files.sync_dir(&self.0.conf.dir).await?;
        let entries = names.iter().filter_map(|name| MoveEntry::parse(name)).collect();
        Ok(DirListing { logs, entries, is_outdated: false })
    }

    /// Repeats an operation that must not be given up for a lack of space or file descriptors.
    async fn insist(&self, operation: impl AsyncFn() -> Result<(), IoError>) -> Result<(), IoError> {
        loop {
            match operation().await {
                Err(error) if error.is_shortage() => self.0.reserve.wait_for_room("a move", &error).await,
                outcome => return outcome,
            }
        }
    }

    pub(super) async fn remove_entry(&self, entry: MoveEntry) -> Result<(), IoError> {
        let (files, path) = (self.0.files(), self.path_of(entry));
        match entry.stage {
            MoveStage::Future => self.insist(async || remove_dir_if_exists(files, &path).await).await?,
            MoveStage::Left => self.insist(async || remove_if_exists(files, &path).await).await?,
        }
        self.insist(async || files.sync_dir(&self.moves_dir()).await).await
    }

    /// Gives a complete copy the name of its log.
    pub(super) async fn promote(&self, entry: MoveEntry) -> Result<(), IoError> {
        let files = self.0.files();
        self.insist(async || files.rename(&self.path_of(entry), &self.0.path_of(entry.key)).await).await?;
        self.insist(async || files.sync_dir(&self.moves_dir()).await).await?;
        self.insist(async || files.sync_dir(&self.0.conf.dir).await).await
    }

    /// Commits a move. After a shortage, nothing was written. After any other error, the outcome is unknown.
    pub(super) async fn commit_departure(&self, entry: MoveEntry) -> Result<(), IoError> {
        let files = self.0.files();
        let create = async || match files.create(&self.path_of(entry)).await {
            Err(IoError::NotFound(_)) => {
                create_durable_dir(files, &self.moves_dir()).await?;
                files.create(&self.path_of(entry)).await
            }
            outcome => outcome,
        };
        while let Err(error) = create().await {
            if !matches!(error, IoError::NoSpace(_)) || !self.0.reserve.shorten().await {
                return Err(error);
            }
        }
        self.insist(async || files.sync_dir(&self.moves_dir()).await).await
    }
}

/// The engine that a log leaves.
pub(super) struct MoveSource<'a>(pub(super) &'a Engine);

impl MoveSource<'_> {
    /// Keeps compaction away from a log. `None` if the log is closed or offline.
    pub(super) fn claim_for_move(&self, key: TopicPartition) -> Option<Claim> {
        self.0.logs.with(key, |log| log.status().claim(Work::Move))
    }

    pub(super) fn snapshot(&self, key: TopicPartition) -> Option<Snapshot> {
        self.0.logs.with(key, |log| Snapshot::of(log))
    }

    /// Has a segment repaired that a copy couldn't read, unless the segment has left the log or may be leaving it.
    pub(super) fn note_copy_error(&self, key: TopicPartition, error: &CopyError) {
        if let CopyError::Source(error, layout) = error
            && self
                .0
                .logs
                .get(key)
                .is_some_and(|log| log.segment_with(layout).is_some() && !log.is_truncating())
        {
            self.0.repairs.note_damage(key, error);
        }
    }

    /// Stops to report a log's batches as durable. `None` if the log can't depart at the moment.
    pub(super) fn begin_departure(&self, key: TopicPartition) -> Option<(Snapshot, Checkpoint)> {
        self.0
            .logs
            .with(key, |log| Departure::may_begin(log))
            .filter(|may| *may && !self.0.repairs.is_pending(key))?;
        let depart = |it: &dyn LogContents| self.0.logs.with(key, |log| Departure::begin(log, it));
        self.0.dir.with_contents(key, depart)??
    }

    /// Lets a log stay, and reports what has become durable meanwhile.
    pub(super) fn cancel_departure(&self, key: TopicPartition) {
        let now = self.0.dir.world.mono();
        let Some(end) = self.0.logs.with(key, |log| Departure::cancel(log).then(|| log.durable())).flatten()
        else {
            return;
        };
        self.0.checkpoints_due.add(key);
        self.0.dir.signals.flushed.notify();
        self.0.dir.report(StorageEvent::Durable {
            ends: &[(key, end)],
            times: FlushTimes { begun: now, written: now, durable: now },
        });
    }

    /// Rejects the appends to a log whose move waits for a disk, so that other replicas take over.
    pub(super) fn stall_departure(&self, key: TopicPartition, target: &Engine) {
        self.0.shortage.stall_logs(vec![key], &target.dir.hung());
    }

    /// Takes a log offline whose move can neither be finished nor undone.
    pub(super) fn abandon(&self, key: TopicPartition) {
        if self.0.logs.with(key, |log| log.status().set_state(LogState::Offline)).is_some() {
            let error = StorageError::Io(IoError::NotFound(self.0.dir.path_of(key)));
            self.0.dir.report(StorageEvent::Failed { log: key, error: &error });
        }
    }

    /// Deletes a closed log that has moved away, when its last reads have ended.
    ///
    /// # Errors
    /// The log's directory may still exist.
    pub(super) async fn delete_departed(&self, key: TopicPartition) -> Result<(), IoError> {
        let (claim, until) =
            (self.0.closed.claim(&own_dir(key)).await, self.0.dir.world.mono() + READS_WAIT_MAX);
        let is_being_read = || self.0.closed.once_open(key).is_some_and(|log| log.is_being_read());
        while is_being_read() && self.0.dir.world.mono() < until && !self.0.dir.life.is_stopping() {
            self.0.dir.world.sleep(READS_PAUSE).await;
        }
        drop(claim);
        self.0.delete(key).await;
        // `delete` only logs its errors.
        MoveFolder(&self.0.dir)
            .insist(async || remove_dir_if_exists(self.0.dir.files(), &self.0.dir.path_of(key)).await)
            .await?;
        MoveFolder(&self.0.dir).insist(async || self.0.dir.files().sync_dir(&self.0.dir.conf.dir).await).await
    }
}

/// The engine that a log comes to.
pub(super) struct MoveTarget<'a>(pub(super) &'a Engine);

impl MoveTarget<'_> {
    pub(super) async fn begin_copy(&self, entry: MoveEntry) -> Result<LogCopy, IoError> {
        let (files, path) = (self.0.dir.files(), MoveFolder(&self.0.dir).path_of(entry));
        create_durable_dir(files, &path).await?;
        files.sync_dir(&self.0.dir.conf.dir).await?;
        Ok(LogCopy::new(&self.0.journal, path, entry.key))
    }

    /// Opens a promoted copy that ends at `end`, and lets it replace the original in `source`. The caller must direct
    /// appends to this engine before it waits for anything.
    pub(super) async fn take_over(&self, source: &Engine, key: TopicPartition, end: Offset) -> Arrival {
        let Some(conf) = source.logs.get(key).map(|log| log.conf().clone()) else { return Arrival::Closed };
        let request = OpenRequest {
            key,
            opening: LogOpening::Recover,
            conf,
            epoch_max: LeaderEpoch(i32::MAX),
            is_last_copy: false,
            is_only_copy: false,
            is_relied_on: true,
        };
        let opened = loop {
            match self.0.open(request.clone()).await {
                Err(OpenError::Shortage) => self.0.dir.world.sleep(RETRY_PAUSE).await,
                outcome => break outcome,
            }
        };
        if !opened.is_ok_and(|it| it.state.log_end == end) {
            self.0.dir.go_offline(&format!(
                "the log of {} can't be read back after its move",
                self.0.dir.name_of(key)
            ));
        }
        let arrival = match source.logs.get_mut(key) {
            _ if self.0.has_failed() || source.has_failed() => Arrival::Failed,
            None => Arrival::Closed,
            Some(mut original) => {
                self.0
                    .logs
                    .with(key, |log| Departure::hand_over(&mut original, log, self.0.dir.world.wall_ms()));
                Arrival::Replaced
            }
        };
        if arrival != Arrival::Replaced {
            self.0.close_logs(&[key]).wait().await;
        }
        arrival
    }

    /// Tells the owner that this engine has a log now, and writes the batches that the copy has lacked.
    pub(super) fn announce_arrival(&self, key: TopicPartition) {
        let Some(status) = self.0.logs.with(key, |log| log.status().clone()) else { return };
        self.0.dir.request_commit();
        // The checkpoint leaves a receipt, and has a start offset that may have moved.
        self.0.checkpoints_due.add(key);
        self.0.dir.report(StorageEvent::Moved { log: key, status: &status });
    }
}
