//! A queue of jobs for a limited number of tasks of one shard.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

/// Counts the workers, which exist only while there are jobs.
#[derive(Debug)]
pub struct WorkQueue<T> {
    jobs: RefCell<VecDeque<T>>,
    unstarted_workers: Cell<usize>,
}

impl<T> WorkQueue<T> {
    #[must_use]
    pub fn new(workers_max: usize) -> Self {
        WorkQueue { jobs: RefCell::default(), unstarted_workers: Cell::new(workers_max) }
    }

    /// Adds a job, and calls `start_worker` unless all workers run. A worker calls `pop` until it gets `None`.
    pub fn push(&self, job: T, start_worker: impl FnOnce()) {
        self.jobs.borrow_mut().push_back(job);
        if let Some(left) = self.unstarted_workers.get().checked_sub(1) {
            self.unstarted_workers.set(left);
            start_worker();
        }
    }

    /// The oldest job. After `None` the calling worker counts as ended.
    pub fn pop(&self) -> Option<T> {
        let job = self.jobs.borrow_mut().pop_front();
        self.unstarted_workers.update(|count| count + usize::from(job.is_none()));
        job
    }
}
