//! The tail cache. It keeps appended chunks in memory until the budget that all partitions of a shard share is used up,
//! and then evicts the oldest. Chunks that aren't written yet are also held by their flush. Their bytes are counted
//! separately, for back-pressure.
//!
//! The cache uses only memory whose pages are already mapped. To evict an old chunk is cheaper than the page faults of
//! fresh memory, which would stall a busy shard.
//!
//! Ranges that were read from a file start on probation, and may use only a small part of the budget. So a single
//! reader of old records neither evicts the tails of other partitions nor uses more memory than it needs. A range that
//! is read again after its eviction is kept like an appended chunk (the 2Q algorithm: Johnson and Shasha, VLDB 1994).
//!
//! In a full cache it is kept only in place of a range that nobody has read in the meantime (LIRS: Jiang and Zhang,
//! SIGMETRICS 2002). Otherwise repeated reads of a backlog that doesn't fit would evict each range just before it is
//! needed again.

use super::ranges::Ranges;
use super::rope::Rope;
use bytes::Bytes;
use ringlog_base::limits::READ_BYTES_MAX;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

/// Ranges that were read only once (on probation) may use this fraction (1/16) of the cache.
const PROBATION_SHARE: usize = 16;

/// Ranges that were read only once may always use enough of the cache for this many reads.
const PROBATION_READS_MIN: usize = 16;

/// Chunks that are being filled get room to spare while together they take less than this fraction (1/8) of the budget.
const OPEN_SHARE: usize = 8;

/// The minimum size of the cache.
const LIMIT_BYTES_MIN: usize = 32 << 20;

/// The queue of a cached range, which decides when it is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CacheQueue {
    /// Appended chunks, and ranges that were read a second time.
    Main,
    /// Ranges that were read once.
    Probation,
}

/// A cached range of a segment.
#[derive(Debug)]
pub(super) struct CachedRange {
    /// File position.
    position: u64,
    len: usize,
    /// The memory that the range uses, rounded up to whole blocks.
    held_bytes: usize,
    queue: CacheQueue,
    /// The cached bytes; `None` after their eviction.
    data: RefCell<Option<Bytes>>,
    /// The value of `clock` when the range was last read. 0 if it never was.
    used_at: Cell<u64>,
    clock: Rc<Cell<u64>>,
}

impl CachedRange {
    fn note_read(&self) {
        self.used_at.set(self.clock.get());
    }

    fn bytes(&self) -> Option<Bytes> {
        self.note_read();
        self.data.borrow().clone()
    }

    fn end(&self) -> u64 {
        self.position + self.len as u64
    }
}

#[derive(Debug, Default)]
struct Shared {
    budget: usize,
    /// The part of the budget that may be used now.
    limit: Cell<usize>,
    cached_bytes: Cell<usize>,
    /// The part of `cached_bytes` that is on probation.
    probation_bytes: Cell<usize>,
    unwritten_bytes: Cell<usize>,
    /// The capacity of the chunks that are being filled.
    open_bytes: Cell<usize>,
    recopied_bytes: Cell<usize>,
    /// The number of ranges that were added so far.
    clock: Rc<Cell<u64>>,
    main: RefCell<VecDeque<Rc<CachedRange>>>,
    probation: RefCell<VecDeque<Rc<CachedRange>>>,
}

/// The capacity of a chunk that is being filled, which is counted until this value is dropped.
pub(super) struct OpenCapacity {
    cache: TailCache,
    pub(super) bytes: usize,
}

impl Drop for OpenCapacity {
    fn drop(&mut self) {
        self.cache.0.open_bytes.update(|open| open - self.bytes);
    }
}

/// The tail cache of one shard. Clones share the same cache.
#[derive(Clone, Debug)]
pub struct TailCache(Rc<Shared>);

impl TailCache {
    /// Creates a cache of at most `budget` bytes.
    #[must_use]
    pub fn new(budget: usize) -> Self {
        TailCache(Rc::new(Shared { budget, limit: Cell::new(budget), ..Shared::default() }))
    }

    /// Limits the cache to its share of the mapped memory. The rest is for appends that aren't written yet.
    pub fn limit_to(&self, mapped_bytes: usize) {
        self.0.limit.set((mapped_bytes / 7 * 6).max(LIMIT_BYTES_MIN).min(self.0.budget));
    }

    pub(crate) fn cached_bytes(&self) -> usize {
        self.0.cached_bytes.get()
    }

    /// Appended bytes that aren't written yet.
    #[must_use]
    pub fn unwritten_bytes(&self) -> usize {
        self.0.unwritten_bytes.get()
    }

    pub(super) fn add_unwritten(&self, bytes: usize) {
        self.0.unwritten_bytes.set(self.0.unwritten_bytes.get() + bytes);
    }

    /// Chooses the capacity of a new chunk. A chunk stays open until its file is written, so thousands of partitions
    /// with one small batch each must not all get the size that they have `wanted`.
    pub(super) fn open_chunk(&self, needed: usize, wanted: usize) -> OpenCapacity {
        let has_room = self.0.open_bytes.get() + wanted <= self.0.budget / OPEN_SHARE;
        let bytes = if has_room { wanted.max(needed) } else { needed };
        self.0.open_bytes.update(|open| open + bytes);
        OpenCapacity { cache: self.clone(), bytes }
    }

    /// Counts bytes of a partial block that are copied because the next chunk begins with them.
    pub(super) fn count_recopied(&self, bytes: usize) {
        self.0.recopied_bytes.set(self.0.recopied_bytes.get() + bytes);
    }

    /// Returns the bytes of `count_recopied` since the last call.
    pub fn take_recopied_bytes(&self) -> usize {
        self.0.recopied_bytes.take()
    }

    /// Subtracts appended bytes that are now durable, or will never be written, from the unwritten count.
    pub fn remove_unwritten(&self, bytes: usize) {
        self.0.unwritten_bytes.set(self.0.unwritten_bytes.get().saturating_sub(bytes));
    }

    /// Adds a range, and evicts the oldest ranges if the cache is full.
    pub(super) fn insert(
        &self,
        position: u64,
        bytes: Bytes,
        held_bytes: usize,
        queue: CacheQueue,
    ) -> Rc<CachedRange> {
        let (len, data) = (bytes.len(), RefCell::new(Some(bytes)));
        let clock = self.0.clock.clone();
        clock.set(clock.get() + 1);
        let used_at = Cell::new(0);
        let range = Rc::new(CachedRange { position, len, held_bytes, queue, data, used_at, clock });
        let Shared { cached_bytes, probation_bytes, .. } = &*self.0;
        let limit = self.0.limit.get();
        let (mut main, mut probation) = (self.0.main.borrow_mut(), self.0.probation.borrow_mut());
        cached_bytes.set(cached_bytes.get() + held_bytes);
        match queue {
            CacheQueue::Main => main.push_back(range.clone()),
            CacheQueue::Probation => {
                probation_bytes.set(probation_bytes.get() + held_bytes);
                probation.push_back(range.clone());
            }
        }
        let probation_max = self.probation_max();
        while probation_bytes.get() > probation_max || cached_bytes.get() > limit {
            let oldest = if probation_bytes.get() > probation_max { None } else { main.pop_front() };
            let Some(oldest) = oldest.or_else(|| probation.pop_front()) else { break };
            self.evict(&oldest);
        }
        range
    }

    fn probation_max(&self) -> usize {
        (self.0.limit.get() / PROBATION_SHARE).max(PROBATION_READS_MIN * READ_BYTES_MAX)
    }

    /// Chooses the queue for an evicted range that is read again. If the range isn't promoted to the main queue, the
    /// oldest range there moves to the back, so that the next candidate is compared with a different range.
    fn queue_for(&self, evicted: &CachedRange) -> CacheQueue {
        let main_bytes = self.0.cached_bytes.get() - self.0.probation_bytes.get();
        if main_bytes + evicted.held_bytes + self.probation_max() <= self.0.limit.get() {
            return CacheQueue::Main;
        }
        let mut main = self.0.main.borrow_mut();
        while main.pop_front_if(|oldest| oldest.data.borrow().is_none()).is_some() {}
        match main.pop_front_if(|oldest| oldest.used_at.get() >= evicted.used_at.get()) {
            Some(in_use) => {
                main.push_back(in_use);
                CacheQueue::Probation
            }
            None => CacheQueue::Main,
        }
    }

    /// Releases the memory of a range, unless that was done before.
    fn evict(&self, range: &CachedRange) {
        if range.data.take().is_some() {
            self.0.cached_bytes.set(self.0.cached_bytes.get() - range.held_bytes);
            if range.queue == CacheQueue::Probation {
                self.0.probation_bytes.set(self.0.probation_bytes.get() - range.held_bytes);
            }
        }
    }
}

/// The cached ranges of one segment.
#[derive(Debug, Default)]
pub(super) struct CachedRanges {
    /// Appended chunks, in order. Each chunk begins in the block in which the previous chunk ends.
    tail: VecDeque<Rc<CachedRange>>,
    /// Ranges that were read from the file, by position. Evicted ranges stay listed, so that a second read is
    /// recognized.
    windows: BTreeMap<u64, Rc<CachedRange>>,
    /// The parts of the ranges in `windows` whose batches were verified.
    verified: Ranges,
}

impl CachedRanges {
    /// Adds an appended chunk.
    pub(super) fn push(&mut self, range: Rc<CachedRange>, cache: &TailCache) {
        // If the previous chunk didn't fill its first block, the new chunk contains all of it.
        if let Some(last) = self.tail.pop_back_if(|last| last.position == range.position) {
            cache.evict(&last);
        }
        while self.tail.pop_front_if(|oldest| oldest.data.borrow().is_none()).is_some() {}
        self.tail.push_back(range);
    }

    /// Caches a range that was read from the file. A range that was evicted before may be promoted to the main queue.
    pub(super) fn keep_window(&mut self, position: u64, bytes: Bytes, cache: &TailCache) {
        let before = self.windows.get(&position).filter(|range| range.data.borrow().is_none());
        let queue = before.map_or(CacheQueue::Probation, |before| cache.queue_for(before));
        let held_bytes = bytes.len();
        self.verified.remove(position, position + held_bytes as u64);
        let range = cache.insert(position, bytes, held_bytes, queue);
        range.note_read();
        if let Some(before) = self.windows.insert(position, range) {
            cache.evict(&before);
        }
    }

    /// Appends cached bytes to `rope`, up to the position `to` or the first position that isn't cached.
    pub(super) fn extend(&self, rope: &mut Rope, to: u64) {
        while rope.end() < to {
            match self.at(rope.end()) {
                Some((position, bytes)) => rope.push(position, &bytes),
                None => break,
            }
        }
    }

    /// A cached range that contains a position: its own position, and its bytes.
    pub(super) fn at(&self, position: u64) -> Option<(u64, Bytes)> {
        self.range_at(position).and_then(|range| Some((range.position, range.bytes()?)))
    }

    fn range_at(&self, position: u64) -> Option<&Rc<CachedRange>> {
        let next = self.tail.partition_point(|range| range.position <= position);
        let chunk = next.checked_sub(1).and_then(|index| self.tail.get(index));
        let window = self.windows.range(..=position).next_back().map(|(_, range)| range);
        let has = |range: &&Rc<CachedRange>| range.end() > position && range.data.borrow().is_some();
        [chunk, window].into_iter().flatten().find(has)
    }

    /// Notes that the batches between two positions were verified.
    pub(super) fn note_verified(&mut self, from: u64, to: u64) {
        self.verified.add(from, to);
    }

    /// Whether all cached bytes between two positions come from appends, or were verified after they were read.
    pub(super) fn is_verified(&self, from: u64, to: u64) -> bool {
        let mut at = from;
        while at < to {
            let Some(range) = self.range_at(at) else { return false };
            let end = range.end().min(to);
            let is_window = self.windows.get(&range.position).is_some_and(|window| Rc::ptr_eq(window, range));
            if is_window && self.verified.end_of(at).is_none_or(|verified| verified < end) {
                return false;
            }
            at = end;
        }
        true
    }

    /// Evicts ranges that were read from the file and reach beyond a position, so that they are read again.
    pub(super) fn evict_windows_from(&mut self, position: u64, cache: &TailCache) {
        self.verified.remove(position, u64::MAX);
        self.windows.retain(|_, range| {
            if range.end() > position {
                cache.evict(range);
            }
            range.end() <= position
        });
    }

    /// Evicts all ranges of the segment.
    pub(super) fn evict(&self, cache: &TailCache) {
        self.tail.iter().chain(self.windows.values()).for_each(|range| cache.evict(range));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(len: usize) -> Bytes {
        Bytes::from(vec![0; len])
    }

    #[test]
    fn open_chunks_get_room_to_spare_only_within_their_share() {
        let cache = TailCache::new(OPEN_SHARE * 100);
        let chunks = [40, 40, 40].map(|wanted| cache.open_chunk(4, wanted));
        assert_eq!(chunks.each_ref().map(|chunk| chunk.bytes), [40, 40, 4]);
        drop(chunks);
        assert_eq!(cache.open_chunk(4, 100).bytes, 100);
    }

    #[test]
    fn the_oldest_go_when_the_budget_is_spent() {
        let cache = TailCache::new(100);
        let ranges: Vec<_> = (0..5).map(|i| cache.insert(i * 40, bytes(30), 40, CacheQueue::Main)).collect();
        assert_eq!(cache.cached_bytes(), 80);
        let here: Vec<_> = ranges.iter().map(|range| range.bytes().is_some()).collect();
        assert_eq!(here, [false, false, false, true, true]);
        cache.evict(&ranges[3]);
        let evicted = ranges.iter().filter(|range| range.bytes().is_none()).count();
        assert_eq!((cache.cached_bytes(), evicted), (40, 4));
    }

    #[test]
    fn memory_that_is_not_ready_is_not_used() {
        const PIECE: usize = LIMIT_BYTES_MIN / 8;
        let cache = TailCache::new(100 * PIECE);
        let fill = || (0..100).for_each(|i| drop(cache.insert(i, bytes(1), PIECE, CacheQueue::Main)));
        for (mapped, kept) in [(0, 8), (35 * PIECE, 30), (usize::MAX, 100)] {
            cache.limit_to(mapped);
            fill();
            assert_eq!(cache.cached_bytes(), kept * PIECE, "with {mapped} bytes");
        }
    }

    fn positions(windows: u64) -> impl Iterator<Item = u64> {
        (0..windows).map(|i| i * READ_BYTES_MAX as u64)
    }

    /// Reads the first `windows` windows of a segment in order. Returns the number of cache misses.
    fn read(segment: &mut CachedRanges, windows: u64, cache: &TailCache) -> usize {
        let window = bytes(READ_BYTES_MAX);
        let is_miss = |at: &u64| {
            let is_miss = segment.at(*at).is_none();
            if is_miss {
                segment.keep_window(*at, window.clone(), cache);
            }
            is_miss
        };
        positions(windows).filter(is_miss).count()
    }

    #[test]
    fn most_of_a_backlog_that_is_too_large_stays_cached_until_another_is_read() {
        let cache = TailCache::new(200 * READ_BYTES_MAX);
        let (mut first, mut second) = (CachedRanges::default(), CachedRanges::default());
        let misses: Vec<_> = (0..8).map(|_| read(&mut first, 250, &cache)).collect();
        let kept = 200 - PROBATION_READS_MIN;
        assert!(misses[3..].iter().all(|misses| *misses <= 250 - kept), "{misses:?}");
        let misses: Vec<_> = (0..4).map(|_| read(&mut second, 150, &cache)).collect();
        assert_eq!(misses[3], 0, "{misses:?}");
    }

    #[test]
    fn one_reader_of_old_records_drives_nothing_out_and_the_second_finds_them() {
        let cache = TailCache::new(100 * READ_BYTES_MAX);
        let tail: Vec<_> =
            (0..80).map(|i| cache.insert(i, bytes(8), READ_BYTES_MAX, CacheQueue::Main)).collect();
        let mut old = CachedRanges::default();
        let positions = || positions(60);
        let read = |old: &mut CachedRanges| {
            let missing: Vec<u64> = positions().filter(|at| old.at(*at).is_none()).collect();
            missing.iter().for_each(|at| old.keep_window(*at, bytes(READ_BYTES_MAX), &cache));
            missing.len()
        };
        assert_eq!(read(&mut old), 60);
        assert!(tail.iter().all(|range| range.data.borrow().is_some()), "the tail is where it was");
        assert_eq!(cache.cached_bytes(), (80 + PROBATION_READS_MIN) * READ_BYTES_MAX);
        assert_eq!(read(&mut old), 60 - PROBATION_READS_MIN);
        assert_eq!(positions().filter(|at| old.at(*at).is_some()).count(), 60, "who reads again keeps it");
        assert!(cache.cached_bytes() <= 100 * READ_BYTES_MAX);
    }
}
