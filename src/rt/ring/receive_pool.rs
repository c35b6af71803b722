//! Small buffers that the kernel fills with data from sockets (provided buffers, io_uring_setup_buf_ring(3)). All
//! connections of a shard share the pool, so an idle connection holds no buffer.

use io_uring::Submitter;
use io_uring::types::BufRingEntry;
use std::alloc::Layout;
use std::cell::Cell;
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};

/// Size of a buffer: enough for a request with one record of 1 KiB.
pub(super) const BUFFER_BYTES: usize = 2048;

/// Number of buffers, a power of two. Their list takes one page, which counts as locked memory.
const BUFFERS: u16 = 256;

/// The buffer group ID by which submissions refer to this pool.
pub(super) const GROUP: u16 = 0;

/// The largest supported page size. The buffer list must be page-aligned.
const PAGE_BYTES_MAX: usize = 64 * 1024;

/// The list of the buffers that the kernel may fill, and the buffers themselves.
#[repr(C)]
struct Memory {
    list: [BufRingEntry; BUFFERS as usize],
    buffers: [[u8; BUFFER_BYTES]; BUFFERS as usize],
}

/// Each buffer belongs either to the kernel or to one `FilledBuffer`.
pub(super) struct ReceivePool {
    memory: NonNull<Memory>,
    /// The tail of the buffer ring: the number of buffers added so far, wrapping around.
    tail: Cell<u16>,
}

fn layout() -> Layout {
    Layout::new::<Memory>().align_to(PAGE_BYTES_MAX).expect("a power of two")
}

impl ReceivePool {
    /// Registers a new pool with a ring. `None` if the kernel refuses. The pool must live as long as the ring has
    /// receives in flight.
    pub(super) fn register(ring: &Submitter<'_>) -> Option<Rc<Self>> {
        // SAFETY: the layout isn't empty, and zeros are a valid `Memory`.
        let memory = NonNull::new(unsafe { std::alloc::alloc_zeroed(layout()) }.cast())?;
        let pool = ReceivePool { memory, tail: Cell::new(0) };
        // SAFETY: the list is page-aligned and has `BUFFERS` entries. The kernel uses it only for receives.
        unsafe { ring.register_buf_ring_with_flags(memory.as_ptr() as u64, BUFFERS, GROUP, 0) }.ok()?;
        (0..BUFFERS).for_each(|id| pool.provide(id));
        Some(Rc::new(pool))
    }

    /// Takes ownership of the buffer `id` from a completion. The kernel has written `len` bytes into the buffer.
    pub(super) fn take(self: &Rc<Self>, id: u16, len: usize) -> FilledBuffer {
        assert!(id < BUFFERS && len <= BUFFER_BYTES, "the kernel fills the buffers that it was given");
        FilledBuffer { pool: Rc::clone(self), id, start: 0, end: len }
    }

    fn buffer(&self, id: u16) -> *mut u8 {
        // SAFETY: the memory is allocated, and no reference to it is made.
        unsafe { (&raw mut (*self.memory.as_ptr()).buffers[usize::from(id)]).cast() }
    }

    /// Hands a buffer to the kernel.
    fn provide(&self, id: u16) {
        let tail = self.tail.get();
        self.tail.set(tail.wrapping_add(1));
        let list = self.memory.as_ptr().cast::<BufRingEntry>();
        // SAFETY: the entry is free, because the list has room for all buffers. The kernel reads the list only during
        // this thread's system calls.
        unsafe {
            let entry = &mut *list.add(usize::from(tail % BUFFERS));
            entry.set_addr(self.buffer(id) as u64);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(id);
            AtomicU16::from_ptr(BufRingEntry::tail(list).cast_mut())
                .store(self.tail.get(), Ordering::Release);
        }
    }
}

impl Drop for ReceivePool {
    fn drop(&mut self) {
        // SAFETY: the memory was allocated with this layout. Each receive in flight keeps the pool alive.
        unsafe { std::alloc::dealloc(self.memory.as_ptr().cast(), layout()) };
    }
}

/// Received bytes. Their buffer goes back to the kernel when this is dropped.
pub(super) struct FilledBuffer {
    pool: Rc<ReceivePool>,
    id: u16,
    start: usize,
    end: usize,
}

impl FilledBuffer {
    /// Takes the next bytes, at most `max`.
    pub(super) fn take(&mut self, max: usize) -> &[u8] {
        let (start, len) = (self.start, max.min(self.end - self.start));
        self.start += len;
        // SAFETY: the range lies within the buffer, which the kernel doesn't use until it gets it back.
        unsafe { std::slice::from_raw_parts(self.pool.buffer(self.id).add(start), len) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }
}

impl Drop for FilledBuffer {
    fn drop(&mut self) {
        self.pool.provide(self.id);
    }
}
