//! The logs of a shard, whether they are open or not.

use crate::journal::Holds;
use crate::log::{DetachedLog, PartitionLog};
use crate::status::{LogState, LogStatus};
use ringlog_base::TopicPartition;
use ringlog_log::journal::{Address, JournaledLog};
use ringlog_log::layout::Span;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::Rc;
use std::time::Duration;

/// An open log, and what the background tasks remember about it.
pub(super) struct StoredLog {
    pub(super) log: PartitionLog,
    /// A compaction run has failed. The log isn't compacted again until the broker restarts.
    pub(super) uncompactable: bool,
    /// When the log was first found to differ from its checkpoint, in milliseconds of the monotonic clock.
    pub(super) uncheckpointed_since_ms: Option<u64>,
}

impl StoredLog {
    pub(super) fn new(log: PartitionLog) -> Self {
        StoredLog { log, uncompactable: false, uncheckpointed_since_ms: None }
    }

    pub(super) fn state(&self) -> LogState {
        self.log.status.state()
    }
}

/// The directory of a log: its partition, and the reason for which it was set aside, or none.
pub(super) type LogDir = (TopicPartition, String);

/// The directory that a partition's replica uses.
pub(super) fn own_dir(key: TopicPartition) -> LogDir {
    (key, String::new())
}

/// A log that isn't open, and may have bytes in the journal.
#[derive(Default)]
pub(super) struct ClosedLog {
    /// What the start has found of the partition in the journal, until the directory has it.
    pub(super) journaled: Option<Rc<JournaledLog>>,
    /// The segments, as they were last found. `None` if the directory is missing, or wasn't examined yet.
    pub(super) detached: Option<Rc<DetachedLog>>,
    /// The directory has a log that nobody has deleted or set aside, so it must not be created anew.
    pub(super) has_log: bool,
    /// The directory has to be examined, because `detached` may lack something.
    pub(super) is_unknown: bool,
    /// When this process closed the log. Only `detached` knows its newest pieces then.
    pub(super) closed_at: Option<Duration>,
    /// The log is to be sorted, or is sorted as far as its damage allows.
    pub(super) is_wanted: bool,
    pub(super) is_sorted: bool,
    /// Whoever opens, sorts, repairs or removes the log has a claim.
    pub(super) status: LogStatus,
}

#[derive(Default)]
pub(super) struct Table {
    pub(super) logs: BTreeMap<TopicPartition, StoredLog>,
    pub(super) closed: BTreeMap<LogDir, ClosedLog>,
    /// Logs that are gone while a restart may still find their pieces, each with the ends of the lanes at that time.
    pub(super) removed: BTreeMap<TopicPartition, Vec<Address>>,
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

    pub(super) fn contains(&self, key: TopicPartition) -> bool {
        self.due.contains(&key)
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

impl Table {
    /// Whether a new log of a partition could be mixed up with an earlier log in the journal.
    pub(super) fn was_here(&self, key: TopicPartition) -> bool {
        let has_pieces = |it: &ClosedLog| it.journaled.is_some() || it.closed_at.is_some();
        self.removed.contains_key(&key) || self.closed.get(&own_dir(key)).is_some_and(has_pieces)
    }

    /// Whether a directory has spans that nobody knows yet.
    pub(super) fn has_unknown(&self) -> bool {
        self.closed.values().any(|log| log.is_unknown)
    }

    /// Calls a function with the holds of every log.
    pub(super) fn for_each_holds(&self, mut visit: impl FnMut(&Holds)) {
        self.logs.values().for_each(|stored| visit(&stored.log.holds));
        self.closed.values().filter_map(|log| log.detached.as_ref()).for_each(|log| visit(&log.holds()));
    }

    /// The spans of all logs, each with whether it can be sorted. The others only keep their files: a checkpoint still
    /// has them, or they wait for a repair. The planner would otherwise propose them for ever.
    pub(super) fn spans(&self) -> Vec<(Span, bool)> {
        let mut spans = Vec::new();
        self.for_each_holds(|holds| spans.extend(holds.released.iter().map(|span| (span.clone(), false))));
        let mut add = |span: &Span, is_sortable| spans.push((span.clone(), is_sortable));
        self.logs.values().for_each(|stored| stored.log.for_each_span(&mut add));
        for it in self.closed.values() {
            it.detached.iter().for_each(|log| log.for_each_span(|span| add(span, !it.is_sorted)));
        }
        spans
    }

    /// The bytes that tiered logs have in the journal.
    pub(super) fn tiered_bytes(&self) -> u64 {
        let mut bytes = 0;
        for stored in self.logs.values().filter(|it| it.log.conf.is_tiered) {
            stored.log.for_each_span(|span, _| bytes += span.bytes());
        }
        bytes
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
