//! An allocator that counts the memory held by each thread, to measure how much a call takes.
#![expect(unsafe_code, reason = "a global allocator is unsafe to implement; this one only forwards")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Forwards to the system allocator and counts.
pub(crate) struct CountingAllocator;

#[derive(Clone, Copy)]
struct Counts {
    /// Bytes held now. Negative if the thread frees memory that another thread allocated.
    held: isize,
    /// The largest value of `held` since the last `measure` began.
    peak: isize,
    /// Number of allocations since the thread started.
    made: usize,
}

std::thread_local! {
    static COUNTS: Cell<Counts> = const { Cell::new(Counts { held: 0, peak: 0, made: 0 }) };
}

fn count(bytes: isize, made: usize) {
    let mut counts = COUNTS.get();
    counts.held += bytes;
    counts.peak = counts.peak.max(counts.held);
    counts.made += made;
    COUNTS.set(counts);
}

// SAFETY: every call is forwarded to `System` unchanged. Counting neither allocates nor unwinds, and the counters are
// plain thread-local cells without a destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed(), 1);
        // SAFETY: the caller upholds the contract of `alloc`, which is the same for `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed(), 0);
        // SAFETY: the caller upholds the contract of `dealloc`, which is the same for `System`.
        unsafe { System.dealloc(pointer, layout) };
    }
}

/// The memory that a call took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryUsage {
    /// The most bytes held at once, beyond those held before the call.
    pub(crate) peak_bytes: usize,
    /// Number of allocations.
    pub(crate) allocations: usize,
}

/// Runs a call on this thread and measures its memory.
pub(crate) fn measure<T>(call: impl FnOnce() -> T) -> (T, MemoryUsage) {
    let before = COUNTS.get();
    COUNTS.set(Counts { peak: before.held, ..before });
    let out = call();
    let after = COUNTS.get();
    let peak_bytes = usize::try_from(after.peak - before.held).expect("the peak starts at the bytes held");
    (out, MemoryUsage { peak_bytes, allocations: after.made - before.made })
}
