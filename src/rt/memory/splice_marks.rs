//! Tracks which regions of an arena have pages that were spliced.
//!
//! Splicing sends a page without copying it: the kernel refers to the page for as long as some queue contains it, for
//! example a receiver's queue on the same machine, and doesn't report when it has finished. A spliced page must
//! therefore never be written again; `page_replacement` replaces it. Any shard marks memory that it is about to splice,
//! while it holds a loan of it. The owner checks the marks when the memory is returned. Marks cover whole regions
//! because replacing single pages costs too much.
//!
//! The bytes that were sent from each region are counted too. They show that a region is read more than once, in which
//! case splicing pays.

use super::arena::REGION_BYTES;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The state of each region of an arena.
pub(crate) struct SpliceMarks {
    /// Set if pages of the region were spliced.
    marks: Box<[AtomicBool]>,
    /// Bytes sent from the region since a part of it was last allocated.
    sent_bytes: Box<[AtomicUsize]>,
}

/// The regions that overlap `part`, a range of bytes from the start of the arena.
fn regions_of(part: &Range<usize>) -> Range<usize> {
    part.start / REGION_BYTES..part.end.div_ceil(REGION_BYTES)
}

impl SpliceMarks {
    pub(super) fn new(regions: usize) -> Self {
        SpliceMarks {
            marks: (0..regions).map(|_| AtomicBool::new(false)).collect(),
            sent_bytes: (0..regions).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    pub(super) fn count_sent(&self, part: &Range<usize>) {
        for region in regions_of(part) {
            let bytes = part.end.min((region + 1) * REGION_BYTES) - part.start.max(region * REGION_BYTES);
            self.sent_bytes[region].fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Restarts the count of sent bytes, because `part` gets new content.
    pub(super) fn forget_sent(&self, part: &Range<usize>) {
        self.sent_bytes[regions_of(part)].iter().for_each(|bytes| bytes.store(0, Ordering::Relaxed));
    }

    /// Whether each region of `part` is marked already, or has been sent in full.
    pub(super) fn is_marked_or_reread(&self, part: &Range<usize>) -> bool {
        let is_reread = |region: usize| self.sent_bytes[region].load(Ordering::Relaxed) >= REGION_BYTES;
        regions_of(part).all(|region| self.is_marked(region) || is_reread(region))
    }

    /// Marks the regions that overlap `part`, a range of bytes from the start of the arena. Returns how many weren't
    /// marked yet.
    pub(super) fn mark(&self, part: Range<usize>) -> usize {
        // Load first to avoid most atomic swaps: a region is marked once but spliced many times.
        let unmarked =
            |mark: &&AtomicBool| !mark.load(Ordering::Relaxed) && !mark.swap(true, Ordering::Release);
        self.marks[regions_of(&part)].iter().filter(unmarked).count()
    }

    pub(super) fn is_marked(&self, region: usize) -> bool {
        self.marks[region].load(Ordering::Acquire)
    }

    /// Clears the mark of a region. The pages of all its blocks, also of those in use, must be replaced before their next
    /// use.
    pub(super) fn clear(&self, region: usize) {
        self.marks[region].store(false, Ordering::Relaxed);
    }
}
