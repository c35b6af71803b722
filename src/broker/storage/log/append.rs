//! Appends. A batch goes to the end of the log's lane of the journal, and its segment notes the address.

use super::PartitionLog;
use crate::journal::{Appended, BatchEnd, Lane};
use ringlog_base::Offset;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_log::journal::{Address, FileId};
use ringlog_log::plan::{Density, TopicLogs};
use ringlog_log::retention::rolling_time_ms;
use ringlog_log::state::Append;
use ringlog_wire::batch::{BatchMeta, patch_offsets, rewrite_timestamps};

/// Where a log appends, and how much.
#[derive(Debug, Default)]
pub(super) struct LogWriter {
    /// The lane that the log should use.
    wanted_lane: u8,
    /// The entry that has the log's newest piece. Its lane is the log's lane.
    last_entry: Option<Address>,
    density: Density,
    /// The missing file of the journal for which the log has last begun a segment.
    rolled_for: Option<FileId>,
    /// The bytes that were appended since the planner last took the number.
    appended_bytes: u64,
    /// When a moved log start offset last freed a segment, by the wall clock.
    trimmed_ms: Option<i64>,
}

impl LogWriter {
    pub(super) fn note_trimmed(&mut self, now_ms: i64) {
        self.trimmed_ms = Some(now_ms);
    }

    /// The lane for the next batch, and the entry of another lane that the batch has to follow. The log keeps its lane
    /// while its last entry is still open, so an entry only ever waits for entries that are being written.
    fn choose(&self, lanes: &[Lane]) -> (usize, Option<Address>) {
        let Some(last) = self.last_entry.filter(|last| last.chain().lane != self.wanted_lane) else {
            return (self.wanted_lane.into(), None);
        };
        let tail = lanes[usize::from(last.chain().lane)].tail();
        match tail.next().is_some_and(|(next, _)| next.address() <= last) {
            true => (last.chain().lane.into(), None),
            false => (self.wanted_lane.into(), Some(last).filter(|last| *last >= tail.durable())),
        }
    }
}

impl PartitionLog {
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
        let fresh = self.push_segment(base, time_ms);
        (fresh.has_offset_gaps, fresh.opened_ms) = (true, now_ms);
    }

    fn push_batch(&mut self, batch: &[u8], placed: &BatchMeta) -> usize {
        let segment = self.segments.back_mut().expect("a log has an active segment");
        let follows = segment.next == placed.base_offset
            || segment.has_offset_gaps && segment.next < placed.base_offset;
        assert!(follows, "batches are appended in the order of their offsets");
        assert!(segment.compacted.is_none(), "a compacted segment takes no appends");
        self.epochs.borrow_mut().assign(placed.leader_epoch, placed.base_offset);
        let mut header = [0; BATCH_HEADER_BYTES];
        header.copy_from_slice(&batch[..BATCH_HEADER_BYTES]);
        patch_offsets(&mut header, placed.base_offset, placed.leader_epoch);
        if let Some(departure) = &mut self.departure {
            departure.keep([&header, &batch[BATCH_HEADER_BYTES..]].concat().into());
        }
        let (position, header_of_segment) = (segment.end, segment.header());
        (segment.end, segment.next) = (position + batch.len() as u64, placed.last_offset() + 1);
        let (lane, after) = self.writer.choose(&self.journal.lanes.all());
        self.holds.note_append(&self.journal, lane);
        let layout = &mut *segment.files.layout_mut();
        let largest_timestamp =
            layout.largest_timestamp().max(if placed.count > 0 { placed.max_timestamp } else { i64::MIN });
        if self.writer.last_entry.is_some_and(|last| usize::from(last.chain().lane) != lane) {
            self.writer.density = Density::default();
        }
        let (mut lane, file_bytes) = (self.journal.lanes.lane_mut(lane), self.journal.limits().file_bytes);
        let begins_span = self.writer.density.has_changed(
            layout,
            batch.len() as u64,
            lane.tail().passed_bytes(),
            file_bytes,
        );
        let appended = Appended {
            segment: header_of_segment,
            generation: self.generation,
            layout,
            slot: &mut segment.slot,
            batch: [&header, &batch[BATCH_HEADER_BYTES..]],
            end: BatchEnd { end: segment.end, next: segment.next, largest_timestamp },
            begins_span,
            after,
        };
        lane.append(appended);
        layout.note_batch(placed, position);
        self.writer.last_entry = segment.slot.map(|(address, _)| address);
        self.writer.appended_bytes += batch.len() as u64;
        if self.conf.compaction.is_some() {
            self.journal.unwritten.add_dirtied(batch.len());
        }
        batch.len()
    }

    /// Records that the journal has made a segment durable up to the end of a batch.
    pub(crate) fn note_durable(&mut self, base: Offset, end: BatchEnd) {
        let segment = self.segments.iter_mut().rfind(|segment| segment.base == base);
        let segment = segment.expect("a segment stays until its batches are durable");
        assert!(end.end > segment.durable.end, "the batches of a log become durable in order");
        assert!(end.end <= segment.end, "only appended batches become durable");
        assert!(end.end < segment.end || end.next == segment.next, "positions and offsets end together");
        (segment.durable, self.durable) = (end, end.next);
    }

    /// Adds the log to what the planner of lanes knows about its topic, and begins the log's next interval.
    pub(crate) fn end_interval(&mut self, topic: &mut TopicLogs, now_ms: i64) {
        *topic = self.conf.applied_to(*topic);
        topic.trimmed_before_ms =
            topic.trimmed_before_ms.into_iter().chain(self.writer.trimmed_ms.map(|at| now_ms - at)).min();
        topic.logs += 1;
        topic.size_bytes += self.size_bytes();
        topic.appended_bytes += std::mem::take(&mut self.writer.appended_bytes);
    }

    /// Lets the log use a lane once the lane has a file, so that no commit waits for one.
    pub(crate) fn move_to_lane(&mut self, lane: u8) {
        let lanes = self.journal.lanes.all();
        if lanes[usize::from(lane)].chain().has_file() {
            self.writer.wanted_lane = lane;
        } else if !lanes[usize::from(self.writer.wanted_lane)].chain().is_open() {
            self.writer.wanted_lane = 0;
        }
    }

    /// Whether everything that was appended is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.segments.back().is_none_or(|active| active.next <= self.durable)
    }

    /// Begins a new segment if the batch doesn't fit into the active segment, or the active segment is too old. Age
    /// counts by the records' timestamps and also by the clock, because timestamps may stand still. Returns the time of
    /// the batch.
    fn roll_if_due(&mut self, bytes: usize, base: Offset, timestamp: i64, now_ms: i64) -> i64 {
        self.appended_ms = now_ms;
        let retention_ms = self.conf.retention_ms.or(self.conf.copy.and_then(|it| it.retention_ms));
        let time_ms = rolling_time_ms(timestamp, retention_ms, now_ms);
        let segment_bytes = self.conf.segment_bytes;
        // Only closed segments can be compacted, and `max.compaction.lag.ms` limits how long that may take (KIP-354).
        let max_lag_ms = self.conf.compaction.map_or(i64::MAX, |policy| policy.max_lag_ms);
        let segment_ms = self.conf.segment_ms.min(max_lag_ms);
        let may_stall = self.journal.unwritten.lacks_room() && self.is_first_to_stall(bytes);
        let active = self.active();
        let full = active.batch_bytes() + bytes as u64 > segment_bytes;
        let age_ms = time_ms.saturating_sub(active.created_ms).max(now_ms.saturating_sub(active.opened_ms));
        if active.is_empty() {
            (active.created_ms, active.opened_ms) = (time_ms, now_ms);
        } else if full || may_stall || age_ms > segment_ms {
            self.push_segment(base, time_ms).opened_ms = now_ms;
        }
        time_ms
    }

    /// Whether a batch may be the log's first that has to wait for space. It gets a new segment then: retention can't
    /// delete a segment with a batch that isn't durable, and may be the only way to get that space.
    fn is_first_to_stall(&mut self, bytes: usize) -> bool {
        let lanes = self.journal.lanes.all();
        let missing = lanes[self.writer.choose(&lanes).0].missing_file(bytes);
        missing.is_some() && std::mem::replace(&mut self.writer.rolled_for, missing) != missing
    }
}
