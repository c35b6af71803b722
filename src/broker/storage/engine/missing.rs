//! Waits for missing or unreadable files whose records no other copy has (`docs/internals/design/disks.md`). A wait
//! ends when a file returns, when another copy has the records after all, or when the operator gives the records up.
//!
//! Nothing here is durable. A restart finds the same files missing, and has forgotten every consent.

use super::LogStorage;
use super::owner::{RepairSource, StorageEvent};
use super::shared::Engine;
use crate::StorageError;
use crate::files::{Awaited, MissingFile, size_at};
use crate::journal::replay_again;
use crate::log::{Loss, RepairJob, Supplied};
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::checkpoint::CHECKPOINT_FILE_NAME;
use ringlog_log::segment::SegmentName;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// The time between two measurements of the missing files.
const INTERVAL: Duration = Duration::from_secs(1);

/// The most files that are remembered as named in the log.
const NAMED_MAX: usize = 1024;

/// A failed read is repeated after a quarter of the time that it was waited for, up to this limit. A disk may need
/// seconds for each attempt.
const READ_PAUSE_MAX: Duration = Duration::from_mins(1);

/// A log, and the file of its waiting segment. Without a segment, the log is closed.
type Waiter = (TopicPartition, Option<PathBuf>);

struct Wait {
    job: Option<RepairJob>,
    loss: Loss,
    began: Duration,
    next_read: Cell<Duration>,
}

/// What the operator has given up of one log.
#[derive(Default)]
struct Consent {
    files: SortedSet<PathBuf>,
    offsets: Vec<Range<Offset>>,
    /// The operator was told that nobody knows which records are lost.
    has_any_offsets: bool,
}

/// The logs of a shard that wait for files.
#[derive(Default)]
pub(super) struct Waits {
    waits: RefCell<SortedMap<Waiter, Rc<Wait>>>,
    /// Each new wait changes the token, so that a consent covers nothing that the operator hasn't seen.
    token: Cell<u64>,
    /// What the operator has given up of each log, until the log is repaired.
    given_up: RefCell<SortedMap<TopicPartition, Consent>>,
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
        let has = |it: &Consent, file: &MissingFile| {
            it.files.contains(&file.path) || (it.has_any_offsets && file.awaited == Awaited::Marker)
        };
        files.iter().all(|file| given_up.get(&key).is_some_and(|it| has(it, file)))
    }

    /// Whether the operator has seen all of a loss. A failing disk may have lost more of a file since.
    pub(super) fn is_accepted(&self, key: TopicPartition, loss: &Loss) -> bool {
        let is_shown = |it: &Consent, lost: &Range<Offset>| {
            it.has_any_offsets
                || it.offsets.iter().any(|shown| shown.start <= lost.start && lost.end <= shown.end)
        };
        self.is_given_up(key, &loss.files)
            && self
                .given_up
                .borrow()
                .get(&key)
                .is_some_and(|it| loss.offsets.iter().all(|lost| is_shown(it, lost)))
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
                let (mut given_up, Loss { files, offsets, .. }) = (waits.given_up.borrow_mut(), &wait.loss);
                let consent = given_up.entry(*key).or_default();
                consent.files.extend(files.iter().map(|file| file.path.clone()));
                consent.offsets.extend_from_slice(offsets);
                consent.has_any_offsets |= offsets.is_empty();
            }
        }
    }
}

impl Engine {
    /// A log's directory as an awaited file.
    pub(super) fn missing_dir(&self, key: TopicPartition) -> MissingFile {
        let has_checkpoint = self.journal.receipts.of(key).is_some();
        MissingFile { path: self.dir_of(key), awaited: Awaited::Dir { has_checkpoint } }
    }

    /// The segment files that have returned after their logs have gone on without them. The next start removes them.
    pub(super) async fn late_segments(&self) -> Result<Vec<PathBuf>, IoError> {
        let is_unused = |path: &Path| {
            let key = path.parent()?.file_name()?.to_str()?.parse().ok()?;
            Some(!self.logs.get(key)?.has_segment_at(path))
        };
        let (mut named, mut late) = (self.waits.named.borrow().clone(), Vec::new());
        // The names that were logged are limited, and lack those of compacted segments.
        for key in self.logs.keys_where(&|log| !log.lost().is_empty()) {
            let names = match self.files().list(&self.dir_of(key)).await {
                Err(IoError::NotFound(_)) => continue,
                names => names?,
            };
            if self.logs.with(key, |log| log.status().is_idle() && !log.may_have_obsolete_files())
                == Some(true)
            {
                let segments = names.iter().filter(|name| SegmentName::parse(name).is_some());
                named.extend(segments.map(|name| self.dir_of(key).join(name)));
            }
        }
        for path in named {
            if is_unused(&path) == Some(true) && size_at(self.files(), &path).await? > 0 {
                late.push(path);
            }
        }
        Ok(late)
    }

    /// Lets the segment of a job wait for files. Without a job, the whole log waits.
    pub(super) fn wait_for_files(&self, key: TopicPartition, job: Option<RepairJob>, loss: Loss) {
        let (partition, file, offsets) = (self.name_of(key), &loss.files[0], &loss.offsets);
        let what = "a log waits for a missing file, because no other replica has its records";
        tracing::error!(%partition, %file, ?offsets, "{what}");
        let waiter = (key, job.as_ref().map(|job| job.path().to_owned()));
        let wait = Wait { job, loss, began: self.world.mono(), next_read: Cell::default() };
        self.waits.waits.borrow_mut().insert(waiter, Rc::new(wait));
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
    /// The outcomes of the reads in this pass, by file and position. Thousands of logs may wait for the same read.
    reads: SortedMap<(PathBuf, u64), bool>,
}

impl FileWatcher {
    pub(super) async fn watch_task(engine: Rc<Engine>, copies: Rc<dyn RepairSource>) {
        let (sizes, sizes_before, reads) = Default::default();
        let (mut watcher, it) =
            (FileWatcher { engine: engine.clone(), copies, sizes, sizes_before, reads }, &engine.waits);
        loop {
            it.added.until(|| !it.waits.borrow().is_empty() || !it.given_up.borrow().is_empty()).await;
            engine.world.sleep(INTERVAL).await;
            if engine.life.is_stopping() || engine.life.has_failed() {
                return;
            }
            // After a shortage or a read error, the next pass tries again.
            if let Err(error @ StorageError::Io(IoError::Failed { .. })) = watcher.pass().await
                && !error.is_unreadable()
            {
                engine.fail_log_dir(&error);
            }
            let is_damaged =
                |key| it.has_log(key) || engine.awaits_repair(key) || engine.repairs.has_job(key).is_some();
            it.given_up.borrow_mut().retain(|key, _| is_damaged(*key));
        }
    }

    async fn pass(&mut self) -> Result<(), StorageError> {
        self.sizes_before = std::mem::take(&mut self.sizes);
        self.reads = SortedMap::new();
        let (engine, mut closed) = (self.engine.clone(), SortedSet::new());
        let waits = engine.waits.waits.borrow().clone();
        for (waiter, wait) in waits {
            let key = waiter.0;
            let is_given_up = engine.waits.is_accepted(key, &wait.loss);
            if is_given_up {
                tracing::warn!(partition = %engine.name_of(key), "the operator has given up the records of missing files");
            }
            let has_returned = !is_given_up && self.has_any_returned(&wait).await?;
            let is_over = is_given_up || has_returned;
            match &wait.job {
                None if is_over && wait.loss.needs_replay => _ = closed.insert(key),
                Some(_) if has_returned && wait.loss.needs_replay => _ = closed.insert(key),
                Some(job) if is_over || self.is_needless(key, job, &wait.loss).await => {
                    engine.waits.waits.borrow_mut().remove(&waiter);
                    engine.repairs.schedule(key);
                }
                None if is_over => {
                    engine.waits.waits.borrow_mut().remove(&waiter);
                    engine.journal.searches.invalidate();
                    engine.report(StorageEvent::MayOpen(key));
                }
                _ => {}
            }
        }
        if closed.is_empty() { Ok(()) } else { self.reopen(&closed).await }
    }

    async fn has_any_returned(&mut self, wait: &Wait) -> Result<bool, IoError> {
        let (now, mut has_returned) = (self.engine.world.mono(), false);
        let may_read = now >= wait.next_read.get();
        if may_read {
            wait.next_read.set(now + ((now - wait.began) / 4).min(READ_PAUSE_MAX));
        }
        for MissingFile { path, awaited } in &wait.loss.files {
            match awaited {
                Awaited::Size { bytes_min, compacted_path } => {
                    for path in [path].into_iter().chain(compacted_path) {
                        has_returned |= self.has_size(path, *bytes_min).await?;
                    }
                }
                Awaited::Dir { has_checkpoint } => match self.engine.files().list(path).await {
                    Err(IoError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                    Ok(_) => {
                        has_returned |= self
                            .has_size(&path.join(CHECKPOINT_FILE_NAME), u64::from(*has_checkpoint))
                            .await?
                    }
                },
                Awaited::Read(positions) if may_read && self.is_readable(path, positions).await => {
                    wait.job.iter().for_each(|job| job.reopen(path));
                    has_returned = true;
                }
                Awaited::Read(_) | Awaited::Restart | Awaited::Marker => {}
            }
        }
        Ok(has_returned)
    }

    /// A file counts only when it has stopped growing, because the size of a chain's last file isn't known exactly.
    async fn has_size(&mut self, path: &Path, bytes_min: u64) -> Result<bool, IoError> {
        if !self.sizes.contains_key(path) {
            self.sizes.insert(path.to_owned(), size_at(self.engine.files(), path).await?);
        }
        let size = self.sizes[path];
        Ok(size >= bytes_min && self.sizes_before.get(path) == Some(&size))
    }

    async fn is_readable(&mut self, path: &Path, positions: &Range<u64>) -> bool {
        let read = (path.to_owned(), positions.start);
        if !self.reads.contains_key(&read) {
            let is_readable = self.engine.journal.read_errors.is_readable(path, positions.clone()).await;
            self.reads.insert(read.clone(), is_readable);
        }
        self.reads[&read]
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
            if engine.waits.has_log(key) {
                engine.waits.waits.borrow_mut().retain(|waiter, _| waiter.0 != key);
                engine.repairs.cancel(key);
                engine.waits.still_unreplayed.borrow_mut().insert(key, missing.clone());
                engine.closed.note_replayed_again(key, logs.remove(&key));
                engine.report(StorageEvent::MayOpen(key));
            }
        }
        Ok(())
    }
}
