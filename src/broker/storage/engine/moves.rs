//! One engine's steps in the move of a log, as its source or as its target. `ringlog_log::dirs` has their order.

use super::closed_logs::own_dir;
use super::owner::{FlushTimes, StorageEvent};
use super::{LogOpening, LogStorage, OpenError, OpenRequest};
use crate::files::{remove_dir_if_exists, remove_if_exists};
use crate::log::{CopyError, LogCopy, Snapshot, create_durable_dir};
use crate::status::{Claim, LogState, Work};
use crate::turns::Turn;
use crate::{RETRY_PAUSE, StorageError};
use ringlog_base::memory::WorkMemory;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::dirs::{DirListing, MOVES_DIR_NAME, MoveEntry, MoveStage};
use ringlog_log::scheduler::Background;
use std::path::PathBuf;
use std::time::Duration;

/// The longest wait for the reads of a log that has moved away, and the time between two checks.
const READS_WAIT_MAX: Duration = Duration::from_secs(8);
const READS_PAUSE: Duration = Duration::from_millis(20);

/// What has become of a complete copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// The copy is open, and has replaced the original.
    Replaced,
    /// The owner has closed the original meanwhile, so the copy is closed too.
    Closed,
    /// A disk has failed. Neither log may be used before a restart.
    Failed,
}

impl LogStorage {
    pub(crate) fn has_failed(&self) -> bool {
        self.engine.life.has_failed()
    }

    pub(crate) fn name_of(&self, key: TopicPartition) -> String {
        self.engine.name_of(key)
    }

    pub(crate) fn fail(&self, error: &StorageError) {
        self.engine.fail_log_dir(error);
    }

    /// Follows the other users of the directory if they have seen it fail or hang, publishes its size and load, and adjusts its
    /// share of the cache.
    pub(crate) fn tick(&self) {
        let engine = &self.engine;
        engine.log_dir().failure().into_iter().for_each(|why| engine.go_offline(why));
        engine.signals.dir_checked.notify();
        engine.share().record_bytes.set_signed(engine.logs.bytes().cast_signed());
        engine.publish_load();
        engine.journal.cache.adjust_budget();
    }

    /// Whether the journal or a receipt shows that the directory has had a log.
    pub(crate) fn remembers(&self, key: TopicPartition) -> (bool, bool) {
        (self.engine.journal.receipts.of(key).is_some(), self.engine.closed.was_here(key))
    }

    fn moves_dir(&self) -> PathBuf {
        self.engine.conf.dir.join(MOVES_DIR_NAME)
    }

    fn path_of(&self, entry: MoveEntry) -> PathBuf {
        self.moves_dir().join(entry.to_string())
    }

    /// The logs and the entries of moves, of all shards.
    pub(crate) async fn listing(&self) -> Result<DirListing, IoError> {
        let (logs, files, dirs) = (self.list().await?, self.engine.files(), &self.engine.dirs);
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
        files.sync_dir(&self.engine.conf.dir).await?;
        let entries = names.iter().filter_map(|name| MoveEntry::parse(name)).collect();
        Ok(DirListing { logs, entries, is_outdated: false })
    }

    /// Repeats an operation that must not be given up for a lack of space or file descriptors.
    async fn insist(&self, operation: impl AsyncFn() -> Result<(), IoError>) -> Result<(), IoError> {
        loop {
            match operation().await {
                Err(error) if error.is_shortage() => {
                    self.engine.reserve.wait_for_room("a move", &error).await
                }
                outcome => return outcome,
            }
        }
    }

    pub(crate) async fn remove_entry(&self, entry: MoveEntry) -> Result<(), IoError> {
        let (files, path) = (self.engine.files(), self.path_of(entry));
        match entry.stage {
            MoveStage::Future => self.insist(async || remove_dir_if_exists(files, &path).await).await?,
            MoveStage::Left => self.insist(async || remove_if_exists(files, &path).await).await?,
        }
        self.insist(async || files.sync_dir(&self.moves_dir()).await).await
    }

    /// The pause that this disk needs after a step of a copy, so that its commits don't suffer.
    pub(crate) fn pause_after_step(&self, bytes: usize, began: Duration) -> Duration {
        self.engine.pause_after(Background::Reclaiming, bytes, 1, began)
    }

    // The target's steps.

    pub(crate) async fn begin_copy(&self, entry: MoveEntry) -> Result<LogCopy, IoError> {
        let (files, path) = (self.engine.files(), self.path_of(entry));
        create_durable_dir(files, &path).await?;
        files.sync_dir(&self.engine.conf.dir).await?;
        Ok(LogCopy::new(&self.engine.journal, path, entry.key))
    }

    pub(crate) fn work_memory(&self) -> WorkMemory {
        WorkMemory::new(&self.engine.conf.work_memory)
    }

    pub(crate) fn is_nearly_full(&self) -> bool {
        self.engine.is_disk_nearly_full()
    }

    /// Waits until few enough moves use the disk. More would crowd out the producers, and no move would end early.
    pub(crate) async fn turn_to_copy(&self) -> Turn {
        let turn = self.engine.disk.queue_for_copy();
        turn.wait(&self.engine.world).await;
        turn
    }

    /// Gives a complete copy the name of its log.
    pub(crate) async fn promote(&self, entry: MoveEntry) -> Result<(), IoError> {
        let (engine, files) = (&self.engine, self.engine.files());
        self.insist(async || files.rename(&self.path_of(entry), &engine.dir_of(entry.key)).await).await?;
        self.insist(async || files.sync_dir(&self.moves_dir()).await).await?;
        self.insist(async || files.sync_dir(&engine.conf.dir).await).await
    }

    /// Opens a promoted copy that ends at `end`, and lets it replace the original in `source`. The caller must direct
    /// appends to this engine before it waits for anything.
    pub(crate) async fn take_over(&self, source: &LogStorage, key: TopicPartition, end: Offset) -> Arrival {
        let Some(conf) = source.reader(key).map(|log| log.conf().clone()) else { return Arrival::Closed };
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
            match self.open(request.clone()).await {
                Err(OpenError::Shortage) => self.engine.world.sleep(RETRY_PAUSE).await,
                outcome => break outcome,
            }
        };
        if !opened.is_ok_and(|it| it.state.log_end == end) {
            self.engine.go_offline(&format!(
                "the log of {} can't be read back after its move",
                self.engine.name_of(key)
            ));
        }
        let arrival = match source.engine.logs.get_mut(key) {
            _ if self.has_failed() || source.has_failed() => Arrival::Failed,
            None => Arrival::Closed,
            Some(mut original) => {
                self.engine.logs.with(key, |log| log.succeed(&mut original, self.engine.world.wall_ms()));
                Arrival::Replaced
            }
        };
        if arrival != Arrival::Replaced {
            self.close_logs(&[key]).wait().await;
        }
        arrival
    }

    /// Tells the owner that this engine has a log now, and writes the batches that the copy has lacked.
    pub(crate) fn announce_arrival(&self, key: TopicPartition) {
        let Some(status) = self.engine.logs.with(key, |log| log.status().clone()) else { return };
        self.commit();
        // The checkpoint leaves a receipt, and has a start offset that may have moved.
        self.engine.request_checkpoint(key);
        self.engine.report(StorageEvent::Moved { log: key, status: &status });
    }

    // The source's steps.

    /// Keeps compaction away from a log. `None` if the log is closed or offline.
    pub(crate) fn claim_for_move(&self, key: TopicPartition) -> Option<Claim> {
        self.engine.logs.with(key, |log| log.status().claim(Work::Move))
    }

    pub(crate) fn snapshot(&self, key: TopicPartition) -> Option<Snapshot> {
        self.engine.logs.with(key, |log| log.snapshot())
    }

    /// The offset below which a log is durable.
    pub(crate) fn durable_end(&self, key: TopicPartition) -> Option<Offset> {
        self.engine.logs.get(key).map(|log| log.durable())
    }

    /// Has a segment repaired that a copy couldn't read, unless the segment has left the log or may be leaving it.
    pub(crate) fn note_copy_error(&self, key: TopicPartition, error: &CopyError) {
        if let CopyError::Source(error, layout) = error
            && self.engine.logs.get(key).is_some_and(|log| log.has_segment(layout) && !log.is_truncating())
        {
            self.engine.note_damage(key, error);
        }
    }

    /// Stops to report a log's batches as durable. `None` if the log can't depart at the moment.
    pub(crate) fn begin_departure(&self, key: TopicPartition) -> Option<(Snapshot, Checkpoint)> {
        let engine = &self.engine;
        engine.logs.with(key, |log| log.may_depart()).filter(|may| *may && !engine.awaits_repair(key))?;
        let depart = |it: &dyn super::LogContents| {
            engine.logs.with(key, |log| log.begin_departure(it.producers(), it.epochs(), it.high_watermark()))
        };
        engine.with_contents(key, depart)??
    }

    /// Lets a log stay, and reports what has become durable meanwhile.
    pub(crate) fn cancel_departure(&self, key: TopicPartition) {
        let (engine, now) = (&self.engine, self.engine.world.mono());
        let Some(end) = engine.logs.with(key, |log| log.end_departure().map(|_| log.durable())).flatten()
        else {
            return;
        };
        engine.request_checkpoint(key);
        engine.signals.flushed.notify();
        engine.report(StorageEvent::Durable {
            ends: &[(key, end)],
            times: FlushTimes { begun: now, written: now, durable: now },
        });
    }

    /// Commits a move. After a shortage, nothing was written. After any other error, the outcome is unknown.
    pub(crate) async fn commit_departure(&self, entry: MoveEntry) -> Result<(), IoError> {
        let files = self.engine.files();
        let create = async || match files.create(&self.path_of(entry)).await {
            Err(IoError::NotFound(_)) => {
                create_durable_dir(files, &self.moves_dir()).await?;
                files.create(&self.path_of(entry)).await
            }
            outcome => outcome,
        };
        while let Err(error) = create().await {
            if !matches!(error, IoError::NoSpace(_)) || !self.engine.reserve.shorten().await {
                return Err(error);
            }
        }
        self.insist(async || files.sync_dir(&self.moves_dir()).await).await
    }

    /// Rejects the appends to a log whose move waits for a disk, so that other replicas take over.
    pub(crate) fn stall_departure(&self, key: TopicPartition, target: &LogStorage) {
        self.engine.stall_logs(vec![key], &target.engine.hung());
    }

    /// Takes a log offline whose move can neither be finished nor undone.
    pub(crate) fn abandon(&self, key: TopicPartition) {
        let engine = &self.engine;
        if engine.logs.with(key, |log| log.status().set_state(LogState::Offline)).is_some() {
            let error = StorageError::Io(IoError::NotFound(engine.dir_of(key)));
            engine.report(StorageEvent::Failed { log: key, error: &error });
        }
    }

    /// Deletes a closed log that has moved away, when its last reads have ended.
    ///
    /// # Errors
    /// The log's directory may still exist.
    pub(crate) async fn delete_departed(&self, key: TopicPartition) -> Result<(), IoError> {
        let engine = &self.engine;
        let (claim, until) = (engine.claim_closed(&own_dir(key)).await, engine.world.mono() + READS_WAIT_MAX);
        let is_being_read = || engine.closed.once_open(key).is_some_and(|log| log.is_being_read());
        while is_being_read() && engine.world.mono() < until && !engine.life.is_stopping() {
            engine.world.sleep(READS_PAUSE).await;
        }
        drop(claim);
        self.delete(key).await;
        // `delete` only logs its errors.
        self.insist(async || remove_dir_if_exists(engine.files(), &engine.dir_of(key)).await).await?;
        self.insist(async || engine.files().sync_dir(&engine.conf.dir).await).await
    }
}
