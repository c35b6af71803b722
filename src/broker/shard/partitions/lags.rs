//! Answers what waits for the readers of the partitions that this shard leads (`docs/internals/design/tools.md`).
//!
//! A question is answered at once, from the partition's census. If the census needs batches, the answer says so, a task
//! reads them, and the caller asks again. Nothing is read unless somebody asks, and reads from the disk have a budget.

use super::reader::{Found, Reader, Wanted};
use bytes::Bytes;
use ringlog_admin::AbortedTransactions;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, SortedMap, TopicPartition, WorkQueue};
use ringlog_io::TimeSlice;
use ringlog_log::census::{Bounds, Census, Count, READ_BYTES, Read};
use ringlog_metrics::lag::Lag;
use ringlog_metrics::layout::LogPosition;
use ringlog_replica::call::PartitionReply;
use ringlog_shard_replicas::effects::CallOutcome;
use ringlog_shard_replicas::{Partition, Replicas};
use std::cell::RefCell;
use std::rc::Rc;

/// A lag with markers or gaps is counted exactly up to this size.
const COUNTED_BYTES_MAX: u64 = 64 << 20;

/// The rate at which all shards of a broker together may read from the disks, and what one shard may save up.
const BYTES_PER_MS: u64 = 8 << 10;
const SAVED_BYTES_MAX: u64 = 2 * COUNTED_BYTES_MAX;

/// What a read from the disk costs at least, and what a download from the object store costs.
const DISK_READ_BYTES_MIN: usize = 64 << 10;
const DOWNLOAD_BYTES: usize = 8 << 20;

/// Limits the readers whose lag is being counted, and the stretches of all censuses.
const JOBS_MAX: usize = 10_000;
const STRETCHES_MAX: usize = 50_000;

/// What no question has needed for this long is forgotten. The time is above the usual intervals between scrapes.
const TIDY_MS: u64 = 120_000;

/// A finished count waits this long for the question to be repeated.
const ANSWER_MS: u64 = 1000;

/// A partition, and whether its aborted records count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    key: TopicPartition,
    has_aborted: bool,
}

/// What is counted, and from which offset on.
type Question = (Scope, Offset);

/// Counts against the bounds that the log had at the question, so that it ends although the log grows.
#[derive(Clone, Copy)]
struct Job {
    question: Question,
    bounds: Bounds,
}

enum Progress {
    Counting,
    Done { position: LogPosition, at_ms: u64 },
}

/// Changes when records may have gone from the middle of a log.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    epoch: LeaderEpoch,
    /// The end of the segments that compaction has cleaned or that have lost records, and their size.
    gaps_end: Offset,
    sparse_bytes: u64,
}

struct Counted {
    census: Census,
    version: Version,
    /// The census knows the aborts whose markers are below this offset.
    seen_end: Offset,
}

#[derive(Default)]
struct State {
    partitions: SortedMap<Scope, Counted>,
    jobs: SortedMap<Question, Progress>,
    /// The budget is a token bucket, which is full when nothing is spent.
    spent_bytes: u64,
    spent_ms: u64,
    tidied_ms: u64,
    reads_since_tidy: usize,
}

pub struct Lags {
    replicas: Rc<Replicas>,
    reader: Rc<Reader>,
    queue: WorkQueue<Job>,
    state: RefCell<State>,
}

/// A new leader doesn't know yet which records of earlier leaders are committed (KIP-207), so its lag would be too low.
pub(super) fn knows_end(partition: &Partition) -> bool {
    partition.replica().is_serving() && partition.replica().has_committed_epoch_start()
}

impl Lags {
    pub(super) fn new(replicas: &Rc<Replicas>, reader: Rc<Reader>) -> Rc<Self> {
        Rc::new(Lags {
            replicas: replicas.clone(),
            reader,
            queue: WorkQueue::new(1),
            state: RefCell::default(),
        })
    }

    /// A partition's offsets, and the lag of a reader at `committed`. `None` unless this shard leads the partition.
    pub fn position(self: &Rc<Self>, key: TopicPartition, committed: Offset) -> Option<LogPosition> {
        self.position_of(key, committed, false)
    }

    /// Like `position`, but counts aborted records if `has_aborted` is set.
    pub(super) fn position_of(
        self: &Rc<Self>,
        key: TopicPartition,
        committed: Offset,
        has_aborted: bool,
    ) -> Option<LogPosition> {
        self.replicas.with(key, |it| knows_end(it).then(|| self.answer(it, committed, has_aborted)))?
    }

    /// Answers the field `LagFrom` of ListOffsets.
    pub(super) fn list(self: &Rc<Self>, partition: &Partition, committed: &[Offset]) -> CallOutcome {
        if !knows_end(partition) {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        let lags =
            committed.iter().map(|at| ringlog_admin::lag::encode(&self.answer(partition, *at, false), *at));
        Ok(Some(PartitionReply::Lag { error: ErrorCode::None, lags: lags.collect() }))
    }

    fn answer(self: &Rc<Self>, partition: &Partition, committed: Offset, has_aborted: bool) -> LogPosition {
        let (log, now_ms) = (partition.replica().log(), self.replicas.node().now().mono_ms);
        let (start, stable, end) = (log.earliest(), log.last_stable_offset(), log.high_watermark());
        if committed.max(start) >= end {
            let write_rate = partition.write_rate(now_ms);
            return LogPosition { start, stable, end, waited_ms: 0, write_rate, lag: Some(Lag::NONE) };
        }
        let scope = Scope { key: partition.key(), has_aborted };
        let (question, state) = ((scope, committed), &mut *self.state.borrow_mut());
        state.tidy_if_due(now_ms);
        let counted = self.counted(state, partition, scope);
        let dense_from = self.replicas.dense_from(partition);
        let bounds = Bounds { start, stable, end, dense_from, counted_bytes_max: COUNTED_BYTES_MAX };
        let mut count = counted.census.count(committed, bounds, self.replicas.node().world().wall_ms());
        match (state.jobs.remove(&question), &count.next_read) {
            (Some(Progress::Done { position, at_ms }), Some(_)) if now_ms - at_ms <= ANSWER_MS => {
                return position;
            }
            (Some(Progress::Counting), _) => _ = state.jobs.insert(question, Progress::Counting),
            (_, Some(_)) if state.jobs.len() < JOBS_MAX => {
                state.jobs.insert(question, Progress::Counting);
                self.push(Job { question, bounds });
            }
            _ => {}
        }
        count.lag.is_counting = count.next_read.is_some() && state.jobs.contains_key(&question);
        self.describe(partition, bounds, &count)
    }

    /// Adds what the leader has seen itself. It knows when recent records arrived, which their timestamps needn't tell.
    fn describe(&self, partition: &Partition, bounds: Bounds, count: &Count) -> LogPosition {
        let (now_ms, mut lag) = (self.replicas.node().now().mono_ms, count.lag);
        let since = partition.waiting_since(count.first, now_ms).filter(|_| lag.records > 0);
        let seen_ms = since.map_or(0, |it| now_ms.saturating_sub(it.ms));
        if !lag.is_age_known {
            lag.age_ms = seen_ms;
        }
        let waited_ms =
            if since.is_some_and(|it| it.is_at_least) { seen_ms.max(lag.age_ms) } else { seen_ms };
        let Bounds { start, stable, end, .. } = bounds;
        LogPosition {
            start,
            stable,
            end,
            waited_ms,
            write_rate: partition.write_rate(now_ms),
            lag: Some(lag),
        }
    }

    /// The census of a partition, without what has changed since it was read.
    fn counted<'a>(&self, state: &'a mut State, partition: &Partition, scope: Scope) -> &'a mut Counted {
        let (key, log, logs) = (partition.key(), partition.replica().log(), self.replicas.reader());
        let marks = logs.marks(key);
        let mut version =
            Version { epoch: log.epoch(), gaps_end: marks.first_dirty.max(marks.lost_end), sparse_bytes: 0 };
        if version.gaps_end > log.log_start() {
            let cleaned = logs
                .segments_after(key, log.log_start())
                .into_iter()
                .filter(|(_, it)| it.next_offset <= version.gaps_end);
            version.sparse_bytes = cleaned.map(|(_, it)| it.bytes).sum();
        }
        let new = || Counted { census: Census::default(), version, seen_end: log.log_end() };
        let counted = state.partitions.entry(scope).or_insert_with(new);
        if counted.version.epoch != version.epoch {
            *counted = new();
        } else if counted.version != version {
            counted.census.forget(0..version.gaps_end);
        }
        let aborted = log.producers().transactions().aborted(counted.seen_end, Offset::MAX);
        if let Some(first) = aborted.map(|it| it.first_offset).min() {
            counted.census.forget(first..Offset::MAX);
        }
        counted.version = version;
        counted.seen_end = log.log_end();
        counted
    }

    fn push(self: &Rc<Self>, job: Job) {
        self.queue.push(job, || self.replicas.node().world().spawn(self.clone().counting_task()));
    }

    /// Lets the jobs take turns, one read at a time, until all have ended.
    async fn counting_task(self: Rc<Self>) {
        let world = self.replicas.node().world();
        let slice = TimeSlice::begin(world);
        loop {
            slice.yield_if_over(world).await;
            let Some(job) = self.queue.pop() else { return };
            let (key, next) = (job.question.0.key, self.count(job));
            let Some((read, version)) = next.and_then(|(count, version)| Some((count.next_read?, version)))
            else {
                self.finish(job);
                continue;
            };
            let is_stored = self.replicas.with(key, |it| read.offsets.start < it.replica().log().log_start());
            if is_stored == Some(false) {
                self.step(job, read, version).await;
            } else if self.spend(DOWNLOAD_BYTES) {
                // A slow object store must not hold up the other jobs.
                let this = self.clone();
                world.spawn(async move { this.step(job, read, version).await });
            } else {
                self.finish(job);
            }
        }
    }

    /// `None` if this shard no longer leads the partition.
    fn count(&self, Job { question: (scope, committed), bounds }: Job) -> Option<(Count, Version)> {
        let (table, state) = (self.replicas.all(), &mut *self.state.borrow_mut());
        let counted =
            self.counted(state, table.get(&scope.key).filter(|it| it.replica().is_serving())?, scope);
        Some((
            counted.census.count(committed, bounds, self.replicas.node().world().wall_ms()),
            counted.version,
        ))
    }

    async fn step(self: &Rc<Self>, job: Job, read: Read, version: Version) {
        if self.read(job.question.0, read, version).await.is_some() {
            self.push(job);
        } else {
            self.finish(job);
        }
    }

    /// Adds batches to a census. `None` if they can't be read now. The next question tries again.
    async fn read(
        &self,
        scope @ Scope { key, has_aborted }: Scope,
        Read { offsets, bytes_max }: Read,
        version: Version,
    ) -> Option<()> {
        let wanted = Wanted { offsets, max_bytes: bytes_max, first_whole: true, read_committed: false };
        let earliest = self.replicas.with(key, |it| it.replica().log().earliest())?;
        if wanted.offsets.start < earliest {
            return None;
        }
        let mut plan = self.reader.wait_and_plan(key, &wanted).await.ok()?;
        let (downloaded, from_disk) = (std::mem::take(&mut plan.aborted), plan.needs_disk().then_some(key));
        if from_disk.is_some() && !self.spend(plan.bytes.clamp(DISK_READ_BYTES_MIN, READ_BYTES)) {
            return None;
        }
        let reader = self.reader.clone();
        let run = async move { reader.run(key, plan, usize::MAX).await };
        let found = self.reader.unless_stalled(Vec::from_iter(from_disk), run).await.ok()?.ok()?;

        let (table, state) = (self.replicas.all(), &mut *self.state.borrow_mut());
        let partition = table.get(&key).filter(|it| it.replica().is_serving())?;
        state.reads_since_tidy += 1;
        state.tidy_if_due(self.replicas.node().now().mono_ms);
        let census =
            &mut Some(self.counted(state, partition, scope)).filter(|it| it.version == version)?.census;
        match found {
            Found::Batches(mut pieces) => {
                let batches: Bytes =
                    if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() };
                let (_, last) = ringlog_wire::batch::iter_batches(&batches).last()?;
                // A transaction may have been aborted during the read.
                let transactions = partition.replica().log().producers().transactions();
                let local = transactions.aborted(wanted.offsets.start, last.last_offset() + 1);
                let local = local.map(|it| (it.producer_id.0, it.first_offset));
                let mut aborted = AbortedTransactions::new(
                    local.chain(downloaded.iter().map(|it| (it.producer.0, it.first_offset))),
                );
                census
                    .add(&wanted.offsets, &batches, &mut |meta, batch| {
                        !has_aborted && aborted.has(meta, batch)
                    })
                    .then_some(())
            }
            Found::Absent(gap) if !gap.is_empty() => {
                census.add_absent(gap.start..gap.end.min(wanted.offsets.end));
                Some(())
            }
            Found::Absent(_) | Found::TooLarge(_) => None,
        }
    }

    fn finish(&self, job: Job) {
        let at_ms = self.replicas.node().now().mono_ms;
        let describe =
            |(count, _)| self.replicas.with(job.question.0.key, |it| self.describe(it, job.bounds, &count));
        let position = self.count(job).and_then(describe);
        let jobs = &mut self.state.borrow_mut().jobs;
        match position {
            Some(position) => jobs.insert(job.question, Progress::Done { position, at_ms }),
            None => jobs.remove(&job.question),
        };
    }

    /// Takes bytes from the budget, if it has them.
    fn spend(&self, bytes: usize) -> bool {
        let (node, state) = (self.replicas.node(), &mut *self.state.borrow_mut());
        let now_ms = node.now().mono_ms;
        let earned = (now_ms - state.spent_ms).saturating_mul(BYTES_PER_MS) / u64::from(node.owners());
        state.spent_bytes = state.spent_bytes.saturating_sub(earned);
        state.spent_ms = now_ms;
        let has_them = state.spent_bytes + bytes as u64 <= SAVED_BYTES_MAX;
        if has_them {
            state.spent_bytes += bytes as u64;
        }
        has_them
    }
}

impl State {
    fn tidy_if_due(&mut self, now_ms: u64) {
        if now_ms - self.tidied_ms < TIDY_MS && self.reads_since_tidy < STRETCHES_MAX {
            return;
        }
        self.tidied_ms = now_ms;
        self.reads_since_tidy = 0;
        self.jobs.retain(|_, it| matches!(it, Progress::Counting));
        let mut room = STRETCHES_MAX;
        self.partitions.retain(|_, it| {
            it.census.tidy();
            let fits = (1..=room).contains(&it.census.stretches());
            if fits {
                room -= it.census.stretches();
            }
            fits
        });
    }
}
