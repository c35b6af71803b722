//! The state machine of one share partition: one partition, as one share group consumes it.
//!
//! | file | duty |
//! |---|---|
//! | `unfinished` | the records below `end` that aren't finished |
//! | `acquire` | which records a fetch gets |
//! | `acknowledge` | how locks end: acknowledgements, closed sessions and timeouts; dead letters |
//! | `intervene` | what operators do to chosen records, and the locks of members that have left |
//! | `classify`, `key_order` | order by key, and delays |
//! | `holders` | who holds locks |
//! | `persistence` | the stored form, and what has to be written |
//! | `epochs` | whether the log still has the records that the state is about |
//! | `report` | what operators see |
//!
//! A change takes effect at once, and raises `version` if it has to be stored. The caller answers an acknowledgement when
//! that version is durable. Nothing is ever rolled back: a leader that can't write goes on trying until it is fenced.

mod acknowledge;
mod acquire;
mod classify;
mod epochs;
mod holders;
mod intervene;
mod key_order;
mod persistence;
mod report;
#[cfg(test)]
mod tests;
mod unfinished;

pub use acquire::{Acquired, Acquisition, BatchSpan, Demand};
pub use epochs::LogEpochs;
pub use holders::MemberKey;
pub use report::RecordState;

use crate::ShareSettings;
use holders::Holders;
use key_order::KeyOrder;
use persistence::Storing;
use ringlog_base::{Offset, SortedMap};
use ringlog_metrics::shares::ShareCounts;
use std::ops::Range;
use unfinished::{Change, Phase, State, Unfinished, chunk_of, count};

/// With this much memory, a partition takes in no further records until some are finished. It is enough for 1.4 million
/// delayed records.
const BYTES_MAX: usize = 24 << 20;

/// A partition may always use this much memory beside its locks, so that a full pool stops no group.
const BYTES_MIN: usize = 16 << 10;

/// The memory of a record whose neighbours have other states.
const RUN_BYTES: usize = 16;

/// A lower lock time also shortens the locks that members have, but not below this time.
const SHORTENED_LOCK_MS_MIN: u64 = 60_000;

/// The offsets of the partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBounds {
    pub start: Offset,
    pub last_stable: Offset,
    pub high_watermark: Offset,
}

/// One share partition, on its leader.
#[derive(Debug)]
pub struct SharePartition {
    settings: ShareSettings,
    log: LogBounds,
    /// No record from here on was ever delivered.
    end: Offset,
    unfinished: Unfinished,
    holders: Holders,
    /// The locks that operators have ended, with the times at which they would have run out.
    revoked: SortedMap<(MemberKey, Offset), u64>,
    /// With order by key or delays, the offset up to which the records were scanned. No later record is delivered.
    scanned: Offset,
    /// Whether the due times of all unfinished records are known.
    has_times: bool,
    /// The offset up to which an operator's release needs the due times, even without members.
    release_end: Offset,
    keys: KeyOrder,
    epochs: LogEpochs,
    storing: Storing,
    /// The bytes by which the group may grow in the memory pool.
    pool_room: usize,
    /// Whether members fetch from this shard. Nothing is read ahead without them.
    has_members: bool,
    /// Whether a fetch that got nothing may now get something.
    is_changed: bool,
    /// The average size of the records that were read last.
    record_bytes: usize,
    counts: ShareCounts,
}

impl SharePartition {
    #[must_use]
    pub fn settings(&self) -> &ShareSettings {
        &self.settings
    }

    pub fn set_settings(&mut self, now_ms: u64, settings: ShareSettings) {
        let before = std::mem::replace(&mut self.settings, settings);
        let now = self.settings.clone();
        if before.has_delays != now.has_delays {
            self.forget_times();
        }
        if (before.is_ordered, before.has_delays) != (now.is_ordered, now.has_delays) {
            self.forget_keys(now_ms);
        }
        // An operator can so end a lock of hours that nobody will acknowledge.
        if now.lock_ms < before.lock_ms {
            let end_ms = now_ms + now.lock_ms.max(SHORTENED_LOCK_MS_MIN);
            self.change(
                &self.unfinished.chunks_with(Phase::Acquired),
                &mut |_, _, state| match state.phase {
                    Phase::Acquired => Some(State { value: end_ms.min(state.value), ..state }),
                    _ => Some(state),
                },
            );
        }
        self.follow_letter_topic();
        self.is_changed = true;
    }

    /// Follows the log. Records below its start are finished, whatever their state.
    pub fn set_log(&mut self, log: LogBounds) {
        self.is_changed |= log != std::mem::replace(&mut self.log, log);
        if log.start > self.end || self.unfinished.with_parked(0..log.start).next().is_some() {
            let kept = |it: &Unfinished| it.total() + it.count(Phase::Parked);
            let before = kept(&self.unfinished);
            self.change(std::slice::from_ref(&(0..log.start)), &mut |_, _, _| None);
            self.counts.expired += before - kept(&self.unfinished) + count(&(self.end..log.start));
            self.end = self.end.max(log.start);
            self.storing.version += 1;
        }
    }

    /// Tells the partition by how many bytes its group may grow in the memory pool now, and whether the group has members.
    pub fn set_surroundings(&mut self, pool_room: usize, has_members: bool) {
        let was_full = self.room() == 0;
        (self.pool_room, self.has_members) = (pool_room, has_members);
        self.is_changed |= was_full && self.room() > 0;
    }

    #[must_use]
    pub fn has_members(&self) -> bool {
        self.has_members
    }

    /// Whether a fetch that got nothing at the last call may now get something.
    pub fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    /// Approximate memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.unfinished.bytes() + self.keys.bytes() + self.revoked.len() * intervene::REVOKED_BYTES
    }

    /// The bytes by which the partition may grow. It leaves half as much as it has to the group's other partitions.
    fn room(&self) -> usize {
        let (bytes, locks) = (self.bytes(), self.unfinished.count(Phase::Acquired) as usize);
        let granted = self.pool_room.saturating_sub(bytes / 2).min(BYTES_MAX.saturating_sub(bytes));
        let lock_bytes = locks * RUN_BYTES + self.revoked.len() * intervene::REVOKED_BYTES;
        granted.max((BYTES_MIN + lock_bytes).saturating_sub(bytes))
    }

    /// The first unfinished offset.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.unfinished.first().unwrap_or(self.end)
    }

    /// The offset up to which the group may read.
    #[must_use]
    pub fn visible_end(&self) -> Offset {
        if self.settings.read_committed { self.log.last_stable } else { self.log.high_watermark }
    }

    #[must_use]
    pub fn has_locks(&self) -> bool {
        self.unfinished.count(Phase::Acquired) > 0
    }

    /// Whether a member holds records.
    #[must_use]
    pub fn is_holder(&self, member: MemberKey) -> bool {
        self.has_locks() && self.holders.holding(&self.unfinished).any(|holder| holder.member == member)
    }

    /// Changes unfinished records, and notes what has to be stored.
    fn change(&mut self, ranges: &[Range<Offset>], change: Change<'_>) {
        let SharePartition { unfinished, storing, keys, settings, .. } = self;
        let (version, mut is_changed) = (storing.version + 1, false);
        let stored = |state| persistence::stored_form(state, settings.is_ordered);
        unfinished.update(ranges, &mut |index, offsets, before| {
            let after = change(index, offsets.clone(), before);
            is_changed |= after != Some(before);
            if after.map(stored) != Some(stored(before)) {
                storing.version = version;
                storing.changed_chunks.insert(chunk_of(offsets.start));
            }
            // A time that has passed may stay in the stored state.
            if after.and_then(State::due_ms).is_some_and(|due_ms| Some(due_ms) != before.due_ms()) {
                storing.version = version;
                storing.changed_times.insert(chunk_of(offsets.start));
            }
            if after.is_none_or(|it| it.phase == Phase::Parked) {
                keys.finish(version, offsets);
            }
            after
        });
        self.is_changed |= is_changed;
    }
}
