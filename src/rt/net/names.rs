//! A DNS cache for the host names of other nodes.
//!
//! A slow or failed name server must not keep nodes from connecting. So a lookup is never cancelled, and its answer is
//! cached until a newer answer arrives. A connection attempt uses the cached addresses at once, and starts a lookup for
//! the next attempt. An outdated address does no harm: the `Hello` request checks that the right node answers there.

use crate::world::RtWorld;
use ringlog_base::{Order, SortedMap};
use ringlog_io::Runtime as _;
use std::cell::RefCell;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// Maximum number of host names that a shard remembers. The list grows only if nodes keep changing their names.
const NAMES_MAX: usize = 1024;

/// How often a connection attempt checks whether its lookup has finished.
const POLL: Duration = Duration::from_millis(5);

/// A lookup that takes longer than this is logged.
const SLOW: Duration = Duration::from_secs(1);

/// Lookups are logged only after they have failed for this long. In a container, a starting node's name appears in DNS
/// with a short delay.
const PATIENCE: Duration = Duration::from_secs(5);

/// Minimum time between two log lines about the same host name.
const LOG_INTERVAL: Duration = Duration::from_mins(5);

/// One shard's cache of name lookups, by HOST:PORT.
#[derive(Default)]
pub(crate) struct KnownNames(RefCell<SortedMap<String, KnownName>>);

#[derive(Default)]
struct KnownName {
    /// The addresses from the last successful lookup. The address that worked most recently comes first.
    addresses: Vec<SocketAddr>,
    /// When the lookup in progress began.
    lookup_since: Option<Duration>,
    /// The error of the last lookup, and the time since which lookups have been failing.
    failure: Option<(String, Duration)>,
    logged_at: Option<Duration>,
}

impl KnownName {
    /// Stores the result of a lookup. Returns a message about a slow or failing name server if one should be logged
    /// now.
    fn end_lookup(&mut self, found: Result<Vec<SocketAddr>, String>, now: Duration) -> Option<String> {
        let began = self.lookup_since.take().unwrap_or(now);
        let took = now.saturating_sub(began);
        let problem = match found {
            Ok(mut addresses) => {
                addresses.order_by_key(|address| Some(address) != self.addresses.first());
                (self.addresses, self.failure) = (addresses, None);
                (took > SLOW).then(|| format!("the answer took {:.1} s", took.as_secs_f64()))
            }
            Err(why) => {
                let since = self.failure.take().map_or(began, |(_, since)| since);
                self.failure = Some((why.clone(), since));
                (now.saturating_sub(since) >= PATIENCE).then_some(why)
            }
        };
        let is_due = self.logged_at.is_none_or(|at| now.saturating_sub(at) >= LOG_INTERVAL);
        problem.filter(|_| is_due).inspect(|_| self.logged_at = Some(now))
    }
}

impl KnownNames {
    /// Records the start of a lookup. Returns false if a lookup of the name is already in progress.
    fn begin_lookup(&self, name: &str, now: Duration) -> bool {
        let mut names = self.0.borrow_mut();
        if names.len() >= NAMES_MAX {
            names.retain(|_, known| known.lookup_since.is_some());
        }
        let since = &mut names.entry(name.to_owned()).or_default().lookup_since;
        let begins = since.is_none();
        since.get_or_insert(now);
        begins
    }

    fn end_lookup(
        &self,
        name: &str,
        found: Result<Vec<SocketAddr>, String>,
        now: Duration,
    ) -> Option<String> {
        self.0.borrow_mut().get_mut(name)?.end_lookup(found, now)
    }

    /// The addresses to try, or the error of the lookup. `None` while the caller has to wait for the lookup.
    fn answer(&self, name: &str) -> Option<Result<Vec<SocketAddr>, String>> {
        let names = self.0.borrow();
        let known = names.get(name)?;
        if !known.addresses.is_empty() {
            return Some(Ok(known.addresses.clone()));
        }
        self.problem(name).filter(|_| known.lookup_since.is_none()).map(Err)
    }

    /// Why the last lookup of a name failed, if it did.
    pub(super) fn problem(&self, name: &str) -> Option<String> {
        let names = self.0.borrow();
        let (why, _) = names.get(name)?.failure.as_ref()?;
        Some(format!("the lookup of the name (DNS) fails: {why}"))
    }

    /// Moves an address that has worked to the front, so that later connection attempts try it first.
    pub(super) fn prefer(&self, name: &str, working: SocketAddr) {
        if let Some(known) = self.0.borrow_mut().get_mut(name) {
            known.addresses.order_by_key(|address| *address != working);
        }
    }
}

impl RtWorld {
    /// The addresses of HOST:PORT. Waits at most `timeout`, and only if no lookup of the name has succeeded yet.
    pub(super) async fn addresses_of(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let until = self.mono() + timeout;
        if self.names().begin_lookup(name, self.mono()) {
            self.spawn(self.clone().look_up(name.to_owned()));
        }
        loop {
            if let Some(answer) = self.names().answer(name) {
                return answer;
            }
            if self.mono() >= until {
                let waiting = || "the name server (DNS) hasn't answered yet".to_owned();
                return Err(self.names().problem(name).unwrap_or_else(waiting));
            }
            self.sleep(POLL).await;
        }
    }

    async fn look_up(self, name: String) {
        let asked = name.clone();
        let found = self.resolver().run_apart(move || asked.to_socket_addrs().map(Vec::from_iter)).await;
        let found = match found {
            Ok(addresses) if addresses.is_empty() => Err("the name has no address".to_owned()),
            other => other.map_err(|error| error.to_string()),
        };
        let problem = self.names().end_lookup(&name, found, self.mono());
        // All shards look up the same names, so only one shard logs the problem.
        if let Some(problem) = problem.filter(|_| self.shard().0 == 0) {
            tracing::warn!(name, problem, "the lookup of another node's name (DNS) is slow or fails");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "node:9093";

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn both() -> Vec<SocketAddr> {
        ["[::1]:9093", "127.0.0.1:9093"].map(|address| address.parse().unwrap()).to_vec()
    }

    #[test]
    fn a_late_answer_is_kept_and_outlasts_the_name_server() {
        let names = KnownNames::default();
        assert!(names.begin_lookup(NAME, at(0)) && !names.begin_lookup(NAME, at(2)));
        assert_eq!(names.answer(NAME), None);
        assert_eq!(names.end_lookup(NAME, Ok(both()), at(5)).as_deref(), Some("the answer took 5.0 s"));
        assert!(names.begin_lookup(NAME, at(6)));
        assert_eq!(names.answer(NAME), Some(Ok(both())), "nobody waits for the second lookup");
        assert_eq!(names.end_lookup(NAME, Err("down".to_owned()), at(26)), None, "logged a moment ago");
        assert_eq!(names.answer(NAME), Some(Ok(both())));
        assert!(names.problem(NAME).unwrap().contains("DNS"));
    }

    #[test]
    fn the_address_that_works_stays_first() {
        let names = KnownNames::default();
        names.begin_lookup(NAME, at(0));
        names.end_lookup(NAME, Ok(both()), at(0));
        names.prefer(NAME, both()[1]);
        names.begin_lookup(NAME, at(1));
        names.end_lookup(NAME, Ok(both()), at(1));
        assert_eq!(names.answer(NAME), Some(Ok(vec![both()[1], both()[0]])));
    }

    #[test]
    fn a_name_that_appears_a_moment_later_is_not_logged() {
        let names = KnownNames::default();
        let fail = |seconds| {
            names.begin_lookup(NAME, at(seconds));
            names.end_lookup(NAME, Err("unknown".to_owned()), at(seconds))
        };
        assert_eq!(
            [fail(0), fail(4), fail(5), fail(6)].map(|line| line.is_some()),
            [false, false, true, false]
        );
        assert!(names.answer(NAME).unwrap().is_err());
    }
}
