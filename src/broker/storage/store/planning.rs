//! Describes the shard to the planners of `ringlog_log::plan`, and passes their decisions on to the tasks that perform
//! them. It decides nothing itself.

use super::engine::Engine;
use super::inherited::InheritedShare;
use crate::log::PartitionLog;
use crate::status::{LogState, Work};
use ringlog_base::{TopicId, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::journal::{Address, FileId};
use ringlog_log::plan::JournalFile;
use ringlog_log::plan::{
    CheckpointPlanner, LanePlanner, Pace, Situation, SpacePlan, SpacePlanner, TopicLogs, survey,
};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// After a pass, the next pass waits for this long, or for this many times as long as the pass has taken, up to
/// `INTERVAL`.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_FACTOR: u32 = 30;

/// The lanes are revised, and logs of earlier runs get checkpoints, at this interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// In each interval, this many logs get their first checkpoint after a restart, or a hundredth of the logs if that is
/// more. All at once would take the disk from the clients that return.
const INHERITED_AT_ONCE: usize = 16;

/// Up to this many removed logs are remembered although no restart replays their pieces, because the search for a log
/// that has lost its checkpoint would find them too.
const REMOVED_KEPT: usize = 16 << 10;

/// The task that plans.
pub(super) struct Planning {
    engine: Rc<Engine>,
    lanes: LanePlanner,
    checkpoints: CheckpointPlanner,
    space: SpacePlanner,
    inherited: InheritedShare,
    /// The start of the current interval.
    interval_start: Duration,
}

impl Planning {
    pub(super) fn new(engine: Rc<Engine>) -> Self {
        let ((lanes, checkpoints, space), inherited) = (Default::default(), InheritedShare::new(&engine));
        Planning { interval_start: engine.world.mono(), engine, lanes, checkpoints, space, inherited }
    }

    /// Plans whenever something has changed, until the journal is closed.
    pub(super) async fn planning_task(mut self) {
        let engine = self.engine.clone();
        while let Some(claim) = engine.claim_journal() {
            if engine.sorting.has_used_space.take() {
                engine.update_disk_space().await;
            }
            let began = engine.world.mono();
            let (plan, knows_inherited) = self.decide(began);
            let pause = ((engine.world.mono() - began) * PAUSE_FACTOR).clamp(PAUSE_MIN, INTERVAL);
            engine.save_deadlines().await;
            match self.tend_inherited(plan, knows_inherited).await {
                Err(error @ IoError::Failed { .. }) => engine.fail_log_dir(&error.into()),
                Err(IoError::NoSpace(_)) if engine.sorting.is_short.get() => {
                    _ = engine.reserve.shorten().await
                }
                _ => {}
            }
            drop(claim);
            engine.signals.passes.update(|passes| passes + 1);
            engine.signals.planned.notify();
            engine.world.sleep(if engine.life.is_stopping.get() { PAUSE_MIN / 10 } else { pause }).await;
            engine.signals.plan_due.notified().await;
        }
    }

    /// Makes all decisions on one state of the shard. Returns what is left to do for the files of earlier runs, and
    /// whether all spans in them are known.
    fn decide(&mut self, now: Duration) -> (SpacePlan, bool) {
        let engine = self.engine.clone();
        let is_new_interval = now >= self.interval_start + INTERVAL;
        if is_new_interval && !engine.life.is_stopping.get() {
            let elapsed = now - std::mem::replace(&mut self.interval_start, now);
            self.revise_lanes(now, elapsed);
        }
        engine.add_deadlines();
        let knows_inherited = engine.life.is_recovered.get() && !engine.table.borrow().has_unknown();
        let mut plan = self.plan_space(now, knows_inherited);
        self.plan_checkpoints(&plan, is_new_interval);
        self.update_needed_from();

        let (run, orders) = (engine.journal.inherited().manifest.run, &engine.file_orders);
        orders.free.replace(plan.free.extract_if(.., |id| id.chain.run == run).collect());
        for id in orders.free.borrow().iter() {
            let chain = &mut engine.journal.lanes.borrow_mut()[usize::from(id.chain.lane)].chain;
            chain.last_freed = chain.last_freed.max(id.number);
        }
        orders.deallocate.replace(plan.deallocate.extract_if(.., |it| it.start.chain().run == run).collect());
        orders.live_bytes.set(plan.space.live_bytes);
        let is_urgent = plan.round.as_ref().is_some_and(|round| round.pace == Pace::Urgent);
        orders.saves_space.set(is_urgent && (plan.holds_appends || engine.saves_space()));
        for chain in &plan.close {
            engine.journal.lanes.borrow_mut()[usize::from(chain.lane)].chain.wants_close = true;
        }
        engine.sorting.is_short.set(plan.is_short);
        engine.update_journal_room();
        engine.sorting.propose(plan.round.take());
        for signal in [&engine.signals.files_due, &engine.signals.sort_due, &*engine.signals.flushed] {
            signal.notify();
        }
        (plan, knows_inherited)
    }

    fn revise_lanes(&mut self, now: Duration, elapsed: Duration) {
        let (engine, mut table, now_ms) =
            (&self.engine, self.engine.table.borrow_mut(), self.engine.world.wall_ms());
        let mut topics: BTreeMap<TopicId, TopicLogs> = BTreeMap::new();
        for (key, stored) in &mut table.logs {
            add_log(topics.entry(key.topic).or_default(), &mut stored.log, now_ms);
        }
        self.lanes.observe(now, elapsed, engine.journal.limits(), &topics);
        let mut lanes = engine.journal.lanes.borrow_mut();
        lanes.iter_mut().enumerate().for_each(|(index, lane)| lane.chain.is_open = self.lanes.is_open(index));
        for (key, stored) in &mut table.logs {
            // A lane gets its logs when it has a file, so that no commit waits for one.
            let (lane, writer) = (self.lanes.lane_of(key.topic), &mut stored.log.writer);
            let chain = &lanes[usize::from(lane)].chain;
            if chain.next_number > chain.number || !self.lanes.is_open(writer.wanted_lane.into()) {
                writer.wanted_lane = if chain.next_number > chain.number { lane } else { 0 };
            }
        }
    }

    fn plan_space(&mut self, now: Duration, knows_inherited: bool) -> SpacePlan {
        let engine = &self.engine;
        let mut files = if knows_inherited { self.inherited.describe(engine) } else { Vec::new() };
        let inherited_count = files.len();
        let with_deadline =
            |file: JournalFile| JournalFile { erase_by_ms: engine.deadlines.of(file.id), ..file };
        files.extend(
            engine.journal.lanes.borrow().iter().flat_map(|lane| lane.describe(now)).map(with_deadline),
        );
        let spans = engine.table.borrow().spans();
        let uses = survey(&files, spans.iter().map(|(span, is_live)| (span, *is_live)));
        self.inherited.exchange(engine, &mut files[..inherited_count], &uses);
        let situation = Situation {
            now,
            now_ms: engine.world.wall_ms(),
            traffic: engine.traffic(),
            free_bytes: u64::try_from(engine.disk.space.get().1).unwrap_or(u64::MAX)
                / u64::from(engine.conf.shards),
            may_sort: engine.life.is_recovered.get() && (!knows_inherited || self.inherited.is_measured()),
            is_sorting: engine.sorting.is_running(),
            is_last: engine.life.is_stopping.get(),
            tiered_bytes: engine.table.borrow().tiered_bytes(),
        };
        let plan = self.space.plan(engine.journal.limits(), &situation, &files, &uses);
        let live_bytes: u64 =
            spans.iter().filter(|(_, is_live)| *is_live).map(|(span, _)| span.bytes()).sum();
        engine.metrics.journal_unsorted_bytes.set(usize::try_from(live_bytes).unwrap_or(usize::MAX));
        engine.metrics.journal_dead_bytes.set(usize::try_from(plan.space.dead_bytes).unwrap_or(usize::MAX));
        let lanes = engine.journal.lanes.borrow();
        let is_own =
            |id: FileId| lanes.iter().any(|it| it.chain.id == id.chain && it.chain.has_or_gets(id.number));
        engine.deadlines.retain(|id| is_own(id) || self.inherited.is_concerned(engine, id));
        plan
    }

    /// Requests the checkpoints that are due, and sets how far appends may run ahead of them.
    fn plan_checkpoints(&mut self, plan: &SpacePlan, is_new_interval: bool) {
        let (engine, table) = (&self.engine, &mut *self.engine.table.borrow_mut());
        let (unwritten, limits) = (&engine.journal.unwritten, engine.journal.limits());
        let (mut aging, mut due, mut inherited, mut oldest) =
            (Vec::new(), Vec::new(), Vec::new(), unwritten.pieces.get());
        let mut cover: BTreeMap<_, Address> = BTreeMap::new();
        cover.extend(plan.cover.iter().map(|address| (address.chain(), *address)));
        for (&key, stored) in table.logs.iter().filter(|(_, stored)| !stored.log.holds.is_empty()) {
            let holds = &stored.log.holds;
            let since = holds.uncovered.first().map(|first| first.since);
            oldest = oldest.min(since.filter(|_| stored.state() != LogState::Offline).unwrap_or(oldest));
            if stored.log.status.has(Work::Checkpoint) || table.checkpoints_due.contains(key) {
                continue;
            }
            if holds.uncovered.iter().any(|it| cover.get(&it.from.chain()).is_some_and(|end| it.from < *end))
            {
                due.push(key);
            }
            // A round that was interrupted has left sorted bytes, which only a checkpoint frees.
            let frees_now = plan.is_short || (is_new_interval && !engine.sorting.is_running());
            due.extend((frees_now && !holds.released.is_empty()).then_some(key));
            inherited.extend(holds.has_inherited.then_some(key));
            aging.extend(if holds.has_inherited { Some(0) } else { since }.map(|since| (since, key)));
        }
        let at_once = match plan.is_short {
            true => usize::MAX,
            false => usize::from(is_new_interval) * INHERITED_AT_ONCE.max(table.logs.len() / 100),
        };
        due.extend(inherited.into_iter().take(at_once));
        due.extend(self.checkpoints.due::<TopicPartition>(limits, unwritten.pieces.get(), aging));
        if !due.is_empty() {
            table.checkpoints_due.extend(due);
            engine.signals.checkpoint_due.notify();
        }
        // On a full disk the appends stall when their file is full, and producers get an error instead of waiting.
        unwritten.pieces_max.set(
            match (engine.saves_space(), plan.holds_appends && !engine.sorting.is_stuck.get()) {
                (true, _) => u64::MAX,
                (false, true) => 0,
                (false, false) => oldest + CheckpointPlanner::age_max(limits),
            },
        );
    }

    /// Finds the address from which a restart has to read each lane, and forgets the removed logs before it.
    fn update_needed_from(&self) {
        let (journal, mut table) = (&self.engine.journal, self.engine.table.borrow_mut());
        let mut needed = journal.settled();
        table.for_each_holds(|holds| {
            for from in holds.uncovered.iter().map(|it| it.from) {
                let lane = &mut needed[usize::from(from.chain().lane)];
                *lane = from.min(*lane);
            }
        });
        let mut lanes = journal.lanes.borrow_mut();
        for (lane, from) in lanes.iter_mut().zip(needed) {
            assert!(from >= lane.chain.needed_from, "no log needs entries that were given up");
            lane.chain.needed_from = from;
        }
        if journal.inherited().is_covered() {
            if table.removed.len() > REMOVED_KEPT {
                let is_replayed =
                    |ends: &[Address]| lanes.iter().zip(ends).any(|(it, end)| it.chain.oldest < *end);
                table.removed.retain(|_, ends| is_replayed(ends));
            }
            table.closed.retain(|_, it| {
                it.has_log || it.detached.is_some() || it.is_unknown || it.status.has(Work::Sort)
            });
        }
    }

    async fn tend_inherited(&mut self, plan: SpacePlan, is_known: bool) -> Result<(), IoError> {
        let engine = &self.engine;
        if !is_known {
            return Ok(());
        }
        self.inherited.release(engine, &plan.free).await?;
        for addresses in plan.deallocate {
            self.inherited.deallocate(engine, addresses).await?;
        }
        if !self.inherited.is_measured() {
            self.inherited.measure(engine).await?;
            engine.signals.plan_due.notify();
        }
        let mut is_covered = !engine.table.borrow().has_unknown();
        engine.table.borrow().for_each_holds(|holds| is_covered &= !holds.has_inherited);
        if is_covered { self.inherited.note_covered(engine).await } else { Ok(()) }
    }
}

/// Adds a log to what the planner of lanes knows about its topic, and begins the log's next interval.
fn add_log(topic: &mut TopicLogs, log: &mut PartitionLog, now_ms: i64) {
    let conf = &log.conf;
    (topic.retention_ms, topic.retention_bytes) = (conf.retention_ms, conf.retention_bytes);
    topic.compacted_segment = conf.compaction.map(|_| (conf.segment_bytes, conf.segment_ms));
    topic.trimmed_before_ms =
        topic.trimmed_before_ms.into_iter().chain(log.writer.trimmed_ms.map(|at| now_ms - at)).min();
    topic.logs += 1;
    topic.size_bytes += log.size_bytes();
    topic.appended_bytes += std::mem::take(&mut log.writer.appended_bytes);
}
