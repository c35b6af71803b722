//! The open connections of one listener, and which of them is closed when there are too many.
//!
//! Connections that haven't sent their request and connections that are being answered have separate limits, so idle
//! connections can't end a response. At either limit, the largest group of connections loses its oldest. So a client
//! that opens many connections, or asks for one page very often, closes only connections of its own source.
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
    /// The path of the requested route, and the permits of the connection's group. `None` before the request.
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

    /// Records that a task has received its request. Returns the permits that all requests of the same source for the
    /// same route share. A request needs one of them before it may queue for a login or a page, so a source has only a few
    /// places for each route in those queues.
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

/// Closes one connection if `max` connections are of the same kind.
fn make_room(open: &mut Vec<Connection>, max: usize, is_of_kind: fn(&Connection) -> bool) {
    let of_kind = || open.iter().enumerate().filter(|(_, connection)| is_of_kind(connection));
    if of_kind().count() < max {
        return;
    }
    // The groups, each with the position of its oldest connection and its size.
    let mut groups: Vec<(_, usize, usize)> = Vec::new();
    for (at, connection) in of_kind() {
        match groups.iter_mut().find(|(group, ..)| *group == connection.group()) {
            Some((_, _, size)) => *size += 1,
            None => groups.push((connection.group(), at, 1)),
        }
    }
    // Of equal elements, `max_by_key` returns the last, which is the oldest here.
    if let Some(&(_, at, _)) = groups.iter().rev().max_by_key(|(_, _, size)| *size) {
        open.remove(at).task.abort();
    }
}
