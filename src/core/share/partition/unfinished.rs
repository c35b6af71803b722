//! The unfinished records of a share partition, as runs of offsets with the same state. Finished records take no memory,
//! so one slow record holds up no others.
//!
//! The runs are kept in chunks of 1,024 offsets. A chunk is rebuilt as a whole, and is also the unit that is stored.

use ringlog_base::{Offset, SortedMap, SortedSet};
use std::ops::Range;

pub(super) const CHUNK_OFFSETS: i64 = 1024;

/// Approximate memory of a chunk without its runs, including its entries in the indexes.
const CHUNK_BYTES: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// `State::value` is the number of records that came back together with this one.
    Available,
    /// `State::value` is the time at which the record becomes available.
    Delayed,
    /// An earlier record has the same key. `State::value` is as in `Delayed`, or 0.
    Blocked,
    /// The record's key or header has to be read again. `State::value` is as in `Blocked`.
    Unscanned,
    /// `State::value` is the time at which the lock ends.
    Acquired,
    /// The record waits for its dead letter. `State::value` is 1 if it was rejected.
    Dead,
    /// The record has used up its deliveries in a group without dead letters, and waits for an operator. For members, keys
    /// and the lag it is finished, as in Apache Kafka.
    Parked,
}

const PHASES: usize = 7;

/// The due time of a record whose header has no valid time, or has to be read again. It never comes.
pub(super) const NO_TIME: u64 = 1 << 62;

/// The state of an unfinished record. Times are milliseconds of the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(4))]
pub(super) struct State {
    pub(super) value: u64,
    /// The number of the member that has the lock; 0 in other phases.
    pub(super) holder: u16,
    /// How often the record was acquired.
    pub(super) deliveries: u8,
    pub(super) phase: Phase,
}

impl State {
    pub(super) const NEW: State = State { value: 0, holder: 0, deliveries: 0, phase: Phase::Available };

    /// The state of the same record in another phase.
    pub(super) fn to(self, phase: Phase, value: u64) -> State {
        State { value, holder: 0, deliveries: self.deliveries, phase }
    }

    /// The time before which the record isn't delivered, if it has one.
    pub(super) fn due_ms(self) -> Option<u64> {
        let is_waiting = matches!(self.phase, Phase::Delayed | Phase::Blocked | Phase::Unscanned);
        Some(self.value).filter(|due_ms| is_waiting && *due_ms > 0)
    }

    /// The state of a record that has no predecessor with its key.
    pub(super) fn unblocked(self, now_ms: u64) -> State {
        let due_ms = self.due_ms().filter(|due_ms| *due_ms > now_ms);
        due_ms.map_or(self.to(Phase::Available, 0), |due_ms| self.to(Phase::Delayed, due_ms))
    }

    /// When the state ends by itself.
    pub(super) fn deadline_ms(self) -> Option<u64> {
        matches!(self.phase, Phase::Delayed | Phase::Acquired).then_some(self.value)
    }
}

/// Offsets relative to their chunk. A million delayed records may be a million runs.
#[derive(Clone, Copy, Debug)]
struct Run {
    from: u16,
    to: u16,
    state: State,
}

const _: () = assert!(size_of::<Run>() == 16);

pub(super) fn chunk_of(offset: Offset) -> i64 {
    offset.div_euclid(CHUNK_OFFSETS)
}

pub(super) fn offsets_of(chunk: i64) -> Range<Offset> {
    chunk * CHUNK_OFFSETS..(chunk * CHUNK_OFFSETS).saturating_add(CHUNK_OFFSETS)
}

pub(super) fn count(offsets: &Range<Offset>) -> u64 {
    (offsets.end - offsets.start).max(0).unsigned_abs()
}

pub(super) fn overlap(a: &Range<Offset>, b: &Range<Offset>) -> Range<Offset> {
    a.start.max(b.start)..a.end.min(b.end)
}

impl Run {
    fn offsets(&self, chunk: i64) -> Range<Offset> {
        let base = chunk * CHUNK_OFFSETS;
        base + i64::from(self.from)..base + i64::from(self.to)
    }
}

/// Adds offsets of one chunk after its last run.
fn push(runs: &mut Vec<Run>, offsets: Range<Offset>, state: State) {
    if offsets.is_empty() {
        return;
    }
    let from = offsets.start.rem_euclid(CHUNK_OFFSETS) as u16;
    let to = from + count(&offsets) as u16;
    match runs.last_mut() {
        Some(last) if last.to == from && last.state == state => last.to = to,
        last => {
            assert!(last.is_none_or(|last| last.to <= from), "runs are sorted and disjoint");
            runs.push(Run { from, to, state });
        }
    }
}

/// Gets the index of a range, those of its records that have the same state, and that state. Returns their new state, or
/// `None` if they are finished.
pub(super) type Change<'a> = &'a mut dyn FnMut(usize, Range<Offset>, State) -> Option<State>;

#[derive(Debug, Default)]
pub(super) struct Unfinished {
    chunks: SortedMap<i64, Box<[Run]>>,
    /// The chunks that have records in each phase.
    by_phase: [SortedSet<i64>; PHASES],
    /// The earliest deadline of each chunk, with the chunk.
    deadlines: SortedSet<(u64, i64)>,
    records: [u64; PHASES],
    /// The number of locks of each holder.
    locks: Vec<u64>,
    runs: usize,
}

impl Unfinished {
    pub(super) fn count(&self, phase: Phase) -> u64 {
        self.records[phase as usize]
    }

    /// The number of records that aren't parked.
    pub(super) fn total(&self) -> u64 {
        self.records.iter().sum::<u64>() - self.count(Phase::Parked)
    }

    /// The first record that isn't parked.
    pub(super) fn first(&self) -> Option<Offset> {
        // Any number of chunks with only parked records may lie before it.
        let chunk = self.by_phase[..Phase::Parked as usize].iter().filter_map(SortedSet::first).min()?;
        let run = self.chunks[chunk].iter().find(|run| run.state.phase != Phase::Parked)?;
        Some(run.offsets(*chunk).start)
    }

    pub(super) fn locks_of(&self, holder: usize) -> u64 {
        self.locks.get(holder).copied().unwrap_or(0)
    }

    pub(super) fn bytes(&self) -> usize {
        self.runs * size_of::<Run>() + self.chunks.len() * CHUNK_BYTES
    }

    /// The numbers of the chunks from `first` on.
    pub(super) fn chunks_from(&self, first: i64) -> impl Iterator<Item = i64> {
        self.chunks.range(first..).map(|(chunk, _)| *chunk)
    }

    /// The offsets of the chunks that have a record in this phase.
    pub(super) fn chunks_with(&self, phase: Phase) -> Vec<Range<Offset>> {
        self.by_phase[phase as usize].iter().map(|chunk| offsets_of(*chunk)).collect()
    }

    /// The earliest deadline of each chunk, with the chunk's offsets, in the order of the deadlines.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = (u64, Range<Offset>)> {
        self.deadlines.iter().map(|(at_ms, chunk)| (*at_ms, offsets_of(*chunk)))
    }

    /// The records in a range that aren't parked, in order.
    pub(super) fn within(&self, offsets: Range<Offset>) -> impl Iterator<Item = (Range<Offset>, State)> {
        self.with_parked(offsets).filter(|(_, state)| state.phase != Phase::Parked)
    }

    /// All records in a range, in order.
    pub(super) fn with_parked(&self, offsets: Range<Offset>) -> impl Iterator<Item = (Range<Offset>, State)> {
        let last = chunk_of(offsets.end - 1);
        let chunks =
            self.chunks.range(chunk_of(offsets.start)..).take_while(move |(chunk, _)| **chunk <= last);
        chunks.flat_map(move |(chunk, runs)| Self::of_chunk(*chunk, runs, offsets.clone()))
    }

    /// The records in a range that are in a phase, in order.
    pub(super) fn in_phase(
        &self,
        phase: Phase,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = (Range<Offset>, State)> {
        let last = chunk_of(offsets.end - 1);
        let chunks =
            self.by_phase[phase as usize].range(chunk_of(offsets.start)..).take_while(move |it| **it <= last);
        let runs = chunks.flat_map(move |chunk| Self::of_chunk(*chunk, &self.chunks[chunk], offsets.clone()));
        runs.filter(move |(_, state)| state.phase == phase)
    }

    fn of_chunk(
        chunk: i64,
        runs: &[Run],
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = (Range<Offset>, State)> {
        let first = runs.partition_point(|run| run.offsets(chunk).end <= offsets.start);
        let clipped =
            runs[first..].iter().map(move |run| (overlap(&run.offsets(chunk), &offsets), run.state));
        clipped.take_while(|(offsets, _)| !offsets.is_empty())
    }

    /// Adds records after all others. The ranges must be sorted.
    pub(super) fn extend(&mut self, new: &[(Range<Offset>, State)]) {
        let mut open: Option<(i64, Vec<Run>)> = None;
        for (offsets, state) in new.iter().filter(|(offsets, _)| !offsets.is_empty()) {
            for chunk in chunk_of(offsets.start)..=chunk_of(offsets.end - 1) {
                if let Some((before, runs)) = open.take_if(|(open, _)| *open != chunk) {
                    self.put(before, runs);
                }
                let (_, runs) = open.get_or_insert_with(|| (chunk, self.take(chunk).into_vec()));
                push(runs, overlap(offsets, &offsets_of(chunk)), *state);
            }
        }
        open.into_iter().for_each(|(chunk, runs)| self.put(chunk, runs));
    }

    /// Changes the unfinished records in sorted, disjoint ranges.
    pub(super) fn update(&mut self, ranges: &[Range<Offset>], change: Change<'_>) {
        let (mut index, mut next_chunk) = (0, i64::MIN);
        while let Some(range) = ranges.get(index) {
            let found = self.chunks_from(chunk_of(range.start).max(next_chunk)).next();
            let Some(chunk) = found.filter(|chunk| offsets_of(*chunk).start < range.end) else {
                index += 1;
                continue;
            };
            let old = self.take(chunk);
            let mut runs = Vec::with_capacity(old.len() + 2);
            for run in &old {
                let mut rest = run.offsets(chunk);
                while let Some(range) = ranges.get(index).filter(|range| range.start < rest.end) {
                    let changed = overlap(range, &rest);
                    if !changed.is_empty() {
                        push(&mut runs, rest.start..changed.start, run.state);
                        rest.start = changed.end;
                        change(index, changed.clone(), run.state).inspect(|it| push(&mut runs, changed, *it));
                    }
                    if range.end > rest.end {
                        break;
                    }
                    index += 1;
                }
                push(&mut runs, rest, run.state);
            }
            self.put(chunk, runs);
            next_chunk = chunk + 1;
        }
    }

    fn take(&mut self, chunk: i64) -> Box<[Run]> {
        let runs = self.chunks.remove(&chunk).unwrap_or_default();
        self.index(chunk, &runs, false);
        runs
    }

    fn put(&mut self, chunk: i64, runs: Vec<Run>) {
        if !runs.is_empty() {
            self.index(chunk, &runs, true);
            self.chunks.insert(chunk, runs.as_slice().into());
        }
    }

    /// Adds a chunk to the counts and indexes, or removes it from them.
    fn index(&mut self, chunk: i64, runs: &[Run], adds: bool) {
        let apply = |sum: &mut u64, part: u64| *sum = if adds { *sum + part } else { *sum - part };
        let (mut records, mut deadline) = ([0; PHASES], None::<u64>);
        for Run { from, to, state } in runs {
            records[state.phase as usize] += u64::from(to - from);
            deadline = deadline.into_iter().chain(state.deadline_ms()).min();
            if state.phase == Phase::Acquired {
                let holder = usize::from(state.holder);
                self.locks.resize(self.locks.len().max(holder + 1), 0);
                apply(&mut self.locks[holder], u64::from(to - from));
            }
        }
        for (phase, records) in records.into_iter().enumerate().filter(|(_, records)| *records > 0) {
            apply(&mut self.records[phase], records);
            _ = if adds { self.by_phase[phase].insert(chunk) } else { self.by_phase[phase].remove(&chunk) };
        }
        if let Some(entry) = deadline.map(|at_ms| (at_ms, chunk)) {
            _ = if adds { self.deadlines.insert(entry) } else { self.deadlines.remove(&entry) };
        }
        self.runs = if adds { self.runs + runs.len() } else { self.runs - runs.len() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::random::Random;

    #[test]
    fn runs_behave_like_a_map_of_offsets() {
        let (mut random, mut unfinished, mut model) =
            (Random::new(3), Unfinished::default(), SortedMap::new());
        let mut below = |bound: u64| random.below(bound).cast_signed();
        let phases = [Phase::Available, Phase::Delayed, Phase::Acquired, Phase::Dead];
        let mut end: Offset = 0;
        for round in 0..120 {
            let state = State::NEW.to(phases[round % 4], round as u64 % 3);
            let mut at = if round % 5 == 0 { end } else { below(end.unsigned_abs() + 1) };
            let mut next = |_| {
                let start = at + below(300) * below(2);
                at = start + below(200);
                start..at
            };
            let ranges: Vec<_> = (0..4).map(&mut next).collect();
            let offsets = || ranges.iter().cloned().flatten();
            if round % 5 == 0 {
                unfinished.extend(&ranges.iter().map(|range| (range.clone(), state)).collect::<Vec<_>>());
                model.extend(offsets().map(|offset| (offset, state)));
                end = at;
            } else {
                let new = (round % 3 != 0).then_some(state);
                unfinished.update(&ranges, &mut |index, part, _| {
                    new.filter(|_| overlap(&ranges[index], &part) == part)
                });
                for offset in offsets() {
                    model.remove(&offset).and(new).inspect(|new| _ = model.insert(offset, *new));
                }
            }
            let dead =
                model.range(at / 2..).filter(|(_, it)| it.phase == Phase::Dead).map(|(offset, _)| *offset);
            assert!(dead.eq(unfinished.in_phase(Phase::Dead, at / 2..end).flat_map(|(range, _)| range)));
            assert_eq!(unfinished.total(), model.len() as u64);
        }
        let all =
            unfinished.within(0..end).flat_map(|(range, state)| range.map(move |offset| (offset, state)));
        assert!(all.eq(model));
    }
}
