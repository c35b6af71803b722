//! The interface through which `partitions` reads the records that only the object store has. `tiering` implements it.

use bytes::Bytes;
use ringlog_base::{ErrorCode, Offset, TopicPartition};
use ringlog_io::{ObjectCall, ObjectError};
use ringlog_replica::call::Patience;
use ringlog_storage::TimestampAndOffset;
use ringlog_tier::Aborted;
use std::ops::Range;

pub enum RemoteRead {
    /// Batches of one block, with the aborted transactions that the same block lists. `next` is the offset after them.
    Batches { bytes: Bytes, next: Offset, aborted: Vec<Aborted> },
    /// Compaction has left no batch below this offset, from which the local log goes on.
    Skipped(Offset),
}

/// Why a reader can't have a blob now.
pub enum Missing {
    /// The partition's waiting fetches are woken when the download has ended.
    Pending,
    Failed(ObjectError),
}

/// Takes the result of a search by time, which is `None` if only the local log can have the record.
pub type AfterLookup = Box<dyn FnOnce(Result<Option<TimestampAndOffset>, ErrorCode>)>;

pub trait RemoteLog {
    /// Reads batches, starting with the batch that contains the first offset. The offsets should lie below the local log. With
    /// `first_whole` the first batch may exceed `max_bytes`.
    ///
    /// # Errors
    /// A download is needed, which begins now, or has failed.
    fn read(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
        max_bytes: usize,
        first_whole: bool,
    ) -> Result<RemoteRead, Missing>;

    /// Like `read`, but waits for the downloads.
    fn wait_and_read(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
        max_bytes: usize,
        first_whole: bool,
    ) -> ObjectCall<'_, RemoteRead>;

    /// Searches the records below the local log for the first one with at least this timestamp. A task calls `then`.
    fn look_up(&self, key: TopicPartition, timestamp: i64, patience: Patience, then: AfterLookup);
}
