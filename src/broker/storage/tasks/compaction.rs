//! Log compaction in the background: one log at a time, the dirtiest first.
//!
//! `ringlog_log::compact` decides which segments are compacted and which records stay. This module reads and writes the
//! segments, in small steps. A run may end early, because of a crash or because the partition is deleted. That does no
//! harm: the segments that were replaced are valid, and the next run starts again at the same dirty point.

use super::compaction_pace::CompactionPace;
use crate::files::StorageError;
use crate::journal::Journal;
use crate::log::{
    CompactedSegment, CompactionReader, CompactionSource, CompactionWriter, LogState, Work, plan_compaction,
    remove_unfinished, roll_due_ms,
};
use crate::state::{Dir, DiskState, DueLogs, Engine, OpenLogs, Repairs, StorageEvent, Ticket};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::digest::DigestKey;
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{IoError, resize_work_memory};
use ringlog_log::compact::{
    BatchAction, BatchDecision, BatchFilter, CompactionPlan, CompactionPolicy, FilteredBatch, OffsetMap,
    OffsetMapBuilder, needs_new_segment,
};
use ringlog_log::plan::Queue;
use ringlog_log::scheduler::Step;
use ringlog_wire::batch::{
    BatchMeta, BatchRewriter, EndMarker, KeyReader, KeyedRecord, window_bytes, without_records,
};
use std::rc::Rc;
use std::time::Duration;

/// How long a run waits for the checkpoint that it needs.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);
/// A run is short if the rate allows one reading of its segments in this time, and if they have at most this size.
const SHORT_RUN_SECONDS: u64 = 8;
const SHORT_RUN_BYTES_MAX: u64 = 1 << 30;

/// The keys of this many records are looked up together.
const LOOKUPS_AT_ONCE: usize = 32;

/// Why a run ended early.
enum CompactionError {
    /// The partition is gone or no longer compacted, or the broker stops.
    Stopped,
    /// A segment can't be read, or is damaged.
    Read(StorageError),
    /// The new segment can't be written.
    Write(StorageError),
}

impl From<StorageError> for CompactionError {
    fn from(error: StorageError) -> Self {
        CompactionError::Read(error)
    }
}

/// One compaction run of one log.
struct CompactionRun<'a> {
    task: &'a Compactor,
    key: TopicPartition,
    plan: CompactionPlan,
    policy: CompactionPolicy,
    digest: DigestKey,
    pace: CompactionPace<'a>,
    /// The memory for the current batch.
    memory: WorkMemory,
}

type DueLog = (TopicPartition, CompactionPlan, CompactionPolicy);

/// Chooses the logs to compact.
pub(super) struct Compactor {
    pub(super) dir: Rc<Dir>,
    pub(super) journal: Rc<Journal>,
    pub(super) logs: Rc<OpenLogs>,
    pub(super) checkpoints_due: Rc<DueLogs>,
    pub(super) disk: Rc<DiskState>,
    pub(super) repairs: Rc<Repairs>,
    /// The shard's place in the queue for long runs, while one is due.
    long_ticket: Option<Ticket>,
}

impl Compactor {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, logs, checkpoints_due, disk, repairs, .. } = engine.clone();
        Compactor { dir, journal, logs, checkpoints_due, disk, repairs, long_ticket: None }
    }

    /// Compacts logs until the shard ends.
    pub(super) async fn compaction_task(mut self) {
        let pause = self.dir.conf.cleaner_backoff;
        loop {
            or(self.dir.world.sleep(pause), self.dir.signals.compaction_due.notified()).await;
            while let Some((_ticket, (key, plan, policy))) = self.next_run().await {
                let is_long = self.is_long(&plan);
                let _long_ticket = if is_long { self.long_ticket.take() } else { None };
                let _claim = self.logs.with(key, |log| log.status().claim(Work::Compaction));
                if !self.compact_log(key, plan, policy).await {
                    break;
                }
            }
        }
    }

    fn is_long(&self, plan: &CompactionPlan) -> bool {
        let bytes_max = self.dir.conf.cleaner_bytes_per_second.saturating_mul(SHORT_RUN_SECONDS);
        plan.clean_bytes + plan.dirty_bytes > bytes_max.min(SHORT_RUN_BYTES_MAX)
    }

    /// Waits for a ticket if a log is due. The shards take turns on a disk, so that each run has enough memory for its keys.
    async fn next_run(&mut self) -> Option<(Ticket, DueLog)> {
        let due = self.choose()?;
        let ticket = self.disk.queue_for_compaction();
        if ticket.has_come(self.dir.world.mono()) {
            return Some((ticket, due));
        }
        ticket.wait(&self.dir.world).await;
        Some((ticket, self.choose()?))
    }

    /// The dirtiest log that is due and may run. While a long run waits for its ticket, the shard goes on with short ones.
    fn choose(&mut self) -> Option<DueLog> {
        let [short, long] = self.dirtiest();
        let join = || self.disk.queue_for_long_compaction();
        self.long_ticket = long.map(|_| self.long_ticket.take().unwrap_or_else(join));
        let may_run_long = self.long_ticket.as_ref().is_some_and(|it| it.has_come(self.dir.world.mono()));
        let long = if may_run_long { long } else { None };
        long.into_iter().chain(short).max_by_key(|(_, plan, _)| plan.dirty_millionths())
    }

    /// Among the logs that are due for a short run, and for a long one, the log with the largest dirty share. Also closes
    /// the active segments that have waited for `max.compaction.lag.ms`.
    fn dirtiest(&self) -> [Option<DueLog>; 2] {
        let now = self.dir.now();
        let due = self.logs.quiet().due(Queue::Compaction, now.wall_ms);
        due.into_iter().for_each(|key| self.logs.wake(key));
        let mut most = self.logs.quiet().queue(Queue::Dirty).last().map_or(0, |it| it.0 as u32);
        let (mut found, mut overdue, uncompactable) = ([None; 2], Vec::new(), self.logs.uncompactable());
        self.logs.for_each_active(&mut |key, log| {
            if log.conf().compaction.is_none()
                || log.state() != LogState::Online
                || uncompactable.binary_search(&key).is_ok()
                || log.status().has(Work::Move)
                || self.repairs.is_pending(key)
            {
                return;
            }
            overdue.extend(roll_due_ms(log).filter(|ms| *ms < now.wall_ms).map(|_| key));
            let stable = self.dir.with_contents(key, |it| it.last_stable_offset().min(it.high_watermark()));
            let now_ms = log.expiry().compaction_time_ms(&self.dir.conf.clock, now);
            let Some((plan, policy)) = stable.and_then(|stable| plan_compaction(log, stable, now_ms)) else {
                return;
            };
            most = most.max(plan.dirty_millionths());
            let dirtier =
                |(_, other, _): &(_, CompactionPlan, _)| plan.dirty_millionths() > other.dirty_millionths();
            let best = &mut found[usize::from(self.is_long(&plan))];
            if plan.is_due(&policy) && best.as_ref().is_none_or(dirtier) {
                *best = Some((key, plan, policy));
            }
        });
        for key in overdue {
            self.logs.with(key, |log| log.close_active_segment(now.wall_ms));
            self.dir.signals.compaction_due.notify();
        }
        self.publish(most, uncompactable.len());
        if self.dir.life.is_stopping() { [None; 2] } else { found }
    }

    fn publish(&self, dirty_millionths: u32, uncompactable: usize) {
        self.dir.share().dirty_millionths.set(dirty_millionths as usize);
        let most = self
            .dir
            .dirs
            .shares_of(self.dir.conf.shard)
            .map(|it| it.dirty_millionths.get())
            .max()
            .unwrap_or(0);
        self.dir.metrics.set_compaction_state(
            most as u32,
            self.dir.publish(|it| &it.uncompactable, uncompactable as u64),
        );
    }

    /// Compacts a log. Returns false if the run ended early.
    async fn compact_log(&self, key: TopicPartition, plan: CompactionPlan, policy: CompactionPolicy) -> bool {
        let begun = self.dir.world.mono();
        let mut run = CompactionRun {
            task: self,
            key,
            plan,
            policy,
            digest: DigestKey::new([self.dir.world.random(), self.dir.world.random()]),
            pace: CompactionPace::new(self, &plan),
            memory: WorkMemory::new(&self.dir.conf.work_memory),
        };
        self.dir.share().compactions.set(1);
        let outcome = run.compact().await;
        run.memory.release();
        self.dir.share().compactions.set(0);
        let took = self.dir.world.mono().saturating_sub(begun);
        match outcome {
            Ok(()) => {
                self.dir.metrics.count_compaction(took, self.dir.world.wall_ms());
                tracing::debug!(partition = %key, work = ?plan, ?took, "compacted");
                return true;
            }
            Err(CompactionError::Stopped) => {}
            Err(CompactionError::Write(error @ StorageError::Io(IoError::Failed { .. }))) => {
                self.dir.fail(&error)
            }
            Err(CompactionError::Read(error) | CompactionError::Write(error)) if error.is_shortage() => {
                if let Some(suppressed) = self.dir.may_log("compaction") {
                    let name = self.dir.name_of(key);
                    tracing::warn!(partition = %name, %error, suppressed, "out of space: compaction is retried later");
                }
            }
            Err(CompactionError::Read(error)) if error.is_damage() => self.repairs.note_damage(key, &error),
            Err(CompactionError::Read(error) | CompactionError::Write(error)) => {
                let name = self.dir.name_of(key);
                tracing::error!(partition = %name, %error, "the log can't be compacted until the broker restarts");
                self.logs.give_up_compaction(key);
            }
        }
        remove_unfinished(self.dir.files(), &self.dir.path_of(key)).await;
        false
    }
}

impl CompactionRun<'_> {
    async fn compact(&mut self) -> Result<(), CompactionError> {
        self.wait_for_checkpoint().await?;
        let sources = self.task.logs.with(self.key, |log| CompactionSource::all(log));
        let last_batches = self.task.dir.with_contents(self.key, |it| it.producers().last_batches());
        let (sources, last_batches) = sources.zip(last_batches).ok_or(CompactionError::Stopped)?;
        let offset_map = self.build_offset_map(&sources).await?;
        if offset_map.end <= self.plan.from {
            // Nothing could be cleaned. Another run is tried after the usual pause.
            return Err(CompactionError::Stopped);
        }
        // Tombstones expire by the confirmed time, but their retention begins now.
        let now = self.task.dir.now();
        let now_ms = self.task.dir.conf.clock.confirmed_ms(now);
        let kept_ms = self.policy.delete_retention_ms.saturating_add((now.wall_ms - now_ms).max(0));
        // If the map is full, the segments after its end would only be copied.
        let mut ends = sources.iter().map(|source| source.next);
        let upto =
            ends.find(|next| *next >= offset_map.end).map_or(self.plan.upto, |it| it.min(self.plan.upto));
        let mut filter = BatchFilter::new(offset_map, upto, last_batches, now_ms, kept_ms);
        let below: Vec<&CompactionSource> = sources.iter().filter(|source| source.next <= upto).collect();
        let mut rest = &below[..];
        while !rest.is_empty() {
            let count = self.rewrite_group(rest, &mut filter).await?;
            rest = &rest[count..];
        }
        self.set_first_dirty(filter.end());
        Ok(())
    }

    /// Records that the log is compacted below an offset. Aborted transactions below it needn't be remembered any more.
    fn set_first_dirty(&self, offset: Offset) {
        if let Some(mut log) = self.task.logs.get_mut(self.key) {
            log.set_first_dirty(offset);
        }
        self.task.dir.report(StorageEvent::Compacted { log: self.key, upto: offset });
        self.task.checkpoints_due.add(self.key);
    }

    /// Waits for a checkpoint that covers everything that is about to be compacted. Otherwise recovery would restore
    /// the state of producers from batches that compaction has removed. The checkpoint must also have the dirty point
    /// of the previous run: that run removed the records of aborted transactions, and this one may remove their
    /// markers.
    async fn wait_for_checkpoint(&self) -> Result<(), CompactionError> {
        let is_checkpointed = || {
            self.task.logs.get(self.key).is_none_or(|log| {
                log.checkpointed().durable >= self.plan.upto
                    && log.checkpointed().first_dirty == log.first_dirty()
            })
        };
        if !is_checkpointed() {
            self.task.checkpoints_due.add(self.key);
            let written = self.task.dir.signals.checkpointed.until(|| is_checkpointed() || self.must_stop());
            if !self.task.dir.world.within(CHECKPOINT_TIMEOUT, written).await || !is_checkpointed() {
                return Err(CompactionError::Stopped);
            }
        }
        Ok(())
    }

    /// The first phase: finds the last offset of each key in the dirty part.
    async fn build_offset_map(&mut self, sources: &[CompactionSource]) -> Result<OffsetMap, CompactionError> {
        let CompactionPlan { from, upto, .. } = self.plan;
        let mut builder = OffsetMapBuilder::new(from, upto, self.task.dir.conf.run_map_bytes());
        for source in sources.iter().filter(|source| source.next > from) {
            let mut reader = source.read().await?;
            while let Some((meta, batch)) = self.next_batch(&mut reader).await? {
                match builder.next_action(&meta) {
                    BatchAction::Stop => {
                        self.memory.release();
                        return Ok(builder.finish());
                    }
                    BatchAction::Skip => {}
                    BatchAction::ReadMarker => {
                        if let Some(marker) = EndMarker::read(&batch) {
                            builder.add_marker(&meta, marker.committed);
                        }
                    }
                    BatchAction::ReadRecords => {
                        let read =
                            self.read_keys(&batch, |records| builder.add_records(&meta, records)).await;
                        read?.map_err(|()| reader.undecodable())?;
                        builder.finish_batch(&meta);
                    }
                }
                drop(batch);
                self.end_batch(reader.take_step()).await?;
            }
        }
        Ok(builder.finish())
    }

    /// Reads a batch. Until `end_batch`, memory is reserved for the batch, its window, and a rewritten batch with its copy.
    async fn next_batch(
        &mut self,
        reader: &mut CompactionReader<'_>,
    ) -> Result<Option<(BatchMeta, Bytes)>, CompactionError> {
        let bytes = 3 * reader.next_bytes().await?;
        self.reserve(bytes).await;
        let Some((meta, batch)) = reader.next().await? else { return Ok(None) };
        self.reserve(bytes + window_bytes(&batch)).await;
        Ok(Some((meta, batch)))
    }

    async fn reserve(&mut self, bytes: usize) {
        if !self.memory.try_resize(bytes) {
            resize_work_memory(&self.task.dir.world, &mut self.memory, bytes).await;
            self.pace.begin_step();
        }
    }

    async fn end_batch(&mut self, step: Step) -> Result<(), CompactionError> {
        self.memory.release();
        self.end_step(step).await
    }

    /// Calls `each` for groups of a batch's records, until it returns false. The inner error means that the records can't be decoded.
    async fn read_keys(
        &mut self,
        batch: &Bytes,
        mut each: impl FnMut(&[KeyedRecord]) -> bool,
    ) -> Result<Result<(), ()>, CompactionError> {
        let Ok(mut walk) = KeyReader::new(batch, self.digest) else { return Ok(Err(())) };
        let mut group = Vec::with_capacity(LOOKUPS_AT_ONCE);
        loop {
            let mut collect = |keyed| {
                group.push(keyed);
                group.len() < LOOKUPS_AT_ONCE || each(group.drain(..).as_slice())
            };
            match walk.step(&mut collect) {
                Ok(true) => {
                    each(&group);
                    return Ok(Ok(()));
                }
                Ok(false) => self.end_step(Step::default()).await?,
                Err(_) => return Ok(Err(())),
            }
        }
    }

    /// The second phase: rewrites as many segments as fit into one new segment. Returns their number.
    async fn rewrite_group(
        &mut self,
        sources: &[&CompactionSource],
        filter: &mut BatchFilter,
    ) -> Result<usize, CompactionError> {
        let segment_bytes =
            self.task.logs.get(self.key).ok_or(CompactionError::Stopped)?.conf().segment_bytes;
        let mut writer = sources[0].writer();
        let (mut count, mut changed) = (0, false);
        for source in sources {
            if count > 0 && needs_new_segment(writer.batch_bytes(), source.batch_bytes(), segment_bytes) {
                break;
            }
            changed |= self.copy_retained(source, filter, &mut writer).await?;
            count += 1;
        }
        let next = sources[count - 1].next;
        if changed || count > 1 {
            let finished = writer.finish(next).await.map_err(CompactionError::Write)?;
            self.replace_segments(finished, next.min(filter.end())).await?;
        }
        Ok(count)
    }

    /// Copies a segment's retained records. Returns whether any record was removed or changed.
    async fn copy_retained(
        &mut self,
        source: &CompactionSource,
        filter: &mut BatchFilter,
        writer: &mut CompactionWriter,
    ) -> Result<bool, CompactionError> {
        let mut changed = false;
        let mut reader = source.read().await?;
        while let Some((meta, batch)) = self.next_batch(&mut reader).await? {
            let ends = EndMarker::read(&batch).is_some();
            let decision = filter.decide(&meta, ends);
            let what = match decision {
                BatchDecision::ExamineRecords => {
                    let read = self.read_keys(&batch, |records| {
                        filter.examine_records(&meta, records);
                        true
                    });
                    read.await?.map_err(|()| reader.undecodable())?;
                    filter.finish_batch(&meta)
                }
                decision => FilteredBatch::Whole(decision),
            };
            changed |= what != FilteredBatch::Whole(BatchDecision::Keep);
            let left = self.retained_batch(&meta, batch, what).await?.ok_or_else(|| reader.undecodable())?;
            let written =
                if left.is_empty() { 0 } else { writer.put(&left).await.map_err(CompactionError::Write)? };
            drop(left);
            self.end_batch(Step { written, ..reader.take_step() }).await?;
        }
        Ok(changed)
    }

    /// The batch without the records that are removed, or nothing if no record is left. `None` if it can't be decoded.
    async fn retained_batch(
        &mut self,
        meta: &BatchMeta,
        batch: Bytes,
        what: FilteredBatch,
    ) -> Result<Option<Bytes>, CompactionError> {
        let (keep, horizon) = match what {
            FilteredBatch::Whole(BatchDecision::Keep | BatchDecision::ExamineRecords) => {
                return Ok(Some(batch));
            }
            FilteredBatch::Whole(BatchDecision::Remove) => return Ok(Some(Bytes::new())),
            FilteredBatch::Whole(BatchDecision::RemoveRecords) => {
                return Ok(Some(without_records(&batch, meta).into()));
            }
            FilteredBatch::Whole(BatchDecision::SetDeleteHorizon { horizon }) => {
                (vec![true; usize::try_from(meta.count).unwrap_or(0)], Some(horizon))
            }
            FilteredBatch::Partial { keep, horizon } => (keep, horizon),
        };
        let Ok(mut rewrite) = BatchRewriter::new(&batch, keep, horizon) else { return Ok(None) };
        loop {
            match rewrite.step() {
                Ok(Some(new)) => return Ok(Some(new.into())),
                Ok(None) => self.end_step(Step::default()).await?,
                Err(_) => return Ok(None),
            }
        }
    }

    /// Replaces the old segments by the new segment, which no longer contains the records of transactions that were
    /// aborted below the offset `clean`.
    async fn replace_segments(
        &mut self,
        finished: CompactedSegment,
        clean: Offset,
    ) -> Result<(), CompactionError> {
        // `begin_replacing` returns `None` if retention has removed some of the segments.
        let claim = self.task.logs.with(self.key, |log| log.begin_replacing(&finished));
        let claim = claim.flatten().ok_or(CompactionError::Stopped)?;
        let outcome = finished.rename_into_place().await;
        {
            let mut log = self.task.logs.get_mut(self.key).ok_or(CompactionError::Stopped)?;
            log.end_replacing(claim, outcome.is_ok().then_some(finished));
        }
        outcome.map_err(CompactionError::Write)?;
        // Fetch responses must not list aborted transactions whose markers are gone.
        self.task.dir.report(StorageEvent::Compacted { log: self.key, upto: clean });
        self.task.checkpoints_due.add(self.key);
        Ok(())
    }

    /// Lets other tasks run, and pauses if the disk is needed for other work.
    ///
    /// # Errors
    /// The run has to stop.
    async fn end_step(&mut self, step: Step) -> Result<(), CompactionError> {
        self.task.dir.metrics.count_compaction_bytes(step.read, step.written);
        // A pause within a large batch would hold up the tasks that wait for its memory.
        self.pace.end_step(step, !self.memory.has_turn()).await;
        if self.must_stop() { Err(CompactionError::Stopped) } else { Ok(()) }
    }

    fn must_stop(&self) -> bool {
        let may_continue =
            self.task.logs.with(self.key, |log| log.conf().compaction.is_some() && !log.is_truncating());
        may_continue != Some(true)
            || self.task.repairs.is_pending(self.key)
            || self.task.dir.life.is_stopping()
    }
}
