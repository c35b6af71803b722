//! Timeouts of all connections of a shard, without a timer for each.
//!
//! A connection records the deadline of its current wait. Each tick checks a part of all connections, so each is
//! checked about four times a second. An overdue connection is ended by shutting its socket down, which wakes the tasks
//! that wait for it.

use super::sys;
use std::cell::{Cell, RefCell};
use std::os::fd::RawFd;
use std::rc::Rc;
use std::time::Duration;

/// Interval between two checks of a connection. Timeouts are late by at most this much.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// One connection's deadlines, on the shard's clock.
pub(crate) struct Deadlines {
    fd: RawFd,
    /// Position in `ConnectionTable::connections`.
    index: Cell<usize>,
    read_by: Cell<Duration>,
    write_by: Cell<Duration>,
    /// Start of the period in which the peer must accept a minimum number of bytes (see `writer`).
    send_period_start: Cell<Duration>,
    /// Start of the period in which the peer must send a minimum number of bytes of its current frame. `Duration::MAX`
    /// unless a partly received frame has reserved memory in the receive budget.
    receive_period_start: Cell<Duration>,
    /// Only clients are disconnected under memory pressure. A disconnected node would request the same data again, so
    /// on a slow network its response would never arrive.
    is_client: bool,
    has_expired: Cell<bool>,
}

/// Whether a deadline applies to receiving or to sending.
#[derive(Clone, Copy)]
pub(super) enum IoDirection {
    Read,
    Write,
}

impl Deadlines {
    fn deadline(&self, direction: IoDirection) -> &Cell<Duration> {
        match direction {
            IoDirection::Read => &self.read_by,
            IoDirection::Write => &self.write_by,
        }
    }

    /// Whether the connection was ended because of a timeout.
    pub(super) fn has_expired(&self) -> bool {
        self.has_expired.get()
    }

    /// Ends the connection with a timeout.
    pub(super) fn expire(&self) {
        self.has_expired.set(true);
        sys::shutdown(self.fd);
    }

    /// Restarts the period in which the peer must accept a minimum number of bytes.
    pub(super) fn start_send_period(&self, now: Duration) {
        self.send_period_start.set(now);
    }

    /// Restarts the period in which the peer must send a minimum number of bytes. `Duration::MAX` turns the check off.
    pub(super) fn start_receive_period(&self, now: Duration) {
        self.receive_period_start.set(now);
    }

    pub(super) fn is_client(&self) -> bool {
        self.is_client
    }

    /// Whether the connection has exceeded a deadline. Under memory pressure, a client must also accept a minimum
    /// number of bytes within `slow_send_max`, and send a minimum number within `slow_receive_max`.
    fn is_overdue(
        &self,
        now: Duration,
        slow_send_max: Option<Duration>,
        slow_receive_max: Option<Duration>,
    ) -> bool {
        let is_too_slow = |deadline: &Cell<Duration>, since: &Cell<Duration>, max: Option<Duration>| {
            let is_waiting = self.is_client && deadline.get() != Duration::MAX;
            is_waiting && max.is_some_and(|max| now.saturating_sub(since.get()) >= max)
        };
        now >= self.read_by.get()
            || now >= self.write_by.get()
            || is_too_slow(&self.write_by, &self.send_period_start, slow_send_max)
            || is_too_slow(&self.read_by, &self.receive_period_start, slow_receive_max)
    }

    /// Sets a deadline that is valid until the returned guard is dropped.
    pub(super) fn set(&self, direction: IoDirection, deadline: Duration) -> DeadlineGuard<'_> {
        self.deadline(direction).set(deadline);
        DeadlineGuard { deadlines: self, direction }
    }
}

/// A wait with a deadline. Dropping it clears the deadline.
pub(super) struct DeadlineGuard<'a> {
    deadlines: &'a Deadlines,
    direction: IoDirection,
}

impl Drop for DeadlineGuard<'_> {
    fn drop(&mut self) {
        self.deadlines.deadline(self.direction).set(Duration::MAX);
    }
}

/// The deadlines of all connections of a shard.
#[derive(Default)]
pub(super) struct ConnectionTable {
    connections: RefCell<Vec<Rc<Deadlines>>>,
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
            read_by: Cell::new(Duration::MAX),
            write_by: Cell::new(Duration::MAX),
            send_period_start: Cell::new(Duration::ZERO),
            receive_period_start: Cell::new(Duration::MAX),
            is_client,
            has_expired: Cell::new(false),
        });
        connections.push(Rc::clone(&deadlines));
        deadlines
    }

    /// Removes a connection. Must be called before its descriptor is closed.
    pub(super) fn remove(&self, deadlines: &Deadlines) {
        let mut connections = self.connections.borrow_mut();
        let index = deadlines.index.get();
        connections.swap_remove(index);
        if let Some(moved) = connections.get(index) {
            moved.index.set(index);
        }
    }

    /// Checks a share of the connections that is proportional to `elapsed`, the time since the last call. Returns how
    /// many connections timed out. The limits are those of `Deadlines::is_overdue`.
    pub(super) fn sweep(
        &self,
        now: Duration,
        elapsed: Duration,
        slow_send_max: Option<Duration>,
        slow_receive_max: Option<Duration>,
    ) -> usize {
        let connections = self.connections.borrow();
        let part = elapsed.as_secs_f64() / CHECK_INTERVAL.as_secs_f64();
        let count = ((connections.len() as f64 * part).ceil() as usize).min(connections.len());
        let mut ended = 0;
        for _ in 0..count {
            let at = self.sweep_position.get() % connections.len();
            self.sweep_position.set(at + 1);
            let deadlines = &connections[at];
            if deadlines.is_overdue(now, slow_send_max, slow_receive_max) {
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
