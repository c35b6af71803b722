//! Populates the pages of an arena before they are needed, in the time that the shard leaves unused.
//!
//! The kernel clears a page at its first touch. In a virtual machine that returns free pages to the host, the host has
//! to find a page first: a huge page took up to 5 ms, which is three times the remaining cost of its bytes. A thread in
//! the idle scheduling class therefore touches the pages shortly before the shard reaches them. The shard preempts that
//! thread at once.
//!
//! A busy machine may leave the thread in the middle of a page fault for seconds. So the thread must not hold the lock
//! on the whole address space, for which every `mmap` of the process waits. `MADV_POPULATE_WRITE` takes that lock, and
//! so does a page fault before Linux 6.4.
#![expect(unsafe_code, reason = "touches the pages of a mapping, and asks for a scheduling class")]

use super::arena::REGION_BYTES;
use crate::ring_access::kernel_version;
use ringlog_base::limits::BLOCK_BYTES;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::thread::JoinHandle;

/// Bytes populated in one step.
const STEP_BYTES: usize = REGION_BYTES;

/// The first kernel whose page faults lock only their own mapping. On Arm, `touch` faults first as a read, and kernels
/// before 6.13 then split the huge page.
const KERNEL_MIN: (u32, u32) = if cfg!(target_arch = "aarch64") { (6, 13) } else { (6, 4) };

#[derive(Default)]
struct Shared {
    /// Bytes to populate, from the start of the range.
    requested_bytes: AtomicUsize,
    /// The shard has touched the pages before this position itself.
    used_bytes: AtomicUsize,
    populated_bytes: AtomicUsize,
    should_stop: AtomicBool,
}

/// Populates a range of memory from its start, up to the requested length.
pub(super) struct Prefaulter {
    shared: Arc<Shared>,
    /// `None` after the thread has ended.
    thread: Option<JoinHandle<()>>,
}

impl Prefaulter {
    /// Starts the prefault thread on the caller's processors. The range must stay mapped until the prefaulter is
    /// dropped. `None` if the kernel is too old or has no thread to spare. The shard then touches all pages itself.
    pub(super) fn start(range: Range<usize>) -> Option<Self> {
        kernel_version().filter(|version| *version >= KERNEL_MIN)?;
        let shared = Arc::new(Shared::default());
        let of_thread = Arc::clone(&shared);
        let builder = std::thread::Builder::new().name("memory".to_owned());
        let thread = builder.spawn(move || of_thread.populate_requested(range)).ok()?;
        Some(Prefaulter { shared, thread: Some(thread) })
    }

    /// Requests that the whole steps within a range of positions be populated. The shard uses the bytes before the
    /// range.
    pub(super) fn request(&self, ahead: Range<usize>) {
        let end = ahead.end - ahead.end % STEP_BYTES;
        self.shared.used_bytes.store(ahead.start, Ordering::Relaxed);
        if end > self.shared.requested_bytes.load(Ordering::Relaxed) {
            self.shared.requested_bytes.store(end, Ordering::Release);
            self.wake();
        }
    }

    /// Whether at least a quarter of the requested pages that the shard doesn't use yet are populated.
    pub(super) fn is_ahead(&self) -> bool {
        let Shared { requested_bytes, used_bytes, populated_bytes, .. } = &*self.shared;
        let [requested, used, populated] =
            [requested_bytes, used_bytes, populated_bytes].map(|bytes| bytes.load(Ordering::Relaxed));
        populated.saturating_sub(used) >= requested.saturating_sub(used) / 4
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
        let mut done = 0;
        while !self.should_stop.load(Ordering::Acquire) {
            // If both threads faulted on the same huge page, the kernel would clear a page for each.
            let next = self.used_bytes.load(Ordering::Relaxed).next_multiple_of(STEP_BYTES).max(done);
            if next + STEP_BYTES > self.requested_bytes.load(Ordering::Acquire).min(range.len()) {
                self.populated_bytes.store(next, Ordering::Relaxed);
                std::thread::park();
                continue;
            }
            // A broker that never needs the thread doesn't wait for it when the process ends on a busy machine.
            if done == 0 {
                run_only_when_idle();
            }
            done = next + STEP_BYTES;
            (range.start + next..range.start + done).step_by(BLOCK_BYTES).for_each(touch);
            self.populated_bytes.store(done, Ordering::Relaxed);
        }
    }
}

fn run_only_when_idle() {
    let param = libc::sched_param { sched_priority: 0 };
    // SAFETY: the call only reads one structure. If the call fails, the thread stays in its scheduling class.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_IDLE, &raw const param) };
}

/// Makes the kernel back a page with memory, without changing its content.
fn touch(address: usize) {
    // SAFETY: the address lies within a mapping that exists until the thread has ended. The shard may have begun to use
    // the page meanwhile. The exchange then either fails, or atomically replaces a zero with a zero.
    let byte = unsafe { AtomicU8::from_ptr(address as *mut u8) };
    let _ = std::hint::black_box(byte.compare_exchange(0, 0, Ordering::Relaxed, Ordering::Relaxed));
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test waits for the thread")]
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
        let arena =
            Arena::with_prefault(64 * REGION_BYTES, crate::memory::KeptRegions::new(64 * REGION_BYTES), 1);
        let mut first = arena.allocate(64 * 1024);
        first.bytes_mut().fill(7);
        assert_eq!(resident_bytes(&arena), first.len(), "an idle shard doesn't even take a huge page");
        let _more = arena.allocate(8 * REGION_BYTES);
        // The last region that the blocks reach is left to their owner, and one whole region lies within a quarter more.
        let expected = first.len() + if kernel_version() >= Some(KERNEL_MIN) { REGION_BYTES } else { 0 };
        while resident_bytes(&arena) < expected || !arena.has_populated_spare() {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        assert_eq!(resident_bytes(&arena), expected);
        assert!(first.bytes().iter().all(|byte| *byte == 7));
    }
}
