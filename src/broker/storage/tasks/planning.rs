//! Describes the shard to the planners of `ringlog_log::plan`, and passes their decisions on to the tasks that perform
//! them. It decides nothing itself.

use super::inherited::InheritedShare;
use crate::journal::{Holds, Journal};
use crate::log::{Appender, LogState, PartitionLog, Work, add_scattered};
use crate::state::{
    ClosedLogs, Deadlines, Dir, DiskState, DueLogs, Engine, FileOrders, OpenLogs, Shortage, Sorting,
};
use futures_lite::future::{or, poll_once};
use ringlog_base::{SortedMap, TopicId, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::journal::{Address, FileId, STREAMS};
use ringlog_log::layout::Extent;
use ringlog_log::plan::{
    Budget, CheckpointPlanner, CopyPlanner, JournalFile, Pace, Queue, Ruler, Situation, SpacePlan,
    SpacePlanner, StreamPlanner, TopicLogs, survey,
};
use std::rc::Rc;
use std::time::Duration;

/// After a pass, the next pass waits for this long, or for this many times as long as the pass has taken, up to
/// `INTERVAL`.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_FACTOR: u32 = 30;

/// The streams are revised, and logs of earlier runs get checkpoints, at this interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// In each interval, this many logs get their first checkpoint after a restart, or a hundredth of the logs if that is
/// more. All at once would take the disk from the clients that return.
const INHERITED_AT_ONCE: usize = 16;

/// The task that plans.
pub(super) struct Planning {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    closed: Rc<ClosedLogs>,
    checkpoints_due: Rc<DueLogs>,
    disk: Rc<DiskState>,
    shortage: Rc<Shortage>,
    deadlines: Rc<Deadlines>,
    file_orders: Rc<FileOrders>,
    sorting: Rc<Sorting>,
    streams: StreamPlanner,
    /// The last observation for the streams. It has only the topics with active logs or recent traffic.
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
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine {
            dir,
            journal,
            logs,
            closed,
            checkpoints_due,
            disk,
            shortage,
            deadlines,
            file_orders,
            sorting,
            ..
        } = engine.clone();
        let interval_start = dir.world.mono();
        Planning {
            dir,
            journal,
            logs,
            closed,
            checkpoints_due,
            disk,
            shortage,
            deadlines,
            file_orders,
            sorting,
            interval_start,
            inherited: InheritedShare::new(engine),
            copy_due_at: None,
            wants_room: false,
            streams: StreamPlanner::default(),
            topics: SortedMap::default(),
            checkpoints: CheckpointPlanner::default(),
            space: SpacePlanner::default(),
            copies: CopyPlanner::default(),
        }
    }

    /// Plans whenever something has changed, until the journal is closed.
    pub(super) async fn planning_task(mut self) {
        while let Some(claim) = self.dir.life.claim_journal() {
            // The end of the scheduler's window asks for a pass. This pass answers that, and all earlier requests.
            self.disk.traffic();
            poll_once(self.dir.signals.plan_due.notified()).await;
            if self.sorting.take_used_space() || self.sorting.is_short() {
                self.disk.measure_space().await;
            }
            let began = self.dir.world.mono();
            let (plan, knows_inherited) = self.decide(began);
            let pause = ((self.dir.world.mono() - began) * PAUSE_FACTOR).clamp(PAUSE_MIN, INTERVAL);
            if plan.awaits_turn {
                // Shards don't wake each other.
                self.dir.signals.plan_due.notify();
            }
            self.deadlines.save().await;
            match self.tend_inherited(plan, knows_inherited).await {
                Err(error @ IoError::Failed { .. }) => self.dir.fail(&error.into()),
                Err(IoError::NoSpace(_)) if self.sorting.is_short() => _ = self.dir.reserve.shorten().await,
                _ => {}
            }
            drop(claim);
            self.dir.life.end_pass();
            self.dir.signals.planned.notify();
            let next_at =
                self.dir.world.mono() + if self.dir.life.is_stopping() { PAUSE_MIN / 10 } else { pause };
            let changed = self.dir.signals.plan_due.notified();
            match self.copy_due_at.take() {
                Some(at) => or(changed, self.dir.world.sleep(at.saturating_sub(self.dir.world.mono()))).await,
                None => changed.await,
            }
            if let Some(rest) = next_at.checked_sub(self.dir.world.mono()) {
                self.dir.world.sleep(rest).await;
            }
        }
    }

    /// Makes all decisions on one state of the shard. Returns what is left to do for the files of earlier runs, and
    /// whether all extents in them are known.
    fn decide(&mut self, now: Duration) -> (SpacePlan, bool) {
        let is_new_interval = now >= self.interval_start + INTERVAL;
        if is_new_interval && !self.dir.life.is_stopping() {
            let elapsed = now - std::mem::replace(&mut self.interval_start, now);
            self.revise_streams(now, elapsed);
        }
        self.deadlines.add_released();
        let knows_inherited = self.dir.life.is_recovered() && !self.closed.has_unknown();
        let (mut plan, files) = self.plan_space(now, knows_inherited);
        self.plan_copy(now, &plan, &files);
        self.plan_checkpoints(now, &plan, is_new_interval);
        self.update_needed_from();
        if is_new_interval {
            let ruler = (knows_inherited && self.inherited.is_measured()).then(|| Ruler::of(&files));
            self.logs.quieten(ruler.as_ref(), self.dir.world.wall_ms());
        }

        let (run, streams) = (self.journal.inherited().manifest().run, &self.journal.streams);
        let free: Vec<_> = plan.free.extract_if(.., |id| id.chain.run == run).collect();
        free.iter().for_each(|id| streams.chain_mut(id.chain.stream.into()).give_up(id.number));
        let deallocate = plan.deallocate.extract_if(.., |it| it.start.chain().run == run).collect();
        let is_urgent = plan.round.as_ref().is_some_and(|round| round.pace == Pace::Urgent);
        let saves_space = plan.needs_spare_files || (is_urgent && self.shortage.saves_space());
        self.file_orders.replace(free, deallocate, plan.space.live_bytes, saves_space);
        for chain in &plan.close {
            streams.chain_mut(chain.stream.into()).request_close();
        }
        self.shortage.update_journal_room();
        self.shortage.limit_appends(plan.append_bytes_max);
        self.sorting.propose(plan.round.take(), plan.is_short);
        for signal in [&self.dir.signals.files_due, &self.dir.signals.sort_due, &*self.dir.signals.flushed] {
            signal.notify();
        }
        (plan, knows_inherited)
    }

    fn revise_streams(&mut self, now: Duration, elapsed: Duration) {
        let (streams, now_ms) = (&self.journal.streams, self.dir.world.wall_ms());
        let topics = &mut self.topics;
        topics.retain(|id, it| {
            let trimmed_before_ms = it.trimmed_before_ms.map(|ms| ms + elapsed.as_millis() as i64);
            *it = TopicLogs { logs: 0, size_bytes: 0, appended_bytes: 0, trimmed_before_ms, ..*it };
            self.streams.has_traffic(*id)
        });
        self.logs.for_each_active_mut(&mut |key, log| {
            Appender::of(log).end_interval(topics.entry(key.topic).or_default(), now_ms)
        });
        topics.retain(|id, it| {
            self.logs.quiet().add_to_topic(*id, it);
            it.logs > 0
        });
        self.streams.observe(now, elapsed, self.journal.limits(), topics);
        (0..STREAMS).for_each(|stream| streams.chain_mut(stream).set_open(self.streams.is_open(stream)));
        self.logs.assign_streams(self.streams.assigned());
    }

    /// The extents of the logs that aren't quiet, each with whether it can be sorted. The others only keep their files: a
    /// checkpoint still has them, or they wait for a repair. The planner would otherwise propose them for ever.
    fn extents(&self) -> Vec<(Extent, bool)> {
        let mut extents = Vec::new();
        let mut add = |extent: &Extent, is_sortable| extents.push((extent.clone(), is_sortable));
        self.for_each_holds(&mut |holds| holds.released().iter().for_each(|extent| add(extent, false)));
        self.logs.for_each_active(&mut |_, log| log.for_each_extent(&mut add));
        self.closed.for_each(&mut |log, is_sortable| log.for_each_extent(|extent| add(extent, is_sortable)));
        extents
    }

    /// The size of all open logs, and the bytes that tiered logs have in the journal.
    fn sizes(&self) -> (u64, u64) {
        let quiet = self.logs.quiet().sizes();
        let (mut all, mut tiered) = (quiet.record_bytes, quiet.tiered_bytes);
        self.logs.for_each_active(&mut |_, log| {
            all += log.segments().size_bytes();
            if log.conf().is_tiered {
                log.for_each_extent(|extent, _| tiered += extent.bytes());
            }
        });
        (all, tiered)
    }

    fn plan_copy(&mut self, now: Duration, space: &SpacePlan, files: &[JournalFile]) {
        let (journal, traffic) = (&self.journal, self.disk.traffic());
        if self.sorting.is_copying() || space.copy_bytes_max.steady == 0 {
            return;
        }
        let quiet = self.logs.quiet();
        let scattered = quiet.queue(Queue::Scattered);
        let takes_quiet =
            self.copies.takes_quiet(now, scattered.len(), !quiet.queue(Queue::Copyable).is_empty());
        let (mut keys, mut extents) =
            (Vec::new(), if takes_quiet { Vec::new() } else { quiet.as_neighbours(files) });
        let mut add = |key: TopicPartition, log: &PartitionLog, is_quiet: bool| {
            if traffic.has_spare_time || log.conf().compaction.is_some() {
                let lifetime = if self.topics.contains_key(&key.topic) {
                    self.streams.lifetime_of(key.topic)
                } else {
                    log.conf().applied_to(TopicLogs { logs: 1, ..TopicLogs::default() }).lifetime(0)
                };
                add_scattered(log, keys.len(), lifetime, self.dir.conf.erase_within, &mut extents);
                keys.push((key, is_quiet));
            }
        };
        self.logs.for_each_active(&mut |key, log| add(key, log, false));
        if takes_quiet {
            for &(_, key) in scattered {
                add(key, &self.logs.get(key).expect("a quiet log is open"), true);
            }
        }
        let (cache_bytes, cached) = (journal.cache.limit_bytes() as u64, &journal.cached_streams());
        let budget = Budget { now, traffic, cache_bytes, cached, bytes_max: space.copy_bytes_max };
        let plan = self.copies.plan(journal.limits(), &budget, files, &extents);
        (self.copy_due_at, self.wants_room) = (plan.due_in.map(|wait| now + wait), plan.wants_room);
        if let Some((round, logs)) = plan.copy {
            if logs.iter().any(|log| keys[*log].1) {
                self.copies.note_quiet_copied();
            }
            self.sorting.begin_copy(round, logs.into_iter().map(|log| keys[log].0).collect());
            self.dir.signals.copy_due.notify();
        }
    }

    /// Also returns the files that the plan is about.
    fn plan_space(&mut self, now: Duration, knows_inherited: bool) -> (SpacePlan, Vec<JournalFile>) {
        let mut files = if knows_inherited { self.inherited.describe() } else { Vec::new() };
        let inherited_count = files.len();
        let with_deadline =
            |file: JournalFile| JournalFile { erase_by_ms: self.deadlines.of(file.id), ..file };
        files.extend(
            self.journal.streams.all().iter().flat_map(|stream| stream.describe(now)).map(with_deadline),
        );
        let extents = self.extents();
        let quiet = self.logs.quiet();
        let mut uses = survey(&files, extents.iter().map(|(extent, is_live)| (extent, *is_live)));
        uses.iter_mut().zip(quiet.survey(&files)).for_each(|(used, other)| used.add(other));
        self.inherited.exchange(&mut files[..inherited_count], &uses);
        let (record_bytes, tiered_bytes) = self.sizes();
        let situation = Situation {
            now,
            now_ms: self.dir.world.wall_ms(),
            near_ms: Some(self.deadlines.near_ms()),
            traffic: self.disk.traffic(),
            free_bytes: u64::try_from(self.disk.usable_bytes()).unwrap_or(u64::MAX)
                / u64::from(self.dir.conf.shards),
            shards: self.dir.conf.shards,
            room: self.journal.streams.room(),
            is_nearly_full: self.disk.is_nearly_full(),
            has_stalled_logs: self.shortage.is_acute(),
            may_sort: self.dir.life.is_recovered() && (!knows_inherited || self.inherited.is_measured()),
            is_sorting: self.sorting.is_running(),
            is_last: self.dir.life.is_stopping(),
            tiered_bytes,
            record_bytes,
            is_copying: self.sorting.is_copying(),
            wants_room: std::mem::take(&mut self.wants_room),
            sorts_for_reads: self.dir.conf.sorts_for_reads,
        };
        let plan = self.space.plan(self.journal.limits(), &situation, &files, &uses);
        for ids in extents.iter().map(|(extent, _)| extent.files()) {
            let freed = plan.free.get(plan.free.partition_point(|id| id < ids.start()));
            assert!(
                freed.is_none_or(|id| !ids.contains(id)),
                "no log or checkpoint has an extent in a freed file"
            );
        }
        for id in &plan.free {
            assert_eq!(
                quiet.overlapping(id.at(0)..id.end()).next(),
                None,
                "no quiet log has an extent in a freed file"
            );
        }
        let live = extents.iter().filter(|(_, is_live)| *is_live).map(|(extent, _)| extent.bytes());
        let live_bytes = quiet.sizes().live_bytes + live.sum::<u64>();
        self.dir.metrics.journal_unsorted_bytes.set(self.dir.publish(|it| &it.unsorted_bytes, live_bytes));
        self.dir.metrics.journal_dead_bytes.set(self.dir.publish(|it| &it.dead_bytes, plan.space.dead_bytes));
        let streams = self.journal.streams.all();
        let is_own = |id: FileId| {
            streams.iter().any(|it| it.chain().id() == id.chain && it.chain().has_or_gets(id.number))
        };
        self.deadlines.retain(|id| is_own(id) || self.inherited.is_concerned(id));
        (plan, files)
    }

    /// Requests the checkpoints that are due, and sets how far appends may run ahead of them.
    fn plan_checkpoints(&mut self, now: Duration, plan: &SpacePlan, is_new_interval: bool) {
        let (backlog, limits) = (&self.journal.backlog, self.journal.limits());
        let (mut aging, mut due, mut inherited, mut oldest) =
            (Vec::new(), Vec::new(), Vec::new(), backlog.fragments());
        let (mut cover, mut freeing) = (SortedMap::<_, Address>::new(), Vec::new());
        cover.extend(plan.cover.iter().map(|address| (address.chain(), *address)));
        self.logs.for_each_active(&mut |key, log| {
            let holds = log.holds();
            if holds.is_empty() {
                return;
            }
            let since = holds.uncovered().first().map(|first| first.since);
            if let Some(since) = since
                && log.state() != LogState::Offline
            {
                oldest = oldest.min(since);
            }
            if log.status().has(Work::Checkpoint) || self.checkpoints_due.contains(key) {
                return;
            }
            if let Some(since) = holds.released_since() {
                // A log in the middle of a round would need another checkpoint right away.
                if plan.is_short || !log.status().has(Work::Sort) {
                    freeing.push((since, key));
                }
            } else if holds
                .uncovered()
                .iter()
                .any(|it| cover.get(&it.from.chain()).is_some_and(|end| it.from < *end))
            {
                due.push(key);
            }
            if holds.has_inherited() {
                inherited.push(key);
            }
            aging.extend(if holds.has_inherited() { Some(0) } else { since }.map(|since| (since, key)));
        });
        let quiet = self.logs.quiet();
        for end in cover.values() {
            due.extend(quiet.to_cover(*end));
        }
        freeing.extend(
            quiet.queue(Queue::Released).iter().take(CheckpointPlanner::freed_max(plan.free_pause)).copied(),
        );
        let uncovered = quiet.queue(Queue::Uncovered);
        oldest = uncovered.first().map_or(oldest, |(since, _)| oldest.min(*since));
        let at_once = if plan.is_short {
            usize::MAX
        } else {
            usize::from(is_new_interval) * INHERITED_AT_ONCE.max(self.logs.count() / 100)
        };
        due.extend(self.checkpoints.due_to_free::<TopicPartition>(now, plan.free_pause, freeing));
        due.extend(inherited.into_iter().take(at_once));
        due.extend(self.checkpoints.due_with_quiet(limits, backlog.fragments(), aging, uncovered));
        drop(quiet);
        // A quiet log leaves the queues, so that the next pass chooses other logs.
        due.iter().for_each(|key| self.logs.wake(*key));
        if !due.is_empty() {
            self.checkpoints_due.extend(due);
            self.checkpoints_due.added.notify();
        }
        // On a full disk the appends stall when their file is full, and producers get an error instead of waiting.
        backlog.limit_fragments(
            (!self.shortage.saves_space()).then(|| oldest + CheckpointPlanner::age_max(limits)),
        );
    }

    /// Finds the address from which a restart has to read each stream, and forgets the removed logs before it.
    fn update_needed_from(&self) {
        let journal = &self.journal;
        let mut needed = journal.streams.settled();
        self.for_each_holds(&mut |holds| {
            for from in holds.uncovered().iter().map(|it| it.from) {
                let stream = &mut needed[usize::from(from.chain().stream)];
                *stream = from.min(*stream);
            }
        });
        for (stream, from) in needed.into_iter().enumerate() {
            let quiet = self.logs.quiet().needed_from(from.chain()).unwrap_or(from);
            journal.streams.chain_mut(stream).advance_needed_from(from.min(quiet));
        }
        self.closed.prune();
    }

    async fn tend_inherited(&mut self, plan: SpacePlan, is_known: bool) -> Result<(), IoError> {
        if !is_known {
            return Ok(());
        }
        self.inherited.release(&plan.free).await?;
        for addresses in plan.deallocate {
            self.inherited.deallocate(addresses).await?;
        }
        if !self.inherited.is_measured() {
            self.inherited.measure().await?;
            self.dir.signals.plan_due.notify();
        }
        let mut is_covered = !self.closed.has_unknown();
        self.for_each_holds(&mut |holds| is_covered &= !holds.has_inherited());
        if is_covered { self.inherited.note_covered().await } else { Ok(()) }
    }

    /// Calls a function with the holds of every log, open or not, except the quiet logs.
    pub(super) fn for_each_holds(&self, visit: &mut dyn FnMut(&Holds)) {
        self.logs.for_each_active(&mut |_, log| visit(log.holds()));
        self.closed.for_each(&mut |log, _| visit(&log.holds()));
    }
}
