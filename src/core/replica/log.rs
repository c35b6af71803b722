//! What a replica knows of its own log, whether it leads or follows. The log's bytes belong to the storage engine.

use crate::call::{Produced, ReadReply};
use crate::event::{DurableEnd, Writer};
use crate::rules::{AppendRejection, Durability, Rules};
use crate::transactions::AppendOrigin;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset};
use ringlog_log::epochs::EpochCache;
use ringlog_log::history::{Eviction, written_ms};
use ringlog_log::producers::{AppendDecision, ProducerStates};
use ringlog_log::state::{Append, PriorState, RecoveredState};
use ringlog_wire::batch::{BatchContents, BatchMeta, EndMarker};
use std::ops::Range;

/// A batch that the leader has appended, now or earlier.
pub(crate) struct Accepted {
    /// `None` for a duplicate.
    pub(crate) append: Option<Append>,
    /// The offset after the batch's last record.
    pub(crate) upto: Offset,
    pub(crate) reply: Produced,
}

/// The offsets keep this order: `start <= high_watermark <= end` and `durable <= sealed <= end`. The producers and the
/// leader epochs always describe the records below `end`.
#[derive(Debug)]
pub struct ReplicaLog {
    rules: Rules,
    /// The latest leader epoch that this replica knows. No record has a later one.
    epoch: LeaderEpoch,
    start: Offset,
    end: Offset,
    /// Followers may read everything below this offset.
    sealed: Offset,
    durable: DurableEnd,
    high_watermark: Offset,
    producers: ProducerStates,
    epochs: EpochCache,
    /// Whether this log started empty and hasn't caught up with a leader's log yet.
    is_first_copy: bool,
    writer: Writer,
    /// The offsets that an object store has, if the partition is tiered.
    tier: Option<Range<Offset>>,
}

impl ReplicaLog {
    pub(crate) fn new(rules: Rules, recovered: RecoveredState) -> Self {
        let RecoveredState { log_start, log_end, high_watermark, mut producers, mut epochs } = recovered;
        assert!(log_start <= log_end, "the log start offset isn't beyond the log end offset");
        let high_watermark = high_watermark.clamp(log_start, log_end);
        // Drop epochs that start at or beyond the log's end. This log has none of their records.
        epochs.truncate_end(log_end);
        producers.finalize_below(high_watermark);
        ReplicaLog {
            rules,
            epoch: LeaderEpoch(-1),
            start: log_start,
            end: log_end,
            sealed: log_end,
            durable: DurableEnd(log_end),
            high_watermark,
            producers,
            epochs,
            is_first_copy: log_start == log_end,
            writer: Writer::Clients,
            tier: None,
        }
    }

    #[must_use]
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// The latest leader epoch that this replica knows.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    #[must_use]
    pub fn writer(&self) -> Writer {
        self.writer
    }

    /// The leader epoch that belongs to a position at the end of the log. Clients commit it with their offset, and some
    /// ignore later positions that have a lower epoch.
    #[must_use]
    pub fn latest_epoch(&self) -> LeaderEpoch {
        if self.writer == Writer::Mirror { LeaderEpoch(-1) } else { self.epoch }
    }

    /// The first offset on this replica's disk.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.start
    }

    /// The log start offset for clients, which includes the records in an object store.
    #[must_use]
    pub fn earliest(&self) -> Offset {
        self.tier.as_ref().map_or(self.start, |tier| tier.start.min(self.end))
    }

    /// The first offset on the disk or in the object store. Leader epochs are kept down to it: local retention doesn't
    /// wait until the logs are compared, so a follower may diverge below the start of its disk.
    pub(crate) fn history_start(&self) -> Offset {
        self.earliest().min(self.start)
    }

    /// Whether the records before an offset are in an object store, or were deleted.
    pub(crate) fn is_tiered_below(&self, offset: Offset) -> bool {
        self.tier.as_ref().is_some_and(|tier| offset <= tier.end)
    }

    /// Next offset to append.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.end
    }

    pub(crate) fn sealed(&self) -> Offset {
        self.sealed
    }

    /// The offset up to which records survive a power failure.
    #[must_use]
    pub fn durable(&self) -> Offset {
        self.durable.0
    }

    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    #[must_use]
    pub fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    #[must_use]
    pub fn epochs(&self) -> &EpochCache {
        &self.epochs
    }

    /// Up to this offset, the log is as durable as the topic's `Durability` demands.
    pub(crate) fn ack_limit(&self) -> Offset {
        match self.rules.durability {
            Durability::Durable => self.durable.0,
            Durability::Replicated => self.end,
        }
    }

    /// Leader epoch of the last record below `end`. `None` if neither the disk nor the object store has a record there.
    pub(crate) fn epoch_before(&self, end: Offset) -> Option<LeaderEpoch> {
        if end > self.history_start() { self.epochs.epoch_at(end - 1) } else { None }
    }

    /// Leader epoch of the last record, which may be only in the object store; -1 if there is no record.
    #[must_use]
    pub fn last_epoch(&self) -> LeaderEpoch {
        self.epoch_before(self.end).unwrap_or(LeaderEpoch(-1))
    }

    /// The largest epoch of this log that isn't above `epoch`, and its end offset. Both are -1 if the epoch is unknown
    /// (`docs/internals/kafka-behaviour.md`, row 98).
    #[must_use]
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        // The empty log of a mirror has no epoch at all, not even its leader's.
        let is_bare = self.writer == Writer::Mirror && self.epochs.entries().is_empty();
        self.epochs.end_for(epoch, if is_bare { epoch.min(self.epoch) } else { self.epoch }, self.end)
    }

    /// Returns where a reader's log diverges from this one, if it does. KIP-595 requires this check for each fetch.
    pub(crate) fn divergence(&self, epoch: LeaderEpoch, offset: Offset) -> Option<(LeaderEpoch, Offset)> {
        let (known, end) = self.epoch_end(epoch);
        (known < epoch || end < offset).then_some((known, end))
    }

    /// The last stable offset (`docs/internals/kafka-behaviour.md`, row 70): the first record of the earliest open
    /// transaction, or the high watermark if that is lower. It never moves back, because a transaction begins at the
    /// end of the log.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        let unstable = self.producers.transactions().first_unstable();
        // DeleteRecords may have deleted the beginning of an open transaction.
        unstable.map_or(self.high_watermark, |first| self.high_watermark.min(first.max(self.start)))
    }

    /// A reply without records, with this partition's current offsets.
    #[must_use]
    pub fn read_reply(&self, read_committed: bool) -> ReadReply {
        ReadReply {
            high_watermark: self.high_watermark,
            last_stable_offset: self.last_stable_offset(),
            log_start_offset: self.earliest(),
            aborted: read_committed.then(Vec::new),
            ..ReadReply::default()
        }
    }

    /// Whether a batch from the leader shows that compaction has removed records that this follower never received.
    /// They may include tombstones or transaction markers for records that the follower has.
    ///
    /// The leader compacts only below its high watermark. A gap above it came with a batch from a mirror's source.
    #[must_use]
    pub fn is_behind_compaction(&self, meta: &BatchMeta, leaders_high_watermark: Offset) -> bool {
        let is_behind = self.end < leaders_high_watermark && !self.is_first_copy;
        self.rules.compacted && is_behind && meta.lacks_records_from(self.end)
    }

    /// Whether the log is empty and begins inside this batch.
    #[must_use]
    pub fn is_empty_and_begins_inside(&self, meta: &BatchMeta) -> bool {
        self.start == self.end && meta.base_offset < self.end && self.end <= meta.last_offset()
    }

    pub(crate) fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    pub(crate) fn set_tier(&mut self, tier: Option<Range<Offset>>) {
        self.tier = tier;
        self.epochs.truncate_start(self.history_start());
    }

    pub(crate) fn set_prior_state(&mut self, PriorState { producers, epochs }: PriorState) {
        assert_eq!(self.start, self.end, "only an empty log takes another state");
        (self.producers, self.epochs) = (producers, epochs);
        self.producers.note_dense_from(self.end);
    }

    pub(crate) fn set_writer(&mut self, writer: Writer) {
        self.writer = writer;
    }

    /// Enters an epoch in which this replica leads. The epoch begins at the end of the log.
    pub(crate) fn lead(&mut self, epoch: LeaderEpoch) {
        assert!(epoch >= self.epoch, "leader epochs don't move back");
        (self.epoch, self.is_first_copy) = (epoch, false);
        if self.writer != Writer::Mirror {
            self.epochs.assign(epoch, self.end);
        }
    }

    /// Enters an epoch in which this replica follows. An epoch that it has led without writing a record is dropped.
    pub(crate) fn follow(&mut self, epoch: LeaderEpoch, has_led: bool) {
        assert!(epoch >= self.epoch, "leader epochs don't move back");
        self.epoch = epoch;
        if has_led {
            self.epochs.truncate_end(self.end);
        }
    }

    /// Checks a batch of a producer or a coordinator, and gives it its offsets. `bytes` is its size.
    pub(crate) fn append(
        &mut self,
        origin: AppendOrigin,
        meta: &BatchMeta,
        contents: &BatchContents,
        bytes: usize,
        now_ms: i64,
    ) -> Result<Accepted, AppendRejection> {
        self.rules.check(contents, bytes, now_ms)?;
        let offsets = i64::from(meta.last_offset_delta) + 1;
        match origin.append_decision(meta, &self.producers) {
            AppendDecision::Append => {}
            AppendDecision::Duplicate { base_offset, timestamp } => {
                return Ok(self.accepted(None, base_offset..base_offset + offsets, timestamp));
            }
            AppendDecision::Reject(code) => {
                let why = "the producer's epoch or sequence doesn't follow its last batch";
                return Err(AppendRejection::of(code, why));
            }
        }
        origin.check_transaction(meta, &self.producers)?;
        let base_offset = self.end;
        let timestamps = self.rules.choose_timestamps(contents, now_ms);
        let mut placed = *meta;
        placed.base_offset = base_offset;
        placed.max_timestamp = timestamps.max_timestamp;
        self.producers.apply(&placed, base_offset, now_ms);
        self.end = base_offset + offsets;
        assert!(self.end > base_offset, "a batch has at least one record");
        let same =
            timestamps.append_time == meta.is_append_time() && timestamps.max_timestamp == meta.max_timestamp;
        let append =
            Append { base_offset, leader_epoch: self.epoch, timestamps: (!same).then_some(timestamps) };
        let log_append_time_ms = if timestamps.append_time { now_ms } else { -1 };
        Ok(self.accepted(Some(append), base_offset..self.end, log_append_time_ms))
    }

    /// Checks the marker that ends a transaction, and gives it its offset.
    pub(crate) fn append_marker(
        &mut self,
        meta: &BatchMeta,
        marker: EndMarker,
        raised: bool,
        now_ms: i64,
    ) -> Result<Accepted, AppendRejection> {
        let (id, epoch) = (meta.producer_id, meta.producer_epoch);
        let why = "the marker has an old coordinator epoch or an old producer epoch";
        let checked = self.producers.check_marker(id, epoch, marker.coordinator_epoch, raised);
        checked.map_err(|error| AppendRejection::of(error, why))?;
        let base_offset = self.end;
        self.producers.apply_marker(meta, marker, base_offset, now_ms);
        self.end = base_offset + 1;
        let append = Append { base_offset, leader_epoch: self.epoch, timestamps: None };
        Ok(self.accepted(Some(append), base_offset..self.end, -1))
    }

    fn accepted(&self, append: Option<Append>, offsets: Range<Offset>, log_append_time_ms: i64) -> Accepted {
        let (error, base_offset, log_start_offset) = (ErrorCode::None, offsets.start, self.earliest());
        let (message, invalid_records) = (None, None);
        let reply =
            Produced { error, base_offset, log_append_time_ms, log_start_offset, message, invalid_records };
        Accepted { append, upto: offsets.end, reply }
    }

    /// Appends a batch from the leader unchanged, if it starts at or after the log end offset. A gap is allowed,
    /// because compaction removes batches.
    pub(crate) fn append_copy(
        &mut self,
        meta: &BatchMeta,
        marker: Option<EndMarker>,
        now_ms: i64,
    ) -> Option<Append> {
        let (base_offset, leader_epoch) = (meta.base_offset, meta.leader_epoch);
        let follows = base_offset >= self.end
            && meta.last_offset_delta >= 0
            && (self.last_epoch()..=self.epoch).contains(&leader_epoch);
        let has_gap = meta.lacks_records_from(self.end);
        self.end = meta.last_offset().checked_add(1).filter(|_| follows)?;
        if has_gap {
            self.producers.note_sparse_below(self.end);
        }
        self.epochs.assign(leader_epoch, base_offset);
        let at_ms = match self.writer {
            Writer::Clients | Writer::Nobody => now_ms,
            _ => written_ms(meta.max_timestamp, self.rules.producer_expiry_ms, now_ms),
        };
        match marker {
            Some(marker) => self.producers.apply_marker(meta, marker, base_offset, at_ms),
            None => self.producers.apply(meta, base_offset, at_ms),
        }
        Some(Append { base_offset, leader_epoch, timestamps: None })
    }

    /// Lets followers read up to an offset. Returns whether they may read more than before.
    pub(crate) fn seal(&mut self, upto: Offset) -> bool {
        assert!(upto <= self.end, "sealed bytes are within the log");
        let advances = upto > self.sealed;
        self.sealed = self.sealed.max(upto);
        advances
    }

    pub(crate) fn set_durable(&mut self, upto: DurableEnd) {
        assert!(self.durable <= upto && upto.0 <= self.sealed, "flushes advance within the sealed bytes");
        self.durable = upto;
    }

    /// Commits the records below an offset. Returns whether the high watermark has advanced.
    pub(crate) fn commit(&mut self, upto: Offset) -> bool {
        assert!(upto <= self.end, "committed records are within the log");
        let advances = upto > self.high_watermark;
        self.high_watermark = self.high_watermark.max(upto);
        advances
    }

    /// Records beyond the high watermark may still be truncated, and a checkpoint needs the producers as of the last
    /// flush. The last stable offset needn't wait for a flush that acknowledgements don't wait for.
    pub(crate) fn finalize_committed(&mut self) {
        self.producers.finalize_below(self.durable.0.min(self.high_watermark));
        let committed = self.ack_limit().min(self.high_watermark);
        if committed > self.durable.0 {
            self.producers.finalize_markers_below(committed);
        }
    }

    pub(crate) fn advance_start(&mut self, offset: Offset) {
        assert!(offset <= self.high_watermark, "only records below the high watermark can be deleted");
        self.start = self.start.max(offset);
        self.epochs.truncate_start(self.history_start());
        self.producers.truncate_start(self.start);
    }

    /// Notes whether this log has caught up with the leader's high watermark, and adopts the leader's log start offset.
    pub(crate) fn track_leader(&mut self, high_watermark: Offset, log_start: Offset) {
        self.is_first_copy &= self.end < high_watermark;
        // A checkpoint must not store a log start offset that a crash could leave beyond the end of the log.
        let start = log_start.min(self.high_watermark).min(self.durable.0);
        if start > self.start {
            self.advance_start(start);
        }
        self.finalize_committed();
    }

    /// Forgets the records from an offset on, after the log was truncated.
    pub(crate) fn truncate(&mut self, to: Offset) {
        assert!(to <= self.end, "cut within the log");
        // The log is cut at the start of a batch, which may lie before the log start offset.
        (self.start, self.high_watermark) = (self.start.min(to), self.high_watermark.min(to));
        (self.end, self.sealed, self.durable) = (to, to, DurableEnd(to));
        self.is_first_copy |= self.start == to;
        self.producers.truncate_end(to);
        self.epochs.truncate_end(to);
    }

    /// Forgets all records, after the log was replaced by an empty log.
    pub(crate) fn restart(&mut self, at: Offset) {
        (self.producers, self.epochs) = Default::default();
        (self.start, self.high_watermark, self.end) = (at, at, at);
        (self.sealed, self.durable, self.is_first_copy) = (at, DurableEnd(at), true);
    }

    pub(crate) fn forget_idle_producers(&mut self, now_ms: i64, idle_ms: i64) {
        self.producers.expire(now_ms, idle_ms);
    }

    pub(crate) fn evict_producers(&mut self, eviction: Eviction) {
        self.producers.evict(eviction);
    }

    pub(crate) fn forget_aborted(&mut self, below: Offset) {
        self.producers.forget_aborted(below);
    }
}
