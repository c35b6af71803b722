//! Counts the work of a run, because a run in which nothing happens passes every check.
//!
//! A client doesn't end before its kind of work has succeeded once after the faults. So each run shows that the broker
//! still serves all its workloads. The counts from before that moment show how much work the faults have met.

use ringlog_base::SortedMap;
use std::cell::{OnceCell, RefCell};

/// Something that the broker has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Record,
    CompactedRecord,
    /// An offset commit in the group that uses only the classic protocol.
    Commit,
    /// An offset commit in the group that uses both protocols.
    MixedCommit,
    /// The commit of a transaction.
    Transaction,
    RecordDeletion,
    TopicDeletion,
}

#[derive(Debug, Default)]
pub struct Progress {
    done: RefCell<SortedMap<Work, u64>>,
    /// What `done` was when the faults ended.
    under_faults: OnceCell<SortedMap<Work, u64>>,
}

impl Progress {
    pub fn note(&self, work: Work, count: u64) {
        *self.done.borrow_mut().entry(work).or_default() += count;
    }

    pub fn end_faults(&self) {
        self.under_faults.set(self.done.borrow().clone()).expect("the faults end once");
    }

    pub fn are_faults_over(&self) -> bool {
        self.under_faults.get().is_some()
    }

    /// Whether the clients that do this work must go on.
    pub fn needs(&self, work: Work) -> bool {
        !self.are_faults_over()
            || self.done.borrow().get(&work).is_none_or(|it| *it == self.under_faults(work))
    }

    pub fn under_faults(&self, work: Work) -> u64 {
        self.under_faults.get().expect("the faults are over").get(&work).copied().unwrap_or(0)
    }
}
