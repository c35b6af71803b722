//! Charges each group's memory (members, offsets and rebalance history) to the memory pool that all groups share.
//!
//! A request is checked before it adds anything, and only for the bytes that it adds. So a full pool still allows
//! heartbeats, commits that replace an offset, and rebalances that don't enlarge subscriptions or assignments.

use super::groups::{Group, Groups};
use crate::consumer::Topics;
use crate::offsets::CommittedOffsets;
use crate::rebalance_history::{RebalanceCause, RebalanceHistories, RebalanceHistory};
use crate::settings::Now;
use crate::timers::{Timer, Timers};
use ringlog_base::memory::Ledger;
use ringlog_wire::Str;

/// Approximate memory of a group without members and offsets. The group ID is stored three times: in the group, in the
/// offset table and in the memory ledger.
pub(super) fn empty_group_bytes(id: &str) -> usize {
    size_of::<Group>() + 288 + 3 * id.len()
}

/// Whether a group may take `bytes` more for something that it can do without, and still leave memory for new groups.
pub(super) fn can_spare(ledger: &Ledger<Str>, id: &str, bytes: usize) -> bool {
    ledger.has_spare_room(id, bytes + ledger.pool().limit() / 32)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pressure {
    /// Nothing is packed.
    Low,
    /// Groups that have long been idle are packed, so that other pools can borrow the memory.
    Medium,
    /// The pool is near the three quarters at which it refuses new groups. The longest idle groups are packed at once.
    High,
}

/// What is charged for each group, and what can be dropped or packed when memory is short.
#[derive(Debug)]
pub(super) struct Accounts {
    pub(super) ledger: Ledger<Str>,
    /// The recent rebalances of each group since this coordinator was loaded.
    pub(super) histories: RebalanceHistories,
    /// The groups that may be packed, by the time of their last use. A group may have got members since.
    pub(super) idle: ringlog_base::Timers<Str>,
}

impl Accounts {
    /// Updates the memory that is charged for a group, after the group has changed or was deleted.
    pub(super) fn settle(&mut self, id: &str, groups: &Groups, offsets: &CommittedOffsets) {
        if let Some(bytes) = self.bytes_of(id, groups, offsets) {
            return self.ledger.set(id, bytes);
        }
        self.histories.remove(id);
        self.idle.cancel(&id.into());
        self.ledger.remove(id);
    }

    pub(super) fn bytes_of(&self, id: &str, groups: &Groups, offsets: &CommittedOffsets) -> Option<usize> {
        let group = groups.get(id)?;
        let history = self.histories.get(id).map_or(0, RebalanceHistory::bytes);
        Some(empty_group_bytes(id) + group.bytes() + offsets.bytes(id) + history)
    }

    /// Adds a step to the group's rebalance history, or drops the history if it has no memory to grow.
    pub(super) fn record_step(
        &mut self,
        group: &Group,
        causes: &mut Vec<RebalanceCause>,
        topics: &Topics,
        now: Now,
    ) {
        let id = group.id();
        if !causes.is_empty() || self.histories.get(id).is_some_and(RebalanceHistory::is_rebalancing) {
            let mut history = self.histories.remove(id).unwrap_or_default();
            let before = history.bytes();
            history.record_step(std::mem::take(causes), group.progress(topics), now);
            if history.bytes() <= before || can_spare(&self.ledger, id, history.bytes() - before) {
                self.histories.put(id, history);
            }
        }
    }

    /// Moves a group to the end of the queue of idle groups, if it has no members and packing it would free memory.
    pub(super) fn note_use(
        &mut self,
        id: &str,
        now_ms: u64,
        groups: &Groups,
        offsets: &CommittedOffsets,
        timers: &mut Timers,
    ) {
        if let Some(group) = groups.get(id).filter(|group| group.is_unused())
            && (offsets.has_unpacked(id) || self.histories.get(id).is_some())
        {
            self.idle.set(group.id().clone(), now_ms);
            if !timers.is_running(&Timer::Packing) {
                timers.set(Timer::Packing, now_ms + self.packing_pause_ms());
            }
        }
    }

    pub(super) fn pressure(&self) -> Pressure {
        let pool = self.ledger.pool();
        match pool.used() / (pool.limit() / 16).max(1) {
            0..4 => Pressure::Low,
            4..11 => Pressure::Medium,
            _ => Pressure::High,
        }
    }

    pub(super) fn packing_pause_ms(&self) -> u64 {
        if self.pressure() == Pressure::Low { 10_000 } else { 1000 }
    }
}
