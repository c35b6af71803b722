//! The lowest layer: operations on files that know nothing of journals or logs.
//!
//! | file | duty |
//! |---|---|
//! | `error` | the errors of all layers |
//! | `missing` | files that are absent or unreadable, and may return |
//! | `read_errors` | repeats failed reads, and tells a job which files it couldn't read |
//! | `reserve` | space for the operations that free space |
//! | `cache`, `cache_shares`, `ranges` | the bytes of files that are kept in memory, and the budget for them |

mod cache;
mod cache_shares;
mod error;
mod missing;
mod ranges;
mod read_errors;
mod reserve;

pub(crate) use cache::{Borrower, CacheQueue, CachedRange, CachedRanges, TailCache};
pub(crate) use cache_shares::{CacheShare, CacheTotals};
pub use error::StorageError;
pub(crate) use missing::{Awaited, MissingFile};
pub(crate) use read_errors::{ReadErrors, ReadWatch, is_unreadable};
pub use reserve::{RESERVE_FILE, RESERVE_STEP_BYTES, RETRY_PAUSE, Reserve};

use bytes::Bytes;
use ringlog_base::TopicPartition;
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, READ_BYTES_MAX};
use ringlog_io::{File, Files, FlushScope, IoError, SealedBuf};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, Checkpoint};
use std::path::Path;
use std::rc::Rc;

/// Maximum memory to reserve for a file before it is read. A damaged file may claim any size.
const RESERVED_BYTES_MAX: usize = 64 << 20;

/// A broker that starts or stops flushes the whole file system instead of more files than this.
const SYNCS_MAX: usize = 16;

/// The size of the file that has this path now; 0 if the file is missing or unreadable.
pub(crate) async fn size_at(files: &Files, path: &Path) -> Result<u64, IoError> {
    match open_if_present(files, path).await? {
        Some(file) => file.size().await,
        None => Ok(0),
    }
}

/// Reads a whole file into memory.
pub async fn read_whole(file: &File) -> Result<Bytes, IoError> {
    let size = file.size().await?;
    let mut whole = Vec::with_capacity(usize::try_from(size).unwrap_or(0).min(RESERVED_BYTES_MAX));
    while (whole.len() as u64) < size {
        let left = usize::try_from(size - whole.len() as u64).unwrap_or(usize::MAX);
        let read = file.read(whole.len() as u64, left.min(READ_BYTES_MAX)).await?;
        if read.is_empty() {
            break;
        }
        whole.extend_from_slice(&read);
    }
    Ok(whole.into())
}

/// Flushes the parent directory, which makes the directory entry of `path` durable.
pub(crate) async fn sync_parent(files: &Files, path: &Path) -> Result<(), IoError> {
    match path.parent() {
        Some(parent) => files.sync_dir(parent).await,
        None => Ok(()),
    }
}

/// Removes a directory with everything in it, if it exists.
pub(crate) async fn remove_dir_if_exists(files: &Files, dir: &Path) -> Result<(), IoError> {
    match files.remove_dir(dir).await {
        Err(IoError::NotFound(_)) => Ok(()),
        outcome => outcome,
    }
}

/// Removes a file, if it exists.
pub(crate) async fn remove_if_exists(files: &Files, path: &Path) -> Result<(), IoError> {
    match files.remove(path).await {
        Err(IoError::NotFound(_)) => Ok(()),
        outcome => outcome,
    }
}

/// Copies bytes to a buffer of whole blocks, which is filled up with zeros.
pub(crate) fn sealed(files: &Files, bytes: &[u8]) -> Rc<dyn SealedBuf> {
    let len = bytes.len().next_multiple_of(BLOCK_BYTES);
    let mut buf = files.alloc(len);
    buf.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
    buf.bytes_mut()[bytes.len()..].fill(0);
    buf.seal(len)
}

/// Creates a file with this content, and zeros up to the end of its last block. The caller flushes it.
pub(crate) async fn write_whole(files: &Files, path: &Path, bytes: &[u8]) -> Result<File, IoError> {
    let file = files.create(path).await?;
    write_at(files, &file, 0, bytes).await?;
    Ok(file)
}

/// Writes bytes at the start of a block, and zeros up to the end of their last block. The caller flushes the file.
pub(crate) async fn write_at(files: &Files, file: &File, position: u64, bytes: &[u8]) -> Result<(), IoError> {
    for (chunk, position) in bytes.chunks(CHUNK_BYTES_MAX).zip((position..).step_by(CHUNK_BYTES_MAX)) {
        file.write(position, &sealed(files, chunk)).await?;
    }
    Ok(())
}

/// Whether one flush of the file system should replace separate flushes of `count` files. That flush also waits for
/// what other programs have written, so only a broker that starts or stops may use it.
pub(crate) fn shares_flush(files: &Files, count: usize) -> bool {
    count > SYNCS_MAX && files.flush_scope() == FlushScope::Device
}

/// Opens a file. `None` if it is missing or unreadable.
pub(crate) async fn open_if_present(files: &Files, path: &Path) -> Result<Option<File>, IoError> {
    match files.open(path).await {
        Ok(file) => Ok(Some(file)),
        Err(error) if matches!(error, IoError::NotFound(_)) || is_unreadable(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) async fn create_durable_dir(files: &Files, dir: &Path) -> Result<(), IoError> {
    files.create_dir(dir).await?;
    sync_parent(files, dir).await
}

/// Reads the checkpoint in a log's directory. `None` if the log has no checkpoint.
pub(crate) async fn read_checkpoint(
    files: &Files,
    dir: &Path,
    key: TopicPartition,
) -> Result<Option<Checkpoint>, StorageError> {
    let path = dir.join(CHECKPOINT_FILE_NAME);
    let read = async { read_whole(&files.open(&path).await?).await };
    let decoded = match read.await {
        Ok(bytes) => Checkpoint::decode(bytes, key).ok(),
        Err(IoError::NotFound(_)) => return Ok(None),
        Err(error) if is_unreadable(&error) => None,
        Err(error) => return Err(error.into()),
    };
    decoded.map(Some).ok_or(StorageError::Corrupt { path, position: 0 })
}
