//! The open and the aborted transactions of a partition. Kafka's behaviour is described in
//! `docs/internals/kafka-behaviour.md`, rows 70 to 72.

use ringlog_base::{Offset, ProducerId, SortedMap, SortedSet};
use ringlog_wire::{DecodeError, Reader, Writer};

/// An aborted transaction. Readers skip the producer's records between `first_offset` and `last_offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTxn {
    pub producer_id: ProducerId,
    /// Offset of the transaction's first record.
    pub first_offset: Offset,
    /// Offset of the abort marker.
    pub last_offset: Offset,
    /// The last stable offset right after the transaction ended. Transactions that are aborted later start there or
    /// after it.
    pub stable_offset: Offset,
}

/// The transactions of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    /// First offsets of open transactions.
    open: SortedSet<Offset>,
    /// Ended transactions whose markers may still be truncated: first offset and offset of the marker.
    ending: SortedMap<Offset, Offset>,
    /// Ended transactions whose markers are committed, but not yet flushed (`durability = replicated`); like `ending`.
    unflushed: SortedMap<Offset, Offset>,
    /// Sorted by the offset of the marker.
    aborted: Vec<AbortedTxn>,
}

impl Transactions {
    /// Adds an open transaction.
    pub(super) fn begin(&mut self, first_offset: Offset) {
        self.open.insert(first_offset);
    }

    /// Ends the transaction that started at `first_offset`.
    pub(super) fn end(&mut self, id: ProducerId, first_offset: Offset, marker: Offset, committed: bool) {
        self.open.remove(&first_offset);
        self.ending.insert(first_offset, marker);
        if !committed {
            let stable_offset = self.open.first().copied().unwrap_or(marker + 1);
            let (producer_id, last_offset) = (id, marker);
            self.aborted.push(AbortedTxn { producer_id, first_offset, last_offset, stable_offset });
        }
    }

    /// Marks everything below `upto` as final. Markers below it can't be truncated any more.
    pub(super) fn finalize_below(&mut self, upto: Offset) {
        self.ending.retain(|_, marker| *marker >= upto);
        self.unflushed.retain(|_, marker| *marker >= upto);
    }

    /// Marks the markers below `upto` as committed, although a crash of all replicas could still lose them.
    pub(super) fn commit_markers_below(&mut self, upto: Offset) {
        self.unflushed.extend(self.ending.extract_if(.., |_, marker| *marker < upto));
    }

    /// The first offset of the oldest transaction whose marker is committed, but not yet flushed.
    #[must_use]
    pub fn first_unflushed(&self) -> Option<Offset> {
        self.unflushed.keys().next().copied()
    }

    /// The first offset of the oldest transaction that is open or whose marker may still be truncated. The last stable
    /// offset can't be above it.
    #[must_use]
    pub fn first_unstable(&self) -> Option<Offset> {
        self.open.first().into_iter().chain(self.ending.keys().next()).min().copied()
    }

    /// The aborted transactions with records in the range from `from` up to but not including `upto`.
    pub fn aborted(&self, from: Offset, upto: Offset) -> impl Iterator<Item = &AbortedTxn> {
        let begin = self.aborted.partition_point(|aborted| aborted.last_offset < from);
        let mut over = false;
        let within = self.aborted[begin..].iter().take_while(move |aborted| {
            // Transactions that were aborted after this one start at its `stable_offset` or after it, so the search can
            // stop.
            let go_on = !over;
            over = aborted.stable_offset >= upto;
            go_on
        });
        within.filter(move |aborted| aborted.first_offset < upto)
    }

    /// The memory of the list of aborted transactions. An entry is kept as long as its records are in the log.
    #[must_use]
    pub fn aborted_bytes(&self) -> usize {
        self.aborted.capacity() * size_of::<AbortedTxn>()
    }

    /// Removes the aborted transactions that ended below the new log start offset.
    pub(super) fn truncate_start(&mut self, log_start: Offset) {
        let gone = self.aborted.partition_point(|aborted| aborted.last_offset < log_start);
        self.aborted.drain(..gone);
        if gone > self.aborted.len() {
            self.aborted.shrink_to_fit();
        }
    }

    /// Forgets the aborted transactions that ended below an offset, after compaction has removed their records. Their
    /// markers may be gone too, so a reader that was still told about them would skip records that the producer
    /// committed later.
    pub(super) fn forget_aborted(&mut self, below: Offset) {
        self.truncate_start(below);
    }

    /// Returns the transactions as they were at `offset`, ignoring markers at or after it. `open` contains the
    /// transactions that were open at that offset.
    pub(super) fn as_of(&self, offset: Offset, open: SortedSet<Offset>) -> Self {
        let kept = self.aborted.iter().filter(|aborted| aborted.last_offset < offset);
        let aborted = kept.copied().collect();
        let ending = self.ending.iter().filter(|(_, marker)| **marker < offset);
        let ending = ending.map(|(first, marker)| (*first, *marker)).collect();
        Transactions { open, ending, unflushed: SortedMap::new(), aborted }
    }

    /// Encodes the ended transactions whose markers may still be truncated.
    pub(super) fn encode_ending(&self, w: &mut Writer) {
        w.array_len(Some(self.ending.len()), true);
        for (first, marker) in &self.ending {
            w.i64(*first);
            w.i64(*marker);
        }
    }

    /// Decodes what `encode_ending` wrote.
    pub(super) fn decode_ending(&mut self, r: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..r.array_len(true)?.ok_or(DecodeError::Length)? {
            self.ending.insert(r.i64()?, r.i64()?);
        }
        Ok(())
    }

    /// Removes markers at or after `offset`. `open` has the transactions that were open at that point.
    pub(super) fn truncate_end(&mut self, offset: Offset, open: SortedSet<Offset>) {
        self.open = open;
        self.unflushed.retain(|_, marker| *marker < offset);
        self.ending.retain(|_, marker| *marker < offset);
        self.aborted.retain(|aborted| aborted.last_offset < offset);
    }

    /// Encodes the aborted transactions. Open transactions are stored with the producers' state.
    pub(super) fn encode(&self, w: &mut Writer) {
        w.array_len(Some(self.aborted.len()), true);
        for aborted in &self.aborted {
            w.i64(aborted.producer_id.0);
            w.i64(aborted.first_offset);
            w.i64(aborted.last_offset);
            w.i64(aborted.stable_offset);
        }
    }

    /// Decodes what `encode` wrote.
    pub(super) fn decode(r: &mut Reader, open: SortedSet<Offset>) -> Result<Self, DecodeError> {
        let mut aborted = Vec::new();
        for _ in 0..r.array_len(true)?.ok_or(DecodeError::Length)? {
            let (producer_id, first_offset) = (ProducerId(r.i64()?), r.i64()?);
            let (last_offset, stable_offset) = (r.i64()?, r.i64()?);
            aborted.push(AbortedTxn { producer_id, first_offset, last_offset, stable_offset });
        }
        Ok(Transactions { open, aborted, ..Transactions::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs four transactions that begin and end in every possible order. `aborted` must find the same transactions as
    /// a search of all of them.
    #[test]
    fn aborted_transactions_are_found_however_they_overlap() {
        let steps: Vec<Vec<usize>> = orders(&mut vec![0; 4], &mut Vec::new());
        for order in steps {
            let mut all = Transactions::default();
            let mut began = [None; 4];
            let mut plain: Vec<(Offset, Offset)> = Vec::new();
            for (offset, &which) in (0..).zip(&order) {
                match began[which] {
                    None => {
                        began[which] = Some(offset);
                        all.begin(offset);
                    }
                    Some(first) => {
                        all.end(ProducerId(which.try_into().unwrap()), first, offset, which == 3);
                        if which != 3 {
                            plain.push((first, offset));
                        }
                    }
                }
            }
            for from in 0..9 {
                for upto in from..=9 {
                    let found: Vec<_> =
                        all.aborted(from, upto).map(|one| (one.first_offset, one.last_offset)).collect();
                    let wanted: Vec<_> = plain
                        .iter()
                        .filter(|(first, last)| *last >= from && *first < upto)
                        .copied()
                        .collect();
                    assert_eq!(found, wanted, "{order:?} from {from} to {upto}");
                }
            }
        }
    }

    /// Generates every interleaving of four transactions with two steps each (begin and end).
    fn orders(used: &mut Vec<u8>, prefix: &mut Vec<usize>) -> Vec<Vec<usize>> {
        if prefix.len() == 8 {
            return vec![prefix.clone()];
        }
        let mut found = Vec::new();
        for which in 0..4 {
            if used[which] < 2 {
                used[which] += 1;
                prefix.push(which);
                found.extend(orders(used, prefix));
                prefix.pop();
                used[which] -= 1;
            }
        }
        found
    }

    #[test]
    fn the_log_is_stable_up_to_the_first_record_whose_fate_may_change() {
        let mut all = Transactions::default();
        assert_eq!(all.first_unstable(), None);
        all.begin(3);
        all.begin(5);
        assert_eq!(all.first_unstable(), Some(3));
        all.end(ProducerId(1), 3, 7, true);
        assert_eq!(all.first_unstable(), Some(3), "its marker may still be truncated");
        all.finalize_below(7);
        assert_eq!(all.first_unstable(), Some(3));
        all.finalize_below(8);
        assert_eq!(all.first_unstable(), Some(5));

        all.end(ProducerId(2), 5, 9, true);
        all.commit_markers_below(10);
        assert_eq!((all.first_unstable(), all.first_unflushed()), (None, Some(5)));
        all.finalize_below(10);
        assert_eq!(all.first_unflushed(), None);
    }
}
