//! The state machine of one share partition: one partition, as one share group consumes it.
//!
//! | file | duty |
//! |---|---|
//! | `unfinished` | the records below `end` that aren't finished |
//! | `acquire` | which records a fetch gets |
//! | `acknowledge` | how locks end: acknowledgements, closed sessions and timeouts; dead letters |
//! | `classify`, `key_order` | order by key, and delays |
//! | `members` | who holds locks, and who waits |
//! | `store` | the stored form, and what has to be written |
//!
//! A change takes effect at once, and raises `version` if it has to be stored. The caller answers an acknowledgement when
//! that version is durable. Nothing is ever rolled back: a leader that can't write goes on trying until it is fenced.

mod acknowledge;
mod acquire;
mod classify;
mod key_order;
mod members;
mod store;
#[cfg(test)]
mod tests;
mod unfinished;

pub use acquire::{Acquired, Acquisition, BatchSpan, Demand};
pub use members::MemberKey;

use crate::ShareSettings;
use key_order::KeyOrder;
use members::Members;
use ringlog_base::{Offset, Origin};
use std::ops::Range;
use store::Storing;
use unfinished::{Change, Phase, Unfinished, chunk_of, count};

/// With this much memory, a partition takes in no further records until some are finished. It is enough for 1.4 million
/// delayed records.
const BYTES_MAX: usize = 24 << 20;

/// A partition may always use this much memory, so that a full pool stops no group.
const BYTES_MIN: usize = 16 << 10;

/// The offsets of the partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBounds {
    pub start: Offset,
    pub last_stable: Offset,
    pub high_watermark: Offset,
}

/// Numbers of records, since the state was loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareCounts {
    pub delivered: u64,
    /// The deliveries after a record's first.
    pub redelivered: u64,
    pub accepted: u64,
    /// Records that came back because their lock ran out.
    pub timed_out: u64,
    pub dead_letters: u64,
    /// Records that were rejected or have used up their deliveries, in a group without a dead letter topic.
    pub given_up: u64,
    /// Unfinished offsets that retention or DeleteRecords has removed.
    pub expired: u64,
}

/// How far a group has come in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareProgress {
    /// The first unfinished offset that the log still has.
    pub start: Offset,
    /// The unfinished offsets below the high watermark. Markers and holes count until a fetch has passed them.
    pub lag: u64,
    pub locks: u64,
    /// Records that wait for their time, as far as they were read.
    pub delayed: u64,
    /// Records that wait for an earlier record of their key, as far as they were read.
    pub blocked: u64,
    /// Records that wait for their dead letters.
    pub dead: u64,
    /// Whether the limit on memory keeps further records out.
    pub is_full: bool,
}

/// One share partition, on its leader.
#[derive(Debug)]
pub struct SharePartition {
    settings: ShareSettings,
    log: LogBounds,
    /// No record from here on was ever delivered.
    end: Offset,
    unfinished: Unfinished,
    members: Members,
    /// With order by key or delays, the offset up to which the records were scanned. No later record is delivered.
    scanned: Offset,
    keys: KeyOrder,
    storing: Storing,
    /// Whether the memory pool has room for further records.
    may_grow: bool,
    /// Counts the events after which a fetch that got nothing may get something.
    changes: u64,
    /// The average size of the records that were read last.
    record_bytes: usize,
    counts: ShareCounts,
}

impl SharePartition {
    #[must_use]
    pub fn settings(&self) -> &ShareSettings {
        &self.settings
    }

    pub fn set_settings(&mut self, settings: ShareSettings) {
        let before = std::mem::replace(&mut self.settings, settings);
        let now = &self.settings;
        if (before.is_ordered, before.has_delays) != (now.is_ordered, now.has_delays) {
            self.scan_again();
        }
        self.give_up_without_letters();
        self.changes += 1;
    }

    /// Follows the log. Records below its start are finished, whatever their state.
    pub fn set_log(&mut self, log: LogBounds) {
        self.changes += u64::from(log != std::mem::replace(&mut self.log, log));
        if log.start > self.start() {
            let before = self.unfinished.total();
            self.change(std::slice::from_ref(&(0..log.start)), &mut |_, _, _| None);
            self.counts.expired += before - self.unfinished.total() + count(&(self.end..log.start));
            self.end = self.end.max(log.start);
            self.storing.version += 1;
        }
    }

    pub fn set_may_grow(&mut self, may_grow: bool) {
        self.changes += u64::from(may_grow != std::mem::replace(&mut self.may_grow, may_grow));
    }

    /// Approximate memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.unfinished.bytes() + self.keys.bytes()
    }

    fn is_full(&self) -> bool {
        self.bytes() >= if self.may_grow { BYTES_MAX } else { BYTES_MIN }
    }

    /// The first unfinished offset.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.unfinished.within(0..self.end).next().map_or(self.end, |(offsets, _)| offsets.start)
    }

    /// The offset up to which the group may read.
    #[must_use]
    pub fn visible_end(&self) -> Offset {
        if self.settings.read_committed { self.log.last_stable } else { self.log.high_watermark }
    }

    #[must_use]
    pub fn progress(&self) -> ShareProgress {
        let in_phase = |phase| self.unfinished.count(phase);
        ShareProgress {
            start: self.start(),
            lag: self.unfinished.total() + count(&(self.end..self.log.high_watermark)),
            locks: in_phase(Phase::Acquired),
            delayed: in_phase(Phase::Delayed),
            blocked: in_phase(Phase::Blocked),
            dead: in_phase(Phase::Dead),
            is_full: self.is_full() || self.has_too_many_blocked(),
        }
    }

    #[must_use]
    pub fn counts(&self) -> ShareCounts {
        self.counts
    }

    /// Whether members wait for records or hold some.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.members.is_anyone_waiting() || self.unfinished.count(Phase::Acquired) > 0
    }

    /// Lets a fetch that got nothing wait. `next_to_wake` returns it when another attempt may succeed.
    pub fn wait(&mut self, acquisition: &Acquisition, fetch: Origin) {
        let seen = if acquisition.has_more_to_read() { 0 } else { self.changes };
        self.members.wait(acquisition.member(), fetch, seen, &self.unfinished);
    }

    pub fn stop_waiting(&mut self, member: MemberKey) {
        self.members.stop_waiting(member);
    }

    /// The waiting fetch that should try again now. Call this after every change.
    pub fn next_to_wake(&mut self) -> Option<Origin> {
        if self.supply() > 0 { self.members.wake_next(self.changes) } else { None }
    }

    /// All waiting fetches, for a partition that ends.
    pub fn wake_all(&mut self) -> Vec<Origin> {
        self.members.wake_all()
    }

    /// Changes unfinished records, and notes what has to be stored.
    fn change(&mut self, ranges: &[Range<Offset>], change: Change<'_>) {
        let SharePartition { unfinished, storing, keys, settings, .. } = self;
        let (version, mut is_changed) = (storing.version + 1, false);
        let stored = |state| store::stored_form(state, settings.is_ordered);
        unfinished.update(ranges, &mut |index, offsets, before| {
            let after = change(index, offsets.clone(), before);
            is_changed |= after != Some(before);
            if after.map(stored) != Some(stored(before)) {
                storing.version = version;
                storing.changed_chunks.insert(chunk_of(offsets.start));
            }
            if after.is_none() {
                keys.finish(version, offsets);
            }
            after
        });
        self.changes += u64::from(is_changed);
    }
}
