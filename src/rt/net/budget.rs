//! The receive budget of one shard: bounds the bytes that peers can make it hold.
//!
//! An incomplete frame takes its share of the budget before a buffer is allocated for it, and returns it when the last
//! reader of its bytes has dropped them. If too little is left, the frame waits in a queue, for a limited time. There
//! are two queues, because starting a frame costs a peer next to nothing: frames that have only begun may use only
//! three quarters of the budget, and never go before frames that are further along.

use crate::local::AutoResetEvent;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The progress of a frame, which decides how much of the budget it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameStage {
    /// Only the first bytes have arrived.
    Started = 0,
    /// The peer has filled the share taken for the first bytes.
    Continued = 1,
}

/// A shard's receive budget, with one queue of waiting frames for each `FrameStage`.
pub(super) struct ReceiveBudget {
    bytes_max: usize,
    used_bytes: Cell<usize>,
    /// Waiting requests, by `FrameStage`.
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
    pub(super) fn new(bytes_max: usize) -> Self {
        ReceiveBudget { bytes_max, used_bytes: Cell::new(0), queues: Default::default() }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Whether any request is waiting. Buffers whose readers are gone are then reclaimed sooner.
    pub(super) fn has_waiters(&self) -> bool {
        self.queues.iter().any(|queue| !queue.borrow().is_empty())
    }

    fn limit(&self, stage: FrameStage) -> usize {
        match stage {
            FrameStage::Started => self.bytes_max / 4 * 3,
            FrameStage::Continued => self.bytes_max,
        }
    }

    fn fits(&self, bytes: usize, stage: FrameStage) -> bool {
        self.used_bytes.get() + bytes <= self.limit(stage)
    }

    /// Takes `bytes` from the budget if they are available and no waiting request has precedence.
    pub(super) fn try_acquire(&self, bytes: usize, stage: FrameStage) -> bool {
        let queues_before = &self.queues[stage as usize..];
        let is_free = queues_before.iter().all(|queue| queue.borrow().is_empty()) && self.fits(bytes, stage);
        if is_free {
            self.used_bytes.set(self.used_bytes.get() + bytes);
        }
        is_free
    }

    /// Takes `bytes`, after all earlier requests. Returns false if that isn't possible before `deadline`, and at once
    /// if `bytes` exceeds what `stage` may ever use.
    pub(super) async fn acquire(&self, bytes: usize, stage: FrameStage, deadline: Duration) -> bool {
        if self.try_acquire(bytes, stage) {
            return true;
        }
        if bytes > self.limit(stage) {
            return false;
        }
        let (state, state_changed) = (Cell::new(RequestState::Waiting), AutoResetEvent::default());
        let request = Rc::new(WaitingRequest { bytes, deadline, state, state_changed });
        self.queues[stage as usize].borrow_mut().push_back(Rc::clone(&request));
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

    /// Returns `bytes` to the budget, and grants the waiting requests that now fit.
    pub(super) fn release(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get().checked_sub(bytes).expect("only taken bytes are returned"));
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

    fn grant_waiting(&self) {
        if self.grant_queue(FrameStage::Continued) {
            self.grant_queue(FrameStage::Started);
        }
    }

    /// Grants waiting requests in order, as far as they fit; true if the queue is empty afterwards.
    fn grant_queue(&self, stage: FrameStage) -> bool {
        let mut queue = self.queues[stage as usize].borrow_mut();
        while let Some(first) = queue.front() {
            if first.state.get() == RequestState::Waiting {
                if !self.fits(first.bytes, stage) {
                    return false;
                }
                self.used_bytes.set(self.used_bytes.get() + first.bytes);
                first.state.set(RequestState::Granted);
                first.state_changed.set();
            }
            queue.pop_front();
        }
        true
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
    use super::{FrameStage, ReceiveBudget};
    use futures_lite::future::{block_on, poll_once, zip};
    use std::pin::pin;
    use std::time::Duration;

    const LATER: Duration = Duration::from_secs(10);

    #[test]
    fn waiting_requests_are_granted_in_order_as_bytes_are_released() {
        let budget = ReceiveBudget::new(100);
        assert!(budget.try_acquire(90, FrameStage::Continued));
        block_on(async {
            let mut first = pin!(budget.acquire(50, FrameStage::Continued, LATER));
            let mut second = pin!(budget.acquire(5, FrameStage::Continued, LATER));
            assert!(poll_once(&mut first).await.is_none());
            assert!(poll_once(&mut second).await.is_none(), "5 would fit, but 50 was requested before");
            budget.release(90);
            assert_eq!(zip(first, second).await, (true, true));
        });
        assert_eq!(budget.used_bytes(), 55);
    }

    #[test]
    fn an_expired_request_lets_the_next_one_be_granted() {
        let budget = ReceiveBudget::new(100);
        assert!(budget.try_acquire(60, FrameStage::Continued));
        block_on(async {
            let mut first = pin!(budget.acquire(50, FrameStage::Continued, Duration::from_secs(1)));
            let mut second = pin!(budget.acquire(40, FrameStage::Continued, LATER));
            assert!(poll_once(&mut first).await.is_none() && poll_once(&mut second).await.is_none());
            budget.expire(Duration::from_secs(2));
            assert_eq!(zip(first, second).await, (false, true));
            assert!(!budget.acquire(101, FrameStage::Continued, LATER).await, "more than the whole budget");
        });
    }

    #[test]
    fn a_dropped_request_releases_its_grant() {
        let budget = ReceiveBudget::new(10);
        assert!(budget.try_acquire(10, FrameStage::Continued));
        {
            let mut waiting = Box::pin(budget.acquire(4, FrameStage::Continued, LATER));
            assert!(block_on(poll_once(&mut waiting)).is_none());
            budget.release(10);
            assert_eq!(budget.used_bytes(), 4);
        }
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn started_frames_leave_room_and_never_go_before_continued_ones() {
        let budget = ReceiveBudget::new(100);
        assert!(budget.try_acquire(75, FrameStage::Started));
        block_on(async {
            let mut started = pin!(budget.acquire(1, FrameStage::Started, LATER));
            assert!(poll_once(&mut started).await.is_none());
            assert!(budget.try_acquire(25, FrameStage::Continued));
            let mut continued = pin!(budget.acquire(10, FrameStage::Continued, LATER));
            assert!(poll_once(&mut continued).await.is_none());
            budget.release(10);
            assert!(continued.await);
            assert!(poll_once(&mut started).await.is_none(), "nothing is left below the limit of `Started`");
        });
    }
}
