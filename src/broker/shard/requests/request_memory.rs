//! Counts the memory of large requests, and of responses that are built in steps, against the shard's memory for
//! responses (`docs/internals/design/runtime.md`).
//!
//! Large requests must not make small requests wait. So large requests have two accounts, and only a part of each
//! account counts against the memory that small requests wait for. The limits hold for each user:
//!
//! | account | at its limit |
//! |---|---|
//! | decoded requests | Further large requests wait, and only their frames are kept. |
//! | listings, which are responses that are built in steps | Only the oldest listing may grow. |

use super::response_memory::ResponseMemory;
use super::trace::TracedRequest;
use ringlog_api::{ResponseRoom, Urgency, urgency};
use ringlog_base::SortedSet;
use ringlog_base::limits::{SMALL_REQUEST_BYTES_MAX, SMALL_RESPONSE_BYTES_MAX};
use std::cell::{Cell, RefCell};

/// Lower and upper bound for the size limit of a response that is built in steps. Entries beyond the limit are left
/// out. The lower bound is enough for the settings of 8,000 topics.
const LISTING_BYTES: (usize, usize) = (16 << 20, 64 << 20);

/// Producers' and consumers' requests with many partitions are decoded until all decoded requests take at least this
/// much memory, however small the shard's budget is. This exceeds one request of the largest size.
const BUSY_CLIENTS_BYTES_MIN: usize = 16 << 20;

/// A user's own large requests may go on while those of the other users take less than this beyond the budget: one
/// decoded request and one listing of the least maximum size. A user's slow clients then hold up only that user.
const OTHER_USERS_BYTES_MAX: usize = 32 << 20;

/// The memory of decoded large requests, and of listings (responses that are built in steps), of one user or of all.
#[derive(Debug, Default)]
pub(super) struct LargeRequests {
    decoded: Cell<usize>,
    /// The total bytes by which responses that are built in steps exceed the size of a small response.
    listings: Cell<usize>,
    /// The part of `listings` in finished responses that clients haven't received yet.
    unsent_listings: Cell<usize>,
    /// The sequence numbers of the large responses that are still being built.
    growing: RefCell<SortedSet<u64>>,
}

impl LargeRequests {
    /// The memory that isn't counted against a budget of `max` bytes, for which small requests wait.
    pub(super) fn excess(&self, max: usize) -> usize {
        self.decoded.get().saturating_sub(max / 8) + self.listings.get().saturating_sub(max / 4)
    }

    fn bytes(&self) -> usize {
        self.decoded.get() + self.listings.get()
    }
}

impl ResponseMemory {
    /// Whether a rule holds for the large requests of all users, or at least for those of this user.
    fn large_requests_allow(&self, rule: impl Fn(&LargeRequests) -> bool) -> bool {
        let [all, own] = self.large_requests();
        rule(all) || rule(own) && all.bytes() - own.bytes() <= self.max() + OTHER_USERS_BYTES_MAX
    }

    pub(super) fn admits_large_request(&self) -> bool {
        self.large_requests_allow(|requests| requests.decoded.get() <= self.max() / 4)
    }

    /// The size up to which a request is decoded even if the memory for decoded requests is used up. Producers and
    /// consumers of many partitions must not wait behind other large requests.
    pub(super) fn request_bytes_in_shortage(&self, api_key: i16) -> usize {
        let has_room =
            |requests: &LargeRequests| requests.decoded.get() <= self.max().max(BUSY_CLIENTS_BYTES_MIN);
        match urgency(api_key) {
            Urgency::Unconditional(bytes) => bytes,
            // This is enough for 2,000 partitions. The requests may wait for replicas, so their number needs a limit too.
            Urgency::High if self.large_requests_allow(has_room) => 512 << 10,
            Urgency::High | Urgency::Normal => SMALL_REQUEST_BYTES_MAX,
        }
    }

    /// The memory that a request's response may take in the next step.
    pub(super) fn response_room(&self, request: &TracedRequest) -> ResponseRoom {
        ResponseRoom {
            may_be_large: self.may_grow(request.memory().as_ref()),
            bytes_max: (self.max() / 4).clamp(LISTING_BYTES.0, LISTING_BYTES.1),
            held: Cell::new(None),
        }
    }

    /// Whether a response that is built in steps may grow large. Unfinished responses may use up the memory, so the
    /// oldest one must be able to finish: it waits only for finished responses to be sent.
    pub(super) fn may_grow(&self, request: Option<&RequestMemory>) -> bool {
        let (number, little) = (request.and_then(|request| request.number), self.max() / 8);
        self.large_requests_allow(|requests| {
            let is_oldest = || number.is_some() && requests.growing.borrow().first() == number.as_ref();
            requests.listings.get() <= little || requests.unsent_listings.get() <= little && is_oldest()
        })
    }
}

/// The memory that is charged to one request: for its decoded form, and for a response that is built in steps.
#[derive(Clone, Copy, Debug, Default)]
struct Charge {
    decoded: usize,
    listing: usize,
    /// Whether the connection has taken over the response and reserved its memory. `LargeRequests` counts the response until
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

impl RequestMemory {
    pub(super) fn new(pool: ResponseMemory) -> Self {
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
        let accounts = self.pool.large_requests();
        self.number.get_or_insert_with(|| {
            let number = accounts[0].growing.borrow().last().map_or(0, |last| last + 1);
            for account in accounts {
                account.growing.borrow_mut().insert(number);
            }
            number
        });
    }

    /// The request has ended, and its connection has reserved `bytes` for the response.
    pub(super) fn answered(&mut self, bytes: usize) {
        if let Some(number) = self.number.take() {
            for account in self.pool.large_requests() {
                account.growing.borrow_mut().remove(&number);
            }
            self.pool.large_request_ended().notify();
        }
        let listing = self.charge.listing.min(bytes);
        let decoded = self.charge.decoded.min(bytes - listing);
        self.set(Charge { decoded, listing, is_answered: true });
    }

    fn set(&mut self, new: Charge) {
        let old = std::mem::replace(&mut self.charge, new);
        let change = |account: &Cell<usize>, part: fn(Charge) -> usize| {
            account.set(account.get() - part(old) + part(new));
        };
        for account in self.pool.large_requests() {
            change(&account.decoded, |charge| charge.decoded);
            change(&account.listings, Charge::large_listing);
            change(&account.unsent_listings, Charge::unsent_listing);
        }
        self.pool.reserve(new.reserved());
        self.pool.release(old.reserved());
        if new.decoded < old.decoded || new.large_listing() < old.large_listing() {
            self.pool.large_request_ended().notify();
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
    use crate::response_memory::tests::users;

    const MIB: usize = 1 << 20;

    fn requests<const N: usize>() -> (ResponseMemory, [RequestMemory; N]) {
        let [pool, _] = users(8 * MIB);
        (pool.clone(), std::array::from_fn(|_| RequestMemory::new(pool.clone())))
    }

    #[test]
    fn large_requests_are_counted_but_leave_room_for_small_ones() {
        let (pool, [mut decoded, mut listing]) = requests();
        decoded.set_decoded(10 * MIB);
        listing.set_listing(20 * MIB);
        assert_eq!(pool.shard_used(), 30 * MIB);
        assert!(!pool.is_exhausted());
        assert!(!pool.admits_large_request() && !pool.may_grow(None));
        let admitted = [0, 1, 10].map(|api_key| pool.request_bytes_in_shortage(api_key) > 1000 * 256);
        assert_eq!(admitted, [true, true, false], "producers and consumers of 1,000 partitions go on");
        drop((decoded, listing));
        assert_eq!((pool.shard_used(), pool.large_requests()[0].excess(pool.max())), (0, 0));
        assert!(pool.admits_large_request() && pool.may_grow(None));
    }

    #[test]
    fn one_users_unsent_listing_holds_up_no_other_user_but_the_sum_is_bounded() {
        let [alice, bob] = users(8 * MIB);
        let mut unsent = RequestMemory::new(alice.clone());
        unsent.set_decoded(10 * MIB);
        unsent.set_listing(16 * MIB);
        unsent.answered(26 * MIB);
        let may_go_on = |user: &ResponseMemory| (user.admits_large_request(), user.may_grow(None));
        assert_eq!([&alice, &bob].map(may_go_on), [(false, false), (true, true)]);
        unsent.set_listing(32 * MIB);
        assert_eq!(may_go_on(&bob), (false, false));
    }

    #[test]
    fn the_oldest_listing_finishes_and_the_next_waits_until_it_is_sent() {
        let (pool, [mut first, mut second]) = requests();
        first.set_listing(MIB);
        second.set_listing(2 * MIB);
        assert!(pool.may_grow(Some(&first)) && !pool.may_grow(Some(&second)));
        first.set_listing(5 * MIB);
        pool.reserve(5 * MIB);
        first.answered(5 * MIB);
        assert_eq!(pool.shard_used(), 7 * MIB, "the connection counts the response now");
        assert!(!pool.may_grow(Some(&second)));
        drop(first);
        pool.release(5 * MIB);
        assert!(pool.may_grow(Some(&second)));
    }
}
