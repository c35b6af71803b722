//! Waits for missing files whose records no other copy has (`docs/adr/0014-damage.md`). A wait ends when a file returns,
//! when another copy has the records after all, or when the operator gives the records up.
//!
//! Nothing here is durable. A restart finds the same files missing, and has forgotten every consent.

use super::LogStorage;
use super::owner::{RepairSource, StorageEvent};
use super::shared::Engine;
use crate::StorageError;
use crate::files::{MissingFile, size_at};
use crate::journal::replay_again;
use crate::log::{Loss, RepairJob, Supplied};
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::checkpoint::CHECKPOINT_FILE_NAME;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// The time between two measurements of the missing files.
const INTERVAL: Duration = Duration::from_secs(1);

/// The most files that are remembered as named in the log.
const NAMED_MAX: usize = 1024;

/// An awaited directory counts as this size, plus the size of its checkpoint.
const EMPTY_DIR_SIZE: u64 = 1;

/// A log, and the file of its waiting segment. Without a segment, the log is closed.
type Waiter = (TopicPartition, Option<PathBuf>);

struct Wait {
    job: Option<RepairJob>,
    loss: Loss,
}

/// The logs of a shard that wait for files.
#[derive(Default)]
pub(super) struct Waits {
    waits: RefCell<SortedMap<Waiter, Rc<Wait>>>,
    /// Each new wait changes the token, so that a consent covers nothing that the operator hasn't seen.
    token: Cell<u64>,
    /// The files that the operator has given up for each log, until the log is repaired.
    given_up: RefCell<SortedMap<TopicPartition, SortedSet<PathBuf>>>,
    /// The files that the start couldn't read, and the same for the logs that were replayed again since.
    unreplayed: RefCell<Vec<MissingFile>>,
    still_unreplayed: RefCell<SortedMap<TopicPartition, Vec<MissingFile>>>,
    named: RefCell<SortedSet<PathBuf>>,
    added: Notify,
}

impl Waits {
    pub(super) fn note_replayed(&self, missing: Vec<MissingFile>) {
        self.unreplayed.replace(missing);
    }

    /// The missing files that may have pieces of a log after its checkpoint.
    pub(super) fn unreplayed(&self, key: TopicPartition) -> Vec<MissingFile> {
        self.still_unreplayed.borrow().get(&key).unwrap_or(&self.unreplayed.borrow()).clone()
    }

    pub(super) fn has_log(&self, key: TopicPartition) -> bool {
        self.waits.borrow().range((key, None)..).next().is_some_and(|(waiter, _)| waiter.0 == key)
    }

    /// Whether a log has waited for files that the start had to read. The next attempt to open it may wait again.
    pub(super) fn was_replayed_again(&self, key: TopicPartition) -> bool {
        self.still_unreplayed.borrow().contains_key(&key)
    }

    pub(super) fn has_segment(&self, key: TopicPartition, path: &Path) -> bool {
        self.waits.borrow().contains_key(&(key, Some(path.to_owned())))
    }

    pub(super) fn is_given_up(&self, key: TopicPartition, files: &[MissingFile]) -> bool {
        let given_up = self.given_up.borrow();
        files.iter().all(|file| given_up.get(&key).is_some_and(|paths| paths.contains(&file.path)))
    }

    /// Whether a file still has to be named in the log. Thousands of logs may miss the same file of the journal.
    pub(super) fn is_news(&self, path: &Path) -> bool {
        let mut named = self.named.borrow_mut();
        if named.len() >= NAMED_MAX {
            named.pop_first();
        }
        named.insert(path.to_owned())
    }

    /// Forgets a log that is closed.
    pub(super) fn forget(&self, key: TopicPartition) {
        self.waits.borrow_mut().retain(|waiter, _| waiter.0 != key);
        self.given_up.borrow_mut().remove(&key);
    }
}

/// The files that the logs of a shard wait for, and what giving the files up would cost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingFiles {
    /// The argument for `LogStorage::give_up`.
    pub token: u64,
    pub files: SortedSet<String>,
    /// The offsets that only these files have. A log without offsets is closed, and doesn't know what it lacks.
    pub logs: SortedMap<TopicPartition, Vec<Range<Offset>>>,
}

impl LogStorage {
    #[must_use]
    pub fn missing_files(&self) -> MissingFiles {
        let waits = &self.engine.waits;
        let mut missing = MissingFiles { token: waits.token.get(), ..MissingFiles::default() };
        for ((key, _), wait) in waits.waits.borrow().iter() {
            missing.files.extend(wait.loss.files.iter().map(MissingFile::to_string));
            missing.logs.entry(*key).or_default().extend_from_slice(&wait.loss.offsets);
        }
        missing
    }

    /// Gives up the records that `missing_files` has reported with this token. Does nothing if a wait has begun since.
    pub fn give_up(&self, token: u64) {
        let waits = &self.engine.waits;
        if token == waits.token.get() {
            for ((key, _), wait) in waits.waits.borrow().iter() {
                let paths = wait.loss.files.iter().map(|file| file.path.clone());
                waits.given_up.borrow_mut().entry(*key).or_default().extend(paths);
            }
        }
    }
}

impl Engine {
    /// A log's directory as an awaited file. It is back when it has the checkpoint, which names the other files.
    pub(super) fn missing_dir(&self, key: TopicPartition) -> MissingFile {
        let checkpoint_bytes_min = u64::from(self.journal.receipts.of(key).is_some());
        MissingFile {
            path: self.dir_of(key),
            compacted_path: None,
            size_min: EMPTY_DIR_SIZE + checkpoint_bytes_min,
        }
    }

    /// The segment files that have returned after their logs have gone on without them. The next start removes them.
    pub(super) async fn late_segments(&self) -> Result<Vec<PathBuf>, IoError> {
        let is_unused = |path: &Path| {
            let key = path.parent()?.file_name()?.to_str()?.parse().ok()?;
            Some(!self.logs.get(key)?.has_segment_at(path))
        };
        let (named, mut late) = (self.waits.named.borrow().clone(), Vec::new());
        for path in named {
            if is_unused(&path) == Some(true) && size_at(self.files(), &path).await? > 0 {
                late.push(path);
            }
        }
        Ok(late)
    }

    async fn size_of_awaited(&self, key: TopicPartition, path: &Path) -> Result<u64, IoError> {
        let files = self.files();
        if path != self.dir_of(key) {
            return size_at(files, path).await;
        }
        match files.list(path).await {
            Ok(_) => Ok(EMPTY_DIR_SIZE + size_at(files, &path.join(CHECKPOINT_FILE_NAME)).await?),
            Err(IoError::NotFound(_)) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Lets the segment of a job wait for files. Without a job, the whole log waits.
    pub(super) fn wait_for_files(&self, key: TopicPartition, job: Option<RepairJob>, loss: Loss) {
        let (partition, file, offsets) = (self.name_of(key), &loss.files[0], &loss.offsets);
        let what = "a log waits for a missing file, because no other replica has its records";
        tracing::error!(%partition, %file, ?offsets, "{what}");
        let waiter = (key, job.as_ref().map(|job| job.path().to_owned()));
        self.waits.waits.borrow_mut().insert(waiter, Rc::new(Wait { job, loss }));
        self.waits.token.set(u64::from_le_bytes(self.world.secret().as_chunks().0[0]));
        self.waits.added.notify();
    }
}

/// The task that ends waits.
pub(super) struct FileWatcher {
    engine: Rc<Engine>,
    copies: Rc<dyn RepairSource>,
    /// The sizes of the missing files in this pass, and in the pass before.
    sizes: SortedMap<PathBuf, u64>,
    sizes_before: SortedMap<PathBuf, u64>,
}

impl FileWatcher {
    pub(super) async fn watch_task(engine: Rc<Engine>, copies: Rc<dyn RepairSource>) {
        let (sizes, sizes_before) = Default::default();
        let (mut watcher, it) =
            (FileWatcher { engine: engine.clone(), copies, sizes, sizes_before }, &engine.waits);
        loop {
            it.added.until(|| !it.waits.borrow().is_empty() || !it.given_up.borrow().is_empty()).await;
            engine.world.sleep(INTERVAL).await;
            if engine.life.is_stopping() || engine.life.has_failed() {
                return;
            }
            // Any other error is a shortage, and the next pass tries again.
            if let Err(error @ StorageError::Io(IoError::Failed { .. })) = watcher.pass().await {
                engine.fail_log_dir(&error);
            }
            let is_damaged =
                |key| it.has_log(key) || engine.awaits_repair(key) || engine.repairs.has_job(key).is_some();
            it.given_up.borrow_mut().retain(|key, _| is_damaged(*key));
        }
    }

    async fn pass(&mut self) -> Result<(), StorageError> {
        self.sizes_before = std::mem::take(&mut self.sizes);
        let (engine, mut closed) = (self.engine.clone(), SortedSet::new());
        let waits = engine.waits.waits.borrow().clone();
        for (waiter, wait) in waits {
            let key = waiter.0;
            let is_given_up = engine.waits.is_given_up(key, &wait.loss.files);
            if is_given_up {
                tracing::warn!(partition = %engine.name_of(key), "the operator has given up the records of missing files");
            }
            let is_over = is_given_up || self.has_any_returned(key, &wait.loss.files).await?;
            match &wait.job {
                Some(job) if is_over || self.is_needless(key, job, &wait.loss).await => {
                    engine.waits.waits.borrow_mut().remove(&waiter);
                    engine.repairs.schedule(key);
                }
                None if is_over => _ = closed.insert(key),
                _ => {}
            }
        }
        if closed.is_empty() { Ok(()) } else { self.reopen(&closed).await }
    }

    /// A file counts only when it has stopped growing, because the size of a chain's last file isn't known exactly.
    async fn has_any_returned(
        &mut self,
        key: TopicPartition,
        files: &[MissingFile],
    ) -> Result<bool, IoError> {
        let mut has_returned = false;
        for file in files {
            for path in [&file.path].into_iter().chain(&file.compacted_path) {
                if !self.sizes.contains_key(path) {
                    self.sizes.insert(path.clone(), self.engine.size_of_awaited(key, path).await?);
                }
                let size = self.sizes[path];
                has_returned |= size >= file.size_min && self.sizes_before.get(path) == Some(&size);
            }
        }
        Ok(has_returned)
    }

    /// Whether the records were deleted meanwhile, or another copy has them by now.
    async fn is_needless(&self, key: TopicPartition, job: &RepairJob, loss: &Loss) -> bool {
        let is_needed = match self.engine.logs.get(key) {
            Some(log) => log.is_damaged_at(job.path()),
            None => self.engine.repairs.has_job(key) == Some(true),
        };
        let wanted = job.probe(loss.offsets[0].clone());
        !is_needed
            || matches!(
                self.copies.fetch(key, &wanted).await,
                Ok(Supplied::Batches(_) | Supplied::Removed(_))
            )
    }

    /// Gives closed logs the pieces of all files that exist by now, and has the logs opened.
    async fn reopen(&self, keys: &SortedSet<TopicPartition>) -> Result<(), StorageError> {
        let engine = &self.engine;
        let Some(_claim) = engine.life.claim_journal() else { return Ok(()) };
        let (mut logs, missing) = replay_again(&engine.journal, keys).await?;
        engine.journal.searches.invalidate();
        for &key in keys {
            if engine.waits.waits.borrow_mut().remove(&(key, None)).is_some() {
                engine.waits.still_unreplayed.borrow_mut().insert(key, missing.clone());
                engine.closed.note_replayed_again(key, logs.remove(&key));
                engine.report(StorageEvent::MayOpen(key));
            }
        }
        Ok(())
    }
}
