//! Tracks the open connections of one HTTP listener, and chooses which to close when there are too many.
//!
//! Connections that haven't sent their request and connections that are being answered have separate limits, so idle
//! connections can't evict a response in progress. Connections are grouped by source address and requested route. At
//! either limit, the source with the most connections loses the oldest connection of its largest group. So a client
//! that opens many connections evicts only connections from its own source address, whatever pages it requests.
#![expect(clippy::disallowed_types, reason = "no shard runs on the thread of the server")]

use super::routes::CONCURRENT_MAX;
use ringlog_base::{SortedMap, Source};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, Id};

/// Maximum number of connections whose request hasn't arrived.
pub(super) const IDLE_MAX: usize = 256;

/// Maximum number of connections that are being answered with a page. Each may hold a large page.
pub(super) const ANSWERED_MAX: usize = 64;

/// The connections, the oldest first. Clones share the list.
#[derive(Clone)]
pub(super) struct OpenConnections {
    list: Arc<Mutex<Vec<Connection>>>,
    /// Maximum number of connections whose request has arrived.
    answered_max: usize,
}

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
    pub(super) fn new(answered_max: usize) -> Self {
        OpenConnections { list: Arc::default(), answered_max }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Connection>> {
        let mut open = self.list.lock().unwrap_or_else(PoisonError::into_inner);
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
    /// source for the same route. A request needs a permit before it may queue for a page, so one source can't fill
    /// that queue.
    pub(super) fn begin_request(&self, task: Id, route: &'static str) -> Arc<Semaphore> {
        let mut open = self.lock();
        make_room(&mut open, self.answered_max, |connection| connection.request.is_some());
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
    let (mut sources, mut groups) = (SortedMap::<_, usize>::new(), SortedMap::<_, usize>::new());
    for (_, connection) in of_kind() {
        *sources.entry(connection.source).or_default() += 1;
        *groups.entry(connection.group()).or_default() += 1;
    }
    let sizes = |connection: &Connection| (sources[&connection.source], groups[&connection.group()]);
    // `max_by_key` returns the last maximum, so reversing picks the oldest connection in a tie.
    if let Some((at, _)) = of_kind().rev().max_by_key(|(_, connection)| sizes(connection)) {
        open.remove(at).task.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    #[test]
    fn an_address_that_asks_for_many_pages_evicts_no_other_address() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let open = OpenConnections::new(ANSWERED_MAX);
        let ask = |host: u8, route| {
            let task = runtime.spawn(std::future::pending::<()>());
            open.add(task.abort_handle(), IpAddr::from([10, 0, 0, host]).into());
            open.begin_request(task.id(), route);
        };
        (0..20).for_each(|_| ask(1, "/metrics"));
        ["/a", "/b", "/c", "/d"].into_iter().cycle().take(ANSWERED_MAX).for_each(|route| ask(2, route));
        assert_eq!(open.lock().iter().filter(|it| it.group().1 == Some("/metrics")).count(), 20);
    }
}
