//! The memory of a shard for direct I/O, which other shards may read. `arena` allocates it, `prefault` populates its
//! pages ahead of use, `loan` lends it to other shards, `page_replacement` replaces pages that were spliced,
//! and `residency` returns pages after a burst. `heap` allocates all other memory, and `trim` returns its free pages to
//! the kernel.

mod arena;
mod arena_map;
mod free_list;
mod heap;
mod loan;
mod page_replacement;
mod prefault;
mod residency;
mod splice_marks;
mod trim;

pub(super) use arena::{Arena, Block};
pub(super) use arena_map::ArenaMap;
pub use heap::Heap;
pub(super) use heap::ThreadCache;
pub(super) use loan::{LoanTable, SealedBlock};
pub(crate) use residency::KeptRegions;
pub(super) use trim::HeapTrimmer;

/// The size of the kernel's pages. On Arm it may be 16 or 64 KiB, which is more than a block of an arena.
#[expect(unsafe_code, reason = "only the C library knows the size")]
pub(super) fn page_bytes() -> usize {
    // SAFETY: the call only reads a constant of the system.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("Linux has a page size")
}

/// Whether a page holds several blocks of an arena.
pub(super) fn has_large_pages() -> bool {
    page_bytes() > ringlog_base::limits::BLOCK_BYTES
}
