//! Spreads the checkpoints of the logs over time.
//!
//! A restart replays the journal from the oldest fragment that no checkpoint covers, and the index entries of all fragments
//! since then are in memory. The age of a log is the number of fragments that its shard has appended since the log's oldest
//! uncovered fragment. Logs that get records together would all become due together, so they take turns before that.

use super::Limits;
use ringlog_base::{Order, SortedSet};
use std::time::Duration;

/// Each log gets a checkpoint while the shard appends this share of `Limits::replay_fragments`, in percent.
const PERIOD_PERCENT: u64 = 70;

/// Younger logs never get a checkpoint for their age, and older logs always do.
const YOUNG_PERCENT: u64 = 20;
const OVERDUE_PERCENT: u64 = 90;

/// Chooses the logs that get a checkpoint.
#[derive(Debug, Default)]
pub struct CheckpointPlanner {
    /// The number of appended fragments at the last decision.
    appended: u64,
    /// The checkpoints that are owed, in units of one for each period.
    owed: u64,
    /// When a log last got a checkpoint for its sorted bytes.
    freed_at: Duration,
}

impl CheckpointPlanner {
    /// The age from which appends have to wait for checkpoints.
    #[must_use]
    pub fn age_max(limits: &Limits) -> u64 {
        limits.replay_fragments * 5 / 4
    }

    /// The most logs that one call of `due_to_free` returns.
    #[must_use]
    pub fn freed_max(pause: Duration) -> usize {
        let turns = Duration::from_secs(1).as_nanos().checked_div(pause.as_nanos());
        turns.and_then(|turns| usize::try_from(turns).ok()).unwrap_or(usize::MAX)
    }

    /// Returns the logs whose turn it is to free their sorted bytes, one for each `SpacePlan::free_pause`. `logs` has the
    /// logs with sorted bytes, each with the shard's count of fragments when the first were sorted.
    pub fn due_to_free<K: Ord>(&mut self, now: Duration, pause: Duration, mut logs: Vec<(u64, K)>) -> Vec<K> {
        // An idle shard plans once a second.
        self.freed_at = self.freed_at.max(now.saturating_sub(if logs.is_empty() {
            pause
        } else {
            Duration::from_secs(1)
        }));
        let turns = (now - self.freed_at).as_nanos().checked_div(pause.as_nanos()).unwrap_or(u128::MAX);
        let count = turns.min(logs.len() as u128) as u32;
        self.freed_at += pause * count;
        logs.order();
        logs.into_iter().take(count as usize).map(|(_, key)| key).collect()
    }

    /// Returns the logs that are due, oldest first. `appended` counts the shard's fragments. `logs` has each log with
    /// uncovered fragments, and the value of that count when it got the first of them.
    pub fn due<K: Ord + Copy>(&mut self, limits: &Limits, appended: u64, logs: Vec<(u64, K)>) -> Vec<K> {
        self.due_with_quiet(limits, appended, logs, &SortedSet::new())
    }

    /// Like `due`, with further logs, of which it looks only at the oldest.
    pub fn due_with_quiet<K: Ord + Copy>(
        &mut self,
        limits: &Limits,
        appended: u64,
        mut logs: Vec<(u64, K)>,
        quiet: &SortedSet<(u64, K)>,
    ) -> Vec<K> {
        assert!(appended >= self.appended, "the count of fragments only grows");
        let share = |percent| limits.replay_fragments * percent / 100;
        let new_fragments = appended - std::mem::replace(&mut self.appended, appended);
        let owed = self.owed + new_fragments * (logs.len() + quiet.len()) as u64;
        let may_be_due = |rank: u64, first: u64| {
            appended - first
                > share(if rank <= owed / share(PERIOD_PERCENT) { YOUNG_PERCENT } else { OVERDUE_PERCENT })
        };
        logs.extend(
            (0..).zip(quiet.iter()).take_while(|(rank, it)| may_be_due(*rank, it.0)).map(|(_, it)| *it),
        );
        let older_than = |percent| logs.iter().filter(|(first, _)| appended - first > share(percent)).count();
        let (may, must) = (older_than(YOUNG_PERCENT), older_than(OVERDUE_PERCENT));
        self.owed = if may == 0 { 0 } else { owed };
        let count = usize::try_from(self.owed / share(PERIOD_PERCENT)).unwrap_or(usize::MAX).clamp(must, may);
        self.owed %= share(PERIOD_PERCENT);
        if count == 0 {
            return Vec::new();
        }
        logs.order();
        logs.into_iter().take(count).map(|(_, key)| key).collect()
    }
}
