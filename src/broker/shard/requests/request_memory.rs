//! Counts the memory of large requests, and of responses that are built in steps, against the shard's memory for
//! responses (`docs/adr/0036-request-budgets.md`).
//!
//! Large requests must not make small requests wait. So large requests have two accounts, and only a part of each
//! account counts against the memory that small requests wait for:
//!
//! | account | at its limit |
//! |---|---|
//! | decoded requests | Further large requests wait, and only their frames are kept. |
//! | listings, which are responses that are built in steps | Only the oldest listing may grow. |

use super::response_memory::ResponseMemory;
use super::trace::TracedRequest;
use ringlog_api::{ResponseRoom, Urgency, urgency};
use ringlog_base::limits::{SMALL_REQUEST_BYTES_MAX, SMALL_RESPONSE_BYTES_MAX};
use ringlog_base::notify::Notify;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// Lower and upper bound for the size limit of a response that is built in steps. Entries beyond the limit are left
/// out. The lower bound is enough for the settings of 8,000 topics.
const LISTING_BYTES: (usize, usize) = (16 << 20, 64 << 20);

/// Producers' and consumers' requests with many partitions are decoded until all decoded requests take at least this
/// much memory, however small the shard's budget is. This exceeds one request of the largest size.
const BUSY_CLIENTS_BYTES_MIN: usize = 16 << 20;

/// Counts a shard's memory for decoded large requests, and for listings (responses that are built in steps).
#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// The shard's memory for responses.
    pool: usize,
    decoded: Cell<usize>,
    /// The total bytes by which responses that are built in steps exceed the size of a small response.
    listings: Cell<usize>,
    /// The part of `listings` in finished responses that clients haven't received yet.
    unsent_listings: Cell<usize>,
    /// The sequence numbers of the large responses that are still being built.
    growing: RefCell<BTreeSet<u64>>,
    last_number: Cell<u64>,
    /// Notified when a request returns memory.
    pub(super) freed: Notify,
}

impl Accounts {
    pub(super) fn new(pool: usize) -> Self {
        Accounts { pool, ..Accounts::default() }
    }

    /// The memory of large requests and responses that isn't counted against the budget that small requests wait for.
    pub(super) fn excess(&self) -> usize {
        self.decoded.get().saturating_sub(self.pool / 8) + self.listings.get().saturating_sub(self.pool / 4)
    }

    pub(super) fn admits_large_request(&self) -> bool {
        self.decoded.get() <= self.pool / 4
    }

    /// The size up to which a request is decoded even if the memory for decoded requests is used up. Producers and
    /// consumers of many partitions must not wait behind other large requests.
    pub(super) fn request_bytes_in_shortage(&self, api_key: i16) -> usize {
        match urgency(api_key) {
            Urgency::Unconditional(bytes) => bytes,
            // This is enough for 2,000 partitions. The requests may wait for replicas, so their number needs a limit too.
            Urgency::High if self.decoded.get() <= self.pool.max(BUSY_CLIENTS_BYTES_MIN) => 512 << 10,
            Urgency::High | Urgency::Normal => SMALL_REQUEST_BYTES_MAX,
        }
    }

    /// The memory that a request's response may take in the next step.
    pub(super) fn response_room(&self, request: &TracedRequest) -> ResponseRoom {
        ResponseRoom {
            may_be_large: self.may_grow(request.memory.borrow().as_ref()),
            bytes_max: (self.pool / 4).clamp(LISTING_BYTES.0, LISTING_BYTES.1),
            held: Cell::new(None),
        }
    }

    /// Whether a response that is built in steps may grow large. Unfinished responses may use up the memory, so the
    /// oldest one must be able to finish: it waits only for finished responses to be sent.
    pub(super) fn may_grow(&self, request: Option<&RequestMemory>) -> bool {
        let is_oldest = || {
            let number = request.and_then(|request| request.number);
            number.is_some() && self.growing.borrow().first() == number.as_ref()
        };
        self.listings.get() <= self.pool / 8 || self.unsent_listings.get() <= self.pool / 8 && is_oldest()
    }
}

/// The memory that is charged to one request: for its decoded form, and for a response that is built in steps.
#[derive(Clone, Copy, Debug, Default)]
struct Charge {
    decoded: usize,
    listing: usize,
    /// Whether the connection has taken over the response and reserved its memory. `Accounts` counts the response until
    /// it is sent.
    is_answered: bool,
}

impl Charge {
    fn reserved(self) -> usize {
        if self.is_answered { 0 } else { self.decoded + self.listing }
    }

    fn large_listing(self) -> usize {
        self.listing.saturating_sub(SMALL_RESPONSE_BYTES_MAX)
    }

    fn unsent_listing(self) -> usize {
        if self.is_answered { self.large_listing() } else { 0 }
    }
}

/// The memory of one request. It is returned when this value is dropped, however the request ends.
#[derive(Debug)]
pub(super) struct RequestMemory {
    pool: ResponseMemory,
    charge: Charge,
    /// The request's sequence number among the large responses that are being built.
    number: Option<u64>,
}

impl ResponseMemory {
    /// Changes the memory that is counted for a request.
    pub(super) fn charge(&self, request: &TracedRequest, change: impl FnOnce(&mut RequestMemory)) {
        change(request.memory.borrow_mut().get_or_insert_with(|| RequestMemory::new(self.clone())));
    }
}

impl RequestMemory {
    fn new(pool: ResponseMemory) -> Self {
        RequestMemory { pool, charge: Charge::default(), number: None }
    }

    pub(super) fn set_decoded(&mut self, bytes: usize) {
        self.set(Charge { decoded: bytes, ..self.charge });
    }

    pub(super) fn set_listing(&mut self, bytes: usize) {
        self.set(Charge { listing: bytes, ..self.charge });
        if self.charge.large_listing() > 0 {
            self.join_large_listings();
        }
    }

    /// Whether the request builds its response in steps, and is charged for it meanwhile.
    pub(super) fn is_listing(&self) -> bool {
        self.charge.listing > 0
    }

    pub(super) fn join_large_listings(&mut self) {
        let accounts = self.pool.accounts();
        self.number.get_or_insert_with(|| {
            accounts.last_number.set(accounts.last_number.get() + 1);
            accounts.growing.borrow_mut().insert(accounts.last_number.get());
            accounts.last_number.get()
        });
    }

    /// The request has ended, and its connection has reserved `bytes` for the response.
    pub(super) fn answered(&mut self, bytes: usize) {
        if let Some(number) = self.number.take() {
            self.pool.accounts().growing.borrow_mut().remove(&number);
            self.pool.accounts().freed.notify();
        }
        let listing = self.charge.listing.min(bytes);
        let decoded = self.charge.decoded.min(bytes - listing);
        self.set(Charge { decoded, listing, is_answered: true });
    }

    fn set(&mut self, new: Charge) {
        let (old, accounts) = (std::mem::replace(&mut self.charge, new), self.pool.accounts());
        let change = |account: &Cell<usize>, part: fn(Charge) -> usize| {
            account.set(account.get() - part(old) + part(new));
        };
        change(&accounts.decoded, |charge| charge.decoded);
        change(&accounts.listings, Charge::large_listing);
        change(&accounts.unsent_listings, Charge::unsent_listing);
        self.pool.reserve(new.reserved());
        self.pool.release(old.reserved());
        if new.decoded < old.decoded || new.large_listing() < old.large_listing() {
            accounts.freed.notify();
        }
    }
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        self.answered(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn requests<const N: usize>() -> (ResponseMemory, [RequestMemory; N]) {
        let pool = ResponseMemory::new(8 * MIB);
        (pool.clone(), std::array::from_fn(|_| RequestMemory::new(pool.clone())))
    }

    #[test]
    fn large_requests_are_counted_but_leave_room_for_small_ones() {
        let (pool, [mut decoded, mut listing]) = requests();
        decoded.set_decoded(10 * MIB);
        listing.set_listing(20 * MIB);
        assert_eq!(pool.used(), 30 * MIB);
        assert!(!pool.is_exhausted());
        let accounts = pool.accounts();
        assert!(!accounts.admits_large_request() && !accounts.may_grow(None));
        let admitted = [0, 1, 10].map(|api_key| accounts.request_bytes_in_shortage(api_key) > 1000 * 256);
        assert_eq!(admitted, [true, true, false], "producers and consumers of 1,000 partitions go on");
        drop((decoded, listing));
        assert_eq!((pool.used(), accounts.excess()), (0, 0));
        assert!(accounts.admits_large_request() && accounts.may_grow(None));
    }

    #[test]
    fn the_oldest_listing_finishes_and_the_next_waits_until_it_is_sent() {
        let (pool, [mut first, mut second]) = requests();
        first.set_listing(MIB);
        second.set_listing(2 * MIB);
        let accounts = pool.accounts();
        assert!(accounts.may_grow(Some(&first)) && !accounts.may_grow(Some(&second)));
        first.set_listing(5 * MIB);
        pool.reserve(5 * MIB);
        first.answered(5 * MIB);
        assert_eq!(pool.used(), 7 * MIB, "the connection counts the response now");
        assert!(!accounts.may_grow(Some(&second)));
        drop(first);
        pool.release(5 * MIB);
        assert!(accounts.may_grow(Some(&second)));
    }
}
