//! Rebuilds the pages of a lost index, from the journal's entries and from the batch headers in the segment's file.

use super::{Extent, INTERVAL_BYTES, IndexEntry, Layout, PAGE_BYTES, Page, PageId, START};
use crate::journal::{FileId, JournaledFragment};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_wire::batch::BatchMeta;
use std::collections::VecDeque;

/// Pages are encoded whenever this many entries have come together.
const ENTRIES_KEPT_MAX: usize = 1024;

/// What a rebuild needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needed {
    /// The header of the batch at a position of the segment's file.
    Header(u64),
    /// The segment's fragments in a file of the journal.
    Fragments(FileId),
    Nothing,
    /// The batches are damaged, or lie among truncated batches. The segment has to be written anew.
    Repair,
}

/// The rebuild of one index. Its memory doesn't depend on the number of batches.
#[derive(Debug)]
pub struct IndexRebuild {
    /// The next page.
    id: PageId,
    /// The number of the lost pages, and the position at which they ended.
    lost: (u32, u64),
    /// What is left of the extents.
    extents: VecDeque<Extent>,
    entries: Vec<IndexEntry>,
    /// The entry for the last batch, and the offset and the position after that batch.
    batch: IndexEntry,
    next: (Offset, u64),
    largest_timestamp: i64,
    has_failed: bool,
}

impl IndexRebuild {
    /// `first` names the segment's first page.
    #[must_use]
    pub fn new(first: PageId, layout: &Layout) -> Self {
        IndexRebuild {
            id: first,
            lost: (layout.pages, layout.paged_end),
            extents: layout
                .extents
                .iter()
                .filter(|it| it.positions.start < layout.paged_end)
                .cloned()
                .collect(),
            entries: Vec::new(),
            batch: IndexEntry::start(first.base_offset),
            next: (first.base_offset, START),
            largest_timestamp: i64::MIN,
            has_failed: false,
        }
    }

    #[must_use]
    pub fn needed(&self) -> Needed {
        let ((pages, end), position) = (self.lost, self.next.1);
        match self.extents.front() {
            // After a crash the old checkpoint may count the pages. It notices missing pages, but not additional ones.
            _ if self.has_failed || position > end || self.id.number > pages => Needed::Repair,
            Some(extent) if extent.positions.start.min(end) <= position => {
                Needed::Fragments(extent.addresses.start.file)
            }
            None if position == end => Needed::Nothing,
            _ => Needed::Header(position),
        }
    }

    fn begin_batch(&mut self, meta: Option<BatchMeta>) {
        let is_valid =
            |it: &BatchMeta| it.magic == 2 && it.base_offset >= self.next.0 && it.last_offset_delta >= 0;
        let Some(meta) = meta.filter(is_valid) else {
            self.has_failed = true;
            return;
        };
        let (position, timestamp_before) = (self.next.1, self.largest_timestamp);
        self.batch = IndexEntry { position, timestamp_before, ..IndexEntry::start(meta.base_offset) };
        let next_offset = meta.base_offset.saturating_add(i64::from(meta.last_offset_delta) + 1);
        self.next = (next_offset, position + meta.bytes as u64);
        if meta.count > 0 {
            self.largest_timestamp = timestamp_before.max(meta.max_timestamp);
        }
    }

    /// Takes the header that is needed; `None` if the file has no header there.
    pub fn note_header(&mut self, meta: Option<BatchMeta>) {
        self.begin_batch(meta);
        if self.entries.last().is_none_or(|last| self.batch.position >= last.position + INTERVAL_BYTES) {
            self.entries.push(self.batch);
        }
    }

    /// Ends the extents that lie before a fragment in its file. Headers may be needed before `note_fragment`.
    pub fn move_to(&mut self, fragment: &JournaledFragment) {
        let at = fragment.location.address;
        if self.needed() == Needed::Fragments(at.file) && self.extents[0].addresses.end <= at {
            self.end_extent();
        }
    }

    /// Takes the segment's next fragment in a file of the journal.
    pub fn note_fragment(&mut self, fragment: &JournaledFragment) {
        let (position, location) = (fragment.position, fragment.location);
        if self.needed() != Needed::Fragments(location.address.file) {
            return;
        }
        let extent = &mut self.extents[0];
        if !extent.addresses.contains(&location.address) || position >= extent.positions.end.min(self.lost.1)
        {
            return;
        }
        self.has_failed = fragment.is_damaged || position != extent.positions.start;
        (extent.positions.start, extent.addresses.start) = (fragment.end(), location.end());
        let begins_batch = position == self.next.1;
        if begins_batch {
            self.begin_batch(fragment.head.map(|head| head.meta));
        }
        self.has_failed |= fragment.end() > self.next.1;
        self.entries.push(IndexEntry { position, begins_batch, location: Some(location), ..self.batch });
    }

    /// Records that all fragments of a file were passed.
    pub fn end_file(&mut self, id: FileId) {
        if self.needed() != Needed::Fragments(id) {
            return;
        }
        match &mut self.extents[0] {
            extent if *extent.files().end() > id => extent.addresses.start = id.next().at(0),
            _ => self.end_extent(),
        }
    }

    fn end_extent(&mut self) {
        let left = self.extents.pop_front().expect("fragments were needed").positions;
        self.has_failed |= left.start < left.end.min(self.lost.1);
    }

    /// Returns the pages that are due, with their position in the index file.
    pub fn take_pages(&mut self) -> Option<(u64, Vec<u8>)> {
        let is_done = self.needed() == Needed::Nothing;
        if self.needed() == Needed::Repair || self.entries.len() < if is_done { 1 } else { ENTRIES_KEPT_MAX }
        {
            return None;
        }
        let (first, mut pages) =
            (self.id, Page::encode_all(self.id, &std::mem::take(&mut self.entries), self.lost.1));
        self.id.number += u32::try_from(pages.len() / PAGE_BYTES).expect("there are few pages");
        if !is_done {
            // The last page has room for more entries.
            self.id.number -= 1;
            let last = Page::decode(&Bytes::from(pages.split_off(pages.len() - PAGE_BYTES)), self.id);
            self.has_failed = last.is_err();
            self.entries = last.map(|page| page.entries).unwrap_or_default();
        }
        Some((u64::from(first.number) * PAGE_BYTES as u64, pages))
    }

    /// The layout with the new pages. `None` if they are incomplete, or the layout has got further pages.
    #[must_use]
    pub fn apply_to(&self, layout: &Layout) -> Option<Layout> {
        let is_complete = self.needed() == Needed::Nothing && self.entries.is_empty();
        (is_complete && self.lost == (layout.pages, layout.paged_end))
            .then(|| Layout { pages: self.id.number, ..layout.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::BatchHead;
    use crate::layout::{Location, Sorted};
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
    use ringlog_wire::batch::{BatchBuilder, Codec};

    const ID: PageId = PageId {
        partition: TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) },
        base_offset: 0,
        number: 0,
    };

    /// A segment in two files, with two fragments for each batch. The sorted stretch begins and ends within batches.
    fn segment() -> (Layout, Vec<JournaledFragment>, Vec<u8>) {
        let (mut layout, mut fragments) = (Layout::new(0), Vec::new());
        for nth in 0..2_000_u32 {
            let time = i64::from(nth + nth * 7 % 13);
            let batch = BatchBuilder::new(Codec::None, time)
                .record(time, None, Some(&[7; 300]))
                .build_at(nth.into(), LeaderEpoch(0));
            let meta = BatchMeta::read(&batch).unwrap();
            for (ends_batch, bytes) in [(false, &batch[..255]), (true, &batch[255..])] {
                let file = FileId { number: nth / 1_000, ..FileId::default() };
                let (position, location) =
                    (layout.end(), Location::of(file.at(nth * 1_000 + u32::from(ends_batch) * 500), bytes));
                let head = (!ends_batch).then_some(BatchHead { meta, marker: None });
                layout.push(location);
                head.inspect(|_| layout.note_batch(&meta, position));
                fragments.push(JournaledFragment { position, location, ends_batch, is_damaged: false, head });
            }
        }
        let (from, to, end) = (fragments[301], fragments[1_501], layout.end());
        layout.note_sorted(Sorted {
            positions: from.position..to.position,
            addresses: from.location.address..to.location.address,
        });
        let mut stored = layout.stored(end);
        let pages = stored.page_out(ID, end, 0);
        layout.note_paged(stored.pages, end);
        (layout, fragments, pages)
    }

    fn rebuilt(layout: &Layout, fragments: &[JournaledFragment]) -> Option<Vec<u8>> {
        let (mut rebuild, mut pages) = (IndexRebuild::new(ID, layout), Vec::new());
        while let Needed::Fragments(file) = rebuild.needed() {
            for fragment in fragments.iter().filter(|it| it.location.address.file == file) {
                rebuild.move_to(fragment);
                while let Needed::Header(position) = rebuild.needed() {
                    rebuild.note_header(
                        fragments.iter().find(|it| it.position == position)?.head.map(|it| it.meta),
                    );
                }
                rebuild.note_fragment(fragment);
                pages.extend(rebuild.take_pages().unwrap_or_default().1);
                assert!(rebuild.entries.len() < ENTRIES_KEPT_MAX);
            }
            rebuild.end_file(file);
        }
        pages.extend(rebuild.take_pages().unwrap_or_default().1);
        rebuild.apply_to(layout).map(|_| pages)
    }

    #[test]
    fn the_new_pages_equal_the_lost_pages() {
        let (layout, fragments, pages) = segment();
        assert!(rebuilt(&layout, &fragments) == Some(pages));
    }

    #[test]
    fn a_fragment_that_is_missing_damaged_or_there_twice_leaves_the_segment_to_a_repair() {
        let (layout, fragments, _) = segment();
        let harms: [fn(&mut Vec<JournaledFragment>); 4] = [
            |all| drop(all.drain(10..12)),
            |all| all.truncate(3_998),
            |all| all[3_001].is_damaged = true,
            |all| all[3_002].position = all[3_000].position,
        ];
        for harm in harms {
            let mut harmed = fragments.clone();
            harm(&mut harmed);
            assert!(rebuilt(&layout, &harmed).is_none());
        }
        assert!(rebuilt(&Layout { pages: layout.pages - 1, ..layout }, &fragments).is_none());
    }
}
