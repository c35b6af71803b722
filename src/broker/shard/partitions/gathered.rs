//! Orders small batches by partition while they would wait for a slow disk anyway.
//!
//! The journal has batches in the order of their appends. A later reader of one partition needs a read for each of its batches,
//! unless they lie side by side. Under full load the disk has no time to sort them afterwards, so they are sorted beforehand.

use ringlog_base::{Call, ReplyTo, SortedMap, TopicPartition};
use ringlog_log::read_ahead::LARGE_FRAGMENT_BYTES;
use ringlog_replica::call::{PartitionCall, PartitionOp};
use std::time::Duration;

/// A call counts as at least this many bytes, because its fixed cost is about that of copying them.
const CALL_BYTES_MIN: usize = 2048;

/// The calls that are held back. Once a partition has one, its later calls are held back too, to keep their order.
#[derive(Default)]
pub(super) struct Gathered {
    calls: SortedMap<TopicPartition, Vec<(ReplyTo, PartitionOp)>>,
    /// When the wait ends.
    until: Duration,
    /// How many more bytes may be held back.
    room: usize,
}

impl Gathered {
    /// Returns the call if it needn't wait. `allowance` gives the deadline and the byte limit for the partition's disk.
    #[inline]
    pub(super) fn offer(
        &mut self,
        to: ReplyTo,
        call: PartitionCall,
        allowance: impl FnOnce() -> Option<(Duration, usize)>,
    ) -> Option<PartitionCall> {
        let bytes = if let PartitionOp::Produce(op) = &call.op { op.batch.len() } else { 0 };
        if !self.calls.contains_key(&call.partition) {
            let is_small = (1..LARGE_FRAGMENT_BYTES as usize).contains(&bytes);
            let Some(allowed) = is_small.then(allowance).flatten() else { return Some(call) };
            if self.calls.is_empty() {
                (self.until, self.room) = allowed;
            }
        }
        self.room = self.room.saturating_sub(bytes.max(CALL_BYTES_MIN));
        self.calls.entry(call.partition).or_default().push((to, call.op));
        None
    }

    /// When the calls have to be performed; `None` if there are none.
    #[inline]
    pub(super) fn due_at(&self) -> Option<Duration> {
        (!self.calls.is_empty()).then_some(if self.room == 0 { Duration::ZERO } else { self.until })
    }

    pub(super) fn take(&mut self) -> impl Iterator<Item = (ReplyTo, PartitionCall)> + use<> {
        std::mem::take(&mut self.calls).into_iter().flat_map(|(partition, calls)| {
            calls.into_iter().map(move |(to, op)| (to, Call { partition, op }))
        })
    }
}
