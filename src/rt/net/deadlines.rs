//! Timeouts of all connections of a shard, without a timer for each.
//!
//! A connection records the deadline of its current wait. Each tick checks a part of all connections, so each is
//! checked about four times a second. An overdue connection is ended by shutting its socket down, which wakes the tasks
//! that wait for it.

use super::sys;
use crate::local::AutoResetEvent;
use ringlog_base::SortedMap;
use ringlog_base::memory::Holder;
use std::cell::{Cell, RefCell};
use std::os::fd::RawFd;
use std::rc::Rc;
use std::time::Duration;

/// Interval between two checks of a connection. Timeouts are late by at most this much.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// One connection's deadlines, on the shard's clock.
pub(crate) struct Deadlines {
    pub(super) fd: RawFd,
    /// Position in `ConnectionTable::connections`.
    index: Cell<usize>,
    /// The end of the current wait for data, or for a connection attempt.
    deadline: Cell<Duration>,
    /// While a send waits, the time at which the peer last made progress. Otherwise `Duration::MAX`.
    send_stalled_since: Cell<Duration>,
    /// The unacknowledged bytes at the last check of the current wait.
    unacknowledged_bytes: Cell<Option<usize>>,
    /// The user whose share of the connections includes this connection.
    user: Cell<Option<Holder>>,
    /// Only clients are disconnected under memory pressure. A disconnected node would request the same data again, so
    /// on a slow network its response would never arrive.
    is_client: bool,
    has_expired: Cell<bool>,
    /// Whether the connection has to make room for another.
    is_evicted: Cell<bool>,
    evicted: AutoResetEvent,
}

impl Deadlines {
    /// Whether the connection was ended because of a timeout.
    pub(super) fn has_expired(&self) -> bool {
        self.has_expired.get()
    }

    /// Ends the connection with a timeout.
    pub(super) fn expire(&self) {
        self.has_expired.set(true);
        sys::shutdown(self.fd);
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.is_evicted.get()
    }

    /// Waits until the connection is evicted. A reader that waits for memory doesn't notice the shutdown of its socket.
    pub(super) async fn evicted(&self) {
        while !self.is_evicted() {
            self.evicted.wait().await;
        }
    }

    /// Whether the connection is counted for a user.
    pub(super) fn is_counted(&self) -> bool {
        self.user.get().is_some()
    }

    pub(super) fn is_client(&self) -> bool {
        self.is_client
    }

    /// Whether the connection has exceeded its deadline, or its peer has accepted nothing for too long.
    fn is_overdue(&self, now: Duration, stall: StallLimits) -> bool {
        if self.send_stalled_since.get() != Duration::MAX {
            // A socket becomes writable only when a third of its buffer is free, which takes long on a slow network.
            let bytes = sys::unacknowledged_bytes(self.fd);
            if self.unacknowledged_bytes.replace(Some(bytes)).is_some_and(|before| bytes < before) {
                self.send_stalled_since.set(now);
            }
        }
        let stall_max = if self.is_client { stall.of_clients } else { stall.of_nodes };
        now >= self.deadline.get() || now.saturating_sub(self.send_stalled_since.get()) >= stall_max
    }

    /// Sets a deadline that is valid until the returned guard is dropped.
    pub(super) fn set(&self, deadline: Duration) -> WaitGuard<'_> {
        self.deadline.set(deadline);
        WaitGuard(&self.deadline)
    }

    /// Watches the peer's progress until the returned guard is dropped.
    pub(super) fn begin_send_wait(&self, now: Duration) -> WaitGuard<'_> {
        self.send_stalled_since.set(now);
        self.unacknowledged_bytes.set(None);
        WaitGuard(&self.send_stalled_since)
    }
}

/// How long peers may accept none of the data that is sent to them.
#[derive(Clone, Copy)]
pub(super) struct StallLimits {
    pub(super) of_clients: Duration,
    pub(super) of_nodes: Duration,
}

/// A wait that can time out. Dropping it ends the wait.
pub(super) struct WaitGuard<'a>(&'a Cell<Duration>);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.set(Duration::MAX);
    }
}

/// The deadlines of all connections of a shard.
#[derive(Default)]
pub(super) struct ConnectionTable {
    connections: RefCell<Vec<Rc<Deadlines>>>,
    /// The number of connections of each user. Clients that haven't authenticated and nodes have no user.
    of_users: RefCell<SortedMap<Holder, usize>>,
    /// Where the next `sweep` continues.
    sweep_position: Cell<usize>,
}

impl ConnectionTable {
    /// Number of connections.
    pub(super) fn len(&self) -> usize {
        self.connections.borrow().len()
    }

    /// Adds a connection. Its descriptor must stay open until `remove`.
    pub(super) fn add(&self, fd: RawFd, is_client: bool) -> Rc<Deadlines> {
        let mut connections = self.connections.borrow_mut();
        let deadlines = Rc::new(Deadlines {
            fd,
            index: Cell::new(connections.len()),
            deadline: Cell::new(Duration::MAX),
            send_stalled_since: Cell::new(Duration::MAX),
            unacknowledged_bytes: Cell::new(None),
            user: Cell::new(None),
            is_client,
            has_expired: Cell::new(false),
            is_evicted: Cell::new(false),
            evicted: AutoResetEvent::default(),
        });
        connections.push(Rc::clone(&deadlines));
        deadlines
    }

    /// Removes a connection. Must be called before its descriptor is closed.
    pub(super) fn remove(&self, deadlines: &Deadlines) {
        self.set_user(deadlines, None);
        let mut connections = self.connections.borrow_mut();
        let index = deadlines.index.get();
        connections.swap_remove(index);
        if let Some(moved) = connections.get(index) {
            moved.index.set(index);
        }
    }

    fn set_user(&self, connection: &Deadlines, user: Option<Holder>) {
        let mut of_users = self.of_users.borrow_mut();
        if let Some(before) = connection.user.replace(user) {
            *of_users.entry(before).or_default() -= 1;
        }
        if let Some(user) = user {
            *of_users.entry(user).or_default() += 1;
        }
    }

    /// The number of connections that are counted for users.
    pub(super) fn of_all_users(&self) -> usize {
        self.of_users.borrow().values().sum()
    }

    /// Counts a connection for a user. If all users then have more than `max` connections, one is shut down, and true is
    /// returned. That is this connection if no user has more. Otherwise the user with the most connections loses the one
    /// that has been idle longest.
    pub(super) fn count_for(&self, connection: &Deadlines, user: Holder, max: usize) -> bool {
        self.set_user(connection, Some(user));
        let (connections, of_users) = (self.connections.borrow(), self.of_users.borrow());
        if connections.len() <= max || self.of_all_users() <= max {
            return false;
        }
        let most = of_users.iter().max_by_key(|(it, count)| (**count, **it == user)).map(|(it, _)| *it);
        drop(of_users);
        let of_other = connections.iter().filter(|it| most != Some(user) && it.user.get() == most);
        let loser = of_other.min_by_key(|it| it.deadline.get()).map_or(connection, |it| it);
        self.set_user(loser, None);
        loser.is_evicted.set(true);
        loser.evicted.set();
        sys::shutdown(loser.fd);
        true
    }

    /// Checks a share of the connections that is proportional to `elapsed`, the time since the last call. Returns how
    /// many connections timed out.
    pub(super) fn sweep(&self, now: Duration, elapsed: Duration, stall: StallLimits) -> usize {
        let connections = self.connections.borrow();
        let part = elapsed.as_secs_f64() / CHECK_INTERVAL.as_secs_f64();
        let count = ((connections.len() as f64 * part).ceil() as usize).min(connections.len());
        let mut ended = 0;
        for _ in 0..count {
            let at = self.sweep_position.get() % connections.len();
            self.sweep_position.set(at + 1);
            let deadlines = &connections[at];
            if deadlines.is_overdue(now, stall) {
                ended += usize::from(!deadlines.has_expired());
                // This may shut the connection down a second time, because a multishot receive can miss the end of the
                // stream (`Arrivals::cancel`).
                deadlines.expire();
            }
        }
        ended
    }

    /// Shuts down all connections.
    pub(super) fn shutdown_all(&self) {
        self.connections.borrow().iter().for_each(|deadlines| sys::shutdown(deadlines.fd));
    }
}
