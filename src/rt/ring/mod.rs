//! The shard's queue of I/O operations: file I/O, small messages and socket readiness. Operations are submitted and
//! completions reaped once per event-loop iteration (see `drive`). The backend is an io_uring (`uring`), or epoll and
//! threads where the process may not use io_uring (`epoll`). With both, threads make the durable writes (`file_threads`).
//!
//! glommio's reactor enters the kernel several times for each sleep and accepts only whole buffers that it allocated
//! itself. With io_uring, this ring needs one system call per iteration. It writes from any block of the shard's arena,
//! and is where the shard sleeps.
//!
//! The ring keeps the memory and file descriptor of an operation alive until the kernel has finished with them, even if
//! the future that waits for the operation is dropped.
#![expect(unsafe_code, reason = "submission entries name memory and descriptors; the slots keep both alive")]

mod arrivals;
mod call;
mod epoll;
mod file_threads;
mod op;
mod readiness;
mod receive_pool;
mod uring;

pub(super) use arrivals::Arrivals;
pub(super) use op::RingOp;
pub(super) use readiness::Readiness;

use super::files::Descriptor;
use super::memory::Block;
use super::thread_waker::ThreadWaker;
use bytes::Bytes;
use call::{Buffer, Call, Completion, FileCall, Submission};
use epoll::Epoll;
use file_threads::FileThreads;
use io_uring::{cqueue, opcode, types};
use receive_pool::ReceivePool;
use ringlog_base::Permit;
use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use uring::Uring;

/// The slot number of an entry whose completion needs no handling.
const NO_SLOT: usize = usize::MAX;

/// The file of an operation, and the operation's place among those that its disk may have in progress. The ring keeps both
/// until the kernel has finished, so calls that nobody waits for any more count too.
pub(super) struct Target {
    pub(super) file: Arc<Descriptor>,
    pub(super) _permit: Option<Permit>,
}

/// What an operation does, and what must stay alive meanwhile.
enum OpKind {
    File { _target: Target, _memory: Option<Rc<Block>>, is_flush: bool },
    Send { _socket: Rc<OwnedFd>, _bytes: Bytes },
}

impl OpKind {
    fn is_flush(&self) -> bool {
        matches!(self, OpKind::File { is_flush: true, .. })
    }
}

/// A durable write of up to this size takes hardly longer than the smallest.
const SMALL_COMMIT_BYTES_MAX: usize = 32 << 10;

enum Slot {
    Vacant,
    /// An operation in flight, or a finished one whose result hasn't been taken yet.
    Op {
        result: Option<i32>,
        waker: Option<Waker>,
        /// False if the future that waits for the operation was dropped.
        is_awaited: bool,
        kind: OpKind,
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

enum Backend {
    Uring(Uring),
    Epoll(RefCell<Epoll>),
}

/// One shard's ring.
pub(super) struct Ring {
    backend: Backend,
    files: RefCell<FileThreads>,
    slots: RefCell<Vec<Slot>>,
    vacant_slots: RefCell<Vec<usize>>,
    /// Operations and readiness polls that aren't complete.
    in_flight: Cell<usize>,
    /// Durable writes and flushes that aren't complete.
    flushes: Cell<usize>,
    /// Whether a call on a file has begun since `take_file_calls`.
    has_file_calls: Cell<bool>,
    /// Whether sends were queued since the last `submit`.
    has_sends: Cell<bool>,
    /// Whether a small durable write has begun since `take_small_commit`.
    has_small_commit: Cell<bool>,
}

impl Ring {
    /// Creates a ring on io_uring for the calling thread. Large queues need more locked memory. The file threads wake the
    /// shard with `shard_waker`.
    pub(super) fn on_uring(large_queues: bool, shard_waker: Arc<ThreadWaker>) -> io::Result<Rc<Self>> {
        Ok(Self::on(Backend::Uring(Uring::new(large_queues)?), shard_waker))
    }

    /// Checks that the process can create an io_uring and then lock another `spare_bytes` of memory.
    pub(super) fn check_uring(spare_bytes: usize) -> io::Result<()> {
        Uring::new(false)?.check_locked_memory(spare_bytes)
    }

    /// Creates a ring on epoll and threads.
    pub(super) fn on_epoll(shard_waker: Arc<ThreadWaker>) -> io::Result<Rc<Self>> {
        Ok(Self::on(Backend::Epoll(RefCell::new(Epoll::new()?)), shard_waker))
    }

    fn on(backend: Backend, shard_waker: Arc<ThreadWaker>) -> Rc<Self> {
        Rc::new(Ring {
            backend,
            files: RefCell::new(FileThreads::new(shard_waker)),
            slots: RefCell::default(),
            vacant_slots: RefCell::default(),
            in_flight: Cell::new(0),
            flushes: Cell::new(0),
            has_file_calls: Cell::new(false),
            has_sends: Cell::new(false),
            has_small_commit: Cell::new(false),
        })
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

    fn push(&self, slot: usize, fd: RawFd, call: Call) {
        let submission = Submission { slot, fd, call };
        match (&self.backend, call) {
            (Backend::Epoll(_), Call::File(call)) | (_, Call::File(call @ FileCall::WriteDurable { .. })) => {
                self.files.borrow_mut().begin(Submission { slot, fd, call });
            }
            (Backend::Uring(uring), _) => uring.push(&uring::entry(submission), &|| self.reap()),
            (Backend::Epoll(epoll), _) => epoll.borrow_mut().push(submission),
        }
    }

    /// Reads into the block, starting at byte `skip`. Nothing else may use the block meanwhile.
    pub(super) fn read(self: &Rc<Self>, file: Target, at: u64, into: &Rc<Block>, skip: usize) -> RingOp {
        self.start_file_op(FileCall::Read { at, into: rest_of(into, skip) }, file, Some(into))
    }

    /// Writes the block, starting at byte `skip`.
    pub(super) fn write(self: &Rc<Self>, file: Target, at: u64, from: &Rc<Block>, skip: usize) -> RingOp {
        self.start_file_op(FileCall::Write { at, from: rest_of(from, skip) }, file, Some(from))
    }

    /// Writes the block, starting at byte `skip`, and completes once the data is durable. The kernel uses a single
    /// device write where the device supports it (force unit access), and a write and a flush otherwise.
    pub(super) fn write_durable(
        self: &Rc<Self>,
        file: Target,
        at: u64,
        from: &Rc<Block>,
        skip: usize,
    ) -> RingOp {
        self.has_small_commit.update(|has| has || from.len() <= SMALL_COMMIT_BYTES_MAX);
        self.start_file_op(FileCall::WriteDurable { at, from: rest_of(from, skip) }, file, Some(from))
    }

    /// Flushes a file's data, like `fdatasync`.
    pub(super) fn sync(self: &Rc<Self>, file: Target) -> RingOp {
        self.start_file_op(FileCall::SyncData, file, None)
    }

    /// Flushes a file's data and metadata, like `fsync`.
    pub(super) fn sync_all(self: &Rc<Self>, file: Target) -> RingOp {
        self.start_file_op(FileCall::SyncAll, file, None)
    }

    fn start_file_op(self: &Rc<Self>, call: FileCall, target: Target, memory: Option<&Rc<Block>>) -> RingOp {
        let (fd, is_flush) =
            (target.file.as_raw_fd(), !matches!(call, FileCall::Read { .. } | FileCall::Write { .. }));
        self.has_file_calls.set(true);
        self.start_op(
            Call::File(call),
            fd,
            OpKind::File { _target: target, _memory: memory.cloned(), is_flush },
        )
    }

    /// Queues a send for the end of the event-loop iteration. Sends as many bytes as the socket accepts, and fails with
    /// `EAGAIN` if the socket is full.
    pub(super) fn send(self: &Rc<Self>, socket: &Rc<OwnedFd>, bytes: Bytes) -> RingOp {
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let call = Call::Send(Buffer { start: bytes.as_ptr().cast_mut(), len });
        self.has_sends.set(true);
        self.start_op(call, socket.as_raw_fd(), OpKind::Send { _socket: Rc::clone(socket), _bytes: bytes })
    }

    fn start_op(self: &Rc<Self>, call: Call, fd: RawFd, kind: OpKind) -> RingOp {
        self.flushes.set(self.flushes.get() + usize::from(kind.is_flush()));
        let slot = Slot::Op { result: None, waker: None, is_awaited: true, kind };
        let number = self.add_slot(slot);
        self.push(number, fd, call);
        RingOp::new(Rc::clone(self), number)
    }

    /// Starts a multishot receive, and returns its slot. `None` if the backend doesn't support multishot receives.
    fn receive(&self, socket: &Rc<OwnedFd>, arrivals: &Rc<Arrivals>) -> Option<usize> {
        let Backend::Uring(uring) = &self.backend else { return None };
        let pool = uring.receive_pool.clone()?;
        let slot = Slot::Receive { arrivals: Rc::clone(arrivals), pool, _socket: Rc::clone(socket) };
        let number = self.add_slot(slot);
        let entry = opcode::RecvMulti::new(types::Fd(socket.as_raw_fd()), receive_pool::GROUP).build();
        uring.push(&entry.user_data(number as u64), &|| self.reap());
        Some(number)
    }

    /// Asks the kernel to cancel a multishot receive. The kernel processes entries in order, so a later operation that
    /// reuses the slot isn't cancelled.
    fn cancel(&self, number: usize) {
        if let Backend::Uring(uring) = &self.backend {
            let entry = opcode::AsyncCancel::new(number as u64).build();
            uring.push(&entry.user_data(NO_SLOT as u64), &|| self.reap());
        }
    }

    /// Reports to `readiness` when one of `events` (poll(2) flags) holds for the socket.
    fn poll(&self, socket: &Rc<OwnedFd>, events: u32, readiness: &Rc<Readiness>) {
        let number =
            self.add_slot(Slot::Poll { readiness: Rc::clone(readiness), _socket: Rc::clone(socket) });
        self.push(number, socket.as_raw_fd(), Call::Poll(events));
    }

    #[cfg(test)]
    pub(super) fn can_receive(&self) -> bool {
        matches!(&self.backend, Backend::Uring(uring) if uring.receive_pool.is_some())
    }

    /// Provides threads for the disks. Returns how many calls each disk may have in progress beside its durable writes.
    pub(super) fn share_among_disks(&self, disks: usize) -> usize {
        let with_threads = self.files.borrow_mut().share_among_disks(disks);
        match &self.backend {
            Backend::Uring(uring) => uring.share_among_disks(disks),
            Backend::Epoll(_) => with_threads,
        }
    }

    /// Whether a durable write or a flush is in flight.
    pub(super) fn is_flushing(&self) -> bool {
        self.flushes.get() > 0
    }

    /// Whether a call on a file has begun since the last call. Its thread may need the shard's processor.
    pub(super) fn take_file_calls(&self) -> bool {
        self.has_file_calls.take()
    }

    /// Whether a small durable write has begun since the last call.
    pub(super) fn take_small_commit(&self) -> bool {
        self.has_small_commit.take()
    }

    /// Submits the queued entries without waiting, and lets the kernel post finished completions.
    pub(super) fn submit(&self) {
        self.has_sends.set(false);
        match &self.backend {
            Backend::Uring(uring) => uring.submit(),
            Backend::Epoll(epoll) => epoll.borrow_mut().submit(),
        }
    }

    /// Lets the kernel post the finished completions that `submit` has left behind, up to about 500.
    pub(super) fn post_backlog(&self) {
        if let Backend::Uring(uring) = &self.backend {
            uring.post_backlog();
        }
    }

    /// Submits the queued sends now, if there are any.
    pub(super) fn submit_sends(&self) {
        if self.has_sends.take() {
            match &self.backend {
                Backend::Uring(uring) => uring.submit(),
                Backend::Epoll(epoll) => epoll.borrow_mut().submit_sends(),
            }
        }
    }

    /// Submits and sleeps until something completes, for at most `timeout`. The caller must have armed the shard's
    /// `ThreadWaker`, must poll its eventfd, and must have reaped since.
    pub(super) fn wait(&self, timeout: Duration) {
        match &self.backend {
            Backend::Uring(uring) => uring.wait(timeout, self.is_flushing()),
            Backend::Epoll(epoll) => epoll.borrow_mut().wait(timeout),
        }
    }

    /// Takes in completions, wakes the tasks that wait for them and returns their number.
    pub(super) fn reap(&self) -> usize {
        let mut count = 0;
        loop {
            let next = self.files.borrow_mut().next_completion().or_else(|| match &self.backend {
                Backend::Uring(uring) => uring.next_completion(),
                Backend::Epoll(epoll) => epoll.borrow_mut().next_completion(),
            });
            let Some(completion) = next else { return count };
            count += 1;
            if completion.slot != NO_SLOT {
                self.complete(completion);
            }
        }
    }

    fn complete(&self, completion: Completion) {
        let number = completion.slot;
        let is_last = !cqueue::more(completion.flags);
        self.in_flight.set(self.in_flight.get() - usize::from(is_last));
        let mut slots = self.slots.borrow_mut();
        let mut cancels = false;
        match &mut slots[number] {
            Slot::Op { result, waker, is_awaited, kind, .. } => {
                self.flushes.set(self.flushes.get() - usize::from(kind.is_flush()));
                *result = Some(completion.result);
                waker.take().into_iter().for_each(Waker::wake);
                if *is_awaited {
                    return;
                }
            }
            Slot::Receive { arrivals, pool, .. } => {
                let bytes = usize::try_from(completion.result).unwrap_or(0);
                let received =
                    cqueue::buffer_select(completion.flags).map(|id| (pool.take(id, bytes), bytes));
                cancels = arrivals.complete(received, is_last);
            }
            Slot::Poll { readiness, .. } => readiness.complete_poll(),
            Slot::Vacant => unreachable!("an operation ends once"),
        }
        // The slots mustn't stay borrowed, because dropping the resources may wake tasks.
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
            // The kernel or a thread may still use the memory and the descriptors of operations when the ring is
            // closed, so leak both.
            self.slots.get_mut().drain(..).for_each(std::mem::forget);
        }
    }
}

/// The part of a block that starts at byte `skip`.
fn rest_of(block: &Block, skip: usize) -> Buffer {
    assert!(skip < block.len(), "at least one byte");
    let len = u32::try_from(block.len() - skip).expect("a block is below 4 GiB");
    // SAFETY: `skip` lies within the block.
    Buffer { start: unsafe { block.start().add(skip) }, len }
}
