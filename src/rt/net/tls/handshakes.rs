//! Limits the memory and the CPU time of unfinished handshakes. Anybody who can connect can begin a handshake, which
//! costs the broker a signature, and never finish it.
//!
//! Handshakes get one time slice in each event-loop iteration, so established connections are served during a flood.
//! Within the slices, the addresses take turns. So a flood delays a new client from another address by only one
//! handshake for each flooding address.

use crate::local::Latch;
use crate::net::deadlines::Deadlines;
use futures_lite::future::or;
use ringlog_base::{SortedMap, WaitQueue};
use ringlog_io::TIME_SLICE;
use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of unfinished client handshakes on one shard. Each takes 6 to 12 KB. A shard completes at most a few
/// thousand handshakes a second, so even at that rate each client has several hundred milliseconds.
pub(crate) const CLIENT_HANDSHAKES_MAX: usize = 2048;

/// Limit on the incomplete messages of all handshakes together, in bytes. An ordinary client sends complete messages.
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum number of waiting handshakes that are woken per event-loop iteration. About this many of the cheapest
/// handshake steps fit into one time slice.
const CALLED_PER_TURN: usize = 32;

/// Steps that a handshake may run before it moves to the back of the queue. An ordinary handshake needs two or three,
/// so only a peer that sends its messages in small pieces is moved.
const TURNS_PER_ROUND: u32 = 4;

/// A shard's unfinished handshakes, either with clients or with other nodes.
#[derive(Default)]
pub(crate) struct Handshakes {
    sources: RefCell<SortedMap<IpAddr, Source>>,
    open: Cell<usize>,
    open_max: usize,
    next_number: Cell<u64>,
    pending_bytes: Cell<usize>,
    /// The handshakes that have data to process, ordered by round. Rounds make the queue fair: each round has at most
    /// one handshake per source address.
    queue: WaitQueue,
    /// The number of the latest round of `queue` in which a handshake has run.
    round: Cell<u64>,
    /// The time that handshakes have taken in this event-loop iteration.
    used: Cell<Duration>,
}

/// The unfinished handshakes of one address.
#[derive(Default)]
struct Source {
    /// The handshakes, keyed by a sequence number, so the oldest comes first.
    open: SortedMap<u64, Rc<Handshake>>,
    /// The queue round of this address's most recently queued handshake.
    round: u64,
}

pub(crate) struct Handshake {
    all: Rc<Handshakes>,
    source: IpAddr,
    number: Cell<u64>,
    /// The handshake's rank in the queue. It stays the same for `TURNS_PER_ROUND` steps, so that the handshake finishes
    /// before newer handshakes begin.
    round: Cell<u64>,
    turns: Cell<u32>,
    has_turn: Cell<bool>,
    pending_bytes: Cell<usize>,
    connection: Rc<Deadlines>,
    evicted: Latch,
}

/// A guard that counts a handshake as unfinished until it is dropped. It must not outlive its socket.
pub(crate) struct HandshakeGuard(pub(super) Rc<Handshake>);

/// The address under which a client's handshakes are counted. IPv6 addresses are grouped by network, because one
/// machine may use all addresses of its network.
fn source_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

impl Handshakes {
    pub(crate) fn new(open_max: usize) -> Rc<Self> {
        Rc::new(Handshakes { open_max, ..Handshakes::default() })
    }

    /// Counts the handshake of a new connection. If there are too many handshakes, the address with the most loses its
    /// oldest. Refusing the new handshake instead would let slow clients keep out all other clients.
    pub(crate) fn begin(self: &Rc<Self>, address: IpAddr, connection: &Rc<Deadlines>) -> HandshakeGuard {
        if self.open.get() >= self.open_max {
            self.evict();
        }
        let handshake = Rc::new(Handshake {
            all: Rc::clone(self),
            source: source_of(address),
            number: Cell::default(),
            round: Cell::default(),
            turns: Cell::default(),
            has_turn: Cell::default(),
            pending_bytes: Cell::default(),
            connection: Rc::clone(connection),
            evicted: Latch::default(),
        });
        self.add(&handshake);
        HandshakeGuard(handshake)
    }

    /// Registers a handshake as the newest of its source address, which makes it the last to be evicted.
    fn add(&self, handshake: &Rc<Handshake>) {
        let number = self.next_number.get() + 1;
        self.next_number.set(number);
        let mut sources = self.sources.borrow_mut();
        let open = &mut sources.entry(handshake.source).or_default().open;
        let is_new = open.remove(&handshake.number.replace(number)).is_none();
        open.insert(number, Rc::clone(handshake));
        self.open.set(self.open.get() + usize::from(is_new));
    }

    fn remove(&self, handshake: &Handshake) {
        let mut sources = self.sources.borrow_mut();
        let Some(source) = sources.get_mut(&handshake.source) else { return };
        self.open.set(self.open.get() - usize::from(source.open.remove(&handshake.number.get()).is_some()));
        if source.open.is_empty() {
            sources.remove(&handshake.source);
        }
    }

    fn evict(&self) {
        let oldest = {
            let sources = self.sources.borrow();
            let oldest = sources.values().filter_map(|it| Some((it.open.len(), it.open.first_key_value()?)));
            let oldest = oldest.max_by_key(|(count, (number, _))| (*count, std::cmp::Reverse(**number)));
            oldest.map(|(_, (_, handshake))| Rc::clone(handshake))
        };
        if let Some(oldest) = oldest {
            self.remove(&oldest);
            oldest.connection.expire();
            oldest.evicted.set();
        }
    }

    fn next_round(&self, source: IpAddr) -> u64 {
        let mut sources = self.sources.borrow_mut();
        let Some(source) = sources.get_mut(&source) else { return self.round.get() };
        source.round = source.round.max(self.round.get()) + 1;
        source.round
    }

    /// Starts the time slice of a new event-loop iteration, and wakes the first waiting handshakes. Returns whether any
    /// handshakes are waiting.
    pub(crate) fn call_waiting(&self) -> bool {
        self.used.take();
        let are_waiting = !self.queue.is_empty();
        if are_waiting {
            self.queue.call_first(CALLED_PER_TURN);
        }
        are_waiting
    }
}

impl Handshake {
    /// Waits until the handshake may process what it has received, or has been evicted.
    pub(crate) async fn wait_for_turn(self: Rc<Self>) {
        let (all, turns) = (&self.all, self.turns.replace(self.turns.get().saturating_add(1)));
        if turns.is_multiple_of(TURNS_PER_ROUND) {
            self.round.set(all.next_round(self.source));
        }
        let round = self.round.get();
        or(self.evicted.wait(), all.queue.wait(round, || all.used.get() < TIME_SLICE)).await;
        if self.evicted.is_set() {
            return;
        }
        all.round.set(all.round.get().max(round));
        self.has_turn.set(true);
        if turns == 0 {
            // Reset the handshake's age. After its wait in the queue it is among the oldest, and could be evicted
            // before its peer answers.
            all.add(&self);
        }
    }

    /// Whether the handshake may process received messages now. Returns true once for each `wait_for_turn`.
    pub(super) fn take_turn(&self) -> bool {
        self.has_turn.take()
    }

    /// Counts the time that processing messages has taken.
    pub(super) fn count_time(&self, time: Duration) {
        self.all.used.set(self.all.used.get() + time);
    }

    /// Sets the number of bytes that the handshake has buffered. Returns false, and changes nothing, if the total would
    /// exceed `PENDING_BYTES_MAX`.
    pub(super) fn try_keep(&self, bytes: usize) -> bool {
        let total = self.all.pending_bytes.get() - self.pending_bytes.get() + bytes;
        let fits = total <= PENDING_BYTES_MAX;
        if fits {
            self.all.pending_bytes.set(total);
            self.pending_bytes.set(bytes);
        }
        fits
    }
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        let all = &self.0.all;
        all.pending_bytes.set(all.pending_bytes.get() - self.0.pending_bytes.take());
        all.remove(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::deadlines::ConnectionTable;
    use futures_lite::future::{block_on, poll_once};
    use std::pin::Pin;

    const FLOOD: [u8; 4] = [10, 0, 0, 1];
    const CLIENT: [u8; 4] = [10, 0, 0, 2];

    fn begin(all: &Rc<Handshakes>, address: [u8; 4]) -> HandshakeGuard {
        all.begin(address.into(), &ConnectionTable::default().add(-1, true))
    }

    #[test]
    fn a_flood_evicts_only_its_own_handshakes() {
        let all = Handshakes::new(4);
        let client = begin(&all, CLIENT);
        let flood: Vec<_> = (0..10).map(|_| begin(&all, FLOOD)).collect();
        let is_evicted = |handshake: &HandshakeGuard| handshake.0.connection.has_expired();
        assert!(
            !is_evicted(&client) && flood[..7].iter().all(is_evicted) && !flood[7..].iter().any(is_evicted)
        );
        drop((client, flood));
        assert!(all.open.get() == 0 && all.sources.borrow().is_empty());
    }

    #[test]
    fn a_turn_has_a_slice_for_handshakes_and_another_address_gets_the_next() {
        let all = Handshakes::new(1000);
        let handshakes: Vec<_> =
            (0..=100).map(|nth| begin(&all, if nth < 100 { FLOOD } else { CLIENT })).collect();
        let mut waits: Vec<Option<Pin<Box<_>>>> =
            handshakes.iter().map(|it| Some(Box::pin(Rc::clone(&it.0).wait_for_turn()))).collect();
        let mut turn = |order: &mut dyn Iterator<Item = usize>| {
            all.call_waiting();
            let mut served = Vec::new();
            for nth in order {
                if waits[nth].take_if(|wait| block_on(poll_once(wait)).is_some()).is_some() {
                    handshakes[nth].0.count_time(TIME_SLICE / 2);
                    served.push(nth);
                }
            }
            served
        };
        assert_eq!(turn(&mut (0..=100)), [0; 0], "all are queued");
        assert_eq!(turn(&mut (0..100)), [0, 1], "the slice has room for two");
        assert_eq!(turn(&mut (50..=100)), [100], "the client was called, and the rest of the flood wasn't");
    }
}
