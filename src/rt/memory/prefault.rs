//! Populates the pages of an arena before they are needed.
//!
//! The kernel clears a page at its first touch. In a virtual machine that returns free pages to the host, the host has
//! to find a page first: 2 CPU seconds per GB were measured, three times the remaining cost of a produced byte. A
//! thread beside the shard populates the pages in advance, one step at a time. A step can't be interrupted. Once the
//! initially requested memory is populated, the thread therefore pauses between steps, so that a partly busy shard
//! hardly notices it. It stops while the shard is saturated: each short sleep or yield of the shard could otherwise
//! cost its requests a whole step.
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
/// Length of the pause after a step, as a multiple of the step's duration.
const PAUSE_FACTOR: u32 = 4;

#[derive(Default)]
struct Shared {
    /// Bytes populated so far, from the start of the range.
    prefaulted_bytes: AtomicUsize,
    /// Bytes to populate, from the start of the range.
    requested_bytes: AtomicUsize,
    is_shard_saturated: AtomicBool,
    should_stop: AtomicBool,
}

/// Populates a range of memory from its start, up to the requested length.
pub(super) struct Prefaulter {
    shared: Arc<Shared>,
    /// `None` if the thread couldn't be started. All memory then counts as populated.
    thread: Option<JoinHandle<()>>,
}

impl Prefaulter {
    /// Starts the prefault thread on the caller's processors, and asks it to populate the first `initial_bytes`. The
    /// range must stay mapped until the prefaulter is dropped.
    pub(super) fn start(range: Range<usize>, initial_bytes: usize) -> Self {
        let shared =
            Arc::new(Shared { requested_bytes: AtomicUsize::new(initial_bytes), ..Shared::default() });
        let (of_thread, bytes) = (Arc::clone(&shared), range.len());
        let builder = std::thread::Builder::new().name("memory".to_owned());
        let thread = builder.spawn(move || of_thread.populate_requested(range, initial_bytes)).ok();
        if thread.is_none() {
            shared.prefaulted_bytes.store(bytes, Ordering::Relaxed);
        }
        Prefaulter { shared, thread }
    }

    /// Bytes populated so far. The whole range if the kernel can't populate pages in advance.
    pub(super) fn prefaulted_bytes(&self) -> usize {
        self.shared.prefaulted_bytes.load(Ordering::Relaxed)
    }

    /// Requests that at least the first `bytes` bytes be populated.
    pub(super) fn request(&self, bytes: usize) {
        if bytes.saturating_sub(self.shared.requested_bytes.load(Ordering::Relaxed)) >= STEP_BYTES {
            self.shared.requested_bytes.store(bytes, Ordering::Release);
            self.wake();
        }
    }

    /// Records whether the shard needs nearly all of its processor. While it does, prefaulting stops at
    /// `initial_bytes`.
    pub(super) fn set_saturated(&self, is_saturated: bool) {
        if self.shared.is_shard_saturated.swap(is_saturated, Ordering::AcqRel) && !is_saturated {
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
    fn populate_requested(&self, range: Range<usize>, initial_bytes: usize) {
        never_preempt();
        let bytes = range.len();
        let mut done = 0;
        while done < bytes && !self.should_stop.load(Ordering::Acquire) {
            let gives_way = done >= initial_bytes && self.is_shard_saturated.load(Ordering::Acquire);
            if gives_way || done >= self.requested_bytes.load(Ordering::Acquire) {
                std::thread::park();
                continue;
            }
            let (began, step) = (Instant::now(), STEP_BYTES.min(bytes - done));
            done = if populate(range.start + done, step) { done + step } else { bytes };
            self.prefaulted_bytes.store(done, Ordering::Relaxed);
            if done > initial_bytes {
                std::thread::sleep(began.elapsed() * PAUSE_FACTOR);
            }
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

    #[test]
    fn the_reserve_of_an_arena_is_not_populated_in_advance() {
        let arena = Arena::with_prefault(16 * REGION_BYTES, 6 * REGION_BYTES);
        assert_eq!(arena.prefault_target(), 4 * REGION_BYTES);
        let _used = arena.allocate(5 * REGION_BYTES);
        assert_eq!(arena.prefault_target(), 6 * REGION_BYTES);
    }

    #[test]
    fn memory_is_populated_as_requested_and_keeps_its_content() {
        let arena = Arena::with_prefault(64 * REGION_BYTES, 64 * REGION_BYTES);
        let mut block = arena.allocate(4 * REGION_BYTES);
        block.bytes_mut().fill(7);
        while arena.prefaulted_bytes() < 20 * REGION_BYTES {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        assert!(
            arena.prefaulted_bytes() < 24 * REGION_BYTES,
            "a quarter of the arena beyond the memory in use"
        );
        assert!(block.bytes().iter().all(|byte| *byte == 7));
    }

    #[test]
    fn beside_a_saturated_shard_only_the_first_part_is_populated() {
        let arena = Arena::with_prefault(16 * REGION_BYTES, 16 * REGION_BYTES);
        let wait_for = |regions| {
            while arena.prefaulted_bytes() < regions * REGION_BYTES {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        };
        arena.set_saturated(true);
        let _block = arena.allocate(4 * REGION_BYTES);
        wait_for(4);
        std::thread::sleep(std::time::Duration::from_millis(100));
        assert_eq!(arena.prefaulted_bytes(), 4 * REGION_BYTES);
        arena.set_saturated(false);
        wait_for(8);
    }
}
