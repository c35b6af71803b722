//! Finds out whether a log still has the records that a stored state is about.
//!
//! An unclean election, a power cut without flushes or a restored backup may cut a log, and new records then get the offsets
//! of finished ones. So the state names the leader epochs of its last records. A new leader compares them with its log, as
//! a follower does (KIP-101, KIP-279).

use ringlog_base::{LeaderEpoch, Offset};

/// A state names at most this many epochs. If the log has none of them, the state is cut where the first begins.
const STORED_EPOCHS_MAX: usize = 4;

/// A leader epoch, and the offset of its first record.
pub(super) type EpochStart = (LeaderEpoch, Offset);

/// The log of a leader, when it loads a state.
#[derive(Clone, Debug, Default)]
pub struct LogEpochs {
    /// In ascending order. The last is the leader's own epoch.
    pub starts: Vec<EpochStart>,
    pub end: Offset,
}

impl LogEpochs {
    /// The last epochs of the records below `end`.
    pub(super) fn below(&self, end: Offset) -> &[EpochStart] {
        let count = self.starts.partition_point(|(_, start)| *start < end);
        &self.starts[count.saturating_sub(STORED_EPOCHS_MAX)..count]
    }

    /// The offset up to which this log has the same records as another, whose records below `end` have these epochs.
    pub(super) fn common_end(&self, other: &[EpochStart], mut end: Offset) -> Offset {
        for &(epoch, start) in other.iter().rev() {
            if start >= end {
                continue;
            }
            let next = self.starts.partition_point(|(own, _)| *own <= epoch);
            end = end.min(self.starts.get(next).map_or(self.end, |(_, start)| *start));
            if next == 0 || self.starts[next - 1].0 == epoch {
                break;
            }
            end = end.min(start);
        }
        // The records below the log's start are gone anyway.
        end.max(self.starts.first().map_or(0, |(_, start)| *start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn common_end(log: &[(i32, Offset)], log_end: Offset, state: &[(i32, Offset)], end: Offset) -> Offset {
        let epochs = |list: &[(i32, Offset)]| {
            list.iter().map(|(epoch, start)| (LeaderEpoch(*epoch), *start)).collect::<Vec<_>>()
        };
        LogEpochs { starts: epochs(log), end: log_end }.common_end(&epochs(state), end).min(end)
    }

    #[test]
    fn a_state_ends_where_the_logs_diverge() {
        assert_eq!(common_end(&[(0, 0), (2, 100)], 150, &[(0, 0)], 100), 100, "a clean election");
        assert_eq!(common_end(&[(0, 0), (2, 10)], 150, &[(0, 0)], 100), 10, "the new log is longer again");
        assert_eq!(
            common_end(&[(0, 0), (4, 100)], 100, &[(0, 0), (1, 10), (2, 30)], 60),
            10,
            "the first leader is back"
        );
        assert_eq!(
            common_end(&[(3, 500), (4, 900)], 900, &[(1, 0)], 100),
            100,
            "retention has passed the state"
        );
        assert_eq!(
            common_end(&[(0, 0), (2, 10)], 20, &[], 100),
            100,
            "an offset that was set beyond the log's end"
        );
    }
}
