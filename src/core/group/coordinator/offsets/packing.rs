//! Packs the offsets of groups without members, and drops their rebalance histories, before the memory pool refuses a
//! new group (`docs/internals/design/groups.md`).
//!
//! A coordinator can't free the memory of the other coordinators that share the pool. So all of them begin while the
//! pool still has free memory.

use super::OffsetStore;
use crate::coordinator::groups::Group;
use crate::coordinator::memory::{Pressure, can_spare};
use crate::timers::Timer;

/// Consumers that assign their partitions themselves are no members, and may commit only every few minutes.
const IDLE_MS: u64 = 600_000;

/// A step packs no further group after this many offsets. A group counts as 16 more offsets.
const PACKED_PER_STEP_MAX: usize = 4096;

impl OffsetStore<'_> {
    /// Makes up for the offsets that a step has added or unpacked. Even a group with members is packed if its user has
    /// no memory left, because commits that replace offsets aren't refused.
    pub(crate) fn pack_after_growth(&mut self) {
        let grown = self.offsets.take_grown();
        if grown.is_empty() {
            return;
        }
        grown.iter().for_each(|id| self.accounts.idle.cancel(id));
        self.pack_idle();
        for id in &grown {
            self.settle(id);
            if !can_spare(&self.accounts.ledger, id, 0) {
                self.offsets.pack(id);
                self.settle(id);
            }
            self.accounts.note_use(id, self.now.mono_ms, self.groups, self.offsets, self.timers);
        }
    }

    pub(crate) fn packing_timer_fired(&mut self) {
        let pause_ms = if self.pack_idle() { 1 } else { self.accounts.packing_pause_ms() };
        if self.accounts.idle.next_deadline_ms().is_some() {
            self.timers.set(Timer::Packing, self.now.mono_ms + pause_ms);
        }
    }

    /// Packs as many idle groups as the pool needs. Returns true if that takes another step.
    pub(crate) fn pack_idle(&mut self) -> bool {
        let mut packed = 0;
        while packed < PACKED_PER_STEP_MAX {
            let used_until_ms = match self.accounts.pressure() {
                Pressure::Low => None,
                Pressure::Medium => self.now.mono_ms.checked_sub(IDLE_MS),
                Pressure::High => Some(self.now.mono_ms),
            };
            let Some(id) = used_until_ms.and_then(|ms| self.accounts.idle.take_due(ms)) else { return false };
            packed += 16;
            if self.groups.get(&id).is_some_and(Group::is_unused) {
                packed += self.offsets.count(&id);
                self.offsets.pack(&id);
                self.accounts.histories.remove(&id);
                self.settle(&id);
            }
        }
        true
    }
}
