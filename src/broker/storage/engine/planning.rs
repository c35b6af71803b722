//! Describes the shard to the planners of `ringlog_log::plan`, and passes their decisions on to the tasks that perform
//! them. It decides nothing itself.

use super::inherited::InheritedShare;
use super::shared::Engine;
use crate::log::PartitionLog;
use crate::status::{LogState, Work};
use futures_lite::future::{or, poll_once};
use ringlog_base::{SortedMap, TopicId, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::journal::{Address, FileId, LANES};
use ringlog_log::layout::Span;
use ringlog_log::plan::JournalFile;
use ringlog_log::plan::{
    Budget, CheckpointPlanner, CopyPlanner, LanePlanner, Pace, Queue, Ruler, Situation, SpacePlan,
    SpacePlanner, TopicLogs, survey,
};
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

/// The task that plans.
pub(super) struct Planning {
    engine: Rc<Engine>,
    lanes: LanePlanner,
    /// The last observation for the lanes. It has only the topics with active logs or recent traffic.
    topics: SortedMap<TopicId, TopicLogs>,
    checkpoints: CheckpointPlanner,
    space: SpacePlanner,
    copies: CopyPlanner,
    /// When cached batches become due for a copy.
    copy_due_at: Option<Duration>,
    wants_room: bool,
    inherited: InheritedShare,
    /// The start of the current interval.
    interval_start: Duration,
}

impl Planning {
    pub(super) fn new(engine: Rc<Engine>) -> Self {
        let ((lanes, checkpoints, space, copies, copy_due_at), inherited) =
            (Default::default(), InheritedShare::new(&engine));
        Planning {
            interval_start: engine.world.mono(),
            engine,
            lanes,
            topics: SortedMap::new(),
            checkpoints,
            space,
            copies,
            copy_due_at,
            wants_room: false,
            inherited,
        }
    }

    /// Plans whenever something has changed, until the journal is closed.
    pub(super) async fn planning_task(mut self) {
        let engine = self.engine.clone();
        while let Some(claim) = engine.life.claim_journal() {
            // The end of the scheduler's window asks for a pass. This pass answers that, and all earlier requests.
            engine.traffic();
            poll_once(engine.signals.plan_due.notified()).await;
            if engine.sorting.take_used_space() || engine.sorting.is_short() {
                engine.update_disk_space().await;
            }
            let began = engine.world.mono();
            let (plan, knows_inherited) = self.decide(began);
            let pause = ((engine.world.mono() - began) * PAUSE_FACTOR).clamp(PAUSE_MIN, INTERVAL);
            if plan.awaits_turn {
                // Shards don't wake each other.
                engine.signals.plan_due.notify();
            }
            engine.save_deadlines().await;
            match self.tend_inherited(plan, knows_inherited).await {
                Err(error @ IoError::Failed { .. }) => engine.fail_log_dir(&error.into()),
                Err(IoError::NoSpace(_)) if engine.sorting.is_short() => _ = engine.reserve.shorten().await,
                _ => {}
            }
            drop(claim);
            engine.life.end_pass();
            engine.signals.planned.notify();
            let next_at =
                engine.world.mono() + if engine.life.is_stopping() { PAUSE_MIN / 10 } else { pause };
            let changed = engine.signals.plan_due.notified();
            match self.copy_due_at.take() {
                Some(at) => or(changed, engine.world.sleep(at.saturating_sub(engine.world.mono()))).await,
                None => changed.await,
            }
            if let Some(rest) = next_at.checked_sub(engine.world.mono()) {
                engine.world.sleep(rest).await;
            }
        }
    }

    /// Makes all decisions on one state of the shard. Returns what is left to do for the files of earlier runs, and
    /// whether all spans in them are known.
    fn decide(&mut self, now: Duration) -> (SpacePlan, bool) {
        let engine = self.engine.clone();
        let is_new_interval = now >= self.interval_start + INTERVAL;
        if is_new_interval && !engine.life.is_stopping() {
            let elapsed = now - std::mem::replace(&mut self.interval_start, now);
            self.revise_lanes(now, elapsed);
        }
        engine.add_deadlines();
        let knows_inherited = engine.life.is_recovered() && !engine.closed.has_unknown();
        let (mut plan, files) = self.plan_space(now, knows_inherited);
        self.plan_copy(now, &plan, &files);
        self.plan_checkpoints(now, &plan, is_new_interval);
        self.update_needed_from();
        if is_new_interval {
            let ruler = (knows_inherited && self.inherited.is_measured()).then(|| Ruler::of(&files));
            engine.logs.quieten(ruler.as_ref(), engine.world.wall_ms());
        }

        let (run, lanes) = (engine.journal.inherited().manifest().run, &engine.journal.lanes);
        let free: Vec<_> = plan.free.extract_if(.., |id| id.chain.run == run).collect();
        free.iter().for_each(|id| lanes.chain_mut(id.chain.lane.into()).give_up(id.number));
        let deallocate = plan.deallocate.extract_if(.., |it| it.start.chain().run == run).collect();
        let is_urgent = plan.round.as_ref().is_some_and(|round| round.pace == Pace::Urgent);
        let saves_space = plan.needs_spare_files || (is_urgent && engine.saves_space());
        engine.file_orders.replace(free, deallocate, plan.space.live_bytes, saves_space);
        for chain in &plan.close {
            lanes.chain_mut(chain.lane.into()).request_close();
        }
        engine.update_journal_room();
        engine.limit_appends(plan.append_bytes_max);
        engine.sorting.propose(plan.round.take(), plan.is_short);
        for signal in [&engine.signals.files_due, &engine.signals.sort_due, &*engine.signals.flushed] {
            signal.notify();
        }
        (plan, knows_inherited)
    }

    fn revise_lanes(&mut self, now: Duration, elapsed: Duration) {
        let (engine, lanes, now_ms) = (&self.engine, &self.engine.journal.lanes, self.engine.world.wall_ms());
        let topics = &mut self.topics;
        topics.retain(|id, it| {
            let trimmed_before_ms = it.trimmed_before_ms.map(|ms| ms + elapsed.as_millis() as i64);
            *it = TopicLogs { logs: 0, size_bytes: 0, appended_bytes: 0, trimmed_before_ms, ..*it };
            self.lanes.has_traffic(*id)
        });
        engine.logs.for_each_active_mut(&mut |key, log| {
            log.end_interval(topics.entry(key.topic).or_default(), now_ms)
        });
        topics.retain(|id, it| {
            engine.logs.quiet().add_to_topic(*id, it);
            it.logs > 0
        });
        self.lanes.observe(now, elapsed, engine.journal.limits(), topics);
        (0..LANES).for_each(|lane| lanes.chain_mut(lane).set_open(self.lanes.is_open(lane)));
        engine.logs.assign_lanes(self.lanes.assigned());
    }

    /// The spans of the logs that aren't quiet, each with whether it can be sorted. The others only keep their files: a
    /// checkpoint still has them, or they wait for a repair. The planner would otherwise propose them for ever.
    fn spans(&self) -> Vec<(Span, bool)> {
        let (engine, mut spans) = (&self.engine, Vec::new());
        let mut add = |span: &Span, is_sortable| spans.push((span.clone(), is_sortable));
        engine.for_each_holds(&mut |holds| holds.released().iter().for_each(|span| add(span, false)));
        engine.logs.for_each_active(&mut |_, log| log.for_each_span(&mut add));
        engine.closed.for_each(&mut |log, is_sortable| log.for_each_span(|span| add(span, is_sortable)));
        spans
    }

    /// The size of all open logs, and the bytes that tiered logs have in the journal.
    fn sizes(&self) -> (u64, u64) {
        let quiet = self.engine.logs.quiet().sizes();
        let (mut all, mut tiered) = (quiet.record_bytes, quiet.tiered_bytes);
        self.engine.logs.for_each_active(&mut |_, log| {
            all += log.size_bytes();
            if log.conf().is_tiered {
                log.for_each_span(|span, _| tiered += span.bytes());
            }
        });
        (all, tiered)
    }

    fn plan_copy(&mut self, now: Duration, space: &SpacePlan, files: &[JournalFile]) {
        let (engine, journal, traffic) = (&self.engine, &self.engine.journal, self.engine.traffic());
        if engine.sorting.is_copying() || space.copy_bytes_max.steady == 0 {
            return;
        }
        let quiet = engine.logs.quiet();
        let scattered = quiet.queue(Queue::Scattered);
        let takes_quiet =
            self.copies.takes_quiet(now, scattered.len(), !quiet.queue(Queue::Copyable).is_empty());
        let (mut keys, mut spans) =
            (Vec::new(), if takes_quiet { Vec::new() } else { quiet.as_neighbours(files) });
        let mut add = |key: TopicPartition, log: &PartitionLog, is_quiet: bool| {
            if traffic.has_spare_time || log.conf().compaction.is_some() {
                let lifetime = match self.topics.contains_key(&key.topic) {
                    true => self.lanes.lifetime_of(key.topic),
                    false => log.conf().applied_to(TopicLogs { logs: 1, ..TopicLogs::default() }).lifetime(0),
                };
                log.add_scattered(keys.len(), lifetime, engine.conf.erase_within, &mut spans);
                keys.push((key, is_quiet));
            }
        };
        engine.logs.for_each_active(&mut |key, log| add(key, log, false));
        for &(_, key) in scattered.iter().take_while(|_| takes_quiet) {
            add(key, &engine.logs.get(key).expect("a quiet log is open"), true);
        }
        let (cache_bytes, cached) = (journal.cache.limit_bytes() as u64, &journal.cached_lanes());
        let budget = Budget { now, traffic, cache_bytes, cached, bytes_max: space.copy_bytes_max };
        let plan = self.copies.plan(journal.limits(), &budget, files, &spans);
        (self.copy_due_at, self.wants_room) = (plan.due_in.map(|wait| now + wait), plan.wants_room);
        if let Some((round, logs)) = plan.copy {
            if logs.iter().any(|log| keys[*log].1) {
                self.copies.note_quiet_copied();
            }
            engine.sorting.begin_copy(round, logs.into_iter().map(|log| keys[log].0).collect());
            engine.signals.copy_due.notify();
        }
    }

    /// Also returns the files that the plan is about.
    fn plan_space(&mut self, now: Duration, knows_inherited: bool) -> (SpacePlan, Vec<JournalFile>) {
        let engine = &self.engine;
        let mut files = if knows_inherited { self.inherited.describe(engine) } else { Vec::new() };
        let inherited_count = files.len();
        let with_deadline =
            |file: JournalFile| JournalFile { erase_by_ms: engine.deadlines.of(file.id), ..file };
        files
            .extend(engine.journal.lanes.all().iter().flat_map(|lane| lane.describe(now)).map(with_deadline));
        let spans = self.spans();
        let quiet = engine.logs.quiet();
        let mut uses = survey(&files, spans.iter().map(|(span, is_live)| (span, *is_live)));
        uses.iter_mut().zip(quiet.survey(&files)).for_each(|(used, other)| used.add(other));
        self.inherited.exchange(engine, &mut files[..inherited_count], &uses);
        let (record_bytes, tiered_bytes) = self.sizes();
        let situation = Situation {
            now,
            now_ms: engine.world.wall_ms(),
            near_ms: Some(engine.near_deadline_ms()),
            traffic: engine.traffic(),
            free_bytes: u64::try_from(engine.disk.usable_bytes()).unwrap_or(u64::MAX)
                / u64::from(engine.conf.shards),
            shards: engine.conf.shards,
            room: engine.journal.lanes.room(),
            is_nearly_full: engine.is_disk_nearly_full(),
            has_stalled_logs: engine.shortage.is_acute(),
            may_sort: engine.life.is_recovered() && (!knows_inherited || self.inherited.is_measured()),
            is_sorting: engine.sorting.is_running(),
            is_last: engine.life.is_stopping(),
            tiered_bytes,
            record_bytes,
            is_copying: engine.sorting.is_copying(),
            wants_room: std::mem::take(&mut self.wants_room),
            sorts_for_reads: engine.conf.sorts_for_reads,
        };
        let plan = self.space.plan(engine.journal.limits(), &situation, &files, &uses);
        for ids in spans.iter().map(|(span, _)| span.files()) {
            let freed = plan.free.get(plan.free.partition_point(|id| id < ids.start()));
            assert!(
                freed.is_none_or(|id| !ids.contains(id)),
                "no log or checkpoint has a span in a freed file"
            );
        }
        for id in &plan.free {
            assert_eq!(
                quiet.overlapping(id.at(0)..id.end()).next(),
                None,
                "no quiet log has a span in a freed file"
            );
        }
        let live = spans.iter().filter(|(_, is_live)| *is_live).map(|(span, _)| span.bytes());
        let live_bytes = quiet.sizes().live_bytes + live.sum::<u64>();
        engine.metrics.journal_unsorted_bytes.set(engine.publish(|it| &it.unsorted_bytes, live_bytes));
        engine.metrics.journal_dead_bytes.set(engine.publish(|it| &it.dead_bytes, plan.space.dead_bytes));
        let lanes = engine.journal.lanes.all();
        let is_own = |id: FileId| {
            lanes.iter().any(|it| it.chain().id() == id.chain && it.chain().has_or_gets(id.number))
        };
        engine.deadlines.retain(|id| is_own(id) || self.inherited.is_concerned(engine, id));
        (plan, files)
    }

    /// Requests the checkpoints that are due, and sets how far appends may run ahead of them.
    fn plan_checkpoints(&mut self, now: Duration, plan: &SpacePlan, is_new_interval: bool) {
        let engine = &self.engine;
        let (unwritten, limits) = (&engine.journal.unwritten, engine.journal.limits());
        let (mut aging, mut due, mut inherited, mut oldest) =
            (Vec::new(), Vec::new(), Vec::new(), unwritten.pieces());
        let (mut cover, mut freeing) = (SortedMap::<_, Address>::new(), Vec::new());
        cover.extend(plan.cover.iter().map(|address| (address.chain(), *address)));
        engine.logs.for_each_active(&mut |key, log| {
            let holds = log.holds();
            if holds.is_empty() {
                return;
            }
            let since = holds.uncovered().first().map(|first| first.since);
            oldest = oldest.min(since.filter(|_| log.state() != LogState::Offline).unwrap_or(oldest));
            if log.status().has(Work::Checkpoint) || engine.checkpoints_due.contains(key) {
                return;
            }
            if let Some(since) = holds.released_since() {
                // A log in the middle of a round would need another checkpoint right away.
                freeing.extend((plan.is_short || !log.status().has(Work::Sort)).then_some((since, key)));
            } else if holds
                .uncovered()
                .iter()
                .any(|it| cover.get(&it.from.chain()).is_some_and(|end| it.from < *end))
            {
                due.push(key);
            }
            inherited.extend(holds.has_inherited().then_some(key));
            aging.extend(if holds.has_inherited() { Some(0) } else { since }.map(|since| (since, key)));
        });
        let quiet = engine.logs.quiet();
        for end in cover.values() {
            due.extend(quiet.to_cover(*end));
        }
        freeing.extend(
            quiet.queue(Queue::Released).iter().take(CheckpointPlanner::freed_max(plan.free_pause)).copied(),
        );
        let uncovered = quiet.queue(Queue::Uncovered);
        oldest = uncovered.first().map_or(oldest, |(since, _)| oldest.min(*since));
        let at_once = match plan.is_short {
            true => usize::MAX,
            false => usize::from(is_new_interval) * INHERITED_AT_ONCE.max(engine.logs.count() / 100),
        };
        due.extend(self.checkpoints.due_to_free::<TopicPartition>(now, plan.free_pause, freeing));
        due.extend(inherited.into_iter().take(at_once));
        due.extend(self.checkpoints.due_with_quiet(limits, unwritten.pieces(), aging, uncovered));
        drop(quiet);
        // A quiet log leaves the queues, so that the next pass chooses other logs.
        due.iter().for_each(|key| engine.logs.wake(*key));
        if !due.is_empty() {
            engine.checkpoints_due.extend(due);
            engine.signals.checkpoint_due.notify();
        }
        // On a full disk the appends stall when their file is full, and producers get an error instead of waiting.
        unwritten.limit_pieces((!engine.saves_space()).then(|| oldest + CheckpointPlanner::age_max(limits)));
    }

    /// Finds the address from which a restart has to read each lane, and forgets the removed logs before it.
    fn update_needed_from(&self) {
        let (engine, journal) = (&self.engine, &self.engine.journal);
        let mut needed = journal.lanes.settled();
        engine.for_each_holds(&mut |holds| {
            for from in holds.uncovered().iter().map(|it| it.from) {
                let lane = &mut needed[usize::from(from.chain().lane)];
                *lane = from.min(*lane);
            }
        });
        for (lane, from) in needed.into_iter().enumerate() {
            let quiet = engine.logs.quiet().needed_from(from.chain()).unwrap_or(from);
            journal.lanes.chain_mut(lane).advance_needed_from(from.min(quiet));
        }
        engine.closed.prune();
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
        let mut is_covered = !engine.closed.has_unknown();
        engine.for_each_holds(&mut |holds| is_covered &= !holds.has_inherited());
        if is_covered { self.inherited.note_covered(engine).await } else { Ok(()) }
    }
}
