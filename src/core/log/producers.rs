//! The state of the idempotent and transactional producers that write to a partition (KIP-98). It has the last five
//! batches of each producer, which distinguish a retry from a new batch and from a sequence gap, and each producer's
//! open transaction. Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 51 to 58 and 65 to 77.
//!
//! This file uses `BTreeMap`, because each batch looks up its producer, among up to millions.

use super::compact::LastProducerBatch;
use super::history::Eviction;
use super::transactions::Transactions;
use ringlog_base::limits::PRODUCER_BATCHES_KEPT;
use ringlog_base::{ErrorCode, Offset, ProducerEpoch, ProducerId, SortedMap, TransactionGuard};
use ringlog_wire::batch::{BatchMeta, EndMarker};
use std::collections::{BTreeMap, VecDeque};

mod snapshot;
mod verification;

/// What to do with a batch of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendDecision {
    /// Append the batch, because it is new.
    Append,
    /// Don't append the batch, because it is already in the log.
    Duplicate {
        /// The base offset of the original batch in the log.
        base_offset: Offset,
        /// The largest timestamp of the original batch in the log.
        timestamp: i64,
    },
    /// Reject the batch, because its epoch or sequence number is wrong.
    Reject(ErrorCode),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Batch {
    first_sequence: i32,
    last_sequence: i32,
    base_offset: Offset,
    timestamp: i64,
}

#[derive(Clone, Debug)]
struct Producer {
    epoch: ProducerEpoch,
    /// The last `PRODUCER_BATCHES_KEPT` batches, oldest first.
    batches: VecDeque<Batch>,
    last_write_ms: i64,
    /// First offset of the producer's open transaction.
    open: Option<Offset>,
    /// The offset of the producer's last marker.
    marker: Option<Offset>,
    /// The epoch of the transaction coordinator that wrote the last marker; -1 without a marker.
    coordinator_epoch: i32,
    /// The producer's batches below this offset are saved in an undo record. The offset isn't stored; after a restart a
    /// new undo record is made.
    saved_below: Offset,
}

impl PartialEq for Producer {
    fn eq(&self, other: &Self) -> bool {
        let stored = |it: &Self| (it.epoch, it.last_write_ms, it.open, it.marker, it.coordinator_epoch);
        stored(self) == stored(other) && self.batches == other.batches
    }
}

impl Producer {
    fn new(epoch: ProducerEpoch) -> Self {
        let (batches, last_write_ms) = (VecDeque::new(), 0);
        Producer {
            epoch,
            batches,
            last_write_ms,
            open: None,
            marker: None,
            coordinator_epoch: -1,
            saved_below: 0,
        }
    }

    /// Whether appending another batch would evict a remembered batch that is still needed. A truncation to `finalized`
    /// or above could make that batch the producer's last batch again.
    fn displaces_needed_batch(&self, finalized: Offset) -> bool {
        self.batches.len() == PRODUCER_BATCHES_KEPT
            && self.batches[0].base_offset >= self.saved_below
            && self.batches[1].base_offset >= finalized
    }

    /// The offset of the last batch or marker.
    fn last_offset(&self) -> Option<Offset> {
        self.batches.back().map(|batch| batch.base_offset).max(self.marker)
    }

    /// Moves to a new producer epoch. Batches of older epochs are no longer needed.
    fn advance_epoch(&mut self, epoch: ProducerEpoch) {
        if self.epoch != epoch {
            (self.epoch, self.batches) = (epoch, VecDeque::new());
        }
    }
}

/// The state of a producer, for DescribeProducers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerInfo {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// Sequence number of the last record; -1 if unknown.
    pub last_sequence: i32,
    /// Timestamp of the last batch. If no batch is known, the time when the producer last wrote, in ms.
    pub last_timestamp: i64,
    /// The epoch of the transaction coordinator that wrote the last marker; -1 without a marker.
    pub coordinator_epoch: i32,
    /// First offset of the open transaction; -1 if no transaction is open.
    pub open_offset: Offset,
}

/// An undo record: the state of a producer before a change at an offset that may still be truncated.
#[derive(Clone, Debug)]
struct UndoRecord {
    at: Offset,
    id: ProducerId,
    producer: Option<Producer>,
    /// Whether the change only evicted an old batch from the producer's recent batches. If this undo record is dropped,
    /// a truncation may lose the producer's sequence number, but not its epoch or transaction.
    only_displaces: bool,
}

/// Approximate memory for one producer in one partition. The nodes of the tree may be half empty.
pub const PRODUCER_BYTES: usize =
    2 * size_of::<(ProducerId, Producer)>() + PRODUCER_BATCHES_KEPT * size_of::<Batch>();

/// At most twice this many undo records are kept for evicted batches. Recovery never calls `finalize_below`, and would
/// otherwise keep an undo record for every fifth batch that it scans.
const DISPLACEMENTS_KEPT: usize = 512;

/// The producers of one partition.
#[derive(Clone, Debug, Default)]
pub struct ProducerStates {
    producers: BTreeMap<ProducerId, Producer>,
    transactions: Transactions,
    /// Undo records in the order of the log, for offsets that may still be truncated. One more batch of a known
    /// producer needs an undo record only if it displaces a batch that is still needed.
    undo_log: VecDeque<UndoRecord>,
    /// Records below this offset can't be truncated any more.
    finalized: Offset,
    /// The number of undo records made for displaced batches since old undo records were last dropped.
    displacements: usize,
    /// No marker and no copied gap lies at or after this offset. Unlike `Producer::marker`, it outlives the producers.
    /// It is `Offset::MAX` while nothing is known, until `note_dense_from` names the log's end.
    dense_from: Offset,
}

impl PartialEq for ProducerStates {
    fn eq(&self, other: &Self) -> bool {
        (&self.producers, &self.transactions) == (&other.producers, &other.transactions)
    }
}

impl Eq for ProducerStates {}

/// The next sequence number. It wraps from 2^31-1 to 0 (`docs/internals/kafka-behaviour.md`, row 55).
fn next_sequence(sequence: i32) -> i32 {
    sequence.wrapping_add(1) & i32::MAX
}

impl ProducerStates {
    /// Checks the epoch and the sequence number of a batch.
    #[must_use]
    pub fn check(&self, meta: &BatchMeta) -> AppendDecision {
        if !meta.is_idempotent() {
            return AppendDecision::Append;
        }
        // An unknown producer may start at any sequence number, because its state may have expired
        // (`docs/internals/kafka-behaviour.md`, row 54).
        let Some(producer) = self.producers.get(&meta.producer_id) else { return AppendDecision::Append };
        if meta.producer_epoch < producer.epoch {
            return AppendDecision::Reject(ErrorCode::InvalidProducerEpoch);
        }
        if meta.producer_epoch > producer.epoch {
            let starts = meta.base_sequence == 0;
            return if starts {
                AppendDecision::Append
            } else {
                AppendDecision::Reject(ErrorCode::OutOfOrderSequenceNumber)
            };
        }
        let same = |batch: &&Batch| {
            batch.first_sequence == meta.base_sequence && batch.last_sequence == meta.last_sequence()
        };
        if let Some(batch) = producer.batches.iter().find(same) {
            return AppendDecision::Duplicate { base_offset: batch.base_offset, timestamp: batch.timestamp };
        }
        match producer.batches.back() {
            Some(last) if next_sequence(last.last_sequence) != meta.base_sequence => {
                AppendDecision::Reject(ErrorCode::OutOfOrderSequenceNumber)
            }
            // A marker that increased the epoch removed the producer's batches. The new epoch must start with sequence
            // number 0.
            None if producer.marker.is_some() && meta.base_sequence != 0 => {
                AppendDecision::Reject(ErrorCode::OutOfOrderSequenceNumber)
            }
            _ => AppendDecision::Append,
        }
    }

    /// Checks the epoch of a batch that a group coordinator writes for a producer. Such batches have no sequence
    /// numbers.
    ///
    /// # Errors
    /// The producer is fenced.
    pub fn check_epoch(&self, id: ProducerId, epoch: ProducerEpoch) -> Result<(), ErrorCode> {
        match self.producers.get(&id) {
            Some(producer) if epoch < producer.epoch => Err(ErrorCode::InvalidProducerEpoch),
            _ => Ok(()),
        }
    }

    /// Whether the producer has an open transaction with this epoch.
    #[must_use]
    pub fn has_open_transaction(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.producers.get(&id).is_some_and(|producer| producer.open.is_some() && producer.epoch == epoch)
    }

    /// Whether the producer has an open transaction, with any epoch.
    #[must_use]
    pub fn has_any_open_transaction(&self, id: ProducerId) -> bool {
        self.producers.get(&id).is_some_and(|producer| producer.open.is_some())
    }

    /// Whether no batch of this producer is known.
    #[must_use]
    pub fn has_no_batches(&self, id: ProducerId) -> bool {
        self.producers.get(&id).is_none_or(|producer| producer.batches.is_empty())
    }

    /// The condition that must still hold when a transaction of this producer starts, for clients that keep their epoch
    /// between transactions.
    #[must_use]
    pub fn guard(&self, id: ProducerId) -> TransactionGuard {
        TransactionGuard::LastMarker(self.producers.get(&id).and_then(|producer| producer.marker))
    }

    /// Whether the condition for starting a transaction still holds. The caller has checked the batch's epoch.
    #[must_use]
    pub fn is_guard_valid(&self, id: ProducerId, guard: TransactionGuard) -> bool {
        match guard {
            TransactionGuard::ProducerEpoch => true,
            marker @ TransactionGuard::LastMarker(_) => marker == self.guard(id),
        }
    }

    /// Checks whether a marker may be written. `strictly` means that the coordinator has raised the epoch for the
    /// marker, so an open transaction must have a lower epoch. A repeated marker finds no open transaction
    /// (`docs/internals/kafka-behaviour.md`, row 77).
    ///
    /// # Errors
    /// The marker comes from a transaction coordinator that was replaced, or its producer epoch is too old.
    pub fn check_marker(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        coordinator_epoch: i32,
        strictly: bool,
    ) -> Result<(), ErrorCode> {
        let Some(producer) = self.producers.get(&id) else { return Ok(()) };
        let equal = producer.epoch == epoch && producer.open.is_some();
        if producer.coordinator_epoch > coordinator_epoch {
            return Err(ErrorCode::TransactionCoordinatorFenced);
        }
        if epoch < producer.epoch || strictly && equal {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        Ok(())
    }

    /// Records a batch that was appended at `base_offset`. `now_ms` is the broker's clock. Record timestamps can't be
    /// used for expiry: a producer of old timestamps would be forgotten while it still retries. A mirror's copy
    /// passes `history::written_ms`.
    pub fn apply(&mut self, meta: &BatchMeta, base_offset: Offset, now_ms: i64) {
        if !meta.is_idempotent() || meta.is_control() {
            return;
        }
        let known = self.producers.get(&meta.producer_id);
        let begins = meta.is_transactional() && known.is_none_or(|producer| producer.open.is_none());
        if begins || known.is_none_or(|producer| producer.epoch != meta.producer_epoch) {
            self.push_undo_record(base_offset, meta.producer_id);
        } else if known.is_some_and(|producer| producer.displaces_needed_batch(self.finalized)) {
            self.save_batches(base_offset, meta.producer_id);
        }
        let fresh = || Producer::new(meta.producer_epoch);
        let producer = self.producers.entry(meta.producer_id).or_insert_with(fresh);
        producer.advance_epoch(meta.producer_epoch);
        if producer.batches.len() == PRODUCER_BATCHES_KEPT {
            producer.batches.pop_front();
        }
        // Reserve the exact capacity, because `VecDeque` would otherwise round it up to eight batches.
        producer.batches.reserve_exact(PRODUCER_BATCHES_KEPT - producer.batches.len());
        producer.last_write_ms = now_ms;
        producer.batches.push_back(Batch {
            first_sequence: meta.base_sequence,
            last_sequence: meta.last_sequence(),
            base_offset,
            timestamp: meta.max_timestamp,
        });
        if begins {
            producer.open = Some(base_offset);
            self.transactions.begin(base_offset);
        }
    }

    /// Records a marker that was appended at `offset`. Later batches of the producer need at least the marker's epoch.
    pub fn apply_marker(&mut self, meta: &BatchMeta, marker: EndMarker, offset: Offset, now_ms: i64) {
        let id = meta.producer_id;
        self.push_undo_record(offset, id);
        self.note_sparse_below(offset + 1);
        let producer = self.producers.entry(id).or_insert_with(|| Producer::new(meta.producer_epoch));
        producer.advance_epoch(meta.producer_epoch);
        producer.last_write_ms = now_ms;
        producer.marker = Some(offset);
        producer.coordinator_epoch = marker.coordinator_epoch;
        if let Some(first) = producer.open.take() {
            self.transactions.end(id, first, offset, marker.committed);
        }
    }

    fn push_undo_record(&mut self, at: Offset, id: ProducerId) {
        let producer = self.producers.get(&id).cloned();
        self.undo_log.push_back(UndoRecord { at, id, producer, only_displaces: false });
    }

    fn save_batches(&mut self, at: Offset, id: ProducerId) {
        let Some(producer) = self.producers.get_mut(&id) else { return };
        self.undo_log.push_back(UndoRecord {
            at,
            id,
            producer: Some(producer.clone()),
            only_displaces: true,
        });
        producer.saved_below = at;
        self.displacements = (self.displacements + 1) % DISPLACEMENTS_KEPT;
        if self.displacements == 0 {
            let mut saved = self.undo_log.iter().rev().filter(|undo| undo.only_displaces);
            let oldest_kept = saved.nth(DISPLACEMENTS_KEPT - 1).map_or(0, |undo| undo.at);
            self.undo_log.retain(|undo| !undo.only_displaces || undo.at >= oldest_kept);
        }
    }

    /// Drops undo records below `upto`. Records below it are durable and committed, so they can't be truncated any
    /// more.
    pub fn finalize_below(&mut self, upto: Offset) {
        while self.undo_log.front().is_some_and(|undo| undo.at < upto) {
            self.undo_log.pop_front();
        }
        self.finalized = upto;
        self.transactions.finalize_below(upto);
    }

    /// Lets the last stable offset pass the transactions whose markers lie below `upto`.
    pub fn finalize_markers_below(&mut self, upto: Offset) {
        self.transactions.commit_markers_below(upto);
    }

    /// Restores the state before the records from `offset` on, which were truncated. An unclean election also
    /// truncates finalized records, which have no undo records. A transaction that began there must not hold up the last
    /// stable offset, and one that loses its abort marker must not count as committed.
    pub fn truncate_end(&mut self, offset: Offset) {
        while let Some(undo) = self.undo_log.pop_back_if(|undo| undo.at >= offset) {
            match undo.producer {
                Some(producer) => drop(self.producers.insert(undo.id, producer)),
                None => drop(self.producers.remove(&undo.id)),
            }
        }
        for producer in self.producers.values_mut() {
            producer.batches.retain(|batch| batch.base_offset < offset);
            producer.open.take_if(|first| *first >= offset);
        }
        for aborted in self.transactions.aborted(offset, offset) {
            self.producers.entry(aborted.producer_id).and_modify(|it| it.open = Some(aborted.first_offset));
        }
        let open = self.producers.values().filter_map(|producer| producer.open).collect();
        self.transactions.truncate_end(offset, open);
        self.note_dense_from(offset);
    }

    /// The transactions in the partition.
    #[must_use]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// From this offset on, each offset has a record that is neither a marker nor aborted, unless it was compacted here.
    #[must_use]
    pub fn dense_from(&self) -> Offset {
        self.dense_from
    }

    /// Notes that below `end`, not every offset holds a record: there may be transaction markers or gaps.
    pub fn note_sparse_below(&mut self, end: Offset) {
        self.dense_from = self.dense_from.max(end);
    }

    /// Notes that no marker and no gap lies at or after `start`.
    pub fn note_dense_from(&mut self, start: Offset) {
        self.dense_from = self.dense_from.min(start);
    }

    /// Removes state about records below the new log start offset.
    pub fn truncate_start(&mut self, log_start: Offset) {
        self.transactions.truncate_start(log_start);
    }

    /// Removes the aborted transactions whose markers are below an offset, after compaction has removed their records.
    pub fn forget_aborted(&mut self, below: Offset) {
        self.transactions.forget_aborted(below);
    }

    /// Removes producers that haven't written for `expiry_ms`. Producers with an open transaction are kept.
    pub fn expire(&mut self, now_ms: i64, expiry_ms: i64) {
        let recent = |producer: &Producer| now_ms.saturating_sub(producer.last_write_ms) < expiry_ms;
        self.producers.retain(|_, producer| producer.open.is_some() || recent(producer));
        self.shrink_undo_log();
    }

    /// The last write of the producer that `expire` removes first.
    #[must_use]
    pub fn oldest_write_ms(&self) -> Option<i64> {
        self.producers.values().filter(|it| it.open.is_none()).map(|it| it.last_write_ms).min()
    }

    /// Removes producers to free memory. Producers with an open transaction are kept.
    pub fn evict(&mut self, Eviction { kept, active_after_ms }: Eviction) {
        if self.producers.len() > kept {
            let mut offsets: Vec<_> = self.producers.values().map(Producer::last_offset).collect();
            let last_evicted = *offsets.select_nth_unstable(self.producers.len() - kept - 1).1;
            self.producers.retain(|_, it| {
                it.open.is_some() || it.last_offset() > last_evicted || it.last_write_ms > active_after_ms
            });
        }
        self.shrink_undo_log();
    }

    /// The undo log stays oversized after a burst of new producers or a recovery.
    fn shrink_undo_log(&mut self) {
        if self.undo_log.capacity() > 4 * self.undo_log.len().max(16) {
            self.undo_log.shrink_to_fit();
        }
    }

    /// The state of every producer.
    pub fn describe(&self) -> impl Iterator<Item = ProducerInfo> {
        self.producers.iter().map(|(id, producer)| {
            let last = producer.batches.back();
            ProducerInfo {
                id: *id,
                epoch: producer.epoch,
                last_sequence: last.map_or(-1, |batch| batch.last_sequence),
                last_timestamp: last.map_or(producer.last_write_ms, |batch| batch.timestamp),
                coordinator_epoch: producer.coordinator_epoch,
                open_offset: producer.open.unwrap_or(-1),
            }
        })
    }

    /// Approximate memory of the state.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let undo_bytes = self.undo_log.capacity() * size_of::<UndoRecord>();
        self.producers.len() * PRODUCER_BYTES + undo_bytes + self.transactions.aborted_bytes()
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.producers.len()
    }

    #[must_use]
    pub fn contains(&self, producer: ProducerId) -> bool {
        self.producers.contains_key(&producer)
    }

    /// The last batch of each producer, which compaction must keep.
    #[must_use]
    pub fn last_batches(&self) -> SortedMap<ProducerId, LastProducerBatch> {
        let last = |producer: &Producer| LastProducerBatch {
            epoch: producer.epoch,
            base_offset: producer.batches.back().map(|batch| batch.base_offset),
        };
        self.producers.iter().map(|(id, producer)| (*id, last(producer))).collect()
    }
}

#[cfg(test)]
mod tests;
