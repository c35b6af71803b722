//! Files that are accessed in aligned blocks, as direct I/O requires.
//!
//! Crash model, which `sim` enforces:
//! - A completed write is lost in a crash unless a later flush of the same file, or of the file system, completes.
//!   Flushing another file doesn't suffice: a copy-on-write file system moves a shared block when it is written.
//! - Creating, renaming or removing a file is durable after `sync_dir`.

use async_trait::async_trait;
use bytes::Bytes;
use std::any::Any;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// A failed file operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IoError {
    NotFound(PathBuf),
    /// The file system is full. Data that was written before is intact.
    NoSpace(PathBuf),
    /// The process or the machine has no file descriptors left.
    NoDescriptors(PathBuf),
    /// Any other error.
    Failed {
        /// The failed operation, as a verb for the log line.
        operation: &'static str,
        path: PathBuf,
        /// `errno`; 0 if there is none.
        code: i32,
    },
}

impl IoError {
    /// Whether the error is a lack of space or file descriptors, which may be temporary. The operation then had no
    /// effect, or can be repeated.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        matches!(self, IoError::NoSpace(_) | IoError::NoDescriptors(_))
    }
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IoError::NotFound(path) => write!(f, "{} does not exist", path.display()),
            IoError::NoSpace(path) => write!(f, "no space left on the file system for {}", path.display()),
            IoError::NoDescriptors(path) => {
                write!(f, "no descriptors left for {}; raise `ulimit -n` or LimitNOFILE=", path.display())
            }
            IoError::Failed { operation, path, code } => {
                write!(
                    f,
                    "{operation} {} failed: {}",
                    path.display(),
                    std::io::Error::from_raw_os_error(*code)
                )
            }
        }
    }
}

impl std::error::Error for IoError {}

/// How a broker flushes many files at startup and shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushScope {
    /// One `sync_file_system` flushes all files.
    Device,
    /// Each file gets its own `sync`.
    File,
}

pub type Files = Rc<dyn FileSystem>;

/// The file is closed when its last handle is dropped.
pub type File = Rc<dyn OpenFile>;

/// The files in one log directory.
#[async_trait(?Send)]
pub trait FileSystem {
    /// Allocates an aligned buffer of `len` bytes, a multiple of `BLOCK_BYTES`. Its content is initialised but
    /// unspecified.
    fn alloc(&self, len: usize) -> Box<dyn WriteBuf>;

    /// Whether more buffers than before can be kept without slowing the shard. The first touch of a page is expensive,
    /// so the runtime touches pages in advance while the shard is idle.
    fn has_spare_memory(&self) -> bool;

    fn flush_scope(&self) -> FlushScope;

    /// Creates a file for reading and writing, or truncates an existing file. The directory entry is durable after
    /// `sync_dir`.
    async fn create(&self, path: &Path) -> Result<File, IoError>;

    /// Opens an existing file for reading and writing.
    async fn open(&self, path: &Path) -> Result<File, IoError>;

    /// Removes the name of a file. Unless the disk is short of space, the blocks of a large file may become free up to
    /// about a minute later. The same holds for `rename` and `remove_dir`.
    async fn remove(&self, path: &Path) -> Result<(), IoError>;

    /// Renames a file or directory. A file replaces an existing target; a directory's target must not exist.
    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError>;

    /// Creates a directory and its missing parents. Succeeds if it exists.
    async fn create_dir(&self, path: &Path) -> Result<(), IoError>;

    /// Removes a directory with everything in it.
    async fn remove_dir(&self, path: &Path) -> Result<(), IoError>;

    /// Names in a directory, sorted.
    async fn list(&self, path: &Path) -> Result<Vec<String>, IoError>;

    /// Flushes a directory, which makes the creation, renaming and removal of its entries durable.
    async fn sync_dir(&self, path: &Path) -> Result<(), IoError>;

    /// Total and usable bytes of the file system.
    async fn space(&self) -> Result<(u64, u64), IoError>;
}

/// Memory that is being filled for a direct write.
pub trait WriteBuf {
    fn bytes(&self) -> &[u8];

    fn bytes_mut(&mut self) -> &mut [u8];

    /// Makes the buffer read-only. Only its first `len` bytes, a multiple of `BLOCK_BYTES`, will be written.
    fn seal(self: Box<Self>, len: usize) -> Rc<dyn SealedBuf>;
}

/// Read-only memory, which can be written to a file and shared with readers at the same time.
/// Only the `FileSystem` that has allocated it can write it.
pub trait SealedBuf: Any {
    /// The number of bytes to write.
    fn len(&self) -> usize;

    fn is_empty(&self) -> bool;

    /// A slice that shares the memory and may be sent to any shard.
    fn share(&self, range: Range<usize>) -> Bytes;
}

#[async_trait(?Send)]
pub trait OpenFile {
    /// Writes the whole buffer at `position`, a multiple of `BLOCK_BYTES`.
    async fn write(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError>;

    /// Writes the whole buffer at `position` and makes it durable, including the file's length and extents as far as
    /// they are needed to read it. Earlier writes may still be lost.
    async fn write_durable(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError>;

    /// Writes zeros over a range of whole blocks.
    async fn write_zeros(&self, range: Range<u64>) -> Result<(), IoError>;

    /// Allocates blocks for a range that hasn't been written yet, and extends the file if necessary. The range reads as
    /// zeros. Does nothing if the file system doesn't support preallocation.
    async fn allocate(&self, range: Range<u64>) -> Result<(), IoError>;

    /// Frees the blocks of a range, which then reads as zeros. The file keeps its length. Does nothing if the file
    /// system can't punch holes.
    async fn deallocate(&self, range: Range<u64>) -> Result<(), IoError>;

    /// Reads up to `len` bytes at any position. Returns fewer only at the end of the file.
    async fn read(&self, position: u64, len: usize) -> Result<Bytes, IoError>;

    /// Makes this file's completed writes and its length durable (`fdatasync`).
    async fn sync(&self) -> Result<(), IoError>;

    /// Flushes the whole file system that contains this file, including directories (`syncfs`). For many new files this
    /// is much faster than a `sync` for each file, but it also waits for other programs' writes.
    async fn sync_file_system(&self) -> Result<(), IoError>;

    /// Truncates or extends the file. Durable after `sync`.
    async fn truncate(&self, len: u64) -> Result<(), IoError>;

    async fn size(&self) -> Result<u64, IoError>;
}
