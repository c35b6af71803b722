//! Populates the pages of an arena before they are needed.
//!
//! The kernel clears a page at its first touch. In a virtual machine that returns free pages to the host, the host has
//! to find a page first: 2 CPU seconds per GB were measured, three times the remaining cost of a produced byte. A
//! thread beside the shard populates the pages shortly before the shard reaches them, one step at a time. A step can't
//! be interrupted. The thread therefore pauses between steps, so that a partly busy shard hardly notices it. If records
//! arrive faster than that, the shard touches the pages itself.
//!
//! The thread must not have a low priority. A step holds the kernel's lock on the address space, and every `mmap` of
//! the process waits for that lock. In the idle scheduling class, a busy machine left it locked for many seconds.
#![expect(unsafe_code, reason = "asks the kernel to populate a mapping, and for a scheduling class")]
#![expect(
    clippy::disallowed_methods,
    reason = "the thread is not a shard's: it may sleep and read the clock"
)]

use super::arena::REGION_BYTES;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

/// Bytes populated in one step.
const STEP_BYTES: usize = REGION_BYTES;
/// A thread that has fallen further behind the requested end leaves the pages before to the shard. Otherwise both would
/// fault on the same page, and the kernel would clear a page for each.
const BEHIND_BYTES_MAX: usize = 8 * STEP_BYTES;
/// Length of the pause after a step, as a multiple of the step's duration.
const PAUSE_FACTOR: u32 = 4;

#[derive(Default)]
struct Shared {
    /// Bytes to populate, from the start of the range.
    requested_bytes: AtomicUsize,
    should_stop: AtomicBool,
}

/// Populates a range of memory from its start, up to the requested length.
pub(super) struct Prefaulter {
    shared: Arc<Shared>,
    /// `None` if the thread couldn't be started. The shard then touches all pages itself.
    thread: Option<JoinHandle<()>>,
}

impl Prefaulter {
    /// Starts the prefault thread on the caller's processors. The range must stay mapped until the prefaulter is
    /// dropped.
    pub(super) fn start(range: Range<usize>) -> Self {
        let shared = Arc::new(Shared::default());
        let of_thread = Arc::clone(&shared);
        let builder = std::thread::Builder::new().name("memory".to_owned());
        Prefaulter { shared, thread: builder.spawn(move || of_thread.populate_requested(range)).ok() }
    }

    /// Requests that the whole steps within the first `bytes` bytes be populated.
    pub(super) fn request(&self, bytes: usize) {
        let bytes = bytes - bytes % STEP_BYTES;
        if bytes > self.shared.requested_bytes.load(Ordering::Relaxed) {
            self.shared.requested_bytes.store(bytes, Ordering::Release);
            self.wake();
        }
    }

    fn wake(&self) {
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }
}

impl Drop for Prefaulter {
    fn drop(&mut self) {
        self.shared.should_stop.store(true, Ordering::Release);
        self.wake();
        if let Some(thread) = self.thread.take() {
            // The thread has no result to check.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn populate_requested(&self, range: Range<usize>) {
        never_preempt();
        let mut done = 0;
        while done < range.len() && !self.should_stop.load(Ordering::Acquire) {
            let requested = self.requested_bytes.load(Ordering::Acquire).min(range.len());
            if done >= requested {
                std::thread::park();
                continue;
            }
            done = done.max(requested.saturating_sub(BEHIND_BYTES_MAX));
            let (began, step) = (Instant::now(), STEP_BYTES.min(range.len() - done));
            if !populate(range.start + done, step) {
                return;
            }
            done += step;
            std::thread::sleep(began.elapsed() * PAUSE_FACTOR);
        }
    }
}

/// Keeps the calling thread from preempting the shard when the thread wakes up. The thread's share of the processor
/// stays the same.
fn never_preempt() {
    let param = libc::sched_param { sched_priority: 0 };
    // SAFETY: the call only reads one structure. If the call fails, the thread stays in its scheduling class.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const param) };
}

/// Makes the kernel back a part of a mapping with memory, without changing its content. False if the kernel can't.
fn populate(start: usize, len: usize) -> bool {
    // SAFETY: the range lies within a mapping that exists until the thread has ended. Concurrent reads and writes of it
    // are unaffected (madvise(2), MADV_POPULATE_WRITE).
    unsafe { libc::madvise(start as *mut libc::c_void, len, libc::MADV_POPULATE_WRITE) == 0 }
}

#[cfg(test)]
mod tests {
    use super::super::arena::Arena;
    use super::*;

    fn resident_bytes(arena: &Arena) -> usize {
        let range = arena.range();
        let mut pages = vec![0u8; range.len() / 4096];
        // SAFETY: the range is mapped, and the vector has a byte for each page of the smallest size.
        let (result, page_bytes) = unsafe {
            (
                libc::mincore(range.start as *mut _, range.len(), pages.as_mut_ptr()),
                libc::sysconf(libc::_SC_PAGESIZE),
            )
        };
        assert_eq!(result, 0);
        pages.iter().filter(|page| **page & 1 == 1).count() * usize::try_from(page_bytes).unwrap()
    }

    #[test]
    fn memory_is_populated_as_it_is_used_and_keeps_its_content() {
        let arena = Arena::with_prefault(64 * REGION_BYTES, 64 * REGION_BYTES);
        let mut first = arena.allocate(64 * 1024);
        first.bytes_mut().fill(7);
        assert_eq!(resident_bytes(&arena), first.len(), "an idle shard doesn't even take a huge page");
        let _more = arena.allocate(4 * REGION_BYTES);
        while resident_bytes(&arena) < 5 * REGION_BYTES {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        assert_eq!(resident_bytes(&arena), 5 * REGION_BYTES);
        assert!(first.bytes().iter().all(|byte| *byte == 7));
    }
}
