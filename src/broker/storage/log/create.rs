//! Creates the directory of a new log.

use super::cache::TailCache;
use super::checkpoint::CheckpointJob;
use super::{OpenLog, PartitionLog, RecoveredLog, StorageError};
use crate::files::{remove_dir_if_exists, sync_parent};
use crate::journal::replay::UNFINISHED_EXTENSION;
use ringlog_io::{Files, IoError};
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::journal::JournalMark;
use std::path::{Path, PathBuf};

impl<F: Files> PartitionLog<F> {
    /// Creates a partition's directory and an empty log. Its first segment file is created by the first flush.
    ///
    /// # Errors
    /// The directory can't be created.
    pub async fn create(
        files: &F,
        cache: &TailCache,
        open: OpenLog<'_>,
    ) -> Result<RecoveredLog<F>, StorageError> {
        match open.first_entry {
            Some(first_entry) => create_with_checkpoint(files, open.dir, first_entry).await?,
            None if open.has_dir => {}
            None => create_durable_dir(files, open.dir).await?,
        }
        Self::recover(files, cache, open).await
    }
}

/// Creates the directories of several logs at once, because one flush for all is much faster than one flush each.
///
/// # Errors
/// A directory can't be created. Those that exist already do no harm.
pub async fn create_log_dirs(files: &impl Files, parent: &Path, dirs: &[PathBuf]) -> Result<(), IoError> {
    for dir in dirs {
        files.create_dir(dir).await?;
    }
    if dirs.is_empty() { Ok(()) } else { files.sync_dir(parent).await }
}

pub(crate) async fn create_durable_dir(files: &impl Files, dir: &Path) -> Result<(), IoError> {
    files.create_dir(dir).await?;
    sync_parent(files, dir).await
}

/// Creates a log's directory with a checkpoint. The directory is renamed into place only when the checkpoint is
/// durable, so that a restart replays no journal entries of an earlier log of the partition.
async fn create_with_checkpoint<F: Files>(
    files: &F,
    dir: &Path,
    first_entry: JournalMark,
) -> Result<(), StorageError> {
    let unfinished = dir.with_extension(UNFINISHED_EXTENSION);
    // The earlier log may still be there too, if its files couldn't be removed.
    remove_dir_if_exists(files, &unfinished).await?;
    remove_dir_if_exists(files, dir).await?;
    files.create_dir(&unfinished).await?;
    let checkpoint = Checkpoint { first_entry: Some(first_entry), ..Checkpoint::default() };
    CheckpointJob::of(&unfinished, &checkpoint, Vec::new()).run(files).await?;
    files.rename(&unfinished, dir).await?;
    Ok(sync_parent(files, dir).await?)
}
