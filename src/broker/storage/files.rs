//! Small operations on files and directories.

use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, READ_BYTES_MAX};
use ringlog_io::{File, Files, FlushScope, IoError, SealedBuf};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Maximum memory to reserve for a file before it is read. A damaged file may claim any size.
const RESERVED_BYTES_MAX: usize = 64 << 20;

/// A broker that starts or stops flushes the whole file system instead of more files than this.
const SYNCS_MAX: usize = 16;

/// A file with records that can't be had now. Unlike bytes that fail their checksum, they may return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MissingFile {
    pub(crate) path: PathBuf,
    pub(crate) awaited: Awaited,
}

/// What ends the wait for a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The file is absent or too short, as in an unfinished copy, and needs this size.
    Size {
        bytes_min: u64,
        /// The file's path if compaction wrote it. A checkpoint doesn't say which name a segment has.
        compacted_path: Option<PathBuf>,
    },
    /// A log's directory is absent. If it had a checkpoint, it needs that too, which names the other files.
    Dir { has_checkpoint: bool },
    /// A read of these positions has failed. Without positions, the file couldn't be opened.
    Read(Range<u64>),
    /// A whole journal is absent. Only a start can take it back, because this run has a head of the same name.
    Restart,
    /// The segment may have lost the marker of a transaction. Only the operator or another copy can end the wait.
    Marker,
}

impl MissingFile {
    pub(crate) fn short(path: PathBuf, bytes_min: u64) -> Self {
        MissingFile { path, awaited: Awaited::Size { bytes_min, compacted_path: None } }
    }
}

impl std::fmt::Display for MissingFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.display().fmt(f)?;
        match &self.awaited {
            Awaited::Size { compacted_path: Some(other), .. } => {
                write!(f, " (or {})", other.file_name().unwrap_or_default().display())
            }
            Awaited::Size { .. } | Awaited::Dir { .. } => Ok(()),
            Awaited::Read(_) => write!(f, " (reads fail)"),
            Awaited::Restart => write!(f, " (with all its files: stop the broker to put them back)"),
            Awaited::Marker => write!(f, " (may lack the markers of transactions, which giving up aborts)"),
        }
    }
}

/// The size of the file that has this path now; 0 if the file is missing or unreadable.
pub(crate) async fn size_at(files: &Files, path: &Path) -> Result<u64, IoError> {
    match crate::log::open_if_present(files, path).await? {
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
        let piece = file.read(whole.len() as u64, left.min(READ_BYTES_MAX)).await?;
        if piece.is_empty() {
            break;
        }
        whole.extend_from_slice(&piece);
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
