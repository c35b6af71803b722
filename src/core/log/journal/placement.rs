//! Where the bytes of a segment are. The first bytes are in the segment's file, and the others only in the journal.

use super::{Cut, JournalMark, LogSummary};
use crate::segment::SegmentHeader;
use ringlog_base::Offset;
use std::collections::VecDeque;

/// A reader that follows a log finds its batch among this many of the newest extents, without the segment's index.
const TAIL_EXTENTS: usize = 32;

/// Bytes that are consecutive both in a segment and in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The position in the segment's file.
    pub position: u64,
    /// The address in the journal.
    pub address: u64,
    pub len: usize,
}

/// An extent as it is stored. It ends where the next extent begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stored {
    position: u64,
    /// `NOWHERE` if the journal has lost these bytes.
    address: u64,
    /// The base offset of the batch that begins at `position`; -1 if that isn't known.
    offset: Offset,
}

const NOWHERE: u64 = u64::MAX;

/// The places of a segment's bytes. Bytes that were sorted into the file keep their extents while the journal's copy is
/// in memory, because readers get the bytes from there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The bytes below this position are durable in the segment's file. It needn't be the end of a batch.
    pub sorted: u64,
    extents: VecDeque<Stored>,
    /// The position after the last byte.
    end: u64,
}

impl Placement {
    /// The memory that an extent takes, with the spare capacity of its list.
    pub const EXTENT_BYTES: usize = size_of::<Stored>() * 3 / 2;

    /// A segment that is completely in its file.
    #[must_use]
    pub fn in_file(end: u64) -> Self {
        Placement { sorted: end, extents: VecDeque::new(), end }
    }

    #[must_use]
    pub fn end(&self) -> u64 {
        self.end
    }

    #[must_use]
    pub fn is_sorted(&self) -> bool {
        self.sorted == self.end
    }

    #[must_use]
    pub fn has_extents(&self) -> bool {
        !self.extents.is_empty()
    }

    /// Whether the journal has lost some of the bytes.
    #[must_use]
    pub fn has_holes(&self) -> bool {
        self.extents.iter().any(|extent| extent.address == NOWHERE)
    }

    /// Appends bytes. `offset` is the base offset of the batch that they begin, if they begin one.
    pub fn push(&mut self, address: u64, len: usize, offset: Option<Offset>) {
        let continues = |last: &Stored| last.address.checked_add(self.end - last.position) == Some(address);
        if !self.extents.back().is_some_and(continues) {
            self.extents.push_back(Stored { position: self.end, address, offset: offset.unwrap_or(-1) });
        }
        self.end += len as u64;
    }

    /// Removes the bytes from a position on.
    pub fn truncate(&mut self, end: u64) {
        while self.extents.pop_back_if(|last| last.position >= end).is_some() {}
        (self.sorted, self.end) = (self.sorted.min(end), self.end.min(end));
    }

    /// The position of the batch with this base offset, if the batch begins one of the newest extents.
    #[must_use]
    pub fn position_in_tail(&self, offset: Offset) -> Option<u64> {
        let mut tail = self.extents.iter().rev().take(TAIL_EXTENTS);
        tail.find(|extent| extent.offset == offset).map(|extent| extent.position)
    }

    /// The extents of the bytes between two positions, cut to these positions. Bytes that are only in the file, or that
    /// the journal has lost, have no extent.
    pub fn extents(&self, from: u64, to: u64) -> impl Iterator<Item = Extent> {
        let first = self.extents.partition_point(|extent| extent.position <= from).saturating_sub(1);
        let cut = move |index: usize| {
            let stored = self.extents[index];
            let end = self.extents.get(index + 1).map_or(self.end, |next| next.position).min(to);
            let position = stored.position.max(from);
            let len = usize::try_from(end.checked_sub(position)?).ok().filter(|len| *len > 0)?;
            Some(Extent { position, address: stored.address.saturating_add(position - stored.position), len })
        };
        (first..self.extents.len()).map_while(cut).filter(|extent| extent.address != NOWHERE)
    }

    /// The number of extents between two positions.
    #[must_use]
    pub fn count_extents(&self, from: u64, to: u64) -> usize {
        let count_below = |position| self.extents.partition_point(|extent| extent.position < position);
        count_below(to).saturating_sub(count_below(from))
    }

    /// The address of the first byte that is only in the journal.
    #[must_use]
    pub fn first_unsorted(&self) -> Option<u64> {
        self.extents(self.sorted, self.end).next().map(|extent| extent.address)
    }

    /// The position of the first extent that begins at or after an address, or the end if there is no such extent. The
    /// placement must have no holes.
    #[must_use]
    pub fn position_at(&self, address: u64) -> u64 {
        let index = self.extents.partition_point(|extent| extent.address < address);
        self.extents.get(index).map_or(self.end, |extent| extent.position)
    }

    /// Forgets the extents of sorted bytes below an address.
    pub fn forget_sorted(&mut self, below: u64) {
        while self.extents.front().is_some_and(|first| first.address < below)
            && self.extents.get(1).map_or(self.end, |next| next.position) <= self.sorted
        {
            self.extents.pop_front();
        }
        if self.extents.len() < self.extents.capacity() / 4 {
            self.extents.shrink_to(self.extents.len() * 2);
        }
    }
}

/// A segment with bytes in the journal, as a restart finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournaledSegment {
    pub header: SegmentHeader,
    pub placement: Placement,
}

/// What a restart finds of one log in the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournaledLog {
    /// The segments, oldest first.
    pub segments: Vec<JournaledSegment>,
    /// The address of the newest entry in which a batch ends, and the offset after that batch.
    pub end: Option<(u64, Offset)>,
    pub summary: Option<LogSummary>,
}

impl JournaledLog {
    /// Adds bytes of a segment. They replace whatever the log had from that place on: an earlier process has truncated
    /// the log there, or has cut off an incomplete batch.
    pub fn push(&mut self, header: &SegmentHeader, Extent { position, address, len }: Extent) {
        let is_replaced = |last: &mut JournaledSegment| {
            (last.header.base_offset, last.placement.sorted) >= (header.base_offset, position)
        };
        while self.segments.pop_if(is_replaced).is_some() {}
        if self.segments.last().is_none_or(|last| last.header.base_offset != header.base_offset) {
            self.segments.push(JournaledSegment { header: *header, placement: Placement::in_file(position) });
        }
        let placement = &mut self.segments.last_mut().expect("it was just added").placement;
        placement.truncate(position);
        if placement.end < position {
            placement.extents.push_back(Stored { position: placement.end, address: NOWHERE, offset: -1 });
            placement.end = position;
        }
        placement.push(address, len, None);
    }

    /// The address of the oldest byte.
    #[must_use]
    pub fn first_address(&self) -> Option<u64> {
        self.segments.iter().find_map(|segment| segment.placement.first_unsorted())
    }

    /// The part of the log that is still valid according to its checkpoint, which says where the log's unsorted bytes
    /// begin (`first`) and where the log was truncated. A checkpoint that names another journal is older than all
    /// entries of `journal`.
    #[must_use]
    pub fn valid_part(&self, journal: u64, first: Option<JournalMark>, cuts: &[Cut]) -> JournaledLog {
        let (first, cuts) =
            first.filter(|mark| mark.journal == journal).map_or((0, &[][..]), |mark| (mark.address, cuts));
        let is_void = |address: u64| address < first || cuts.iter().any(|cut| address < cut.address);
        let mut valid =
            JournaledLog { end: self.end.filter(|(address, _)| !is_void(*address)), ..Self::default() };
        for JournaledSegment { header, placement } in &self.segments {
            for Extent { position, address, len } in placement.extents(placement.sorted, placement.end) {
                let from = position + first.saturating_sub(address);
                let mut to = position + len as u64;
                for cut in cuts.iter().filter(|cut| address < cut.address && cut.base <= header.base_offset) {
                    to = to.min(if cut.base == header.base_offset { cut.position } else { 0 });
                }
                if from < to {
                    let len = usize::try_from(to - from).expect("shorter than before");
                    valid.push(header, Extent { position: from, address: address.max(first), len });
                }
            }
        }
        valid
    }
}
