//! Recovers a voter that has lost entries which it had acknowledged.
//!
//! Such a voter neither votes nor campaigns nor acknowledges: with its help, the other voters could lose entries that
//! it once helped to commit. It requests the leader's log, and adopts that log once it is committed up to the last
//! index that this voter ever acknowledged. Until then, a leader may still count those acknowledgements. The term of
//! that leader doesn't matter, because a committed entry is committed in every term.

use super::effects::LogEntry;
use super::log_file::LogContent;
use super::message::LeaderLog;
use ringlog_base::NodeId;

/// The pause between two requests for the leader's log, in heartbeat intervals.
const PAUSE_HEARTBEATS: usize = 4;

/// The state of a voter that has lost part of its log, and waits for the leader's log.
#[derive(Debug)]
pub(super) struct LogRecovery {
    pub(super) term: u64,
    pub(super) vote: Option<NodeId>,
    /// The last index that the voter may have acknowledged.
    pub(super) last: u64,
    ticks: usize,
    /// The adopted log, while it is being written.
    pub(super) taken: Option<LogContent>,
}

impl LogRecovery {
    pub(super) fn new(term: u64, vote: Option<NodeId>, last: u64) -> Self {
        LogRecovery { term, vote, last, ticks: 0, taken: None }
    }

    /// Counts one tick. Returns whether to request the log now.
    pub(super) fn tick(&mut self, heartbeat_ticks: usize) -> bool {
        let due = self.ticks.is_multiple_of(heartbeat_ticks * PAUSE_HEARTBEATS);
        self.ticks += 1;
        due && self.taken.is_none()
    }

    /// Checks a leader's log, and returns the log to start from. `None` if the leader's log isn't suitable.
    pub(super) fn check_leader_log(&self, log: LeaderLog) -> Option<LogContent> {
        if self.taken.is_some() || log.commit < self.last {
            return None;
        }
        let begin = log.snapshot.as_ref().map_or((0, 0), |snapshot| (snapshot.index, snapshot.term));
        let (mut index, mut term) = begin;
        let follows = log.entries.iter().all(|LogEntry { index: next, term: of, .. }| {
            let fits = *next == index + 1 && *of >= term && *of <= log.term;
            (index, term) = (*next, *of);
            fits
        });
        if !follows || index != log.commit {
            return None;
        }
        // Keep the voter's vote unless the leader's term is newer, so that it can't vote twice in one term.
        let vote = if log.term > self.term { None } else { self.vote };
        Some(LogContent {
            members: log.members,
            term: log.term.max(self.term),
            vote,
            commit: log.commit,
            snapshot: log.snapshot,
            entries: log.entries,
            ..LogContent::default()
        })
    }
}
