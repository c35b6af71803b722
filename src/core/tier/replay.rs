//! Derives producers, leader epochs and open transactions from blocks, where no manifest has them.

use crate::{Block, OpenTransaction};
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, ProducerId, SortedMap};
use ringlog_log::damage::placeholder;
use ringlog_log::producers::ProducerStates;
use ringlog_log::state::PriorState;
use ringlog_wire::batch::{EndMarker, patch_offsets};
use std::ops::Range;

/// Lost offsets, with the transactions whose markers were among them.
#[derive(Clone, Debug)]
pub struct Gap {
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
    ended: Vec<OpenTransaction>,
}

impl Gap {
    /// The batches that take the offsets: the markers, and an empty batch that moves consumers past the rest.
    /// The markers have no timestamp, so that they hold up neither retention nor a search by time.
    #[must_use]
    pub fn batches(&self) -> Vec<Bytes> {
        let Range { start, end } = self.offsets;
        let mut batches = at_offsets(self.ended.iter().map(|it| it.marker(-1)), start, self.epoch);
        let rest = start.saturating_add_unsigned(batches.len() as u64).max(end - Offset::from(i32::MAX))..end;
        batches.extend((!rest.is_empty()).then(|| placeholder(rest, self.epoch).into()));
        batches
    }
}

/// Gives consecutive offsets to batches of one record each.
pub fn at_offsets(batches: impl Iterator<Item = Bytes>, start: Offset, epoch: LeaderEpoch) -> Vec<Bytes> {
    let place = |(offset, batch): (Offset, Bytes)| {
        let mut batch = batch.to_vec();
        patch_offsets(&mut batch, offset, epoch.max(LeaderEpoch(0)));
        batch.into()
    };
    (start..).zip(batches).map(place).collect()
}

/// Takes the parts of a log in their order.
#[derive(Default)]
pub struct Replay {
    state: PriorState,
    /// Each open transaction with the offset of its last batch.
    open: SortedMap<ProducerId, (OpenTransaction, Offset)>,
    gaps: Vec<Gap>,
}

impl Replay {
    /// Takes the batches of a block that have some offsets.
    pub fn read(&mut self, block: &Block, offsets: Range<Offset>, now_ms: i64) {
        let mut next = offsets.start;
        for (meta, batch) in
            block.batches_from(offsets.start).take_while(|(meta, _)| meta.base_offset < offsets.end)
        {
            let (producer, marker) =
                (meta.producer_id, meta.is_control().then(|| EndMarker::read(batch)).flatten());
            self.state.epochs.assign(meta.leader_epoch, meta.base_offset);
            if meta.lacks_records_from(next) {
                self.state.producers.note_sparse_below(meta.last_offset() + 1);
            }
            next = meta.last_offset() + 1;
            match marker {
                Some(marker) => self.state.producers.apply_marker(&meta, marker, meta.base_offset, now_ms),
                None => self.state.producers.apply(&meta, meta.base_offset, now_ms),
            }
            if !meta.is_transactional() {
                continue;
            }
            let is_committed = marker.map_or_else(|| !block.is_aborted(&meta), |it| it.committed);
            // Without its own marker, a transaction would get the outcome of its producer's next one.
            if let Some(earlier) = self.open.remove(&producer).filter(|it| it.0.is_committed != is_committed)
            {
                self.end_in_gap(earlier);
            }
            if !meta.is_control() {
                let transaction = OpenTransaction { producer, epoch: meta.producer_epoch, is_committed };
                self.open.insert(producer, (transaction, meta.base_offset));
            }
        }
        if next < offsets.end {
            self.state.producers.note_sparse_below(offsets.end);
        }
        self.state.producers.finalize_below(offsets.end);
        self.state.producers.truncate_start(offsets.end);
    }

    /// Takes lost offsets. The producers are forgotten, because an outdated sequence number would reject their next batch.
    pub fn lose(&mut self, offsets: Range<Offset>) {
        let epoch = self.state.epochs.entries().last().map_or(LeaderEpoch(0), |(epoch, _)| *epoch);
        self.gaps.push(Gap { offsets, epoch, ended: Vec::new() });
        self.state.producers = ProducerStates::unknown();
    }

    /// Passes a block without reading it.
    pub fn skip(&mut self) {
        std::mem::take(&mut self.open).into_values().for_each(|it| self.end_in_gap(it));
        self.state.producers = ProducerStates::unknown();
    }

    /// Goes on with what a manifest says of the offsets below `end`.
    pub fn resume(&mut self, state: PriorState, open: &[OpenTransaction], end: Offset) {
        self.open.retain(|_, (it, _)| !open.contains(it));
        self.skip();
        self.open.extend(open.iter().map(|it| (it.producer, (*it, end - 1))));
        self.state = state;
    }

    fn end_in_gap(&mut self, (transaction, last): (OpenTransaction, Offset)) {
        let has_room = |it: &Gap| (it.ended.len() as u64) < it.offsets.end.abs_diff(it.offsets.start);
        if let Some(gap) = self.gaps.iter_mut().find(|it| it.offsets.start > last && has_room(it)) {
            gap.ended.push(transaction);
        }
    }

    /// The state at the log's end, the transactions that are open there, and the gaps in their order.
    #[must_use]
    pub fn finish(self, end: Offset) -> (PriorState, Vec<OpenTransaction>, Vec<Gap>) {
        let producers = self.state.producers.settled_below(end, usize::MAX);
        (PriorState { producers, ..self.state }, self.open.into_values().map(|it| it.0).collect(), self.gaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Aborted;
    use crate::block::tests::KEY;
    use crate::manifest::tests::batch;

    #[test]
    fn offsets_that_were_skipped_lost_or_compacted_are_not_dense() {
        let dense_from = |offsets: &[Offset], after: fn(&mut Replay)| {
            let (mut replay, batches) =
                (Replay::default(), Vec::from_iter(offsets.iter().map(|it| batch(*it, 0, *it))));
            replay.read(&Block::new(KEY, 0..3, &[], &batches).0, 0..3, 0);
            after(&mut replay);
            replay.finish(4).0.producers.dense_from()
        };
        assert_eq!([&[0, 1, 2][..], &[1, 2], &[0, 1]].map(|it| dense_from(it, |_| ())), [0, 2, 3]);
        assert_eq!(dense_from(&[0, 1, 2], Replay::skip), 4);
        assert_eq!(dense_from(&[0, 1, 2], |it| it.lose(3..4)), 4);
    }

    #[test]
    fn a_gap_gets_the_marker_that_it_has_swallowed() {
        let aborted = [Aborted { producer: ProducerId(2), first_offset: 1, marker_offset: 2 }];
        let mut replay = Replay::default();
        replay.read(&Block::new(KEY, 0..2, &aborted, &[batch(1, 0, 0), batch(2, 0, 1)]).0, 0..2, 0);
        replay.lose(2..3);
        replay.read(&Block::new(KEY, 3..5, &[], &[batch(1, 1, 3), batch(2, 1, 4)]).0, 3..5, 0);
        let (_, open, gaps) = replay.finish(5);
        let outcomes = |all: &[OpenTransaction]| {
            all.iter().map(|it| (it.producer.0, it.is_committed)).collect::<Vec<_>>()
        };
        assert_eq!(
            (outcomes(&gaps[0].ended), outcomes(&open)),
            (vec![(2, false)], vec![(1, true), (2, true)])
        );
        assert_eq!(gaps[0].batches().len(), 1);
    }
}
