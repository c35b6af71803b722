//! Measures how long other nodes need to reply to requests that they answer at once. A network that delays, queues or
//! loses packets causes no errors, and shows only in this time.

use ringlog_base::{NodeId, SortedMap};
use ringlog_metrics::condition::Condition;
use std::collections::VecDeque;

/// Replies are averaged over periods of this many ms. The best recent period is reported, so that one pause of either
/// node doesn't count.
const PERIOD_MS: u64 = 5000;
const PERIODS: u64 = 5;

#[derive(Debug)]
struct Period {
    number: u64,
    replies: u64,
    total_ms: u64,
}

/// The recent periods with replies of each node, oldest first.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(SortedMap<NodeId, VecDeque<Period>>);

impl RoundTrips {
    pub(super) fn observe(&mut self, now_ms: u64, node: NodeId, took_ms: u64) {
        let number = now_ms / PERIOD_MS;
        if let Some(last) =
            self.0.get_mut(&node).and_then(VecDeque::back_mut).filter(|it| it.number == number)
        {
            (last.replies, last.total_ms) = (last.replies + 1, last.total_ms + took_ms);
            return;
        }
        self.0.retain(|_, periods| {
            periods.retain(|it| it.number + PERIODS > number);
            !periods.is_empty()
        });
        self.0.entry(node).or_default().push_back(Period { number, replies: 1, total_ms: took_ms });
    }

    pub(super) fn conditions(&self, now_ms: u64) -> impl Iterator<Item = Condition> {
        self.0.iter().filter_map(move |(node, periods)| {
            let recent = periods.iter().filter(|it| it.number + PERIODS > now_ms / PERIOD_MS);
            let ms = recent.clone().map(|it| it.total_ms / it.replies).min()?;
            Some(Condition::RoundTrip { node: node.0, ms, span_ms: recent.count() as u64 * PERIOD_MS })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_shows_when_no_recent_period_was_free_of_it() {
        let mut trips = RoundTrips::default();
        let mut after = |seconds: std::ops::Range<u64>, took_ms| {
            seconds.clone().for_each(|second| trips.observe(second * 1000, NodeId(2), took_ms));
            trips.conditions(seconds.end * 1000 - 1).collect::<Vec<_>>()
        };
        assert_eq!(after(0..5, 1), [Condition::RoundTrip { node: 2, ms: 1, span_ms: 5000 }]);
        assert_eq!(after(5..25, 400), [Condition::RoundTrip { node: 2, ms: 1, span_ms: 25_000 }]);
        assert_eq!(after(25..30, 500), [Condition::RoundTrip { node: 2, ms: 400, span_ms: 25_000 }]);
        assert_eq!(after(60..60, 0), []);
    }
}
