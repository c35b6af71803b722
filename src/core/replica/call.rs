//! Requests that an API sends to a partition, and the replies. They travel between the shard that has the connection
//! and the shard that owns the partition.

use bytes::Bytes;
use ringlog_base::{
    BrokerEpoch, Call, ErrorCode, LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId, TopicPartition,
    TransactionGuard,
};
use ringlog_log::producers::ProducerInfo;
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchContents, BatchMeta, EndMarker, InvalidRecord, RecordRequirements};
use ringlog_wire::generated::list_offsets_response::ReaderLag;
use std::sync::Weak;
use std::time::Duration;

pub type PartitionCall = Call<PartitionOp>;

/// How long a caller waits for a search in the object store. By default it waits for the search's end.
#[derive(Clone, Debug, Default)]
pub struct Patience {
    pub timeout: Option<Duration>,
    /// The request holds the strong reference, and is dropped when its client hangs up.
    pub request: Option<Weak<()>>,
}

impl Patience {
    #[must_use]
    pub fn is_over(&self, waited: Duration) -> bool {
        self.timeout.is_some_and(|it| waited >= it)
            || self.request.as_ref().is_some_and(|it| it.strong_count() == 0)
    }
}

/// A request to one partition.
#[derive(Clone, Debug)]
pub enum PartitionOp {
    Produce(ProduceOp),
    /// Reject a batch with a retriable error, for example because another broker leads. The replica remembers the batch
    /// of an idempotent producer, since the cause may be gone when the next one arrives.
    Reject(BatchMeta, ErrorCode),
    /// Count records that have failed the topic's validation. The reply is `Described`.
    CountInvalid {
        records: u64,
        /// Why one of these records is invalid, for the log.
        example: Str,
    },
    /// Look up the offset for a timestamp, or for one of the special timestamps of ListOffsets (-1 to -6).
    ListOffset {
        /// The leader epoch that the client expects; -1 if it sent no epoch.
        current_leader_epoch: LeaderEpoch,
        /// A timestamp in milliseconds, or a negative special value.
        timestamp: i64,
        /// Stop at the last stable offset instead of the high watermark.
        read_committed: bool,
        /// A debugging tool asks. A follower answers it too, and the latest offset is the end of the replica's log.
        any_replica: bool,
        patience: Patience,
    },
    /// Count the records that wait for readers at these committed offsets.
    Lag(Vec<Offset>),
    /// Advance the log start offset. -1 means up to the high watermark.
    DeleteRecords {
        /// The first offset to keep.
        before: Offset,
        /// How long to wait for the other replicas.
        timeout_ms: i32,
    },
    /// Look up the end offset of a leader epoch (OffsetForLeaderEpoch).
    EpochEnd {
        /// The leader epoch that the client expects; -1 if it sent no epoch.
        current_leader_epoch: LeaderEpoch,
        /// The epoch to look up.
        epoch: LeaderEpoch,
    },
    /// The log start offset, for responses that include it.
    Describe,
    /// Where the log is on this broker. With `move_to`, the index of a log directory, the log first begins to move there.
    Locate {
        move_to: Option<usize>,
    },
    /// End a producer's transaction in this partition. The reply is `Produced`.
    Mark(MarkOp),
    /// Check whether a producer has an open transaction in this partition. If not, the reply has a guard: a condition
    /// that must still hold when the transaction begins, after the coordinator has verified it.
    Guard {
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
    },
    /// List the producers that this partition knows.
    Producers,
}

impl PartitionOp {
    /// The number of records that this operation appends for a client.
    #[must_use]
    pub fn produced_records(&self) -> u64 {
        match self {
            PartitionOp::Produce(op) => u64::from(op.meta.count.unsigned_abs()),
            _ => 0,
        }
    }
}

/// A transaction marker to write to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkOp {
    pub producer_id: ProducerId,
    /// Batches that follow the marker have at least this producer epoch.
    pub producer_epoch: ProducerEpoch,
    pub marker: EndMarker,
    /// The producer epoch was bumped above the epoch of the transaction (KIP-890).
    pub raised: bool,
}

/// The transaction that a batch claims to belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchTransaction {
    pub transactional_id: Str,
    /// The partition of `__transaction_state` whose coordinator manages the transaction.
    pub coordinator: TopicPartition,
    /// Topic name. The transaction coordinator tracks partitions by topic name.
    pub topic: Str,
    /// Version of the Produce request. From version 12 on, the broker adds partitions to the transaction (KIP-890).
    /// From version 11 on, the client understands error 120.
    pub version: i16,
}

impl BatchTransaction {
    /// Whether the client relies on the broker to add the partition to the transaction.
    #[must_use]
    pub fn is_implicit(&self) -> bool {
        self.version >= 12
    }
}

/// A batch to append. The shard that received it has validated its CRC, structure and size.
#[derive(Clone, Debug)]
pub struct ProduceOp {
    /// Exactly one batch, as the client sent it. Shares the memory of the request frame.
    pub batch: Bytes,
    pub meta: BatchMeta,
    pub contents: BatchContents,
    /// The request's `acks`: -1 (all), 0 or 1.
    pub acks: i16,
    /// How long an acks=all request may wait for the in-sync replicas.
    pub timeout_ms: i32,
    /// Set if the batch is transactional.
    pub transaction: Option<Box<BatchTransaction>>,
}

/// A read by a consumer or a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOp {
    /// The leader epoch that the reader expects; -1 if it sent no epoch.
    pub current_leader_epoch: LeaderEpoch,
    /// First offset wanted. The batch that contains it is returned whole.
    pub offset: Offset,
    /// Leader epoch of the reader's last record; -1 if it sent no epoch. If the reader's log diverges, the reply says
    /// where, and has no records.
    pub last_fetched_epoch: LeaderEpoch,
    /// Size limit of the records. The first batch is exempt if `first_whole` is set.
    pub max_bytes: usize,
    /// Return the first batch even if it is larger than `max_bytes` (KIP-74).
    pub first_whole: bool,
    /// Stop at the last stable offset.
    pub read_committed: bool,
    /// Set if the reader is a follower. Followers may also read uncommitted records.
    pub follower: Option<FollowerRead>,
}

impl ReadOp {
    /// The offset from which records are read.
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        self.follower.map_or(self.offset, |follower| follower.sent.max(self.offset))
    }
}

/// A partition that the fetches of a consumer's session leave out, with the offsets that the consumer was told last.
#[derive(Clone, Copy, Debug)]
pub struct QuietPartition {
    pub partition: TopicPartition,
    /// The read that the session skips while the partition is quiet.
    pub op: ReadOp,
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
}

/// What a follower reports about itself when it fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerRead {
    pub id: NodeId,
    pub broker_epoch: BrokerEpoch,
    /// Orders the reports of one broker epoch, which may overtake each other on different connections.
    pub report_number: u64,
    /// The leader has sent the records below this offset, though they may still be on their way.
    pub sent: Offset,
    /// The follower guarantees to keep its records below this offset, as its `Durability` setting defines.
    pub flushed: Offset,
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// See `FetchPosition::shared_end`.
    pub shared_end: Option<Offset>,
}

/// The replies to `PartitionOp`.
#[derive(Clone, Debug)]
pub enum PartitionReply {
    /// Reply to `Produce` and `Mark`.
    Produced(Produced),
    /// Reply to `ListOffset`. Offset and timestamp are -1 if no record matches.
    Offset {
        error: ErrorCode,
        /// Timestamp of the record found; -1 for special timestamps.
        timestamp: i64,
        offset: Offset,
        /// The leader epoch at that offset; -1 if unknown.
        leader_epoch: LeaderEpoch,
    },
    /// Reply to `Lag`, in the order of its offsets.
    Lag { error: ErrorCode, lags: Vec<ReaderLag> },
    /// Reply to `DeleteRecords`.
    Deleted {
        error: ErrorCode,
        /// The lowest log start offset of all live replicas (KIP-107); -1 on error.
        low_watermark: Offset,
    },
    /// Reply to `EpochEnd`. Epoch and offset are -1 if the epoch is unknown.
    EpochEnd {
        error: ErrorCode,
        /// The largest known epoch that isn't above the requested epoch.
        epoch: LeaderEpoch,
        /// End offset of that epoch.
        end_offset: Offset,
    },
    /// Reply to `Describe`.
    Described { error: ErrorCode, log_start_offset: Offset },
    /// Reply to `Locate`: the log and, while it moves, its copy.
    Located { error: ErrorCode, logs: Vec<LogLocation> },
    /// Reply to `Guard`.
    Guarded {
        error: ErrorCode,
        /// `None` if a transaction is already open under the producer epoch.
        guard: Option<TransactionGuard>,
    },
    /// Reply to `Producers`.
    Producers {
        error: ErrorCode,
        /// Sorted by producer ID.
        producers: Vec<ProducerInfo>,
    },
}

/// The result of an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Produced {
    /// `ErrorCode::None` if the batch is in the log. A duplicate of an earlier batch also succeeds.
    pub error: ErrorCode,
    /// Offset of the batch's first record; -1 on error.
    pub base_offset: Offset,
    /// Broker time in ms if the topic uses LogAppendTime, else -1.
    pub log_append_time_ms: i64,
    /// The first offset of the log; -1 if unknown.
    pub log_start_offset: Offset,
    /// Human-readable reason for the error. Clients log it.
    pub message: Option<&'static str>,
    /// The rejected records, if individual records caused the error.
    pub invalid_records: Option<Box<InvalidRecords>>,
}

/// Records that violate the topic's settings (KIP-467).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidRecords {
    pub requirements: RecordRequirements,
    /// The rejected batch, until its invalid records have been identified. The partition's shard doesn't do that
    /// itself, because the batch may have to be decompressed.
    pub batch: Option<Bytes>,
    /// Number of all violations.
    pub count: usize,
    /// The first violations, at most `limits::RECORD_ERRORS_MAX`.
    pub records: Vec<InvalidRecord>,
}

impl Produced {
    /// A rejection, with the -1 values that Kafka sends.
    #[must_use]
    pub fn rejected(error: ErrorCode, message: Option<&'static str>) -> Self {
        Produced {
            error,
            base_offset: -1,
            log_append_time_ms: -1,
            log_start_offset: -1,
            message,
            invalid_records: None,
        }
    }
}

/// Why a consumer gets no records now, although the size limits would allow some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deferral {
    /// The records are on their way from an object store.
    Download,
    /// Too many reads wait for the disk.
    Disk,
    /// The client has exceeded its quota.
    Quota,
}

/// The result of a read.
#[derive(Clone, Debug, Default)]
pub struct ReadReply {
    pub error: ErrorCode,
    /// The partition's high watermark; -1 on error.
    pub high_watermark: Offset,
    /// The partition's last stable offset; -1 on error.
    pub last_stable_offset: Offset,
    /// The log start offset; -1 on error, unless the reader is a follower whose offset is out of range.
    pub log_start_offset: Offset,
    /// Whole batches in order. They share the owner shard's memory.
    pub records: Vec<Bytes>,
    /// The offset after `records`, if the read has told it. Only followers get it.
    pub next_offset: Option<std::num::NonZero<Offset>>,
    /// Aborted transactions that overlap the records, as (producer ID, first offset). `None` for read_uncommitted.
    pub aborted: Option<Vec<(i64, Offset)>>,
    /// A size limit cut the records short, so waiting for more data wouldn't change the reply.
    pub is_size_limited: bool,
    /// The size of a first batch that wasn't read from the disk, because the reader has reserved too little memory.
    pub unread_batch_bytes: usize,
    /// The read was shortened so that many partitions advance together. The reader's next fetch should go on with the
    /// partitions that got nothing.
    pub takes_turns: bool,
    pub deferral: Option<Deferral>,
    /// Where the reader's log diverges from this one, as (epoch, end offset).
    pub diverging: Option<(LeaderEpoch, Offset)>,
}

impl ReadReply {
    /// A reply that has only an error, with the -1 values that Kafka sends.
    #[must_use]
    pub fn failed(error: ErrorCode) -> Self {
        ReadReply {
            error,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            ..ReadReply::default()
        }
    }

    /// Total size of the records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }
}

/// A log in one of a broker's directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLocation {
    /// The index of the directory.
    pub dir: usize,
    pub size_bytes: u64,
    /// `Some` for the copy of a log that is moving: the number of offsets that it lacks.
    pub offset_lag: Option<i64>,
}
