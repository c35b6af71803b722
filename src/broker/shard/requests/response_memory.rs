//! Limits the memory that a shard's responses take until clients have received them.
//!
//! A response holds slices of the tail cache, blocks that were read from a file, or the metadata of thousands of
//! topics. A client that sends requests and doesn't read the responses could make the shard hold more and more memory.
//! So responses have a budget. When it is used up, requests wait in a queue, and a fetch gets no more than what is
//! left. The runtime closes connections that don't receive their responses, and does so sooner while memory is short.
//!
//! A Produce request doesn't wait if its client has received all earlier responses, because its response is small.

use super::request_memory::Accounts;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// This fraction (1/3) of the budget is kept from fetches.
const KEPT_SHARE: usize = 3;

/// The budget, and the requests that wait for it. Clones share the same budget.
#[derive(Clone, Debug)]
pub(super) struct ResponseMemory(Rc<Inner>);

#[derive(Debug)]
struct Inner {
    max: usize,
    used: Cell<usize>,
    accounts: Accounts,
    queue: RefCell<VecDeque<Rc<Waiter>>>,
}

/// A request in the queue.
#[derive(Debug, Default)]
struct Waiter {
    granted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl ResponseMemory {
    /// A budget of `max` bytes.
    pub(super) fn new(max: usize) -> Self {
        let accounts = Accounts::new(max);
        ResponseMemory(Rc::new(Inner { max, used: Cell::new(0), accounts, queue: RefCell::default() }))
    }

    /// Bytes that are in use or reserved.
    pub(super) fn used(&self) -> usize {
        self.0.used.get()
    }

    fn left(&self) -> usize {
        self.0.max.saturating_sub(self.used().saturating_sub(self.0.accounts.excess()))
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.left() == 0
    }

    /// The parts of the memory in use that belong to large requests.
    pub(super) fn accounts(&self) -> &Accounts {
        &self.0.accounts
    }

    /// The free memory that fetches may take. The rest is kept for small requests, which would otherwise wait for the
    /// disk reads and the slow clients of large fetches.
    pub(super) fn left_for_fetches(&self) -> usize {
        self.left().saturating_sub(self.0.max / KEPT_SHARE)
    }

    /// The maximum size of the next response: a quarter of the memory that is left for fetches, so that a large
    /// response doesn't block others. In a shortage, each response still gets a little.
    pub(super) fn response_bytes_max(&self) -> usize {
        (self.left_for_fetches() / 4).max(self.left() / 64).max(1)
    }

    /// Reserves memory. The last request that was admitted may exceed the budget.
    pub(super) fn reserve(&self, bytes: usize) {
        self.0.used.set(self.used() + bytes);
    }

    /// Releases reserved memory.
    pub(super) fn release(&self, bytes: usize) {
        self.0.used.set(self.used().checked_sub(bytes).expect("only reserved memory is released"));
        self.grant_first();
    }

    /// Waits until there is memory. The caller calls `admit_next` as soon as its request has started.
    pub(super) async fn wait_for_room(&self) {
        if self.left() > 0 && self.0.queue.borrow().is_empty() {
            return;
        }
        let waiter = Rc::new(Waiter::default());
        self.0.queue.borrow_mut().push_back(waiter.clone());
        let guard = QueueGuard { memory: self, waiter, used: Cell::new(false) };
        poll_fn(|context| {
            if guard.waiter.granted.get() {
                guard.used.set(true);
                return Poll::Ready(());
            }
            *guard.waiter.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Admits the next request in the queue if there still is memory.
    pub(super) fn admit_next(&self) {
        self.grant_first();
    }

    /// Admits one request at a time, because its memory is known only after it has started.
    fn grant_first(&self) {
        if self.left() == 0 {
            return;
        }
        let queue = self.0.queue.borrow();
        if let Some(first) = queue.front()
            && !first.granted.replace(true)
            && let Some(waker) = first.waker.take()
        {
            waker.wake();
        }
    }
}

/// A guard that removes a request from the queue when dropped. If the request wasn't admitted or hasn't started, the
/// next request is admitted.
struct QueueGuard<'a> {
    memory: &'a ResponseMemory,
    waiter: Rc<Waiter>,
    used: Cell<bool>,
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        self.memory.0.queue.borrow_mut().retain(|waiter| !Rc::ptr_eq(waiter, &self.waiter));
        if !self.used.get() {
            self.memory.grant_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};
    use std::pin::pin;

    #[test]
    fn requests_wait_in_order_while_the_budget_is_spent() {
        let memory = ResponseMemory::new(100);
        block_on(async {
            memory.wait_for_room().await;
            memory.reserve(150);
            assert_eq!((memory.used(), memory.left()), (150, 0), "the last one may exceed it");
            assert_eq!((memory.response_bytes_max(), ResponseMemory::new(120).response_bytes_max()), (1, 20));
            let (mut first, mut second) = (pin!(memory.wait_for_room()), pin!(memory.wait_for_room()));
            assert!(poll_once(&mut first).await.is_none() && poll_once(&mut second).await.is_none());
            memory.release(50);
            assert!(poll_once(&mut first).await.is_none(), "none is left yet");
            memory.release(50);
            assert!(poll_once(&mut second).await.is_none(), "the first goes first");
            assert!(poll_once(&mut first).await.is_some());
            memory.reserve(50);
            memory.admit_next();
            assert!(poll_once(&mut second).await.is_none(), "the first took what was left");
            memory.release(100);
            assert!(poll_once(&mut second).await.is_some());
        });
    }

    #[test]
    fn many_large_fetches_leave_room_for_small_requests() {
        let memory = ResponseMemory::new(24 << 20);
        // Each response also has 80 KiB for the fields of 2,000 partitions.
        (0..40).for_each(|_| memory.reserve(memory.response_bytes_max() + (80 << 10)));
        assert!(!memory.is_exhausted());
    }

    #[test]
    fn a_request_that_leaves_the_line_makes_room_for_the_next() {
        let memory = ResponseMemory::new(10);
        memory.reserve(10);
        block_on(async {
            let mut leaving = Box::pin(memory.wait_for_room());
            let mut staying = pin!(memory.wait_for_room());
            assert!(poll_once(&mut leaving).await.is_none() && poll_once(&mut staying).await.is_none());
            memory.release(10);
            drop(leaving);
            assert!(poll_once(&mut staying).await.is_some());
        });
    }
}
