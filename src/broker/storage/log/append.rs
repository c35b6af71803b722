//! Appends. A batch goes to the end of the journal, and its segment notes the address.

use super::PartitionLog;
use super::segment::Segment;
use crate::journal::BatchEnd;
use ringlog_base::Offset;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_io::Files;
use ringlog_log::retention::rolling_time_ms;
use ringlog_log::state::Append;
use ringlog_wire::batch::{BatchMeta, patch_offsets, rewrite_timestamps};

impl<F: Files> PartitionLog<F> {
    /// Appends a batch with the offset, epoch and timestamp that the replica's state machine has assigned. Consumers
    /// can read it once the high watermark has passed it. Returns the number of bytes that were copied.
    pub(crate) fn append(&mut self, batch: &[u8], meta: &BatchMeta, how: Append, now_ms: i64) -> usize {
        assert_eq!(batch.len(), meta.bytes, "exactly one batch");
        let timestamp = how.timestamps.map_or(meta.max_timestamp, |timestamps| timestamps.max_timestamp);
        self.roll_if_due(batch.len(), how.base_offset, timestamp, now_ms);
        let mut placed = *meta;
        placed.base_offset = how.base_offset;
        placed.leader_epoch = how.leader_epoch;
        if let Some(timestamps) = how.timestamps {
            // The CRC covers the timestamp. The batch is copied once more to compute a new CRC.
            let mut rewritten = batch.to_vec();
            rewrite_timestamps(&mut rewritten, timestamps);
            placed.max_timestamp = timestamps.max_timestamp;
            rewritten.len() + self.push_batch(&rewritten, &placed)
        } else {
            self.push_batch(batch, &placed)
        }
    }

    /// Appends a batch unchanged, as the leader sent it. If compaction has removed records before it or in it, the
    /// header of its segment has to say so. Otherwise recovery would take the gap for damage.
    pub(crate) fn append_copy(&mut self, batch: &[u8], meta: &BatchMeta, now_ms: i64) -> usize {
        assert_eq!(batch.len(), meta.bytes, "exactly one batch");
        let next = self.active().next;
        let time_ms = self.roll_if_due(batch.len(), next, meta.max_timestamp, now_ms);
        let is_empty = meta.count == 0;
        if (meta.base_offset > next || is_empty) && !self.active().has_offset_gaps {
            self.begin_segment_with_gaps(next, time_ms, now_ms);
        }
        self.push_batch(batch, meta)
    }

    fn begin_segment_with_gaps(&mut self, base: Offset, time_ms: i64, now_ms: i64) {
        if self.active().is_empty() {
            // The empty segment's file contains at most a header, so it can be recreated.
            self.segments.pop_back();
        }
        let fresh =
            Segment { has_offset_gaps: true, opened_ms: now_ms, ..Segment::new(&self.dir, base, time_ms) };
        self.segments.push_back(fresh);
    }

    fn push_batch(&mut self, batch: &[u8], placed: &BatchMeta) -> usize {
        let segment = self.segments.back_mut().expect("a log has an active segment");
        let follows = segment.next == placed.base_offset
            || segment.has_offset_gaps && segment.next < placed.base_offset;
        assert!(follows, "batches are appended in the order of their offsets");
        segment.index.borrow_mut().push(placed, segment.end);
        self.epochs.borrow_mut().assign(placed.leader_epoch, placed.base_offset);
        let mut header = [0; BATCH_HEADER_BYTES];
        header.copy_from_slice(&batch[..BATCH_HEADER_BYTES]);
        patch_offsets(&mut header, placed.base_offset, placed.leader_epoch);
        (segment.end, segment.next) = (segment.end + batch.len() as u64, placed.last_offset() + 1);
        let largest_timestamp = segment.index.borrow().largest_timestamp();
        self.journal.tail.borrow_mut().append(
            (&segment.header(self.key), &mut segment.placement.borrow_mut(), &mut segment.slot),
            [&header, &batch[BATCH_HEADER_BYTES..]],
            placed.base_offset,
            BatchEnd { end: segment.end, next: segment.next, largest_timestamp },
        );
        batch.len()
    }

    /// Records that the journal has made a segment durable up to the end of a batch.
    pub(crate) fn note_durable(&mut self, base: Offset, end: BatchEnd) {
        let segment = self.segments.iter_mut().rfind(|segment| segment.base == base);
        let segment = segment.expect("a segment stays until its batches are durable");
        self.bytes_since_checkpoint += end.end - std::mem::replace(&mut segment.durable, end).end;
        self.durable = end.next;
    }

    /// Whether everything that was appended is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.segments.back().is_none_or(|active| active.next <= self.durable)
    }

    /// Begins a new segment if the batch doesn't fit into the active segment, or the active segment is too old. Age
    /// counts by the records' timestamps and also by the clock, because timestamps may stand still. Returns the time of
    /// the batch.
    fn roll_if_due(&mut self, bytes: usize, base: Offset, timestamp: i64, now_ms: i64) -> i64 {
        let time_ms = rolling_time_ms(timestamp, self.conf.retention_ms, now_ms);
        let segment_bytes = self.conf.segment_bytes;
        // Only closed segments can be compacted, and `max.compaction.lag.ms` limits how long that may take (KIP-354).
        let max_lag_ms = self.conf.compaction.map_or(i64::MAX, |policy| policy.max_lag_ms);
        let segment_ms = self.conf.segment_ms.min(max_lag_ms);
        let active = self.active();
        let full = active.batch_bytes() + bytes as u64 > segment_bytes;
        let age_ms = time_ms.saturating_sub(active.created_ms).max(now_ms.saturating_sub(active.opened_ms));
        if active.is_empty() {
            (active.created_ms, active.opened_ms) = (time_ms, now_ms);
        } else if full || age_ms > segment_ms {
            let fresh = Segment { opened_ms: now_ms, ..Segment::new(&self.dir, base, time_ms) };
            self.segments.push_back(fresh);
        }
        time_ms
    }
}
