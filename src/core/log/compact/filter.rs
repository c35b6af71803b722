//! The second pass of compaction: decides which batches and records are kept (`Cleaner.cleanInto` and
//! `CleanedTransactionMetadata` of Apache Kafka).

use super::offset_map::OffsetMap;
use ringlog_base::{Offset, ProducerEpoch, ProducerId, SortedMap, SortedSet};
use ringlog_wire::batch::{BatchMeta, KeyedRecord};

/// A producer's last batch. It is kept even without records, because it has the producer's last sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastProducerBatch {
    pub epoch: ProducerEpoch,
    /// Base offset of the last batch. `None` if that was a marker.
    pub base_offset: Option<Offset>,
}

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchDecision {
    /// Keep the batch unchanged.
    Keep,
    /// Remove the batch.
    Remove,
    /// Keep the header, remove all records.
    RemoveRecords,
    /// Keep the batch and set its delete horizon.
    SetDeleteHorizon {
        /// Time after which the batch or its tombstones may be removed, in ms.
        horizon: i64,
    },
    /// Pass each record to `BatchFilter::examine_record`, then call `BatchFilter::finish_batch`.
    ExamineRecords,
}

/// What to do with a batch whose records were examined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilteredBatch {
    /// One decision for the whole batch. Never `BatchDecision::ExamineRecords`.
    Whole(BatchDecision),
    /// Keep only some of the records.
    Partial {
        /// Whether to keep each record, in order.
        keep: Vec<bool>,
        /// The delete horizon to set, in ms.
        horizon: Option<i64>,
    },
}

/// The state of the second pass. It must see all batches in order, from the start of the log.
#[derive(Debug)]
pub struct BatchFilter {
    offset_map: OffsetMap,
    /// The end of the part that is compacted. The last batch before it is kept, even without records, so that the last
    /// offset isn't lost.
    upto: Offset,
    last_batches: SortedMap<ProducerId, LastProducerBatch>,
    /// Producers that have written a transactional batch since their last marker.
    open: SortedSet<ProducerId>,
    now_ms: i64,
    delete_retention_ms: i64,
    /// State of the batch that is being examined.
    keep: Vec<bool>,
    tombstones: bool,
}

impl BatchFilter {
    /// Starts the second pass.
    #[must_use]
    pub fn new(
        offset_map: OffsetMap,
        upto: Offset,
        last_batches: SortedMap<ProducerId, LastProducerBatch>,
        now_ms: i64,
        delete_retention_ms: i64,
    ) -> Self {
        BatchFilter {
            offset_map,
            upto,
            last_batches,
            open: SortedSet::new(),
            now_ms,
            delete_retention_ms,
            keep: Vec::new(),
            tombstones: false,
        }
    }

    /// The offset up to which the log is clean once this compaction run is complete.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.offset_map.end
    }

    /// Decides what to do with the next batch. For a control batch, `ends_transaction` says whether it is a transaction
    /// marker.
    pub fn decide(&mut self, meta: &BatchMeta, ends_transaction: bool) -> BatchDecision {
        if meta.is_control() {
            return self.decide_marker(meta, ends_transaction);
        }
        if meta.is_transactional() {
            self.open.insert(meta.producer_id);
        }
        if meta.count == 0 || self.is_aborted(meta) {
            return self.decide_without_records(meta);
        }
        if meta.base_offset >= self.offset_map.end {
            return BatchDecision::Keep;
        }
        self.keep.clear();
        self.tombstones = false;
        BatchDecision::ExamineRecords
    }

    fn decide_marker(&mut self, meta: &BatchMeta, ends_transaction: bool) -> BatchDecision {
        if meta.count == 0 {
            return self.decide_without_records(meta);
        }
        if !ends_transaction {
            return BatchDecision::Keep;
        }
        // Readers need the marker as long as a batch of its transaction is left.
        if self.open.remove(&meta.producer_id) {
            return BatchDecision::Keep;
        }
        match meta.delete_horizon_ms() {
            Some(horizon) if horizon <= self.now_ms => self.decide_without_records(meta),
            Some(_) => BatchDecision::Keep,
            None => BatchDecision::SetDeleteHorizon { horizon: self.horizon() },
        }
    }

    fn horizon(&self) -> i64 {
        self.now_ms.saturating_add(self.delete_retention_ms)
    }

    /// Decides about a batch that has no records to keep.
    fn decide_without_records(&self, meta: &BatchMeta) -> BatchDecision {
        let last = self.last_batches.get(&meta.producer_id).is_some_and(|last| match last.base_offset {
            Some(base_offset) => meta.base_offset == base_offset,
            None => meta.is_control() && meta.producer_epoch == last.epoch,
        });
        let last = last && meta.is_idempotent();
        let ends_round = meta.last_offset() + 1 == self.upto;
        match last || ends_round {
            true if meta.count == 0 => BatchDecision::Keep,
            true => BatchDecision::RemoveRecords,
            false => BatchDecision::Remove,
        }
    }

    fn is_aborted(&self, meta: &BatchMeta) -> bool {
        let of_producer = self.offset_map.aborted.get(&meta.producer_id).filter(|_| meta.is_transactional());
        of_producer.is_some_and(|list| {
            let next = list.partition_point(|(first, _)| *first <= meta.base_offset);
            next.checked_sub(1).is_some_and(|at| meta.base_offset <= list[at].1)
        })
    }

    /// Examines the next record of a batch.
    pub fn examine_record(&mut self, meta: &BatchMeta, keyed: &KeyedRecord) {
        let stays = self.is_kept(meta, keyed);
        self.tombstones |= stays && !keyed.has_value;
        self.keep.push(stays);
    }

    /// Like `examine_record` for each record, but faster.
    pub fn examine_records(&mut self, meta: &BatchMeta, records: &[KeyedRecord]) {
        self.offset_map.map.prefetch(records);
        records.iter().for_each(|keyed| self.examine_record(meta, keyed));
    }

    fn is_kept(&self, meta: &BatchMeta, keyed: &KeyedRecord) -> bool {
        if keyed.offset >= self.offset_map.end {
            return true;
        }
        // Records without a key were written before the topic became compacted. They are removed.
        let Some(key) = keyed.key else { return false };
        let latest = self.offset_map.map.get(key).is_none_or(|latest| keyed.offset >= latest);
        let expired = meta.delete_horizon_ms().is_some_and(|horizon| horizon <= self.now_ms);
        latest && (keyed.has_value || !expired)
    }

    /// Decides about a batch after all its records were examined.
    pub fn finish_batch(&mut self, meta: &BatchMeta) -> FilteredBatch {
        let keep = std::mem::take(&mut self.keep);
        if !keep.contains(&true) {
            return FilteredBatch::Whole(self.decide_without_records(meta));
        }
        let horizon = (self.tombstones && meta.delete_horizon_ms().is_none()).then(|| self.horizon());
        match horizon {
            None if !keep.contains(&false) => FilteredBatch::Whole(BatchDecision::Keep),
            Some(horizon) if !keep.contains(&false) => {
                FilteredBatch::Whole(BatchDecision::SetDeleteHorizon { horizon })
            }
            horizon => FilteredBatch::Partial { keep, horizon },
        }
    }
}
