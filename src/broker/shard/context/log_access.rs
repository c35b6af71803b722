//! The interfaces through which coordinators read and write the partitions that hold their logs, share partitions read
//! the partitions that they deliver, and mirrors write their copies. `partitions` implements all three.

use bytes::Bytes;
use futures_lite::future::BoxedLocal;
use ringlog_base::{
    ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicPartition, TransactionGuard,
};
use ringlog_log::producers::ProducerInfo;
use ringlog_log::rope::Batches;
use ringlog_metrics::lag::Lag;
use ringlog_mirror::reversal::LogOutline;
use ringlog_mirror::{Batch, LocalLog};
use ringlog_share::{BatchSpan, LogBounds, LogEpochs};
use std::ops::Range;
use std::rc::Rc;

/// A key, and its value or `None` for a tombstone.
pub type LogRecord = (Bytes, Option<Bytes>);

/// The author of records in a coordinator's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    Coordinator,
    /// A producer: the records are part of its transaction.
    Producer {
        id: ProducerId,
        epoch: ProducerEpoch,
        /// The transaction state that must be unchanged for the transaction coordinator's verification to remain valid.
        /// `None` if the transaction was already open in the partition.
        guard: Option<TransactionGuard>,
    },
}

/// The result of one read while a coordinator loads its log.
pub enum LogPart {
    /// Some whole batches.
    Batches(Bytes),
    /// The log was read up to this offset, which is the high watermark.
    End(Offset),
    /// This broker no longer leads the partition in the given leader epoch.
    NotLeader,
    /// The log can't be read, because of this error.
    Unreadable(String),
}

/// Access to the partitions that hold the logs of coordinators.
pub trait CoordinatorLog {
    /// The maximum size of the records in one batch.
    fn record_bytes_max(&self, key: TopicPartition) -> usize;

    /// The error for requests while the log can't accept records; `None` while it accepts them.
    fn append_error(&self, key: TopicPartition) -> Option<ErrorCode>;

    /// Checks whether the log accepts records of this author.
    ///
    /// # Errors
    /// The producer is fenced, or its transaction has changed.
    fn check(&self, key: TopicPartition, author: Author) -> Result<(), ErrorCode>;

    /// Appends records, in as few batches as possible. Returns the log end offset.
    ///
    /// # Errors
    /// The log has rejected all records, or the last ones.
    fn append(&self, key: TopicPartition, records: &[LogRecord], author: Author)
    -> Result<Offset, ErrorCode>;

    /// Sets the error with which the partition rejects transaction markers while its coordinator is loading the log.
    fn set_marker_error(&self, key: TopicPartition, error: Option<ErrorCode>);

    /// Reads the log from an offset, or from its start. First waits until it is known which records of earlier leaders
    /// are committed.
    fn read(
        self: Rc<Self>,
        key: TopicPartition,
        epoch: LeaderEpoch,
        from: Option<Offset>,
    ) -> BoxedLocal<LogPart>;
}

/// The result of one read for a share partition.
pub struct ShareRead {
    pub batches: Batches,
    /// One for each batch.
    pub spans: Vec<BatchSpan>,
    /// The log has no other batches between the first offset of the read and this offset.
    pub next: Offset,
    /// The size of a first batch that was too large, in which case nothing was read. Otherwise 0.
    pub unread_batch_bytes: usize,
}

/// A log's offsets and size, and its retention limits.
pub struct LogUsage {
    pub bounds: LogBounds,
    pub bytes: u64,
    pub retention_ms: Option<i64>,
    pub retention_bytes: Option<u64>,
}

/// Access to the partitions that share groups consume.
pub trait ShareLog {
    /// The leader epoch and the offsets of a partition. `None` unless this broker leads it and serves its clients. From
    /// now on, `ToShares::Advanced` reports its new high watermarks.
    fn watch(&self, key: TopicPartition) -> Option<(LeaderEpoch, LogBounds)>;

    /// The epochs and the end of a log. `None` unless this broker leads it in this epoch.
    fn epochs(&self, key: TopicPartition, epoch: LeaderEpoch) -> Option<LogEpochs>;

    /// The offsets, size and retention limits of a log. `None` unless this broker is the partition's active leader.
    fn usage(&self, key: TopicPartition) -> Option<LogUsage>;

    /// The lag of a reader at this offset. `None` unless this broker leads the log.
    fn lag_from(&self, key: TopicPartition, from: Offset, read_committed: bool) -> Option<Lag>;

    /// Compaction may have removed records below this offset.
    fn compacted_end(&self, key: TopicPartition) -> Offset;

    /// If a read from an offset would wait for the object store, returns that wait.
    fn download(self: Rc<Self>, key: TopicPartition, from: Offset) -> Option<BoxedLocal<()>>;

    /// Reads up to `bytes` of the batches with some offsets, but at least one batch, unless that batch exceeds
    /// `first_batch_bytes_max`.
    fn read(
        self: Rc<Self>,
        key: TopicPartition,
        offsets: Range<Offset>,
        bytes: usize,
        first_batch_bytes_max: usize,
        read_committed: bool,
    ) -> BoxedLocal<Result<ShareRead, ErrorCode>>;
}

/// Access to the mirrored partitions that this broker leads.
pub trait MirrorLog {
    /// The state of a log. `None` unless this broker leads the partition and serves its clients.
    fn led(&self, key: TopicPartition) -> Option<LocalLog>;

    /// Like `led`, but also `None` while the log can't take the source's batches.
    fn copying(&self, key: TopicPartition) -> Option<LocalLog>;

    /// Whether the disk of a log takes further records now.
    fn has_room(&self, key: TopicPartition) -> bool;

    /// Whether the uploads of a log have fallen behind, and its disk isn't meant to hold all records.
    fn awaits_uploads(&self, key: TopicPartition) -> bool;

    /// Whether the compaction of a log was given up, because a batch can't be decoded.
    fn is_uncompactable(&self, key: TopicPartition) -> bool;

    /// Like `led`, for a log that a reversal compares with the source's. `epoch` is the epoch to look up.
    fn outline(&self, key: TopicPartition, epoch: LeaderEpoch) -> Option<LogOutline>;

    /// The largest timestamp in a log that this broker leads.
    fn newest_ms(&self, key: TopicPartition) -> i64;

    /// The producers that have a transaction open, at most `most`.
    fn open_transactions(&self, key: TopicPartition, most: usize) -> Vec<ProducerInfo>;

    /// Appends batches unchanged. They must continue the log that `copying` returns.
    fn append(&self, key: TopicPartition, batches: &[Batch]);

    /// Begins to replace the log that `copying` returns by an empty log at a later offset. The first call for a tiered
    /// log only moves its head, so the copy finds the same gap again.
    fn restart(&self, key: TopicPartition, at: Offset);

    /// Moves the start of the log that `copying` returns towards an offset, as far as its records are committed.
    fn move_start(&self, key: TopicPartition, towards: Offset);
}
