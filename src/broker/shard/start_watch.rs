//! Keeps one of several disks from blocking the start (`docs/internals/design/disks.md`).
//!
//! A start reads and writes every directory in many steps. So its files are watched, and not its steps: a directory that stops
//! to answer goes offline, and all its calls fail. Each step then does what it does for a disk that has failed.

use bytes::Bytes;
use ringlog_base::SortedSet;
use ringlog_base::notify::Notify;
use ringlog_io::{File, FileSystem, Files, FlushScope, IoError, OpenFile, SealedBuf, World, WriteBuf};
use ringlog_metrics::dirs::{LogDir, LogDirs, START_PATIENCE, silent_at_start};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// The silence is counted in ticks, because a pause of the process says nothing about the disk.
const TICK: Duration = Duration::from_millis(250);

/// A flush of a whole file system also waits for the writes of other programs, and gets this many times the patience.
const FILE_SYSTEM_FACTOR: u32 = 3;

const ENODEV: i32 = 19;

/// Watches one shard's calls to one directory, until `end`.
pub struct StartWatch {
    dirs: Arc<LogDirs>,
    index: usize,
    is_over: Cell<bool>,
    /// The directory went offline before the end. It gets no further calls.
    is_cut_off: Cell<bool>,
    /// The number of the last call, and those of the calls in progress.
    last: Cell<u64>,
    pending: RefCell<SortedSet<u64>>,
    /// The reads, writes and flushes that have ended. Other calls prove nothing, because the kernel may answer them from memory.
    transfers: Cell<u64>,
    flushes_file_system: Cell<bool>,
    ticked: Notify,
}

/// Counts a call as in progress until it is dropped.
struct Pending<'a>(&'a StartWatch, u64);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.borrow_mut().remove(&self.1);
    }
}

impl StartWatch {
    /// Returns the files to use instead of `files`. An only directory isn't watched, because the node has nothing without it.
    pub fn begin(
        world: &World,
        dirs: &Arc<LogDirs>,
        index: usize,
        files: Files,
    ) -> (Option<Rc<Self>>, Files) {
        if !dirs.are_several() {
            return (None, files);
        }
        let (is_over, is_cut_off, last, pending, transfers, flushes_file_system, ticked) = Default::default();
        let dirs = dirs.clone();
        let watch = Rc::new(StartWatch {
            dirs,
            index,
            is_over,
            is_cut_off,
            last,
            pending,
            transfers,
            flushes_file_system,
            ticked,
        });
        world.spawn(watch.clone().watch_task(world.clone()));
        (Some(watch.clone()), Rc::new(Watched { inner: files, watch }))
    }

    /// From now on a disk may hang for any time, and is used again when it returns.
    pub fn end(&self) {
        self.is_over.set(true);
    }

    fn dir(&self) -> &LogDir {
        &self.dirs.all()[self.index]
    }

    async fn watch_task(self: Rc<Self>, world: World) {
        let (mut seen, mut silence) = ((None, 0), Duration::ZERO);
        while !self.is_over.get() && !self.check_cut_off() {
            let now = (self.pending.borrow().first().copied(), self.transfers.get());
            let is_silent = std::mem::replace(&mut seen, now) == now && now.0.is_some();
            silence = if is_silent { silence + TICK } else { Duration::ZERO };
            let patience =
                START_PATIENCE * if self.flushes_file_system.get() { FILE_SYSTEM_FACTOR } else { 1 };
            let has_others = self.dirs.all().iter().filter(|dir| dir.failure().is_none()).count() > 1;
            if silence >= patience && has_others {
                self.dir().fail(silent_at_start());
            } else {
                // This also forgets the tasks whose calls have ended.
                self.ticked.notify();
                world.sleep(TICK).await;
            }
        }
        self.ticked.notify();
    }

    /// Follows the other shards too.
    fn check_cut_off(&self) -> bool {
        self.is_cut_off.update(|is| is || !self.is_over.get() && self.dir().failure().is_some());
        self.is_cut_off.get()
    }

    async fn run<T>(&self, call: impl Future<Output = Result<T, IoError>>) -> Result<T, IoError> {
        if self.is_over.get() && !self.is_cut_off.get() {
            return call.await;
        }
        self.last.update(|last| last + 1);
        self.pending.borrow_mut().insert(self.last.get());
        let _pending = Pending(self, self.last.get());
        let (mut call, mut cut_off) = (pin!(call), pin!(self.ticked.until(|| self.check_cut_off())));
        poll_fn(|context| match cut_off.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(IoError::Failed {
                operation: "use of",
                path: self.dir().path().into(),
                code: ENODEV,
            })),
            Poll::Pending => call.as_mut().poll(context),
        })
        .await
    }

    async fn transfer<T>(&self, call: impl Future<Output = Result<T, IoError>>) -> Result<T, IoError> {
        let outcome = self.run(call).await;
        self.transfers.update(|count| count + 1);
        outcome
    }
}

/// A directory or a file whose calls are watched.
struct Watched<T> {
    inner: T,
    watch: Rc<StartWatch>,
}

impl Watched<Files> {
    fn watched(&self, file: File) -> File {
        if self.watch.is_over.get() {
            file
        } else {
            Rc::new(Watched { inner: file, watch: self.watch.clone() })
        }
    }
}

#[ringlog_io::async_trait(?Send)]
impl FileSystem for Watched<Files> {
    fn alloc(&self, len: usize) -> Box<dyn WriteBuf> {
        self.inner.alloc(len)
    }

    fn has_spare_memory(&self) -> bool {
        self.inner.has_spare_memory()
    }

    fn flush_scope(&self) -> FlushScope {
        self.inner.flush_scope()
    }

    async fn create(&self, path: &Path) -> Result<File, IoError> {
        Ok(self.watched(self.watch.run(self.inner.create(path)).await?))
    }

    async fn open(&self, path: &Path) -> Result<File, IoError> {
        Ok(self.watched(self.watch.run(self.inner.open(path)).await?))
    }

    async fn remove(&self, path: &Path) -> Result<(), IoError> {
        self.watch.run(self.inner.remove(path)).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        self.watch.run(self.inner.rename(from, to)).await
    }

    async fn create_dir(&self, path: &Path) -> Result<(), IoError> {
        self.watch.run(self.inner.create_dir(path)).await
    }

    async fn remove_dir(&self, path: &Path) -> Result<(), IoError> {
        self.watch.run(self.inner.remove_dir(path)).await
    }

    async fn list(&self, path: &Path) -> Result<Vec<String>, IoError> {
        self.watch.run(self.inner.list(path)).await
    }

    async fn sync_dir(&self, path: &Path) -> Result<(), IoError> {
        self.watch.transfer(self.inner.sync_dir(path)).await
    }

    async fn space(&self) -> Result<(u64, u64), IoError> {
        self.watch.run(self.inner.space()).await
    }
}

#[ringlog_io::async_trait(?Send)]
impl OpenFile for Watched<File> {
    async fn write(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        self.watch.transfer(self.inner.write(position, data)).await
    }

    async fn write_durable(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        self.watch.transfer(self.inner.write_durable(position, data)).await
    }

    async fn write_zeros(&self, range: Range<u64>) -> Result<(), IoError> {
        self.watch.transfer(self.inner.write_zeros(range)).await
    }

    async fn allocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.watch.run(self.inner.allocate(range)).await
    }

    async fn deallocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.watch.run(self.inner.deallocate(range)).await
    }

    async fn read(&self, position: u64, len: usize) -> Result<Bytes, IoError> {
        self.watch.transfer(self.inner.read(position, len)).await
    }

    async fn sync(&self) -> Result<(), IoError> {
        self.watch.transfer(self.inner.sync()).await
    }

    async fn sync_file_system(&self) -> Result<(), IoError> {
        self.watch.flushes_file_system.set(true);
        let outcome = self.watch.transfer(self.inner.sync_file_system()).await;
        self.watch.flushes_file_system.set(false);
        outcome
    }

    async fn truncate(&self, len: u64) -> Result<(), IoError> {
        self.watch.run(self.inner.truncate(len)).await
    }

    async fn size(&self) -> Result<u64, IoError> {
        self.watch.run(self.inner.size()).await
    }
}
