//! Tracks which logs have appended batches that aren't being written yet, and whether these go to the journal or to the
//! segment files.

use ringlog_base::TopicPartition;
use std::collections::BTreeSet;

/// Logs with appended batches that are neither in the journal nor in a flush job.
#[derive(Debug, Default)]
pub(super) struct DirtyLogs {
    /// Partitions whose batches go to the journal.
    pub(super) small: BTreeSet<TopicPartition>,
    /// Partitions whose batches go directly to their segment files.
    pub(super) large: BTreeSet<TopicPartition>,
}

impl DirtyLogs {
    /// Notes an append. `to_file` tells whether the new batches of the log go to its file
    /// (`PartitionLog::commits_to_file`).
    pub(super) fn insert(&mut self, key: TopicPartition, to_file: bool) {
        let (into, other) = match to_file {
            true => (&mut self.large, &mut self.small),
            false => (&mut self.small, &mut self.large),
        };
        other.remove(&key);
        into.insert(key);
    }

    pub(super) fn remove(&mut self, key: TopicPartition) {
        self.small.remove(&key);
        self.large.remove(&key);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.small.is_empty() && self.large.is_empty()
    }
}
