//! Writes a partition's checkpoint to a new file, flushes it, and renames it over the old one. Only one checkpoint of a
//! partition is written at a time. Whatever depends on it, such as the removal of files, happens afterwards.

use super::scanner::is_unreadable;
use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::files::{read_whole, remove_if_exists, shares_flush, write_whole};
use crate::status::{Claim, Work};
use ringlog_base::{Offset, join_all};
use ringlog_io::{File, Files, IoError};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, Checkpoint};
use ringlog_log::epochs::EpochCache;
use ringlog_log::journal::LogSummary;
use ringlog_log::producers::ProducerStates;
use std::path::{Path, PathBuf};

/// The temporary file name of a checkpoint that is being written.
const FRESH_FILE_NAME: &str = "checkpoint.new";

/// Writes a checkpoint.
pub(crate) struct CheckpointJob {
    dir: PathBuf,
    content: Vec<u8>,
    log_start: Offset,
    durable: Offset,
    first_dirty: Offset,
    /// The address of the log's first unsorted byte in the journal.
    first_address: u64,
    /// The bytes that this checkpoint covers beyond the previous checkpoint.
    covered_bytes: u64,
    /// Files of segments that are no longer part of the log.
    obsolete_files: Vec<PathBuf>,
    /// `None` if the log isn't open yet, or the checkpoint is a step of a truncation.
    _claim: Option<Claim>,
}

impl<F: Files> PartitionLog<F> {
    /// The state of the durable part of the log.
    fn checkpoint(
        &self,
        producers: &ProducerStates,
        epochs: &EpochCache,
        high_watermark: Offset,
    ) -> Checkpoint {
        let mut segments: Vec<_> = self.segments.iter().map_while(Segment::facts).collect();
        // A restart scans everything from the first gap on.
        let gap = segments.windows(2).position(|pair| pair[0].next_offset != pair[1].base_offset);
        segments.truncate(gap.map_or(segments.len(), |gap| gap + 1));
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
        let first_entry = self.journal.mark(self.first_unsorted());
        Checkpoint {
            log_start: self.log_start,
            durable,
            producers: producers.as_of(durable),
            epochs,
            segments,
            first_dirty: self.first_dirty,
            high_watermark: high_watermark.min(durable),
            first_entry: Some(first_entry),
            cuts: self.cuts.iter().filter(|cut| cut.address > first_entry.address).copied().collect(),
        }
    }

    /// Begins a checkpoint of the durable part of the log.
    pub(crate) fn begin_checkpoint(
        &mut self,
        producers: &ProducerStates,
        epochs: &EpochCache,
        high_watermark: Offset,
    ) -> CheckpointJob {
        // A sort in progress may still create the file of a segment that was removed.
        let obsolete =
            if self.status.has(Work::Sort) { Vec::new() } else { std::mem::take(&mut self.obsolete_files) };
        CheckpointJob {
            covered_bytes: self.bytes_since_checkpoint,
            _claim: Some(self.status.claim(Work::Checkpoint)),
            ..CheckpointJob::of(&self.dir, &self.checkpoint(producers, epochs, high_watermark), obsolete)
        }
    }

    /// What the log has gained since its checkpoint; `None` if that is nothing, or the checkpoint is being replaced by a
    /// truncation. With at least `bytes_min` new bytes, the summary has a checkpoint that spares a restart their scan.
    pub(crate) fn summary(
        &self,
        (producers, epochs, high_watermark): (&ProducerStates, &EpochCache, Offset),
        bytes_min: u64,
    ) -> Option<LogSummary> {
        if self.durable <= self.checkpointed_durable || self.is_truncating() {
            return None;
        }
        // A restart would act on a moved start or dirty point, and a later restart might not find the summary again.
        let has_only_grown = self.checkpointed_start == self.log_start && self.is_first_dirty_checkpointed();
        let checkpoint = match has_only_grown && self.bytes_since_checkpoint >= bytes_min {
            true => self.checkpoint(producers, epochs, high_watermark).encode(),
            false => Vec::new(),
        };
        Some(LogSummary {
            checkpoint_crc: self.checkpoint_crc,
            durable: self.durable,
            checkpoint: checkpoint.into(),
        })
    }

    /// Updates the log's state after a checkpoint has become durable.
    pub(crate) fn end_checkpoint(&mut self, job: &CheckpointJob) {
        self.checkpointed_start = self.checkpointed_start.max(job.log_start);
        // A restart needs no entry before the checkpoint's first address, even if retention has removed more segments.
        if let Some((address, _)) = &mut self.removed_unsorted {
            *address = job.first_address.max(*address);
        }
        self.checkpointed_durable = job.durable;
        self.checkpointed_first_dirty = job.first_dirty;
        self.bytes_since_checkpoint -= job.covered_bytes;
        self.checkpoint_crc = job.crc();
        self.cuts.retain(|cut| cut.address > job.first_address);
    }

    /// Whether there are files that the next checkpoint removes.
    pub(crate) fn has_obsolete_files(&self) -> bool {
        !self.obsolete_files.is_empty()
    }

    /// Returns the obsolete files of a failed checkpoint to the log, so that the next checkpoint removes them.
    pub(crate) fn checkpoint_failed(&mut self, job: CheckpointJob) {
        self.obsolete_files.extend(job.obsolete_files);
    }

    /// Whether the last checkpoint covers the whole log.
    #[must_use]
    pub(crate) fn is_checkpointed(&self) -> bool {
        self.bytes_since_checkpoint == 0
            && self.obsolete_files.is_empty()
            && self.checkpointed_start == self.log_start
            && self.is_first_dirty_checkpointed()
            // This offset can lag even without new appends, because recovery after a crash finds durable records that
            // no checkpoint covers.
            && self.checkpointed_durable >= self.durable
            // Earlier builds can't read a checkpoint with cuts.
            && (self.cuts.is_empty() || !self.is_sorted())
    }

    /// Whether the last checkpoint has the current first dirty offset.
    #[must_use]
    pub(crate) fn is_first_dirty_checkpointed(&self) -> bool {
        self.checkpointed_first_dirty == self.first_dirty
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
            first_address: checkpoint.first_entry.map_or(0, |mark| mark.address),
            covered_bytes: 0,
            obsolete_files,
            _claim: None,
        }
    }

    pub(super) fn crc(&self) -> u32 {
        Checkpoint::crc_of(&self.content)
    }

    /// Writes the checkpoint, then removes the obsolete files.
    ///
    /// # Errors
    /// A file operation failed. The old checkpoint may still be in use.
    pub(crate) async fn run<F: Files>(&mut self, files: &F) -> Result<(), StorageError> {
        let file = self.write(files).await?;
        file.sync().await?;
        self.publish(files).await?;
        files.sync_dir(&self.dir).await?;
        self.remove_obsolete(files).await
    }

    /// Writes the content to a new file.
    async fn write<F: Files>(&self, files: &F) -> Result<F::File, StorageError> {
        Ok(write_whole(files, &self.dir.join(FRESH_FILE_NAME), &self.content).await?)
    }

    /// Replaces the old checkpoint by the new file, which must be durable.
    async fn publish<F: Files>(&self, files: &F) -> Result<(), StorageError> {
        let (fresh, old) = (self.dir.join(FRESH_FILE_NAME), self.dir.join(CHECKPOINT_FILE_NAME));
        Ok(files.rename(&fresh, &old).await?)
    }

    async fn remove_obsolete<F: Files>(&mut self, files: &F) -> Result<(), StorageError> {
        // Remove the oldest first, so that the remaining segments are contiguous after a crash.
        while let Some(path) = self.obsolete_files.first() {
            // A segment that was never sorted has no file.
            remove_if_exists(files, path).await?;
            self.obsolete_files.remove(0);
        }
        Ok(())
    }
}

/// Reads the checkpoint, and its CRC. `None` if the log has no checkpoint.
pub(crate) async fn read_checkpoint<F: Files>(
    files: &F,
    dir: &Path,
) -> Result<Option<(Checkpoint, u32)>, StorageError> {
    let path = dir.join(CHECKPOINT_FILE_NAME);
    let read = async { read_whole(&files.open(&path).await?).await };
    let decoded = match read.await {
        Ok(bytes) => {
            Checkpoint::decode(bytes.clone()).ok().map(|checkpoint| (checkpoint, Checkpoint::crc_of(&bytes)))
        }
        Err(IoError::NotFound(_)) => return Ok(None),
        Err(error) if is_unreadable(&error) => None,
        Err(error) => return Err(error.into()),
    };
    decoded.map(Some).ok_or(StorageError::Corrupt { path, position: 0 })
}

/// Writes the checkpoints of several partitions, and returns an outcome for each. Many checkpoints share two flushes of
/// the file system. These also wait for what other programs have written, so only a stopping broker should write many
/// at a time.
pub(crate) async fn write_checkpoints<F: Files>(
    files: &F,
    jobs: &mut [CheckpointJob],
) -> Vec<Result<(), StorageError>> {
    if !shares_flush(files, jobs.len()) {
        return join_all(jobs.iter_mut().map(|job| job.run(files))).await;
    }
    let mut outcomes = Vec::with_capacity(jobs.len());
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
