//! Waking a sleeping shard, or the accepting thread, from another thread.
#![expect(unsafe_code, reason = "eventfd and its read and write")]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering, fence};

/// Wakes one thread through an eventfd. `wake` writes to it only while the thread sleeps or is about to, so waking a
/// busy shard costs no system call.
pub(super) struct ThreadWaker {
    eventfd: OwnedFd,
    is_armed: AtomicBool,
}

impl ThreadWaker {
    pub(super) fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers; the descriptor is new and has no other owner.
        let eventfd = unsafe {
            let fd = libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK);
            if fd < 0 {
                return Err(io::Error::last_os_error());
            }
            OwnedFd::from_raw_fd(fd)
        };
        Ok(ThreadWaker { eventfd, is_armed: AtomicBool::new(false) })
    }

    /// Wakes the thread if it sleeps. The caller must publish the thread's work first, for example by queueing a
    /// message.
    pub(super) fn wake(&self) {
        // Pairs with the fence in `arm`: either the other thread sees what the caller made visible, or this
        // thread sees that the waker is armed.
        fence(Ordering::SeqCst);
        if self.is_armed.load(Ordering::Relaxed) && self.is_armed.swap(false, Ordering::SeqCst) {
            let one = 1_u64.to_ne_bytes();
            // SAFETY: the call reads the eight bytes of `one`. It fails only if the counter is full, and then the
            // eventfd is readable already.
            unsafe { libc::write(self.eventfd.as_raw_fd(), one.as_ptr().cast(), one.len()) };
        }
    }

    /// Enables `wake` before the thread sleeps. The thread must then check once more for work from other threads,
    /// because earlier calls of `wake` had no effect.
    pub(super) fn arm(&self) {
        self.is_armed.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Called when the thread is awake again.
    pub(super) fn disarm(&self) {
        self.is_armed.store(false, Ordering::Relaxed);
    }

    /// The eventfd, which becomes readable when `wake` is called on the armed waker.
    pub(super) fn eventfd(&self) -> &OwnedFd {
        &self.eventfd
    }

    /// Resets the eventfd, so that it is no longer readable.
    pub(super) fn reset(&self) {
        let mut count = [0_u8; 8];
        // SAFETY: the call writes at most eight bytes. If the eventfd isn't readable the call fails, which does no
        // harm.
        unsafe { libc::read(self.eventfd.as_raw_fd(), count.as_mut_ptr().cast(), count.len()) };
    }
}
