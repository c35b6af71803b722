//! The logs of a shard, and which of them still need the journal.

use crate::log::PartitionLog;
use crate::status::{Claim, LogState, LogStatus};
use ringlog_base::TopicPartition;
use ringlog_io::Files;
use ringlog_log::journal::JournaledLog;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::Rc;

/// The logs that need the journal, each with the address from which it does, ordered by address.
pub(super) type Unsorted = BTreeSet<(u64, TopicPartition)>;

/// An open log, and what the background tasks remember about it.
pub(super) struct StoredLog<F: Files> {
    pub(super) log: PartitionLog<F>,
    /// The log's address in `Table::unsorted`.
    pub(super) needed_from: Option<u64>,
    /// A compaction run has failed. The log isn't compacted again until the broker restarts.
    pub(super) uncompactable: bool,
    /// When the log was first found to differ from its checkpoint, in milliseconds of the monotonic clock.
    pub(super) uncheckpointed_since_ms: Option<u64>,
    /// The exclusive claim of a truncation that has failed. The files may not match the log in memory, so nothing may
    /// write to them until the log is closed.
    pub(super) failed_truncation: Option<Claim>,
}

impl<F: Files> StoredLog<F> {
    pub(super) fn new(log: PartitionLog<F>) -> Self {
        StoredLog {
            log,
            needed_from: None,
            uncompactable: false,
            uncheckpointed_since_ms: None,
            failed_truncation: None,
        }
    }

    pub(super) fn state(&self) -> LogState {
        self.log.status.state()
    }

    /// Updates the log's place among the logs that need the journal.
    pub(super) fn track(&mut self, key: TopicPartition, unsorted: &mut Unsorted) {
        let address = self.log.needed_from().filter(|_| self.failed_truncation.is_none());
        move_to(unsorted, key, &mut self.needed_from, address);
    }
}

/// What the start has found in the journal of a log that isn't open yet. A log whose truncation has failed is treated
/// alike, because only its checkpoint knows which of its bytes are still valid.
pub(super) struct UnopenedLog {
    pub(super) log: Rc<RefCell<JournaledLog>>,
    /// The log's address in `Table::unsorted`.
    pub(super) needed_from: Option<u64>,
    /// Whoever opens, sorts or removes the log has a claim.
    pub(super) status: LogStatus,
}

pub(super) struct Table<F: Files> {
    pub(super) logs: BTreeMap<TopicPartition, StoredLog<F>>,
    pub(super) unopened: BTreeMap<TopicPartition, UnopenedLog>,
    pub(super) unsorted: Unsorted,
    /// Logs that are gone while the journal or its summaries may still mention them, each with an address after its
    /// last batch.
    pub(super) removed: BTreeMap<TopicPartition, u64>,
    pub(super) checkpoints_due: DueLogs,
}

/// The logs that wait for some work. They take turns: if logs become due faster than the work is done, the last logs
/// of a sorted set would never get it.
#[derive(Default)]
pub(super) struct DueLogs {
    due: BTreeSet<TopicPartition>,
    last: Option<TopicPartition>,
}

impl DueLogs {
    pub(super) fn extend(&mut self, keys: impl IntoIterator<Item = TopicPartition>) {
        self.due.extend(keys);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// Takes the log that follows the previously taken log.
    pub(super) fn pop(&mut self) -> Option<TopicPartition> {
        let after = self.last.and_then(|last| self.due.range((Excluded(last), Unbounded)).next());
        self.last = after.or(self.due.first()).copied();
        self.due.take(&self.last?)
    }
}

impl<F: Files> Default for Table<F> {
    fn default() -> Self {
        let (logs, unopened, unsorted, removed, checkpoints_due) = Default::default();
        Table { logs, unopened, unsorted, removed, checkpoints_due }
    }
}

impl<F: Files> Table<F> {
    pub(super) fn add_unopened(&mut self, logs: impl IntoIterator<Item = (TopicPartition, JournaledLog)>) {
        for (key, log) in logs {
            let log = Rc::new(RefCell::new(log));
            self.unopened.insert(key, UnopenedLog { log, needed_from: None, status: LogStatus::default() });
            self.track(key);
        }
    }

    /// Updates the place of a log, whether it is open or not, among the logs that need the journal.
    pub(super) fn track(&mut self, key: TopicPartition) {
        if let Some(stored) = self.logs.get_mut(&key) {
            stored.track(key, &mut self.unsorted);
        }
        if let Some(it) = self.unopened.get_mut(&key) {
            move_to(&mut self.unsorted, key, &mut it.needed_from, it.log.borrow().first_address());
        }
    }

    /// Takes a log out of the table, whether it is open or not. `end` is an address after its last batch.
    pub(super) fn remove(&mut self, key: TopicPartition, end: u64) -> Option<PartitionLog<F>> {
        let (stored, unopened) = (self.logs.remove(&key), self.unopened.remove(&key));
        let needed_from = unopened.map(|it| it.needed_from).or(stored.as_ref().map(|it| it.needed_from))?;
        move_to(&mut self.unsorted, key, &mut { needed_from }, None);
        self.removed.insert(key, end);
        stored.map(|stored| stored.log)
    }

    /// Whether a new log of a partition could be mixed up with an earlier log in the journal.
    pub(super) fn was_here(&self, key: TopicPartition) -> bool {
        self.removed.contains_key(&key) || self.unopened.contains_key(&key)
    }

    /// The removed logs that have no batches from an address on.
    pub(super) fn removed_before(&self, address: u64) -> Vec<(TopicPartition, u64)> {
        self.removed.iter().filter(|(_, end)| **end <= address).map(|(key, end)| (*key, *end)).collect()
    }

    /// Forgets the logs from `removed_before`, unless they were removed again since.
    pub(super) fn forget_removed(&mut self, logs: &[(TopicPartition, u64)]) {
        for (key, end) in logs {
            if self.removed.get(key) == Some(end) {
                self.removed.remove(key);
            }
        }
    }
}

fn move_to(unsorted: &mut Unsorted, key: TopicPartition, place: &mut Option<u64>, address: Option<u64>) {
    if *place != address {
        std::mem::replace(place, address).map(|before| unsorted.remove(&(before, key)));
        unsorted.extend(address.map(|address| (address, key)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    #[test]
    fn logs_that_are_always_due_take_turns() {
        let key = |index| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) };
        let mut logs = DueLogs::default();
        let taken = [(); 5].map(|()| {
            logs.extend((0..3).map(key));
            logs.pop()
        });
        assert_eq!(taken, [0, 1, 2, 0, 1].map(|index| Some(key(index))));
    }
}
