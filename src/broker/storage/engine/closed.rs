//! Frees the journal from the logs that aren't open: finds out what they have there, and sorts them when they were set
//! aside or hold up a round.

use super::closed_logs::{LogDir, is_spare_copy};
use super::shared::Engine;
use crate::StorageError;
use crate::log::{DetachedLog, LogPlace, SortJob};
use crate::status::{LogStatus, Work};
use ringlog_io::IoError;
use std::rc::Rc;

/// The bytes of one job.
const JOB_BYTES: u64 = 16 << 20;

/// A journal of up to this many files is searched for a log that is set aside without its checkpoint. A longer search
/// would hold up the freeing of files, for records that another replica has.
const SEARCHED_FILES_MAX: usize = 32;

pub(super) fn is_quick_to_search(engine: &Engine) -> bool {
    engine.journal.inherited().files().len() <= SEARCHED_FILES_MAX
}

/// What a call of `step` has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClosedWork {
    None,
    Done,
    Failed,
}

/// Takes the next step for one of the logs. `write` writes a job.
pub(super) async fn step(
    engine: &Engine,
    write: impl AsyncFn(&mut SortJob) -> Result<(), StorageError>,
) -> ClosedWork {
    let now = engine.world.mono();
    // A damaged log may have lost its checkpoint. Its owner is about to set it aside, and would have to wait for a search.
    let is_left_to_owner = |(key, reason): &LogDir| {
        reason.is_empty() && engine.repairs.has_job(*key) == Some(false) && !is_quick_to_search(engine)
    };
    // A log that waits for a file must stay as it is. While it is unexamined, the manifest keeps the chains that it needs.
    let is_waiting = |(key, reason): &LogDir| {
        let is_resuming = engine.waits.was_replayed_again(*key) && engine.repairs.has_job(*key).is_some();
        reason.is_empty() && (engine.waits.has_log(*key) || is_resuming)
    };
    let due = engine.closed.next_due(now, &|dir| is_left_to_owner(dir) || is_waiting(dir));
    let Some((dir, status)) = due.filter(|_| !engine.life.is_stopping()) else { return ClosedWork::None };
    let _claim = status.claim(Work::Sort);
    match advance(engine, &dir, &status, write).await {
        Ok(_) => ClosedWork::Done,
        Err(error) if error.is_shortage() => {
            engine.note_sorting_shortage(dir.0, &error).await;
            ClosedWork::Failed
        }
        Err(error) if error.is_unreadable() && !is_spare_copy(&dir) => {
            engine.closed.postpone(&dir, engine.world.mono());
            ClosedWork::Failed
        }
        Err(error) if !dir.1.is_empty() => {
            tracing::warn!(%error, "a log that was set aside can't take its batches from the journal");
            forget(engine, &dir);
            ClosedWork::Done
        }
        Err(error) => {
            engine.fail_log_dir(&error);
            ClosedWork::Failed
        }
    }
}

/// Takes the next step for a log on which the caller has a claim. Returns false if nothing was left to do.
pub(super) async fn advance(
    engine: &Engine,
    dir: &LogDir,
    status: &LogStatus,
    write: impl AsyncFn(&mut SortJob) -> Result<(), StorageError>,
) -> Result<bool, StorageError> {
    let attempt = async {
        let was_unknown = engine.closed.is_unknown(dir);
        let (may_search, is_spare) = (dir.1.is_empty() || is_quick_to_search(engine), is_spare_copy(dir));
        let Some(log) = examine(engine, dir, may_search, is_spare).await? else {
            if !dir.1.is_empty() {
                forget(engine, dir);
            }
            return Ok(false);
        };
        if was_unknown || !log.holds().is_empty() {
            return sort_uncovered(engine, dir, &log, is_spare).await.map(|()| true);
        }
        if let Some(mut job) = log.begin_sort(JOB_BYTES, status.claim(Work::Sort)) {
            if is_spare {
                job.skip_unreadable();
            }
            let watch = engine.journal.read_errors.watch();
            write(&mut job).await?;
            if !job.is_complete() {
                watch.check(&|_| !is_spare)?;
            }
            job.flush(&engine.journal.files).await?;
            if dir.1.is_empty() {
                job.keep_damaged_spans();
            }
            if log.end_sort(job) {
                return Ok(true);
            }
        }
        // A span whose index is damaged stays in the journal, where a repair finds it.
        let is_complete = log.unsorted_bytes() == 0;
        if is_complete {
            log.finish().await?;
        }
        engine.closed.note_sorted(dir, is_complete);
        Ok(false)
    };
    match attempt.await {
        // An operator has removed the directory.
        Err(StorageError::Io(IoError::NotFound(_))) => {
            forget(engine, dir);
            Ok(false)
        }
        outcome => outcome,
    }
}

/// The segments of a log on which the caller has a claim. `None` if its directory is missing, or if its checkpoint is
/// lost and the journal may not be searched.
pub(super) async fn examine(
    engine: &Engine,
    dir: &LogDir,
    may_search: bool,
    skips_unreadable: bool,
) -> Result<Option<Rc<DetachedLog>>, StorageError> {
    if let Some(detached) = engine.closed.examined(dir) {
        return Ok(detached);
    }
    let journaled = engine.closed.journaled(dir);
    let path = engine.dir_of(dir.0).with_extension(&dir.1);
    let place = LogPlace {
        dir: &path,
        key: dir.0,
        journaled: journaled.as_deref(),
        was_clean: false,
        now_ms: engine.world.wall_ms(),
    };
    let detached = match DetachedLog::find(&engine.journal, place, may_search, skips_unreadable).await {
        Ok(None) => return Ok(None),
        Err(StorageError::Io(IoError::NotFound(_))) => None,
        found => found?.map(Rc::new),
    };
    engine.closed.note_examined(dir, detached.clone());
    Ok(detached)
}

/// Lets the directory of a log say all about it.
pub(super) async fn sort_uncovered(
    engine: &Engine,
    dir: &LogDir,
    log: &DetachedLog,
    skips_unreadable: bool,
) -> Result<(), StorageError> {
    log.sort_uncovered(skips_unreadable).await?;
    engine.closed.note_covered(dir);
    Ok(())
}

/// Gives up the spans of a log whose directory is gone, or is about to go.
pub(super) fn forget(engine: &Engine, dir: &LogDir) {
    if engine.closed.remove(dir) {
        engine.signals.plan_due.notify();
    }
}
