//! Tracks the open connections of one HTTP listener, and chooses which to close when there are too many.
//!
//! Connections that haven't sent their request and connections that are being answered have separate limits, so idle
//! connections can't evict a response in progress. Connections are grouped by source address and requested route. At
//! either limit, the oldest connection of the largest group is closed. So a client that opens many connections, or
//! requests one page very often, evicts only connections from its own source address.
#![expect(clippy::disallowed_types, reason = "no shard runs on the thread of the server")]

use super::routes::CONCURRENT_MAX;
use ringlog_base::Source;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, Id};

/// Maximum number of connections whose request hasn't arrived.
pub(super) const IDLE_MAX: usize = 256;

/// Maximum number of connections that are being answered. Each may hold a large page.
pub(super) const ANSWERED_MAX: usize = 64;

/// The connections, the oldest first. Clones share the list.
#[derive(Clone, Default)]
pub(super) struct OpenConnections(Arc<Mutex<Vec<Connection>>>);

struct Connection {
    task: AbortHandle,
    source: Source,
    /// The requested route, and the semaphore shared by all connections with the same source and route. `None` until
    /// the request has arrived.
    request: Option<(&'static str, Arc<Semaphore>)>,
}

impl Connection {
    fn group(&self) -> (Source, Option<&'static str>) {
        (self.source, self.request.as_ref().map(|(route, _)| *route))
    }
}

impl OpenConnections {
    fn lock(&self) -> MutexGuard<'_, Vec<Connection>> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|connection| !connection.task.is_finished());
        open
    }

    /// Adds a connection, which `task` serves.
    pub(super) fn add(&self, task: AbortHandle, source: Source) {
        let mut open = self.lock();
        make_room(&mut open, IDLE_MAX, |connection| connection.request.is_none());
        open.push(Connection { task, source, request: None });
    }

    /// Records that a connection's request has arrived. Returns the semaphore shared by all requests from the same
    /// source for the same route. A request needs a permit before it may queue for a login or a page, so one source
    /// can't fill those queues.
    pub(super) fn begin_request(&self, task: Id, route: &'static str) -> Arc<Semaphore> {
        let mut open = self.lock();
        make_room(&mut open, ANSWERED_MAX, |connection| connection.request.is_some());
        let at = open.iter().position(|connection| connection.task.id() == task);
        let group = at.map(|at| (open[at].source, Some(route)));
        let same = open.iter().find(|other| Some(other.group()) == group).and_then(|it| it.request.as_ref());
        let permits = same.map_or_else(|| Arc::new(Semaphore::new(CONCURRENT_MAX)), |(_, it)| it.clone());
        if let Some(at) = at {
            open[at].request = Some((route, permits.clone()));
        }
        permits
    }
}

/// Closes one connection that matches `is_of_kind`, if `max` matching connections are already open.
fn make_room(open: &mut Vec<Connection>, max: usize, is_of_kind: fn(&Connection) -> bool) {
    let of_kind = || open.iter().enumerate().filter(|(_, connection)| is_of_kind(connection));
    if of_kind().count() < max {
        return;
    }
    // For each combination of source and route: the index of its oldest connection, and its number of connections.
    let mut groups: Vec<(_, usize, usize)> = Vec::new();
    for (at, connection) in of_kind() {
        match groups.iter_mut().find(|(group, ..)| *group == connection.group()) {
            Some((_, _, size)) => *size += 1,
            None => groups.push((connection.group(), at, 1)),
        }
    }
    // `max_by_key` returns the last maximum, so reversing picks the group with the oldest connection in a tie.
    if let Some(&(_, at, _)) = groups.iter().rev().max_by_key(|(_, _, size)| *size) {
        open.remove(at).task.abort();
    }
}
