//! Finds the batches of aborted transactions in a fetch response.

use ringlog_base::SortedSet;
use ringlog_wire::batch::{BatchMeta, EndMarker};
use ringlog_wire::generated::fetch_response::AbortedTransaction;

/// Tracks the aborted transactions of one fetch response, which lists each by its first offset (KIP-98).
#[derive(Debug, Default)]
pub struct AbortedTransactions {
    /// The first offset and producer ID of each aborted transaction that reading hasn't reached yet.
    ahead: SortedSet<(i64, i64)>,
    /// The producer IDs of the aborted transactions that reading has reached.
    begun: SortedSet<i64>,
}

impl AbortedTransactions {
    /// Creates the tracker from a fetch response's aborted transactions, given as (producer ID, first offset).
    pub fn new(listed: impl Iterator<Item = (i64, i64)>) -> Self {
        let ahead = listed.map(|(producer, first)| (first, producer)).collect();
        AbortedTransactions { ahead, begun: SortedSet::new() }
    }

    pub fn of_response(listed: &[AbortedTransaction]) -> Self {
        Self::new(listed.iter().map(|it| (it.producer_id, it.first_offset)))
    }

    /// Whether the batch belongs to an aborted transaction. Batches must come in order.
    pub fn has(&mut self, meta: &BatchMeta, batch: &[u8]) -> bool {
        while let Some(&(first, producer)) = self.ahead.first()
            && first <= meta.last_offset()
        {
            self.ahead.pop_first();
            self.begun.insert(producer);
        }
        if meta.is_control() {
            if EndMarker::read(batch).is_some_and(|marker| !marker.committed) {
                self.begun.remove(&meta.producer_id.0);
            }
            return false;
        }
        meta.is_transactional() && self.begun.contains(&meta.producer_id.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{LeaderEpoch, ProducerEpoch, ProducerId};
    use ringlog_wire::batch::{BatchBuilder, Codec, TRANSACTIONAL, iter_batches, patch_offsets};

    #[test]
    fn a_transaction_is_aborted_from_its_first_offset_to_its_marker() {
        let data = |producer, attributes| {
            let builder = BatchBuilder::new(Codec::None, 1).producer(producer, 0, 0).attributes(attributes);
            builder.record(1, None, None).build().to_vec()
        };
        let end = |committed| {
            EndMarker { committed, coordinator_epoch: 0 }.build(ProducerId(1), ProducerEpoch(0), 1).to_vec()
        };
        let (own, other) = (|| data(1, TRANSACTIONAL), data(2, TRANSACTIONAL));
        let log = [own(), end(true), own(), other, data(1, 0), own(), end(false), own(), end(true), own()];
        let (mut aborted, mut found) = (AbortedTransactions::new([(1, 9), (1, 2)].into_iter()), Vec::new());
        for (offset, mut batch) in (0..).zip(log) {
            patch_offsets(&mut batch, offset, LeaderEpoch(0));
            let (_, meta) = iter_batches(&batch).next().unwrap();
            found.extend(aborted.has(&meta, &batch).then_some(offset));
        }
        assert_eq!(found, [2, 5, 9]);
    }
}
