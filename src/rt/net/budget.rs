//! The receive budget of one shard: bounds the bytes that peers can make it hold.
//!
//! A frame takes its share of the budget once its beginning has arrived (`beginnings`), and returns the share when the
//! last reader of its bytes has dropped them. If too little is left, the frame waits in a queue, for a limited time.
//!
//! A large frame would take most of the budget or not fit at all. It takes its share from a pool that all shards have in
//! common, and waits in a queue of its own, so it never holds up ordinary frames.

use crate::local::AutoResetEvent;
use ringlog_base::memory::Pool;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A shard's memory limit for received frames, with the queues of frames that wait for memory.
pub(super) struct ReceiveBudget {
    bytes_max: usize,
    used_bytes: Cell<usize>,
    large_frames: Arc<Pool>,
    /// The waiting requests for ordinary frames, and those for large frames.
    queues: [RefCell<VecDeque<Rc<WaitingRequest>>>; 2],
}

/// A queued request for a share of the budget.
struct WaitingRequest {
    bytes: usize,
    /// When the request expires, on the shard's clock.
    deadline: Duration,
    state: Cell<RequestState>,
    state_changed: AutoResetEvent,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestState {
    Waiting,
    Granted,
    Expired,
    /// The bytes were claimed, or the request was dropped.
    Done,
}

impl ReceiveBudget {
    pub(super) fn new(bytes_max: usize, large_frames: Arc<Pool>) -> Self {
        ReceiveBudget { bytes_max, used_bytes: Cell::new(0), large_frames, queues: Default::default() }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Whether any request is waiting. Buffers whose readers are gone are then reclaimed sooner.
    pub(super) fn has_waiters(&self) -> bool {
        self.queues.iter().any(|queue| !queue.borrow().is_empty())
    }

    fn is_large(&self, bytes: usize) -> bool {
        bytes > self.bytes_max / 2
    }

    fn try_take(&self, bytes: usize) -> bool {
        if self.is_large(bytes) {
            return self.large_frames.try_take(bytes);
        }
        let fits = self.used_bytes.get() + bytes <= self.bytes_max;
        if fits {
            self.used_bytes.set(self.used_bytes.get() + bytes);
        }
        fits
    }

    fn queue(&self, bytes: usize) -> &RefCell<VecDeque<Rc<WaitingRequest>>> {
        &self.queues[usize::from(self.is_large(bytes))]
    }

    /// Reserves memory for one frame, if enough is free and no earlier request waits.
    pub(super) fn try_acquire(&self, bytes: usize) -> bool {
        self.queue(bytes).borrow().is_empty() && self.try_take(bytes)
    }

    /// Reserves memory for one frame, after all earlier requests. Returns false if that isn't possible before
    /// `deadline`, and at once if the frame can never fit.
    pub(super) async fn acquire(&self, bytes: usize, deadline: Duration) -> bool {
        if self.try_acquire(bytes) {
            return true;
        }
        if self.is_large(bytes) && bytes > self.large_frames.limit() {
            return false;
        }
        let (state, state_changed) = (Cell::new(RequestState::Waiting), AutoResetEvent::default());
        let request = Rc::new(WaitingRequest { bytes, deadline, state, state_changed });
        self.queue(bytes).borrow_mut().push_back(Rc::clone(&request));
        let guard = RequestGuard { budget: self, request };
        loop {
            guard.request.state_changed.wait().await;
            match guard.request.state.get() {
                RequestState::Granted => {
                    guard.request.state.set(RequestState::Done);
                    return true;
                }
                RequestState::Waiting => {}
                RequestState::Expired | RequestState::Done => return false,
            }
        }
    }

    /// Releases the memory reserved for one frame, and grants waiting requests.
    pub(super) fn release(&self, bytes: usize) {
        if self.is_large(bytes) {
            self.large_frames.resize(bytes, 0);
        } else {
            self.used_bytes
                .set(self.used_bytes.get().checked_sub(bytes).expect("only taken bytes are returned"));
        }
        self.grant_waiting();
    }

    /// Fails the waiting requests whose deadline has passed.
    pub(super) fn expire(&self, now: Duration) {
        for queue in &self.queues {
            for request in queue.borrow().iter().filter(|request| request.deadline <= now) {
                if request.state.get() == RequestState::Waiting {
                    request.state.set(RequestState::Expired);
                    request.state_changed.set();
                }
            }
        }
        self.grant_waiting();
    }

    /// Grants the waiting requests of each queue in order, as far as they fit.
    fn grant_waiting(&self) {
        for queue in &self.queues {
            let mut queue = queue.borrow_mut();
            while let Some(first) = queue.front() {
                if first.state.get() == RequestState::Waiting {
                    if !self.try_take(first.bytes) {
                        break;
                    }
                    first.state.set(RequestState::Granted);
                    first.state_changed.set();
                }
                queue.pop_front();
            }
        }
    }
}

/// Removes a request from its queue when dropped. Bytes that were granted but not claimed are returned.
struct RequestGuard<'a> {
    budget: &'a ReceiveBudget,
    request: Rc<WaitingRequest>,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        match self.request.state.replace(RequestState::Done) {
            RequestState::Granted => self.budget.release(self.request.bytes),
            RequestState::Waiting => self.budget.grant_waiting(),
            RequestState::Expired | RequestState::Done => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Pool, ReceiveBudget};
    use futures_lite::future::{block_on, poll_once, zip};
    use std::pin::pin;
    use std::time::Duration;

    const LATER: Duration = Duration::from_secs(10);

    /// A budget of 100 bytes, of which 90 are taken.
    fn nearly_spent() -> ReceiveBudget {
        let budget = ReceiveBudget::new(100, Pool::new(0));
        assert!(budget.try_take(45) && budget.try_take(45));
        budget
    }

    #[test]
    fn waiting_requests_are_granted_in_order_as_bytes_are_released() {
        let budget = nearly_spent();
        block_on(async {
            let (mut first, mut second) = (pin!(budget.acquire(50, LATER)), pin!(budget.acquire(5, LATER)));
            assert!(poll_once(&mut first).await.is_none());
            assert!(poll_once(&mut second).await.is_none(), "5 would fit, but 50 was requested before");
            budget.release(45);
            assert_eq!(zip(first, second).await, (true, true));
        });
        assert_eq!(budget.used_bytes(), 100);
    }

    #[test]
    fn an_expired_request_lets_the_next_one_be_granted() {
        let budget = nearly_spent();
        block_on(async {
            let mut first = pin!(budget.acquire(50, Duration::from_secs(1)));
            let mut second = pin!(budget.acquire(10, LATER));
            assert!(poll_once(&mut first).await.is_none() && poll_once(&mut second).await.is_none());
            budget.expire(Duration::from_secs(2));
            assert_eq!(zip(first, second).await, (false, true));
            assert!(!budget.acquire(101, LATER).await, "more than the whole budget");
        });
    }

    #[test]
    fn a_dropped_request_releases_its_grant() {
        let budget = nearly_spent();
        {
            let mut waiting = Box::pin(budget.acquire(20, LATER));
            assert!(block_on(poll_once(&mut waiting)).is_none());
            budget.release(45);
            assert_eq!(budget.used_bytes(), 65);
        }
        assert_eq!(budget.used_bytes(), 45);
    }

    #[test]
    fn large_frames_of_all_shards_take_turns_and_hold_up_no_other_frame() {
        let pool = Pool::new(1000);
        let (one, other) = (ReceiveBudget::new(100, pool.clone()), ReceiveBudget::new(100, pool.clone()));
        block_on(async {
            assert!(one.acquire(1000, LATER).await);
            let mut large = pin!(other.acquire(600, LATER));
            assert!(poll_once(&mut large).await.is_none());
            assert!(one.acquire(50, LATER).await && other.acquire(50, LATER).await);
            one.release(1000);
            other.expire(Duration::ZERO);
            assert!(large.await);
        });
        assert_eq!((pool.used(), other.used_bytes()), (600, 50));
    }
}
