//! Takes the states of share partitions back to an earlier point of their log, for a restore.
//!
//! Epochs and generations never go back, because the two logs that have them are restored independently.

use crate::call::NOT_STARTED;
use crate::records::{Content, Records, ShareRecord, StateHeader, StateRecord};
use bytes::Bytes;
use ringlog_base::{Offset, SortedMap, TopicPartition};
use ringlog_wire::Str;
use std::ops::Range;

#[derive(Clone, Debug, Default)]
struct State {
    header: Option<StateHeader>,
    slots: SortedMap<i32, (i64, Bytes)>,
}

impl State {
    fn started(&self) -> Option<StateHeader> {
        self.header.filter(|it| it.end != NOT_STARTED)
    }

    fn is_at(&self, other: &State) -> bool {
        let offsets = |it: &State| it.header.map(|it| (it.start, it.end));
        offsets(self) == offsets(other) && self.slots == other.slots
    }
}

#[derive(Debug, Default)]
struct History {
    /// The last rewind point before the newest record.
    point: u64,
    /// The state at `point`.
    then: State,
    last: State,
    /// The lowest start since the point. `None` if it is unknown where the group began.
    lowest: Option<Offset>,
}

impl History {
    fn set_header(&mut self, header: Option<StateHeader>) {
        let was_waiting = self.last.header.is_some_and(|it| it.end == NOT_STARTED);
        self.last.header = header;
        match (header, self.last.started()) {
            (None, _) => (self.then, self.lowest) = Default::default(),
            // A leader stores where the group begins before it delivers a record.
            (_, Some(it)) if self.lowest.is_none() && was_waiting && it.version > 0 => {
                self.lowest = Some(it.start)
            }
            (_, Some(it)) => self.lowest = self.lowest.min(Some(it.start)),
            (_, None) => {}
        }
    }

    /// `None` if the last state can stay. `log` has the restored offsets of the share partition.
    fn target(&self, log: Range<Offset>) -> Option<State> {
        let last = self.last.started().filter(|_| !self.then.is_at(&self.last))?;
        let goes_on = |it: &StateHeader| {
            it.generation.is_some() && it.generation == last.generation && Some(it.start) == self.lowest
        };
        let start = self.lowest.unwrap_or(log.start).min(last.start).min(log.end);
        let (start, end, slots) = match self.then.started().filter(goes_on) {
            Some(then) => (then.start, then.end, self.then.slots.clone()),
            None => (start, start, SortedMap::new()),
        };
        Some(State { header: Some(StateHeader { start, end, ..last }), slots })
            .filter(|it| !it.is_at(&self.last))
    }
}

/// Takes the records of one log in their order.
#[derive(Debug, Default)]
pub struct ShareRewind(SortedMap<(Str, TopicPartition), History>);

impl ShareRewind {
    /// `point` numbers the last point before the record to which the states may be taken back.
    pub fn take(&mut self, ShareRecord { group, content, .. }: ShareRecord, point: u64) {
        let (Content::StateHeader(partition, _) | Content::StateSlot(partition, ..)) = content else {
            return;
        };
        let it = self.0.entry((group, partition)).or_default();
        if std::mem::replace(&mut it.point, point) != point {
            (it.then, it.lowest) = (it.last.clone(), it.last.started().map(|it| it.start));
        }
        match content {
            Content::StateHeader(_, header) => it.set_header(header),
            Content::StateSlot(_, slot, Some(chunk)) => drop(it.last.slots.insert(slot, chunk)),
            Content::StateSlot(_, slot, None) => drop(it.last.slots.remove(&slot)),
            Content::Group(_) | Content::Member(..) => {}
        }
    }

    /// The groups whose first unfinished record at the last point is deleted.
    pub fn overtaken(
        &self,
        point: u64,
        log_of: &dyn Fn(TopicPartition) -> Range<Offset>,
    ) -> impl Iterator<Item = &Str> {
        self.0.iter().filter_map(move |((group, partition), it)| {
            let last = it.last.started()?.start;
            let start = it.lowest.filter(|_| it.point == point).unwrap_or(last);
            (start < log_of(*partition).start).then_some(group)
        })
    }

    /// The records that take all states back to the last point, each with its group. A group whose state at that point is
    /// unknown goes on at the start of the log.
    #[must_use]
    pub fn finish(
        self,
        point: u64,
        log_of: &dyn Fn(TopicPartition) -> Range<Offset>,
    ) -> Vec<(Str, StateRecord)> {
        let mut all = Vec::new();
        for ((group, partition), it) in self.0.iter().filter(|(_, it)| it.point == point) {
            let (Some(target), mut out) = (it.target(log_of(*partition)), Vec::new()) else { continue };
            let mut records = Records { group, out: &mut out };
            records.state_header(*partition, target.header.as_ref());
            for slot in it.last.slots.keys().filter(|slot| !target.slots.contains_key(slot)) {
                records.state_slot(*partition, *slot, None);
            }
            for (slot, (number, bytes)) in &target.slots {
                records.state_slot(*partition, *slot, Some((*number, bytes)));
            }
            all.extend(out.into_iter().map(|record| (group.clone(), record)));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::StateEpoch;
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId};
    use ringlog_wire::Reader;

    const KEY: TopicPartition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };

    fn header(generation: i64, version: i64, Range { start, end }: Range<Offset>) -> Content {
        let (epoch, generation) = (StateEpoch(generation), Some(StateEpoch(generation)));
        let leader_epoch = LeaderEpoch(0);
        let header = StateHeader { epoch, leader_epoch, version, start, end, generation, is_mirrored: false };
        Content::StateHeader(KEY, Some(header))
    }

    fn slot(slot: i32, bytes: Option<&'static str>) -> Content {
        Content::StateSlot(KEY, slot, bytes.map(|it| (slot.into(), it.into())))
    }

    fn taken(early: &[Content], late: &[Content]) -> ShareRewind {
        let mut rewind = ShareRewind::default();
        for (point, content) in early.iter().map(|it| (0, it)).chain(late.iter().map(|it| (1, it))) {
            let record = ShareRecord { group: "g".into(), is_tombstone: false, content: content.clone() };
            rewind.take(record, point);
        }
        rewind
    }

    /// The log has the offsets 3 to 99.
    fn rewound(early: &[Content], late: &[Content]) -> Vec<Content> {
        let decode = |(_, (key, value)): (Str, StateRecord)| {
            let mut key = Reader::new(key);
            ShareRecord::decode(key.i16().unwrap(), &mut key, value).unwrap().unwrap().content
        };
        taken(early, late).finish(1, &|_| 3..100).into_iter().map(decode).collect()
    }

    #[test]
    fn records_that_were_finished_after_the_point_are_unfinished_again() {
        let early = [slot(0, Some("a")), header(1, 4, 10..20)];
        let late = [slot(0, None), slot(1, Some("b")), header(1, 5, 40..50)];
        assert_eq!(rewound(&early, &late), [header(1, 5, 10..20), slot(1, None), slot(0, Some("a"))]);
        assert_eq!(rewound(&early, &[]), []);
        assert_eq!(rewound(&early, &[header(1, 0, 10..20)]), []);
    }

    #[test]
    fn a_group_is_named_if_its_records_at_the_point_are_deleted() {
        let rewind = taken(&[header(1, 4, 10..20)], &[header(1, 5, 40..50)]);
        assert_eq!([10, 11].map(|start| rewind.overtaken(1, &|_| start..100).count()), [0, 1]);
    }

    #[test]
    fn a_reset_counts_only_as_far_as_it_goes_back_and_keeps_its_generation() {
        let early = [slot(0, Some("a")), header(1, 4, 10..20)];
        let reset = |to| rewound(&early, &[slot(0, None), header(2, 0, to..to), header(2, 1, 60..70)]);
        assert_eq!([5, 50].map(reset), [[header(2, 1, 5..5)], [header(2, 1, 10..10)]]);
    }

    #[test]
    fn a_new_group_goes_on_where_it_began_or_else_at_the_start_of_the_log() {
        let late = [header(1, 0, NOT_STARTED..NOT_STARTED), header(1, 1, 30..30), header(1, 2, 40..50)];
        assert_eq!(rewound(&[], &late), [header(1, 2, 30..30)]);
        assert_eq!(rewound(&[], &late[2..]), [header(1, 2, 3..3)]);
    }
}
