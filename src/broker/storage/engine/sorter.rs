//! Performs the rounds of sorting that the planners propose, and sorts the logs that aren't open. Copies for readers have a
//! task of their own, because cached batches can't wait for a long round that frees space.
//!
//! A round visits each log that has a span in its stretch of the journal. The log's next checkpoint then lets the
//! journal free that stretch.

use super::closed::{self, ClosedWork};
use super::shared::Engine;
use crate::log::SortJob;
use crate::status::Work;
use crate::{RETRY_PAUSE, StorageError, files::shares_flush};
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

/// What the planner and the sorter tell each other.
#[derive(Default)]
pub(super) struct Sorting {
    /// The round that the planner would begin now.
    proposed: RefCell<Option<Round>>,
    /// A round has ended, and the planner hasn't yet decided whether another round follows.
    awaits_proposal: Cell<bool>,
    /// The pace of the round in progress.
    running: Cell<Option<Pace>>,
    /// The copy for readers that is in progress, and its logs.
    copy: RefCell<Option<(Round, Vec<TopicPartition>)>>,
    /// The disk is about to be full, and much of it can be freed. Only then may sorting use the reserve.
    is_short: Cell<bool>,
    /// The free space has to be measured again.
    has_used_space: Cell<bool>,
    /// The last round has sorted nothing, or has failed.
    is_stuck: Cell<bool>,
    /// The broker is about to write its last checkpoints.
    has_ended: Cell<bool>,
}

impl Sorting {
    pub(super) fn propose(&self, round: Option<Round>, is_short: bool) {
        self.is_short.set(is_short);
        self.proposed.replace(round.filter(|_| !self.has_ended.get()));
        self.awaits_proposal.set(false);
    }

    /// Ends the round in progress after its current group, and lets no other begin.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
        self.proposed.take();
    }

    pub(super) fn begin_copy(&self, round: Round, logs: Vec<TopicPartition>) {
        assert!(!self.has_ended.get(), "no copy follows the last checkpoints");
        assert!(self.copy.replace(Some((round, logs))).is_none(), "one copy runs at a time");
    }

    pub(super) fn is_copying(&self) -> bool {
        self.copy.borrow().is_some()
    }

    fn begin_round(&self, pace: Pace) {
        assert!(!self.is_running(), "one round runs at a time");
        assert!(!self.has_ended.get(), "no round follows the last checkpoints");
        self.running.set(Some(pace));
    }

    /// Ends the round and drops the proposal, which doesn't take the round's last changes into account.
    fn end_round(&self, has_progressed: bool) {
        assert!(self.is_running(), "a round ends once");
        self.is_stuck.set(!has_progressed && self.goes_on() && self.running.get() > Some(Pace::Spare));
        self.running.take();
        self.proposed.take();
        self.awaits_proposal.set(true);
        self.has_used_space.set(true);
    }

    pub(super) fn is_short(&self) -> bool {
        self.is_short.get()
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck.get()
    }

    /// Forgets that the last round has got nowhere.
    pub(super) fn retry(&self) {
        self.is_stuck.set(false);
    }

    /// Whether a round has ended since the last call, so that the free space has to be measured again.
    pub(super) fn take_used_space(&self) -> bool {
        self.has_used_space.take()
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.get().is_some()
    }

    /// Whether no round is in progress, and the planner has found nothing to sort since the last round.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_running() && !self.awaits_proposal.get() && self.proposed.borrow().is_none()
    }

    /// A round goes on as long as the planner would begin a round at the same pace. A round in spare time only gives way to
    /// a faster round.
    fn goes_on(&self) -> bool {
        !self.has_ended.get()
            && Some(self.proposed.borrow().as_ref().map_or(Pace::Spare, |round| round.pace))
                == self.running.get()
    }
}

/// The task that sorts.
pub(super) struct Sorter {
    pub(super) engine: Rc<Engine>,
}

impl Sorter {
    /// Sorts until the journal is closed.
    pub(super) async fn sort_task(self) {
        let (engine, sorting) = (&self.engine, &self.engine.sorting);
        engine.recovered().await;
        while let Some(claim) = engine.life.claim_journal() {
            let closed = closed::step(engine, async |job| self.write_job(job, &|| Pace::Needed).await).await;
            let round = sorting.proposed.borrow().clone();
            let has_sorted = match &round {
                Some(round) => self.run_round(round).await,
                None => false,
            };
            drop(claim);
            if round.is_some() {
                sorting.end_round(has_sorted || closed == ClosedWork::Done);
                engine.signals.plan_due.notify();
            }
            match closed {
                ClosedWork::Done => engine.signals.plan_due.notify(),
                ClosedWork::Failed => engine.world.sleep(RETRY_PAUSE).await,
                ClosedWork::None
                    if round.is_some_and(|it| {
                        sorting.is_stuck()
                            || (it.pace == Pace::Spare && !has_sorted && !engine.life.is_stopping())
                    }) =>
                {
                    engine.world.sleep(PAUSE_MAX).await
                }
                ClosedWork::None => engine.signals.sort_due.notified().await,
            }
        }
    }

    /// Copies batches for their readers until the shard ends.
    pub(super) async fn copy_task(self) {
        let (engine, sorting) = (&self.engine, &self.engine.sorting);
        loop {
            engine.signals.copy_due.notified().await;
            let Some((round, logs)) = sorting.copy.borrow().clone() else { continue };
            let is_wanted = || !sorting.is_short() && !engine.life.is_stopping();
            let claim = engine.life.claim_journal();
            let has_sorted = claim.is_some() && self.sort_logs(&round, logs.into(), &is_wanted).await;
            drop(claim);
            if !has_sorted && is_wanted() {
                engine.world.sleep(PAUSE_MAX).await;
            }
            sorting.copy.take();
            sorting.has_used_space.set(true);
            engine.signals.plan_due.notify();
        }
    }

    /// Returns whether the round has changed a span.
    async fn run_round(&self, round: &Round) -> bool {
        let (engine, sorting) = (&self.engine, &self.engine.sorting);
        sorting.begin_round(round.pace);
        engine.closed.request_sort(&round.addresses);
        let keys = engine.logs.keys_at(&round.addresses);
        self.sort_logs(round, keys.into(), &|| sorting.goes_on()).await
    }

    /// Sorts what some logs have in the stretch of a round, for as long as that is wanted. Returns whether a span has changed.
    async fn sort_logs(
        &self,
        round: &Round,
        mut keys: VecDeque<TopicPartition>,
        is_wanted: &dyn Fn() -> bool,
    ) -> bool {
        let engine = &self.engine;
        tracing::debug!(?round, logs = keys.len(), traffic = ?engine.traffic(), "sorting");
        let spare_at = Cell::new(engine.world.mono());
        let has_time = || {
            spare_at.update(|at| if engine.traffic().has_spare_time { engine.world.mono() } else { at });
            engine.world.mono() < spare_at.get() + BURST_MAX && !engine.life.is_stopping()
        };
        let goes_on = || {
            is_wanted()
                && !engine.life.is_closing()
                && !engine.life.has_failed()
                && (round.pace > Pace::Spare || has_time())
        };
        let (mut preload, mut has_changed) = (engine.journal.preload(round.addresses.clone()), false);
        while round.source != Source::Pieces && !keys.is_empty() && goes_on() {
            let began = engine.world.mono();
            let Some(bytes) = preload.step().await else { break };
            self.pace(round.pace, bytes, 1, began).await;
        }
        let has_more = |key| engine.logs.get(key).is_some_and(|it| it.has_durable_at(&round.addresses));
        while let Some(&first) = keys.front()
            && goes_on()
        {
            // The other task may be sorting the log. This task has no claim now, so they can't wait for each other.
            if let Some(status) = engine.logs.get(first).map(|log| log.status().clone()) {
                status.wait_for(Work::Sort).await;
                has_changed |= !has_more(first);
            }
            let Some(changed) = self.run_group(round, &mut keys, &goes_on).await else { break };
            has_changed |= !changed.is_empty();
            for key in changed {
                if has_more(key) && goes_on() {
                    keys.push_front(key);
                } else if round.frees_at_once {
                    engine.request_checkpoint(key);
                }
            }
        }

        has_changed
    }

    /// Pauses after a step. Returns false if the pause was cut short.
    async fn pace(&self, pace: Pace, bytes: usize, operations: u32, began: Duration) -> bool {
        let engine = &self.engine;
        let work = match pace {
            Pace::Spare | Pace::Steady if !engine.life.is_stopping() => Background::Spare,
            Pace::Needed if !engine.life.is_stopping() => Background::Reclaiming,
            _ => {
                engine.world.yield_now().await;
                return true;
            }
        };
        let pause = engine.pause_after(work, bytes, operations, began);
        engine.world.sleep(pause.min(PAUSE_MAX)).await;
        pause <= PAUSE_MAX
    }

    /// Writes the next logs of a round, and flushes them together. Returns the logs whose spans have changed, or `None` if a
    /// job has failed.
    async fn run_group(
        &self,
        round: &Round,
        keys: &mut VecDeque<TopicPartition>,
        goes_on: &dyn Fn() -> bool,
    ) -> Option<Vec<TopicPartition>> {
        let (engine, is_urgent) = (&self.engine, round.pace == Pace::Urgent);
        let size = if is_urgent { FAST_GROUP } else { PACED_GROUP };
        let (last, bytes) = (keys.len().saturating_sub(size.logs), Cell::new(0));
        let (keys, written, failed) =
            (RefCell::new(keys), RefCell::new(Vec::new()), RefCell::new(Vec::new()));
        let next = || {
            let has_room = keys.borrow().len() > last && (is_urgent || bytes.get() < size.bytes) && goes_on();
            let is_taken = |key| engine.logs.get(key).is_some_and(|log| log.status().has(Work::Sort));
            keys.borrow_mut().pop_front_if(|key| has_room && !is_taken(*key))
        };
        // A truncation, or a round that frees space, must not wait for the pauses of optional work.
        let pace = |key| {
            let is_awaited = |key| engine.logs.get(key).is_none_or(|log| log.status().has(Work::Truncation));
            let is_in_the_way = engine.sorting.is_short()
                || is_awaited(key)
                || written.borrow().iter().any(|(key, _)| is_awaited(*key));
            if round.pace < Pace::Needed && is_in_the_way { Pace::Urgent } else { round.pace }
        };
        let write_some = |_| async {
            while let Some(key) = next() {
                let Some(mut job) =
                    engine.logs.get(key).and_then(|log| log.begin_sort(&round.addresses, size.bytes))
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
        let (written, mut failed, began) = (written.into_inner(), failed.into_inner(), engine.world.mono());
        let (outcomes, mut changed) = (self.flush_group(&written).await, Vec::new());
        // The writes were counted, and the checkpoints of a group share half of their operations.
        let each = OPERATIONS_PER_LOG as u32 - 1 + u32::from(round.frees_at_once) * CHECKPOINT_OPERATIONS / 2;
        let operations = each * written.len() as u32;
        for ((key, job), outcome) in written.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => changed.extend(self.end_job(key, job).then_some(key)),
                // A flush that has failed may have lost the bytes, but the next attempt writes them again.
                Err(error) => failed.push((key, error)),
            }
        }
        for (key, error) in &failed {
            self.handle_failure(*key, error).await;
        }
        if !failed.is_empty() {
            changed.into_iter().for_each(|key| engine.request_checkpoint(key));
            return None;
        }
        // No log is claimed now, so this pause makes up for those that were cut short.
        let mut is_over = self.pace(round.pace, 0, operations, began).await;
        while !is_over && goes_on() {
            is_over = self.pace(round.pace, 0, 0, engine.world.mono()).await;
        }
        Some(changed)
    }

    async fn flush_group(&self, written: &[(TopicPartition, SortJob)]) -> Vec<Result<(), StorageError>> {
        let files = self.engine.files();
        if self.engine.life.is_stopping() && shares_flush(files, written.len()) {
            match written[0].1.flush_file_system().await {
                Ok(false) => {}
                outcome => return vec![outcome.map(drop); written.len()],
            }
        }
        join_all(written.iter().map(|(_, job)| job.flush(files))).await
    }

    async fn write_job(&self, job: &mut SortJob, pace: &dyn Fn() -> Pace) -> Result<(), StorageError> {
        let engine = &self.engine;
        loop {
            let step_bytes = if pace() == Pace::Urgent { CHUNK_BYTES_MAX } else { engine.disk.step_bytes() };
            let began = engine.world.mono();
            let Some(step) = job.write_step(step_bytes).await? else { return Ok(()) };
            engine.metrics.journal_sorted_bytes_total.add(step.bytes as u64);
            self.pace(pace(), step.bytes, step.operations, began).await;
        }
    }

    /// Returns whether the job has changed a span.
    fn end_job(&self, key: TopicPartition, job: SortJob) -> bool {
        let engine = &self.engine;
        let ended = engine.logs.get_mut(key).map(|mut log| log.end_sort(job));
        let (has_changed, damage) = ended.unwrap_or_default();
        damage.iter().for_each(|error| engine.note_damage(key, error));
        has_changed
    }

    /// The batches are durable in the journal and can be read there, so a failure to sort them loses nothing.
    async fn handle_failure(&self, key: TopicPartition, error: &StorageError) {
        let engine = &self.engine;
        match error {
            StorageError::Io(IoError::NotFound(_)) => engine.note_missing_dir(key, error),
            error if error.is_shortage() => engine.note_sorting_shortage(key, error).await,
            error => engine.fail_log_dir(error),
        }
    }
}

impl Engine {
    /// Records that sorting has run out of space or file descriptors, and makes room if sorting frees more.
    pub(super) async fn note_sorting_shortage(&self, key: TopicPartition, error: &StorageError) {
        if let Some(suppressed) = self.may_log("sorting") {
            let what = "out of space or file descriptors: acknowledged batches stay in the journal for now";
            tracing::error!(partition = %self.name_of(key), %error, suppressed, "{what}");
        }
        self.shortage.note_error(error);
        if matches!(error, StorageError::Io(IoError::NoSpace(_))) && self.sorting.is_short() {
            self.reserve.shorten().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stopping broker sorts until `is_idle` is true. A round may end while the planner waits for the disk, and the
    /// broker must then wait for the planner's next decision.
    #[test]
    fn sorting_isnt_idle_after_a_round_until_the_planner_has_looked_again() {
        let sorting = Sorting::default();
        sorting.begin_round(Pace::Urgent);
        sorting.propose(None, false);
        sorting.end_round(true);
        assert!(!sorting.is_idle());
        sorting.propose(None, false);
        assert!(sorting.is_idle());
    }
}
