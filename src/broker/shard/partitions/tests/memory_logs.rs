//! Logs in memory, behind the seams that the storage engine serves. Nothing is durable or truncated before the test says so.

use bytes::Bytes;
use ringlog_base::notify::Notify;
use ringlog_base::{LeaderEpoch, Offset, SortedMap, TopicPartition};
use ringlog_io::LocalBoxFuture;
use ringlog_log::retention::RetentionCandidate;
use ringlog_log::state::{Append, PriorState};
use ringlog_storage::{
    LogConf, LogMarks, LogReader, LogWriter, ReadPlan, ReadRange, ReadSource, StorageError,
    TimestampAndOffset, TimestampLookup, Truncation,
};
use ringlog_wire::batch::{BatchMeta, patch_offsets, rewrite_timestamps};
use std::cell::{RefCell, RefMut};
use std::future::ready;
use std::ops::Range;
use std::time::Duration;

/// One segment, which never expires.
#[derive(Default)]
pub(super) struct MemoryLog {
    pub(super) batches: Vec<(BatchMeta, Bytes)>,
    pub(super) marks: LogMarks,
    end: Offset,
    durable: Offset,
    truncation: Option<Truncation>,
}

#[derive(Default)]
pub(super) struct MemoryLogs {
    logs: RefCell<SortedMap<TopicPartition, MemoryLog>>,
    changed: Notify,
}

impl MemoryLogs {
    pub(super) fn log(&self, key: TopicPartition) -> RefMut<'_, MemoryLog> {
        RefMut::map(self.logs.borrow_mut(), |logs| logs.entry(key).or_default())
    }

    /// Returns the end of the log.
    pub(super) fn make_durable(&self, key: TopicPartition) -> Offset {
        let mut log = self.log(key);
        log.durable = log.end;
        self.changed.notify();
        log.end
    }

    /// Performs the truncation that was asked for, and returns what it has removed.
    pub(super) fn end_truncation(&self, key: TopicPartition) -> Option<Truncation> {
        let mut log = self.log(key);
        let done = match log.truncation.take()? {
            Truncation::To(to) => {
                let first = log
                    .batches
                    .extract_if(.., |(meta, _)| meta.last_offset() >= to)
                    .map(|it| it.0.base_offset)
                    .min();
                log.end = first.unwrap_or(log.end).min(to);
                Truncation::To(log.end)
            }
            Truncation::Restart(at) => {
                (log.batches, log.end, log.marks.durable_start) = (Vec::new(), at, at);
                Truncation::Restart(at)
            }
        };
        (log.durable, log.marks.is_truncating) = (log.end, false);
        self.changed.notify();
        Some(done)
    }
}

impl LogReader for MemoryLogs {
    fn plan_read(&self, key: TopicPartition, range: ReadRange) -> ReadPlan {
        let (log, mut slices, mut bytes, mut next) = (self.log(key), Vec::new(), 0, range.from);
        for (meta, batch) in log.batches.iter().filter(|(meta, _)| meta.last_offset() >= range.from) {
            let fits = bytes + batch.len() <= range.max_bytes || range.first_whole && bytes == 0;
            if meta.base_offset >= range.upto || !fits {
                break;
            }
            slices.push(batch.clone());
            (bytes, next) = (bytes + batch.len(), meta.last_offset() + 1);
        }
        ReadPlan { source: ReadSource::Cached(slices), bytes, next, gap_end: log.end, is_shortened: false }
    }

    fn expect_reads(&self, _: &mut dyn Iterator<Item = (TopicPartition, Offset, usize)>) {}

    fn is_scattered(&self, _: TopicPartition, _: Offset) -> bool {
        false
    }

    /// Finds only whole batches.
    fn find_timestamp(&self, key: TopicPartition, timestamp: i64, offsets: Range<Offset>) -> TimestampLookup {
        let log = self.log(key);
        let mut metas = log.batches.iter().map(|it| it.0).filter(|it| offsets.contains(&it.base_offset));
        let found = metas.find(|it| it.max_timestamp >= timestamp).map(|it| TimestampAndOffset {
            offset: it.base_offset,
            timestamp: it.max_timestamp,
            leader_epoch: it.leader_epoch,
        });
        Box::pin(ready(Ok(found)))
    }

    fn note_damage(&self, _: TopicPartition, error: &StorageError) {
        panic!("memory has no damage: {error}");
    }

    fn marks(&self, key: TopicPartition) -> LogMarks {
        self.log(key).marks
    }

    fn conf(&self, _: TopicPartition) -> LogConf {
        LogConf {
            segment_bytes: u64::MAX,
            segment_ms: i64::MAX,
            retention_ms: None,
            retention_bytes: None,
            compaction: None,
            is_tiered: false,
            copy: None,
        }
    }

    fn size_bytes(&self, key: TopicPartition) -> u64 {
        self.log(key).batches.iter().map(|(_, batch)| batch.len() as u64).sum()
    }

    fn largest_timestamp(&self, key: TopicPartition) -> i64 {
        self.log(key).batches.iter().map(|(meta, _)| meta.max_timestamp).max().unwrap_or(i64::MIN)
    }

    fn segments_after(&self, key: TopicPartition, offset: Offset) -> Vec<(Offset, RetentionCandidate)> {
        let (bytes, newest_ms) = (self.size_bytes(key), self.largest_timestamp(key));
        let log = self.log(key);
        let segment = RetentionCandidate { next_offset: log.end, bytes, newest_ms };
        Vec::from_iter((log.end > offset).then_some((log.marks.durable_start, segment)))
    }

    fn gaps_end(&self, key: TopicPartition) -> Offset {
        let log = self.log(key);
        let has_gaps = log.batches.windows(2).any(|it| it[0].0.last_offset() + 1 < it[1].0.base_offset);
        if has_gaps { log.end } else { 0 }
    }

    fn expired_at_ms(&self, _: TopicPartition, _: Offset) -> Option<i64> {
        None
    }

    fn dir_of(&self, _: TopicPartition) -> Option<usize> {
        Some(0)
    }

    fn active_logs(&self) -> Vec<TopicPartition> {
        self.logs.borrow().keys().copied().collect()
    }
}

impl LogWriter for MemoryLogs {
    fn append(&self, key: TopicPartition, batch: &[u8], _: &BatchMeta, how: Append, now_ms: i64) -> usize {
        let mut placed = batch.to_vec();
        patch_offsets(&mut placed, how.base_offset, how.leader_epoch);
        if let Some(timestamps) = how.timestamps {
            rewrite_timestamps(&mut placed, timestamps);
        }
        self.append_copy(key, &placed, &BatchMeta::read(&placed).unwrap(), now_ms);
        batch.len()
    }

    fn append_copy(&self, key: TopicPartition, batch: &[u8], meta: &BatchMeta, _: i64) {
        let mut log = self.log(key);
        assert!(
            !log.marks.is_truncating && meta.base_offset >= log.end,
            "the seam's rules forbid this append"
        );
        log.batches.push((*meta, Bytes::copy_from_slice(batch)));
        log.end = meta.last_offset() + 1;
    }

    fn start_at(&self, key: TopicPartition, offset: Offset, _: i64) {
        let mut log = self.log(key);
        assert!(log.batches.is_empty(), "only an empty log starts elsewhere");
        (log.end, log.durable) = (offset, offset);
    }

    fn commit(&self) {}

    fn commits(&self) -> &Notify {
        &self.changed
    }

    fn room(&self, _: TopicPartition) -> usize {
        usize::MAX
    }

    fn gathering(&self, _: TopicPartition) -> Option<(Duration, usize)> {
        None
    }

    fn flush(&self, key: TopicPartition) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            self.changed.until(|| Some(self.log(key)).is_some_and(|log| log.durable == log.end)).await;
            true
        })
    }

    fn truncate(&self, key: TopicPartition, truncation: Truncation, _: PriorState) {
        let mut log = self.log(key);
        (log.truncation, log.marks.is_truncating) = (Some(truncation), true);
    }

    fn wait_for_truncation(&self, key: TopicPartition) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.changed.until(move || !self.marks(key).is_truncating))
    }

    fn note_cut(&self, key: TopicPartition, epoch: LeaderEpoch) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move { self.log(key).marks.cut_epoch = Some(epoch) })
    }

    fn set_log_start(&self, key: TopicPartition, start: Offset) {
        self.log(key).marks.durable_start = start;
    }

    fn wait_for_durable_start(
        &self,
        key: TopicPartition,
        start: Offset,
        _: Duration,
    ) -> LocalBoxFuture<'_, bool> {
        Box::pin(ready(self.marks(key).durable_start >= start))
    }

    fn request_retention(&self, _: TopicPartition) {}

    fn free_deleted_segments(&self, _: TopicPartition) {}

    fn wake(&self, _: TopicPartition) {}
}
