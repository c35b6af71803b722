//! Encoding of the producers' state for the partition's checkpoint.

use super::{Batch, Producer, ProducerStates, UndoRecord};
use crate::transactions::Transactions;
use ringlog_base::limits::PRODUCER_BATCHES_KEPT;
use ringlog_base::{Offset, ProducerEpoch, ProducerId, SortedSet};
use ringlog_wire::{DecodeError, Reader, Writer};
use std::collections::BTreeMap;

impl ProducerStates {
    /// The state after records that weren't read. Any of their offsets may be a marker or a gap.
    #[must_use]
    pub fn unknown() -> Self {
        ProducerStates { dense_from: Offset::MAX, ..ProducerStates::default() }
    }

    /// Returns the state without the batches at or after `offset`, which may still be lost. Those batches must not
    /// count as duplicates, because a producer never resends a batch that was reported as a duplicate. A transaction
    /// whose marker may be lost counts as open.
    #[must_use]
    pub fn as_of(&self, offset: Offset) -> Self {
        let mut producers = self.producers.clone();
        for undo in self.undo_log.iter().rev().take_while(|undo| undo.at >= offset) {
            match &undo.producer {
                Some(producer) => drop(producers.insert(undo.id, producer.clone())),
                None => drop(producers.remove(&undo.id)),
            }
        }
        for producer in producers.values_mut() {
            producer.batches.retain(|batch| batch.base_offset < offset);
        }
        let transactions = self.transactions.as_of(offset, open(&producers));
        let undo_log = self.undo_log.iter().filter(|undo| undo.at < offset).cloned().collect();
        let dense_from = self.dense_from.min(offset);
        ProducerStates { producers, transactions, undo_log, dense_from, ..ProducerStates::default() }
    }

    /// The state for an empty log that begins at an offset below the last stable offset, with the `most` producers that
    /// wrote last. A transaction that spans the offset begins anew with its next batch, and so does a producer whose
    /// remembered batches are all later.
    #[must_use]
    pub fn settled_below(&self, offset: Offset, most: usize) -> Self {
        let marker = |it: &Producer| it.marker.filter(|marker| *marker < offset);
        let is_known = |it: &Producer| {
            it.batches.front().map_or(marker(it).is_some(), |first| first.base_offset < offset)
        };
        let mut known: Vec<_> = self.producers.iter().filter(|(_, it)| is_known(it)).collect();
        if known.len() > most {
            known.select_nth_unstable_by_key(most, |(_, it)| std::cmp::Reverse(it.last_write_ms));
        }
        let mut settled =
            ProducerStates { dense_from: self.dense_from.min(offset), ..ProducerStates::default() };
        for (id, it) in known.into_iter().take(most) {
            let batches = it.batches.iter().filter(|batch| batch.base_offset < offset).copied().collect();
            settled
                .producers
                .insert(*id, Producer { batches, open: None, marker: marker(it), saved_below: 0, ..*it });
        }
        settled
    }

    /// Appends the state to a checkpoint.
    pub fn encode(&self, w: &mut Writer) {
        w.array_len(Some(self.producers.len()), true);
        for (id, producer) in &self.producers {
            encode_producer(*id, producer, w);
        }
        self.transactions.encode(w);
    }

    /// Decodes the state that `encode` wrote. That lacks the markers of expired producers, so no offset counts as dense.
    ///
    /// # Errors
    /// The bytes are invalid, or a producer has more than `PRODUCER_BATCHES_KEPT` batches.
    pub fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let mut producers = BTreeMap::new();
        for _ in 0..r.array_len(true)?.ok_or(DecodeError::Length)? {
            let (id, producer) = decode_producer(r)?;
            producers.insert(id, producer);
        }
        let transactions = Transactions::decode(r, open(&producers))?;
        Ok(ProducerStates { producers, transactions, ..ProducerStates::unknown() })
    }

    /// Appends the undo records, which are needed to truncate records that other replicas may not have.
    pub fn encode_undo_log(&self, w: &mut Writer) {
        w.array_len(Some(self.undo_log.len()), true);
        for undo in &self.undo_log {
            w.i64(undo.at);
            w.i64(undo.id.0);
            w.bool(undo.producer.is_some());
            if let Some(producer) = &undo.producer {
                encode_producer(undo.id, producer, w);
            }
        }
        self.transactions.encode_ending(w);
    }

    /// Decodes the undo records that `encode_undo_log` wrote.
    ///
    /// # Errors
    /// The bytes are invalid.
    pub fn decode_undo_log(&mut self, r: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..r.array_len(true)?.ok_or(DecodeError::Length)? {
            let (at, id) = (r.i64()?, ProducerId(r.i64()?));
            let producer = if r.bool()? { Some(decode_producer(r)?.1) } else { None };
            self.undo_log.push_back(UndoRecord { at, id, producer, only_displaces: false });
        }
        self.transactions.decode_ending(r)
    }
}

fn encode_producer(id: ProducerId, producer: &Producer, w: &mut Writer) {
    w.i64(id.0);
    w.i16(producer.epoch.0);
    w.i64(producer.last_write_ms);
    w.i64(producer.open.unwrap_or(-1));
    w.i64(producer.marker.unwrap_or(-1));
    w.i32(producer.coordinator_epoch);
    w.array_len(Some(producer.batches.len()), true);
    for batch in &producer.batches {
        w.i32(batch.first_sequence);
        w.i32(batch.last_sequence);
        w.i64(batch.base_offset);
        w.i64(batch.timestamp);
    }
}

fn decode_producer(r: &mut Reader) -> Result<(ProducerId, Producer), DecodeError> {
    let id = ProducerId(r.i64()?);
    let mut producer = Producer::new(ProducerEpoch(r.i16()?));
    producer.last_write_ms = r.i64()?;
    producer.open = offset(r.i64()?);
    producer.marker = offset(r.i64()?);
    producer.coordinator_epoch = r.i32()?;
    let count = r.array_len(true)?.ok_or(DecodeError::Length)?;
    if count > PRODUCER_BATCHES_KEPT {
        return Err(DecodeError::Value);
    }
    for _ in 0..count {
        let (first_sequence, last_sequence) = (r.i32()?, r.i32()?);
        producer.batches.push_back(Batch {
            first_sequence,
            last_sequence,
            base_offset: r.i64()?,
            timestamp: r.i64()?,
        });
    }
    Ok((id, producer))
}

/// Decodes an optional offset, which is -1 if absent.
fn offset(number: i64) -> Option<Offset> {
    (number >= 0).then_some(number)
}

fn open(producers: &BTreeMap<ProducerId, Producer>) -> SortedSet<Offset> {
    producers.values().filter_map(|producer| producer.open).collect()
}
