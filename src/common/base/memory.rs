//! The pools into which `memory.bytes` is divided, and the rule by which clients share a pool.
//!
//! State such as a group or a transactional ID stays for days. If a pool were simply open until it is full, one client
//! could lock out all others for that long. So memory is billed to a holder (a user or a topic), and each holder may
//! have only a multiple of the memory that is still free (dynamic thresholds: Choudhury and Hahne, IEEE/ACM
//! Transactions on Networking, 1998). A holder that takes all it can leaves room for holders that have less.
//!
//! All shards share the counters of a pool without a lock. Two shards may be granted the same free memory at the same
//! time, so a pool can be exceeded by one allocation per shard.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// The number of usage counters in a pool. Users or topics whose names have the same hash share a counter.
const HOLDERS: usize = 1024;

/// A user or topic may create new state while it holds less than this multiple of the pool's free memory. A sole user
/// can thus fill 3/4 of the pool.
const NEW_STATE_FACTOR: usize = 3;

/// The existing state of a user or topic may grow up to this multiple of the pool's free memory. A sole user can thus
/// fill 7/8 of the pool.
const GROWTH_FACTOR: usize = 7;

/// What a pool is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolKind {
    Cache,
    Appends,
    Requests,
    LargeRequests,
    Responses,
    Replication,
    Groups,
    Transactions,
    Producers,
    FetchSessions,
    Connections,
    Compaction,
}

impl PoolKind {
    /// All kinds, in the order of their declaration, with their names in metrics and logs.
    pub const ALL: [(PoolKind, &'static str); 12] = [
        (PoolKind::Cache, "cache"),
        (PoolKind::Appends, "appends"),
        (PoolKind::Requests, "requests"),
        (PoolKind::LargeRequests, "large_requests"),
        (PoolKind::Responses, "responses"),
        (PoolKind::Replication, "replication"),
        (PoolKind::Groups, "groups"),
        (PoolKind::Transactions, "transactions"),
        (PoolKind::Producers, "producers"),
        (PoolKind::FetchSessions, "fetch_sessions"),
        (PoolKind::Connections, "connections"),
        (PoolKind::Compaction, "compaction"),
    ];
}

/// The pools of one broker. Clones share the pools.
#[derive(Clone, Debug)]
pub struct Pools([Arc<Pool>; PoolKind::ALL.len()]);

impl Pools {
    #[must_use]
    pub fn new(limit_of: &dyn Fn(PoolKind) -> usize) -> Self {
        Pools(PoolKind::ALL.map(|(kind, _)| Pool::new(limit_of(kind))))
    }

    #[must_use]
    pub fn of(&self, kind: PoolKind) -> &Arc<Pool> {
        &self.0[kind as usize]
    }
}

/// The user or the topic that memory is billed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holder(usize);

impl Holder {
    #[must_use]
    pub fn named(name: &str) -> Self {
        Holder(name_hash(name) as usize % HOLDERS)
    }
}

/// The 32-bit FNV-1a hash of a name.
#[must_use]
pub fn name_hash(name: &str) -> u32 {
    name.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Approximate memory of a `BTreeMap` with `len` entries of `entry_bytes`. A node has room for eleven entries, and the
/// nodes of a larger tree may be half empty.
#[must_use]
pub fn tree_bytes(len: usize, entry_bytes: usize) -> usize {
    if len == 0 { 0 } else { entry_bytes * (2 * len).max(12) }
}

/// One part of the broker's memory.
pub struct Pool {
    limit: usize,
    used: AtomicUsize,
    /// The part of `used` that is billed to users or topics. State that was loaded from a log isn't billed, because the
    /// log doesn't record who created it.
    billed: AtomicUsize,
    billed_by_holder: [AtomicUsize; HOLDERS],
    refusals: AtomicU64,
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pool({} of {} bytes)", self.used(), self.limit)
    }
}

impl Pool {
    #[must_use]
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Pool {
            limit,
            used: AtomicUsize::new(0),
            billed: AtomicUsize::new(0),
            billed_by_holder: [const { AtomicUsize::new(0) }; HOLDERS],
            refusals: AtomicU64::new(0),
        })
    }

    #[must_use]
    pub fn unlimited() -> Arc<Self> {
        Pool::new(usize::MAX)
    }

    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// The number of allocations that the pool has refused.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    pub fn count_refusal(&self) {
        self.refusals.fetch_add(1, Relaxed);
    }

    /// Reserves memory without billing it to a user or topic. Returns false if too little is free.
    #[must_use]
    pub fn try_take(&self, bytes: usize) -> bool {
        let more = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.limit);
        self.used.fetch_update(Relaxed, Relaxed, more).is_ok()
    }

    /// Records that an unbilled allocation has changed its size, even if the pool then exceeds its limit.
    pub fn resize(&self, before: usize, after: usize) {
        change(&self.used, before, after);
    }

    /// The bytes of new state, such as new groups, that a user or topic may still create.
    #[must_use]
    pub fn room_for_new_state(&self, holder: Holder) -> usize {
        self.room(holder, self.used(), NEW_STATE_FACTOR)
    }

    /// The bytes by which the existing state of a user or topic may grow. State loaded from logs counts as three
    /// quarters of the pool at most, so that groups can still rebalance after the operator has lowered the limit below
    /// their size.
    fn room_for_growth(&self, holder: Holder) -> usize {
        let billed = self.billed.load(Relaxed);
        let loaded = self.used().saturating_sub(billed).min(self.limit / 4 * 3);
        self.room(holder, loaded + billed, GROWTH_FACTOR)
    }

    /// The largest `room` for which `held + room <= factor * (free - room)`.
    fn room(&self, holder: Holder, used: usize, factor: usize) -> usize {
        let (free, held) = (self.limit.saturating_sub(used), self.billed_by_holder[holder.0].load(Relaxed));
        free.saturating_mul(factor).saturating_sub(held) / (factor + 1)
    }

    fn replace(&self, before: Account, after: Account) {
        let of_holder = |account: Account| &self.billed_by_holder[account.holder.unwrap_or_default().0];
        change(&self.used, before.bytes, after.bytes);
        change(&self.billed, before.billed(), after.billed());
        if before.holder == after.holder {
            change(of_holder(after), before.billed(), after.billed());
        } else {
            change(of_holder(before), before.billed(), 0);
            change(of_holder(after), 0, after.billed());
        }
    }
}

fn change(counter: &AtomicUsize, before: usize, after: usize) {
    // The size is usually unchanged. Skip the write then, because it would invalidate the other shards' cache line.
    if before != after {
        counter.fetch_add(after.wrapping_sub(before), Relaxed);
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    bytes: usize,
    /// The size that the state had when it was loaded. Only growth beyond that size is billed to the holder.
    loaded_bytes: usize,
    holder: Option<Holder>,
}

impl Account {
    fn billed(self) -> usize {
        self.bytes.saturating_sub(self.loaded_bytes)
    }
}

/// Tracks how much of a pool each named entry uses, for example each group of a coordinator. Dropping the ledger
/// returns the memory to the pool.
#[derive(Debug)]
pub struct Ledger<K> {
    pool: Arc<Pool>,
    accounts: BTreeMap<K, Account>,
}

impl<K: Borrow<str> + Ord + for<'a> From<&'a str>> Ledger<K> {
    #[must_use]
    pub fn new(pool: Arc<Pool>) -> Self {
        Ledger { pool, accounts: BTreeMap::new() }
    }

    #[must_use]
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Sets the user or topic that an entry is billed to, unless that is already set. `set` or `remove` must follow.
    pub fn bill(&mut self, name: &str, holder: Holder) {
        self.update(name, &|account| Account { holder: account.holder.or(Some(holder)), ..account });
    }

    /// Records the size of an entry, even if the pool then exceeds its limit.
    pub fn set(&mut self, name: &str, bytes: usize) {
        self.update(name, &|account| Account { bytes, ..account });
    }

    /// Records the size of an entry that was loaded from a log. Durable state is never refused.
    pub fn load(&mut self, name: &str, bytes: usize) {
        self.update(name, &|account| Account { bytes, loaded_bytes: bytes, ..account });
    }

    pub fn remove(&mut self, name: &str) {
        if let Some(account) = self.accounts.remove(name) {
            self.pool.replace(account, Account::default());
        }
    }

    /// Whether an entry may grow by `bytes`. An entry of size 0 falls under the stricter limit for new state. A refusal
    /// is counted in the metrics.
    #[must_use]
    pub fn has_room(&self, name: &str, bytes: usize) -> bool {
        if bytes == 0 {
            return true;
        }
        let account = self.accounts.get(name).copied().unwrap_or_default();
        let holder = account.holder.unwrap_or_default();
        let room = match account.bytes {
            0 => self.pool.room_for_new_state(holder),
            _ => self.pool.room_for_growth(holder),
        };
        if bytes > room {
            self.pool.count_refusal();
        }
        bytes <= room
    }

    /// Whether an entry may grow by `bytes` for optional data, to which the stricter limit for new state applies.
    #[must_use]
    pub fn has_spare_room(&self, name: &str, bytes: usize) -> bool {
        let holder = self.accounts.get(name).and_then(|account| account.holder);
        bytes <= self.pool.room_for_new_state(holder.unwrap_or_default())
    }

    fn update(&mut self, name: &str, changed: &dyn Fn(Account) -> Account) {
        let account = match self.accounts.get_mut(name) {
            Some(account) => account,
            None => self.accounts.entry(name.into()).or_default(),
        };
        let before = std::mem::replace(account, changed(*account));
        self.pool.replace(before, *account);
    }
}

impl<K> Drop for Ledger<K> {
    fn drop(&mut self) {
        self.accounts.values().for_each(|account| self.pool.replace(*account, Account::default()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn each_kind_has_its_own_pool() {
        let pools = Pools::new(&|kind| kind as usize);
        assert!(PoolKind::ALL.iter().enumerate().all(|(nth, (kind, _))| pools.of(*kind).limit() == nth));
    }
}
