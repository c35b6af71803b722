//! The implementation of `ringlog_io::Files` with direct I/O.
//!
//! Reads, writes and flushes go through the shard's ring. Operations that io_uring lacks or that may stall for long
//! (directory operations, open, close, truncate) run on the shard's blocking thread, so a shard never blocks in the
//! kernel. Large deleted files are freed in steps by another thread (`deletion`).

mod buf;
mod deletion;
mod descriptor;
mod error;
mod file;
mod names;
#[cfg(test)]
mod tests;

use buf::DirectBuf;
pub(super) use deletion::Deleter;
use descriptor::Closer;
pub(super) use descriptor::Descriptor;
use file::DirectFile;
pub(super) use names::{Anchor, open_dir};
pub use names::{check_writable, inodes as disk_inodes, space as disk_space};

use super::blocking::BlockingThread;
use super::memory::{Arena, Block, LoanTable};
use super::ring::{Ring, Target};
use super::thread_waker::ThreadWaker;
use error::{FileOperation, check_path};
use ringlog_base::Semaphore;
use ringlog_base::limits::CHUNK_BYTES_MAX;
use ringlog_io::{File, FileSystem, FlushScope, IoError, WriteBuf};
use std::cell::OnceCell;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A shard's access to a data directory, which all shards share. Its memory comes from the shard's arena.
#[derive(Clone)]
pub struct DirectFiles {
    inner: Rc<Inner>,
}

struct Inner {
    dir: PathBuf,
    /// `dir`, kept open for flushes while no descriptor is free. `None` if it couldn't be opened at the start.
    root: Option<Arc<OwnedFd>>,
    flush_scope: FlushScope,
    anchor: Option<Anchor>,
    /// Limits the reads, writes and flushes in progress. They would otherwise occupy all the threads that make these calls,
    /// which durable writes and the other disks need too.
    calls: Rc<Semaphore>,
    ring: Rc<Ring>,
    blocking: Rc<BlockingThread>,
    deleter: Arc<Deleter>,
    loans: Rc<LoanTable>,
    arena: Rc<Arena>,
    /// A block of zeros of the largest size, which is allocated on first use.
    zeros: OnceCell<Rc<Block>>,
}

/// A directory that has passed the checks of the start.
#[derive(Clone)]
pub(super) struct PreparedDir {
    pub(super) path: PathBuf,
    pub(super) root: Option<Arc<OwnedFd>>,
    pub(super) flush_scope: FlushScope,
    pub(super) deleter: Arc<Deleter>,
    /// `Some` if the process has several directories.
    pub(super) anchor: Option<Anchor>,
}

impl DirectFiles {
    /// One for each directory. Each has a blocking thread of its own, so that a disk that hangs stops no other.
    pub(super) fn for_each_dir(
        dirs: &[PreparedDir],
        ring: &Rc<Ring>,
        arena: &Rc<Arena>,
        waker: &Arc<ThreadWaker>,
    ) -> Vec<Self> {
        let (loans, calls_max) = (LoanTable::new(), ring.share_among_disks(dirs.len()));
        let files = |PreparedDir { path, root, flush_scope, deleter, anchor }| DirectFiles {
            inner: Rc::new(Inner {
                root,
                dir: path,
                flush_scope,
                anchor,
                calls: Rc::new(Semaphore::new(calls_max)),
                ring: Rc::clone(ring),
                blocking: Rc::new(BlockingThread::new("blocking", Arc::clone(waker))),
                deleter,
                loans: Rc::clone(&loans),
                arena: Rc::clone(arena),
                zeros: OnceCell::new(),
            }),
        };
        dirs.iter().cloned().map(files).collect()
    }

    /// Waits until the disk may get another call, other than a durable write.
    async fn admit_call(&self, file: &Arc<Descriptor>) -> Target {
        Target { _permit: Some(self.inner.calls.acquire(1).await), file: Arc::clone(file) }
    }

    fn closer(&self) -> Closer {
        Closer { jobs: self.blocking().job_queue(), deleter: self.deleter() }
    }

    pub(super) fn loans(&self) -> &Rc<LoanTable> {
        &self.inner.loans
    }

    /// Bytes of file memory in use.
    pub(super) fn memory_used_bytes(&self) -> usize {
        self.inner.arena.used_bytes()
    }

    /// Bytes of file memory that got new pages since the last call, because the old pages were spliced to sockets.
    pub(super) fn take_replaced_bytes(&self) -> u64 {
        self.inner.arena.take_replaced_bytes()
    }

    /// Returns the file memory of a burst to the kernel.
    pub(super) fn return_reserve(&self, now: Duration) {
        self.inner.arena.return_reserve(now);
    }

    fn ring(&self) -> &Rc<Ring> {
        &self.inner.ring
    }

    pub(super) fn blocking(&self) -> &BlockingThread {
        &self.inner.blocking
    }

    fn deleter(&self) -> Arc<Deleter> {
        Arc::clone(&self.inner.deleter)
    }

    fn allocate(&self, len: usize) -> Block {
        self.inner.arena.allocate(len)
    }

    /// Returns a zero-filled block for writing. A block of the largest size is cached and shared by all files of the
    /// shard.
    fn zeros(&self, len: usize) -> Rc<Block> {
        if len == CHUNK_BYTES_MAX {
            // A new mapping reads as zeros, and takes no memory as long as nothing writes to it.
            return Rc::clone(self.inner.zeros.get_or_init(|| Rc::new(Arena::new(len).allocate(len))));
        }
        let mut block = self.allocate(len);
        block.bytes_mut().fill(0);
        Rc::new(block)
    }

    /// Runs an operation on the file or directory `path` on the blocking thread.
    async fn run_on_path<R: Send + 'static>(
        &self,
        operation: FileOperation,
        path: &Path,
        work: impl FnOnce(&Path) -> std::io::Result<R> + Send + 'static,
    ) -> Result<R, IoError> {
        check_path(path, operation)?;
        let path = self.inner.dir.join(path);
        let (at, anchor) = (path.clone(), self.inner.anchor.clone());
        let result = self
            .blocking()
            .run(move || anchor.map_or(Ok(()), |it| it.check()).and_then(|()| work(&at)))
            .await;
        result.map_err(|error| error::from_std(&error, operation, &path))
    }

    async fn open_file(&self, path: &Path, operation: FileOperation, create: bool) -> Result<File, IoError> {
        let closer = self.closer();
        let open = move |path: &Path| names::open(path, create).map(|file| closer.adopt(file));
        let file = self.run_on_path(operation, path, open).await?;
        Ok(Rc::new(DirectFile::new(self.clone(), file, self.inner.dir.join(path))))
    }
}

#[ringlog_io::async_trait(?Send)]
impl FileSystem for DirectFiles {
    fn alloc(&self, len: usize) -> Box<dyn WriteBuf> {
        Box::new(DirectBuf::new(self.allocate(len), Rc::clone(&self.inner.loans)))
    }

    fn has_spare_memory(&self) -> bool {
        self.inner.arena.has_populated_spare()
    }

    fn flush_scope(&self) -> FlushScope {
        self.inner.flush_scope
    }

    async fn create(&self, path: &Path) -> Result<File, IoError> {
        self.open_file(path, FileOperation::Create, true).await
    }

    async fn open(&self, path: &Path) -> Result<File, IoError> {
        self.open_file(path, FileOperation::Open, false).await
    }

    async fn remove(&self, path: &Path) -> Result<(), IoError> {
        let deleter = self.deleter();
        let remove = move |path: &Path| deleter.unlink(path, || names::remove(path));
        self.run_on_path(FileOperation::Remove, path, remove).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        check_path(to, FileOperation::Rename)?;
        let (to, deleter) = (self.inner.dir.join(to), self.deleter());
        let rename = move |from: &Path| deleter.unlink(&to, || names::rename(from, &to));
        self.run_on_path(FileOperation::Rename, from, rename).await
    }

    async fn create_dir(&self, path: &Path) -> Result<(), IoError> {
        self.run_on_path(FileOperation::CreateDir, path, names::create_dir).await
    }

    async fn remove_dir(&self, path: &Path) -> Result<(), IoError> {
        let deleter = self.deleter();
        let remove = move |path: &Path| deleter.unlink(path, || names::remove_dir(path));
        self.run_on_path(FileOperation::RemoveDir, path, remove).await
    }

    async fn list(&self, path: &Path) -> Result<Vec<String>, IoError> {
        self.run_on_path(FileOperation::List, path, names::list).await
    }

    async fn sync_dir(&self, path: &Path) -> Result<(), IoError> {
        // Flush through io_uring, which can flush several directories concurrently. The blocking thread would flush one
        // at a time and delay all its other jobs.
        let closer = self.closer();
        let open = move |path: &Path| names::open_dir(path).map(|dir| closer.adopt(dir));
        let opened = self.run_on_path(FileOperation::SyncDir, path, open).await;
        // Callers can't repeat a flush, and would give up the whole log directory for a passing lack of descriptors.
        if let (Err(IoError::NoDescriptors(_)), Some(root)) = (&opened, &self.inner.root) {
            let root = Arc::clone(root);
            let sync = move |path: &Path| names::sync_dir_through(&root, path);
            if self.run_on_path(FileOperation::SyncDir, path, sync).await? {
                return Ok(());
            }
        }
        match self.ring().sync_all(self.admit_call(&opened?).await).await {
            0.. => Ok(()),
            code => Err(error::from_code(-code, FileOperation::SyncDir, &self.inner.dir.join(path))),
        }
    }

    async fn space(&self) -> Result<(u64, u64), IoError> {
        self.run_on_path(FileOperation::Space, Path::new(""), names::space).await
    }
}
