//! Reads a block from a leader's log, as a consumer does: from the cache, the journal or a segment file.

use super::downloads::Downloads;
use super::upload::Stop;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_io::TimeSlice;
use ringlog_shard_replicas::Partition;
use ringlog_storage::{Batches, LogContents, ReadRange};
use ringlog_tier::{Aborted, Block};
use std::ops::Range;
use std::rc::Rc;

/// The most that one step reads from the log.
const READ_BYTES: usize = 1 << 20;

/// A log, for as long as this replica leads it in one epoch.
#[derive(Clone, Copy)]
pub(super) struct LedLog<'a> {
    pub(super) downloads: &'a Rc<Downloads>,
    pub(super) key: TopicPartition,
    pub(super) epoch: LeaderEpoch,
}

impl LedLog<'_> {
    pub(super) fn with<T>(&self, look: impl FnOnce(&Partition) -> T) -> Result<T, Stop> {
        let replicas = self.downloads.replicas();
        if replicas.leads(self.key) != Some(self.epoch) {
            return Err(Stop::Outdated);
        }
        replicas.with(self.key, look).ok_or(Stop::Outdated)
    }

    /// Reads a block of about `bytes_max` from the start of `offsets`. It ends after `beyond`, and has no batches below the
    /// start of the local log.
    pub(super) async fn read_block(
        &self,
        offsets: Range<Offset>,
        beyond: Offset,
        bytes_max: usize,
        slice: &TimeSlice,
    ) -> Result<(Block, Bytes), Stop> {
        let (replicas, node, key) = (self.downloads.replicas(), self.downloads.node(), self.key);
        let (local_start, compactions) =
            self.with(|it| (it.replica().log().log_start(), it.tier().compactions))?;
        let (first, mut buffers, mut bytes) = (offsets.start.max(local_start), Vec::new(), 0);
        let is_unchanged =
            |it: &Partition| it.replica().log().log_start() <= first && it.tier().compactions == compactions;
        let mut next = first;
        while next < offsets.end && (bytes < bytes_max * 7 / 8 || next <= beyond) {
            let wanted = bytes_max.saturating_sub(bytes).min(READ_BYTES);
            let range = ReadRange { from: next, upto: offsets.end, max_bytes: wanted, first_whole: true };
            let plan = self.with(|_| replicas.reader().plan_read(key, range))?;
            let (gap_end, read) = (plan.gap_end, plan.run().await);
            slice.yield_if_over(node.world()).await;
            self.with(is_unchanged)?.then_some(()).ok_or(Stop::Outdated)?;
            let read = read
                .inspect_err(|error| replicas.reader().note_damage(key, error))
                .map_err(|error| Stop::Failed(error.to_string()))?;
            next = match Batches::new(read.clone()).headers.last() {
                Some((meta, _)) => meta.last_offset() + 1,
                None if gap_end > next => gap_end,
                None => return Err(Stop::Failed(format!("the log has no batch at offset {next}"))),
            };
            bytes += read.iter().map(Bytes::len).sum::<usize>();
            buffers.extend(read);
        }
        let offsets = offsets.start..next.min(offsets.end);
        let aborted: Vec<_> = self.with(|it| {
            let aborted = it.producers().transactions().aborted(offsets.start, offsets.end);
            aborted
                .map(|it| Aborted {
                    producer: it.producer_id,
                    first_offset: it.first_offset,
                    marker_offset: it.last_offset,
                })
                .collect()
        })?;
        let bytes = Block::encode(key, offsets, &aborted, &buffers);
        Ok((
            Block::decode(bytes.clone())
                .map_err(|error| Stop::Failed(format!("the log's batches are invalid: {error}")))?,
            bytes,
        ))
    }
}
