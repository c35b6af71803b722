//! Decides which transaction markers take the place of lost batches (`docs/internals/design/disks.md`).
//!
//! Without its marker, a transaction would get the outcome of its producer's next one: at consumers, at followers, in
//! compaction and after a restart. The outcome of a lost marker is known if the producers' state covers it, or if its
//! damaged bytes still prove it. Otherwise the transaction is in doubt, and only the operator may have it aborted.

use crate::damage::is_dense;
use crate::producers::ProducerStates;
use bytes::Bytes;
use ringlog_base::{Offset, Order, ProducerEpoch, ProducerId, SortedMap, TransactionGuard};
use ringlog_wire::batch::{BatchMeta, CRC_DATA_START, EndMarker};
use std::ops::Range;

/// The size of a marker, unless compaction has rewritten it.
const MARKER_BYTES: usize = 78;

/// The batches of a transaction so far.
#[derive(Clone, Copy, Debug)]
struct Transaction {
    epoch: ProducerEpoch,
    first: Offset,
    /// The base offset of the last batch.
    last: Offset,
}

/// A committed transaction whose marker was somewhere among some offsets.
struct Unmarked {
    producer: ProducerId,
    epoch: ProducerEpoch,
    offsets: Range<Offset>,
}

/// The markers for a segment that has lost batches.
#[derive(Debug, Default)]
pub struct Markers {
    /// Each batch still needs its offset and its leader epoch. It replaces what the segment has at that offset.
    pub batches: SortedMap<Offset, Bytes>,
    /// The offsets that are known to have had just these markers, so that no record is lost there.
    pub restored: Vec<Offset>,
    /// The offsets of the transactions that the markers abort, although their outcomes are unknown.
    pub in_doubt: Vec<Range<Offset>>,
}

/// Takes the batches and the lost offsets of a segment in their order, with the batches of its neighbours.
pub struct MarkerSearch<'a> {
    /// The state after the batches below `known_end`.
    known: &'a ProducerStates,
    known_end: Offset,
    /// A restart takes its state from the batches from this offset on, and the repair can replace them.
    replaceable_from: Offset,
    /// The committed transactions below `known_end` whose markers haven't come yet.
    committed: SortedMap<ProducerId, Transaction>,
    unmarked: Vec<Unmarked>,
    /// The open transactions, from `known_end` on.
    open: SortedMap<ProducerId, Transaction>,
    epochs: SortedMap<ProducerId, ProducerEpoch>,
    /// The lost offsets below `known_end`.
    lost: Vec<Range<Offset>>,
    markers: Markers,
}

/// Whether the state shows that a log has had transactions.
#[must_use]
pub fn has_transactions(known: &ProducerStates) -> bool {
    known.transactions().aborted(0, Offset::MAX).next().is_some()
        || known.describe().any(|it| it.open_offset >= 0 || last_marker(known, it.id).is_some())
}

fn last_marker(known: &ProducerStates, producer: ProducerId) -> Option<Offset> {
    match known.guard(producer) {
        TransactionGuard::LastMarker(offset) => offset,
        TransactionGuard::ProducerEpoch => None,
    }
}

/// A rebuilt marker has no timestamp, so that it holds up neither retention nor a search by time.
fn marker(producer: ProducerId, epoch: ProducerEpoch, committed: bool, coordinator_epoch: i32) -> Bytes {
    EndMarker { committed, coordinator_epoch }.build(producer, epoch, -1)
}

impl<'a> MarkerSearch<'a> {
    #[must_use]
    pub fn new(known: &'a ProducerStates, known_end: Offset, replaceable_from: Offset) -> Self {
        let open = known.describe().filter(|it| it.open_offset >= 0);
        let open = open
            .map(|it| (it.id, Transaction { epoch: it.epoch, first: it.open_offset, last: it.open_offset }));
        MarkerSearch {
            known,
            known_end,
            replaceable_from,
            committed: SortedMap::new(),
            unmarked: Vec::new(),
            open: open.collect(),
            epochs: SortedMap::new(),
            lost: Vec::new(),
            markers: Markers::default(),
        }
    }

    /// Takes a valid batch.
    pub fn note_batch(&mut self, meta: &BatchMeta, marker: Option<EndMarker>) {
        if !meta.is_transactional() {
            return;
        }
        let (producer, at) = (meta.producer_id, meta.base_offset);
        let new = Transaction { epoch: meta.producer_epoch, first: at, last: at };
        self.epochs.insert(producer, new.epoch);
        let is_open = at >= self.known_end || self.open.get(&producer).is_some_and(|it| it.first <= at);
        match marker {
            Some(_) if at >= self.known_end => {
                self.end_committed(producer, at);
                self.open.remove(&producer);
            }
            Some(EndMarker { committed: true, .. }) => drop(self.committed.remove(&producer)),
            Some(_) => self.end_committed(producer, at),
            None if meta.is_control() => {}
            None if is_open => {
                self.end_committed(producer, at);
                self.open.entry(producer).or_insert(new).last = at;
            }
            None if self.known.transactions().aborted(at, at + 1).any(|it| it.producer_id == producer) => {
                self.end_committed(producer, at)
            }
            None => drop(self.committed.insert(producer, new)),
        }
    }

    /// Records that a producer's committed transaction, if it has one without a marker, has ended below an offset.
    fn end_committed(&mut self, producer: ProducerId, below: Offset) {
        if let Some(Transaction { epoch, last, .. }) = self.committed.remove(&producer) {
            self.unmarked.push(Unmarked { producer, epoch, offsets: last + 1..below });
        }
    }

    /// Takes lost offsets. `damaged` has the first bytes in their place, and `size` is the number of all these bytes.
    pub fn note_lost(&mut self, offsets: Range<Offset>, damaged: &[u8], size: Option<u64>) {
        let Range { start, end } = offsets;
        if start < self.known_end {
            self.restore_known(start..end.min(self.known_end));
        }
        let unknown = start.max(self.known_end)..end;
        if !unknown.is_empty()
            && (start < unknown.start || !self.restore_from_bytes(start..end, damaged, size))
        {
            self.abort_open(unknown);
        }
    }

    /// The state has the offsets of all abort markers that matter, and of each producer's last marker.
    fn restore_known(&mut self, offsets: Range<Offset>) {
        let known = self.known;
        let aborted = known.transactions().aborted(offsets.start, offsets.end);
        for it in aborted.filter(|it| it.last_offset < offsets.end) {
            self.end_committed(it.producer_id, it.first_offset);
            let epoch = self.epochs.get(&it.producer_id).copied().unwrap_or(ProducerEpoch(0));
            self.restore(it.last_offset, marker(it.producer_id, epoch, false, 0));
        }
        for it in known.describe() {
            let Some(at) = last_marker(known, it.id).filter(|at| offsets.contains(at)) else { continue };
            let committed = !self.markers.batches.contains_key(&at);
            self.committed.remove(&it.id);
            self.restore(at, marker(it.id, it.epoch, committed, it.coordinator_epoch));
        }
        self.lost.push(offsets);
    }

    fn restore(&mut self, at: Offset, batch: Bytes) {
        if self.markers.batches.insert(at, batch).is_none() {
            self.markers.restored.push(at);
        }
    }

    /// Goes through the damaged batches. Returns false unless each is a marker that can be restored, or is no marker.
    fn restore_from_bytes(&mut self, offsets: Range<Offset>, damaged: &[u8], size: Option<u64>) -> bool {
        let (mut at, mut position) = (offsets.start, 0);
        while at < offsets.end {
            let rest = damaged.get(position..).unwrap_or_default();
            let is_data = |it: &BatchMeta| {
                (it.magic, it.base_offset) == (2, at)
                    && !it.is_control()
                    && is_dense(it)
                    && it.bytes != MARKER_BYTES
            };
            if let Some((producer, batch)) = self.proven_marker(rest) {
                self.open.remove(&producer);
                self.restore(at, batch);
                (at, position) = (at + 1, position + MARKER_BYTES);
            } else if let Some(meta) = BatchMeta::read(rest).filter(is_data) {
                (at, position) = (meta.last_offset() + 1, position + meta.bytes);
            } else {
                let is_too_large = size.is_some_and(|size| size > (position + MARKER_BYTES) as u64);
                return at + 1 == offsets.end && is_too_large;
            }
        }
        at == offsets.end
    }

    /// A marker has few fields, and the state or the marker itself has a second copy of most. One of these few candidates
    /// is taken if it has the stored CRC, or if only one byte of the CRC differs and nothing else.
    fn proven_marker(&self, damaged: &[u8]) -> Option<(ProducerId, Bytes)> {
        let mut stored: [u8; MARKER_BYTES] = *damaged.first_chunk()?;
        // The CRC doesn't cover the length.
        stored[8..12].copy_from_slice(&u32::try_from(MARKER_BYTES - 12).ok()?.to_be_bytes());
        let meta = BatchMeta::read(&stored)?;
        let coordinator_epoch = i32::from_be_bytes(*stored[..MARKER_BYTES - 1].last_chunk()?);
        let mut writers = vec![(meta.producer_id, meta.producer_epoch, coordinator_epoch)];
        for it in self.known.describe().filter(|it| it.id == meta.producer_id) {
            writers.push((it.id, meta.producer_epoch, it.coordinator_epoch.max(0)));
        }
        for (producer, Transaction { epoch, .. }) in &self.open {
            writers.extend(
                [0, 1].map(|n| (*producer, ProducerEpoch(epoch.0.wrapping_add(n)), coordinator_epoch)),
            );
        }
        let mut candidates = Vec::new();
        for (producer, epoch, coordinator_epoch) in writers {
            for (committed, ms) in
                [false, true].into_iter().flat_map(|it| [(it, meta.base_timestamp), (it, meta.max_timestamp)])
            {
                candidates
                    .push((producer, EndMarker { committed, coordinator_epoch }.build(producer, epoch, ms)));
            }
        }
        let wrong_crc_bytes = |batch: &Bytes| {
            (CRC_DATA_START - 4..CRC_DATA_START).filter(|at| batch[*at] != stored[*at]).count()
        };
        candidates.retain(|(_, it)| {
            wrong_crc_bytes(it) <= usize::from(it[CRC_DATA_START..] == stored[CRC_DATA_START..])
        });
        candidates.into_iter().min_by_key(|(_, it)| wrong_crc_bytes(it))
    }

    /// Ends all open transactions, because any of them may have had its marker among some offsets. If these are too few,
    /// a marker takes the place of its transaction's last batch.
    fn abort_open(&mut self, offsets: Range<Offset>) {
        let mut open: Vec<_> = std::mem::take(&mut self.open).into_iter().collect();
        open.order_by_key(|(_, it)| it.last);
        for (producer, Transaction { epoch, first, last }) in open {
            let free = offsets.clone().find(|at| !self.markers.batches.contains_key(at));
            if let Some(at) = free.or(Some(last).filter(|last| *last >= self.replaceable_from)) {
                self.markers.batches.insert(at, marker(producer, epoch, false, 0));
            }
            self.markers.in_doubt.push(first..offsets.start);
        }
    }

    /// Gives each committed transaction without a marker the first free offset that it can use. Its true marker was
    /// among the lost offsets too, so there is room for all if the transactions that end first choose first.
    #[must_use]
    pub fn finish(mut self) -> Markers {
        for producer in Vec::from_iter(self.committed.keys().copied()) {
            self.end_committed(producer, self.known_end);
        }
        self.unmarked.order_by_key(|it| it.offsets.end);
        for Unmarked { producer, epoch, offsets } in self.unmarked {
            let mut lost =
                self.lost.iter().flat_map(|it| it.start.max(offsets.start)..it.end.min(offsets.end));
            if let Some(at) = lost.find(|at| !self.markers.batches.contains_key(at)) {
                self.markers.batches.insert(at, marker(producer, epoch, true, 0));
            }
        }
        self.markers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::LeaderEpoch;
    use ringlog_wire::batch::{BatchBuilder, Codec, TRANSACTIONAL, patch_offsets};

    /// A digit is a record of that producer, and `c` and `a` end the transaction of the last digit's producer.
    fn log(steps: &str) -> Vec<Vec<u8>> {
        let mut producer = 0;
        let batch = |(offset, step): (Offset, char)| {
            producer = step.to_digit(10).map_or(producer, i64::from);
            let data = BatchBuilder::new(Codec::None, 5).producer(producer, 3, 0).attributes(TRANSACTIONAL);
            let end = EndMarker { committed: step == 'c', coordinator_epoch: 0 };
            let mut batch = match step {
                'a' | 'c' => end.build(ProducerId(producer), ProducerEpoch(3), 5).to_vec(),
                _ => data.record(5, None, Some(&[7; 50])).build().to_vec(),
            };
            patch_offsets(&mut batch, offset, LeaderEpoch(0));
            batch
        };
        (0..).zip(steps.chars()).map(batch).collect()
    }

    fn state(batches: &[Vec<u8>]) -> ProducerStates {
        let mut state = ProducerStates::default();
        for batch in batches {
            let meta = BatchMeta::read(batch).unwrap();
            match EndMarker::read(batch) {
                Some(marker) => state.apply_marker(&meta, marker, meta.base_offset, 0),
                None => state.apply(&meta, meta.base_offset, 0),
            }
        }
        state
    }

    /// Loses one batch. Returns the markers as text, and the number of transactions in doubt.
    fn search(steps: &str, known_end: usize, lost: usize, damage: impl Fn(&mut Vec<u8>)) -> (String, usize) {
        let mut batches = log(steps);
        let known = state(&batches[..known_end]);
        let mut search = MarkerSearch::new(&known, known_end.try_into().unwrap(), 0);
        damage(&mut batches[lost]);
        for ((at, index), batch) in (0..).zip(0..).zip(&batches) {
            match index == lost {
                true => search.note_lost(at..at + 1, batch, Some(batch.len() as u64)),
                false => search.note_batch(&BatchMeta::read(batch).unwrap(), EndMarker::read(batch)),
            }
        }
        let Markers { batches, in_doubt, .. } = search.finish();
        let text = |(at, batch): (&Offset, &Bytes)| {
            let outcome = if EndMarker::read(batch).unwrap().committed { "commits" } else { "aborts" };
            format!("{at} {outcome} {};", BatchMeta::read(batch).unwrap().producer_id.0)
        };
        (batches.iter().map(text).collect(), in_doubt.len())
    }

    #[test]
    fn the_state_knows_each_outcome() {
        let zeroed = |steps: &str, lost| search(steps, steps.len(), lost, |batch| batch.fill(0));
        assert_eq!(zeroed("1a1c", 1), ("1 aborts 1;".into(), 0));
        assert_eq!(zeroed("21c1a2c", 2), ("2 commits 1;".into(), 0));
        assert_eq!(zeroed("21c2c", 2), ("2 commits 1;".into(), 0));
        assert_eq!(zeroed("1211a", 2), (String::new(), 0));
    }

    #[test]
    fn a_marker_with_any_flipped_bit_keeps_its_outcome() {
        assert_eq!(log("a")[0].len(), MARKER_BYTES);
        for (steps, expected) in [("1c21a1c", "4 aborts 1;"), ("1c21c1a", "4 commits 1;")] {
            for bit in 0..8 * MARKER_BYTES {
                let found = search(steps, 2, 4, |batch| batch[bit / 8] ^= 1 << (bit % 8));
                assert_eq!(found, (expected.into(), 0), "bit {bit}");
            }
        }
    }

    #[test]
    fn an_unknown_batch_puts_all_open_transactions_in_doubt_unless_it_is_no_marker() {
        assert_eq!(search("21c1c", 0, 2, |batch| batch.fill(0)), ("1 aborts 1;2 aborts 2;".into(), 2));
        assert_eq!(search("211c", 0, 2, |batch| batch.fill(0)), (String::new(), 0));
    }
}
