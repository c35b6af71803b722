//! What a member reports about the state that it has. Each number is a sum over the changelogs of a task.

use crate::{Changelogs, Task};
use ringlog_base::SortedMap;

/// Kafka Streams reports this end for a task as long as one of the changelogs is empty or has nothing new.
const UNKNOWN_END: i64 = i64::MAX;

/// A warm-up task whose member knows no end counts as caught up after it has restored nothing for this long. A changelog may
/// end with aborted records and markers, which the member's offset never passes.
const STANDSTILL_MS: u64 = 60_000;

/// For this long after a member has given up a task, its reports may still count the task's stores in memory.
const CLOSING_MS: u64 = 10_000;

/// A member's reports. They aren't stored, so members report again to a new coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// How far the state is, for tasks that the member restores or finds on its disk.
    pub offsets: SortedMap<Task, i64>,
    /// The ends of the changelogs, for tasks that the member restores.
    pub ends: SortedMap<Task, i64>,
    /// The offset of each warm-up task, and the time at which it last changed.
    watched: SortedMap<Task, (i64, u64)>,
    /// The reported tasks that the member has given up, and the time from which their offsets are believed again.
    closing: SortedMap<Task, u64>,
}

impl Progress {
    /// Approximate memory for this many offsets and ends.
    #[must_use]
    pub const fn bytes_of(entries: usize) -> usize {
        64 * entries
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        Self::bytes_of(self.offsets.len() + self.ends.len())
    }

    /// Must be called with each heartbeat, for the warm-up tasks that the member is free to restore.
    pub fn watch(&mut self, warmups: impl Iterator<Item = Task>, now_ms: u64) {
        let watch = |task: Task| {
            let unchanged = self.watched.get(&task).filter(|(offset, _)| *offset == self.offset(task));
            (task, unchanged.copied().unwrap_or((self.offset(task), now_ms)))
        };
        self.watched = warmups.map(watch).collect();
        self.closing.retain(|task, until_ms| now_ms < *until_ms && self.offsets.contains_key(task));
    }

    /// Must be called for the tasks that the member gives up.
    pub fn close(&mut self, tasks: impl Iterator<Item = Task>, now_ms: u64) {
        let reported = tasks.filter(|task| self.offsets.contains_key(task));
        self.closing.extend(reported.map(|task| (task, now_ms + CLOSING_MS)));
    }

    /// Whether only a new report can tell if the state of a closed task is still there.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        !self.closing.is_empty()
    }

    /// The offsets from which the member could go on.
    pub fn usable_offsets(&self) -> impl Iterator<Item = (Task, i64)> {
        self.offsets
            .iter()
            .filter(|(task, _)| !self.closing.contains_key(*task))
            .map(|(task, offset)| (*task, *offset))
    }

    /// Whether the member could take over a task that it has as a standby or a warm-up task.
    #[must_use]
    pub fn is_caught_up(&self, task: Task, limit: LagLimit<'_>) -> bool {
        let (offset, end) = (self.offset(task), self.ends.get(&task).filter(|end| **end != UNKNOWN_END));
        let mut lags = end
            .map(|end| end.saturating_sub(offset))
            .into_iter()
            .chain(limit.changelogs.and_then(|it| it.lag(task, offset)));
        let stands_still =
            self.watched.get(&task).is_some_and(|(_, since_ms)| limit.now_ms >= since_ms + STANDSTILL_MS);
        lags.any(|lag| lag <= limit.records) || end.is_none() && stands_still
    }

    /// The tasks whose state is within the limit of the ends that the leaders know, even if the member doesn't restore them.
    pub fn near_their_ends(&self, limit: LagLimit<'_>) -> impl Iterator<Item = Task> {
        let near = move |(task, offset): (Task, i64)| {
            (limit.changelogs?.lag(task, offset)? <= limit.records).then_some(task)
        };
        self.usable_offsets().filter_map(near)
    }

    fn offset(&self, task: Task) -> i64 {
        self.offsets.get(&task).copied().unwrap_or(0)
    }
}

/// What a member's progress is compared with.
#[derive(Clone, Copy)]
pub struct LagLimit<'a> {
    /// The number of records that a member may have to restore when it takes a task over.
    pub records: i64,
    pub changelogs: Option<&'a Changelogs>,
    pub now_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Lookup;

    /// The second at which a task counts as caught up. The member reports `end`, and the leaders report `logs`.
    fn caught_up_at(
        end: i64,
        logs: &[Option<std::ops::Range<i64>>],
        offset_at: fn(i64) -> i64,
    ) -> Option<i64> {
        let (task, mut changelogs) = ((0, 0), Changelogs::default());
        let lookup = |offsets| Lookup { topic: "log".into(), task, is_source: false, offsets };
        changelogs.end_round(&Vec::from_iter(logs.iter().cloned().map(lookup)));
        let mut progress = Progress { ends: [(task, end)].into(), ..Progress::default() };
        (0..1000).find(|second: &i64| {
            let now_ms = second.unsigned_abs() * 1000;
            progress.offsets.insert(task, offset_at(*second));
            progress.watch([task].into_iter(), now_ms);
            progress.is_caught_up(task, LagLimit { records: 100, changelogs: Some(&changelogs), now_ms })
        })
    }

    #[test]
    fn a_task_has_caught_up_when_it_is_near_the_end_that_its_member_or_the_leaders_know() {
        assert_eq!(caught_up_at(5100, &[], |second| second * 1000), Some(5));
        assert_eq!(caught_up_at(UNKNOWN_END, &[Some(0..5100), Some(0..0)], |second| second * 1000), Some(5));
        assert_eq!(caught_up_at(UNKNOWN_END, &[Some(0..1000), Some(9000..9000)], |second| second), Some(900));
        assert_eq!(caught_up_at(UNKNOWN_END, &[Some(5000..5100)], |_| 0), Some(0));
        assert_eq!(caught_up_at(UNKNOWN_END, &[Some(0..10), None], |second| second * 1000), None);
    }

    #[test]
    fn a_task_with_an_unknown_end_has_caught_up_when_it_stands_still() {
        assert_eq!(caught_up_at(5100, &[], |_| 0), None);
        assert_eq!(caught_up_at(UNKNOWN_END, &[], |_| 0), Some(60));
        assert_eq!(caught_up_at(UNKNOWN_END, &[Some(0..90_000)], |second| second.min(30) * 1000), Some(90));
    }

    #[test]
    fn the_offset_of_a_closed_task_counts_only_if_the_member_keeps_reporting_it() {
        let mut progress = Progress { offsets: [((0, 0), 5), ((0, 1), 6)].into(), ..Progress::default() };
        progress.close([(0, 0)].into_iter(), 0);
        let seen = [CLOSING_MS - 1, CLOSING_MS].map(|now_ms| {
            progress.watch(std::iter::empty(), now_ms);
            (progress.usable_offsets().count(), progress.is_outdated())
        });
        assert_eq!(seen, [(1, true), (2, false)]);
    }

    #[test]
    fn a_task_that_is_never_reported_frees_its_place_in_the_end() {
        let mut progress = Progress::default();
        let is_caught_up = |&now_ms: &u64| {
            progress.watch([(0, 0)].into_iter(), now_ms);
            progress.is_caught_up((0, 0), LagLimit { records: 100, changelogs: None, now_ms })
        };
        assert_eq!((0..1_000_000).step_by(20_000).find(is_caught_up), Some(60_000));
    }
}
