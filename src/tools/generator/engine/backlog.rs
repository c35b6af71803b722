//! Follows the backlog of a phase whose consumers are held back: it grows to a given size, and is then drained.

use crate::job::Load;
use crate::measure::Counts;

/// A backlog counts as drained at this many records, or at a tenth of an interval's records if that is more.
const DRAINED_RECORDS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BacklogEvent {
    Built,
    Drained,
}

pub(super) struct Backlog {
    readers: u64,
    /// Numbers of records, counted for each subscription.
    wanted: u64,
    waiting: u64,
    last_event: Option<BacklogEvent>,
}

impl Backlog {
    pub(super) fn new(load: &Load) -> Self {
        let wanted = (load.hold_back as f64 / load.sizes.mean().max(1.0)) as u64;
        Backlog { readers: load.readers().into(), wanted, waiting: 0, last_event: None }
    }

    /// Adds the counts of an interval.
    pub(super) fn add(&mut self, counts: &Counts) -> Option<BacklogEvent> {
        let added = counts.acked.records * self.readers;
        self.waiting = (self.waiting + added).saturating_sub(counts.received.records);
        self.last_event = Some(match self.last_event {
            None if self.waiting >= self.wanted => BacklogEvent::Built,
            Some(BacklogEvent::Built) if self.waiting <= DRAINED_RECORDS.max(added / 10) => {
                BacklogEvent::Drained
            }
            _ => return None,
        });
        self.last_event
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_built_once_and_drained_once() {
        let mut backlog = Backlog { readers: 2, wanted: 10_000, waiting: 0, last_event: None };
        let events = [0, 0, 9000, 14_500, 6000].map(|received| {
            let mut counts = Counts::default();
            (counts.acked.records, counts.received.records) = (3000, received);
            backlog.add(&counts)
        });
        assert_eq!(events, [None, Some(BacklogEvent::Built), None, Some(BacklogEvent::Drained), None]);
    }
}
