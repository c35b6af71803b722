//! Performs the rounds of sorting that the planners propose, and sorts the logs that aren't open. Copies for readers have a
//! task of their own, because cached batches can't wait for a long round that frees space.
//!
//! A round visits each log that has an extent in its stretch of the journal. The log's next checkpoint then lets the
//! journal free that stretch.

use crate::files::{RETRY_PAUSE, StorageError, shares_flush};
use crate::journal::Journal;
use crate::log::{SortJob, Work};
use crate::state::{
    ClosedLogs, Dir, DiskState, DueLogs, Engine, LogFolder, OpenLogs, Repairs, Shortage, Sorting, Waits,
    is_spare_copy,
};
use ringlog_base::limits::CHUNK_BYTES_MAX;
use ringlog_base::{TopicPartition, join_all};
use ringlog_io::IoError;
use ringlog_log::plan::{CHECKPOINT_OPERATIONS, OPERATIONS_PER_LOG, Pace, Round, Source};
use ringlog_log::scheduler::Background;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// A pause ends after this time at the latest, because a truncation or a removal may wait for the job.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// An optional round continues slowly for this long after the disk has become busy. Stopping would waste its reads.
const BURST_MAX: Duration = Duration::from_secs(2);

/// What a call of `sort_closed` has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClosedWork {
    None,
    Done,
    Failed,
}

/// The logs that are written and then flushed together.
#[derive(Clone, Copy)]
struct GroupSize {
    logs: usize,
    /// The bytes of each log. A paced group also ends at this sum.
    bytes: u64,
    /// The number of writes at a time.
    writes: usize,
}

const PACED_GROUP: GroupSize = GroupSize { logs: 8, bytes: 4 << 20, writes: 1 };
const FAST_GROUP: GroupSize = GroupSize { logs: 32, bytes: 16 << 20, writes: 8 };

/// The task that sorts.
pub(super) struct Sorter {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    closed: Rc<ClosedLogs>,
    checkpoints_due: Rc<DueLogs>,
    disk: Rc<DiskState>,
    shortage: Rc<Shortage>,
    repairs: Rc<Repairs>,
    waits: Rc<Waits>,
    sorting: Rc<Sorting>,
}

impl Sorter {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine {
            dir,
            journal,
            logs,
            closed,
            checkpoints_due,
            disk,
            shortage,
            repairs,
            waits,
            sorting,
            ..
        } = engine.clone();
        Sorter { dir, journal, logs, closed, checkpoints_due, disk, shortage, repairs, waits, sorting }
    }

    /// Sorts until the journal is closed.
    pub(super) async fn sort_task(self) {
        let sorting = &self.sorting;
        self.dir.recovered().await;
        while let Some(claim) = self.dir.life.claim_journal() {
            let closed = self.sort_closed().await;
            let round = sorting.proposed();
            let has_sorted = match &round {
                Some(round) => self.run_round(round).await,
                None => false,
            };
            drop(claim);
            if round.is_some() {
                sorting.end_round(has_sorted || closed == ClosedWork::Done);
                self.dir.signals.plan_due.notify();
            }
            match closed {
                ClosedWork::Done => self.dir.signals.plan_due.notify(),
                ClosedWork::Failed => self.dir.world.sleep(RETRY_PAUSE).await,
                ClosedWork::None
                    if round.is_some_and(|it| {
                        sorting.is_stuck()
                            || (it.pace == Pace::Spare && !has_sorted && !self.dir.life.is_stopping())
                    }) =>
                {
                    self.dir.world.sleep(PAUSE_MAX).await
                }
                ClosedWork::None => self.dir.signals.sort_due.notified().await,
            }
        }
    }

    /// Copies batches for their readers until the shard ends.
    pub(super) async fn copy_task(self) {
        let sorting = &self.sorting;
        loop {
            self.dir.signals.copy_due.notified().await;
            let Some((round, logs)) = sorting.copy() else { continue };
            let is_wanted = || !sorting.is_short() && !self.dir.life.is_stopping();
            let claim = self.dir.life.claim_journal();
            let has_sorted = claim.is_some() && self.sort_logs(&round, logs.into(), &is_wanted).await;
            drop(claim);
            if !has_sorted && is_wanted() {
                self.dir.world.sleep(PAUSE_MAX).await;
            }
            sorting.end_copy();
            self.dir.signals.plan_due.notify();
        }
    }

    /// Returns whether the round has changed an extent.
    async fn run_round(&self, round: &Round) -> bool {
        let sorting = &self.sorting;
        sorting.begin_round(round.pace);
        self.closed.request_sort(&round.addresses);
        let keys = self.logs.keys_at(&round.addresses);
        self.sort_logs(round, keys.into(), &|| sorting.goes_on()).await
    }

    /// Sorts what some logs have in the stretch of a round, for as long as that is wanted. Returns whether an extent has changed.
    async fn sort_logs(
        &self,
        round: &Round,
        mut keys: VecDeque<TopicPartition>,
        is_wanted: &dyn Fn() -> bool,
    ) -> bool {
        tracing::debug!(?round, logs = keys.len(), traffic = ?self.disk.traffic(), "sorting");
        let spare_at = Cell::new(self.dir.world.mono());
        let has_time = || {
            spare_at.update(|at| if self.disk.traffic().has_spare_time { self.dir.world.mono() } else { at });
            self.dir.world.mono() < spare_at.get() + BURST_MAX && !self.dir.life.is_stopping()
        };
        let goes_on = || {
            is_wanted()
                && !self.dir.life.is_closing()
                && !self.dir.life.has_failed()
                && (round.pace > Pace::Spare || has_time())
        };
        let (mut preload, mut has_changed) = (self.journal.preload(round.addresses.clone()), false);
        while round.source != Source::Fragments && !keys.is_empty() && goes_on() {
            let began = self.dir.world.mono();
            let Some(bytes) = preload.step().await else { break };
            self.pace(round.pace, bytes, 1, began).await;
        }
        let has_more =
            |key| self.logs.get(key).is_some_and(|it| it.segments().has_durable_at(&round.addresses));
        while let Some(&first) = keys.front()
            && goes_on()
        {
            // The other task may be sorting the log. This task has no claim now, so they can't wait for each other.
            if let Some(status) = self.logs.get(first).map(|log| log.status().clone()) {
                status.wait_for(Work::Sort).await;
                has_changed |= !has_more(first);
            }
            let Some(changed) = self.run_group(round, &mut keys, &goes_on).await else { break };
            has_changed |= !changed.is_empty();
            for key in changed {
                if has_more(key) && goes_on() {
                    keys.push_front(key);
                } else if round.frees_at_once {
                    self.checkpoints_due.add(key);
                }
            }
        }

        has_changed
    }

    /// Pauses after a step. Returns false if the pause was cut short.
    async fn pace(&self, pace: Pace, bytes: usize, operations: u32, began: Duration) -> bool {
        let work = match pace {
            Pace::Spare | Pace::Steady if !self.dir.life.is_stopping() => Background::Spare,
            Pace::Needed if !self.dir.life.is_stopping() => Background::Reclaiming,
            _ => {
                self.dir.world.yield_now().await;
                return true;
            }
        };
        let pause = self.disk.pause_after(work, bytes, operations, began);
        self.dir.world.sleep(pause.min(PAUSE_MAX)).await;
        pause <= PAUSE_MAX
    }

    /// Writes the next logs of a round, and flushes them together. Returns the logs whose extents have changed, or `None` if a
    /// job has failed.
    async fn run_group(
        &self,
        round: &Round,
        keys: &mut VecDeque<TopicPartition>,
        goes_on: &dyn Fn() -> bool,
    ) -> Option<Vec<TopicPartition>> {
        let is_urgent = round.pace == Pace::Urgent;
        let size = if is_urgent { FAST_GROUP } else { PACED_GROUP };
        let (last, bytes) = (keys.len().saturating_sub(size.logs), Cell::new(0));
        let (keys, written, failed) =
            (RefCell::new(keys), RefCell::new(Vec::new()), RefCell::new(Vec::new()));
        let next = || {
            let has_room = keys.borrow().len() > last && (is_urgent || bytes.get() < size.bytes) && goes_on();
            let is_taken = |key| self.logs.get(key).is_some_and(|log| log.status().has(Work::Sort));
            keys.borrow_mut().pop_front_if(|key| has_room && !is_taken(*key))
        };
        // A truncation, or a round that frees space, must not wait for the pauses of optional work.
        let pace = |key| {
            let is_awaited = |key| self.logs.get(key).is_none_or(|log| log.status().has(Work::Truncation));
            let is_in_the_way = self.sorting.is_short()
                || is_awaited(key)
                || written.borrow().iter().any(|(key, _)| is_awaited(*key));
            if round.pace < Pace::Needed && is_in_the_way { Pace::Urgent } else { round.pace }
        };
        let write_some = |_| async {
            while let Some(key) = next() {
                let Some(mut job) =
                    self.logs.get(key).and_then(|log| SortJob::begin(&log, &round.addresses, size.bytes))
                else {
                    continue;
                };
                match self.write_job(&mut job, &|| pace(key)).await {
                    Ok(()) => {
                        bytes.update(|sum| sum + size.bytes - job.bytes_left());
                        written.borrow_mut().push((key, job));
                    }
                    Err(error) => failed.borrow_mut().push((key, error)),
                }
            }
        };
        join_all((0..size.writes).map(write_some)).await;
        let (written, mut failed, began) = (written.into_inner(), failed.into_inner(), self.dir.world.mono());
        let (outcomes, mut changed) = (self.flush_group(&written).await, Vec::new());
        // The writes were counted, and the checkpoints of a group share half of their operations.
        let each = OPERATIONS_PER_LOG as u32 - 1 + u32::from(round.frees_at_once) * CHECKPOINT_OPERATIONS / 2;
        let operations = each * written.len() as u32;
        for ((key, job), outcome) in written.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => {
                    if self.end_job(key, job) {
                        changed.push(key);
                    }
                }
                // A flush that has failed may have lost the bytes, but the next attempt writes them again.
                Err(error) => failed.push((key, error)),
            }
        }
        for (key, error) in &failed {
            self.handle_failure(*key, error).await;
        }
        if !failed.is_empty() {
            changed.into_iter().for_each(|key| self.checkpoints_due.add(key));
            return None;
        }
        // No log is claimed now, so this pause makes up for those that were cut short.
        let mut is_over = self.pace(round.pace, 0, operations, began).await;
        while !is_over && goes_on() {
            is_over = self.pace(round.pace, 0, 0, self.dir.world.mono()).await;
        }
        Some(changed)
    }

    async fn flush_group(&self, written: &[(TopicPartition, SortJob)]) -> Vec<Result<(), StorageError>> {
        let files = self.dir.files();
        if self.dir.life.is_stopping() && shares_flush(files, written.len()) {
            match written[0].1.flush_file_system().await {
                Ok(false) => {}
                outcome => return vec![outcome.map(drop); written.len()],
            }
        }
        join_all(written.iter().map(|(_, job)| job.flush(files))).await
    }

    async fn write_job(&self, job: &mut SortJob, pace: &dyn Fn() -> Pace) -> Result<(), StorageError> {
        loop {
            let step_bytes = if pace() == Pace::Urgent { CHUNK_BYTES_MAX } else { self.disk.step_bytes() };
            let began = self.dir.world.mono();
            let Some(step) = job.write_step(step_bytes).await? else { return Ok(()) };
            self.dir.metrics.journal_sorted_bytes_total.add(step.bytes as u64);
            self.pace(pace(), step.bytes, step.operations, began).await;
        }
    }

    /// Returns whether the job has changed an extent.
    fn end_job(&self, key: TopicPartition, job: SortJob) -> bool {
        let ended = self.logs.get_mut(key).map(|mut log| job.end(&mut log));
        let (has_changed, damage) = ended.unwrap_or_default();
        damage.iter().for_each(|error| self.repairs.note_damage(key, error));
        has_changed
    }

    /// The batches are durable in the journal and can be read there, so a failure to sort them loses nothing.
    async fn handle_failure(&self, key: TopicPartition, error: &StorageError) {
        match error {
            StorageError::Io(IoError::NotFound(_)) => self.repairs.note_missing_dir(key, error),
            error if error.is_shortage() => self.shortage.note_sorting_shortage(key, error).await,
            error => self.dir.fail(error),
        }
    }

    /// Takes the next step for one of the logs that aren't open.
    async fn sort_closed(&self) -> ClosedWork {
        let now = self.dir.world.mono();
        // A damaged log may have lost its checkpoint. Its owner is about to set it aside, and would have to wait for a search.
        let is_left_to_owner = |(key, reason): &LogFolder| {
            reason.is_empty()
                && self.repairs.has_job(*key) == Some(false)
                && !self.closed.is_quick_to_search()
        };
        // A log that waits for a file must stay as it is. While it is unexamined, the manifest keeps the chains that it needs.
        let is_waiting = |(key, reason): &LogFolder| {
            let is_resuming = self.waits.was_replayed_again(*key) && self.repairs.has_job(*key).is_some();
            reason.is_empty() && (self.waits.has_log(*key) || is_resuming)
        };
        let due = self.closed.next_due(now, &|dir| is_left_to_owner(dir) || is_waiting(dir));
        let Some((dir, status)) = due else { return ClosedWork::None };
        if self.dir.life.is_stopping() {
            return ClosedWork::None;
        }
        let _claim = status.claim(Work::Sort);
        let write = async |job: &mut SortJob| self.write_job(job, &|| Pace::Needed).await;
        match self.closed.advance(&dir, &status, write).await {
            Ok(_) => ClosedWork::Done,
            Err(error) if error.is_shortage() => {
                self.shortage.note_sorting_shortage(dir.0, &error).await;
                ClosedWork::Failed
            }
            Err(error) if error.is_unreadable() && !is_spare_copy(&dir) => {
                self.closed.postpone(&dir, self.dir.world.mono());
                ClosedWork::Failed
            }
            Err(error) if !dir.1.is_empty() => {
                tracing::warn!(%error, "a log that was set aside can't take its batches from the journal");
                self.closed.forget(&dir);
                ClosedWork::Done
            }
            Err(error) => {
                self.dir.fail(&error);
                ClosedWork::Failed
            }
        }
    }
}
