//! The stored form of a share partition. It has three kinds of chunks, whose numbers are unsigned varints unless said.
//!
//! | number | content |
//! |---|---|
//! | n, from 0 on | The unfinished records among the 1,024 offsets from n × 1,024 on, as runs. A run has the number of offsets since the previous run, its length, a kind (1 byte), and the number of deliveries that have ended (1 byte). A held run also has its `MemberKey` (8 bytes). |
//! | -1 - n | The due times of these records: a base time (8 bytes, in ms since the epoch), and runs with their gap, their length and their time after the base. `FAR` stands for a time that only the record's header has. They are a chunk of their own, so that an acknowledgement doesn't write them again. |
//! | `NOTES` | Whether all due times are stored (1 byte), and the leader epochs of the last records (4 and 8 bytes each). |
//!
//! Locks are stored only with order by key, where a new leader must not give a key to a second member.

use super::epochs::{EpochStart, LogEpochs};
use super::holders::{Holder, Holders, MemberKey};
use super::unfinished::{
    CHUNK_OFFSETS, NO_TIME, Phase, State, Unfinished, chunk_of, count, offsets_of, overlap,
};
use super::{LogBounds, SharePartition};
use crate::ShareSettings;
use crate::call::{Chunk, LoadedState, NOT_STARTED, StateEpoch, StateWrite};
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Now, Offset, SortedMap, SortedSet};
use ringlog_wire::{DecodeError, Reader, Writer};
use std::ops::Range;

/// The number of the chunk that is about the whole state. It is written after the chunks that it speaks of.
const NOTES: i64 = i64::MAX;

const WAITING: i8 = 0;
const HELD: i8 = 1;
const EXHAUSTED: i8 = 2;
const REJECTED: i8 = 3;

/// A due time that is 49 days or more after the first of its chunk, or `NO_TIME`.
const FAR: u32 = u32::MAX;

/// What is stored about a record: its kind, its ended deliveries, and its holder.
pub(super) fn stored_form(state: State, stores_locks: bool) -> (i8, u8, u16) {
    match state.phase {
        Phase::Acquired if stores_locks => (HELD, state.deliveries.saturating_sub(1), state.holder),
        Phase::Acquired => (WAITING, state.deliveries.saturating_sub(1), 0),
        Phase::Dead => (if state.value == 1 { REJECTED } else { EXHAUSTED }, state.deliveries, 0),
        Phase::Parked => (EXHAUSTED, state.deliveries, 0),
        Phase::Available | Phase::Delayed | Phase::Blocked | Phase::Unscanned => {
            (WAITING, state.deliveries, 0)
        }
    }
}

/// How the state in memory differs from the stored state.
#[derive(Debug, Default)]
pub(super) struct Storing {
    epoch: StateEpoch,
    /// Rises with each change that has to be stored.
    pub(super) version: i64,
    durable: i64,
    /// The coordinator has refused the write that is in progress.
    is_stalled: bool,
    /// The version and the `end` of the last write that has begun.
    written: (i64, Offset),
    pub(super) changed_chunks: SortedSet<i64>,
    /// The chunks with new due times, and those that have due times in the stored state.
    pub(super) changed_times: SortedSet<i64>,
    stored_times: SortedSet<i64>,
}

impl Storing {
    pub(super) fn rewrite_times(&mut self) {
        self.changed_times.extend(&self.stored_times);
        self.version += 1;
    }
}

/// Reads the gap and the length of a run that lies within `rest`, and moves `rest` behind it.
fn read_run(reader: &mut Reader, rest: &mut Range<Offset>) -> Result<Range<Offset>, DecodeError> {
    let (gap, len) = (i64::from(reader.uvarint()?), i64::from(reader.uvarint()?));
    if len == 0 || gap + len > rest.end - rest.start {
        return Err(DecodeError::Value);
    }
    rest.start += gap + len;
    Ok(rest.start - len..rest.start)
}

/// Writes runs of one chunk. Neighbours with the same `T` become one run.
fn write_runs<T: Copy + PartialEq>(
    writer: &mut Writer,
    chunk: i64,
    runs: impl Iterator<Item = (Range<Offset>, T)>,
    write: impl Fn(&mut Writer, T),
) {
    let (mut runs, mut at) = (runs.peekable(), offsets_of(chunk).start);
    while let Some((mut offsets, form)) = runs.next() {
        while let Some((next, _)) = runs.next_if(|(next, same)| next.start == offsets.end && *same == form) {
            offsets.end = next.end;
        }
        writer.uvarint(count(&(at..offsets.start)) as u32);
        writer.uvarint(count(&offsets) as u32);
        write(writer, form);
        at = offsets.end;
    }
}

fn offsets_of_stored(chunk: i64) -> Result<Range<Offset>, DecodeError> {
    (0..Offset::MAX / CHUNK_OFFSETS).contains(&chunk).then(|| offsets_of(chunk)).ok_or(DecodeError::Value)
}

fn decode_runs(
    (chunk, bytes): &Chunk,
    (lock_end_ms, has_letters): (u64, bool),
    holders: &mut Holders,
) -> Result<Vec<(Range<Offset>, State)>, DecodeError> {
    let (mut reader, mut rest, mut runs) =
        (Reader::new(bytes.clone()), offsets_of_stored(*chunk)?, Vec::new());
    while reader.remaining() > 0 {
        let offsets = read_run(&mut reader, &mut rest)?;
        let (kind, deliveries) = (reader.i8()?, reader.i8()?.cast_unsigned());
        let waiting =
            State { deliveries, value: if deliveries > 0 { count(&offsets) } else { 0 }, ..State::NEW };
        let state = match kind {
            WAITING => waiting,
            HELD => {
                let holder = Holder { member: MemberKey(reader.i64()?.cast_unsigned()), is_inherited: true };
                let held = |holder| State {
                    holder,
                    deliveries: deliveries.saturating_add(1),
                    ..waiting.to(Phase::Acquired, lock_end_ms)
                };
                holders.number_for(holder, |_| false).map_or(waiting, held)
            }
            EXHAUSTED if !has_letters => waiting.to(Phase::Parked, 0),
            EXHAUSTED | REJECTED => waiting.to(Phase::Dead, (kind == REJECTED).into()),
            _ => return Err(DecodeError::Value),
        };
        runs.push((offsets, state));
    }
    Ok(runs)
}

/// Whether all due times are stored, and the epochs of the last records.
fn decode_notes(bytes: &Bytes) -> Result<(bool, Vec<EpochStart>), DecodeError> {
    let mut reader = Reader::new(bytes.clone());
    let (has_times, count) = (reader.bool()?, reader.uvarint()?);
    let epochs = (0..count).map(|_| Ok((LeaderEpoch(reader.i32()?), reader.i64()?)));
    Ok((has_times, epochs.collect::<Result<_, _>>()?))
}

impl SharePartition {
    /// Restores a share partition. A state that hasn't started begins at `reset_to`. Also returns the delivered offsets
    /// whose records the log has lost. The group gets the records that take their place.
    ///
    /// The caller must store the first write before it serves members.
    ///
    /// # Errors
    /// A chunk is malformed, or the state ends at a negative offset.
    pub fn load(
        now: Now,
        settings: ShareSettings,
        state: &LoadedState,
        reset_to: Offset,
        epochs: LogEpochs,
    ) -> Result<(Self, Range<Offset>), DecodeError> {
        if state.end < NOT_STARTED || !state.chunks.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(DecodeError::Value);
        }
        let notes = state.chunks.last().filter(|(number, _)| *number == NOTES);
        let (has_times, stored_epochs) =
            notes.map_or(Ok(Default::default()), |(_, bytes)| decode_notes(bytes))?;
        let stored_end = if state.end == NOT_STARTED { reset_to } else { state.end };
        let end = epochs.common_end(&stored_epochs, stored_end).min(stored_end);
        let (mut holders, mut unfinished) = (Holders::default(), Unfinished::default());
        for chunk in state.chunks.iter().filter(|(number, _)| (0..NOTES).contains(number)) {
            let rules = (now.mono_ms + settings.lock_ms, settings.dead_letter_topic.is_some());
            let mut runs = decode_runs(chunk, rules, &mut holders)?;
            // A crash may have stored the chunks of a write without its end.
            runs.iter_mut().for_each(|(offsets, _)| *offsets = overlap(offsets, &(0..end)));
            unfinished.extend(&runs);
        }
        let is_news = notes.is_none() || end != state.end || has_times && !settings.has_delays;
        let written = (0, end.max(0));
        let mut partition = SharePartition {
            has_times: has_times && settings.has_delays,
            settings,
            log: LogBounds::default(),
            end,
            unfinished,
            holders,
            revoked: SortedMap::new(),
            scanned: 0,
            release_end: 0,
            keys: super::KeyOrder::default(),
            epochs,
            storing: Storing { epoch: state.epoch, version: is_news.into(), written, ..Storing::default() },
            pool_room: 0,
            has_members: false,
            is_changed: true,
            record_bytes: 0,
            counts: super::ShareCounts::default(),
        };
        state
            .chunks
            .iter()
            .filter(|(number, _)| *number < 0)
            .try_for_each(|chunk| partition.load_times(now, chunk))?;
        partition.forget_keys(now.mono_ms);
        partition.follow_letter_topic();
        Ok((partition, end..stored_end))
    }

    fn load_times(&mut self, now: Now, (number, bytes): &Chunk) -> Result<(), DecodeError> {
        let (chunk, mut reader) = (-1 - number, Reader::new(bytes.clone()));
        let (mut rest, base_ms) = (offsets_of_stored(chunk)?, reader.i64()?);
        let (mut ranges, mut delays) = (Vec::new(), Vec::new());
        while reader.remaining() > 0 {
            ranges.push(read_run(&mut reader, &mut rest)?);
            let after_ms = reader.uvarint()?;
            let delay_ms = base_ms.saturating_add(after_ms.into()).saturating_sub(now.wall_ms);
            delays.push(if after_ms == FAR { i64::MAX } else { delay_ms });
        }
        let has_delays = self.settings.has_delays;
        self.unfinished.update(&ranges, &mut |index, _, state| {
            let waits =
                state.phase == Phase::Available && delays[index] > 0 && (has_delays || state.deliveries > 0);
            // The two clocks are rounded separately, which must not make the record early.
            Some(if waits {
                state.to(Phase::Delayed, NO_TIME.min(now.mono_ms + delays[index].unsigned_abs() + 1))
            } else {
                state
            })
        });
        self.storing.stored_times.insert(chunk);
        // Other records may get the offsets from the end on.
        if rest.start > self.end || !has_delays {
            self.storing.changed_times.insert(chunk);
            self.storing.version = 1;
        }
        Ok(())
    }

    /// The version that has all changes so far.
    #[must_use]
    pub fn version(&self) -> i64 {
        self.storing.version
    }

    #[must_use]
    pub fn is_durable(&self, version: i64) -> bool {
        self.storing.durable >= version
    }

    /// Takes the changes since the last write. The caller must repeat the write until it succeeds, and then call
    /// `end_write`.
    pub fn begin_write(&mut self, now: Now) -> Option<StateWrite> {
        let Storing { epoch, version, written: (written, written_end), .. } = self.storing;
        if version == written {
            return None;
        }
        let (replaces_from, mut changed) =
            (chunk_of(written_end), std::mem::take(&mut self.storing.changed_chunks));
        let mut timed = std::mem::take(&mut self.storing.changed_times);
        let is_over = |chunk: &&i64| self.due_times(**chunk).next().is_none();
        timed.extend(changed.intersection(&self.storing.stored_times).filter(is_over));
        let mut chunks = Vec::new();
        for chunk in timed.into_iter().rev() {
            let (bytes, stored) = (self.encode_times(now, chunk), &mut self.storing.stored_times);
            _ = if bytes.is_empty() { stored.remove(&chunk) } else { stored.insert(chunk) };
            chunks.push((-1 - chunk, bytes));
        }
        changed.retain(|chunk| *chunk < replaces_from);
        let numbers = changed.into_iter().chain(self.unfinished.chunks_from(replaces_from));
        chunks.extend(numbers.map(|chunk| (chunk, self.encode_runs(chunk))));
        chunks.push((NOTES, self.encode_notes()));
        self.storing.written = (version, self.end);
        Some(StateWrite { epoch, version, start: self.start(), end: self.end, replaces_from, chunks })
    }

    /// Notes that the write in progress has to be repeated.
    pub fn stall_write(&mut self) {
        self.storing.is_stalled = true;
    }

    /// Whether new locks would have to be stored, and can't be at present.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.settings.is_ordered && self.storing.is_stalled
    }

    pub fn end_write(&mut self, now_ms: u64) {
        self.is_changed |= std::mem::take(&mut self.storing.is_stalled);
        self.storing.durable = self.storing.written.0;
        self.unblock(now_ms, self.storing.durable);
    }

    fn encode_runs(&self, chunk: i64) -> Bytes {
        let stored = |(offsets, state)| (offsets, stored_form(state, self.settings.is_ordered));
        let (runs, mut writer) = (self.unfinished.with_parked(offsets_of(chunk)).map(stored), Writer::new());
        write_runs(&mut writer, chunk, runs, |writer, (kind, deliveries, holder)| {
            writer.i8(kind);
            writer.i8(deliveries.cast_signed());
            if kind == HELD {
                writer.i64(self.holders.holder(holder).member.0.cast_signed());
            }
        });
        writer.into_pieces().concat().into()
    }

    fn due_times(&self, chunk: i64) -> impl Iterator<Item = (Range<Offset>, u64)> {
        self.unfinished
            .within(offsets_of(chunk))
            .filter_map(|(offsets, state)| Some((offsets, state.due_ms()?)))
    }

    fn encode_times(&self, now: Now, chunk: i64) -> Bytes {
        let Some(first_ms) = self.due_times(chunk).map(|(_, due_ms)| due_ms.max(now.mono_ms)).min() else {
            return Bytes::new();
        };
        let first_ms = if first_ms == NO_TIME { now.mono_ms } else { first_ms };
        let mut writer = Writer::new();
        writer.i64(now.wall_ms.saturating_add_unsigned(first_ms - now.mono_ms));
        write_runs(&mut writer, chunk, self.due_times(chunk), |writer, due_ms| {
            let after_ms = u32::try_from(due_ms.saturating_sub(first_ms)).ok().filter(|_| due_ms < NO_TIME);
            writer.uvarint(after_ms.unwrap_or(FAR));
        });
        writer.into_pieces().concat().into()
    }

    fn encode_notes(&self) -> Bytes {
        // An administrator may set the offset beyond the log's end, where no record has an epoch yet.
        let is_in_log = self.end <= self.epochs.end.max(self.log.high_watermark);
        let (epochs, mut writer) = (if is_in_log { self.epochs.below(self.end) } else { &[] }, Writer::new());
        writer.bool(self.has_times);
        writer.uvarint(epochs.len() as u32);
        for (epoch, start) in epochs {
            writer.i32(epoch.0);
            writer.i64(*start);
        }
        writer.into_pieces().concat().into()
    }
}
