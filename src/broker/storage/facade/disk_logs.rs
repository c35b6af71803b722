//! The seams, for logs on the disk. Each call goes to the engine that has the log at that moment.

use super::Shared;
use super::seams::{LogMarks, LogReader, LogWriter, TimestampLookup};
use crate::files::StorageError;
use crate::log::{Appender, LogConf, PartitionLog, ReadPath, ReadPlan, ReadRange, TimestampPlan, Work};
use crate::state::{Engine, Truncation};
use crate::tasks::Truncator;
use ringlog_base::memory::WorkMemory;
use ringlog_base::notify::Notify;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_io::LocalBoxFuture;
use ringlog_log::retention::RetentionCandidate;
use ringlog_log::state::{Append, PriorState};
use ringlog_wire::batch::BatchMeta;
use std::cell::{Ref, RefMut};
use std::ops::Range;
use std::time::Duration;

/// Gathered batches are appended in one step, which takes a few milliseconds at this size.
const GATHERED_BYTES_MAX: usize = 8 << 20;

impl Shared {
    #[inline]
    fn log(&self, key: TopicPartition) -> Ref<'_, PartitionLog> {
        self.of(key).logs.get(key).expect("every replica has an open log")
    }

    #[inline]
    fn log_mut(&self, key: TopicPartition) -> RefMut<'_, PartitionLog> {
        self.of(key).logs.get_mut(key).expect("every replica has an open log")
    }

    /// Waits until a log isn't in the last step of a move, in which its files must not change.
    async fn settled(&self, key: TopicPartition) -> &Engine {
        self.moves.until(|| !self.moves.is_switching(key)).await;
        self.of(key)
    }
}

/// An engine ignores the logs that it doesn't have.
fn expect_reads(engine: &Engine, reads: &mut dyn Iterator<Item = (TopicPartition, Offset, usize)>) {
    let fetch = engine.read_aheads.begin_fetch();
    for (key, from, max_bytes) in reads {
        if let Some(log) = engine.logs.get(key) {
            ReadPath::of(&log).expect_read(from, max_bytes, Some(fetch));
        }
    }
}

impl LogReader for Shared {
    fn plan_read(&self, key: TopicPartition, range: ReadRange) -> ReadPlan {
        ReadPath::of(&self.log(key)).plan_read(range)
    }

    fn expect_reads(&self, reads: &mut dyn Iterator<Item = (TopicPartition, Offset, usize)>) {
        if let [only] = &*self.engines {
            return expect_reads(only, reads);
        }
        let reads: Vec<_> = reads.collect();
        self.working().for_each(|engine| expect_reads(engine, &mut reads.iter().copied()));
    }

    fn is_scattered(&self, key: TopicPartition, from: Offset) -> bool {
        ReadPath::of(&self.log(key)).is_scattered(from)
    }

    fn find_timestamp(&self, key: TopicPartition, timestamp: i64, offsets: Range<Offset>) -> TimestampLookup {
        let plan = TimestampPlan::of(&self.log(key), timestamp, offsets.start, offsets.end);
        let dir = self.of(key).dir.clone();
        Box::pin(async move { plan.run(&dir.world, WorkMemory::new(&dir.conf.work_memory)).await })
    }

    fn note_damage(&self, key: TopicPartition, error: &StorageError) {
        self.of(key).repairs.note_damage(key, error);
    }

    fn marks(&self, key: TopicPartition) -> LogMarks {
        let log = self.log(key);
        LogMarks {
            durable_start: log.checkpointed().log_start,
            first_dirty: log.first_dirty(),
            lost_end: log.lost().ranges().iter().map(|it| it.end).max().unwrap_or(0),
            cut_epoch: log.cut_epoch(),
            is_truncating: log.is_truncating(),
        }
    }

    fn conf(&self, key: TopicPartition) -> LogConf {
        self.log(key).conf().clone()
    }

    fn size_bytes(&self, key: TopicPartition) -> u64 {
        self.log(key).segments().size_bytes()
    }

    fn largest_timestamp(&self, key: TopicPartition) -> i64 {
        self.log(key).segments().largest_timestamp()
    }

    fn segments_after(&self, key: TopicPartition, offset: Offset) -> Vec<(Offset, RetentionCandidate)> {
        self.log(key).expiry().segments_after(offset).collect()
    }

    fn gaps_end(&self, key: TopicPartition) -> Offset {
        self.log(key).segments().gaps_end()
    }

    fn expired_at_ms(&self, key: TopicPartition, end: Offset) -> Option<i64> {
        let (log, dir) = (self.log(key), &self.of(key).dir);
        let now_ms = log.expiry().retention_time_ms(&dir.conf.clock, dir.now());
        (log.expiry().count_deletable(now_ms, end) > 0).then_some(now_ms)
    }

    fn dir_of(&self, key: TopicPartition) -> Option<usize> {
        if self.engines.len() == 1 { Some(0) } else { self.homes.get(key) }
    }

    fn active_logs(&self) -> Vec<TopicPartition> {
        self.engines.iter().flat_map(|engine| engine.logs.active_keys()).collect()
    }
}

impl LogWriter for Shared {
    fn append(&self, key: TopicPartition, batch: &[u8], meta: &BatchMeta, how: Append, now_ms: i64) -> usize {
        Appender::of(&mut self.log_mut(key)).append(batch, meta, how, now_ms)
    }

    fn append_copy(&self, key: TopicPartition, batch: &[u8], meta: &BatchMeta, now_ms: i64) {
        Appender::of(&mut self.log_mut(key)).append_copy(batch, meta, now_ms);
    }

    fn start_at(&self, key: TopicPartition, offset: Offset, now_ms: i64) {
        Appender::of(&mut self.log_mut(key)).start_at(offset, now_ms);
    }

    fn commit(&self) {
        self.engines.iter().for_each(|engine| engine.dir.request_commit());
    }

    fn commits(&self) -> &Notify {
        &self.engines[0].dir.signals.flushed
    }

    fn room(&self, key: TopicPartition) -> usize {
        let engine = self.of(key);
        engine.journal.backlog.room(engine.dir.conf.shard_append_bytes())
    }

    fn gathering(&self, key: TopicPartition) -> Option<(Duration, usize)> {
        let Engine { dir, disk, journal, .. } = self.of(key);
        let time = disk.gathering_time(journal.backlog.bytes())?;
        let bytes = (dir.conf.shard_append_bytes() / 2).min(GATHERED_BYTES_MAX);
        (!journal.backlog.is_short_of_space()).then_some((time, bytes))
    }

    /// Afterwards the log isn't in the last step of a move.
    fn flush(&self, key: TopicPartition) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            loop {
                let engine = self.settled(key).await;
                let is_durable = Truncator::new(engine).flush(key).await;
                if !self.moves.is_switching(key) && std::ptr::eq(engine, self.of(key)) {
                    return is_durable;
                }
            }
        })
    }

    fn truncate(&self, key: TopicPartition, truncation: Truncation, prior: PriorState) {
        if let Some(now) = self.moves.defer(key, (truncation, prior)) {
            self.begin_truncation(key, now);
        }
    }

    fn wait_for_truncation(&self, key: TopicPartition) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            while self.awaits_truncation(key) {
                self.settled(key).await.logs.wait_for(key, Work::Truncation).await;
            }
        })
    }

    fn note_cut(&self, key: TopicPartition, epoch: LeaderEpoch) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move { Truncator::new(self.settled(key).await).note_cut(key, epoch).await })
    }

    fn set_log_start(&self, key: TopicPartition, start: Offset) {
        if let Some(mut log) = self.of(key).logs.get_mut(key) {
            log.set_log_start(start);
        }
    }

    fn wait_for_durable_start(
        &self,
        key: TopicPartition,
        start: Offset,
        timeout: Duration,
    ) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            // The copy of a log has the start offset from before the last step of its move.
            if self.moves.is_switching(key)
                && !self.world.within(timeout, async { _ = self.settled(key).await }).await
            {
                return false;
            }
            let Engine { dir, logs, checkpoints_due, .. } = self.of(key);
            checkpoints_due.add(key);
            let is_durable = || logs.get(key).is_none_or(|log| log.checkpointed().log_start >= start);
            self.world.within(timeout, dir.signals.checkpointed.until(is_durable)).await
        })
    }

    fn request_retention(&self, key: TopicPartition) {
        self.of(key).retention_due.add(key);
    }

    fn free_deleted_segments(&self, key: TopicPartition) {
        if self.of(key).logs.with(key, |log| log.expiry().has_deleted_segment()) == Some(true) {
            self.request_retention(key);
        }
    }

    fn wake(&self, key: TopicPartition) {
        self.of(key).logs.wake(key);
    }
}
