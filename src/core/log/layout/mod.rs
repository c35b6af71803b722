//! Where the bytes of a segment are, and its index (`docs/internals/design/journal.md`).
//!
//! A segment is one range of bytes, and each byte has its position from its append on. The bytes in its extents are in the
//! journal. All others are in the segment's file, at their positions.
//!
//! The index has an entry for each fragment in the journal, and an entry at intervals for the rest. Its older part is in
//! the pages of a file, so the memory of a segment doesn't depend on its size.

mod page;
mod rebuild;
#[cfg(test)]
mod tests;

pub use page::{PAGE_BYTES, Page, PageId, PageSearch};
pub(crate) use page::{decode_entries, encode_entries};
pub use rebuild::{IndexRebuild, Needed};

use crate::journal::{Address, FileId};
use ringlog_base::Offset;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_wire::batch::BatchMeta;
use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

const START: u64 = SEGMENT_HEADER_BYTES as u64;

/// The least distance between the entries for bytes in the segment's file.
const INTERVAL_BYTES: u64 = 32 << 10;

/// The same for a segment without a stored index, once nobody reads it. 1 TB of them takes 14 MB.
const IDLE_INTERVAL_BYTES: u64 = 4 << 20;

/// The boundary between two batches: the lowest offset that the next batch may have, and its position.
pub type OffsetPosition = (Offset, u64);

/// A fragment in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    pub address: Address,
    pub len: u32,
    /// The CRC-32C of the bytes, which proves that they are this segment's.
    pub crc: u32,
}

impl Location {
    /// The location of a fragment that has these bytes.
    #[must_use]
    pub fn of(address: Address, bytes: &[u8]) -> Self {
        Location {
            address,
            len: u32::try_from(bytes.len()).expect("a fragment is small"),
            crc: crc32c::crc32c(bytes),
        }
    }

    /// Whether these bytes are the fragment's.
    #[must_use]
    pub fn matches(self, bytes: &[u8]) -> bool {
        bytes.len() == self.len as usize && crc32c::crc32c(bytes) == self.crc
    }

    #[must_use]
    pub fn end(self) -> Address {
        self.address.plus(self.len as usize)
    }
}

/// An entry of the index. Position, offset and timestamp never decrease from one entry to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    pub position: u64,
    /// The base offset of the batch that begins here, or else the offset of the previous entry.
    pub offset: Offset,
    /// The largest timestamp of the batches before the batch that begins here; `i64::MIN` if there is none.
    pub timestamp_before: i64,
    pub begins_batch: bool,
    /// The fragment that had the bytes from here on when they were written. It counts only within an extent.
    pub location: Option<Location>,
}

impl IndexEntry {
    /// The entry for the start of a segment.
    #[must_use]
    pub fn start(base_offset: Offset) -> Self {
        let (offset, timestamp_before) = (base_offset, i64::MIN);
        IndexEntry { position: START, offset, timestamp_before, begins_batch: true, location: None }
    }

    /// The position after the entry's location.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.position + self.location.map_or(0, |location| u64::from(location.len))
    }
}

/// Consecutive bytes of a segment whose fragments are in one chain of the journal. The extent needs every file that its
/// addresses touch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    pub positions: Range<u64>,
    /// All fragments lie between these addresses.
    pub addresses: Range<Address>,
    /// The number of fragments. It is an estimate once the extent was divided.
    pub fragments: u64,
}

impl Extent {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.positions.end - self.positions.start
    }

    /// The files that the extent needs.
    #[must_use]
    pub fn files(&self) -> RangeInclusive<FileId> {
        let Range { start, end } = self.addresses;
        let last = end.file.number.saturating_sub(u32::from(end.position == 0)).max(start.file.number);
        start.file..=start.chain().file(last)
    }

    #[must_use]
    pub fn overlaps(&self, addresses: &Range<Address>) -> bool {
        self.addresses.start < addresses.end && addresses.start < self.addresses.end
    }

    /// A part of the extent.
    fn part(&self, positions: Range<u64>, addresses: Range<Address>) -> Extent {
        let share = u128::from(positions.end - positions.start) * u128::from(self.fragments);
        let fragments = u64::try_from(share.div_ceil(self.bytes().max(1).into())).unwrap_or(self.fragments);
        Extent { positions, addresses, fragments }
    }
}

/// A stretch of an extent whose bytes were copied to the segment's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sorted {
    /// The positions, which are boundaries of fragments. They are empty if the extent has no fragment at the addresses.
    pub positions: Range<u64>,
    /// The extent's earlier fragments end before these addresses, and its later fragments begin after them.
    pub addresses: Range<Address>,
}

/// What a checkpoint has of a layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLayout {
    pub extents: Vec<Extent>,
    /// The number of pages in the index file, and the position at which the last page ends.
    pub pages: u32,
    pub paged_end: u64,
    /// The entries after the pages. A segment without pages and entries has no stored index.
    pub entries: Vec<IndexEntry>,
}

/// The layout of one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    base_offset: Offset,
    extents: Vec<Extent>,
    /// The newest entries: all that no page has, and before them those whose fragments are still cached.
    entries: VecDeque<IndexEntry>,
    pages: u32,
    paged_end: u64,
    /// The entries below this position that no page has were thinned out.
    thinned_end: u64,
    /// Whether the index is stored. If not, readers build it as they go.
    is_stored: bool,
    end: u64,
    largest_timestamp: i64,
}

impl Layout {
    /// The memory that an entry takes.
    pub const ENTRY_BYTES: usize = size_of::<IndexEntry>();

    /// An empty segment.
    #[must_use]
    pub fn new(base_offset: Offset) -> Self {
        Self::restore(base_offset, START, i64::MIN, &StoredLayout::default())
    }

    /// A segment that ends at the position `end`, as a checkpoint describes it.
    #[must_use]
    pub fn restore(base_offset: Offset, end: u64, largest_timestamp: i64, stored: &StoredLayout) -> Self {
        let StoredLayout { extents, pages, paged_end, entries } = stored.clone();
        let (is_stored, entries) = (end == START || pages > 0 || !entries.is_empty(), entries.into());
        let thinned_end = 0;
        Layout {
            base_offset,
            extents,
            entries,
            pages,
            paged_end,
            thinned_end,
            is_stored,
            end,
            largest_timestamp,
        }
    }

    /// The position after the last byte.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.end
    }

    /// The largest timestamp in the segment; `i64::MIN` if it has no record. After a truncation it is an upper bound.
    #[must_use]
    pub fn largest_timestamp(&self) -> i64 {
        self.largest_timestamp
    }

    #[must_use]
    pub fn extents(&self) -> &[Extent] {
        &self.extents
    }

    #[must_use]
    pub fn pages(&self) -> u32 {
        self.pages
    }

    /// Whether the index is stored. Only then may the segment take appends.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// Whether any byte is only in the segment's file.
    #[must_use]
    pub fn needs_file(&self) -> bool {
        self.extents.iter().map(Extent::bytes).sum::<u64>() < self.end - START
    }

    /// The extent that has the byte at a position.
    #[must_use]
    pub fn extent_at(&self, position: u64) -> Option<&Extent> {
        let extent =
            self.extents.get(self.extents.partition_point(|extent| extent.positions.end <= position));
        extent.filter(|extent| extent.positions.start <= position)
    }

    /// The entries in memory, from the last entry at or before a position on.
    pub fn entries_from(&self, position: u64) -> impl Iterator<Item = &IndexEntry> {
        self.entries.range(self.count_entries(|it| it.position <= position).saturating_sub(1)..)
    }

    /// Whether the entries in memory are all that the index has from a position on.
    #[must_use]
    pub fn has_entries_from(&self, position: u64) -> bool {
        position >= self.paged_end || self.entries.front().is_some_and(|first| first.position <= position)
    }

    /// The last entry that begins a batch and meets a condition, which must hold for all entries up to some point. If
    /// no entry does, that is the start of the segment. `None` if the pages have to be searched.
    pub fn find(&self, is_before: impl Fn(&IndexEntry) -> bool) -> Option<IndexEntry> {
        let found = self.entries.range(..self.count_entries(is_before)).rfind(|it| it.begins_batch);
        found.copied().or((self.pages == 0).then(|| IndexEntry::start(self.base_offset)))
    }

    /// Appends a fragment. If it begins a batch, `note_batch` must follow before the next fragment.
    pub fn push(&mut self, location: Location) {
        self.push_beyond(location, |_| true);
    }

    /// Appends a fragment, and begins a new extent unless `may_span` accepts the files from the last fragment to this one. They
    /// must all exist, because a restart takes a missing file within an extent for damage.
    pub fn push_beyond(&mut self, location: Location, may_span: impl FnOnce(RangeInclusive<FileId>) -> bool) {
        assert!(self.is_stored, "only a stored index can keep locations");
        let (position, before) = (self.end, self.entries.back().copied());
        self.end += u64::from(location.len);
        let continues = |last: &&mut Extent| {
            last.positions.end == position
                && last.addresses.end.chain() == location.address.chain()
                && last.addresses.end <= location.address
                && may_span(*last.files().end()..=location.address.file)
        };
        match self.extents.last_mut().filter(continues) {
            Some(it) => {
                (it.positions.end, it.addresses.end, it.fragments) =
                    (self.end, location.end(), it.fragments + 1)
            }
            None => {
                let (positions, addresses) = (position..self.end, location.address..location.end());
                self.extents.push(Extent { positions, addresses, fragments: 1 });
            }
        }
        let before = before.unwrap_or(IndexEntry::start(self.base_offset));
        self.entries.push_back(IndexEntry {
            position,
            begins_batch: false,
            location: Some(location),
            ..before
        });
    }

    /// Lets the segment go on up to a position, with bytes that only its file may have.
    pub fn extend_in_file(&mut self, end: u64) {
        self.end = self.end.max(end);
    }

    /// Indexes a batch that was appended or recovered. Batches must come in order.
    pub fn note_batch(&mut self, meta: &BatchMeta, position: u64) {
        let (offset, timestamp_before) = (meta.base_offset, self.largest_timestamp);
        let entry = IndexEntry { position, offset, timestamp_before, begins_batch: true, location: None };
        let first = self.count_entries(|it| it.position < position);
        for fragment in
            self.entries.range_mut(first..).take_while(|it| it.position < position + meta.bytes as u64)
        {
            let (position, begins_batch, location) =
                (fragment.position, fragment.position == position, fragment.location);
            *fragment = IndexEntry { position, begins_batch, location, ..entry };
        }
        self.insert_if_due(entry);
        if meta.count > 0 {
            self.largest_timestamp = self.largest_timestamp.max(meta.max_timestamp);
        }
    }

    /// Indexes a batch that a reader has passed, if the index isn't stored.
    pub fn note_read(&mut self, entry: IndexEntry) {
        if !self.is_stored {
            self.insert_if_due(entry);
        }
    }

    /// The number of entries that meet a condition, which holds up to some entry. Appends and consumers at the tail ask
    /// about the last entries, and a binary search would miss the processor's caches at each step.
    fn count_entries(&self, is_before: impl Fn(&IndexEntry) -> bool) -> usize {
        match self.entries.iter().rev().take(16).position(&is_before) {
            Some(after) => self.entries.len() - after,
            None => self.entries.partition_point(is_before),
        }
    }

    fn insert_if_due(&mut self, entry: IndexEntry) {
        let next = self.count_entries(|it| it.position <= entry.position);
        let before = next.checked_sub(1).map(|before| self.entries[before].position);
        if before.is_none_or(|before| entry.position >= before + INTERVAL_BYTES) {
            self.entries.insert(next, entry);
        }
    }

    /// Records that a stretch of an extent is durable in the segment's file. Returns that stretch, or `None` if the
    /// segment has changed.
    pub fn note_sorted(&mut self, Sorted { positions, mut addresses }: Sorted) -> Option<Extent> {
        let has_it = |it: &Extent| {
            it.positions.start <= positions.start
                && positions.end <= it.positions.end
                && it.overlaps(&addresses)
        };
        let index = self.extents.iter().position(has_it)?;
        let extent = self.extents[index].clone();
        // The extent may have grown while it was being sorted.
        let next = self.entries_from(positions.end).next().filter(|next| next.position == positions.end);
        addresses.end = next.and_then(|next| next.location).map_or(addresses.end, |next| next.address);
        let (whole, all) = (&extent.positions, &extent.addresses);
        let from = if positions.start == whole.start { all.start } else { addresses.start.max(all.start) };
        let to = if positions.end == whole.end { all.end } else { addresses.end.clamp(from, all.end) };
        let rest = [
            extent.part(whole.start..positions.start, all.start..from),
            extent.part(positions.end..whole.end, to..all.end),
        ];
        self.extents.splice(index..=index, rest.into_iter().filter(|extent| extent.bytes() > 0));
        Some(extent.part(positions, from..to))
    }

    /// Ends the segment at a batch boundary, and returns the extents that it had beyond. `page` is the last page that
    /// begins before `end`, with its number. It is needed if the pages reach beyond `end`.
    pub fn truncate(&mut self, end: u64, page: Option<(u32, Page)>) -> Vec<Extent> {
        if end < self.paged_end {
            assert!(page.is_some() || end <= START, "the entries before the new end are known");
            let (pages, entries) = page.map_or((0, Vec::new()), |(number, page)| (number, page.entries));
            let paged_end = entries.first().filter(|_| pages > 0).map_or(0, |first| first.position);
            (self.pages, self.paged_end, self.entries) = (pages, paged_end, entries.into());
        }
        self.entries.truncate(self.entries.partition_point(|entry| entry.position < end));
        let mut removed =
            self.extents.split_off(self.extents.partition_point(|extent| extent.positions.start < end));
        if let Some(extent) = self.extents.pop_if(|last| last.positions.end > end) {
            let last = self.entries.back().and_then(|last| last.location).map(Location::end);
            let within = last.filter(|last| (extent.addresses.start..=extent.addresses.end).contains(last));
            let (whole, all) = (&extent.positions, &extent.addresses);
            self.extents.push(extent.part(whole.start..end, all.start..within.unwrap_or(all.end)));
            removed.insert(0, extent.part(end..whole.end, within.unwrap_or(all.start)..all.end));
        }
        (self.end, self.thinned_end) = (self.end.min(end), self.thinned_end.min(end));
        removed
    }

    /// Whether an entry is needed although its fragment isn't cached. `before` is the last entry that is kept.
    fn keeps(&self, entry: &IndexEntry, before: Option<u64>) -> bool {
        self.extent_at(entry.position).is_some()
            || before.is_none_or(|before| entry.begins_batch && entry.position >= before + INTERVAL_BYTES)
    }

    /// The layout up to the batch boundary `end`, for a checkpoint. All entries that no page has are listed.
    #[must_use]
    pub fn stored(&self, end: u64) -> StoredLayout {
        let mut entries: Vec<IndexEntry> = Vec::new();
        let unpaged = self.entries.range(self.entries.partition_point(|it| it.position < self.paged_end)..);
        for entry in unpaged.take_while(|entry| entry.position < end && self.is_stored) {
            if self.keeps(entry, entries.last().map(|last| last.position)) {
                let location = entry.location.filter(|_| self.extent_at(entry.position).is_some());
                entries.push(IndexEntry { location, ..*entry });
            }
        }
        let mut extents: Vec<Extent> =
            self.extents.iter().filter(|extent| extent.positions.start < end).cloned().collect();
        if let Some(extent) = extents.pop_if(|last| last.positions.end > end) {
            // The later fragments may never become durable, and their files may never exist.
            let last = self.entries_from(end - 1).next().filter(|last| last.end() == end);
            let upto = last.and_then(|last| last.location).map_or(extent.addresses.end, Location::end);
            extents.push(extent.part(extent.positions.start..end, extent.addresses.start..upto));
        }
        StoredLayout { extents, pages: self.pages, paged_end: self.paged_end, entries }
    }

    /// Records that a durable checkpoint counts this many pages, which end at a position.
    pub fn note_paged(&mut self, pages: u32, paged_end: u64) {
        assert!(pages >= self.pages && paged_end <= self.end, "pages are only appended");
        (self.pages, self.paged_end) = (pages, paged_end);
    }

    /// Drops the entries that are only kept for readers of the cache, as far as `is_cached` denies their fragments. If
    /// the segment may grow, the last entry of its pages stays, because the next checkpoint may end there.
    pub fn forget(&mut self, may_grow: bool, is_cached: impl Fn(Address) -> bool) {
        let is_wanted =
            |entry: &IndexEntry| entry.location.is_some_and(|location| is_cached(location.address));
        while self.entries.get(usize::from(may_grow)).is_some_and(|it| it.position < self.paged_end)
            && self.entries.pop_front_if(|first| !is_wanted(first)).is_some()
        {}
        let first = self.entries.partition_point(|it| it.position < self.thinned_end.max(self.paged_end));
        let (mut kept, mut next) = (first, first);
        while let Some(&entry) = self.entries.get(next).filter(|_| self.is_stored)
            && !is_wanted(&entry)
            && self.extent_at(entry.position).is_none()
        {
            let before = kept.checked_sub(1).map(|last| self.entries[last].position);
            if self.keeps(&entry, before.filter(|before| *before >= self.paged_end)) {
                self.entries[kept] = IndexEntry { location: None, ..entry };
                kept += 1;
            }
            (next, self.thinned_end) = (next + 1, entry.position + 1);
        }
        self.entries.drain(kept..next);
        if self.entries.len() < self.entries.capacity() / 3 {
            self.entries.shrink_to(self.entries.len() * 3 / 2);
        }
    }

    /// Keeps the index in memory only. The index of a segment that compaction wrote could be mixed up with the stored
    /// index of a segment that it replaces.
    pub fn stop_storing(&mut self) {
        assert!(
            self.extents.is_empty() && self.pages == 0,
            "the file has all bytes, and the memory all entries"
        );
        self.is_stored = false;
    }

    /// Thins out an index that readers have built.
    pub fn forget_read(&mut self) {
        let mut due = 0;
        if !self.is_stored {
            self.entries.retain(|entry| {
                let is_due = entry.position >= due;
                due = if is_due { entry.position + IDLE_INTERVAL_BYTES } else { due };
                is_due
            });
            self.entries.shrink_to_fit();
        }
    }

    /// The memory that the entries take.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.entries.capacity() * Self::ENTRY_BYTES
    }
}

impl StoredLayout {
    /// Moves the entries to new pages, unless there are at most `inline_max`. Returns the new pages. `id` names the
    /// segment, and `end` is the position after its last stored byte.
    pub fn page_out(&mut self, id: PageId, end: u64, inline_max: usize) -> Vec<u8> {
        if self.entries.len() <= inline_max {
            return Vec::new();
        }
        let pages =
            Page::encode_all(PageId { number: self.pages, ..id }, &std::mem::take(&mut self.entries), end);
        self.pages += u32::try_from(pages.len() / PAGE_BYTES).expect("a segment has fewer pages than bytes");
        self.paged_end = end;
        pages
    }
}
