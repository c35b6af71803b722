//! Follows the backlog of a phase whose consumers are held back: it grows to a given size, and is then drained.

use super::producer::nanos;
use crate::job::Load;
use crate::measure::Counts;

/// A backlog counts as drained at this many records, or at a tenth of an interval's records if that is more.
const DRAINED_RECORDS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BacklogEvent {
    Built,
    Drained,
    /// The backlog will never be built or drained, so the phase has to end.
    Stalled,
}

pub(super) struct Backlog {
    /// The number of records, added up over the subscriptions.
    wanted: u64,
    patience: u64,
    progressed_at: u64,
    last_event: Option<BacklogEvent>,
}

impl Backlog {
    pub(super) fn new(load: &Load) -> Self {
        let wanted = (load.hold_back as f64 / load.sizes.mean().max(1.0)) as u64;
        Backlog { wanted, patience: nanos(load.request_timeout), progressed_at: 0, last_event: None }
    }

    /// Takes the counts of an interval that has ended at `now`, and the number of offsets that wait then.
    pub(super) fn add(&mut self, now: u64, waiting: u64, counts: &Counts) -> Option<BacklogEvent> {
        let progress = if self.last_event.is_none() { counts.acked } else { counts.received };
        if progress.records > 0 {
            self.progressed_at = now;
        }
        self.last_event = Some(match self.last_event {
            None if waiting >= self.wanted => BacklogEvent::Built,
            Some(BacklogEvent::Built) if waiting <= DRAINED_RECORDS.max(progress.records / 10) => {
                BacklogEvent::Drained
            }
            None | Some(BacklogEvent::Built) if now - self.progressed_at > self.patience => {
                BacklogEvent::Stalled
            }
            _ => return None,
        });
        self.last_event
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use BacklogEvent::{Built, Drained, Stalled};

    /// The events of intervals, each with its backlog and its numbers of acknowledged and received records.
    fn events(intervals: &[[u64; 3]]) -> Vec<(u64, BacklogEvent)> {
        let mut backlog = Backlog { wanted: 5000, patience: 1, progressed_at: 0, last_event: None };
        let add = |(now, [waiting, acked, received]): (u64, &[u64; 3])| {
            let mut counts = Counts::default();
            (counts.acked.records, counts.received.records) = (*acked, *received);
            Some((now, backlog.add(now, *waiting, &counts)?))
        };
        (1..).zip(intervals).filter_map(add).collect()
    }

    #[test]
    fn a_backlog_is_built_once_and_drained_once_unless_one_side_stalls() {
        let healthy = [[3000, 9, 0], [6000, 9, 0], [4000, 9, 9], [500, 9, 9], [9000, 0, 0], [9000, 0, 0]];
        assert_eq!(events(&healthy), [(2, Built), (4, Drained)]);
        assert_eq!(events(&[[3000, 9, 0], [3000, 0, 0], [3000, 0, 0]]), [(3, Stalled)]);
        assert_eq!(events(&[[6000, 9, 0], [7000, 9, 0], [8000, 9, 0]]), [(1, Built), (3, Stalled)]);
    }
}
