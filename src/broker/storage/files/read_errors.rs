//! Repeats reads that fail, and lets a job find out which files it couldn't read (`docs/internals/design/disks.md`).
//!
//! A read error says nothing about the bytes: a cable, a controller or a network volume may work again in a moment.
//! Readers step over what they can't read, in many places. So whoever is about to give something up holds a `ReadWatch`
//! while it reads, and asks it first.

use super::missing::{Awaited, MissingFile};
use async_trait::async_trait;
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_io::{File, FileSystem, Files, FlushScope, IoError, OpenFile, SealedBuf, World, WriteBuf};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// Reads are repeated until the disk has had errors for this long. The time counts for the disk and not for each read,
/// because a repair may meet thousands of bad sectors.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// An error after this long without errors begins a new spell.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// Whether an error says that the data can't be read, and not that the machine is in trouble: EIO, ENODATA, EBADMSG,
/// EILSEQ or EUCLEAN, with which Linux reports bad sectors and failed checksums of devices and file systems.
pub(crate) fn is_unreadable(error: &IoError) -> bool {
    matches!(error, IoError::Failed { operation: "read" | "open", code: 5 | 61 | 74 | 84 | 117, .. })
}

/// For each file, the positions and the error of its last failed read. A file that can't be opened has no positions.
type Failures = RefCell<SortedMap<PathBuf, (Range<u64>, IoError)>>;

/// The read errors of one engine.
pub(crate) struct ReadErrors {
    world: World,
    /// The files without repetitions.
    files: Files,
    /// The times of the first and the last error of the latest spell.
    spell: Cell<Option<(Duration, Duration)>>,
    watches: RefCell<Vec<Weak<Failures>>>,
}

impl ReadErrors {
    pub(crate) fn new(world: &World, files: &Files) -> Rc<Self> {
        let (spell, watches) = Default::default();
        Rc::new(ReadErrors { world: world.clone(), files: files.clone(), spell, watches })
    }

    /// The files whose reads are repeated and watched.
    pub(crate) fn patient_files(self: &Rc<Self>) -> Files {
        Rc::new(PatientFiles(self.clone()))
    }

    /// Begins to collect the reads that fail in spite of their repetitions, whoever makes them.
    pub(crate) fn watch(&self) -> ReadWatch {
        let (watch, mut watches) = (ReadWatch::default(), self.watches.borrow_mut());
        watches.retain(|it| it.strong_count() > 0);
        watches.push(Rc::downgrade(&watch.0));
        watch
    }

    /// Shows earlier failures to the present watches, because a result that depends on them is used again.
    pub(crate) fn repeat(&self, earlier: &ReadWatch) {
        earlier.0.borrow().iter().for_each(|(path, (positions, error))| self.note(path, positions, error));
    }

    /// For how long the disk has had errors.
    pub(crate) fn spell_time(&self) -> Duration {
        self.spell.get().map_or(Duration::ZERO, |(first, last)| last - first)
    }

    /// Tries a read once. A file that is gone counts as readable, because it is no longer the error that is in the way.
    pub(crate) async fn is_readable(&self, path: &Path, Range { start, end }: Range<u64>) -> bool {
        let len = usize::try_from(end - start).expect("a read had this length");
        match self.files.open(path).await {
            Ok(file) => len == 0 || file.read(start, len).await.is_ok(),
            Err(error) => matches!(error, IoError::NotFound(_)),
        }
    }

    fn note(&self, path: &Path, positions: &Range<u64>, error: &IoError) {
        for watch in self.watches.borrow().iter().filter_map(Weak::upgrade) {
            watch.borrow_mut().insert(path.to_owned(), (positions.clone(), error.clone()));
        }
    }

    /// Returns true, after a pause, if a failed operation should be repeated.
    async fn retries(&self, path: &Path, positions: Range<u64>, error: &IoError) -> bool {
        if !is_unreadable(error) {
            return false;
        }
        let now = self.world.mono();
        let first = self.spell.get().filter(|(_, last)| now < *last + QUIET_TIME).map_or(now, |it| it.0);
        self.spell.set(Some((first, now)));
        if now >= first + TIMEOUT {
            self.note(path, &positions, error);
            return false;
        }
        self.world.sleep(RETRY_PAUSE).await;
        true
    }
}

/// The reads that have failed since `ReadErrors::watch`.
#[derive(Clone, Default)]
pub(crate) struct ReadWatch(Rc<Failures>);

impl ReadWatch {
    /// The files that couldn't be read, as far as they matter to the caller.
    pub(crate) fn unreadable(&self, matters: &dyn Fn(&Path) -> bool) -> Vec<MissingFile> {
        let failures = self.0.borrow();
        let file = |(path, (positions, _)): (&PathBuf, &(Range<u64>, IoError))| MissingFile {
            path: path.clone(),
            awaited: Awaited::Read(positions.clone()),
        };
        failures.iter().filter(|(path, _)| matters(path)).map(file).collect()
    }

    /// Returns the error of a file that matters to the caller, if there was one.
    pub(crate) fn check(&self, matters: &dyn Fn(&Path) -> bool) -> Result<(), IoError> {
        let failures = self.0.borrow();
        failures.iter().find(|(path, _)| matters(path)).map_or(Ok(()), |(_, (_, error))| Err(error.clone()))
    }

    /// Ends the watch, and keeps what it has seen.
    pub(crate) fn end(self) -> Self {
        ReadWatch(Rc::new(self.0.take().into()))
    }
}

struct PatientFiles(Rc<ReadErrors>);

impl PatientFiles {
    fn wrap(&self, file: File, path: &Path) -> File {
        Rc::new(PatientFile { file, path: path.to_owned(), errors: self.0.clone() })
    }
}

#[async_trait(?Send)]
impl FileSystem for PatientFiles {
    fn alloc(&self, len: usize) -> Box<dyn WriteBuf> {
        self.0.files.alloc(len)
    }

    fn has_spare_memory(&self) -> bool {
        self.0.files.has_spare_memory()
    }

    fn flush_scope(&self) -> FlushScope {
        self.0.files.flush_scope()
    }

    async fn create(&self, path: &Path) -> Result<File, IoError> {
        Ok(self.wrap(self.0.files.create(path).await?, path))
    }

    async fn open(&self, path: &Path) -> Result<File, IoError> {
        loop {
            match self.0.files.open(path).await {
                Err(error) if self.0.retries(path, 0..0, &error).await => {}
                outcome => return Ok(self.wrap(outcome?, path)),
            }
        }
    }

    async fn remove(&self, path: &Path) -> Result<(), IoError> {
        self.0.files.remove(path).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        self.0.files.rename(from, to).await
    }

    async fn create_dir(&self, path: &Path) -> Result<(), IoError> {
        self.0.files.create_dir(path).await
    }

    async fn remove_dir(&self, path: &Path) -> Result<(), IoError> {
        self.0.files.remove_dir(path).await
    }

    async fn list(&self, path: &Path) -> Result<Vec<String>, IoError> {
        self.0.files.list(path).await
    }

    async fn sync_dir(&self, path: &Path) -> Result<(), IoError> {
        self.0.files.sync_dir(path).await
    }

    async fn space(&self) -> Result<(u64, u64), IoError> {
        self.0.files.space().await
    }
}

struct PatientFile {
    file: File,
    /// The name under which the file was opened.
    path: PathBuf,
    errors: Rc<ReadErrors>,
}

#[async_trait(?Send)]
impl OpenFile for PatientFile {
    async fn write(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        self.file.write(position, data).await
    }

    async fn write_durable(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        self.file.write_durable(position, data).await
    }

    async fn write_zeros(&self, range: Range<u64>) -> Result<(), IoError> {
        self.file.write_zeros(range).await
    }

    async fn allocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.file.allocate(range).await
    }

    async fn deallocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.file.deallocate(range).await
    }

    async fn read(&self, position: u64, len: usize) -> Result<Bytes, IoError> {
        loop {
            match self.file.read(position, len).await {
                Err(error)
                    if self.errors.retries(&self.path, position..position + len as u64, &error).await => {}
                outcome => return outcome,
            }
        }
    }

    async fn sync(&self) -> Result<(), IoError> {
        self.file.sync().await
    }

    async fn sync_file_system(&self) -> Result<(), IoError> {
        self.file.sync_file_system().await
    }

    async fn truncate(&self, len: u64) -> Result<(), IoError> {
        self.file.truncate(len).await
    }

    async fn size(&self) -> Result<u64, IoError> {
        self.file.size().await
    }
}
