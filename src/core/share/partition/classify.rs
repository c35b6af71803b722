//! Order by key and delays. Both need a look into each record before it is delivered, so the leader scans ahead of the
//! members, as far as its memory allows. Due times are stored. Keys aren't: a new leader scans the unfinished records again.

use super::key_order::{self, KeyOrder};
use super::unfinished::{CHUNK_OFFSETS, NO_TIME, Phase, State, chunk_of, count};
use super::{BYTES_MIN, RUN_BYTES, SharePartition};
use crate::Scanned;
use crate::scan::ScannedRecord;
use ringlog_base::{Now, Offset};
use std::ops::Range;

/// With this many records behind earlier records of their keys, the scan waits.
const BLOCKED_MAX: u64 = 100_000;

/// The most records that are taken in before the shard serves other clients.
const RECORDS_PER_STEP_MAX: usize = 4096;

/// A scan begins only if it may take in this many records. Each finished record would otherwise cause a read.
const SCAN_RECORDS_MIN: usize = 64;

/// The most bytes that a scan reads at a time.
const SCAN_BYTES_MAX: usize = 256 << 10;

/// Due times are rounded up to a multiple of this. Records that become due together share a fetch and its acknowledgement.
const DUE_STEP_MS: u64 = 50;

impl SharePartition {
    pub(super) fn needs_scans(&self) -> bool {
        self.settings.is_ordered || self.settings.has_delays
    }

    /// The number of records that scans may take in now.
    pub(super) fn scan_room(&self) -> usize {
        // The runs of loaded records are there already, and must not keep out the keys without which none can finish.
        let is_loaded = self.unfinished.within(self.scanned..self.end).next().is_some();
        let bytes = self.room().max(if is_loaded { BYTES_MIN.saturating_sub(self.keys.bytes()) } else { 0 });
        let records =
            bytes / (RUN_BYTES + if self.settings.is_ordered { key_order::RECORD_BYTES } else { 0 });
        let is_blocked = self.unfinished.count(Phase::Blocked) >= BLOCKED_MAX;
        if is_blocked || records < SCAN_RECORDS_MIN { 0 } else { records }
    }

    /// The offset from which records should be scanned now, and how many bytes of them.
    #[must_use]
    pub fn next_scan(&self) -> Option<(Offset, usize)> {
        let is_releasing = !self.knows_times_upto(self.release_end);
        let is_wanted = self.needs_scans() && (self.has_members && !self.settings.is_paused || is_releasing);
        let is_held = |at: Offset| self.unfinished.in_phase(Phase::Acquired, at..at + 1).next().is_some();
        if !is_wanted || self.keys.unknown.is_some_and(is_held) || self.scan_room() == 0 {
            return None;
        }
        let Some((first, _)) = self.unfinished.within(self.scanned..self.end).next() else {
            let needs_more =
                is_releasing || self.unfinished.count(Phase::Available) < self.settings.locks_max;
            return (needs_more && self.end < self.visible_end()).then_some((self.end, SCAN_BYTES_MAX));
        };
        // Where few records are unfinished, only their batches are read.
        let near = self.unfinished.within(first.start..first.start.saturating_add(CHUNK_OFFSETS));
        let is_sparse = near.map(|(offsets, _)| count(&offsets)).sum::<u64>() < 32;
        (first.start < self.visible_end())
            .then_some((first.start, if is_sparse { 1 } else { SCAN_BYTES_MAX }))
    }

    /// Whether the headers of all records below an offset were read, as far as they can delay a record.
    pub(super) fn knows_times_upto(&self, end: Offset) -> bool {
        let are_known = self.has_times || self.unfinished.count(Phase::Unscanned) == 0;
        !self.settings.has_delays || end == 0 || self.end >= end && are_known
    }

    /// The first held record below `upto` that a scan hasn't found.
    fn first_unknown_key(&self, scan: &Scanned, upto: Offset) -> Option<Offset> {
        let held = self.unfinished.in_phase(Phase::Acquired, self.scanned..upto).flat_map(|(it, _)| it);
        let is_missing = |offset: &Offset| scan.records.binary_search_by_key(offset, |it| it.offset).is_err();
        held.take_while(|_| self.settings.is_ordered).find(is_missing)
    }

    /// Notes a record's key. Returns whether the record is blocked, and the time in its header if that lies ahead, or 0.
    fn take_in(&mut self, now: Now, record: &ScannedRecord, state: State) -> (bool, u64) {
        let key = record.key.filter(|_| self.settings.is_ordered);
        let is_blocked = key.is_some_and(|key| !self.keys.add(key, record.offset));
        let due_ms = record.deliver_at_ms;
        // A second look at the header would bring back a delay that an operator has ended.
        let is_known = self.has_times && record.offset < self.end && state.due_ms() != Some(NO_TIME);
        if !self.settings.has_delays || is_known || due_ms <= now.wall_ms {
            return (is_blocked, 0);
        }
        let delay_ms = due_ms.unsigned_abs().next_multiple_of(DUE_STEP_MS) - now.wall_ms.unsigned_abs();
        // The two clocks are rounded separately, which must not make the record early.
        (is_blocked, NO_TIME.min(now.mono_ms + delay_ms + 1))
    }

    /// Takes in the next records of a scan. Returns whether to call again. The scan is dropped if the state has moved on in
    /// a way that the scan doesn't cover.
    pub fn classify(&mut self, now: Now, scan: &Scanned) -> bool {
        let is_behind = self.unfinished.within(self.scanned..scan.from).next().is_some();
        let most = self.scan_room().min(RECORDS_PER_STEP_MAX);
        if !self.needs_scans() || is_behind || scan.from > self.end || most == 0 {
            return false;
        }
        let records = &scan.records[scan.records.partition_point(|record| record.offset < self.scanned)..];
        let upto = records.get(most).map_or(scan.upto, |record| record.offset);
        self.keys.unknown = self.first_unknown_key(scan, upto);
        let upto = self.keys.unknown.unwrap_or(upto);
        let classified = |state: State, (is_blocked, due_ms): (bool, u64)| {
            let blocked =
                state.to(Phase::Blocked, state.due_ms().filter(|it| *it != NO_TIME).unwrap_or(due_ms));
            if is_blocked { blocked } else { blocked.unblocked(now.mono_ms) }
        };
        let (mut ranges, mut found) = (Vec::new(), Vec::new());
        let (mut new, mut at) = (Vec::new(), scan.from.max(self.scanned));
        for record in records.iter().take_while(|record| record.offset < upto) {
            let offsets = record.offset..record.offset + 1;
            if record.offset >= self.end {
                new.push((offsets, classified(State::NEW, self.take_in(now, record, State::NEW))));
            } else if let Some(state) = self.state_of(record.offset) {
                ranges.extend([at..offsets.start, offsets]);
                found.extend([None, Some(self.take_in(now, record, state))]);
                at = record.offset + 1;
            }
        }
        ranges.push(at..upto.max(at));
        found.push(None);
        self.change(&ranges, &mut |index, _, state| match state.phase {
            Phase::Acquired | Phase::Dead | Phase::Parked => Some(state),
            _ => found[index].map(|found| classified(state, found)),
        });
        self.unfinished.extend(&new);
        (self.scanned, self.end, self.is_changed) = (self.scanned.max(upto), self.end.max(upto), true);
        let delayed = new.iter().filter(|(_, state)| state.due_ms().is_some());
        self.note_times(delayed.map(|(offsets, _)| chunk_of(offsets.start)));
        self.keys.unknown.is_none() && upto < scan.upto
    }

    fn state_of(&self, offset: Offset) -> Option<State> {
        self.unfinished.within(offset..offset + 1).next().map(|(_, state)| state)
    }

    /// Has new due times stored, so that a new leader needn't read their records.
    fn note_times(&mut self, chunks: impl Iterator<Item = i64>) {
        let has_times =
            self.has_times || self.settings.has_delays && self.unfinished.count(Phase::Unscanned) == 0;
        let mut chunks = chunks.peekable();
        if has_times != std::mem::replace(&mut self.has_times, has_times) || chunks.peek().is_some() {
            self.storing.version += 1;
            self.storing.changed_times.extend(chunks);
        }
    }

    /// Lets the records go on whose predecessors are durably finished.
    pub(super) fn unblock(&mut self, now_ms: u64, durable: i64) {
        let first: Vec<Range<Offset>> = self.keys.settle(durable);
        self.change(&first, &mut |_, _, state| {
            Some(if state.phase == Phase::Blocked { state.unblocked(now_ms) } else { state })
        });
    }

    /// Frees the memory of keys that no member needs.
    pub fn forget_unused_keys(&mut self, now_ms: u64) {
        if self.keys.bytes() > 0 && !self.has_members && !self.has_locks() && self.is_durable(self.version())
        {
            self.forget_keys(now_ms);
        }
    }

    /// Begins to scan the unfinished records anew, as far as the settings need that.
    pub(super) fn forget_keys(&mut self, now_ms: u64) {
        let lacks_time = || self.unfinished.within(0..self.end).any(|(_, it)| it.due_ms() == Some(NO_TIME));
        let is_unknown =
            self.settings.is_ordered || self.settings.has_delays && (!self.has_times || lacks_time());
        (self.scanned, self.keys) = (if is_unknown { 0 } else { self.end }, KeyOrder::default());
        self.change(std::slice::from_ref(&(0..self.end)), &mut |_, _, state| match state.phase {
            Phase::Available | Phase::Blocked if is_unknown => {
                Some(state.to(Phase::Unscanned, state.due_ms().unwrap_or(0)))
            }
            Phase::Blocked | Phase::Unscanned if !is_unknown => Some(state.unblocked(now_ms)),
            _ => Some(state),
        });
    }

    /// Forgets the due times of headers, because `share.delay` has changed. The pauses after releases stay.
    pub(super) fn forget_times(&mut self) {
        self.change(std::slice::from_ref(&(0..self.end)), &mut |_, _, state| {
            Some(if state.due_ms().is_some() && state.deliveries == 0 {
                state.to(Phase::Unscanned, 0)
            } else {
                state
            })
        });
        self.has_times = false;
        self.storing.rewrite_times();
    }
}
