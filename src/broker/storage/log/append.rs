//! Appends. A batch goes to the end of the log's stream of the journal, and its segment notes the address.

use super::PartitionLog;
use crate::journal::{Appended, BatchEnd, Stream};
use ringlog_base::Offset;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_log::journal::{Address, FileId};
use ringlog_log::plan::{Density, TopicLogs};
use ringlog_log::retention::rolling_time_ms;
use ringlog_log::state::Append;
use ringlog_wire::batch::{BatchMeta, patch_offsets, rewrite_timestamps};

/// Where a log appends, and how much.
#[derive(Debug, Default)]
pub(super) struct AppendState {
    /// The stream that the log should use.
    wanted_stream: u8,
    /// The entry that has the log's newest fragment. Its stream is the log's stream.
    last_entry: Option<Address>,
    density: Density,
    /// The missing file of the journal for which the log has last begun a segment.
    rolled_for: Option<FileId>,
    /// The bytes that were appended since the planner last took the number.
    appended_bytes: u64,
    /// When a moved log start offset last freed a segment, by the wall clock.
    trimmed_ms: Option<i64>,
}

impl AppendState {
    pub(super) fn note_trimmed(&mut self, now_ms: i64) {
        self.trimmed_ms = Some(now_ms);
    }

    /// The stream for the next batch, and the entry of another stream that the batch has to follow. The log keeps its stream
    /// while its last entry is still open, so an entry only ever waits for entries that are being written.
    fn choose(&self, streams: &[Stream]) -> (usize, Option<Address>) {
        let Some(last) = self.last_entry.filter(|last| last.chain().stream != self.wanted_stream) else {
            return (self.wanted_stream.into(), None);
        };
        let tail = streams[usize::from(last.chain().stream)].tail();
        if tail.next().is_some_and(|(next, _)| next.address() <= last) {
            (last.chain().stream.into(), None)
        } else {
            (self.wanted_stream.into(), Some(last).filter(|last| *last >= tail.durable()))
        }
    }
}

/// The write path of one log: rolls segments, and puts batches into the journal.
pub(crate) struct Appender<'a> {
    log: &'a mut PartitionLog,
}

impl<'a> Appender<'a> {
    pub(crate) fn of(log: &'a mut PartitionLog) -> Self {
        Appender { log }
    }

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
        let next = self.log.segments.active().next;
        let time_ms = self.roll_if_due(batch.len(), next, meta.max_timestamp, now_ms);
        let is_empty = meta.count == 0;
        if (meta.base_offset > next || is_empty) && !self.log.segments.active().has_offset_gaps {
            self.begin_segment_with_gaps(next, time_ms, now_ms);
        }
        self.push_batch(batch, meta)
    }

    /// Lets an empty log start at another offset. A restart finds that start by the first batch.
    pub(crate) fn start_at(&mut self, at: Offset, now_ms: i64) {
        assert_eq!(self.log.segments.size_bytes(), 0, "the log is empty");
        self.log.departure.iter_mut().for_each(|it| it.start_at(at));
        self.log.segments.clear();
        self.log.push_segment(at, now_ms);
        self.log.log_start = at;
        self.log.epochs.borrow_mut().truncate_end(0);
        self.log.reset_end(at);
    }

    fn begin_segment_with_gaps(&mut self, base: Offset, time_ms: i64, now_ms: i64) {
        if self.log.segments.active().is_empty() {
            // The empty segment's file contains at most a header, so it can be recreated.
            self.log.segments.pop_back();
        }
        let fresh = self.log.push_segment(base, time_ms);
        (fresh.has_offset_gaps, fresh.opened_ms) = (true, now_ms);
    }

    fn push_batch(&mut self, batch: &[u8], placed: &BatchMeta) -> usize {
        let segment = self.log.segments.back_mut().expect("a log has an active segment");
        let follows = segment.next == placed.base_offset
            || segment.has_offset_gaps && segment.next < placed.base_offset;
        assert!(follows, "batches are appended in the order of their offsets");
        assert!(segment.compacted.is_none(), "a compacted segment takes no appends");
        self.log.epochs.borrow_mut().assign(placed.leader_epoch, placed.base_offset);
        let mut header = [0; BATCH_HEADER_BYTES];
        header.copy_from_slice(&batch[..BATCH_HEADER_BYTES]);
        patch_offsets(&mut header, placed.base_offset, placed.leader_epoch);
        if let Some(departure) = &mut self.log.departure {
            departure.keep([&header, &batch[BATCH_HEADER_BYTES..]].concat().into());
        }
        let (position, header_of_segment) = (segment.end, segment.header());
        (segment.end, segment.next) = (position + batch.len() as u64, placed.last_offset() + 1);
        let (stream, after) = self.log.writer.choose(&self.log.journal.streams.all());
        self.log.holds.note_append(&self.log.journal, stream);
        let layout = &mut *segment.files.layout_mut();
        let largest_timestamp =
            layout.largest_timestamp().max(if placed.count > 0 { placed.max_timestamp } else { i64::MIN });
        if self.log.writer.last_entry.is_some_and(|last| usize::from(last.chain().stream) != stream) {
            self.log.writer.density = Density::default();
        }
        let (mut stream, file_bytes) =
            (self.log.journal.streams.stream_mut(stream), self.log.journal.limits().file_bytes);
        let begins_extent = self.log.writer.density.has_changed(
            layout,
            batch.len() as u64,
            stream.tail().passed_bytes(),
            file_bytes,
        );
        let appended = Appended {
            segment: header_of_segment,
            generation: self.log.generation,
            layout,
            slot: &mut segment.slot,
            batch: [&header, &batch[BATCH_HEADER_BYTES..]],
            end: BatchEnd { end: segment.end, next: segment.next, largest_timestamp },
            begins_extent,
            after,
        };
        stream.append(appended);
        layout.note_batch(placed, position);
        self.log.writer.last_entry = segment.slot.map(|(address, _)| address);
        self.log.writer.appended_bytes += batch.len() as u64;
        if self.log.conf.compaction.is_some() {
            self.log.journal.backlog.add_dirtied(batch.len());
        }
        batch.len()
    }

    /// Records that the journal has made a segment durable up to the end of a batch.
    pub(crate) fn note_durable(&mut self, base: Offset, end: BatchEnd) {
        let segment = self.log.segments.iter_mut().rfind(|segment| segment.base == base);
        let segment = segment.expect("a segment stays until its batches are durable");
        assert!(end.end > segment.durable.end, "the batches of a log become durable in order");
        assert!(end.end <= segment.end, "only appended batches become durable");
        assert!(end.end < segment.end || end.next == segment.next, "positions and offsets end together");
        (segment.durable, self.log.durable) = (end, end.next);
    }

    /// Adds the log to what the planner of streams knows about its topic, and begins the log's next interval.
    pub(crate) fn end_interval(&mut self, topic: &mut TopicLogs, now_ms: i64) {
        *topic = self.log.conf.applied_to(*topic);
        topic.trimmed_before_ms =
            topic.trimmed_before_ms.into_iter().chain(self.log.writer.trimmed_ms.map(|at| now_ms - at)).min();
        topic.logs += 1;
        topic.size_bytes += self.log.segments.size_bytes();
        topic.appended_bytes += std::mem::take(&mut self.log.writer.appended_bytes);
    }

    /// Lets the log use a stream once the stream has a file, so that no commit waits for one.
    pub(crate) fn move_to_stream(&mut self, stream: u8) {
        let streams = self.log.journal.streams.all();
        if streams[usize::from(stream)].chain().has_file() {
            self.log.writer.wanted_stream = stream;
        } else if !streams[usize::from(self.log.writer.wanted_stream)].chain().is_open() {
            self.log.writer.wanted_stream = 0;
        }
    }

    /// Begins a new segment if the batch doesn't fit into the active segment, or the active segment is too old. Age
    /// counts by the records' timestamps and also by the clock, because timestamps may stand still. Returns the time of
    /// the batch.
    fn roll_if_due(&mut self, bytes: usize, base: Offset, timestamp: i64, now_ms: i64) -> i64 {
        self.log.appended_ms = now_ms;
        let retention_ms = self.log.conf.retention_ms.or(self.log.conf.copy.and_then(|it| it.retention_ms));
        let time_ms = rolling_time_ms(timestamp, retention_ms, now_ms);
        let segment_bytes = self.log.conf.segment_bytes;
        // Only closed segments can be compacted, and `max.compaction.lag.ms` limits how long that may take (KIP-354).
        let max_lag_ms = self.log.conf.compaction.map_or(i64::MAX, |policy| policy.max_lag_ms);
        let segment_ms = self.log.conf.segment_ms.min(max_lag_ms);
        let may_stall = self.log.journal.backlog.lacks_room() && self.is_first_to_stall(bytes);
        let active = self.log.segments.active();
        let full = active.batch_bytes() + bytes as u64 > segment_bytes;
        let age_ms = time_ms.saturating_sub(active.created_ms).max(now_ms.saturating_sub(active.opened_ms));
        if active.is_empty() {
            (active.created_ms, active.opened_ms) = (time_ms, now_ms);
        } else if full || may_stall || age_ms > segment_ms {
            self.log.push_segment(base, time_ms).opened_ms = now_ms;
        }
        time_ms
    }

    /// Whether a batch may be the log's first that has to wait for space. It gets a new segment then: retention can't
    /// delete a segment with a batch that isn't durable, and may be the only way to get that space.
    fn is_first_to_stall(&mut self, bytes: usize) -> bool {
        let streams = self.log.journal.streams.all();
        let missing = streams[self.log.writer.choose(&streams).0].missing_file(bytes);
        missing.is_some() && std::mem::replace(&mut self.log.writer.rolled_for, missing) != missing
    }
}
