//! Helper threads for a shard's calls that may block. One thread handles directory operations, and opens and closes
//! files. A second thread is started on demand for CPU-heavy work. Each DNS lookup has its own thread, because a lookup
//! may take arbitrarily long.

use super::clock::lower_priority;
use super::thread_waker::ThreadWaker;
use ringlog_base::SortedMap;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Poll, Waker};

type Job = Box<dyn FnOnce() + Send>;
/// Takes jobs for a helper thread from any thread.
pub(super) type JobQueue = Sender<Job>;
type CallResult = Box<dyn Any + Send>;

/// A shard's handle on one helper thread. The thread starts with the first call and ends with the shard.
pub(super) struct BlockingThread {
    thread_name: &'static str,
    has_low_priority: bool,
    /// Wakes the shard when a call has finished.
    shard_waker: Arc<ThreadWaker>,
    jobs: RefCell<Option<Sender<Job>>>,
    results: Receiver<(u64, CallResult)>,
    result_sender: Sender<(u64, CallResult)>,
    /// The calls in progress, by call number.
    pending: RefCell<SortedMap<u64, PendingCall>>,
    /// The number of results that are still to come. It saves each event-loop iteration a look at each helper's channel.
    expected: Cell<usize>,
    next_call: Cell<u64>,
}

#[derive(Default)]
struct PendingCall {
    result: Option<CallResult>,
    waker: Option<Waker>,
}

impl BlockingThread {
    pub(super) fn new(thread_name: &'static str, shard_waker: Arc<ThreadWaker>) -> Self {
        let (result_sender, results) = channel();
        BlockingThread {
            thread_name,
            has_low_priority: false,
            shard_waker,
            jobs: RefCell::default(),
            results,
            result_sender,
            pending: RefCell::default(),
            expected: Cell::new(0),
            next_call: Cell::new(0),
        }
    }

    /// Creates a helper thread for CPU-heavy work. It shares a processor with the shard, so it runs at a lower
    /// priority.
    pub(super) fn with_low_priority(thread_name: &'static str, shard_waker: Arc<ThreadWaker>) -> Self {
        BlockingThread { has_low_priority: true, ..Self::new(thread_name, shard_waker) }
    }

    /// Runs `work` on the helper thread, after all jobs queued before it, and returns its result.
    pub(super) async fn run<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        self.run_by(work, |job| self.queue(job)).await
    }

    /// Runs `work` on a new thread, so that it neither waits for other jobs nor delays them.
    pub(super) async fn run_apart<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        let (name, has_low_priority) = (self.thread_name, self.has_low_priority);
        // The helper thread starts the new thread, because mapping a stack can block. The new thread ends after the
        // job, when the only sender of its channel is dropped.
        let start = |job| self.queue(Box::new(move || drop(start_thread(name, has_low_priority).send(job))));
        self.run_by(work, start).await
    }

    async fn run_by<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
        start: impl FnOnce(Job),
    ) -> R {
        self.wait_for_answer(|answer| start(Box::new(move || answer(work())))).await
    }

    /// Gives `start` a function that any thread may call, and waits for the function's argument.
    pub(super) async fn wait_for_answer<R: Send + 'static>(
        &self,
        start: impl FnOnce(Box<dyn FnOnce(R) + Send>),
    ) -> R {
        let number = self.next_call.replace(self.next_call.get() + 1);
        let (results, shard_waker) = (self.result_sender.clone(), Arc::clone(&self.shard_waker));
        self.pending.borrow_mut().insert(number, PendingCall::default());
        self.expected.update(|count| count + 1);
        let guard = PendingCallGuard { thread: self, number };
        start(Box::new(move |result| {
            // Sending fails only if the shard has ended.
            let _ = results.send((number, Box::new(result)));
            shard_waker.wake();
        }));
        let result = poll_fn(|context| {
            let mut pending = self.pending.borrow_mut();
            let call = pending.get_mut(&number).expect("the entry exists until this future ends");
            match call.result.take() {
                Some(result) => Poll::Ready(result),
                None => {
                    call.waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await;
        drop(guard);
        *result.downcast().expect("the result has the type that `work` returns")
    }

    /// Queues a job on the helper thread without waiting for it.
    pub(super) fn queue(&self, job: Job) {
        // Sending fails only if the helper thread panicked, which aborts the process.
        let _ = self.job_queue().send(job);
    }

    /// The helper thread lives for as long as the returned queue does.
    pub(super) fn job_queue(&self) -> JobQueue {
        let mut jobs = self.jobs.borrow_mut();
        jobs.get_or_insert_with(|| start_thread(self.thread_name, self.has_low_priority)).clone()
    }

    /// Delivers finished calls to the tasks that wait for them; true if there were any.
    pub(super) fn deliver_results(&self) -> bool {
        let mut any = false;
        for (number, result) in self.results.try_iter().take(self.expected.get()) {
            any = true;
            self.expected.update(|count| count - 1);
            let mut pending = self.pending.borrow_mut();
            // The entry is gone if the waiting task was dropped.
            if let Some(call) = pending.get_mut(&number) {
                call.result = Some(result);
                if let Some(waker) = call.waker.take() {
                    waker.wake();
                }
            }
        }
        any
    }
}

/// Removes a call's entry when its future ends or is dropped.
struct PendingCallGuard<'a> {
    thread: &'a BlockingThread,
    number: u64,
}

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        self.thread.pending.borrow_mut().remove(&self.number);
    }
}

/// Takes the jobs for which no thread can be started any more, because the process has reached its limit on threads.
static SPARE_THREAD: OnceLock<Option<JobQueue>> = OnceLock::new();

/// Call this before the shards start.
pub(super) fn start_spare_thread() {
    SPARE_THREAD.get_or_init(|| try_start_thread("spare", false));
}

fn start_thread(name: &str, has_low_priority: bool) -> JobQueue {
    let started = try_start_thread(name, has_low_priority);
    started
        .or_else(|| SPARE_THREAD.get()?.clone())
        .expect("a process without its spare thread has no shards either")
}

fn try_start_thread(name: &str, has_low_priority: bool) -> Option<JobQueue> {
    let (sender, jobs) = channel::<Job>();
    let run = move || {
        if has_low_priority {
            lower_priority();
        }
        jobs.into_iter().for_each(|job| job());
    };
    super::spawn_helper(name, run).ok().map(|()| sender)
}
