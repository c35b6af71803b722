//! The ledger of a share group: follows each record from its deliveries to its acceptance.

use ringlog_base::SortedMap;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Held,
    /// A member has accepted the record, but has no answer yet.
    Accepting,
    /// The acceptance has failed, and may or may not have taken effect.
    Uncertain,
    Accepted,
}

/// What members have received, and the faults among it.
#[derive(Default)]
pub struct DeliveryLedger {
    /// The states by partition and offset.
    states: Vec<Vec<State>>,
    /// The highest delivered offset of each key, by partition; empty if the order isn't checked.
    latest: Vec<SortedMap<Vec<u8>, usize>>,
    /// Records whose acceptance wasn't answered yet.
    pub unfinished: u64,
    /// Records whose acceptance has failed, and that didn't come again.
    pub uncertain: u64,
    pub deliveries: u64,
    /// Deliveries of records that weren't written, or whose acceptance was answered.
    pub duplicates: u64,
    /// Deliveries after that of a later record of the key.
    pub reordered: u64,
    /// Deliveries while a member held a record of the key.
    pub held_twice: u64,
}

impl DeliveryLedger {
    /// Expects the offsets from 0 to `ends` of each partition.
    #[must_use]
    pub fn new(ends: &[i64], is_ordered: bool) -> Self {
        DeliveryLedger {
            states: ends.iter().map(|end| vec![State::Waiting; *end as usize]).collect(),
            latest: ends.iter().filter(|_| is_ordered).map(|_| SortedMap::new()).collect(),
            unfinished: ends.iter().sum::<i64>().unsigned_abs(),
            ..DeliveryLedger::default()
        }
    }

    fn state(&mut self, partition: i32, offset: i64) -> Option<&mut State> {
        self.states.get_mut(partition as usize)?.get_mut(offset as usize)
    }

    pub fn deliver(&mut self, partition: i32, offset: i64, key: Option<&[u8]>) {
        self.deliveries += 1;
        let before = self.state(partition, offset).map_or(State::Accepted, |state| *state);
        if before == State::Accepted {
            self.duplicates += 1;
            return;
        }
        let (states, offset) = (&mut self.states[partition as usize], offset as usize);
        if let (Some(keys), Some(key)) = (self.latest.get_mut(partition as usize), key) {
            let latest = keys.entry(key.to_vec()).or_insert(offset);
            self.held_twice += u64::from(states[*latest] == State::Held);
            self.reordered += u64::from(offset < *latest);
            *latest = offset.max(*latest);
        }
        if before == State::Uncertain {
            self.uncertain -= 1;
            self.unfinished += 1;
        }
        states[offset] = State::Held;
    }

    /// A member has done its work on a record, and is about to accept or release it.
    pub fn decide(&mut self, partition: i32, offset: i64, accepts: bool) {
        if let Some(state @ (State::Held | State::Waiting)) = self.state(partition, offset) {
            *state = if accepts { State::Accepting } else { State::Waiting };
        }
    }

    /// An acceptance was answered, or has failed.
    pub fn answer(&mut self, partition: i32, offset: i64, is_confirmed: bool) {
        let Some(state) = self.state(partition, offset) else { return };
        match (*state, is_confirmed) {
            (State::Accepting, false) => {
                *state = State::Uncertain;
                self.uncertain += 1;
                self.unfinished -= 1;
            }
            (State::Accepted, _) | (_, false) => {}
            (State::Uncertain, true) => {
                *state = State::Accepted;
                self.uncertain -= 1;
            }
            (_, true) => {
                *state = State::Accepted;
                self.unfinished -= 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_counted_and_a_release_is_none() {
        let mut ledger = DeliveryLedger::new(&[4], true);
        let faults = |it: &DeliveryLedger| (it.duplicates, it.reordered, it.held_twice);
        for accepts in [false, true] {
            ledger.deliver(0, 0, Some(b"k"));
            ledger.decide(0, 0, accepts);
        }
        ledger.deliver(0, 2, Some(b"k"));
        ledger.answer(0, 0, true);
        assert_eq!((faults(&ledger), ledger.unfinished), ((0, 0, 0), 3));
        ledger.deliver(0, 3, Some(b"k"));
        assert_eq!(faults(&ledger), (0, 0, 1));
        ledger.decide(0, 3, true);
        ledger.deliver(0, 1, Some(b"k"));
        ledger.deliver(0, 0, Some(b"k"));
        assert_eq!(faults(&ledger), (1, 1, 1));
        ledger.answer(0, 3, false);
        assert_eq!((ledger.unfinished, ledger.uncertain), (2, 1));
        ledger.deliver(0, 3, Some(b"k"));
        assert_eq!((ledger.unfinished, ledger.uncertain, ledger.duplicates), (3, 0, 1));
    }
}
