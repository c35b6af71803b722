//! Order by key and delays. Both need a look into each record before it is delivered, so the leader scans ahead of the
//! members. Keys and times aren't stored: a new leader scans the unfinished records again.

use super::SharePartition;
use super::key_order::KeyOrder;
use super::unfinished::{Phase, State};
use crate::{DELAY_MS_MAX, Scanned};
use ringlog_base::{Now, Offset};
use std::ops::Range;

/// With this many records behind earlier records of their keys, the scan waits.
const BLOCKED_MAX: u64 = 100_000;

impl SharePartition {
    pub(super) fn needs_scans(&self) -> bool {
        self.settings.is_ordered || self.settings.has_delays
    }

    pub(super) fn has_too_many_blocked(&self) -> bool {
        self.unfinished.count(Phase::Blocked) >= BLOCKED_MAX
    }

    /// The offset from which records should be scanned now.
    #[must_use]
    pub fn next_scan(&self) -> Option<Offset> {
        let is_held = |at: Offset| self.unfinished.in_phase(Phase::Acquired, at..at + 1).next().is_some();
        if !self.needs_scans() || self.keys.unknown.is_some_and(is_held) {
            return None;
        }
        let loaded = self.unfinished.within(self.scanned..self.end).next().map(|(offsets, _)| offsets.start);
        let needs_more = || {
            self.unfinished.count(Phase::Available) < self.settings.locks_max
                && !self.is_full()
                && !self.has_too_many_blocked()
        };
        loaded.or_else(|| needs_more().then_some(self.end)).filter(|from| *from < self.visible_end())
    }

    /// The first held record that a scan hasn't found.
    fn first_unknown_key(&self, scan: &Scanned) -> Option<Offset> {
        let held = self.unfinished.in_phase(Phase::Acquired, self.scanned..scan.upto).flat_map(|(it, _)| it);
        let is_missing = |offset: &Offset| scan.records.binary_search_by_key(offset, |it| it.offset).is_err();
        held.take_while(|_| self.settings.is_ordered).find(is_missing)
    }

    /// Takes in the result of a scan. It is dropped if the state has moved on in a way that the scan doesn't cover.
    pub fn classify(&mut self, now: Now, scan: &Scanned) {
        let is_behind = self.unfinished.within(self.scanned..scan.from).next().is_some();
        if !self.needs_scans() || is_behind || scan.from > self.end {
            return;
        }
        self.keys.unknown = self.first_unknown_key(scan);
        let upto = self.keys.unknown.unwrap_or(scan.upto);
        let (mut ranges, mut states) = (Vec::new(), Vec::new());
        let (mut new, mut at) = (Vec::new(), scan.from.max(self.scanned));
        for record in scan.records.iter().filter(|record| (self.scanned..upto).contains(&record.offset)) {
            let offsets = record.offset..record.offset + 1;
            let is_new = record.offset >= self.end;
            if !is_new && self.unfinished.within(offsets.clone()).next().is_none() {
                continue;
            }
            let key = record.key.filter(|_| self.settings.is_ordered);
            let is_first = key.is_none_or(|key| self.keys.add(key, record.offset));
            let delay_ms = (record.deliver_at_ms - now.wall_ms).min(DELAY_MS_MAX);
            // The two clocks are rounded separately, which must not make the record early.
            let due_ms =
                (self.settings.has_delays && delay_ms > 0).then(|| now.mono_ms + delay_ms.unsigned_abs() + 1);
            let wait = match (is_first, due_ms) {
                (true, None) => None,
                (true, Some(due_ms)) => Some((Phase::Delayed, due_ms)),
                (false, _) => Some((Phase::Blocked, due_ms.unwrap_or(0))),
            };
            if is_new {
                new.push((offsets, wait.map_or(State::NEW, |(phase, value)| State::NEW.to(phase, value))));
            } else {
                ranges.extend([at..offsets.start, offsets]);
                states.extend([None, Some(wait)]);
                at = record.offset + 1;
            }
        }
        ranges.push(at..upto.max(at));
        states.push(None);
        self.change(&ranges, &mut |index, _, state| match (states[index], state.phase) {
            (_, Phase::Acquired | Phase::Dead) | (Some(None), _) => Some(state),
            (Some(Some((phase, value))), _) => Some(state.to(phase, value)),
            (None, _) => None,
        });
        self.unfinished.extend(&new);
        (self.scanned, self.end) = (self.scanned.max(upto), self.end.max(upto));
        self.changes += 1;
    }

    /// Lets the records go on whose predecessors are durably finished.
    pub(super) fn unblock(&mut self, now_ms: u64, durable: i64) {
        let first: Vec<Range<Offset>> = self.keys.settle(durable);
        self.change(&first, &mut |_, _, state| match state.phase {
            Phase::Blocked if state.value > now_ms => Some(state.to(Phase::Delayed, state.value)),
            Phase::Blocked => Some(state.to(Phase::Available, 0)),
            _ => Some(state),
        });
    }

    /// Forgets what scans have found, because the settings have changed.
    pub(super) fn scan_again(&mut self) {
        (self.scanned, self.keys) = (0, KeyOrder::default());
        self.change(std::slice::from_ref(&(0..self.end)), &mut |_, _, state| match state.phase {
            Phase::Blocked | Phase::Delayed => Some(state.to(Phase::Available, 0)),
            _ => Some(state),
        });
    }
}
