//! The two seams through which a shard reads and writes the logs of its partitions. A call that names a log needs
//! that log to be open, unless it has no result. No call does I/O before its future is polled.

use crate::files::StorageError;
use crate::log::{LogConf, ReadPlan, ReadRange, TimestampAndOffset};
use crate::state::Truncation;
use ringlog_base::notify::Notify;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_io::LocalBoxFuture;
use ringlog_log::retention::RetentionCandidate;
use ringlog_log::state::{Append, PriorState};
use ringlog_wire::batch::BatchMeta;
use std::ops::Range;
use std::time::Duration;

/// The result of a search by timestamp. It owns what it needs, so it can run after the log was closed.
pub type TimestampLookup = LocalBoxFuture<'static, Result<Option<TimestampAndOffset>, StorageError>>;

/// What a log knows about itself without looking at its segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogMarks {
    /// The log start offset that would survive a restart.
    pub durable_start: Offset,
    /// Compaction has cleaned the log below this offset.
    pub first_dirty: Offset,
    /// No recorded loss lies at or after this offset.
    pub lost_end: Offset,
    /// The epoch of the last `LogWriter::note_cut`.
    pub cut_epoch: Option<LeaderEpoch>,
    /// The end of the log is being removed.
    pub is_truncating: bool,
}

/// The seam for reading.
pub trait LogReader {
    /// Plans a read of whole batches, beginning with the batch that has `range.from`.
    fn plan_read(&self, key: TopicPartition, range: ReadRange) -> ReadPlan;

    /// Announces that one consumer wants the batches of some logs, each from an offset and up to a size. The logs then
    /// share their read-ahead.
    fn expect_reads(&self, reads: &mut dyn Iterator<Item = (TopicPartition, Offset, usize)>);

    /// Whether a read from an offset would need many small reads of the disk.
    fn is_scattered(&self, key: TopicPartition, from: Offset) -> bool;

    /// Searches for the first record within some offsets that has at least this timestamp.
    fn find_timestamp(&self, key: TopicPartition, timestamp: i64, offsets: Range<Offset>) -> TimestampLookup;

    /// Schedules the repair of the segment in which a read has found damage. Ignores other errors.
    fn note_damage(&self, key: TopicPartition, error: &StorageError);

    fn marks(&self, key: TopicPartition) -> LogMarks;

    fn conf(&self, key: TopicPartition) -> LogConf;

    /// The size of all batches.
    fn size_bytes(&self, key: TopicPartition) -> u64;

    /// `i64::MIN` if the log is empty.
    fn largest_timestamp(&self, key: TopicPartition) -> i64;

    /// The segments that end after an offset, each with its base offset.
    fn segments_after(&self, key: TopicPartition, offset: Offset) -> Vec<(Offset, RetentionCandidate)>;

    /// From this offset on, no offset lacks a batch. Compaction, repairs and copies of compacted logs leave gaps.
    fn gaps_end(&self, key: TopicPartition) -> Offset;

    /// If retention would delete a segment below an offset, the time by which it counts the segments' ages.
    fn expired_at_ms(&self, key: TopicPartition, end: Offset) -> Option<i64>;

    /// The index of a log's directory, if it has one.
    fn dir_of(&self, key: TopicPartition) -> Option<usize>;

    /// The logs that have changed or were woken in the last seconds, and a few others.
    fn active_logs(&self) -> Vec<TopicPartition>;
}

/// The seam for writing. The `LogOwner` learns by events what has become durable, and when a truncation has ended.
pub trait LogWriter {
    /// Appends a batch with a new offset, epoch and timestamp. Returns the number of bytes that were copied.
    fn append(&self, key: TopicPartition, batch: &[u8], meta: &BatchMeta, how: Append, now_ms: i64) -> usize;

    /// Appends a batch of another log unchanged. There may be a gap before its offset.
    fn append_copy(&self, key: TopicPartition, batch: &[u8], meta: &BatchMeta, now_ms: i64);

    /// Lets an empty log start at another offset.
    fn start_at(&self, key: TopicPartition, offset: Offset, now_ms: i64);

    /// Begins to make the appends durable. Appends that other ready tasks make first join the same commit.
    fn commit(&self);

    /// Notified whenever appends have become durable, have stalled or were dropped, and when there is more `room`.
    fn commits(&self) -> &Notify;

    /// Backpressure: the bytes that may be appended now. There are none while too many appended bytes aren't written
    /// yet, while checkpoints lag far behind, or while a nearly full disk is being freed.
    fn room(&self, key: TopicPartition) -> usize;

    /// The time limit and the byte limit for holding back small batches. `None` unless the disk is behind anyway.
    fn gathering(&self, key: TopicPartition) -> Option<(Duration, usize)>;

    /// Waits until all batches of a log are durable, or the log is closed. Returns false if the disk is full, or that
    /// takes too long.
    fn flush(&self, key: TopicPartition) -> LocalBoxFuture<'_, bool>;

    /// Begins to remove a part of a log. Nothing may be appended to it before `StorageEvent::Truncated`. A restarted log
    /// whose earlier records are elsewhere keeps their state, `prior`.
    fn truncate(&self, key: TopicPartition, truncation: Truncation, prior: PriorState);

    fn wait_for_truncation(&self, key: TopicPartition) -> LocalBoxFuture<'_, ()>;

    /// Notes durably that the owner has cut a log for a leader epoch, which is above that of the last note. The log must
    /// stay open meanwhile. `LogMarks::cut_epoch` shows whether the note was written.
    fn note_cut(&self, key: TopicPartition, epoch: LeaderEpoch) -> LocalBoxFuture<'_, ()>;

    /// Moves the log start offset up. The next checkpoint makes it durable, and retention deletes the segments below it.
    fn set_log_start(&self, key: TopicPartition, start: Offset);

    /// Waits until a log start offset of at least `start` is durable. Returns false after the timeout.
    fn wait_for_durable_start(
        &self,
        key: TopicPartition,
        start: Offset,
        timeout: Duration,
    ) -> LocalBoxFuture<'_, bool>;

    /// Applies retention to a log now instead of at the next interval.
    fn request_retention(&self, key: TopicPartition);

    /// Like `request_retention`, but only if that frees a segment below the log start offset. Otherwise expired records
    /// stay until the next interval, as in Apache Kafka.
    fn free_deleted_segments(&self, key: TopicPartition);

    /// Puts a log among `LogReader::active_logs` for some seconds.
    fn wake(&self, key: TopicPartition);
}
