//! Searches the log for the first record with at least a given timestamp (rows 95 and 96 of
//! `docs/internals/kafka-behaviour.md`).

use super::PartitionLog;
use super::reader::{BatchCursor, SegmentReader};
use super::segment::Segment;
use crate::files::StorageError;
use bytes::Bytes;
use ringlog_base::memory::WorkMemory;
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_io::{World, resize_work_memory};
use ringlog_wire::batch::{RecordError, SearchProgress, TimestampSearch, window_bytes};

/// The search yields to other tasks after this many bytes.
const STRIDE: u64 = 64 * 1024;

/// A planned search.
pub(crate) struct TimestampPlan {
    /// The segments that may have the record, oldest first.
    segments: Vec<SegmentReader>,
    timestamp: i64,
    from: Offset,
    upto: Offset,
}

/// The record that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampAndOffset {
    pub offset: Offset,
    pub timestamp: i64,
    pub leader_epoch: LeaderEpoch,
}

impl TimestampPlan {
    /// Plans a search for the first record with at least this timestamp and an offset from `from` up to, but not
    /// including, `upto`. The files may still have records below the log start offset, so `from` must not be lower than
    /// that.
    #[must_use]
    pub(crate) fn of(log: &PartitionLog, timestamp: i64, from: Offset, upto: Offset) -> Self {
        let may_have = |segment: &&Segment| segment.next > from && segment.largest_timestamp() >= timestamp;
        let segments =
            log.segments.iter().filter(may_have).map(|segment| SegmentReader::of_whole(segment, log));
        TimestampPlan { segments: segments.collect(), timestamp, from, upto }
    }

    /// Returns the record, or `None` if no record matches. For a batch that can't be decoded, the result is its first
    /// offset, so that a consumer that starts there misses nothing. Earlier builds accepted such batches.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub(crate) async fn run(
        self,
        world: &World,
        mut memory: WorkMemory,
    ) -> Result<Option<TimestampAndOffset>, StorageError> {
        for reader in self.segments {
            let by_time = reader.find(&|it| it.timestamp_before < self.timestamp).await?;
            let by_offset = reader.find(&|it| it.offset <= self.from).await?;
            let mut cursor =
                BatchCursor::at(if by_time.position > by_offset.position { by_time } else { by_offset });
            loop {
                // The search needs a copy of the batch in one piece.
                let bytes = 2 * reader.next_bytes(&mut cursor).await?;
                resize_work_memory(world, &mut memory, bytes).await;
                let Some((position, meta)) = reader.next_batch(&mut cursor).await? else { break };
                let end = position + meta.bytes as u64;
                if meta.base_offset >= self.upto {
                    return Ok(None);
                }
                // Control records count too, as in Apache Kafka.
                if meta.max_timestamp >= self.timestamp && meta.last_offset() >= self.from {
                    let batch = joined(cursor.rope.slices(position, end));
                    resize_work_memory(world, &mut memory, bytes + window_bytes(&batch)).await;
                    let found = search_batch(world, batch, self.timestamp, self.from).await;
                    let found = found.unwrap_or_else(|error| {
                        let path = reader.path().display();
                        tracing::debug!(%error, position, "a batch in {path} can't be decoded");
                        Some((meta.base_offset.max(self.from), meta.max_timestamp))
                    });
                    if let Some((offset, timestamp)) = found {
                        return Ok(Some(TimestampAndOffset {
                            offset,
                            timestamp,
                            leader_epoch: meta.leader_epoch,
                        }));
                    }
                }
                if end / STRIDE > position / STRIDE {
                    world.yield_now().await;
                }
            }
        }
        Ok(None)
    }
}

/// The bytes of a batch as one slice.
fn joined(mut slices: Vec<Bytes>) -> Bytes {
    if slices.len() == 1 { slices.swap_remove(0) } else { slices.concat().into() }
}

/// Searches one batch, in steps between which other tasks run. Returns the offset and the timestamp of the record.
///
/// # Errors
/// The batch can't be decoded.
pub async fn search_batch(
    world: &World,
    batch: Bytes,
    timestamp: i64,
    from: Offset,
) -> Result<Option<(Offset, i64)>, RecordError> {
    let mut search = TimestampSearch::new(batch, timestamp, from)?;
    loop {
        match search.step()? {
            SearchProgress::Found(offset, timestamp) => return Ok(Some((offset, timestamp))),
            SearchProgress::Nothing => return Ok(None),
            SearchProgress::More => world.yield_now().await,
        }
    }
}
