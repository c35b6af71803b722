//! Reads fragments of the journal by their addresses, from memory or from the files. Each fragment from a file is checked
//! against the CRC that its log has for it.

use super::Journal;
use super::tail::Entry;
use crate::files::{CacheQueue, CachedRange, open_if_present};
use bytes::{Bytes, BytesMut};
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::{SortedMap, SortedSet, TopicPartition, join_all};
use ringlog_io::{File, IoError};
use ringlog_log::journal::{Address, FileId, JournalName, STREAMS};
use ringlog_log::layout::{Layout, Location};
use ringlog_log::plan::CachedStream;
use ringlog_log::read_ahead::merge_reads;
use ringlog_log::rope::Rope;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

/// One log's fragments with at most this many other bytes between them are read together. The gap is smaller than a read-ahead's,
/// because the next log may read the same bytes again.
const GAP_BYTES_MAX: u32 = 16 << 10;

/// The number of reads that one call has in progress at a time.
const READS_AT_ONCE: usize = 32;

/// Smaller fragments are copied together for a reader, because a response of thousands of slices is slow to send.
const SHARED_BYTES_MIN: usize = 1024;

/// The number of newest entries that are tried before the others are searched.
const NEAR_ENTRIES: usize = 8;

/// The most files that are kept open for reads.
const OPEN_FILES_MAX: usize = 128;

type RecentEntry = (Address, Rc<CachedRange>);

/// The state of the reads of one shard.
#[derive(Default)]
pub(super) struct Reads {
    /// For each stream, the cached entries that this process has written, in order. They need no verification.
    recent: RefCell<[VecDeque<RecentEntry>; STREAMS]>,
    /// The open files, and whether each was used since the last `tick`.
    open: RefCell<SortedMap<FileId, (File, bool)>>,
}

/// The logs that were read from the disk since the last tick. A read opens files, and may make a copy pay.
#[derive(Default)]
pub(crate) struct ReadLogs(RefCell<SortedSet<TopicPartition>>);

impl ReadLogs {
    pub(crate) fn add(&self, key: TopicPartition) {
        self.0.borrow_mut().insert(key);
    }

    pub(crate) fn take(&self) -> SortedSet<TopicPartition> {
        self.0.take()
    }
}

impl Journal {
    /// Keeps an entry that has become durable in the cache.
    pub(crate) fn cache_entry(&self, entry: &Entry) {
        let Some((bytes, _)) = entry.sealed() else { return };
        let held_bytes = bytes.len() + entry.fragments() * Layout::ENTRY_BYTES;
        self.lend_to_preloads();
        self.cache.allow_growth(self.files.has_spare_memory());

        let recent = &mut self.reads.recent.borrow_mut()[usize::from(entry.address().chain().stream)];
        while recent.pop_front_if(|(_, oldest)| oldest.is_evicted()).is_some() {}
        let position = recent.back().map_or(0, |(_, last)| last.end());
        recent.push_back((
            entry.address(),
            self.cache.insert(position, bytes.clone(), held_bytes, CacheQueue::Main),
        ));
    }

    /// Describes what the cache holds of each stream. Streams with nothing cached are left out.
    pub(crate) fn cached_streams(&self) -> Vec<CachedStream> {
        let stream = |(recent, end): (&VecDeque<RecentEntry>, Address)| {
            let (start, first) = recent.iter().find(|(_, range)| !range.is_evicted())?;
            Some(CachedStream { addresses: *start..end, bytes: recent.back()?.1.end() - first.position() })
        };
        self.reads.recent.borrow().iter().zip(self.streams.durable()).filter_map(stream).collect()
    }

    /// Returns a test of whether an address may be in an entry that is in memory.
    pub(crate) fn cached(&self) -> impl Fn(Address) -> bool + use<> {
        let mut from = self.streams.durable();
        for (from, recent) in from.iter_mut().zip(self.reads.recent.borrow_mut().iter_mut()) {
            while recent.pop_front_if(|(_, oldest)| oldest.is_evicted()).is_some() {}
            *from = recent.front().map_or(*from, |(address, _)| *address);
        }
        move |address| from.iter().any(|from| from.chain() == address.chain() && *from <= address)
    }

    /// Bytes of one entry that this process has appended, if they are still in memory.
    fn appended(&self, address: Address, len: usize) -> Option<Bytes> {
        let (stream, streams) = (usize::from(address.chain().stream), self.streams.all());
        let tail = streams.get(stream).filter(|stream| stream.chain().id() == address.chain())?.tail();
        if address >= tail.durable() {
            return tail.bytes(address, len);
        }
        let recent = &self.reads.recent.borrow()[stream];
        // Most readers want the last entries, and a binary search would miss the processor's caches at each step.
        let is_before = |(start, _): &RecentEntry| *start <= address;
        let near = recent.iter().rev().take(NEAR_ENTRIES).find(|it| is_before(it));
        let (start, range) =
            near.or_else(|| recent.get(recent.partition_point(is_before).checked_sub(1)?))?;
        range.slice((address.position - start.position) as usize, len)
    }

    /// Extends a rope by the bytes that this process has appended to a segment, up to the position `to` or the first
    /// byte that isn't in memory.
    pub(crate) fn extend_from_memory(&self, layout: &Layout, rope: &mut Rope, to: u64) {
        self.read_from_memory(layout, rope.end()..to, |slice| rope.append(slice));
    }

    /// Passes the bytes at some positions of a segment to `take`, as far as they are in memory. Returns the position after them.
    pub(crate) fn read_from_memory(
        &self,
        layout: &Layout,
        positions: Range<u64>,
        mut take: impl FnMut(Bytes),
    ) -> u64 {
        let (Range { start: mut end, end: to }, mut small) = (positions, BytesMut::new());
        let mut entries = layout.entries_from(end).take_while(|entry| entry.position < to).peekable();
        while let Some(first) = entries.next()
            && let Some(location) = first.location.filter(|_| (first.position..first.end()).contains(&end))
        {
            // Fragments that touch each other are in the same entry, because a directory lies between two entries.
            let mut last = (first.end(), location.end());
            while let Some(next) =
                entries.next_if(|it| it.location.is_some_and(|next| (it.position, next.address) == last))
            {
                last = (next.end(), last.1.plus((next.end() - next.position) as usize));
            }
            let (skipped, len) = ((end - first.position) as usize, (last.0.min(to).max(end) - end) as usize);
            let Some(bytes) = self.appended(location.address.plus(skipped), len) else { break };
            end += bytes.len() as u64;
            if len < SHARED_BYTES_MIN && (!small.is_empty() || entries.peek().is_some()) {
                small.reserve((len + to.saturating_sub(end) as usize).min(SHARED_BYTES_MIN));
                small.extend_from_slice(&bytes);
            } else {
                if !small.is_empty() {
                    take(small.split().freeze());
                }
                take(bytes);
            }
        }
        if !small.is_empty() {
            take(small.freeze());
        }
        end
    }

    /// Reads fragments. Returns the bytes of each, or `None` if the journal has lost them or has other bytes there. Also
    /// returns the number of reads that it took.
    ///
    /// # Errors
    /// There are no file descriptors left.
    pub(crate) async fn read_fragments(
        &self,
        locations: &[Location],
    ) -> Result<(Vec<Option<Bytes>>, u32), IoError> {
        let mut found: Vec<_> =
            locations.iter().map(|it| self.appended(it.address, it.len as usize)).collect();
        let missing = |found: &[Option<Bytes>]| -> Vec<usize> {
            (0..found.len()).filter(|index| found[*index].is_none()).collect()
        };
        let mut reads = 0;
        for index in missing(&found) {
            found[index] =
                self.preloads.find(locations[index]).filter(|bytes| locations[index].matches(bytes));
        }
        // A bad sector between two fragments fails their common read, so the second attempt reads each fragment alone.
        for gap in [Some(GAP_BYTES_MAX), None] {
            let mut ranges = missing(&found)
                .into_iter()
                .map(|index| (index, locations[index].address..locations[index].end()));
            let planned = match gap {
                Some(gap) => merge_reads(&mut ranges, gap, READ_BYTES_MAX),
                None => ranges.map(|(index, range)| (range, vec![index])).collect(),
            };
            for some in planned.chunks(READS_AT_ONCE) {
                let outcomes = self.read_ranges(some.iter().map(|(range, _)| range.clone())).await?;
                for ((range, indexes), bytes) in some.iter().zip(outcomes) {
                    for &index in indexes {
                        let from = (locations[index].address.position - range.start.position) as usize;
                        let fragment = bytes.get(from..from + locations[index].len as usize);
                        found[index] =
                            fragment.filter(|it| locations[index].matches(it)).map(|it| bytes.slice_ref(it));
                    }
                }
                reads += some.len() as u32;
            }
        }
        Ok((found, reads))
    }

    /// Reads a range of one file. `None` if that fails.
    pub(crate) async fn read_range(&self, range: Range<Address>) -> Option<Bytes> {
        self.read_ranges(std::iter::once(range)).await.ok()?.pop()
    }

    /// Reads some ranges at the same time. A range that is missing or unreadable has no bytes.
    async fn read_ranges(&self, ranges: impl Iterator<Item = Range<Address>>) -> Result<Vec<Bytes>, IoError> {
        let mut reads = Vec::new();
        for Range { start, end } in ranges {
            let file = self.open_for_reads(start.file).await?;
            let len = (end.position - start.position) as usize;
            reads.push(async move { file?.read(start.position.into(), len).await.ok() });
        }
        Ok(join_all(reads).await.into_iter().map(Option::unwrap_or_default).collect())
    }

    async fn open_for_reads(&self, id: FileId) -> Result<Option<File>, IoError> {
        if let Some((file, is_used)) = self.reads.open.borrow_mut().get_mut(&id) {
            *is_used = true;
            return Ok(Some(file.clone()));
        }
        let Some(file) = open_if_present(&self.files, &self.path(JournalName::Data(id))).await? else {
            return Ok(None);
        };
        let mut open = self.reads.open.borrow_mut();
        if open.len() >= OPEN_FILES_MAX {
            // Readers move on to later files, so the lowest is least likely to be needed again.
            open.pop_first();
        }
        open.insert(id, (file.clone(), true));
        Ok(Some(file))
    }

    /// Closes the files that weren't read since the last call. An open file keeps its space after it was removed.
    pub(crate) fn tick(&self) {
        self.reads.open.borrow_mut().retain(|_, (_, is_used)| std::mem::take(is_used));

        self.searches.tick();
    }

    /// Closes a file that is about to be removed or used again.
    pub(crate) fn close_for_reads(&self, id: FileId) {
        self.reads.open.borrow_mut().remove(&id);
    }

    /// The cached entries that have some of these addresses, if the cache has the first address.
    pub(super) fn cached_entries(&self, Range { start, end }: Range<Address>) -> Vec<(Address, Bytes)> {
        if !self.cached()(start) {
            return Vec::new();
        }
        let recent = &self.reads.recent.borrow()[usize::from(start.chain().stream)];
        let entries = recent.range(recent.partition_point(|(at, _)| *at <= start).saturating_sub(1)..);
        entries.take_while(|(at, _)| *at < end).filter_map(|(at, range)| Some((*at, range.peek()?))).collect()
    }
}
