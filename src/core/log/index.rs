//! The sparse index of a segment: from offsets and timestamps to file positions. It is never stored. It is built from
//! the batches when they are appended, scanned, or read for the first time after a restart.

use ringlog_base::Offset;
use ringlog_wire::batch::BatchMeta;

/// The minimum distance between entries, in bytes. An entry takes 24 bytes, so the index of a full 1 GiB segment takes
/// at most 6 MiB.
const INTERVAL_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    offset: Offset,
    position: u64,
    /// The largest timestamp between this entry and the next entry.
    largest: i64,
}

/// The boundary between two batches: the offset of the next batch, and its file position.
pub type OffsetPosition = (Offset, u64);

/// The index of consecutive batches.
#[derive(Clone, Debug)]
struct IndexedRun {
    entries: Vec<Entry>,
    end: OffsetPosition,
}

impl IndexedRun {
    fn new(end: OffsetPosition) -> Self {
        IndexedRun { entries: Vec::new(), end }
    }

    fn push(&mut self, meta: &BatchMeta, position: u64) {
        let due = self.entries.last().is_none_or(|last| position >= last.position + INTERVAL_BYTES);
        if due {
            self.entries.push(Entry { offset: meta.base_offset, position, largest: i64::MIN });
        }
        if let Some(last) = self.entries.last_mut().filter(|_| meta.count > 0) {
            last.largest = last.largest.max(meta.max_timestamp);
        }
        self.end = (meta.last_offset() + 1, position + meta.bytes as u64);
    }

    fn locate(&self, offset: Offset) -> Option<OffsetPosition> {
        let next = self.entries.partition_point(|entry| entry.offset <= offset);
        // If the offset is below the first batch, compaction has removed it, so use the first entry.
        self.entries.get(next.saturating_sub(1)).map(|entry| (entry.offset, entry.position))
    }

    fn locate_position(&self, position: u64) -> Option<OffsetPosition> {
        let next = self.entries.partition_point(|entry| entry.position <= position);
        next.checked_sub(1).map(|last| (self.entries[last].offset, self.entries[last].position))
    }
}

/// The index of one segment. After a restart, the batches that the checkpoint covers are not indexed. They are indexed
/// from the segment's start as they are read, while new batches are indexed at the end.
#[derive(Clone, Debug)]
pub struct Index {
    /// The index of the batches from the segment's start up to the part that isn't indexed yet.
    low: IndexedRun,
    /// The batches after the part that isn't indexed. `None` if the whole segment is indexed.
    high: Option<(OffsetPosition, IndexedRun)>,
    /// Largest timestamp of the segment.
    largest: i64,
}

impl Index {
    /// The index of an empty segment.
    #[must_use]
    pub fn new(start: OffsetPosition) -> Self {
        Index { low: IndexedRun::new(start), high: None, largest: i64::MIN }
    }

    /// The index of a segment whose batches between `start` and `end` aren't indexed yet. Only their largest timestamp
    /// is known.
    #[must_use]
    pub fn unindexed(start: OffsetPosition, end: OffsetPosition, largest: i64) -> Self {
        let high = Some((end, IndexedRun::new(end))).filter(|_| end.1 > start.1);
        Index { high, largest, ..Index::new(start) }
    }

    /// The start of the part that isn't indexed yet.
    #[must_use]
    pub fn unindexed_from(&self) -> Option<OffsetPosition> {
        self.high.as_ref().map(|_| self.low.end)
    }

    /// Adds the batch at a position. Ignored unless it directly follows an indexed part.
    pub fn push(&mut self, meta: &BatchMeta, position: u64) {
        if position == self.low.end.1 {
            self.low.push(meta, position);
            self.join();
        } else if let Some((_, run)) = self.high.as_mut().filter(|(_, run)| run.end.1 == position) {
            run.push(meta, position);
        } else {
            return;
        }
        if meta.count > 0 {
            self.largest = self.largest.max(meta.max_timestamp);
        }
    }

    /// The last indexed batch that starts at or before a position.
    #[must_use]
    pub fn locate_position(&self, position: u64) -> Option<OffsetPosition> {
        let high = self.high.as_ref().and_then(|(_, run)| run.locate_position(position));
        high.or_else(|| self.low.locate_position(position))
    }

    /// Merges the two parts once nothing between them is missing.
    fn join(&mut self) {
        if let Some((_, run)) = self.high.take_if(|(start, _)| start.1 <= self.low.end.1) {
            self.low.entries.extend(run.entries);
            self.low.end = run.end;
        }
    }

    /// Whether the batch with this offset is indexed.
    #[must_use]
    pub fn is_indexed(&self, offset: Offset) -> bool {
        self.high.as_ref().is_none_or(|(start, _)| offset < self.low.end.0 || offset >= start.0)
    }

    /// Whether a reader that starts at `position_for(offset)` reaches the batch with this offset without passing the
    /// part that isn't indexed.
    #[must_use]
    pub fn is_reachable(&self, offset: Offset) -> bool {
        self.is_indexed(offset) || offset == self.low.end.0
    }

    /// The position from which to search for this offset: the start of its batch or of an earlier batch.
    #[must_use]
    pub fn position_for(&self, offset: Offset) -> u64 {
        self.locate(offset).1
    }

    /// Like `position_for`, with the offset of the batch at that position.
    #[must_use]
    pub fn locate(&self, offset: Offset) -> OffsetPosition {
        match &self.high {
            Some((start, run)) if offset >= start.0 => run.locate(offset).unwrap_or(*start),
            _ if offset >= self.low.end.0 => self.low.end,
            _ => self.low.locate(offset).unwrap_or(self.low.end),
        }
    }

    /// The position of a batch at or before the first batch with a timestamp of at least `timestamp`. Only the part
    /// from the segment's start up to the first batch that isn't indexed is searched. Timestamps needn't increase with
    /// offsets (`docs/kafka-behaviour.md`, row 95).
    #[must_use]
    pub fn locate_timestamp(&self, timestamp: i64) -> Option<OffsetPosition> {
        let found = self.low.entries.iter().find(|entry| entry.largest >= timestamp);
        found.map(|entry| (entry.offset, entry.position))
    }

    /// Largest timestamp in the segment. `i64::MIN` if it is empty.
    #[must_use]
    pub fn largest_timestamp(&self) -> i64 {
        self.largest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::LeaderEpoch;
    use ringlog_wire::batch::{BatchBuilder, Codec};

    fn batches() -> Vec<(i64, u64, BatchMeta)> {
        let mut position = 4096;
        let batch = |(offset, timestamp): (i64, i64)| {
            let value = [0; 900];
            let batch = BatchBuilder::new(Codec::None, timestamp).record(timestamp, None, Some(&value));
            let meta = BatchMeta::read(&batch.build_at(offset, LeaderEpoch(0))).unwrap();
            position += meta.bytes as u64;
            (timestamp, position - meta.bytes as u64, meta)
        };
        (0..200).map(|i| (i, (i * 37) % 101)).map(batch).collect()
    }

    fn check(index: &Index, batches: &[(i64, u64, BatchMeta)]) {
        for (_, position, meta) in batches {
            assert!(index.is_indexed(meta.base_offset));
            let found = index.position_for(meta.base_offset);
            assert!(found <= *position && position - found < 8192);
        }
        for wanted in 0..=101 {
            let first = batches.iter().find(|(timestamp, ..)| *timestamp >= wanted);
            match (first, index.locate_timestamp(wanted)) {
                (Some((_, position, _)), Some((_, found))) => assert!(found <= *position, "{wanted}"),
                (first, found) => assert_eq!(first.is_none(), found.is_none(), "{wanted}"),
            }
        }
    }

    #[test]
    fn positions_are_at_or_before_what_is_sought() {
        let mut index = Index::new((0, 4096));
        batches().iter().for_each(|(_, position, meta)| index.push(meta, *position));
        check(&index, &batches());
        assert_eq!((index.unindexed_from(), index.largest_timestamp()), (None, 100));
        assert!(index.position_for(200) > batches()[199].1);
    }

    #[test]
    fn what_a_checkpoint_told_of_is_noted_from_the_start_while_more_is_appended() {
        let all = batches();
        let (_, middle, first) = &all[120];
        let mut index = Index::unindexed((0, 4096), (120, *middle), 77);
        assert_eq!((index.is_indexed(119), index.position_for(119)), (false, 4096));
        assert_eq!((index.is_indexed(120), index.position_for(120)), (true, *middle));
        index.push(first, *middle);
        all[..60].iter().for_each(|(_, position, meta)| index.push(meta, *position));
        assert_eq!(index.unindexed_from(), Some((60, all[60].1)));
        assert!(index.is_indexed(59) && !index.is_indexed(60));
        assert!(index.is_reachable(60) && !index.is_reachable(61));
        assert_eq!(index.position_for(60), all[60].1);
        all[121..150].iter().for_each(|(_, position, meta)| index.push(meta, *position));
        all[60..120].iter().for_each(|(_, position, meta)| index.push(meta, *position));
        all[150..].iter().for_each(|(_, position, meta)| index.push(meta, *position));
        check(&index, &all);
    }
}
