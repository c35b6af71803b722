//! What the planner has decided, for the tasks that perform it.

use ringlog_base::TopicPartition;
use ringlog_log::journal::{Address, FileId};
use ringlog_log::plan::{Pace, Round};
use std::cell::{Cell, RefCell};
use std::ops::Range;

/// What the planner has decided about the files of this run.
#[derive(Default)]
pub(crate) struct FileOrders {
    pub(crate) free: RefCell<Vec<FileId>>,
    pub(crate) deallocate: RefCell<Vec<Range<Address>>>,
    /// The bytes of records in the shard's part of the journal, by which files and their reserve are sized.
    pub(crate) live_bytes: Cell<u64>,
    /// Sorting needs the free space, so no file is prepared before an entry waits for it.
    pub(crate) saves_space: Cell<bool>,
}

impl FileOrders {
    /// Replaces the orders. The planner repeats the orders that weren't carried out yet.
    pub(crate) fn replace(
        &self,
        free: Vec<FileId>,
        deallocate: Vec<Range<Address>>,
        live_bytes: u64,
        saves_space: bool,
    ) {
        self.free.replace(free);
        self.deallocate.replace(deallocate);
        self.live_bytes.set(live_bytes);
        self.saves_space.set(saves_space);
    }
}

/// What the planner and the sorter tell each other.
#[derive(Default)]
pub(crate) struct Sorting {
    /// The round that the planner would begin now.
    proposed: RefCell<Option<Round>>,
    /// A round has ended, and the planner hasn't yet decided whether another round follows.
    awaits_proposal: Cell<bool>,
    /// The pace of the round in progress.
    running: Cell<Option<Pace>>,
    /// The copy for readers that is in progress, and its logs.
    copy: RefCell<Option<(Round, Vec<TopicPartition>)>>,
    /// The disk is about to be full, and much of it can be freed. Only then may sorting use the reserve.
    is_short: Cell<bool>,
    /// The free space has to be measured again.
    has_used_space: Cell<bool>,
    /// The last round has sorted nothing, or has failed.
    is_stuck: Cell<bool>,
    /// The broker is about to write its last checkpoints.
    has_ended: Cell<bool>,
}

impl Sorting {
    pub(crate) fn propose(&self, round: Option<Round>, is_short: bool) {
        self.is_short.set(is_short);
        self.proposed.replace(if self.has_ended.get() { None } else { round });
        self.awaits_proposal.set(false);
    }

    /// Ends the round in progress after its current group, and lets no other begin.
    pub(crate) fn end(&self) {
        self.has_ended.set(true);
        self.proposed.take();
    }

    pub(crate) fn begin_copy(&self, round: Round, logs: Vec<TopicPartition>) {
        assert!(!self.has_ended.get(), "no copy follows the last checkpoints");
        assert!(self.copy.replace(Some((round, logs))).is_none(), "one copy runs at a time");
    }

    pub(crate) fn is_copying(&self) -> bool {
        self.copy.borrow().is_some()
    }

    pub(crate) fn begin_round(&self, pace: Pace) {
        assert!(!self.is_running(), "one round runs at a time");
        assert!(!self.has_ended.get(), "no round follows the last checkpoints");
        self.running.set(Some(pace));
    }

    /// Ends the round and drops the proposal, which doesn't take the round's last changes into account.
    pub(crate) fn end_round(&self, has_progressed: bool) {
        assert!(self.is_running(), "a round ends once");
        self.is_stuck.set(!has_progressed && self.goes_on() && self.running.get() > Some(Pace::Spare));
        self.running.take();
        self.proposed.take();
        self.awaits_proposal.set(true);
        self.has_used_space.set(true);
    }

    pub(crate) fn is_short(&self) -> bool {
        self.is_short.get()
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.get()
    }

    /// Forgets that the last round has got nowhere.
    pub(crate) fn retry(&self) {
        self.is_stuck.set(false);
    }

    /// Whether a round has ended since the last call, so that the free space has to be measured again.
    pub(crate) fn take_used_space(&self) -> bool {
        self.has_used_space.take()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.get().is_some()
    }

    /// Whether no round is in progress, and the planner has found nothing to sort since the last round.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_running() && !self.awaits_proposal.get() && self.proposed.borrow().is_none()
    }

    /// A round goes on as long as the planner would begin a round at the same pace. A round in spare time only gives way to
    /// a faster round.
    pub(crate) fn goes_on(&self) -> bool {
        !self.has_ended.get()
            && Some(self.proposed.borrow().as_ref().map_or(Pace::Spare, |round| round.pace))
                == self.running.get()
    }

    pub(crate) fn proposed(&self) -> Option<Round> {
        self.proposed.borrow().clone()
    }

    pub(crate) fn copy(&self) -> Option<(Round, Vec<TopicPartition>)> {
        self.copy.borrow().clone()
    }

    pub(crate) fn end_copy(&self) {
        self.copy.take();
        self.has_used_space.set(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stopping broker sorts until `is_idle` is true. A round may end while the planner waits for the disk, and the
    /// broker must then wait for the planner's next decision.
    #[test]
    fn sorting_isnt_idle_after_a_round_until_the_planner_has_looked_again() {
        let sorting = Sorting::default();
        sorting.begin_round(Pace::Urgent);
        sorting.propose(None, false);
        sorting.end_round(true);
        assert!(!sorting.is_idle());
        sorting.propose(None, false);
        assert!(sorting.is_idle());
    }
}
