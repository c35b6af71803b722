//! Changes that no member asks for: operators release or remove records, and members that have left lose their keys.

use super::SharePartition;
use super::holders::MemberKey;
use super::unfinished::{Phase, State, chunk_of, count, overlap};
use crate::acknowledgement::Acknowledgements;
use crate::call::{Presence, RecordAction};
use ringlog_base::{ErrorCode, Offset, SortedMap, SortedSet};
use std::borrow::Cow;
use std::ops::Range;

/// Approximate memory of a revoked lock, and the most that a partition remembers.
pub(super) const REVOKED_BYTES: usize = 48;
const REVOKED_MAX: usize = 10_000;

/// A removal may lie this many offsets ahead of the group. The offsets in between take memory and are stored.
const AHEAD_MAX: u64 = 1_000_000;

/// The coordinator isn't asked about younger locks, so quick jobs cause no calls.
const ASKED_AGE_MS_MIN: u64 = 1000;

impl SharePartition {
    /// Has the headers up to an offset read, so that a release finds their delays. 0 ends that.
    pub fn prepare_release(&mut self, end: Offset) {
        self.release_end = end.min(self.log.high_watermark);
    }

    /// Whether scans still bring a release nearer to its end.
    #[must_use]
    pub fn is_preparing_release(&self) -> bool {
        !self.knows_times_upto(self.release_end) && self.next_scan().is_some()
    }

    /// Releases or removes the unfinished records in a range. Returns the number of offsets that have changed.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE (1) if a removal ends beyond the log. POLICY_VIOLATION (44) if it is too far ahead of the
    /// group, or if a release has records whose headers weren't read.
    pub fn intervene(
        &mut self,
        now_ms: u64,
        action: RecordAction,
        offsets: &Range<Offset>,
    ) -> Result<u64, ErrorCode> {
        if action == RecordAction::Release && !self.knows_times_upto(offsets.end.min(self.log.high_watermark))
        {
            return Err(ErrorCode::PolicyViolation);
        }
        let known = overlap(offsets, &(0..self.end));
        let mut changed = if action == RecordAction::Remove { self.remove_ahead(offsets)? } else { 0 };
        if known.is_empty() {
            return Ok(changed);
        }
        let taken = if action == RecordAction::ReleaseParked { 0..0 } else { known.clone() };
        for (held, state) in self.unfinished.in_phase(Phase::Acquired, taken) {
            let (member, until_ms) = (self.holders.holder(state.holder).member, state.value);
            let room = REVOKED_MAX.saturating_sub(self.revoked.len());
            self.revoked.extend(held.take(room).map(|offset| ((member, offset), until_ms)));
        }
        let (parked, mut timed) = (self.unfinished.count(Phase::Parked), SortedSet::new());
        self.change(&[known], &mut |_, offsets, state| {
            let deliveries = match (action, state.phase) {
                (RecordAction::Remove, _) => None,
                // An operator's release must not make the group give a record up.
                (RecordAction::Release, Phase::Acquired) => Some(state.deliveries - 1),
                (RecordAction::Release, Phase::Delayed) => {
                    timed.insert(chunk_of(offsets.start));
                    Some(state.deliveries)
                }
                (_, Phase::Parked) => Some(0),
                (RecordAction::Release, phase) if state.due_ms().is_some() => {
                    timed.insert(chunk_of(offsets.start));
                    changed += count(&offsets);
                    return Some(state.to(phase, 0));
                }
                _ => return Some(state),
            };
            changed += count(&offsets);
            deliveries.map(|deliveries| State { deliveries, ..State::NEW })
        });
        self.storing.changed_times.extend(timed);
        // A parked record has given up its place among the records of its key.
        if action != RecordAction::Remove
            && self.settings.is_ordered
            && self.unfinished.count(Phase::Parked) < parked
        {
            self.forget_keys(now_ms);
        }
        // Even a release of locks that aren't stored waits for a write, which a deposed leader can't make.
        self.storing.version += 1;
        Ok(changed)
    }

    /// Finishes the offsets of a range that the group hasn't reached. Returns their number.
    fn remove_ahead(&mut self, offsets: &Range<Offset>) -> Result<u64, ErrorCode> {
        let (passed, removed) = (self.end..offsets.start, self.end.max(offsets.start)..offsets.end);
        if removed.is_empty() {
            return Ok(0);
        } else if removed.end > self.log.high_watermark {
            return Err(ErrorCode::OffsetOutOfRange);
        } else if count(&passed) > AHEAD_MAX || !passed.is_empty() && self.room() == 0 {
            return Err(ErrorCode::PolicyViolation);
        }
        self.has_times &= passed.is_empty();
        let phase = if self.needs_scans() { Phase::Unscanned } else { Phase::Available };
        self.unfinished.extend(&[(passed, State::NEW.to(phase, 0))]);
        (self.end, self.is_changed) = (removed.end, true);
        self.storing.version += 1;
        Ok(count(&removed))
    }

    /// Leaves out the records that an operator has taken from a member. The member doesn't know of that, and a refusal
    /// would keep its other records locked.
    pub(super) fn without_revoked<'a>(
        &self,
        member: MemberKey,
        acks: &'a Acknowledgements,
    ) -> Cow<'a, Acknowledgements> {
        if self.revoked.is_empty() {
            return Cow::Borrowed(acks);
        }
        let mut kept = Acknowledgements::default();
        for (offsets, outcome) in acks.ranges.iter().zip(&acks.outcomes) {
            let revoked =
                self.revoked.range((member, offsets.start)..(member, offsets.end)).map(|(key, _)| key.1);
            let mut from = offsets.start;
            for upto in revoked.chain([offsets.end]) {
                if from < upto {
                    kept.ranges.push(from..upto);
                    kept.outcomes.push(*outcome);
                }
                from = upto.saturating_add(1);
            }
        }
        Cow::Owned(kept)
    }

    /// Forgets the revoked locks of records that their member has acquired again.
    pub(super) fn forget_reacquired(&mut self, member: MemberKey, taken: &[Range<Offset>]) {
        for offsets in taken {
            let keys = (member, offsets.start)..(member, offsets.end);
            let found: Vec<_> = self.revoked.range(keys).map(|(key, _)| *key).collect();
            for key in found {
                self.revoked.remove(&key);
            }
        }
    }

    /// Forgets the revoked locks that would have run out, unless their members still hold other records.
    pub fn forget_revoked(&mut self, now_ms: u64) {
        let holding: SortedSet<_> = self.holders.holding(&self.unfinished).map(|it| it.member).collect();
        self.revoked.retain(|(member, _), until_ms| *until_ms > now_ms || holding.contains(member));
    }

    /// The time since a lock was granted, renewed or inherited.
    fn lock_age_ms(&self, state: State, now_ms: u64) -> u64 {
        (now_ms + self.settings.lock_ms).saturating_sub(state.value)
    }

    /// The members that hold keys, and about which the group's coordinator should be asked.
    #[must_use]
    pub fn key_holders(&self, now_ms: u64) -> Vec<MemberKey> {
        let held =
            self.unfinished.in_phase(Phase::Acquired, 0..self.end).take_while(|_| self.settings.is_ordered);
        let old = held.filter(|(_, state)| self.lock_age_ms(*state, now_ms) >= ASKED_AGE_MS_MIN);
        let members: SortedSet<_> = old.map(|(_, state)| self.holders.holder(state.holder).member).collect();
        members.into_iter().collect()
    }

    /// Ends the locks of members that are gone. Locks from after the question at `asked_ms` stay, because their member may
    /// have joined again.
    pub fn release_departed(&mut self, asked_ms: u64, found: &SortedMap<MemberKey, Presence>) {
        let is_over = |state: State| {
            let (holder, age_ms) = (self.holders.holder(state.holder), self.lock_age_ms(state, asked_ms));
            // A member that fetches or renews is alive, even if it can't reach its coordinator.
            let is_silent = age_ms >= self.settings.session_ms;
            match found.get(&holder.member) {
                None | Some(Presence::Member) => false,
                Some(Presence::Left) => age_ms > 0,
                Some(Presence::TimedOut) => is_silent,
                // The protocol lets a client fetch without joining. The locks of its session end with the session.
                Some(Presence::Unknown) => is_silent && holder.is_inherited,
            }
        };
        let held = self.unfinished.in_phase(Phase::Acquired, 0..self.end);
        let over: Vec<_> = held.filter(|(_, state)| is_over(*state)).map(|(offsets, _)| offsets).collect();
        self.end_locks(&over, u64::MAX);
    }
}
