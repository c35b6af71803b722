//! Waits for missing or unreadable files whose records no other copy has (`docs/internals/design/disks.md`). A wait
//! ends when a file returns, when another copy has the records after all, or when the operator gives the records up.

use crate::files::{Awaited, MissingFile, StorageError, size_at};
use crate::journal::{Journal, replay_again};
use crate::log::{Loss, RepairJob, Supplied};
use crate::state::{ClosedLogs, Dir, Engine, OpenLogs, RepairSource, Repairs, StorageEvent, Wait, Waits};
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::checkpoint::CHECKPOINT_FILE_NAME;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// The time between two measurements of the missing files.
const INTERVAL: Duration = Duration::from_secs(1);

/// A failed read is repeated after a quarter of the time that it was waited for, up to this limit. A disk may need
/// seconds for each attempt.
const READ_PAUSE_MAX: Duration = Duration::from_mins(1);

/// The task that ends waits.
pub(super) struct FileWatcher {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    closed: Rc<ClosedLogs>,
    repairs: Rc<Repairs>,
    waits: Rc<Waits>,
    copies: Rc<dyn RepairSource>,
    /// The sizes of the missing files in this pass, and in the pass before.
    sizes: SortedMap<PathBuf, u64>,
    sizes_before: SortedMap<PathBuf, u64>,
    /// The outcomes of the reads in this pass, by file and position. Thousands of logs may wait for the same read.
    reads: SortedMap<(PathBuf, u64), bool>,
}

impl FileWatcher {
    pub(super) fn new(engine: &Engine, copies: Rc<dyn RepairSource>) -> Self {
        let Engine { dir, journal, logs, closed, repairs, waits, .. } = engine.clone();
        FileWatcher {
            dir,
            journal,
            logs,
            closed,
            repairs,
            waits,
            copies,
            sizes: SortedMap::default(),
            sizes_before: SortedMap::default(),
            reads: SortedMap::default(),
        }
    }

    pub(super) async fn watch_task(mut self) {
        loop {
            self.waits.until_any().await;
            self.dir.world.sleep(INTERVAL).await;
            if self.dir.life.is_stopping() || self.dir.life.has_failed() {
                return;
            }
            // After a shortage or a read error, the next pass tries again.
            if let Err(error @ StorageError::Io(IoError::Failed { .. })) = self.pass().await
                && !error.is_unreadable()
            {
                self.dir.fail(&error);
            }
            let is_damaged = |key| {
                self.waits.has_log(key) || self.repairs.is_pending(key) || self.repairs.has_job(key).is_some()
            };
            self.waits.retain_consents(is_damaged);
        }
    }

    async fn pass(&mut self) -> Result<(), StorageError> {
        self.sizes_before = std::mem::take(&mut self.sizes);
        self.reads = SortedMap::new();
        let mut closed = SortedSet::new();
        for (waiter, wait) in self.waits.all() {
            let key = waiter.0;
            let is_given_up = self.waits.is_accepted(key, &wait.loss);
            if is_given_up {
                tracing::warn!(partition = %self.dir.name_of(key), "the operator has given up the records of missing files");
            }
            let has_returned = !is_given_up && self.has_any_returned(&wait).await?;
            let is_over = is_given_up || has_returned;
            match &wait.job {
                None if is_over && wait.loss.needs_replay => _ = closed.insert(key),
                Some(_) if has_returned && wait.loss.needs_replay => _ = closed.insert(key),
                Some(job) if is_over || self.is_needless(key, job, &wait.loss).await => {
                    self.waits.end(&waiter);
                    self.repairs.schedule(key);
                }
                None if is_over => {
                    self.waits.end(&waiter);
                    self.journal.searches.invalidate();
                    self.dir.report(StorageEvent::MayOpen(key));
                }
                _ => {}
            }
        }
        if closed.is_empty() { Ok(()) } else { self.reopen(&closed).await }
    }

    async fn has_any_returned(&mut self, wait: &Wait) -> Result<bool, IoError> {
        let (now, mut has_returned) = (self.dir.world.mono(), false);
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
                Awaited::Dir { has_checkpoint } => match self.dir.files().list(path).await {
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
            self.sizes.insert(path.to_owned(), size_at(self.dir.files(), path).await?);
        }
        let size = self.sizes[path];
        Ok(size >= bytes_min && self.sizes_before.get(path) == Some(&size))
    }

    async fn is_readable(&mut self, path: &Path, positions: &Range<u64>) -> bool {
        let read = (path.to_owned(), positions.start);
        if !self.reads.contains_key(&read) {
            let is_readable = self.journal.read_errors.is_readable(path, positions.clone()).await;
            self.reads.insert(read.clone(), is_readable);
        }
        self.reads[&read]
    }

    /// Whether the records were deleted meanwhile, or another copy has them by now.
    async fn is_needless(&self, key: TopicPartition, job: &RepairJob, loss: &Loss) -> bool {
        let is_needed = match self.logs.get(key) {
            Some(log) => log.segments().is_damaged_at(job.path()),
            None => self.repairs.has_job(key) == Some(true),
        };
        let wanted = job.probe(loss.offsets[0].clone());
        !is_needed
            || matches!(
                self.copies.fetch(key, &wanted).await,
                Ok(Supplied::Batches(_) | Supplied::Removed(_))
            )
    }

    /// Gives closed logs the fragments of all files that exist by now, and has the logs opened.
    async fn reopen(&self, keys: &SortedSet<TopicPartition>) -> Result<(), StorageError> {
        let Some(_claim) = self.dir.life.claim_journal() else { return Ok(()) };
        let (mut logs, missing) = replay_again(&self.journal, keys).await?;
        self.journal.searches.invalidate();
        for &key in keys {
            if self.waits.has_log(key) {
                self.repairs.cancel(key);
                self.waits.note_replayed_again(key, missing.clone());
                self.closed.note_replayed_again(key, logs.remove(&key));
                self.dir.report(StorageEvent::MayOpen(key));
            }
        }
        Ok(())
    }
}
