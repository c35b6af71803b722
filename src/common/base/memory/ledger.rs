//! Bills the memory of named entries, such as groups and transactional IDs, to the users who have created them.

use super::{Holder, Pool, change};
use crate::SortedMap;
use crate::limits::REQUEST_GROUP_BYTES;
use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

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

impl Pool {
    fn replace(&self, before: Account, after: Account) {
        let holder = |account: Account| account.holder.unwrap_or_default();
        if before.holder == after.holder {
            self.change_billed(holder(after), before.billed(), after.billed());
        } else {
            self.change_billed(holder(before), before.billed(), 0);
            self.change_billed(holder(after), 0, after.billed());
        }
        self.resize(before.bytes, after.bytes);
    }
}

/// Tracks how much of a pool each named entry uses, for example each group of a coordinator. Dropping the ledger
/// returns the memory to the pool.
#[derive(Debug)]
pub struct Ledger<K> {
    pool: Arc<Pool>,
    accounts: SortedMap<K, Account>,
    /// This ledger's part of `Pool::naming_bytes`.
    naming_bytes: usize,
}

impl<K: Borrow<str> + Ord + for<'a> From<&'a str>> Ledger<K> {
    #[must_use]
    pub fn new(pool: Arc<Pool>) -> Self {
        Ledger { pool, accounts: SortedMap::new(), naming_bytes: 0 }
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
            self.set_naming_bytes(self.naming_bytes - REQUEST_GROUP_BYTES - name.len());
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

    /// Whether growth that isn't checked has taken half of the eighth that an entry's holder should leave free, or has
    /// filled the pool.
    #[must_use]
    pub fn is_overdrawn(&self, name: &str) -> bool {
        let (billed, limit) = (self.pool.billed.load(Relaxed), self.pool.limit());
        let holder = || self.accounts.get(name).and_then(|account| account.holder).unwrap_or_default();
        let most = limit - limit / 16;
        billed > most && (billed > limit || self.pool.held_by(holder()) > most)
    }

    fn update(&mut self, name: &str, changed: &dyn Fn(Account) -> Account) {
        let account = match self.accounts.get_mut(name) {
            Some(account) => account,
            None => {
                self.set_naming_bytes(self.naming_bytes + REQUEST_GROUP_BYTES + name.len());
                self.accounts.entry(name.into()).or_default()
            }
        };
        let before = std::mem::replace(account, changed(*account));
        self.pool.replace(before, *account);
    }

    fn set_naming_bytes(&mut self, bytes: usize) {
        change(&self.pool.naming_bytes, std::mem::replace(&mut self.naming_bytes, bytes), bytes);
    }
}

impl<K> Drop for Ledger<K> {
    fn drop(&mut self) {
        self.accounts.values().for_each(|account| self.pool.replace(*account, Account::default()));
        change(&self.pool.naming_bytes, self.naming_bytes, 0);
    }
}
