//! The tail cache. It keeps the journal's entries in memory until the budget of the shard is used up, and then evicts
//! the oldest.
//!
//! The cache grows as records arrive, as far as the shard has had time to touch new pages (`FileSystem::has_spare_memory`).
//!
//! Ranges that were read from a file start on probation, and may use only a small part of the budget. So a single
//! reader of old records neither evicts the tails of other partitions nor uses more memory than it needs. A range that
//! is read again after its eviction is kept like a journal entry (the 2Q algorithm: Johnson and Shasha, VLDB 1994).
//!
//! In a full cache it is kept only in place of a range that nobody has read in the meantime (LIRS: Jiang and Zhang,
//! SIGMETRICS 2002). Otherwise repeated reads of a backlog that doesn't fit would evict each range just before it is
//! needed again.

use super::cache_shares::CacheShare;
use super::ranges::Ranges;
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_log::read_ahead::LARGE_FRAGMENT_BYTES;
use ringlog_log::rope::Rope;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

/// Ranges that were read only once (on probation) may use this fraction (1/16) of the cache.
const PROBATION_SHARE: usize = 16;

/// Ranges that were read only once may use enough of the cache for this many reads, up to a third of it. The rest is
/// needed for read-aheads and for sorting.
const PROBATION_READS_MIN: usize = 16;

/// Ranges that were read only once never use more than this, so that a reader of old records keeps reusing its pages.
const PROBATION_BYTES_MAX: usize = 64 << 20;

/// The cache may always grow to this size, so that consumers and followers that keep up needn't read from the disk.
const LIMIT_BYTES_MIN: usize = 192 << 20;

/// The queues may list this many evicted ranges in addition to one for each cached range.
const EVICTED_LISTED_MAX: usize = 1024;

/// An evicted range is remembered until the cache has taken this many times the ranges that it holds.
const REMEMBERED_CACHES: u64 = 4;

/// The queue of a cached range, which decides when it is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CacheQueue {
    /// Journal entries, and ranges that were read a second time.
    Main,
    /// Ranges that were read once.
    Probation,
}

/// Work that keeps bytes outside the cache, within its budget.
#[derive(Clone, Copy)]
pub(crate) enum Borrower {
    ReadAheads,
    Sorting,
}

/// A cached range of a segment or of the journal.
#[derive(Debug)]
pub(crate) struct CachedRange {
    /// The position in the segment, or among the cached entries of a stream; 0 for other ranges.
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
        self.peek()
    }

    /// The bytes, for a use that doesn't count as a read.
    pub(crate) fn peek(&self) -> Option<Bytes> {
        self.data.borrow().clone()
    }

    /// Up to `len` of the bytes, from an index on. `None` if they are evicted, or the range ends before the index.
    pub(crate) fn slice(&self, from: usize, len: usize) -> Option<Bytes> {
        self.note_read();
        self.data
            .borrow()
            .as_ref()
            .filter(|_| from < self.len)
            .map(|bytes| bytes.slice(from..self.len.min(from + len)))
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.data.borrow().is_none()
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    pub(crate) fn end(&self) -> u64 {
        self.position + self.len as u64
    }
}

#[derive(Debug, Default)]
struct Shared {
    budget: Cell<usize>,
    /// Decides the budget, unless that is fixed.
    share: RefCell<Option<CacheShare>>,
    /// The bytes that the main queue has taken in since `adjust_budget`.
    intake_bytes: Cell<u64>,
    /// The part of the budget that may be used now.
    limit: Cell<usize>,
    cached_bytes: Cell<usize>,
    /// The part of the limit that each `Borrower` uses.
    lent_bytes: [Cell<usize>; 2],
    /// The highest value of `cached_bytes` so far. Memory of this size is mapped.
    reached_bytes: Cell<usize>,
    cached_ranges: Cell<usize>,
    /// The part of `cached_bytes` that is on probation.
    probation_bytes: Cell<usize>,
    /// The number of ranges that were added so far.
    clock: Rc<Cell<u64>>,
    main: RefCell<VecDeque<Rc<CachedRange>>>,
    probation: RefCell<VecDeque<Rc<CachedRange>>>,
}

/// The tail cache of one shard. Clones share the same cache.
#[derive(Clone, Debug)]
pub(crate) struct TailCache(Rc<Shared>);

impl TailCache {
    /// Creates a cache of at most `budget` bytes.
    #[must_use]
    pub(crate) fn new(budget: usize) -> Self {
        TailCache(Rc::new(Shared {
            budget: Cell::new(budget),
            limit: Cell::new(budget),
            ..Shared::default()
        }))
    }

    /// Creates a cache whose budget follows the load of the node's engines.
    pub(crate) fn with_share(share: CacheShare) -> Self {
        let cache = TailCache::new(share.budget());
        cache.0.share.replace(Some(share));
        cache
    }

    /// Sets whether the cache may become larger than it has ever been.
    pub(crate) fn allow_growth(&self, is_allowed: bool) {
        let Shared { budget, limit, reached_bytes, .. } = &*self.0;
        limit.set(if is_allowed {
            budget.get()
        } else {
            reached_bytes.get().max(LIMIT_BYTES_MIN).min(budget.get())
        });
    }

    /// Lends or borrows memory, and evicts what exceeds the new budget. A larger one takes effect with the next `allow_growth`.
    pub(crate) fn adjust_budget(&self) {
        let Some(share) = &mut *self.0.share.borrow_mut() else { return };
        let budget = share.step(self.0.intake_bytes.take(), self.memory_bytes());
        self.0.budget.set(budget);
        self.0.limit.update(|limit| limit.min(budget));
        self.make_room();
    }

    /// The size to which the cache may grow now.
    pub(crate) fn limit_bytes(&self) -> usize {
        self.0.limit.get()
    }

    fn cached_bytes(&self) -> usize {
        self.0.cached_bytes.get()
    }

    /// The cached bytes and the lent bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.cached_bytes() + self.lent_bytes()
    }

    fn lent_bytes(&self) -> usize {
        self.0.lent_bytes.iter().map(Cell::get).sum()
    }

    /// Sets the part of the budget that is used outside the cache, and evicts ranges to make room for it.
    pub(crate) fn lend(&self, to: Borrower, bytes: usize) {
        if self.0.lent_bytes[to as usize].replace(bytes) < bytes {
            self.make_room();
        }
    }

    /// Adds a range, and evicts the oldest ranges if the cache is full.
    pub(crate) fn insert(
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
        let Shared { cached_bytes, cached_ranges, probation_bytes, .. } = &*self.0;
        let (mut main, mut probation) = (self.0.main.borrow_mut(), self.0.probation.borrow_mut());
        // Ranges of deleted segments stay listed until their turn, which never comes in a cache that doesn't fill up.
        if main.len() + probation.len() > 2 * cached_ranges.get() + EVICTED_LISTED_MAX {
            main.retain(|range| range.data.borrow().is_some());
            probation.retain(|range| range.data.borrow().is_some());
        }
        cached_ranges.set(cached_ranges.get() + 1);
        cached_bytes.set(cached_bytes.get() + held_bytes);
        match queue {
            CacheQueue::Main => {
                self.0.intake_bytes.update(|bytes| bytes + held_bytes as u64);
                main.push_back(range.clone());
            }
            CacheQueue::Probation => {
                probation_bytes.set(probation_bytes.get() + held_bytes);
                probation.push_back(range.clone());
            }
        }
        drop((main, probation));
        self.make_room();
        range
    }

    fn make_room(&self) {
        let Shared { cached_bytes, probation_bytes, .. } = &*self.0;
        let limit = self.0.limit.get().saturating_sub(self.lent_bytes());
        let (mut main, mut probation) = (self.0.main.borrow_mut(), self.0.probation.borrow_mut());
        let probation_max = self.probation_max();
        while probation_bytes.get() > probation_max || cached_bytes.get() > limit {
            let oldest = if probation_bytes.get() > probation_max { None } else { main.pop_front() };
            let Some(oldest) = oldest.or_else(|| probation.pop_front()) else { break };
            self.evict(&oldest);
        }
        assert!(cached_bytes.get() <= limit, "every cached byte is in a queue, and can be evicted");
        self.0.reached_bytes.update(|reached| reached.max(cached_bytes.get()));
    }

    fn probation_max(&self) -> usize {
        let limit = self.0.limit.get();
        (limit / PROBATION_SHARE)
            .clamp(PROBATION_READS_MIN * READ_BYTES_MAX, PROBATION_BYTES_MAX)
            .min(limit / 3)
    }

    /// Chooses the queue for an evicted range that is read again. If the range isn't promoted to the main queue, the
    /// oldest range there moves to the back, so that the next candidate is compared with a different range.
    fn queue_for(&self, evicted: &CachedRange) -> CacheQueue {
        let main_bytes = self.memory_bytes() - self.0.probation_bytes.get();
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
    pub(crate) fn evict(&self, range: &CachedRange) {
        if range.data.take().is_some() {
            self.0.cached_ranges.set(self.0.cached_ranges.get() - 1);
            self.0.cached_bytes.set(self.0.cached_bytes.get() - range.held_bytes);
            if range.queue == CacheQueue::Probation {
                self.0.probation_bytes.set(self.0.probation_bytes.get() - range.held_bytes);
            }
            assert!(self.0.probation_bytes.get() <= self.cached_bytes(), "probation is a part of the cache");
            assert!(
                self.0.cached_ranges.get() > 0 || self.cached_bytes() == 0,
                "an empty cache holds no bytes"
            );
        }
    }
}

/// The ranges of one segment that were read from the disk.
#[derive(Debug, Default)]
pub(crate) struct CachedRanges {
    /// The ranges, by position. Evicted ranges stay listed, so that a second read is
    /// recognized.
    windows: RefCell<SortedMap<u64, Rc<CachedRange>>>,
    /// The parts of the ranges in `windows` whose batches were verified.
    verified: RefCell<Ranges>,
    /// A read has met a batch that might not fit into a shortened read.
    has_large_batches: Cell<bool>,
}

impl CachedRanges {
    pub(crate) fn has_large_batches(&self) -> bool {
        self.has_large_batches.get()
    }

    pub(crate) fn note_batch(&self, bytes: usize) {
        self.has_large_batches.update(|has| has || bytes > LARGE_FRAGMENT_BYTES as usize);
    }

    /// Caches a range that was read from the file, in place of the ranges that it overlaps. The range may be promoted to
    /// the main queue if a reader has had most of it before. Bytes that were only read ahead don't count.
    pub(crate) fn keep_window(&self, position: u64, bytes: Bytes, cache: &TailCache) {
        let (held_bytes, end) = (bytes.len().next_multiple_of(BLOCK_BYTES), position + bytes.len() as u64);
        let was_read = self.verified_until(position) > position.midpoint(end);
        let (mut windows, mut before) = (self.windows.borrow_mut(), None);
        while let Some((&start, range)) = windows.range(..end).next_back()
            && range.end() > position
        {
            before = (was_read && range.is_evicted()).then(|| range.clone());
            cache.evict(range);
            if start < position {
                break;
            }
            windows.remove(&start);
        }
        // Touching a new page costs less than reading a range again and again.
        if before.is_some() {
            cache.allow_growth(true);
        }
        let queue = before.map_or(CacheQueue::Probation, |before| cache.queue_for(&before));
        self.verified.borrow_mut().remove(position, end);
        let range = cache.insert(position, bytes, held_bytes, queue);
        range.note_read();
        windows.insert(position, range).inspect(|empty| cache.evict(empty));
    }

    /// Extends a rope by the range that has its next byte. Returns false if that byte isn't cached.
    pub(crate) fn extend(&self, rope: &mut Rope) -> bool {
        self.at(rope.end()).map(|(position, bytes)| rope.push(position, &bytes)).is_some()
    }

    /// A cached range that contains a position: its own position, and its bytes.
    pub(crate) fn at(&self, position: u64) -> Option<(u64, Bytes)> {
        let windows = self.windows.borrow();
        let (_, range) =
            windows.range(..=position).next_back().filter(|(_, range)| range.end() > position)?;
        range.data.borrow().as_ref()?;
        Some((range.position, range.bytes()?))
    }

    /// Notes that the batches between two positions were verified.
    pub(crate) fn note_verified(&self, from: u64, to: u64) {
        self.verified.borrow_mut().add(from, to);
    }

    /// The position up to which the cached bytes from `from` on were verified after they were read.
    pub(crate) fn verified_until(&self, from: u64) -> u64 {
        self.verified.borrow().end_of(from).unwrap_or(from)
    }

    /// Evicts ranges that were read from the file and reach beyond a position, so that they are read again.
    pub(crate) fn evict_windows_from(&self, position: u64, cache: &TailCache) {
        self.verified.borrow_mut().remove(position, u64::MAX);
        self.windows.borrow_mut().retain(|_, range| {
            if range.end() > position {
                cache.evict(range);
            }
            range.end() <= position
        });
    }

    /// Forgets the evicted ranges that were read so long ago that the cache couldn't have kept them.
    pub(crate) fn forget_old(&self, cache: &TailCache) {
        let ranges_max = (cache.0.cached_ranges.get() + cache.0.budget.get() / READ_BYTES_MAX) as u64;
        let is_old = |it: &CachedRange| {
            it.is_evicted() && it.used_at.get() + REMEMBERED_CACHES * ranges_max < it.clock.get()
        };
        for (position, range) in self.windows.borrow_mut().extract_if(.., |_, range| is_old(range)) {
            self.verified.borrow_mut().remove(position, range.end());
        }
    }

    /// Evicts all ranges of the segment.
    pub(crate) fn evict(&self, cache: &TailCache) {
        self.windows.borrow().values().for_each(|range| cache.evict(range));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(len: usize) -> Bytes {
        Bytes::from(vec![0; len])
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
    fn the_cache_grows_only_while_that_is_allowed() {
        const ENTRY: usize = LIMIT_BYTES_MIN / 8;
        let cache = TailCache::new(100 * ENTRY);
        for (is_allowed, added, kept) in [(false, 100, 8), (true, 22, 30), (false, 100, 30), (true, 100, 100)]
        {
            cache.allow_growth(is_allowed);
            (0..added).for_each(|i| drop(cache.insert(i, bytes(1), ENTRY, CacheQueue::Main)));
            assert_eq!(cache.cached_bytes(), kept * ENTRY);
        }
    }

    #[test]
    fn a_cache_that_never_fills_up_forgets_evicted_ranges() {
        let cache = TailCache::new(100);
        let kept = cache.insert(0, bytes(1), 1, CacheQueue::Main);
        for position in 0..3 * EVICTED_LISTED_MAX as u64 {
            cache.evict(&cache.insert(position, bytes(1), 1, CacheQueue::Main));
        }
        let main = cache.0.main.borrow();
        assert!(main.len() < 2 * EVICTED_LISTED_MAX && Rc::ptr_eq(&main[0], &kept), "{}", main.len());
    }

    fn positions(windows: u64) -> impl Iterator<Item = u64> {
        (0..windows).map(|i| i * READ_BYTES_MAX as u64)
    }

    /// Reads the first `windows` windows of a segment in order. Returns the number of cache misses.
    fn read(segment: &CachedRanges, windows: u64, cache: &TailCache) -> usize {
        let window = bytes(READ_BYTES_MAX);
        let is_miss = |at: &u64| {
            let is_miss = segment.at(*at).is_none();
            if is_miss {
                segment.keep_window(*at, window.clone(), cache);
                segment.note_verified(*at, *at + READ_BYTES_MAX as u64);
            }
            is_miss
        };
        positions(windows).filter(is_miss).count()
    }

    #[test]
    fn most_of_a_backlog_that_is_too_large_stays_cached_until_another_is_read() {
        let cache = TailCache::new(200 * READ_BYTES_MAX);
        let (first, second) = (CachedRanges::default(), CachedRanges::default());
        let misses: Vec<_> = (0..8).map(|_| read(&first, 250, &cache)).collect();
        let kept = 200 - PROBATION_READS_MIN;
        assert!(misses[3..].iter().all(|misses| *misses <= 250 - kept), "{misses:?}");
        let misses: Vec<_> = (0..4).map(|_| read(&second, 150, &cache)).collect();
        assert_eq!(misses[3], 0, "{misses:?}");
    }

    #[test]
    fn bytes_that_were_only_read_ahead_do_not_count_as_read() {
        let (cache, segment) = (TailCache::new(1000 * READ_BYTES_MAX), CachedRanges::default());
        for skipped in [0, 100] {
            for window in positions(100) {
                segment.keep_window(window + skipped as u64, bytes(READ_BYTES_MAX - skipped), &cache);
                segment.note_verified(window, window + 200);
            }
        }
        assert!(cache.cached_bytes() <= cache.probation_max());
    }

    #[test]
    fn one_reader_of_old_records_drives_nothing_out_and_the_second_finds_them() {
        let cache = TailCache::new(100 * READ_BYTES_MAX);
        let tail: Vec<_> =
            (0..80).map(|i| cache.insert(i, bytes(8), READ_BYTES_MAX, CacheQueue::Main)).collect();
        let old = CachedRanges::default();
        let positions = || positions(60);
        let read = |old: &CachedRanges| {
            let missing: Vec<u64> = positions().filter(|at| old.at(*at).is_none()).collect();
            missing.iter().for_each(|at| old.keep_window(*at, bytes(READ_BYTES_MAX), &cache));
            old.note_verified(0, 60 * READ_BYTES_MAX as u64);
            missing.len()
        };
        assert_eq!(read(&old), 60);
        assert!(tail.iter().all(|range| range.data.borrow().is_some()), "the tail is where it was");
        assert_eq!(cache.cached_bytes(), (80 + PROBATION_READS_MIN) * READ_BYTES_MAX);
        assert_eq!(read(&old), 60 - PROBATION_READS_MIN);
        assert_eq!(positions().filter(|at| old.at(*at).is_some()).count(), 60, "who reads again keeps it");
        assert!(cache.cached_bytes() <= 100 * READ_BYTES_MAX);
    }
}
