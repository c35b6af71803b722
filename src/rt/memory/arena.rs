//! One shard's memory for direct I/O: aligned blocks out of one mapping that is created once. Only its reserve returns
//! to the kernel, so a busy shard touches the same pages again and again. (Clearing a new page costs the kernel more
//! than all other work on its bytes.)
#![expect(unsafe_code, reason = "maps memory and hands out its parts; see `Block` for their ownership")]

use super::free_list::FreeList;
use super::page_replacement::PageReplacer;
use super::prefault::Prefaulter;
use super::residency::{KeptRegions, Residency};
use super::splice_marks::SpliceMarks;
use ringlog_base::limits::BLOCK_BYTES;
use std::alloc::Layout;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Size of a huge page. The mapping is aligned to it.
pub(super) const REGION_BYTES: usize = 2 * 1024 * 1024;
pub(super) const REGION_BLOCKS: usize = REGION_BYTES / BLOCK_BYTES;

/// This fraction (1/4) of the memory that was used so far is prefaulted in addition, up to `PREFAULT_AHEAD_BYTES_MAX`.
const PREFAULT_SHARE: usize = 4;
const PREFAULT_AHEAD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// At most this fraction (1/32) of an arena may consist of free blocks that can't be reused until their whole region is
/// free (see `page_replacement`).
const WITHHELD_SHARE: usize = 32;

/// The allocator of a shard's blocks.
pub(crate) struct Arena {
    start: NonNull<u8>,
    bytes: usize,
    free_list: RefCell<FreeList>,
    splice_marks: Arc<SpliceMarks>,
    page_replacer: RefCell<PageReplacer>,
    residency: RefCell<Residency>,
    /// Bytes of spliced pages that were replaced, since `take_replaced_bytes` was last called.
    replaced_bytes: Cell<u64>,
    /// Bytes of blocks allocated from the heap because the arena had no room.
    heap_bytes: Cell<usize>,
    /// The end of the highest block that was ever allocated. The pages before it are mapped.
    reached_bytes: Cell<usize>,
    prefaulter: Option<Prefaulter>,
}

impl Arena {
    /// Creates an arena of at least `bytes`. The kernel commits its pages as they are touched.
    pub(crate) fn new(bytes: usize) -> Rc<Self> {
        let bytes = bytes.max(1).next_multiple_of(REGION_BYTES);
        let regions = bytes / REGION_BYTES;
        Rc::new(Arena {
            start: map_memory(bytes),
            bytes,
            free_list: RefCell::new(FreeList::new(bytes / BLOCK_BYTES)),
            splice_marks: Arc::new(SpliceMarks::new(regions)),
            page_replacer: RefCell::new(PageReplacer::new(regions, bytes / BLOCK_BYTES / WITHHELD_SHARE)),
            residency: RefCell::new(Residency::new(regions, KeptRegions::new(bytes))),
            replaced_bytes: Cell::new(0),
            heap_bytes: Cell::new(0),
            reached_bytes: Cell::new(0),
            prefaulter: None,
        })
    }

    /// Like `new`, for one of several arenas that may keep `kept` regions together. A thread populates these pages before they are
    /// needed. Further pages are a reserve, which `return_reserve` drops after their use.
    pub(crate) fn with_prefault(bytes: usize, kept: Arc<KeptRegions>, arenas: u16) -> Rc<Self> {
        let mut arena = Arena::new(bytes);
        if let Some(it) = Rc::get_mut(&mut arena) {
            let (regions, share) = (it.bytes / REGION_BYTES, it.bytes / usize::from(arenas));
            *it.residency.get_mut() = Residency::new(regions, kept);
            *it.page_replacer.get_mut() = PageReplacer::new(regions, share / BLOCK_BYTES / WITHHELD_SHARE);
            it.prefaulter = Prefaulter::start(it.range());
        }
        arena
    }

    /// Notes that the first `bytes` bytes of the arena have been in use, and has the next pages populated.
    fn reach(&self, bytes: usize) {
        if bytes > self.reached_bytes.get() {
            self.reached_bytes.set(bytes);
            let ahead = (bytes / PREFAULT_SHARE).min(PREFAULT_AHEAD_BYTES_MAX);
            let target = (bytes + ahead)
                .min(bytes.next_multiple_of(REGION_BYTES) + self.residency.borrow().room() * REGION_BYTES);
            self.prefaulter.iter().for_each(|prefaulter| prefaulter.request(bytes..target));
        }
    }

    /// Whether more memory can be used without a wait for its pages. Always true without a prefault thread.
    pub(crate) fn has_populated_spare(&self) -> bool {
        self.prefaulter.as_ref().is_none_or(Prefaulter::is_ahead)
    }

    /// The address range of the mapping.
    pub(crate) fn range(&self) -> Range<usize> {
        let start = self.start.as_ptr() as usize;
        start..start + self.bytes
    }

    /// The per-region flags that a shard must set before it splices memory of this arena.
    pub(crate) fn splice_marks(&self) -> &Arc<SpliceMarks> {
        &self.splice_marks
    }

    /// Bytes of spliced pages that were replaced, since the last call.
    pub(crate) fn take_replaced_bytes(&self) -> u64 {
        self.replaced_bytes.take()
    }

    pub(crate) fn used_bytes(&self) -> usize {
        let blocks = self.free_list.borrow().used_blocks() - self.page_replacer.borrow().withheld_blocks();
        blocks * BLOCK_BYTES + self.heap_bytes.get()
    }

    /// Allocates `len` initialised bytes of unspecified content, in whole blocks. If the arena has no run of that
    /// length, the memory comes from the heap; callers must bound what they keep so that this is rare.
    pub(crate) fn allocate(self: &Rc<Self>, len: usize) -> Block {
        assert!(len > 0 && len.is_multiple_of(BLOCK_BYTES), "direct I/O takes whole blocks, not {len} bytes");
        let first = self.free_list.borrow_mut().allocate(len / BLOCK_BYTES);
        let start = match first {
            Some(first) => {
                let blocks = first..first + len / BLOCK_BYTES;
                self.residency
                    .borrow_mut()
                    .note_allocated(first / REGION_BLOCKS..blocks.end.div_ceil(REGION_BLOCKS));
                self.reach(blocks.end * BLOCK_BYTES);
                self.splice_marks.forget_sent(&(blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES));
                let stale = self.page_replacer.borrow_mut().take_stale_regions(blocks);
                stale.into_iter().for_each(|region| self.replace_pages(region * REGION_BYTES, REGION_BYTES));
                // SAFETY: a run consists of blocks within the mapping.
                unsafe { self.start.add(first * BLOCK_BYTES) }
            }
            None => {
                self.heap_bytes.set(self.heap_bytes.get() + len);
                allocate_on_heap(len)
            }
        };
        Block { start, len, heap_len: if first.is_some() { 0 } else { len }, arena: Rc::clone(self) }
    }

    /// Frees blocks. If they were spliced, the kernel may still refer to their pages.
    fn free(&self, first: usize, blocks: usize) {
        let (mut free_list, mut replacer) = (self.free_list.borrow_mut(), self.page_replacer.borrow_mut());
        for part in replacer.free(first..first + blocks, &self.splice_marks, &mut free_list) {
            self.replace_pages(part.start * BLOCK_BYTES, part.len() * BLOCK_BYTES);
            free_list.free(part.start, part.len());
        }
    }

    /// Drops the pages of free regions that a burst has left behind. Must be called regularly.
    pub(crate) fn return_reserve(&self, now: Duration) {
        let free_list = self.free_list.borrow();
        let whole_regions =
            |run: Range<usize>| (run.start.div_ceil(REGION_BLOCKS)..run.end / REGION_BLOCKS).rev();
        let free = free_list.long_runs(REGION_BLOCKS).flat_map(whole_regions);
        for region in self.residency.borrow_mut().take_excess(now, free) {
            self.drop_pages(region * REGION_BYTES, REGION_BYTES);
        }
    }

    /// Replaces the pages of free memory with new ones. Sockets that still refer to the old pages keep them unchanged.
    fn replace_pages(&self, from: usize, bytes: usize) {
        self.drop_pages(from, bytes);
        self.replaced_bytes.set(self.replaced_bytes.get() + bytes as u64);
    }

    fn drop_pages(&self, from: usize, bytes: usize) {
        // The kernel would round the length up, and zero memory that is in use.
        assert!((from | bytes).is_multiple_of(super::page_bytes()), "only whole pages can be dropped");
        // SAFETY: the range lies within the mapping and is free. It reads as zeros from now on, which is valid content.
        let result =
            unsafe { libc::madvise(self.start.add(from).as_ptr().cast(), bytes, libc::MADV_DONTNEED) };
        // `madvise` fails only for locked memory. Continuing with the old pages could overwrite data that is still
        // being sent.
        assert_eq!(result, 0, "the kernel doesn't replace pages: {}", std::io::Error::last_os_error());
    }

    fn block_number(&self, start: NonNull<u8>) -> usize {
        (start.as_ptr() as usize - self.start.as_ptr() as usize) / BLOCK_BYTES
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        self.prefaulter = None;
        // SAFETY: the mapping belongs to this arena, and no block is left: each holds a reference to the arena.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
    }
}

/// Aligned memory with one owner. Only the shard that allocated it frees it. Code that lends it to other shards keeps
/// it alive until they have finished (see `loan`).
pub(crate) struct Block {
    start: NonNull<u8>,
    len: usize,
    /// The allocated length if the memory came from the heap; 0 if it is the arena's.
    heap_len: usize,
    arena: Rc<Arena>,
}

impl Block {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn start(&self) -> *mut u8 {
        self.start.as_ptr()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: the block is initialised memory of `len` bytes, and nothing else writes to it while it is borrowed.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `&mut self` guarantees that nothing else reads it either.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Returns everything beyond the first `len` bytes to the arena. `len` must be a multiple of the block size.
    pub(crate) fn trim(&mut self, len: usize) {
        assert!(len > 0 && len <= self.len && len.is_multiple_of(BLOCK_BYTES), "{len} of {} bytes", self.len);
        if self.heap_len == 0 && len < self.len {
            let first = self.arena.block_number(self.start) + len / BLOCK_BYTES;
            self.arena.free(first, (self.len - len) / BLOCK_BYTES);
        }
        self.len = len;
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        if self.heap_len == 0 {
            self.arena.free(self.arena.block_number(self.start), self.len / BLOCK_BYTES);
        } else {
            self.arena.heap_bytes.set(self.arena.heap_bytes.get() - self.heap_len);
            // SAFETY: the memory was allocated with the same layout.
            unsafe { std::alloc::dealloc(self.start.as_ptr(), layout(self.heap_len)) };
        }
    }
}

fn layout(len: usize) -> Layout {
    Layout::from_size_align(len, BLOCK_BYTES).expect("a size in whole blocks")
}

fn allocate_on_heap(len: usize) -> NonNull<u8> {
    let layout = layout(len);
    // SAFETY: the layout isn't empty.
    let start = unsafe { std::alloc::alloc_zeroed(layout) };
    NonNull::new(start).unwrap_or_else(|| std::alloc::handle_alloc_error(layout))
}

/// Maps new zeroed memory, aligned to a region.
fn map_memory(bytes: usize) -> NonNull<u8> {
    let (read_write, private) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    let flags = private | libc::MAP_NORESERVE;
    // SAFETY: a new anonymous mapping affects nothing that exists. The parts that are unmapped again lie within it, and
    // the advice changes no content.
    unsafe {
        let whole = libc::mmap(std::ptr::null_mut(), bytes + REGION_BYTES, read_write, flags, -1, 0);
        assert!(whole != libc::MAP_FAILED, "the kernel has no address space for {bytes} bytes");
        let skip = whole.align_offset(REGION_BYTES);
        let start = whole.add(skip);
        if skip > 0 {
            libc::munmap(whole, skip);
        }
        libc::munmap(start.add(bytes), REGION_BYTES - skip);
        // Request huge pages, which save page faults and page walks. Nothing depends on getting them. The first
        // region has small pages, because an idle shard uses only a few of them.
        libc::madvise(start, bytes, libc::MADV_HUGEPAGE);
        libc::madvise(start, REGION_BYTES, libc::MADV_NOHUGEPAGE);
        // With pages of 16 or 64 KiB, a huge page has 32 or 512 MiB, here and in the heap. That would break all limits.
        if super::has_large_pages() {
            libc::prctl(libc::PR_SET_THP_DISABLE, 1_u64, 0_u64, 0_u64, 0_u64);
        }
        NonNull::new(start.cast()).expect("mmap returns no null")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned_apart_and_come_back() {
        let arena = Arena::new(REGION_BYTES);
        let mut blocks: Vec<Block> = (1..=20).map(|n| arena.allocate(n * BLOCK_BYTES)).collect();
        for (fill, block) in (1u8..).zip(&mut blocks) {
            assert!((block.start() as usize).is_multiple_of(BLOCK_BYTES));
            block.bytes_mut().fill(fill);
        }
        assert!((1u8..).zip(&blocks).all(|(fill, block)| block.bytes().iter().all(|byte| *byte == fill)));
        let mut last = blocks.pop().unwrap();
        last.trim(BLOCK_BYTES);
        assert_eq!(arena.used_bytes(), (190 + 1) * BLOCK_BYTES);
        drop((blocks, last));
        assert_eq!(arena.used_bytes(), 0);
    }

    #[test]
    fn spliced_memory_is_new_when_it_is_used_again() {
        let arena = Arena::new(REGION_BYTES);
        let mut block = arena.allocate(REGION_BYTES);
        block.bytes_mut().fill(1);
        block.trim(REGION_BYTES - BLOCK_BYTES);
        arena.splice_marks().mark(0..1);
        drop(block);
        assert_eq!(arena.take_replaced_bytes(), 0, "pages are replaced at the next use");
        let block = arena.allocate(REGION_BYTES);
        assert!(block.bytes().iter().all(|byte| *byte == 0));
        assert_eq!(arena.take_replaced_bytes(), REGION_BYTES as u64);
    }

    #[test]
    fn the_pages_of_a_burst_are_dropped_and_blocks_in_use_keep_their_content() {
        let arena = Arena::with_prefault(8 * REGION_BYTES, KeptRegions::new(REGION_BYTES), 1);
        let filled = |len| {
            let mut block = arena.allocate(len);
            block.bytes_mut().fill(1);
            block
        };
        let [first, burst, last] = [BLOCK_BYTES, 3 * REGION_BYTES, BLOCK_BYTES].map(filled);
        drop(burst);
        (0..2).for_each(|second| arena.return_reserve(Duration::from_secs(second)));
        assert!(first.bytes().iter().chain(last.bytes()).all(|byte| *byte == 1));
        let again = arena.allocate(3 * REGION_BYTES);
        let dropped = again.bytes().chunks(BLOCK_BYTES).filter(|block| block[0] == 0);
        assert_eq!(dropped.count(), 2 * REGION_BLOCKS, "the regions between the two blocks");
    }

    #[test]
    fn what_doesnt_fit_comes_from_elsewhere() {
        let arena = Arena::new(REGION_BYTES);
        let all = arena.allocate(REGION_BYTES);
        let (mut more, large) = (arena.allocate(8 * BLOCK_BYTES), arena.allocate(3 * REGION_BYTES));
        more.trim(BLOCK_BYTES);
        assert!(more.bytes().iter().chain(large.bytes()).all(|byte| *byte == 0));
        assert_eq!(arena.used_bytes(), 4 * REGION_BYTES + 8 * BLOCK_BYTES);
        drop((all, more, large));
        assert_eq!(arena.used_bytes(), 0);
    }
}
