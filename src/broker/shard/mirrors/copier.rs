//! The partitions of one mirror that this shard leads. The copier finds their leaders at the source, and has one task
//! fetch from each of these brokers (`link`).

use super::entries::{Entries, Entry, Lane};
use super::link::{Link, Work};
use super::source::Source;
use ringlog_admin::topology::Leader;
use ringlog_base::notify::Notify;
use ringlog_base::{
    Call, LeaderEpoch, Offset, PartitionIndex, ProducerId, ShardId, SortedMap, SortedSet, TokenBucket,
    TopicPartition,
};
use ringlog_cluster::{ClusterState, Command, Mirror, MirrorCommand, MirrorSource, Phase, owner_shard};
use ringlog_metrics::condition::{Condition, PartitionNames};
use ringlog_mirror::call::{PartitionReport, TRANSACTIONS_MAX};
use ringlog_mirror::{
    Backlogs, CopyRules, LaneLoads, LocalLog, Position, Problem, SourceView, Step, Wanted, lag_of_complete,
};
use ringlog_replica::call::{MarkOp, PartitionOp};
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_context::log_access::MirrorLog;
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::Backpressure;
use ringlog_wire::Str;
use ringlog_wire::batch::EndMarker;
use ringlog_wire::generated::fetch_response::PartitionData;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// A throttle is reported for this long after a pause.
const THROTTLE_MEMORY: Duration = Duration::from_secs(10);

/// The pause of a partition after its first error, and after many.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A problem is logged when it has lasted for this many attempts, which is about six seconds.
const FAILURES_LOGGED: u32 = 8;

/// A partition that waits for its uploads has a problem only after this time.
const STALLED_MS: i64 = 30_000;

const UNCOMPACTABLE: &str = "the copy can't be compacted, because a batch can't be read here; `ringlog mirror verify` finds the batch";

pub(super) struct Copier {
    node: Rc<NodeContext>,
    logs: Rc<dyn MirrorLog>,
    name: Str,
    /// The source's settings and cluster ID, with which the tasks were started.
    source: (MirrorSource, String),
    entries: RefCell<Entries>,
    /// The partitions that had records in their last fetch, if that fetch was slow.
    busy: RefCell<SortedSet<TopicPartition>>,
    budget: RefCell<TokenBucket>,
    backlogs: RefCell<Backlogs>,
    /// When the throttle last made a fetch pause.
    throttled_at: Cell<Option<Duration>>,
    /// Notified when a partition needs a lookup, or the copier has ended.
    lookup_due: Notify,
    /// Whether a partition waits for something that the metadata doesn't announce: for its leader to serve, or for markers.
    must_reconcile: Cell<bool>,
    is_ended: Cell<bool>,
}

impl Copier {
    pub(super) fn start(
        node: &Rc<NodeContext>,
        mirror: &Mirror,
        logs: Rc<dyn MirrorLog>,
        room: Backpressure,
    ) -> Rc<Self> {
        let (entries, busy, lookup_due, is_ended) = Default::default();
        let (name, source) = (mirror.name.clone(), (mirror.source.clone(), mirror.source_cluster.clone()));
        let copier = Rc::new(Copier {
            node: node.clone(),
            logs,
            name,
            source,
            entries,
            busy,
            backlogs: RefCell::default(),
            throttled_at: Cell::default(),
            budget: RefCell::new(TokenBucket::empty(Duration::from_secs(1))),
            lookup_due,
            must_reconcile: Cell::new(true),
            is_ended,
        });
        node.world().spawn(copier.clone().lookup_task(Source::new(node, mirror), room));
        copier
    }

    pub(super) fn works_for(&self, mirror: &Mirror) -> bool {
        self.source.0 == mirror.source && self.source.1 == mirror.source_cluster
    }

    /// Ends the tasks. They append nothing more.
    pub(super) fn end(&self) {
        self.is_ended.set(true);
        self.entries.borrow_mut().take_all();
        self.lookup_due.notify();
    }

    pub(super) fn name(&self) -> &Str {
        &self.name
    }

    pub(super) fn must_reconcile(&self) -> bool {
        self.must_reconcile.get()
    }

    /// Takes over the partitions that this shard leads now, and drops the others.
    pub(super) fn reconcile(self: &Rc<Self>, cluster: &ClusterState) {
        self.must_reconcile.set(false);
        let mut entries = self.entries.borrow_mut();
        let mut known = entries.take_all();
        for (topic, mirrored) in
            cluster.topics_of_mirror(&self.name).filter(|(_, it)| !it.phase.is_promoted())
        {
            for ((index, partition), entry) in (0..).zip(&mirrored.partitions).zip(&topic.partitions) {
                let key = TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
                let is_here = entry.leader == self.node.id()
                    && owner_shard(key, self.node.owners()) == self.node.shard_id();
                if !is_here || self.logs.led(key).is_none_or(|log| log.leader_epoch != entry.leader_epoch) {
                    self.must_reconcile.update(|must| must || is_here);
                    continue;
                }
                let known = known.remove(&key).filter(|it| it.leader_epoch == entry.leader_epoch);
                let mut entry = known
                    .unwrap_or_else(|| Entry::new(&topic.name, entry.leader_epoch, self.logs.newest_ms(key)));
                let (skips_deleted, tombstones_after_ms) =
                    (mirrored.skips_deleted, mirrored.tombstones_after_ms);
                let delays_start = mirrored.phase == Phase::Copying && topic.name.ends_with("-repartition");
                entry.rules = CopyRules {
                    backlog_end: partition.backlog_end,
                    skips_deleted,
                    delays_start,
                    tombstones_after_ms,
                };
                entry.stop = partition.stop.clone().map(Problem::stop);
                let is_active = mirrored.phase.is_fetching() && partition.stop.is_none();
                if std::mem::replace(&mut entry.is_active, is_active) && !is_active {
                    (entry.source, entry.paused_until, entry.failures, entry.problem) =
                        (None, Duration::ZERO, 0, None);
                }
                if entry.is_active && entry.source.is_none() {
                    self.lookup_due.notify();
                }
                let is_closing = matches!(mirrored.phase, Phase::Closing { .. });
                self.must_reconcile.update(|must| must || is_closing);
                if is_closing && !entry.is_aborting && !self.logs.open_transactions(key, 1).is_empty() {
                    entry.is_aborting = true;
                    self.node.world().spawn(self.clone().abort_transactions(key));
                }
                entries.insert(key, entry);
            }
        }
    }

    /// Aborts the source's open transactions, which no coordinator here knows. Consumers with `read_committed` would
    /// wait for them for ever.
    async fn abort_transactions(self: Rc<Self>, key: TopicPartition) {
        // Once the topic is promoted, open transactions belong to this cluster's producers.
        let is_closing = self.node.view().read().read_only(key.topic).is_some();
        let open = self.logs.open_transactions(key, if is_closing { usize::MAX } else { 0 });
        let aborts = open.into_iter().map(|producer| {
            let marker = EndMarker { committed: false, coordinator_epoch: producer.coordinator_epoch.max(0) };
            let op =
                MarkOp { producer_id: producer.id, producer_epoch: producer.epoch, marker, raised: false };
            self.node.call_here(Call { partition: key, op: PartitionOp::Mark(op) })
        });
        // `reconcile` tries again if a marker has failed.
        ringlog_base::join_all(aborts).await;
        self.with(key, |entry| entry.is_aborting = false);
    }

    fn with<T>(&self, key: TopicPartition, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.entries.borrow_mut().get_mut(key).map(change)
    }

    /// Finds the source's leaders of the partitions that lack one, and starts their links.
    async fn lookup_task(self: Rc<Self>, mut source: Source, room: Backpressure) {
        let world = self.node.world();
        while !self.is_ended.get() {
            let lacking =
                |entry: &Entry| (entry.is_active && entry.source.is_none()).then_some(entry.paused_until);
            let (now, due) = (world.mono(), self.entries.borrow().all().values().filter_map(lacking).min());
            match due {
                None => self.lookup_due.notified().await,
                Some(due) if due > now => drop(self.node.within(due - now, self.lookup_due.notified()).await),
                Some(_) => {
                    let is_due = |entry: &Entry| lacking(entry).is_some_and(|due| due <= now);
                    let keys = self.entries.borrow().keys_where(&is_due);
                    let mut topics: Vec<_> = keys.iter().map(|key| key.topic).collect();
                    topics.dedup();
                    let view = source.view_of(&topics).await;
                    for key in keys {
                        let Some(broker) = self.route(key, view.as_ref()) else { continue };
                        let lane = Lane { broker, index: 0 };
                        if self.entries.borrow_mut().join(lane, key) {
                            Link::start(self.clone(), source.fork(), lane, room.clone());
                        }
                    }
                    // The next lookup goes to another broker, which may know better.
                    source.disconnect(None);
                    world.sleep(PAUSE_MIN).await;
                }
            }
        }
    }

    /// Gives a partition its leader at the source, and returns that broker.
    fn route(&self, key: TopicPartition, view: Result<&SourceView, &Problem>) -> Option<i32> {
        let (name, last_epoch) =
            (self.with(key, |entry| entry.name.clone())?, self.logs.led(key)?.last_epoch);
        // A leader that was replaced may not know it yet, and lacks its successor's records.
        let checked = |source: Leader| match source.epoch < last_epoch {
            false => Ok(source),
            true => Err(Problem::passing(format!(
                "the source is in leader epoch {}, but has sent records of epoch {}; it may have been restored from a backup",
                source.epoch.0, last_epoch.0
            ))),
        };
        match view.map_err(Clone::clone).and_then(|view| view.leader(&name, key)).and_then(checked) {
            Ok(source) => {
                self.with(key, |entry| (entry.source, entry.lane) = (Some(source), 0)).map(|()| source.id)
            }
            Err(problem) => {
                self.fail(key, problem);
                None
            }
        }
    }

    /// Pauses a partition, after which its leader at the source is looked up again.
    pub(super) fn fail(&self, key: TopicPartition, problem: Problem) {
        let now = self.node.world().mono();
        let failures = self.with(key, |entry| {
            entry.paused_until = now + PAUSE_MAX.min(PAUSE_MIN * (1 << entry.failures.min(8)));
            (entry.source, entry.problem) = (None, Some(problem.clone()));
            entry.failures = entry.failures.saturating_add(1);
            entry.failures
        });
        if failures == Some(FAILURES_LOGGED)
            && let Some(suppressed) = self.node.may_log("mirror fetch")
        {
            let (mirror, partition, why) = (self.name.as_str(), self.node.name_of(key), problem.text);
            tracing::warn!(mirror, %partition, why, suppressed, "a mirrored partition can't fetch from its source");
        }
        self.lookup_due.notify();
    }

    /// Pauses all partitions of a link that has failed.
    pub(super) fn fail_link(&self, lane: Lane, problem: &Problem) {
        let keys = self.entries.borrow().keys_where(&|it| it.is_in(lane));
        keys.into_iter().for_each(|key| self.fail(key, problem.clone()));
    }

    /// Notes which partitions of a lane are `busy`, and moves some of them to other lanes. Returns the lanes that
    /// need a link.
    pub(super) fn spread(&self, lane: Lane, busy: &SortedSet<TopicPartition>) -> Vec<Lane> {
        let (mut entries, mut all_busy) = (self.entries.borrow_mut(), self.busy.borrow_mut());
        all_busy
            .retain(|key| entries.all().get(key).is_some_and(|it| it.source.is_some() && !it.is_in(lane)));
        if busy.is_empty() {
            return Vec::new();
        }
        all_busy.extend(busy);
        let (mut loads, mut new) = (LaneLoads::new(self.node.owners()), Vec::new());
        for (key, entry) in entries.all().iter().filter(|(_, it)| it.is_in(Lane { index: it.lane, ..lane })) {
            loads.add(entry.lane, all_busy.contains(key));
        }
        for &key in busy {
            if entries.all().get(&key).is_some_and(|it| it.is_in(lane))
                && let Some(index) = loads.relieve(lane.index)
            {
                entries.get_mut(key).expect("the entry was just found").lane = index;
                new.extend(Some(Lane { index, ..lane }).filter(|to| entries.join(*to, key)));
            }
        }
        new
    }

    /// Lets the partitions of a lane return to the first lane of their leaders.
    pub(super) fn dissolve(&self, lane: Lane) {
        let keys = self.entries.borrow().keys_where(&|it| it.is_in(lane));
        keys.into_iter().for_each(|key| _ = self.with(key, |entry| entry.source = None));
        self.lookup_due.notify();
    }

    /// A backlog may be larger than the disks, so it is copied no faster than it is uploaded. Later records don't wait,
    /// because a standby must stay current while its store is away.
    fn awaits_uploads(&self, key: TopicPartition, entry: &Entry, log: &LocalLog) -> bool {
        log.end < entry.rules.backlog_end && self.logs.awaits_uploads(key)
    }

    /// What a partition fetches next, and its log. `None` while it waits for its followers, its disk or its uploads.
    fn next_fetch(&self, key: TopicPartition, entry: &Entry) -> Option<(Wanted, LocalLog)> {
        let log = self
            .logs
            .copying(key)
            .filter(|log| log.leader_epoch == entry.leader_epoch && self.logs.has_room(key))?;
        let source =
            entry.source.filter(|_| !self.awaits_uploads(key, entry, &log) && entry.copy.may_fetch(&log))?;
        let (position, is_behind) = (entry.copy.position(&log), entry.copy.is_behind(&log));
        Some((Wanted { name: entry.name.clone(), position, leader_epoch: source.epoch, is_behind }, log))
    }

    /// Brings the work of a link up to date. Returns false if the link has to end, because no partition needs it.
    pub(super) fn update(&self, lane: Lane, work: &mut Work) -> bool {
        if self.is_ended.get() {
            return false;
        }
        let Work { wanted, awake, changed, has_waiting } = work;
        awake.extend(self.entries.borrow_mut().take_arrivals(lane));
        let (entries, mut starts) = (self.entries.borrow(), Vec::new());
        *has_waiting = false;
        awake.retain(|&key| {
            let entry = entries.all().get(&key).filter(|it| it.is_in(lane));
            if entry.is_some_and(Entry::is_quiet) {
                return false;
            }
            changed.insert(key);
            if let Some((entry, (next, log))) = entry.and_then(|it| Some(it).zip(self.next_fetch(key, it))) {
                starts
                    .extend(Some((key, entry.copy.source_start(entry.rules))).filter(|it| it.1 > log.start));
                wanted.insert(key, next);
            } else {
                *has_waiting |= entry.is_some();
                wanted.remove(&key);
            }
            entry.is_some()
        });
        drop(entries);
        starts.into_iter().for_each(|(key, start)| self.logs.move_start(key, start));
        let is_needed = *has_waiting || !wanted.is_empty();
        if !is_needed {
            self.entries.borrow_mut().end_lane(lane);
        }
        is_needed
    }

    /// Lets the state of a partition judge an answer, unless the partition has moved on since it asked.
    fn judge(
        &self,
        key: TopicPartition,
        asked: Position,
        judge: impl FnOnce(&mut Entry, &LocalLog) -> Step,
    ) -> Option<Step> {
        let log = self.logs.copying(key)?;
        let step = self.with(key, |entry| {
            let is_current = entry.is_active
                && entry.leader_epoch == log.leader_epoch
                && entry.copy.position(&log) == asked;
            is_current.then(|| judge(entry, &log))
        })??;
        match step {
            Step::Restart(at) => self.restart(key, &log, at),
            Step::Retry(problem) => self.fail(key, problem),
            Step::Stop(reason) => self.stop(key, log.leader_epoch, reason),
            Step::Append(_) | Step::LookUpRange => return Some(step),
        }
        None
    }

    /// Takes the source's answer for a partition. Returns `Append` or `LookUpRange` if the link has to do that.
    pub(super) fn take(
        &self,
        key: TopicPartition,
        asked: Position,
        data: &PartitionData,
        at_ms: i64,
    ) -> Option<Step> {
        self.judge(key, asked, |entry, log| {
            let step = entry.copy.take(data, log, entry.rules, at_ms);
            if matches!(step, Step::Append(_)) {
                (entry.answered_ms, entry.failures, entry.problem) = (at_ms, 0, None);
            }
            step
        })
    }

    /// Takes the source's first offset and its high watermark.
    pub(super) fn take_range(&self, key: TopicPartition, asked: Position, (start, end): (Offset, Offset)) {
        self.judge(key, asked, |entry, log| entry.copy.take_range(start, end, log));
    }

    /// Marks the partitions that a response left out as complete at `at_ms`. `answered` must be sorted. A partition that is
    /// behind isn't marked, because the source also leaves out partitions whose records aren't ready.
    pub(super) fn confirm(&self, lane: Lane, work: &Work, answered: &[TopicPartition], at_ms: i64) {
        // An answered partition may have new records, so it must wake up before the lane's time advances.
        answered.iter().for_each(|key| _ = self.with(*key, |_| ()));
        self.entries.borrow_mut().confirm(lane, at_ms);
        for (key, asked) in
            work.awake_wanted().filter(|(key, it)| !it.is_behind && answered.binary_search(key).is_err())
        {
            let Some(log) = self.logs.led(key) else { continue };
            let is_quiet = self.with(key, |entry| {
                entry.copy.confirm(&log, at_ms);
                entry.is_in(lane)
                    && entry.problem.is_none()
                    && entry.copy.is_settled(&log, entry.rules)
                    && self.next_fetch(key, entry).is_some_and(|(next, _)| next == *asked)
            });
            if is_quiet == Some(true) {
                self.entries.borrow_mut().set_quiet(lane, key);
            }
        }
    }

    pub(super) fn logs(&self) -> &dyn MirrorLog {
        &*self.logs
    }

    fn restart(&self, key: TopicPartition, log: &LocalLog, at: Offset) {
        if log.end > 0
            && let Some(suppressed) = self.node.may_log("mirror skips")
        {
            let (mirror, partition) = (self.name.as_str(), self.node.name_of(key));
            let what =
                "the source has deleted records before they were copied; the copy begins again after them";
            tracing::warn!(mirror, %partition, from = log.end, upto = at, suppressed, "{what}");
        }
        self.logs.restart(key, at);
    }

    /// Has the metadata stop a partition. If that fails, the partition fetches again and finds the same reason.
    fn stop(&self, partition: TopicPartition, leader_epoch: LeaderEpoch, reason: String) {
        if let Some(suppressed) = self.node.may_log("mirror stops") {
            let (mirror, partition) = (self.name.as_str(), self.node.name_of(partition));
            tracing::error!(mirror, %partition, reason, suppressed, "a mirrored partition stops");
        }
        self.with(partition, |entry| entry.failures = FAILURES_LOGGED);
        self.fail(partition, Problem::stop(reason.clone()));
        let (node, command) = (self.node.clone(), MirrorCommand::Stop { partition, leader_epoch, reason });
        self.node.world().spawn(async move { drop(node.command(vec![Command::Mirror(command)]).await) });
    }

    /// The throttle in bytes per second, if the mirror has one.
    pub(super) fn rate(&self) -> Option<u64> {
        self.node
            .view()
            .read()
            .mirror(&self.name)
            .map(|it| it.rules.bytes_per_second)
            .filter(|rate| *rate > 0)
    }

    /// How long fetches must pause for the throttle.
    pub(super) fn pause(&self) -> Duration {
        self.rate().map_or(Duration::ZERO, |rate| {
            let now = self.node.world().mono();
            let pause = self.budget.borrow_mut().pause(rate as f64, now);
            if !pause.is_zero() {
                self.throttled_at.set(Some(now));
            }
            pause
        })
    }

    /// Counts bytes that any shard of this broker has fetched.
    pub(super) fn spend(&self, bytes: usize, backlog: Option<ShardId>) {
        if let Some(shard) = backlog {
            self.backlogs.borrow_mut().note(shard, self.node.world().mono());
        }
        if let Some(rate) = self.rate() {
            self.budget.borrow_mut().take(bytes as f64, rate as f64, self.node.world().mono());
        }
    }

    /// The most bytes that the throttle allows in one fetch, if the mirror has a throttle.
    pub(super) fn throttled_bytes(&self) -> Option<usize> {
        let bytes = self.backlogs.borrow().fetch_bytes(self.rate()?, self.node.world().mono());
        Some(usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    pub(super) fn links(&self) -> usize {
        self.entries.borrow().lanes()
    }

    /// The partitions that have stopped or keep failing, by reason, and the lag of those that fetch.
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let (mut faults, mut records) = (SortedMap::<_, PartitionNames>::new(), 0);
        let mut lag_ms = self.quiet_lag_ms().unsigned_abs();
        for report in self.awake_reports() {
            let entries = self.entries.borrow();
            let entry = &entries.all()[&report.partition];
            if let Some(Problem { is_stop, text }) = report.problem.clone()
                && (entry.stop.is_some() || entry.failures >= FAILURES_LOGGED)
            {
                faults.entry((!is_stop, text)).or_default().add(&entry.name, report.partition.partition.0);
            } else if entry.is_active {
                records += report.lag().map_or(0, i64::unsigned_abs);
                lag_ms = lag_ms.max(report.lag_ms.try_into().unwrap_or(0));
            }
        }
        let fault = |((is_passing, why), names): ((bool, String), PartitionNames)| Condition::MirrorFault {
            mirror: self.name.to_string(),
            subject: names.to_string(),
            why,
            is_stop: !is_passing,
        };
        let lag = Condition::MirrorLag { mirror: self.name.to_string(), records, lag_ms };
        let is_throttled =
            self.throttled_at.get().is_some_and(|at| self.node.world().mono() < at + THROTTLE_MEMORY);
        let rate = self.rate().filter(|_| is_throttled);
        let throttle = rate.map(|rate| Condition::MirrorThrottled { mirror: self.name.to_string(), rate });
        faults
            .into_iter()
            .take(LISTED_MAX)
            .map(fault)
            .chain((lag_ms > 0).then_some(lag))
            .chain(throttle)
            .collect()
    }

    /// The largest `PartitionReport::lag_ms` of the quiet partitions. They have no problem and lack no record.
    pub(super) fn quiet_lag_ms(&self) -> i64 {
        let oldest_ms = self.entries.borrow().oldest_confirmed_ms();
        oldest_ms.map_or(0, |at_ms| lag_of_complete(at_ms, self.node.world().wall_ms()))
    }

    pub(super) fn awake_reports(&self) -> Vec<PartitionReport> {
        self.report(&mut self.entries.borrow().awake(), &mut Vec::new())
    }

    /// Reports on all partitions. A quiet partition whose log has changed, for example by a repair, wakes up here.
    pub(super) fn reports(&self) -> Vec<PartitionReport> {
        let (mut entries, mut changed) = (self.entries.borrow_mut(), Vec::new());
        entries.update_quiet();
        let reports = self.report(&mut entries.all().iter(), &mut changed);
        changed.into_iter().for_each(|key| _ = entries.get_mut(key));
        reports
    }

    /// Adds the quiet partitions whose logs have changed to `changed`.
    fn report(
        &self,
        entries: &mut dyn Iterator<Item = (&TopicPartition, &Entry)>,
        changed: &mut Vec<TopicPartition>,
    ) -> Vec<PartitionReport> {
        let now_ms = self.node.world().wall_ms();
        let report = |(&partition, entry): (&TopicPartition, &Entry)| {
            let (log, copy) = (self.logs.led(partition), &entry.copy);
            if entry.is_quiet() && log.as_ref().is_none_or(|log| !copy.is_settled(log, entry.rules)) {
                changed.push(partition);
            }
            let log = log.filter(|log| log.leader_epoch == entry.leader_epoch)?;
            let open = self.logs.open_transactions(partition, TRANSACTIONS_MAX);
            let is_stalled = now_ms.saturating_sub(entry.answered_ms) > STALLED_MS;
            let waiting = (is_stalled && self.awaits_uploads(partition, entry, &log))
                .then(|| Problem::passing("the copy waits for its uploads to the object store"));
            let is_uncompactable =
                log.tombstone_retention_ms.is_some() && self.logs.is_uncompactable(partition);
            let undecodable = is_uncompactable.then(|| Problem::passing(UNCOMPACTABLE));
            Some(PartitionReport {
                partition,
                leader_epoch: log.leader_epoch,
                log_end: log.end,
                replicated_end: log.replicated_end,
                source_end: copy.source_end().filter(|_| entry.is_active).unwrap_or(-1),
                lag_ms: copy.lag_ms(&log, now_ms).unwrap_or(-1),
                tombstones_after_ms: copy.tombstones_after_ms(&log, entry.rules, now_ms),
                last_producer: copy.last_producer().unwrap_or(ProducerId::NONE),
                open_transactions: open.iter().map(|producer| producer.id).collect(),
                problem: entry.stop.clone().or_else(|| entry.problem.clone()).or(waiting).or(undecodable),
            })
        };
        // A leader that gets no metadata stops serving, and has no report then.
        let note_missing = |report: &Option<_>| self.must_reconcile.update(|must| must || report.is_none());
        entries.map(report).inspect(note_missing).flatten().collect()
    }
}
