//! What the ring asks of its backend, and what it gets back.

use std::os::fd::RawFd;

/// The memory of a call. The slot of the call keeps the memory alive until the completion has been taken in.
#[derive(Clone, Copy)]
pub(super) struct Buffer {
    pub(super) start: *mut u8,
    pub(super) len: u32,
}

// SAFETY: a buffer is only an address. The shard doesn't change or free the memory until the call has completed.
unsafe impl Send for Buffer {}

/// A system call on a file, which may block.
#[derive(Clone, Copy)]
pub(super) enum FileCall {
    Read { at: u64, into: Buffer },
    Write { at: u64, from: Buffer },
    WriteDurable { at: u64, from: Buffer },
    SyncData,
    SyncAll,
}

#[derive(Clone, Copy)]
pub(super) enum Call {
    File(FileCall),
    /// Sends without waiting.
    Send(Buffer),
    /// Completes when one of these poll(2) events holds, or the connection has failed or ended.
    Poll(u32),
}

/// A call on a descriptor. The slot keeps the descriptor open.
#[derive(Clone, Copy)]
pub(super) struct Submission<C = Call> {
    pub(super) slot: usize,
    pub(super) fd: RawFd,
    pub(super) call: C,
}

#[derive(Clone, Copy)]
pub(super) struct Completion {
    pub(super) slot: usize,
    /// The return value of the system call, or the negated error number.
    pub(super) result: i32,
    /// The flags of a multishot receive (`io_uring::cqueue`); 0 for other calls.
    pub(super) flags: u32,
}

impl Completion {
    pub(super) fn new(slot: usize, result: i32) -> Self {
        Completion { slot, result, flags: 0 }
    }
}

/// The flags of every `Call::Send`.
pub(super) const SEND_FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

/// Converts the return value of the system call that this thread has just made to the result of a completion.
pub(super) fn result_of(returned: isize) -> i32 {
    if returned < 0 {
        return -std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO);
    }
    i32::try_from(returned).expect("Linux transfers less than 2 GiB in one call")
}
