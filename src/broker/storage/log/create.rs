//! Creates the directory of a new log.

use super::checkpoint::CheckpointJob;
use super::found::LogPlace;
use super::recover::{NotRecovered, OpenLog, RecoveredLog};
use crate::files::{StorageError, create_durable_dir, remove_dir_if_exists, sync_parent};
use crate::journal::{Journal, UNFINISHED_EXTENSION};
use ringlog_io::{Files, IoError};
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::journal::Generation;
use std::path::{Path, PathBuf};
use std::rc::Rc;

impl RecoveredLog {
    /// Creates a partition's directory and an empty log. It has no files until it needs them.
    ///
    /// # Errors
    /// The directory can't be created.
    pub(crate) async fn create(
        journal: &Rc<Journal>,
        open: OpenLog<'_>,
    ) -> Result<RecoveredLog, NotRecovered> {
        match open.generation {
            Some(generation) => create_whole_dir(&journal.files, open.place, generation, None).await?,
            None if open.has_dir => {}
            None => create_durable_dir(&journal.files, open.place.dir).await?,
        }
        Self::recover(journal, open).await
    }
}

/// Creates the directories of several logs at once, because one flush for all is much faster than one flush each.
///
/// # Errors
/// A directory can't be created. Those that exist already do no harm.
pub(crate) async fn create_log_dirs(files: &Files, parent: &Path, dirs: &[PathBuf]) -> Result<(), IoError> {
    for dir in dirs {
        files.create_dir(dir).await?;
    }
    if dirs.is_empty() { Ok(()) } else { files.sync_dir(parent).await }
}

/// Creates a log's directory with its first files, which a restart never finds without them. The generation in its
/// checkpoint keeps the batches of an earlier log of the partition out of this log. `marker` names an empty file.
pub(super) async fn create_whole_dir(
    files: &Files,
    LogPlace { dir, key, .. }: LogPlace<'_>,
    generation: Generation,
    marker: Option<&str>,
) -> Result<(), StorageError> {
    let unfinished = dir.with_extension(UNFINISHED_EXTENSION);
    // The earlier log may still be there too, if its files couldn't be removed.
    remove_dir_if_exists(files, &unfinished).await?;
    remove_dir_if_exists(files, dir).await?;
    files.create_dir(&unfinished).await?;
    if let Some(marker) = marker {
        files.create(&unfinished.join(marker)).await?;
    }
    let checkpoint = Checkpoint { generation, ..Checkpoint::default() };
    CheckpointJob::of(&unfinished, key, &checkpoint).run(files).await?;
    files.rename(&unfinished, dir).await?;
    Ok(sync_parent(files, dir).await?)
}
