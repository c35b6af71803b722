//! "Strangers": the clients of one shard that haven't finished their TLS handshake or their SASL login.
//!
//! Anybody can open such a connection, so strangers must not crowd out other clients. They are disconnected when they
//! hold too much memory together, and when a new client finds a connection limit reached. The source address with the
//! most strangers loses its oldest connections first (`docs/internals/design/runtime.md`).

use super::admission::ListenerId;
use super::deadlines::Deadlines;
use ringlog_base::{Order, SortedMap, Source};
use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

/// Memory limit for all unauthenticated clients of a shard. The limit is lower on a small broker.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The memory that is counted for an unauthenticated client in addition to its frames.
const CONNECTION_BYTES: usize = 2 * 1024;

/// At a connection limit, this many of the newest unauthenticated clients of each address get `LOGIN_TIME` to log in.
/// Otherwise legitimate clients that wait to be accepted would evict each other in the middle of their logins.
const LOGINS_PER_SOURCE: usize = 4;
const LOGIN_TIME: Duration = Duration::from_secs(1);

/// The time to log in for an address's clients beyond `LOGINS_PER_SOURCE`. Many legitimate clients may share an
/// address.
const CROWDED_LOGIN_TIME: Duration = Duration::from_millis(250);

/// Maximum number of unauthenticated clients that are disconnected at once. Choosing them needs a sort, so they are
/// disconnected in batches.
const EVICTIONS_MAX: usize = 128;

pub(super) struct Strangers {
    /// The unauthenticated clients, keyed by a sequence number, so the oldest comes first.
    entries: RefCell<SortedMap<u64, Entry>>,
    next_number: Cell<u64>,
    bytes: Cell<usize>,
    bytes_max: usize,
    /// The number of disconnected clients whose tasks haven't ended yet.
    leaving: Cell<usize>,
}

struct Entry {
    listener: ListenerId,
    source: Source,
    since: Duration,
    bytes: usize,
    connection: Rc<Deadlines>,
}

impl Strangers {
    /// Creates an empty set. Unauthenticated clients may hold at most a quarter of `RtConf::unreserved_bytes_max`.
    pub(super) fn new(unreserved_bytes_max: usize) -> Rc<Self> {
        let (entries, next_number, bytes, leaving) = Default::default();
        let bytes_max = BYTES_MAX.min(unreserved_bytes_max / 4);
        Rc::new(Strangers { entries, next_number, bytes, bytes_max, leaving })
    }

    pub(super) fn add(
        self: &Rc<Self>,
        (listener, source): (ListenerId, Source),
        connection: &Rc<Deadlines>,
        now: Duration,
    ) -> Stranger {
        let number = self.next_number.replace(self.next_number.get() + 1);
        let entry = Entry { listener, source, since: now, bytes: 0, connection: Rc::clone(connection) };
        self.entries.borrow_mut().insert(number, entry);
        let stranger = Stranger { all: Rc::clone(self), number };
        stranger.charge(CONNECTION_BYTES);
        stranger
    }

    /// Disconnects unauthenticated clients of one listener or of all listeners, because a connection limit is reached.
    /// Returns the number of connections that are about to end.
    pub(super) fn make_room(&self, listener: Option<ListenerId>, now: Duration) -> usize {
        if self.leaving.get() == 0 {
            self.evict(|entry, newer| {
                let time = if newer < LOGINS_PER_SOURCE { LOGIN_TIME } else { CROWDED_LOGIN_TIME };
                listener.is_none_or(|listener| listener == entry.listener) && now >= entry.since + time
            });
        }
        self.leaving.get()
    }

    /// Disconnects up to a quarter of the unauthenticated clients. `may_evict` gets a client and the number of newer
    /// unauthenticated clients from the same address.
    fn evict(&self, may_evict: impl Fn(&Entry, usize) -> bool) {
        let mut entries = self.entries.borrow_mut();
        let mut sources: SortedMap<Source, (usize, usize)> = SortedMap::new();
        let mut candidates = Vec::new();
        for (number, entry) in entries.iter().rev() {
            let (newer, bytes) = sources.entry(entry.source).or_default();
            *bytes += entry.bytes;
            if may_evict(entry, *newer) {
                candidates.push((Reverse(*bytes), *number));
            }
            *newer += 1;
        }
        candidates.order();
        candidates.truncate(entries.len().div_ceil(4).min(EVICTIONS_MAX));
        for entry in candidates.iter().filter_map(|(_, number)| entries.remove(number)) {
            self.bytes.set(self.bytes.get() - entry.bytes);
            self.leaving.set(self.leaving.get() + 1);
            entry.connection.expire();
        }
    }
}

/// A guard that counts a connection as unauthenticated until it is dropped. It must not outlive its socket.
pub(super) struct Stranger {
    all: Rc<Strangers>,
    number: u64,
}

impl Stranger {
    /// Counts memory that the shard holds for this unauthenticated client. The memory stays counted until the login
    /// ends, because a login may keep what it has received. Exceeding the limit disconnects clients, possibly this
    /// client.
    pub(super) fn charge(&self, bytes: usize) {
        let all = &self.all;
        if let Some(entry) = all.entries.borrow_mut().get_mut(&self.number) {
            entry.bytes += bytes;
            all.bytes.set(all.bytes.get() + bytes);
        }
        while all.bytes.get() > all.bytes_max {
            all.evict(|_, _| true);
        }
    }

    pub(super) fn is_evicted(&self) -> bool {
        !self.all.entries.borrow().contains_key(&self.number)
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        let all = &self.all;
        match all.entries.borrow_mut().remove(&self.number) {
            Some(entry) => all.bytes.set(all.bytes.get() - entry.bytes),
            None => all.leaving.set(all.leaving.get() - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::deadlines::ConnectionTable;
    use super::*;
    use std::net::IpAddr;

    const LISTENER: ListenerId = ListenerId(1);

    fn connect(all: &Rc<Strangers>, host: u8, count: usize) -> Vec<Stranger> {
        let (source, connection) =
            (IpAddr::from([10, 0, 0, host]).into(), ConnectionTable::default().add(-1, true));
        (0..count).map(|_| all.add((LISTENER, source), &connection, Duration::ZERO)).collect()
    }

    fn evicted(strangers: &[Stranger]) -> Vec<usize> {
        (0..strangers.len()).filter(|nth| strangers[*nth].is_evicted()).collect()
    }

    #[test]
    fn the_source_with_the_most_strangers_loses_its_oldest() {
        let all = Strangers::new(usize::MAX);
        let (few, many) = (connect(&all, 1, 2), connect(&all, 2, 10));
        assert_eq!(all.make_room(Some(ListenerId(2)), LOGIN_TIME), 0, "another listener is full");
        assert_eq!(all.make_room(Some(LISTENER), LOGIN_TIME), 3);
        assert_eq!(all.make_room(None, LOGIN_TIME), 3, "the room isn't free yet");
        assert_eq!((evicted(&few), evicted(&many)), (vec![], vec![0, 1, 2]));
        drop((few, many));
        assert_eq!((all.bytes.get(), all.leaving.get()), (0, 0));
    }

    #[test]
    fn ordinary_logins_get_their_time_at_a_connection_limit() {
        let all = Strangers::new(usize::MAX);
        let _logins = [1, 2].map(|host| connect(&all, host, LOGINS_PER_SOURCE));
        assert_eq!([LOGIN_TIME / 2, LOGIN_TIME].map(|now| all.make_room(None, now)), [0, 2]);
    }

    #[test]
    fn many_logins_from_one_address_get_a_shorter_time() {
        let all = Strangers::new(usize::MAX);
        let _logins = connect(&all, 1, 100);
        assert_eq!([CROWDED_LOGIN_TIME / 2, CROWDED_LOGIN_TIME].map(|now| all.make_room(None, now)), [0, 25]);
    }

    #[test]
    fn strangers_hold_a_quarter_of_the_unreserved_memory_at_most() {
        let all = Strangers::new(400 * CONNECTION_BYTES);
        let (login, crowd) = (connect(&all, 1, 1), connect(&all, 2, 1000));
        assert!(evicted(&crowd).len() > 900 && !crowd[999].is_evicted());
        let hoarder = connect(&all, 3, 1);
        hoarder[0].charge(99 * CONNECTION_BYTES);
        assert!(hoarder[0].is_evicted() && !login[0].is_evicted());
    }
}
