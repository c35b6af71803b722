//! Appends to logs and plans reads. These methods do no I/O: the engine's tasks write the files, and the returned plans
//! read them.

use super::LogStorage;
use crate::journal::Unwritten;
use crate::log::{LogConf, PartitionLog, ReadPlan, TimestampPlan};
use ringlog_base::expiry::ExpiryClock;
use ringlog_base::notify::Notify;
use ringlog_base::{Now, Offset, TopicId, TopicPartition};
use ringlog_log::retention::RetentionCandidate;
use ringlog_log::state::Append;
use ringlog_wire::batch::BatchMeta;
use std::cell::{Ref, RefMut};
use std::rc::Rc;
use std::time::Duration;

/// Appends to one log. The engine can't be used otherwise until this is dropped.
pub struct Appender<'a> {
    log: RefMut<'a, PartitionLog>,
}

impl Appender<'_> {
    /// Appends a batch with a new offset, epoch and timestamp. Returns the number of bytes that were copied.
    pub fn append(&mut self, batch: &[u8], meta: &BatchMeta, how: Append, now_ms: i64) -> usize {
        self.log.append(batch, meta, how, now_ms)
    }

    /// Appends a batch of another log unchanged. There may be a gap before its offset.
    pub fn append_copy(&mut self, batch: &[u8], meta: &BatchMeta, now_ms: i64) {
        self.log.append_copy(batch, meta, now_ms);
    }

    /// Lets an empty log start at another offset.
    pub fn start_at(&mut self, offset: Offset, now_ms: i64) {
        self.log.start_at(offset, now_ms);
    }

    /// The largest timestamp in the log; `i64::MIN` if the log is empty.
    #[must_use]
    pub fn largest_timestamp(&self) -> i64 {
        self.log.largest_timestamp()
    }
}

/// Plans reads of one log. A plan owns what it needs, so it can run after this is dropped.
pub struct LogReader<'a>(Ref<'a, PartitionLog>);

impl LogReader<'_> {
    /// Plans a read of whole batches of one segment, from the batch that has offset `from`. With `first_whole` the first
    /// batch may exceed `max_bytes`.
    #[must_use]
    pub fn plan_read(&self, from: Offset, upto: Offset, max_bytes: usize, first_whole: bool) -> ReadPlan {
        self.0.plan_read(from, upto, max_bytes, first_whole)
    }

    /// If a read from an offset finds no batch, the offset up to which that proves a gap. A read searches only one
    /// segment, and most segments can't have gaps.
    #[must_use]
    pub fn gap_end(&self, from: Offset) -> Offset {
        self.0.gap_end(from)
    }

    /// Whether a read from an offset would need small pieces of the journal's files, which lie between those of other logs.
    #[must_use]
    pub fn is_scattered(&self, from: Offset) -> bool {
        self.0.is_scattered(from)
    }

    /// Plans a search for the first record in `from..upto` with at least this timestamp.
    #[must_use]
    pub fn plan_timestamp(&self, timestamp: i64, from: Offset, upto: Offset) -> TimestampPlan {
        self.0.plan_timestamp(timestamp, from, upto)
    }

    /// Plans a search for the first record with the log's largest timestamp.
    #[must_use]
    pub fn plan_max_timestamp(&self, upto: Offset) -> TimestampPlan {
        self.0.plan_max_timestamp(upto)
    }

    /// The largest timestamp in the log; `i64::MIN` if the log is empty.
    #[must_use]
    pub fn largest_timestamp(&self) -> i64 {
        self.0.largest_timestamp()
    }

    /// The segments that end after an offset, each with its base offset.
    pub fn segments_after(&self, offset: Offset) -> impl Iterator<Item = (Offset, RetentionCandidate)> {
        self.0.segments_after(offset)
    }

    /// The time by which retention counts the ages of this log's segments.
    #[must_use]
    pub fn retention_time_ms(&self, clock: &ExpiryClock, now: Now) -> i64 {
        self.0.retention_time_ms(clock, now)
    }

    /// Whether a segment below offset `end` is due for deletion by retention.
    #[must_use]
    pub fn has_deletable(&self, now_ms: i64, end: Offset) -> bool {
        self.0.count_deletable(now_ms, end) > 0
    }

    /// Compaction has cleaned the log below this offset.
    #[must_use]
    pub fn first_dirty(&self) -> Offset {
        self.0.first_dirty()
    }

    /// The epoch of the last `LogStorage::note_cut`.
    #[must_use]
    pub fn cut_epoch(&self) -> Option<ringlog_base::LeaderEpoch> {
        self.0.cut_epoch()
    }

    /// Size of all batches.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.0.size_bytes()
    }

    #[must_use]
    pub fn conf(&self) -> &LogConf {
        self.0.conf()
    }

    /// The log start offset that would survive a restart.
    #[must_use]
    pub fn durable_start(&self) -> Offset {
        self.0.checkpointed().log_start
    }

    /// Whether the end of the log is being removed.
    #[must_use]
    pub fn is_truncating(&self) -> bool {
        self.0.is_truncating()
    }
}

/// The memory that one shard's engine uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageMemory {
    /// The cache, and the indexes of the segments.
    pub cache_bytes: usize,
    pub append_bytes: usize,
    /// The memory that is reserved for the keys of a log while the log is compacted.
    pub compaction_bytes: usize,
}

/// Gathered batches are appended in one step, which takes a few milliseconds at this size.
const GATHERED_BYTES_MAX: usize = 8 << 20;

/// With several directories, a shard's backlogs may together exceed their limits by half, and at least by this much.
const OVERDRAFT_BYTES_MIN: usize = 32 << 20;

/// Whether a shard may take in further records at all. Clones share the same state.
///
/// With one directory this is `LogStorage::room`. With several, each writer waits for the room of its own disk, but learns of a
/// full backlog only by adding to it. All writers wait only if very many do that at once.
#[derive(Clone)]
pub struct AppendRoom {
    /// One for each directory.
    unwritten: Rc<[Rc<Unwritten>]>,
    unwritten_bytes_max: usize,
    written: Rc<Notify>,
}

impl AppendRoom {
    #[must_use]
    pub fn has_room(&self) -> bool {
        let (all, max) = (&*self.unwritten, self.unwritten_bytes_max);
        if let [only] = all {
            return only.room(max) > 0;
        }
        let overdraft: usize =
            all.iter().filter(|it| !it.is_stuck()).map(|it| it.bytes().saturating_sub(max)).sum();
        overdraft < (all.len() * max / 2).max(OVERDRAFT_BYTES_MIN)
    }

    pub async fn wait(&self) {
        self.written.until(|| self.has_room()).await;
    }
}

impl LogStorage {
    /// Appends to a log; `None` if it isn't open. The batches become durable after `commit`.
    #[must_use]
    pub fn appender(&self, key: TopicPartition) -> Option<Appender<'_>> {
        Some(Appender { log: self.engine.logs.get_mut(key)? })
    }

    /// Begins to make the appends durable. Appends that other ready tasks make first join the same commit.
    pub fn commit(&self) {
        self.engine.request_commit();
    }

    /// Whether a write has begun for everything that was appended.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        !self.engine.journal.lanes.has_unsealed() || self.engine.journal.unwritten.is_stuck()
    }

    /// Waits for a condition, which is checked whenever appends have become durable, have stalled or were dropped.
    pub async fn wait_for_commits(&self, condition: impl FnMut() -> bool) {
        self.engine.signals.flushed.until(condition).await;
    }

    #[must_use]
    pub fn memory_use(&self) -> StorageMemory {
        let (engine, map_bytes) = (&self.engine, self.engine.conf.run_map_bytes());
        StorageMemory {
            cache_bytes: engine.journal.cache.memory_bytes() + engine.logs.index_bytes(),
            append_bytes: engine.journal.unwritten.bytes(),
            compaction_bytes: if engine.share().compactions.get() > 0 { map_bytes } else { 0 },
        }
    }

    /// Back-pressure: the bytes that may be appended now. There are none while too many appended bytes aren't written yet,
    /// while checkpoints lag far behind, or while a nearly full disk is being freed. `wait_for_commits` waits for more.
    #[must_use]
    pub fn room(&self) -> usize {
        self.engine.journal.unwritten.room(self.engine.conf.shard_append_bytes())
    }

    /// The time limit and the byte limit for holding back small batches. `None` unless the disk is behind anyway.
    #[must_use]
    #[inline]
    pub fn gathering(&self) -> Option<(Duration, usize)> {
        let (conf, unwritten) = (&self.engine.conf, &self.engine.journal.unwritten);
        let time =
            self.engine.disk.gathering_time(unwritten.bytes()).filter(|_| !unwritten.is_short_of_space())?;
        Some((time, (conf.shard_append_bytes() / 2).min(GATHERED_BYTES_MAX)))
    }

    #[must_use]
    pub fn append_room(&self) -> AppendRoom {
        Self::common_room(std::slice::from_ref(self))
    }

    /// The room that the engines of a shard have together.
    pub(crate) fn common_room(all: &[LogStorage]) -> AppendRoom {
        let (engine, conf) = (&all[0].engine, &all[0].engine.conf);
        AppendRoom {
            unwritten: all.iter().map(|it| it.engine.journal.unwritten.clone()).collect(),
            unwritten_bytes_max: conf.shard_append_bytes(),
            written: engine.signals.flushed.clone(),
        }
    }

    /// Reads a log; `None` if it isn't open.
    #[must_use]
    pub fn reader(&self, key: TopicPartition) -> Option<LogReader<'_>> {
        self.engine.logs.get(key).map(LogReader)
    }

    /// Records that one reader wants the batches of some logs, now or with a later fetch. Each log comes with an offset and
    /// a limit in bytes. The logs then share their reads of the journal.
    pub fn expect_reads(&self, reads: &mut dyn Iterator<Item = (TopicPartition, Offset, usize)>) {
        let fetch = self.engine.journal.begin_fetch();
        for (key, from, max_bytes) in reads {
            if let Some(log) = self.engine.logs.get(key) {
                log.expect_read(from, max_bytes, Some(fetch));
            }
        }
    }

    /// Changes the settings of a log. Retention and compaction apply them at once.
    pub fn configure(&self, key: TopicPartition, conf: LogConf) {
        let Some(mut log) = self.engine.logs.get_mut(key) else { return };
        log.set_conf(conf);
        // Waking the compactor makes it scan all active logs, so wake it only if this log is due.
        if log.compaction_due_ms(self.engine.now().wall_ms) == Some(0) {
            self.engine.signals.compaction_due.notify();
        }
        self.request_retention(key);
    }

    /// Moves the log start offset up. The next checkpoint makes it durable, and retention deletes the segments below it.
    pub fn set_log_start(&self, key: TopicPartition, start: Offset) {
        if let Some(mut log) = self.engine.logs.get_mut(key) {
            log.set_log_start(start);
        }
    }

    /// Waits until a log start offset of at least `start` is durable. Returns false if that takes too long.
    pub async fn wait_for_durable_start(
        &self,
        key: TopicPartition,
        start: Offset,
        timeout: Duration,
    ) -> bool {
        self.engine.request_checkpoint(key);
        let is_durable = || self.reader(key).is_none_or(|log| log.durable_start() >= start);
        self.engine.within(timeout, self.engine.signals.checkpointed.until(is_durable)).await
    }

    /// Whether the compaction of a log was given up.
    #[must_use]
    pub fn is_uncompactable(&self, key: TopicPartition) -> bool {
        self.engine.logs.uncompactable().contains(&key)
    }

    /// Makes retention run now if that frees a segment below a log's start offset. Otherwise expired records stay until
    /// the next interval, as in Apache Kafka.
    pub fn free_deleted_segments(&self, key: TopicPartition) {
        if self.engine.logs.with(key, |log| log.has_deleted_segment()) == Some(true) {
            self.request_retention(key);
        }
    }

    /// The logs that have changed in the last seconds, and a few others.
    #[must_use]
    pub fn active_logs(&self) -> Vec<TopicPartition> {
        self.engine.logs.active_keys()
    }

    /// Puts a log among `active_logs` for some seconds.
    pub fn wake(&self, key: TopicPartition) {
        self.engine.logs.wake(key);
    }

    /// The size of a topic's open logs. The quiet logs aren't visited.
    #[must_use]
    pub fn topic_bytes(&self, topic: TopicId) -> u64 {
        self.engine.logs.topic_bytes(topic)
    }

    /// How often a log was visited so far, except by a lookup of an active log. It measures the periodic work.
    #[must_use]
    pub fn log_visits(&self) -> u64 {
        self.engine.logs.visits()
    }

    /// Applies retention to a log now instead of at the next interval.
    pub fn request_retention(&self, key: TopicPartition) {
        self.engine.retention_requests.extend([key]);
        self.engine.signals.retention_due.notify();
    }
}
