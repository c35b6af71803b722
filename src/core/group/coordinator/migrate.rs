//! Online migration (KIP-848): groups change their protocol while they have members. A classic group becomes a consumer
//! group when the first member of the consumer protocol joins. It becomes a classic group again when the last of them
//! has left.

use super::groups::Group;
use super::{GroupCoordinator, StepContext};
use crate::classic::ClassicGroup;
use crate::consumer::{ConsumerGroup, HeartbeatError};
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use crate::record;
use crate::settings::Now;
use ringlog_base::ErrorCode;
use ringlog_base::limits::group_members_max;

const NOT_CONSUMERS: &str = "The group is not a consumer group.";

/// What a group was before a heartbeat of the consumer protocol arrived.
pub(super) enum PreviousGroup {
    /// There was no group of that name.
    Absent,
    /// A consumer group.
    Consumer,
    /// A classic group.
    Classic(Box<ClassicGroup>),
}

impl GroupCoordinator {
    /// Converts a classic group with members to a consumer group, if the settings and the group allow it.
    pub(super) fn upgrade_to_consumer(&self, group: &ClassicGroup) -> Result<ConsumerGroup, HeartbeatError> {
        let upgraded = if !self.settings.migration.upgrades() {
            Err("The group uses the classic protocol, and group.consumer.migration.policy allows no upgrade.")
        } else if group.member_count() > self.settings.consumer_members_max {
            Err("The group uses the classic protocol, and has more members than a consumer group may have.")
        } else if !group.has_consumer_protocol_type() {
            Err(NOT_CONSUMERS)
        } else if group.has_user_data() {
            Err(
                "The group uses the classic protocol, and an upgrade would lose the user data in its assignments. \
                 Change to an assignor without user data first, or stop all members.",
            )
        } else {
            let convert = |members| {
                ConsumerGroup::from_classic(group.id.clone(), group.generation(), members, &self.topics)
            };
            group.migrating_members().and_then(convert).ok_or(NOT_CONSUMERS)
        };
        upgraded.map_err(|why| (ErrorCode::GroupIdNotFound, why))
    }

    /// Writes the first records of a group that has just become a consumer group.
    pub(super) fn start_consumer_group(&mut self, classic: &ClassicGroup, with_members: bool, now: Now) {
        self.output.records.push(record::group_tombstone(&classic.id));
        if with_members {
            self.output.causes.push(RebalanceCause::without_member(RebalanceReason::ProtocolChanged));
            self.step_consumer(&classic.id, now, |group, context| group.start_converted(context));
        }
    }

    /// Ends the classic group after a heartbeat was accepted by the consumer group that replaces it.
    pub(super) fn retire_classic_group(&mut self, before: PreviousGroup, now: Now) {
        if let PreviousGroup::Classic(mut group) = before {
            let (settings, topics, ledger) = (&self.settings, &self.topics, &self.ledger);
            let (timers, out) = (&mut self.timers, &mut self.output);
            group.retire(&mut StepContext { now, settings, topics, ledger, timers, out });
        }
    }

    /// Restores the state before a heartbeat that was rejected. No records are written.
    pub(super) fn restore_previous_group(&mut self, id: &str, before: PreviousGroup, now: Now) {
        if matches!(before, PreviousGroup::Consumer) {
            return;
        }
        self.output.records.clear();
        self.output.causes.clear();
        self.rebalance_histories.remove(id);
        if let Some(group) = self.groups.remove_consumer(id) {
            let (settings, topics, ledger) = (&self.settings, &self.topics, &self.ledger);
            let (timers, out) = (&mut self.timers, &mut self.output);
            group.members().end_sessions(&mut StepContext { now, settings, topics, ledger, timers, out });
        }
        if let PreviousGroup::Classic(group) = before {
            self.groups.insert(Group::Classic(*group));
            self.step_classic(id, now, |group, context| group.renew_sessions(context));
        }
    }

    /// Converts a consumer group to a classic group if its last member of the consumer protocol has left.
    pub(super) fn downgrade_if_classic(&mut self, id: &str, now: Now) {
        let bound = self.settings.members_max.min(group_members_max(self.settings.record_bytes_max));
        let may = self.settings.migration.downgrades();
        let is_due = self
            .groups
            .consumer(id)
            .is_some_and(|group| may && group.members().are_all_classic() && group.members().len() <= bound);
        if !is_due {
            return;
        }
        let Some(group) = self.groups.remove_consumer(id) else { return };
        self.output.records.extend(group.tombstones());
        let (settings, topics, ledger) = (&self.settings, &self.topics, &self.ledger);
        let (timers, out) = (&mut self.timers, &mut self.output);
        group.members().end_sessions(&mut StepContext { now, settings, topics, ledger, timers, out });
        let migrating_members = group.migrating_members(&self.topics);
        let is_settled = group.is_settled();
        if !is_settled {
            self.output.causes.push(RebalanceCause::without_member(RebalanceReason::ProtocolChanged));
        }
        let classic =
            ClassicGroup::from_consumer(group.id().clone(), group.epoch(), migrating_members, now.wall_ms);
        self.groups.insert(Group::Classic(classic));
        self.step_classic(id, now, |group, context| group.start_converted(is_settled, context));
    }
}
