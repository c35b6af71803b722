//! What the members of a share group have got and said, and the guarantees that this must meet.
//!
//! A client knows only that the broker has acted between a request and its response. So each check compares the times
//! that leave no doubt.

use super::SharePlan;
use crate::broker::SimNode;
use crate::exec::Exec;

use super::record::Record;
use ringlog_base::{LeaderEpoch, Offset, Order, SortedMap, TopicId};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// Tolerance for the end of a lock. Brokers count whole milliseconds.
const TICK: Duration = Duration::from_millis(2);

/// The error of an acknowledgement that has certainly had no effect.
const INVALID_RECORD_STATE: i16 = 121;

/// A partition and an offset.
type Place = (i32, Offset);

/// The acknowledge types, with their codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

/// An offset that a member has acquired.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub(super) partition: i32,
    pub(super) offset: Offset,
    /// The index among the record's deliveries. `None` if compaction has removed the record.
    pub(super) delivery: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fetch {
    pub(super) sent_at: Duration,
    pub(super) answered_at: Duration,
    pub(super) wall_ms: i64,
    /// The broker didn't know that it had a successor. Without order by key no lock is stored, so nothing stops the broker
    /// from delivering a record that its successor has finished.
    pub(super) is_deposed: bool,
}

#[derive(Debug)]
struct Delivery {
    fetch: Fetch,
    count: i16,
    /// The member certainly has the lock from the response until then.
    held_until: Duration,
    /// The member's acknowledgement and when it was sent, unless it was certainly refused.
    said: Option<(Outcome, Duration)>,
    /// When the acknowledgement was answered without an error.
    confirmed_at: Option<Duration>,
}

#[derive(Debug, Default)]
struct RecordHistory {
    key: Option<Vec<u8>>,
    deliveries: Vec<Delivery>,
    /// A member has sent a rejection, in any round.
    was_rejected: bool,
    has_letter: bool,
    /// When an operator first asked to remove the record, and when a removal in this round was first confirmed.
    removal_asked_at: Option<Duration>,
    removed_at: Option<Duration>,
}

/// What has happened in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShareCounts {
    pub(crate) accepted: u64,
    pub(crate) redelivered: u64,
    pub(crate) letters: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Partition {
    /// The end of the acknowledged records.
    end: Offset,
    /// The highest offset of a DeleteRecords request.
    deleted: Offset,
    /// The offset at which the round has begun.
    start: Offset,
    /// The highest leader epoch that any broker was seen to lead in.
    epoch: Option<LeaderEpoch>,
}

pub(super) struct History {
    plan: SharePlan,
    partitions: Vec<Partition>,
    /// Whether each write may be delivered: it has no transaction, or its commit was requested.
    writes: Vec<bool>,
    /// The records that were delivered, or found in the log.
    records: SortedMap<Place, RecordHistory>,
    /// When fetches were given up. Each may have used up a delivery of any record.
    lost_fetches: Vec<Duration>,
    pub(super) counts: ShareCounts,
    /// The number of unfinished records that an operator has removed.
    pub(super) removed: u64,
    /// The number of parked records when the group was last drained.
    pub(super) parked: i64,
}

/// The partitions of a topic that a broker takes itself to lead, with their leader epochs.
fn led_by(node: &SimNode, topic: TopicId) -> impl Iterator<Item = (usize, LeaderEpoch)> {
    let replicas = node.replicas().into_iter().filter(move |it| it.partition.topic == topic);
    replicas.filter_map(|it| Some((it.partition.partition.0 as usize, it.leads?)))
}

impl History {
    pub(super) fn new(plan: SharePlan) -> Self {
        History {
            plan,
            partitions: vec![Partition::default(); plan.partitions as usize],
            writes: Vec::new(),
            records: SortedMap::new(),
            lost_fetches: Vec::new(),
            counts: ShareCounts::default(),
            removed: 0,
            parked: 0,
        }
    }

    /// Returns the number of a new batch or transaction.
    pub(super) fn begin_write(&mut self) -> u64 {
        self.writes.push(false);
        self.writes.len() as u64 - 1
    }

    pub(super) fn allow(&mut self, write: u64) {
        self.writes[write as usize] = true;
    }

    pub(super) fn note_end(&mut self, partition: i32, end: Offset) {
        let known = &mut self.partitions[partition as usize].end;
        *known = end.max(*known);
    }

    pub(super) fn random_offset(&self, exec: &Exec, partition: i32) -> Offset {
        exec.below(self.partitions[partition as usize].end.unsigned_abs() + 1).cast_signed()
    }

    pub(super) fn note_deletion(&mut self, partition: i32, before: Offset) {
        self.partitions[partition as usize].deleted = before.max(self.deleted(partition));
    }

    pub(super) fn note_removal(
        &mut self,
        partition: i32,
        offsets: Range<Offset>,
        is_confirmed: bool,
        now: Duration,
    ) {
        for offset in offsets {
            let record = self.records.entry((partition, offset)).or_default();
            if is_confirmed { &mut record.removed_at } else { &mut record.removal_asked_at }
                .get_or_insert(now);
        }
    }

    pub(super) fn deleted(&self, partition: i32) -> Offset {
        self.partitions[partition as usize].deleted
    }

    /// Forgets the deliveries, because the group's offsets were altered.
    pub(super) fn begin_again(&mut self, starts: &[Offset]) {
        self.partitions.iter_mut().zip(starts).for_each(|(partition, start)| partition.start = *start);
        self.records.values_mut().for_each(|it| (it.deliveries, it.has_letter) = (Vec::new(), false));
        self.records.values_mut().for_each(|it| it.removed_at = None);
        self.lost_fetches.clear();
    }

    pub(super) fn observe_leaders(&mut self, brokers: &[Rc<SimNode>], topic: TopicId) {
        for (index, epoch) in brokers.iter().flat_map(|node| led_by(node, topic)) {
            self.partitions[index].epoch = self.partitions[index].epoch.max(Some(epoch));
        }
    }

    pub(super) fn is_deposed(&self, node: &SimNode, topic: TopicId) -> bool {
        led_by(node, topic).any(|(index, epoch)| Some(epoch) < self.partitions[index].epoch)
    }

    pub(super) fn note_lost_fetch(&mut self, now: Duration) {
        self.lost_fetches.push(now);
    }

    pub(super) fn note_stored(&mut self, partition: i32, record: &Record) {
        self.records.entry((partition, record.offset)).or_default().key.clone_from(&record.key);
    }

    /// Checks a delivery, and returns its index.
    pub(super) fn deliver(&mut self, partition: i32, record: &Record, count: i16, fetch: Fetch) -> usize {
        let (plan, place) = (self.plan, (partition, record.offset));
        tracing::debug!(?place, count, ?fetch, "a record is delivered");

        assert!(
            !plan.has_own_writers || self.writes[record.write.expect("a value has its write") as usize],
            "{place:?} isn't committed"
        );
        assert!(
            record.offset >= self.partitions[partition as usize].start,
            "{place:?} is below the altered offset"
        );
        assert!((1..=plan.deliveries_max).contains(&count), "{place:?} is delivered {count} times");
        let due_ms = record.headers.get("deliver-at").map_or(0, |it| it.parse().expect("a time"));
        assert!(!plan.has_delays || due_ms <= fetch.wall_ms, "{place:?} is early: {due_ms}, {fetch:?}");
        self.note_stored(partition, record);
        let is_removed = self.records[&place].removed_at.is_some_and(|at| at <= fetch.sent_at);
        assert!(!is_removed || fetch.is_deposed, "{place:?} was removed before {fetch:?}");
        let deliveries = &mut self.records.get_mut(&place).expect("it was just noted").deliveries;
        for before in deliveries.iter().filter(|_| plan.is_ordered || !fetch.is_deposed) {
            let (Some((outcome, said_at)), Some(confirmed_at)) = (before.said, before.confirmed_at) else {
                continue;
            };
            // A fetch acquires records only after its own acknowledgements.
            if confirmed_at <= fetch.sent_at || (said_at, confirmed_at) == (fetch.sent_at, fetch.answered_at)
            {
                assert!(outcome == Outcome::Release, "{place:?} comes again with {fetch:?} after {before:?}");
                assert!(count > before.count, "{place:?} has the count {count} after {before:?}");
            }
        }
        self.counts.redelivered += u64::from(count > 1);
        let held_until = fetch.sent_at + plan.lock - TICK;
        deliveries.push(Delivery { fetch, count, held_until, said: None, confirmed_at: None });
        deliveries.len() - 1
    }

    fn delivery(&mut self, lock: Lock) -> Option<&mut Delivery> {
        self.records.get_mut(&(lock.partition, lock.offset))?.deliveries.get_mut(lock.delivery?)
    }

    /// Notes that a member no longer works on its records.
    pub(super) fn let_go(&mut self, locks: &[Lock], now: Duration) {
        for lock in locks {
            self.delivery(*lock).into_iter().for_each(|it| it.held_until = it.held_until.min(now));
        }
    }

    pub(super) fn note_sent(&mut self, acks: &[(Lock, Outcome)], now: Duration) {
        for (lock, outcome) in acks {
            self.delivery(*lock).into_iter().for_each(|it| it.said = Some((*outcome, now)));
            if let Some(record) = self.records.get_mut(&(lock.partition, lock.offset)) {
                record.was_rejected |= *outcome == Outcome::Reject;
            }
        }
    }

    /// Notes the answer to an acknowledgement, whose request has taken this time.
    pub(super) fn note_answer(&mut self, lock: Lock, outcome: Outcome, error: i16, time: Range<Duration>) {
        tracing::debug!(?lock, ?outcome, error, ?time, "an acknowledgement is answered");
        self.counts.accepted += u64::from(outcome == Outcome::Accept && error == 0);
        let renewed_until = time.start + self.plan.lock - TICK;
        let Some(delivery) = self.delivery(lock) else { return };
        match (outcome, error) {
            // An offset below the group's start is answered without an error, even if its lock had run out.
            (Outcome::Renew, 0) if time.end < delivery.held_until => delivery.held_until = renewed_until,
            (Outcome::Renew, _) => {}
            (_, 0) => delivery.confirmed_at = Some(time.end),
            (_, INVALID_RECORD_STATE) => delivery.said = None,
            _ => {}
        }
    }

    pub(super) fn note_letter(&mut self, letter: &Record) {
        let text = |name: &str| &letter.headers[&format!("__dlq.errors.{name}")];
        let number = |name| text(name).parse::<i64>().expect("a number");
        let place = (number("partition") as i32, number("offset"));
        let record = self.records.entry(place).or_default();
        let has_cause = match text("message").contains("rejected") {
            true => record.was_rejected,
            false => number("delivery.count") == i64::from(self.plan.deliveries_max),
        };
        assert!(has_cause, "{place:?} has the letter {letter:?} after {record:?}");
        record.has_letter = true;
        self.counts.letters += 1;
    }

    /// Each known record with its key, and whether a member has accepted or rejected it.
    pub(super) fn outcomes(&self) -> impl Iterator<Item = (Place, Option<&[u8]>, bool)> {
        let is_final = |it: &Delivery| matches!(it.said, Some((Outcome::Accept | Outcome::Reject, _)));
        self.records
            .iter()
            .map(move |(place, it)| (*place, it.key.as_deref(), it.deliveries.iter().any(is_final)))
    }

    /// Whether the record may have been finished at this time.
    fn may_have_ended(&self, record: &RecordHistory, at: Duration) -> bool {
        let has_said = |wanted| {
            record
                .deliveries
                .iter()
                .filter_map(|it| it.said)
                .any(|(outcome, when)| outcome == wanted && when <= at)
        };
        let lost_since = |since| self.lost_fetches.iter().filter(|at| **at >= since).count();
        let is_used_up =
            |count: i16, since| count as usize + lost_since(since) >= self.plan.deliveries_max as usize;
        has_said(Outcome::Accept)
            || record.removal_asked_at.is_some_and(|when| when <= at)
            || match self.plan.has_letters {
                true => record.has_letter,
                false if record.deliveries.is_empty() => is_used_up(0, Duration::ZERO),
                false => {
                    has_said(Outcome::Reject)
                        || record.deliveries.iter().any(|it| is_used_up(it.count, it.fetch.sent_at))
                }
            }
    }

    /// Checks a round after which the group has no lag.
    pub(super) fn check_at_end(&self) {
        let mut by_key: SortedMap<_, Vec<(Place, &RecordHistory)>> = SortedMap::new();
        for (place, record) in &self.records {
            record
                .key
                .iter()
                .for_each(|key| by_key.entry((place.0, key)).or_default().push((*place, record)));
        }
        // Each replica deletes and compacts at its own time, so a record that is still there may have been absent.
        let is_due = |place: Place, record: &RecordHistory| {
            let Partition { start, deleted, .. } = self.partitions[place.0 as usize];
            let last = record.key.as_ref().and_then(|key| by_key[&(place.0, key)].last());
            place.1 >= start.max(deleted) && !(self.plan.is_compacted && last.is_none_or(|it| it.0 != place))
        };
        for (place, record) in self.records.iter().filter(|(place, record)| is_due(**place, record)) {
            assert!(self.may_have_ended(record, Duration::MAX), "{place:?} is lost: {record:#?}");
        }
        let is_unanswered = |it: &RecordHistory| {
            let is_accepted = it.deliveries.iter().any(|it| matches!(it.said, Some((Outcome::Accept, _))));
            !(is_accepted || it.was_rejected || it.has_letter || it.removal_asked_at.is_some())
        };
        let failed = self.records.iter().filter(|(place, it)| is_due(**place, it) && is_unanswered(it));
        let failed = Vec::from_iter(failed.map(|(place, _)| place));
        assert!(failed.len() as i64 <= self.parked, "only {} of {failed:?} are parked", self.parked);
        for records in by_key.values().filter(|_| self.plan.is_ordered) {
            let mut first_later = Duration::MAX;
            for (place, record) in records.iter().rev() {
                let has_ended = !is_due(*place, record) || self.may_have_ended(record, first_later);
                let is_late = record.deliveries.iter().any(|it| it.fetch.sent_at >= first_later);
                assert!(has_ended && !is_late, "{place:?} is overtaken at {first_later:?}: {record:#?}");
                first_later =
                    record.deliveries.iter().map(|it| it.fetch.answered_at).fold(first_later, Ord::min);
            }
            self.check_locks(records);
        }
    }

    /// Checks that no two members have held records of one key at the same time. A deletion or a removal ends a lock.
    fn check_locks(&self, records: &[(Place, &RecordHistory)]) {
        let kept = records
            .iter()
            .filter(|(place, it)| place.1 >= self.deleted(place.0) && it.removal_asked_at.is_none());
        let mut locks: Vec<_> =
            kept.flat_map(|(place, it)| it.deliveries.iter().map(move |it| (place, it))).collect();
        locks.retain(|(_, it)| it.fetch.answered_at < it.held_until);
        locks.order_by_key(|(_, it)| it.fetch.answered_at);
        for pair in locks.windows(2) {
            assert!(pair[0].1.held_until <= pair[1].1.fetch.answered_at, "a key is held twice: {pair:#?}");
        }
    }
}
