//! The receive budget of one shard: bounds the bytes that peers can make it hold.
//!
//! A frame reserves its size once its beginning has arrived (`beginnings`), and returns it when the last reader of its
//! bytes has dropped them. So a frame that has begun can always finish, however slowly it arrives.
//!
//! The memory comes from a pool that all shards share, and is billed to the frame's user. The frames of a user who
//! already holds much wait, while those of other users pass. Large frames have a queue of their own, and a smaller share.

use crate::local::AutoResetEvent;
use ringlog_base::SortedMap;
use ringlog_base::memory::{Holder, Pool, Share};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Frames up to this size are ordinary. The default of `max.request.size` in Java's producer is half of it.
const ORDINARY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Large frames leave this fraction (1/16) of the pool's floor to ordinary frames.
const ORDINARY_SHARE: usize = 16;

/// The memory of one frame, and the user who pays for it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Charge {
    pub(super) user: Holder,
    pub(super) bytes: usize,
}

impl Charge {
    fn is_large(self) -> bool {
        self.bytes > ORDINARY_BYTES_MAX
    }
}

/// A shard's part of the memory for received frames, with the frames that wait for memory.
pub(super) struct ReceiveBudget {
    pool: Arc<Pool>,
    users: RefCell<SortedMap<Holder, Account>>,
    /// The number of frames that wait in `acquire`.
    waiting: Cell<usize>,
}

/// What one user has on this shard.
#[derive(Default)]
struct Account {
    used_bytes: usize,
    /// The bytes that are taken from the pool. Unused bytes are returned only at the next tick, so that a steady stream
    /// of frames touches no counter of other shards.
    taken_bytes: usize,
    /// The waiting ordinary frames, and the waiting large frames.
    queues: [VecDeque<Rc<WaitingFrame>>; 2],
}

impl Account {
    fn try_take(&mut self, pool: &Pool, charge: Charge) -> bool {
        let missing = (self.used_bytes + charge.bytes).saturating_sub(self.taken_bytes);
        let share = if charge.is_large() { Share::ThreeQuarters } else { Share::SevenEighths };
        // A user who holds nothing could otherwise take all that another user must leave, with one frame.
        let leaves_room =
            || pool.used() == 0 || pool.used() + missing + pool.floor() / ORDINARY_SHARE <= pool.limit();
        let fits = missing == 0
            || (!charge.is_large() || leaves_room()) && pool.try_take(charge.user, missing, share);
        if fits {
            self.taken_bytes += missing;
            self.used_bytes += charge.bytes;
        }
        fits
    }

    /// Grants the waiting frames of each queue in order, as far as they fit.
    fn grant_waiting(&mut self, pool: &Pool) {
        for queue in 0..self.queues.len() {
            while let Some(first) = self.queues[queue].front().cloned() {
                if first.state.get() == WaitState::Waiting {
                    if !self.try_take(pool, first.charge) {
                        break;
                    }
                    first.end_wait(WaitState::Granted);
                }
                self.queues[queue].pop_front();
            }
        }
    }
}

struct WaitingFrame {
    charge: Charge,
    /// When the wait ends, on the shard's clock.
    deadline: Duration,
    state: Cell<WaitState>,
    state_changed: AutoResetEvent,
}

impl WaitingFrame {
    fn end_wait(&self, state: WaitState) {
        self.state.set(state);
        self.state_changed.set();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitState {
    Waiting,
    Granted,
    /// The bytes were claimed, the deadline has passed, or the frame was dropped.
    Done,
}

impl ReceiveBudget {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        ReceiveBudget { pool, users: RefCell::default(), waiting: Cell::new(0) }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.users.borrow().values().map(|account| account.used_bytes).sum()
    }

    /// Whether any frame is waiting. Buffers whose readers are gone are then reclaimed sooner.
    pub(super) fn has_waiters(&self) -> bool {
        self.waiting.get() > 0
    }

    /// Reserves memory for one frame, if the user's share allows it and no earlier frame of the user waits.
    pub(super) fn try_acquire(&self, charge: Charge) -> bool {
        let mut users = self.users.borrow_mut();
        let account = users.entry(charge.user).or_default();
        account.queues[usize::from(charge.is_large())].is_empty() && account.try_take(&self.pool, charge)
    }

    /// Reserves memory for one frame, after the user's earlier frames. Returns false if that isn't possible before
    /// `deadline`.
    pub(super) async fn acquire(&self, charge: Charge, deadline: Duration) -> bool {
        if self.try_acquire(charge) {
            return true;
        }
        let (state, state_changed) = (Cell::new(WaitState::Waiting), AutoResetEvent::default());
        let frame = Rc::new(WaitingFrame { charge, deadline, state, state_changed });
        let queue = usize::from(charge.is_large());
        self.users.borrow_mut().entry(charge.user).or_default().queues[queue].push_back(Rc::clone(&frame));
        self.waiting.set(self.waiting.get() + 1);
        let guard = WaitGuard { budget: self, frame };
        while guard.frame.state.get() == WaitState::Waiting {
            guard.frame.state_changed.wait().await;
        }
        guard.frame.state.replace(WaitState::Done) == WaitState::Granted
    }

    /// Releases the memory of one frame. The user's next frames get it at once, and other users at the next tick.
    pub(super) fn release(&self, charge: Charge) {
        if let Some(account) = self.users.borrow_mut().get_mut(&charge.user) {
            account.used_bytes =
                account.used_bytes.checked_sub(charge.bytes).expect("only taken bytes are returned");
            if !self.has_waiters() {
                return;
            }
            // The pool has to decide again, or this user would keep its memory however many others wait.
            self.pool.rebill(charge.user, account.taken_bytes, account.used_bytes);
            account.taken_bytes = account.used_bytes;
            account.grant_waiting(&self.pool);
        }
    }

    /// Returns unused memory to the pool, ends the waits whose deadline has passed, and grants what fits now.
    pub(super) fn tick(&self, now: Duration) {
        let mut users = self.users.borrow_mut();
        users.retain(|user, account| {
            self.pool.rebill(*user, account.taken_bytes, account.used_bytes);
            account.taken_bytes = account.used_bytes;
            account.used_bytes > 0 || account.queues.iter().any(|queue| !queue.is_empty())
        });
        for account in users.values_mut() {
            for queue in &account.queues {
                let expired = queue.iter().take_while(|frame| frame.deadline <= now);
                let expired = expired.filter(|frame| frame.state.get() == WaitState::Waiting);
                expired.for_each(|frame| frame.end_wait(WaitState::Done));
            }
            account.grant_waiting(&self.pool);
        }
    }
}

/// Ends a frame's wait when dropped. Bytes that were granted but not claimed are returned.
struct WaitGuard<'a> {
    budget: &'a ReceiveBudget,
    frame: Rc<WaitingFrame>,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let is_granted = self.frame.state.replace(WaitState::Done) == WaitState::Granted;
        let charge = self.frame.charge;
        self.budget.release(Charge { bytes: if is_granted { charge.bytes } else { 0 }, ..charge });
        self.budget.waiting.set(self.budget.waiting.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once, zip};
    use std::pin::pin;

    const LATER: Duration = Duration::from_secs(10);
    const MIB: usize = 1 << 20;

    fn of(user: &str, bytes: usize) -> Charge {
        Charge { user: Holder::named(user), bytes }
    }

    /// A budget of 100 bytes, of which Alice has taken 80.
    fn nearly_spent() -> ReceiveBudget {
        let budget = ReceiveBudget::new(Pool::new(100));
        assert!(budget.try_acquire(of("alice", 40)) && budget.try_acquire(of("alice", 40)));
        budget
    }

    #[test]
    fn a_users_frames_wait_in_order_and_those_of_other_users_pass() {
        let budget = nearly_spent();
        block_on(async {
            let mut first = pin!(budget.acquire(of("alice", 30), LATER));
            let mut second = pin!(budget.acquire(of("alice", 5), LATER));
            assert!(poll_once(&mut first).await.is_none());
            assert!(poll_once(&mut second).await.is_none(), "5 would fit, but 30 was requested before");
            assert!(budget.try_acquire(of("bob", 10)));
            budget.release(of("alice", 40));
            assert_eq!(zip(first, second).await, (true, true));
        });
        assert_eq!((budget.used_bytes(), budget.has_waiters()), (85, false));
    }

    #[test]
    fn an_expired_frame_lets_the_next_one_be_granted() {
        let budget = nearly_spent();
        block_on(async {
            let mut first = pin!(budget.acquire(of("alice", 50), Duration::from_secs(1)));
            let mut second = pin!(budget.acquire(of("alice", 5), LATER));
            assert!(poll_once(&mut first).await.is_none() && poll_once(&mut second).await.is_none());
            budget.tick(Duration::from_secs(2));
            assert_eq!(zip(first, second).await, (false, true));
        });
    }

    #[test]
    fn a_dropped_frame_releases_its_grant() {
        let budget = nearly_spent();
        {
            let mut waiting = Box::pin(budget.acquire(of("alice", 20), LATER));
            assert!(block_on(poll_once(&mut waiting)).is_none());
            budget.release(of("alice", 40));
            assert_eq!(budget.used_bytes(), 60);
        }
        assert_eq!(budget.used_bytes(), 40);
    }

    #[test]
    fn a_second_user_cannot_take_the_rest_with_one_frame() {
        let budget = ReceiveBudget::new(Pool::new(160 * MIB));
        while budget.try_acquire(of("mallory", MIB)) {}
        assert_eq!([20, 11, 10].map(|mib| budget.try_acquire(of("trudy", mib * MIB))), [false, false, true]);
        while budget.try_acquire(of("trudy", MIB)) {}
        assert!(budget.try_acquire(of("alice", MIB)));
    }

    #[test]
    fn large_frames_of_all_shards_take_turns_and_hold_up_no_ordinary_frame() {
        let pool = Pool::new(120 * MIB);
        let (one, other) = (ReceiveBudget::new(pool.clone()), ReceiveBudget::new(pool.clone()));
        block_on(async {
            assert!(one.try_acquire(of("alice", 100 * MIB)));
            let mut large = pin!(other.acquire(of("alice", 60 * MIB), LATER));
            assert!(poll_once(&mut large).await.is_none());
            assert!(other.try_acquire(of("alice", MIB)));
            one.release(of("alice", 100 * MIB));
            [&one, &other].into_iter().for_each(|budget| budget.tick(Duration::ZERO));
            assert!(large.await);
        });
        assert_eq!(pool.used(), 61 * MIB);
    }
}
