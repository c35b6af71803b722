//! How the free space of the brokers' disks changes, and when a disk will be full.

use ringlog_base::SortedMap;
use std::collections::VecDeque;
use std::time::Duration;

/// The period that an estimate is based on. It is shorter than a day, so that estimates follow changes of the load.
const PERIOD: Duration = Duration::from_secs(6 * 3600);

/// The samples must span at least this long before an estimate is made.
const PERIOD_MIN: Duration = Duration::from_secs(300);

/// Free space of brokers over time.
#[derive(Debug, Default)]
pub(crate) struct SpaceHistory(SortedMap<i32, VecDeque<(Duration, i64)>>);

impl SpaceHistory {
    /// Records the free bytes of a broker. `now` is the time since any fixed moment.
    pub(crate) fn record(&mut self, now: Duration, broker: i32, free_bytes: i64) {
        let samples = self.0.entry(broker).or_default();
        samples.push_back((now, free_bytes));
        while samples.front().is_some_and(|(at, _)| now.saturating_sub(*at) > PERIOD) {
            samples.pop_front();
        }
    }

    /// Seconds until a broker's disk is full at the current rate of growth. `None` if its usage isn't growing.
    pub(crate) fn full_in_seconds(&self, broker: i32) -> Option<u64> {
        let samples = self.0.get(&broker)?;
        let ((begun, free_then), (now, free)) = (samples.front()?, samples.back()?);
        let (passed, used) = (now.saturating_sub(*begun), free_then - free);
        if passed < PERIOD_MIN || used <= 0 {
            return None;
        }
        let seconds = i128::from(*free) * i128::from(passed.as_secs()) / i128::from(used);
        u64::try_from(seconds).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_when_its_space_is_used_up_at_the_same_pace() {
        let mut history = SpaceHistory::default();
        let at = |minutes: u64| Duration::from_secs(60 * minutes);
        history.record(at(0), 1, 1000);
        history.record(at(1), 1, 900);
        assert_eq!(history.full_in_seconds(1), None, "too early to tell");
        history.record(at(10), 1, 500);
        assert_eq!(history.full_in_seconds(1), Some(600));
        history.record(at(400), 1, 800);
        history.record(at(410), 1, 900);
        assert_eq!(history.full_in_seconds(1), None, "there is more space than before");
        assert_eq!(history.full_in_seconds(2), None);
    }
}
