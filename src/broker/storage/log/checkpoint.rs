//! Writes a partition's checkpoint to a new file, flushes it, and renames it over the old one. Only one checkpoint of a
//! partition is written at a time. Whatever depends on it, such as the removal of files, happens afterwards.

use super::flush::shares_flush;
use super::scanner::is_unreadable;
use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::files::read_whole;
use crate::status::{Claim, Work};
use ringlog_base::{Offset, join_all};
use ringlog_io::{File, Files, IoError, WriteBuf};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, Checkpoint};
use ringlog_log::epochs::EpochCache;
use ringlog_log::journal::JournalMark;
use ringlog_log::producers::ProducerStates;
use std::path::{Path, PathBuf};

/// The temporary file name of a checkpoint that is being written.
const FRESH_FILE_NAME: &str = "checkpoint.new";

/// Writes a checkpoint.
pub struct CheckpointJob {
    dir: PathBuf,
    content: Vec<u8>,
    log_start: Offset,
    durable: Offset,
    first_dirty: Offset,
    /// The bytes that this checkpoint covers beyond the previous checkpoint.
    covered_bytes: u64,
    /// Files of segments that are no longer part of the log.
    obsolete_files: Vec<PathBuf>,
    /// `None` if the log isn't open yet, or the checkpoint is a step of a truncation.
    _claim: Option<Claim>,
}

impl<F: Files> PartitionLog<F> {
    /// Begins a checkpoint of the durable part of the log. `next_entry` is the journal's next entry.
    pub fn begin_checkpoint(
        &mut self,
        producers: &ProducerStates,
        epochs: &EpochCache,
        high_watermark: Offset,
        next_entry: Option<JournalMark>,
    ) -> CheckpointJob {
        let mut segments: Vec<_> = self.segments.iter().map_while(Segment::facts).collect();
        // A restart scans everything from the first gap on.
        let gap = segments.windows(2).position(|pair| pair[0].next_offset != pair[1].base_offset);
        segments.truncate(gap.map_or(segments.len(), |gap| gap + 1));
        // The segment files may not contain all durable batches yet. A restart replays the rest from the journal.
        let durable = self.durable.max(self.log_start);
        // A restart appends to the last block, so it has to scan that block.
        let active = self.segments.back();
        if let Some((last, tail)) = segments.last_mut().zip(active.and_then(Segment::tail))
            && active.is_some_and(|active| active.base == last.base_offset)
        {
            (last.next_offset, last.end) = tail;
        }
        // Records after this offset may be lost in a crash, and another leader may then write there in another epoch.
        let mut epochs = epochs.clone();
        epochs.truncate_end(durable);
        let checkpoint = Checkpoint {
            log_start: self.log_start,
            durable,
            producers: producers.as_of(durable),
            epochs,
            segments,
            first_dirty: self.first_dirty,
            high_watermark: high_watermark.min(durable),
            first_entry: self.first_entry(next_entry),
        };
        CheckpointJob {
            dir: self.dir.clone(),
            content: checkpoint.encode(),
            log_start: self.log_start,
            durable: checkpoint.durable,
            first_dirty: self.first_dirty,
            covered_bytes: self.bytes_since_checkpoint.saturating_sub(self.unflushed_bytes()),
            obsolete_files: std::mem::take(&mut self.obsolete_files),
            _claim: Some(self.status.claim(Work::Checkpoint)),
        }
    }

    /// Updates the log's state after a checkpoint has become durable.
    pub fn end_checkpoint(&mut self, job: &CheckpointJob) {
        self.checkpointed_start = self.checkpointed_start.max(job.log_start);
        self.checkpointed_durable = job.durable;
        self.checkpointed_first_dirty = job.first_dirty;
        self.bytes_since_checkpoint -= job.covered_bytes;
    }

    /// Returns the obsolete files of a failed checkpoint to the log, so that the next checkpoint removes them.
    pub fn checkpoint_failed(&mut self, job: CheckpointJob) {
        self.obsolete_files.extend(job.obsolete_files);
    }

    /// Whether the last checkpoint covers the whole log.
    #[must_use]
    pub fn is_checkpointed(&self) -> bool {
        self.bytes_since_checkpoint == 0
            && self.obsolete_files.is_empty()
            && self.checkpointed_start == self.log_start
            && self.is_first_dirty_checkpointed()
            // This offset can lag even without new appends, because recovery after a crash finds durable records that
            // no checkpoint covers.
            && self.checkpointed_durable >= self.durable
    }

    /// Whether the last checkpoint has the current first dirty offset.
    #[must_use]
    pub fn is_first_dirty_checkpointed(&self) -> bool {
        self.checkpointed_first_dirty == self.first_dirty
    }

    /// Bytes that recovery would have to scan now, and that a checkpoint would cover.
    #[must_use]
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint.saturating_sub(self.unflushed_bytes())
    }
}

impl CheckpointJob {
    /// Writes a checkpoint that covers the whole log.
    pub(super) fn of(dir: &Path, checkpoint: &Checkpoint, obsolete_files: Vec<PathBuf>) -> Self {
        CheckpointJob {
            dir: dir.to_owned(),
            content: checkpoint.encode(),
            log_start: checkpoint.log_start,
            durable: checkpoint.durable,
            first_dirty: checkpoint.first_dirty,
            covered_bytes: 0,
            obsolete_files,
            _claim: None,
        }
    }

    /// Writes the checkpoint, then removes the obsolete files.
    ///
    /// # Errors
    /// A file operation failed. The old checkpoint may still be in use.
    pub async fn run<F: Files>(&mut self, files: &F) -> Result<(), StorageError> {
        let file = self.write(files).await?;
        file.sync().await?;
        self.publish(files).await?;
        files.sync_dir(&self.dir).await?;
        self.remove_obsolete(files).await
    }

    /// Writes the content to a new file.
    async fn write<F: Files>(&self, files: &F) -> Result<F::File, StorageError> {
        let file = files.create(&self.dir.join(FRESH_FILE_NAME)).await?;
        let mut buf = files.alloc(self.content.len());
        buf.bytes_mut().copy_from_slice(&self.content);
        file.write(0, &buf.seal(self.content.len())).await?;
        Ok(file)
    }

    /// Replaces the old checkpoint by the new file, which must be durable.
    async fn publish<F: Files>(&self, files: &F) -> Result<(), StorageError> {
        let (fresh, old) = (self.dir.join(FRESH_FILE_NAME), self.dir.join(CHECKPOINT_FILE_NAME));
        Ok(files.rename(&fresh, &old).await?)
    }

    async fn remove_obsolete<F: Files>(&mut self, files: &F) -> Result<(), StorageError> {
        // Remove the oldest first, so that the remaining segments are contiguous after a crash.
        while let Some(path) = self.obsolete_files.first() {
            match files.remove(path).await {
                // The segment was replaced because its file was missing.
                Ok(()) | Err(IoError::NotFound(_)) => {}
                Err(error) => return Err(error.into()),
            }
            self.obsolete_files.remove(0);
        }
        Ok(())
    }
}

/// Reads the checkpoint. `None` if the log has no checkpoint.
pub(crate) async fn read_checkpoint<F: Files>(
    files: &F,
    dir: &Path,
) -> Result<Option<Checkpoint>, StorageError> {
    let path = dir.join(CHECKPOINT_FILE_NAME);
    let read = async { read_whole(&files.open(&path).await?).await };
    let decoded = match read.await {
        Ok(bytes) => Checkpoint::decode(bytes).ok(),
        Err(IoError::NotFound(_)) => return Ok(None),
        Err(error) if is_unreadable(&error) => None,
        Err(error) => return Err(error.into()),
    };
    decoded.map(Some).ok_or(StorageError::Corrupt { path, position: 0 })
}

/// Writes the checkpoints of several partitions, and returns an outcome for each. Many checkpoints share two flushes of
/// the file system. These also wait for what other programs have written, so only a stopping broker should write many
/// at a time.
pub async fn write_checkpoints<F: Files>(
    files: &F,
    jobs: &mut [CheckpointJob],
) -> Vec<Result<(), StorageError>> {
    let mut outcomes = Vec::with_capacity(jobs.len());
    if !shares_flush(files, jobs.len()) {
        for job in jobs {
            outcomes.push(job.run(files).await);
        }
        return outcomes;
    }
    let written = join_all(jobs.iter().map(|job| job.write(files))).await;
    let flushed = sync_shared(&written).await;
    let published = jobs.iter().zip(&written).map(|(job, written)| async {
        written.as_ref().map_err(Clone::clone)?;
        flushed.clone()?;
        job.publish(files).await
    });
    let published = join_all(published).await;
    let flushed = sync_shared(&written).await;
    for (job, published) in jobs.iter_mut().zip(published) {
        outcomes.push(match published.and(flushed.clone()) {
            Ok(()) => job.remove_obsolete(files).await,
            Err(error) => Err(error),
        });
    }
    outcomes
}

/// Flushes the file system that contains the files. Files that couldn't be written are ignored.
async fn sync_shared<T: File>(files: &[Result<T, StorageError>]) -> Result<(), StorageError> {
    match files.iter().flatten().next() {
        Some(file) => Ok(file.sync_file_system().await?),
        None => Ok(()),
    }
}
