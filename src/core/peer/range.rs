//! Reads with which a replica repairs a damaged part of its log. Any replica answers them, whether it leads or not.

use bytes::Bytes;
use ringlog_base::{Offset, TopicPartition};

/// How long the response may take, in milliseconds. The receiver may have to scan a whole segment to find the offset.
pub(super) const RANGE_WAIT_MS: i32 = 60_000;

/// A request for about 1 MiB of batches, beginning with the batch that contains a given offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeRead {
    pub partition: TopicPartition,
    pub offset: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeReply {
    /// Whole batches, in order. The first batch begins after the requested offset if compaction has removed records.
    Batches(Bytes),
    /// The records below this offset were deleted.
    Deleted(Offset),
    /// The answering node's records below this offset are damaged too.
    Damaged(Offset),
    /// The log ends before the offset, or the node has no replica.
    Absent,
    /// The node can't answer at the moment.
    Unavailable,
}
