//! The shard's io_uring, for file I/O, small messages and socket readiness. Entries are submitted and completions
//! reaped once per event-loop iteration (see `drive`).
//!
//! glommio's reactor enters the kernel several times for each sleep and accepts only whole buffers that it allocated
//! itself. This ring needs one system call per iteration, writes from any block of the shard's arena, and is where the
//! shard sleeps.
//!
//! The ring keeps the memory and file descriptor of an operation alive until the kernel has finished with them, even if
//! the future that waits for the operation is dropped.
#![expect(unsafe_code, reason = "submission entries name memory and descriptors; the slots keep both alive")]

mod arrivals;
mod op;
mod readiness;
mod receive_pool;

pub(super) use arrivals::Arrivals;
pub(super) use op::RingOp;
pub(super) use readiness::Readiness;

use super::memory::Block;
use bytes::Bytes;
use io_uring::{IoUring, Probe, cqueue, opcode, squeue, types};
use receive_pool::ReceivePool;
use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

/// Sizes of the submission and completion queues. A full submission queue is submitted early; excess completions go to
/// an overflow list in the kernel. Both queues count as locked memory, so the smaller pair (12 KiB instead of 100 KiB)
/// is for machines with many cores and the usual limit of 8 MiB.
const QUEUE_SIZES: [(u32, u32); 2] = [(512, 4096), (64, 256)];

/// The slot number of an entry whose completion needs no handling.
const NO_SLOT: usize = usize::MAX;

/// What an operation does, and the memory that must stay alive meanwhile.
enum OpKind {
    /// A read or a write that needn't be durable.
    Transfer {
        _memory: Rc<Block>,
    },
    DurableWrite {
        _memory: Rc<Block>,
    },
    Sync,
    Send {
        _bytes: Bytes,
    },
}

impl OpKind {
    fn is_flush(&self) -> bool {
        matches!(self, OpKind::DurableWrite { .. } | OpKind::Sync)
    }
}

enum Slot {
    Vacant,
    /// An operation in flight, or a finished one whose result hasn't been taken yet.
    Op {
        result: Option<i32>,
        waker: Option<Waker>,
        /// False if the future that waits for the operation was dropped.
        is_awaited: bool,
        kind: OpKind,
        _file: Rc<OwnedFd>,
    },
    /// A multishot receive, which completes many times.
    Receive {
        arrivals: Rc<Arrivals>,
        pool: Rc<ReceivePool>,
        _socket: Rc<OwnedFd>,
    },
    /// A poll that waits until a socket is readable or writable.
    Poll {
        readiness: Rc<Readiness>,
        _socket: Rc<OwnedFd>,
    },
}

/// One shard's ring.
pub(super) struct Ring {
    uring: RefCell<IoUring>,
    slots: RefCell<Vec<Slot>>,
    vacant_slots: RefCell<Vec<usize>>,
    /// Operations and readiness polls that aren't complete.
    in_flight: Cell<usize>,
    /// Durable writes and flushes that aren't complete.
    flushes: Cell<usize>,
    /// Whether sends were queued since the last `submit`.
    has_sends: Cell<bool>,
    /// The buffers for multishot receives. `None` before Linux 6.1.
    receive_pool: Option<Rc<ReceivePool>>,
}

impl Ring {
    /// Creates a ring for the calling thread. `large_queues` chooses from `QUEUE_SIZES`.
    pub(super) fn new(large_queues: bool) -> io::Result<Rc<Self>> {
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
        Ok(Rc::new(Ring {
            uring: RefCell::new(uring),
            slots: RefCell::default(),
            vacant_slots: RefCell::default(),
            in_flight: Cell::new(0),
            flushes: Cell::new(0),
            has_sends: Cell::new(false),
            receive_pool,
        }))
    }

    /// Stores the state of an operation that begins, and returns the number of its slot.
    fn add_slot(&self, slot: Slot) -> usize {
        let mut slots = self.slots.borrow_mut();
        self.in_flight.set(self.in_flight.get() + 1);
        match self.vacant_slots.borrow_mut().pop() {
            Some(number) => {
                slots[number] = slot;
                number
            }
            None => {
                slots.push(slot);
                slots.len() - 1
            }
        }
    }

    fn free_slot(&self, number: usize) -> Slot {
        self.vacant_slots.borrow_mut().push(number);
        std::mem::replace(&mut self.slots.borrow_mut()[number], Slot::Vacant)
    }

    fn push(&self, entry: squeue::Entry, number: usize) {
        let entry = entry.user_data(number as u64);
        loop {
            // SAFETY: the slot with this number keeps the memory and the descriptor of the entry alive until its
            // completion has been taken in.
            let pushed = unsafe { self.uring.borrow_mut().submission().push(&entry) };
            if pushed.is_ok() {
                return;
            }
            // The submission queue is full, so submit now instead of at the end of the event-loop iteration. Linux
            // before 5.13 rejects submissions (EBUSY) while the completion queue overflows, so completions must be
            // reaped too. This can happen if many connections become readable at once.
            let submitted = self.uring.borrow().submit();
            if submitted.is_err() {
                self.reap();
            }
        }
    }

    /// Reads into the block, starting at byte `skip`. Nothing else may use the block meanwhile.
    pub(super) fn read(
        self: &Rc<Self>,
        file: &Rc<OwnedFd>,
        at: u64,
        into: &Rc<Block>,
        skip: usize,
    ) -> RingOp {
        let (start, len) = rest_of(into, skip);
        let entry = opcode::Read::new(types::Fd(file.as_raw_fd()), start, len).offset(at).build();
        self.start_op(entry, file, OpKind::Transfer { _memory: Rc::clone(into) })
    }

    /// Writes the block, starting at byte `skip`.
    pub(super) fn write(
        self: &Rc<Self>,
        file: &Rc<OwnedFd>,
        at: u64,
        from: &Rc<Block>,
        skip: usize,
    ) -> RingOp {
        let (start, len) = rest_of(from, skip);
        let entry =
            opcode::Write::new(types::Fd(file.as_raw_fd()), start.cast_const(), len).offset(at).build();
        self.start_op(entry, file, OpKind::Transfer { _memory: Rc::clone(from) })
    }

    /// Writes the block, starting at byte `skip`, and completes once the data is durable. The kernel uses a single
    /// device write where the device supports it (force unit access), and a write and a flush otherwise.
    pub(super) fn write_durable(
        self: &Rc<Self>,
        file: &Rc<OwnedFd>,
        at: u64,
        from: &Rc<Block>,
        skip: usize,
    ) -> RingOp {
        let (start, len) = rest_of(from, skip);
        let entry = opcode::Write::new(types::Fd(file.as_raw_fd()), start.cast_const(), len).offset(at);
        let entry = entry.rw_flags(libc::RWF_DSYNC).build();
        let write = self.start_op(entry, file, OpKind::DurableWrite { _memory: Rc::clone(from) });
        // Submit at once, because clients wait for this write. At the end of the event-loop iteration, the kernel would
        // delay the write behind the sends queued in the meantime.
        self.submit();
        write
    }

    /// Flushes a file's data, like `fdatasync`.
    pub(super) fn sync(self: &Rc<Self>, file: &Rc<OwnedFd>) -> RingOp {
        let entry = opcode::Fsync::new(types::Fd(file.as_raw_fd()));
        let entry = entry.flags(types::FsyncFlags::DATASYNC).build();
        self.start_op(entry, file, OpKind::Sync)
    }

    /// Flushes a file's data and metadata, like `fsync`.
    pub(super) fn sync_all(self: &Rc<Self>, file: &Rc<OwnedFd>) -> RingOp {
        self.start_op(opcode::Fsync::new(types::Fd(file.as_raw_fd())).build(), file, OpKind::Sync)
    }

    /// Queues a send for the end of the event-loop iteration. Sends as many bytes as the socket accepts, and fails with
    /// `EAGAIN` if the socket is full.
    pub(super) fn send(self: &Rc<Self>, socket: &Rc<OwnedFd>, bytes: Bytes) -> RingOp {
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let entry = opcode::Send::new(types::Fd(socket.as_raw_fd()), bytes.as_ptr(), len);
        let entry = entry.flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).build();
        self.has_sends.set(true);
        self.start_op(entry, socket, OpKind::Send { _bytes: bytes })
    }

    fn start_op(self: &Rc<Self>, entry: squeue::Entry, file: &Rc<OwnedFd>, kind: OpKind) -> RingOp {
        self.flushes.set(self.flushes.get() + usize::from(kind.is_flush()));
        let slot = Slot::Op { result: None, waker: None, is_awaited: true, kind, _file: Rc::clone(file) };
        let number = self.add_slot(slot);
        self.push(entry, number);
        RingOp::new(Rc::clone(self), number)
    }

    /// Starts a multishot receive, and returns its slot. `None` if the kernel doesn't support multishot receives.
    fn receive(&self, socket: &Rc<OwnedFd>, arrivals: &Rc<Arrivals>) -> Option<usize> {
        let pool = self.receive_pool.clone()?;
        let slot = Slot::Receive { arrivals: Rc::clone(arrivals), pool, _socket: Rc::clone(socket) };
        let number = self.add_slot(slot);
        self.push(opcode::RecvMulti::new(types::Fd(socket.as_raw_fd()), receive_pool::GROUP).build(), number);
        Some(number)
    }

    /// Asks the kernel to cancel an operation. The kernel processes entries in order, so a later operation that reuses
    /// the slot isn't cancelled.
    fn cancel(&self, number: usize) {
        self.push(opcode::AsyncCancel::new(number as u64).build(), NO_SLOT);
    }

    /// Reports to `readiness` when one of `events` (poll(2) flags) holds for the socket.
    fn poll(&self, socket: &Rc<OwnedFd>, events: u32, readiness: &Rc<Readiness>) {
        let number =
            self.add_slot(Slot::Poll { readiness: Rc::clone(readiness), _socket: Rc::clone(socket) });
        self.push(opcode::PollAdd::new(types::Fd(socket.as_raw_fd()), events).build(), number);
    }

    #[cfg(test)]
    pub(super) fn can_receive(&self) -> bool {
        self.receive_pool.is_some()
    }

    /// Whether a durable write or a flush is in flight.
    pub(super) fn is_flushing(&self) -> bool {
        self.flushes.get() > 0
    }

    /// Submits the queued entries without waiting, and lets the kernel post finished completions.
    pub(super) fn submit(&self) {
        self.has_sends.set(false);
        let mut uring = self.uring.borrow_mut();
        let (pending, deferred) = {
            let queue = uring.submission();
            (!queue.is_empty(), queue.taskrun())
        };
        if pending || deferred {
            // If the call was interrupted or the kernel is busy, the next event-loop iteration tries again.
            let _ = uring.submit();
        }
    }

    /// Submits the queued sends now, if there are any.
    pub(super) fn submit_sends(&self) {
        if self.has_sends.get() {
            self.submit();
        }
    }

    /// Submits and sleeps until something completes, for at most `timeout`.
    pub(super) fn wait(&self, timeout: Duration) {
        let mut uring = self.uring.borrow_mut();
        if !uring.completion().is_empty() {
            return;
        }
        let time = types::Timespec::from(timeout);
        let args = types::SubmitArgs::new().timespec(&time);
        // ETIME and EINTR need no handling: the caller checks for completions in any case.
        let _ = uring.submitter().submit_with_args(1, &args);
    }

    /// Takes in completions, wakes the tasks that wait for them and returns their number.
    pub(super) fn reap(&self) -> usize {
        let mut count = 0;
        loop {
            let next = self.uring.borrow_mut().completion().next();
            let Some(entry) = next else { return count };
            count += 1;
            match usize::try_from(entry.user_data()).expect("a slot's number") {
                NO_SLOT => {}
                number => self.complete(number, &entry),
            }
        }
    }

    fn complete(&self, number: usize, entry: &cqueue::Entry) {
        let is_last = !cqueue::more(entry.flags());
        self.in_flight.set(self.in_flight.get() - usize::from(is_last));
        let mut slots = self.slots.borrow_mut();
        let mut cancels = false;
        match &mut slots[number] {
            Slot::Op { result, waker, is_awaited, kind, .. } => {
                self.flushes.set(self.flushes.get() - usize::from(kind.is_flush()));
                *result = Some(entry.result());
                waker.take().into_iter().for_each(Waker::wake);
                if *is_awaited {
                    return;
                }
            }
            Slot::Receive { arrivals, pool, .. } => {
                let bytes = usize::try_from(entry.result()).unwrap_or(0);
                let received = cqueue::buffer_select(entry.flags()).map(|id| (pool.take(id, bytes), bytes));
                cancels = arrivals.complete(received, is_last);
            }
            Slot::Poll { readiness, .. } => readiness.complete_poll(),
            Slot::Vacant => unreachable!("an operation ends once"),
        }
        // The slots mustn't stay borrowed, because dropping the resources may close a file.
        drop(slots);
        if is_last {
            drop(self.free_slot(number));
        } else if cancels {
            self.cancel(number);
        }
    }
}

/// Stores `waker` as the task to wake.
fn remember(known: &mut Option<Waker>, waker: &Waker) {
    if !known.as_ref().is_some_and(|known| known.will_wake(waker)) {
        *known = Some(waker.clone());
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        if self.in_flight.get() > 0 {
            // The kernel may still write to the memory of operations that it cancels when the ring is closed, so leak
            // it.
            self.slots.get_mut().drain(..).for_each(std::mem::forget);
        }
    }
}

/// The address and length of the part of a block that starts at byte `skip`.
fn rest_of(block: &Block, skip: usize) -> (*mut u8, u32) {
    assert!(skip < block.len(), "at least one byte");
    let len = u32::try_from(block.len() - skip).expect("a block is below 4 GiB");
    // SAFETY: `skip` lies within the block.
    (unsafe { block.start().add(skip) }, len)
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
