//! Tracks which regions of an arena have pages that were spliced.
//!
//! Splicing sends a page without copying it: the kernel refers to the page for as long as some queue contains it, for
//! example a receiver's queue on the same machine, and doesn't report when it has finished. A spliced page must
//! therefore never be written again; `page_replacement` replaces it. Any shard marks memory that it is about to splice,
//! while it holds a loan of it. The owner checks the marks when the memory is returned. Marks cover whole regions
//! because replacing single pages costs too much.

use super::arena::REGION_BYTES;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

/// One flag for each region of an arena, set if pages of the region were spliced.
pub(crate) struct SpliceMarks(Box<[AtomicBool]>);

impl SpliceMarks {
    pub(super) fn new(regions: usize) -> Self {
        SpliceMarks((0..regions).map(|_| AtomicBool::new(false)).collect())
    }

    /// Marks the regions that overlap `part`, a range of bytes from the start of the arena. Returns how many weren't
    /// marked yet.
    pub(super) fn mark(&self, part: Range<usize>) -> usize {
        let regions = part.start / REGION_BYTES..part.end.div_ceil(REGION_BYTES);
        // Load first to avoid most atomic swaps: a region is marked once but spliced many times.
        let unmarked =
            |mark: &&AtomicBool| !mark.load(Ordering::Relaxed) && !mark.swap(true, Ordering::Release);
        self.0[regions].iter().filter(unmarked).count()
    }

    pub(super) fn is_marked(&self, region: usize) -> bool {
        self.0[region].load(Ordering::Acquire)
    }

    /// Clears the mark of a region whose pages will be replaced before their next use. There must be no loans of its
    /// memory.
    pub(super) fn clear(&self, region: usize) {
        self.0[region].store(false, Ordering::Relaxed);
    }
}
