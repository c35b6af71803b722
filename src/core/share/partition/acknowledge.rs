//! How locks end: by an acknowledgement, with the member's session, or by time. Also the records that wait for their dead
//! letters.

use super::SharePartition;
use super::holders::{Holder, MemberKey};
use super::unfinished::{Phase, State, count, overlap};
use crate::acknowledgement::{Acknowledgements, Outcome};
use crate::{DeadRecords, Refusal, ShareSettings};
use ringlog_base::{ErrorCode, Offset, Order};
use std::ops::Range;

/// The pause before a released record comes back doubles with each delivery, up to an hour.
const BACKOFF_MS_MAX: u64 = 3_600_000;

/// One tick changes at most this many chunks.
const CHUNKS_PER_TICK_MAX: usize = 64;

/// One batch of dead letters is for at most this many runs.
const DEAD_RUNS_MAX: usize = 1024;

/// The state of records that come back from a member.
fn came_back(settings: &ShareSettings, offsets: &Range<Offset>, state: State) -> State {
    match (state.deliveries < settings.deliveries_max, &settings.dead_letter_topic) {
        (true, _) => state.to(Phase::Available, count(offsets)),
        (false, Some(_)) => state.to(Phase::Dead, 0),
        (false, None) => state.to(Phase::Parked, 0),
    }
}

impl SharePartition {
    /// Applies a member's acknowledgements, all or none. Offsets below the start are ignored, as in Apache Kafka.
    ///
    /// # Errors
    /// INVALID_RECORD_STATE (121) if the member doesn't hold one of the records, or the group doesn't allow renewals.
    /// INVALID_REQUEST (42) if one was never delivered.
    pub fn acknowledge(
        &mut self,
        now_ms: u64,
        member: MemberKey,
        acks: &Acknowledgements,
    ) -> Result<(), Refusal> {
        let acks = &*self.without_revoked(member, acks);
        self.check(now_ms, member, acks)?;
        let (settings, mut counts) = (self.settings.clone(), self.counts);
        self.change(&acks.ranges, &mut |index, offsets, state| {
            let after = match acks.outcomes[index] {
                _ if state.phase == Phase::Parked => return Some(state),
                Outcome::Gap => return None,
                Outcome::Accept => {
                    counts.accepted += count(&offsets);
                    return None;
                }
                Outcome::Renew => Some(State { value: now_ms + settings.lock_ms, ..state }),
                Outcome::Reject => settings.dead_letter_topic.is_some().then(|| state.to(Phase::Dead, 1)),
                Outcome::Release => {
                    let after = came_back(&settings, &offsets, state);
                    let pause_ms =
                        settings.backoff_ms.saturating_mul(1 << state.deliveries.clamp(1, 32) >> 1);
                    Some(match after.phase == Phase::Available && pause_ms > 0 {
                        true => after.to(Phase::Delayed, now_ms + pause_ms.min(BACKOFF_MS_MAX)),
                        false => after,
                    })
                }
            };
            counts.given_up +=
                if after.is_none_or(|it| it.phase == Phase::Parked) { count(&offsets) } else { 0 };
            after
        });
        self.counts = counts;
        Ok(())
    }

    fn check(&self, now_ms: u64, member: MemberKey, acks: &Acknowledgements) -> Result<(), Refusal> {
        let invalid = |why| Err((ErrorCode::InvalidRequest, why));
        let not_acquired =
            (ErrorCode::InvalidRecordState, "The offset cannot be acknowledged. The offset is not acquired.");
        let start = self.start();
        for (offsets, outcome) in acks.ranges.iter().zip(&acks.outcomes) {
            if *outcome == Outcome::Renew && !self.settings.may_renew {
                let why = "Renewing acquisition locks is not enabled for the group.";
                return Err((ErrorCode::InvalidRecordState, why));
            } else if offsets.start >= self.end {
                return invalid(
                    "Batch record not found. The first offset in request is past acquired records.",
                );
            } else if offsets.end > self.end {
                return invalid(
                    "Batch record not found. The last offset in request is past acquired records.",
                );
            }
            let (offsets, mut held) = (overlap(offsets, &(start..self.end)), 0);
            for (part, state) in self.unfinished.within(offsets.clone()) {
                if state.phase != Phase::Acquired || state.value <= now_ms {
                    return Err(not_acquired);
                } else if self.holders.holder(state.holder).member != member {
                    let why = "The offset cannot be acknowledged. Another member has acquired it.";
                    return Err((ErrorCode::InvalidRecordState, why));
                }
                held += count(&part);
            }
            if held < count(&offsets) && *outcome != Outcome::Gap {
                return Err(not_acquired);
            }
        }
        Ok(())
    }

    /// Takes back a member's records, because its session has ended. That counts as a delivery, or a record that crashes
    /// its consumers would come back for ever (KAFKA-19972).
    ///
    /// Locks from an earlier leader stay. They don't belong to the session, and the member may still be at work.
    pub fn release(&mut self, member: MemberKey) {
        if self.is_holder(member) {
            let held = self.unfinished.in_phase(Phase::Acquired, 0..self.end);
            let own = Holder { member, is_inherited: false };
            let meant = held.filter(|(_, state)| self.holders.holder(state.holder) == own);
            self.end_locks(&meant.map(|(offsets, _)| offsets).collect::<Vec<_>>(), u64::MAX);
        }
    }

    /// Ends the locks and delays in some ranges that last until `until_ms` at most. Returns the number of locks.
    pub(super) fn end_locks(&mut self, ranges: &[Range<Offset>], until_ms: u64) -> u64 {
        let (settings, holders, mut locks, mut given_up) =
            (self.settings.clone(), std::mem::take(&mut self.holders), 0, 0);
        self.change(ranges, &mut |_, offsets, state| match state.phase {
            _ if state.deadline_ms().is_none_or(|at_ms| at_ms > until_ms) => Some(state),
            Phase::Acquired => {
                // Clients don't acknowledge to a new leader, so the record may not be at fault.
                let deliveries = state.deliveries - u8::from(holders.holder(state.holder).is_inherited);
                let after = came_back(&settings, &offsets, State { deliveries, ..state });
                locks += count(&offsets);
                given_up += if after.phase == Phase::Parked { count(&offsets) } else { 0 };
                Some(after)
            }
            _ => Some(state.to(Phase::Available, if state.deliveries > 0 { count(&offsets) } else { 0 })),
        });
        self.holders = holders;
        self.counts.given_up += given_up;
        locks
    }

    /// When the next `tick` is due, by the monotonic clock.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.unfinished.deadlines().next().map(|(at_ms, _)| at_ms)
    }

    /// Ends locks and delays whose time is over.
    pub fn tick(&mut self, now_ms: u64) {
        let due =
            self.unfinished.deadlines().take_while(|(at_ms, _)| *at_ms <= now_ms).take(CHUNKS_PER_TICK_MAX);
        let mut chunks: Vec<_> = due.map(|(_, offsets)| offsets).collect();
        if !chunks.is_empty() {
            chunks.order_by_key(|offsets| offsets.start);
            self.counts.timed_out += self.end_locks(&chunks, now_ms);
        }
    }

    #[must_use]
    pub fn has_dead_records(&self) -> bool {
        self.unfinished.count(Phase::Dead) > 0
    }

    /// The first records that wait for their dead letters.
    #[must_use]
    pub fn dead_records(&self) -> Vec<DeadRecords> {
        let dead = self.unfinished.in_phase(Phase::Dead, 0..self.end).take(DEAD_RUNS_MAX);
        let describe = |(offsets, state): (_, State)| DeadRecords {
            offsets,
            deliveries: state.deliveries,
            is_rejected: state.value == 1,
        };
        dead.map(describe).collect()
    }

    /// Finishes those of `dead` that are below `upto`. Their `letters` are durable.
    pub fn end_dead_letters(&mut self, dead: &[DeadRecords], upto: Offset, letters: u64) {
        let ranges: Vec<_> =
            dead.iter().map(|it| overlap(&it.offsets, &(0..upto))).filter(|it| !it.is_empty()).collect();
        self.change(&ranges, &mut |_, _, _| None);
        self.counts.dead_letters += letters;
    }

    /// Gives the parked records letters if the group has a topic for them. Otherwise parks the records that wait for
    /// letters, and finishes those that were rejected.
    pub(super) fn follow_letter_topic(&mut self) {
        let (from, to) = match self.settings.dead_letter_topic {
            Some(_) => (Phase::Parked, Phase::Dead),
            None => (Phase::Dead, Phase::Parked),
        };
        self.counts.given_up += if from == Phase::Dead { self.unfinished.count(from) } else { 0 };
        self.change(&self.unfinished.chunks_with(from), &mut |_, _, state| match state.phase == from {
            true => (state.value == 0).then(|| state.to(to, 0)),
            false => Some(state),
        });
    }
}
