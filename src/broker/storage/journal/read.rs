//! Reads pieces of the journal by their addresses, from memory or from the files. Each piece from a file is checked
//! against the CRC that its log has for it.
//!
//! The pieces of one log are scattered, and a volume may allow only a few thousand reads a second. But readers often
//! want the neighbours of a piece soon after: a consumer of a whole topic, a new replica, a round of sorting. So the
//! shard remembers which chunks of the files were wanted. While the same chunks are wanted again and again, it reads
//! whole chunks and caches them. A chunk must stay cached until all its logs were read, so the logs that are being read
//! share that part of the cache: each read is short enough for all of them to advance through the files together.

use super::Journal;
use super::tail::Entry;
use crate::log::{CacheQueue, CachedRange, Rope, open_if_present};
use bytes::{Bytes, BytesMut};
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::notify::Notify;
use ringlog_base::{SortedMap, SortedSet, TopicPartition, join_all};
use ringlog_io::{File, IoError};
use ringlog_log::journal::{Address, FileId, JournalName, LANES};
use ringlog_log::layout::{Extent, Layout};
use ringlog_log::plan::CachedLane;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

/// Pieces with at most this many other bytes between them are read together, which saves an operation.
const GAP_BYTES_MAX: u32 = 16 << 10;

/// The number of reads that one call has in progress at a time.
const READS_AT_ONCE: usize = 32;

/// The size and alignment of a chunk. On a common volume, reading it costs about one and a half small reads.
pub(crate) const CHUNK_BYTES: u32 = 64 << 10;

/// The most bytes that the readers get with one read of each log. The shorter a round is, the sooner consumers get the
/// rest of a chunk that was read for its neighbour.
const ROUND_BYTES_MAX: usize = 32 << 20;

/// The share of wanted pieces that find their chunk remembered counts over about this many pieces.
const PIECES_REMEMBERED: u32 = 256;

/// Smaller pieces are copied together for a reader, because a response of thousands of slices is slow to send.
const SHARED_BYTES_MIN: usize = 1024;

/// The most files that are kept open for reads.
const OPEN_FILES_MAX: usize = 128;

/// A chunk that was wanted lately.
#[derive(Clone)]
enum Chunk {
    Remembered,
    Loading,
    Cached(Rc<CachedRange>),
}

type RecentEntry = (Address, Rc<CachedRange>);

/// The state of the reads of one shard.
#[derive(Default)]
pub(super) struct Reads {
    /// For each lane, the cached entries that this process has written, in order. They need no verification.
    recent: RefCell<[VecDeque<RecentEntry>; LANES]>,
    /// The open files, and whether each was used since the last `tick`.
    open: RefCell<SortedMap<FileId, (File, bool)>>,
    chunks: RefCell<SortedMap<Address, Chunk>>,
    /// The keys of `chunks`, oldest first.
    order: RefCell<VecDeque<Address>>,
    /// Of the latest wanted pieces, those whose chunk was remembered and all.
    hits: Cell<(u32, u32)>,
    loaded: Notify,
    /// The logs that were read from the files since the last `tick`, and their number before it.
    read_logs: RefCell<(SortedSet<TopicPartition>, usize)>,
}

/// Chunks that are being read. Other readers wait for them, so a read that is dropped must not leave them so.
struct Loading<'a>(&'a Reads, Vec<Address>);

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        let mut chunks = self.0.chunks.borrow_mut();
        for address in &self.1 {
            if let Some(chunk @ Chunk::Loading) = chunks.get_mut(address) {
                *chunk = Chunk::Remembered;
            }
        }
        self.0.loaded.notify();
    }
}

/// The chunks that have some of these addresses, which are in one file.
fn chunks_of(addresses: Range<Address>) -> impl Iterator<Item = Address> {
    let Range { start, end } = addresses;
    (start.position / CHUNK_BYTES..end.position.div_ceil(CHUNK_BYTES))
        .map(move |nth| start.file.at(nth * CHUNK_BYTES))
}

/// Merges ranges into fewer reads, as far as at most `gap` bytes lie between them. Each read comes with the indexes of
/// its ranges.
fn merge(
    ranges: impl Iterator<Item = (usize, Range<Address>)>,
    gap: u32,
) -> Vec<(Range<Address>, Vec<usize>)> {
    let mut reads: Vec<(Range<Address>, Vec<usize>)> = Vec::new();
    for (index, range) in ranges {
        let is_near = |(last, _): &&mut (Range<Address>, _)| {
            (last.end..=last.end.plus(gap as usize)).contains(&range.start)
                && range.end <= last.start.plus(READ_BYTES_MAX)
        };
        match reads.last_mut().filter(is_near) {
            Some((last, indexes)) => {
                last.end = range.end;
                indexes.push(index);
            }
            None => reads.push((range, vec![index])),
        }
    }
    reads
}

impl Journal {
    /// Keeps an entry that has become durable in the cache.
    pub(crate) fn cache_entry(&self, entry: &Entry) {
        let Some((bytes, _)) = entry.sealed() else { return };
        let held_bytes = bytes.len() + entry.pieces() * Layout::ENTRY_BYTES;
        self.cache.allow_growth(self.files.has_spare_memory());

        let recent = &mut self.reads.recent.borrow_mut()[usize::from(entry.address().chain().lane)];
        while recent.pop_front_if(|(_, oldest)| oldest.is_evicted()).is_some() {}
        let position = recent.back().map_or(0, |(_, last)| last.end());
        recent.push_back((
            entry.address(),
            self.cache.insert(position, bytes.clone(), held_bytes, CacheQueue::Main),
        ));
    }

    /// The cached entries of each lane that has any.
    pub(crate) fn cached_lanes(&self) -> Vec<CachedLane> {
        let lane = |(recent, end): (&VecDeque<RecentEntry>, Address)| {
            let (start, first) = recent.iter().find(|(_, range)| !range.is_evicted())?;
            Some(CachedLane { addresses: *start..end, bytes: recent.back()?.1.end() - first.position() })
        };
        self.reads.recent.borrow().iter().zip(self.lanes.durable()).filter_map(lane).collect()
    }

    /// Returns a test of whether an address may be in an entry that is in memory.
    pub(crate) fn cached(&self) -> impl Fn(Address) -> bool + use<> {
        let mut from = self.lanes.durable();
        for (from, recent) in from.iter_mut().zip(self.reads.recent.borrow_mut().iter_mut()) {
            while recent.pop_front_if(|(_, oldest)| oldest.is_evicted()).is_some() {}
            *from = recent.front().map_or(*from, |(address, _)| *address);
        }
        move |address| from.iter().any(|from| from.chain() == address.chain() && *from <= address)
    }

    /// Bytes of one entry that this process has appended, if they are still in memory.
    fn appended(&self, address: Address, len: usize) -> Option<Bytes> {
        let (lane, lanes) = (usize::from(address.chain().lane), self.lanes.all());
        let tail = lanes.get(lane).filter(|lane| lane.chain().id() == address.chain())?.tail();
        if address >= tail.durable() {
            return tail.bytes(address, len);
        }
        let recent = &self.reads.recent.borrow()[lane];
        let (start, range) =
            recent.get(recent.partition_point(|(start, _)| *start <= address).checked_sub(1)?)?;
        range.slice((address.position - start.position) as usize, len)
    }

    /// Extends a rope by the bytes that this process has appended to a segment, up to the position `to` or the first
    /// byte that isn't in memory.
    pub(crate) fn extend_from_memory(&self, layout: &Layout, rope: &mut Rope, to: u64) {
        let (mut end, mut small) = (rope.end(), BytesMut::new());
        let mut entries = layout.entries_from(end).take_while(|entry| entry.position < to).peekable();
        while let Some(first) = entries.next()
            && let Some(extent) = first.extent.filter(|_| (first.position..first.end()).contains(&end))
        {
            // Pieces that touch each other are in the same entry, because a directory lies between two entries.
            let mut last = (first.end(), extent.end());
            while let Some(next) =
                entries.next_if(|it| it.extent.is_some_and(|next| (it.position, next.address) == last))
            {
                last = (next.end(), last.1.plus((next.end() - next.position) as usize));
            }
            let (skipped, len) = ((end - first.position) as usize, (last.0.min(to).max(end) - end) as usize);
            let Some(bytes) = self.appended(extent.address.plus(skipped), len) else { break };
            end += bytes.len() as u64;
            if len < SHARED_BYTES_MIN && (!small.is_empty() || entries.peek().is_some()) {
                small.extend_from_slice(&bytes);
            } else {
                rope.append(small.split().freeze());
                rope.append(bytes);
            }
        }
        rope.append(small.freeze());
    }

    /// Reads pieces. Returns the bytes of each, or `None` if the journal has lost them or has other bytes there. Also
    /// returns the number of reads that it took.
    ///
    /// # Errors
    /// There are no file descriptors left.
    pub(crate) async fn read_pieces(&self, extents: &[Extent]) -> Result<(Vec<Option<Bytes>>, u32), IoError> {
        let mut found: Vec<_> = extents.iter().map(|it| self.appended(it.address, it.len as usize)).collect();
        let missing = |found: &[Option<Bytes>]| -> Vec<usize> {
            (0..found.len()).filter(|index| found[*index].is_none()).collect()
        };
        let small = missing(&found).into_iter().map(|index| extents[index]).filter(|it| it.len < CHUNK_BYTES);
        let wanted: Vec<Address> = small.flat_map(|extent| self.note_wanted(extent)).collect();
        let (hits, all) = self.reads.hits.get();
        let mut reads = if hits * 2 > all { self.load_chunks(wanted).await? } else { 0 };
        for index in missing(&found) {
            found[index] = self.find_in_chunks(extents[index]).filter(|bytes| extents[index].matches(bytes));
        }
        // A bad sector between two pieces fails their common read, so the second attempt reads each piece alone.
        for gap in [Some(GAP_BYTES_MAX), None] {
            let ranges = missing(&found)
                .into_iter()
                .map(|index| (index, extents[index].address..extents[index].end()));
            let planned = match gap {
                Some(gap) => merge(ranges, gap),
                None => ranges.map(|(index, range)| (range, vec![index])).collect(),
            };
            for some in planned.chunks(READS_AT_ONCE) {
                let outcomes = self.read_ranges(some.iter().map(|(range, _)| range.clone())).await?;
                for ((range, indexes), bytes) in some.iter().zip(outcomes) {
                    for &index in indexes {
                        let from = (extents[index].address.position - range.start.position) as usize;
                        let piece = bytes.get(from..from + extents[index].len as usize);
                        found[index] =
                            piece.filter(|it| extents[index].matches(it)).map(|it| bytes.slice_ref(it));
                    }
                }
                reads += some.len() as u32;
            }
        }
        Ok((found, reads))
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

    /// Closes the files that weren't read since the last call, and forgets the readers that have gone. An open file keeps
    /// its space after it was removed.
    pub(crate) fn tick(&self) {
        self.reads.open.borrow_mut().retain(|_, (_, is_used)| std::mem::take(is_used));
        let (logs, before) = &mut *self.reads.read_logs.borrow_mut();
        *before = std::mem::take(logs).len().max(*before / 2);
    }

    /// Records that a log is read from the files, and returns the bytes that one read of it should have at most.
    pub(crate) fn share_of_reader(&self, key: TopicPartition) -> usize {
        let (logs, before) = &mut *self.reads.read_logs.borrow_mut();
        logs.insert(key);
        // The other half is for consumers that are a fetch ahead or behind.
        let round_bytes = (self.limits().read_around_bytes / 2).min(ROUND_BYTES_MAX);
        (round_bytes / logs.len().max(*before)).max(CHUNK_BYTES as usize)
    }

    /// Closes a file that is about to be removed or used again.
    pub(crate) fn close_for_reads(&self, id: FileId) {
        self.reads.open.borrow_mut().remove(&id);
    }

    /// Records that a piece is wanted from the disk, and returns its chunks.
    fn note_wanted(&self, extent: Extent) -> impl Iterator<Item = Address> {
        let is_hit = self.remember(extent.address..extent.end());
        self.reads.hits.update(|(hits, all)| match all < PIECES_REMEMBERED {
            true => (hits + u32::from(is_hit), all + 1),
            false => (hits / 2 + u32::from(is_hit), all / 2 + 1),
        });
        chunks_of(extent.address..extent.end())
    }

    /// Remembers the chunks of some addresses, in place of the oldest. Returns whether any was remembered before.
    fn remember(&self, addresses: Range<Address>) -> bool {
        let (mut chunks, mut order) = (self.reads.chunks.borrow_mut(), self.reads.order.borrow_mut());
        let (before, mut count) = (order.len(), 0);
        for address in chunks_of(addresses) {
            chunks.entry(address).or_insert_with(|| {
                order.push_back(address);
                Chunk::Remembered
            });
            count += 1;
        }
        let is_hit = order.len() - before < count;
        while order.len() > self.limits().read_around_bytes / CHUNK_BYTES as usize {
            if let Some(Chunk::Cached(range)) = order.pop_front().and_then(|oldest| chunks.remove(&oldest)) {
                self.cache.evict(&range);
            }
        }
        is_hit
    }

    /// Reads the chunks of some addresses in one file into the cache, unless they are in memory. Returns the number of
    /// reads, or `None` if the rest of the file needs none.
    ///
    /// # Errors
    /// There are no file descriptors left.
    pub(crate) async fn preload(&self, addresses: Range<Address>) -> Result<Option<u32>, IoError> {
        let Some(file) = self.open_for_reads(addresses.start.file).await? else { return Ok(None) };
        if self.cached()(addresses.start) || file.size().await? <= addresses.start.position.into() {
            return Ok(None);
        }
        self.remember(addresses.clone());
        self.load_chunks(chunks_of(addresses).collect()).await.map(Some)
    }

    /// Reads those of some remembered chunks that aren't cached, or waits for the reader that does. Returns the number of
    /// reads.
    async fn load_chunks(&self, wanted: Vec<Address>) -> Result<u32, IoError> {
        let mut loading = Loading(&self.reads, Vec::new());
        for address in &wanted {
            if let Some(chunk) = self.reads.chunks.borrow_mut().get_mut(address)
                && (matches!(chunk, Chunk::Remembered)
                    || matches!(chunk, Chunk::Cached(range) if range.is_evicted()))
            {
                *chunk = Chunk::Loading;
                loading.1.push(*address);
            }
        }
        // The bytes after a lane's durable entries will change.
        let durable = self.lanes.durable();
        let range_of = |(index, start): (usize, &Address)| {
            let limit = durable.iter().find(|it| it.file == start.file).copied().unwrap_or(start.file.end());
            (index, *start..start.plus(CHUNK_BYTES as usize).min(limit).max(*start))
        };
        let planned = merge(loading.1.iter().enumerate().map(range_of).filter(|(_, it)| !it.is_empty()), 0);
        for some in planned.chunks(READS_AT_ONCE) {
            let outcomes = self.read_ranges(some.iter().map(|(range, _)| range.clone())).await?;
            for ((_, indexes), mut bytes) in some.iter().zip(outcomes) {
                for index in indexes {
                    let bytes = bytes.split_to(bytes.len().min(CHUNK_BYTES as usize));
                    if let Some(chunk @ Chunk::Loading) =
                        self.reads.chunks.borrow_mut().get_mut(&loading.1[*index])
                    {
                        *chunk = Chunk::Cached(self.cache.insert(
                            0,
                            bytes,
                            CHUNK_BYTES as usize,
                            CacheQueue::Main,
                        ));
                    }
                }
            }
        }
        drop(loading);
        let is_loading = |address| matches!(self.reads.chunks.borrow().get(address), Some(Chunk::Loading));
        self.reads.loaded.until(|| !wanted.iter().any(is_loading)).await;
        Ok(planned.len() as u32)
    }

    /// The bytes of a piece, if its chunks are cached.
    fn find_in_chunks(&self, extent: Extent) -> Option<Bytes> {
        let (chunks, mut slices) = (self.reads.chunks.borrow(), Vec::new());
        for start in chunks_of(extent.address..extent.end()) {
            let Chunk::Cached(range) = chunks.get(&start)? else { return None };
            let from = extent.address.max(start).position;
            slices.push(
                range.slice((from - start.position) as usize, (extent.end().position - from) as usize)?,
            );
        }
        Some(if slices.len() == 1 { slices.swap_remove(0) } else { slices.concat().into() })
    }

    /// Frees the memory of the chunks of some addresses.
    pub(crate) fn drop_chunks(&self, addresses: Range<Address>) {
        for (_, chunk) in self.reads.chunks.borrow().range(addresses) {
            if let Chunk::Cached(range) = chunk {
                self.cache.evict(range);
            }
        }
    }
}
