//! The start offset of each leader epoch (KIP-101).

use ringlog_base::{LeaderEpoch, Offset};

/// Leader epochs with their start offsets. Both increase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochCache {
    starts: Vec<(LeaderEpoch, Offset)>,
}

impl EpochCache {
    /// Adds an epoch that starts at this offset. Ignored unless the epoch is newer than all others.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) {
        if epoch.0 < 0 || self.starts.last().is_some_and(|(newest, _)| epoch <= *newest) {
            return;
        }
        // Remove epochs that start at the same offset or later: they have no records.
        self.starts.retain(|(_, other)| *other < start);
        self.starts.push((epoch, start));
    }

    /// The end offset of an epoch, for OffsetForLeaderEpoch. Returns the largest epoch that isn't above the requested
    /// epoch, and the start offset of the following epoch. The current epoch ends at the log end offset. A future epoch
    /// and the epoch -1 give (-1, -1) (`docs/internals/kafka-behaviour.md`, row 98).
    #[must_use]
    pub fn end_for(
        &self,
        epoch: LeaderEpoch,
        current: LeaderEpoch,
        log_end: Offset,
    ) -> (LeaderEpoch, Offset) {
        const UNKNOWN: (LeaderEpoch, Offset) = (LeaderEpoch(-1), -1);
        if epoch.0 == -1 || epoch > current {
            return UNKNOWN;
        }
        if epoch == current {
            return (epoch, log_end);
        }
        match self.starts.partition_point(|(other, _)| *other <= epoch) {
            // The requested epoch is older than all remaining epochs, so it ended where the oldest remaining epoch
            // starts.
            0 => self.starts.first().map_or(UNKNOWN, |(_, start)| (epoch, *start)),
            next => {
                let end = self.starts.get(next).map_or(log_end, |(_, start)| *start);
                (self.starts[next - 1].0, end)
            }
        }
    }

    /// The leader epoch of the record at this offset.
    #[must_use]
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let next = self.starts.partition_point(|(_, start)| *start <= offset);
        next.checked_sub(1).map(|index| self.starts[index].0)
    }

    /// Removes epochs whose records are all below the new log start offset. The oldest epoch that is left starts there.
    pub fn truncate_start(&mut self, log_start: Offset) {
        let covering = self.starts.partition_point(|(_, start)| *start <= log_start);
        if covering > 0 {
            self.starts.drain(..covering - 1);
            self.starts[0].1 = log_start;
        }
    }

    /// Removes epochs that start at or after the new log end offset.
    pub fn truncate_end(&mut self, log_end: Offset) {
        self.starts.retain(|(_, start)| *start < log_end);
    }

    /// The epochs with their start offsets.
    #[must_use]
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.starts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(entries: &[(i32, Offset)]) -> EpochCache {
        let mut cache = EpochCache::default();
        entries.iter().for_each(|(epoch, start)| cache.assign(LeaderEpoch(*epoch), *start));
        cache
    }

    #[test]
    fn epochs_end_where_the_next_begins() {
        let cache = cache(&[(1, 0), (3, 10), (4, 20)]);
        let end = |epoch| {
            let (LeaderEpoch(epoch), end) = cache.end_for(LeaderEpoch(epoch), LeaderEpoch(4), 25);
            (epoch, end)
        };
        assert_eq!(
            [end(0), end(1), end(2), end(3), end(4), end(5), end(-1), end(-2)],
            [(0, 0), (1, 10), (1, 10), (3, 20), (4, 25), (-1, -1), (-1, -1), (-2, 0)]
        );
    }

    #[test]
    fn an_epoch_without_records_leaves_no_trace() {
        assert_eq!(cache(&[(1, 0), (2, 10), (3, 10)]).entries(), cache(&[(1, 0), (3, 10)]).entries());
        assert_eq!(cache(&[(2, 0), (1, 5), (2, 7)]).entries(), cache(&[(2, 0)]).entries());
    }

    #[test]
    fn truncating_the_end_forgets_epochs_that_began_there() {
        let mut cache = cache(&[(1, 0), (3, 10), (4, 20)]);
        cache.truncate_end(20);
        assert_eq!(cache.entries(), [(LeaderEpoch(1), 0), (LeaderEpoch(3), 10)]);
        cache.truncate_end(0);
        assert!(cache.entries().is_empty());
    }

    #[test]
    fn truncating_the_start_keeps_the_covering_epoch() {
        let mut cache = cache(&[(1, 0), (3, 10), (4, 20)]);
        cache.truncate_start(15);
        assert_eq!(cache.entries(), [(LeaderEpoch(3), 15), (LeaderEpoch(4), 20)]);
        assert_eq!(cache.epoch_at(15), Some(LeaderEpoch(3)));
        assert_eq!(cache.epoch_at(14), None);
    }
}
