//! The stored form of a share partition.
//!
//! A chunk is a list of runs. Each has the number of offsets since the previous run and its length (unsigned varints), a
//! kind (one byte), and the number of deliveries that have ended (one byte). A held run also has its `MemberKey` (8 bytes).
//!
//! Locks are stored only with order by key, where a new leader must not give a key to a second member. Delays aren't
//! stored, so the pause after a release ends with a change of leader.

use super::members::{Holder, MemberKey, Members};
use super::unfinished::{CHUNK_OFFSETS, Phase, State, Unfinished, chunk_of, count, offsets_of, overlap};
use super::{LogBounds, SharePartition};
use crate::ShareSettings;
use crate::call::{Chunk, LoadedState, NOT_STARTED, StateEpoch, StateWrite};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_wire::{DecodeError, Reader, Writer};
use std::collections::BTreeSet;
use std::ops::Range;

const WAITING: i8 = 0;
const HELD: i8 = 1;
const EXHAUSTED: i8 = 2;
const REJECTED: i8 = 3;

/// What is stored about a record: its kind, its ended deliveries, and its holder.
pub(super) fn stored_form(state: State, stores_locks: bool) -> (i8, u8, u16) {
    match state.phase {
        Phase::Acquired if stores_locks => (HELD, state.deliveries.saturating_sub(1), state.holder),
        Phase::Acquired => (WAITING, state.deliveries.saturating_sub(1), 0),
        Phase::Dead => (if state.value == 1 { REJECTED } else { EXHAUSTED }, state.deliveries, 0),
        Phase::Available | Phase::Delayed | Phase::Blocked => (WAITING, state.deliveries, 0),
    }
}

/// How the state in memory differs from the stored state.
#[derive(Debug, Default)]
pub(super) struct Storing {
    epoch: StateEpoch,
    /// Rises with each change that has to be stored.
    pub(super) version: i64,
    durable: i64,
    /// The version and the `end` of the last write that has begun.
    written: (i64, Offset),
    pub(super) changed_chunks: BTreeSet<i64>,
}

fn decode(
    (chunk, bytes): &Chunk,
    lock_end_ms: u64,
    members: &mut Members,
    runs: &mut Vec<(Range<Offset>, State)>,
) -> Result<(), DecodeError> {
    let is_in_order = runs.last().is_none_or(|(last, _)| chunk_of(last.start) < *chunk);
    if !is_in_order || !(0..Offset::MAX / CHUNK_OFFSETS).contains(chunk) {
        return Err(DecodeError::Value);
    }
    let (mut reader, mut rest) = (Reader::new(bytes.clone()), offsets_of(*chunk));
    while reader.remaining() > 0 {
        let (gap, len) = (i64::from(reader.uvarint()?), i64::from(reader.uvarint()?));
        if len == 0 || gap + len > rest.end - rest.start {
            return Err(DecodeError::Value);
        }
        let offsets = rest.start + gap..rest.start + gap + len;
        rest.start = offsets.end;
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
                members.number_for(holder, |_| false).map_or(waiting, held)
            }
            EXHAUSTED | REJECTED => waiting.to(Phase::Dead, (kind == REJECTED).into()),
            _ => return Err(DecodeError::Value),
        };
        runs.push((offsets, state));
    }
    Ok(())
}

impl SharePartition {
    /// Restores a share partition. A state that hasn't started begins at `reset_to`.
    ///
    /// # Errors
    /// A chunk is malformed.
    pub fn load(
        now_ms: u64,
        settings: ShareSettings,
        state: &LoadedState,
        reset_to: Offset,
    ) -> Result<Self, DecodeError> {
        let (mut members, mut runs, mut unfinished) = (Members::default(), Vec::new(), Unfinished::default());
        state
            .chunks
            .iter()
            .try_for_each(|chunk| decode(chunk, now_ms + settings.lock_ms, &mut members, &mut runs))?;
        // A crash may have stored the chunks of a write without its end.
        runs.iter_mut().for_each(|(offsets, _)| *offsets = overlap(offsets, &(0..state.end)));
        unfinished.extend(&runs);
        let is_new = state.end == NOT_STARTED;
        let (version, written) = (is_new.into(), (0, state.end.max(0)));
        let mut partition = SharePartition {
            settings,
            log: LogBounds::default(),
            end: if is_new { reset_to } else { state.end },
            unfinished,
            members,
            scanned: 0,
            keys: super::KeyOrder::default(),
            storing: Storing { epoch: state.epoch, version, written, ..Storing::default() },
            may_grow: true,
            changes: 1,
            record_bytes: 0,
            counts: super::ShareCounts::default(),
        };
        partition.give_up_without_letters();
        Ok(partition)
    }

    #[must_use]
    pub fn epoch(&self) -> StateEpoch {
        self.storing.epoch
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
    pub fn begin_write(&mut self) -> Option<StateWrite> {
        let Storing { epoch, version, written: (written, written_end), .. } = self.storing;
        if version == written {
            return None;
        }
        let (replaces_from, mut changed) =
            (chunk_of(written_end), std::mem::take(&mut self.storing.changed_chunks));
        changed.split_off(&replaces_from);
        let numbers = changed.into_iter().chain(self.unfinished.chunks_from(replaces_from));
        let chunks = numbers.map(|chunk| (chunk, self.encode(chunk))).collect();
        self.storing.written = (version, self.end);
        Some(StateWrite { epoch, version, start: self.start(), end: self.end, replaces_from, chunks })
    }

    pub fn end_write(&mut self, now_ms: u64) {
        self.storing.durable = self.storing.written.0;
        self.unblock(now_ms, self.storing.durable);
    }

    fn encode(&self, chunk: i64) -> Bytes {
        let stored = |(offsets, state)| (offsets, stored_form(state, self.settings.is_ordered));
        let mut runs = self.unfinished.within(offsets_of(chunk)).map(stored).peekable();
        let (mut writer, mut at) = (Writer::new(), offsets_of(chunk).start);
        while let Some((mut offsets, form)) = runs.next() {
            while let Some((next, _)) =
                runs.next_if(|(next, same)| next.start == offsets.end && *same == form)
            {
                offsets.end = next.end;
            }
            let (kind, deliveries, holder) = form;
            writer.uvarint(count(&(at..offsets.start)) as u32);
            writer.uvarint(count(&offsets) as u32);
            writer.i8(kind);
            writer.i8(deliveries.cast_signed());
            if kind == HELD {
                writer.i64(self.members.holder(holder).member.0.cast_signed());
            }
            at = offsets.end;
        }
        writer.into_pieces().concat().into()
    }
}
