//! Log compaction in the background: one log at a time, the dirtiest first, at a limited rate.
//!
//! `log::compact` decides which segments are compacted and which records stay. This module reads and writes the
//! segments, in small steps. A run may end early, because of a crash or because the partition is deleted. That does no
//! harm: the segments that were replaced are valid, and the next run starts again at the same dirty point.

use super::Partitions;
use super::partition::PartitionState;
use crate::{BrokerRuntime, FilesOf};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::digest::DigestKey;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{IoError, World};
use ringlog_log::compact::{
    BatchAction, BatchDecision, BatchFilter, CompactionPlan, CompactionPolicy, FilteredBatch, OffsetMap,
    OffsetMapBuilder, needs_new_segment,
};
use ringlog_storage::StorageError;
use ringlog_storage::log::{CompactedSegment, CompactionSource, CompactionWriter, remove_unfinished};
use ringlog_wire::batch::{BatchMeta, BatchRewriter, EndMarker, KeyReader, KeyedRecord, without_records};
use std::rc::Rc;
use std::time::Duration;

/// Pauses shorter than this are put off and added up.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// How long a run waits for the checkpoint that it needs.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);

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
struct CompactionRun<B: BrokerRuntime> {
    partitions: Rc<Partitions<B>>,
    key: TopicPartition,
    plan: CompactionPlan,
    policy: CompactionPolicy,
    digest: DigestKey,
    /// The bytes that this shard's compaction may read and write in a second.
    bytes_per_second: u64,
    /// The pause that is due for the work done so far.
    pause: Duration,
    /// When the current step began.
    step_began: Duration,
}

impl<B: BrokerRuntime> Partitions<B> {
    /// Compacts logs until the shard ends.
    pub(super) async fn compaction_task(self: Rc<Self>) {
        let pause = self.node.conf().log.cleaner_backoff;
        loop {
            or(self.node.world().sleep(pause), self.signals.compaction_due.notified()).await;
            while let Some((key, plan, policy)) = self.dirtiest() {
                self.compacting.set(Some(key));
                let whole = self.compact_log(key, plan, policy).await;
                self.compacting.set(None);
                self.signals.compacted.notify();
                if !whole {
                    break;
                }
            }
        }
    }

    /// The log with the largest dirty share, of those that are due.
    fn dirtiest(&self) -> Option<(TopicPartition, CompactionPlan, CompactionPolicy)> {
        let now_ms = self.node.world().wall_ms();
        let table = self.table.borrow();
        let (mut most, mut found) = (0, None);
        for (key, partition) in &table.partitions {
            if partition.state != PartitionState::Online
                || partition.uncompactable
                || self.repairs.is_due(*key)
            {
                continue;
            }
            let stable = partition.replica.last_stable_offset().min(partition.replica.high_watermark());
            let Some((plan, policy)) = partition.log.compaction_plan(stable, now_ms) else { continue };
            most = most.max(plan.dirty_millionths());
            let dirtier =
                |(_, other, _): &(_, CompactionPlan, _)| plan.dirty_millionths() > other.dirty_millionths();
            if plan.is_due(&policy) && found.as_ref().is_none_or(dirtier) {
                found = Some((*key, plan, policy));
            }
        }
        let uncompactable = table.partitions.values().filter(|partition| partition.uncompactable).count();
        self.node.metrics().set_compaction_state(most, uncompactable);
        found.filter(|_| !self.node.is_draining())
    }

    /// Compacts a log. Returns false if the run ended early.
    async fn compact_log(
        self: &Rc<Self>,
        key: TopicPartition,
        plan: CompactionPlan,
        policy: CompactionPolicy,
    ) -> bool {
        let begun = self.node.world().mono();
        let shards = u64::from(self.node.shards());
        let mut run = CompactionRun {
            partitions: self.clone(),
            key,
            plan,
            policy,
            digest: DigestKey::new([self.node.world().random(), self.node.world().random()]),
            bytes_per_second: (self.node.conf().log.cleaner_bytes_per_second / shards).max(1),
            pause: Duration::ZERO,
            step_began: begun,
        };
        let outcome = run.compact().await;
        let took = self.node.world().mono().saturating_sub(begun);
        match outcome {
            Ok(()) => {
                self.node.metrics().count_compaction(took, self.node.world().wall_ms());
                tracing::debug!(partition = %key, work = ?plan, ?took, "compacted");
                return true;
            }
            Err(CompactionError::Stopped) => {}
            Err(CompactionError::Write(error @ StorageError::Io(IoError::Failed { .. }))) => {
                self.fail_log_dir(&error)
            }
            Err(CompactionError::Read(error) | CompactionError::Write(error)) if error.is_shortage() => {
                if let Some(suppressed) = self.node.may_log("compaction") {
                    let name = self.node.name_of(key);
                    tracing::warn!(partition = %name, %error, suppressed, "out of space: compaction is retried later");
                }
            }
            Err(CompactionError::Read(error)) if error.is_damage() => self.note_damage(key, &error),
            Err(CompactionError::Read(error) | CompactionError::Write(error)) => {
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, %error, "the log can't be compacted until the broker restarts");
                if let Some(partition) = self.table.borrow_mut().partitions.get_mut(&key) {
                    partition.uncompactable = true;
                }
            }
        }
        remove_unfinished(self.node.world().files(), &self.partition_dir(key)).await;
        false
    }

    /// Waits until no log is being compacted, or the time is over. Only for a shard that drains: it starts no further
    /// run.
    pub(super) async fn wait_for_compaction(&self, timeout: Duration) {
        let idle = || self.compacting.get().is_none();
        self.node.within(timeout, self.signals.compacted.until(idle)).await;
    }
}

impl<B: BrokerRuntime> CompactionRun<B> {
    async fn compact(&mut self) -> Result<(), CompactionError> {
        self.wait_for_checkpoint().await?;
        let (sources, last_batches) = {
            let table = self.partitions.table.borrow();
            let partition = table.partitions.get(&self.key).ok_or(CompactionError::Stopped)?;
            (partition.log.compaction_sources(), partition.replica.producers().last_batches())
        };
        let offset_map = self.build_offset_map(&sources).await?;
        if offset_map.end <= self.plan.from {
            // Nothing could be cleaned. Another run is tried after the usual pause.
            return Err(CompactionError::Stopped);
        }
        let now_ms = self.partitions.node.world().wall_ms();
        let upto = self.plan.upto;
        let mut filter =
            BatchFilter::new(offset_map, upto, last_batches, now_ms, self.policy.delete_retention_ms);
        let below: Vec<&CompactionSource<FilesOf<B>>> =
            sources.iter().filter(|source| source.next <= upto).collect();
        let mut rest = &below[..];
        while !rest.is_empty() {
            let count = self.rewrite_group(rest, &mut filter).await?;
            rest = &rest[count..];
        }
        self.set_first_dirty(filter.end());
        Ok(())
    }

    /// Notes that the log is clean below an offset. Aborted transactions below it needn't be remembered any more.
    fn set_first_dirty(&self, offset: Offset) {
        if let Some(partition) = self.partitions.table.borrow_mut().partitions.get_mut(&self.key) {
            partition.log.set_first_dirty(offset);
            partition.replica.forget_aborted(offset);
        }
        self.partitions.request_checkpoint(self.key);
    }

    /// Waits for a checkpoint that covers everything that is about to be compacted. Otherwise recovery would restore
    /// the state of producers from batches that compaction has removed. The checkpoint must also have the dirty point
    /// of the previous run: that run removed the records of aborted transactions, and this one may remove their
    /// markers.
    async fn wait_for_checkpoint(&self) -> Result<(), CompactionError> {
        let is_checkpointed = || {
            let table = self.partitions.table.borrow();
            let partition = table.partitions.get(&self.key);
            partition.is_none_or(|partition| {
                partition.log.checkpointed_durable() >= self.plan.upto
                    && partition.log.is_first_dirty_checkpointed()
            })
        };
        if !is_checkpointed() {
            self.partitions.request_checkpoint(self.key);
            let written = self.partitions.signals.checkpointed.until(is_checkpointed);
            if !self.partitions.node.within(CHECKPOINT_TIMEOUT, written).await {
                return Err(CompactionError::Stopped);
            }
        }
        Ok(())
    }

    /// The first phase: finds the last offset of each key in the dirty part.
    async fn build_offset_map(
        &mut self,
        sources: &[CompactionSource<FilesOf<B>>],
    ) -> Result<OffsetMap, CompactionError> {
        let bytes =
            self.partitions.node.conf().log.cleaner_map_bytes / usize::from(self.partitions.node.shards());
        let CompactionPlan { from, upto, .. } = self.plan;
        let mut builder = OffsetMapBuilder::new(from, upto, bytes);
        for source in sources.iter().filter(|source| source.next > from) {
            let mut reader = source.read().await?;
            while let Some((meta, batch)) = reader.next().await? {
                self.throttle(reader.take_bytes_read(), 0).await?;
                match builder.next_action(&meta) {
                    BatchAction::Stop => return Ok(builder.finish()),
                    BatchAction::Skip => {}
                    BatchAction::ReadMarker => {
                        if let Some(marker) = EndMarker::read(&batch) {
                            builder.add_marker(&meta, marker.committed);
                        }
                    }
                    BatchAction::ReadRecords => {
                        let read = self.read_keys(&batch, |keyed| builder.add_record(&meta, &keyed)).await;
                        read?.map_err(|()| reader.undecodable())?;
                        builder.finish_batch(&meta);
                    }
                }
            }
        }
        Ok(builder.finish())
    }

    /// Calls `each` for the records of a batch. The inner error means that the records can't be decoded.
    async fn read_keys(
        &mut self,
        batch: &Bytes,
        mut each: impl FnMut(KeyedRecord) -> bool,
    ) -> Result<Result<(), ()>, CompactionError> {
        let Ok(mut walk) = KeyReader::new(batch, self.digest) else { return Ok(Err(())) };
        loop {
            match walk.step(&mut each) {
                Ok(true) => return Ok(Ok(())),
                Ok(false) => self.throttle(0, 0).await?,
                Err(_) => return Ok(Err(())),
            }
        }
    }

    /// The second phase: rewrites as many segments as fit into one new segment. Returns their number.
    async fn rewrite_group(
        &mut self,
        sources: &[&CompactionSource<FilesOf<B>>],
        filter: &mut BatchFilter,
    ) -> Result<usize, CompactionError> {
        let (mut writer, segment_bytes) = {
            let table = self.partitions.table.borrow();
            let partition = table.partitions.get(&self.key).ok_or(CompactionError::Stopped)?;
            (partition.log.compaction_writer(sources[0]), partition.log.segment_bytes())
        };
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

    /// Copies the records of a segment that stay. Returns whether any was removed or changed.
    async fn copy_retained(
        &mut self,
        source: &CompactionSource<FilesOf<B>>,
        filter: &mut BatchFilter,
        writer: &mut CompactionWriter<FilesOf<B>>,
    ) -> Result<bool, CompactionError> {
        let mut changed = false;
        let mut reader = source.read().await?;
        while let Some((meta, batch)) = reader.next().await? {
            let ends = EndMarker::read(&batch).is_some();
            let decision = filter.decide(&meta, ends);
            let what = match decision {
                BatchDecision::ExamineRecords => {
                    let read = self.read_keys(&batch, |keyed| {
                        filter.examine_record(&meta, &keyed);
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
            self.throttle(reader.take_bytes_read(), written).await?;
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
                Ok(None) => self.throttle(0, 0).await?,
                Err(_) => return Ok(None),
            }
        }
    }

    /// Replaces segments by the new one. Records of transactions that were aborted below `clean` aren't in it.
    async fn replace_segments(
        &mut self,
        finished: CompactedSegment<FilesOf<B>>,
        clean: Offset,
    ) -> Result<(), CompactionError> {
        {
            let mut table = self.partitions.table.borrow_mut();
            let partition = table.partitions.get_mut(&self.key).ok_or(CompactionError::Stopped)?;
            if !partition.log.begin_replacing(&finished) {
                // Retention has removed some of the segments.
                return Err(CompactionError::Stopped);
            }
        }
        let outcome = finished.rename_into_place().await;
        {
            let mut table = self.partitions.table.borrow_mut();
            let partition = table.partitions.get_mut(&self.key).ok_or(CompactionError::Stopped)?;
            // Fetch responses must not list aborted transactions whose markers are gone.
            if outcome.is_ok() {
                partition.replica.forget_aborted(clean);
            }
            partition.log.end_replacing(outcome.is_ok().then_some(finished));
        }
        outcome.map_err(CompactionError::Write)?;
        self.partitions.request_checkpoint(self.key);
        Ok(())
    }

    /// Counts bytes that were read and written, and pauses in proportion to the work since the last call. Compaction so
    /// takes at most half of the shard's time, and stays below its rate. Other tasks run at every call.
    ///
    /// # Errors
    /// The run has to stop.
    async fn throttle(&mut self, read: usize, written: usize) -> Result<(), CompactionError> {
        let world = self.partitions.node.world().clone();
        self.partitions.node.metrics().count_compaction_bytes(read, written);
        let bytes = (read + written) as u64;
        let at_rate = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_second);
        self.pause += at_rate.max(world.mono().saturating_sub(self.step_began));
        if self.pause >= PAUSE_MIN {
            world.sleep(std::mem::take(&mut self.pause)).await;
        } else {
            world.yield_now().await;
        }
        self.step_began = world.mono();
        let table = self.partitions.table.borrow();
        let may_continue = table.partitions.get(&self.key).is_some_and(|partition| {
            partition.state != PartitionState::Offline
                && partition.log.is_compacted()
                && !partition.log.is_truncating()
        });
        if may_continue && !self.partitions.repairs.is_due(self.key) && !self.partitions.node.is_draining() {
            Ok(())
        } else {
            Err(CompactionError::Stopped)
        }
    }
}
