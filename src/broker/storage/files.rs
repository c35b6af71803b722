//! Small operations on files and directories.

use bytes::Bytes;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_io::{File, Files, IoError};
use std::path::Path;

/// Maximum memory to reserve for a file before it is read. A damaged file may claim any size.
const RESERVED_BYTES_MAX: usize = 64 << 20;

/// Reads a whole file into memory.
pub async fn read_whole(file: &impl File) -> Result<Bytes, IoError> {
    let size = file.size().await?;
    let mut whole = Vec::with_capacity(usize::try_from(size).unwrap_or(0).min(RESERVED_BYTES_MAX));
    while (whole.len() as u64) < size {
        let left = usize::try_from(size - whole.len() as u64).unwrap_or(usize::MAX);
        let piece = file.read(whole.len() as u64, left.min(READ_BYTES_MAX)).await?;
        if piece.is_empty() {
            break;
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.into())
}

/// Flushes the parent directory, which makes the directory entry of `path` durable.
pub(crate) async fn sync_parent(files: &impl Files, path: &Path) -> Result<(), IoError> {
    match path.parent() {
        Some(parent) => files.sync_dir(parent).await,
        None => Ok(()),
    }
}

/// Removes a directory with everything in it, if it exists.
pub(crate) async fn remove_dir_if_exists(files: &impl Files, dir: &Path) -> Result<(), IoError> {
    match files.remove_dir(dir).await {
        Err(IoError::NotFound(_)) => Ok(()),
        outcome => outcome,
    }
}
