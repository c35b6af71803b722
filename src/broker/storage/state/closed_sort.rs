//! Finds out what the logs that aren't open have in the journal, and sorts them, so that the journal can free its files.

use super::closed_logs::{ClosedLogs, LogFolder, is_spare_copy};
use crate::files::StorageError;
use crate::log::{DetachedLog, LogPlace, LogStatus, SortJob, Work};
use ringlog_io::IoError;
use std::rc::Rc;

/// The bytes of one job.
const JOB_BYTES: u64 = 16 << 20;

/// A journal of up to this many files is searched for a log that is set aside without its checkpoint. A longer search
/// would hold up the freeing of files, for records that another replica has.
const SEARCHED_FILES_MAX: usize = 32;

impl ClosedLogs {
    pub(crate) fn is_quick_to_search(&self) -> bool {
        self.journal.inherited().files().len() <= SEARCHED_FILES_MAX
    }

    /// Takes the next step for a log on which the caller has a claim. Returns false if nothing was left to do.
    pub(crate) async fn advance(
        &self,
        dir: &LogFolder,
        status: &LogStatus,
        write: impl AsyncFn(&mut SortJob) -> Result<(), StorageError>,
    ) -> Result<bool, StorageError> {
        let attempt = async {
            let was_unknown = self.is_unknown(dir);
            let (may_search, is_spare) = (dir.1.is_empty() || self.is_quick_to_search(), is_spare_copy(dir));
            let Some(log) = self.examine(dir, may_search, is_spare).await? else {
                if !dir.1.is_empty() {
                    self.forget(dir);
                }
                return Ok(false);
            };
            if was_unknown || !log.holds().is_empty() {
                return self.sort_uncovered(dir, &log, is_spare).await.map(|()| true);
            }
            if let Some(mut job) = log.begin_sort(JOB_BYTES, status.claim(Work::Sort)) {
                if is_spare {
                    job.skip_unreadable();
                }
                let watch = self.journal.read_errors.watch();
                write(&mut job).await?;
                if !job.is_complete() {
                    watch.check(&|_| !is_spare)?;
                }
                job.flush(&self.journal.files).await?;
                if dir.1.is_empty() {
                    job.keep_damaged_extents();
                }
                if log.end_sort(job) {
                    return Ok(true);
                }
            }
            // An extent whose index is damaged stays in the journal, where a repair finds it.
            let is_complete = log.unsorted_bytes() == 0;
            if is_complete {
                log.finish().await?;
            }
            self.note_sorted(dir, is_complete);
            Ok(false)
        };
        match attempt.await {
            // An operator has removed the directory.
            Err(StorageError::Io(IoError::NotFound(_))) => {
                self.forget(dir);
                Ok(false)
            }
            outcome => outcome,
        }
    }

    /// The segments of a log on which the caller has a claim. `None` if its directory is missing, or if its checkpoint is
    /// lost and the journal may not be searched.
    pub(crate) async fn examine(
        &self,
        dir: &LogFolder,
        may_search: bool,
        skips_unreadable: bool,
    ) -> Result<Option<Rc<DetachedLog>>, StorageError> {
        if let Some(detached) = self.examined(dir) {
            return Ok(detached);
        }
        let journaled = self.journaled(dir);
        let path = self.dir.path_of(dir.0).with_extension(&dir.1);
        let place = LogPlace {
            dir: &path,
            key: dir.0,
            journaled: journaled.as_deref(),
            was_clean: false,
            now_ms: self.dir.world.wall_ms(),
        };
        let detached = match DetachedLog::find(&self.journal, place, may_search, skips_unreadable).await {
            Ok(None) => return Ok(None),
            Err(StorageError::Io(IoError::NotFound(_))) => None,
            found => found?.map(Rc::new),
        };
        self.note_examined(dir, detached.clone());
        Ok(detached)
    }

    /// Lets the directory of a log say all about it.
    pub(crate) async fn sort_uncovered(
        &self,
        dir: &LogFolder,
        log: &DetachedLog,
        skips_unreadable: bool,
    ) -> Result<(), StorageError> {
        log.sort_uncovered(skips_unreadable).await?;
        self.note_covered(dir);
        Ok(())
    }

    /// Gives up the extents of a log whose directory is gone, or is about to go.
    pub(crate) fn forget(&self, dir: &LogFolder) {
        if self.remove(dir) {
            self.dir.signals.plan_due.notify();
        }
    }
}
