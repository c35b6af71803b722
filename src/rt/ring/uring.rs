//! The backend that passes calls to an io_uring.

use super::call::{Call, Completion, FileCall, SEND_FLAGS, Submission};
use super::receive_pool::ReceivePool;
use io_uring::{EnterFlags, IoUring, Probe, opcode, squeue, types};
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// Sizes of the submission and completion queues. A full submission queue is submitted early; excess completions go to
/// an overflow list in the kernel. Both queues count as locked memory, so the smaller pair (12 KiB instead of 100 KiB)
/// is for machines with many cores and the usual limit of 8 MiB.
const QUEUE_SIZES: [(u32, u32); 2] = [(512, 4096), (64, 256)];

/// Since Linux 6.13, one system call posts only 20 deferred completions (`IO_LOCAL_TW_DEFAULT_MAX`). This many calls
/// post about as many completions as the epoll backend takes at once.
const BACKLOG_CALLS_MAX: usize = 25;

/// The calls that a disk may have in progress for a shard, beside its durable writes.
const DISK_CALLS_MAX: usize = 64;

pub(super) struct Uring {
    uring: RefCell<IoUring>,
    /// The buffers for multishot receives. `None` before Linux 6.1.
    pub(super) receive_pool: Option<Rc<ReceivePool>>,
}

impl Uring {
    /// Creates an io_uring for the calling thread. `large_queues` chooses from `QUEUE_SIZES`.
    pub(super) fn new(large_queues: bool) -> io::Result<Self> {
        let (uring, is_deferred) = build(large_queues)?;
        let mut probe = Probe::new();
        uring.submitter().register_probe(&mut probe)?;
        let needed = [opcode::Read::CODE, opcode::Write::CODE, opcode::Fsync::CODE, opcode::PollAdd::CODE];
        if !uring.params().is_feature_ext_arg() || !needed.iter().all(|code| probe.is_supported(*code)) {
            return Err(io::Error::from_raw_os_error(libc::ENOSYS));
        }
        // This empty submission tests `io_uring_enter`, which a seccomp filter may forbid although it allows the setup.
        uring.submit()?;
        let receive_pool = is_deferred.then(|| ReceivePool::register(&uring.submitter())).flatten();
        Ok(Uring { uring: RefCell::new(uring), receive_pool })
    }

    /// Fails with ENOMEM unless this many more bytes can be locked. The check registers a buffer instead of creating a second
    /// ring, because the kernel unlocks a buffer at once, but keeps a closed ring's memory locked for a few milliseconds.
    pub(super) fn check_locked_memory(&self, bytes: usize) -> io::Result<()> {
        let uring = self.uring.borrow();
        let (read_write, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: the mapping is new, no operation of the ring refers to it, and it is unregistered before it is unmapped.
        unsafe {
            let start = libc::mmap(std::ptr::null_mut(), bytes, read_write, flags, -1, 0);
            if start == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            // A huge page would count in full.
            libc::madvise(start, bytes, libc::MADV_NOHUGEPAGE);
            let registered =
                uring.submitter().register_buffers(&[libc::iovec { iov_base: start, iov_len: bytes }]);
            let outcome = registered.and_then(|()| uring.submitter().unregister_buffers());
            libc::munmap(start, bytes);
            // Only ENOMEM matters. Other errors concern registered buffers, and shards work without them.
            outcome
                .or_else(|error| if error.raw_os_error() == Some(libc::ENOMEM) { Err(error) } else { Ok(()) })
        }
    }

    /// The kernel makes all calls on files on worker threads, and allows only four for each processor by default. With this
    /// limit, a call finds a worker even if the calls on all other disks hang.
    pub(super) fn share_among_disks(&self, disks: usize) -> usize {
        let mut limits = [u32::try_from(2 * DISK_CALLS_MAX * disks).unwrap_or(u32::MAX), 0];
        // Linux before 5.15 keeps its default.
        let _ = self.uring.borrow().submitter().register_iowq_max_workers(&mut limits);
        DISK_CALLS_MAX
    }

    /// Queues an entry. `reap` must take in all completions.
    pub(super) fn push(&self, entry: &squeue::Entry, reap: &dyn Fn() -> usize) {
        loop {
            // SAFETY: the slot of the entry keeps its memory and its descriptor alive until its completion has been
            // taken in.
            let pushed = unsafe { self.uring.borrow_mut().submission().push(entry) };
            if pushed.is_ok() {
                return;
            }
            // The submission queue is full, so submit now instead of at the end of the event-loop iteration. Linux
            // before 5.13 rejects submissions (EBUSY) while the completion queue overflows, so completions must be
            // reaped too. This can happen if many connections become readable at once.
            let submitted = self.uring.borrow().submit();
            if submitted.is_err() {
                reap();
            }
        }
    }

    pub(super) fn submit(&self) {
        let mut uring = self.uring.borrow_mut();
        let (pending, deferred) = {
            let queue = uring.submission();
            (!queue.is_empty(), queue.taskrun() || queue.cq_overflow())
        };
        if pending || deferred {
            // If the call was interrupted or the kernel is busy, the next event-loop iteration tries again.
            let _ = uring.submit();
        }
    }

    pub(super) fn post_backlog(&self) {
        let has_backlog = || self.uring.borrow_mut().submission().taskrun();
        (0..BACKLOG_CALLS_MAX).take_while(|_| has_backlog()).for_each(|_| self.submit());
    }

    pub(super) fn wait(&self, timeout: Duration, is_flushing: bool) {
        let mut uring = self.uring.borrow_mut();
        if !uring.completion().is_empty() {
            return;
        }
        let time = types::Timespec::from(timeout);
        let args = types::SubmitArgs::new().timespec(&time);
        // The kernel counts a sleep with pending polls as iowait, so an idle shard would seem to wait for its disk.
        // During a flush the shard does wait for the disk, and iowait keeps the processor's frequency up.
        let is_idle = !is_flushing && uring.params().is_feature_no_iowait();
        let flags = if is_idle { EnterFlags::NO_IOWAIT } else { EnterFlags::empty() };
        // ETIME and EINTR need no handling: the caller checks for completions in any case.
        let _ = uring.submitter().submit_with_args_and_flags(1, &args, flags);
    }

    pub(super) fn next_completion(&self) -> Option<Completion> {
        let entry = self.uring.borrow_mut().completion().next()?;
        let slot = usize::try_from(entry.user_data()).expect("a slot's number");
        Some(Completion { slot, result: entry.result(), flags: entry.flags() })
    }
}

pub(super) fn entry(Submission { slot, fd, call }: Submission) -> squeue::Entry {
    let fd = types::Fd(fd);
    let entry = match call {
        Call::File(FileCall::Read { at, into }) => {
            opcode::Read::new(fd, into.start, into.len).offset(at).build()
        }
        Call::File(FileCall::Write { at, from }) => {
            opcode::Write::new(fd, from.start, from.len).offset(at).build()
        }
        Call::File(FileCall::WriteDurable { .. }) => unreachable!("threads make the durable writes"),
        Call::File(FileCall::SyncData) => opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build(),
        Call::File(FileCall::SyncAll) => opcode::Fsync::new(fd).build(),
        Call::Send(from) => opcode::Send::new(fd, from.start, from.len).flags(SEND_FLAGS).build(),
        Call::Poll(events) => opcode::PollAdd::new(fd, events).build(),
    };
    // Without this flag the kernel first tries the call on the shard's thread. It asks the file system not to wait, but ext4
    // waits anyway: for its journal when it updates the file's times, and for the device when it looks up blocks.
    let flags = if matches!(call, Call::File(_)) { squeue::Flags::ASYNC } else { squeue::Flags::empty() };
    entry.flags(flags).user_data(slot as u64)
}

/// Creates a ring with the best options that the kernel supports: a single submitter with completions run only when
/// that thread asks for them (6.1), or at least completions that don't interrupt it (5.19). Also returns whether the
/// ring is of the first kind.
fn build(large_queues: bool) -> io::Result<(IoUring, bool)> {
    let (depth, completions) = QUEUE_SIZES[usize::from(!large_queues)];
    let mut deferred = IoUring::builder();
    deferred.setup_cqsize(completions).setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
    let mut cooperative = IoUring::builder();
    cooperative.setup_cqsize(completions).setup_coop_taskrun().setup_taskrun_flag();
    let mut plain = IoUring::builder();
    plain.setup_cqsize(completions);
    match deferred.build(depth) {
        Ok(ring) => Ok((ring, true)),
        Err(_) => Ok((cooperative.build(depth).or_else(|_| plain.build(depth))?, false)),
    }
}
