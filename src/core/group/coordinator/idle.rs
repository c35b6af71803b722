//! Packs the offsets of groups without members, and drops their rebalance histories, before the memory pool refuses a
//! new group (`docs/internals/design/groups.md`).
//!
//! A coordinator can't free the memory of the other coordinators that share the pool. So all of them begin while the
//! pool still has room.

use super::GroupCoordinator;
use super::groups::Group;
use crate::timers::Timer;
use ringlog_base::memory::{Ledger, Pool};
use ringlog_wire::Str;

/// Consumers that assign their partitions themselves are no members, and may commit only every few minutes.
const IDLE_MS: u64 = 600_000;

/// A step packs no further group after this many offsets. A group counts as 16 more offsets.
const PACKED_PER_STEP_MAX: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pressure {
    /// Nothing is packed.
    Low,
    /// Groups are packed after `IDLE_MS`, so that other pools can borrow the memory.
    Medium,
    /// The pool is near the three quarters at which it refuses new groups. The longest idle groups are packed at once.
    High,
}

impl Pressure {
    fn of(pool: &Pool) -> Self {
        match pool.used() / (pool.limit() / 16).max(1) {
            0..4 => Pressure::Low,
            4..11 => Pressure::Medium,
            _ => Pressure::High,
        }
    }
}

/// Whether a group may take `bytes` more for something that it can do without, and still leave room for new groups.
pub(super) fn can_spare(ledger: &Ledger<Str>, id: &str, bytes: usize) -> bool {
    ledger.has_spare_room(id, bytes + ledger.pool().limit() / 32)
}

impl GroupCoordinator {
    /// Moves a group to the end of the queue of idle groups, if it has no members and packing it would free memory.
    pub(super) fn note_use(&mut self, id: &str, now_ms: u64) {
        if let Some(group) = self.groups.get(id).filter(|group| group.is_unused())
            && (self.offsets.has_unpacked(id) || self.rebalance_histories.get(id).is_some())
        {
            self.idle.set(group.id().clone(), now_ms);
            if !self.timers.is_running(&Timer::Packing) {
                self.timers.set(Timer::Packing, now_ms + self.packing_pause_ms());
            }
        }
    }

    /// Makes up for the offsets that a step has added or unpacked. Even a group with members is packed if its user has
    /// no room left, because commits that replace offsets aren't refused.
    pub(super) fn pack_after_growth(&mut self, now_ms: u64) {
        let grown = self.offsets.take_grown();
        if grown.is_empty() {
            return;
        }
        grown.iter().for_each(|id| self.idle.cancel(id));
        self.pack_idle(now_ms);
        for id in &grown {
            self.settle(id);
            if !can_spare(&self.ledger, id, 0) {
                self.offsets.pack(id);
                self.settle(id);
            }
            self.note_use(id, now_ms);
        }
    }

    pub(super) fn packing_timer_fired(&mut self, now_ms: u64) {
        let pause_ms = if self.pack_idle(now_ms) { 1 } else { self.packing_pause_ms() };
        if self.idle.next_deadline_ms().is_some() {
            self.timers.set(Timer::Packing, now_ms + pause_ms);
        }
    }

    fn packing_pause_ms(&self) -> u64 {
        if Pressure::of(self.ledger.pool()) == Pressure::Low { 10_000 } else { 1000 }
    }

    /// Packs as many idle groups as the pool needs. Returns true if that takes another step.
    pub(super) fn pack_idle(&mut self, now_ms: u64) -> bool {
        let mut packed = 0;
        while packed < PACKED_PER_STEP_MAX {
            let used_until_ms = match Pressure::of(self.ledger.pool()) {
                Pressure::Low => None,
                Pressure::Medium => now_ms.checked_sub(IDLE_MS),
                Pressure::High => Some(now_ms),
            };
            let Some(id) = used_until_ms.and_then(|ms| self.idle.take_due(ms)) else { return false };
            packed += 16;
            if self.groups.get(&id).is_some_and(Group::is_unused) {
                packed += self.offsets.count(&id);
                self.offsets.pack(&id);
                self.rebalance_histories.remove(&id);
                self.settle(&id);
            }
        }
        true
    }
}
