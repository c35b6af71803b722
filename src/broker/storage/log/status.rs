//! The state of a log, and the record of which operations on its files are in progress.
//!
//! Every task that writes to the files of a log, or keeps others from doing so, holds a `Claim`. A log is removed or
//! truncated only when the claims on it have ended, so a new kind of work needs no change to removal or truncation.

use ringlog_base::notify::Notify;
use std::cell::Cell;
use std::rc::Rc;

/// Whether a log takes appends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogState {
    #[default]
    Online,
    /// The last appends couldn't be written because space or file descriptors ran out. The log must get no more appends
    /// until another attempt succeeds. Everything else goes on.
    Stalled,
    /// The log directory or a truncation has failed. Nothing becomes durable any more.
    Offline,
}

/// The kinds of work on a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Batches are being copied from the journal to the segment files.
    Sort,
    Checkpoint,
    Compaction,
    Repair,
    /// The log is being copied to another directory. Compaction would make the copy start over.
    Move,
    /// Compaction or a repair is renaming a new segment into place. No segment may be removed meanwhile.
    Replacement,
    /// A truncation was requested. It first waits until all batches are durable.
    Truncation,
    /// A truncation has exclusive access to the files.
    Exclusive,
}

const KINDS: usize = Work::Exclusive as usize + 1;

#[derive(Debug, Default)]
struct Record {
    state: Cell<LogState>,
    /// The number of claims of each kind.
    claims: [Cell<u32>; KINDS],
    released: Notify,
}

/// The state of one log, and the work in progress on it. Clones show the same log, also after it was closed.
#[derive(Clone, Debug, Default)]
pub struct LogStatus(Rc<Record>);

impl LogStatus {
    #[must_use]
    #[inline]
    pub fn state(&self) -> LogState {
        self.0.state.get()
    }

    pub(crate) fn set_state(&self, state: LogState) {
        let before = self.0.state.replace(state);
        assert!(before != LogState::Offline || state == before, "an offline log never takes appends again");
    }

    /// Registers an operation on the log as in progress, until the returned guard is dropped.
    #[inline]
    pub(crate) fn claim(&self, work: Work) -> Claim {
        self.0.claims[work as usize].update(|count| count + 1);
        Claim { status: self.clone(), work }
    }

    #[inline]
    pub(crate) fn has(&self, work: Work) -> bool {
        self.0.claims[work as usize].get() > 0
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.claims.iter().all(|claims| claims.get() == 0)
    }

    /// Waits until one kind of work has ended.
    pub(crate) async fn wait_for(&self, work: Work) {
        self.0.released.until(|| !self.has(work)).await;
    }

    /// Waits until all work has ended, except the kinds that the caller holds itself or doesn't mind.
    pub(crate) async fn wait_for_all(&self, own: &[Work]) {
        let is_own = |kind: usize| own.iter().any(|work| *work as usize == kind);
        let is_idle = || (0..KINDS).all(|kind| self.0.claims[kind].get() == 0 || is_own(kind));
        self.0.released.until(is_idle).await;
    }
}

/// A guard that marks an operation on a log as in progress until it is dropped.
#[derive(Debug)]
#[must_use = "the work counts as ended when its claim is dropped"]
pub struct Claim {
    status: LogStatus,
    work: Work,
}

impl Drop for Claim {
    #[inline]
    fn drop(&mut self) {
        self.status.0.claims[self.work as usize].update(|count| count - 1);
        self.status.0.released.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    #[test]
    fn a_log_is_idle_when_the_last_claim_of_others_has_ended() {
        let status = LogStatus::default();
        let is_idle = || block_on(poll_once(status.wait_for_all(&[Work::Truncation]))).is_some();
        let _own = status.claim(Work::Truncation);
        let mut claims =
            vec![status.claim(Work::Sort), status.claim(Work::Sort), status.claim(Work::Exclusive)];
        while !claims.is_empty() {
            assert!(!is_idle(), "with {claims:?}");
            claims.pop();
        }
        assert!(is_idle());
        assert_eq!(block_on(poll_once(status.wait_for(Work::Truncation))), None);
    }
}
