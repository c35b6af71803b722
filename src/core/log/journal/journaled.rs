//! What a restart has found of one log in the journal.

use super::{Address, BatchHead, ENTRY_HEADER_BYTES, FoundEntry, Part};
use crate::checkpoint::Checkpoint;
use crate::layout::Extent;
use crate::segment::SegmentHeader;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{Offset, Order, SortedMap, TopicPartition};

/// Tells the batches that a log has now from those that it had before a truncation, and from those of an earlier log
/// of the same partition. Later generations are greater. A log without a checkpoint has generation 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

impl Generation {
    /// The generation before all that a run of the broker gives out.
    #[must_use]
    pub fn before_run(run: u32) -> Self {
        Generation(u64::from(run) << 32)
    }
}

/// A piece of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournaledPiece {
    /// The position in the segment.
    pub position: u64,
    pub extent: Extent,
    pub ends_batch: bool,
    /// The piece is known not to match its CRC.
    pub is_damaged: bool,
    /// The head of the batch that the piece begins, if it begins one and the head is known.
    pub head: Option<BatchHead>,
}

impl JournaledPiece {
    #[must_use]
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.extent.len)
    }
}

impl FoundEntry {
    /// The pieces in the order of their addresses, each with its part.
    pub fn pieces(&self) -> impl Iterator<Item = (&Part, JournaledPiece)> {
        let FoundEntry { header, directory, heads, damaged, .. } = self;
        let mut positions: Vec<u64> = directory.parts.iter().map(|part| part.position).collect();
        let mut address = header.address.plus(ENTRY_HEADER_BYTES);
        directory.pieces.iter().zip(heads).enumerate().map(move |(index, (piece, head))| {
            let part = &directory.parts[usize::from(piece.part)];
            let (position, extent) =
                (positions[usize::from(piece.part)], Extent { address, len: piece.len, crc: piece.crc });
            positions[usize::from(piece.part)] += u64::from(piece.len);
            address = address.plus(piece.len as usize);
            let (ends_batch, is_damaged) = (piece.ends_batch, damaged.binary_search(&index).is_ok());
            (part, JournaledPiece { position, extent, ends_batch, is_damaged, head: *head })
        })
    }
}

/// The pieces of one segment, in the order of their positions. Lost entries leave holes between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournaledSegment {
    pub header: SegmentHeader,
    pub pieces: Vec<JournaledPiece>,
    /// The offset after the last batch that ends in these pieces; the base offset if none does.
    pub next: Offset,
}

impl JournaledSegment {
    /// Continues the segment with what a later run or generation has written. That replaces all from its start on.
    fn continue_with(&mut self, later: JournaledSegment) {
        let Some(from) = later.pieces.first().map(|first| first.position) else { return };
        self.pieces.truncate(self.pieces.partition_point(|piece| piece.end() <= from));
        self.pieces.extend(later.pieces);
        self.next = later.next;
        if from <= SEGMENT_HEADER_BYTES as u64 {
            self.header = later.header;
        }
    }
}

/// The pieces of one partition, by run, generation and segment: the order in which they were written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournaledLog(SortedMap<(u32, Generation, Offset), JournaledSegment>);

impl JournaledLog {
    /// Adds the pieces of an entry to their logs, as far as `is_wanted` takes their segment and position.
    pub fn add_entry(
        logs: &mut SortedMap<TopicPartition, JournaledLog>,
        entry: &FoundEntry,
        is_wanted: impl Fn(&SegmentHeader, u64) -> bool,
    ) {
        for (part, piece) in entry.pieces().filter(|(part, piece)| is_wanted(&part.segment, piece.position)) {
            logs.entry(part.segment.partition).or_default().add(part, piece);
        }
    }

    pub fn add(&mut self, part: &Part, piece: JournaledPiece) {
        let (run, base) = (piece.extent.address.chain().run, part.segment.base_offset);
        let empty = || JournaledSegment { header: part.segment, pieces: Vec::new(), next: base };
        let segment = self.0.entry((run, part.generation, base)).or_insert_with(empty);
        segment.pieces.push(piece);
        segment.next = segment.next.max(part.next.unwrap_or(base));
    }

    /// Adds the pieces that another shard's journal has of this log. They are of other runs, because a log has one owner in each run.
    pub fn add_runs(&mut self, other: JournaledLog) {
        self.0.extend(other.0);
    }

    /// The generation of the newest piece.
    #[must_use]
    pub fn newest_generation(&self) -> Option<Generation> {
        self.0.keys().next_back().map(|(_, generation, _)| *generation)
    }

    /// Whether a batch of the log ends at or after an address, in the same chain.
    #[must_use]
    pub fn has_batch_from(&self, from: Address) -> bool {
        let mut ends = self.0.values().flat_map(|it| &it.pieces).filter(|piece| piece.ends_batch);
        ends.any(|it| it.extent.address.chain() == from.chain() && it.extent.address >= from)
    }

    /// The pieces of one segment that `is_wanted` takes, in the order of their positions. What was written after a
    /// truncation or a restart replaces all from its start on.
    pub fn extents(&self, is_wanted: impl Fn(u64, Extent) -> bool) -> Vec<(u64, Extent)> {
        let mut wanted: Vec<(u64, Extent)> = Vec::new();
        for segment in self.0.values() {
            let all = segment.pieces.iter().map(|piece| (piece.position, piece.extent));
            let mut later: Vec<_> = all.filter(|(position, extent)| is_wanted(*position, *extent)).collect();
            later.order_by_key(|(position, _)| *position);
            wanted.retain(|(position, _)| later.first().is_none_or(|(from, _)| position < from));
            wanted.extend(later);
        }
        wanted
    }

    /// The segments as they were last written, oldest first, of the generations that `is_valid` takes. A batch that
    /// lacks its last piece is left out: its write was interrupted, and the next run has continued before it.
    #[must_use]
    pub fn segments(&self, is_valid: impl Fn(Generation) -> bool) -> Vec<JournaledSegment> {
        let mut segments: Vec<JournaledSegment> = Vec::new();
        for ((_, _, base), segment) in self.0.iter().filter(|((_, generation, _), _)| is_valid(*generation)) {
            let mut segment = segment.clone();
            // A log may have changed its lane, and the chains are read one after the other.
            segment.pieces.order_by_key(|piece| piece.position);
            while segment.pieces.pop_if(|last| !last.ends_batch).is_some() {}
            if segment.pieces.is_empty() {
                continue;
            }
            segments.truncate(segments.partition_point(|it| it.header.base_offset <= *base));
            match segments.last_mut().filter(|last| last.header.base_offset == *base) {
                Some(earlier) => earlier.continue_with(segment),
                None => segments.push(segment),
            }
        }
        segments
    }

    /// What the log has gained since a checkpoint.
    #[must_use]
    pub fn since(&self, checkpoint: &Checkpoint) -> Vec<JournaledSegment> {
        let mut segments = self.segments(|generation| generation == checkpoint.generation);
        segments.retain_mut(|segment| match checkpoint.segments.last().map(|last| &last.info) {
            Some(last) if last.base_offset == segment.header.base_offset => {
                segment.pieces.retain(|piece| piece.position >= last.end);
                !segment.pieces.is_empty()
            }
            Some(last) => segment.header.base_offset >= last.next_offset,
            None => segment.next > checkpoint.local_start,
        });
        segments
    }
}
