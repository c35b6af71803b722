//! The queues of the logs that wait for a checkpoint, or for retention.

use ringlog_base::notify::Notify;
use ringlog_base::{SortedSet, TopicPartition};
use std::cell::{Cell, RefCell};
use std::ops::Bound::{Excluded, Unbounded};

/// The logs take turns: otherwise, if logs became due faster than they are
/// handled, the last logs of the sorted set would never be reached.
#[derive(Default)]
pub(crate) struct DueLogs {
    due: RefCell<SortedSet<TopicPartition>>,
    last: Cell<Option<TopicPartition>>,
    /// Wakes the task that takes the logs.
    pub(crate) added: Notify,
}

impl DueLogs {
    pub(crate) fn add(&self, key: TopicPartition) {
        self.extend([key]);
        self.added.notify();
    }

    pub(crate) fn extend(&self, keys: impl IntoIterator<Item = TopicPartition>) {
        self.due.borrow_mut().extend(keys);
    }

    pub(crate) fn contains(&self, key: TopicPartition) -> bool {
        self.due.borrow().contains(&key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.due.borrow().is_empty()
    }

    /// Takes the log that follows the previously taken log.
    pub(crate) fn pop(&self) -> Option<TopicPartition> {
        let mut due = self.due.borrow_mut();
        let after = self.last.get().and_then(|last| due.range((Excluded(last), Unbounded)).next());
        self.last.set(after.or(due.first()).copied());
        self.last.get().filter(|key| due.remove(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    #[test]
    fn logs_that_are_always_due_take_turns() {
        let key = |index| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) };
        let logs = DueLogs::default();
        let taken = [(); 5].map(|()| {
            logs.extend((0..3).map(key));
            logs.pop()
        });
        assert_eq!(taken, [0, 1, 2, 0, 1].map(|index| Some(key(index))));
    }
}
