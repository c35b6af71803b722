//! Files that are accessed in aligned blocks, as direct I/O requires.
//!
//! Crash model, which `sim` enforces:
//! - A completed write is lost in a crash unless a later flush of the same file, or of the file system, completes.
//!   Flushing another file doesn't suffice: a copy-on-write file system moves a shared block when it is written.
//! - Creating, renaming or removing a file is durable after `sync_dir`.

use bytes::Bytes;
use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::path::{Path, PathBuf};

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

/// The files in one log directory.
pub trait Files: Clone + 'static {
    type File: File<Sealed = <Self::Buf as WriteBuf>::Sealed>;
    type Buf: WriteBuf;

    /// Allocates an aligned buffer of `len` bytes, a multiple of `BLOCK_BYTES`. Its content is initialised but
    /// unspecified.
    fn alloc(&self, len: usize) -> Self::Buf;

    /// Whether more buffers than before can be kept without slowing the shard. The first touch of a page is expensive,
    /// so the runtime touches pages in advance while the shard is idle.
    fn has_spare_memory(&self) -> bool;

    fn flush_scope(&self) -> FlushScope;

    /// Creates a file for reading and writing, or truncates an existing file. The directory entry is durable after
    /// `sync_dir`.
    fn create(&self, path: &Path) -> impl Future<Output = Result<Self::File, IoError>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> impl Future<Output = Result<Self::File, IoError>>;

    /// Removes the name of a file. Unless the disk is short of space, the blocks of a large file may become free up to
    /// about a minute later. The same holds for `rename` and `remove_dir`.
    fn remove(&self, path: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Renames a file or directory. A file replaces an existing target; a directory's target must not exist.
    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Creates a directory and its missing parents. Succeeds if it exists.
    fn create_dir(&self, path: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Removes a directory with everything in it.
    fn remove_dir(&self, path: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Names in a directory, sorted.
    fn list(&self, path: &Path) -> impl Future<Output = Result<Vec<String>, IoError>>;

    /// Flushes a directory, which makes the creation, renaming and removal of its entries durable.
    fn sync_dir(&self, path: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Total and usable bytes of the file system.
    fn space(&self) -> impl Future<Output = Result<(u64, u64), IoError>>;
}

/// Memory that is being filled for a direct write.
pub trait WriteBuf: 'static {
    /// The same memory, read-only.
    type Sealed: SealedBuf;

    fn bytes(&self) -> &[u8];

    fn bytes_mut(&mut self) -> &mut [u8];

    /// Makes the buffer read-only. Only its first `len` bytes, a multiple of `BLOCK_BYTES`, will be written.
    fn seal(self, len: usize) -> Self::Sealed;
}

/// Read-only memory, which can be written to a file and shared with readers at the same time.
pub trait SealedBuf: Clone + 'static {
    /// The number of bytes to write.
    fn len(&self) -> usize;

    fn is_empty(&self) -> bool;

    /// A slice that shares the memory and may be sent to any shard.
    fn share(&self, range: Range<usize>) -> Bytes;
}

/// An open file. Cheap to clone; closed when the last clone is dropped.
pub trait File: Clone + 'static {
    type Sealed: SealedBuf;

    /// Writes the whole buffer at `position`, a multiple of `BLOCK_BYTES`.
    fn write(&self, position: u64, data: &Self::Sealed) -> impl Future<Output = Result<(), IoError>>;

    /// Writes the whole buffer at `position` and makes it durable, including the file's length and extents as far as
    /// they are needed to read it. Earlier writes may still be lost.
    fn write_durable(&self, position: u64, data: &Self::Sealed) -> impl Future<Output = Result<(), IoError>>;

    /// Writes zeros over a range of whole blocks.
    fn write_zeros(&self, range: Range<u64>) -> impl Future<Output = Result<(), IoError>>;

    /// Allocates blocks for a range that hasn't been written yet, and extends the file if necessary. The range reads as
    /// zeros. Does nothing if the file system doesn't support preallocation.
    fn allocate(&self, range: Range<u64>) -> impl Future<Output = Result<(), IoError>>;

    /// Frees the blocks of a range, which then reads as zeros. The file keeps its length. Does nothing if the file
    /// system can't punch holes.
    fn deallocate(&self, range: Range<u64>) -> impl Future<Output = Result<(), IoError>>;

    /// Reads up to `len` bytes at any position. Returns fewer only at the end of the file.
    fn read(&self, position: u64, len: usize) -> impl Future<Output = Result<Bytes, IoError>>;

    /// Makes this file's completed writes and its length durable (`fdatasync`).
    fn sync(&self) -> impl Future<Output = Result<(), IoError>>;

    /// Flushes the whole file system that contains this file, including directories (`syncfs`). For many new files this
    /// is much faster than a `sync` for each file, but it also waits for other programs' writes.
    fn sync_file_system(&self) -> impl Future<Output = Result<(), IoError>>;

    /// Truncates or extends the file. Durable after `sync`.
    fn truncate(&self, len: u64) -> impl Future<Output = Result<(), IoError>>;

    fn size(&self) -> impl Future<Output = Result<u64, IoError>>;
}
