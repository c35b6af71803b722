//! What the protocols of membership work on. They change groups and set timers, and can't reach the committed offsets.

use super::groups::{Group, Groups};
use super::memory::Accounts;
use super::{Output, StepContext};
use crate::classic::ClassicGroup;
use crate::consumer::{ConsumerGroup, Topics};
use crate::offsets::CommittedOffsets;
use crate::settings::{GroupSettings, Now};
use crate::timers::Timers;

pub(super) struct Membership<'a> {
    pub(super) now: Now,
    pub(super) settings: &'a GroupSettings,
    pub(super) topics: &'a Topics,
    pub(super) groups: &'a mut Groups,
    pub(super) accounts: &'a mut Accounts,
    pub(super) timers: &'a mut Timers,
    pub(super) out: &'a mut Output,
    pub(super) log_end: ringlog_base::Offset,
    /// Only for the size of a group's offsets.
    offsets: &'a CommittedOffsets,
}

impl super::GroupCoordinator {
    pub(super) fn members(&mut self, now: Now) -> Membership<'_> {
        let Self { settings, topics, groups, accounts, timers, out, offsets, replies, .. } = self;
        Membership { now, settings, topics, groups, accounts, timers, out, log_end: replies.log_end, offsets }
    }
}

impl Membership<'_> {
    /// The context for a group that isn't in the table.
    pub(super) fn context(&mut self) -> StepContext<'_> {
        let Membership { now, settings, topics, accounts, timers, out, .. } = self;
        StepContext { now: *now, settings, topics, ledger: &accounts.ledger, timers, out }
    }

    /// Runs an operation on a group, and adds the outcome to the group's rebalance history. `None` if the group doesn't
    /// exist.
    pub(super) fn step<T>(
        &mut self,
        id: &str,
        handle: impl FnOnce(&mut Group, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        let Self { now, settings, topics, groups, accounts, timers, out, offsets, .. } = self;
        let group = groups.get_mut(id)?;
        let records = out.records.len();
        let was_used = !group.is_unused();
        let result = handle(
            group,
            &mut StepContext { now: *now, settings, topics, ledger: &accounts.ledger, timers, out },
        );
        if group.end_step(out.records.len() != records) {
            accounts.record_step(group, &mut out.causes, topics, *now);
        }
        let is_abandoned = was_used && group.is_unused();
        accounts.settle(id, groups, offsets);
        if is_abandoned {
            accounts.note_use(id, now.mono_ms, groups, offsets, timers);
        }
        Some(result)
    }

    /// Like `step`, for an operation that only classic groups have.
    pub(super) fn step_classic<T>(
        &mut self,
        id: &str,
        handle: impl FnOnce(&mut ClassicGroup, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        self.step(id, |group, context| match group {
            Group::Classic(group) => Some(handle(group, context)),
            _ => None,
        })?
    }

    /// Like `step`, for an operation that only consumer groups have.
    pub(super) fn step_consumer<T>(
        &mut self,
        id: &str,
        handle: impl FnOnce(&mut ConsumerGroup, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        self.step(id, |group, context| match group {
            Group::Consumer(group) => Some(handle(group, context)),
            _ => None,
        })?
    }

    /// Removes a group, and writes its tombstones.
    pub(super) fn delete(&mut self, id: &str) {
        self.out.records.extend(self.groups.remove(id).iter().flat_map(Group::tombstones));
        self.settle(id);
    }

    pub(super) fn settle(&mut self, id: &str) {
        self.accounts.settle(id, self.groups, self.offsets);
    }

    /// Whether the group already exists, or the requesting user has enough memory left to create it.
    pub(super) fn has_memory_for(&self, id: &str) -> bool {
        self.groups.contains(id) || self.accounts.ledger.has_room(id, super::memory::empty_group_bytes(id))
    }
}
