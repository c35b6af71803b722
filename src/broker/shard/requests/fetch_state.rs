//! What a connection remembers from one fetch to the next.

use super::fetch_offsets::SAMPLE_INTERVAL;
use ringlog_base::TopicPartition;
use ringlog_base::notify::Notify;
use std::cell::Cell;
use std::time::Duration;

/// The connection of a fetch that may wait longer than this is checked for a backlog of requests.
const LONG_WAIT: Duration = Duration::from_secs(2);

/// The fetch state of a connection, which has at most one fetch in progress.
#[derive(Debug, Default)]
pub(super) struct FetchState {
    /// The number of the fetch in progress.
    set: Cell<Option<u64>>,
    /// The number of the last fetch, if it has left its watches standing.
    standing: Cell<Option<u64>>,
    /// Notified when a fetch begins that may wait longer than `LONG_WAIT`.
    long_wait: Notify,
    /// The client has hung up, so its fetches don't wait.
    has_hung_up: Cell<bool>,
    /// How many of the last fetches in a row got no records because of the client's quota.
    withheld: Cell<u32>,
    /// The partition with which the next fetch begins, instead of the first in its request.
    next_in_turn: Cell<Option<TopicPartition>>,
    /// How many owners had a backlog in the last fetch. The next fetch divides its byte limit among that many, so that
    /// little is read and then discarded.
    hungry_owners: Cell<Option<usize>>,
    /// When the offsets of a fetch are next given to `FetchOffsets`.
    next_sample: Cell<Duration>,
}

impl FetchState {
    /// Has the connection checked for a backlog of requests, if the wait is long.
    pub(super) fn begin_wait(&self, wait: Duration) {
        if wait > LONG_WAIT {
            self.long_wait.notify();
        }
    }

    /// Completes when a fetch begins that may wait for long.
    pub(super) async fn long_wait_begun(&self) {
        self.long_wait.notified().await;
    }

    pub(super) fn hang_up(&self) {
        self.has_hung_up.set(true);
    }

    pub(super) fn has_hung_up(&self) -> bool {
        self.has_hung_up.get()
    }

    pub(super) fn withheld(&self) -> u32 {
        self.withheld.get()
    }

    /// Notes whether the client's quota has kept the records from a fetch that ends.
    pub(super) fn count_withheld(&self, is_withheld: bool) {
        self.withheld.update(|before| if is_withheld { before.saturating_add(1) } else { 0 });
    }

    pub(super) fn is_in_progress(&self) -> bool {
        self.current().is_some()
    }

    /// The number of the fetch in progress.
    pub(super) fn current(&self) -> Option<u64> {
        self.set.get()
    }

    pub(super) fn set_current(&self, set: Option<u64>) {
        self.set.set(set);
    }

    pub(super) fn leave_standing(&self, set: u64) {
        self.standing.set(Some(set));
    }

    pub(super) fn take_standing(&self) -> Option<u64> {
        self.standing.take()
    }

    /// Records what the next fetch should know about the response to this one.
    pub(super) fn note_response(&self, next_in_turn: Option<TopicPartition>, hungry_owners: usize) {
        self.next_in_turn.set(next_in_turn);
        self.hungry_owners.set(Some(hungry_owners));
    }

    pub(super) fn take_next_in_turn(&self) -> Option<TopicPartition> {
        self.next_in_turn.take()
    }

    pub(super) fn hungry_owners(&self) -> Option<usize> {
        self.hungry_owners.get()
    }

    /// Returns true at most once in each `SAMPLE_INTERVAL`.
    pub(super) fn try_sample(&self, now: Duration) -> bool {
        let is_due = now >= self.next_sample.get();
        if is_due {
            self.next_sample.set(now + SAMPLE_INTERVAL);
        }
        is_due
    }
}
