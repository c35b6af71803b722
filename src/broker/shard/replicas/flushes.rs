//! Remembers a leader's flushes until the followers have the records too, so that the stages of a replicated write can
//! tell the leader's disk from the followers.

use ringlog_base::Offset;
use ringlog_storage::FlushTimes;
use std::collections::VecDeque;

/// The most flushes that a partition remembers. The records of further flushes count as part of the last remembered
/// flush, so their wait counts as replication, which is that far behind.
const FLUSHES_MAX: usize = 16;

/// The flushes of records above the high watermark, oldest first, each with the offset after its last record.
#[derive(Default)]
pub(crate) struct UncommittedFlushes(VecDeque<(Offset, FlushTimes)>);

impl UncommittedFlushes {
    /// Records that the log is durable below `end`. A partition without followers allocates nothing here.
    pub(crate) fn record(&mut self, end: Offset, times: FlushTimes, high_watermark: Offset) {
        // Offsets from `end` on were truncated.
        self.0.retain(|(earlier, _)| (high_watermark + 1..end).contains(earlier));
        if end <= high_watermark {
            return;
        }
        if self.0.len() < FLUSHES_MAX {
            self.0.push_back((end, times));
        } else if let Some(last) = self.0.back_mut() {
            last.0 = end;
        }
    }

    /// The flush that made the record at `offset` durable.
    pub(crate) fn of(&self, offset: Offset) -> Option<FlushTimes> {
        self.0.iter().find(|(end, _)| offset < *end).map(|(_, times)| *times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(ms: i64) -> FlushTimes {
        let time = Duration::from_millis(ms.unsigned_abs());
        FlushTimes { begun: time, written: time, durable: time }
    }

    #[test]
    fn a_record_has_the_flush_that_made_it_durable() {
        let mut flushes = UncommittedFlushes::default();
        flushes.record(10, at(1), 0);
        flushes.record(20, at(2), 0);
        assert_eq!(
            [9, 10, 19, 20].map(|offset| flushes.of(offset)),
            [Some(at(1)), Some(at(2)), Some(at(2)), None]
        );
        flushes.record(15, at(3), 10);
        assert_eq!(flushes.0, [(15, at(3))], "the first flush is committed, the second is truncated");
    }

    #[test]
    fn memory_is_bounded_and_unused_without_followers() {
        let mut flushes = UncommittedFlushes::default();
        flushes.record(10, at(1), 10);
        assert_eq!(flushes.0.capacity(), 0);
        (11..100).for_each(|end| flushes.record(end, at(end), 10));
        assert_eq!((flushes.0.len(), flushes.of(98)), (FLUSHES_MAX, Some(at(26))));
    }
}
