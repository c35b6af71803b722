//! The pools into which `memory.bytes` is divided, and the rule by which clients share a pool.
//!
//! State such as a group or a transactional ID stays for days. If a pool were simply open until it is full, one client
//! could lock out all others for that long. So memory is billed to a holder (a user or a topic), and each holder may
//! have only a multiple of the memory that is still free (dynamic thresholds: Choudhury and Hahne, IEEE/ACM
//! Transactions on Networking, 1998). A holder that takes all it can leaves room for holders that have less.
//!
//! Each pool has a floor that no other pool can take. Beyond its floor, a pool may borrow from memory that all pools
//! have in common.
//!
//! All shards share the counters of a pool without a lock. Two shards may be granted the same free memory at the same
//! time, so a pool can be exceeded by one allocation per shard.

mod allowance;
mod ledger;
mod work;

pub use allowance::Allowance;
pub use ledger::Ledger;
pub use work::WorkMemory;

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How often a waiting task checks whether another thread has freed memory. Polling is enough, because only tasks with
/// large batches wait.
pub const MEMORY_CHECK_PAUSE: Duration = Duration::from_millis(5);

/// Waits until `try_reserve` gets memory from a pool. `sleep` is the timer of the caller's runtime.
///
/// A pool wakes no task. Its room also grows when other pools return common memory, and only a shard's own thread may
/// wake the shard's tasks. So every release, also on the path of records, would have to look for threads to signal.
pub async fn poll_for_memory<F: Future<Output = ()>>(
    mut try_reserve: impl FnMut() -> bool,
    sleep: impl Fn(Duration) -> F,
) {
    while !try_reserve() {
        sleep(MEMORY_CHECK_PAUSE).await;
    }
}

/// The number of usage counters in a pool. Users or topics whose names have the same hash share a counter.
const HOLDERS: u16 = u16::MAX;

/// How much of a pool a sole holder can fill. The number is the multiple of the free memory that a holder may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// For buffers that can as well be smaller.
    TwoThirds = 2,
    /// For new state and for large buffers, which must leave room for the same holder's ordinary work.
    ThreeQuarters = 3,
    /// For the growth of existing state, and for ordinary buffers.
    SevenEighths = 7,
}

impl Share {
    /// The most bytes that a holder can take, so that it then holds no more than its multiple of the free memory.
    #[must_use]
    pub fn room(self, held: usize, free: usize) -> usize {
        free.saturating_mul(self as usize).saturating_sub(held) / (self as usize + 1)
    }

    /// Whether a holder may take a buffer, which can't be divided. A holder of nothing may take all free memory.
    #[must_use]
    pub fn allows(self, bytes: usize, held: usize, free: usize) -> bool {
        free.checked_sub(bytes).is_some_and(|left| held <= left.saturating_mul(self as usize))
    }
}

/// What a pool is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolKind {
    Cache,
    Appends,
    Requests,
    Responses,
    LargeBatches,
    Replication,
    Groups,
    Queues,
    SplitBatches,
    Transactions,
    Producers,
    FetchSessions,
    Connections,
    Compaction,
    Work,
    Remote,
    Schemas,
}

impl PoolKind {
    /// All kinds, in the order of their declaration, with their names in metrics and logs.
    pub const ALL: [(PoolKind, &'static str); 17] = [
        (PoolKind::Cache, "cache"),
        (PoolKind::Appends, "appends"),
        (PoolKind::Requests, "requests"),
        (PoolKind::Responses, "responses"),
        (PoolKind::LargeBatches, "large_batches"),
        (PoolKind::Replication, "replication"),
        (PoolKind::Groups, "groups"),
        (PoolKind::Queues, "queues"),
        (PoolKind::SplitBatches, "split_batches"),
        (PoolKind::Transactions, "transactions"),
        (PoolKind::Producers, "producers"),
        (PoolKind::FetchSessions, "fetch_sessions"),
        (PoolKind::Connections, "connections"),
        (PoolKind::Compaction, "compaction"),
        (PoolKind::Work, "work"),
        (PoolKind::Remote, "remote"),
        (PoolKind::Schemas, "schemas"),
    ];

    /// What the pool may use the common memory for.
    fn borrower(self) -> Option<Borrower> {
        match self {
            PoolKind::Groups | PoolKind::Transactions | PoolKind::Producers | PoolKind::Schemas => {
                Some(Borrower::State)
            }
            PoolKind::Requests | PoolKind::LargeBatches => Some(Borrower::Buffers),
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
enum Borrower {
    State,
    /// Buffers may borrow only half of the memory that state doesn't use. A buffer without memory just waits, but state
    /// without memory is refused or expires early.
    Buffers,
}

/// The pools of one broker. Clones share the pools.
#[derive(Clone, Debug)]
pub struct Pools([Arc<Pool>; PoolKind::ALL.len()]);

impl Pools {
    #[must_use]
    pub fn new(floor_of: &dyn Fn(PoolKind) -> usize, common_bytes: usize) -> Self {
        let common = Arc::new(Common { bytes: common_bytes, lent: Default::default() });
        let pool = |kind: PoolKind| {
            Pool::with(floor_of(kind), kind.borrower().map(|borrower| (common.clone(), borrower)))
        };
        Pools(PoolKind::ALL.map(|(kind, _)| pool(kind)))
    }

    #[must_use]
    pub fn of(&self, kind: PoolKind) -> &Arc<Pool> {
        &self.0[kind as usize]
    }
}

/// The user or the topic that memory is billed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(u16);

impl Holder {
    #[must_use]
    pub fn named(name: &str) -> Self {
        Holder((name_hash(name) % u32::from(HOLDERS)) as u16)
    }

    /// The inverse of `number`.
    #[must_use]
    pub fn from_number(number: u16) -> Self {
        Holder(number % HOLDERS)
    }

    /// The holder as a number for compact storage. It is never `u16::MAX`.
    #[must_use]
    pub fn number(self) -> u16 {
        self.0
    }
}

/// The 32-bit FNV-1a hash of a name.
#[must_use]
pub fn name_hash(name: &str) -> u32 {
    name.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Approximate memory of a `SortedMap` with `len` entries of `entry_bytes`. A small map may keep room for twelve
/// entries, and the chunks of a larger map may be half empty.
#[must_use]
pub fn tree_bytes(len: usize, entry_bytes: usize) -> usize {
    if len == 0 { 0 } else { entry_bytes * (2 * len).max(12) }
}

/// The memory from which pools borrow.
struct Common {
    bytes: usize,
    /// The sum of `Pool::borrowed`, for each `Borrower`.
    lent: [AtomicUsize; 2],
}

/// One part of the broker's memory.
pub struct Pool {
    floor: usize,
    common: Option<(Arc<Common>, Borrower)>,
    /// The part of the common memory that other pools can't have.
    borrowed: AtomicUsize,
    used: AtomicUsize,
    /// The part of `used` that is billed to users or topics. State that was loaded from a log isn't billed, because the
    /// log doesn't record who created it.
    billed: AtomicUsize,
    /// A counter for each holder, in pages that are allocated on first use.
    billed_by_holder: [OnceLock<Box<[AtomicUsize; 256]>>; 256],
    /// The sum of `Ledger::naming_bytes`.
    naming_bytes: AtomicUsize,
    refusals: AtomicU64,
    evictions: AtomicU64,
    /// The tickets that `WorkMemory` has drawn.
    tickets: AtomicU64,
    /// The oldest ticket whose task has asked since the last admission, or `NO_TICKET`.
    first_ticket: AtomicU64,
}

const NO_TICKET: u64 = u64::MAX;

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pool({} of {} bytes)", self.used(), self.limit())
    }
}

impl Pool {
    /// A pool that can't borrow.
    #[must_use]
    pub fn new(limit: usize) -> Arc<Self> {
        Pool::with(limit, None)
    }

    fn with(floor: usize, common: Option<(Arc<Common>, Borrower)>) -> Arc<Self> {
        Arc::new(Pool {
            floor,
            common,
            borrowed: AtomicUsize::new(0),
            used: AtomicUsize::new(0),
            billed: AtomicUsize::new(0),
            billed_by_holder: [const { OnceLock::new() }; 256],
            naming_bytes: AtomicUsize::new(0),
            refusals: AtomicU64::new(0),
            evictions: AtomicU64::new(0),
            tickets: AtomicU64::new(0),
            first_ticket: AtomicU64::new(NO_TICKET),
        })
    }

    #[must_use]
    pub fn unlimited() -> Arc<Self> {
        Pool::new(usize::MAX)
    }

    /// The memory that no other pool can take.
    #[must_use]
    pub fn floor(&self) -> usize {
        self.floor
    }

    /// The floor, and the common memory that the other pools leave now.
    #[must_use]
    pub fn limit(&self) -> usize {
        let Some((common, borrower)) = &self.common else { return self.floor };
        let [to_state, to_buffers] = common.lent.each_ref().map(|lent| lent.load(Relaxed));
        let (bytes, lent) = match borrower {
            Borrower::State => (common.bytes, to_state + to_buffers),
            Borrower::Buffers => (common.bytes.saturating_sub(to_state) / 2, to_buffers),
        };
        self.floor + bytes.saturating_sub(lent.saturating_sub(self.borrowed.load(Relaxed)))
    }

    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// What a request counts towards its memory limit if it names each entry of the pool's ledgers.
    #[must_use]
    pub fn naming_bytes(&self) -> usize {
        self.naming_bytes.load(Relaxed)
    }

    /// The number of allocations that the pool has refused.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    pub fn count_refusal(&self) {
        self.refusals.fetch_add(1, Relaxed);
    }

    /// The number of idle entries that were removed before their time, to make room.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.evictions.load(Relaxed)
    }

    pub fn count_evictions(&self, count: usize) {
        self.evictions.fetch_add(count as u64, Relaxed);
    }

    /// The bytes that are billed to a user or topic.
    #[must_use]
    pub fn held_by(&self, holder: Holder) -> usize {
        self.counter_of(holder).load(Relaxed)
    }

    fn counter_of(&self, holder: Holder) -> &AtomicUsize {
        let [page, index] = holder.0.to_be_bytes().map(usize::from);
        &self.billed_by_holder[page].get_or_init(|| Box::new([const { AtomicUsize::new(0) }; 256]))[index]
    }

    /// Reserves a buffer, if the holder's share allows it. `rebill` returns it.
    #[must_use]
    pub fn try_take(&self, holder: Holder, bytes: usize, share: Share) -> bool {
        let (limit, held) = (self.limit(), self.held_by(holder));
        let more = |used: usize| share.allows(bytes, held, limit.saturating_sub(used)).then(|| used + bytes);
        let is_taken = self.used.fetch_update(Relaxed, Relaxed, more).is_ok();
        if is_taken {
            self.change_billed(holder, 0, bytes);
            self.update_borrowed();
        }
        is_taken
    }

    /// Like `try_take`, but the buffer is returned when the result is dropped.
    #[must_use]
    pub fn try_lease(self: &Arc<Self>, holder: Holder, bytes: usize, share: Share) -> Option<Lease> {
        self.try_take(holder, bytes, share).then(|| Lease { pool: self.clone(), holder, bytes })
    }

    /// Records that a holder's allocation has changed its size, even if the pool then exceeds its limit.
    pub fn rebill(&self, holder: Holder, before: usize, after: usize) {
        self.change_billed(holder, before, after);
        self.resize(before, after);
    }

    fn change_billed(&self, holder: Holder, before: usize, after: usize) {
        change(&self.billed, before, after);
        change(self.counter_of(holder), before, after);
    }

    /// A pool also borrows the eighth that its largest holder must leave free. Other pools could otherwise take the room
    /// that is meant for its smaller holders.
    fn update_borrowed(&self) {
        let Some((common, borrower)) = &self.common else { return };
        let kept_free = self.billed.load(Relaxed) / Share::SevenEighths as usize;
        let borrowed = (self.used() + kept_free).saturating_sub(self.floor);
        if borrowed != self.borrowed.load(Relaxed) {
            change(&common.lent[*borrower as usize], self.borrowed.swap(borrowed, Relaxed), borrowed);
        }
    }

    /// Records that an unbilled allocation has changed its size, even if the pool then exceeds its limit.
    pub fn resize(&self, before: usize, after: usize) {
        change(&self.used, before, after);
        self.update_borrowed();
    }

    /// The bytes of new state, such as new groups, that a user or topic may still create.
    #[must_use]
    pub fn room_for_new_state(&self, holder: Holder) -> usize {
        Share::ThreeQuarters.room(self.held_by(holder), self.limit().saturating_sub(self.used()))
    }

    /// The bytes by which the existing state of a user or topic may grow. State loaded from logs counts as three
    /// quarters of the pool at most, so that groups can still rebalance after the operator has lowered the limit below
    /// their size.
    #[must_use]
    pub fn room_for_growth(&self, holder: Holder) -> usize {
        let (limit, billed) = (self.limit(), self.billed.load(Relaxed));
        let loaded = self.used().saturating_sub(billed).min(limit / 4 * 3);
        Share::SevenEighths.room(self.held_by(holder), limit.saturating_sub(loaded + billed))
    }
}

fn change(counter: &AtomicUsize, before: usize, after: usize) {
    // The size is usually unchanged. Skip the write then, because it would invalidate the other shards' cache line.
    if before != after {
        counter.fetch_add(after.wrapping_sub(before), Relaxed);
    }
}

/// Memory that returns to its pool when this value is dropped.
#[derive(Debug)]
pub struct Lease {
    pool: Arc<Pool>,
    holder: Holder,
    bytes: usize,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.pool.rebill(self.holder, self.bytes, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::REQUEST_GROUP_BYTES;

    /// Creates entries of 100 bytes for a user until the pool refuses an entry. Returns how many were created.
    fn flood(ledger: &mut Ledger<String>, user: &str) -> usize {
        let creates = |number: &usize| {
            let name = format!("{user}-{number}");
            ledger.bill(&name, Holder::named(user));
            let fits = ledger.has_room(&name, 100);
            ledger.set(&name, if fits { 100 } else { 0 });
            fits
        };
        (0..1000).take_while(creates).count()
    }

    #[test]
    fn a_user_that_takes_all_it_can_leaves_room_for_others() {
        let pool = Pool::new(16_000);
        let mut ledger = Ledger::new(pool.clone());
        assert_eq!(flood(&mut ledger, "mallory"), 120);
        assert!(ledger.has_room("mallory-0", 2000) && !ledger.has_room("mallory-0", 2001));
        ledger.set("mallory-0", 2100);
        assert_eq!(flood(&mut ledger, "alice"), 15);
        assert_eq!((pool.used(), pool.refusals()), (15_500, 3));
        drop(ledger);
        assert_eq!((pool.used(), flood(&mut Ledger::new(pool.clone()), "mallory")), (0, 120));
    }

    #[test]
    fn a_pool_knows_what_it_takes_to_name_its_entries_whatever_their_size() {
        let pool = Pool::unlimited();
        let [mut one, mut other] = [(); 2].map(|()| Ledger::<String>::new(pool.clone()));
        one.set("small", 1);
        one.set("small", 2);
        one.set("gone", 1);
        other.load("large", 1 << 30);
        ["gone", "unknown"].iter().for_each(|name| one.remove(name));
        assert_eq!(pool.naming_bytes(), 2 * (REQUEST_GROUP_BYTES + 5));
        drop((one, other));
        assert_eq!(pool.naming_bytes(), 0);
    }

    #[test]
    fn loaded_state_above_the_limit_may_still_grow_a_little() {
        let pool = Pool::new(1600);
        let mut ledger = Ledger::<String>::new(pool.clone());
        ledger.load("old", 50_000);
        ledger.bill("old", Holder::named("alice"));
        assert_eq!((pool.used(), flood(&mut ledger, "alice")), (50_000, 0));
        assert!(ledger.has_room("old", 350) && !ledger.has_spare_room("old", 1));
        ledger.set("old", 50_350);
        assert!(!ledger.has_room("old", 1) && ledger.has_room("old", 0));
    }

    #[test]
    fn a_pool_borrows_what_the_others_leave_and_keeps_its_floor() {
        let pools = Pools::new(&|_| 1000, 15_000);
        let [groups, ids, requests] =
            [PoolKind::Groups, PoolKind::Transactions, PoolKind::Requests].map(|kind| pools.of(kind));
        let (mut of_groups, mut of_ids) = (Ledger::new(groups.clone()), Ledger::new(ids.clone()));
        assert_eq!(flood(&mut of_groups, "mallory"), 120);
        assert_eq!(flood(&mut of_ids, "mallory"), 24);
        assert!(requests.try_take(Holder::default(), requests.limit(), Share::ThreeQuarters));
        assert!(flood(&mut of_groups, "alice") > 0, "other pools haven't taken the room for newcomers");
        requests.resize(0, 100_000);
        assert_eq!([ids.limit(), pools.of(PoolKind::Cache).limit()], [1000; 2]);
        requests.resize(100_000, 0);
        requests.rebill(Holder::default(), requests.used(), 0);
        drop((of_groups, of_ids));
        assert_eq!([groups.limit(), ids.limit(), requests.limit()], [16_000, 16_000, 8500]);
    }

    #[test]
    fn buffers_leave_room_for_more_state() {
        let (pools, [alice, mallory]) =
            (Pools::new(&|_| 1000, 15_000), ["alice", "mallory"].map(Holder::named));
        pools.of(PoolKind::Transactions).rebill(alice, 0, 6000);
        for kind in [PoolKind::Requests, PoolKind::LargeBatches] {
            while pools.of(kind).try_take(mallory, 10, Share::SevenEighths) {}
        }
        assert!(pools.of(PoolKind::Transactions).room_for_new_state(alice) > 2000);
    }

    #[test]
    fn the_users_of_a_broker_rarely_share_a_counter() {
        let users: crate::SortedSet<_> =
            (0..100).map(|nth| Holder::named(&format!("User:team{nth}"))).collect();
        assert_eq!(users.len(), 100);
    }

    #[test]
    fn a_holder_of_nothing_gets_any_buffer_that_fits() {
        let (pool, [alice, mallory]) = (Pool::new(800), ["alice", "mallory"].map(Holder::named));
        let take = |holder, bytes, share| (0..).take_while(|_| pool.try_take(holder, bytes, share)).count();
        assert_eq!(take(mallory, 100, Share::ThreeQuarters), 6);
        assert_eq!(take(mallory, 10, Share::SevenEighths), 10);
        assert_eq!([101, 100].map(|bytes| take(alice, bytes, Share::ThreeQuarters)), [0, 1]);
    }

    #[test]
    fn each_kind_has_its_own_pool() {
        let pools = Pools::new(&|kind| kind as usize, 0);
        assert!(PoolKind::ALL.iter().enumerate().all(|(nth, (kind, _))| pools.of(*kind).limit() == nth));
    }
}
