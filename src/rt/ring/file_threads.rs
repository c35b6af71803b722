//! The threads that make a shard's durable writes, and without io_uring all its calls on files. Each makes one call at a time.
//! They start on demand, run on the processors of their shard, and end with the shard.
//!
//! A durable write through io_uring is completed by a kernel worker on the processor that takes the disk's interrupt. If that
//! processor is busy, the worker waits for milliseconds. A thread that blocks in the write is woken by the interrupt itself.

use super::call::{Completion, FileCall, Submission, result_of};
use crate::clock::take_short_slices;
use crate::thread_waker::ThreadWaker;
use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// With this many calls in progress, further calls wait, except for durable writes.
const CALLS_MAX: usize = 16;

/// The threads beyond `CALLS_MAX` are for durable writes. Clients wait for these writes, which must not queue behind
/// reads, sorting or the flushes of many files.
const THREADS_MAX: usize = CALLS_MAX + 4;

/// The threads only make system calls.
const STACK_BYTES: usize = 256 * 1024;

type Job = Submission<FileCall>;

pub(super) struct FileThreads {
    shard_waker: Arc<ThreadWaker>,
    /// The threads that several disks may have beyond the limits above.
    extra_threads: usize,
    /// The channel to each thread.
    threads: Vec<SyncSender<Job>>,
    /// The threads without a job. The last one is used first, because its memory is still in the processor's cache.
    idle: Vec<usize>,
    waiting_durable: VecDeque<Job>,
    waiting_others: VecDeque<Job>,
    /// Completions, each with the number of its thread.
    results: Receiver<(usize, Completion)>,
    result_sender: SyncSender<(usize, Completion)>,
    /// The completions of calls that the shard has made itself.
    own_results: VecDeque<Completion>,
}

impl FileThreads {
    pub(super) fn new(shard_waker: Arc<ThreadWaker>) -> Self {
        let (result_sender, results) = sync_channel(THREADS_MAX);
        FileThreads {
            shard_waker,
            extra_threads: 0,
            threads: Vec::new(),
            idle: Vec::new(),
            waiting_durable: VecDeque::new(),
            waiting_others: VecDeque::new(),
            results,
            result_sender,
            own_results: VecDeque::new(),
        }
    }

    /// Leaves the usual number of threads even if all other disks hang. Returns the limit that the caller has to set for each
    /// disk. A journal has fewer durable writes in progress than that.
    pub(super) fn share_among_disks(&mut self, disks: usize) -> usize {
        self.extra_threads = 2 * CALLS_MAX * (disks - 1);
        (self.result_sender, self.results) = sync_channel(THREADS_MAX + self.extra_threads);
        CALLS_MAX
    }

    /// Hands a call to a thread as soon as one is free. If the process may not start even one thread, the shard makes
    /// the call itself.
    pub(super) fn begin(&mut self, job: Job) {
        if self.threads.is_empty() && !self.start_thread() {
            return self.own_results.push_back(perform(job));
        }
        match job.call {
            FileCall::WriteDurable { .. } => self.waiting_durable.push_back(job),
            _ => self.waiting_others.push_back(job),
        }
        self.dispatch();
    }

    pub(super) fn next_completion(&mut self) -> Option<Completion> {
        if self.idle.len() == self.threads.len() || !self.own_results.is_empty() {
            return self.own_results.pop_front();
        }
        let (thread, completion) = self.results.try_recv().ok()?;
        self.idle.push(thread);
        self.dispatch();
        Some(completion)
    }

    fn dispatch(&mut self) {
        loop {
            let busy = self.threads.len() - self.idle.len();
            let may_begin = (!self.waiting_durable.is_empty() && busy < THREADS_MAX + self.extra_threads)
                || (!self.waiting_others.is_empty() && busy < CALLS_MAX + self.extra_threads);
            if !may_begin || (self.idle.is_empty() && !self.start_thread()) {
                return;
            }
            let job = self.waiting_durable.pop_front().or_else(|| self.waiting_others.pop_front());
            let (thread, job) = self.idle.pop().zip(job).expect("a thread and a job were checked");
            self.threads[thread].try_send(job).expect("an idle thread has room for a job");
        }
    }

    /// Adds an idle thread. Returns false if the process has reached its limit on threads.
    fn start_thread(&mut self) -> bool {
        let (sender, jobs) = sync_channel::<Job>(1);
        let (number, results) = (self.threads.len(), self.result_sender.clone());
        let shard_waker = Arc::clone(&self.shard_waker);
        let work = move || {
            take_short_slices();
            for job in jobs {
                // Sending fails only if the shard has ended.
                let _ = results.send((number, perform(job)));
                shard_waker.wake();
            }
        };
        let thread = std::thread::Builder::new().name("files".to_owned()).stack_size(STACK_BYTES);
        let has_started = thread.spawn(work).is_ok();
        if has_started {
            self.threads.push(sender);
            self.idle.push(number);
        }
        has_started
    }
}

fn perform(Submission { slot, fd, call }: Job) -> Completion {
    loop {
        let result = system_call(fd, call);
        if result != -libc::EINTR {
            return Completion::new(slot, result);
        }
    }
}

fn system_call(fd: RawFd, call: FileCall) -> i32 {
    // SAFETY: the slot of the call keeps the descriptor open and the buffer alive until the shard has taken in the
    // completion. A ring that is dropped earlier leaks its slots. Nothing else uses the buffer of a read meanwhile.
    let result = result_of(unsafe {
        match call {
            FileCall::Read { at, into } => {
                libc::pread(fd, into.start.cast(), into.len as usize, at.cast_signed())
            }
            FileCall::Write { at, from } => {
                libc::pwrite(fd, from.start.cast(), from.len as usize, at.cast_signed())
            }
            FileCall::WriteDurable { at, from } => {
                let part = libc::iovec { iov_base: from.start.cast(), iov_len: from.len as usize };
                libc::pwritev2(fd, &raw const part, 1, at.cast_signed(), libc::RWF_DSYNC)
            }
            FileCall::SyncData => libc::fdatasync(fd) as isize,
            FileCall::SyncAll => libc::fsync(fd) as isize,
        }
    });
    match (call, -result) {
        // Linux before 4.7 lacks `RWF_DSYNC`, and a sandbox may refuse it.
        (FileCall::WriteDurable { at, from }, libc::EOPNOTSUPP | libc::ENOSYS) => {
            let written = system_call(fd, FileCall::Write { at, from });
            let flushed = if written < 0 { written } else { system_call(fd, FileCall::SyncData) };
            if flushed < 0 { flushed } else { written }
        }
        _ => result,
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the tests use a file without a shard"
)]
mod tests {
    use super::*;
    use crate::ring::call::Buffer;
    use crate::testing::{Scratch, forbid};
    use ringlog_base::Order;
    use std::os::fd::AsRawFd;

    fn wait(threads: &mut FileThreads) -> Completion {
        std::iter::repeat_with(|| (std::thread::yield_now(), threads.next_completion()).1)
            .flatten()
            .next()
            .unwrap()
    }

    fn durable_write(slot: usize, fd: RawFd) -> Job {
        let from = Buffer { start: b"data".as_ptr().cast_mut(), len: 4 };
        Submission { slot, fd, call: FileCall::WriteDurable { at: 2, from } }
    }

    #[test]
    fn a_durable_write_does_not_wait_behind_other_calls() {
        let mut threads = FileThreads::new(Arc::new(ThreadWaker::new().unwrap()));
        for slot in 0..100 {
            threads.begin(Submission { slot, fd: -1, call: FileCall::SyncData });
        }
        assert!(threads.own_results.is_empty(), "the shard has made no call itself");
        assert_eq!((threads.threads.len(), threads.waiting_others.len()), (CALLS_MAX, 100 - CALLS_MAX));
        (100..110).for_each(|slot| threads.begin(durable_write(slot, -1)));
        assert!(threads.own_results.is_empty(), "the shard has made no durable write itself");
        assert_eq!((threads.threads.len(), threads.waiting_durable.len()), (THREADS_MAX, 6));
        let mut completed: Vec<_> =
            (0..110).map(|_| wait(&mut threads)).map(|it| (it.slot, it.result)).collect();
        completed.order();
        assert_eq!(completed, (0..110).map(|slot| (slot, -libc::EBADF)).collect::<Vec<_>>());
    }

    #[test]
    fn a_durable_write_is_flushed_separately_where_the_flag_is_refused() {
        let scratch = Scratch::new("threads-without-flag");
        let path = scratch.0.join("file");
        let file = std::fs::File::create(&path).unwrap();
        let write = move || {
            forbid(libc::SYS_pwritev2, libc::SYS_pwritev2, libc::ENOSYS);
            assert_eq!(perform(durable_write(0, file.as_raw_fd())).result, 4);
            forbid(libc::SYS_fdatasync, libc::SYS_fdatasync, libc::EIO);
            assert_eq!(perform(durable_write(0, file.as_raw_fd())).result, -libc::EIO);
        };
        std::thread::spawn(write).join().unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"\0\0data");
    }
}
