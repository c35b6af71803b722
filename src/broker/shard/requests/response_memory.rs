//! Limits the memory that a shard's responses take until clients have received them.
//!
//! A response holds slices of the tail cache, blocks that were read from a file, or the metadata of thousands of
//! topics. A client that receives its responses slowly or not at all could make the shard hold more and more memory.
//! So responses have a budget, of which each user may hold a multiple of what is still free:
//!
//! | a sole user holds | what happens to the user's requests |
//! |---|---|
//! | 2/3 | Fetches get little more than one batch. A connection must receive its responses before it gets further ones. |
//! | 3/4 | Fetches wait for the memory of that batch. |
//! | 7/8 | All requests wait, except Produce requests, whose responses are small. |
//!
//! The user who holds most therefore waits first, and a slow client needn't be disconnected for the sake of others. A
//! batch that would take much of the budget is counted in the broker's pool of large batches instead.

use super::request_memory::LargeRequests;
use ringlog_base::memory::Allowance;
use ringlog_base::memory::{Holder, Lease, Pool, Share};
use ringlog_base::notify::Notify;
use ringlog_base::{Permit, Semaphore, SortedMap};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// A batch is large if it exceeds this fraction (1/8) of the budget.
const LARGE_BATCH_SHARE: usize = 8;

/// One user's access to the budget of a shard.
#[derive(Clone, Debug)]
pub(super) struct ResponseMemory {
    shard: Rc<Budget>,
    user: Rc<User>,
}

/// A shard's memory for responses.
#[derive(Debug)]
pub(super) struct Budget {
    allowance: Allowance,
    large_batches: Arc<Pool>,
    total: Usage,
    users: RefCell<SortedMap<Holder, Rc<User>>>,
    /// Notified when memory is released.
    released: Notify,
    /// Notified when a large request returns memory. `released` would wake all that wait for it with every response.
    large_request_ended: Notify,
}

#[derive(Debug, Default)]
struct User {
    holder: Holder,
    usage: Usage,
    /// The requests that wait for any memory, the fetches that wait with a batch, and those with a large batch. The first
    /// of each line holds its lock, so a release of memory wakes only that task.
    lines: [Rc<Semaphore>; 3],
}

/// What one user holds, or all users together.
#[derive(Debug, Default)]
struct Usage {
    bytes: Cell<usize>,
    /// The part of `bytes` that the pool of large batches has taken over.
    large_batch_bytes: Cell<usize>,
    large_requests: LargeRequests,
}

impl Usage {
    /// The bytes that count against a budget of `max` bytes.
    fn counted(&self, max: usize) -> usize {
        self.bytes.get().saturating_sub(self.large_batch_bytes.get() + self.large_requests.excess(max))
    }
}

impl Budget {
    pub(super) fn new(allowance: Allowance, large_batches: Arc<Pool>) -> Rc<Self> {
        let (total, users, released, large_request_ended) = Default::default();
        Rc::new(Budget { allowance, large_batches, total, users, released, large_request_ended })
    }

    pub(super) fn of(self: &Rc<Self>, holder: Holder) -> ResponseMemory {
        let new = || Rc::new(User { holder, ..User::default() });
        ResponseMemory {
            shard: self.clone(),
            user: self.users.borrow_mut().entry(holder).or_insert_with(new).clone(),
        }
    }

    pub(super) fn publish(&self) {
        self.allowance.publish(self.used());
    }

    /// Bytes that are in use or reserved, without large batches.
    pub(super) fn used(&self) -> usize {
        self.total.bytes.get().saturating_sub(self.total.large_batch_bytes.get())
    }
}

impl ResponseMemory {
    /// The shard's budget, which shrinks while other shards need more.
    pub(super) fn max(&self) -> usize {
        self.shard.allowance.max()
    }

    /// The large requests of all users, and those of this user.
    pub(super) fn large_requests(&self) -> [&LargeRequests; 2] {
        self.usages().map(|usage| &usage.large_requests)
    }

    pub(super) fn large_request_ended(&self) -> &Notify {
        &self.shard.large_request_ended
    }

    fn usages(&self) -> [&Usage; 2] {
        [&self.shard.total, &self.user.usage]
    }

    fn room(&self, share: Share) -> usize {
        let [mut total, held] = self.usages().map(|usage| usage.counted(self.max()));
        // The last response of a user may exceed the user's share by any amount. The user who holds most must not take
        // the room of the others with it.
        let share_max = Share::SevenEighths.room(0, self.max());
        if total > share_max && held < total {
            let users = self.shard.users.borrow();
            let most = users.values().map(|user| user.usage.counted(self.max())).max().unwrap_or(0);
            total = total.saturating_sub(most.saturating_sub(share_max));
        }
        share.room(held, self.max().saturating_sub(total))
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.room(Share::SevenEighths) == 0
    }

    /// Whether a new request of the user may start without a place in the line.
    pub(super) fn is_open(&self) -> bool {
        self.user.lines[0].is_idle() && !self.is_exhausted()
    }

    /// The memory that the user's fetches may still take.
    pub(super) fn left_for_fetches(&self) -> usize {
        self.room(Share::TwoThirds)
    }

    /// The maximum size of the next response: a quarter of the memory that is left for fetches, so that a large
    /// response doesn't block others. In a shortage, each response still gets a little.
    pub(super) fn response_bytes_max(&self) -> usize {
        (self.left_for_fetches() / 4).max(self.room(Share::SevenEighths) / 64).max(1)
    }

    /// Reserves memory. The last request that was admitted may exceed the user's share.
    pub(super) fn reserve(&self, bytes: usize) {
        self.usages().iter().for_each(|usage| usage.bytes.set(usage.bytes.get() + bytes));
        self.shard.allowance.set_used(self.shard.used());
    }

    pub(super) fn release(&self, bytes: usize) {
        for usage in self.usages() {
            usage.bytes.set(usage.bytes.get().checked_sub(bytes).expect("only reserved memory is released"));
        }
        self.shard.allowance.set_used(self.shard.used());
        self.shard.released.notify();
    }

    /// Waits until a condition holds, which is checked whenever memory is released on this shard.
    pub(super) async fn until(&self, condition: impl FnMut() -> bool) {
        self.shard.released.until(condition).await;
    }

    /// Waits behind the user's earlier requests until there is memory. The caller keeps the place until its request has
    /// started, because only then is the request's memory known.
    pub(super) async fn wait_for_room(&self) -> Permit {
        let place = self.user.lines[0].acquire(1).await;
        self.until(|| !self.is_exhausted()).await;
        place
    }

    pub(super) fn is_large_batch(&self, bytes: usize) -> bool {
        bytes > self.max() / LARGE_BATCH_SHARE
    }

    /// The line of the user's fetches that wait with batches like this one.
    pub(super) fn line_for_batch(&self, bytes: usize) -> &Rc<Semaphore> {
        &self.user.lines[1 + usize::from(self.is_large_batch(bytes))]
    }

    /// Reserves the memory for a first batch that exceeds the limits of its fetch (KIP-74), if the user's share allows
    /// it.
    pub(super) fn try_reserve_batch(&self, bytes: usize) -> Option<BatchMemory> {
        let (is_large, pool) = (self.is_large_batch(bytes), &self.shard.large_batches);
        // A batch from before `socket.request.max.bytes` was lowered must still be readable.
        let lease = match is_large {
            true => Some(pool.try_lease(self.user.holder, bytes.min(pool.floor()), Share::ThreeQuarters)?),
            false => None,
        };
        (is_large || bytes <= self.room(Share::ThreeQuarters)).then(|| {
            let moved = if is_large { bytes } else { 0 };
            self.usages().iter().for_each(|it| it.large_batch_bytes.set(it.large_batch_bytes.get() + moved));
            self.reserve(bytes);
            BatchMemory { memory: self.clone(), bytes, reserved: bytes, lease }
        })
    }
}

/// The memory of a batch on its way to a consumer. It is returned when this value is dropped.
#[derive(Debug)]
pub(super) struct BatchMemory {
    memory: ResponseMemory,
    bytes: usize,
    /// `bytes`, until the connection counts the response.
    reserved: usize,
    /// `None` unless the batch is large.
    lease: Option<Lease>,
}

impl BatchMemory {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Leaves the counting to the connection, which is about to get the response. A large batch stays in its pool.
    pub(super) fn hand_over(&mut self) {
        self.memory.release(std::mem::take(&mut self.reserved));
    }
}

impl Drop for BatchMemory {
    fn drop(&mut self) {
        let memory = &self.memory;
        if self.lease.take().is_some() {
            memory
                .usages()
                .iter()
                .for_each(|it| it.large_batch_bytes.set(it.large_batch_bytes.get() - self.bytes));
        }
        self.hand_over();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};
    use std::pin::pin;

    /// Alice and Bob on a shard with a budget of `max` bytes. The pool of large batches has ten times as much.
    pub(crate) fn users(max: usize) -> [ResponseMemory; 2] {
        let budget = Budget::new(Allowance::new(&Pool::new(max), 1), Pool::new(10 * max));
        ["alice", "bob"].map(|name| budget.of(Holder::named(name)))
    }

    impl ResponseMemory {
        pub(crate) fn shard_used(&self) -> usize {
            self.shard.used()
        }
    }

    #[test]
    fn the_user_who_holds_most_waits_in_order_and_others_pass() {
        let [alice, bob] = users(800);
        assert_eq!(alice.response_bytes_max(), 133);
        alice.reserve(700);
        assert_eq!(
            [&alice, &bob].map(|it| (it.is_open(), it.response_bytes_max())),
            [(false, 1), (true, 16)]
        );
        block_on(async {
            let mut leaving = Box::pin(alice.wait_for_room());
            let (mut first, mut second) = (pin!(alice.wait_for_room()), pin!(alice.wait_for_room()));
            assert!(poll_once(&mut leaving).await.is_none() && poll_once(&mut first).await.is_none());
            drop(leaving);
            alice.release(50);
            assert!(poll_once(&mut second).await.is_none() && !alice.is_open(), "the first goes first");
            let place = poll_once(&mut first).await.expect("there is memory");
            alice.reserve(50);
            drop(place);
            assert!(poll_once(&mut second).await.is_none(), "the first took what was left");
            alice.release(100);
            assert!(poll_once(&mut second).await.is_some());
        });
    }

    #[test]
    fn a_response_beyond_the_budget_holds_up_only_its_user() {
        let [alice, bob] = users(800);
        alice.reserve(5000);
        bob.reserve(10);
        assert_eq!([alice.is_open(), bob.is_open()], [false, true]);
        bob.reserve(90);
        assert!(!bob.is_open());
    }

    #[test]
    fn many_large_fetches_leave_room_for_small_requests() {
        let [memory, _] = users(24 << 20);
        // Each response also has 80 KiB for the fields of 2,000 partitions.
        (0..40).for_each(|_| memory.reserve(memory.response_bytes_max() + (80 << 10)));
        assert!(!memory.is_exhausted());
    }

    #[test]
    fn batches_for_slow_consumers_leave_room_for_the_users_other_requests_and_for_other_users() {
        let [alice, bob] = users(800);
        let take_all = |bytes| Vec::from_iter(std::iter::from_fn(|| alice.try_reserve_batch(bytes)));
        let (mut large, small) = (take_all(2000), take_all(100));
        assert_eq!((large.len(), small.len(), alice.shard.used()), (3, 6, 600));
        assert!(
            alice.is_open() && bob.try_reserve_batch(100).is_some() && bob.try_reserve_batch(2000).is_some()
        );
        large[0].hand_over();
        alice.reserve(2000);
        assert_eq!(alice.shard.used(), 600, "a large batch stays in its pool while it is sent");
        alice.release(2000);
        drop((large, small));
        assert_eq!((alice.shard.used(), alice.shard.large_batches.used()), (0, 0));
        assert!(alice.try_reserve_batch(9000).is_some(), "a batch that exceeds the pool is sent alone");
    }
}
