//! A simulated disk in memory. It gives only the guarantees of `ringlog_io::files`: data is volatile until flushed, writes
//! may be torn between sectors, and operations are slow. Faults can be injected.

mod crash;
mod damage;
mod flushes;
mod snapshot;
mod space;
mod state;

pub use damage::Damage;
pub use snapshot::DiskSnapshot;

use super::exec::Exec;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, SECTOR_BYTES};
use ringlog_base::notify::Notify;
use ringlog_base::{Order, SortedSet, TopicPartition};
use ringlog_io::{File, FileSystem, FlushScope, IoError, OpenFile, SealedBuf, WriteBuf};
use state::{InFlight, Inode, InodeId, NameChange, State, index};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// The directory that always exists.
pub const ROOT: &str = ".";

/// How often a stalled operation checks whether the fault was cleared.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(5);

const EIO: i32 = 5;

struct Shared {
    exec: Exec,
    state: RefCell<State>,
    scope: FlushScope,
    /// The injected fault, and the number of operations that still succeed before it.
    fault: Cell<Option<(u64, DiskFault)>>,
    /// How much longer than usual a read and a flush take.
    read_delay: Cell<Duration>,
    flush_delay: Cell<Duration>,
    /// Until this time, the reads of the files whose paths contain the text fail.
    failing_reads: Cell<(Duration, &'static str)>,
    /// Notified when an operation begins to hang.
    hang: Notify,
    is_hanging: Cell<bool>,
    /// The totals of bytes that were read, and of the reads and creations of files for journal entries.
    read_bytes: Cell<u64>,
    journal_reads: Cell<u64>,
    journal_files: Cell<u64>,
    /// The number of reads, and the size of the blocks that they have touched.
    device_reads: Cell<(u64, u64)>,
    /// What was unflushed before each operation, if a test has asked for that.
    steps: RefCell<Option<Vec<flushes::Unflushed>>>,
}

/// A fault that affects operations from some moment on, until the process ends or `clear_fault` is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Operations fail with EIO.
    Fails,
    /// One operation fails with EIO.
    FailsOnce,
    /// Operations never complete.
    Hangs,
    /// Operations wait until `clear_fault` is called.
    Stalls,
    /// This many operations that need space fail. Then there is space again.
    Full(u64),
}

/// The disk. It outlives the processes that use it. Clones share one state.
#[derive(Clone)]
pub struct Disk(Rc<Shared>);

impl Disk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new(exec: Exec, scope: FlushScope) -> Self {
        let mut state = State::default();
        state.change(NameChange::Dir(PathBuf::from(ROOT)));
        state.commit_names(u64::MAX);
        Disk(Rc::new(Shared {
            exec,
            state: RefCell::new(state),
            scope,
            fault: Cell::new(None),
            read_delay: Cell::default(),
            flush_delay: Cell::default(),
            failing_reads: Cell::default(),
            hang: Notify::default(),
            is_hanging: Cell::new(false),
            read_bytes: Cell::new(0),
            journal_reads: Cell::new(0),
            journal_files: Cell::new(0),
            device_reads: Cell::default(),
            steps: RefCell::default(),
        }))
    }

    pub fn slow_down_reads(&self, delay: Duration) {
        self.0.read_delay.set(delay);
    }

    pub fn slow_down_flushes(&self, delay: Duration) {
        self.0.flush_delay.set(delay);
    }

    /// Ends the process that uses the disk.
    pub fn end_process(&self) {
        self.0.state.borrow_mut().end_process(&self.0.exec);
        self.0.fault.set(None);
    }

    /// Cuts the power of the machine.
    pub fn cut_power(&self) {
        self.0.state.borrow_mut().cut_power(&self.0.exec);
        self.0.fault.set(None);
    }

    /// Injects a fault after this many more writes, flushes and directory operations.
    pub fn inject_fault(&self, operations: u64, fault: DiskFault) {
        self.0.fault.set(Some((operations, fault)));
        self.0.is_hanging.set(false);
    }

    /// Waits until `DiskFault::Hangs` has stopped an operation.
    pub async fn wait_for_hang(&self) {
        self.0.hang.until(|| self.has_fault() && self.0.is_hanging.get()).await;
    }

    /// The bytes that were read so far.
    pub fn read_bytes(&self) -> u64 {
        self.0.read_bytes.get()
    }

    /// Returns the operations and the bytes that a device would have counted for reads since the last call.
    pub fn take_device_reads(&self) -> (u64, u64) {
        self.0.device_reads.take()
    }

    /// Returns the number of reads of journal entries since the last call.
    pub fn take_journal_reads(&self) -> u64 {
        self.0.journal_reads.take()
    }

    /// The number of files for journal entries that were created so far.
    pub fn created_journal_files(&self) -> u64 {
        self.0.journal_files.get()
    }

    /// The files that have a sector with this content, now or after a power failure.
    pub fn files_with(&self, content: &[u8; SECTOR_BYTES]) -> Vec<PathBuf> {
        let state = self.0.state.borrow();
        let has = |inode| {
            let Inode { data, durable, .. } = &state.inodes[inode];
            let versions = durable.values().map(|(_, block)| block).chain([data]);
            versions.flat_map(|bytes| bytes.chunks(SECTOR_BYTES)).any(|sector| sector == content)
        };
        state.names.files.iter().filter(|(_, inode)| has(*inode)).map(|(path, _)| path.clone()).collect()
    }

    /// Makes the blocks of a range of a file bad: reads of them fail with EIO until they are written again.
    pub fn make_unreadable(&self, path: &Path, range: Range<u64>) {
        let inode = self.inode(path).expect("the file exists");
        let blocks = range.start / BLOCK_BYTES as u64..range.end.div_ceil(BLOCK_BYTES as u64);
        self.0.state.borrow_mut().unreadable.extend(blocks.map(|block| (inode, block)));
    }

    /// Lets reads fail with EIO for a while, in the files whose paths contain `part`. Writes work, and no byte changes.
    pub fn fail_reads(&self, part: &'static str, time: Duration) {
        self.0.failing_reads.set((self.0.exec.now() + time, part));
    }

    /// The partitions that have a directory on the disk.
    pub fn partitions(&self) -> SortedSet<TopicPartition> {
        let state = self.0.state.borrow();
        let names = state.names.dirs.iter().filter_map(|dir| dir.file_name()?.to_str());
        names.filter_map(|name| name.parse().ok()).collect()
    }

    /// Whether the name of some file has this ending.
    pub fn has_file(&self, ending: &str) -> bool {
        self.0.state.borrow().names.files.keys().any(|path| path.to_string_lossy().ends_with(ending))
    }

    /// Whether a folder with this name has a file or a folder.
    pub fn has_entry_in(&self, folder: &str) -> bool {
        let names = &self.0.state.borrow().names;
        names.files.keys().chain(&names.dirs).any(|path| path.parent().is_some_and(|it| it.ends_with(folder)))
    }

    /// Whether an injected fault is pending or active.
    pub fn has_fault(&self) -> bool {
        self.0.fault.get().is_some()
    }

    /// Ends an injected fault.
    pub fn clear_fault(&self) {
        self.0.fault.set(None);
    }

    async fn perform(&self, operation: &'static str, path: &Path, bytes: usize) -> Result<(), IoError> {
        let exec = &self.0.exec;
        self.note_step(operation, path);
        exec.add_to_trace(bytes as u64);
        exec.sleep(exec.micros(5, 40 + bytes as u64 / 500)).await;
        if exec.chance(2) {
            // Operations that started later may complete earlier.
            exec.sleep(exec.micros(200, 6_000)).await;
        }
        match self.0.fault.get() {
            None => Ok(()),
            Some((0, DiskFault::Fails)) => {
                Err(IoError::Failed { operation, path: path.to_owned(), code: EIO })
            }
            Some((0, DiskFault::FailsOnce)) => {
                self.0.fault.set(None);
                Err(IoError::Failed { operation, path: path.to_owned(), code: EIO })
            }
            Some((0, DiskFault::Hangs)) => {
                self.0.is_hanging.set(true);
                self.0.hang.notify();
                std::future::pending().await
            }
            Some((0, DiskFault::Stalls)) => {
                self.wait_while_stalled().await;
                Ok(())
            }
            Some((0, DiskFault::Full(0))) => Ok(()),
            Some((0, DiskFault::Full(left))) if ["write", "create", "mkdir"].contains(&operation) => {
                self.0.fault.set(Some((0, DiskFault::Full(left - 1))));
                Err(IoError::NoSpace(path.to_owned()))
            }
            Some((0, DiskFault::Full(_))) => Ok(()),
            Some((left, fault)) => {
                self.0.fault.set(Some((left - 1, fault)));
                Ok(())
            }
        }
    }

    async fn wait_while_stalled(&self) {
        while self.0.fault.get() == Some((0, DiskFault::Stalls)) {
            self.0.exec.sleep(STALL_CHECK_INTERVAL).await;
        }
    }

    fn inode(&self, path: &Path) -> Result<InodeId, IoError> {
        let state = self.0.state.borrow();
        state.names.files.get(path).copied().ok_or_else(|| IoError::NotFound(path.to_owned()))
    }

    fn open_file(&self, path: &Path) -> Result<File, IoError> {
        let inode = self.inode(path)?;
        Ok(Rc::new(DiskFile { disk: self.clone(), inode, path: path.into() }))
    }

    fn change(&self, change: NameChange) {
        self.0.state.borrow_mut().change(change);
    }
}

fn has_entries(path: &Path) -> bool {
    path.extension() == Some("data".as_ref())
}

/// A buffer that is being filled.
struct DiskBuf(Vec<u8>);

impl WriteBuf for DiskBuf {
    fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }

    fn seal(mut self: Box<Self>, len: usize) -> Rc<dyn SealedBuf> {
        assert!(len > 0 && len.is_multiple_of(BLOCK_BYTES), "a write takes whole blocks");
        self.0.truncate(len);
        Rc::new(SealedDiskBuf(self.0.into()))
    }
}

/// A filled buffer, which can be written and read.
struct SealedDiskBuf(Bytes);

impl SealedBuf for SealedDiskBuf {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn share(&self, range: Range<usize>) -> Bytes {
        self.0.slice(range)
    }
}

/// An open file. Its content stays accessible after the file is unlinked.
struct DiskFile {
    disk: Disk,
    inode: InodeId,
    path: Rc<Path>,
}

impl DiskFile {
    /// Flushes this file only. `only` limits the flush to a range of blocks.
    async fn flush(&self, only: Option<Range<u64>>) -> Result<(), IoError> {
        if !self.disk.0.flush_delay.get().is_zero() {
            self.disk.0.exec.sleep(self.disk.0.flush_delay.get()).await;
        }
        let shared = &self.disk.0;
        let mut covered = shared.state.borrow_mut().begin_flush(self.inode);
        if let Some(only) = only {
            covered.blocks.retain(|(_, block, ..)| only.contains(block));
        }
        self.disk.perform("fdatasync", &self.path, 64 * 1024).await?;
        shared.state.borrow_mut().end_flush(covered);
        Ok(())
    }

    async fn put(&self, position: u64, data: Vec<u8>) -> Result<(), IoError> {
        assert!(position.is_multiple_of(BLOCK_BYTES as u64), "a direct write begins at a block");
        let shared = &self.disk.0;
        let bytes = data.len();
        self.disk.check_room(&self.path, self.inode, position..position + bytes as u64)?;
        let number = {
            let mut state = shared.state.borrow_mut();
            let number = state.number();
            state.in_flight.insert(number, InFlight { inode: self.inode, position, data });
            number
        };
        let worked = self.disk.perform("write", &self.path, bytes).await;
        let mut state = shared.state.borrow_mut();
        match worked {
            Ok(()) => {
                let write = state.in_flight.remove(&number);
                write.into_iter().for_each(|write| state.apply_write(write));
            }
            // After ENOSPC nothing was written. After any other error, any part of the data may have been written.
            Err(IoError::NoSpace(_)) => drop(state.in_flight.remove(&number)),
            Err(_) => {}
        }
        worked
    }
}

#[ringlog_io::async_trait(?Send)]
impl OpenFile for DiskFile {
    async fn write(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        self.put(position, data.share(0..data.len()).to_vec()).await
    }

    async fn write_durable(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        self.put(position, data.share(0..data.len()).to_vec()).await?;
        let first = position / BLOCK_BYTES as u64;
        self.flush(Some(first..first + (data.len() / BLOCK_BYTES) as u64)).await
    }

    async fn write_zeros(&self, range: Range<u64>) -> Result<(), IoError> {
        self.put(range.start, vec![0; index(range.end - range.start)]).await
    }

    async fn allocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.disk.perform("write", &self.path, 0).await?;
        self.disk.check_room(&self.path, self.inode, range.clone())?;
        let len = self.size().await?.max(range.end);
        self.disk.0.state.borrow_mut().resize(self.inode, len);
        Ok(())
    }

    async fn deallocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.disk.perform("fallocate", &self.path, 0).await?;
        self.disk.0.state.borrow_mut().deallocate(self.inode, range);
        Ok(())
    }

    async fn read(&self, position: u64, len: usize) -> Result<Bytes, IoError> {
        let exec = &self.disk.0.exec;
        exec.sleep(exec.micros(5, 100) + self.disk.0.read_delay.get()).await;
        let state = self.disk.0.state.borrow();
        let data = state.inodes.get(&self.inode).map_or(&[][..], |inode| &inode.data);
        let from = index(position).min(data.len());
        let blocks = (from / BLOCK_BYTES) as u64..(from + len).min(data.len()).div_ceil(BLOCK_BYTES) as u64;
        let (failing_until, part) = self.disk.0.failing_reads.get();
        if (exec.now() < failing_until && self.path.to_string_lossy().contains(part))
            || state.unreadable.range((self.inode, blocks.start)..(self.inode, blocks.end)).next().is_some()
        {
            return Err(IoError::Failed { operation: "read", path: self.path.to_path_buf(), code: EIO });
        }
        let bytes = &data[from..(from + len).min(data.len())];
        self.disk.0.read_bytes.update(|total| total + bytes.len() as u64);
        let touched = (blocks.end - blocks.start) * BLOCK_BYTES as u64;
        self.disk.0.device_reads.update(|(count, total)| (count + 1, total + touched));
        self.disk.0.journal_reads.update(|count| count + u64::from(has_entries(&self.path)));
        Ok(Bytes::copy_from_slice(bytes))
    }

    async fn sync(&self) -> Result<(), IoError> {
        self.flush(None).await
    }

    async fn sync_file_system(&self) -> Result<(), IoError> {
        let shared = &self.disk.0;
        let (covered, names) = {
            let mut state = shared.state.borrow_mut();
            let inodes: Vec<InodeId> = state.inodes.keys().copied().collect();
            let covered: Vec<_> = inodes.into_iter().map(|inode| state.begin_flush(inode)).collect();
            (covered, state.number())
        };
        self.disk.perform("syncfs", &self.path, 64 * 1024).await?;
        let mut state = shared.state.borrow_mut();
        covered.into_iter().for_each(|file| state.end_flush(file));
        state.commit_names(names);
        state.unflushed_names.retain(|_, number| *number > names);
        Ok(())
    }

    async fn truncate(&self, len: u64) -> Result<(), IoError> {
        self.disk.perform("truncate", &self.path, 0).await?;
        self.disk.0.state.borrow_mut().resize(self.inode, len);
        Ok(())
    }

    async fn size(&self) -> Result<u64, IoError> {
        let state = self.disk.0.state.borrow();
        Ok(state.inodes.get(&self.inode).map_or(0, |inode| inode.data.len() as u64))
    }
}

#[ringlog_io::async_trait(?Send)]
impl FileSystem for Disk {
    fn alloc(&self, len: usize) -> Box<dyn WriteBuf> {
        assert!(len > 0 && len.is_multiple_of(BLOCK_BYTES), "a direct write takes whole blocks");
        // Fill the buffer with garbage, which exposes a writer that doesn't overwrite all of it.
        Box::new(DiskBuf(vec![0xa5; len]))
    }

    fn has_spare_memory(&self) -> bool {
        true
    }

    fn flush_scope(&self) -> FlushScope {
        self.0.scope
    }

    async fn create(&self, path: &Path) -> Result<File, IoError> {
        self.perform("create", path, 0).await?;
        let mut state = self.0.state.borrow_mut();
        if !path.parent().is_some_and(|dir| state.names.dirs.contains(dir)) {
            return Err(IoError::NotFound(path.to_owned()));
        }
        if let Some(&inode) = state.names.files.get(path) {
            state.resize(inode, 0);
        } else {
            let inode = state.number();
            state.inodes.insert(inode, Inode::default());
            self.0.journal_files.update(|count| count + u64::from(has_entries(path)));
            state.change(NameChange::File(path.to_owned(), inode));
        }
        drop(state);
        self.open_file(path)
    }

    async fn open(&self, path: &Path) -> Result<File, IoError> {
        self.0.exec.sleep(self.0.exec.micros(1, 20)).await;
        self.open_file(path)
    }

    async fn remove(&self, path: &Path) -> Result<(), IoError> {
        self.perform("unlink", path, 0).await?;
        self.inode(path)?;
        self.change(NameChange::Remove(path.to_owned()));
        Ok(())
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        self.perform("rename", from, 0).await?;
        if self.0.state.borrow().names.dirs.contains(from) {
            self.change(NameChange::RenameDir(from.to_owned(), to.to_owned()));
            return Ok(());
        }
        let inode = self.inode(from)?;
        // A file of the journal is renamed before it gets its new entries.
        let is_whole = has_entries(from) || self.0.state.borrow().inodes[&inode].is_flushed();
        assert!(is_whole, "{} replaces a file before it is flushed", from.display());
        self.change(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    async fn create_dir(&self, path: &Path) -> Result<(), IoError> {
        self.perform("mkdir", path, 0).await?;
        if !self.0.state.borrow().names.dirs.contains(path) {
            self.change(NameChange::Dir(path.to_owned()));
        }
        Ok(())
    }

    async fn remove_dir(&self, path: &Path) -> Result<(), IoError> {
        self.perform("rmdir", path, 0).await?;
        self.change(NameChange::RemoveDir(path.to_owned()));
        Ok(())
    }

    async fn list(&self, path: &Path) -> Result<Vec<String>, IoError> {
        self.0.exec.sleep(self.0.exec.micros(1, 20)).await;
        let state = self.0.state.borrow();
        if !state.names.dirs.contains(path) {
            return Err(IoError::NotFound(path.to_owned()));
        }
        let is_below = |name: &&PathBuf| name.starts_with(path);
        let files = state.names.files.range(path.to_owned()..).map(|(name, _)| name).take_while(is_below);
        let all = files.chain(&state.names.dirs);
        let inside = all.filter(|name| name.parent() == Some(path));
        let mut names: Vec<String> =
            inside.filter_map(|name| Some(name.file_name()?.to_str()?.to_owned())).collect();
        names.order();
        Ok(names)
    }

    async fn sync_dir(&self, path: &Path) -> Result<(), IoError> {
        let upto = self.0.state.borrow_mut().number();
        self.perform("fsync", path, 64 * 1024).await?;
        self.0.state.borrow_mut().commit_dir(path, upto);
        Ok(())
    }

    async fn space(&self) -> Result<(u64, u64), IoError> {
        // On a real machine, the query shares a thread with operations that wait for the disk.
        self.wait_while_stalled().await;
        Ok(self.0.state.borrow().space())
    }
}
