//! Chooses among several logs of one partition on one broker. They appear when a disk returns after its replicas were
//! copied again, when a disk is put back from an older copy, and when a former data directory is added.

use crate::epochs::EpochCache;
use ringlog_base::{LeaderEpoch, Offset, Order};
use std::cmp::Reverse;

/// What one of the logs has.
#[derive(Clone, Debug)]
pub struct Twin {
    pub start: Offset,
    pub end: Offset,
    pub epochs: EpochCache,
}

impl Twin {
    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.entries().iter().rfind(|(_, start)| *start < self.end).map(|(epoch, _)| *epoch)
    }

    /// Whether this log has every record of the other one, or has deleted it. Logs that have the same leader epoch at an
    /// offset agree up to there.
    fn continues(&self, other: &Twin) -> bool {
        let agrees = || self.epochs.epoch_at(other.end - 1).is_some_and(|it| Some(it) == other.last_epoch());
        other.end <= self.start || other.end <= self.end && agrees()
    }
}

/// The index of the log that continues all others, or of the first such log. Logs from before the partition's last unclean
/// election don't count beside a later one, because the operator has given up their records.
///
/// `None` if each log has records that another one lacks.
#[must_use]
pub fn choose_twin(logs: &[Twin], unclean_epoch: Option<LeaderEpoch>) -> Option<usize> {
    let is_later = |log: &Twin| unclean_epoch.is_some() && log.last_epoch() >= unclean_epoch;
    let has_later = logs.iter().any(is_later);
    let mut rivals: Vec<_> = logs.iter().enumerate().filter(|(_, log)| !has_later || is_later(log)).collect();
    // Deleted records must not return.
    rivals.order_by_key(|(index, log)| (Reverse(log.start), *index));
    let is_whole = |log: &Twin| rivals.iter().all(|(_, other)| log.continues(other));
    rivals.iter().find(|(_, log)| is_whole(log)).map(|(index, _)| *index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(start: Offset, end: Offset, starts: &[(i32, Offset)]) -> Twin {
        let mut epochs = EpochCache::default();
        starts.iter().for_each(|(epoch, start)| epochs.assign(LeaderEpoch(*epoch), *start));
        Twin { start, end, epochs }
    }

    #[test]
    fn the_log_that_continues_the_other_counts_in_either_order() {
        let old = log(0, 100, &[(1, 0)]);
        for (older, newer) in [
            (&old, log(0, 1000, &[(1, 0)])),
            (&old, log(0, 1000, &[(1, 0), (2, 100)])),
            (&old, log(500, 1000, &[(4, 500)])),
            (&old, log(100, 100, &[])),
            (&old, log(40, 100, &[(1, 40)])),
            (&log(0, 0, &[]), old.clone()),
        ] {
            assert_eq!(choose_twin(&[older.clone(), newer.clone()], None), Some(1), "{newer:?}");
            assert_eq!(choose_twin(&[newer, older.clone()], None), Some(0));
        }
        assert_eq!(choose_twin(&[old.clone(), old], None), Some(0));
    }

    #[test]
    fn only_an_unclean_election_decides_a_fork() {
        let fork = [log(0, 1000, &[(1, 0)]), log(0, 130, &[(1, 0), (5, 100)])];
        let choose = |unclean: Option<i32>| choose_twin(&fork, unclean.map(LeaderEpoch));
        assert_eq!([None, Some(1), Some(5), Some(6)].map(choose), [None, None, Some(1), None]);
    }
}
