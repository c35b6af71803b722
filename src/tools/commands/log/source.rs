//! The bytes of a segment, wherever they are. They are read from the start to the end, with one page of the index at a
//! time, so memory doesn't depend on the size of the segment.

use super::journal::{Journal, read_at};
use ringlog_base::SortedMap;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_log::journal::{FileId, JournalName, JournaledFragment};
use ringlog_log::layout::{IndexEntry, Location, PAGE_BYTES, Page, PageId, StoredLayout};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// Minimum size of a read.
const WINDOW_BYTES: usize = 1 << 20;

/// The locations of a segment, in the order of their positions.
pub(super) struct Locations {
    path: PathBuf,
    file: Option<File>,
    /// The next page, and the number of pages.
    page: PageId,
    pages: u32,
    /// The positions at which the pages so far end, and at which all pages end.
    loaded_end: u64,
    paged_end: u64,
    /// The locations of the pages so far, and those that follow all pages, each with its position.
    loaded: VecDeque<(u64, Location)>,
    unpaged: Vec<(u64, Location)>,
    /// The positions of the bytes that are in the journal.
    extents: Vec<Range<u64>>,
    damaged_pages: u32,
}

impl Locations {
    /// `first` is the first page of the index file at `path`. `fragments` are those that follow the checkpoint.
    pub(super) fn new(
        path: PathBuf,
        first: PageId,
        layout: &StoredLayout,
        fragments: &[JournaledFragment],
    ) -> Self {
        let mut locations = Locations {
            file: File::open(&path).ok(),
            path,
            page: first,
            pages: layout.pages,
            loaded_end: 0,
            paged_end: layout.paged_end,
            loaded: VecDeque::new(),
            unpaged: Vec::new(),
            extents: layout.extents.iter().map(|extent| extent.positions.clone()).collect(),
            damaged_pages: 0,
        };
        locations.unpaged = locations.in_extents(&layout.entries);
        for fragment in fragments {
            locations.unpaged.push((fragment.position, fragment.location));
            match locations.extents.last_mut().filter(|last| last.end == fragment.position) {
                Some(last) => last.end = fragment.end(),
                None => locations.extents.push(fragment.position..fragment.end()),
            }
        }
        locations
    }

    /// The parts of a range that are in the journal.
    fn extents_in(&self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let extents = self.extents[self.extents.partition_point(|extent| extent.end <= range.start)..].iter();
        extents
            .map(move |it| it.start.max(range.start)..it.end.min(range.end))
            .take_while(|it| !it.is_empty())
    }

    /// The number of bytes in a range that are in the journal.
    pub(super) fn journal_bytes(&self, range: Range<u64>) -> u64 {
        self.extents_in(range).map(|extent| extent.end - extent.start).sum()
    }

    /// An index keeps the locations of bytes that were copied to the segment's file, and their journal files may be gone.
    fn in_extents(&self, entries: &[IndexEntry]) -> Vec<(u64, Location)> {
        let counting = entries.iter().filter(|it| self.journal_bytes(it.position..it.end()) > 0);
        counting.filter_map(|it| Some((it.position, it.location?))).collect()
    }

    /// The locations that have bytes in a range. No later call may ask for a range that begins earlier.
    fn within(&mut self, range: Range<u64>) -> Vec<(u64, Location)> {
        loop {
            while self.loaded.pop_front_if(|(at, it)| *at + u64::from(it.len) <= range.start).is_some() {}
            if self.page.number == self.pages || self.loaded_end >= range.end || range.start >= self.paged_end
            {
                break;
            }
            self.load_page();
        }
        let first = self.unpaged.partition_point(|(at, it)| at + u64::from(it.len) <= range.start);
        self.loaded
            .iter()
            .chain(&self.unpaged[first..])
            .take_while(|(at, _)| *at < range.end)
            .copied()
            .collect()
    }

    fn load_page(&mut self) {
        let position = u64::from(self.page.number) * PAGE_BYTES as u64;
        let bytes = self.file.as_ref().and_then(|file| read_at(file, position, PAGE_BYTES));
        let page = bytes.and_then(|bytes| Page::decode(&bytes.into(), self.page).ok());
        // A page from before a truncation has a valid checksum, but may not fit between its neighbours.
        let fits = |page: &Page| page.entries[0].position >= self.loaded_end && page.end <= self.paged_end;
        match page.filter(fits) {
            Some(page) => {
                self.loaded.extend(self.in_extents(&page.entries));
                self.loaded_end = page.end;
            }
            None => self.damaged_pages += 1,
        }
        self.page.number += 1;
    }
}

/// The fragments that one file of the journal couldn't supply.
#[derive(Debug, Default)]
struct Faults {
    is_missing: bool,
    fragments: u64,
    /// Whether the segment's file has no copy of some of them.
    has_loss: bool,
}

pub(super) struct Source<'a> {
    journal: &'a Journal,
    file: Option<File>,
    pub(super) locations: Locations,
    pub(super) end: u64,
    /// The bytes from position `start` on.
    window: Vec<u8>,
    start: u64,
    faults: SortedMap<FileId, Faults>,
    /// The faults below this position are counted. Windows overlap.
    counted_end: u64,
}

impl<'a> Source<'a> {
    pub(super) fn new(journal: &'a Journal, file: Option<File>, locations: Locations, end: u64) -> Self {
        let (window, faults) = Default::default();
        Source { journal, file, locations, end, window, start: 0, faults, counted_end: 0 }
    }

    /// `len` bytes from a position on, or fewer at the end. Bytes that can't be read or fail their CRC are zeros, which
    /// no batch is. No later call may ask for an earlier position.
    pub(super) fn bytes(&mut self, position: u64, len: usize) -> &[u8] {
        let left = usize::try_from(self.end.saturating_sub(position)).unwrap_or(usize::MAX);
        let len = len.min(left);
        if position < self.start || position + len as u64 > self.start + self.window.len() as u64 {
            (self.window, self.start) = (vec![0; len.max(WINDOW_BYTES).min(left)], position);
            self.fill();
        }
        &self.window[index(position - self.start)..][..len]
    }

    fn fill(&mut self) {
        let Range { start, end } = self.start..self.start + self.window.len() as u64;
        let mut from = start;
        for extent in self.locations.extents_in(start..end).chain(std::iter::once(end..end)) {
            if let Some(file) = &self.file {
                read_around_damage(
                    file,
                    &mut self.window[index(from - start)..index(extent.start - start)],
                    from,
                );
            }
            from = extent.end;
        }
        for (position, location) in self.locations.within(start..end) {
            if let Some(fragment) = self.fragment(position, location) {
                let (from, to) = (position.max(start), end.min(position + fragment.len() as u64));
                let part = &fragment[index(from - position)..index(to - position)];
                self.window[index(from - start)..index(to - start)].copy_from_slice(part);
            }
        }
    }

    /// The bytes of a fragment, from the journal or else from the segment's file. `None` if neither matches the CRC.
    fn fragment(&mut self, position: u64, location: Location) -> Option<Vec<u8>> {
        let is_sound = |bytes: &Vec<u8>| location.matches(bytes);
        let is_missing = match self.journal.read_fragment(location) {
            Ok(bytes) if is_sound(&bytes) => return Some(bytes),
            read => read.is_err_and(|error| error.kind() == io::ErrorKind::NotFound),
        };
        let copy = self
            .file
            .as_ref()
            .and_then(|file| read_at(file, position, location.len as usize))
            .filter(is_sound);
        // The broker frees a file of the journal when its fragments are copied, perhaps before a checkpoint says so.
        if position >= self.counted_end && !(is_missing && copy.is_some()) {
            let faults = self.faults.entry(location.address.file).or_default();
            *faults = Faults {
                is_missing,
                fragments: faults.fragments + 1,
                has_loss: faults.has_loss || copy.is_none(),
            };
            self.counted_end = position + 1;
        }
        copy
    }

    /// What was wrong with the pages and the fragments that were read.
    pub(super) fn problems(&self) -> Vec<String> {
        let Locations { path, file, damaged_pages, .. } = &self.locations;
        let of_index = (*damaged_pages > 0).then(|| match file {
            Some(_) => format!("{}: damaged or missing pages: {damaged_pages}", path.display()),
            None => format!("{} is missing", path.display()),
        });
        let of_file = |(id, Faults { is_missing, fragments, has_loss }): (&FileId, &Faults)| {
            let path = self.journal.path(JournalName::Data(*id));
            let what = if *is_missing { " is missing; pieces that it had" } else { ": damaged pieces" };
            let remedy = if *has_loss { "" } else { "; the segment's file has a sound copy" };
            format!("{}{what}: {fragments}{remedy}", path.display())
        };
        of_index.into_iter().chain(self.faults.iter().map(of_file)).collect()
    }
}

/// Reads what a file has of a range. One bad sector fails a whole read, and shouldn't cost its neighbours.
fn read_around_damage(file: &File, into: &mut [u8], position: u64) {
    if file.read_exact_at(into, position).is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
        for (block, position) in into.chunks_mut(BLOCK_BYTES).zip((position..).step_by(BLOCK_BYTES)) {
            let _ = file.read_exact_at(block, position);
        }
    }
}

fn index(position: u64) -> usize {
    usize::try_from(position).expect("a window is small")
}
