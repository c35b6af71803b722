//! Extends the election timeout, which the `raft` crate fixes when a node is created
//! (`docs/internals/design/failover.md`).
//!
//! The crate's timer is held one tick before the shortest timeout. That delays a follower's campaign, its vote for another
//! candidate, and a leader's check of its quorum. A broken connection to the leader moves the timer past that tick, so the
//! election after a crash isn't delayed.

use super::mem_log::MemLog;
use super::raft_id;
use raft::{INVALID_ID, Raft, StateRole};
use ringlog_base::random::Random;

/// The longest backoff is the election timeout, doubled so many times.
const DOUBLINGS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct TimeoutExtension {
    /// The term at the last tick.
    term: Option<u64>,
    /// The terms that have begun since a leader last committed an entry of its own term. A failed pre-vote begins no term,
    /// so a node that was only cut off doesn't back off.
    elections: u32,
    backoff_ticks: usize,
    /// For how long the timer has been held.
    held_ticks: usize,
}

impl TimeoutExtension {
    /// Must precede each tick of `raft`. See `QuorumInput::SlowTick` for the numbers.
    pub(super) fn before_tick(
        &mut self,
        raft: &mut Raft<MemLog>,
        passed_ticks: usize,
        slack_ticks: usize,
        random: &mut Random,
    ) {
        let (timeout, has_leader) = (raft.election_timeout(), raft.leader_id != INVALID_ID);
        self.update_backoff(raft.term, has_leader && raft.commit_to_current_term(), timeout, random);
        // Slack protects a leader. Without a leader it would only prolong the outage after a split vote.
        let extension = self.backoff_ticks.max(if has_leader { slack_ticks } else { 0 });
        // A leader rejects proposals until its transfer has ended or timed out.
        if raft.election_elapsed + 1 != timeout || raft.lead_transferee.is_some() || has_active_quorum(raft) {
            self.held_ticks = 0;
        } else if self.held_ticks < extension {
            self.held_ticks = self.held_ticks.saturating_add(passed_ticks);
            raft.election_elapsed -= 1;
        }
    }

    /// Lets the timer run on, if it is held.
    pub(super) fn release(&mut self) {
        self.held_ticks = usize::MAX;
    }

    fn update_backoff(&mut self, term: u64, is_settled: bool, timeout: usize, random: &mut Random) {
        let is_new_term = self.term.replace(term).is_some_and(|last| last != term);
        if is_settled {
            (self.elections, self.backoff_ticks) = (0, 0);
        } else if is_new_term {
            if self.elections > 0 {
                let half = timeout << (self.elections - 1);
                self.backoff_ticks = half + usize::try_from(random.below(half as u64)).unwrap_or(0);
            }
            self.elections = (self.elections + 1).min(DOUBLINGS_MAX);
        }
    }
}

/// Whether a leader will pass its next check of the quorum. Holding the timer for that check would make a leader that is cut
/// off use its slack twice.
fn has_active_quorum(raft: &Raft<MemLog>) -> bool {
    let voters = || raft.store().members().voters().map(raft_id);
    let is_active = |id: &u64| *id == raft.id || raft.prs().get(*id).is_some_and(|it| it.recent_active);
    raft.state == StateRole::Leader && 2 * voters().filter(is_active).count() > voters().count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_elections_back_off_until_a_leader_commits() {
        let (mut extension, mut random) = (TimeoutExtension::default(), Random::stream(1, 1));
        let mut backoff = |term, is_settled| {
            extension.update_backoff(term, is_settled, 10, &mut random);
            extension.backoff_ticks
        };
        for (term, ticks) in
            [(5, 0..1), (6, 0..1), (6, 0..1), (7, 10..20), (8, 20..40), (9, 40..80), (10, 40..80)]
        {
            assert!(ticks.contains(&backoff(term, false)), "term {term}");
        }
        assert_eq!([backoff(10, true), backoff(11, false)], [0, 0]);
    }
}
