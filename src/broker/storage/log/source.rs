//! Where readers get the bytes of a segment.
//!
//! Fetches, timestamp searches, compaction, the scrubber, repairs and sorting know a segment only as a `ByteSource`. They
//! verify and cache what they get, and don't know whether it was in the segment's file or in the journal.
//!
//! A fragment of the journal counts only if it matches the CRC in the segment's index. If it doesn't, the segment's file may
//! have it. If neither has it, it reads as zeros, so that no reader ever sees the bytes of another partition.

use crate::files::{CacheQueue, CachedRange, open_if_present};
use crate::journal::Journal;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_base::{Order, TopicPartition};
use ringlog_io::{File, Files, IoError, LocalBoxFuture};
use ringlog_log::journal::FileId;
use ringlog_log::layout::{Extent, IndexEntry, Layout, Location, PAGE_BYTES, Page, PageId, PageSearch};
use ringlog_log::rope::Rope;
use ringlog_log::segment::SegmentName;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The error number with which Linux reports a failed checksum.
const EBADMSG: i32 = 74;

/// The number of pages that a segment keeps in the cache, for as many readers at different places.
const PAGES_KEPT: usize = 4;

/// The most pages that one read gets.
const PAGES_AT_ONCE: u64 = 16;

/// An operation of a source. It is boxed so that one log can have sources of several types.
pub(crate) type Reading<'a, T> = LocalBoxFuture<'a, Result<T, IoError>>;

/// A condition that holds for all entries of an index up to some point.
pub(crate) type IsBefore<'a> = &'a dyn Fn(&IndexEntry) -> bool;

/// The bytes of one segment, by their positions. A source can only be read.
pub(crate) trait ByteSource {
    /// Prepares reads. From then on the bytes in the file stay readable, even if the segment is removed from its log.
    fn open(&self) -> Reading<'_, ()>;

    /// Reads up to `len` bytes at any position. Returns fewer only at the end.
    fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes>;

    /// The last batch in the index that meets a condition, or else the first batch.
    fn find<'a>(&'a self, is_before: IsBefore<'a>) -> Reading<'a, IndexEntry>;

    /// The index entries of the fragments in the journal that have bytes between two positions.
    fn fragments(&self, positions: Range<u64>) -> Reading<'_, Vec<IndexEntry>>;

    /// Extends a rope by appended bytes that are still in memory, up to the position `to`. They need no verification.
    fn extend_from_memory(&self, rope: &mut Rope, to: u64);
}

/// A file that is opened when it is first needed.
pub(crate) struct LazyFile {
    path: PathBuf,
    open: RefCell<Option<File>>,
}

impl LazyFile {
    fn new(path: PathBuf) -> Self {
        LazyFile { path, open: RefCell::new(None) }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn if_open(&self) -> Option<File> {
        self.open.borrow().clone()
    }

    /// Uses a descriptor that was opened under the file's temporary name.
    pub(crate) fn adopt(&self, file: File) {
        self.open.replace(Some(file));
    }

    pub(crate) fn close(&self) {
        self.open.take();
    }

    /// `None` if the file is missing or unreadable.
    pub(crate) async fn get(&self, files: &Files) -> Result<Option<File>, IoError> {
        let open = self.if_open();
        if open.is_some() {
            return Ok(open);
        }
        let file = open_if_present(files, &self.path).await?;
        Ok(file.map(|file| self.open.borrow_mut().get_or_insert(file).clone()))
    }

    /// Opens the file, and creates it if necessary.
    pub(crate) async fn get_or_create(&self, files: &Files) -> Result<File, IoError> {
        if let Some(file) = self.if_open() {
            return Ok(file);
        }
        // Creating a file that merely can't be opened now would empty it.
        let file = match files.open(&self.path).await {
            Err(IoError::NotFound(_)) => files.create(&self.path).await?,
            opened => opened?,
        };
        Ok(self.open.borrow_mut().get_or_insert(file).clone())
    }
}

/// The files and the layout of a segment. The segment shares them with the reads and jobs in progress.
pub(crate) struct SegmentFiles {
    /// The first page of the index, which names the segment.
    id: PageId,
    data: LazyFile,
    index: LazyFile,
    layout: Rc<RefCell<Layout>>,
    /// The pages that were read last, the latest at the end.
    pages: RefCell<Vec<(u32, Rc<CachedRange>)>>,
    /// The number of calls of `tick` since the files were last used.
    idle_ticks: Cell<u32>,
}

impl SegmentFiles {
    pub(crate) fn new(dir: &Path, partition: TopicPartition, name: SegmentName, layout: Layout) -> Rc<Self> {
        Rc::new(SegmentFiles {
            id: PageId { partition, base_offset: name.base_offset, number: 0 },
            data: LazyFile::new(dir.join(name.file_name())),
            index: LazyFile::new(dir.join(SegmentName::index_file_name(name.base_offset))),
            layout: Rc::new(RefCell::new(layout)),
            pages: RefCell::default(),
            idle_ticks: Cell::new(0),
        })
    }

    /// The same segment for a user who opens the files anew, in another directory or with another layout.
    pub(crate) fn reopened(&self, dir: &Path, layout: Layout) -> Rc<Self> {
        let name = self.data.path.file_name().and_then(|name| SegmentName::parse(name.to_str()?));
        Self::new(dir, self.id.partition, name.expect("the file has a segment's name"), layout)
    }

    pub(crate) fn id(&self) -> PageId {
        self.id
    }

    pub(crate) fn data(&self) -> &LazyFile {
        &self.data
    }

    pub(crate) fn index(&self) -> &LazyFile {
        &self.index
    }

    pub(crate) fn layout(&self) -> Ref<'_, Layout> {
        self.layout.borrow()
    }

    pub(crate) fn layout_mut(&self) -> RefMut<'_, Layout> {
        self.layout.borrow_mut()
    }

    /// The layout for a reader or a check. It identifies the segment, and keeps no file open.
    pub(crate) fn shared_layout(&self) -> &Rc<RefCell<Layout>> {
        &self.layout
    }

    pub(crate) fn dir(&self) -> &Path {
        self.data.path.parent().expect("a segment is in a directory")
    }

    /// Whether no read or job has the files, and `tick` has nothing left to close.
    pub(crate) fn is_at_rest(self: &Rc<Self>, idle_max: u32) -> bool {
        let is_open = self.data.open.borrow().is_some() || self.index.open.borrow().is_some();
        Rc::strong_count(self) == 1 && self.idle_ticks.get() > if is_open { idle_max } else { 0 }
    }

    /// Closes the files, and drops what readers have left, at the call that finds them unused for `idle_max` calls.
    pub(crate) fn tick(&self, idle_max: u32) {
        if self.idle_ticks.replace(self.idle_ticks.get().saturating_add(1)) == idle_max {
            self.data.close();
            self.index.close();
            self.pages.take();
            self.layout.borrow_mut().forget_read();
        }
    }
}

/// What `SegmentSource::fill` has met.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Filled {
    /// The number of reads from the journal.
    pub(crate) reads: u32,
    /// The position of the first fragment that is lost.
    pub(crate) damaged_at: Option<u64>,
}

/// A segment of a log: its file, and its extents in the journal.
#[derive(Clone)]
pub(crate) struct SegmentSource {
    journal: Rc<Journal>,
    files: Rc<SegmentFiles>,
    /// The fragment in which the last read has ended. A reader that goes on needs the rest of it.
    last_fragment: RefCell<Option<(Location, Bytes)>>,
    /// The file isn't this segment's, so all its bytes count as lost.
    ignores_file: bool,
    disk_reads: Cell<u32>,
}

impl SegmentSource {
    pub(crate) fn new(journal: &Rc<Journal>, files: Rc<SegmentFiles>) -> Self {
        SegmentSource {
            journal: journal.clone(),
            files,
            last_fragment: RefCell::new(None),
            ignores_file: false,
            disk_reads: Cell::new(0),
        }
    }

    /// Returns the number of reads from the disk since the last call.
    pub(crate) fn take_disk_reads(&self) -> u32 {
        self.disk_reads.take()
    }

    pub(crate) fn journal(&self) -> &Rc<Journal> {
        &self.journal
    }

    pub(crate) fn files(&self) -> &Rc<SegmentFiles> {
        &self.files
    }

    pub(crate) fn ignore_file(&mut self) {
        self.ignores_file = true;
    }

    /// Keeps the files open for a while, and has them closed afterwards even if their log is quiet.
    fn note_use(&self) {
        if self.files.idle_ticks.replace(0) > 0 {
            self.journal.read_logs.add(self.files.id.partition);
        }
    }

    /// The segment's file; `None` if it is missing.
    pub(crate) async fn file(&self) -> Result<Option<File>, IoError> {
        self.note_use();
        if self.ignores_file { Ok(None) } else { self.files.data.get(&self.journal.files).await }
    }

    fn damaged_index(&self) -> IoError {
        IoError::Failed { operation: "read", path: self.files.index.path.clone(), code: EBADMSG }
    }

    /// Reads a page of the index. A page that is missing or damaged counts as a bad sector.
    pub(crate) async fn page(&self, number: u32) -> Result<Page, IoError> {
        self.page_from(number, None).await
    }

    /// Like `page`, for a caller that may have read the page's bytes.
    async fn page_from(&self, number: u32, read: Option<&[u8]>) -> Result<Page, IoError> {
        let (files, id) = (&self.files, PageId { number, ..self.files.id });
        self.note_use();
        let kept = files.pages.borrow_mut().extract_if(.., |(kept, _)| *kept == number).last();
        let (range, bytes) =
            match kept.and_then(|(_, range)| range.slice(0, PAGE_BYTES).map(|bytes| (range, bytes))) {
                Some((range, bytes)) => (Some(range), bytes),
                None => match read {
                    // A slice would keep the other pages in memory.
                    Some(bytes) => (None, Bytes::copy_from_slice(bytes)),
                    None => (None, self.read_pages(number, 1).await?),
                },
            };
        let page = Page::decode(&bytes, id).map_err(|_| self.damaged_index())?;
        let (cache, mut pages) = (&self.journal.cache, files.pages.borrow_mut());
        pages.push((number, range.unwrap_or_else(|| cache.insert(0, bytes, PAGE_BYTES, CacheQueue::Main))));
        if pages.len() > PAGES_KEPT {
            cache.evict(&pages.remove(0).1);
        }
        Ok(page)
    }

    async fn read_pages(&self, first: u32, count: u64) -> Result<Bytes, IoError> {
        let file = self.files.index.get(&self.journal.files).await?.ok_or_else(|| self.damaged_index())?;
        file.read(u64::from(first) * PAGE_BYTES as u64, index(count) * PAGE_BYTES).await
    }

    /// Reads with one operation the pages after a page that probably have the entries up to a position. The result ends
    /// before a damaged page, which the caller may not need.
    async fn pages_after(&self, number: u32, page: &Page, to: u64) -> Vec<Page> {
        let wanted = to.saturating_sub(page.end).div_ceil(page.end - page.entries[0].position);
        let left = self.files.layout().pages().saturating_sub(number + 1);
        let (count, mut pages) = (wanted.min(left.into()).min(PAGES_AT_ONCE), Vec::<Page>::new());
        let is_kept =
            self.files.pages.borrow().iter().any(|(kept, it)| *kept == number + 1 && !it.is_evicted());
        if count > 1 && !is_kept {
            let bytes = self.read_pages(number + 1, count).await.unwrap_or_default();
            for (bytes, number) in bytes.chunks(PAGE_BYTES).zip(number + 1..) {
                if pages.last().is_some_and(|last| last.end >= to) {
                    break;
                }
                let Ok(page) = self.page_from(number, Some(bytes)).await else { break };
                pages.push(page);
            }
        }
        pages
    }

    /// The last page whose first entry meets a condition, with its number.
    pub(crate) async fn find_page(&self, is_before: IsBefore<'_>) -> Result<Option<(u32, Page)>, IoError> {
        let pages = self.files.layout.borrow().pages();
        if pages == 0 {
            return Ok(None);
        }
        let guess = self.files.pages.borrow().last().map_or(0, |(number, _)| *number);
        let (mut search, mut found) = (PageSearch::new(pages, guess), None);
        while let Some(number) = search.probe() {
            let page = self.page(number).await?;
            if search.narrow(number, &page, is_before) {
                found = Some((number, page));
            }
        }
        Ok(found)
    }

    /// The first fragment of an extent that doesn't meet a condition. The condition must hold for its fragments up to some point.
    pub(crate) async fn first_fragment_not(
        &self,
        extent: &Extent,
        is_before: IsBefore<'_>,
    ) -> Result<Option<IndexEntry>, IoError> {
        let Range { start, end } = extent.positions;
        let in_segment = |it: &IndexEntry| it.position < start || (it.position < end && is_before(it));
        let mut at = self.find(&in_segment).await?.position.max(start);
        while at < end {
            let upto = end.min(at + READ_BYTES_MAX as u64);
            if let Some(found) = self.fragments(at..upto).await?.into_iter().find(|it| !in_segment(it)) {
                return Ok(Some(found));
            }
            at = upto;
        }
        Ok(None)
    }

    async fn find_entry(&self, is_before: IsBefore<'_>) -> Result<IndexEntry, IoError> {
        self.note_use();
        if let Some(entry) = self.files.layout.borrow().find(is_before) {
            return Ok(entry);
        }
        let mut next = self.find_page(is_before).await?;
        while let Some((number, page)) = next {
            if let Some(entry) = page.entries.iter().rfind(|it| it.begins_batch && is_before(it)) {
                return Ok(*entry);
            }
            next = match number.checked_sub(1) {
                Some(earlier) => Some((earlier, self.page(earlier).await?)),
                None => None,
            };
        }
        Ok(IndexEntry::start(self.files.id.base_offset))
    }

    async fn find_fragments(&self, Range { start, end }: Range<u64>) -> Result<Vec<IndexEntry>, IoError> {
        let (layout, mut fragments, mut at) = (&self.files.layout, Vec::new(), start);
        loop {
            let next = layout
                .borrow()
                .extents()
                .iter()
                .map(|extent| extent.positions.clone())
                .find(|it| it.end > at);
            at = next.map_or(end, |next| next.start).max(at);
            let is_wanted = |it: &&IndexEntry| {
                it.location.is_some()
                    && it.end() > at
                    && it.position < end
                    && layout.borrow().extent_at(it.position).is_some()
            };
            if at >= end || layout.borrow().has_entries_from(at) {
                fragments.extend(
                    layout.borrow().entries_from(at).take_while(|it| it.position < end).filter(is_wanted),
                );
                return Ok(fragments);
            }
            let page = self.find_page(&|it| it.position <= at).await?.filter(|(_, page)| page.end > at);
            let (number, page) = page.ok_or_else(|| self.damaged_index())?;
            let later = self.pages_after(number, &page, end).await;
            fragments.extend([&page].into_iter().chain(&later).flat_map(|it| &it.entries).filter(is_wanted));
            at = later.last().unwrap_or(&page).end;
        }
    }

    /// Fills `out` with the bytes from a position on. Bytes that neither the file nor the journal has are zeros.
    pub(crate) async fn fill(&self, from: u64, out: &mut [u8]) -> Result<Filled, IoError> {
        let to = from + out.len() as u64;
        let (entries, known) = (self.find_fragments(from..to).await?, self.last_fragment.take());
        let locations: Vec<Location> = entries.iter().filter_map(|entry| entry.location).collect();
        let known =
            known.filter(|(location, _)| locations.first() == Some(location)).map(|(_, bytes)| Some(bytes));
        let (fragments, reads) =
            self.journal.read_fragments(&locations[usize::from(known.is_some())..]).await?;
        self.disk_reads.update(|sum| sum.saturating_add(reads));
        let (mut covered, mut filled) = (from, Filled { reads, damaged_at: None });
        for ((entry, location), mut fragment) in
            entries.iter().zip(locations).zip(known.into_iter().chain(fragments))
        {
            let (start, end) = (entry.position.max(from), entry.end().min(to));
            self.fill_from_file(covered, &mut out[index(covered - from)..index(start - from)]).await?;
            if fragment.is_none()
                && let Some(file) = self.file().await?
            {
                fragment = file
                    .read(entry.position, location.len as usize)
                    .await
                    .ok()
                    .filter(|it| location.matches(it));
            }
            let into = &mut out[index(start - from)..index(end - from)];
            match &fragment {
                Some(bytes) => into.copy_from_slice(&bytes[index(start - entry.position)..][..into.len()]),
                None => {
                    into.fill(0);
                    filled.damaged_at.get_or_insert(start);
                }
            }
            self.last_fragment.replace(fragment.filter(|_| end < entry.end()).map(|bytes| (location, bytes)));
            covered = end;
        }
        self.fill_from_file(covered, &mut out[index(covered - from)..]).await?;
        Ok(filled)
    }

    async fn fill_from_file(&self, from: u64, out: &mut [u8]) -> Result<(), IoError> {
        for (into, position) in out.chunks_mut(READ_BYTES_MAX).zip((from..).step_by(READ_BYTES_MAX)) {
            let found = match self.file().await? {
                Some(file) => self.read_file(&file, position, into.len()).await?,
                None => Bytes::new(),
            };
            into[..found.len()].copy_from_slice(&found);
            into[found.len()..].fill(0);
        }
        Ok(())
    }

    async fn read_file(&self, file: &File, position: u64, len: usize) -> Result<Bytes, IoError> {
        self.disk_reads.update(|sum| sum.saturating_add(1));
        file.read(position, len).await
    }

    async fn read_bytes(&self, position: u64, len: usize) -> Result<Bytes, IoError> {
        let to = self.files.layout.borrow().end().min(position + len as u64);
        if to <= position {
            return Ok(Bytes::new());
        }
        let (len, is_journaled) =
            (index(to - position), |it: &Extent| it.positions.start < to && position < it.positions.end);
        if len <= READ_BYTES_MAX
            && !self.files.layout.borrow().extents().iter().any(is_journaled)
            && let Some(file) = self.file().await?
            && let Some(bytes) =
                Some(self.read_file(&file, position, len).await?).filter(|bytes| bytes.len() == len)
        {
            return Ok(bytes);
        }
        let size = len.next_multiple_of(BLOCK_BYTES);
        let mut buf = self.journal.files.alloc(size);
        self.fill(position, &mut buf.bytes_mut()[..len]).await?;
        Ok(buf.seal(size).share(0..len))
    }

    /// Reads all pages of the index.
    pub(crate) async fn check_index(&self) -> Result<(), IoError> {
        let pages = self.files.layout.borrow().pages();
        for number in 0..pages {
            self.page(number).await?;
        }
        Ok(())
    }

    /// Returns a source that doesn't need the index file, because it has searched the journal for the fragments of its extents.
    pub(crate) async fn without_index(&self) -> Result<Self, IoError> {
        let (old, id) = (self.files.layout.borrow().clone(), self.files.id);
        let files = old.extents().iter().map(Extent::files);
        let mut ids: Vec<FileId> = files
            .flat_map(|it| {
                (it.start().number..=it.end().number).map(move |number| it.start().chain.file(number))
            })
            .collect();
        ids.order();
        ids.dedup();
        let found = self.journal.search(ids, id.partition, |it, _| it.base_offset == id.base_offset).await?;
        let is_own = |position, location: Location| {
            old.extent_at(position).is_some_and(|extent| extent.addresses.contains(&location.address))
        };
        let mut layout = Layout::new(id.base_offset);
        for (position, location) in found.locations(is_own) {
            layout.extend_in_file(position);
            if layout.end() == position {
                layout.push(location);
            }
        }
        layout.extend_in_file(old.end());
        Ok(SegmentSource { files: self.files.reopened(self.files.dir(), layout), ..self.clone() })
    }
}

impl ByteSource for SegmentSource {
    fn open(&self) -> Reading<'_, ()> {
        let needs_file = self.files.layout.borrow().needs_file();
        Box::pin(async move { if needs_file { self.file().await.map(drop) } else { Ok(()) } })
    }

    fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes> {
        Box::pin(self.read_bytes(position, len))
    }

    fn find<'a>(&'a self, is_before: IsBefore<'a>) -> Reading<'a, IndexEntry> {
        Box::pin(self.find_entry(is_before))
    }

    fn fragments(&self, positions: Range<u64>) -> Reading<'_, Vec<IndexEntry>> {
        Box::pin(self.find_fragments(positions))
    }

    fn extend_from_memory(&self, rope: &mut Rope, to: u64) {
        self.journal.extend_from_memory(&self.files.layout.borrow(), rope, to);
    }
}

fn index(position: u64) -> usize {
    usize::try_from(position).expect("Ringlog runs on 64-bit machines")
}
